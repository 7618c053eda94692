//! Blocking commands such as BLPOP.
//!
//! A blocked job is registered with the shard of each of its keys, and the registrations move with
//! a lent shard. A write wakes the jobs that it may serve (`waiters.rs`). Each retries its command
//! and blocks again if it finds nothing.

use crate::clients::conn::Parked;
use crate::clients::job::{Job, State, Work};
use crate::clients::waiters::{Waiter, Waiters};
use crate::shards::lending::Release;
use crate::worker::Worker;
use quorate_base::{Millis, ShardId};
use quorate_data::command::{Block, OnTimeout, flag};
use quorate_protocol::ids::{JobId, home};
use quorate_protocol::message::Message;
use quorate_protocol::request::Origin;
use quorate_resp::Reply;

/// Delay before retrying a timeout that fell into a leadership transfer.
const GIVE_UP_AGAIN_MS: Millis = 20;

impl Worker {
    /// Lets a job wait for one of `keys` to change. Its shards are still here.
    pub(crate) fn block(&mut self, mut job: Job, keys: Vec<Vec<u8>>, block: &Block) {
        job.state = State::Blocked;
        if !job.retried {
            job.on_timeout = block.on_timeout;
            if block.timeout_ms > 0 {
                let deadline =
                    job.since.unwrap_or(self.turn.now.mono).saturating_add(block.timeout_ms);
                job.deadline = Some(deadline);
                self.jobs.deadlines.insert((deadline, job.id));
            }
            for key in &keys {
                let shard = self.shard_of_waiter(&job, key);
                let local = &mut self.shards[shard];
                local.blocked.entry(key.clone()).or_default().add(&block.wanted, (self.id, job.id));
                self.shards.db.shard(shard).interest().add_waiter(key);
            }
            job.keys = keys;
            job.retried = true;
            self.metrics.stats.blocked += u64::from(is_clients(&job));
        } else {
            for key in &job.keys {
                let shard = self.shard_of_waiter(&job, key);
                if let Some(waiters) = self.shards[shard].blocked.get_mut(key) {
                    waiters.on_nothing_found(&block.wanted);
                }
            }
        }
        let (id, late) = (job.id, job.late);
        self.jobs.by_id.insert(id, job);
        if late {
            self.give_up(id, None);
        }
    }

    /// Wakes the jobs that wait for what just changed in `shard`.
    #[inline]
    pub(crate) fn wake_waiters(&mut self, shard: ShardId) {
        let keyspace = self.shards.db.shard(shard);
        if !keyspace.interest().has_ready() {
            return;
        }
        for key in keyspace.interest().take_ready() {
            self.wake_waiters_for(shard, &key);
        }
    }

    /// Wakes the jobs that wait for `key`.
    pub(crate) fn wake_waiters_for(&mut self, shard: ShardId, key: &[u8]) {
        let local = &mut self.shards[shard];
        if let Some(replica) = &mut local.replica {
            replica.offers.retain(|offer| offer.key != key);
        }
        let woken = local.blocked.get_mut(key).map(Waiters::on_change).unwrap_or_default();
        if woken.iter().any(|(home, _)| *home != self.id) {
            self.jobs.loan.yield_shard(shard);
        }
        woken.into_iter().for_each(|waiter| wake_anywhere(self, waiter));
    }

    /// Tries a blocked job again.
    pub(crate) fn wake(&mut self, id: JobId) {
        if let Some(job) = self.jobs.by_id.remove(&id) {
            if job.state == State::Blocked {
                self.start(job);
            } else {
                self.jobs.by_id.insert(id, job);
            }
        }
    }

    /// Ends the registrations of a job that will not wait any more.
    pub(crate) fn unregister(&mut self, job: &mut Job) {
        if job.keys.is_empty() {
            return;
        }
        self.metrics.stats.blocked -= u64::from(is_clients(job));
        if let Some(deadline) = job.deadline.take() {
            self.jobs.deadlines.remove(&(deadline, job.id));
        }
        for key in std::mem::take(&mut job.keys) {
            let shard = self.shard_of_waiter(job, &key);
            self.release_waiter(Release { shard, key, worker: self.id, job: Some(job.id) });
        }
    }

    /// Returns the shard in which a job waits for `key`. In a cluster, map changes do not affect
    /// it.
    fn shard_of_waiter(&self, job: &Job, key: &[u8]) -> ShardId {
        match job.origin {
            Origin::PendingRequest(request) => request.shard,
            _ => self.shards.db.map().place(key).shard,
        }
    }

    /// Removes a waiter, or a watch, from a key: here, at the shard's home, or once it is back.
    pub(crate) fn release_waiter(&mut self, release: Release) {
        let Release { shard, ref key, worker, job } = release;
        let Some(local) = self.shards.logs.get_mut(shard) else {
            if self.shards.is_home(shard) {
                self.shards.release_later(release);
            } else {
                let Release { key, .. } = release;
                self.turn
                    .send(home(shard, self.config.workers), Message::Release { shard, key, job });
            }
            return;
        };
        let interest = self.shards.db.shard(shard).interest();
        let Some(job) = job else { return interest.unwatch(key) };
        interest.remove_waiter(key);
        let Some(waiters) = local.blocked.get_mut(key) else { return };
        let next = waiters.remove((worker, job));
        if waiters.is_empty() {
            local.blocked.remove(key);
        }
        if let Some(next) = next {
            wake_anywhere(self, next);
        }
    }

    /// Times out the jobs whose deadline has passed.
    pub(crate) fn time_out_jobs(&mut self) {
        while let Some(&(at, id)) = self.jobs.deadlines.first()
            && at <= self.turn.now.mono
        {
            self.jobs.deadlines.pop_first();
            match self.jobs.by_id.get_mut(&id) {
                Some(job) if job.state == State::Blocked => self.give_up(id, None),
                Some(job) => job.late = true,
                None => {}
            }
        }
    }

    /// Ends a blocked job with the reply of a timeout, or with an error.
    pub(crate) fn give_up(&mut self, id: JobId, error: Option<&str>) {
        let Some(mut job) = self.jobs.by_id.remove(&id) else { return };
        if let Origin::PendingRequest(request) = job.origin
            && !self.shards.may_execute(request.shard)
        {
            // The reply cannot commit during a leadership transfer. The job ends when this node
            // steps down, or on the retry.
            return self.give_up_later(job);
        }
        self.unregister(&mut job);
        let reply = |mut reply: Reply<'_>| match (error, job.on_timeout) {
            (Some(text), _) => reply.error(text.as_bytes()),
            (None, OnTimeout::Null) => reply.null(),
            (None, OnTimeout::NullArray) => reply.null_array(),
        };
        match job.origin {
            Origin::Local(conn) => {
                let Some(client) = self.clients.connected.get_mut(&conn) else { return };
                if client.conn.cutoff.is_some() {
                    client.conn.parked = Some(Parked::Closing);
                } else {
                    reply(client.conn.reply());
                }
                if client.conn.parked == Some(Parked::Job(id)) {
                    client.conn.parked = None;
                    self.clients.resumed.push(conn);
                }
                self.clients.activate(conn);
            }
            Origin::PendingRequest(request) => {
                let mut bytes = Vec::new();
                reply(Reply::new(&mut bytes, job.proto));
                self.answer_ended_wait(request, bytes);
            }
            Origin::Reply { .. }
            | Origin::Gather { .. }
            | Origin::Runtime(_)
            | Origin::InternalRequest { .. } => unreachable!("a gateway has no jobs"),
            Origin::Remote { .. } => {
                let output = job.output.as_mut().expect("a remote job has an output");
                reply(Reply::new(output.buffer(), job.proto));
                job.state = State::Replying;
                self.jobs.replying.push(id);
                self.jobs.by_id.insert(id, job);
            }
        }
    }

    fn give_up_later(&mut self, mut job: Job) {
        let at = self.turn.now.mono + GIVE_UP_AGAIN_MS;
        if let Some(before) = job.deadline.replace(at) {
            self.jobs.deadlines.remove(&(before, job.id));
        }
        self.jobs.deadlines.insert((at, job.id));
        self.jobs.by_id.insert(job.id, job);
    }

    /// Drops a job whose client is gone, now or as soon as it holds its shards.
    pub(crate) fn cancel(&mut self, id: JobId) {
        let Some(job) = self.jobs.by_id.get_mut(&id) else { return };
        job.cancelled = true;
        if job.state != State::Acquiring {
            let mut job = self.jobs.by_id.remove(&id).expect("it was just here");
            self.jobs.set_delayed(&job, false);
            self.unregister(&mut job);
        }
    }
}

fn wake_anywhere(worker: &mut Worker, (home, job): Waiter) {
    if home == worker.id {
        worker.wake(job);
    } else {
        worker.turn.send(home, Message::Wake { job });
    }
}

/// Whether the job counts as a blocked client. A multi-shard wait is counted at the client's node
/// instead.
fn is_clients(job: &Job) -> bool {
    !matches!(&job.work, Work::Command { command, .. } if command.is(flag::INTERNAL))
}
