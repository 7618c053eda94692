//! Compares replicas in the background (`crate::eventual::scrub`).

use crate::eventual::handler::hosting::ask_meta_for;
use crate::eventual::scrub::{CHECK_KEYS, Question, Sequel};
use crate::handlers::{eventual_view, proposer};
use crate::host::{HasReplicas, ReplicaHost};
use crate::repair::check_damage;
use crate::shards::Shards;
use quorate_base::ShardId;
use quorate_cluster::replica_sets::{EventualState, ReplicaSetChange};
use quorate_data::eventual::{Comparison, ReplicaId, Window};
use quorate_data::keyspace::fetching::Wait;
use quorate_data::table::TableError;
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::eventual::EventualMessage;
use quorate_protocol::shard_event::ShardEventKind;

/// At the primary: acts on the last check, and begins the next one.
pub(crate) fn scrub(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let now = worker.cx.turn.now.mono;
    let is_due =
        |shards: &Shards| shards.local_replica(shard).is_some_and(|own| own.scrub.is_due(now));
    if !is_due(&worker.replicas.shards)
        || !worker.replicas.shards.is_primary(shard)
        || !eventual_view(worker).can_log_batches(shard)
    {
        return;
    }
    let eventual = worker.replicas.shards.eventual_mut(shard);
    let (copies, Some(own)) = (&eventual.copies, &mut eventual.own) else { return };
    let serves = |id| copies.get(id).is_some_and(|it| it.state == EventualState::Serving);
    let peers = own.streams.iter().filter(|(id, peer)| peer.is_in_touch() && serves(*id));
    let (ids, nodes): (Vec<_>, Vec<_>) = peers.map(|(id, peer)| (id, peer.node)).unzip();
    let wrong = own.scrub.conclude(now, own.id, copies.nodes(EventualState::Serving).count());
    let me = own.id;
    if let Some(wrong) = wrong.and_then(|id| copies.get(id).copied())
        && ask_meta_for(worker, shard, ReplicaSetChange::Leave(wrong.name.id))
    {
        worker.cx.turn.report_shard_event(shard, ShardEventKind::ReplicaDiffers, Some(wrong.node));
    }
    if ids.is_empty() || !is_due(&worker.replicas.shards) {
        return;
    }
    proposer(worker).propose_one(shard);
    let Ok(Some((question, sequel))) = next_question(worker, shard) else {
        worker.replicas.maintenance.loading.expect(shard);
        check_damage(worker, shard);
        return;
    };
    let Some(own) = worker.replicas.shards.local_replica_mut(shard) else { return };
    let check = own.scrub.begin(now, sequel, &ids);
    for node in nodes {
        let message = match question.clone() {
            Question::Keys(digests) => EventualMessage::Compare { copy: me, check, digests },
            Question::Elements(digest) => {
                EventualMessage::CompareElements { copy: me, check, digest }
            }
        };
        worker.cx.links.post_to_replica(node, shard, message);
    }
}

/// Hashes the data of the next check, unless that is still being read.
fn next_question(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
) -> Result<Option<(Question, Sequel)>, TableError> {
    while let Some((key, from)) =
        worker.replicas.shards.local_replica(shard).and_then(|own| own.scrub.window())
    {
        match worker.replicas.shards.db.shard(shard).hash_window(&key, &from)? {
            Window::Loading => return Ok(None),
            Window::Hashed(digest, next) => {
                return Ok(Some((Question::Elements(Box::new(digest)), Sequel::Elements(next))));
            }
            Window::Gone | Window::Unordered => {
                worker
                    .replicas
                    .shards
                    .local_replica_mut(shard)
                    .expect("it was just here")
                    .scrub
                    .end_collection();
            }
        }
    }
    let Some(own) = worker.replicas.shards.local_replica(shard) else { return Ok(None) };
    let (round, from, keyspace) =
        (own.scrub.round, own.scrub.from, worker.replicas.shards.db.shard(shard));
    if keyspace.request_digests(round, from, CHECK_KEYS) != Wait::No {
        return Ok(None);
    }
    let digests = keyspace.digests(round, from, CHECK_KEYS)?;
    let large = keyspace.large_collections(&digests);
    let sequel = Sequel::Keys(large, (!digests.is_last()).then_some(digests.until));
    Ok(Some((Question::Keys(Box::new(digests)), sequel)))
}

/// Handles the primary's id, the number of its check and its question.
pub fn on_compare(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    pending_check: (ReplicaId, u64, Question),
) {
    if let Some(own) = worker.replicas.shards.local_replica_mut(shard) {
        own.scrub.pending_check = Some(pending_check);
        compare(worker, shard);
    }
}

/// Compares the primary's last digests with the local data, once this replica has caught up.
pub(crate) fn compare(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let pending_check = worker
        .replicas
        .shards
        .local_replica_mut(shard)
        .and_then(|own| own.scrub.pending_check.take());
    let Some((primary, check, question)) =
        pending_check.filter(|_| worker.replicas.shards.is_serving(shard))
    else {
        return;
    };
    proposer(worker).propose_one(shard);
    let keyspace = worker.replicas.shards.db.shard(shard);
    let comparison = match &question {
        Question::Keys(digests) => match keyspace.request_comparison(digests) {
            Wait::No => keyspace.compare(digests),
            Wait::Brief | Wait::Long => Ok(Comparison::Later),
        },
        Question::Elements(digest) => keyspace.compare_window(digest),
    };
    if comparison == Ok(Comparison::Later) {
        worker.replicas.maintenance.loading.expect(shard);
    }
    check_damage(worker, shard);
    let Some(own) = worker.replicas.shards.local_replica_mut(shard) else { return };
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
        worker.cx.links.post_to_replica(
            node,
            shard,
            EventualMessage::Compared { copy, check, same },
        );
    }
}
