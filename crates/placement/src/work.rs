//! What a shard's requests cost its leader, and when that calls for a split.
//!
//! A split adds a log, and makes each request with keys on both sides a distributed transaction. It
//! pays only if the leader's worker is saturated and the requests fall into two independent parts.

use crate::limits::{Limits, SPLIT_LOAD};
use std::cmp::Ordering;
use std::fmt;

/// The cost of a load that takes all of one worker's time.
pub const WORKER_COST: u64 = 1_000_000;

/// A worker with a higher cost has no time for more shards.
pub const BUSY_COST: u64 = WORKER_COST / 10 * 7;

/// A worker that uses this much of its processor time is saturated.
const SATURATED_PERCENT: u8 = 80;

/// After this many measurements, balancing has had its chance to relieve a saturated worker.
const LASTING_WINDOWS: u8 = 6;

/// A shard that takes less of a saturated worker's time is left to balancing at first.
const HEAVY_COST: u64 = WORKER_COST / 100 * 33;

/// A shard that takes more of a worker's time is not merged.
const LIGHT_COST: u64 = WORKER_COST / 10;

/// A leader's measurement of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// The workers of the leader's node.
    pub workers: u16,
    /// How much of its processor time the leader's worker uses.
    pub worker_percent: u8,
    /// For how many consecutive measurements the worker has been saturated.
    pub saturated_windows: u8,
    /// The part of [`WORKER_COST`] that it uses for this shard.
    pub cost: u64,
    /// What a split would do to the requests.
    pub division: Division,
}

/// What a split would do to a sample of a shard's requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Division {
    /// The sample is too small.
    #[default]
    Unknown,
    /// Each half would get a fair part, and few requests would need both.
    Even,
    /// Wherever both halves would get a fair part, many requests would need both.
    Spanning,
    /// One half would keep nearly all of the work.
    Concentrated,
}

/// What a shard has cost its leaders over the last minutes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The workers of the leader's node, at least 1.
    pub workers: u16,
    /// The mean of [`Work::cost`].
    pub cost: u64,
}

/// Estimates the cost of `load` requests per second, for a shard that is not timed.
pub fn nominal_cost(load: u64) -> u64 {
    load.saturating_mul(WORKER_COST / SPLIT_LOAD)
}

impl Work {
    /// Whether the worker has no time to spare.
    pub fn is_saturated(self) -> bool {
        self.worker_percent >= SATURATED_PERCENT
    }

    /// Whether the shard is a main cause of its worker's saturation.
    pub fn is_heavy(self) -> bool {
        self.is_saturated()
            && (self.cost >= HEAVY_COST
                || self.saturated_windows >= LASTING_WINDOWS && !self.is_light())
    }

    /// Whether the shard costs little enough to be merged.
    pub fn is_light(self) -> bool {
        self.cost <= LIGHT_COST
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (worker_percent, shard_percent) = (self.worker_percent, self.cost * 100 / WORKER_COST);
        write!(f, "its worker is {worker_percent} % busy, {shard_percent} % with this shard")
    }
}

impl Limits {
    /// Whether a shard with `load` requests per second has too much to do. By default its worker's
    /// time decides. A lower [`Limits::split_load`] also suffices, and a higher one must also be
    /// exceeded.
    pub fn is_overloaded(&self, load: u64, work: Option<Work>) -> bool {
        let is_over = load > self.split_load;
        let Some(work) = work else { return is_over };
        match self.split_load.cmp(&SPLIT_LOAD) {
            Ordering::Less => work.is_heavy() || is_over,
            Ordering::Equal => work.is_heavy(),
            Ordering::Greater => work.is_heavy() && is_over,
        }
    }
}
