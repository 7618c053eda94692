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
//! are a minority of every shard of these databases, after their read leases have ended. When such a node
//! returns it may still use the old numbers for a moment, so every request says how many swaps its node
//! knew of, and leaders refuse one that missed a swap of their database ([`Swapping::fence`]).
//! A command causes requests until it is answered, and other workers send them too. So a node counts a
//! swap as known only when none of its workers has a command from before it.
//!
//! A swap does not wait for keyspace events, so they carry the number that their database had at the
//! write. A leader that may have outdated numbers leaves it out ([`Swapping::is_behind`]).

pub(crate) mod worker;

use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_cluster::known::KnownMap;
use quorate_cluster::swaps::{SwapOutcome, Swaps};
use quorate_cluster::{Member, SpaceKind, regions};
use quorate_log::raft::ELECTION_MS_MAX;
use quorate_protocol::ids::ReplyId;
use quorate_protocol::ids::{ConnId, WorkerId};
use quorate_protocol::message::SwapReady;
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

/// How long commands, and `SWAPDB` itself, wait for a swap to end.
/// At the bound: they get `TRYAGAIN`, and `SWAPDB` gets `UNKNOWN`.
const END_MS: Millis = 10_000;

const ABORTED: &str = "TRYAGAIN SWAPDB was not executed: too many nodes are unreachable or did not \
                       pause these databases in time";
const UNDECIDED: &str = "UNKNOWN SWAPDB may or may not take effect: the meta group did not answer";
const STUCK: &str = "TRYAGAIN SWAPDB of this database is still pending because the meta group \
     does not answer; the command was not executed";
const FENCED: &str =
    "TRYAGAIN SWAPDB has given this database another number; the command was not executed";

/// A worker's part in swaps.
#[derive(Debug, Default)]
pub(crate) struct Swapping {
    swaps: Swaps,
    /// The id of the last swap that ended before this worker heard of its beginning.
    missed: u64,
    /// When this worker heard that the last swap began.
    since: Millis,
    /// Clients with commands from before the swap, and the reply id of the last one.
    draining: Vec<(ConnId, ReplyId)>,
    /// The last swap before which each worker of this node has no command left.
    drained: BTreeMap<WorkerId, u64>,
    /// The last swap for which that is true of all of them.
    known: u64,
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
struct Caller {
    conn: ConnId,
    reply_id: ReplyId,
    id: u64,
    until: Millis,
}

/// What happens to a client's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Proceed,
    Hold,
    Refuse(&'static str),
}

impl Swapping {
    #[inline]
    pub(crate) fn is_pending(&self) -> bool {
        self.swaps.is_pending()
    }

    /// Whether some commands must wait.
    #[inline]
    pub(crate) fn holds_commands(&self) -> bool {
        self.is_pending() || self.known < self.swaps.last_id()
    }

    /// The swap count that requests carry for [`Swapping::fence`]. It includes a pending swap,
    /// since this node has stopped using the old numbers.
    pub(crate) fn swaps_known(&self) -> u64 {
        self.known
    }

    /// Whether a blocked request that knew of this many swaps may pass the fence when it is sent again.
    /// It stays in the database in which it began, unless it began there for a swap that was missed.
    pub(crate) fn may_renew(&self, swaps_known: u64) -> bool {
        (self.missed..self.swaps_known()).contains(&swaps_known)
    }

    /// The error for a request whose node missed a swap of this database.
    #[inline]
    pub(crate) fn fence(&self, inside: u8, swaps_known: u64) -> Option<&'static str> {
        (swaps_known < self.swaps.last_move(inside)).then_some(FENCED)
    }

    /// Whether a request for keys shows that its node may use a newer number for their database than
    /// this worker does. `number` returns this worker's.
    #[inline]
    pub(crate) fn is_behind(&self, swaps_known: u64, number: impl Fn() -> u8) -> bool {
        swaps_known > self.swaps.ended
            && (swaps_known > self.swaps.last_id()
                || self.swaps.pending_numbers().any(|paused| paused == number()))
    }

    /// For a command on the database with this number, or, without one, on any database.
    fn admit(&self, number: Option<u8>, now: Millis) -> Admission {
        let is_paused = |paused| number.is_none_or(|it| it == paused);
        // After a missed swap, requests would be refused until the node has drained.
        match self.swaps.pending_numbers().any(is_paused) || self.known < self.swaps.ended {
            false => Admission::Proceed,
            true if now < self.since + END_MS => Admission::Hold,
            true => Admission::Refuse(STUCK),
        }
    }

    /// Registers a client that waits for the outcome of swap `id`.
    pub(crate) fn wait(&mut self, conn: ConnId, reply_id: ReplyId, id: u64, now: Millis) {
        self.callers.push(Caller { conn, reply_id, id, until: now + END_MS });
        self.check_at = now;
    }

    pub(crate) fn on_ready(&mut self, from: NodeId, ready: SwapReady) {
        if self.is_pending() && ready.through == self.swaps.last_id() {
            self.ready.insert((from, ready.worker), ready);
        }
    }

    pub(crate) fn deadline(&self) -> Option<Millis> {
        (self.holds_commands() || !self.callers.is_empty()).then_some(self.check_at)
    }

    /// Takes the callers that can be answered, each with its error if the swap did not take effect.
    fn take_answered(&mut self, now: Millis) -> Vec<(Caller, Option<&'static str>)> {
        let swaps = &self.swaps;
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
            return (now >= self.since + READY_MS).then_some(false);
        }
        if !absent.is_empty() && now < self.since + ABSENT_MS {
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

/// True at most once in [`REPEAT_MS`].
fn is_due(last: &mut Option<Millis>, now: Millis) -> bool {
    let is_due = last.is_none_or(|at| now >= at + REPEAT_MS);
    if is_due {
        *last = Some(now);
    }
    is_due
}
