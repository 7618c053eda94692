//! The memory budget for client state: subscriptions, tracking prefixes, watched keys and queued
//! transactions.
//!
//! All clients of a node share the budget, and one client may use half. Each worker counts its own
//! clients and broadcasts significant changes. Unread replies have a separate budget (`unread.rs`).

use quorate_cluster::config::Config;
use quorate_node_context::turn::Turn;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::Message;

/// The budget is `maxmemory-clients`, but no more than the memory for data, unless that is below this.
const SMALL_NODE_BYTES: usize = 256 << 20;

/// The smallest budget for client state.
/// At the bound: `SUBSCRIBE`, `WATCH`, `CLIENT TRACKING` and commands in `MULTI` get `OOM`.
const BUDGET_BYTES_MIN: usize = 32 << 20;

/// Overhead per stored name.
const NAME_OVERHEAD_BYTES: usize = 96;

/// Usage is broadcast when it changes by this fraction of a worker's share.
const REPORTED_PART: usize = 64;

const CLIENT_FULL: &str = "OOM This connection has too many subscriptions, watched keys, \
     tracking prefixes or queued commands for the memory of this node";
const NODE_FULL: &str = "OOM The clients of this node together have too many subscriptions, watched \
                         keys, tracking prefixes or queued commands for its memory";

/// The account of one worker.
#[derive(Debug)]
pub struct ClientMemory {
    budget: usize,
    worker: WorkerId,
    /// Usage by worker, as last reported.
    used: Vec<usize>,
    /// This worker's last reported usage.
    reported: usize,
}

/// The bytes that one client is charged.
#[derive(Debug, Default)]
pub struct Charges {
    pub(crate) subscriptions: usize,
    pub prefixes: usize,
    pub(crate) watched: usize,
    pub(crate) queued: usize,
    /// The sum as its worker last noted it.
    noted: usize,
}

/// Returns the memory for a name stored in `places` places.
pub fn cost(name: &[u8], places: usize) -> usize {
    (name.len() + NAME_OVERHEAD_BYTES) * places
}

impl ClientMemory {
    pub(crate) fn new(worker: WorkerId, config: &Config) -> Self {
        let data_bytes = usize::try_from(config.memory_bytes_max).unwrap_or(usize::MAX);
        let budget = config.unread_bytes_total.min(data_bytes.max(SMALL_NODE_BYTES));
        let used = vec![0; usize::from(config.workers)];
        Self { budget: budget.max(BUDGET_BYTES_MIN), worker, used, reported: 0 }
    }

    /// The share of the budget that one client may have.
    pub(crate) fn client_bytes_max(&self) -> usize {
        self.budget / 2
    }

    /// How many bytes of key names this worker's tracking table may have.
    pub(crate) fn tracking_bytes_max(&self) -> usize {
        self.budget / 2 / self.used.len()
    }

    /// Checks that a client may use `bytes` more. The caller charges them.
    pub fn admit(&mut self, charges: &mut Charges, bytes: usize) -> Result<(), &'static str> {
        self.note(charges);
        if charges.noted + bytes > self.client_bytes_max() {
            Err(CLIENT_FULL)
        } else if self.used.iter().sum::<usize>() + bytes > self.budget {
            Err(NODE_FULL)
        } else {
            Ok(())
        }
    }

    /// Brings the account up to date with a client's state.
    #[inline]
    pub(crate) fn note(&mut self, charges: &mut Charges) {
        let bytes = charges.subscriptions + charges.prefixes + charges.watched + charges.queued;
        let used = &mut self.used[usize::from(self.worker)];
        *used = *used + bytes - std::mem::replace(&mut charges.noted, bytes);
    }

    /// Releases the charges of a disconnected client.
    pub(crate) fn forget(&mut self, charges: &Charges) {
        self.used[usize::from(self.worker)] -= charges.noted;
    }

    pub fn heard(&mut self, worker: WorkerId, bytes: usize) {
        self.used[usize::from(worker)] = bytes;
    }

    /// Broadcasts this worker's usage if it has changed significantly.
    #[inline]
    pub fn report(&mut self, turn: &mut Turn) {
        let used = self.used[usize::from(self.worker)];
        if used.abs_diff(self.reported) <= self.budget / REPORTED_PART / self.used.len() {
            return;
        }
        self.reported = used;
        for to in (0..self.used.len() as WorkerId).filter(|to| *to != self.worker) {
            turn.effects
                .push(Effect::Message { to, message: Box::new(Message::ClientMemory(used)) });
        }
    }
}
