//! A cluster that is founded from a list holds writes until it has the voters that the list allows.
//!
//! It starts as one node, like any other. If that node acknowledged a write and lost its disk, the
//! others would be empty and found a second cluster, without any error.

use super::{Change, ClusterMap, Space};

/// The voters that the meta group needs to survive the loss of one.
const META_VOTERS_MIN: usize = 3;

impl ClusterMap {
    /// Makes a first map hold writes for a list of `data_nodes`. A cluster of one has nobody to wait for.
    pub fn await_nodes(&mut self, data_nodes: usize) {
        self.founding_nodes = if data_nodes > 1 { data_nodes as u32 } else { 0 };
    }

    /// Whether writes are held. Once this is false, it stays so.
    #[inline]
    pub fn is_founding(&self) -> bool {
        self.founding_nodes > 0
    }

    /// Whether `copies` voters or eventual replicas are all that the list allows a shard of `space`, or
    /// the meta group.
    pub fn has_founding_copies(&self, space: Option<&Space>, copies: usize) -> bool {
        let asked = space.map_or(META_VOTERS_MIN, |it| it.replicas.into());
        let allowed = asked.min(self.founding_nodes as usize);
        // The second of two nodes gets no vote, but as a member it prevents a second founding.
        let votes = space.is_none_or(|it| it.kind == crate::SpaceKind::Strong);
        self.nodes_in(&[]).count() >= allowed
            && copies + usize::from(votes && allowed.is_multiple_of(2)) >= allowed
    }
}

impl Change {
    /// Whether the change stores what a client has asked for, and so is held like a write.
    pub fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Functions(_)
                | Self::CreateSpace(_)
                | Self::AlterSpace(_)
                | Self::DropSpace(_)
                | Self::DiscardSpace(_)
                | Self::SizeDefault(_)
                | Self::Reserve(..)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Member;

    #[test]
    fn a_list_allows_an_odd_number_of_voters_up_to_the_replicas() {
        let space = Space { replicas: 3, ..Space::default() };
        let suffices = |listed, joined: u64, voters| {
            let nodes = (1..=joined).map(|node| (node, Member { weight: 1, ..Member::default() }));
            let mut map = ClusterMap { nodes: nodes.collect(), ..ClusterMap::default() };
            map.await_nodes(listed);
            !map.is_founding() || map.has_founding_copies(Some(&space), voters)
        };
        assert!(suffices(1, 1, 1));
        assert!(!suffices(2, 1, 1) && suffices(2, 2, 1));
        assert!(!suffices(3, 3, 2) && suffices(3, 3, 3));
        assert!(!suffices(5, 2, 1) && suffices(5, 3, 3));
    }
}
