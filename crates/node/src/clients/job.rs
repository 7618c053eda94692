//! Commands that cannot execute the moment they arrive: they wait for shards, for a key to
//! change, or for the other workers.

use crate::JobId;
use crate::clients::conn::{Conn, Parked};
use crate::clients::output::Output;
use quorate_base::{Millis, ShardId};
use quorate_data::command::OnTimeout;
use quorate_node_context::command::Command;
use quorate_protocol::ids::{Owner, WorkerId};
use quorate_protocol::message::{Answer, Question};
use quorate_protocol::request::{Args, Origin, PendingRequest};
use quorate_resp::Proto;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The jobs of a worker, and the queues in which they wait.
#[derive(Default)]
pub(crate) struct Jobs {
    pub(crate) by_id: BTreeMap<JobId, Job>,
    /// Jobs that can make progress now.
    pub(crate) runnable: VecDeque<JobId>,
    /// When blocked jobs time out.
    pub(crate) deadlines: BTreeSet<(Millis, JobId)>,
    /// Jobs of other workers' clients whose replies may be complete.
    pub(crate) replying: Vec<JobId>,
    pub(crate) barriers: super::in_flight::Barriers,
    pub(crate) loan: super::loan::Loan,
    last_id: JobId,
}

impl Jobs {
    fn next_id(&mut self) -> JobId {
        self.last_id.advance()
    }

    pub(crate) fn check_invariants(&self) {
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
    pub(crate) fn new_job(
        &mut self,
        origin: Origin,
        proto: Proto,
        work: Work,
        shards: &[ShardId],
    ) -> Job {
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
            deadline: None,
            on_timeout: OnTimeout::Null,
            since: None,
            late: false,
            cutoff: Millis::MAX,
            cancelled: false,
            user: None,
            output,
        }
    }

    pub(crate) fn is_blocked(&self, conn: &Conn) -> bool {
        match conn.parked {
            Some(Parked::Job(job)) => {
                self.by_id.get(&job).is_some_and(|job| job.state == State::Blocked)
            }
            Some(Parked::Reply(_) | Parked::Soon(_) | Parked::Paused) => true,
            Some(Parked::Full | Parked::Closing) | None => false,
        }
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
}

/// What a job does once it holds its shards.
#[derive(Debug)]
pub(crate) enum Work {
    Command {
        command: Command,
        args: Args,
    },
    /// Executes what the client queued.
    Exec,
    /// Watches keys for the client.
    Watch(Args),
    /// Begins the flushes that an RDB file shows.
    Cut,
    /// Answers an archiver.
    Archive(Args),
    /// Opens the worker's loan (`loan.rs`).
    Loan,
    /// Collects answers from all workers.
    Ask(Question),
}

/// What a job waits for.
#[derive(Debug, PartialEq)]
pub(crate) enum State {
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
pub(crate) struct Job {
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
    /// Keys it is registered for.
    pub(crate) keys: Vec<Vec<u8>>,
    pub(crate) deadline: Option<Millis>,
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
