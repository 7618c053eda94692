//! Commits a batch: one entry in the coordinator's log holds the decision and each member's reply.

use crate::coordinator::batch::{AT_DECISION, Access, Batch, Member, Stage};
use crate::coordinator::failure::{Disposition, Failure};
use crate::coordinator::{Step, failure, release, state};
use crate::host::{HasRouter, RouterHost};
use crate::stale_reads::execution;
use quorate_base::ShardId;
use quorate_base::rare::RarePath;
use quorate_data::Error;
use quorate_data::keyspace::slot_ownership::Role;
use quorate_data::requests::RequestState;
use quorate_node_context::call::Done;
use quorate_node_context::stack::Stack;
use quorate_node_executor::atomic_unit::{abort_text, commit_unit};
use quorate_node_executor::handlers::participant;
use quorate_node_executor::leader::{finish, hold_answer, hold_changed, run_commands};
use quorate_node_executor::participant::records;
use quorate_node_replica::log_outputs::bound_turn;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::stale::StaleMessage;
use quorate_protocol::replies;
use quorate_resp::Reply;
use std::collections::BTreeSet;

pub(crate) fn decide(worker: &mut Stack<impl RouterHost>, batch: &mut Batch) -> Step {
    let shard = batch.id.coordinator;
    if !worker.replicas.shards.may_execute(shard) {
        // A leadership transfer may yet fail.
        batch.stage = Stage::Deciding;
        state(&mut worker.router, shard).mark_stale();
        return Step::Wait;
    }
    bound_turn(worker);
    let replies = match check(worker, batch).and_then(|()| compose(worker, batch)) {
        Ok(replies) => replies,
        Err(failure) => return Step::Abort(failure),
    };
    let is_write = !batch.prepared.is_empty();
    if is_write || batch.class.access == Access::Write {
        worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    }
    if is_write {
        let participants = Vec::from_iter(std::mem::take(&mut batch.prepared));
        // Settling ends the holds in those.
        batch.held.retain(|shard, _| !participants.contains(shard));
        worker.replicas.shards.db.shard(shard).decide(batch.id.request, participants);
        participant(worker).expect_settled(shard, batch.id.request);
    }
    let may_record = may_record(worker, batch);
    report_positions(worker, batch);
    let (changed, has_read_set) =
        (std::mem::take(&mut batch.changed), batch.division.whole.is_some());
    let mut replies = replies.into_iter();
    failure::sort_out(worker, batch, |member: &mut Member| {
        let reply = replies.next().expect("each member has a reply");
        if has_read_set && !changed.is_empty()
            || member.keys.iter().any(|key| changed.contains(key))
        {
            member.class.access = Access::Held;
            return Disposition::Retry;
        }
        Disposition::Done { reply, is_write, may_record }
    });
    if !changed.is_empty() {
        worker.cx.turn.mark(RarePath::MultiShardReadRetried);
    } else if let Some(execution) = batch.execution {
        worker.cx.functions.commit_execution(execution);
    }
    if !is_write {
        return Step::End;
    }
    std::mem::take(&mut batch.held).into_keys().for_each(|shard| release(worker, batch.id, shard));
    batch.stage = Stage::Committing;
    Step::Wait
}

/// Sends a member its reply, once everything that the reply shows has committed.
pub(crate) fn answer(
    worker: &mut Stack<impl RouterHost>,
    member: &Member,
    reply: Vec<u8>,
    is_write: bool,
    may_record: bool,
) {
    match member.request.name {
        Some(_) => {
            let mut request = member.request;
            if !may_record {
                records::record_without(worker, &mut request, &reply);
            }
            finish(worker, request, Done { reply, changed: true, observed: 0 });
        }
        None if is_write => hold_changed(worker, member.request, reply),
        None => hold_answer(worker, member.request, 0, 0, reply),
    }
}

/// Whether the regions of all that the batch has seen allow this shard to log the replies.
fn may_record(worker: &Stack<impl HasRouter>, batch: &Batch) -> bool {
    let lists = batch.division.whole.as_ref().is_some_and(|whole| !whole.listings.is_empty());
    let listed = lists.then(|| worker.replicas.shards.db.map().user_shards());
    let sources = batch.shown.keys().copied().chain(listed.into_iter().flatten());
    records::may_record(&worker.cx.topology, batch.id.coordinator, sources)
}

/// Checks that this shard may record the batch.
fn check(worker: &Stack<impl HasRouter>, batch: &Batch) -> Result<(), Failure> {
    let shard = batch.id.coordinator;
    let keyspace = worker.replicas.shards.db.get(shard).expect("log and data stay together");
    if batch
        .members
        .iter()
        .filter_map(|it| it.request.name)
        .any(|(id, _)| keyspace.request_state(id) != RequestState::New)
    {
        return Err(Failure::Voided);
    }
    if batch.prepared.is_empty() || outlasts_decisions(worker, shard) {
        Ok(())
    } else {
        Err(Failure::Ending)
    }
}

/// Whether the shard stays until its next decision is settled. Participants presume an abort once the
/// cluster map says that their coordinator has ended (`conclude_migrations`).
fn outlasts_decisions(worker: &Stack<impl HasRouter>, shard: ShardId) -> bool {
    let Some(map) = worker.cx.topology.cluster_map() else { return true };
    let ownership =
        worker.replicas.shards.db.get(shard).expect("log and data stay together").ownership();
    let mut given = ownership.shares.iter().filter(|share| share.role == Role::Given);
    map.version >= ownership.floor
        && map.is_in_use(shard)
        && given.all(|share| map.stays(shard) && share.id <= map.last_migration)
}

/// Executes the server commands, and returns the reply of each member.
fn compose(
    worker: &mut Stack<impl RouterHost>,
    batch: &mut Batch,
) -> Result<Vec<Vec<u8>>, Failure> {
    let (shard, proto, exec) = (batch.id.coordinator, batch.class.proto, batch.members[0].exec);
    let aborted = |error: Error| Failure::Error(None, replies::error(&abort_text(exec, &error)));
    let has_unit = !batch.at_decision.is_empty();
    if has_unit {
        worker.replicas.shards.touch(&mut worker.cx.turn, shard);
        let (replies, _) =
            run_commands(worker, shard, proto, &batch.at_decision).map_err(aborted)?;
        batch.replies.insert(AT_DECISION, replies);
    }
    let (mut steps, mut replies) = (batch.division.plan.steps.iter(), Vec::new());
    for member in &batch.members {
        let (mut reply, count) = (Vec::new(), member.part.commands.len());
        if member.exec {
            Reply::new(&mut reply, proto).array(count);
        }
        steps.by_ref().take(count).for_each(|step| step.compose(&batch.replies, proto, &mut reply));
        if member.request.reply_to.peer().is_some()
            && reply.len() >= worker.cx.config.limits.peer_reply_bytes
        {
            worker.executor.unit.roll_back(&mut worker.replicas.shards.db);
            return Err(aborted(Error::failure(replies::TOO_LONG)));
        }
        replies.push(reply);
    }
    if has_unit {
        if batch.changes_definitions(worker.replicas.shards.db.map()) {
            let messages = worker.executor.unit.take_messages();
            worker
                .replicas
                .shards
                .replica(shard)
                .duties
                .messages
                .insert(batch.id.request, messages);
        }
        commit_unit(worker);
    }
    Ok(replies)
}

/// Tells the clients' nodes what the replies show of other shards, for their bounded reads.
fn report_positions(worker: &mut Stack<impl HasRouter>, batch: &mut Batch) {
    let shard = batch.id.coordinator;
    let shown = Vec::from_iter(
        std::mem::take(&mut batch.shown).into_values().filter(|it| it.shard != shard),
    );
    if shown.is_empty() {
        return;
    }
    for peer in
        BTreeSet::from_iter(batch.members.iter().map(|member| member.request.reply_to.peer()))
    {
        match peer {
            Some(node) => {
                let message = PeerMessage::Stale(StaleMessage::Shown(shown.clone()));
                worker.cx.links.post_in_order(node, Address::Shard(shard), message);
            }
            None => execution::on_shown(worker, Some(shown.clone())),
        }
    }
}
