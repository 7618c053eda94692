//! The options of `REPLCONF` with which the runtime follows a source and saves. Only trusted
//! connections have them.

use crate::commands::ask::ask;
use crate::layers::WorkerState;
use quorate_cluster::definitions::{Change, Server};
use quorate_cluster::source_record::{LEASE_MS, SUPERSEDED, SourceRecord};
use quorate_node_context::context::Context;
use quorate_node_executor::jobs::archive::source_record;
use quorate_node_replica::archive::number;
use quorate_node_session::conn::Conn;
use quorate_node_session::definitions::submit_definitions;
use quorate_protocol::message::Question;
use std::collections::BTreeSet;

const WELL_FORMED: &str = "the runtime has encoded it";

pub(super) fn replconf(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let (cx, authority) = (&worker.cx, worker.cx.redis_sync.authority().number);
    let holder = cx.redis_sync.authority().server.as_ref().map(|it| it.node);
    match args {
        [b"DATABASES"] => databases(worker, conn),
        // A cluster's other nodes would go on writing.
        [b"HOLD-WRITES"] if cx.topology.in_cluster() => conn.reply().ok(),
        [b"HOLD-WRITES"] => ask(worker, conn, &Question::HoldWrites),
        [b"SOURCE"] => {
            let (mut reply, record) = (conn.reply(), source(cx));
            reply.array(4);
            reply.int(holder.is_some_and(|node| node != cx.links.node).into());
            reply.int(authority as i64);
            reply.int((record.authority != authority).into());
            reply.bulk(&record.encode());
        }
        [b"CUTOVER", checked] => {
            follow_checked(worker, conn, number(checked).expect(WELL_FORMED), None);
        }
        [b"FOLLOW", checked, host, port] => {
            let host = String::from_utf8_lossy(host).into_owned();
            let port = number(port).and_then(|it| it.try_into().ok()).expect(WELL_FORMED);
            let server = Some(Server { node: cx.links.node, host, port });
            follow_checked(worker, conn, number(checked).expect(WELL_FORMED), server);
        }
        _ if holder != Some(cx.links.node) => conn.error(SUPERSEDED),
        [b"RECORD", bytes] => {
            let record =
                SourceRecord { authority, ..SourceRecord::decode(bytes).expect(WELL_FORMED) };
            submit_definitions(worker, conn, &Change::source_record(Some(&record)));
        }
        [b"CLOCK"] => conn.reply().int(cx.turn.now.mono as i64),
        // The meta group had this authority after that reading of the clock.
        [b"LEASE", confirmed, since] => {
            let [confirmed, since] = [confirmed, since].map(|it| number(it).expect(WELL_FORMED));
            if confirmed != authority {
                return conn.error(SUPERSEDED);
            }
            conn.source_lease = Some((authority, since + LEASE_MS));
            conn.reply().ok();
        }
        _ => conn.error(super::SYNTAX),
    }
}

/// Starts or stops following, unless another `REPLICAOF` has followed the `checked` one.
fn follow_checked(worker: &mut WorkerState, conn: &mut Conn, checked: u64, server: Option<Server>) {
    submit_definitions(worker, conn, &Change::CheckedFollow { checked, server });
}

/// Returns the stored record, updated by the last report.
fn source(cx: &Context) -> SourceRecord {
    let mut record = source_record(cx, &cx.functions.known.definitions);
    record.links.iter_mut().for_each(|link| link.is_up = false);
    let Some(facts) = cx.redis_sync.source() else { return record };
    record.missing =
        facts.missing().or((!facts.is_up).then_some(record.missing)).unwrap_or_default();
    if facts.heard_s >= record.heard_s { facts.update(record) } else { record }
}

/// Lists the databases that have shards, for the runtime: probing with `SELECT` would create the others.
fn databases(worker: &WorkerState, conn: &mut Conn) {
    let map = worker.replicas.shards.db.map();
    let number = |shard| worker.cx.databases.database_inside(map.database_of(shard)).number;
    let numbers: BTreeSet<u8> = map.user_shards().map(number).collect();
    let mut reply = conn.reply();
    reply.array(numbers.len());
    numbers.into_iter().for_each(|number| reply.int(number.into()));
}
