//! Which nodes may carry the link between two others that cannot reach each other.

use crate::ClusterMap;
use quorate_base::ids::NodeId;

impl ClusterMap {
    /// Whether `through` may have all data that both `ends` may have.
    pub fn admits_tunnel(&self, ends: [NodeId; 2], through: NodeId) -> bool {
        let admits = |regions: &Vec<String>| {
            self.is_inside(regions, through) || !ends.iter().all(|it| self.is_inside(regions, *it))
        };
        ends.iter().chain([&through]).all(|it| self.nodes.contains_key(it))
            && self.rules().all(|(space, rule)| admits(&space.regions) && admits(&rule.fence))
    }
}
