//! What a survey says of eventual shards. These have no leader who would know how all copies stand: the
//! cluster map lists the copies, and each tells what the others lack of its changes.

use super::Survey;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_node::status::{EventualShardStatus, EventualStatus, PeerReplicaStatus, ShardStatus};
use std::collections::BTreeMap;

/// A copy, as its own node tells it.
#[derive(Clone, Copy, Debug)]
pub struct Told<'a> {
    /// The node that hosts the replica.
    pub node: NodeId,
    /// The shard as that node reports it.
    pub shard: &'a ShardStatus,
    /// The replica's replication state.
    pub copy: &'a EventualStatus,
}

/// Changes that a node is not known to have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lack {
    /// The number of missing changes.
    pub changes: u64,
    /// Their size.
    pub bytes: u64,
    /// How old the first of them is.
    pub age_ms: Millis,
}

impl Survey {
    /// The eventual shards as the newest cluster map has them.
    pub fn eventual_shards(&self) -> &[EventualShardStatus] {
        self.map().map_or(&[], |map| &map.eventual)
    }

    /// One of them.
    pub fn eventual_shard(&self, shard: ShardId) -> Option<&EventualShardStatus> {
        let all = self.eventual_shards();
        all.binary_search_by_key(&shard, |listed| listed.shard).ok().map(|at| &all[at])
    }

    /// Of how many of them a node has a copy.
    pub fn eventual_copies_on(&self, node: NodeId) -> usize {
        self.eventual_shards().iter().filter(|listed| listed.is_on(node)).count()
    }

    /// Whether some copy serves: one that says so, or one whose node runs and was not heard.
    pub fn has_serving_copy(&self, listed: &EventualShardStatus) -> bool {
        listed.servers().any(|node| match self.answers().find(|facts| facts.node == node) {
            Some(facts) => facts.has_whole(listed.shard),
            None => self.is_linked(node),
        })
    }

    /// The copies of all nodes that answered.
    pub fn copies(&self) -> impl Iterator<Item = Told<'_>> {
        self.answers().flat_map(|facts| {
            let shards = facts.shards.iter();
            shards.filter_map(|shard| {
                Some(Told { node: facts.node, shard, copy: shard.copy.as_ref()? })
            })
        })
    }

    /// For each two nodes with copies of the same shards: what the first has and the second lacks.
    pub fn lack_by_pair(&self) -> BTreeMap<(NodeId, NodeId), Lack> {
        let mut pairs: BTreeMap<_, Lack> = BTreeMap::new();
        for told in self.copies() {
            for other in told.others() {
                pairs.entry((told.node, other.node)).or_default().add(Lack::of(other));
            }
        }
        pairs
    }

    /// The most that any other copy has for each copy, by its shard and node. Copies have many changes in
    /// common, so their figures cannot be added.
    pub fn lack_by_copy(&self) -> BTreeMap<(ShardId, NodeId), Lack> {
        let mut copies: BTreeMap<_, Lack> = BTreeMap::new();
        for told in self.copies() {
            for other in told.others() {
                let most = copies.entry((told.shard.shard, other.node)).or_default();
                most.changes = most.changes.max(other.lag_changes);
                most.bytes = most.bytes.max(other.lag_bytes);
                most.age_ms = most.age_ms.max(other.lag_ms);
            }
        }
        copies
    }
}

impl<'a> Told<'a> {
    /// The other copies that serve.
    pub fn others(self) -> impl Iterator<Item = &'a PeerReplicaStatus> {
        self.copy.others.iter().filter(|other| other.serves())
    }
}

impl Lack {
    fn of(other: &PeerReplicaStatus) -> Self {
        Self { changes: other.lag_changes, bytes: other.lag_bytes, age_ms: other.lag_ms }
    }

    /// Adds what is lacking of another shard.
    pub fn add(&mut self, other: Self) {
        self.changes += other.changes;
        self.bytes += other.bytes;
        self.age_ms = self.age_ms.max(other.age_ms);
    }
}
