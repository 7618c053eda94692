//! Queues the requests for locked, held or unloaded keys, and admits them when those are free.

use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::acquire::{advance, release_shards_of};
use crate::jobs::blocked::{awaited_keys, wake, wake_waiters_for};
use crate::jobs::loading::data_calls;
use crate::jobs::{Job, State, Work};
use crate::leader::{answer_ended_wait, carry_out_request, hold_changed};
use crate::locks::{LOADING, LOADING_MS, Obstacle, Offer, Rank, Reach, Span, Waiter, presence};
use crate::migration::target::give_back;
use crate::participant::Participant;
use quorate_base::budget::{Level, Shortage};
use quorate_base::mutation::Mutation;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId, mutation};
use quorate_cluster::MAP_KEY;
use quorate_data::Keyspace;
use quorate_data::command::{KeyPositions, flag};
use quorate_data::commands::demand::{Execution, key_positions, set_pinned};
use quorate_data::db::migration::continued_keys;
use quorate_data::keyspace::fetching::Wait;
use quorate_data::prepared::TransactionId;
use quorate_data::requests::RequestState;
use quorate_node_context::call::keys_of;
use quorate_node_context::command::{Command, Commands};
use quorate_node_context::stack::Stack;
use quorate_node_replica::handlers::{loader, proposer};
use quorate_node_replica::log_outputs::bound_turn;
use quorate_protocol::blocking::{CONTENTION_MS, shorten_timeout};
use quorate_protocol::peer::answer::{OFFER_MS, ShardAnswer, contended};
use quorate_protocol::peer::message::{Body, Cancel, Hold};
use quorate_protocol::replies;
use quorate_protocol::request::Args;
use quorate_protocol::request::{Origin, PendingRequest, ReplyTo, Sender};
use quorate_resp::Proto;

/// Contended keys that a refusal names.
/// At the bound: the transactions on the others meet the conflict again.
const CONTENDED_KEYS_MAX: usize = 64;

/// Returns the request if it may execute now. Otherwise queues it, or rejects it if it must not
/// wait.
pub fn pass_locks(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    proto: Proto,
    body: Body,
) -> Option<Body> {
    pass_since(worker, request, proto, body, worker.cx.turn.now.mono)
}

/// Like [`pass_locks`], for a request that has waited since `since`.
fn pass_since<H: ExecutorHost>(
    worker: &mut Stack<H>,
    request: PendingRequest,
    proto: Proto,
    body: Body,
    since: Millis,
) -> Option<Body> {
    let shard = request.shard;
    if H::is_recalled(worker, &request) {
        give_back(worker, request, ShardAnswer::Moved.encode());
        return None;
    }
    let awaits_ping = presence::delays(worker, &request, &body, since);
    let is_open = |keyspace: &Keyspace| keyspace.resident() && !keyspace.has_locks();
    let is_open = !awaits_ping
        && !worker.replicas.maintenance.loading.awaits_memory()
        && worker.replicas.shards.db.get(shard).is_none_or(is_open);
    let (replica, work) = (worker.replicas.shards.replica(shard), &worker.executor.shards[shard]);
    if is_open && work.waiting.requests.is_empty() && replica.holds.is_empty() {
        return Some(body);
    }
    let Some(reach) = reach_of(&worker.cx.commands, &request, &body) else { return Some(body) };
    if mutation::active(Mutation::ReadPastLocks) && request.name.is_none() && !reach.locks {
        return Some(body);
    }
    let load = request_data(worker, shard, &body, &reach);
    let has_data = load == Wait::No;
    let local = &mut worker.replicas.shards.logs[shard];
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
    let work = &mut worker.executor.shards[shard];
    let keyspace = worker.replicas.shards.db.get(shard).expect("log and data stay together");
    let obstacle = work.waiting.in_the_way(keyspace, &replica.holds, &reach);
    let load = match load {
        // Its own keys are checked when its turn comes.
        _ if work.waiting.brief > 0 => Wait::Brief,
        Wait::Brief if obstacle.is_some() => Wait::Long,
        load => load,
    };
    let is_free = load == Wait::No && obstacle.is_none();
    if is_free && !awaits_ping {
        return Some(body);
    }
    let obstacle = obstacle.unwrap_or(if is_free { Obstacle::PING } else { Obstacle::LOAD });
    let own = reach.of.filter(|_| reach.locks && request.on_behalf_of.is_some()).map(Rank::of);
    let is_impatient =
        matches!(body, Body::Prepare { patient: false, .. } | Body::Decide { patient: false, .. });
    // A brief wait cannot deadlock, nor can one for a ping.
    if load != Wait::Brief && !is_free && is_impatient {
        refuse_part(worker, request, ShardAnswer::Busy.encode());
        return None;
    } else if load != Wait::Brief
        && let Some(own) = own.filter(|own| obstacle.floor < *own)
    {
        let is_contended = |key: &&Vec<u8>| {
            let obstacle = work.waiting.at_key(keyspace, &replica.holds, &reach, key, true);
            obstacle.is_some_and(|it| it.floor < own)
        };
        let keys = reach.keys.iter().filter(is_contended).take(CONTENDED_KEYS_MAX);
        let keys = Vec::from_iter(keys.map(|key| worker.replicas.shards.db.map().place(key).hash));
        refuse_part(worker, request, contended(obstacle.floor.coordinator, &keys));
        return None;
    }
    let charge = worker.cx.config.budget.hold(body.commands().iter().map(Args::len_bytes).sum());
    let is_of_client = matches!(body, Body::Command(_) | Body::Exec { .. });
    if charge.is_some() && is_of_client && worker.cx.settings.memory.level() == Level::Exhausted {
        // The gateways together can send more than one leader can queue.
        refuse_part(worker, request, replies::error(Shortage::Now(0).text()));
        return None;
    }
    let now = worker.cx.turn.now.mono;
    if let Some(id) = reach.of.filter(|_| own.is_some() && since == now) {
        replica.duties.expect_release(now, id);
    }
    if has_data && work.waiting.awaits_load() {
        // Having its data has released the pins that earlier waiters need. One that reads several keys
        // could lose one of them at every retry.
        let db = &mut worker.replicas.shards.db;
        let routed = db.pin(Some(shard));
        reach.keys.iter().for_each(|key| set_pinned(db, key, true));
        db.pin(routed);
    }
    let awaited = worker.replicas.maintenance.loading.last_awaited.take().map(|it| it.1);
    work.waiting.push(Waiter {
        request,
        proto,
        body,
        reach,
        since,
        obstacle,
        load,
        awaited,
        _charge: charge,
    });
    worker.cx.turn.mark(if load == Wait::No { RarePath::LockWaited } else { RarePath::LoadWaited });
    None
}

/// Queues an ordered request for sealed keys, so that its connection's later ones wait too.
pub(crate) fn wait_for_seal(
    worker: &mut Stack<impl HasExecutor>,
    request: PendingRequest,
    proto: Proto,
    body: Body,
) {
    let reach = reach_of(&worker.cx.commands, &request, &body).expect("it has keys");
    let (since, obstacle, load) = (worker.cx.turn.now.mono, Obstacle::SEAL, Wait::No);
    let waiter =
        Waiter { request, proto, body, reach, since, obstacle, load, awaited: None, _charge: None };
    worker.executor.shards[request.shard].waiting.push(waiter);
}

/// Returns the waiting requests that follow a returned one.
pub(crate) fn recall_waiters(
    worker: &mut Stack<impl ExecutorHost>,
    returned: &PendingRequest,
    sender: Sender,
) {
    let waiting = &mut worker.executor.shards[returned.shard].waiting;
    if !waiting.has_sender(sender) {
        return;
    }
    let follows = |it: &Waiter| {
        it.reach.sender == Some(sender) && it.request.reply_to.is_at_or_after(returned.reply_to)
    };
    waiting
        .remove(follows)
        .into_iter()
        .for_each(|it| give_back(worker, it.request, ShardAnswer::Moved.encode()));
}

/// Answers the waiting requests of a transaction that has ended.
pub(crate) fn end_waiting_parts(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    id: TransactionId,
) {
    for waiter in worker.executor.shards[shard].waiting.remove(|it| it.reach.of == Some(id)) {
        refuse_part(worker, waiter.request, ShardAnswer::Busy.encode());
    }
}

/// Tells the gateways to keep waiting while a long load makes progress. Otherwise rejects the client
/// requests that have waited too long for one, and leaves the others to their timeouts.
pub(crate) fn refuse_late<H: ExecutorHost>(worker: &mut Stack<H>, shard: ShardId) {
    let Some(mut due) = worker.cx.turn.now.mono.checked_sub(LOADING_MS) else { return };
    let keyspace = worker.replicas.shards.db.get(shard).expect("log and data stay together");
    let waiters =
        || worker.executor.shards[shard].waiting.requests.iter().filter(|it| it.since <= due);
    let is_loading = |it: &Waiter| {
        it.load != Wait::No
            && it.since + super::PROGRESSING_MS > due
            && it.reach.keys.iter().any(|key| keyspace.is_wanted(key))
    };
    if worker.replicas.maintenance.loading.last_result_at > due && waiters().any(is_loading) {
        for to in Vec::from_iter(waiters().map(|it| it.request.reply_to)) {
            H::send_answer(worker, shard, to, ShardAnswer::Pending.encode());
        }
        let Some(earlier) = due.checked_sub(super::PROGRESSING_MS) else { return };
        due = earlier;
    }
    let keyspace = worker.replicas.shards.db.get(shard).expect("log and data stay together");
    let late = worker.executor.shards[shard].waiting.remove(|waiter| {
        let is_reading = match waiter.body {
            Body::Command(_) | Body::Exec { .. } | Body::Watch(_) => {
                waiter.reach.keys.iter().any(|key| keyspace.is_wanted(key))
            }
            // The gateway asks again.
            Body::Part { .. } => keyspace.is_searching(),
            _ => false,
        };
        is_reading && waiter.load == Wait::Long && waiter.since <= due
    });
    if late.is_empty() {
        return;
    }
    for waiter in late {
        answer_ended_wait(worker, waiter.request, replies::error(LOADING));
    }
    admit_waiters(worker, shard);
}

/// Makes the transactions without a coordinator retry once they have waited long for a lock. They wait
/// in the order of shards and batches in that of ranks, so together the two can form a cycle.
pub fn break_cycles(worker: &mut Stack<impl ExecutorHost>, shard: ShardId) {
    let timeout_ms = CONTENTION_MS + 4 * worker.cx.links.farthest_ms();
    let Some(due) = worker.cx.turn.now.mono.checked_sub(timeout_ms) else { return };
    let late = worker.executor.shards[shard].waiting.remove(|waiter| {
        matches!(waiter.body, Body::Prepare { .. } | Body::Decide { .. })
            && waiter.request.on_behalf_of.is_none()
            && waiter.load == Wait::No
            && waiter.since <= due
    });
    for waiter in late {
        refuse_part(worker, waiter.request, ShardAnswer::Busy.encode());
        worker.replicas.shards.mark_ready(shard);
    }
}

/// Defers a woken job if a key is locked, unloaded or offered to another client, or during a
/// leadership transfer; otherwise returns it. If the transfer fails, the job is woken again.
pub(crate) fn defer(
    worker: &mut Stack<impl HasExecutor>,
    shard: ShardId,
    mut job: Job,
) -> Option<Job> {
    let keyspace = worker.replicas.shards.db.get(shard).expect("log and data stay together");
    let holds = &worker.replicas.shards[shard].replica.as_ref().expect("it is a cluster").holds;
    let is_locked =
        job.keys.iter().any(|key| keyspace.is_locked(key) || holds.holder(key).is_some());
    let (leads, until) =
        (worker.replicas.shards.may_execute(shard), worker.cx.turn.now.mono + OFFER_MS);
    let load = match &job.work {
        Work::Command { command: Command::Data(spec), args } if leads && !keyspace.resident() => {
            loader(worker).request_in(Execution::Final, shard, &[(*spec, args.slices())], &[])
        }
        _ => Wait::No,
    };
    let waits = is_locked || load != Wait::No;
    let work = &mut worker.executor.shards[shard];
    let awaited = awaited_keys(&job);
    let is_offered = work.offers.iter().any(|offer| awaited.contains(&offer.key));
    if leads && !waits && !is_offered {
        return Some(job);
    }
    if !leads {
        let offer = |key: &Vec<u8>| Offer { until, key: key.clone(), to: None };
        work.offers.extend(awaited.iter().map(offer));
    }
    let (id, shards) = (job.id, job.shards.clone());
    // An offer's end wakes the queue of its own key, but another key may have woken this job.
    if waits || is_offered && awaited.len() > 1 {
        work.waiting.push_job(id, load);
    }
    job.state = State::Blocked;
    worker.executor.jobs.by_id.insert(id, job);
    release_shards_of(worker, &shards, id);
    worker.replicas.shards.mark_ready(shard);
    None
}

/// Withdraws the offers to a client that another shard has served.
pub(crate) fn withdraw_offers(
    worker: &mut Stack<impl HasExecutor>,
    shard: ShardId,
    to: impl Fn(&ReplyTo) -> bool,
) {
    let offers = worker.executor.shards[shard].offers.iter();
    let theirs = offers.filter(|offer| offer.to.as_ref().is_some_and(&to));
    let keys: Vec<Vec<u8>> = theirs.map(|offer| offer.key.clone()).collect();
    for key in keys {
        worker.cx.turn.mark(RarePath::OfferWithdrawn);
        wake_waiters_for(worker, shard, &key);
    }
}

/// Expires offers and wakes the next waiters.
pub fn end_offers(worker: &mut Stack<impl HasExecutor>, shard: ShardId) {
    let now = worker.cx.turn.now.mono;
    let has_ended = |offer: &mut Offer| offer.until <= now;
    while let Some(offer) = worker.executor.shards[shard].offers.pop_front_if(has_ended) {
        worker.cx.turn.mark(RarePath::OfferEnded);
        worker.executor.shards[shard].waiting.wake_jobs();
        wake_waiters_for(worker, shard, &offer.key);
    }
}

/// Retries all waiters in order after locks were released.
pub(crate) fn admit_waiters(worker: &mut Stack<impl ExecutorHost>, shard: ShardId) {
    let waiting = std::mem::take(&mut worker.executor.shards[shard].waiting);
    for (job, load) in waiting.jobs {
        wake(worker, job);
        if load != Wait::No {
            // It runs before the requests that have queued behind it.
            advance(worker, job);
        }
    }
    for Waiter { request, proto, body, since, .. } in waiting.requests {
        bound_turn(worker);
        if !worker.replicas.shards.may_execute(shard) {
            // A waiter hit a table error. The gateways retry at the next leader.
            return;
        }
        if let Some(body) = pass_since(worker, request, proto, body, since) {
            let body = count_wait(&worker.cx.commands, body, worker.cx.turn.now.mono - since);
            carry_out_request(worker, request, proto, body);
        }
    }
}

/// Cancels requests that wait for a lock or a migration.
pub fn cancel_waiters(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    which: impl Fn(&ReplyTo) -> bool,
    how: Cancel,
) {
    if !matches!(how, Cancel::Gone) && !worker.replicas.shards.may_execute(shard) {
        // No reply can commit during a leadership transfer.
        let work = &mut worker.executor.shards[shard];
        let waiting = work.waiting.requests.iter_mut().map(|waiter| &mut waiter.request);
        let all = waiting.chain(work.moves.parked.iter_mut().map(|one| &mut one.request));
        return all.filter(|it| which(&it.reply_to)).for_each(|it| it.cancelled = Some(how));
    }
    let work = &mut worker.executor.shards[shard];
    let waiting = work.waiting.remove(|waiter| which(&waiter.request.reply_to));
    let waiting = waiting.into_iter().map(|waiter| (waiter.request, waiter.proto));
    let parked = work.moves.parked.extract_if(.., |one| which(&one.request.reply_to));
    let gone: Vec<_> = waiting.chain(parked.map(|one| (one.request, one.proto))).collect();
    for (request, proto) in gone.into_iter().filter(|_| how != Cancel::Gone) {
        answer_ended_wait(worker, request, replies::cancelled(how, proto));
    }
}

/// Rejects a part of a transaction and voids its id, so that it cannot execute later.
pub fn refuse_part(worker: &mut Stack<impl ExecutorHost>, request: PendingRequest, why: Vec<u8>) {
    worker.replicas.shards.touch(&mut worker.cx.turn, request.shard);
    if let Some((id, _)) = request.name
        && worker.replicas.shards.db.shard(request.shard).request_state(id) == RequestState::New
    {
        worker.replicas.shards.db.shard(request.shard).void_request(id);
    }
    hold_changed(worker, request, why);
}

/// Subtracts the time in the queue from a blocking command's timeout.
fn count_wait(commands: &Commands, body: Body, waited_ms: Millis) -> Body {
    let Body::Command(args) = &body else { return body };
    let Some(Command::Data(spec)) = commands.get(args.first()) else { return body };
    let shortened = shorten_timeout(spec, &args.slices(), waited_ms);
    shortened.map_or(body, Body::Command)
}

/// Requests the stored data that `body` needs.
fn request_data(
    worker: &mut Stack<impl HasExecutor>,
    shard: ShardId,
    body: &Body,
    reach: &Reach,
) -> Wait {
    match body {
        _ if worker.replicas.shards.are_resident(&[shard])
            && !worker.replicas.maintenance.loading.awaits_memory() =>
        {
            return Wait::No;
        }
        // The participants load its keys.
        Body::Transact { .. } => return Wait::No,
        Body::Deliver(delivery) => {
            worker.replicas.maintenance.loading.expect(shard);
            let items = delivery.piece.items().unwrap_or_default();
            return worker.replicas.shards.db.request_items(shard, items);
        }
        _ => {}
    }
    let calls = data_calls(&worker.cx, body.commands().iter());
    // Watched keys come before those of the commands.
    let named: usize = calls.iter().map(|(spec, args)| key_positions(spec, args).len()).sum();
    let watched = Vec::from_iter(reach.keys.iter().rev().skip(named).map(Vec::as_slice));
    let execution = match body {
        Body::Command(_) => Execution::Alone,
        _ => Execution::Final,
    };
    loader(worker).request_in(execution, shard, &calls, &watched)
}

/// Returns what a request touches, or `None` if it touches no data.
fn reach_of(commands: &Commands, request: &PendingRequest, body: &Body) -> Option<Reach> {
    let sender = request.sender();
    let mut reach = Reach { sender, writes: request.name.is_some(), ..Reach::default() };
    match body {
        Body::Part { .. } => {
            reach.writes = commands.changes_data(body);
            reach.span = if reach.writes { Span::ChangesAll } else { Span::ReadsAll };
            return Some(reach);
        }
        Body::Deliver(delivery) => {
            let keys = delivery.piece.items().map(continued_keys).unwrap_or_default();
            return Some(Reach { keys, keeps_key_order: true, ..reach });
        }
        Body::Change(_) => {
            return Some(Reach { keys: vec![MAP_KEY.to_vec()], keeps_key_order: true, ..reach });
        }
        Body::Transact { .. } => return Some(reach),
        Body::Command(_) | Body::Stale(_) | Body::Exec { .. } => {
            reach.keeps_key_order = sender.is_none();
        }
        Body::Watch(_) | Body::Look { .. } => {}
        Body::Prepare { id, .. } => (reach.of, reach.locks) = (Some(*id), true),
        Body::Fetch { id, hold, .. } => {
            (reach.of, reach.locks, reach.writes) =
                (Some(*id), *hold > Hold::Nothing, *hold > Hold::Nothing);
            reach.span = if *hold == Hold::Shard { Span::UsesAll } else { Span::Keys };
        }
        Body::Decide { .. } => {}
        Body::Open(_)
        | Body::Probe
        | Body::Outcome(_)
        | Body::Explain(_)
        | Body::Settle { .. }
        | Body::Release { .. }
        | Body::RequestState(_) => return None,
    }
    body.for_each_watched(|key| reach.keys.push(key.to_vec()));
    for args in body.commands() {
        let args = args.slices();
        let Some(Command::Data(spec)) = commands.get(args[0]) else { continue };
        reach.is_script |= spec.is(flag::SCRIPT);
        // An ordered script that meets another locked key goes to the coordinator.
        let may_use_any = spec.is(flag::SCRIPT) && sender.is_none();
        if may_use_any || !spec.key_positions(&args, &mut KeyPositions::new()) {
            reach.span = Span::UsesAll;
        }
        reach.keys.extend(keys_of(spec, &args));
    }
    Some(reach)
}

impl Participant<'_> {
    /// If the finished job only reported an available element, offers that element to its client.
    pub(crate) fn offer(&mut self, shard: ShardId, job: &Job) {
        let Work::Command { args, .. } = &job.work else { return };
        if !awaits_element(&args.slices()) {
            return;
        }
        let until = self.turn.now.mono + OFFER_MS;
        let to = match &job.origin {
            Origin::PendingRequest(request) => Some(request.reply_to),
            _ => None,
        };
        for key in &job.keys {
            if matches!(self.shards.db.shard(shard).watch_token(key), Ok((true, _))) {
                self.work[shard].offers.push_back(Offer { until, key: key.clone(), to });
            }
        }
        self.shards.mark_ready(shard);
    }

    /// Drops the matching waiters without a reply: they were resent or abandoned.
    pub(crate) fn drop_waiters(&mut self, shard: ShardId, which: impl Fn(&PendingRequest) -> bool) {
        self.work[shard].waiting.remove(|waiter| which(&waiter.request));
    }
}

/// The internal command that waits for a key to change.
pub const AWAIT: &[u8] = quorate_data::read_set::AWAIT.name.as_bytes();

/// Whether this is an await request for a command that consumes an element.
pub(crate) fn awaits_element(args: &[&[u8]]) -> bool {
    args[0] == AWAIT && args[1] != b"any"
}

/// Ends the holds whose time is up, and wakes the requests that wait for them.
pub fn expire_holds(worker: &mut Stack<impl HasExecutor>, shard: ShardId) {
    if worker.replicas.shards.replica(shard).holds.expire(worker.cx.turn.now.mono) {
        worker.executor.shards[shard].waiting.wake();
    }
}

/// Executes the waiting requests if something that they wait for has changed, and proposes their changes.
pub fn admit_due_waiters(worker: &mut Stack<impl ExecutorHost>, shard: ShardId) {
    if worker.executor.shards[shard].waiting.is_due() && worker.replicas.shards.may_execute(shard) {
        admit_waiters(worker, shard);
        // The log may be drained only once their changes are proposed.
        proposer(worker).propose_one(shard);
    }
}
