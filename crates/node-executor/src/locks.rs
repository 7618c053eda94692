//! A leader's wait queue for keys that are locked or held by a transaction, or still being loaded.
//!
//! A request waits only for its own keys and for the earlier requests of its connection. Meanwhile it
//! delays only transactions that would lock its keys, so that it cannot starve. A request that does not
//! name its connection also delays all later ones on its keys. The queue is not durable: the next leader
//! recovers the locks from the log, and the gateways retry.
//!
//! A coordinator's request waits only for transactions of a higher [`Rank`], directly or behind other
//! waiters. Otherwise it is refused, which prevents deadlock.
//!
//! A big value is loaded from the table incrementally (`data/src/keyspace/loading.rs`). Meanwhile
//! only requests that name its key or change the whole shard, such as FLUSHALL, wait. A request
//! gets `LOADING` if the disk stalls.
//!
//! Blocked clients (BLPOP) are served in arrival order, including multi-shard waiters
//! (`node-router/src/transactions/waiting.rs`). Those pop in a later transaction, so the element is
//! *offered* to them: later waiters leave it until the key changes or the offer ends. A client woken by
//! two shards pops from one, and the other offer ends within `OFFER_MS`. A write that could wake other
//! nodes' clients may also wait here, until those nodes have answered a ping (`presence.rs`).

pub mod admission;
pub mod presence;

use quorate_base::budget::Charge;
use quorate_base::{Millis, ShardId};
use quorate_data::Keyspace;
use quorate_data::keyspace::fetching::Wait;
use quorate_data::prepared::TransactionId;
use quorate_node_replica::replication::holds::Holds;
use quorate_protocol::ids::JobId;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::{PendingRequest, ReplyTo, Sender};
use quorate_resp::Proto;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How long a request waits for a value to load. Shorter than the gateway's timeout.
const LOADING_MS: Millis = 3_000;

/// How long a request waits for a load that makes progress.
/// At the bound: `LOADING`, while the load continues.
const PROGRESSING_MS: Millis = 600_000;

const LOADING: &str = "LOADING A large value is being read from disk: try again shortly";

/// A request with no more keys is cheap to retry after every read.
const FEW_KEYS: usize = 32;

/// The total order in which transactions may wait for each other: by coordinator, and the later one
/// of a coordinator first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    coordinator: ShardId,
    number: Reverse<u64>,
    session: u64,
}

impl Rank {
    const LAST: Self = Self { coordinator: ShardId::MAX, number: Reverse(0), session: u64::MAX };

    fn of(id: TransactionId) -> Self {
        Self {
            coordinator: id.coordinator,
            number: Reverse(id.request.number),
            session: id.request.session,
        }
    }
}

/// What a request waits for, directly or behind other waiters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Obstacle {
    /// It waits for more than the disk.
    is_locked: bool,
    /// The lowest rank among the transactions that it waits for.
    floor: Rank,
}

impl Obstacle {
    const LOAD: Self = Self { is_locked: false, floor: Rank::LAST };
    const SEAL: Self = Self { is_locked: true, floor: Rank::LAST };
    const PING: Self = Self::SEAL;

    fn of(holder: TransactionId) -> Self {
        Self { is_locked: true, floor: Rank::of(holder) }
    }

    fn and(self, other: Self) -> Self {
        Self { is_locked: self.is_locked || other.is_locked, floor: self.floor.min(other.floor) }
    }

    fn join(all: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        all.into_iter().flatten().reduce(Self::and)
    }
}

/// The waiters for a key or for the whole shard, as an obstacle for later requests.
#[derive(Clone, Copy, Debug, Default)]
struct Line {
    for_all: Option<Obstacle>,
    for_lockers: Option<Obstacle>,
}

impl Line {
    fn add(&mut self, obstacle: Obstacle, stalls_all: bool) {
        let field = if stalls_all { &mut self.for_all } else { &mut self.for_lockers };
        *field = Obstacle::join([*field, Some(obstacle)]);
    }

    fn obstacle_for(self, reach: &Reach) -> Option<Obstacle> {
        Obstacle::join([self.for_all, self.for_lockers.filter(|_| reach.locks)])
    }
}

/// Waiting requests in arrival order.
#[derive(Debug, Default)]
pub struct Waiting {
    requests: VecDeque<Waiter>,
    keys: BTreeMap<Vec<u8>, Line>,
    whole: Line,
    senders: BTreeMap<Sender, Obstacle>,
    /// All waiters together.
    any: Option<Obstacle>,
    /// The requests that wait for the disk, and those of them that do so briefly. All later requests
    /// queue behind the latter, so that a cache miss does not reorder a pipeline.
    loading: u32,
    brief: u32,
    /// Blocked jobs that were woken while a key was locked, unloaded or offered, with their waits for the
    /// disk.
    jobs: Vec<(JobId, Wait)>,
    /// An obstacle has gone, so the waiters are retried at the end of the turn.
    is_due: bool,
}

#[derive(Debug)]
struct Waiter {
    _charge: Option<Charge>,
    request: PendingRequest,
    proto: Proto,
    body: Body,
    reach: Reach,
    since: Millis,
    obstacle: Obstacle,
    load: Wait,
    /// The place hash of the last key that it has requested.
    awaited: Option<u64>,
}

/// A key reserved for a woken client.
#[derive(Debug)]
pub struct Offer {
    pub(crate) until: Millis,
    pub(crate) key: Vec<u8>,
    /// The woken request, or `None` if not yet known.
    to: Option<ReplyTo>,
}

/// Which keys of its shard a request touches, and how.
#[derive(Debug, Default, PartialEq, Eq)]
struct Reach {
    keys: Vec<Vec<u8>>,
    span: Span,
    /// The request must wait for holds too.
    writes: bool,
    /// The request locks or holds its keys.
    locks: bool,
    /// Later requests for its keys may belong to the same connection, and nothing says so.
    keeps_key_order: bool,
    is_script: bool,
    /// The request's transaction, which may already have some of the locks.
    of: Option<TransactionId>,
    sender: Option<Sender>,
}

/// What a request does beyond the keys that it names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Span {
    #[default]
    Keys,
    ReadsAll,
    /// It may read or write any key.
    UsesAll,
    ChangesAll,
}

impl Waiting {
    pub(crate) fn awaits_load(&self) -> bool {
        self.loading > 0
    }

    /// Whether a request of this connection waits.
    #[inline]
    pub fn has_sender(&self, sender: Sender) -> bool {
        self.senders.contains_key(&sender)
    }

    /// Returns the transactions that have a waiting request.
    pub fn transactions(&self) -> BTreeSet<TransactionId> {
        self.requests.iter().filter_map(|waiter| waiter.reach.of).collect()
    }

    /// Has the waiters retried at the end of the turn.
    pub fn wake(&mut self) {
        self.is_due = !self.requests.is_empty() || !self.jobs.is_empty();
    }

    /// Like [`Self::wake`], but only if a job waits. Returns whether one does.
    pub(crate) fn wake_jobs(&mut self) -> bool {
        self.is_due |= !self.jobs.is_empty();
        !self.jobs.is_empty()
    }

    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// Whether the first request holds up all others and still lacks a key. Retrying it after each read
    /// would take time quadratic in its keys.
    pub(crate) fn is_held_up(&self, keyspace: &Keyspace) -> bool {
        let first = self.requests.front().filter(|Waiter { load, reach, .. }| {
            *load == Wait::Brief
                && (reach.is_script || reach.span != Span::Keys || reach.keys.len() > FEW_KEYS)
        });
        first.and_then(|it| it.awaited).is_some_and(|place| keyspace.is_reading(place))
    }

    /// Returns what a request must wait for, if anything.
    fn in_the_way(&self, keyspace: &Keyspace, holds: &Holds, reach: &Reach) -> Option<Obstacle> {
        // The waiters may be waiting for a transaction that has locks here, so it bypasses them.
        let queues = !reach.of.is_some_and(|id| keyspace.is_prepared(id) || holds.has(id));
        let of_keys = reach.keys.iter().map(|key| self.at_key(keyspace, holds, reach, key, queues));
        let mut all = Obstacle::join(of_keys);
        if reach.span != Span::Keys {
            let holders = keyspace.prepared().chain(holds.holders().filter(|_| reach.writes));
            let others = holders.filter(|id| Some(*id) != reach.of);
            all = Obstacle::join(others.map(|id| Some(Obstacle::of(id))).chain([all]));
        }
        if !queues {
            return all;
        }
        let behind = match reach.span {
            Span::Keys | Span::ReadsAll => None,
            Span::UsesAll => self.any.filter(|any| any.is_locked),
            Span::ChangesAll => self.any,
        };
        let whole = self.whole.obstacle_for(reach).filter(|_| !reach.keys.is_empty());
        let earlier = reach.sender.and_then(|sender| self.senders.get(&sender).copied());
        Obstacle::join([all, behind, whole, earlier])
    }

    fn at_key(
        &self,
        keyspace: &Keyspace,
        holds: &Holds,
        reach: &Reach,
        key: &[u8],
        queues: bool,
    ) -> Option<Obstacle> {
        let holders = [keyspace.holder(key), holds.holder(key).filter(|_| reach.writes)];
        let [lock, hold] =
            holders.map(|id| id.filter(|id| Some(*id) != reach.of).map(Obstacle::of));
        let line = self.keys.get(key).filter(|_| queues).and_then(|line| line.obstacle_for(reach));
        Obstacle::join([lock, hold, line])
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
        // Those behind a transaction's request also wait for the locks that it will get.
        let own = reach.of.filter(|_| reach.locks).map_or(Rank::LAST, Rank::of);
        let obstacle = Obstacle { floor: waiter.obstacle.floor.min(own), ..waiter.obstacle };
        self.any = Obstacle::join([self.any, Some(obstacle)]);
        match reach.span {
            Span::ChangesAll => self.whole.add(Obstacle { is_locked: true, ..obstacle }, true),
            Span::UsesAll if obstacle.is_locked => self.whole.add(obstacle, true),
            Span::ReadsAll if obstacle.is_locked => self.whole.add(obstacle, false),
            Span::Keys | Span::UsesAll | Span::ReadsAll => {}
        }
        // A write to one of its keys could make it load that key again.
        let stalls_all = reach.keeps_key_order || waiter.load != Wait::No;
        for key in &reach.keys {
            self.keys.entry(key.clone()).or_default().add(obstacle, stalls_all);
        }
        if let Some(sender) = reach.sender {
            self.senders.entry(sender).and_modify(|it| *it = it.and(obstacle)).or_insert(obstacle);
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
        self.wake();
        gone
    }

    pub(crate) fn check_invariants(&self) {
        let loading = self.requests.iter().filter(|waiter| waiter.load != Wait::No).count();
        assert!(
            loading <= self.loading as usize,
            "a request waits for the disk, and nothing will wake it"
        );
        assert!(self.brief <= self.loading, "more waits are brief than there are");
    }
}
