//! `SWAPDB` in a cluster.
//!
//! Each worker turns database numbers into keys by its own copy of the cluster map. So a swap has two
//! phases, and no worker uses the new numbers while another one still uses the old:
//!
//! ```text
//!  meta group                         every worker of every node
//!  commits "begun" ──── map ────────▶ holds new commands on these databases,
//!                                     waits for the replies to those that it has sent
//!  its leader collects ◀── ready ──── and names the nodes that it has links to
//!  commits "ended" ──── map ────────▶ uses the new numbers and confirms; the client gets its reply
//! ```
//!
//! A node that no ready worker has a link to is *absent*. The swap goes on without absent nodes if they
//! are a minority of every shard of these databases, after their read leases have ended.
//! [`Swapping`] then fences their requests.

use crate::clients::replies::on_reply;
use crate::conn::{Conn, Parked};
use crate::host::{HasSessions, SessionHost};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_cluster::known::KnownMap;
use quorate_cluster::swaps::{SwapOutcome, Swaps};
use quorate_cluster::{Change, Member, SpaceKind, definitions, regions};
use quorate_data::command::{Keys, Trait, flag};
use quorate_log::raft::ELECTION_MS_MAX;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_context::swaps::{Admission, END_MS, Swapping};
use quorate_node_control::rollout::{Sequel, handler};
use quorate_node_router::rerouting::submit_change;
use quorate_protocol::ids::{ConnId, ReplyId, WorkerId};
use quorate_protocol::message::{Message, SwapReady};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::replies;
use std::collections::{BTreeMap, BTreeSet};

/// How often a worker checks on a pending swap.
const CHECK_MS: Millis = 2;

/// How often it repeats a message, which may be lost with a link or a leader.
const REPEAT_MS: Millis = 200;

/// How long a swap waits for absent nodes: longer than any read lease.
const ABSENT_MS: Millis = ELECTION_MS_MAX;

/// How long the leader of the meta group waits until all workers are ready.
/// At the bound: the swap is aborted (`TRYAGAIN`).
const READY_MS: Millis = 6_000;

const ABORTED: &str = "TRYAGAIN SWAPDB was not executed: too many nodes are unreachable or did not \
                       pause these databases in time";
const UNDECIDED: &str = "UNKNOWN SWAPDB may or may not take effect: the meta group did not answer";

/// A worker's part in the pending swaps.
#[derive(Debug, Default)]
pub struct SwapProgress {
    /// Clients with commands from before the swap, and the reply id of the last one.
    draining: Vec<(ConnId, ReplyId)>,
    /// The last swap before which each worker of this node has no command left.
    drained: BTreeMap<WorkerId, u64>,
    /// When it last reported to the meta group, and when it last proposed the end.
    reported_at: Option<Millis>,
    proposed_at: Option<Millis>,
    /// At the home of the meta shard: the reports for the last swap.
    ready: BTreeMap<(NodeId, WorkerId), SwapReady>,
    /// Clients that wait for the reply to their `SWAPDB`.
    callers: Vec<Caller>,
    check_at: Millis,
}

#[derive(Debug)]
pub(crate) struct Caller {
    conn: ConnId,
    reply_id: ReplyId,
    id: u64,
    until: Millis,
}

impl SwapProgress {
    /// Registers a client that waits for the outcome of swap `id`.
    pub(crate) fn wait(&mut self, conn: ConnId, reply_id: ReplyId, id: u64, now: Millis) {
        self.callers.push(Caller { conn, reply_id, id, until: now + END_MS });
        self.check_at = now;
    }

    pub(crate) fn on_ready(&mut self, swapping: &Swapping, from: NodeId, ready: SwapReady) {
        if swapping.is_pending() && ready.through == swapping.agreed().last_id() {
            self.ready.insert((from, ready.worker), ready);
        }
    }

    pub fn deadline(&self, swapping: &Swapping) -> Option<Millis> {
        (swapping.holds_commands() || !self.callers.is_empty()).then_some(self.check_at)
    }

    /// Takes the callers that can be answered, each with its error if the swap did not take effect.
    fn take_answered(&mut self, swaps: &Swaps, now: Millis) -> Vec<(Caller, Option<&'static str>)> {
        let has_ended =
            |it: &mut Caller| swaps.outcome(it.id) != SwapOutcome::Pending || now >= it.until;
        let error = |caller: &Caller| match swaps.outcome(caller.id) {
            SwapOutcome::Committed => None,
            SwapOutcome::Aborted => Some(ABORTED),
            SwapOutcome::Pending | SwapOutcome::Forgotten => Some(UNDECIDED),
        };
        let answer = |caller| {
            let error = error(&caller);
            (caller, error)
        };
        self.callers.extract_if(.., has_ended).map(answer).collect()
    }

    /// On the meta group's leader `own`: returns whether to commit the pending swaps, or `None` to
    /// wait. `paused` has their internal database numbers.
    fn decide(
        &self,
        since: Millis,
        map: &KnownMap,
        may_serve_alone: impl Fn(ShardId, &[NodeId]) -> bool,
        own: NodeId,
        paused: &[u8],
        now: Millis,
    ) -> Option<bool> {
        let linked = self.ready.values().flat_map(|ready| &ready.linked);
        let present: BTreeSet<NodeId> = linked.copied().chain([own]).collect();
        let is_ready = |node: NodeId| {
            let reports = || self.ready.range((node, 0)..=(node, WorkerId::MAX));
            reports().next().is_some_and(|(_, it)| reports().count() == usize::from(it.workers))
        };
        let (present, absent): (Vec<_>, Vec<_>) =
            map.nodes.iter().partition(|(node, _)| present.contains(node));
        if !present.iter().all(|(node, _)| is_ready(**node)) {
            return (now >= since + READY_MS).then_some(false);
        }
        if !absent.is_empty() && now < since + ABSENT_MS {
            return None;
        }
        let nodes: Vec<NodeId> = absent.iter().map(|(node, _)| **node).collect();
        let may_miss_swap = |shard| match map.shard_kind(shard) {
            SpaceKind::Strong => {
                shard != map.meta
                    && map.space_of(shard).is_some_and(|it| paused.contains(&it.database()))
                    && may_serve_alone(shard, &nodes)
            }
            SpaceKind::Eventual => false,
        };
        if !nodes.is_empty() && map.shards_in_use().into_iter().any(may_miss_swap) {
            return Some(false);
        }
        let mut spaces = map.spaces.iter().filter(|space| paused.contains(&space.database()));
        Some(spaces.all(|space| {
            let may_host = |member: &&Member| {
                member.weight > 0 && regions::allows(space.voter_regions(), &member.region)
            };
            let hosts = map.nodes.values().filter(may_host).count();
            let absent = absent.iter().map(|(_, member)| *member).filter(may_host).count();
            absent == 0 || 2 * absent < hosts.min(usize::from(space.replicas))
        }))
    }
}

/// Follows the agreed state of swaps, after the numbers of the databases.
pub(crate) fn follow_swaps(worker: &mut Stack<impl HasSessions>, swaps: Swaps) {
    let (swapping, progress) = (&mut worker.cx.swapping, &mut worker.sessions.swaps);
    if *swapping.agreed() == swaps {
        return;
    }
    if swaps.last_id() > swapping.agreed().last_id() {
        let conns = worker.sessions.clients.connected.values().map(|client| &client.conn);
        progress.draining = conns.filter_map(|it| Some((it.id, it.output.awaits()?))).collect();
    }
    swapping.follow(swaps, worker.cx.turn.now.mono);
    progress.check_at = worker.cx.turn.now.mono;
    (progress.reported_at, progress.proposed_at) = (None, None);
    progress.ready.clear();
    if !swapping.holds_commands() {
        worker.sessions.clients.release_held();
    }
}

/// Answers `SWAPDB`s that have ended, and takes the next step of those that are pending.
pub fn tick_swaps(worker: &mut Stack<impl SessionHost>) {
    let now = worker.cx.turn.now.mono;
    if worker.sessions.swaps.deadline(&worker.cx.swapping).is_none_or(|at| now < at) {
        return;
    }
    let is_late = now >= worker.cx.swapping.since() + READY_MS;
    worker.sessions.swaps.check_at = now + if is_late { REPEAT_MS } else { CHECK_MS };
    for (caller, error) in worker.sessions.swaps.take_answered(worker.cx.swapping.agreed(), now) {
        let (conn, reply_id, version) =
            (caller.conn, caller.reply_id, worker.cx.functions.known.version);
        match error {
            Some(text) => on_reply(worker, conn, reply_id, replies::error(text)),
            None => handler::begin(worker, Sequel::Swapped(conn, reply_id), version),
        }
    }
    drain(worker);
    if worker.cx.swapping.is_pending() {
        report_if_drained(worker);
        end_if_decided(worker);
    }
    if worker.cx.swapping.holds_commands() && now >= worker.cx.swapping.since() + END_MS {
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
pub fn on_drained(worker: &mut Stack<impl HasSessions>, from: WorkerId, own: u64, all: u64) {
    let progress = &mut worker.sessions.swaps;
    progress.drained.insert(from, own);
    let of = |id| progress.drained.get(&id).copied().unwrap_or(0);
    let all = (0..worker.cx.config.workers).map(of).min().unwrap_or(0).max(all);
    let (own, is_news) = (of(worker.cx.id), worker.cx.swapping.on_drained(all));
    // The others hear of it before this worker sends them a command with the new numbers.
    if is_news || from == worker.cx.id {
        worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::SwapDrained { own, all });
    }
    if is_news {
        worker.sessions.clients.release_held();
    }
}

fn drain(worker: &mut Stack<impl HasSessions>) {
    worker.sessions.swaps.draining.retain(|(id, last)| {
        let Some(conn) = worker.sessions.clients.connected.get(id).map(|client| &client.conn)
        else {
            return false;
        };
        // A blocked command may wait indefinitely. It restarts after the swap.
        let is_blocked = |reply_id| conn.parked == Some(Parked::Reply(reply_id));
        conn.output.first_owed().is_some_and(|first| first <= *last && !is_blocked(first))
    });
    let (swapping, progress, id) = (&worker.cx.swapping, &worker.sessions.swaps, worker.cx.id);
    let last = swapping.agreed().last_id();
    if progress.draining.is_empty() && progress.drained.get(&id).is_none_or(|it| *it < last) {
        on_drained(worker, id, last, 0);
    }
}

fn report_if_drained(worker: &mut Stack<impl HasSessions>) {
    let leader = worker.cx.meta_leader;
    let (Some(leader), Some((meta, home))) = (leader, worker.replicas.shards.meta_home()) else {
        return;
    };
    let (swapping, progress) = (&worker.cx.swapping, &mut worker.sessions.swaps);
    if swapping.swaps_known() < swapping.agreed().last_id()
        || !is_due(&mut progress.reported_at, worker.cx.turn.now.mono)
    {
        return;
    }
    let ready = SwapReady {
        through: swapping.agreed().last_id(),
        worker: worker.cx.id,
        workers: worker.cx.config.workers,
        linked: worker.cx.links.reachable().collect(),
    };
    if leader != worker.cx.links.node {
        worker.cx.links.post(leader, Address::Shard(meta), &PeerMessage::SwapReady(ready));
    } else if home == worker.cx.id {
        progress.on_ready(swapping, leader, ready);
    } else {
        worker.cx.turn.send(home, Message::SwapReady(ready));
    }
}

fn end_if_decided(worker: &mut Stack<impl SessionHost>) {
    let (Some(dynamic), Some((meta, home))) =
        (&worker.control.dynamic, worker.replicas.shards.meta_home())
    else {
        return;
    };
    if home != worker.cx.id || !worker.replicas.shards.is_primary(meta) {
        return;
    }
    let (swaps, now) = (worker.cx.swapping.agreed(), worker.cx.turn.now.mono);
    let paused: Vec<u8> =
        swaps.pending_numbers().map(|it| worker.cx.databases.database(it).inside).collect();
    let through = swaps.last_id();
    let may_serve_alone = |shard, nodes: &[_]| {
        dynamic.moving.may_serve_alone(worker.cx.topology.dynamic_map(), shard, nodes)
    };
    if let Some(commit) = worker.sessions.swaps.decide(
        worker.cx.swapping.since(),
        worker.cx.topology.dynamic_map(),
        may_serve_alone,
        worker.cx.links.node,
        &paused,
        now,
    ) && is_due(&mut worker.sessions.swaps.proposed_at, now)
    {
        let change = definitions::Change::EndSwaps { through, commit };
        submit_change(worker, Change::Functions(change.encode()));
    }
}

/// True at most once in [`REPEAT_MS`].
fn is_due(last: &mut Option<Millis>, now: Millis) -> bool {
    let is_due = last.is_none_or(|at| now >= at + REPEAT_MS);
    if is_due {
        *last = Some(now);
    }
    is_due
}
