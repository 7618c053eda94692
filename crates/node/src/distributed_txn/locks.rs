//! Who waits at a leader for keys that a transaction over several shards holds, or that are still
//! to be loaded.
//!
//! Whoever comes later for a key that somebody waits for waits behind him, so that commands on one
//! key execute in the order in which they came. A command on the whole shard, or a script, which
//! may reach for any key of it, waits for every lock, and all others wait behind it. Nothing of
//! this is durable: whoever leads next has the locks from the log, and is asked again by the
//! gateways.
//!
//! A big value that only the table has is loaded little by little (`data/src/keyspace/loading.rs`). Until it
//! is there its key counts as locked, and other commands go on: nobody waits for it who does not
//! name it, but for those that change the whole shard, as FLUSHALL. Who would wait too long is told
//! so by the error `LOADING`.
//!
//! Clients that wait for an element (BLPOP) get it in the order in which they came, those from
//! several shards (`waiting.rs`) included. These are woken first and take it later, so it is
//! *offered* to them: whoever waits behind them lets it lie until the key changes, or the offer
//! ends. A client that was woken by another shard at the same moment takes from one of them, and
//! the other one's offer ends, at the latest after [`OFFER_MS`].

mod worker;

use crate::protocol::ids::JobId;
use crate::protocol::peer::message::Body;
use crate::protocol::request::{PendingRequest, ReplyTo};
use quorate_base::Millis;
use quorate_data::Keyspace;
use quorate_data::prepared::TransactionId;
use quorate_resp::Proto;
use std::collections::{BTreeMap, VecDeque};

/// Who has waited for so long for a value to be loaded is refused, before his gateway gives up.
const LOADING_MS: Millis = 3_000;

/// The error that Redis has for it.
const LOADING: &str =
    "LOADING This value is big and is being read from disk: try again in a moment";

/// Those that wait, in the order in which they came.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    requests: VecDeque<Waiter>,
    /// Whether somebody who waits for a lock, or behind one who does, is among those that wait for
    /// a key.
    keys: BTreeMap<Vec<u8>, bool>,
    /// How many of all are such.
    locked: u32,
    /// How many of them all others wait for.
    whole: u32,
    /// Blocked commands that were woken and have to wait once more.
    jobs: Vec<JobId>,
}

#[derive(Debug)]
struct Waiter {
    asked: PendingRequest,
    proto: Proto,
    body: Body,
    reach: Reach,
    since: Millis,
    /// It waits for a lock, or behind somebody who does; else for a value.
    is_locked: bool,
}

/// A key with something for a client that was woken.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) until: Millis,
    pub(crate) key: Vec<u8>,
    /// Who was woken; none if it is not known yet who will be.
    to: Option<ReplyTo>,
}

/// Which keys of its shard a request touches.
#[derive(Debug, Default, PartialEq, Eq)]
struct Reach {
    keys: Vec<Vec<u8>>,
    /// It may touch others as well.
    whole: bool,
    /// It changes others as well.
    changes_whole: bool,
    /// It does not look at their values.
    heads: bool,
    /// The transaction that it is a part of, which may have locked some of them.
    of: Option<TransactionId>,
}

impl Waiting {
    /// Whether a request has to wait, and then whether for a lock.
    fn in_the_way(&self, keyspace: &Keyspace, reach: &Reach) -> Option<bool> {
        if let Some(id) = reach.of.filter(|id| keyspace.is_prepared(*id)) {
            // Whoever waits may wait for it.
            let is_locked = |key: &Vec<u8>| keyspace.holder(key).is_some_and(|other| other != id);
            return reach.keys.iter().any(is_locked).then_some(true);
        }
        let is_locked =
            |key: &Vec<u8>| keyspace.is_locked(key) || self.keys.get(key) == Some(&true);
        // Without keys it goes on with those that it has locked.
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

    fn push(&mut self, waiter: Waiter) {
        let reach = &waiter.reach;
        self.locked += u32::from(waiter.is_locked);
        self.whole += u32::from(reach.changes_whole || reach.whole && waiter.is_locked);
        for key in &waiter.reach.keys {
            *self.keys.entry(key.clone()).or_default() |= waiter.is_locked;
        }
        self.requests.push_back(waiter);
    }

    /// Takes out those that are meant.
    fn remove(&mut self, which: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        if !self.requests.iter().any(&which) {
            return Vec::new();
        }
        let all = std::mem::take(self);
        self.jobs = all.jobs;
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
