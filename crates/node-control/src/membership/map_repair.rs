//! Repairs a meta group whose key of the cluster map is missing or holds another type.
//!
//! Release 8da1496 let `SORT … STORE` overwrite or delete that key, and a meta group that was
//! recovered without any replica starts without it. Every node stores the newest map it was sent,
//! so the leader asks all nodes, adopts the newest answer and writes it back.
//!
//! Invariant: the map does not change before every node has answered. Otherwise two different maps
//! could get the same version. The one exception is an operator who forgets a node.

use quorate_base::ids::NodeId;
use quorate_cluster::change::BEING_REPAIRED;
use quorate_cluster::{Change, ClusterMap};
use quorate_node_context::links::Links;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_resp::{ErrorReply, error_reply};
use std::collections::BTreeSet;

/// A repair in progress, at the leader of the meta group.
#[derive(Debug)]
pub(crate) struct MapRepair {
    /// The nodes whose maps are no newer than the leader's, including the leader.
    answered: BTreeSet<NodeId>,
}

impl MapRepair {
    pub(crate) fn new(leader: NodeId) -> Self {
        Self { answered: [leader].into() }
    }

    /// A node has sent its map, which the caller adopts if it is newer.
    pub(crate) fn on_map(&mut self, from: NodeId, map: &ClusterMap) {
        // Version 0 is a query from a node that also believes it is the leader.
        if map.version > 0 {
            self.answered.insert(from);
        }
    }

    /// Whether every node of `known`, the newest map so far, has answered.
    pub(crate) fn is_ready(&self, known: &ClusterMap) -> bool {
        self.missing(known).next().is_none()
    }

    /// Asks the nodes that have not answered. Nodes of every release answer an older map with
    /// their own, so the question is a map of version 0.
    pub(crate) fn ask(&self, known: &ClusterMap, links: &mut Links) {
        let question = PeerMessage::Map(ClusterMap { version: 0, ..known.clone() }.encode());
        for node in self.missing(known) {
            links.post(node, Address::Shard(known.meta), &question);
        }
    }

    /// The map to apply `change` to, or the error reply that names the missing nodes.
    pub(crate) fn base(
        &self,
        known: &ClusterMap,
        change: &Change,
    ) -> Result<ClusterMap, ErrorReply> {
        if self.is_ready(known) || matches!(change, Change::Forget { .. }) {
            return Ok(known.clone());
        }
        let names = self.missing(known).map(|node| format!("'{}'", known.nodes[&node].name));
        Err(error_reply!(
            "{BEING_REPAIRED}, and these nodes may have a newer version: {}. Start them, or give \
             them up with QUORATE NODE FORGET <node>",
            names.collect::<Vec<_>>().join(", ")
        ))
    }

    fn missing(&self, known: &ClusterMap) -> impl Iterator<Item = NodeId> {
        known.nodes.keys().copied().filter(|node| !self.answered.contains(node))
    }
}
