//! `QUORATE SEEN`, `AFTER` and `CONFLICTS`: the commands about eventual spaces.

use crate::clients::conn::Conn;
use crate::clients::fanout::{How, Scope};
use crate::cluster::SpaceKind;
use crate::eventual::tokens::Token;
use crate::gateway::REQUEST_MS;
use crate::protocol::request::Args;
use crate::worker::Worker;
use crate::worker::eventual::CONFLICTS;
use quorate_base::{Millis, SpaceId};
use quorate_data::parse::integer;

/// `QUORATE AFTER token [timeout]`; as for WAIT, the timeout is in milliseconds, and 0 is none.
pub(super) fn after(worker: &mut Worker, conn: &mut Conn, args: &[&[u8]]) {
    let Some(token) = Token::parse(args[2]) else {
        return conn.error("ERR Invalid token: it is what QUORATE SEEN has answered, whole");
    };
    let timeout_ms = match args[3..] {
        [] => Some(REQUEST_MS),
        [timeout] => integer(timeout).and_then(|ms| Millis::try_from(ms).ok()),
        _ => return conn.error("ERR syntax error"),
    };
    match timeout_ms {
        Some(0) => worker.wait_for_token(conn, token, Millis::MAX),
        Some(ms) => worker.wait_for_token(conn, token, ms),
        None => conn.error("ERR The timeout is a number of milliseconds, or 0 for none"),
    }
}

/// `QUORATE CONFLICTS space`.
pub(super) fn conflicts(worker: &mut Worker, conn: &mut Conn, args: &[&[u8]]) {
    let mut spaces = (0..=SpaceId::MAX).zip(&worker.config.spaces);
    match spaces.find(|(_, space)| !args[2].is_empty() && space.name.as_bytes() == args[2]) {
        None => conn.error("ERR no such space; `quorate space list` shows all"),
        Some((_, space)) if space.kind == SpaceKind::Strong => {
            conn.error("ERR This space is strong: its writes have one order, and none loses");
        }
        Some((id, _)) if worker.in_cluster() => {
            worker.begin_gather(conn, How::Join, Scope::Space(id), Args::new(&[CONFLICTS]), None);
        }
        Some(_) => conn.reply().array(0),
    }
}
