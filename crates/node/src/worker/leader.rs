//! At the leader: requests execute immediately, and their replies wait for the commit.
//!
//! A write waits until its entry commits. A read waits until leadership is confirmed, by a lease or
//! a round of messages, and until the entries that it observed commit.

use crate::archive_requests::answer_archiver;
use crate::clients::acquire::{advance, release_shards_of};
use crate::clients::blocked::{
    block_on_keys, cancel, give_up, unregister, wake_waiters, wake_waiters_for,
};
use crate::clients::conn::Conn;
use crate::clients::job::{Job, Work};
use crate::clients::key_names::RESERVED;
use crate::clients::wait::worker::reply_replica_count;
use crate::distributed_txn::locks::worker::{
    cancel_waiters, defer, pass_locks, recall_waiters, refuse_part, withdraw_offers,
};
use crate::distributed_txn::participant::{
    at_time, decide, fetch, look, prepare, release_hold, settle, validate_hold,
};
use crate::distributed_txn::recovery::report_decision;
use crate::eventual_requests::conflicts::reply_conflicts;
use crate::eventual_requests::refusals::eventual_rejection;
use crate::eventual_requests::tokens::SEEN;
use crate::eventual_requests::tokens::handler::reply_applied;
use crate::gateway;
use crate::migration::target::{give_back, redirect_to_shard, serve_or_redirect};
use crate::scheduler::reply_explanation;
use crate::script::functions;
use crate::script::functions::lags_behind;
use crate::script::reach::{expect_wanted, widen_script};
use crate::worker::atomic_unit::{abort_text, commit_unit, publish_at_commit};
use crate::worker::dispatch::{
    READ_ONLY, ShardList, check_all_writable, check_writable, shards_of,
};
use crate::worker::execute::{execute_in, run_server_command, try_in};
use crate::worker::forwarding::answered;
use crate::worker::handlers::{membership, migrator, notifier, participant, stale_reader};
use crate::worker::routing::has_key_patterns;
use crate::worker::{WorkerState, coordinator, definition_commit, script_digests};
use quorate_base::codec::put_varint;
use quorate_base::ids::NodeId;
use quorate_base::mutation::{Mutation, NodeGuard};
use quorate_base::rare::RarePath;
use quorate_base::{Index, ShardId, mutation};
use quorate_cluster::SpaceKind;
use quorate_data::Error;
use quorate_data::command::{Channels, Split, flag};
use quorate_data::requests::{Outcome, RequestId, RequestState};
use quorate_node_context::call::{Done, Mode, TRANSACTION_TOO_LARGE, keys_of, owned};
use quorate_node_context::command::{Command, Commands};
use quorate_node_context::long_work;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::turn::Turn;
use quorate_node_replica::archive::ARCHIVE;
use quorate_node_replica::eventual::handler::CONFLICTS;
use quorate_node_replica::handlers::replicator;
use quorate_node_replica::log_outputs::bound_turn;
use quorate_node_replica::meter;
use quorate_node_replica::meter::origins;
use quorate_node_replica::meter::origins::COPIES;
use quorate_node_replica::repair::{check_damage, refuse_unserved};
use quorate_protocol::calls::Caller;
use quorate_protocol::ids::NO_CONN;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::answer::{NewDefinitions, ShardAnswer};
use quorate_protocol::peer::message::{
    Body, Cancel, Hold, PeerMessage, Place, Refusal, Request, Sequence,
};
use quorate_protocol::plan::Part;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin, PendingRequest, ReplyTo};
use quorate_resp::{ErrorReply, Proto, Reply};
use std::collections::BTreeSet;

/// Nodes of different versions know different commands.
const UNKNOWN_COMMAND: &str = "ERR the leader of this shard does not know this command";

/// The keys that `KEYS` examines in the time that a transaction takes for one.
const LISTED_PER_KEY: usize = 16;

/// Handles a request from another node's gateway.
pub(crate) fn on_request_of(
    worker: &mut WorkerState,
    node: NodeId,
    shard: ShardId,
    mut request: Request,
) {
    let Some(link) = worker.cx.links.session(node) else { return };
    let (ticket, round) = (request.ticket, request.round);
    let work = &mut worker.executor.shards[shard];
    let entry = work.rounds.entry(node).or_insert((link, round));
    if entry.0 != link {
        *entry = (link, round);
    }
    if round < entry.1 && NodeGuard::DropRefusedRound.is_on() {
        worker.cx.turn.mark(RarePath::RoundDropped);
        // Repeat the rejection: the gateway ignores one that arrives before its round begins.
        let message = PeerMessage::Refused { round, ticket, why: Refusal::NotLeader };
        return worker.cx.links.post_in_order(node, Address::Shard(shard), message);
    }
    entry.1 = round;
    let pending = PendingRequest::new(shard, ReplyTo::Peer { node, link, ticket }, node, &request);
    let served = match script_digests::expand(worker, &mut request) {
        true => serve_sent(worker, pending, request),
        // The next round brings the text.
        false => Err(Refusal::NotLeader),
    };
    let Err(why) = served else { return };
    worker.executor.shards[shard].rounds.insert(node, (link, round + 1));
    let message = PeerMessage::Refused { round, ticket, why };
    worker.cx.links.post_in_order(node, Address::Shard(shard), message);
}

/// Serves a request from a gateway. A retry is followed by retries of all later requests, so
/// their queued duplicates are dropped lest they overtake it.
pub(crate) fn serve_sent(
    worker: &mut WorkerState,
    request: PendingRequest,
    Request { proto, body, later_writes, .. }: Request,
) -> Result<(), Refusal> {
    origins::note(
        &mut worker.replicas.shards,
        &worker.cx.topology,
        worker.cx.turn.now.mono,
        &request,
        &body,
    );
    let comes_again = |other: &ReplyTo| other.is_at_or_after(request.reply_to);
    cancel_waiters(worker, request.shard, comes_again, Cancel::Gone);
    if let (Some(sender), Some(Sequence { place: Place::First, .. })) =
        (request.sender(), request.sequence)
    {
        worker.executor.shards[request.shard].recalled.remove(&sender);
    }
    if worker.router.shards[request.shard].coordinator.may_have(request.reply_to) {
        coordinator::cancel(worker, request.shard, comes_again, Cancel::Gone);
    }
    if !later_writes.is_empty() && may_have_executed(worker, request.shard, &later_writes) {
        worker.cx.turn.mark(RarePath::ReadOvertaken);
        hold_behind_all(worker, request, gateway::overtaken());
        return Ok(());
    }
    serve(worker, request, proto, body)
}

/// Returns false at a replica that does not lead, which refuses the request anyway.
fn may_have_executed(worker: &mut WorkerState, shard: ShardId, ids: &[RequestId]) -> bool {
    worker.replicas.shards.may_execute(shard)
        && ids.iter().any(|id| {
            let state = worker.replicas.shards.db.shard(shard).request_state(*id);
            !matches!(state, RequestState::New | RequestState::Executed(_, Outcome::Void))
        })
}

/// Executes a request, or refuses it.
pub(crate) fn serve(
    worker: &mut WorkerState,
    request: PendingRequest,
    proto: Proto,
    body: Body,
) -> Result<(), Refusal> {
    let shard = request.shard;
    if let Some(refusal) = refuse_unserved(worker, &[shard]) {
        hold_answer(worker, request, 0, 0, refusal);
        return Ok(());
    }
    let kind = worker.replicas.shards.kind(shard);
    let executes = match kind {
        SpaceKind::Strong => worker.replicas.shards.may_execute(shard),
        SpaceKind::Eventual => worker.replicas.shards.is_open(shard),
    };
    if !executes || worker.cx.stopping || lags_behind(worker, &body) {
        return Err(Refusal::NotLeader);
    }
    bound_turn(worker);
    long_work::expect(&worker.cx.config, long_work::keys_in(&body));
    if let Some((id, _)) = request.name {
        // An earlier attempt may still be waiting here, and must not execute too.
        forget_waiting(worker, shard, id);
        if answer_repeated(worker, request, id, &body)? {
            return Ok(());
        }
    }
    if is_recalled(worker, &request) {
        give_back(worker, request, ShardAnswer::Moved.encode());
        return Ok(());
    }
    if request.authority != worker.cx.redis_sync.authority().number
        && worker.cx.commands.changes_data(&body)
    {
        if request.authority > worker.cx.redis_sync.authority().number {
            // This node is behind the gateway and will catch up.
            return Err(Refusal::NotLeader);
        }
        hold_answer(worker, request, 0, 0, replies::error(READ_ONLY));
        return Ok(());
    }
    if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands)
        && let ReplyTo::Peer { node, .. } = request.reply_to
        && let Err(text) = rules.of_peer(node).check_request(shard, &body)
    {
        hold_answer(worker, request, 0, 0, replies::error(&text));
        return Ok(());
    }
    let number = || {
        worker.cx.databases.numbers.number_of(worker.replicas.shards.db.map().database_of(shard))
    };
    if worker.cx.swapping.is_behind(request.swaps_known, number)
        && is_about_keys(&worker.cx.commands, &body)
    {
        notifier(worker).number_events(None);
    }
    let map = worker.replicas.shards.db.map();
    let refusal = match map.meta() {
        Some(meta) if meta == shard && !mutation::active(Mutation::SortReadsReserved) => {
            Some(RESERVED)
        }
        _ => worker.cx.swapping.fence(map.database_of(shard), request.swaps_known),
    };
    if let Some(text) = refusal.filter(|_| is_about_keys(&worker.cx.commands, &body)) {
        hold_answer(worker, request, 0, 0, replies::error(text));
        return Ok(());
    }
    let refusal = match kind {
        SpaceKind::Strong => None,
        SpaceKind::Eventual => eventual_rejection(worker, shard, &body),
    };
    if let Some(refusal) = refusal {
        hold_answer(worker, request, 0, 0, replies::error(refusal));
        return Ok(());
    }
    // The keys of a request that waits behind its connection are checked when its turn comes.
    if !request.sender().is_some_and(|it| worker.executor.shards[shard].waiting.has_sender(it)) {
        if needs_coordinator(worker, &request, &body) {
            coordinator::enqueue(worker, request, proto, body, BTreeSet::new());
            return Ok(());
        } else if !serve_or_redirect(worker, request, proto, &body)?
            || refuse_discarded(worker, request, &body)
        {
            return Ok(());
        }
    }
    if matches!(&body, Body::Change(change) if definition_commit::may_overtake(worker, shard, change))
    {
        carry_out_request(worker, request, proto, body);
    } else if let Some(body) = pass_locks(worker, request, proto, body) {
        carry_out_request(worker, request, proto, body);
    }
    Ok(())
}

/// Whether an earlier request of the same connection was returned, so that this one must not execute.
#[inline]
pub(crate) fn is_recalled(worker: &mut WorkerState, request: &PendingRequest) -> bool {
    let Some(Sequence { client, place, .. }) = request.sequence else { return false };
    let peer = request.reply_to.peer();
    place == Place::Recalled
        || worker.executor.shards[request.shard].recalled.contains_key(&(peer, client))
        || peer.is_none() && worker.router.shards[request.shard].gateway.is_recalled(client)
}

/// Whether a request needs other shards, or follows one of its connection that does.
#[inline]
fn needs_coordinator(worker: &mut WorkerState, request: &PendingRequest, body: &Body) -> bool {
    let Some(sender) = request.sender() else { return matches!(body, Body::Transact { .. }) };
    match body {
        Body::Transact { .. } => true,
        _ if worker.router.shards[request.shard].coordinator.has_sender(sender) => true,
        Body::Command(args)
            if !worker.cx.commands.get(args.first()).is_some_and(Command::may_use_any_key) =>
        {
            false
        }
        _ => !body.commands().iter().all(|args| has_all_keys_for(worker, request.shard, args)),
    }
}

/// Whether a shard has every key that a command may use beyond those that it names.
fn has_all_keys_for(worker: &mut WorkerState, shard: ShardId, args: &Args) -> bool {
    let Some(Command::Data(spec)) = worker.cx.commands.get(args.first()) else {
        return !definition_commit::is_stage(args);
    };
    if !has_key_patterns(&worker.cx.commands, args) {
        return true;
    }
    let mut shards = ShardList::new();
    shards_of(worker, spec, &args.slices(), &mut shards);
    shards[..] == [shard] && worker.replicas.shards.db.shard(shard).ownership().is_settled()
}

/// Refuses a write to a space that is being deleted. The caller has checked ownership, because ranges
/// that have migrated take writes at their new shard.
fn refuse_discarded(worker: &mut WorkerState, request: PendingRequest, body: &Body) -> bool {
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
pub(crate) fn carry_out_request(
    worker: &mut WorkerState,
    request: PendingRequest,
    proto: Proto,
    body: Body,
) {
    if let Some(how) = request.cancelled {
        return answer_ended_wait(worker, request, replies::cancelled(how, proto));
    }
    let shard = request.shard;
    if needs_coordinator(worker, &request, &body) {
        return coordinator::enqueue(worker, request, proto, body, BTreeSet::new());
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
    serve_body(worker, request, proto, body);
    meter::end(&mut worker.replicas.shards, &worker.cx.config, metered);
    worker.replicas.shards.db.change_for(before);
    if check_damage(worker, shard) {
        // The next leader will execute the request.
        return;
    }
    // Run the jobs that this request unblocked before the next request.
    while let Some(job) = worker.executor.jobs.runnable.pop_front() {
        advance(worker, job);
    }
}

fn serve_body(worker: &mut WorkerState, request: PendingRequest, proto: Proto, body: Body) {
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
            stale_reader(worker).subscribe(shard, request.reply_to);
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
            let done = reply_explanation(worker, shard, of);
            finish(worker, request, done);
        }
        Body::Change(change) => {
            let done = membership(worker).change_map(shard, &change);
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
            match decide(worker, request, proto, &part, &plan, replies) {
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
            let done = report_decision(worker, shard, id);
            finish(worker, request, done);
        }
    }
}

fn serve_exec(worker: &mut WorkerState, request: PendingRequest, proto: Proto, part: Part) {
    let Part { watched, commands } = part;
    if let Err(why) = check_commands(worker, &commands) {
        let text = format!("EXECABORT Transaction discarded because of: {why}");
        return hold_answer(worker, request, 0, 0, replies::error(&text));
    }
    expect_wanted(worker, &request, commands.iter().map(Args::first));
    let done = run_transaction(worker, request, proto, &watched, &commands);
    match (worker.executor.scripts.take_wanted(), done) {
        (Some(wanted), _) => {
            widen_script(worker, request, proto, Body::Exec { watched, commands }, wanted);
        }
        (None, Ok(done)) => finish(worker, request, done),
        (None, Err(failure)) => {
            refuse_part(worker, request, replies::error(&abort_text(true, &failure)));
        }
    }
}

/// Drops blocked jobs and lock waiters with this request id.
fn forget_waiting(worker: &mut WorkerState, shard: ShardId, id: RequestId) {
    let same = |request: &PendingRequest| request.name.is_some_and(|(name, _)| name == id);
    worker
        .executor
        .jobs
        .jobs_of_requests(shard, same)
        .into_iter()
        .for_each(|job| cancel(worker, job));
    participant(worker).drop_waiters(shard, same);
}

/// Answers a request that was already executed or voided. Returns false for a new request.
fn answer_repeated(
    worker: &mut WorkerState,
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

fn serve_command(worker: &mut WorkerState, request: PendingRequest, proto: Proto, kept: &Args) {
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
    if spec.split == Split::Join {
        long_work::expect(
            &worker.cx.config,
            worker.replicas.shards.db.shard(request.shard).keys() as usize / LISTED_PER_KEY,
        );
    }
    let caller = caller_of(worker, &request);
    if spec.flags & flag::SCRIPT != 0 {
        expect_wanted(worker, &request, std::iter::once(args[0]));
    }
    let mode = Mode { may_miss: true, ..Mode::default() };
    let (mut done, result) = try_in(worker, request.shard, proto, spec, &args, mode, caller);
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
        if let Some(body) = pass_locks(worker, request, proto, Body::Command(kept.clone())) {
            serve_body(worker, request, proto, body);
        }
        return wake_waiters(worker, request.shard);
    } else if spec.is(flag::SCRIPT) && result.as_ref().is_err_and(Error::is_failure) {
        // `QUORATE OUTCOME` must not call an aborted script executed.
        return refuse_part(worker, request, done.reply);
    }
    let Ok(Some(block)) = result else { return finish(worker, request, done) };
    if done.changed {
        // Earlier waiters on the key see the change first.
        wake_waiters(worker, request.shard);
    }
    let keys = keys_of(spec, &args);
    let work = Work::Command { command: Command::Data(spec), args: owned(&args, &block) };
    let job = worker.executor.jobs.new_job(
        Origin::PendingRequest(request),
        proto,
        work,
        &[request.shard],
    );
    block_on_keys(worker, job, keys, &block);
}

/// Returns the requesting client if it is connected to this node.
fn caller_of(worker: &mut WorkerState, request: &PendingRequest) -> Option<Caller> {
    let ReplyTo::Here(ticket) = request.reply_to else { return None };
    crate::worker::forwarding::caller(
        worker.cx.id,
        worker.router.shards[request.shard].gateway.origin(ticket)?,
    )
}

/// Retries a blocked request.
pub(crate) fn run_request(worker: &mut WorkerState, job: Job, request: PendingRequest) {
    let Some(mut job) = defer(worker, request.shard, job) else { return };
    if let Some(how) = request.cancelled {
        let keys = job.keys.clone();
        unregister(worker, &mut job);
        release_shards_of(worker, &job.shards, job.id);
        answer_ended_wait(worker, request, replies::cancelled(how, job.proto));
        // The element that woke it is for the next waiter.
        return keys.iter().for_each(|key| wake_waiters_for(worker, request.shard, key));
    }
    let Work::Command { command: Command::Data(spec), args } = &job.work else {
        unreachable!("only commands wait")
    };
    let (spec, args) = (*spec, args.clone());
    let args = args.slices();
    let mode = Mode { retried: true, ..Mode::default() };
    let caller = caller_of(worker, &request);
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
pub(crate) fn check_commands(worker: &WorkerState, commands: &[Args]) -> Result<(), ErrorReply> {
    let known = |args: &Args| Some((worker.cx.commands.get(args.first())?, args.len_bytes()));
    check_all_writable(worker, commands.iter().filter_map(known))
}

fn run_transaction(
    worker: &mut WorkerState,
    request: PendingRequest,
    proto: Proto,
    watched: &[(Vec<u8>, bool, u64)],
    commands: &[Args],
) -> Result<Done, Error> {
    let shard = request.shard;
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    let changed = has_watched_changed(worker, shard, watched);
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
    worker: &mut WorkerState,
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
    worker: &mut WorkerState,
    shard: ShardId,
    watched: &[(Vec<u8>, bool, u64)],
) -> bool {
    watched.iter().any(|(key, live, token)| {
        worker.replicas.shards.db.shard(shard).token(key).unwrap_or_default() != (*live, *token)
    })
}

/// Executes commands as an atomic unit, which the caller must close unless this fails. Returns
/// their replies and the combined result.
pub(crate) fn run_commands(
    worker: &mut WorkerState,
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
    worker: &mut WorkerState,
    shard: ShardId,
    proto: Proto,
    commands: &[Args],
) -> Result<(Vec<Vec<u8>>, Done), Error> {
    let mut all = Done { reply: Vec::new(), changed: false, observed: 0 };
    let mut replies = Vec::with_capacity(commands.len());
    let start = worker.cx.turn.changed_bytes;
    let mut conn = None;
    for args in commands {
        long_work::note_progress(&worker.cx.config, replies.len());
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
            Command::Server(spec) => {
                let conn = conn.get_or_insert_with(|| {
                    let mut conn = Box::new(Conn::new(
                        NO_CONN,
                        String::new(),
                        String::new(),
                        worker.cx.turn.now.mono,
                    ));
                    (conn.proto, conn.in_exec) = (proto, true);
                    conn
                });
                if spec.channels == Channels::Published {
                    conn.reply().int(publish_at_commit(worker, spec, &args));
                } else {
                    run_server_command(worker, conn, spec, &args);
                }
                replies.push(conn.output.take(|_| Index::MAX));
            }
        }
    }
    Ok((replies, all))
}

pub(crate) fn read_tokens(worker: &mut WorkerState, shard: ShardId, keys: &Args) -> Done {
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    long_work::expect(&worker.cx.config, keys.count());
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
fn report_outcome(worker: &mut WorkerState, shard: ShardId, id: RequestId) -> Done {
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
                    functions::outcome_of_change(&worker.cx.functions.known, &answer)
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
pub(crate) fn finish(worker: &mut WorkerState, request: PendingRequest, done: Done) {
    let shard = request.shard;
    let Done { reply, mut changed, observed } = done;
    if let Some((id, floor)) = request.name {
        // Record no-op writes too: a retry after later commands of the connection could have an
        // effect.
        worker.replicas.shards.db.shard(shard).request_executed(id, floor, &reply);
        changed = true;
    }
    if !changed {
        let read = if NodeGuard::ReadBarrier.is_on() {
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

/// Holds a reply until the current batch commits. If the batch is empty, the reply waits like a
/// read.
pub(crate) fn hold_changed(worker: &mut WorkerState, request: PendingRequest, reply: Vec<u8>) {
    let shard = request.shard;
    let read = if worker.replicas.shards.has_changes(shard) {
        0
    } else {
        worker.replicas.shards.read_barrier(shard)
    };
    hold_answer(worker, request, worker.replicas.shards.latest_index(shard), read, reply);
}

/// Sends a reply once `index` is committed and the read barrier `read` has passed.
pub(crate) fn hold_answer(
    worker: &mut WorkerState,
    request: PendingRequest,
    index: Index,
    read: u64,
    reply: Vec<u8>,
) {
    let commit = worker.replicas.shards.commit_index(request.shard);
    let replica = worker.replicas.shards.replica(request.shard);
    let index = request.sequence.map_or(index, |it| replica.held.keep_order(it, index));
    let recalled = request.sender().filter(|_| ShardAnswer::decode(&reply).is_returned());
    worker.executor.shards[request.shard]
        .recalled
        .extend(recalled.map(|sender| (sender, request.reply_to.ticket())));
    if let Some((to, reply)) = replica.held.hold(commit, (read, index), (request.reply_to, reply)) {
        answer_gateway(worker, request.shard, to, reply);
    }
    if let Some(sender) = recalled {
        recall_waiters(worker, &request, sender);
    }
}

/// Sends the held replies that are ready.
pub(crate) fn release_answers(worker: &mut WorkerState, shard: ShardId) {
    let commit = worker.replicas.shards.commit_index(shard);
    for (to, reply) in worker.replicas.shards.replica(shard).held.release(commit) {
        answer_gateway(worker, shard, to, reply);
    }
}

pub(crate) fn answer_gateway(
    worker: &mut WorkerState,
    shard: ShardId,
    reply_to: ReplyTo,
    reply: Vec<u8>,
) {
    match reply_to {
        ReplyTo::Here(ticket) => {
            match worker.replicas.shards.kind(shard) {
                SpaceKind::Strong if worker.router.shards[shard].stale.is_active() => {
                    let position = stale_reader(worker).position(shard);
                    stale_reader(worker).on_answer(shard, (ticket, &reply), Some(position));
                }
                SpaceKind::Strong => {}
                SpaceKind::Eventual => {
                    worker
                        .replicas
                        .shards
                        .eventual_mut(shard)
                        .note_local_answer(worker.cx.links.node);
                }
            }
            answered(worker, shard, ticket, reply);
        }
        ReplyTo::Peer { node, link, ticket } => {
            if worker.cx.links.session(node) == Some(link) {
                replicator(worker).send_seen(shard, node, link);
                let fits = reply.len() < worker.cx.config.limits.peer_reply_bytes;
                let reply = if fits { reply } else { replies::error(replies::TOO_LONG) };
                let message =
                    stale_reader(worker).answer_message(shard, (node, link), ticket, reply);
                worker.cx.links.post_in_order(node, Address::Shard(shard), message);
            }
        }
    }
}

/// Holds a reply until the shard's latest entry commits.
pub(crate) fn hold_behind_all(worker: &mut WorkerState, request: PendingRequest, reply: Vec<u8>) {
    hold_answer(worker, request, worker.replicas.shards.latest_index(request.shard), 0, reply);
}

/// Answers a waiting request that timed out or was cancelled. The reply is committed, so that a
/// retry at another leader cannot pop an element for it.
pub(crate) fn answer_ended_wait(worker: &mut WorkerState, request: PendingRequest, reply: Vec<u8>) {
    worker.replicas.shards.touch(&mut worker.cx.turn, request.shard);
    finish(worker, request, Done { reply, changed: false, observed: 0 });
}

/// Drops the waiting requests of a disconnected node.
pub(crate) fn stop_requests_of(worker: &mut WorkerState, shard: ShardId, gone: NodeId) {
    let by = |request: &PendingRequest| matches!(request.reply_to, ReplyTo::Peer { node, .. } if node == gone);
    worker
        .executor
        .jobs
        .jobs_of_requests(shard, by)
        .into_iter()
        .for_each(|job| cancel(worker, job));
    participant(worker).drop_waiters(shard, by);
    coordinator::cancel(worker, shard, |it| it.peer() == Some(gone), Cancel::Gone);
    let replica = worker.replicas.shards.replica(shard);
    worker.executor.shards[shard].recalled.retain(|(peer, _), _| *peer != Some(gone));
    if replica.holds.release_node(gone) {
        worker.executor.shards[shard].waiting.wake();
    }
}

/// Cancels a waiting request on behalf of its gateway.
pub(crate) fn on_cancel(
    worker: &mut WorkerState,
    shard: ShardId,
    from: NodeId,
    of: u64,
    how: Cancel,
) {
    let here = from == worker.cx.links.node;
    let by = |reply_to: &ReplyTo| match *reply_to {
        ReplyTo::Here(ticket) => here && ticket == of,
        ReplyTo::Peer { node, ticket, .. } => node == from && ticket == of,
    };
    let (peer, work) = ((!here).then_some(from), &mut worker.executor.shards[shard]);
    let recalled = work.recalled.len();
    work.recalled.retain(|sender, ticket| (sender.0, *ticket) != (peer, of));
    if work.recalled.len() < recalled {
        return;
    }
    worker.replicas.shards.mark_ready(shard);
    coordinator::cancel(worker, shard, by, how);
    cancel_waiters(worker, shard, by, how);
    withdraw_offers(worker, shard, by);
    for job in worker.executor.jobs.jobs_of_requests(shard, |request| by(&request.reply_to)) {
        if let Some(Job { origin: Origin::PendingRequest(request), .. }) =
            worker.executor.jobs.by_id.get_mut(&job)
        {
            request.cancelled = Some(how);
        }
        match how {
            Cancel::Gone => cancel(worker, job),
            Cancel::TimeOut => give_up(worker, job, None),
            Cancel::Error => give_up(worker, job, Some(replies::UNBLOCKED)),
        }
    }
}

/// Whether a request reads or writes keys on behalf of a client.
fn is_about_keys(commands: &Commands, body: &Body) -> bool {
    match body {
        Body::Command(args) | Body::Part { args, .. } => {
            matches!(commands.get(args.first()), Some(Command::Data(_)))
        }
        Body::Prepare { part, .. } => {
            !matches!(&part.commands[..], [only] if definition_commit::is_lock(only))
                || !part.watched.is_empty()
        }
        Body::Exec { .. }
        | Body::Watch(_)
        | Body::Stale(_)
        | Body::Probe
        | Body::Look { .. }
        | Body::Transact { .. }
        | Body::Fetch { .. }
        | Body::Decide { .. } => true,
        Body::Open(_)
        | Body::Outcome(_)
        | Body::Explain(_)
        | Body::Change(_)
        | Body::Deliver(_)
        | Body::Settle { .. }
        | Body::Release { .. }
        | Body::RequestState(_) => false,
    }
}

fn lost_reply(turn: &Turn, shard: ShardId, id: RequestId) -> Vec<u8> {
    let id = turn.request_ids.format(shard, id);
    replies::error(&format!(
        "UNKNOWN {id} the command was executed; its reply was too long to keep, or was purged"
    ))
}
