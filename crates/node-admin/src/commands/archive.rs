//! `QUORATE ARCHIVE`: parses the requests of `quorate backup`, which `node-replica/src/archive/answers.rs` serves.

use crate::layers::WorkerState;
use quorate_base::{Millis, ShardId};
use quorate_cluster::definitions::Change;
use quorate_data::parse::is_word;
use quorate_node_context::context::Context;
use quorate_node_context::residency::exports;
use quorate_node_replica::archive::answers::begin_marker;
use quorate_node_replica::archive::number;
use quorate_node_session::conn::Conn;
use quorate_node_session::definitions::submit_definitions;
use quorate_node_session::routing::archive::{about_without_map, ask_for_archive};
use quorate_protocol::marker::Marker;
use quorate_resp::ErrorReply;

/// How far a marker may be ahead of this node's clock.
const AHEAD_MS: Millis = 60_000;

pub(crate) const USAGE: &str = "ERR QUORATE ARCHIVE has these actions: ABOUT, MOMENT time \
    [backed-up verified], LOG shard archiver [after term], TABLE shard archiver since [from], \
    UNSHARED shard context, REGION name, RULES, HISTORY, DATABASES and STORED time space-id...";

/// `QUORATE ARCHIVE verb …`.
pub(crate) fn archive(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let (verb, rest) = (args[2], &args[3..]);
    let numbers: Vec<u64> = rest.iter().map_while(|arg| number(arg)).collect();
    let shard = numbers.first().copied();
    let is_known = shard.is_some_and(|shard| shard < worker.replicas.shards.id_count() as u64);
    let knows_copies = worker.cx.topology.has_eventual;
    let mut ask = |verb: &[u8]| match shard.filter(|_| is_known) {
        Some(shard) => {
            if let Err(text) = check_rules(&worker.cx, conn, Some(shard as ShardId)) {
                return conn.error(&text);
            }
            let args = [&[verb], rest].concat();
            ask_for_archive(worker, conn, shard as ShardId, &args);
        }
        None => conn.error("ERR There is no such shard"),
    };
    match (rest.len(), numbers.len()) {
        (0, _) if is_word(verb, "about") => match worker.replicas.shards.db.map().meta() {
            Some(meta) => {
                if let Err(text) = check_rules(&worker.cx, conn, None) {
                    return conn.error(&text);
                }
                let shard = meta.to_string();
                ask_for_archive(worker, conn, meta, &[b"about", shard.as_bytes()]);
            }
            None => {
                let about = about_without_map(worker).encode();
                conn.reply().bulk(&about);
            }
        },
        (1, _) if is_word(verb, "region") => {
            match crate::commands::membership::region_of(rest[0]) {
                Ok(region) => {
                    conn.backup_region = Some(region.into());
                    conn.reply().ok();
                }
                Err(text) => conn.error(&text),
            }
        }
        (0, _) if is_word(verb, "rules") => {
            let rules = exports::rules(&worker.cx.topology);
            conn.reply().bulk(&rules.map(|map| map.encode()).unwrap_or_default());
        }
        (0, _) if is_word(verb, "history") => {
            conn.reply().bulk(&worker.replicas.backup_history.encode());
        }
        (0, _) if is_word(verb, "databases") => {
            conn.reply().bulk(worker.cx.databases.numbers.show().as_bytes());
        }
        (1, 1) | (3, 3) if is_word(verb, "moment") => {
            let (time, of) = (numbers[0], |at: usize| numbers.get(at).copied().unwrap_or(0));
            if time > worker.cx.turn.now.wall + AHEAD_MS {
                return conn.error(
                    "ERR The marker's time is more than a minute ahead of this node's clock: \
                     synchronize the clocks",
                );
            }
            let marker = begin_marker(worker, Marker { time, backed_up: of(1), verified: of(2) });
            conn.reply().int(marker as i64);
        }
        (2.., count) if is_word(verb, "stored") && count == rest.len() => {
            stored(worker, conn, numbers[0], &numbers[1..]);
        }
        (2, 2) | (4, 4) if is_word(verb, "log") => ask(b"log"),
        (3, 3) | (4, 3..) if is_word(verb, "table") => ask(b"table"),
        (2, 1..) if is_word(verb, "unshared") && knows_copies => ask(b"unshared"),
        _ => conn.error(USAGE),
    }
}

fn check_rules(cx: &Context, conn: &Conn, shard: Option<ShardId>) -> Result<(), ErrorReply> {
    let archiver = (conn.is_trusted, conn.backup_region.as_deref());
    exports::check_archiver(&cx.topology, archiver, shard)
}

/// Records a complete backup of these strict spaces.
fn stored(worker: &mut WorkerState, conn: &mut Conn, time: Millis, ids: &[u64]) {
    let Some(map) = worker.cx.topology.cluster_map() else {
        return conn.error(quorate_node_session::routing::NO_MAP);
    };
    let spaces = map.rules().map(|(space, _)| space.id).filter(|id| ids.contains(&(*id).into()));
    let changes =
        spaces.map(|id| Change::backed_up(id, time.min(worker.cx.turn.now.wall))).collect();
    submit_definitions(worker, conn, &Change::All(changes));
}
