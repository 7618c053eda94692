//! At the leader: requests execute immediately, and their replies wait for the commit.
//!
//! A write waits until its entry commits. A read waits until leadership is confirmed, by a majority
//! or a lease, and until the entries that it observed commit.

pub mod queries;

use crate::atomic_unit::{abort_text, commit_unit, publish_at_commit, publish_committed};
use crate::execute::{await_memory, execute_detached, execute_in, try_in};
use crate::handlers::{migrator, participant};
use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::acquire::{advance_next, release_shards_of};
use crate::jobs::archive::answer_archiver;
use crate::jobs::blocked::{block_on_keys, cancel, unregister, wake_waiters, wake_waiters_for};
use crate::jobs::{Job, Work};
use crate::leader::queries::{SEEN, reply_applied, reply_conflicts, reply_replica_count};
use crate::locks::admission::{defer, pass_locks, recall_waiters, refuse_part};
use crate::migration::target::{redirect_to_shard, serve_or_redirect};
use crate::participant::{
    at_time, decide, definitions, fetch, look, prepare, release_hold, settle, validate_hold,
};
use crate::script::wanted_keys::{expect_wanted, widen_script};
use crate::writable::{check_all_writable, check_writable};
use quorate_base::codec::put_varint;
use quorate_base::mutation::{Mutation, NodeGuard};
use quorate_base::rare::RarePath;
use quorate_base::{Index, ShardId, mutation};
use quorate_data::Error;
use quorate_data::command::{Channels, flag};
use quorate_data::requests::{Outcome, RequestId, RequestState};
use quorate_node_context::call::{Done, Mode, TRANSACTION_TOO_LARGE, keys_of, owned};
use quorate_node_context::command::Command;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_context::turn::Turn;
use quorate_node_replica::archive::ARCHIVE;
use quorate_node_replica::eventual::handler::CONFLICTS;
use quorate_node_replica::meter;
use quorate_node_replica::meter::origins::COPIES;
use quorate_node_replica::repair::check_damage;
use quorate_node_replica::shards::Shards;
use quorate_protocol::peer::answer::{NewDefinitions, ShardAnswer};
use quorate_protocol::peer::message::{Body, Hold, Refusal};
use quorate_protocol::plan::Part;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin, PendingRequest, ReplyTo};
use quorate_resp::{ErrorReply, Proto, Reply};
use std::collections::BTreeSet;

/// A peer can send any name.
const UNKNOWN_COMMAND: &str = "ERR the leader of this shard does not know this command";

/// Refuses a write to a space that is being deleted. The caller has checked ownership, because ranges
/// that have migrated take writes at their new shard.
pub fn refuse_discarded(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    body: &Body,
) -> bool {
    let is_refused =
        worker.cx.topology.cluster_map().is_some_and(|map| map.discards(request.shard))
            && !matches!(body, Body::Part { .. })
            && worker.cx.commands.changes_data(body);
    if is_refused {
        hold_answer(worker, request, 0, 0, replies::error(replies::BEING_DELETED));
    }
    is_refused
}

/// Executes a request that has passed the locks.
pub fn carry_out_request<H: ExecutorHost>(
    worker: &mut Stack<H>,
    request: PendingRequest,
    proto: Proto,
    body: Body,
) {
    if let Some(how) = request.cancelled {
        return answer_ended_wait(worker, request, replies::cancelled(how, proto));
    }
    let shard = request.shard;
    if H::needs_coordinator(worker, &request, &body) {
        return H::coordinate(worker, request, proto, body, BTreeSet::new());
    }
    match serve_or_redirect(worker, request, proto, &body) {
        Ok(true) if request.sequence.is_some() && refuse_discarded(worker, request, &body) => {
            return;
        }
        Ok(true) => {}
        // Its keys migrated while it waited for a lock.
        Ok(false) => return,
        Err(_) => return redirect_to_shard(worker, request, shard),
    }
    let before = worker.replicas.shards.db.change_for(request.author);
    let metered =
        meter::begin(&mut worker.replicas.shards, &worker.cx.config, &request, &body, |visit| {
            worker.cx.commands.for_each_key(&body, visit);
        });
    let caller = H::caller_of(worker, &request);
    let outer = std::mem::replace(&mut worker.cx.metrics.calls.caller, caller);
    serve_body(worker, request, proto, body);
    worker.cx.metrics.calls.caller = outer;
    meter::end(&mut worker.replicas.shards, &worker.cx.config, metered);
    worker.replicas.shards.db.change_for(before);
    if check_damage(worker, shard) {
        // The next leader will execute the request.
        return;
    }
    // Run the jobs that this request unblocked before the next request.
    while advance_next(worker) {}
}

fn serve_body<H: ExecutorHost>(
    worker: &mut Stack<H>,
    request: PendingRequest,
    proto: Proto,
    body: Body,
) {
    let shard = request.shard;
    worker.replicas.shards.prepare_tokens(shard, &body);
    match body {
        Body::Command(args) => serve_command(worker, request, proto, &args),
        Body::Part { args, time, .. } => {
            let time = time.filter(|_| worker.replicas.shards.is_held(shard));
            at_time(worker, shard, time, |worker| serve_command(worker, request, proto, &args));
        }
        Body::Stale(read) => serve_command(worker, request, proto, &read.args),
        Body::Probe => {
            H::on_probe(worker, shard, request.reply_to);
            finish(
                worker,
                request,
                Done { reply: b"+OK\r\n".to_vec(), changed: false, observed: 0 },
            );
        }
        Body::Exec { watched, commands } => {
            serve_exec(worker, request, proto, Part { watched, commands });
        }
        Body::Watch(keys) => {
            let done = read_tokens(worker, shard, &keys);
            finish(worker, request, done);
        }
        Body::Open(session) => {
            worker.replicas.shards.touch(&mut worker.cx.turn, shard);
            worker.replicas.shards.db.shard(shard).open_session(session);
            let reply = b"+OK\r\n".to_vec();
            finish(worker, request, Done { reply, changed: true, observed: 0 });
        }
        Body::Outcome(id) => {
            let done = report_outcome(worker, shard, id);
            finish(worker, request, done);
        }
        Body::Explain(of) => {
            let done = H::explain(worker, shard, of);
            finish(worker, request, done);
        }
        Body::Change(change) => {
            let done = H::change_map(worker, shard, &change);
            finish(worker, request, done);
        }
        Body::Deliver(delivery) => {
            let done = migrator(worker).take_delivery(shard, &delivery);
            finish(worker, request, done);
        }
        Body::Look { keys, commands } => {
            let done = look(worker, shard, proto, &keys, &commands);
            finish(worker, request, done);
        }
        Body::Prepare { id, exec, time, part, .. } => {
            let done = prepare(worker, request, proto, id, (exec, time), &part);
            finish(worker, request, done);
        }
        Body::Decide { part, plan, replies, .. } => {
            let mut request = request;
            match decide(worker, &mut request, proto, &part, &plan, replies) {
                Ok(done) => finish(worker, request, done),
                Err(why) => refuse_part(worker, request, why),
            }
        }
        Body::Fetch { id, hold, part } => {
            let done = fetch(worker, request, proto, (id, hold), &part);
            // The release or the prepare that ends a hold proves that this replica still leads,
            // so a script's many rounds need no barrier each. A broken `WATCH` has no such proof.
            let is_confirmed_later = hold > Hold::Nothing && !part.commands.is_empty();
            if is_confirmed_later
                && !done.changed
                && matches!(ShardAnswer::decode(&done.reply), ShardAnswer::Looked(_))
            {
                let seen = done.observed.min(worker.replicas.shards.latest_index(shard));
                hold_answer(worker, request, seen, 0, done.reply);
            } else {
                finish(worker, request, done);
            }
        }
        Body::Release { id, is_timed, keeps_hold, keys } => {
            let done = validate_hold(worker, shard, id, is_timed, &keys);
            if !keeps_hold {
                release_hold(worker, shard, id);
            }
            finish(worker, request, done);
        }
        Body::Transact { .. } => unreachable!("the coordinator has taken it"),
        Body::Settle { id, committed } => settle(worker, request, id, committed),
        Body::RequestState(id) => {
            let done = H::report_decision(worker, shard, id);
            finish(worker, request, done);
        }
    }
}

fn serve_exec(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    proto: Proto,
    part: Part,
) {
    let Part { watched, commands } = part;
    if let Err(why) = check_commands(worker, &commands) {
        let text = format!("EXECABORT Transaction discarded because of: {why}");
        return hold_answer(worker, request, 0, 0, replies::error(&text));
    }
    expect_wanted(worker, commands.iter().map(Args::first));
    let done = run_transaction(worker, request, proto, &watched, &commands);
    match (worker.executor.scripts.take_wanted(), done) {
        (Some(wanted), _) => {
            widen_script(worker, request, proto, Body::Exec { watched, commands }, wanted);
        }
        (None, Ok(done)) => finish(worker, request, done),
        (None, Err(failure)) => {
            await_memory(worker, &[request.shard], commands.iter());
            if worker.executor.scripts.take_retry().is_some() {
                return serve_again(worker, request, proto, Body::Exec { watched, commands });
            }
            refuse_part(worker, request, replies::error(&abort_text(true, &failure)));
        }
    }
}

/// Repeats a request that was rolled back, once it has its data and memory.
fn serve_again(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    proto: Proto,
    body: Body,
) {
    if let Some(body) = pass_locks(worker, request, proto, body) {
        serve_body(worker, request, proto, body);
    }
    wake_waiters(worker, request.shard);
}

/// Drops blocked jobs and lock waiters with this request id.
pub fn forget_waiting(worker: &mut Stack<impl HasExecutor>, shard: ShardId, id: RequestId) {
    let same = |request: &PendingRequest| request.name.is_some_and(|(name, _)| name == id);
    worker
        .executor
        .jobs
        .jobs_of_requests(shard, same)
        .into_iter()
        .for_each(|job| cancel(worker, job));
    participant(worker).drop_waiters(shard, same);
}

fn serve_command<H: ExecutorHost>(
    worker: &mut Stack<H>,
    request: PendingRequest,
    proto: Proto,
    kept: &Args,
) {
    let args = kept.slices();
    if args[0] == COPIES {
        return reply_replica_count(worker, request, &args);
    } else if args[0] == SEEN {
        return reply_applied(worker, request);
    } else if args[0] == CONFLICTS {
        return reply_conflicts(worker, request, proto);
    }
    if args[0] == ARCHIVE {
        drop(args);
        let done = answer_archiver(worker, request.shard, kept);
        return finish(worker, request, done);
    }
    let Some(Command::Data(spec)) = worker.cx.commands.get(args[0]) else {
        return hold_answer(worker, request, 0, 0, replies::error(UNKNOWN_COMMAND));
    };
    if spec.flags & flag::WRITE != 0
        && let Err(text) =
            check_writable(worker, Command::Data(spec), args.iter().map(|arg| arg.len()).sum())
    {
        return hold_answer(worker, request, 0, 0, replies::error(&text));
    }
    if spec.flags & flag::SCRIPT != 0 {
        expect_wanted(worker, std::iter::once(args[0]));
    }
    let mode = Mode { may_miss: true, ..Mode::default() };
    let (mut done, result) = try_in(worker, request.shard, proto, spec, &args, mode, None);
    if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands)
        && Command::Data(spec).lists_keys()
        && let Err(text) =
            rules.of_client(request.reply_to.peer()).check_listed(request.shard, &done.reply)
    {
        done.reply = replies::error(&text);
    }
    if let Some(wanted) = worker.executor.scripts.take_wanted() {
        return widen_script(worker, request, proto, Body::Command(kept.clone()), wanted);
    } else if std::mem::take(&mut worker.executor.scripts.wants_data) {
        return serve_again(worker, request, proto, Body::Command(kept.clone()));
    } else if spec.is(flag::SCRIPT) && result.as_ref().is_err_and(Error::is_failure) {
        // `QUORATE OUTCOME` must not call an aborted script executed.
        return refuse_part(worker, request, done.reply);
    }
    let block = result.ok().flatten().filter(|_| !has_lost_place(&request, &done));
    let Some(block) = block else { return finish(worker, request, done) };
    if done.changed {
        // Earlier waiters on the key see the change first.
        wake_waiters(worker, request.shard);
    }
    let keys = keys_of(spec, &args);
    let work = Work::Command { command: Command::Data(spec), args: owned(&args, &block) };
    if let Some(position) = crate::jobs::blocked::position(&work, &block) {
        // Like the reply to a read, it must be committed and current.
        finish(worker, request, Done { reply: position, ..done });
    }
    let job = worker.executor.jobs.new_job(
        Origin::PendingRequest(request.blocked()),
        proto,
        work,
        &[request.shard],
    );
    block_on_keys(worker, job, keys, &block);
}

/// Retries a blocked request.
pub(crate) fn run_request<H: ExecutorHost>(
    worker: &mut Stack<H>,
    job: Job,
    request: PendingRequest,
) {
    let Some(mut job) = defer(worker, request.shard, job) else { return };
    let database = worker.replicas.shards.db.map().database_of(request.shard);
    let fence = worker.cx.swapping.fence(database, request.swaps_known);
    let cancelled = request.cancelled.map(|how| replies::cancelled(how, job.proto));
    if let Some(reply) = cancelled.or_else(|| fence.map(|_| replies::error(replies::RESTART))) {
        let keys = job.keys.clone();
        unregister(worker, &mut job);
        release_shards_of(worker, &job.shards, job.id);
        answer_ended_wait(worker, request, reply);
        // The element that woke it is for the next waiter.
        return keys.iter().for_each(|key| wake_waiters_for(worker, request.shard, key));
    }
    let Work::Command { command: Command::Data(spec), args } = &job.work else {
        unreachable!("only commands wait")
    };
    let (spec, args) = (*spec, args.clone());
    let args = args.slices();
    let mode = Mode { retried: true, ..Mode::default() };
    let caller = H::caller_of(worker, &request);
    let before = worker.replicas.shards.db.change_for(request.author);
    let (done, block) = execute_in(worker, request.shard, job.proto, spec, &args, mode, caller);
    worker.replicas.shards.db.change_for(before);
    if let Some(block) = block {
        if let Work::Command { args: kept, .. } = &mut job.work {
            *kept = owned(&args, &block);
        }
        let (shards, id) = (job.shards.clone(), job.id);
        block_on_keys(worker, job, keys_of(spec, &args), &block);
        return release_shards_of(worker, &shards, id);
    }
    participant(worker).offer(request.shard, &job);
    unregister(worker, &mut job);
    release_shards_of(worker, &job.shards, job.id);
    finish(worker, request, done);
    check_damage(worker, request.shard);
}

/// Refuses a transaction that could not be made durable.
pub(crate) fn check_commands(
    worker: &Stack<impl HasExecutor>,
    commands: &[Args],
) -> Result<(), ErrorReply> {
    let known = |args: &Args| Some((worker.cx.commands.get(args.first())?, args.len_bytes()));
    check_all_writable(worker, commands.iter().filter_map(known))
}

fn run_transaction(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    proto: Proto,
    watched: &[(Vec<u8>, bool, u64)],
    commands: &[Args],
) -> Result<Done, Error> {
    let shard = request.shard;
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    let changed = has_watched_changed(&mut worker.replicas.shards, shard, watched);
    let observed = worker.replicas.shards.db.shard(shard).observed();
    let mut reply = Vec::new();
    if changed {
        Reply::new(&mut reply, proto).null_array();
        return Ok(Done { reply, changed: false, observed });
    }
    let (replies, done) = run_commands(worker, shard, proto, commands)?;
    Reply::new(&mut reply, proto).array(commands.len());
    replies.iter().for_each(|answer| reply.extend_from_slice(answer));
    commit_with_reply(worker, request, &reply)?;
    let read = if NodeGuard::ExecAwaitsCommit.is_on() { done.observed } else { 0 };
    Ok(Done { reply, observed: read.max(observed), ..done })
}

/// Commits the open atomic unit, or rolls it back if its reply cannot reach the client.
pub(crate) fn commit_with_reply(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    reply: &[u8],
) -> Result<(), Error> {
    if matches!(request.reply_to, ReplyTo::Peer { .. })
        && reply.len() >= worker.cx.config.limits.peer_reply_bytes
    {
        worker.executor.unit.roll_back(&mut worker.replicas.shards.db);
        return Err(Error::failure(replies::TOO_LONG));
    }
    commit_unit(worker);
    Ok(())
}

/// Whether a key has changed since WATCH. The answer depends on what was read.
pub(crate) fn has_watched_changed(
    shards: &mut Shards,
    shard: ShardId,
    watched: &[(Vec<u8>, bool, u64)],
) -> bool {
    watched.iter().any(|(key, live, token)| {
        shards.db.shard(shard).token(key).unwrap_or_default() != (*live, *token)
    })
}

/// Executes commands as an atomic unit, which the caller must close unless this fails. Returns
/// their replies and the combined result.
pub fn run_commands(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    proto: Proto,
    commands: &[Args],
) -> Result<(Vec<Vec<u8>>, Done), Error> {
    worker.executor.unit.begin();
    worker.executor.unit.enlist(&mut worker.replicas.shards.db, shard);
    run_in_unit(worker, shard, proto, commands)
        .inspect_err(|_| worker.executor.unit.roll_back(&mut worker.replicas.shards.db))
}

fn run_in_unit(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    mut proto: Proto,
    commands: &[Args],
) -> Result<(Vec<Vec<u8>>, Done), Error> {
    let mut all = Done { reply: Vec::new(), changed: false, observed: 0 };
    let mut replies = Vec::with_capacity(commands.len());
    let start = worker.cx.turn.changed_bytes;

    for args in commands {
        proto = crate::proto_switch::of(args).unwrap_or(proto);
        let args = args.slices();
        match worker.cx.commands.get(args[0]).ok_or(Error::failure(UNKNOWN_COMMAND))? {
            Command::Data(spec) => {
                if spec.flags & flag::WRITES != 0
                    && worker.cx.turn.changed_bytes - start
                        >= worker.cx.config.limits.transaction_bytes
                {
                    return Err(TRANSACTION_TOO_LARGE);
                }
                let mode = Mode { in_transaction: true, ..Mode::default() };
                let (done, result) = try_in(worker, shard, proto, spec, &args, mode, None);
                if let Some(failure) = result.err().filter(Error::is_failure) {
                    return Err(failure);
                }
                replies.push(done.reply);
                all.changed |= done.changed;
                all.observed = all.observed.max(done.observed);
            }
            Command::Server(spec) if spec.channels == Channels::Published => {
                let mut reply = Vec::new();
                Reply::new(&mut reply, proto).int(publish_at_commit(worker, spec, &args));
                replies.push(reply);
            }
            Command::Server(spec) => replies.push(execute_detached(worker, spec, &args, proto)),
        }
    }
    Ok((replies, all))
}

pub(crate) fn read_tokens(
    worker: &mut Stack<impl HasExecutor>,
    shard: ShardId,
    keys: &Args,
) -> Done {
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    let mut reply = ShardAnswer::Tokens(&[]).encode();
    for key in keys.slices() {
        match worker.replicas.shards.db.shard(shard).token(key) {
            Ok((live, token)) => {
                reply.push(u8::from(live));
                put_varint(&mut reply, token);
            }
            Err(problem) => {
                reply = replies::error(&Error::from(problem).to_string());
                break;
            }
        }
    }
    Done { reply, changed: false, observed: worker.replicas.shards.db.shard(shard).observed() }
}

/// Reports a request's outcome. An unexecuted request is voided so that it cannot execute
/// later.
fn report_outcome(worker: &mut Stack<impl HasExecutor>, shard: ShardId, id: RequestId) -> Done {
    forget_waiting(worker, shard, id);
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    let keyspace = worker.replicas.shards.db.shard(shard);
    let mut done = Done { reply: Vec::new(), changed: false, observed: 0 };
    done.reply = match keyspace.request_state(id) {
        RequestState::Executed(index, outcome) => {
            done.observed = index;
            worker.cx.turn.mark(RarePath::OutcomeExecuted);
            match outcome {
                Outcome::Reply(answer) if NewDefinitions::is_tagged(&answer) => {
                    definitions::outcome_of_change(&worker.cx.functions.known, &answer)
                }
                Outcome::Reply(answer) if ShardAnswer::decode(&answer) == ShardAnswer::Moved => {
                    replies::not_executed()
                }
                Outcome::Reply(reply) => replies::executed(&reply),
                Outcome::NotKept => replies::executed(&lost_reply(&worker.cx.turn, shard, id)),
                Outcome::Void => replies::not_executed(),
            }
        }
        RequestState::New => {
            keyspace.void_request(id);
            done.changed = true;
            worker.cx.turn.mark(RarePath::OutcomeVoid);
            replies::not_executed()
        }
        RequestState::NoSession | RequestState::Forgotten => replies::forgotten(),
    };
    done
}

/// Records a request as executed, and holds its reply until it is safe to send.
pub fn finish(worker: &mut Stack<impl ExecutorHost>, request: PendingRequest, done: Done) {
    let shard = request.shard;
    let is_misplaced = has_lost_place(&request, &done);
    let Done { reply, mut changed, observed } = done;
    let reply = if is_misplaced { replies::error(replies::PLACE_LOST) } else { reply };
    if let Some((id, floor)) = request.name {
        // Record no-op writes too: a retry after later commands of the connection could have an
        // effect.
        worker.replicas.shards.db.shard(shard).request_executed(id, floor, &reply);
        changed = true;
    }
    if !changed {
        let read = if NodeGuard::ReadBarrier.is_on() && !request.is_confirmed {
            worker.replicas.shards.read_barrier(shard)
        } else {
            0
        };
        let is_hasty = mutation::active(Mutation::AnswerUncommitted);
        let seen =
            if is_hasty { 0 } else { observed.min(worker.replicas.shards.latest_index(shard)) };
        return hold_answer(worker, request, seen, read, reply);
    }
    hold_changed(worker, request, reply);
    wake_waiters(worker, shard);
}

/// Whether a delayed read from `$` has found a stream that changed while it was on its way.
fn has_lost_place(request: &PendingRequest, done: &Done) -> bool {
    request.unchanged_since.is_some_and(|index| done.observed > index)
}

/// Holds a reply until the current batch commits. If the batch is empty, the reply waits like a
/// read.
pub fn hold_changed(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    reply: Vec<u8>,
) {
    let shard = request.shard;
    let read = if worker.replicas.shards.has_changes(shard) {
        0
    } else {
        worker.replicas.shards.read_barrier(shard)
    };
    hold_answer(worker, request, worker.replicas.shards.latest_index(shard), read, reply);
}

/// Sends a reply once `index` is committed and the read barrier `read` has passed.
pub fn hold_answer<H: ExecutorHost>(
    worker: &mut Stack<H>,
    request: PendingRequest,
    index: Index,
    read: u64,
    reply: Vec<u8>,
) {
    let index = index.max(publish_committed(worker, request.shard));
    let commit = worker.replicas.shards.commit_index(request.shard);
    let replica = worker.replicas.shards.replica(request.shard);
    let index = request.sequence.map_or(index, |it| replica.held.keep_order(it, index));
    let recalled = request.sender().filter(|_| ShardAnswer::decode(&reply).is_returned());
    if let Some(sender) = recalled {
        worker.executor.shards[request.shard].gateways.recall(sender, request.reply_to.ticket());
    }
    let charge = worker.cx.config.budget.hold(reply.len());
    if let Some((to, reply, _)) =
        replica.held.hold(commit, (read, index), (request.reply_to, reply, charge))
    {
        H::send_answer(worker, request.shard, to, reply);
    }
    if let Some(sender) = recalled {
        recall_waiters(worker, &request, sender);
    }
}

/// Sends the held replies that are ready.
pub fn release_answers<H: ExecutorHost>(worker: &mut Stack<H>, shard: ShardId) {
    publish_committed(worker, shard);
    let commit = worker.replicas.shards.commit_index(shard);
    for (to, reply, _) in worker.replicas.shards.replica(shard).held.release(commit) {
        H::send_answer(worker, shard, to, reply);
    }
}

/// Holds a reply until the shard's latest entry commits.
pub fn hold_behind_all(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    reply: Vec<u8>,
) {
    hold_answer(worker, request, worker.replicas.shards.latest_index(request.shard), 0, reply);
}

/// Answers a waiting request that timed out or was cancelled. The reply is committed, so that a
/// retry at another leader cannot pop an element for it.
pub fn answer_ended_wait(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    reply: Vec<u8>,
) {
    worker.replicas.shards.touch(&mut worker.cx.turn, request.shard);
    finish(worker, request, Done { reply, changed: false, observed: 0 });
}

pub(crate) fn lost_reply(turn: &Turn, shard: ShardId, id: RequestId) -> Vec<u8> {
    let id = turn.request_ids.format(shard, id);
    replies::error(&format!(
        "UNKNOWN {id} the command was executed; its reply was too long to keep, or was purged"
    ))
}

/// Answers a request that was already executed or voided. Returns false for a new request.
pub fn answer_repeated(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    id: RequestId,
    body: &Body,
) -> Result<bool, Refusal> {
    let transactions = matches!(body, Body::Decide { .. } | Body::Prepare { .. });
    let (index, reply) = match worker.replicas.shards.db.shard(request.shard).request_state(id) {
        RequestState::New => return Ok(false),
        RequestState::NoSession => return Err(Refusal::NoSession),
        RequestState::Executed(index, Outcome::Reply(reply)) => (index, reply),
        RequestState::Executed(index, Outcome::NotKept) => {
            (index, lost_reply(&worker.cx.turn, request.shard, id))
        }
        // The transaction can retry with a new id.
        RequestState::Executed(index, Outcome::Void) if transactions => {
            (index, ShardAnswer::Busy.encode())
        }
        RequestState::Executed(_, Outcome::Void) => {
            // The request was either abandoned or needs a new id.
            worker.cx.turn.mark(RarePath::RequestVoid);
            let reply = match body {
                Body::Transact { .. } => ShardAnswer::Moved.encode(),
                _ => migrator(worker).elsewhere(request.shard, body),
            };
            hold_behind_all(worker, request, reply);
            return Ok(true);
        }
        // The preallocated id has aged out. Only the gateway knows whether it was sent before.
        RequestState::Forgotten if matches!(body, Body::Decide { .. }) => {
            return Err(Refusal::NoSession);
        }
        RequestState::Forgotten => {
            worker.cx.turn.mark(RarePath::RequestVoid);
            let id = worker.cx.turn.request_ids.format(request.shard, id);
            let text = format!("UNKNOWN {id} the outcome of this command is no longer recorded");
            (0, replies::error(&text))
        }
    };
    worker.cx.turn.mark(RarePath::RequestRepeated);
    let read = worker.replicas.shards.read_barrier(request.shard);
    hold_answer(worker, request, index, read, reply);
    Ok(true)
}
