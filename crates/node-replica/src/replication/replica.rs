//! The state of a shard's replica in a cluster.
//!
//! A leader executes a command immediately, in memory, and holds the reply until its entry commits,
//! so its memory runs ahead of the commit index. A leader that steps down in that state discards
//! its memory and *rebuilds* it from the table and the committed log.
//!
//! Invariants: memory holds the effects of exactly the entries up to `memory`. A follower's
//! `memory` never passes the commit index. Commands execute only where the log accepts proposals,
//! which implies that all entries of earlier leaders are applied.

use crate::eventual::EventualShard;
use crate::hosting::Locations;
use crate::replication::held::Held;
use crate::replication::holds::Holds;
use crate::replication::intake::EntryCharges;
use crate::replication::recovery_tasks::RecoveryTasks;
use crate::replication::snapshot::{Installing, Sending};
use crate::replication::unapplied::Unapplied;
use crate::shards::shard::Shard;
use quorate_base::ids::NodeId;
use quorate_base::mutation::Mutation;
use quorate_base::{Index, Millis, ShardId, mutation};
use quorate_cluster::SpaceKind;
use quorate_data::Keyspace;
use quorate_data::eventual::VersionVector;
use quorate_data::keyspace::effects::ReplayError;
use quorate_log::{Outputs, ReplicaName};
use std::collections::BTreeMap;

/// The lifecycle state of a replica.
#[derive(Debug)]
pub enum Phase {
    /// Following or leading.
    Serving,
    /// Memory holds uncommitted changes, and is discarded once the current flush ends.
    Rebuilding,
    /// A command of this leader failed halfway, so it rebuilds once it has stepped down.
    Resigning {
        /// When it stops waiting for a successor.
        until: Millis,
    },
    /// Memory lacks something that could not be read, and is discarded when the repair attempt ends.
    Incomplete,
    /// The table was given up; waiting for a snapshot.
    Damaged {
        /// The log has been marked as lost.
        is_logged: bool,
        /// The time of the next snapshot request.
        ask_at: Millis,
    },
    /// Installing a snapshot.
    Installing(Box<Installing>),
    /// This node has no replica.
    Absent,
    /// Waiting for the empty table of a new replica.
    Opening {
        /// The known voters.
        voters: Vec<NodeId>,
        /// It is the first replica of the shard.
        founds: bool,
        /// The replica's name, if the shard is eventual.
        copy: Option<ReplicaName>,
    },
    /// The first replica of a shard, which must not be used until it is durable in the journal.
    Founding,
    /// No longer a member; removed once its pending writes finish.
    Leaving,
}

/// The replica of one shard in a cluster.
#[derive(Debug)]
pub struct Replica {
    /// The last entry whose effects memory holds.
    pub applied_index: Index,
    pub(crate) unapplied: Unapplied,
    pub(crate) charges: EntryCharges,
    /// The empty entry that began the current leadership.
    pub(crate) term_start_index: Option<Index>,
    /// The last entry reported to the log as applied.
    pub(crate) reported_index: Index,
    pub phase: Phase,
    /// Its entry in the worker's list of deadlines.
    pub deadline: Option<Millis>,
    /// The membership index and map version from which the log's pace was set.
    pub(crate) paced: (Index, u64),
    pub held: Held,
    pub holds: Holds,
    /// The distributed transactions that the leader must resolve.
    pub duties: RecoveryTasks,
    /// Snapshots being sent to followers.
    pub sending: BTreeMap<NodeId, Sending>,
    pub(crate) retained: Retained,
    /// The index that must be flushed before the node stops.
    pub stop_at: Index,
    pub locations: Locations,
    /// The replica's tombstone is being written to the journal.
    pub dropping: bool,
    pub meter: crate::meter::Meter,
    /// Set if the shard is eventual.
    pub(crate) eventual: Option<Box<EventualShard>>,
}

/// The index after which the journal was last asked to retain entries, and when.
#[derive(Debug, Default)]
pub(crate) struct Retained {
    pub(crate) after: Option<Index>,
    pub(crate) at: Millis,
}

impl Replica {
    pub fn new(memory: Index) -> Self {
        Self {
            applied_index: memory,
            term_start_index: None,
            unapplied: Unapplied::default(),
            charges: EntryCharges::default(),
            reported_index: memory,
            phase: Phase::Serving,
            deadline: None,
            paced: (0, 0),
            held: Held::default(),
            holds: Holds::default(),
            duties: RecoveryTasks::default(),
            sending: BTreeMap::new(),
            retained: Retained::default(),
            stop_at: 0,
            locations: Locations::default(),
            dropping: false,
            meter: crate::meter::Meter::default(),
            eventual: None,
        }
    }

    /// Creates the placeholder for a shard without a local replica.
    pub(crate) fn absent() -> Self {
        Self { phase: Phase::Absent, ..Self::new(0) }
    }

    /// Whether this node hosts a replica.
    pub fn is_here(&self) -> bool {
        use Phase::{Absent, Founding, Leaving, Opening};
        !matches!(self.phase, Absent | Opening { .. } | Founding | Leaving)
    }

    /// Restores a replica at startup by replaying the log on top of the table.
    pub(crate) fn start(
        shard: &mut Shard,
        keyspace: &mut Keyspace,
        outputs: &mut Outputs,
    ) -> Result<Self, ReplayError> {
        if shard.log.copy() == Some(ReplicaName::NONE) {
            return Ok(Self::without_table(keyspace.durable().applied));
        } else if shard.log.is_lost() && keyspace.durable().applied == 0 {
            // The table may hold a partial snapshot.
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

    /// Creates a replica that replays its log again, which is committed up to `commit`.
    pub(crate) fn rebuilding(commit: Index) -> Self {
        Self { phase: Phase::Rebuilding, ..Self::new(commit) }
    }

    /// Creates a replica whose table, flushed up to `durable`, does not match its log. It waits for a
    /// snapshot.
    pub(crate) fn without_table(durable: Index) -> Self {
        Self { phase: Phase::Damaged { is_logged: false, ask_at: 0 }, ..Self::new(durable) }
    }

    /// Returns the kind of the shard, even if this node holds none of its data.
    #[inline]
    pub fn kind(&self) -> SpaceKind {
        self.eventual.as_ref().map_or(SpaceKind::Strong, |_| SpaceKind::Eventual)
    }
}

/// The status of one replica, for tests and operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaView {
    /// The shard.
    pub shard: ShardId,
    /// The leader it knows of.
    pub leader: Option<NodeId>,
    /// Whether it leads.
    pub leads: bool,
    /// The log's term.
    pub term: u64,
    /// Its commit index.
    pub commit: Index,
    /// The last entry applied in memory.
    pub memory: Index,
    /// It has lost what it once acknowledged and is catching up.
    pub lost: bool,
    /// It neither rebuilds nor installs.
    pub serving: bool,
    /// The voters that it knows of.
    pub voters: Vec<NodeId>,
    /// Its replica id, if the shard is eventual.
    pub copy: Option<u16>,
    /// It takes part in a migration, or has yet to clean up after one.
    pub migrating: bool,
    /// The batches that it has merged, if the shard is eventual.
    pub merged: Option<VersionVector>,
}
