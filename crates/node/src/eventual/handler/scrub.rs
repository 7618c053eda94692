//! Compares replicas in the background (`crate::eventual::scrub`).

use crate::cluster::replica_sets::{EventualState, ReplicaSetChange};
use crate::eventual::scrub::CHECK_KEYS;
use crate::protocol::peer::eventual::EventualMessage;
use crate::protocol::shard_event::ShardEventKind;
use crate::worker::Worker;
use quorate_base::ShardId;
use quorate_data::eventual::Comparison;
use quorate_data::keyspace::fetching::Wait;

impl Worker {
    /// At the primary: acts on the last check, and begins the next one.
    pub(super) fn scrub(&mut self, shard: ShardId) {
        let now = self.turn.now.mono;
        let is_due = |worker: &Self| {
            worker.shards.local_replica(shard).is_some_and(|own| own.scrub.is_due(now))
        };
        if !is_due(self)
            || !self.shards.is_primary(shard)
            || !self.eventual_view().can_log_batches(shard)
        {
            return;
        }
        let eventual = self.shards.eventual_mut(shard);
        let (copies, Some(own)) = (&eventual.copies, &mut eventual.own) else { return };
        let serves = |id| copies.get(id).is_some_and(|it| it.state == EventualState::Serving);
        let peers = own.streams.iter().filter(|(id, peer)| peer.is_in_touch() && serves(*id));
        let (ids, nodes): (Vec<_>, Vec<_>) = peers.map(|(id, peer)| (id, peer.node)).unzip();
        let wrong = own.scrub.conclude(now, own.id, copies.nodes(EventualState::Serving).count());
        let (me, round, from) = (own.id, own.scrub.round, own.scrub.from);
        if let Some(wrong) = wrong.and_then(|id| copies.get(id).copied())
            && self.ask_meta_for(shard, ReplicaSetChange::Leave(wrong.name.id))
        {
            self.turn.report_shard_event(shard, ShardEventKind::ReplicaDiffers, Some(wrong.node));
        }
        if ids.is_empty() || !is_due(self) {
            return;
        } else if self.shards.db.shard(shard).request_digests(round, from, CHECK_KEYS) != Wait::No {
            return self.maintenance.loading.expect(shard);
        }
        self.proposer().propose_one(shard);
        let Ok(digests) = self.shards.db.shard(shard).digests(round, from, CHECK_KEYS) else {
            self.check_damage(shard);
            return;
        };
        let Some(own) = self.shards.local_replica_mut(shard) else { return };
        let check = own.scrub.begin(now, &digests, &ids);
        for node in nodes {
            let digests = Box::new(digests.clone());
            self.links.post_to_replica(
                node,
                shard,
                EventualMessage::Compare { copy: me, check, digests },
            );
        }
    }

    /// Compares the primary's last digests with the local data, once this replica has caught up.
    pub(super) fn compare(&mut self, shard: ShardId) {
        let asked = self.shards.local_replica_mut(shard).and_then(|own| own.scrub.asked.take());
        let Some((primary, check, digests)) = asked.filter(|_| self.shards.is_serving(shard))
        else {
            return;
        };
        self.proposer().propose_one(shard);
        let keyspace = self.shards.db.shard(shard);
        let comparison = match keyspace.request_comparison(&digests) {
            Wait::No => keyspace.compare(&digests),
            Wait::Brief | Wait::Long => {
                self.maintenance.loading.expect(shard);
                Ok(Comparison::Later)
            }
        };
        self.check_damage(shard);
        let Some(own) = self.shards.local_replica_mut(shard) else { return };
        let same = match comparison {
            Ok(Comparison::Later) => return own.scrub.asked = Some((primary, check, digests)),
            Ok(Comparison::Missed) | Err(_) => return,
            Ok(comparison) => comparison == Comparison::Same,
        };
        own.scrub.count(same);
        if let (copy, Some(peer)) = (own.id, own.streams.get(primary)) {
            let node = peer.node;
            self.links.post_to_replica(
                node,
                shard,
                EventualMessage::Compared { copy, check, same },
            );
        }
    }
}
