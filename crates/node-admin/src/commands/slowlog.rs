//! SLOWLOG: slow commands, as timed by [`Calls`](quorate_node_context::metrics::calls::Calls).
//!
//! Each worker logs its own clients' commands; a worker or node that executes a forwarded command
//! reports it back.

use crate::commands::ask::ask;
use crate::commands::{ServerSpec, command, container, run_sub, wrong_subcommand};
use crate::layers::WorkerState;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_data::command::{Spec, flag};
use quorate_data::parse::integer;
use quorate_node_context::context::Context;
use quorate_node_router::admission::local_caller;
use quorate_node_session::conn::Conn;
use quorate_node_session::conn::Parked;
use quorate_protocol::calls::{Caller, SlowCommand};
use quorate_protocol::ids::NO_CONN;
use quorate_protocol::ids::{ConnId, Owner};
use quorate_protocol::message::{Message, Question};
use quorate_protocol::peer::inquiry::{InquiryMessage, SLOW};
use quorate_protocol::request::Args;
use quorate_protocol::request::Origin;
use std::collections::BTreeMap;

/// The maximum `slowlog-max-len`.
/// At the bound: `CONFIG SET` rejects larger values; the oldest entries are dropped.
pub(crate) const SLOW_COMMANDS_MAX: usize = 100_000;

/// The default entry count of GET.
const SHOWN: usize = 10;

/// The address shown for an unknown client.
const ELSEWHERE: &str = "?:0";

/// Slow blocking commands that wait for their commit. They enter the log after the command that has unblocked
/// them, which may be a transaction with `SLOWLOG RESET`.
#[derive(Default)]
pub(crate) struct Unblocked(BTreeMap<ConnId, (Parked, SlowCommand)>);

const ADMIN: u32 = flag::LOADING | flag::STALE | flag::ADMIN;

pub(crate) const SLOWLOG: ServerSpec =
    container("slowlog", SUBS, |worker, conn, args| run_sub(worker, conn, &SLOWLOG, args))
        .doc("", "Slow commands.");

const SUBS: &[ServerSpec] = &[
    GET,
    Spec::help(help),
    command("len", 2, ADMIN, |worker, conn, _| ask(worker, conn, &Question::SlowLogLen))
        .doc("", "Counts the entries of the slow log."),
    command("reset", 2, ADMIN, |worker, conn, _| ask(worker, conn, &Question::ForgetSlow))
        .doc("", "Empties the slow log."),
];

const GET: ServerSpec =
    command("get", -2, ADMIN, get).doc("[count]", "Shows the newest entries of the slow log.");

fn get(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let count = match &args[2..] {
        [] => SHOWN,
        [count] => match integer(count) {
            Some(-1) => usize::MAX,
            Some(count) if count >= 0 => count as usize,
            _ => return conn.error("ERR count should be greater than or equal to -1"),
        },
        _ => return conn.error(&wrong_subcommand("SLOWLOG", args[1])),
    };
    ask(worker, conn, &Question::SlowLog(count));
}

/// Sends a slow command to the log of its client's worker.
#[cold]
pub fn log_slow(worker: &mut WorkerState, mut slow: SlowCommand, caller: Option<Caller>) {
    slow.at = worker.cx.turn.latest.wall / 1_000;
    let client = match caller {
        Some(Caller::Client(worker_id, conn)) => Some((worker_id, conn)),
        Some(Caller::Owner(Owner::Conn(conn))) => Some((worker.cx.id, conn)),
        Some(Caller::Owner(Owner::Job(job))) => match worker.executor.jobs.origin_of(job) {
            Some(Origin::Remote { worker: worker_id, conn, .. }) => Some((worker_id, conn)),
            _ => None,
        },
        Some(Caller::Node(node, conn, ticket)) => {
            let (shard, ticket) = ticket.unwrap_or((ShardId::MAX, 0));
            let numbers =
                [conn.0, shard.into(), ticket, slow.us].map(|it| it.to_string().into_bytes());
            let words =
                [SLOW].into_iter().chain(numbers.iter().chain(&slow.args).map(Vec::as_slice));
            return crate::inquiries::ask(&mut worker.cx, node, 0, &Vec::from_iter(words));
        }
        None => None,
    };
    match client {
        Some((worker_id, conn)) if worker_id != worker.cx.id => {
            worker.cx.turn.send(worker_id, Message::Slow { conn, command: Box::new(slow) });
        }
        here => keep_slow(worker, here.map(|(_, conn)| conn), slow),
    }
}

/// Handles a leader's report of a slow command. Workers pass it on until one has the client.
pub(crate) fn on_report(worker: &mut WorkerState, from: NodeId, words: &[&[u8]]) {
    let [_, conn, shard, ticket, us, args @ ..] = words else { return };
    let [conn, shard, ticket, us] =
        [conn, shard, ticket, us].map(|it| integer(it).unwrap_or(0) as u64);
    let (conn, next) = (ConnId(conn), worker.cx.id + 1);
    let caller = worker
        .sessions
        .clients
        .conn(conn)
        .map(|_| Caller::Client(worker.cx.id, conn))
        .or_else(|| local_caller(worker, shard as ShardId, ticket));
    if caller.is_none() && next < worker.cx.config.workers {
        let message = InquiryMessage::Ask { ticket: 0, worker: 0, words: Args::new(words) };
        return worker.cx.turn.send(next, Message::Inquiry(from, Box::new(message)));
    }
    let (at, args) = (worker.cx.turn.now.wall / 1_000, args.iter().map(|it| it.to_vec()).collect());
    if (1..=us / 1_000).contains(&worker.cx.settings.latency_monitor_threshold) {
        worker.cx.metrics.spikes.note(false, at, us / 1_000);
    }
    log_slow(worker, SlowCommand { us, args, ..SlowCommand::default() }, caller);
}

/// Logs a slow command of a local client, or of another node's.
pub fn keep_slow(worker: &mut WorkerState, conn: Option<ConnId>, mut slow: SlowCommand) {
    slow.peer = ELSEWHERE.into();
    if let Some(client) = conn.and_then(|conn| worker.sessions.clients.connected.get(&conn)) {
        (slow.peer, slow.name) = (client.conn.peer.clone(), client.conn.name.clone());
        if let Some(parked @ Parked::Reply(_)) = client.conn.parked {
            let earlier = worker.admin.unblocked.0.insert(client.conn.id, (parked, slow));
            return earlier.into_iter().for_each(|(_, slow)| push(&mut worker.cx, slow));
        }
    }
    push(&mut worker.cx, slow);
}

/// Logs the unblocked commands whose replies have arrived.
#[inline]
pub fn log_unblocked(worker: &mut WorkerState) {
    if worker.admin.unblocked.0.is_empty() {
        return;
    }
    let clients = &worker.sessions.clients;
    let ended = worker.admin.unblocked.0.extract_if(.., |id, (parked, _)| {
        clients.conn(*id).is_none_or(|it| it.parked != Some(*parked))
    });
    ended.for_each(|(_, (_, slow))| push(&mut worker.cx, slow));
}

fn push(cx: &mut Context, slow: SlowCommand) {
    cx.metrics.slow_log.push(slow, (cx.id, cx.config.workers), cx.settings.slowlog_max_len);
}

/// Replies to GET with the newest entries of all workers.
pub(crate) fn write(cx: &Context, conn: &mut Conn, mut all: Vec<SlowCommand>, count: usize) {
    all.sort_unstable_by_key(|slow| std::cmp::Reverse((slow.at, slow.id)));
    all.truncate(count);
    // A script runs at any leader, and can store or return what it sees anywhere.
    if conn.id == NO_CONN && cx.topology.cluster_map().is_some_and(|map| map.rule_index.has_rules) {
        all.iter_mut()
            .flat_map(|it| it.args.iter_mut().skip(1))
            .for_each(|it| *it = b"(redacted)".to_vec());
    }
    let mut reply = conn.reply();
    reply.array(all.len());
    for slow in all {
        reply.array(6);
        reply.int(slow.id as i64);
        reply.int(slow.at as i64);
        reply.int(slow.us as i64);
        reply.array(slow.args.len());
        slow.args.iter().for_each(|arg| reply.bulk(arg));
        reply.bulk(slow.peer.as_bytes());
        reply.bulk(&slow.name);
    }
}

fn help(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    crate::commands::help(
        &mut conn.reply(),
        "SLOWLOG",
        &[
            (
                "GET [<count>]",
                "Show the newest entries (default: 10): id, time, microseconds, arguments, \
                 client address and name.",
            ),
            ("LEN", "Count the entries of the slow log."),
            ("RESET", "Empty the slow log."),
        ],
    );
}
