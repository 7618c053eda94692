//! The journal's in-memory index: its segments, the entries that pin them, and each shard's latest
//! state.
//!
//! Invariants: segment numbers are consecutive, and only the last segment is written. A pin is a
//! shard's highest index in a segment that has not been replaced since; the last segment's pins are
//! updated only when the next segment begins. After a tombstone a shard pins nothing until it has
//! new records.

use super::frame::Item;
use super::root::Summary;
use quorate_base::{Index, ShardId, Term};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Shards in one journal, so that a segment's start frame fits the frame limit.
/// At the bound: the process stops.
pub const SHARDS_MAX: usize = 128 * 1024;

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    segments: VecDeque<Segment>,
    shards: BTreeMap<ShardId, Known>,
}

/// A segment that holds frames.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    pins: BTreeMap<ShardId, Index>,
}

#[derive(Debug, Default)]
struct Known {
    /// Empty: none.
    state: Vec<u8>,
    /// The index of the latest entry; 0: none.
    last: Index,
    last_term: Term,
    /// The segment that holds it.
    last_in: u64,
    /// The shard's table must contain the entries up to this index.
    trimmed: Index,
}

impl Ledger {
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.segments.iter().map(|it| it.number)
    }

    /// Returns the segment being written.
    pub(crate) fn current(&self) -> Option<&Segment> {
        self.segments.back()
    }

    /// Returns the number of the oldest live segment.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.segments.front().map(|segment| segment.number)
    }

    /// Returns the number of the oldest segment left after releasing `count`.
    pub(crate) fn oldest_after(&self, count: usize) -> u64 {
        self.segments[count].number
    }

    /// Returns the total size of the segments.
    pub(crate) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Starts a new segment.
    pub(crate) fn begin(&mut self, number: u64, bytes: u64) {
        if let Some(current) = self.segments.back_mut() {
            assert_eq!(current.number + 1, number, "segment numbers have no gaps");
            for (shard, pin) in &mut current.pins {
                *pin = self.shards[shard].last;
            }
        }
        self.segments.push_back(Segment { number, bytes, pins: BTreeMap::new() });
    }

    /// Records an item written to, or read from, the current segment.
    #[inline]
    pub(crate) fn note(&mut self, item: &Item<'_>) {
        match *item {
            Item::Entry { shard, term, index, .. } => self.note_entry(shard, term, index),
            Item::State { shard, state: [] } => self.forget(shard),
            Item::State { shard, state } => {
                let known = self.known(shard);
                known.state.clear();
                known.state.extend_from_slice(state);
            }
            Item::Trimmed { shard, index } => self.known(shard).trimmed = index,
        }
    }

    #[inline]
    fn note_entry(&mut self, shard: ShardId, term: Term, index: Index) {
        let current = self.segments.back().expect("an entry lies in a segment").number;
        let known = self.known(shard);
        let replaces = index <= known.last;
        let first_here = known.last_in != current;
        (known.last, known.last_term) = (index, term);
        known.last_in = current;
        known.trimmed = known.trimmed.min(index.saturating_sub(1));
        let trimmed = known.trimmed;
        if first_here {
            let segment = self.segments.back_mut().expect("checked above");
            segment.pins.insert(shard, index);
        }
        if replaces {
            let older = self.segments.len() - 1;
            for segment in self.segments.iter_mut().take(older) {
                if let Some(pin) = segment.pins.get_mut(&shard) {
                    *pin = (*pin).min(index.saturating_sub(1));
                    if *pin <= trimmed {
                        segment.pins.remove(&shard);
                    }
                }
            }
        }
    }

    /// Applies a shard's tombstone.
    fn forget(&mut self, shard: ShardId) {
        self.shards.remove(&shard);
        for segment in &mut self.segments {
            segment.pins.remove(&shard);
        }
    }

    fn known(&mut self, shard: ShardId) -> &mut Known {
        self.shards.entry(shard).or_default()
    }

    /// Asserts that records of these shards stay within [`SHARDS_MAX`].
    pub(crate) fn assert_takes(&self, shards: impl Iterator<Item = ShardId>) {
        let new: BTreeSet<ShardId> =
            shards.filter(|shard| !self.shards.contains_key(shard)).collect();
        let all = self.shards.len() + new.len();
        assert!(all <= SHARDS_MAX, "a journal keeps at most {SHARDS_MAX} shards, not {all}");
    }

    /// Returns the index of the shard's latest entry, or 0.
    pub(crate) fn last(&self, shard: ShardId) -> Index {
        self.shards.get(&shard).map_or(0, |known| known.last)
    }

    /// Whether the shard has a state.
    pub(crate) fn has_state(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|known| !known.state.is_empty())
    }

    /// Whether the journal could not tell that a table at index `durable` is missing, or demands more
    /// of it.
    pub(crate) fn misjudges(&self, shard: ShardId, durable: Index) -> bool {
        let (last, trimmed) = self.shards.get(&shard).map_or((0, 0), |it| (it.last, it.trimmed));
        durable < trimmed || durable > last.max(trimmed)
    }

    /// Returns the index up to which each table must contain its shard.
    pub(crate) fn required(&self) -> impl Iterator<Item = (ShardId, Index)> + Clone {
        let shards = self.shards.iter().map(|(&shard, known)| (shard, known.trimmed));
        shards.filter(|(_, index)| *index > 0)
    }

    /// Returns the shards' part of the root.
    pub(crate) fn summary(&self) -> BTreeMap<ShardId, Summary> {
        let summary = |known: &Known| Summary {
            state: known.state.clone(),
            required: known.trimmed,
            last: (known.last, known.last_term),
        };
        self.shards.iter().map(|(&shard, known)| (shard, summary(known))).collect()
    }

    /// Returns the items of a new segment's start frame.
    pub(crate) fn start_items(&self) -> impl Iterator<Item = Item<'_>> + Clone {
        self.shards.iter().flat_map(|(&shard, known)| {
            let state = Item::State { shard, state: &known.state };
            let trimmed = Item::Trimmed { shard, index: known.trimmed };
            let state = (!known.state.is_empty()).then_some(state);
            let trimmed = (known.trimmed > 0).then_some(trimmed);
            state.into_iter().chain(trimmed)
        })
    }

    /// Removes the pins of entries that are durable in the store. Returns how many of the oldest
    /// segments can be released, never including the current one.
    pub(crate) fn learn(&mut self, durable: &dyn Fn(ShardId) -> Index) -> usize {
        let older = self.segments.len().saturating_sub(1);
        let shards = &mut self.shards;
        // Behind a pinned segment too: recovery keeps the entries above `trimmed` in memory.
        for segment in self.segments.iter_mut().take(older) {
            segment.pins.retain(|&shard, pin| {
                let durable = durable(shard);
                if let Some(known) = shards.get_mut(&shard) {
                    known.trimmed = known.trimmed.max(durable.min(known.last));
                }
                *pin > durable
            });
        }
        self.segments.iter().take(older).take_while(|segment| segment.pins.is_empty()).count()
    }

    /// Returns the shards that may pin a segment below `number`.
    pub(crate) fn pins_below(&self, number: u64) -> BTreeSet<ShardId> {
        let older = self.segments.iter().take_while(|segment| segment.number < number);
        older.flat_map(|segment| segment.pins.keys().copied()).collect()
    }

    /// Removes the oldest segment.
    pub(crate) fn release(&mut self) -> Segment {
        assert!(self.segments.len() > 1, "the current segment stays");
        let segment = self.segments.pop_front().expect("checked above");
        let oldest = self.oldest().expect("the current segment stays");
        self.shards.retain(|_, known| {
            !known.state.is_empty() || known.trimmed > 0 || known.last_in >= oldest
        });
        segment
    }

    /// Returns the shards that pin the oldest pinned segment, excluding the current one. Earlier
    /// segments are released by the trim that follows a flush of one of these shards.
    pub(crate) fn pins(&self) -> impl Iterator<Item = ShardId> + '_ {
        let older = self.segments.len().saturating_sub(1);
        let pinned = self.segments.iter().take(older).find(|segment| !segment.pins.is_empty());
        pinned.into_iter().flat_map(|segment| segment.pins.keys().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unpinned_segment_does_not_hide_the_pins_of_the_next() {
        let mut ledger = Ledger::default();
        ledger.begin(1, 1);
        ledger.note(&Item::State { shard: 3, state: b"s" });
        ledger.begin(2, 1);
        ledger.note(&Item::Entry { shard: 7, term: 1, index: 1, payload: b"e" });
        ledger.begin(3, 1);
        assert_eq!(ledger.pins().collect::<Vec<_>>(), [7]);
    }

    #[test]
    fn rewritten_entries_unpin_their_old_segment() {
        let entry = |shard, index| Item::Entry { shard, term: 1, index, payload: b"e" };
        let mut ledger = Ledger::default();
        ledger.begin(1, 1);
        (1..=9).for_each(|index| ledger.note(&entry(7, index)));
        ledger.begin(2, 1);
        assert_eq!(ledger.learn(&|_| 5), 0);
        assert_eq!(ledger.pins().collect::<Vec<_>>(), [7]);
        (6..=9).for_each(|index| ledger.note(&entry(7, index)));
        assert_eq!(ledger.pins().count(), 0);
        assert_eq!((ledger.learn(&|_| 5), ledger.last(7)), (1, 9));
    }

    #[test]
    fn an_idle_shard_does_not_hide_the_checkpoint_of_a_busy_one() {
        let mut ledger = Ledger::default();
        for (segment, shard) in [(1, 7), (2, 8), (3, 8)] {
            ledger.begin(segment, 1);
            ledger.note(&Item::Entry { shard, term: 1, index: segment, payload: b"e" });
        }
        assert_eq!(ledger.learn(&|shard| if shard == 8 { 2 } else { 0 }), 0);
        assert_eq!(Vec::from_iter(ledger.required()), [(8, 2)]);
    }

    #[test]
    fn only_entries_after_a_tombstone_pin_segments() {
        let entry = |shard, index| Item::Entry { shard, term: 1, index, payload: b"e" };
        let mut ledger = Ledger::default();
        ledger.begin(1, 1);
        ledger.note(&Item::State { shard: 7, state: b"s" });
        ledger.note(&entry(7, 50));
        ledger.begin(2, 1);
        ledger.note(&entry(7, 51));
        assert_eq!(ledger.learn(&|_| 50), 1);
        ledger.note(&Item::State { shard: 7, state: b"" });
        assert_eq!((ledger.last(7), ledger.start_items().count()), (0, 0));
        ledger.note(&entry(7, 3));
        ledger.begin(3, 1);
        // The first segment is unpinned; the second is pinned by the entry after the tombstone.
        assert_eq!(ledger.learn(&|_| 2), 1);
        ledger.release();
        assert_eq!(ledger.pins().collect::<Vec<_>>(), [7]);
        assert_eq!(ledger.learn(&|_| 3), 1);
    }
}
