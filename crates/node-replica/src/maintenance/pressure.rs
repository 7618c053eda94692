//! What a worker does while the process is larger than its `memory` setting allows.
//!
//! Freeing keys returns little to the system, because their neighbours keep the allocator's pages in use.
//! So the worker first *defragments*: it copies its keys, which packs them. An excess that outlasts that
//! is withheld from the budget for data, and given back gradually.

use crate::shards::Shards;
use quorate_base::{Millis, ShardId};

/// Data keeps at least this part of the budget, whatever else fills the process.
const KEPT_PARTS: u64 = 4;

/// Without an excess, all of the budget would return in this time.
const RECOVERY_MS: Millis = 60_000;

/// The time after a pass until the size of the process shows its result.
const SETTLE_MS: Millis = 200;

/// A pass is followed by a pause of this many times its length.
const PAUSE_FACTOR: Millis = 4;

/// The pause while nothing more can be withheld, and the excess does not grow.
const FUTILE_PAUSE_MS: Millis = 30_000;

#[derive(Debug, Default)]
pub(crate) struct Pressure {
    withheld: u64,
    /// When an excess was last reported.
    reported_at: Millis,
    /// The excess at the start of the last pass, and the data that it found.
    last_pass: (u64, u64),
    /// Where the running pass resumes.
    cursor: Option<(ShardId, u64)>,
    began_at: Millis,
    ended_at: Millis,
}

impl Pressure {
    /// Returns the part of `total` that data may use.
    pub(crate) fn allowed(&self, now: Millis, total: u64) -> u64 {
        let returned =
            (total / RECOVERY_MS).max(1).saturating_mul(now.saturating_sub(self.reported_at));
        total.saturating_sub(self.withheld.saturating_sub(returned))
    }

    /// Handles a report of the runtime. The node's data takes `used` of `total` bytes.
    pub(crate) fn on_excess(&mut self, now: Millis, excess: u64, (used, total): (u64, u64)) {
        let (allowed, least) = (self.allowed(now, total), total / KEPT_PARTS);
        let has_outlasted = self.reported_at > self.ended_at && now <= self.reported_at + SETTLE_MS;
        (self.withheld, self.reported_at) = (total - allowed, now);
        let has_changed = excess > self.last_pass.0 + least / 4 || used < self.last_pass.1 / 4 * 3;
        let pause_ms = match allowed < least + least / 4 && !has_changed {
            true => FUTILE_PAUSE_MS,
            false => SETTLE_MS + PAUSE_FACTOR * self.ended_at.saturating_sub(self.began_at),
        };
        if self.cursor.is_none() && now >= self.ended_at + pause_ms {
            if has_outlasted {
                self.withheld = total - used.min(allowed).saturating_sub(excess).max(least);
            }
            self.last_pass = (excess, used);
            self.defragment(now);
        }
    }

    /// Begins a pass, unless one is running.
    pub(crate) fn defragment(&mut self, now: Millis) {
        if self.cursor.is_none() {
            (self.cursor, self.began_at) = (Some((0, 0)), now);
        }
    }

    /// Takes one step of the running pass. Returns whether more follow.
    pub(crate) fn step(&mut self, now: Millis, shards: &mut Shards) -> bool {
        let Some((shard, from)) = self.cursor else { return false };
        let keyspace = shards.db.iter_mut().find(|it| it.shard() >= shard);
        self.cursor =
            keyspace.map(|it| match it.defragment(if it.shard() == shard { from } else { 0 }) {
                0 => (it.shard() + 1, 0),
                next => (it.shard(), next),
            });
        self.ended_at = now;
        self.cursor.is_some()
    }
}
