//! Holds the clients of a restarted node until it has the cluster's current users.
//!
//! The stored users may lack a password that was set while the node was down, and so may those of
//! the first peer that it reaches. The meta group's home worker therefore commits an empty change of
//! the users, whose answer has the current ones.

use quorate_base::Millis;
use quorate_cluster::config::Config;
use quorate_protocol::ids::WorkerId;

/// How long the clients of a starting node wait for the users; less than `quorate status` waits.
/// At the bound: the node serves with the newest users that it knows, and logs a warning.
pub const USERS_FETCH_MS: Millis = 2_500;

const NO_PEER: &str = "this node reaches no peer, so it serves clients with its stored users; it \
    ignores ACL changes that it has missed until it reconnects";

const NO_MAJORITY: &str = "no majority has confirmed the users, so this node serves clients with \
    the newest ones that it and its reachable peers have stored";

/// A worker's state of the fetch. Only the meta group's home worker makes progress.
#[derive(Debug, Default)]
pub struct UserFetch {
    is_pending: bool,
    has_reported_start: bool,
    /// The links open only when all workers have started, so the timeout begins then.
    started_workers: WorkerId,
    deadline: Option<Millis>,
    is_requesting: bool,
    has_peer_map: bool,
}

/// What the meta group's home worker does next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Wait,
    Request,
    /// Serve clients, after logging this warning.
    Serve(&'static str),
}

impl UserFetch {
    pub fn new(config: &Config) -> Self {
        let map = config.cluster.as_ref().and_then(|cluster| cluster.map.as_ref());
        Self { is_pending: map.is_some_and(|map| map.version > 0), ..Self::default() }
    }

    /// Whether clients must wait.
    #[inline]
    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending
    }

    /// Returns true once, when this worker must report that it has started.
    pub(crate) fn take_start_report(&mut self) -> bool {
        !std::mem::replace(&mut self.has_reported_start, true)
    }

    pub fn on_worker_started(&mut self, worker_count: WorkerId, now: Millis) {
        self.started_workers += 1;
        if self.started_workers == worker_count {
            self.deadline = Some(now + USERS_FETCH_MS);
        }
    }

    pub fn on_peer_map(&mut self) {
        self.has_peer_map = true;
    }

    pub(crate) fn on_request_failed(&mut self) {
        self.is_requesting = false;
    }

    pub(crate) fn step(&mut self, now: Millis) -> Step {
        if self.deadline.is_some_and(|at| at <= now) {
            Step::Serve(if self.has_peer_map { NO_MAJORITY } else { NO_PEER })
        } else if !std::mem::replace(&mut self.is_requesting, true) {
            Step::Request
        } else {
            Step::Wait
        }
    }

    pub(crate) fn finish(&mut self) {
        self.is_pending = false;
    }
}
