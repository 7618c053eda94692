//! At a shard's leader: executes the requests that need other shards, in batches.
//! [`crate::transactions`] describes the protocol.
//!
//! ```text
//! rounds.rs     watch, fetch, execute, prepare and validate
//! steps.rs      fetches for a script that follows a long chain
//! decision.rs   the commit, and each member's reply
//! failure.rs    what becomes of the members of a batch that cannot commit
//! ```

pub mod batch;
pub mod choice;
pub mod decision;
pub mod failure;
pub mod hot_keys;
pub mod known_commits;
pub mod queue;
pub mod rounds;
pub mod steps;
pub mod time;

use crate::admission::answer_gateway;
use crate::coordinator::batch::{Access, Batch, Class, Cohort, Member, Needs, Stage};
use crate::coordinator::failure::{Disposition, Failure};
use crate::coordinator::queue::{Coordinator, Formed, hash_of};
use crate::handlers::driver;
use crate::host::{HasRouter, RouterHost};
use crate::router::Router;
use quorate_base::{Millis, ShardId};
use quorate_data::command::{KeyPositions, Split, flag};
use quorate_data::prepared::TransactionId;
use quorate_data::requests::RequestId;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_executor::leader::answer_ended_wait;
use quorate_node_executor::locks::admission::refuse_part;
use quorate_node_executor::participant::definitions;
use quorate_node_executor::proto_switch;
use quorate_node_executor::timeouts::{REQUEST_MS, extra_timeout_ms};
use quorate_node_replica::hosting::lifecycle::reaches_quorum;
use quorate_node_replica::log_outputs::set_deadline;
use quorate_protocol::peer::answer::{HOLDS, ShardAnswer};
use quorate_protocol::peer::message::{Body, Cancel};
use quorate_protocol::replies;
use quorate_protocol::request::{
    Args, BatchClients, BatchId, InternalRequest, PendingRequest, ReplyTo,
};
use quorate_resp::Proto;
use smallvec::SmallVec;
use std::collections::BTreeSet;
pub(crate) use steps::Scouts;

/// How long a batch waits for a shard, beyond a few round trips.
/// At the bound: the requests that do not need that shard go on without the others.
const STALL_MS: Millis = 1_000;

/// The interval at which a gateway hears that its request is still queued or running.
const REPORT_MS: Millis = 1_000;

/// A committed batch keeps its claims for this fraction of the time that it took.
const LINGER_DIVISOR: Millis = 8;

/// The shortest such time that is worth a timer.
const LINGER_MS_MIN: Millis = 2;

const LATE: &str = "TRYAGAIN timed out on conflicting commands, migrating keys or unreachable nodes; \
     the command was not executed";

/// What a batch does next.
pub enum Step {
    Wait,
    Plan,
    Execute,
    Scout,
    Validate,
    Decide,
    Abort(Failure),
    /// It has no members left.
    End,
}

fn state(router: &mut Router, shard: ShardId) -> &mut Coordinator {
    &mut router.shards[shard].coordinator
}

/// Queues a client's request. `more` are undeclared keys that its script needs.
pub fn enqueue(
    worker: &mut Stack<impl HasRouter>,
    request: PendingRequest,
    proto: Proto,
    body: Body,
    more: BTreeSet<Vec<u8>>,
) {
    let (now, map, (exec, part)) =
        (worker.cx.turn.now.mono, worker.replicas.shards.db.map(), body.into_unit());
    let (mut keys, mut shards) = (SmallVec::<[u64; 2]>::new(), SmallVec::<[ShardId; 4]>::new());
    let (mut uses_read_set, mut is_script, mut names_all) = (false, false, true);
    for args in part.commands.iter().map(Args::slices) {
        let Some(Command::Data(spec)) = worker.cx.commands.get(args[0]) else { continue };
        let (mut positions, first) = (KeyPositions::new(), shards.len());
        names_all &= spec.key_positions(&args, &mut positions);
        for place in positions.iter().filter_map(|&at| args.get(at)).map(|key| map.place(key)) {
            keys.push(place.hash);
            shards.push(place.shard);
        }
        let is_spread = shards[first..].iter().any(|shard| *shard != shards[first]);
        is_script |= spec.is(flag::SCRIPT);
        uses_read_set |=
            is_spread && !matches!(spec.split, Split::PerKey | Split::Sum | Split::Same);
    }
    for place in part.watched.iter().map(|(key, ..)| map.place(key)) {
        keys.push(place.hash);
        shards.push(place.shard);
    }
    keys.extend(more.iter().map(|key| map.place(key).hash));
    shards.sort_unstable();
    shards.dedup();
    let hot = &worker.router.hot_keys;
    let is_hot =
        || !hot.is_empty(now) && keys.iter().any(|key| hot.coordinator(now, *key).is_some());
    let access = match request.name {
        Some(_) => Access::Write,
        None if !part.watched.is_empty() || !names_all || is_hot() => Access::Held,
        // An optimistic attempt may be repeated, and would publish again.
        None if exec && worker.cx.commands.any_publishes(&part.commands) => Access::Held,
        None => Access::Optimistic,
    };
    let switches_proto = exec && part.commands.iter().any(|it| proto_switch::of(it).is_some());
    let uses_read_set = uses_read_set || is_script || !names_all || switches_proto;
    let member = Member {
        request,
        exec,
        class: Class { access, uses_read_set, cohort: Cohort::Any, proto, author: request.author },
        sender: request.sender().map(hash_of),
        is_plain: request.sequence.is_some()
            && shards.len() <= 1
            && names_all
            && more.is_empty()
            && !part.commands.iter().any(definitions::is_stage),
        bytes: part.commands.iter().map(Args::len_bytes).sum(),
        keys,
        shards,
        part,
        is_script,
        is_separate: false,
        needs: Needs { keys: more, ..Needs::default() },
        since: now,
        reported_at: now,
        retry_at: 0,
        attempts: 0,
    };
    state(&mut worker.router, request.shard).push(now, member);
    worker.replicas.shards.mark_ready(request.shard);
}

/// Starts the requests that wait for nothing. Runs at the end of a turn.
pub fn start_batches(worker: &mut Stack<impl RouterHost>, shard: ShardId) {
    if !worker.replicas.shards.may_execute(shard) || !state(&mut worker.router, shard).is_due() {
        return;
    }
    for batch in
        state(&mut worker.router, shard).take_batches(|batch| batch.stage == Stage::Deciding)
    {
        run(worker, batch, Step::Decide);
    }
    let (now, timeout_ms) =
        (worker.cx.turn.now, REQUEST_MS + extra_timeout_ms(worker.cx.links.farthest_ms()));
    let Formed { batches, ended } =
        state(&mut worker.router, shard).form_batches(now.mono, timeout_ms);
    // All are registered before any can fail, which also affects later requests of its connections.
    let mut numbers = Vec::new();
    for formed in batches {
        let coordinator = &mut worker.router.shards[shard].coordinator;
        let request = coordinator.next_id(now.wall, || worker.cx.turn.prng.next_u64());
        let (claims, first) = (coordinator.claim(formed.0, &formed.1), &formed.1[0].request);
        let node = first.reply_to.peer().unwrap_or(worker.cx.links.node);
        let lowest = |of: fn(&Member) -> u64| formed.1.iter().map(of).min().unwrap_or(0);
        let (authority, swaps_known) =
            (lowest(|it| it.request.authority), lowest(|it| it.request.swaps_known));
        let clients = BatchClients {
            node,
            author: first.author.map(|(_, client)| client),
            authority,
            swaps_known,
        };
        coordinator.put(Batch::new(
            TransactionId { coordinator: shard, request },
            formed,
            clients,
            claims,
            now.mono,
        ));
        numbers.push(request.number);
    }
    for member in ended {
        state(&mut worker.router, shard).dismiss(&member, None);
        match member.request.cancelled {
            Some(how) => {
                answer_ended_wait(
                    worker,
                    member.request,
                    replies::cancelled(how, member.class.proto),
                );
            }
            None => refuse_part(worker, member.request, replies::error(LATE)),
        }
    }
    for number in numbers {
        let Some(mut batch) = state(&mut worker.router, shard).take(number) else { continue };
        let step = rounds::begin(worker, &mut batch);
        run(worker, batch, step);
    }
    set_deadline(worker, shard);
}

/// Makes steps until the batch has to wait or has ended.
fn run(worker: &mut Stack<impl RouterHost>, mut batch: Batch, mut step: Step) {
    let shard = batch.id.coordinator;
    loop {
        let is_scouting = matches!(step, Step::Scout);
        step = match step {
            Step::Execute | Step::Scout if !batch.may_work(worker.cx.turn.number, is_scouting) => {
                let now = worker.cx.turn.now.mono;
                batch.begin_stage(Stage::Yielding { is_scouting }, now);
                state(&mut worker.router, shard).wake_at(now);
                state(&mut worker.router, shard).put(batch);
                return set_deadline(worker, shard);
            }
            Step::Wait => return state(&mut worker.router, shard).put(batch),
            Step::Plan => rounds::plan(worker, &mut batch),
            Step::Execute => rounds::execute(worker, &mut batch),
            Step::Scout => steps::scout(worker, &mut batch),
            Step::Validate => rounds::validate(worker, &mut batch),
            Step::Decide => decision::decide(worker, &mut batch),
            Step::Abort(failure) => return failure::abort(worker, batch, &failure),
            Step::End => return end(worker, &mut batch),
        };
    }
}

/// Gives up the locks, holds and claims of a batch that has no decision to deliver.
fn end(worker: &mut Stack<impl HasRouter>, batch: &mut Batch) {
    let id = batch.id;
    worker.router.scouts.end(id);
    for shard in std::mem::take(&mut batch.prepared) {
        batch.held.remove(&shard);
        driver(worker).ask_shard_for(
            InternalRequest::Nothing,
            shard,
            Body::Settle { id, committed: false },
        );
    }
    std::mem::take(&mut batch.held).into_keys().for_each(|shard| release(worker, id, shard));
    let coordinator = state(&mut worker.router, id.coordinator);
    coordinator.end(batch);
    if coordinator.is_due() {
        worker.replicas.shards.mark_ready(id.coordinator);
    }
}

fn release(worker: &mut Stack<impl HasRouter>, id: TransactionId, shard: ShardId) {
    let body = Body::Release { id, is_timed: false, keeps_hold: false, keys: Args::default() };
    driver(worker).ask_shard_for(InternalRequest::Nothing, shard, body);
}

/// Takes a batch out, unless it has ended.
fn take(router: &mut Router, batch: BatchId) -> Option<Batch> {
    router.shards[batch.coordinator].coordinator.take(batch.number)
}

/// Handles a participant's answer.
pub fn on_answer(
    worker: &mut Stack<impl RouterHost>,
    name: BatchId,
    shard: ShardId,
    answer: Vec<u8>,
) {
    if let Some(mut batch) = take(&mut worker.router, name) {
        let step = rounds::on_answer(worker, &mut batch, shard, answer);
        run(worker, batch, step);
    } else if matches!(
        ShardAnswer::decode(&answer),
        ShardAnswer::Looked(_) | ShardAnswer::Reply(HOLDS)
    ) && worker.replicas.shards.get(name.coordinator).is_some()
    {
        // A resent fetch may have taken its hold after the release.
        let request = state(&mut worker.router, name.coordinator).id_of(name.number);
        release(worker, TransactionId { coordinator: name.coordinator, request }, shard);
    }
}

/// Handles the reply to a command over all keys.
pub fn on_listed(worker: &mut Stack<impl RouterHost>, name: BatchId, reply: Vec<u8>) {
    if let Some(mut batch) = take(&mut worker.router, name) {
        let step = rounds::on_listed(worker, &mut batch, reply);
        run(worker, batch, step);
    }
}

/// Ends a batch whose decision has committed and is on its way to the participants.
pub(crate) fn on_committed(worker: &mut Stack<impl HasRouter>, shard: ShardId, id: RequestId) {
    let (now, coordinator) = (worker.cx.turn.now.mono, state(&mut worker.router, shard));
    if !coordinator.is_running(id) {
        return;
    }
    let batch = coordinator.take(id.number).expect("it is running");
    match ((now - batch.started_at) / LINGER_DIVISOR).min(STALL_MS / LINGER_DIVISOR) {
        ..LINGER_MS_MIN => coordinator.end(&batch),
        linger_ms => coordinator.linger(batch, now + linger_ms),
    }
    worker.replicas.shards.mark_ready(shard);
}

/// Splits stalled batches, and keeps the gateways of waiting requests from timing out.
pub fn tick(worker: &mut Stack<impl RouterHost>, shard: ShardId) {
    let now = worker.cx.turn.now.mono;
    if !state(&mut worker.router, shard).tick(now) {
        return;
    }
    for batch in state(&mut worker.router, shard)
        .take_batches(|it| matches!(it.stage, Stage::Yielding { .. }))
    {
        let is_scouting = batch.stage == Stage::Yielding { is_scouting: true };
        run(worker, batch, if is_scouting { Step::Scout } else { Step::Execute });
    }
    let stall_ms = STALL_MS + 4 * worker.cx.links.farthest_ms();
    let is_stalled = |batch: &Batch| {
        let needs_it = |member: &Member| member.shards.iter().any(|it| batch.missing.contains(it));
        now >= batch.requested_at + stall_ms
            && batch.members.iter().any(needs_it)
            && !batch.members.iter().all(needs_it)
    };
    for batch in state(&mut worker.router, shard).take_batches(is_stalled) {
        failure::abort(worker, batch, &Failure::Stalled);
    }
    // A new leader or shard lacks the hold that keeps locks out of a listing's way. The listing has no rank,
    // so its wait for such a lock could close a cycle.
    let leader_of = |shard| worker.router.routes.get(&shard).and_then(|route| route.leader);
    let map_version = worker.cx.topology.cluster_map().map_or(0, |map| map.version);
    let has_lost_hold = |batch: &Batch| {
        batch.stage == Stage::Listing
            && now >= batch.requested_at + stall_ms
            && (batch.listing_map != map_version
                || batch.holding_leaders.iter().any(|&(shard, leader)| leader_of(shard) != leader))
    };
    for batch in worker.router.shards[shard].coordinator.take_batches(has_lost_hold) {
        failure::abort(worker, batch, &Failure::Conflict);
    }
    if !reaches_quorum(worker, shard) {
        return;
    }
    let mut due = Vec::new();
    for member in state(&mut worker.router, shard)
        .members_mut()
        .filter(|it| now >= it.reported_at + REPORT_MS)
    {
        member.reported_at = now;
        due.push(member.request.reply_to);
    }
    due.into_iter().for_each(|reply_to| {
        answer_gateway(worker, shard, reply_to, ShardAnswer::Pending.encode());
    });
}

/// Withdraws the matching requests. After a mere timeout, one that has started may complete.
pub(crate) fn cancel(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    which: impl Fn(&ReplyTo) -> bool,
    how: Cancel,
) {
    let (coordinator, mut is_found) = (state(&mut worker.router, shard), false);
    for member in coordinator.members_mut().filter(|member| which(&member.request.reply_to)) {
        (member.request.cancelled, is_found) = (Some(how), true);
    }
    if !is_found {
        return;
    }
    coordinator.mark_stale();
    let must_stop =
        |member: &Member| matches!(member.request.cancelled, Some(Cancel::Gone | Cancel::TimeOut));
    for batch in coordinator.take_batches(|batch| batch.members.iter().any(must_stop)) {
        failure::dissolve(worker, batch, |_| Disposition::Retry);
    }
    let coordinator = state(&mut worker.router, shard);
    for member in coordinator.take_queued(|member| member.request.cancelled == Some(Cancel::Gone)) {
        coordinator.dismiss(&member, None);
    }
    worker.replicas.shards.mark_ready(shard);
}

/// Aborts the undecided batches of a replica that no longer leads. The gateways retry at the next leader.
pub fn stop(worker: &mut Stack<impl HasRouter>, shard: ShardId) {
    for mut batch in state(&mut worker.router, shard).clear() {
        if !matches!(batch.stage, Stage::Committing | Stage::Lingering { .. }) {
            end(worker, &mut batch);
        }
    }
}
