//! Keeps a node's data within its `memory` setting.
//!
//! Workers tell each other what they use. One may use all that the others leave, and if several want
//! more they get equal shares (max-min fairness). Above its share, a worker unloads its least recently
//! used keys (`data/src/keyspace/unloading.rs`).

use super::pressure::Pressure;
use crate::shards::Shards;
use quorate_base::budget::{Account, Use};
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_cluster::config::Config;
use quorate_data::Keyspace;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::Message;
use std::collections::BTreeMap;

/// Unloading frees this part of the share beyond the excess, and smaller changes are not reported.
pub(crate) const SLACK_PARTS: u64 = 50;

/// The least recently used part of the data from which one step unloads.
const OLDEST_PARTS: usize = 6;

/// Dirty data may take this part of a full share.
const DIRTY_PARTS: u64 = 4;

/// The entries that one step examines.
/// At the bound: unloading resumes after clients are served.
const EXAMINED_MAX: usize = 4_000;

/// The shards that one step unloads from.
/// At the bound: the next step takes the following ones.
const STEP_SHARDS_MAX: usize = 64;

/// The steps at the end of a flush.
/// At the bound: unloading resumes after clients are served.
const FLUSHED_STEPS_MAX: usize = 16;

/// Keys and chunks of collections that one step frees.
/// At the bound: freeing resumes after clients are served.
const FREED_KEYS_MAX: usize = 1_000;

/// Sizes on disk are estimates, so without this pause a worker could load and unload forever.
const WARMING_PAUSE_MS: Millis = 60_000;

/// A worker's view of the node's memory.
#[derive(Debug, Default)]
pub struct Budget {
    /// What other workers use.
    others: BTreeMap<WorkerId, u64>,
    reported: u64,
    pub(super) pressure: Pressure,
    /// Memory went above the share, and has not come down by the slack.
    pub(crate) is_exceeded: bool,
    /// The shard at which the next step begins.
    next: ShardId,
    /// Consecutive steps that freed nothing.
    futile_steps: u32,
    /// No shard is loaded in the background before this time.
    pub(crate) no_warming_until: Millis,
}

impl Budget {
    pub fn on_report(&mut self, worker: WorkerId, bytes: u64) {
        self.others.insert(worker, bytes);
    }

    /// Whether memory is above the share with nothing to unload. The first steps may only have taken second
    /// chances away, or have met old but dirty keys.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_exceeded && self.futile_steps > OLDEST_PARTS as u32
    }

    /// Returns how much of `total` this worker may use.
    pub(crate) fn share(&self, now: Millis, total: u64) -> u64 {
        let mut others = Vec::from_iter(self.others.values().copied());
        others.sort_unstable();
        let (mut left, mut sharing) = (self.pressure.allowed(now, total), others.len() as u64 + 1);
        for used in others {
            if used < left / sharing {
                (left, sharing) = (left - used, sharing - 1);
            }
        }
        left / sharing
    }
}

/// Returns what the node's data may take now. It gives up to three quarters to clients and their requests.
pub(crate) fn data_bytes_max(config: &Config) -> u64 {
    (config.budget.data_room() as u64).clamp(config.memory_bytes_max / 4, config.memory_bytes_max)
}

/// Frees a worker's memory in steps.
pub(crate) struct Unloader<'a> {
    pub(crate) stopping: bool,
    pub(crate) config: &'a Config,
    pub(crate) topology: &'a Topology,
    pub(crate) memory: &'a Account,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) budget: &'a mut Budget,
    /// Set if the next step should not wait for the maintenance interval.
    pub(crate) hurry: &'a mut bool,
}

impl Unloader<'_> {
    pub(crate) fn on_excess(&mut self, bytes: u64) {
        // Data gives way to those through the budget.
        let of_clients = self.config.budget.in_transit() + self.config.budget.used(Use::State);
        let Some(excess) = bytes.checked_sub(of_clients as u64) else { return };
        let used = self.shards.memory_bytes() + self.budget.others.values().sum::<u64>();
        self.budget.pressure.on_excess(
            self.turn.now.mono,
            excess,
            (used, self.config.memory_bytes_max),
        );
        *self.hurry = true;
    }

    /// Takes one step towards the worker's share. Returns a shard that should be flushed for that.
    pub(crate) fn step(&mut self) -> Option<ShardId> {
        let (used, budget) = (self.shards.memory_bytes(), &mut *self.budget);
        self.memory.set(Use::Data, used as usize);
        if used.abs_diff(budget.reported) > self.config.worker_memory_bytes() / SLACK_PARTS {
            budget.reported = used;
            self.topology
                .other_workers()
                .for_each(|it| self.turn.send(it, Message::DataMemory(used)));
        }
        let share = budget.share(self.turn.now.mono, data_bytes_max(self.config));
        let excess = used.saturating_sub(share - share / SLACK_PARTS);
        // Shutdown abandons flushes, which leaves dirty entries marked clean.
        budget.is_exceeded = !self.stopping && (used > share || budget.is_exceeded && excess > 0);
        if !budget.is_exceeded {
            return None;
        }
        let freed = self.unload(excess as usize);
        let budget = &mut *self.budget;
        budget.futile_steps = if freed > 0 { 0 } else { budget.futile_steps.saturating_add(1) };
        budget.is_exceeded = freed < excess as usize;
        let is_stuck = budget.is_stuck();
        *self.hurry |= budget.is_exceeded && !is_stuck;
        let dirty = self
            .shards
            .db
            .iter()
            .filter(|it| !it.is_flushing())
            .map(|it| (it.dirty_bytes() as u64 + u64::from(it.is_cleared()), it.shard()));
        let (total, largest) =
            dirty.fold((0, (0, 0)), |(total, largest), it| (total + it.0, largest.max(it)));
        (total > share / DIRTY_PARTS || is_stuck && total > 0).then_some(largest.1)
    }

    /// Unloads a shard that has just been flushed, for longer if writes have outrun the usual steps.
    pub(crate) fn unload_flushed(&mut self, shard: ShardId) {
        let share = self.budget.share(self.turn.now.mono, data_bytes_max(self.config));
        self.budget.next = shard;
        for _ in 0..FLUSHED_STEPS_MAX {
            let used = self.shards.memory_bytes();
            *self.hurry |= used > share;
            if self.stopping || used.saturating_sub(share) <= 2 * (share / SLACK_PARTS) {
                return;
            }
            self.unload((used - share) as usize);
        }
    }

    /// Returns the freed bytes.
    fn unload(&mut self, excess: usize) -> usize {
        let now = self.turn.now.wall;
        let may_unload = |it: &ShardId| {
            self.shards.db.get(*it).is_some_and(Keyspace::may_unload) && self.shards.is_serving(*it)
        };
        let shards = Vec::from_iter(
            self.shards.ids_from(self.budget.next).filter(may_unload).take(STEP_SHARDS_MAX),
        );
        let samples = shards
            .iter()
            .filter_map(|it| self.shards.db.get(*it))
            .flat_map(|it| it.idle_times(now));
        let cutoff = idle_cutoff(samples.collect(), excess, self.budget.futile_steps as usize + 1);
        let (mut freed, mut examined) = (0, 0);
        for shard in shards {
            let done = self.shards.db.shard(shard).unload_some(now, cutoff, excess - freed);
            (freed, examined) = (freed + done.bytes, examined + done.examined);
            self.budget.next = shard + 1;
            if freed >= excess || examined >= EXAMINED_MAX {
                break;
            }
        }
        if freed > 0 {
            self.turn.mark(RarePath::Unloaded);
            self.budget.no_warming_until = self.turn.now.mono + WARMING_PAUSE_MS;
        }
        freed
    }

    /// Frees some deleted data and flushed tombstones. Defragments once nothing else is to be freed.
    pub(crate) fn free_garbage(&mut self) {
        let mut limit = FREED_KEYS_MAX;
        self.shards.db.iter_mut().for_each(|keyspace| keyspace.free_garbage(&mut limit));
        *self.hurry |= limit == 0;
        if limit > 0 && (!self.budget.is_exceeded || self.budget.is_stuck()) {
            *self.hurry |= self.budget.pressure.step(self.turn.now.mono, self.shards);
        }
    }
}

/// Returns the idle time from which keys make up `parts` of [`OLDEST_PARTS`], and at least `excess`.
fn idle_cutoff(mut samples: Vec<(u32, usize)>, excess: usize, parts: usize) -> u32 {
    let total: usize = samples.iter().map(|it| it.1).sum();
    let mut left = excess.max((total / OLDEST_PARTS).saturating_mul(parts));
    samples.sort_unstable();
    let last = samples.iter().rfind(|(_, bytes)| {
        left = left.saturating_sub(*bytes);
        left == 0
    });
    last.map_or(0, |it| it.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_gets_what_the_others_leave_and_at_least_an_equal_share() {
        let share = |others: &[u64]| {
            Budget { others: (0..).zip(others.iter().copied()).collect(), ..Budget::default() }
                .share(0, 120)
        };
        assert_eq!(
            [share(&[]), share(&[0, 0, 10]), share(&[0, 20, 100]), share(&[90, 90])],
            [120, 110, 50, 40]
        );
    }
}
