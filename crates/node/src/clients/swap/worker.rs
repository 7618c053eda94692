//! The worker's entry points for `SWAPDB` in a cluster.

use super::{Admission, CHECK_MS, END_MS, READY_MS, REPEAT_MS, Swapping, is_due};
use crate::clients::conn::{Conn, Parked};
use crate::membership::rollout::{Sequel, worker as rollout};
use crate::worker::Worker;
use crate::worker::command::Command;
use quorate_base::Millis;
use quorate_cluster::swaps::Swaps;
use quorate_cluster::{Change, definitions};
use quorate_data::command::{Keys, Trait, flag};
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{Message, SwapReady};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::replies;

impl Worker {
    /// Follows the agreed state of swaps, after the numbers of the databases.
    pub(crate) fn follow_swaps(&mut self, swaps: Swaps) {
        let swapping = &mut self.swapping;
        if swapping.swaps == swaps {
            return;
        }
        if swaps.ended > swapping.swaps.last_id() {
            swapping.missed = swaps.ended;
        }
        if swaps.last_id() > swapping.swaps.last_id() {
            let conns = self.clients.connected.values().map(|client| &client.conn);
            swapping.draining = conns.filter_map(|it| Some((it.id, it.output.awaits()?))).collect();
        }
        swapping.swaps = swaps;
        (swapping.since, swapping.check_at) = (self.turn.now.mono, self.turn.now.mono);
        (swapping.reported_at, swapping.proposed_at) = (None, None);
        swapping.ready.clear();
        if !swapping.holds_commands() {
            self.clients.release_held();
        }
    }

    /// Answers `SWAPDB`s that have ended, and takes the next step of those that are pending.
    pub(crate) fn tick_swaps(&mut self) {
        let now = self.turn.now.mono;
        if self.swapping.deadline().is_none_or(|at| now < at) {
            return;
        }
        let is_late = now >= self.swapping.since + READY_MS;
        self.swapping.check_at = now + if is_late { REPEAT_MS } else { CHECK_MS };
        for (caller, error) in self.swapping.take_answered(now) {
            let (conn, reply_id, version) =
                (caller.conn, caller.reply_id, self.functions.known.version);
            match error {
                Some(text) => self.on_reply(conn, reply_id, replies::error(text)),
                None => rollout::begin(self, Sequel::Swapped(conn, reply_id), version),
            }
        }
        drain(self);
        if self.swapping.is_pending() {
            report_if_drained(self);
            end_if_decided(self);
        }
        if self.swapping.holds_commands() && now >= self.swapping.since + END_MS {
            // Held commands now get an error.
            self.clients.release_held();
        }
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
pub(crate) fn on_drained(worker: &mut Worker, from: WorkerId, own: u64, all: u64) {
    let swapping = &mut worker.swapping;
    swapping.drained.insert(from, own);
    let of = |id| swapping.drained.get(&id).copied().unwrap_or(0);
    let all = (0..worker.config.workers).map(of).min().unwrap_or(0).max(all);
    let (own, is_news) = (of(worker.id), all > swapping.known);
    swapping.known = swapping.known.max(all);
    // The others hear of it before this worker sends them a command with the new numbers.
    if is_news || from == worker.id {
        worker.turn.broadcast(&worker.topology, &|| Message::SwapDrained { own, all });
    }
    if is_news {
        worker.clients.release_held();
    }
}

fn drain(worker: &mut Worker) {
    worker.swapping.draining.retain(|(id, last)| {
        let Some(conn) = worker.clients.connected.get(id).map(|client| &client.conn) else {
            return false;
        };
        // A blocked command may wait indefinitely. It restarts after the swap.
        let is_blocked = |reply_id| conn.parked == Some(Parked::Reply(reply_id));
        conn.output.first_owed().is_some_and(|first| first <= *last && !is_blocked(first))
    });
    let (swapping, id) = (&worker.swapping, worker.id);
    let last = swapping.swaps.last_id();
    if swapping.draining.is_empty() && swapping.drained.get(&id).is_none_or(|it| *it < last) {
        on_drained(worker, id, last, 0);
    }
}

fn report_if_drained(worker: &mut Worker) {
    let leader = worker.cluster.dynamic.as_ref().and_then(|dynamic| dynamic.meta_leader);
    let (Some(leader), Some((meta, home))) = (leader, worker.shards.meta_home()) else { return };
    let swapping = &mut worker.swapping;
    if swapping.known < swapping.swaps.last_id()
        || !is_due(&mut swapping.reported_at, worker.turn.now.mono)
    {
        return;
    }
    let ready = SwapReady {
        through: swapping.swaps.last_id(),
        worker: worker.id,
        workers: worker.config.workers,
        linked: worker.links.reachable().collect(),
    };
    if leader != worker.links.node {
        worker.links.post(leader, Address::Shard(meta), &PeerMessage::SwapReady(ready));
    } else if home == worker.id {
        swapping.on_ready(leader, ready);
    } else {
        worker.turn.send(home, Message::SwapReady(ready));
    }
}

fn end_if_decided(worker: &mut Worker) {
    let (Some(dynamic), Some((meta, home))) = (&worker.cluster.dynamic, worker.shards.meta_home())
    else {
        return;
    };
    if home != worker.id || !worker.shards.is_primary(meta) {
        return;
    }
    let (swaps, now) = (&worker.swapping.swaps, worker.turn.now.mono);
    let paused: Vec<u8> =
        swaps.pending_numbers().map(|it| worker.databases.database(it).inside).collect();
    let through = swaps.last_id();
    let may_serve_alone = |shard, nodes: &[_]| {
        dynamic.moving.may_serve_alone(worker.topology.dynamic_map(), shard, nodes)
    };
    if let Some(commit) = worker.swapping.decide(
        worker.topology.dynamic_map(),
        may_serve_alone,
        worker.links.node,
        &paused,
        now,
    ) && is_due(&mut worker.swapping.proposed_at, now)
    {
        let change = definitions::Change::EndSwaps { through, commit };
        worker.submit_change(Change::Functions(change.encode()));
    }
}
