//! Queries on the parts of a status report that describe eventual spaces.

use super::{EventualShardStatus, EventualStatus, SpaceStatus};
use crate::SpaceKind;
use crate::replica_sets::EventualState;
use quorate_base::ids::NodeId;

impl SpaceStatus {
    /// Whether the space is eventual.
    pub fn is_eventual(&self) -> bool {
        self.consistency == SpaceKind::Eventual.name()
    }
}

impl EventualShardStatus {
    /// Returns the nodes whose replicas accept requests.
    pub fn servers(&self) -> impl Iterator<Item = NodeId> {
        self.nodes(EventualState::Serving).chain(self.nodes(EventualState::Leaving))
    }

    /// Returns the nodes whose replicas are in `state`.
    pub fn nodes(&self, state: EventualState) -> impl Iterator<Item = NodeId> {
        self.copies.iter().filter(move |copy| copy.state == state.name()).map(|copy| copy.node)
    }

    /// Whether a node has a replica in any state.
    pub fn is_on(&self, node: NodeId) -> bool {
        self.copies.iter().any(|copy| copy.node == node)
    }
}

impl EventualStatus {
    /// Whether the backlog is large enough that the replica rejects writes.
    pub fn refuses_writes(&self) -> bool {
        self.backlog_bytes > self.backlog_bytes_max.saturating_mul(2)
    }
}
