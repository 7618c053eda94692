//! The worker's entry points for `SWAPDB` in a cluster.

use crate::clients::conn::{Conn, Parked};
use crate::clients::swap::{Admission, CHECK_MS, END_MS, READY_MS, REPEAT_MS, Swapping, is_due};
use crate::membership::rollout::{Sequel, worker as rollout};
use crate::migration::source::worker::submit_change;
use crate::worker::command::Command;
use crate::worker::{WorkerState, on_reply};
use quorate_base::Millis;
use quorate_cluster::swaps::Swaps;
use quorate_cluster::{Change, definitions};
use quorate_data::command::{Keys, Trait, flag};
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{Message, SwapReady};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::replies;

/// Follows the agreed state of swaps, after the numbers of the databases.
pub(crate) fn follow_swaps(worker: &mut WorkerState, swaps: Swaps) {
    let swapping = &mut worker.cx.swapping;
    if swapping.swaps == swaps {
        return;
    }
    if swaps.ended > swapping.swaps.last_id() {
        swapping.missed = swaps.ended;
    }
    if swaps.last_id() > swapping.swaps.last_id() {
        let conns = worker.sessions.clients.connected.values().map(|client| &client.conn);
        swapping.draining = conns.filter_map(|it| Some((it.id, it.output.awaits()?))).collect();
    }
    swapping.swaps = swaps;
    (swapping.since, swapping.check_at) = (worker.cx.turn.now.mono, worker.cx.turn.now.mono);
    (swapping.reported_at, swapping.proposed_at) = (None, None);
    swapping.ready.clear();
    if !swapping.holds_commands() {
        worker.sessions.clients.release_held();
    }
}

/// Answers `SWAPDB`s that have ended, and takes the next step of those that are pending.
pub(crate) fn tick_swaps(worker: &mut WorkerState) {
    let now = worker.cx.turn.now.mono;
    if worker.cx.swapping.deadline().is_none_or(|at| now < at) {
        return;
    }
    let is_late = now >= worker.cx.swapping.since + READY_MS;
    worker.cx.swapping.check_at = now + if is_late { REPEAT_MS } else { CHECK_MS };
    for (caller, error) in worker.cx.swapping.take_answered(now) {
        let (conn, reply_id, version) =
            (caller.conn, caller.reply_id, worker.cx.functions.known.version);
        match error {
            Some(text) => on_reply(worker, conn, reply_id, replies::error(text)),
            None => rollout::begin(worker, Sequel::Swapped(conn, reply_id), version),
        }
    }
    drain(worker);
    if worker.cx.swapping.is_pending() {
        report_if_drained(worker);
        end_if_decided(worker);
    }
    if worker.cx.swapping.holds_commands() && now >= worker.cx.swapping.since + END_MS {
        // Held commands now get an error.
        worker.sessions.clients.release_held();
    }
}

/// Whether a client's command may execute while swaps are pending.
pub(crate) fn admit(swapping: &Swapping, conn: &Conn, command: Command, now: Millis) -> Admission {
    let may_use_any = command.names_database()
        || command.flags() & (flag::SCRIPT | flag::EXECUTES_QUEUED) != 0
        || matches!(command.keys(), Keys::Everywhere)
        || command.has(Trait::SwapsDatabases);
    if may_use_any {
        swapping.admit(None, now)
    } else if command.needs_shards() {
        swapping.admit(Some(conn.selected.number), now)
    } else {
        Admission::Proceed
    }
}

/// Handles a report that worker `from` has drained through swap `own`, and all workers through
/// `all`.
pub(crate) fn on_drained(worker: &mut WorkerState, from: WorkerId, own: u64, all: u64) {
    let swapping = &mut worker.cx.swapping;
    swapping.drained.insert(from, own);
    let of = |id| swapping.drained.get(&id).copied().unwrap_or(0);
    let all = (0..worker.cx.config.workers).map(of).min().unwrap_or(0).max(all);
    let (own, is_news) = (of(worker.cx.id), all > swapping.known);
    swapping.known = swapping.known.max(all);
    // The others hear of it before this worker sends them a command with the new numbers.
    if is_news || from == worker.cx.id {
        worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::SwapDrained { own, all });
    }
    if is_news {
        worker.sessions.clients.release_held();
    }
}

fn drain(worker: &mut WorkerState) {
    worker.cx.swapping.draining.retain(|(id, last)| {
        let Some(conn) = worker.sessions.clients.connected.get(id).map(|client| &client.conn)
        else {
            return false;
        };
        // A blocked command may wait indefinitely. It restarts after the swap.
        let is_blocked = |reply_id| conn.parked == Some(Parked::Reply(reply_id));
        conn.output.first_owed().is_some_and(|first| first <= *last && !is_blocked(first))
    });
    let (swapping, id) = (&worker.cx.swapping, worker.cx.id);
    let last = swapping.swaps.last_id();
    if swapping.draining.is_empty() && swapping.drained.get(&id).is_none_or(|it| *it < last) {
        on_drained(worker, id, last, 0);
    }
}

fn report_if_drained(worker: &mut WorkerState) {
    let leader = worker.control.dynamic.as_ref().and_then(|dynamic| dynamic.meta_leader);
    let (Some(leader), Some((meta, home))) = (leader, worker.replicas.shards.meta_home()) else {
        return;
    };
    let swapping = &mut worker.cx.swapping;
    if swapping.known < swapping.swaps.last_id()
        || !is_due(&mut swapping.reported_at, worker.cx.turn.now.mono)
    {
        return;
    }
    let ready = SwapReady {
        through: swapping.swaps.last_id(),
        worker: worker.cx.id,
        workers: worker.cx.config.workers,
        linked: worker.cx.links.reachable().collect(),
    };
    if leader != worker.cx.links.node {
        worker.cx.links.post(leader, Address::Shard(meta), &PeerMessage::SwapReady(ready));
    } else if home == worker.cx.id {
        swapping.on_ready(leader, ready);
    } else {
        worker.cx.turn.send(home, Message::SwapReady(ready));
    }
}

fn end_if_decided(worker: &mut WorkerState) {
    let (Some(dynamic), Some((meta, home))) =
        (&worker.control.dynamic, worker.replicas.shards.meta_home())
    else {
        return;
    };
    if home != worker.cx.id || !worker.replicas.shards.is_primary(meta) {
        return;
    }
    let (swaps, now) = (&worker.cx.swapping.swaps, worker.cx.turn.now.mono);
    let paused: Vec<u8> =
        swaps.pending_numbers().map(|it| worker.cx.databases.database(it).inside).collect();
    let through = swaps.last_id();
    let may_serve_alone = |shard, nodes: &[_]| {
        dynamic.moving.may_serve_alone(worker.cx.topology.dynamic_map(), shard, nodes)
    };
    if let Some(commit) = worker.cx.swapping.decide(
        worker.cx.topology.dynamic_map(),
        may_serve_alone,
        worker.cx.links.node,
        &paused,
        now,
    ) && is_due(&mut worker.cx.swapping.proposed_at, now)
    {
        let change = definitions::Change::EndSwaps { through, commit };
        submit_change(worker, Change::Functions(change.encode()));
    }
}
