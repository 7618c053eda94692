//! What replication does with shards that an operator may want to follow: for the node's log.

use quorate_base::ShardId;
use quorate_base::ids::NodeId;

/// Something happened to the replica of a shard here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardEvent {
    /// Of which shard.
    pub shard: ShardId,
    /// What.
    pub kind: ShardEventKind,
    /// The other node that has to do with it.
    pub peer: Option<NodeId>,
}

/// See [`ShardEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShardEventKind {
    /// This replica began to lead.
    LeadershipGained,
    /// It ceased to.
    LeadershipLost,
    /// It led, and asked the peer to take over.
    LeadershipHandedOver,
    /// This node reaches no majority of the replicas any more.
    MajorityLost,
    /// It does again.
    MajorityReached,
    /// The peer lacks entries that are gone, and gets the whole state.
    SnapshotBegun,
    /// This replica got the whole state of a leader.
    SnapshotInstalled,
    /// Memory was ahead of what is committed, and was built anew from the table.
    Rebuilt,
    /// A replica began here.
    ReplicaBegun,
    /// The replica here is none any more.
    ReplicaRemoved,
    /// Keys began to go to another shard.
    MigrationBegun,
    /// The other shard serves them.
    MigrationDone,
    /// This node reaches no copy of an eventual shard any more.
    CopiesLost,
    /// It does again.
    ReplicaReached,
    /// The copy of the peer lacks so much, or has forgotten so much, that it is not waited for.
    ReplicaRetired,
    /// What only the retired copy of the peer had is written anew.
    WritesAdopted,
    /// The copy of the peer, or this one, holds something else than the others.
    ReplicaDiffers,
    /// The peer's batches tell of a time that is far ahead.
    ClockAhead,
    /// Clients are closed: the copy in reach lacks what they have seen.
    SessionsLost,
}

impl ShardEventKind {
    /// A word for programs.
    pub fn name(self) -> &'static str {
        match self {
            Self::LeadershipGained => "leadership_gained",
            Self::LeadershipLost => "leadership_lost",
            Self::LeadershipHandedOver => "leadership_handed_over",
            Self::MajorityLost => "majority_lost",
            Self::MajorityReached => "majority_reached",
            Self::SnapshotBegun => "snapshot_begun",
            Self::SnapshotInstalled => "snapshot_installed",
            Self::Rebuilt => "rebuilt",
            Self::ReplicaBegun => "replica_begun",
            Self::ReplicaRemoved => "replica_removed",
            Self::MigrationBegun => "migration_begun",
            Self::MigrationDone => "migration_done",
            Self::CopiesLost => "copies_lost",
            Self::ReplicaReached => "copy_reached",
            Self::ReplicaRetired => "copy_retired",
            Self::WritesAdopted => "writes_adopted",
            Self::ReplicaDiffers => "copy_differs",
            Self::ClockAhead => "clock_ahead",
            Self::SessionsLost => "sessions_lost",
        }
    }

    /// A sentence for people, which goes for one shard and for many.
    pub fn text(self) -> &'static str {
        match self {
            Self::LeadershipGained => "leadership gained",
            Self::LeadershipLost => "leadership lost",
            Self::LeadershipHandedOver => "leadership is handed over to another node",
            Self::MajorityLost => {
                "no majority of the replicas is in reach: requests that need one are refused"
            }
            Self::MajorityReached => "a majority of the replicas is in reach",
            Self::SnapshotBegun => "another node is too far behind and gets a snapshot",
            Self::SnapshotInstalled => "a snapshot of the leader replaced the replica's state",
            Self::Rebuilt => "writes that were never committed are dropped from memory",
            Self::ReplicaBegun => "a replica begins on this node",
            Self::ReplicaRemoved => "the replica on this node is removed",
            Self::MigrationBegun => "keys begin to move to another shard",
            Self::MigrationDone => "keys have moved to another shard",
            Self::CopiesLost => {
                "no copy of an eventual shard is in reach: its requests are refused"
            }
            Self::ReplicaReached => "a copy of an eventual shard is in reach again",
            Self::ReplicaRetired => {
                "the copy of another node lacks too much and is retired: nothing more is kept for it"
            }
            Self::WritesAdopted => "writes that only a retired copy had are taken over",
            Self::ReplicaDiffers => "a copy holds other data than the rest and is replaced",
            Self::ClockAhead => "the clock of another node is far ahead: its writes win conflicts",
            Self::SessionsLost => {
                "clients are disconnected: no copy in reach has all that they have seen"
            }
        }
    }

    /// Whether clients notice it, or an operator should.
    pub fn is_trouble(self) -> bool {
        use ShardEventKind::{
            ClockAhead, CopiesLost, MajorityLost, ReplicaDiffers, ReplicaRetired, SessionsLost,
        };
        matches!(
            self,
            MajorityLost | CopiesLost | ReplicaRetired | ReplicaDiffers | ClockAhead | SessionsLost
        )
    }
}
