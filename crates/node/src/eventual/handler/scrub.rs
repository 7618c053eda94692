//! Compares replicas in the background (`crate::eventual::scrub`).

use crate::eventual::scrub::{CHECK_KEYS, Question, Sequel};
use crate::worker::Worker;
use quorate_base::ShardId;
use quorate_cluster::Feature;
use quorate_cluster::replica_sets::{EventualState, ReplicaSetChange};
use quorate_data::eventual::{Comparison, ReplicaId, Window};
use quorate_data::keyspace::fetching::Wait;
use quorate_data::table::TableError;
use quorate_protocol::peer::eventual::EventualMessage;
use quorate_protocol::shard_event::ShardEventKind;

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
        let me = own.id;
        if let Some(wrong) = wrong.and_then(|id| copies.get(id).copied())
            && self.ask_meta_for(shard, ReplicaSetChange::Leave(wrong.name.id))
        {
            self.turn.report_shard_event(shard, ShardEventKind::ReplicaDiffers, Some(wrong.node));
        }
        if ids.is_empty() || !is_due(self) {
            return;
        }
        self.proposer().propose_one(shard);
        let Ok(Some((question, sequel))) = self.next_question(shard) else {
            self.maintenance.loading.expect(shard);
            self.check_damage(shard);
            return;
        };
        let Some(own) = self.shards.local_replica_mut(shard) else { return };
        let check = own.scrub.begin(now, sequel, &ids);
        for node in nodes {
            let message = match question.clone() {
                Question::Keys(digests) => EventualMessage::Compare { copy: me, check, digests },
                Question::Elements(digest) => {
                    EventualMessage::CompareElements { copy: me, check, digest }
                }
            };
            self.links.post_to_replica(node, shard, message);
        }
    }

    /// Hashes the data of the next check, unless that is still being read.
    fn next_question(&mut self, shard: ShardId) -> Result<Option<(Question, Sequel)>, TableError> {
        while let Some((key, from)) =
            self.shards.local_replica(shard).and_then(|own| own.scrub.window())
        {
            match self.shards.db.shard(shard).hash_window(&key, &from)? {
                Window::Loading => return Ok(None),
                Window::Hashed(digest, next) => {
                    return Ok(Some((
                        Question::Elements(Box::new(digest)),
                        Sequel::Elements(next),
                    )));
                }
                Window::Gone | Window::Unordered => {
                    self.shards
                        .local_replica_mut(shard)
                        .expect("it was just here")
                        .scrub
                        .end_collection();
                }
            }
        }
        let Some(own) = self.shards.local_replica(shard) else { return Ok(None) };
        let (round, from, keyspace) =
            (own.scrub.round, own.scrub.from, self.shards.db.shard(shard));
        if keyspace.request_digests(round, from, CHECK_KEYS) != Wait::No {
            return Ok(None);
        }
        let digests = keyspace.digests(round, from, CHECK_KEYS)?;
        let has_windows = self.topology.all_know(&self.links, Feature::ElementDigests);
        let large = if has_windows { keyspace.large_collections(&digests) } else { Vec::new() };
        let sequel = Sequel::Keys(large, (!digests.is_last()).then_some(digests.until));
        Ok(Some((Question::Keys(Box::new(digests)), sequel)))
    }

    /// Handles the primary's id, the number of its check and its question.
    pub(super) fn on_compare(&mut self, shard: ShardId, pending_check: (ReplicaId, u64, Question)) {
        if let Some(own) = self.shards.local_replica_mut(shard) {
            own.scrub.pending_check = Some(pending_check);
            self.compare(shard);
        }
    }

    /// Compares the primary's last digests with the local data, once this replica has caught up.
    pub(super) fn compare(&mut self, shard: ShardId) {
        let pending_check =
            self.shards.local_replica_mut(shard).and_then(|own| own.scrub.pending_check.take());
        let Some((primary, check, question)) =
            pending_check.filter(|_| self.shards.is_serving(shard))
        else {
            return;
        };
        self.proposer().propose_one(shard);
        let keyspace = self.shards.db.shard(shard);
        let comparison = match &question {
            Question::Keys(digests) => match keyspace.request_comparison(digests) {
                Wait::No => keyspace.compare(digests),
                Wait::Brief | Wait::Long => Ok(Comparison::Later),
            },
            Question::Elements(digest) => keyspace.compare_window(digest),
        };
        if comparison == Ok(Comparison::Later) {
            self.maintenance.loading.expect(shard);
        }
        self.check_damage(shard);
        let Some(own) = self.shards.local_replica_mut(shard) else { return };
        let same = match comparison {
            Ok(Comparison::Later) => {
                return own.scrub.pending_check = Some((primary, check, question));
            }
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
