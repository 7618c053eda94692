//! Replication events for the node's log.

use quorate_base::ShardId;
use quorate_base::ids::NodeId;

/// An event concerning a shard on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardEvent {
    /// The shard.
    pub shard: ShardId,
    /// The kind of event.
    pub kind: ShardEventKind,
    /// The other node involved, if any.
    pub peer: Option<NodeId>,
}

/// The kinds of [`ShardEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShardEventKind {
    /// This replica became the leader.
    LeadershipGained,
    /// This replica is no longer the leader.
    LeadershipLost,
    /// This replica began a leadership transfer to the peer.
    LeadershipTransferred,
    /// A majority of the replicas is no longer reachable.
    MajorityLost,
    /// A majority is reachable again.
    MajorityReached,
    /// The peer needs compacted entries, and is sent a snapshot.
    SnapshotBegun,
    /// This replica installed a snapshot.
    SnapshotInstalled,
    /// Memory held uncommitted changes, and was rebuilt from the table.
    Rebuilt,
    /// A replica is being created on this node.
    ReplicaBegun,
    /// The local replica is being removed.
    ReplicaRemoved,
    /// A migration from this shard began.
    MigrationBegun,
    /// The target now serves the migrated keys.
    MigrationDone,
    /// No replica of an eventual shard is reachable.
    ReplicasLost,
    /// A replica is reachable again.
    ReplicaReached,
    /// The peer's replica is too far behind or has lost state, and is retired.
    ReplicaRetired,
    /// The unreplicated writes of the peer's retired replica were adopted.
    WritesAdopted,
    /// The peer's replica, or this one, has diverged from the others.
    ReplicaDiffers,
    /// The timestamps of the peer's batches are far in the future.
    ClockAhead,
    /// Clients were disconnected, because the reachable replica lacks writes that they have seen.
    SessionsLost,
}

impl ShardEventKind {
    /// Returns the value of the log's `event` field.
    pub fn name(self) -> &'static str {
        match self {
            Self::LeadershipGained => "leadership_gained",
            Self::LeadershipLost => "leadership_lost",
            Self::LeadershipTransferred => "leadership_handed_over",
            Self::MajorityLost => "majority_lost",
            Self::MajorityReached => "majority_reached",
            Self::SnapshotBegun => "snapshot_begun",
            Self::SnapshotInstalled => "snapshot_installed",
            Self::Rebuilt => "rebuilt",
            Self::ReplicaBegun => "replica_begun",
            Self::ReplicaRemoved => "replica_removed",
            Self::MigrationBegun => "migration_begun",
            Self::MigrationDone => "migration_done",
            Self::ReplicasLost => "copies_lost",
            Self::ReplicaReached => "copy_reached",
            Self::ReplicaRetired => "copy_retired",
            Self::WritesAdopted => "writes_adopted",
            Self::ReplicaDiffers => "copy_differs",
            Self::ClockAhead => "clock_ahead",
            Self::SessionsLost => "sessions_lost",
        }
    }

    /// Returns the log message, which must suit one shard as well as many.
    pub fn text(self) -> &'static str {
        match self {
            Self::LeadershipGained => "leadership gained",
            Self::LeadershipLost => "leadership lost",
            Self::LeadershipTransferred => "transferring leadership to another node",
            Self::MajorityLost => {
                "no majority of the replicas is reachable: requests that need one are rejected"
            }
            Self::MajorityReached => "a majority of the replicas is reachable",
            Self::SnapshotBegun => "sending a snapshot to a node that is too far behind",
            Self::SnapshotInstalled => "installed a snapshot from the leader",
            Self::Rebuilt => "dropped uncommitted writes from memory",
            Self::ReplicaBegun => "creating a replica on this node",
            Self::ReplicaRemoved => "removing the replica on this node",
            Self::MigrationBegun => "migrating keys to another shard",
            Self::MigrationDone => "finished migrating keys to another shard",
            Self::ReplicasLost => {
                "no replica of an eventual shard is reachable: its requests are rejected"
            }
            Self::ReplicaReached => "a replica of an eventual shard is reachable again",
            Self::ReplicaRetired => {
                "retiring a replica that is too far behind: no backlog is kept for it"
            }
            Self::WritesAdopted => "adopted writes that only a retired replica had",
            Self::ReplicaDiffers => "replacing a replica whose data differs from the others",
            Self::ClockAhead => "the clock of another node is far ahead: its writes win conflicts",
            Self::SessionsLost => {
                "disconnected clients: no reachable replica has all writes that they have seen"
            }
        }
    }

    /// Whether clients notice it, or an operator should.
    pub fn is_trouble(self) -> bool {
        use ShardEventKind::{
            ClockAhead, MajorityLost, ReplicaDiffers, ReplicaRetired, ReplicasLost, SessionsLost,
        };
        matches!(
            self,
            MajorityLost
                | ReplicasLost
                | ReplicaRetired
                | ReplicaDiffers
                | ClockAhead
                | SessionsLost
        )
    }
}
