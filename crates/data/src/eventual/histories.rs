//! The histories of all keys of a shard, in memory and in the table.
//!
//! A flush rewrites a small history. For a big one it appends a delta, so that the bytes written grow
//! linearly with the changes.

use super::dot::{Dot, VersionVector};
use super::history::History;
use super::places::section;
use crate::keyspace::Keyspace;
use crate::keyspace::flush::{HISTORY_PREFIX, decode_record, record_key};
use crate::keyspace::index::bucket_hash;
use crate::table::{KeyRanges, Pair, Table, TableError, TableOp};
use crate::value::entry::Kind;
use hashbrown::HashTable;
use quorate_base::codec::{Reader, put_bytes};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Capacity beyond this is released once all histories are compacted, as after a long partition.
const RETAINED_CAPACITY: usize = 1 << 16;

/// Smaller records get no deltas.
const DELTA_RECORD_BYTES_MIN: usize = if cfg!(test) { 40 } else { 4 << 10 };

/// The size of the deltas of a history, as a multiple of the record that they follow.
/// At the bound: the history is rewritten as one record.
const DELTA_GROWTH_MAX: usize = 8;

/// The histories of all keys that have one.
#[derive(Debug, Default)]
pub(super) struct Histories {
    keys: HashTable<KeyHistory>,
    /// Changed places, in the order of application.
    changed: VecDeque<(Dot, u64)>,
    /// Places whose stored histories must be deleted.
    removed: Vec<u64>,
    /// The places whose records have deltas, or may get them.
    deltas: BTreeMap<u64, Deltas>,
    /// What the replica had applied at the last flush.
    flushed: VersionVector,
    /// The keys that wait to be reordered, with their places.
    pub(super) unordered: VecDeque<(u64, Box<[u8]>)>,
}

#[derive(Debug, Default)]
struct Deltas {
    count: u32,
    bytes_left: usize,
}

#[derive(Debug, PartialEq)]
struct KeyHistory {
    place: u64,
    key: Box<[u8]>,
    history: History,
    /// The table has a history of the key.
    is_stored: bool,
    is_dirty: bool,
}

impl Histories {
    /// Applies `f` to a key's history on behalf of the batch `dot`.
    pub(super) fn change<T>(
        &mut self,
        place: u64,
        key: &[u8],
        dot: Dot,
        f: impl FnOnce(&mut History) -> T,
    ) -> T {
        use hashbrown::hash_table::Entry;
        let rehash = |known: &KeyHistory| bucket_hash(known.place);
        let is_it = |known: &KeyHistory| *known.key == *key;
        let mut entry = match self.keys.entry(bucket_hash(place), is_it, rehash) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(entry) => {
                let (key, history) = (key.into(), History::default());
                entry.insert(KeyHistory { place, key, history, is_stored: false, is_dirty: true })
            }
        };
        let was_unordered = entry.get().history.is_unordered;
        let result = f(&mut entry.get_mut().history);
        if entry.get().history.is_unordered && !was_unordered {
            self.unordered.push_back((place, key.into()));
        }
        entry.get_mut().is_dirty = true;
        if entry.get().history.is_empty() {
            self.removed.extend(entry.remove().0.is_stored.then_some(place));
        } else if self.changed.back() != Some(&(dot, place)) {
            self.changed.push_back((dot, place));
        }
        result
    }

    /// Returns a history to reorder, and queues it first for compaction, which reordering unblocks.
    pub(super) fn for_reorder(&mut self, place: u64, key: &[u8]) -> Option<&mut History> {
        let known = self.keys.find_mut(bucket_hash(place), |known| *known.key == *key)?;
        self.changed.push_front((Dot::STABLE, place));
        Some(&mut known.history)
    }

    pub(super) fn get(&self, place: u64, key: &[u8]) -> Option<&History> {
        self.keys.find(bucket_hash(place), |known| *known.key == *key).map(|known| &known.history)
    }

    /// Whether the sums of a key may still change by reordering.
    pub(super) fn is_unordered(&self, place: u64, key: &[u8]) -> bool {
        self.get(place, key).is_some_and(|history| history.is_unordered)
    }

    /// Removes all histories. A clear filters them and reinserts the survivors.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = (Box<[u8]>, History)> + use<> {
        std::mem::take(&mut self.keys).into_iter().map(|known| (known.key, known.history))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().map(|known| &*known.key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &History)> {
        self.keys.iter().map(|known| (&*known.key, &known.history))
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Compacts up to `limit` changes that `stable` covers. Returns true if there may be more.
    pub(super) fn compact(&mut self, stable: &VersionVector, limit: usize) -> bool {
        let settled = self.changed.iter().take(limit).take_while(|(dot, _)| stable.has(*dot));
        let (count, before) = (settled.count(), self.changed.len());
        let mut places: Vec<_> = self.changed.drain(..count).map(|(dot, at)| (at, dot)).collect();
        places.sort_unstable();
        places.dedup_by_key(|(place, _)| *place);
        for (place, dot) in places {
            let hash = bucket_hash(place);
            let mut waits = false;
            for known in self.keys.iter_hash_mut(hash).filter(|known| known.place == place) {
                known.history.compact(stable);
                known.is_dirty = true;
                waits |= known.history.lifetime.gone.is_some();
            }
            let is_over = |known: &KeyHistory| known.place == place && known.history.is_empty();
            while let Ok(known) = self.keys.find_entry(hash, is_over) {
                self.removed.extend(known.remove().0.is_stored.then_some(place));
            }
            if waits {
                self.changed.push_back((dot, place));
            }
        }
        if self.keys.is_empty() && self.keys.capacity() > RETAINED_CAPACITY {
            (self.keys, self.changed) = Default::default();
        }
        count == limit && self.changed.len() < before
    }

    /// Appends the changed histories to a flush. `seen` is the current version vector.
    pub(super) fn flush(&mut self, clear: bool, seen: &VersionVector, ops: &mut Vec<TableOp>) {
        if clear {
            self.deltas.clear();
        }
        let mut places = std::mem::take(&mut self.removed);
        for known in self.keys.iter_mut().filter(|known| known.is_dirty || clear) {
            (known.is_stored, known.is_dirty) = (true, false);
            places.push(known.place);
        }
        places.sort_unstable();
        places.dedup();
        for place in places {
            match self.take_delta(place) {
                Some(op) => ops.push(op),
                None => self.rewrite(place, ops),
            }
        }
        self.flushed.clone_from(seen);
    }

    fn take_delta(&mut self, place: u64) -> Option<TableOp> {
        let deltas = self.deltas.get_mut(&place).filter(|deltas| deltas.bytes_left > 0)?;
        let record = only_history(&mut self.keys, place)?.take_delta(&self.flushed)?;
        deltas.count += 1;
        deltas.bytes_left = deltas.bytes_left.saturating_sub(record.len());
        Some(TableOp::Put(delta_key(place, deltas.count), record))
    }

    fn rewrite(&mut self, place: u64, ops: &mut Vec<TableOp>) {
        let deltas = 1..=self.deltas.remove(&place).map_or(0, |deltas| deltas.count);
        ops.extend(deltas.map(|number| TableOp::Delete(delta_key(place, number))));
        let mut record = Vec::new();
        for known in self.keys.iter_hash_mut(bucket_hash(place)).filter(|it| it.place == place) {
            put_bytes(&mut record, &known.key);
            known.history.store(&mut record);
        }
        if record.len() >= DELTA_RECORD_BYTES_MIN
            && let Some(history) = only_history(&mut self.keys, place)
        {
            history.begin_delta();
            let bytes_left = DELTA_GROWTH_MAX * record.len();
            self.deltas.insert(place, Deltas { count: 0, bytes_left });
        }
        let key = [HISTORY_PREFIX, &place.to_be_bytes()].concat();
        ops.push(if record.is_empty() { TableOp::Delete(key) } else { TableOp::Put(key, record) });
    }

    /// Loads one table record or delta.
    fn decode(&mut self, key: &[u8], record: &[u8]) -> Option<()> {
        let (place, delta_number) = key[HISTORY_PREFIX.len()..].split_first_chunk()?;
        let (place, mut reader) = (u64::from_be_bytes(*place), Reader::new(record));
        if !delta_number.is_empty() {
            self.deltas.entry(place).or_default().count += 1;
            return only_history(&mut self.keys, place)?.load_delta(&mut reader);
        }
        while !reader.is_empty() {
            let (key, history) = (reader.bytes()?.into(), History::load(&mut reader)?);
            let known = KeyHistory { place, key, history, is_stored: true, is_dirty: false };
            let rehash = |known: &KeyHistory| bucket_hash(known.place);
            self.keys.insert_unique(bucket_hash(place), known, rehash);
        }
        Some(())
    }
}

/// The history at a place, unless several keys share that place.
fn only_history(keys: &mut HashTable<KeyHistory>, place: u64) -> Option<&mut History> {
    let mut all = keys.iter_hash_mut(bucket_hash(place)).filter(|known| known.place == place);
    let first = all.next()?;
    all.next().is_none().then_some(&mut first.history)
}

/// Returns the histories in damaged `ranges` that newer files have whole, if their keys are readable strings.
pub(super) fn surviving_histories(table: &dyn Table, ranges: &KeyRanges) -> Vec<Pair> {
    let mut places = BTreeSet::new();
    for range in ranges.within(&KeyRanges::from_iter([section(HISTORY_PREFIX)])).iter() {
        table.surviving_pairs(&range, &mut |key, _| {
            places.extend(key[HISTORY_PREFIX.len()..].try_into().map(u64::from_be_bytes));
        });
    }
    places.into_iter().filter_map(|place| whole_history(table, place)).flatten().collect()
}

/// Returns the record and the deltas of the strings at a place, unless any is unreadable.
fn whole_history(table: &dyn Table, place: u64) -> Option<Vec<Pair>> {
    let first = [HISTORY_PREFIX, &place.to_be_bytes()].concat();
    let keys = [first].into_iter().chain((1..).map(|number| delta_key(place, number)));
    let pairs = Vec::from_iter(keys.map_while(|key| table.get(&key).ok()?.map(|it| (key, it))));
    let may_have_deltas = pairs.first()?.1.len() >= DELTA_RECORD_BYTES_MIN;
    let mut histories = Histories::default();
    pairs.iter().try_for_each(|(key, record)| histories.decode(key, record))?;
    for KeyHistory { key, history, .. } in &histories.keys {
        let entry = decode_record(key, &table.get(&record_key(place, key)).ok()??)?;
        // The damage may hide further deltas, without which the increments do not add up to the value.
        let mut cells = history.values().filter(|(kind, ..)| *kind == Kind::String);
        let adds_up = cells.any(|(.., cell)| cell.value().as_deref() == entry.value());
        (entry.kind() == Kind::String && (!may_have_deltas || adds_up)).then_some(())?;
    }
    Some(pairs)
}

fn delta_key(place: u64, number: u32) -> Vec<u8> {
    [HISTORY_PREFIX, &place.to_be_bytes(), &number.to_be_bytes()].concat()
}

impl Keyspace {
    pub(super) fn load_histories(&self, ranges: &KeyRanges) -> Result<Histories, TableError> {
        let (mut histories, mut is_sound) = (Histories::default(), true);
        for range in ranges.iter() {
            self.table.scan(&range.from, Some(&range.to), &mut |key, record| {
                is_sound &= record.is_none_or(|record| histories.decode(key, record).is_some());
                is_sound
            })?;
        }
        for KeyHistory { place, key, history, .. } in &histories.keys {
            histories.changed.extend(history.dots().map(|dot| (dot, *place)));
            histories.unordered.extend(history.is_unordered.then(|| (*place, key.clone())));
        }
        histories.changed.make_contiguous().sort_unstable();
        if is_sound { Ok(histories) } else { Err(self.fail("a key's CRDT history")) }
    }
}
