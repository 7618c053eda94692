//! `QUORATE SEEN`, `AFTER` and `CONFLICTS`: the commands about eventual spaces.

use crate::layers::WorkerState;
use quorate_base::{Millis, SpaceId, units};
use quorate_cluster::SpaceKind;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_node_replica::eventual::handler::CONFLICTS;
use quorate_node_router::fanout::{How, Scope};
use quorate_node_session::conn::Conn;
use quorate_node_session::routing::fanout::begin_gather;
use quorate_node_session::tokens::Token;
use quorate_node_session::tokens::handler::wait_for_token;
use quorate_protocol::request::Args;

/// `QUORATE AFTER token [timeout]`; as for WAIT, a bare timeout is in milliseconds, and 0 is none.
pub(crate) fn after(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let Some(token) = Token::parse(args[2]) else {
        return conn.error("ERR Invalid token: expected the complete reply of QUORATE SEEN");
    };
    let timeout_ms = match args[3..] {
        [] => Ok(REQUEST_MS),
        [timeout] => units::duration_ms(&String::from_utf8_lossy(timeout), Some(1)),
        _ => return conn.error("ERR syntax error"),
    };
    match timeout_ms {
        Ok(0) => wait_for_token(worker, conn, token, Millis::MAX),
        Ok(ms) => wait_for_token(worker, conn, token, ms),
        Err(why) => conn
            .error(&format!("ERR The timeout is a number of milliseconds, or 0 for none; {why}")),
    }
}

/// `QUORATE CONFLICTS space`.
pub(crate) fn conflicts(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let mut spaces = (0..=SpaceId::MAX).zip(&worker.cx.config.spaces);
    match spaces.find(|(_, space)| !args[2].is_empty() && space.name.as_bytes() == args[2]) {
        None => conn.error("ERR no such space; `quorate space list` shows all"),
        Some((_, space)) if space.kind == SpaceKind::Strong => {
            conn.error("ERR This space is strong: only eventual spaces have conflicts");
        }
        Some((id, _)) if worker.cx.topology.in_cluster() => {
            begin_gather(worker, conn, How::Join, Scope::Space(id), Args::new(&[CONFLICTS]), None);
        }
        Some(_) => conn.reply().array(0),
    }
}
