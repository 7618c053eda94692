//! The planner's output: moves in order of urgency, each with its reason.

use quorate_base::ids::NodeId;
use quorate_base::{ShardId, SpaceId};
use std::fmt;

/// The moves to start now, and counts of the shards that are blocked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Most urgent first, at most one per shard. All may run concurrently.
    pub moves: Vec<Move>,
    /// Shards that are changing, including by these moves.
    pub moving: usize,
    /// Shards whose next move waits for a limit, a replica to catch up or a timeout.
    pub waiting: usize,
    /// Shards whose next move is impossible in the current cluster.
    pub hindered: usize,
    /// Replicas that have to leave their node and cannot, ascending by node and space.
    pub stuck: Vec<Stuck>,
    /// Whether the loads of leaders and of replicas both differ by more than the band.
    pub has_uneven_load: bool,
}

/// Replicas of a space that must leave a node but have nowhere to go. An operator has to intervene.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stuck {
    /// The node.
    pub node: NodeId,
    /// The space.
    pub space: SpaceId,
    /// How many replicas.
    pub replicas: usize,
    /// Why they have to leave it.
    pub cause: Cause,
    /// Other nodes are eligible, but none has enough free disk space.
    pub lacks_room: bool,
}

/// Why a voter has to leave its node, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The node is gone.
    Gone,
    /// The space does not allow the node's region.
    Region,
    /// The node is draining.
    Drain,
}

impl Plan {
    /// Whether no shard is changing or waiting to change.
    pub fn is_at_rest(&self) -> bool {
        self.moving == 0 && self.waiting == 0
    }
}

/// One step for one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The shard to change.
    pub shard: ShardId,
    /// The shard's epoch at planning time. The move must not run in any other epoch.
    pub epoch: u64,
    /// The change.
    pub action: Action,
    /// The category of the reason.
    pub urgency: Urgency,
    /// A human-readable reason, with figures.
    pub reason: String,
}

/// A change to a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Adds a learner. A reader on that node becomes the learner, and keeps its data.
    AddReplica {
        /// The learner's node.
        node: NodeId,
        /// The voter that it will replace. The caller records it in [`crate::Role::Learner`].
        instead_of: Option<NodeId>,
    },
    /// Adds a reader.
    AddReader {
        /// The reader's node.
        node: NodeId,
    },
    /// Promotes a caught-up learner to voter.
    Promote {
        /// The learner's node.
        node: NodeId,
    },
    /// Replaces a voter with a caught-up learner by joint consensus, so the number of voters is
    /// never even in between. `old` leads only if it is the sole voter; leadership then passes to
    /// `new` when the change completes.
    Replace {
        /// The voter.
        old: NodeId,
        /// The learner.
        new: NodeId,
    },
    /// Transfers leadership to another voter.
    Transfer {
        /// The current leader.
        from: NodeId,
        /// The new leader.
        to: NodeId,
    },
    /// Removes a voter, a learner or a reader.
    Remove {
        /// The replica's node.
        node: NodeId,
    },
    /// Splits the shard in two, on the same nodes.
    Split {
        /// The first slot of the new shard.
        at: u16,
    },
    /// Absorbs the right neighbour, which has its replicas and leader on the same nodes.
    Merge {
        /// The neighbour, which ceases to exist.
        with: ShardId,
    },
}

/// Why a move is made, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// One more failure would make the shard unavailable.
    QuorumAtRisk,
    /// The shard has too few replicas.
    UnderReplicated,
    /// A replica is in a region that its space no longer allows.
    Residency,
    /// A replica is on a draining node.
    Drain,
    /// The shard has too many replicas.
    Surplus,
    /// A learner added for a less urgent reason has caught up or is no longer needed.
    Finish,
    /// The leader is not in the region it should be in.
    Leader,
    /// A reader is missing, misplaced or surplus.
    Readers,
    /// Replicas needlessly share a zone or region.
    Spread,
    /// The shard is too big or too hot.
    Split,
    /// Nodes have more or less than their share.
    Balance,
    /// Neighbours are so small that one shard would do.
    Merge,
}

impl Urgency {
    /// Whether the move is non-urgent, and so may use only half of the cluster-wide limits.
    pub(crate) fn is_deferrable(self) -> bool {
        self >= Self::Spread
    }
}

impl fmt::Display for Urgency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::QuorumAtRisk => "quorum at risk",
            Self::UnderReplicated => "under-replicated",
            Self::Residency => "residency violated",
            Self::Drain => "drain",
            Self::Surplus => "surplus",
            Self::Finish => "finish",
            Self::Readers => "readers",
            Self::Spread => "spread",
            Self::Split => "split",
            Self::Leader => "leader preference",
            Self::Balance => "balance",
            Self::Merge => "merge",
        })
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::AddReplica { node, instead_of: None } => {
                write!(f, "add a replica on node {node}")
            }
            Self::AddReplica { node, instead_of: Some(old) } => {
                write!(f, "add a replica on node {node}, to replace the one on node {old}")
            }
            Self::AddReader { node } => write!(f, "add a reader on node {node}"),
            Self::Promote { node } => write!(f, "promote the learner on node {node}"),
            Self::Replace { old, new } => {
                write!(f, "replace the voter on node {old} with the learner on node {new}")
            }
            Self::Transfer { from, to } => {
                write!(f, "transfer leadership from node {from} to node {to}")
            }
            Self::Remove { node } => write!(f, "remove the replica on node {node}"),
            Self::Split { at } => write!(f, "split at slot {at}"),
            Self::Merge { with } => write!(f, "merge with shard {with}"),
        }
    }
}

impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {}: {} ({}: {})", self.shard, self.action, self.urgency, self.reason)
    }
}
