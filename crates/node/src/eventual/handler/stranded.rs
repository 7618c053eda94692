//! Replaces the peers that lack batches which no backlog has any more (`eventual/stranded.rs`).

use super::EventualView;
use crate::eventual::stranded::Remedy;
use crate::worker::Worker;
use crate::worker::repair::lost;
use quorate_base::ShardId;
use quorate_data::eventual::{ReplicaId, VersionVector};

impl Worker {
    /// Takes one step towards retiring a stranded peer.
    pub(super) fn retire_stranded(&mut self, shard: ShardId) {
        let may_retire = !self.shards[shard].damage.is_known()
            && self.shards.listed(shard).is_some_and(|it| it.state.writes());
        let peers =
            if may_retire { self.eventual_view().stranded_peers(shard) } else { Vec::new() };
        let Some(own) = self.shards.local_replica_mut(shard) else { return };
        match own.stranded.observe(self.turn.now.mono, peers) {
            Remedy::Wait => {}
            Remedy::ReadTable => lost::read_holdings(self, (shard, None), VersionVector::default()),
            Remedy::Retire(id) => self.retire(shard, id),
        }
    }
}

impl EventualView<'_> {
    /// Returns the linked peers that lack batches which the local backlog has dropped, each with what it
    /// has of those.
    pub(super) fn stranded_peers(&self, shard: ShardId) -> Vec<(ReplicaId, VersionVector)> {
        let peers = self.shards.local_replica(shard).into_iter().flat_map(|own| own.streams.iter());
        let lacks = |(id, _)| {
            let backlog = self.shards.merged(shard).backlog();
            Some((id, backlog.dropped_part(&self.known_to_have(shard, id))?))
        };
        peers.filter(|(_, peer)| peer.is_in_touch()).filter_map(lacks).collect()
    }
}
