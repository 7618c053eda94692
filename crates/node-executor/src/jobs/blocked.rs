//! Blocking commands such as BLPOP.
//!
//! A blocked job is registered with the shard of each key that it awaits, and the registrations move with
//! a lent shard. A write wakes the jobs that it may serve (`node-replica/src/shards/waiters.rs`). Each retries its command
//! and blocks again if it finds nothing.

use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::acquire::start;
use crate::jobs::{Job, State, Work};
use crate::leader::answer_ended_wait;
use crate::locks::presence;
use quorate_base::{Millis, ShardId};
use quorate_data::command::{Block, OnTimeout, Wait};
use quorate_data::{database, timeout};
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_replica::shards::Shards;
use quorate_node_replica::shards::lending::Release;
use quorate_node_replica::shards::waiters::{Waiter, Waiters};
use quorate_protocol::ids::{ConnId, JobId, home};
use quorate_protocol::message::Message;
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::replies;
use quorate_protocol::request::Origin;
use quorate_resp::Reply;

/// Delay before retrying a timeout that fell into a leadership transfer.
const GIVE_UP_AGAIN_MS: Millis = 20;

/// Lets a job wait for one of `keys` to change. Its shards are still here.
pub fn block_on_keys(
    worker: &mut Stack<impl ExecutorHost>,
    mut job: Job,
    keys: Vec<Vec<u8>>,
    block: &Block,
) {
    job.state = State::Blocked;
    let retry_at = block.retry_ms.map(|ms| worker.cx.turn.now.mono.saturating_add(ms));
    worker.executor.jobs.set_retry(&mut job, retry_at);
    if !job.retried {
        job.on_timeout = block.on_timeout;
        let client = match job.origin {
            Origin::Local(conn) => Some(Origin::Reply { conn, reply_id: Default::default() }),
            origin => Some(origin).filter(|it| matches!(it, Origin::Remote { .. })),
        };
        worker.cx.turn.replies.extend(client.zip(position(&job.work, block)));
        if block.timeout_ms > 0 {
            let deadline =
                job.since.unwrap_or(worker.cx.turn.now.mono).saturating_add(block.timeout_ms);
            job.deadline = Some(deadline);
            worker.executor.jobs.deadlines.insert((deadline, job.id));
        }
        job.keys = keys;
        let current = |key: &Vec<u8>| worker.cx.databases.database_inside(database::split(key).0);
        job.database = job.database.or_else(|| job.keys.first().map(current));
        for key in awaited_keys(&job) {
            let shard = shard_of_waiter(&worker.replicas.shards, &job, key);
            let local = &mut worker.replicas.shards[shard];
            local
                .blocked
                .entry(key.clone())
                .or_default()
                .add(&block.wanted, (worker.cx.id, job.id));
            worker.replicas.shards.db.shard(shard).interest().add_waiter(key);
        }
        job.retried = true;
        presence::on_blocked(worker, &job);
        worker.cx.metrics.stats.blocked += u64::from(is_clients(&job));
    } else {
        for key in awaited_keys(&job) {
            let shard = shard_of_waiter(&worker.replicas.shards, &job, key);
            if let Some(waiters) = worker.replicas.shards[shard].blocked.get_mut(key) {
                waiters.on_nothing_found(&block.wanted);
            }
        }
    }
    let (id, late) = (job.id, job.late);
    worker.executor.jobs.by_id.insert(id, job);
    if late {
        give_up(worker, id, None);
    }
}

/// Returns the keys whose elements can serve a blocked job. A move that also queued at its destination
/// would find nothing there, and so end the wake-ups of those behind it.
pub(crate) fn awaited_keys(job: &Job) -> &[Vec<u8>] {
    let is_move = matches!(&job.work, Work::Command { command: Command::Data(spec), .. }
        if spec.wait == Some(Wait::ToMove));
    if is_move { &job.keys[..job.keys.len().min(1)] } else { &job.keys }
}

/// Whether a job's keys now belong to another database than its client's. It must take nothing
/// until the client's worker restarts it.
pub(crate) fn is_swapped(cx: &Context, job: &Job) -> bool {
    job.database.is_some_and(|it| cx.databases.numbers.inside(it.number) != it.inside)
}

/// Returns a standalone node's swapped jobs to the other workers that sent them. Retries those that are
/// not swapped, since this swap may have undone an earlier one.
pub fn wake_after_swap(worker: &mut Stack<impl ExecutorHost>) {
    for id in worker.executor.jobs.blocked(|it| !matches!(it, Origin::PendingRequest(_))) {
        let job = &worker.executor.jobs.by_id[&id];
        if !is_swapped(&worker.cx, job) {
            wake(worker, id);
        } else if job.state == State::Blocked && matches!(job.origin, Origin::Remote { .. }) {
            give_up(worker, id, Some(replies::RESTART));
        }
    }
}

/// Wakes the jobs that wait for what just changed in `shard`.
#[inline]
pub fn wake_waiters(worker: &mut Stack<impl HasExecutor>, shard: ShardId) {
    let keyspace = worker.replicas.shards.db.shard(shard);
    if !keyspace.interest().has_ready() {
        return;
    }
    for key in keyspace.interest().take_ready() {
        wake_waiters_for(worker, shard, &key);
    }
}

/// Wakes the jobs that wait for `key`.
pub(crate) fn wake_waiters_for(worker: &mut Stack<impl HasExecutor>, shard: ShardId, key: &[u8]) {
    let work = &mut worker.executor.shards[shard];
    let offers = work.offers.len();
    work.offers.retain(|offer| offer.key != key);
    if work.offers.len() < offers && work.waiting.wake_jobs() {
        worker.replicas.shards.mark_ready(shard);
    }
    let local = &mut worker.replicas.shards[shard];
    let woken = local.blocked.get_mut(key).map(Waiters::on_change).unwrap_or_default();
    if woken.iter().any(|(home, _)| *home != worker.cx.id) {
        worker.executor.jobs.loan.yield_shard(shard);
    }
    woken.into_iter().for_each(|waiter| wake_anywhere(worker, waiter));
}

/// Tries a blocked job again.
pub fn wake(worker: &mut Stack<impl HasExecutor>, id: JobId) {
    if let Some(job) = worker.executor.jobs.by_id.remove(&id) {
        if job.state == State::Blocked {
            start(worker, job);
        } else {
            worker.executor.jobs.by_id.insert(id, job);
        }
    }
}

/// Ends the registrations of a job that will not wait any more.
pub(crate) fn unregister(worker: &mut Stack<impl HasExecutor>, job: &mut Job) {
    if job.keys.is_empty() {
        return;
    }
    worker.cx.metrics.stats.blocked -= u64::from(is_clients(job));
    presence::on_unblocked(worker, job);
    worker.executor.jobs.set_retry(job, None);
    if let Some(deadline) = job.deadline.take() {
        worker.executor.jobs.deadlines.remove(&(deadline, job.id));
    }
    let awaited = awaited_keys(job).len();
    for key in std::mem::take(&mut job.keys).into_iter().take(awaited) {
        let shard = shard_of_waiter(&worker.replicas.shards, job, &key);
        release_waiter(worker, Release { shard, key, worker: worker.cx.id, job: Some(job.id) });
    }
}

/// Returns the shard in which a job waits for `key`. In a cluster, map changes do not affect
/// it.
fn shard_of_waiter(shards: &Shards, job: &Job, key: &[u8]) -> ShardId {
    match job.origin {
        Origin::PendingRequest(request) => request.shard,
        _ => shards.db.map().place(key).shard,
    }
}

/// Removes a waiter, or a watch, from a key: here, at the shard's home, or once it is back.
pub fn release_waiter(worker: &mut Stack<impl HasExecutor>, release: Release) {
    let Release { shard, ref key, worker: worker_id, job } = release;
    let Some(local) = worker.replicas.shards.logs.get_mut(shard) else {
        if worker.replicas.shards.is_home(shard) {
            worker.replicas.shards.release_later(release);
        } else {
            let Release { key, .. } = release;
            worker
                .cx
                .turn
                .send(home(shard, worker.cx.config.workers), Message::Release { shard, key, job });
        }
        return;
    };
    let interest = worker.replicas.shards.db.shard(shard).interest();
    let Some(job) = job else { return interest.unwatch(key) };
    interest.remove_waiter(key);
    let Some(waiters) = local.blocked.get_mut(key) else { return };
    let next = waiters.remove((worker_id, job));
    if waiters.is_empty() {
        local.blocked.remove(key);
    }
    if let Some(next) = next {
        wake_anywhere(worker, next);
        // As in Redis, a key's queue is served before those of other keys while it has elements.
        let has_elements =
            worker.replicas.shards.db.loaded(key).is_some_and(|it| it.coll().is_some());
        let runnable = &mut worker.executor.jobs.runnable;
        if has_elements && runnable.back().is_some_and(|job| next == (worker.cx.id, *job)) {
            runnable.rotate_right(1);
        }
    }
}

/// Retries or times out the jobs that are due.
pub fn time_out_jobs(worker: &mut Stack<impl ExecutorHost>) {
    while let Some(&(at, id)) = worker.executor.jobs.retries.first()
        && at <= worker.cx.turn.now.mono
    {
        worker.executor.jobs.retries.pop_first();
        wake(worker, id);
    }
    while let Some(&(at, id)) = worker.executor.jobs.deadlines.first()
        && at <= worker.cx.turn.now.mono
    {
        worker.executor.jobs.deadlines.pop_first();
        match worker.executor.jobs.by_id.get_mut(&id) {
            Some(job) if job.state == State::Blocked => give_up(worker, id, None),
            Some(job) => job.late = true,
            None => {}
        }
    }
}

/// Ends a blocked job with the reply of a timeout, or with an error.
pub fn give_up<H: ExecutorHost>(worker: &mut Stack<H>, id: JobId, error: Option<&str>) {
    let Some(mut job) = worker.executor.jobs.by_id.remove(&id) else { return };
    if let Origin::PendingRequest(request) = job.origin
        && !worker.replicas.shards.may_execute(request.shard)
    {
        // The reply cannot commit during a leadership transfer. The job ends when this node
        // steps down, or on the retry.
        return give_up_later(worker, job);
    }
    unregister(worker, &mut job);
    let reply = |mut reply: Reply<'_>| match (error, job.on_timeout) {
        (Some(text), _) => reply.error(text.as_bytes()),
        (None, OnTimeout::Null) => reply.null(),
        (None, OnTimeout::NullArray) => reply.null_array(),
    };
    match job.origin {
        Origin::Local(conn) => {
            let mut bytes = Vec::new();
            reply(Reply::new(&mut bytes, job.proto));
            H::on_job_given_up(worker, conn, id, &bytes);
        }
        Origin::PendingRequest(request) => {
            let mut bytes = Vec::new();
            reply(Reply::new(&mut bytes, job.proto));
            answer_ended_wait(worker, request, bytes);
        }
        Origin::Reply { .. }
        | Origin::Gather { .. }
        | Origin::Runtime(_)
        | Origin::InternalRequest { .. } => unreachable!("a gateway has no jobs"),
        Origin::Remote { .. } => {
            let output = job.output.as_mut().expect("a remote job has an output");
            reply(Reply::new(output.buffer(), job.proto));
            job.state = State::Replying;
            worker.executor.jobs.replying.push(id);
            worker.executor.jobs.by_id.insert(id, job);
        }
    }
}

fn give_up_later(worker: &mut Stack<impl HasExecutor>, mut job: Job) {
    let at = worker.cx.turn.now.mono + GIVE_UP_AGAIN_MS;
    if let Some(before) = job.deadline.replace(at) {
        worker.executor.jobs.deadlines.remove(&(before, job.id));
    }
    worker.executor.jobs.deadlines.insert((at, job.id));
    worker.executor.jobs.by_id.insert(job.id, job);
}

/// Drops a job whose client is gone, now or as soon as it holds its shards.
pub fn cancel(worker: &mut Stack<impl HasExecutor>, id: JobId) {
    let Some(job) = worker.executor.jobs.by_id.get_mut(&id) else { return };
    job.cancelled = true;
    if job.state != State::Acquiring {
        let mut job = worker.executor.jobs.by_id.remove(&id).expect("it was just here");
        worker.executor.jobs.set_delayed(&job, false);
        unregister(worker, &mut job);
    }
}

fn wake_anywhere(worker: &mut Stack<impl HasExecutor>, (home, job): Waiter) {
    if home == worker.cx.id {
        wake(worker, job);
    } else {
        worker.cx.turn.send(home, Message::Wake { job });
    }
}

/// Whether the job counts as a blocked client. In a cluster, the client's node counts it.
fn is_clients(job: &Job) -> bool {
    !matches!(job.origin, Origin::PendingRequest(_))
}

/// Returns the [`ShardAnswer::Position`] of a command that has just resolved `$`.
pub(crate) fn position(work: &Work, block: &Block) -> Option<Vec<u8>> {
    let Work::Command { command: Command::Data(spec), .. } = work else { return None };
    let args = Vec::from_iter(block.rewritten.as_ref()?.iter().map(Vec::as_slice));
    Some(ShardAnswer::Position(&timeout::position(spec, &args)?).encode())
}

/// Ends the blocking commands of a client that has left, or lets them execute only until `cutoff`.
pub fn cut_off_jobs(worker: &mut Stack<impl ExecutorHost>, client: ConnId, cutoff: Millis) {
    let is_its = |job: &&Job| {
        job.origin.client() == Some(client)
            && matches!(&job.work, Work::Command { command: Command::Data(spec), args }
                if timeout::of(spec, &args.slices()).is_some())
    };
    let jobs: Vec<JobId> =
        worker.executor.jobs.by_id.values().filter(is_its).map(|job| job.id).collect();
    for id in jobs {
        let Some(job) = worker.executor.jobs.by_id.get_mut(&id) else { continue };
        (job.late, job.cutoff) = (true, if job.retried { 0 } else { cutoff });
        if job.state == State::Blocked {
            give_up(worker, id, None);
        }
    }
}

/// Ends all jobs without a reply, and returns their origins, oldest first.
pub fn take_all(worker: &mut Stack<impl HasExecutor>) -> Vec<(JobId, Origin)> {
    let mut origins = Vec::new();
    for id in Vec::from_iter(worker.executor.jobs.by_id.keys().copied()) {
        let Some(mut job) = worker.executor.jobs.by_id.remove(&id) else { continue };
        unregister(worker, &mut job);
        origins.push((id, job.origin));
    }
    origins
}
