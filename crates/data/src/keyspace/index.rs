//! The keys of one shard in memory: a hash table whose buckets are also in hash order.
//!
//! A key's *place hash* is its slot (14 bits) and then 49 bits of a keyed hash, below 2^63. The
//! shard's range of place hashes is cut into segments, each a hash table of at most
//! [`SEGMENT_KEYS_MAX`] keys. So a lookup costs one search among segment starts and one probe, growth
//! never rehashes more than a few segments, and iteration by place hash (SCAN cursors, range copies,
//! flushes) resumes anywhere without state.
//!
//! A full segment and its two neighbours become four, as the nodes of a B*-tree do. That keeps tables
//! about three quarters full. Halving would leave them less than half full, and all at the same time,
//! since hashes fill them evenly.

use crate::place::place_hash;
use crate::value::WARM_MAX;
use crate::value::entry::Entry;
use hashbrown::HashTable;
use quorate_base::Prng;
use smallvec::SmallVec;
use std::hint::black_box;

/// A segment splits when it reaches this many keys: seven eighths of 2,048 buckets.
pub(crate) const SEGMENT_KEYS_MAX: usize = 1792;

/// Number of segments, including the full one, whose keys are redistributed.
const SHARING: usize = 3;

/// The most keys per segment after redistribution.
const SHARE_KEYS_MAX: usize = 1500;

/// Keys in segments, ordered by place hash between segments.
#[derive(Debug)]
pub struct Index {
    /// The smallest place hash of each segment, ascending; the first is 0.
    starts: Vec<u64>,
    segments: Vec<HashTable<Entry>>,
    len: usize,
    /// Seed of the place hash, to rehash entries when a segment grows or splits.
    seed: u64,
}

impl Index {
    /// An empty index for place hashes made with `seed`.
    pub fn new(seed: u64) -> Self {
        Self { starts: vec![0], segments: vec![HashTable::new()], len: 0, seed }
    }

    /// The number of entries, tombstones included.
    pub fn len(&self) -> usize {
        self.len
    }

    /// True without entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The entry of `key`, whose place hash is `place`.
    #[inline]
    pub fn get(&self, place: u64, key: &[u8]) -> Option<&Entry> {
        self.segments[self.segment_of(place)].find(bucket_hash(place), |e| e.key() == key)
    }

    /// Returns the entry of `key` for modification.
    #[inline]
    pub fn get_mut(&mut self, place: u64, key: &[u8]) -> Option<&mut Entry> {
        let segment = self.segment_of(place);
        self.segments[segment].find_mut(bucket_hash(place), |e| e.key() == key)
    }

    /// The first entry at `place`, whichever key it has; for [`crate::Db::warm`].
    #[inline]
    pub(crate) fn first_at(&self, place: u64) -> Option<&Entry> {
        self.segments[self.segment_of(place)].iter_hash(bucket_hash(place)).next()
    }

    /// Prefetches the entries at these places into the CPU cache.
    pub(crate) fn warm(&self, places: &[u64]) {
        let entries: SmallVec<[&Entry; WARM_MAX]> =
            places.iter().filter_map(|&place| self.first_at(place)).collect();
        warm(entries);
    }

    /// The seed of the place hash.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The slot that a collection being changed was taken from.
    pub(crate) fn placeholder_mut(&mut self, place: u64) -> &mut Entry {
        let segment = self.segment_of(place);
        self.segments[segment]
            .find_mut(bucket_hash(place), Entry::is_placeholder)
            .expect("a collection being changed leaves a placeholder")
    }

    /// Inserts an entry whose key is not present.
    pub fn insert(&mut self, place: u64, entry: Entry) {
        let mut at = self.segment_of(place);
        if is_full(&self.segments[at]) {
            self.redistribute(at);
            at = self.segment_of(place);
        }
        insert(&mut self.segments[at], self.seed, place, entry);
        self.len += 1;
    }

    /// Like [`Index::insert`], for entries in place order. Fills segments completely.
    pub(crate) fn insert_in_order(&mut self, place: u64, entry: Entry) {
        let (at, seed) = (self.segment_of(place), self.seed);
        let segment = &mut self.segments[at];
        let is_later = |entry: &Entry| place_hash(seed, entry.key()) >= place;
        if is_full(segment) && place > self.starts[at] && !segment.iter().any(is_later) {
            self.segments.insert(at + 1, HashTable::with_capacity(SEGMENT_KEYS_MAX));
            self.starts.insert(at + 1, place);
        }
        self.insert(place, entry);
    }

    /// Removes and returns the entry of `key`.
    pub fn remove(&mut self, place: u64, key: &[u8]) -> Option<Entry> {
        let at = self.segment_of(place);
        let seed = self.seed;
        let segment = &mut self.segments[at];
        let found = segment.find_entry(bucket_hash(place), |e| e.key() == key).ok()?;
        let (entry, _) = found.remove();
        self.len -= 1;
        if segment.is_empty() {
            if self.segments.len() > 1 {
                self.segments.remove(at);
                self.starts.remove(at);
                self.starts[0] = 0;
            }
        } else if segment.len() * 8 < segment.capacity() {
            segment.shrink_to(segment.len() * 2, |e| bucket_hash(place_hash(seed, e.key())));
        }
        Some(entry)
    }

    /// Like [`Index::at_place_mut`], for reading.
    pub(crate) fn at_place(&self, place: u64) -> impl Iterator<Item = &Entry> {
        let candidates = self.segments[self.segment_of(place)].iter_hash(bucket_hash(place));
        candidates.filter(move |e| place_hash(self.seed, e.key()) == place)
    }

    /// Every entry whose place hash is exactly `place` (more than one only by collision).
    pub fn at_place_mut(&mut self, place: u64) -> impl Iterator<Item = &mut Entry> {
        let segment = self.segment_of(place);
        let seed = self.seed;
        self.segments[segment]
            .iter_hash_mut(bucket_hash(place))
            .filter(move |e| place_hash(seed, e.key()) == place)
    }

    /// Appends to `out` the first entries with place hashes from `from` on, in place order: a few
    /// more than `limit` if the segment that holds `from` has as many, in whole blocks of
    /// 2^`block_bits` places. Returns where to go on, unless nothing is left.
    pub(crate) fn some_from<'a>(
        &'a self,
        from: u64,
        limit: usize,
        block_bits: u32,
        out: &mut Vec<(u64, &'a Entry)>,
    ) -> Option<u64> {
        let at = self.segment_of(from);
        let next_segment = self.starts.get(at + 1).copied();
        let mut found: Vec<(u64, &Entry)> = self.segments[at]
            .iter()
            .map(|e| (place_hash(self.seed, e.key()), e))
            .filter(|(place, _)| *place >= from)
            .collect();
        let mut next = next_segment;
        if found.len() > limit {
            let (_, &mut (last, _), _) = found.select_nth_unstable_by_key(limit, |(p, _)| *p);
            let end = ((last >> block_bits) + 1) << block_bits;
            if next_segment.is_none_or(|start| end < start) {
                found.retain(|(place, _)| *place < end);
                next = Some(end);
            }
        }
        // Compare names only on a tie, to avoid cache misses.
        found.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.key().cmp(b.1.key())));
        out.append(&mut found);
        next
    }

    /// How many segments there are.
    pub(crate) fn segments(&self) -> usize {
        self.segments.len()
    }

    /// Returns the unordered entries of the segment containing `place`, and the start of the next
    /// segment, wrapping around.
    pub(crate) fn segment_from(&self, place: u64) -> (impl Iterator<Item = &Entry>, u64) {
        let at = self.segment_of(place);
        (self.segments[at].iter(), self.starts.get(at + 1).copied().unwrap_or(0))
    }

    /// All entries, in no order.
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.segments.iter().flat_map(HashTable::iter)
    }

    /// Like [`Index::segment_from`], for modification.
    pub(crate) fn segment_from_mut(
        &mut self,
        place: u64,
    ) -> (impl Iterator<Item = &mut Entry>, u64) {
        let at = self.segment_of(place);
        (self.segments[at].iter_mut(), self.starts.get(at + 1).copied().unwrap_or(0))
    }

    /// Leaves an empty index with the same seed.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.seed))
    }

    pub(crate) fn into_entries(self) -> impl Iterator<Item = Entry> {
        self.segments.into_iter().flatten()
    }

    /// An entry picked at random, each about as likely; may be a tombstone.
    pub fn random(&self, prng: &mut Prng) -> Option<&Entry> {
        if self.len == 0 {
            return None;
        }
        let mut nth = prng.below(self.len as u64) as usize;
        for segment in &self.segments {
            if nth < segment.len() {
                return segment.iter().nth(nth);
            }
            nth -= segment.len();
        }
        unreachable!("the segments hold {} entries together", self.len)
    }

    /// The bytes of the tables themselves, without what entries point to.
    pub fn table_bytes(&self) -> usize {
        self.segments.iter().map(HashTable::allocation_size).sum()
    }

    #[inline]
    fn segment_of(&self, place: u64) -> usize {
        self.starts.partition_point(|&start| start <= place) - 1
    }

    /// Redistributes the keys of a full segment and its neighbours.
    fn redistribute(&mut self, at: usize) {
        let end = self.segments.len().min(at.saturating_sub(SHARING / 2) + SHARING);
        let sharing = end.saturating_sub(SHARING)..end;
        let old: Vec<Entry> = self.segments.drain(sharing.clone()).flatten().collect();
        let mut places = Vec::with_capacity(old.len());
        for some in old.chunks(WARM_MAX) {
            warm(some);
            places.extend(some.iter().map(|entry| place_hash(self.seed, entry.key())));
        }
        let mut starts = vec![self.starts[sharing.start]];
        starts.extend(quantiles(places.clone(), old.len().div_ceil(SHARE_KEYS_MAX)));
        // Keys with one place stay together, however many they are.
        starts.dedup();
        let mut segments: Vec<_> =
            starts.iter().map(|_| HashTable::with_capacity(SEGMENT_KEYS_MAX)).collect();
        for (place, entry) in places.into_iter().zip(old) {
            let at = starts.partition_point(|&start| start <= place) - 1;
            insert(&mut segments[at], self.seed, place, entry);
        }
        self.segments.splice(sharing.start..sharing.start, segments);
        self.starts.splice(sharing, starts);
    }
}

/// Whether one more key would make a table larger than that of a segment may be. Removed keys use up
/// its capacity, too; a table that is at most half full gets it back without growing.
#[inline]
fn is_full(segment: &HashTable<Entry>) -> bool {
    segment.len() == segment.capacity() && segment.len() > SEGMENT_KEYS_MAX / 2
}

#[inline]
fn insert(segment: &mut HashTable<Entry>, seed: u64, place: u64, entry: Entry) {
    let rehash = |entry: &Entry| bucket_hash(place_hash(seed, entry.key()));
    segment.insert_unique(bucket_hash(place), entry, rehash);
}

fn warm<'a>(entries: impl IntoIterator<Item = &'a Entry>) {
    black_box(entries.into_iter().fold(0, |sum, entry| sum ^ entry.warm()));
}

/// Returns the ascending split points that divide `places` into equal parts.
fn quantiles(mut places: Vec<u64>, parts: usize) -> Vec<u64> {
    let part_len = places.len() / parts;
    let mut rest = &mut places[..];
    let mut split_points = Vec::new();
    for _ in 1..parts {
        split_points.push(*rest.select_nth_unstable(part_len).1);
        rest = &mut rest[part_len..];
    }
    split_points
}

/// Place hashes of one segment share their high bits; the table takes its tag from the top bits
/// and its bucket from the bottom ones, so the varying bits move there.
#[inline]
pub(crate) fn bucket_hash(place: u64) -> u64 {
    place.rotate_right(20)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &[u8]) -> Entry {
        Entry::string(key, b"value", 1, None, false, 0)
    }

    fn filled(keys: u32) -> Index {
        let mut index = Index::new(7);
        for n in 0..keys {
            let key = format!("key:{n}");
            index.insert(place_hash(7, key.as_bytes()), entry(key.as_bytes()));
        }
        index
    }

    #[test]
    fn finds_and_removes_among_many_segments() {
        let mut index = filled(20_000);
        assert!(index.segments.len() > 10);
        for n in 0..20_000 {
            let key = format!("key:{n}");
            let place = place_hash(7, key.as_bytes());
            assert_eq!(index.get(place, key.as_bytes()).map(Entry::key), Some(key.as_bytes()));
            assert_eq!(index.at_place_mut(place).count(), 1);
            if n % 3 != 0 {
                assert!(index.remove(place, key.as_bytes()).is_some());
                assert!(index.get(place, key.as_bytes()).is_none());
            }
        }
        assert_eq!(index.len(), index.iter().count());
    }

    #[test]
    #[ignore = "long"]
    fn walking_by_place_meets_every_entry_once_in_order() {
        let index = filled(10_000);
        for (limit, block_bits) in [(1, 0), (10, 8), (100, 44), (usize::MAX / 2, 8)] {
            let (mut all, mut from) = (Vec::new(), Some(0));
            while let Some(start) = from {
                let seen = all.len();
                from = index.some_from(start, limit, block_bits, &mut all);
                assert!(all.len() - seen <= limit + 60, "{} at once", all.len() - seen);
            }
            assert_eq!(all.len(), 10_000);
            assert!(all.windows(2).all(|w| w[0].0 < w[1].0));
        }
    }

    #[test]
    fn tables_stay_well_filled_while_keys_come_and_go() {
        let mut index = filled(20_000);
        for n in 20_000..120_000 {
            let key = format!("key:{n}");
            index.insert(place_hash(7, key.as_bytes()), entry(key.as_bytes()));
            if n >= 60_000 {
                let old = format!("key:{}", n - 60_000);
                assert!(index.remove(place_hash(7, old.as_bytes()), old.as_bytes()).is_some());
            }
            let bytes = index.table_bytes() / index.len();
            assert!(bytes <= 28, "{bytes} bytes for each of {} keys", index.len());
        }
    }

    #[test]
    fn entries_in_order_fill_their_segments_also_among_others() {
        let all = filled(20_000);
        let mut keys: Vec<_> = all.iter().map(|e| (place_hash(7, e.key()), e.key())).collect();
        keys.sort_unstable();
        for (there_before, segments_max) in
            [(0, 20_000_usize.div_ceil(SEGMENT_KEYS_MAX)), (500, 20)]
        {
            let mut index = filled(there_before);
            for &(place, key) in &keys {
                if index.get(place, key).is_none() {
                    index.insert_in_order(place, entry(key));
                }
            }
            assert!(index.segments.len() <= segments_max, "{}", index.segments.len());
            assert!(keys.iter().all(|&(place, key)| index.get(place, key).is_some()));
        }
    }

    #[test]
    fn one_hash_tag_still_splits() {
        let mut index = Index::new(7);
        for n in 0..10_000 {
            let key = format!("{{tag}}:{n}");
            index.insert(place_hash(7, key.as_bytes()), entry(key.as_bytes()));
        }
        assert!(index.segments.len() > 5, "{}", index.segments.len());
    }

    #[test]
    fn emptied_segments_go_away() {
        let mut index = filled(20_000);
        for n in 0..20_000 {
            let key = format!("key:{n}");
            index.remove(place_hash(7, key.as_bytes()), key.as_bytes());
        }
        assert_eq!((index.len(), index.segments.len()), (0, 1));
        index.insert(place_hash(7, b"a"), entry(b"a"));
        assert!(index.get(place_hash(7, b"a"), b"a").is_some());
    }
}
