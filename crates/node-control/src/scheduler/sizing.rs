//! Decides when shards are split and merged.
//!
//! A shard is split when it exceeds the cluster map's limit on bytes, or saturates its leader's worker
//! (`placement/src/work.rs`). Neighbours are merged when together they have at most an eighth of the
//! limits on bytes and requests, and little of a worker's time. Splits and merges do not oscillate,
//! because
//!
//! - load is a mean over whole windows (`node-replica/src/meter.rs`), so that a short peak splits nothing;
//! - a merged shard must grow eightfold before it is split; and
//! - a shard must stay small for [`CALM_WINDOWS`] windows before it is merged, so that periodic
//!   load changes nothing.
//!
//! A split that moved almost nothing is not repeated: one key or slot dominates, and cannot be
//! divided. It is retried only after the size or load has doubled.
//!
//! An unknown size or load, as after a start or failover, counts as neither large nor small.

use quorate_base::{Millis, ShardId};
use quorate_cluster::known::KnownMap;
use quorate_cluster::{ClusterMap, SHARD_BYTES_MAX, SHARD_LOAD_MAX};
use quorate_placement::Limits;
use std::collections::BTreeMap;

/// Neighbours must be small for this many windows before they are merged.
const CALM_WINDOWS: u64 = 30;

/// The merge threshold is the split threshold divided by this.
const MERGE_SHARE: u64 = 8;

/// Shards that a cluster has at one time.
/// At the bound: none is split until others have merged.
const SHARDS_MAX: usize = 1 << 15;

/// The size history of each shard, on the meta group's leader.
#[derive(Debug, Default)]
pub(crate) struct SizeHistory {
    /// Since when each shard has been small.
    small: BTreeMap<ShardId, Millis>,
    /// When each shard last took part in a migration, or was first reported to this leader.
    moved: BTreeMap<ShardId, Millis>,
    /// Recent splits and their split points, until their effect is measured.
    split: BTreeMap<ShardId, u16>,
    /// The size and load of shards that a split barely reduced; 0 for a measure that it did help.
    lumps: BTreeMap<ShardId, Size>,
}

/// A shard's bytes and requests per second.
type Size = (u64, u64);

impl SizeHistory {
    /// Records a periodic observation of a shard.
    pub(crate) fn note(&mut self, map: &KnownMap, shard: ShardId, has: Size, now: Millis) {
        let limits = limits(map);
        let (bytes, load) = has;
        if map.is_moving(shard) {
            self.disturb(shard, now);
        }
        self.moved.entry(shard).or_insert(now);
        let is_small = (1..=limits.merge_bytes).contains(&bytes)
            && (1..=limits.merge_load).contains(&load)
            && !map.is_moving(shard);
        if is_small {
            self.small.entry(shard).or_insert(now);
        } else {
            self.small.remove(&shard);
        }
    }

    /// Records that a shard takes too much of its worker's time to count as small.
    pub(crate) fn note_costly(&mut self, shard: ShardId) {
        self.small.remove(&shard);
    }

    /// Records that a shard is migrating keys, or is about to.
    pub(crate) fn disturb(&mut self, shard: ShardId, now: Millis) {
        self.moved.insert(shard, now);
        self.lumps.remove(&shard);
    }

    /// Records that a shard is about to be split at slot `at`.
    pub(crate) fn on_split(&mut self, shard: ShardId, at: u16, now: Millis) {
        self.disturb(shard, now);
        self.split.insert(shard, at);
    }

    /// Evaluates recent splits once both halves are measured.
    pub(crate) fn judge_splits(
        &mut self,
        map: &KnownMap,
        has: impl Fn(ShardId) -> Option<Size>,
        now: Millis,
        window: Millis,
    ) {
        let (mut split, limits) = (std::mem::take(&mut self.split), limits(map));
        // A lump is still over the limit, and has more than three quarters of both halves.
        let lump = |has: u64, other: u64, max: u64| {
            if has > max && other < has / 3 { has } else { 0 }
        };
        split.retain(|&shard, &mut at| {
            let Some(space) = map.space_of(shard) else { return false };
            let halves = [shard, space.places().shard_at(at)];
            if !halves.into_iter().all(|half| self.is_known(half, now, window)) {
                return true;
            }
            if halves[0] != halves[1]
                && let [Some(left), Some(right)] = halves.map(&has)
            {
                for (half, has, other) in [(halves[0], left, right), (halves[1], right, left)] {
                    // A shard reports 0 bytes only while its size is unknown.
                    let is_reported = other.0 > 0;
                    let bytes =
                        if is_reported { lump(has.0, other.0, limits.split_bytes) } else { 0 };
                    let load = lump(has.1, other.1, limits.split_load);
                    if (bytes, load) != (0, 0) {
                        self.lumps.insert(half, (bytes, load));
                    }
                }
            }
            false
        });
        self.split = split;
    }

    /// Whether another split would not help a shard either.
    pub(crate) fn is_lumped(&self, map: &ClusterMap, shard: ShardId, (bytes, load): Size) -> bool {
        let Some(&(was_bytes, was_load)) = self.lumps.get(&shard) else { return false };
        let limits = limits(map);
        let may_help = |has: u64, was: u64, max: u64| has > max && has / 2 >= was;
        !may_help(bytes, was_bytes, limits.split_bytes)
            && !may_help(load, was_load, limits.split_load)
    }

    /// Whether a shard has been small for long enough.
    pub(crate) fn may_merge(&self, shard: ShardId, now: Millis, window: Millis) -> bool {
        self.small.get(&shard).is_some_and(|since| now >= since + CALM_WINDOWS * window)
    }

    /// Drops the state of ended shards.
    pub(crate) fn forget_all_but(&mut self, is_in_use: impl Fn(ShardId) -> bool) {
        self.small.retain(|shard, _| is_in_use(*shard));
        self.moved.retain(|shard, _| is_in_use(*shard));
        self.lumps.retain(|shard, _| is_in_use(*shard));
    }

    /// Whether a shard's reports can reflect its last migration: the window of that time and one
    /// more have passed.
    pub(crate) fn is_known(&self, shard: ShardId, now: Millis, window: Millis) -> bool {
        self.moved.get(&shard).is_some_and(|since| now >= since + 2 * window)
    }
}

/// Returns the planner's limits. A disabled limit causes no splits, and uses its default for
/// merges. If both are disabled, nothing is merged either.
pub(crate) fn limits(map: &ClusterMap) -> Limits {
    let is_off = map.shard_bytes_max == 0 && map.shard_load_max == 0;
    let bounds = |set: u64, usual: u64| match set {
        0 if is_off => (u64::MAX, 0),
        0 => (u64::MAX, usual / MERGE_SHARE),
        set => (set, set / MERGE_SHARE),
    };
    let (split_bytes, merge_bytes) = bounds(map.shard_bytes_max, SHARD_BYTES_MAX);
    let (split_load, merge_load) = bounds(map.shard_load_max, SHARD_LOAD_MAX);
    Limits {
        repair_after_ms: map.repair_after_ms,
        split_bytes,
        split_load,
        merge_bytes,
        merge_load,
        shards_max: SHARDS_MAX,
        ..Limits::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_cluster::Space;
    use quorate_data::place::Migration;
    use std::sync::Arc;

    /// Returns a minimal cluster map.
    fn a_map() -> ClusterMap {
        let space = Space { shards: 1, ..Space::default() };
        ClusterMap { meta: 1, spaces: vec![space], ..ClusterMap::default() }
    }

    #[test]
    fn only_what_was_small_for_long_is_merged() {
        let map = ClusterMap { shard_bytes_max: 8_000, shard_load_max: 800, ..a_map() };
        let map = KnownMap::new(Arc::new(map));
        let mut calm = SizeHistory::default();
        let may = |calm: &SizeHistory, now| calm.may_merge(3, now, 10);
        calm.note(&map, 3, (1_000, 0), 0);
        calm.note(&map, 3, (0, 100), 0);
        assert!(!may(&calm, 10_000), "its size is unknown");
        calm.note(&map, 3, (1_000, 100), 50);
        calm.note(&map, 3, (1, 1), 200);
        assert!(!may(&calm, 349) && may(&calm, 350));
        calm.note(&map, 3, (1_000, 101), 400);
        calm.note(&map, 3, (1_000, 100), 410);
        assert!(!may(&calm, 709) && may(&calm, 710));
    }

    #[test]
    fn what_was_measured_before_keys_moved_does_not_count() {
        let migration = Migration { from: 3, to: 4, ..Migration::default() };
        let [rests, moves] = [vec![], vec![migration]]
            .map(|moving| KnownMap::new(Arc::new(ClusterMap { moving, ..a_map() })));
        let mut calm = SizeHistory::default();
        calm.note(&rests, 3, (1, 1), 100);
        assert!(!calm.is_known(3, 119, 10) && calm.is_known(3, 120, 10));
        calm.note(&moves, 3, (1, 1), 200);
        calm.note(&moves, 4, (1, 1), 200);
        calm.note(&rests, 3, (1, 1), 210);
        assert!(!calm.is_known(3, 219, 10) && calm.is_known(3, 220, 10));
        assert!(!calm.is_known(4, 219, 10) && calm.is_known(4, 220, 10));
    }

    #[test]
    fn what_a_split_did_not_make_smaller_is_not_split_again_until_it_has_doubled() {
        let [whole, halved] = [vec![(0, 0)], vec![(0, 0), (8_192, 2)]].map(|ranges| {
            let mut map = ClusterMap { shard_load_max: 1_000, ..a_map() };
            map.spaces[0].ranges = ranges;
            KnownMap::new(Arc::new(map))
        });
        for (halves, lumps) in [
            ([20_000, 10_000], [false, false]),
            ([700, 100], [false, false]),
            ([8_000, 900], [true, false]),
            ([0, 8_000], [false, true]),
        ] {
            let mut calm = SizeHistory::default();
            calm.note(&whole, 0, (50, 9_000), 0);
            calm.on_split(0, 8_192, 90);
            let has = |shard: ShardId| Some((25, halves[shard as usize / 2]));
            for now in [100, 119, 120] {
                calm.note(&halved, 0, (25, halves[0]), now);
                calm.note(&halved, 2, (25, halves[1]), now);
                calm.judge_splits(&halved, has, now, 10);
                let is_lumped = |shard| calm.is_lumped(&halved, shard, has(shard).unwrap());
                let expected = if now < 120 { [false, false] } else { lumps };
                assert_eq!([0, 2].map(is_lumped), expected, "{halves:?} at {now}");
            }
            for (shard, load) in [(0, halves[0]), (2, halves[1])] {
                assert!(!calm.is_lumped(&halved, shard, (25, 2 * load.max(501))));
                calm.disturb(shard, 200);
                assert!(!calm.is_lumped(&halved, shard, (25, load)), "its keys have changed");
            }
        }
    }

    #[test]
    fn without_bounds_nothing_is_split_or_merged() {
        let map = KnownMap::new(Arc::new(a_map()));
        let mut calm = SizeHistory::default();
        calm.note(&map, 3, (1, 1), 0);
        assert!(!calm.may_merge(3, 1_000_000, 1));
        assert_eq!((limits(&map).split_bytes, limits(&map).split_load), (u64::MAX, u64::MAX));

        let by_load = ClusterMap { shard_load_max: 800, ..a_map() };
        assert_eq!(limits(&by_load).merge_bytes, SHARD_BYTES_MAX / 8);
    }
}
