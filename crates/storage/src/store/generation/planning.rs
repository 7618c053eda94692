//! Chooses a tree's next compaction, from the policy, the free disk space and any damage.

use super::{Generation, UNPOISONED};
use crate::store::files;
use crate::store::policy::{self, Merge, Plan};
use crate::store::runs::{BASE, Run, Runs};
use std::sync::atomic::Ordering::Relaxed;

/// Below this much free disk space, garbage is removed early.
pub(in crate::store) const SHORT_BYTES: u64 = if cfg!(test) { 48 << 20 } else { 128 << 20 };
/// An early compaction must be likely to reclaim 1/`WASTE_PART` of the tree.
const WASTE_PART: u64 = 4;

impl Generation {
    /// Returns the compaction that [`Generation::compact`] would run now.
    pub(in crate::store) fn plan(&self) -> Option<Plan> {
        self.plan_for(&self.runs())
    }

    pub(super) fn plan_for(&self, runs: &Runs) -> Option<Plan> {
        let is_damaged = |run: &Run| run.parts.iter().any(|part| part.file.is_damaged());
        let is_settling = self.is_settling.load(Relaxed);
        let levels = policy::levels(runs);
        let (mut due, mut optional) = (Vec::from_iter(for_file(runs)), Vec::new());
        match runs.runs.iter().position(is_damaged) {
            None if self.must_rewrite.load(Relaxed) => {
                return Some(Plan { merge: Merge::All, bytes: runs.bytes });
            }
            None => {
                due.extend(self.for_waste(runs, is_settling));
                due.extend(policy::for_runs(&levels, false, false));
                due.extend(self.for_space(runs));
                optional.extend(policy::for_runs(&levels, is_settling, false));
                optional.extend(for_filters(runs).filter(|_| is_settling));
            }
            Some(at) if runs.runs[at].level == BASE => {
                due.extend(policy::for_runs(&levels, false, true));
                optional.extend(policy::for_runs(&levels, is_settling, true));
            }
            Some(at) => due.extend(policy::above_damage(&runs.runs[..at])),
        }
        let fits = |plan: &&Plan| {
            files::free_bytes(self.path()).is_ok_and(|free| free >= plan.needed_bytes())
        };
        // A compaction that does not fit must not hold up one that does.
        let fitting = due.iter().chain(&optional).find(fits);
        fitting.or_else(|| due.iter().min_by_key(|plan| plan.bytes)).copied()
    }

    fn for_waste(&self, runs: &Runs, is_settling: bool) -> Option<Plan> {
        if runs.bytes < policy::WASTE_BYTES_MIN {
            return None;
        }
        let waste = self.waste.lock().expect(UNPOISONED).estimate(runs);
        let plan = policy::for_waste(runs.bytes, waste, is_settling)?;
        let was_misjudged = self.was_misjudged.load(Relaxed);
        Some(if was_misjudged { Plan { bytes: runs.bytes, ..plan } } else { plan })
    }

    /// Plans a full compaction if disk space is low and enough of the tree is garbage, which only a
    /// full compaction reclaims.
    fn for_space(&self, runs: &Runs) -> Option<Plan> {
        if !files::free_bytes(self.path()).is_ok_and(|free| free < SHORT_BYTES) {
            return None;
        }
        let base: u64 = runs.runs.iter().filter(|run| run.level == BASE).map(Run::bytes).sum();
        let removed: u64 = runs.parts().map(|part| part.file.layout.tombstones).sum();
        let pairs = runs.parts().map(|part| part.file.layout.pairs).sum::<u64>() - removed;
        let above = runs.bytes - base;
        if above == 0 || above < base / WASTE_PART && removed < pairs / WASTE_PART {
            return None;
        }
        // Assume that all pairs have about the same size.
        let gone = if self.was_misjudged.load(Relaxed) { 0 } else { removed.min(pairs) };
        let left = u128::from(runs.bytes) * u128::from(pairs - gone) / u128::from(pairs.max(1));
        Some(Plan { merge: Merge::All, bytes: left as u64 })
    }
}

/// Plans to replace a file that has holes, or damage that loses nothing.
fn for_file(runs: &Runs) -> Option<Plan> {
    runs.runs.iter().enumerate().find_map(|(run, Run { parts, .. })| {
        let part = parts.iter().position(|it| {
            (!it.holes.is_empty() || it.file.needs_rewrite()) && !it.file.is_damaged()
        })?;
        Some(Plan { merge: Merge::File { run, part }, bytes: parts[part].file.layout.bytes })
    })
}

/// Plans to replace the files of older releases, whose filters cannot be pinned.
fn for_filters(runs: &Runs) -> Option<Plan> {
    let is_old = runs.parts().any(|part| part.file.layout.filter.is_none());
    is_old.then_some(Plan { merge: Merge::All, bytes: runs.bytes })
}
