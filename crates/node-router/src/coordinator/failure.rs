//! Decides what becomes of the members of a batch that cannot commit. Sharing a batch never fails a
//! request: an error is final only for one that has run alone.

use crate::coordinator::batch::{Access, Batch, Cohort, Member, Needs};
use crate::coordinator::{decision, end, state};
use crate::host::RouterHost;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_data::requests::RequestState;
use quorate_node_context::call::Done;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_executor::leader::finish;
use quorate_node_executor::locks::admission::refuse_part;
use quorate_node_executor::migration::target::give_back;
use quorate_node_replica::shards::Shards;
use quorate_protocol::peer::answer::{ShardAnswer, contended, more_keys};
use quorate_protocol::peer::message::Hold;
use quorate_protocol::replies;
use std::collections::BTreeSet;

/// Attempts that follow each other without a pause.
/// At the bound: each further one is delayed, or goes to the coordinator that it conflicts with.
const QUICK_ATTEMPTS_MAX: u32 = 3;

const RETRY_MS: Millis = 20;

/// Why a batch does not commit.
pub enum Failure {
    /// A version has changed, or a participant has lost the batch's state.
    Conflict,
    /// One of its keys has expired while it ran.
    Expired,
    /// It may not wait for a batch of this coordinator, which has the keys with these place hashes.
    Contended((ShardId, Vec<u64>)),
    /// Keys are migrating, from this shard if it is known.
    Moved(Option<ShardId>),
    /// An error reply, and the shard that gave it.
    Error(Option<ShardId>, Vec<u8>),
    /// Some shards take long to answer.
    Stalled,
    /// Its scripts together would block the worker for too long.
    TooSlow,
    /// It takes too many rounds on remote keys.
    Dragging,
    /// Blocked clients must see what lies between its members.
    Awaited,
    /// A member's request id can no longer execute.
    Voided,
    /// The coordinator's shard is being merged away.
    Ending,
    /// Its listings depend on the client's node, and its members have several.
    MixedNodes,
    /// Only the client's node can execute it: it uses an eventual shard, or a residency rule says so.
    Unsupported,
}

/// What becomes of one member.
pub(crate) enum Disposition {
    Stay,
    /// Back to the front of the queue.
    Retry,
    Done {
        reply: Vec<u8>,
        is_write: bool,
        /// The coordinator's log may hold the reply.
        may_record: bool,
    },
    BrokenWatch,
    Refused(Vec<u8>),
    /// Back to its client's node, with this answer.
    Returned(Vec<u8>),
}

/// Rolls a batch back, and retries, returns or refuses its members.
pub(crate) fn abort(worker: &mut Stack<impl RouterHost>, mut batch: Batch, failure: &Failure) {
    let (own, now, is_alone) =
        (batch.id.coordinator, worker.cx.turn.now.mono, batch.members.len() == 1);
    remember_needs(&worker.replicas.shards, &mut batch);
    if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands) {
        // A member may go back to its client's node with these names.
        for member in &mut batch.members {
            let rules = rules.of_client(member.request.reply_to.peer());
            member.needs.keys.retain(|key| rules.check_key(key).is_ok());
        }
    }
    let missing = std::mem::take(&mut batch.missing);
    let mut voided = BTreeSet::new();
    if matches!(failure, Failure::Voided) {
        let ids = batch.members.iter().filter_map(|member| member.request.name).map(|(id, _)| id);
        voided.extend(ids.filter(|id| {
            worker.replicas.shards.db.shard(own).request_state(*id) != RequestState::New
        }));
    }
    let is_named = |member: &Member| match failure {
        Failure::Contended((_, keys)) => member.keys.iter().any(|key| keys.contains(key)),
        Failure::Moved(Some(shard)) | Failure::Error(Some(shard), _) => {
            member.shards.contains(shard)
        }
        Failure::Stalled => member.shards.iter().any(|shard| missing.contains(shard)),
        Failure::Voided => member.request.name.is_some_and(|(id, _)| voided.contains(&id)),
        _ => false,
    };
    let suspects_all = !batch.members.iter().any(is_named);
    // Nothing can be logged during a leadership transfer, so the next attempt has to fail again.
    let can_answer = worker.replicas.shards.may_execute(own);
    worker.cx.turn.mark(match failure {
        Failure::Contended((other, _)) if *other != own => RarePath::TransactionHandedOver,
        Failure::Moved(_) | Failure::Ending => RarePath::TransactionMoved,
        _ => RarePath::TransactionBusy,
    });
    dissolve(worker, batch, |member| {
        if matches!(failure, Failure::Awaited) {
            return Disposition::Retry;
        }
        let is_suspect = suspects_all || is_named(member);
        member.attempts += 1;
        let is_weary = member.attempts >= QUICK_ATTEMPTS_MAX;
        match failure {
            _ if !can_answer => {}
            Failure::Contended((other, _)) if *other != own && (is_suspect || is_weary) => {
                return Disposition::Returned(contended(*other, &[]));
            }
            Failure::Ending => return Disposition::Returned(ShardAnswer::Moved.encode()),
            _ if !is_suspect => return Disposition::Retry,
            Failure::Voided => return Disposition::Returned(ShardAnswer::Moved.encode()),
            Failure::Moved(_) | Failure::Error(..) if member.is_plain => {
                return Disposition::Returned(ShardAnswer::Moved.encode());
            }
            Failure::Dragging if member.is_plain && member.is_script => {
                return Disposition::Returned(ShardAnswer::Moved.encode());
            }
            Failure::Error(_, reply) if is_alone => return Disposition::Refused(reply.clone()),
            Failure::Unsupported if is_alone => return Disposition::Returned(unsupported(member)),
            Failure::Error(..) | Failure::Unsupported => {
                (member.class.cohort, member.needs) = (Cohort::Alone, Needs::default());
                return Disposition::Retry;
            }
            Failure::Dragging => member.class.cohort = Cohort::Alone,
            Failure::MixedNodes => {
                member.class.cohort = Cohort::OfNode(member.request.reply_to.peer());
            }
            Failure::Stalled => member.class.cohort = Cohort::Stalled,
            Failure::Conflict => member.class.access = member.class.access.max(Access::Held),
            // A read set tolerates that.
            Failure::Expired => member.class.uses_read_set |= is_weary,
            Failure::Moved(_) => member.retry_at = now + RETRY_MS,
            Failure::Contended(_) | Failure::TooSlow | Failure::Awaited => {}
        }
        if is_weary {
            member.retry_at = now + RETRY_MS;
        }
        Disposition::Retry
    });
}

/// Lets the next attempt claim from the start what this one has discovered. It would otherwise lose
/// again to the batches that start meanwhile.
fn remember_needs(shards: &Shards, batch: &mut Batch) {
    let Some(whole) = &mut batch.division.whole else { return };
    let at = batch.members.iter().position(|member| member.is_script).unwrap_or(0);
    let member = &mut batch.members[at];
    let new = whole.more.difference(&member.needs.keys);
    member.keys.extend(new.map(|key| shards.db.map().place(key).hash));
    member.needs.keys = std::mem::take(&mut whole.more);
    let listed = batch.held.iter().filter(|(_, hold)| **hold == Hold::Shard);
    member.needs.shards = listed.map(|(shard, _)| *shard).collect();
}

/// The answer that makes the client's node execute a request itself.
fn unsupported(member: &Member) -> Vec<u8> {
    if member.request.sequence.is_none() {
        return ShardAnswer::Moved.encode();
    }
    more_keys(&member.needs.keys)
}

/// Rolls a batch back, and gives each member its fate.
pub(crate) fn dissolve(
    worker: &mut Stack<impl RouterHost>,
    mut batch: Batch,
    disposition: impl FnMut(&mut Member) -> Disposition,
) {
    sort_out(worker, &mut batch, disposition);
    assert!(batch.members.is_empty(), "a member stays in a batch that has ended");
    end(worker, &mut batch);
}

/// Gives each member its fate, except that none overtakes an earlier one of its connection.
pub(crate) fn sort_out(
    worker: &mut Stack<impl RouterHost>,
    batch: &mut Batch,
    mut disposition: impl FnMut(&mut Member) -> Disposition,
) {
    let (shard, now) = (batch.id.coordinator, worker.cx.turn.now.mono);
    let (mut retried, mut delayed, mut returned) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for mut member in std::mem::take(&mut batch.members) {
        let (request, sender) = (member.request, member.request.sender());
        let disposition = match disposition(&mut member) {
            _ if sender.is_some_and(|it| returned.contains(&it)) => {
                Disposition::Returned(ShardAnswer::Moved.encode())
            }
            Disposition::Returned(answer) => Disposition::Returned(answer),
            _ if sender.is_some_and(|it| delayed.contains(&it)) => Disposition::Retry,
            disposition => disposition,
        };
        if !matches!(disposition, Disposition::Stay | Disposition::Retry) {
            state(&mut worker.router, shard)
                .dismiss(&member, matches!(disposition, Disposition::Done { .. }).then_some(now));
        }
        match disposition {
            Disposition::Stay => batch.members.push(member),
            Disposition::Retry => {
                delayed.extend(sender);
                retried.push(member);
            }
            Disposition::Done { reply, is_write, may_record } => {
                decision::answer(worker, &member, reply, is_write, may_record);
            }
            Disposition::BrokenWatch
                if request.name.is_some_and(|(id, _)| {
                    worker.replicas.shards.db.shard(shard).request_state(id) != RequestState::New
                }) =>
            {
                returned.extend(sender);
                give_back(worker, request, ShardAnswer::Moved.encode());
            }
            Disposition::BrokenWatch => {
                worker.replicas.shards.touch(&mut worker.cx.turn, shard);
                let reply = replies::nil(member.class.proto);
                finish(worker, request, Done { reply, changed: false, observed: 0 });
            }
            Disposition::Refused(reply) => refuse_part(worker, request, reply),
            Disposition::Returned(answer) => {
                returned.extend(sender);
                give_back(worker, request, answer);
            }
        }
    }
    if !returned.is_empty() {
        let follows =
            |member: &Member| member.request.sender().is_some_and(|it| returned.contains(&it));
        for member in state(&mut worker.router, shard).take_queued(follows) {
            state(&mut worker.router, shard).dismiss(&member, None);
            give_back(worker, member.request, ShardAnswer::Moved.encode());
        }
    }
    if !retried.is_empty() {
        state(&mut worker.router, shard).requeue(retried);
        worker.replicas.shards.mark_ready(shard);
    }
}
