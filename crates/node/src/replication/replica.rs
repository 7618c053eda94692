//! A shard's replica in a cluster: what its log wants done, and what leading and following mean.
//!
//! A leader executes a command at once, in memory, and holds the reply until its entry is
//! committed. Memory is therefore ahead of what is committed. Whoever stops leading while it is
//! drops what it has in memory and starts again from its table and the committed log
//! (*rebuilding*).
//!
//! Invariants: memory holds the effects of all entries up to `memory` and no others. A follower's
//! `memory` never passes the commit index. Commands execute only where the log accepts proposals,
//! which includes that everything of earlier leaders is in memory.

use crate::cluster::SpaceKind;
use crate::distributed_txn::locks::{Offer, Waiting};
use crate::distributed_txn::recovery::Duties;
use crate::eventual::EventualShard;
use crate::gateway::Gateway;
use crate::membership::hosting::Locations;
use crate::replication::held::Held;
use crate::replication::snapshot::{Installing, Sending};
use crate::shards::shard::Shard;
use quorate_base::ids::NodeId;
use quorate_base::mutation::Mutation;
use quorate_base::{Index, Millis, ShardId, mutation};
use quorate_data::Keyspace;
use quorate_data::keyspace::effects::ReplayError;
use quorate_log::{Outputs, ReplicaName};
use std::collections::{BTreeMap, VecDeque};

/// What a replica is about.
#[derive(Debug)]
pub(crate) enum Phase {
    /// It follows, or leads.
    Serving,
    /// Its memory is ahead of what is committed and must go, once the flush under way has ended.
    Rebuilding,
    /// Its table cannot be read: it waits for a leader's state.
    Damaged {
        /// Its log knows.
        told: bool,
        /// When it asks the leader again.
        ask_at: Millis,
    },
    /// Its state is being replaced by a leader's.
    Installing(Box<Installing>),
    /// This node has no replica.
    Absent,
    /// It is about to have one, and waits for an empty table.
    Opening {
        /// Those that vote, as far as known.
        voters: Vec<NodeId>,
        /// It is the first replica of the shard.
        founds: bool,
        /// Which copy it is, if the shard is an eventual one.
        copy: Option<ReplicaName>,
    },
    /// It is the first replica of the shard, and the journal is being told: before that is durable
    /// nobody may count on it.
    Founding,
    /// It is no member any more, and goes once nothing of it is under way.
    Leaving,
}

/// The replica of one shard in a cluster.
#[derive(Debug)]
pub(crate) struct Replica {
    /// The last entry whose effects memory holds.
    pub(crate) memory: Index,
    /// The empty entry that opened the leadership under way.
    pub(crate) opening: Option<Index>,
    /// The last entry that the log knows to be in memory.
    pub(crate) told: Index,
    pub(crate) phase: Phase,
    /// When it is in the worker's list of deadlines.
    pub(crate) deadline: Option<Millis>,
    /// The leader and whether commands execute here, as last looked at.
    pub(crate) seen: (Option<NodeId>, bool),
    /// What the other workers were told of it.
    pub(crate) routed: Routed,
    pub(crate) held: Held,
    /// Requests for locked keys.
    pub(crate) waiting: Waiting,
    /// What lies there for clients that were woken and are on their way.
    pub(crate) offers: VecDeque<Offer>,
    /// Transactions over several shards that a leader sees to.
    pub(crate) duties: Duties,
    /// Of each gateway: its link, and the first round of requests that is not refused.
    pub(crate) rounds: BTreeMap<NodeId, (u64, u64)>,
    pub(crate) gateway: Gateway,
    /// Snapshots on their way to followers.
    pub(crate) sending: BTreeMap<NodeId, Sending>,
    /// What the table must contain before the node stops.
    pub(crate) stop_at: Index,
    pub(crate) locations: Locations,
    /// The journal is being told that it is gone.
    pub(crate) dropping: bool,
    pub(crate) moves: crate::migration::source::Moves,
    /// Since when its shard has nothing to do any more.
    pub(crate) over_since: Option<Millis>,
    /// What was last told to the leader of the meta group: to whom, when, and what.
    pub(crate) reported: Option<(NodeId, Millis, crate::protocol::peer::placement::Report)>,
    pub(crate) meter: crate::scheduler::sizing::Meter,
    /// The last long entry that gateways heard of.
    pub(crate) long_entry: LongEntry,
    /// If the shard is an eventual one.
    pub(crate) eventual: Option<Box<EventualShard>>,
}

/// What a [`Route`] was made of: it is made anew when this changes.
pub(crate) type Routed = (Option<NodeId>, Index);

/// How far a long entry was when gateways were last told.
#[derive(Debug, Default)]
pub(crate) struct LongEntry {
    pub(crate) index: Index,
    pub(crate) at: Millis,
}

impl Replica {
    pub(crate) fn new(memory: Index) -> Self {
        Self {
            memory,
            opening: None,
            told: memory,
            phase: Phase::Serving,
            deadline: None,
            seen: (None, false),
            routed: Routed::default(),
            held: Held::default(),
            waiting: Waiting::default(),
            offers: VecDeque::new(),
            duties: Duties::default(),
            rounds: BTreeMap::new(),
            gateway: Gateway::default(),
            sending: BTreeMap::new(),
            stop_at: 0,
            locations: Locations::default(),
            dropping: false,
            moves: crate::migration::source::Moves::default(),
            over_since: None,
            reported: None,
            meter: crate::scheduler::sizing::Meter::default(),
            long_entry: LongEntry::default(),
            eventual: None,
        }
    }

    /// What stands for a replica that is elsewhere.
    pub(crate) fn absent() -> Self {
        Self { phase: Phase::Absent, ..Self::new(0) }
    }

    /// Whether there is a replica here.
    pub(crate) fn is_here(&self) -> bool {
        use Phase::{Absent, Founding, Leaving, Opening};
        !matches!(self.phase, Absent | Opening { .. } | Founding | Leaving)
    }

    /// The replica of a shard whose node starts: replays what the log hands out on top of what the
    /// table holds.
    pub(crate) fn start(
        shard: &mut Shard,
        keyspace: &mut Keyspace,
        outputs: &mut Outputs,
    ) -> Result<Self, ReplayError> {
        if shard.log.is_lost() && keyspace.durable().applied == 0 {
            // It may hold a part of a snapshot.
            keyspace.distrust_table();
        } else if !mutation::active(Mutation::ApplyTwice) {
            keyspace.load_requests().map_err(ReplayError::Table)?;
        }
        if let Some(name) = shard.log.copy().filter(|_| !shard.log.is_lost()) {
            keyspace.become_eventual(name.id);
        }
        shard.replay(keyspace, outputs)?;
        Ok(Self::new(shard.log.commit()))
    }

    /// The replica of a shard whose node starts and cannot read its table, which contains the log
    /// up to `durable`. It waits for a leader's state.
    pub(crate) fn without_table(durable: Index) -> Self {
        Self { phase: Phase::Damaged { told: false, ask_at: 0 }, ..Self::new(durable) }
    }

    /// Returns the kind of the shard, even if this node holds none of its data.
    #[inline]
    pub(crate) fn kind(&self) -> SpaceKind {
        self.eventual.as_ref().map_or(SpaceKind::Strong, |_| SpaceKind::Eventual)
    }
}

/// How one replica stands, for tests and operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaView {
    /// Whose it is.
    pub shard: ShardId,
    /// The leader it knows of.
    pub leader: Option<NodeId>,
    /// Whether it leads.
    pub leads: bool,
    /// The log's term.
    pub term: u64,
    /// What is committed, as far as it knows.
    pub commit: Index,
    /// What memory holds.
    pub memory: Index,
    /// It has lost what it once acknowledged and is catching up.
    pub lost: bool,
    /// It neither rebuilds nor installs.
    pub serving: bool,
    /// Who votes, as far as it knows.
    pub voters: Vec<NodeId>,
    /// Its number, if it is a copy of an eventual shard.
    pub copy: Option<u16>,
    /// It takes part in a migration, or has yet to clean up after one.
    pub migrating: bool,
}
