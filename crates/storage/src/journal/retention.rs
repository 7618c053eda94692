//! Retains trimmed segments for lagging followers and absent archivers.
//!
//! A retained segment precedes the oldest one that frames name as needed. So it does not count
//! towards the journal's size, and recovery, also that of earlier releases, removes it unread.
//!
//! Segments are retained from the oldest one that holds a follower's next entry. Once that is lost to
//! the limit, the follower needs a snapshot and retains nothing.

use super::{Disk, Journal, JournalError, Prepared, ReadPlan};
use quorate_base::Millis;
use quorate_base::{Index, ShardId};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// Extents in the journal's index, of 64 bytes each.
/// At the bound: the oldest retained segments are freed.
const EXTENTS_MAX: usize = 256 * 1024;

#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The retained segments, oldest first.
    pub(super) segments: VecDeque<Prepared>,
    /// For each shard with a lagging replica, the last index that all replicas have.
    needed_after: BTreeMap<ShardId, Index>,
    bytes_max: u64,
    /// See [`Journal::hold`].
    held: Range<Millis>,
    /// When the held segments were trimmed, by number.
    trimmed_at: BTreeMap<u64, Millis>,
}

impl<D: Disk> Journal<D> {
    /// Asks to retain the entries of `shard` after this index. `None` withdraws the request.
    pub fn retain(&mut self, shard: ShardId, after: Option<Index>) {
        match after {
            Some(after) => self.retention.needed_after.insert(shard, after),
            None => self.retention.needed_after.remove(&shard),
        };
    }

    /// Asks to retain all segments that were trimmed in `period`, which ends now, and those that follow. An
    /// empty period withdraws the request.
    pub fn hold(&mut self, period: Range<Millis>) {
        self.retention.trimmed_at.retain(|_, at| !period.is_empty() && *at >= period.start);
        self.retention.held = period;
    }

    /// Returns the entries of `shard` that follow `after`, if the journal still has the first.
    pub fn locate(&self, shard: ShardId, after: Index) -> Option<ReadPlan> {
        self.extents.plan(shard, after)
    }

    /// Returns the size of the retained segments.
    pub fn retained_bytes(&self) -> u64 {
        self.retention.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Retains segments only while they and [`Journal::trimmable_bytes`] fit in `bytes_max`, initially
    /// 0. Returns the bytes freed or recycled.
    pub fn limit_retained(&mut self, bytes_max: u64) -> Result<u64, JournalError> {
        self.check()?;
        self.retention.bytes_max = bytes_max;
        self.free_released()
    }

    /// Frees the oldest retained segment if no follower needs it, and returns whether it did. Freeing
    /// all at once would delay appends.
    pub fn free_unneeded(&mut self) -> Result<bool, JournalError> {
        self.check()?;
        if self.retention.segments.front().is_none_or(|oldest| self.is_needed(oldest.number)) {
            return Ok(false);
        }
        self.release_oldest_retained();
        self.free_released().map(|_| true)
    }

    /// Retains or releases a segment that has just been trimmed.
    pub(super) fn retire(&mut self, segment: Prepared) {
        self.retention.segments.push_back(segment);
        if !self.retention.held.is_empty() {
            self.retention.trimmed_at.insert(segment.number, self.retention.held.end);
        }
        if self.retention.segments.len() == 1 && !self.is_needed(segment.number) {
            self.release_oldest_retained();
        }
    }

    /// Releases the retained segments that exceed a limit or precede a wipe.
    pub(super) fn release_excess(&mut self) {
        while let Some(oldest) = self.retention.segments.front()
            && (oldest.number < self.wiped_below
                || self.retained_bytes() + self.trimmable_bytes() > self.retention.bytes_max
                || self.extents.count() > EXTENTS_MAX)
        {
            self.release_oldest_retained();
        }
    }

    fn is_needed(&self, segment: u64) -> bool {
        let needed = self.retention.needed_after.iter();
        self.retention.trimmed_at.contains_key(&segment)
            || needed
                .filter_map(|(shard, after)| self.extents.find(*shard, *after))
                .any(|it| it.segment == segment)
    }

    fn release_oldest_retained(&mut self) {
        let segment = self.retention.segments.pop_front().expect("the caller has seen one");
        self.retention.trimmed_at.remove(&segment.number);
        self.extents.forget_upto(segment.number);
        self.released.push_back(segment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::{BLOCK_BYTES, MemoryDisk, Options};
    use quorate_log::{Body, Entry, Record};

    const SEGMENT_BYTES: u64 = 8 * BLOCK_BYTES as u64;
    const OPTIONS: Options = Options { segment_bytes: SEGMENT_BYTES, prepared_max: 1, id: 1 };

    fn entry(shard: ShardId, term: u64, index: Index) -> Entry {
        Entry { term, index, payload: format!("{shard} {term} {index}").into_bytes().into() }
    }

    fn record(shard: ShardId, term: u64, index: Index) -> Record {
        Record { shard, body: Body::Entry(entry(shard, term, index)) }
    }

    /// Returns six segments of five entries a shard, trimmed while shard 1 is needed after 7.
    fn trimmed() -> Journal<MemoryDisk> {
        let (mut journal, _) = Journal::open(MemoryDisk::default(), OPTIONS).unwrap();
        journal.limit_retained(u64::MAX).unwrap();
        journal.retain(1, Some(7));
        for index in 1..=30 {
            journal.append(&[record(0, 1, index), record(1, 1, index)], true).unwrap();
        }
        journal.trim(&|_| 30).unwrap();
        journal
    }

    fn read(journal: &Journal<MemoryDisk>, after: Index) -> Vec<Entry> {
        let mut entries = Vec::new();
        while let Some(extent) = journal.locate(1, after + entries.len() as u64) {
            entries.extend(extent.read(journal.disk()).unwrap());
        }
        entries
    }

    #[test]
    fn segments_stay_until_the_follower_has_passed_them() {
        let mut journal = trimmed();
        assert_eq!((journal.trimmable_bytes(), journal.retained_bytes()), (0, 4 * SEGMENT_BYTES));
        assert_eq!(read(&journal, 7), Vec::from_iter((8..=30).map(|index| entry(1, 1, index))));
        assert_eq!(read(&journal, 4), []);
        journal.retain(1, Some(20));
        while journal.free_unneeded().unwrap() {}
        assert_eq!((journal.retained_bytes(), read(&journal, 20).len()), (SEGMENT_BYTES, 10));
    }

    #[test]
    fn a_follower_beyond_the_limit_retains_nothing() {
        let mut journal = trimmed();
        let extent = journal.locate(1, 7).unwrap();
        assert_eq!(journal.limit_retained(3 * SEGMENT_BYTES).unwrap(), SEGMENT_BYTES);
        while journal.free_unneeded().unwrap() {}
        assert_eq!((journal.retained_bytes(), extent.read(journal.disk())), (0, None));
    }

    #[test]
    fn recovery_removes_retained_segments_unread_and_indexes_the_others() {
        let (journal, recovered) = Journal::open(trimmed().into_disk(), OPTIONS).unwrap();
        assert_eq!((recovered.report.segments, journal.disk().numbers()[0]), (1, 6));
        assert_eq!((read(&journal, 7).len(), read(&journal, 25).len()), (0, 5));
    }

    #[test]
    fn a_wipe_removes_retained_segments() {
        let mut journal = trimmed();
        assert!(journal.begin_wipe().unwrap() && !journal.is_wiped());
        journal.trim(&|_| 30).unwrap();
        assert!(journal.is_wiped());
        assert_eq!(journal.disk().numbers(), [7]);
    }

    #[test]
    fn replaced_removed_and_corrupt_entries_are_not_read() {
        let mut journal = trimmed();
        journal.append(&[record(1, 1, 31), record(1, 1, 32), record(1, 2, 32)], true).unwrap();
        assert_eq!(read(&journal, 30), [entry(1, 1, 31), entry(1, 2, 32)]);
        journal.disk_mut().bytes_mut(2).unwrap()[3 * BLOCK_BYTES + 97] ^= 1;
        assert_eq!(journal.locate(1, 7).unwrap().read(journal.disk()), None);
        journal.append(&[Record { shard: 1, body: Body::State(Vec::new()) }], true).unwrap();
        assert_eq!(read(&journal, 30), []);
    }

    #[test]
    fn a_read_spans_segments_and_ends_before_a_corrupt_one() {
        let mut journal = trimmed();
        let plan = journal.locate(1, 7).unwrap();
        assert_eq!(plan.read(journal.disk()).unwrap().len(), 23);
        journal.disk_mut().bytes_mut(4).unwrap()[3 * BLOCK_BYTES + 97] ^= 1;
        assert_eq!(plan.read(journal.disk()).unwrap().len(), 8);
    }

    #[test]
    fn a_large_frame_is_returned_in_parts() {
        let mut journal = trimmed();
        let large = |index| Entry { term: 1, index, payload: vec![7; 400 << 10].into() };
        let records =
            [31, 32, 33].map(|index| Record { shard: 1, body: Body::Entry(large(index)) });
        journal.append(&records, true).unwrap();
        assert_eq!(journal.locate(1, 30).unwrap().read(journal.disk()).unwrap().len(), 2);
        assert_eq!(read(&journal, 30).len(), 3);
    }
}
