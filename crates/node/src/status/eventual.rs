//! Queries on the parts of a status report that describe eventual spaces.

use super::{EventualShardStatus, EventualStatus, SpaceStatus};
use crate::cluster::SpaceKind;
use crate::cluster::replica_sets::EventualState;
use quorate_base::ids::NodeId;

impl SpaceStatus {
    /// Whether its shards have copies that serve by themselves, and no leaders.
    pub fn is_eventual(&self) -> bool {
        self.consistency == SpaceKind::Eventual.name()
    }
}

impl EventualShardStatus {
    /// The nodes whose copies take requests.
    pub fn servers(&self) -> impl Iterator<Item = NodeId> {
        self.nodes(EventualState::Serving).chain(self.nodes(EventualState::Leaving))
    }

    /// The nodes whose copies are in this state.
    pub fn nodes(&self, state: EventualState) -> impl Iterator<Item = NodeId> {
        self.copies.iter().filter(move |copy| copy.state == state.name()).map(|copy| copy.node)
    }

    /// Whether a node has a copy, in whatever state.
    pub fn is_on(&self, node: NodeId) -> bool {
        self.copies.iter().any(|copy| copy.node == node)
    }
}

impl EventualStatus {
    /// Whether it keeps so much for others that it takes no more.
    pub fn refuses_writes(&self) -> bool {
        self.backlog_bytes > self.backlog_bytes_max.saturating_mul(2)
    }
}
