//! Merges reports on eventual shards, which have no leader with a complete view. The cluster map
//! lists the replicas, and each reports how far the others lag behind it.

use super::Survey;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_cluster::status::{
    EventualShardStatus, EventualStatus, PeerReplicaStatus, ShardStatus,
};
use std::collections::BTreeMap;

/// An eventual replica as its node reports it.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaReport<'a> {
    /// The node that hosts the replica.
    pub node: NodeId,
    /// The shard as that node reports it.
    pub shard: &'a ShardStatus,
    /// The replica's replication state.
    pub copy: &'a EventualStatus,
}

/// Changes that a node is not known to have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// The number of missing changes.
    pub changes: u64,
    /// Their size.
    pub bytes: u64,
    /// The age of the oldest missing change.
    pub age_ms: Millis,
}

impl Survey {
    /// Returns the eventual shards in the newest cluster map.
    pub fn eventual_shards(&self) -> &[EventualShardStatus] {
        self.map().map_or(&[], |map| &map.eventual)
    }

    /// Looks up an eventual shard.
    pub fn eventual_shard(&self, shard: ShardId) -> Option<&EventualShardStatus> {
        let all = self.eventual_shards();
        all.binary_search_by_key(&shard, |listed| listed.shard).ok().map(|at| &all[at])
    }

    /// Counts a node's eventual replicas.
    pub fn eventual_copies_on(&self, node: NodeId) -> usize {
        self.eventual_shards().iter().filter(|listed| listed.is_on(node)).count()
    }

    /// Returns whether a replica is serving. One on a running node that did not answer is assumed
    /// to be.
    pub fn has_serving_copy(&self, listed: &EventualShardStatus) -> bool {
        listed.servers().any(|node| match self.answers().find(|facts| facts.node == node) {
            Some(facts) => facts.has_whole(listed.shard),
            None => self.is_linked(node),
        })
    }

    /// Returns the eventual replicas of all nodes that answered.
    pub fn copies(&self) -> impl Iterator<Item = ReplicaReport<'_>> {
        self.answers().flat_map(|facts| {
            let shards = facts.shards.iter();
            shards.filter_map(|shard| {
                Some(ReplicaReport { node: facts.node, shard, copy: shard.copy.as_ref()? })
            })
        })
    }

    /// Returns, for each pair of nodes that share shards, how far the second lags behind the first.
    pub fn lack_by_pair(&self) -> BTreeMap<(NodeId, NodeId), Lag> {
        let mut pairs: BTreeMap<_, Lag> = BTreeMap::new();
        for report in self.copies() {
            for other in report.others() {
                pairs.entry((report.node, other.node)).or_default().add(Lag::of(other));
            }
        }
        pairs
    }

    /// Returns each replica's largest lag behind any peer. The peers' changes overlap, so their
    /// figures cannot be summed.
    pub fn lack_by_copy(&self) -> BTreeMap<(ShardId, NodeId), Lag> {
        let mut copies: BTreeMap<_, Lag> = BTreeMap::new();
        for report in self.copies() {
            for other in report.others() {
                let most = copies.entry((report.shard.shard, other.node)).or_default();
                most.changes = most.changes.max(other.lag_changes);
                most.bytes = most.bytes.max(other.lag_bytes);
                most.age_ms = most.age_ms.max(other.lag_ms);
            }
        }
        copies
    }
}

impl<'a> ReplicaReport<'a> {
    /// Returns the shard's other serving replicas.
    pub fn others(self) -> impl Iterator<Item = &'a PeerReplicaStatus> {
        self.copy.others.iter().filter(|other| other.serves())
    }
}

impl Lag {
    fn of(other: &PeerReplicaStatus) -> Self {
        Self { changes: other.lag_changes, bytes: other.lag_bytes, age_ms: other.lag_ms }
    }

    /// Adds the lag of another shard.
    pub fn add(&mut self, other: Self) {
        self.changes += other.changes;
        self.bytes += other.bytes;
        self.age_ms = self.age_ms.max(other.age_ms);
    }
}
