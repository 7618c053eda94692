//! A leader's wait queue for keys that are locked by a distributed transaction or still being
//! loaded.
//!
//! Requests on one key execute in arrival order. A whole-shard command or a script, which may touch
//! any key, waits for every lock, and all later requests queue behind it. The queue is not durable:
//! the next leader recovers the locks from the log, and the gateways retry.
//!
//! A big value is loaded from the table incrementally (`data/src/keyspace/loading.rs`). Meanwhile
//! only requests that name its key or change the whole shard, such as FLUSHALL, wait. A request
//! that waits too long gets `LOADING`.
//!
//! Blocked clients (BLPOP) are served in arrival order, including multi-shard waiters
//! (`waiting.rs`). Those pop in a later transaction, so the element is *offered* to them: later
//! waiters leave it until the key changes or the offer ends. A client woken by two shards pops from
//! one, and the other offer ends within [`OFFER_MS`].

mod worker;

use crate::protocol::ids::JobId;
use crate::protocol::peer::message::Body;
use crate::protocol::request::{PendingRequest, ReplyTo};
use quorate_base::Millis;
use quorate_data::Keyspace;
use quorate_data::keyspace::fetching::Wait;
use quorate_data::prepared::TransactionId;
use quorate_resp::Proto;
use std::collections::{BTreeMap, VecDeque};

/// How long a request waits for a value to load. Shorter than the gateway's timeout.
const LOADING_MS: Millis = 3_000;

const LOADING: &str = "LOADING A large value is being read from disk: try again shortly";

/// A request with no more keys is cheap to retry after every read.
const FEW_KEYS: usize = 32;

/// Waiting requests in arrival order.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    requests: VecDeque<Waiter>,
    /// For each awaited key, whether one of its waiters has `is_locked` set.
    keys: BTreeMap<Vec<u8>, bool>,
    /// The number of waiters with `is_locked` set.
    locked: u32,
    /// The number of waiters that block the whole shard.
    whole: u32,
    /// The requests that wait for the disk, and those of them that do so briefly. All later requests
    /// queue behind the latter, so that a cache miss does not reorder a pipeline.
    loading: u32,
    brief: u32,
    /// Blocked jobs that were woken while their key was locked or unloaded, with their waits for the disk.
    jobs: Vec<(JobId, Wait)>,
}

#[derive(Debug)]
struct Waiter {
    asked: PendingRequest,
    proto: Proto,
    body: Body,
    reach: Reach,
    since: Millis,
    /// Waits for a lock, directly or behind another waiter, rather than for a load.
    is_locked: bool,
    load: Wait,
    /// The place hash of the last key that it has requested.
    awaited: Option<u64>,
}

/// A key reserved for a woken client.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) until: Millis,
    pub(crate) key: Vec<u8>,
    /// The woken request, or `None` if not yet known.
    to: Option<ReplyTo>,
}

/// Which keys of its shard a request touches.
#[derive(Debug, Default, PartialEq, Eq)]
struct Reach {
    keys: Vec<Vec<u8>>,
    /// The request may touch any key.
    whole: bool,
    /// The request changes the whole shard.
    changes_whole: bool,
    /// The request's transaction, which may already hold some of the locks.
    of: Option<TransactionId>,
}

impl Waiting {
    pub(crate) fn awaits_load(&self) -> bool {
        self.loading > 0
    }

    /// Whether the first request holds up all others and still lacks a key. Retrying it after each read
    /// would take time quadratic in its keys.
    pub(crate) fn is_held_up(&self, keyspace: &Keyspace) -> bool {
        let first = self.requests.front().filter(|it| {
            it.load == Wait::Brief && (it.reach.whole || it.reach.keys.len() > FEW_KEYS)
        });
        first.and_then(|it| it.awaited).is_some_and(|place| keyspace.is_reading(place))
    }

    /// Returns `Some(true)` if a request must wait for a lock, `Some(false)` if it must queue
    /// behind a load.
    fn in_the_way(&self, keyspace: &Keyspace, reach: &Reach) -> Option<bool> {
        if let Some(id) = reach.of.filter(|id| keyspace.is_prepared(*id)) {
            // Bypass the queue, whose waiters may be waiting for this transaction.
            let is_locked = |key: &Vec<u8>| keyspace.holder(key).is_some_and(|other| other != id);
            return reach.keys.iter().any(is_locked).then_some(true);
        }
        let is_locked =
            |key: &Vec<u8>| keyspace.is_locked(key) || self.keys.get(key) == Some(&true);
        // A part without keys uses only the locks that it already holds.
        if reach.whole && (keyspace.has_locks() || self.locked > 0)
            || !reach.keys.is_empty() && self.whole > 0
            || reach.keys.iter().any(is_locked)
        {
            return Some(true);
        }
        let is_behind = reach.changes_whole && !self.requests.is_empty()
            || reach.keys.iter().any(|key| self.keys.contains_key(key));
        is_behind.then_some(false)
    }

    fn count(&mut self, load: Wait) {
        self.loading += u32::from(load != Wait::No);
        self.brief += u32::from(load == Wait::Brief);
    }

    fn push_job(&mut self, id: JobId, load: Wait) {
        self.count(load);
        self.jobs.push((id, load));
    }

    fn push(&mut self, waiter: Waiter) {
        let reach = &waiter.reach;
        self.count(waiter.load);
        self.locked += u32::from(waiter.is_locked);
        self.whole += u32::from(reach.changes_whole || reach.whole && waiter.is_locked);
        for key in &waiter.reach.keys {
            *self.keys.entry(key.clone()).or_default() |= waiter.is_locked;
        }
        self.requests.push_back(waiter);
    }

    /// Removes and returns the matching waiters.
    fn remove(&mut self, which: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        if !self.requests.iter().any(&which) {
            return Vec::new();
        }
        let all = std::mem::take(self);
        all.jobs.into_iter().for_each(|(id, load)| self.push_job(id, load));
        let mut gone = Vec::new();
        for waiter in all.requests {
            if which(&waiter) {
                gone.push(waiter);
            } else {
                self.push(waiter);
            }
        }
        gone
    }
}
