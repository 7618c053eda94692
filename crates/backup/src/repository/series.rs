//! A series as seen through its object names.

use super::Place;
use super::names::{Name, SeriesName};
use quorate_base::{Index, Millis, ShardId};
use std::collections::BTreeMap;

/// Cuts at least this far apart belong to separate restorable ranges.
const CUTS_APART_MS: Millis = 5_000;

/// Table copies of all shards of a cluster, and the log that follows them.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    pub(super) name: SeriesName,
    /// Ascending.
    pub(super) objects: Vec<Object>,
}

/// An entry of the listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Object {
    pub(super) name: Name,
    pub(super) bytes: u64,
}

/// A copy of a shard's table, possibly incomplete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Copy {
    pub(super) number: u64,
    /// The last index that the copy contains.
    pub(super) applied: Index,
    /// The first log object that may have later entries.
    pub(super) log: u64,
    pub(super) is_complete: bool,
    /// Its pieces in order.
    pub(super) objects: Vec<Object>,
}

impl Series {
    /// Returns the name, which begins with the start time.
    pub(crate) fn name(&self) -> String {
        self.name.to_string()
    }

    /// Returns the id of the cluster or standalone node.
    pub(crate) fn cluster(&self) -> u64 {
        self.name.cluster
    }

    pub(crate) fn began(&self) -> Millis {
        self.name.began
    }

    /// Whether an archiver has claimed the series and not released it.
    pub(crate) fn has_writer(&self) -> bool {
        self.objects.iter().any(|object| object.name == Name::Writer)
    }

    /// Returns the total size of the objects.
    pub(crate) fn bytes(&self) -> u64 {
        self.objects.iter().map(|object| object.bytes).sum()
    }

    /// The times of the first and the last cut that can be restored.
    pub(crate) fn restorable(&self) -> Option<(Millis, Millis)> {
        let since = self.since();
        let mut cuts = self.logs().filter_map(|log| log.cuts).filter(|(_, last)| *last >= since);
        let (first, last) = cuts.next()?;
        Some((first.max(since), cuts.next_back().map_or(last, |(_, last)| last)))
    }

    /// Returns the time ranges within which point-in-time restore is possible.
    pub(crate) fn ranges(&self) -> Vec<(Millis, Millis)> {
        let (since, mut ranges) = (self.since(), Vec::<(Millis, Millis)>::new());
        for (first, last) in self.logs().filter_map(|log| log.cuts) {
            match ranges.last_mut() {
                _ if last < since => {}
                Some((_, end)) if follows(*end, first) => *end = last,
                _ => ranges.push((first.max(since), last)),
            }
        }
        ranges
    }

    /// Returns the time before which cuts have expired.
    pub(super) fn since(&self) -> Millis {
        self.kept().0
    }

    /// Returns the retention horizon: the oldest valid cut time and the first retained log object.
    pub(super) fn kept(&self) -> (Millis, u64) {
        let since = |object: &Object| match object.name {
            Name::Since { time, log } => Some((time, log)),
            _ => None,
        };
        self.objects.iter().filter_map(since).max().unwrap_or_default()
    }

    /// The log in its order.
    pub(super) fn logs(&self) -> impl DoubleEndedIterator<Item = Log> {
        self.objects.iter().filter_map(|object| match object.name {
            Name::Log { number, cuts } => Some(Log { number, cuts, object: *object }),
            _ => None,
        })
    }

    /// The copies of each shard, the oldest first.
    pub(super) fn copies(&self) -> BTreeMap<ShardId, Vec<Copy>> {
        let mut shards: BTreeMap<ShardId, Vec<Copy>> = BTreeMap::new();
        for object in &self.objects {
            let Name::Table { shard, copy, number, applied, log, last } = object.name else {
                continue;
            };
            let copies = shards.entry(shard).or_default();
            if copies.last().is_none_or(|found| found.number != copy) {
                copies.push(Copy { number: copy, applied, log, ..Copy::default() });
            }
            let found = copies.last_mut().expect("one was just pushed");
            // Objects are ordered, so that a missing one shows.
            found.is_complete = last && number == found.objects.len() as u64;
            found.objects.push(*object);
        }
        shards
    }

    pub(super) fn place(&self, object: &Object) -> Place {
        Place { path: self.name.path(&object.name), bytes: object.bytes }
    }
}

/// An object of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Log {
    pub(super) number: u64,
    /// The times of its first and last cuts.
    pub(super) cuts: Option<(Millis, Millis)>,
    pub(super) object: Object,
}

/// Whether two cuts are close enough to belong to one restorable range.
pub(super) fn follows(cut: Millis, next: Millis) -> bool {
    next < cut + CUTS_APART_MS
}

/// Chooses the copy for a cut in log object `at`: the newest that contains nothing past `end`. If
/// any copy has a gapless log up to the cut, this one does.
pub(super) fn copy_for(copies: &[Copy], at: u64, end: Index) -> Option<&Copy> {
    // A copy made after the cut may lack entries that are in earlier log objects.
    let is_whole = |copy: &Copy| copy.log <= at || copy.applied == end;
    let fits = |copy: &&Copy| copy.is_complete && copy.applied <= end && is_whole(copy);
    // A copy from after the cut comes without the batches that other replicas had then.
    copies.iter().filter(fits).max_by_key(|copy| (copy.applied, copy.log <= at, copy.log))
}

/// The first log object that may have batches of other replicas for a cut in log object number `at`.
///
/// The archiver collects those batches again when a copy begins. Cuts that are being written or waiting
/// at that time, in the next two log objects, still depend on the collection before.
pub(super) fn first_log_with_batches(copies: &[Copy], at: u64) -> u64 {
    let precedes_cut = |copy: &&Copy| copy.number == 0 || copy.log + 2 <= at;
    copies.iter().filter(precedes_cut).map(|copy| copy.log).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(names: &[&str]) -> Series {
        let object = |name: &&str| Object { name: Name::parse(name).unwrap(), bytes: 10 };
        let mut objects: Vec<_> = names.iter().map(object).collect();
        objects.sort_unstable();
        Series { name: SeriesName::new(0, 1), objects }
    }

    #[test]
    fn cuts_next_to_a_new_copy_need_the_batches_of_the_previous_one() {
        let names = ["table-00001-0000-000000-50-3-end", "table-00001-0001-000000-50-7-end"];
        let copies = &series(&names).copies()[&1];
        assert_eq!([3, 7, 8, 9].map(|at| first_log_with_batches(copies, at)), [3, 3, 3, 7]);
        // Retention has deleted the previous copy: all of the remaining log is read.
        assert_eq!([8, 9].map(|at| first_log_with_batches(&copies[1..], at)), [0, 7]);
    }

    #[test]
    fn a_listing_shows_which_copies_are_complete() {
        let series = series(&[
            "table-00001-0000-000000-50-0",
            "table-00001-0000-000001-50-0-end",
            "table-00001-0001-000000-60-2",
            "table-00001-0002-000001-70-2-end",
            "table-00002-0000-000000-8-0-end",
        ]);
        let copies = series.copies();
        let complete = |shard| copies[&shard].iter().map(|copy| copy.is_complete);
        assert!(complete(1).eq([true, false, false]) && complete(2).eq([true]));
        assert_eq!(copy_for(&copies[&1], 0, 100).unwrap().applied, 50);
        assert_eq!(copy_for(&copies[&1], 0, 49), None);
    }

    #[test]
    fn a_listing_shows_what_can_be_restored() {
        assert_eq!(series(&["writer", "log-0000000000"]).restorable(), None);
        let mut names = vec!["log-0000000000", "log-0000000001-5-9", "log-0000000002-12-19"];
        assert_eq!(series(&names).ranges(), [(5, 19)]);
        names.push("log-0000000003-99000-99001");
        assert_eq!(series(&names).ranges(), [(5, 19), (99_000, 99_001)]);
        names.pop();
        assert_eq!(series(&names).restorable(), Some((5, 19)));
        names.extend(["since-7-1", "since-3-0"]);
        assert_eq!(series(&names).restorable(), Some((7, 19)));
        names.push("since-20-3");
        assert_eq!(series(&names).restorable(), None);
    }

    #[test]
    fn a_listing_shows_short_gaps_and_lost_objects() {
        let mut names = vec!["log-0000000000-5-9", "log-0000000002-8000-9000"];
        assert_eq!(series(&names).ranges(), [(5, 9), (8_000, 9_000)]);
        assert_eq!(series(&names).holes(0).0.pop().map(|it| it.log), Some(1));
        names.push("since-8000-2");
        assert_eq!(series(&names).holes(0).0.pop().map(|it| it.log), None);
    }
}
