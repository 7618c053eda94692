//! Carries out a replica's [`RecoveryTasks`](quorate_node_replica::replication::recovery_tasks::RecoveryTasks).

use crate::coordinator;
use crate::handlers::driver;
use crate::host::{HasRouter, RouterHost};
use quorate_base::mutation::NodeGuard;
use quorate_base::rare::RarePath;
use quorate_base::{Index, ShardId};
use quorate_data::prepared::TransactionId;
use quorate_data::requests::{RequestId, RequestState};
use quorate_node_context::call::Done;
use quorate_node_context::stack::Stack;
use quorate_node_executor::atomic_unit::publish_all;
use quorate_node_executor::handlers::participant;
use quorate_node_executor::locks::admission::break_cycles;
use quorate_node_executor::participant::definitions::read_answer;
use quorate_node_replica::handlers::proposer;
use quorate_node_replica::replication::recovery_tasks::{RecoveryTasks, TIMEOUT_MS};
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::InternalRequest;
use std::collections::BTreeSet;

/// Performs the shard's recovery work that is due.
pub fn tick_transactions(worker: &mut Stack<impl RouterHost>, shard: ShardId) {
    if !worker.replicas.shards.is_primary(shard) || worker.cx.stopping {
        let duties = &mut worker.replicas.shards.replica(shard).duties;
        if duties.taken_up {
            *duties = RecoveryTasks::default();
        }
        return;
    }
    if !worker.replicas.shards.replica(shard).duties.taken_up {
        participant(worker).take_up_transactions(shard);
    }
    let (now, commit) = (worker.cx.turn.now.mono, worker.replicas.shards.commit_index(shard));
    let commit = if NodeGuard::DecisionCommitted.is_on() { commit } else { Index::MAX };
    let duties = &mut worker.replicas.shards.replica(shard).duties;
    let mut agreed = Vec::new();
    while let Some((_, id)) = duties.fresh.pop_front_if(|(index, _)| *index <= commit) {
        agreed.push(id);
    }
    let mut again = Vec::new();
    while let Some((_, id, to)) = duties.again.pop_front_if(|(at, ..)| *at <= now) {
        again.push((id, to));
    }
    let mut queries = Vec::new();
    while let Some((_, id, grace)) = duties.ask.pop_front_if(|(at, ..)| *at <= now) {
        queries.push((id, grace));
    }
    for id in agreed {
        send_decision(worker, shard, id);
        coordinator::on_committed(worker, shard, id);
    }
    again.into_iter().for_each(|(id, to)| send_decision_to(worker, shard, id, to));
    if !queries.is_empty() {
        break_cycles(worker, shard);
    }
    let waiting = (!queries.is_empty()).then(|| worker.executor.waiting(shard).transactions());
    for (id, grace) in queries {
        let is_prepared = worker.replicas.shards.db.get(shard).is_some_and(|it| it.is_prepared(id));
        let waits = waiting.as_ref().is_some_and(|waiting| waiting.contains(&id));
        if !is_prepared && !waits && !worker.replicas.shards.replica(shard).holds.has(id) {
            continue;
        }
        worker.replicas.shards.replica(shard).duties.ask.push_back((now + TIMEOUT_MS, id, grace));
        if grace.is_some_and(|grace| grace.lasts(now, &worker.cx.links)) {
            continue;
        }
        worker.cx.turn.mark(RarePath::FateAsked);
        let is_over =
            worker.cx.topology.cluster_map().is_some_and(|map| map.is_over(id.coordinator));
        if is_over {
            on_outcome(worker, shard, id, b":0\r\n");
        } else {
            driver(worker).ask_shard_for(
                InternalRequest::RequestState { shard, id },
                id.coordinator,
                Body::RequestState(id.request),
            );
        }
    }
    if worker.replicas.shards.replica(shard).duties.forget_at.is_some_and(|at| at <= now) {
        worker.replicas.shards.touch(&mut worker.cx.turn, shard);
        proposer(worker).forget_settled(shard);
    }
}

/// Sends a commit decision to all participants.
pub(crate) fn send_decision(worker: &mut Stack<impl HasRouter>, shard: ShardId, id: RequestId) {
    let Some(decided) =
        worker.replicas.shards.db.get(shard).and_then(|keyspace| keyspace.decision(id))
    else {
        return;
    };
    let missing: BTreeSet<ShardId> = decided.shards.iter().copied().collect();
    if missing.is_empty() {
        return participant(worker).note_settled(shard, id);
    }
    worker.replicas.shards.replica(shard).duties.missing.insert(id, missing.clone());
    match worker.replicas.shards.db.map().meta().filter(|meta| missing.contains(meta)) {
        Some(meta) => send_decision_to(worker, shard, id, meta),
        None => missing.into_iter().for_each(|to| send_decision_to(worker, shard, id, to)),
    }
}

/// Handles a participant's reply to a decision. That of the meta group has the new definitions.
pub fn on_settled<H: RouterHost>(
    worker: &mut Stack<H>,
    id: TransactionId,
    shard: ShardId,
    reply: &[u8],
) {
    participant(worker).on_settled(id.coordinator, id.request, shard, reply);
    if worker.replicas.shards.db.map().meta() != Some(shard) || reply.starts_with(b"-") {
        return;
    }
    let known = read_answer(reply).map(|(known, _)| known).unwrap_or_default();
    H::on_definitions_settled(worker, id, &known);
}

/// Sends a decision to the other participants, now that all nodes use its definitions.
pub fn settle_after_definitions(worker: &mut Stack<impl RouterHost>, id: TransactionId) {
    if worker.replicas.shards.get(id.coordinator).is_none_or(|it| it.replica.is_none()) {
        return;
    }
    let duties = &mut worker.replicas.shards.replica(id.coordinator).duties;
    let (missing, messages) =
        (duties.missing.get(&id.request).cloned(), duties.messages.remove(&id.request));
    publish_all(worker, messages.unwrap_or_default());
    for to in missing.into_iter().flatten() {
        send_decision_to(worker, id.coordinator, id.request, to);
    }
}

fn send_decision_to(
    worker: &mut Stack<impl HasRouter>,
    shard: ShardId,
    request: RequestId,
    to: ShardId,
) {
    let internal = InternalRequest::Settled { coordinator: shard, request, shard: to };
    let id = TransactionId { coordinator: shard, request };
    driver(worker).ask_shard_for(internal, to, Body::Settle { id, committed: true });
}

/// Settles a transaction that `shard` has prepared, according to the coordinator's reply.
pub fn on_outcome(
    worker: &mut Stack<impl HasRouter>,
    shard: ShardId,
    id: TransactionId,
    reply: &[u8],
) {
    let committed = match reply {
        b":1\r\n" => true,
        b":0\r\n" => false,
        // The query will be repeated.
        _ => return,
    };
    driver(worker).ask_shard_for(InternalRequest::Nothing, shard, Body::Settle { id, committed });
}

/// Reports whether a transaction committed, and voids it if not. A fully settled transaction is
/// never queried.
pub fn report_decision(worker: &mut Stack<impl HasRouter>, shard: ShardId, id: RequestId) -> Done {
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);

    let coordinator = &worker.router.shards[shard].coordinator;
    let (is_running, is_own) = (coordinator.is_running(id), coordinator.id_of(id.number) == id);
    let meta = worker.replicas.shards.db.map().meta();
    let keyspace = worker.replicas.shards.db.shard(shard);
    let decided = keyspace.decision(id);
    // The participants of such a transaction are settled in order.
    let has_definitions = decided.zip(meta).is_some_and(|(it, meta)| it.shards.contains(&meta));
    if let Some(decided) = decided.filter(|_| !has_definitions) {
        let observed = decided.index;
        return Done { reply: b":1\r\n".to_vec(), changed: false, observed };
    }
    if is_running || has_definitions {
        // The participant asks again.
        return Done { reply: b":-1\r\n".to_vec(), changed: false, observed: 0 };
    }
    if keyspace.request_state(id) == RequestState::New && NodeGuard::VoidWhenAsked.is_on() {
        keyspace.void_request(id);
        worker.cx.turn.mark(RarePath::TransactionTimedOut);
        worker.cx.turn.mark(RarePath::TransactionVoid);
    } else if keyspace.request_state(id) == RequestState::NoSession && !is_own {
        // It is a batch of an earlier leader.
        worker.cx.turn.mark(RarePath::TransactionVoid);
    }
    Done { reply: b":0\r\n".to_vec(), changed: true, observed: 0 }
}
