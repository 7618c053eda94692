//! A node that lost its data directory returns as a new member, with its old name and address.
//!
//! The old member has forgotten its votes, so it cannot be reused. It is renamed and drained, and the
//! meta group's leader removes it once its replicas are rebuilt. Its eventual replicas may have writes
//! that no other has, so with those it stays until an operator removes it. If its directory returns
//! before the removal, it replaces its successor in turn.

use super::{ClusterMap, Member};
use crate::replica_sets::EventualState;
use quorate_base::ids::NodeId;

/// Room for the suffix of a lost member's name.
const KEPT_NAME_BYTES: usize = 200;

/// The start of the error while the old member still has a link.
pub const STILL_LINKED: &str = "ERR a running node has the name and the address";

impl ClusterMap {
    /// Returns the member whose place a candidate with another directory claims.
    pub fn predecessor(&self, candidate: &Member) -> Option<NodeId> {
        let is_new = self.nodes.values().all(|it| it.directory != candidate.directory);
        let (name, address) = (&candidate.name, &candidate.peer_address);
        // `--members` derives the name from the address, but the member may predate that flag.
        let is_derived = name == address || address.split(['.', ':']).next() == Some(name);
        let at_address = self.nodes.iter().rfind(|it| is_derived && it.1.peer_address == *address);
        let old = self.named(name).or(at_address.map(|it| *it.0))?;
        (is_new && self.nodes[&old].peer_address == *address).then_some(old)
    }

    /// Returns the member whose place the replaced `node` claims back by describing itself as `now`.
    pub fn successor(&self, node: NodeId, now: &Member) -> Option<NodeId> {
        let at_address = self.nodes.iter().rfind(|it| it.1.peer_address == now.peer_address);
        let is_returning = self.is_lost(node);
        self.named(&now.name)
            .or(at_address.map(|it| *it.0))
            .filter(|it| is_returning && *it != node)
    }

    /// Frees the name and address of a member.
    pub(super) fn mark_lost(&mut self, node: NodeId) {
        let old = self.nodes.get_mut(&node).expect("it is a member");
        let kept = old.name.char_indices().take_while(|it| it.0 < KEPT_NAME_BYTES).map(|it| it.1);
        old.name = String::from_iter(kept) + &suffix(node);
        (old.peer_address, old.client_address, old.draining) = (String::new(), String::new(), true);
        for copies in self.copies.values_mut() {
            copies.retire_at(node);
        }
    }

    /// Whether the member has been replaced.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|it| {
            it.draining && it.peer_address.is_empty() && it.name.ends_with(&suffix(node))
        })
    }

    /// Whether an operator's removal of a replaced member may give up its eventual replicas. A shard's last
    /// one is never retired, and only a recovery may give that up, unless it is a cache.
    pub fn is_dispensable(&self, node: NodeId) -> bool {
        let is_cache = |shard| {
            let id = self.places().space_of_shard(shard).map(|it| it.id);
            let mut limits = self.spaces.iter().filter(|it| Some(it.id) == id).map(|it| it.size);
            limits.any(|it| it.bytes > 0 && it.eviction != Default::default())
        };
        let mut last = self.copies.iter().filter(|it| it.1.members().any(|it| it.node == node));
        self.is_lost(node)
            && last.all(|(shard, copies)| {
                copies.nodes(EventualState::Retired).any(|it| !self.is_lost(it)) || is_cache(*shard)
            })
    }

    /// Returns the replaced members that the cluster may remove by itself: those without eventual replicas.
    pub fn lost(&self) -> impl Iterator<Item = &Member> {
        let is_done = |node: NodeId| self.is_lost(node) && self.copies_on(node) == 0;
        self.nodes.iter().filter(move |it| is_done(*it.0)).map(|it| it.1)
    }
}

fn suffix(node: NodeId) -> String {
    format!("-lost-{node}")
}
