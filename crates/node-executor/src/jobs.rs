//! Commands that cannot execute the moment they arrive: they wait for shards, for a key to
//! change, or for the other workers.

pub mod acquire;
pub mod archive;
pub mod blocked;
pub mod cut;
pub mod loading;
pub mod loan;

use crate::output::Output;
use quorate_base::{Millis, ShardId};
use quorate_data::command::flag;
use quorate_data::command::{Block, OnTimeout};
use quorate_node_context::command::Command;
use quorate_node_context::databases::Selected;
use quorate_protocol::ids::{ConnId, JobId, Owner, WorkerId};
use quorate_protocol::message::{Answer, Question};
use quorate_protocol::request::{Args, Origin, PendingRequest};
use quorate_resp::Proto;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The jobs of a worker, and the queues in which they wait.
#[derive(Default)]
pub struct Jobs {
    pub by_id: BTreeMap<JobId, Job>,
    /// Jobs that can make progress now.
    pub(crate) runnable: VecDeque<JobId>,
    /// When blocked jobs time out.
    pub(crate) deadlines: BTreeSet<(Millis, JobId)>,
    /// When blocked jobs try again although their keys have not changed.
    pub(crate) retries: BTreeSet<(Millis, JobId)>,
    /// Jobs of other workers' clients whose replies may be complete.
    pub(crate) replying: Vec<JobId>,
    pub(crate) barriers: Barriers,
    pub(crate) loan: crate::jobs::loan::Loan,
    last_id: JobId,
}

impl Jobs {
    fn next_id(&mut self) -> JobId {
        self.last_id.advance()
    }

    pub fn check_invariants(&self) {
        for &(at, id) in &self.deadlines {
            let deadline = self.by_id.get(&id).and_then(|job| job.deadline);
            assert_eq!(deadline, Some(at), "the timer of job {id:?} is stale");
        }
    }

    /// Records whether a forwarded job has yet to execute.
    #[inline]
    pub(crate) fn set_delayed(&mut self, job: &Job, is_delayed: bool) {
        match job.origin {
            Origin::Remote { conn, .. } if is_delayed => {
                _ = self.barriers.delayed.insert((conn, job.id));
            }
            Origin::Remote { conn, .. } if self.barriers.delayed.remove(&(conn, job.id)) => {
                self.barriers.moved_on.extend(self.barriers.first_delayed(conn).map(|_| conn));
            }
            _ => {}
        }
    }

    /// A job that needs `shards`, not yet in the map.
    pub fn new_job(&mut self, origin: Origin, proto: Proto, work: Work, shards: &[ShardId]) -> Job {
        let id = self.next_id();
        let is_remote = matches!(origin, Origin::Remote { .. });
        let output = is_remote.then(|| Output::new(Owner::Job(id), origin.client()));
        Job {
            id,
            origin,
            work,
            state: State::Acquiring,
            proto,
            shards: shards.to_vec(),
            database_ahead: None,
            need: VecDeque::new(),
            claimed: false,
            retried: false,
            keys: Vec::new(),
            database: None,
            deadline: None,
            retry_at: None,
            on_timeout: OnTimeout::Null,
            since: None,
            late: false,
            cutoff: Millis::MAX,
            cancelled: false,
            user: None,
            output,
        }
    }

    pub fn is_blocked(&self, job: JobId) -> bool {
        self.by_id.get(&job).is_some_and(|job| job.state == State::Blocked)
    }

    pub(crate) fn jobs_of_requests(
        &self,
        shard: ShardId,
        which: impl Fn(&PendingRequest) -> bool,
    ) -> Vec<JobId> {
        let theirs = self.by_id.values().filter(|job| {
            matches!(&job.origin, Origin::PendingRequest(request) if request.shard == shard && which(request))
        });
        theirs.map(|job| job.id).collect()
    }

    /// Returns when a job is next due.
    pub fn deadline(&self, now: Millis) -> Option<Millis> {
        let timers = self.deadlines.first().into_iter().chain(self.retries.first());
        if self.runnable.is_empty() { timers.map(|&(at, _)| at).min() } else { Some(now) }
    }

    pub(crate) fn set_retry(&mut self, job: &mut Job, at: Option<Millis>) {
        if let Some(old) = std::mem::replace(&mut job.retry_at, at) {
            self.retries.remove(&(old, job.id));
        }
        self.retries.extend(at.map(|at| (at, job.id)));
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub fn are_all_blocked(&self) -> bool {
        self.by_id.values().all(|job| job.state == State::Blocked)
    }

    /// Returns the blocked jobs whose origin `is_wanted`.
    pub fn blocked(&self, is_wanted: impl Fn(&Origin) -> bool) -> Vec<JobId> {
        let all = self.by_id.values().filter(|job| job.state == State::Blocked);
        all.filter(|job| is_wanted(&job.origin)).map(|job| job.id).collect()
    }

    pub fn origin_of(&self, job: JobId) -> Option<Origin> {
        self.by_id.get(&job).map(|job| job.origin)
    }

    /// Keeps a new job until [`start_again`](acquire::start_again).
    pub fn hold(&mut self, job: Job) {
        self.by_id.insert(job.id, Job { state: State::Loading, ..job });
    }

    /// Adds a job that collects `missing` more answers to a client's question.
    pub fn begin_asking(
        &mut self,
        (conn, proto): (ConnId, Proto),
        question: Question,
        missing: usize,
        answers: Vec<Answer>,
    ) -> JobId {
        let job = self.new_job(Origin::Local(conn), proto, Work::Ask(question), &[]);
        let id = job.id;
        self.by_id.insert(id, Job { state: State::Asking { missing, answers }, ..job });
        id
    }

    /// Adds an answer to such a job. The last one ends it, and returns its client, question and answers.
    pub fn add_answer(
        &mut self,
        id: JobId,
        answer: Answer,
    ) -> Option<(ConnId, Question, Vec<Answer>)> {
        let State::Asking { missing, answers } = &mut self.by_id.get_mut(&id)?.state else {
            return None;
        };
        answers.push(answer);
        *missing -= 1;
        if *missing > 0 {
            return None;
        }
        match self.by_id.remove(&id)? {
            Job {
                state: State::Asking { answers, .. },
                work: Work::Ask(question),
                origin: Origin::Local(conn),
                ..
            } => Some((conn, question, answers)),
            job => unreachable!("{job:?} has asked nothing"),
        }
    }

    /// Notes that a reply to another worker's client may be committed.
    pub fn on_committed(&mut self, job: JobId) {
        self.replying.push(job);
    }

    /// Adds the barrier of another worker's client.
    pub fn on_barrier(&mut self, from: WorkerId, conn: ConnId) {
        self.barriers.waiting.push((from, conn));
    }
}

/// What a job does once it holds its shards.
#[derive(Debug)]
pub enum Work {
    Command {
        command: Command,
        args: Args,
    },
    /// Executes what the client queued.
    Exec,
    /// Watches keys for the client.
    Watch(Args),
    /// Begins the flushes that an RDB file shows, for the cut with this number.
    Cut(u64),
    /// Answers an archiver.
    Archive(Args),
    /// Opens the worker's loan (`loan.rs`).
    Loan,
    /// Collects answers from all workers.
    Ask(Question),
}

/// What a job waits for.
#[derive(Debug, PartialEq)]
pub enum State {
    /// Shards.
    Acquiring,
    /// The worker's next loan.
    Riding,
    /// An earlier command that another worker has forwarded for the same client.
    Behind,
    /// A change of one of these keys.
    Blocked,
    /// Values that are being loaded.
    Loading,
    /// Answers from `missing` other workers.
    Asking { missing: usize, answers: Vec<Answer> },
    /// The commit of what it did, to send the reply to another worker.
    Replying,
}

#[derive(Debug)]
pub struct Job {
    pub(crate) id: JobId,
    pub(crate) origin: Origin,
    pub(crate) work: Work,
    pub(crate) state: State,
    pub(crate) proto: Proto,
    /// All shards it needs, ascending.
    pub(crate) shards: Vec<ShardId>,
    /// Its client's pipeline continues in this database, so the loan includes all shards of that.
    pub(crate) database_ahead: Option<u8>,
    /// Shards still to acquire, in ascending order of homes.
    pub(crate) need: VecDeque<(WorkerId, Vec<ShardId>)>,
    /// The shards at the front of `need` have been requested.
    pub(crate) claimed: bool,
    /// It was blocked before.
    pub(crate) retried: bool,
    /// Its keys, while it is registered as a waiter.
    pub(crate) keys: Vec<Vec<u8>>,
    /// The database of a command that may block, with the number that its client selected.
    pub(crate) database: Option<Selected>,
    pub(crate) deadline: Option<Millis>,
    pub(crate) retry_at: Option<Millis>,
    pub(crate) on_timeout: OnTimeout,
    /// When it began to wait for shards or values, which counts towards its timeout.
    pub(crate) since: Option<Millis>,
    /// It must not block again: its deadline has passed, or its client has left.
    pub(crate) late: bool,
    /// From this time on it must not execute, because its client has left.
    pub(crate) cutoff: Millis,
    /// The client is gone.
    pub(crate) cancelled: bool,
    /// The user of another worker's blocking command.
    pub(crate) user: Option<Box<[u8]>>,
    /// Replies of jobs for other workers.
    pub(crate) output: Option<Output>,
}

impl Job {
    pub fn id(&self) -> JobId {
        self.id
    }

    pub fn work(&self) -> &Work {
        &self.work
    }

    pub fn shards(&self) -> &[ShardId] {
        &self.shards
    }

    /// Makes a blocking command restart if `SWAPDB` renumbers its database before its first attempt.
    pub fn in_database(self, selected: Selected) -> Self {
        let may_block =
            matches!(self.work, Work::Command { command, .. } if command.is(flag::BLOCKING));
        Self { database: may_block.then_some(selected), ..self }
    }

    /// Makes the job's loan include all shards of the database in which its client's pipeline continues.
    pub fn with_database_ahead(self, database: Option<u8>) -> Self {
        Self { database_ahead: database, ..self }
    }
}

/// The barriers of other workers' clients.
#[derive(Debug, Default)]
pub struct Barriers {
    /// Forwarded jobs that could not execute at once.
    pub(crate) delayed: std::collections::BTreeSet<(ConnId, JobId)>,
    /// Clients whose first delayed job may be one that has waited behind another.
    pub(crate) moved_on: Vec<ConnId>,
    pub(crate) waiting: Vec<(WorkerId, ConnId)>,
}

impl Barriers {
    #[inline]
    pub(crate) fn first_delayed(&self, conn: ConnId) -> Option<JobId> {
        self.delayed.range((conn, JobId(0))..=(conn, JobId(u64::MAX))).next().map(|(_, job)| *job)
    }
}

/// What a job's command waits for.
pub struct Blocked {
    pub(crate) keys: Vec<Vec<u8>>,
    /// The command to retry.
    pub(crate) args: Args,
    pub(crate) block: Block,
}
