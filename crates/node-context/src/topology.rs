//! A worker's view of the cluster: its own place in it, the newest cluster map, and the facts that
//! follow from the map, such as the kind of a shard and the distance to a node.
//!
//! [`Links`] tracks which nodes are reachable.

use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::SpaceKind;
use quorate_cluster::config::Config;
use quorate_cluster::known::KnownMap;
use quorate_protocol::ids::WorkerId;
use std::sync::Arc;

/// The layout of the cluster, as far as this worker knows it.
#[derive(Debug, Default)]
pub struct Topology {
    /// This node; 0 if it is standalone.
    node: NodeId,
    /// This worker, and the number of workers of its node.
    worker: WorkerId,
    workers: WorkerId,
    /// See [`Config::drives_transactions`].
    drives_transactions: bool,
    /// `None` on a standalone node and in a static cluster.
    map: Option<Arc<KnownMap>>,
    /// Whether any space is eventual. If none is, requests skip the checks for such spaces.
    pub has_eventual: bool,
}

/// How far away a node is. Nearer compares as less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Distance {
    Local,
    SameZone,
    SameRegion,
    OtherRegion,
}

impl Topology {
    pub fn new(worker: WorkerId, config: &Config) -> Self {
        let cluster = config.cluster.as_ref();
        let map = cluster.and_then(|cluster| cluster.map.as_ref());
        Self {
            node: cluster.map_or(0, |cluster| cluster.node),
            worker,
            workers: config.workers,
            drives_transactions: config.drives_transactions,
            map: map.map(|map| Arc::new(KnownMap::new(Arc::new((**map).clone())))),
            has_eventual: false,
        }
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns whether this node belongs to a cluster, static or dynamic.
    #[inline]
    pub fn in_cluster(&self) -> bool {
        self.node != 0
    }

    /// Returns whether the cluster has a map, so that nodes can join and leave.
    #[inline]
    pub fn is_dynamic(&self) -> bool {
        self.map.is_some()
    }

    /// Returns the newest cluster map that this worker has received.
    #[inline]
    pub fn cluster_map(&self) -> Option<&KnownMap> {
        self.map.as_deref()
    }

    /// Returns a handle to the current map that does not borrow `self`.
    pub fn shared_map(&self) -> Option<Arc<KnownMap>> {
        self.map.clone()
    }

    /// Returns the map of a cluster that the caller knows to be dynamic.
    #[inline]
    pub fn dynamic_map(&self) -> &Arc<KnownMap> {
        self.map.as_ref().expect("a dynamic cluster has a map")
    }

    /// Installs a newer map and returns the previous one.
    pub fn replace_map(&mut self, map: Arc<KnownMap>) -> Arc<KnownMap> {
        self.map.replace(map).expect("only a dynamic cluster receives maps")
    }

    /// Whether leaders order pipelines and coordinate transactions.
    #[inline]
    pub fn has_coordinators(&self) -> bool {
        self.in_cluster() && !self.drives_transactions
    }

    /// Whether all of these shards are strong.
    #[inline]
    pub fn are_strong(&self, mut shards: impl Iterator<Item = ShardId>) -> bool {
        !self.has_eventual
            || shards.all(|shard| match self.kind(shard) {
                SpaceKind::Strong => true,
                SpaceKind::Eventual => false,
            })
    }

    /// Returns the kind of `shard` according to the map, whichever worker is its home.
    #[inline]
    pub fn kind(&self, shard: ShardId) -> SpaceKind {
        let map = self.cluster_map().filter(|_| self.has_eventual);
        map.map_or(SpaceKind::Strong, |map| map.shard_kind(shard))
    }

    /// Returns the distance to `node`. Nodes that the map lacks count as one separate region.
    pub fn distance(&self, node: NodeId) -> Distance {
        let member = |node| self.cluster_map()?.nodes.get(&node);
        let (here, there) = (member(self.node), member(node));
        if node == self.node {
            Distance::Local
        } else if here.map(|it| &it.region) != there.map(|it| &it.region) {
            Distance::OtherRegion
        } else if here.map(|it| &it.zone) != there.map(|it| &it.zone) {
            Distance::SameRegion
        } else {
            Distance::SameZone
        }
    }

    /// Returns the other workers of this node, in ascending order.
    pub fn other_workers(&self) -> impl Iterator<Item = WorkerId> {
        (0..self.workers).filter(|worker| *worker != self.worker)
    }

    /// Whether the cluster is new, and holds writes until it has its voters.
    #[inline]
    pub fn is_founding(&self) -> bool {
        self.cluster_map().is_some_and(|map| map.is_founding())
    }

    /// Whether a majority of this many voters is also one of those that a strong shard should have.
    pub fn commits_safely(&self, shard: ShardId, voters: usize) -> bool {
        self.voters_wanted(shard).is_some_and(|wanted| voters / 2 >= wanted / 2)
    }

    pub fn voters_wanted(&self, shard: ShardId) -> Option<usize> {
        let map = self.cluster_map()?;
        let space = map.space_of(shard)?;
        let most = map.nodes_in(space.voter_regions()).count().min(usize::from(space.replicas));
        Some(match space.kind {
            SpaceKind::Strong => most.saturating_sub(usize::from(most.is_multiple_of(2))),
            SpaceKind::Eventual => most,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_cluster::{ClusterMap, Member, Space};

    #[test]
    fn distance_grows_from_node_to_zone_to_region() {
        let spaces = vec![Space { shards: 1, ..Space::default() }];
        let mut map = ClusterMap { meta: 1, spaces, ..ClusterMap::default() };
        for (node, region, zone) in [(1, "eu", "a"), (2, "eu", "a"), (3, "eu", "b"), (4, "us", "a")]
        {
            let member = Member { region: region.into(), zone: zone.into(), ..Member::default() };
            map.nodes.insert(node, member);
        }
        let map = Some(Arc::new(KnownMap::new(Arc::new(map))));
        let topology = Topology { node: 1, map, ..Topology::default() };
        let distances = [1, 2, 3, 4].map(|node| topology.distance(node));
        assert_eq!(
            distances,
            [Distance::Local, Distance::SameZone, Distance::SameRegion, Distance::OtherRegion]
        );
        assert!(distances.is_sorted());
        assert_eq!(topology.distance(5), Distance::OtherRegion, "a node that the map lacks");
    }
}
