//! Commands that need several shards at once, or one that is not free.
//!
//! A job whose shards are all at home here claims them. The others share the worker's next loan
//! (`loan.rs`), which acquires its shards home by home, in ascending order of workers and all shards of
//! one home at the same moment (`shards/lending.rs`). So no two loans can wait for each other.

use crate::archive::ARCHIVE;
use crate::clients::conn::{Client, Conn, Parked};
use crate::clients::job::{Job, State, Work};
use crate::executor::{Mode, keys_of, owned};
use crate::server_commands::acl::refusal;
use crate::shards::lending::Claim;
use crate::worker::Worker;
use crate::worker::command::Command;
use crate::worker::dispatch::ShardList;
use crate::worker::loading::is_exec_loaded;
use crate::worker::{ordered, pipelines};
use quorate_base::ShardId;
use quorate_data::command::Block;
use quorate_protocol::ids::{ConnId, JobId, WorkerId, home};
use quorate_protocol::message::{Forwarded, LentShard, Message};
use quorate_protocol::replies;
use quorate_protocol::request::Args;
use quorate_protocol::request::Origin;
use quorate_resp::Proto;
use std::collections::BTreeMap;

impl Worker {
    /// Parks a client until `work` is done with all `shards`. They must not all be free: the job
    /// would run at once, while the caller still holds its client.
    pub(crate) fn park(&mut self, conn: &mut Conn, work: Work, shards: &[ShardId]) {
        if let Some(refusal) = self.refuse_unserved(shards) {
            return self.refuse_work(conn, &work, &refusal);
        }
        let is_pipelined = matches!(work, Work::Command { .. }) && !conn.output.is_empty();
        let mut job = self.jobs.new_job(Origin::Local(conn.id), conn.proto, work, shards);
        job.database_ahead =
            (is_pipelined && ordered::orders_all(self)).then_some(conn.selected.inside);
        conn.parked = Some(Parked::Job(job.id));
        if pipelines::raise_barrier(self, conn) {
            // A borrowed shard could otherwise overtake a command that waits at its home.
            self.jobs.by_id.insert(job.id, Job { state: State::Loading, ..job });
        } else {
            self.start(job);
        }
    }

    /// Parks a client until the values that `work` needs are loaded.
    pub(crate) fn park_aside(&mut self, conn: &mut Conn, work: Work, shards: &[ShardId]) {
        let job = self.jobs.new_job(Origin::Local(conn.id), conn.proto, work, shards);
        conn.parked = Some(Parked::Job(job.id));
        self.set_aside(job);
    }

    /// Whether a client's command may use these shards at once.
    #[inline]
    pub(crate) fn may_use(&self, conn: &Conn, shards: &[ShardId]) -> bool {
        // The client's forwarded commands may be waiting for the shards of the loan.
        let may_borrow = || conn.in_flight.workers(conn.output.owed()).is_empty();
        shards
            .iter()
            .all(|&shard| self.shards.is_free(shard) || self.is_on_loan(shard) && may_borrow())
    }

    #[inline]
    pub(crate) fn is_on_loan(&self, shard: ShardId) -> bool {
        self.jobs.loan.has(shard) && self.shards.is_serving(shard)
    }

    /// Starts acquiring a job's shards.
    pub(crate) fn start(&mut self, mut job: Job) {
        job.since.get_or_insert(self.turn.now.mono);
        self.jobs.set_delayed(&job, true);
        let ahead =
            job.database_ahead.into_iter().flat_map(|it| self.shards.db.map().shards_of(it));
        let wanted = ShardList::from_iter(job.shards.iter().copied().chain(ahead));
        (job.state, job.claimed) = (State::Acquiring, false);
        job.need.clear();
        if job.shards.iter().all(|&shard| self.jobs.loan.has(shard)) {
            self.jobs.runnable.push_back(job.id);
        } else if wanted.iter().all(|&shard| self.shards.is_home(shard)) {
            job.need.push_back((self.id, job.shards.clone()));
            self.jobs.runnable.push_back(job.id);
        } else {
            job.state = State::Riding;
            self.jobs.loan.add_member(job.id, &wanted);
        }
        self.jobs.by_id.insert(job.id, job);
    }

    /// Starts the forwarded job whose turn has come in its client's order.
    pub(crate) fn start_next_of(&mut self, conn: ConnId) {
        let first = self.jobs.barriers.first_delayed(conn);
        if let Some(id) =
            first.filter(|id| self.jobs.by_id.get(id).is_some_and(|job| job.state == State::Behind))
        {
            self.start_again(vec![id]);
        }
    }

    /// Returns the shards of this turn's loan, and requests the next. The turn's frame is submitted by
    /// now, so it precedes those of the next holder in the journal.
    pub(crate) fn renew_loan(&mut self) {
        if let Some((id, shards)) = self.jobs.loan.close() {
            self.shards.end_borrowing(&shards);
            self.release_shards_of(&shards, id);
        }
        if !self.shards.has_returned_all() {
            for (worker, shards) in self.shards.give_back() {
                self.turn.send(worker, Message::Return { shards });
            }
        }
        let Some(shards) = self.jobs.loan.take_wanted() else { return };
        let mut by_home = BTreeMap::<WorkerId, Vec<ShardId>>::new();
        for &shard in &shards {
            by_home.entry(home(shard, self.config.workers)).or_default().push(shard);
        }
        let mut job = self.jobs.new_job(Origin::Runtime(0), Proto::Resp2, Work::Loan, &shards);
        let id = job.id;
        job.need = by_home.into_iter().collect();
        self.jobs.loan.on_requested(id, shards);
        self.jobs.by_id.insert(id, job);
        // It needs another worker, so it cannot open before a later turn.
        self.advance(id);
    }

    /// Acquires a job's next shards, or executes the job if it has them all.
    pub(crate) fn advance(&mut self, id: JobId) {
        let Some(job) = self.jobs.by_id.get_mut(&id) else { return };
        if job.state != State::Acquiring {
            return;
        }
        match job.need.front() {
            None => {}
            Some((worker, shards)) if *worker == self.id => {
                let shards = shards.clone();
                if !std::mem::replace(&mut job.claimed, true) {
                    self.shards.claim(&shards, &Claim::Local(id));
                }
                if !self.shards.are_held_by(id, &shards) {
                    return;
                }
                let job = self.jobs.by_id.get_mut(&id).expect("it was just here");
                job.need.pop_front();
                job.claimed = false;
                return self.advance(id);
            }
            Some((worker, shards)) => {
                let (worker, shards) = (*worker, shards.clone());
                if !std::mem::replace(&mut job.claimed, true) {
                    self.turn.send(worker, Message::Borrow { job: id, shards });
                }
                return;
            }
        }
        let job = self.jobs.by_id.remove(&id).expect("it was just here");
        self.run(job);
    }

    /// Executes a job that holds all its shards.
    pub(crate) fn run(&mut self, mut job: Job) {
        if matches!(job.work, Work::Loan) {
            let members = self.jobs.loan.open();
            return self.start_again(members);
        }
        self.jobs.set_delayed(&job, false);
        if job.cancelled {
            self.unregister(&mut job);
            self.release_shards(&job);
            return;
        }
        if let Origin::PendingRequest(request) = job.origin {
            return self.run_request(job, request);
        }
        if matches!(job.work, Work::Cut) {
            return self.cut_tables(job);
        }
        if let Work::Archive(question) = &job.work {
            self.run_archive(job.origin, job.shards[0], question);
            return self.release_shards(&job);
        }
        if let Some(refusal) = self.refuse_unserved(&job.shards) {
            return self.refuse_job(job, &refusal);
        }
        if !self.has_values(&job) {
            self.release_shards(&job);
            return self.set_aside(job);
        }
        if self.turn.now.mono >= job.cutoff {
            let id = job.id;
            self.release_shards(&job);
            self.jobs.by_id.insert(id, job);
            return self.give_up(id, None);
        }
        if let (Some(user), Work::Command { command, args }, true) =
            (&job.user, &job.work, job.retried)
            && let Some(text) = self.refusal_for(user, *command, args)
        {
            return self.refuse_job(job, &replies::error(&text));
        }
        let mut taken = match job.origin {
            Origin::Local(conn) => match self.clients.connected.remove(&conn) {
                Some(client) => Some(client),
                None => {
                    self.unregister(&mut job);
                    return self.release_shards(&job);
                }
            },
            _ => None,
        };
        let blocked = self.execute_work(&mut job, taken.as_deref_mut());
        let wants_data = std::mem::take(&mut self.scripts.wants_data);
        if wants_data || std::mem::take(&mut self.scripts.wants_all) {
            if let Some(client) = taken {
                self.put_back(client);
            }
            self.release_shards(&job);
            if wants_data {
                return self.set_aside(job);
            } else if let Work::Command { args, .. } = &job.work {
                job.shards = self.shards_wanted(&args.slices());
            }
            return self.start(job);
        }
        if let Some((keys, args, block)) = blocked {
            if let Some(client) = taken {
                self.put_back(client);
            }
            if let Work::Command { args: kept, .. } = &mut job.work {
                *kept = args;
            }
            let (shards, id) = (job.shards.clone(), job.id);
            self.block(job, keys, &block);
            return self.release_shards_of(&shards, id);
        }
        self.end_job(job, taken);
    }

    /// Executes a job's command or transaction, and returns what it waits for if it blocks.
    fn execute_work(
        &mut self,
        job: &mut Job,
        client: Option<&mut Client>,
    ) -> Option<(Vec<Vec<u8>>, Args, Block)> {
        let mut blocked = None;
        match (&job.work, client) {
            // The rules may have changed while the command waited for its shards.
            (Work::Command { command, args }, Some(client))
                if let Err(denied) =
                    self.check_access_inside(&client.conn.access, *command, args) =>
            {
                let text = refusal(&client.conn.user, &denied);
                client.conn.error(&text);
            }
            (Work::Command { command: Command::Data(spec), args }, client) => {
                let (spec, args) = (*spec, args.slices());
                let mode = Mode { in_transaction: false, retried: job.retried, may_miss: true };
                let output = match (client, &mut job.output) {
                    (Some(client), _) => &mut client.conn.output,
                    (None, Some(output)) => output,
                    (None, None) => unreachable!("a remote job has an output of its own"),
                };
                let block = self.execute(output, job.proto, spec, &args, &job.shards, mode);
                blocked = block.map(|b| (keys_of(spec, &args), owned(&args, &b), b));
            }
            (Work::Exec, Some(client)) => self.execute_queued(&mut client.conn, &job.shards),
            (Work::Watch(keys), Some(client)) => {
                let keys = keys.slices();
                self.watch_here(&mut client.conn, &keys);
            }
            (work, _) => unreachable!("{work:?} needs no shards"),
        }
        blocked
    }

    /// Replies with an error instead of doing `work`.
    fn refuse_work(&mut self, conn: &mut Conn, work: &Work, refusal: &[u8]) {
        self.metrics.count_error(refusal.strip_prefix(b"-").unwrap_or(refusal));
        if matches!(work, Work::Exec) {
            conn.end_multi();
            self.unwatch(conn);
        }
        conn.reply().raw(refusal);
    }

    /// Ends a job that holds its shards with an error reply.
    fn refuse_job(&mut self, mut job: Job, refusal: &[u8]) {
        let mut taken = None;
        if let Origin::Local(conn) = job.origin {
            taken = self.clients.connected.remove(&conn);
        }
        if let Some(client) = &mut taken {
            self.refuse_work(&mut client.conn, &job.work, refusal);
        } else if let Some(output) = &mut job.output {
            output.buffer().extend_from_slice(refusal);
        }
        self.end_job(job, taken);
    }

    /// Releases the resources of a job whose reply is written. `taken` is its client, if local.
    fn end_job(&mut self, mut job: Job, taken: Option<Box<Client>>) {
        self.unregister(&mut job);
        self.release_shards(&job);
        match (job.origin, taken) {
            (Origin::Local(_), None) => {}
            (Origin::Local(conn), Some(mut client)) => {
                if client.conn.parked == Some(Parked::Job(job.id)) {
                    client.conn.parked = None;
                    self.clients.resumed.push(conn);
                }
                self.put_back(client);
            }
            _ => {
                job.state = State::Replying;
                self.jobs.replying.push(job.id);
                self.jobs.by_id.insert(job.id, job);
            }
        }
    }

    /// Whether the values that a job needs are in memory. Requests them otherwise.
    fn has_values(&mut self, job: &Job) -> bool {
        match (&job.work, job.origin) {
            (Work::Command { command: Command::Data(spec), args }, _) => {
                self.loader().is_loaded(&job.shards, spec, &args.slices())
            }
            (Work::Exec, Origin::Local(conn)) => {
                let Some(client) = self.clients.connected.remove(&conn) else { return true };
                let is_loaded = is_exec_loaded(self, &client.conn, &job.shards);
                self.put_back(client);
                is_loaded
            }
            (Work::Watch(keys), _) => self.loader().are_heads_loaded(&job.shards, &keys.slices()),
            _ => true,
        }
    }

    /// Lets others use a job's shards while its values are loaded.
    pub(crate) fn set_aside(&mut self, mut job: Job) {
        job.state = State::Loading;
        job.since.get_or_insert(self.turn.now.mono);
        self.maintenance.loading.park(job.id);
        self.jobs.set_delayed(&job, true);
        self.jobs.by_id.insert(job.id, job);
    }

    /// Restarts jobs that waited for values.
    pub(crate) fn start_again(&mut self, jobs: Vec<JobId>) {
        for id in jobs {
            if let Some(job) = self.jobs.by_id.remove(&id) {
                self.start(job);
            }
        }
    }

    fn release_shards(&mut self, job: &Job) {
        self.release_shards_of(&job.shards, job.id);
    }

    pub(crate) fn release_shards_of(&mut self, shards: &[ShardId], id: JobId) {
        self.shards.release(shards, id);
        shards.iter().for_each(|&shard| self.pump(shard));
    }

    /// Serves the first claim on a shard of this home, if that is possible now.
    pub(crate) fn pump(&mut self, shard: ShardId) {
        match self.shards.first_claim(shard) {
            None => {}
            Some(Claim::Local(job)) => self.jobs.runnable.push_back(*job),
            Some(Claim::Remote { worker, job, shards }) => {
                let (worker, job, shards) = (*worker, *job, shards.clone());
                self.lend(worker, job, &shards);
            }
        }
    }

    pub(crate) fn on_borrow(&mut self, worker: WorkerId, job: JobId, shards: &[ShardId]) {
        let claim = Claim::Remote { worker, job, shards: shards.to_vec() };
        self.shards.claim(shards, &claim);
        self.lend(worker, job, shards);
    }

    /// Lends shards if all of them can leave now.
    fn lend(&mut self, worker: WorkerId, job: JobId, shards: &[ShardId]) {
        if let Some(shards) = self.shards.lend(worker, job, shards) {
            self.turn.send(worker, Message::Lend { job, shards });
        }
    }

    pub(crate) fn on_lend(&mut self, id: JobId, shards: Vec<LentShard>) {
        let ids = ShardList::from_iter(shards.iter().map(|it| it.keyspace.shard()));
        self.shards.borrow(shards);
        ids.into_iter().for_each(|shard| self.await_earlier_frames(shard));
        self.note_marker();
        let job = self.jobs.by_id.get_mut(&id).expect("a job that borrows stays until it has run");
        job.need.pop_front();
        job.claimed = false;
        self.jobs.runnable.push_back(id);
    }

    /// Learns when the entries commit that an earlier holder of a shard has submitted. The journal is
    /// written in order, so they are durable once this worker's next frame is, even an empty one.
    fn await_earlier_frames(&mut self, shard: ShardId) {
        let local = &self.shards[shard];
        if local.persists > 0 {
            self.journal.notify_commit(shard, local.last_write, local.log.last_index());
        }
    }

    pub(crate) fn on_return(&mut self, from: WorkerId, shards: Vec<LentShard>) {
        let ids: Vec<ShardId> = shards.iter().map(|t| t.keyspace.shard()).collect();
        for release in self.shards.take_back(shards) {
            self.release_waiter(release);
        }
        self.note_marker();
        self.note_late_flushes();
        for &shard in &ids {
            self.await_earlier_frames(shard);
            self.loader().on_returned(shard, from);
            self.maintainer().take_over_flush(shard);
            self.maintainer().flush_if_due(shard);
        }
        ids.into_iter().for_each(|shard| self.pump(shard));
    }

    /// The other worker that is home to all of `shards`, if there is one.
    pub(crate) fn one_other_home(&self, shards: &ShardList) -> Option<WorkerId> {
        let first = home(*shards.first()?, self.config.workers);
        let all = shards.iter().all(|&s| home(s, self.config.workers) == first);
        (all && first != self.id).then_some(first)
    }

    pub(crate) fn on_forward(&mut self, worker: WorkerId, forwarded: Forwarded) {
        if forwarded.args.first() == ARCHIVE {
            return self.on_archive_forward(worker, forwarded);
        }
        let Forwarded { conn, reply_id, args, proto, user } = forwarded;
        let slices = args.slices();
        let Some(command @ Command::Data(spec)) = self.commands.get(slices[0]) else { return };
        let mut shards = ShardList::new();
        self.shards_of(spec, &slices, &mut shards);
        drop(slices);
        let origin = Origin::Remote { worker, conn, reply_id };
        let job = Job {
            user,
            ..self.jobs.new_job(origin, proto, Work::Command { command, args }, &shards)
        };
        let is_free = shards.iter().all(|&shard| self.shards.is_free(shard));
        if self.jobs.barriers.first_delayed(conn).is_some() {
            // Its values are loaded meanwhile.
            let _ = is_free && self.has_values(&job);
            self.jobs.set_delayed(&job, true);
            self.jobs.by_id.insert(job.id, Job { state: State::Behind, ..job });
        } else if is_free {
            self.run(job);
        } else {
            self.start(job);
        }
    }

    /// A client of another worker left: its commands that still wait are dropped.
    pub(crate) fn on_gone(&mut self, from: WorkerId, gone: ConnId) {
        if self.topology.in_cluster() {
            self.forget_client(from, gone);
        }
        let theirs: Vec<JobId> = self
            .jobs
            .by_id
            .values()
            .filter(|job| {
                matches!(job.origin, Origin::Remote { worker, conn, .. }
                    if (worker, conn) == (from, gone))
            })
            .map(|job| job.id)
            .collect();
        for job in theirs {
            self.cancel(job);
        }
    }
}
