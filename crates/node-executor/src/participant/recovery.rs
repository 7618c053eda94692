//! Keeps the books of the transactions that a shard has yet to settle, or to have settled.

use crate::participant::Participant;
use crate::timeouts::REQUEST_ROUND_TRIPS;
use quorate_base::rare::RarePath;
use quorate_base::{Index, Millis, ShardId};
use quorate_data::prepared::TransactionId;
use quorate_data::requests::RequestId;
use quorate_node_replica::replication::recovery_tasks::{
    AGAIN_MS, FORGET_MS, Grace, RecoveryTasks, TIMEOUT_MS,
};
use quorate_protocol::request::PendingRequest;
use std::collections::VecDeque;

impl Participant<'_> {
    /// Resumes the transactions that earlier leaders left.
    pub fn take_up_transactions(&mut self, shard: ShardId) {
        let at = self.turn.now.mono + TIMEOUT_MS;
        let keyspace = self.shards.db.get(shard).expect("log and data stay together");
        let ask: VecDeque<_> = keyspace.prepared().map(|id| (at, id, None)).collect();
        let mut fresh: Vec<(Index, RequestId)> =
            keyspace.decisions().map(|(id, decided)| (decided.index, id)).collect();
        fresh.sort_unstable();
        if !ask.is_empty() {
            self.turn.mark(RarePath::LocksTakenUp);
        }
        if !fresh.is_empty() {
            self.turn.mark(RarePath::DecisionTakenUp);
        }
        let duties =
            RecoveryTasks { taken_up: true, fresh: fresh.into(), ask, ..RecoveryTasks::default() };
        self.shards.replica(shard).duties = duties;
    }

    /// Handles a participant's reply to a decision.
    pub fn on_settled(
        &mut self,
        coordinator: ShardId,
        id: RequestId,
        shard: ShardId,
        reply: &[u8],
    ) {
        let again_at = self.turn.now.mono + AGAIN_MS;
        // A shard does not end before it has settled what it had prepared.
        let is_over = self.topology.cluster_map().is_some_and(|map| map.is_over(shard));
        let duties = &mut self.shards.replica(coordinator).duties;
        let Some(missing) = duties.missing.get_mut(&id) else { return };
        if reply.starts_with(b"-") && !is_over {
            duties.again.push_back((again_at, id, shard));
        } else {
            missing.remove(&shard);
            if missing.is_empty() {
                duties.missing.remove(&id);
                self.note_settled(coordinator, id);
            }
        }
        self.shards.mark_ready(coordinator);
    }

    /// Schedules the removal of a decision that all participants have settled.
    pub fn note_settled(&mut self, coordinator: ShardId, id: RequestId) {
        let forget_at = self.turn.now.mono + FORGET_MS;
        let duties = &mut self.shards.replica(coordinator).duties;
        duties.settled.push(id);
        duties.forget_at.get_or_insert(forget_at);
    }
}

impl Participant<'_> {
    /// Schedules a query to the coordinator of a prepared transaction.
    pub(crate) fn expect_settling(
        &mut self,
        queries: PendingRequest,
        id: TransactionId,
        round_trip_ms: Millis,
    ) {
        let PendingRequest { shard, reply_to: gateway, .. } = queries;
        let until = self.turn.now.mono + REQUEST_ROUND_TRIPS * round_trip_ms;
        let at = self.turn.now.mono + TIMEOUT_MS;
        let author = self.shards.db.author();
        let duties = &mut self.shards.replica(shard).duties;
        // A query does not abort a running batch.
        let grace = queries.on_behalf_of.is_none().then_some(Grace { gateway, until });
        duties.ask.push_back((at, id, grace));
        duties.authors.extend(author.map(|author| (id, author)));
    }

    /// Schedules a decision to be sent once the current batch commits.
    pub fn expect_settled(&mut self, shard: ShardId, id: RequestId) {
        let local = &self.shards[shard];
        let index = local.log.next_index();
        self.shards.replica(shard).duties.fresh.push_back((index, id));
    }
}
