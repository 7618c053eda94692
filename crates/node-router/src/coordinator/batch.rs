//! A batch: requests that execute in sequence and commit as one distributed transaction.

use crate::coordinator::known_commits::KnownCommits;
use crate::coordinator::time::BatchTime;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_data::place::SpaceMap;
use quorate_data::prepared::TransactionId;
use quorate_data::watchers::Author;
use quorate_node_context::functions::instances::ExecutionId;
use quorate_protocol::peer::message::Hold;
use quorate_protocol::peer::stale::Shown;
use quorate_protocol::plan::{Division, Part, Replies};
use quorate_protocol::request::{Args, BatchClients, BatchId, PendingRequest};
use quorate_resp::Proto;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// Stands for the coordinator in a plan, as the source of the replies to `PUBLISH` and the like.
pub(crate) const AT_DECISION: ShardId = ShardId::MAX;

/// The bytes of read sets that one batch processes in a turn. Local shards answer within the turn.
/// At the bound: it goes on in the next turn.
const TURN_BYTES_MAX: usize = 8 << 20;

/// What a scouting step counts for.
const STEP_BYTES: usize = 16 << 10;

/// A client's command or transaction at its coordinator.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) request: PendingRequest,
    pub(crate) exec: bool,
    pub(crate) part: Part,
    pub(crate) class: Class,
    /// The hash of its connection, if it must keep that connection's order.
    pub(crate) sender: Option<u64>,
    /// The place hashes of the keys that it is known to use.
    pub(crate) keys: SmallVec<[u64; 2]>,
    /// The shards of the keys that it names.
    pub(crate) shards: SmallVec<[ShardId; 4]>,
    pub(crate) bytes: usize,
    pub(crate) is_script: bool,
    /// It would execute at its own shard's leader, had it not followed another request here.
    pub(crate) is_plain: bool,
    /// It shares no batch with earlier requests of its connection.
    pub(crate) is_separate: bool,
    /// What earlier attempts have found that it needs.
    pub(crate) needs: Needs,
    pub(crate) since: Millis,
    /// When its gateway last heard of it.
    pub(crate) reported_at: Millis,
    pub(crate) retry_at: Millis,
    pub(crate) attempts: u32,
}

impl Member {
    /// Returns the keys on which it takes turns with other requests.
    pub(crate) fn claimed_keys(&self) -> impl Iterator<Item = &u64> {
        self.keys.iter().filter(|_| self.class.access > Access::Optimistic)
    }
}

/// What scripts use without declaring it.
#[derive(Debug, Default)]
pub(crate) struct Needs {
    pub(crate) keys: BTreeSet<Vec<u8>>,
    /// The shards whose keys they list.
    pub(crate) shards: BTreeSet<ShardId>,
}

/// What the members of a batch have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Class {
    pub(crate) access: Access,
    pub(crate) uses_read_set: bool,
    pub(crate) cohort: Cohort,
    pub(crate) proto: Proto,
    pub(crate) author: Option<Author>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    /// Reads, and validates the versions in a second round.
    Optimistic,
    /// The same, and keeps writers away in between.
    Held,
    Write,
}

/// Which other requests a request may share a batch with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cohort {
    Any,
    /// Only those that also need a shard which is slow to answer.
    Stalled,
    /// Only those whose clients are at this node, which lists eventual shards for them.
    OfNode(Option<NodeId>),
    /// None, because it may have made a batch fail.
    Alone,
}

impl Class {
    /// Whether a batch of this class can execute a request of the `other`.
    pub(crate) fn includes(self, other: Self) -> bool {
        let Self { access, uses_read_set, .. } = self;
        access >= other.access
            && uses_read_set >= other.uses_read_set
            && self == Self { access, uses_read_set, ..other }
    }
}

/// What a batch waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The versions of watched keys.
    Watching,
    /// The replies to reads, or a read set.
    Fetching,
    /// What a scouting execution lacks for its next command.
    Stepping,
    /// The next turn, because it has used its share of this one.
    Yielding { is_scouting: bool },
    /// The reply to a command over all keys.
    Listing,
    /// The votes of the shards that it changes.
    Preparing,
    /// The versions in the shards that it has only read.
    Validating,
    /// The end of a leadership transfer.
    Deciding,
    /// The commit of its decision.
    Committing,
    /// See [`Coordinator::linger`](super::Coordinator::linger).
    Lingering { until: Millis, arrivals: u64 },
}

#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) id: TransactionId,
    pub(crate) class: Class,
    pub(crate) clients: BatchClients,
    /// Empty once it is decided.
    pub(crate) members: Vec<Member>,
    /// The initial number of members.
    pub(crate) size: usize,
    pub(crate) claims: Vec<u64>,
    pub(crate) stage: Stage,
    pub(crate) started_at: Millis,
    /// When the current stage began, and the shards that have yet to answer in it.
    pub(crate) requested_at: Millis,
    pub(crate) missing: BTreeSet<ShardId>,
    /// How often its scripts have shown that they need more.
    pub(crate) rounds: u32,
    /// Those among them that lacked a listing.
    pub(crate) listing_rounds: u32,
    /// One step for each command of each member.
    pub(crate) division: Division,
    /// The execution on a read set that it commits.
    pub(crate) execution: Option<ExecutionId>,
    /// Server commands, which execute with the decision.
    pub(crate) at_decision: Vec<Args>,
    /// Each shard's latest answer to a fetch.
    pub(crate) fetched: BTreeMap<ShardId, Vec<u8>>,
    pub(crate) replies: Replies,
    pub(crate) held: BTreeMap<ShardId, Hold>,
    /// The leaders of the shards that it holds as a whole, as known when it asked for those holds.
    pub(crate) holding_leaders: Vec<(ShardId, Option<NodeId>)>,
    /// The version of the cluster map under which it has requested its last listing.
    pub(crate) listing_map: u64,
    /// The shards that were asked to prepare.
    pub(crate) prepared: BTreeSet<ShardId>,
    /// The place hashes of the keys that have changed since an optimistic read.
    pub(crate) changed: BTreeSet<u64>,
    pub(crate) shown: BTreeMap<ShardId, Shown>,
    /// What was committed when an optimistic read began, as long as the answers show nothing newer.
    pub(crate) snapshot: Option<KnownCommits>,
    pub(crate) time: BatchTime,
    /// The turn in which it has last executed, and the bytes of read sets that it has processed in that.
    work: (u64, usize),
    /// The rounds since its read set was rationed that have made little progress.
    pub(crate) short_rounds: u32,
}

impl Batch {
    pub(crate) fn new(
        id: TransactionId,
        (class, members): (Class, Vec<Member>),
        clients: BatchClients,
        claims: Vec<u64>,
        now: Millis,
    ) -> Self {
        Self {
            id,
            class,
            clients,
            size: members.len(),
            members,
            claims,
            stage: Stage::Watching,
            started_at: now,
            requested_at: now,
            missing: BTreeSet::new(),
            rounds: 0,
            division: Division::default(),
            execution: None,
            at_decision: Vec::new(),
            fetched: BTreeMap::new(),
            replies: Replies::new(),
            held: BTreeMap::new(),
            holding_leaders: Vec::new(),
            listing_map: 0,
            listing_rounds: 0,
            prepared: BTreeSet::new(),
            changed: BTreeSet::new(),
            shown: BTreeMap::new(),
            snapshot: None,
            time: BatchTime::default(),
            work: (0, 0),
            short_rounds: 0,
        }
    }

    pub(crate) fn name(&self) -> BatchId {
        BatchId { coordinator: self.id.coordinator, number: self.id.request.number }
    }

    pub(crate) fn begin_stage(&mut self, stage: Stage, now: Millis) {
        assert!(self.missing.is_empty(), "a stage ends when all shards have answered");
        (self.stage, self.requested_at) = (stage, now);
    }

    pub(crate) fn fetched_bytes(&self) -> usize {
        self.fetched.values().map(Vec::len).sum()
    }

    /// Counts an execution or a scouting step. Returns false if it must wait for the next turn.
    pub(crate) fn may_work(&mut self, turn: u64, is_scouting: bool) -> bool {
        let done = if self.work.0 == turn { self.work.1 } else { 0 };
        self.work = (turn, done + if is_scouting { STEP_BYTES } else { self.fetched_bytes() });
        done < TURN_BYTES_MAX
    }

    /// Returns the hold that its reads take in a shard.
    pub(crate) fn hold_in(&self, shard: ShardId) -> Hold {
        let least = if self.class.access > Access::Optimistic { Hold::Keys } else { Hold::Nothing };
        self.held.get(&shard).map_or(least, |hold| least.max(*hold))
    }

    /// Whether it is a transaction whose shards execute their own parts, which may see keys expire.
    pub(crate) fn has_divided_exec(&self) -> bool {
        self.division.whole.is_none()
            && self.members.iter().any(|it| it.exec && it.shards.len() > 1)
    }

    /// Whether it has prepared changes of users, functions or settings.
    pub(crate) fn changes_definitions(&self, map: &SpaceMap) -> bool {
        map.meta().is_some_and(|meta| self.prepared.contains(&meta))
    }

    /// Returns the time of its read set, if a key that expires later does not invalidate that. It does break
    /// a `WATCH`.
    pub(crate) fn time_of_read_set(&self) -> Option<Millis> {
        let chance = self.division.whole.as_ref()?.chance?;
        (self.time.is_exact() && self.watched().next().is_none()).then_some(chance.now)
    }

    /// Returns the watched keys of all members.
    pub(crate) fn watched(&self) -> impl Iterator<Item = &(Vec<u8>, bool, u64)> {
        self.members.iter().flat_map(|member| &member.part.watched)
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = &Args> {
        self.members.iter().flat_map(|member| &member.part.commands)
    }
}
