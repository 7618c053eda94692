//! Replaces the peers that lack batches which no backlog has any more (`eventual/stranded.rs`).

use super::EventualView;
use crate::eventual::stranded::Remedy;
use crate::worker::Worker;
use crate::worker::repair::lost;
use quorate_base::ShardId;
use quorate_data::eventual::{ReplicaId, VersionVector};
use quorate_protocol::event::Effect;

impl Worker {
    /// Takes one step towards retiring a stranded peer.
    pub(super) fn retire_stranded(&mut self, shard: ShardId) {
        let may_retire = self.shards.listed(shard).is_some_and(|it| it.state.writes());
        let peers =
            if may_retire { self.eventual_view().stranded_peers(shard) } else { Vec::new() };
        let is_damaged = self.shards[shard].damage.is_known();
        let Some(own) = self.shards.local_replica_mut(shard) else { return };
        match own.stranded.observe(self.turn.now.mono, peers, is_damaged) {
            Remedy::Wait => {}
            Remedy::ReadTable => lost::read_holdings(self, (shard, None), VersionVector::default()),
            Remedy::AskOperator => self.turn.effects.push(Effect::Damage(format!(
                "shard {shard} has writes that its other replicas can get only with a copy of this table, \
                 which is damaged. If no replica can repair it, stop the others and run: quorate recover"
            ))),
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

    /// Whether any replica, linked or not, may lack batches that the local backlog has dropped.
    pub(crate) fn has_unshared_gap(&self, shard: ShardId) -> bool {
        let Some(own) = self.shards.local_replica(shard) else { return false };
        let merged = self.shards.merged(shard);
        let known = merged
            .roster()
            .replicas()
            .filter(|id| *id != own.id)
            .map(|id| self.known_to_have(shard, id));
        // Nothing is known of a replica that has just joined.
        known
            .filter(|has| *has != VersionVector::default())
            .any(|has| merged.backlog().dropped_part(&has).is_some())
    }
}
