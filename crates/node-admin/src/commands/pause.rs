//! `CLIENT PAUSE` and `CLIENT UNPAUSE`.
//!
//! Any node can forward a write to any key, so a pause covers all nodes, from every port. It succeeds once
//! each member has begun it, and the writes that were under way there have ended. Nodes exchange their
//! latest order on each new link, which reaches one that was cut off or has restarted.

use crate::commands::answers::answer;
use crate::commands::ask::ask;
use crate::commands::client::ADMIN;
use crate::commands::{ServerSpec, command, wrong_subcommand};
use crate::inquiries::{self, Total};
use crate::layers::WorkerState;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_data::command::flag;
use quorate_data::parse::{integer, is_word};
use quorate_node_session::clients::Pause;
use quorate_node_session::clients::interruptions::Interrupted;
use quorate_node_session::conn::Conn;
use quorate_protocol::message::{PauseOrder, Question};
use quorate_protocol::peer::inquiry::{self, LAST_PAUSE};
use std::collections::BTreeSet;

pub(super) const PAUSE: ServerSpec = command("pause", -3, ADMIN, pause)
    .doc("timeout [WRITE|ALL]", "Suspends commands for a time in milliseconds.");

pub(super) const UNPAUSE: ServerSpec =
    command("unpause", 2, ADMIN | flag::IN_PAUSE, |worker, conn, _| {
        give(worker, conn, None, false);
    })
    .doc("", "Ends a pause.");

const IN_TRANSACTION: &str = "ERR CLIENT PAUSE cannot wait for the other nodes in a transaction";

/// The stamp of the latest order that a worker has obeyed; 0 before the first.
#[derive(Debug, Default)]
pub(crate) struct LastPause(u64);

fn pause(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let all = match &args[3..] {
        [] => true,
        [word] if is_word(word, "all") => true,
        [word] if is_word(word, "write") => false,
        [_] => return conn.error("ERR CLIENT PAUSE mode must be WRITE or ALL"),
        _ => return conn.error(&wrong_subcommand("CLIENT", args[1])),
    };
    match integer(args[2]) {
        None => conn.error("ERR timeout is not an integer or out of range"),
        Some(ms) if ms < 0 => conn.error("ERR timeout is negative"),
        Some(_) if conn.in_exec && worker.cx.links.nodes.len() > 1 => conn.error(IN_TRANSACTION),
        Some(ms) => give(worker, conn, Some(ms as u64), all),
    }
}

fn give(worker: &mut WorkerState, conn: &mut Conn, ms: Option<Millis>, all: bool) {
    let stamp = worker.cx.turn.now.wall_us.max(worker.admin.last_pause.0.saturating_add(1));
    ask(worker, conn, &Question::Pause(PauseOrder { stamp, ms, all }));
}

/// Begins a pause, makes a running one longer and stricter, or ends it.
pub(crate) fn obey(worker: &mut WorkerState, order: PauseOrder) {
    worker.admin.last_pause.0 = order.stamp.max(worker.admin.last_pause.0);
    let (clients, now) = (&mut worker.sessions.clients, worker.cx.turn.now);
    let Some(ms) = order.ms else { return clients.end_pause() };
    let new = Pause { since: now.wall, until: now.mono.saturating_add(ms), all: order.all };
    let running = clients.pause.unwrap_or(new);
    clients.pause = Some(Pause {
        since: running.since,
        until: new.until.max(running.until),
        all: order.all || running.all,
    });
}

/// Returns the clients whose requests may still reach a leader.
pub(super) fn writes_under_way(worker: &WorkerState) -> Vec<Interrupted> {
    let conns = worker.sessions.clients.connected.values().map(|client| &client.conn);
    let waiting = conns.filter(|_| worker.cx.topology.in_cluster());
    waiting.filter_map(|conn| Some(Interrupted::Paused(conn.id, conn.output.awaits()?))).collect()
}

/// Passes on an order that this node has obeyed, and replies.
pub(super) fn conclude(
    worker: &mut WorkerState,
    conn: &mut Conn,
    order: PauseOrder,
    is_still_writing: bool,
) {
    let links = &worker.cx.links;
    let is_unconfirmed =
        |node: &NodeId| !links.reaches(*node) || *node == links.node && is_still_writing;
    let total = match order.ms {
        Some(_) => Total::Paused(links.nodes.iter().copied().filter(is_unconfirmed).collect()),
        None => Total::Ok,
    };
    inquiries::reply_before_next(worker, conn, &[inquiry::PAUSE, &order.encode()], total);
}

/// Returns the error of a pause that these nodes have not confirmed.
pub(crate) fn unconfirmed(nodes: &BTreeSet<NodeId>) -> String {
    let names = Vec::from_iter(nodes.iter().map(|node| format!("node {node}"))).join(", ");
    format!(
        "ERR The pause is incomplete: {names} did not confirm it, and may still execute writes. \
         The nodes that were reached stay paused; repeat the command, or send CLIENT UNPAUSE"
    )
}

/// Tells a newly linked node what is left of the latest order.
pub(crate) fn send_last(worker: &mut WorkerState, node: NodeId) {
    let (stamp, pause) = (worker.admin.last_pause.0, worker.sessions.clients.pause);
    if stamp > 0 {
        let ms = pause.map(|it| it.until.saturating_sub(worker.cx.turn.now.mono));
        let order = PauseOrder { stamp, ms, all: pause.is_some_and(|it| it.all) };
        inquiries::ask(&mut worker.cx, node, 0, &[LAST_PAUSE, &order.encode()]);
    }
}

/// Obeys another node's latest order, if this node has missed it.
pub(crate) fn on_last(worker: &mut WorkerState, order: PauseOrder) {
    if order.stamp > worker.admin.last_pause.0 {
        let question = Question::Pause(order);
        worker.cx.turn.broadcast_question(&worker.cx.topology, &question);
        answer(worker, &question, None);
    }
}
