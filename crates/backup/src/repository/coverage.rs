//! Tracks which cuts are restorable from the stored table copies and log.
//!
//! This mirrors a restore, which starts from a copy and scans the log once: it applies contiguous
//! entries and skips those after a gap.

use quorate_archive::{Cut, Record};
use quorate_base::{Index, ShardId};
use std::collections::BTreeMap;

/// The stored copies and log range of each shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Coverage(BTreeMap<ShardId, Covered>);

#[derive(Clone, Debug, Default)]
struct Covered {
    copies: Vec<Copy>,
    /// The latest contiguous range of entries: start exclusive, end inclusive.
    log: (Index, Index),
}

/// A complete copy.
#[derive(Clone, Copy, Debug)]
struct Copy {
    /// The last index that the copy contains.
    applied: Index,
    /// The last index reachable by replaying the log on it.
    end: Index,
}

/// Why a cut cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Gap {
    #[error("shard {0} has no table copy before the cut")]
    Copy(ShardId),
    #[error("the log of shard {0} has a gap between its copy and the cut")]
    Log(ShardId),
    #[error("the cut has no log index for shard {0}")]
    End(ShardId),
}

impl Coverage {
    /// Adds a complete copy that contains the log up to `applied`.
    pub(super) fn add_copy(&mut self, shard: ShardId, applied: Index) {
        let Covered { copies, log } = self.0.entry(shard).or_default();
        let end = if (log.0..=log.1).contains(&applied) { log.1 } else { applied };
        copies.push(Copy { applied, end });
    }

    /// Adds the entries in `(after, last]`. Ranges may overlap.
    pub(super) fn add_log(&mut self, shard: ShardId, after: Index, last: Index) {
        let Covered { copies, log } = self.0.entry(shard).or_default();
        *log =
            if (log.0..=log.1).contains(&after) { (log.0, log.1.max(last)) } else { (after, last) };
        for copy in copies.iter_mut().filter(|copy| after <= copy.end) {
            copy.end = copy.end.max(last);
        }
    }

    /// Adds the entries of a log record.
    pub(super) fn add(&mut self, record: &Record) {
        if let Record::Log { shard, entries } = record
            && let (Some(first), Some(last)) = (entries.first(), entries.last())
        {
            self.add_log(*shard, first.index.saturating_sub(1), last.index);
        }
    }

    /// Whether a cut can be restored.
    pub(super) fn check(&self, cut: &Cut) -> Result<(), Gap> {
        if let Some(shard) = cut.about.shards.iter().find(|shard| !cut.ends.contains_key(shard)) {
            return Err(Gap::End(*shard));
        }
        cut.ends.iter().try_for_each(|(shard, end)| {
            let copies = self.0.get(shard).map_or(&[][..], |covered| &covered.copies);
            let mut copies = copies.iter().filter(|copy| copy.applied <= *end).peekable();
            copies.peek().ok_or(Gap::Copy(*shard))?;
            if copies.any(|copy| copy.end >= *end) { Ok(()) } else { Err(Gap::Log(*shard)) }
        })
    }

    /// Returns the highest restorable index of each shard that has a copy.
    pub(super) fn ends(&self) -> BTreeMap<ShardId, Index> {
        let end = |covered: &Covered| covered.copies.iter().map(|copy| copy.end).max();
        self.0.iter().filter_map(|(shard, covered)| Some((*shard, end(covered)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_needs_a_copy_and_the_log_behind_it() {
        let cut = |ends: &[(ShardId, Index)]| Cut {
            ends: ends.iter().copied().collect(),
            ..Cut::default()
        };
        let mut coverage = Coverage::default();
        assert_eq!(coverage.check(&cut(&[(1, 5)])), Err(Gap::Copy(1)));
        coverage.add_copy(1, 10);
        assert_eq!(coverage.check(&cut(&[(1, 9)])), Err(Gap::Copy(1)));
        assert_eq!(coverage.check(&cut(&[(1, 10)])), Ok(()));
        assert_eq!(coverage.check(&cut(&[(1, 11)])), Err(Gap::Log(1)));
        coverage.add_log(1, 8, 12);
        coverage.add_log(1, 10, 15);
        assert_eq!(coverage.check(&cut(&[(1, 15)])), Ok(()));
        assert_eq!(coverage.check(&cut(&[(1, 15), (2, 0)])), Err(Gap::Copy(2)));
        assert_eq!(coverage.ends(), [(1, 15)].into());
        let mut without = cut(&[(1, 15)]);
        without.about.shards = vec![1, 2];
        assert_eq!(coverage.check(&without), Err(Gap::End(2)));
    }

    #[test]
    fn after_a_gap_the_log_goes_on_from_before_or_from_a_new_copy() {
        let cut = |end| Cut { ends: [(1, end)].into(), ..Cut::default() };
        let mut coverage = Coverage::default();
        coverage.add_copy(1, 10);
        coverage.add_log(1, 10, 15);
        coverage.add_log(1, 19, 25);
        assert_eq!(coverage.check(&cut(25)), Err(Gap::Log(1)));
        assert_eq!(coverage.ends(), [(1, 15)].into());
        let mut again = coverage.clone();
        again.add_log(1, 15, 22);
        // A restore has already skipped entries 23 to 25.
        assert_eq!(again.check(&cut(25)), Err(Gap::Log(1)));
        again.add_log(1, 22, 25);
        assert_eq!(again.check(&cut(25)), Ok(()));
        coverage.add_copy(1, 20);
        assert_eq!(coverage.check(&cut(25)), Ok(()));
        assert_eq!(coverage.ends(), [(1, 25)].into());
        // A copy from a lagging replica changes nothing.
        coverage.add_copy(1, 12);
        assert_eq!(coverage.check(&cut(25)), Ok(()));
    }
}
