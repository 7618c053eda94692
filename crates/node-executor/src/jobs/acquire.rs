//! Commands that need several shards at once, or one that is not free.
//!
//! A job whose shards are all at home here claims them. The others share the worker's next loan
//! (`loan.rs`), which acquires its shards home by home, in ascending order of workers and all shards of
//! one home at the same moment (`node-replica/src/shards/lending.rs`). So no two loans can wait for each other.

use crate::databases::shards_wanted;
use crate::execute::execute;
use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::archive::{on_archive_forward, run_archive};
use crate::jobs::blocked::{
    block_on_keys, cancel, give_up, is_swapped, release_waiter, unregister,
};
use crate::jobs::cut::cut_tables;
use crate::jobs::{Blocked, Job, State, Work};
use crate::leader::run_request;
use crate::output::Output;
use crate::script::cache::Retry;
use crate::shard_list::{ShardList, shards_of};
use quorate_base::ShardId;
use quorate_node_context::call::{Mode, keys_of, owned};
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::databases::Selected;
use quorate_node_context::rights::{check_access_inside, refusal};
use quorate_node_context::stack::Stack;
use quorate_node_replica::archive::ARCHIVE;
use quorate_node_replica::archive::answers::note_marker;
use quorate_node_replica::handlers::{loader, maintainer};
use quorate_node_replica::maintenance::note_late_flushes;
use quorate_node_replica::repair::refuse_unserved;
use quorate_node_replica::shards::lending::Claim;
use quorate_node_replica::standalone::await_earlier_frames;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{ConnId, JobId, WorkerId, home};
use quorate_protocol::message::{Forwarded, LentShard, Message};
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::{ErrorReply, Proto};
use std::collections::BTreeMap;

#[inline]
pub fn is_on_loan(worker: &Stack<impl HasExecutor>, shard: ShardId) -> bool {
    worker.executor.jobs.loan.has(shard) && worker.replicas.shards.is_serving(shard)
}

/// Starts acquiring a job's shards.
pub fn start(worker: &mut Stack<impl HasExecutor>, mut job: Job) {
    job.since.get_or_insert(worker.cx.turn.now.mono);
    worker.executor.jobs.set_delayed(&job, true);
    let ahead =
        job.database_ahead.into_iter().flat_map(|it| worker.replicas.shards.db.map().shards_of(it));
    let wanted = ShardList::from_iter(job.shards.iter().copied().chain(ahead));
    (job.state, job.claimed) = (State::Acquiring, false);
    job.need.clear();
    if job.shards.iter().all(|&shard| worker.executor.jobs.loan.has(shard)) {
        worker.executor.jobs.runnable.push_back(job.id);
    } else if wanted.iter().all(|&shard| worker.replicas.shards.is_home(shard)) {
        job.need.push_back((worker.cx.id, job.shards.clone()));
        worker.executor.jobs.runnable.push_back(job.id);
    } else {
        job.state = State::Riding;
        worker.executor.jobs.loan.add_member(job.id, &wanted);
    }
    worker.executor.jobs.by_id.insert(job.id, job);
}

/// Starts a forwarded job whose turn has come in its client's order. Returns false if no client has moved on.
#[inline]
pub fn start_next_forwarded(worker: &mut Stack<impl HasExecutor>) -> bool {
    let Some(conn) = worker.executor.jobs.barriers.moved_on.pop() else { return false };
    let first = worker.executor.jobs.barriers.first_delayed(conn);
    if let Some(id) = first.filter(|id| {
        worker.executor.jobs.by_id.get(id).is_some_and(|job| job.state == State::Behind)
    }) {
        start_again(worker, vec![id]);
    }
    true
}

/// Returns the shards of this turn's loan, and requests the next. The turn's frame is submitted by
/// now, so it precedes those of the next holder in the journal.
pub fn renew_loan(worker: &mut Stack<impl ExecutorHost>) {
    if let Some((id, shards)) = worker.executor.jobs.loan.close() {
        worker.replicas.shards.end_borrowing(&shards);
        release_shards_of(worker, &shards, id);
    }
    if !worker.replicas.shards.has_returned_all() {
        for (worker_id, shards) in worker.replicas.shards.give_back() {
            worker.cx.turn.send(worker_id, Message::Return { shards });
        }
    }
    let Some(shards) = worker.executor.jobs.loan.take_wanted() else { return };
    let mut by_home = BTreeMap::<WorkerId, Vec<ShardId>>::new();
    for &shard in &shards {
        by_home.entry(home(shard, worker.cx.config.workers)).or_default().push(shard);
    }
    let mut job =
        worker.executor.jobs.new_job(Origin::Runtime(0), Proto::Resp2, Work::Loan, &shards);
    let id = job.id;
    job.need = by_home.into_iter().collect();
    worker.executor.jobs.loan.on_requested(id, shards);
    worker.executor.jobs.by_id.insert(id, job);
    // It needs another worker, so it cannot open before a later turn.
    advance(worker, id);
}

/// Advances one job that can make progress. Returns false if there is none.
#[inline]
pub fn advance_next(worker: &mut Stack<impl ExecutorHost>) -> bool {
    worker.executor.jobs.runnable.pop_front().map(|job| advance(worker, job)).is_some()
}

/// Acquires a job's next shards, or executes the job if it has them all.
pub fn advance(worker: &mut Stack<impl ExecutorHost>, id: JobId) {
    let Some(job) = worker.executor.jobs.by_id.get_mut(&id) else { return };
    if job.state != State::Acquiring {
        return;
    }
    match job.need.front() {
        None => {}
        Some((worker_id, shards)) if *worker_id == worker.cx.id => {
            let shards = shards.clone();
            if !std::mem::replace(&mut job.claimed, true) {
                worker.replicas.shards.claim(&shards, &Claim::Local(id));
            }
            if !worker.replicas.shards.are_held_by(id, &shards) {
                return;
            }
            let job = worker.executor.jobs.by_id.get_mut(&id).expect("it was just here");
            job.need.pop_front();
            job.claimed = false;
            return advance(worker, id);
        }
        Some((worker_id, shards)) => {
            let (worker_id, shards) = (*worker_id, shards.clone());
            if !std::mem::replace(&mut job.claimed, true) {
                worker.cx.turn.send(worker_id, Message::Borrow { job: id, shards });
            }
            return;
        }
    }
    let job = worker.executor.jobs.by_id.remove(&id).expect("it was just here");
    run(worker, job);
}

/// Executes a job that holds all its shards.
pub(crate) fn run<H: ExecutorHost>(worker: &mut Stack<H>, mut job: Job) {
    if matches!(job.work, Work::Loan) {
        let members = worker.executor.jobs.loan.open();
        return start_again(worker, members);
    }
    worker.executor.jobs.set_delayed(&job, false);
    if job.cancelled {
        unregister(worker, &mut job);
        release_shards(worker, &job);
        return;
    }
    if let Origin::PendingRequest(request) = job.origin {
        return run_request(worker, job, request);
    }
    if let Work::Cut(number) = job.work {
        return cut_tables(worker, job, number);
    }
    if let Work::Archive(question) = &job.work {
        run_archive(worker, job.origin, job.shards[0], question);
        return release_shards(worker, &job);
    }
    if let Some(refusal) = refuse_unserved(worker, &job.shards) {
        return refuse_job(worker, job, &refusal);
    }
    if !has_values(worker, &job) {
        release_shards(worker, &job);
        return set_aside(worker, job);
    }
    let is_cut_off = worker.cx.turn.now.mono >= job.cutoff;
    if is_cut_off || is_swapped(&worker.cx, &job) {
        let (id, is_over) = (job.id, is_cut_off || job.late);
        // Another worker may have sent it before this one knew of the swap, and would not restart it.
        let is_remote = matches!(job.origin, Origin::Remote { .. });
        release_shards(worker, &job);
        worker.executor.jobs.by_id.insert(id, Job { state: State::Blocked, ..job });
        if is_over || is_remote {
            give_up(worker, id, (!is_over).then_some(replies::RESTART));
        }
        return;
    }
    if let (Some(user), Work::Command { command, args }, true) = (&job.user, &job.work, job.retried)
        && let Some(text) = refusal_for(&mut worker.cx, user, *command, args)
    {
        return refuse_job(worker, job, &replies::error(&text));
    }
    let blocked = match job.origin {
        Origin::Local(conn) => H::execute_job(worker, conn, &job),
        _ => {
            let mut output = job.output.take().expect("a remote job has an output of its own");
            let blocked = execute_command(worker, &job, &mut output);
            job.output = Some(output);
            blocked
        }
    };
    if let Some(retry) = worker.executor.scripts.take_retry() {
        release_shards(worker, &job);
        if retry == Retry::WhenLoaded {
            return set_aside(worker, job);
        } else if let Work::Command { args, .. } = &job.work {
            job.shards = shards_wanted(worker, &args.slices());
        }
        return start(worker, job);
    }
    if let Some(Blocked { keys, args, block }) = blocked {
        if let Work::Command { args: kept, .. } = &mut job.work {
            *kept = args;
        }
        let (shards, id) = (job.shards.clone(), job.id);
        block_on_keys(worker, job, keys, &block);
        return release_shards_of(worker, &shards, id);
    }
    end_job(worker, job);
}

/// Executes a job's data command, and returns what it waits for if it blocks.
pub fn execute_command(
    worker: &mut Stack<impl ExecutorHost>,
    job: &Job,
    output: &mut Output,
) -> Option<Blocked> {
    let Work::Command { command: Command::Data(spec), args } = &job.work else {
        unreachable!("{:?} is no data command", job.work)
    };
    let args = args.slices();
    let mode = Mode { in_transaction: false, retried: job.retried, may_miss: true };
    let block = execute(worker, output, job.proto, spec, &args, &job.shards, mode)?;
    Some(Blocked { keys: keys_of(spec, &args), args: owned(&args, &block), block })
}

/// Ends a job that holds its shards with an error reply.
fn refuse_job<H: ExecutorHost>(worker: &mut Stack<H>, mut job: Job, refusal: &[u8]) {
    if let Origin::Local(conn) = job.origin {
        H::on_job_refused(worker, conn, &job, refusal);
    } else if let Some(output) = &mut job.output {
        output.buffer().extend_from_slice(refusal);
    }
    end_job(worker, job);
}

/// Releases the resources of a job whose reply is written.
fn end_job(worker: &mut Stack<impl HasExecutor>, mut job: Job) {
    unregister(worker, &mut job);
    release_shards(worker, &job);
    if !matches!(job.origin, Origin::Local(_)) {
        job.state = State::Replying;
        worker.executor.jobs.replying.push(job.id);
        worker.executor.jobs.by_id.insert(job.id, job);
    }
}

/// Whether the values that a job needs are in memory. Requests them otherwise.
fn has_values<H: ExecutorHost>(worker: &mut Stack<H>, job: &Job) -> bool {
    match (&job.work, job.origin) {
        (Work::Command { command: Command::Data(spec), args }, _) => {
            loader(worker).is_loaded(&job.shards, spec, &args.slices())
        }
        (Work::Exec, Origin::Local(conn)) => H::is_exec_loaded(worker, conn, &job.shards),
        (Work::Watch(keys), _) => loader(worker).are_heads_loaded(&job.shards, &keys.slices()),
        _ => true,
    }
}

/// Lets others use a job's shards while its values are loaded.
pub fn set_aside(worker: &mut Stack<impl HasExecutor>, mut job: Job) {
    job.state = State::Loading;
    job.since.get_or_insert(worker.cx.turn.now.mono);
    worker.replicas.maintenance.loading.park(job.id);
    worker.executor.jobs.set_delayed(&job, true);
    worker.executor.jobs.by_id.insert(job.id, job);
}

/// Restarts jobs that waited for values.
pub fn start_again(worker: &mut Stack<impl HasExecutor>, jobs: Vec<JobId>) {
    for id in jobs {
        if let Some(job) = worker.executor.jobs.by_id.remove(&id) {
            start(worker, job);
        }
    }
}

fn release_shards(worker: &mut Stack<impl HasExecutor>, job: &Job) {
    release_shards_of(worker, &job.shards, job.id);
}

pub(crate) fn release_shards_of(
    worker: &mut Stack<impl HasExecutor>,
    shards: &[ShardId],
    id: JobId,
) {
    worker.replicas.shards.release(shards, id);
    shards.iter().for_each(|&shard| pump(worker, shard));
}

/// Serves the first claim on a shard of this home, if that is possible now.
pub fn pump(worker: &mut Stack<impl HasExecutor>, shard: ShardId) {
    match worker.replicas.shards.first_claim(shard) {
        None => {}
        Some(Claim::Local(job)) => worker.executor.jobs.runnable.push_back(*job),
        Some(Claim::Remote { worker: worker_id, job, shards }) => {
            let (worker_id, job, shards) = (*worker_id, *job, shards.clone());
            lend(worker, worker_id, job, &shards);
        }
    }
}

pub fn on_borrow(
    worker: &mut Stack<impl HasExecutor>,
    worker_id: WorkerId,
    job: JobId,
    shards: &[ShardId],
) {
    let claim = Claim::Remote { worker: worker_id, job, shards: shards.to_vec() };
    worker.replicas.shards.claim(shards, &claim);
    lend(worker, worker_id, job, shards);
}

/// Lends shards if all of them can leave now.
fn lend(worker: &mut Stack<impl HasExecutor>, worker_id: WorkerId, job: JobId, shards: &[ShardId]) {
    if let Some(shards) = worker.replicas.shards.lend(worker_id, job, shards) {
        worker.cx.turn.send(worker_id, Message::Lend { job, shards });
    }
}

pub fn on_lend(worker: &mut Stack<impl HasExecutor>, id: JobId, shards: Vec<LentShard>) {
    let ids = ShardList::from_iter(shards.iter().map(|it| it.keyspace.shard()));
    worker.replicas.shards.borrow(shards);
    ids.into_iter().for_each(|shard| await_earlier_frames(worker, shard));
    note_marker(worker);
    let job =
        worker.executor.jobs.by_id.get_mut(&id).expect("a job that borrows stays until it has run");
    job.need.pop_front();
    job.claimed = false;
    worker.executor.jobs.runnable.push_back(id);
}

pub fn on_return(worker: &mut Stack<impl ExecutorHost>, from: WorkerId, shards: Vec<LentShard>) {
    let ids: Vec<ShardId> = shards.iter().map(|t| t.keyspace.shard()).collect();
    for release in worker.replicas.shards.take_back(shards) {
        release_waiter(worker, release);
    }
    note_marker(worker);
    note_late_flushes(worker);
    for &shard in &ids {
        await_earlier_frames(worker, shard);
        loader(worker).on_returned(shard, from);
        maintainer(worker).take_over_flush(shard);
        maintainer(worker).flush_if_due(shard);
    }
    ids.into_iter().for_each(|shard| pump(worker, shard));
}

/// The other worker that is home to all of `shards`, if there is one.
pub fn one_other_home(cx: &Context, shards: &ShardList) -> Option<WorkerId> {
    let first = home(*shards.first()?, cx.config.workers);
    let all = shards.iter().all(|&s| home(s, cx.config.workers) == first);
    (all && first != cx.id).then_some(first)
}

pub fn on_forward(
    worker: &mut Stack<impl ExecutorHost>,
    worker_id: WorkerId,
    forwarded: Forwarded,
) {
    if forwarded.args.first() == ARCHIVE {
        return on_archive_forward(worker, worker_id, forwarded);
    }
    let Forwarded { conn, reply_id, args, proto, user, database } = forwarded;
    let slices = args.slices();
    let Some(command @ Command::Data(spec)) = worker.cx.commands.get(slices[0]) else { return };
    let mut shards = ShardList::new();
    shards_of(worker, spec, &slices, &mut shards);
    drop(slices);
    let origin = Origin::Remote { worker: worker_id, conn, reply_id };
    let database = database.zip(shards.first()).map(|(number, shard)| Selected {
        number,
        inside: worker.replicas.shards.db.map().database_of(*shard),
    });
    let job = Job {
        user,
        database,
        ..worker.executor.jobs.new_job(origin, proto, Work::Command { command, args }, &shards)
    };
    let is_free = shards.iter().all(|&shard| worker.replicas.shards.is_free(shard));
    if worker.executor.jobs.barriers.first_delayed(conn).is_some() {
        // Its values are loaded meanwhile.
        let _ = is_free && has_values(worker, &job);
        worker.executor.jobs.set_delayed(&job, true);
        worker.executor.jobs.by_id.insert(job.id, Job { state: State::Behind, ..job });
    } else if is_free {
        run(worker, job);
    } else {
        start(worker, job);
    }
}

/// A client of another worker left: its commands that still wait are dropped.
pub fn on_gone(worker: &mut Stack<impl HasExecutor>, from: WorkerId, gone: ConnId) {
    let theirs: Vec<JobId> = worker
        .executor
        .jobs
        .by_id
        .values()
        .filter(|job| {
            matches!(job.origin, Origin::Remote { worker: worker_id, conn, .. }
                if (worker_id, conn) == (from, gone))
        })
        .map(|job| job.id)
        .collect();
    for job in theirs {
        cancel(worker, job);
    }
}

/// Returns the error for a command that a user may no longer run.
pub(crate) fn refusal_for(
    cx: &mut Context,
    name: &[u8],
    command: Command,
    args: &Args,
) -> Option<ErrorReply> {
    let user = cx.functions.known.definitions.users.get(name).cloned();
    let Some(user) = user else { return Some("NOPERM The user has been deleted".into()) };
    let access = cx.functions.access_of(&cx.commands, &user);
    check_access_inside(&access, command, args).err().map(|denied| refusal(name, &denied))
}

/// Passes the barriers of clients that have no delayed jobs here. Runs after the turn's frame is submitted.
#[inline]
pub fn pass_barriers(worker: &mut Stack<impl HasExecutor>) {
    let barriers = &mut worker.executor.jobs.barriers;
    for (from, conn) in std::mem::take(&mut barriers.waiting) {
        match barriers.first_delayed(conn) {
            Some(_) => barriers.waiting.push((from, conn)),
            None => worker.cx.turn.send(from, Message::BarrierPassed(conn)),
        }
    }
}

/// Sends the committed replies of the jobs that other workers have forwarded.
#[inline]
pub fn send_job_replies(worker: &mut Stack<impl HasExecutor>) {
    let mut replying = std::mem::take(&mut worker.executor.jobs.replying);
    for id in replying.drain(..) {
        let Some(job) = worker.executor.jobs.by_id.get_mut(&id) else { continue };
        let (State::Replying, Some(output)) = (&job.state, &mut job.output) else { continue };
        let committed = |shard| worker.replicas.shards.commit_index(shard);
        let Some(bytes) = output.take_all(committed) else { continue };
        let Origin::Remote { worker: worker_id, conn, reply_id } = job.origin else { continue };
        let message = Box::new(Message::Reply { conn, reply_id, bytes });
        worker.cx.turn.effects.push(Effect::Message { to: worker_id, message });
        worker.executor.jobs.by_id.remove(&id);
    }
    worker.executor.jobs.replying = replying;
}
