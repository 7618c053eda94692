//! Accessors for the state that [`Shards`] holds for eventual shards.

use crate::eventual::streams::Peer;
use crate::eventual::{EventualShard, LocalReplica};
use crate::shards::Shards;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::replica_sets::{EventualState, Listed};
use quorate_data::eventual::{Eventual, ReplicaId};

impl Shards {
    /// Returns the state of a shard if it is eventual and this worker is its home.
    #[inline]
    pub fn eventual(&self, shard: ShardId) -> Option<&EventualShard> {
        self.get(shard)?.replica.as_ref()?.eventual.as_deref()
    }

    /// Returns the state of a shard that the caller knows to be eventual.
    #[inline]
    pub fn eventual_ref(&self, shard: ShardId) -> &EventualShard {
        self.eventual(shard).expect("the shard is eventual")
    }

    /// Like [`Self::eventual_ref`], but mutable.
    #[inline]
    pub fn eventual_mut(&mut self, shard: ShardId) -> &mut EventualShard {
        self.replica(shard).eventual.as_mut().expect("the shard is eventual")
    }

    /// Returns the local replica, if there is one with data.
    pub fn local_replica(&self, shard: ShardId) -> Option<&LocalReplica> {
        self.eventual(shard)?.own.as_ref()
    }

    pub fn local_replica_mut(&mut self, shard: ShardId) -> Option<&mut LocalReplica> {
        self.get_mut(shard)?.replica.as_mut()?.eventual.as_mut()?.own.as_mut()
    }

    /// Returns the CRDT state of the local replica.
    pub fn merged(&self, shard: ShardId) -> &Eventual {
        let keyspace = self.db.get(shard).expect("log and data stay together");
        keyspace.eventual().expect("an eventual replica has CRDT state")
    }

    /// Whether the local replica executes requests.
    #[inline]
    pub fn is_open(&self, shard: ShardId) -> bool {
        self.local_replica(shard).is_some_and(|own| own.is_open) && self.may_execute(shard)
    }

    /// Returns replica `id` if it is a peer of the local replica and is hosted on `node`.
    pub fn peer_mut(&mut self, shard: ShardId, node: NodeId, id: ReplicaId) -> Option<&mut Peer> {
        self.local_replica_mut(shard)?.streams.get_mut(id).filter(|peer| peer.node == node)
    }

    /// Returns the local replica's entry in the cluster map.
    pub(crate) fn listed(&self, shard: ShardId) -> Option<Listed> {
        let name = self[shard].log.copy()?;
        let listed = *self.eventual(shard)?.copies.get(name.id)?;
        (listed.name == name || listed.state == EventualState::Joining).then_some(listed)
    }
}
