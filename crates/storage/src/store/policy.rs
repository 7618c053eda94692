//! Decides which compaction is due, from the sizes of a tree's levels.
//!
//! ```text
//! level 0        one run per persist
//! level 1        one run, into which level 0 is merged
//! levels 2 to 5  tiers: fewer than `fan` runs each, of at least base / fan^(6 − level) bytes
//! level 6        the base: one run
//! ```
//!
//! A full tier is merged into one run, which moves down without being copied once it is large
//! enough. The base is rewritten only when the levels above match its size, or when that reclaims
//! about as much as it writes. So a byte is written about once per level, whatever the tree's size.

use super::runs::{BASE, Run, Runs};
use super::waste::Waste;

/// Overlapping runs at which level 0 is merged under load. Every scan searches all runs.
pub(super) const RUNS_MERGE: usize = if cfg!(test) { 4 } else { 16 };
/// Overlapping runs at which level 0 of a settling tree is merged.
const RUNS_MERGE_SETTLING: usize = 4;
/// Runs at which a tier of a small tree is merged.
const FAN_MIN: u64 = 4;
/// Level 1 is rewritten by each merge of level 0, so the fan grows to keep it below this size.
const LEVEL_1_BYTES: u64 = 32 << 20;
/// Waste beyond the size of the live data that is tolerated under load.
const SLACK_BYTES: u64 = 16 << 20;
/// Less waste than this is never worth a compaction.
pub(super) const WASTE_BYTES_MIN: u64 = 1 << 20;
/// What a tombstone counts as. It is smaller on disk, but scans must step over it.
const TOMBSTONE_BYTES: u64 = 64;

/// A planned compaction.
#[derive(Clone, Copy)]
pub(super) struct Plan {
    pub(super) merge: Merge,
    /// An estimated upper bound on its output.
    pub(super) bytes: u64,
}

#[derive(Clone, Copy)]
pub(super) enum Merge {
    /// Merges level 0 into level 1.
    Youngest,
    /// Merges the runs of this level into one.
    Tier(u8),
    /// Moves the only run of this level to the next.
    Move(u8),
    /// Merges all levels into the base.
    All,
    /// Merges this many of the newest runs.
    Newest(usize),
    /// Replaces the file at these positions.
    File { run: usize, part: usize },
}

impl Plan {
    /// Returns the free space required. The output is no larger than the input, apart from per-file
    /// overhead.
    pub(super) fn needed_bytes(self) -> u64 {
        self.bytes + self.bytes / 16 + super::COMPACT_RESERVE_BYTES
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct Level {
    runs: usize,
    bytes: u64,
}

pub(super) type Levels = [Level; BASE + 1];

pub(super) fn levels(files: &Runs) -> Levels {
    let mut levels = Levels::default();
    for run in &files.runs {
        levels[run.level].runs += 1;
        levels[run.level].bytes += run.bytes();
    }
    levels
}

/// Returns the step that keeps the number of runs low, if one is due. An unreadable base is left
/// alone.
pub(super) fn for_runs(levels: &Levels, is_settling: bool, is_base_damaged: bool) -> Option<Plan> {
    let base = levels[BASE].bytes;
    let above: u64 = levels[..BASE].iter().map(|level| level.bytes).sum();
    let fan = ((base / LEVEL_1_BYTES).isqrt().isqrt() + 1).max(FAN_MIN);
    let merge = |merge, bytes| {
        if above >= base && !is_base_damaged {
            return Plan { merge: Merge::All, bytes: above + base };
        }
        Plan { merge, bytes }
    };
    for (at, level) in levels[..BASE].iter().enumerate().skip(1).rev() {
        let tiers_below = (BASE - 1 - at) as u32;
        if level.runs as u64 >= fan {
            return Some(merge(Merge::Tier(at as u8), level.bytes));
        } else if level.runs == 1 && tiers_below > 0 && level.bytes >= base / fan.pow(tiers_below) {
            return Some(Plan { merge: Merge::Move(at as u8), bytes: 0 });
        }
    }
    let runs = if is_settling { RUNS_MERGE_SETTLING } else { RUNS_MERGE };
    (levels[0].runs >= runs).then(|| merge(Merge::Youngest, levels[0].bytes + levels[1].bytes))
}

/// Returns a merge of the `newer` runs, which lie above an unreadable one, if they are many. Only runs
/// of similar size are merged, so their number grows logarithmically.
pub(super) fn above_damage(newer: &[Run]) -> Option<Plan> {
    if newer.len() < RUNS_MERGE {
        return None;
    }
    let (mut count, mut bytes) = (0, 0);
    while let Some(run) =
        newer.get(count).filter(|it| count < RUNS_MERGE / 2 || it.bytes() <= bytes)
    {
        (count, bytes) = (count + 1, bytes + run.bytes());
    }
    Some(Plan { merge: Merge::Newest(count), bytes })
}

/// Returns a full compaction if enough of a tree's `bytes` are waste.
pub(super) fn for_waste(bytes: u64, waste: Waste, is_settling: bool) -> Option<Plan> {
    let live = bytes - waste.bytes;
    // Both fractions leave room for the error of the estimate.
    let tolerated =
        if is_settling { (live * 2 / 3).max(WASTE_BYTES_MIN) } else { live + SLACK_BYTES };
    let plan = Plan { merge: Merge::All, bytes: (live + bytes / 16).min(bytes) };
    (waste.bytes + waste.tombstones * TOMBSTONE_BYTES >= tolerated).then_some(plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies a step to a tree without waste.
    fn apply(levels: &mut Levels, merge: Merge) {
        let (from, into) = match merge {
            Merge::Youngest => (0..=1, 1),
            Merge::Tier(at) => (at..=at, at),
            Merge::Move(at) => (at..=at, at + 1),
            Merge::All => (0..=BASE as u8, BASE as u8),
            Merge::Newest(_) | Merge::File { .. } => unreachable!("nothing is damaged"),
        };
        let bytes: u64 = from.map(|at| std::mem::take(&mut levels[usize::from(at)]).bytes).sum();
        levels[usize::from(into)].runs += 1;
        levels[usize::from(into)].bytes += bytes;
    }

    #[test]
    fn write_amplification_and_runs_grow_at_most_logarithmically_up_to_a_terabyte() {
        const PERSIST_BYTES: u64 = 4 << 20;
        let (mut levels, mut written, mut runs) = (Levels::default(), 0, 0);
        for persists in 1..=1u64 << 18 {
            levels[0].runs += 1;
            levels[0].bytes += PERSIST_BYTES;
            written += PERSIST_BYTES;
            while let Some(plan) = for_runs(&levels, false, false) {
                written += plan.bytes;
                apply(&mut levels, plan.merge);
            }
            runs = runs.max(levels.iter().map(|level| level.runs).sum());
            let amplification = written as f64 / (persists * PERSIST_BYTES) as f64;
            let doublings = (persists as f64).log2();
            assert!(amplification <= 2.0 + doublings / 2.5, "{amplification} at {persists}");
            assert!(runs as f64 <= 2.0 + 2.5 * doublings, "{runs} runs at {persists}");
            if persists.is_power_of_two() {
                println!("{} MiB: {amplification:.1} bytes per byte, {runs} runs", 4 * persists);
            }
        }
    }
}
