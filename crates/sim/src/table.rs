//! A shard's table on a simulated disk.
//!
//! A table has a live state, which readers see, and a durable one, which survives a crash. A flush
//! changes the live state, and [`SimTable::persist`] makes it durable. Reading a damaged key
//! range fails like a checksum mismatch until a flush replaces it.

use quorate_data::table::{
    Checkpoint, Flush, KeyRange, KeyRanges, Table, TableError, TableOp, Visit,
};
use quorate_data::table::{DUPLICATED_KEYS, HEAD_BYTES};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

/// A removed key remains as a tombstone until the next persist, as in an LSM tree.
type Pairs = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The size up to which a shard's own records have a second copy. It is small, so that some lack one.
const DUPLICATE_BYTES: usize = 600;

/// While it is on, all reads of a table fail.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outage(Arc<Mutex<bool>>);

impl Outage {
    pub(crate) fn set(&self, is_on: bool) {
        *self.0.lock().expect("nobody panics while holding the switch") = is_on;
    }

    fn is_on(&self) -> bool {
        *self.0.lock().expect("nobody panics while holding the switch")
    }
}

/// The live or durable state of a table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Content {
    /// Shared with snapshots.
    pairs: Arc<Pairs>,
    /// Keys with tombstones; some may have been rewritten since.
    removed: Vec<Vec<u8>>,
    damaged: Arc<KeyRanges>,
    /// Keys in those ranges that a point read finds in a newer file.
    shadowing: Arc<BTreeSet<Vec<u8>>>,
    /// Shared with snapshots and across restarts.
    outage: Outage,
    mark: Checkpoint,
}

impl Content {
    pub(crate) fn mark(&self) -> Checkpoint {
        self.mark
    }

    /// Returns a copy on another disk, whose reads fail independently.
    pub(crate) fn copied(&self) -> Self {
        Self { outage: Outage::default(), ..self.clone() }
    }

    fn apply(&mut self, flush: &Flush) {
        let pairs = Arc::make_mut(&mut self.pairs);
        if flush.clear {
            pairs.clear();
            self.removed.clear();
            self.damaged = Arc::default();
        }
        for op in &flush.ops {
            match op {
                TableOp::DeletePrefix(prefix) => {
                    let from = pairs.range_mut(prefix.clone()..);
                    let gone = from.take_while(|(key, _)| key.starts_with(prefix));
                    for (key, value) in gone.filter(|(_, value)| value.is_some()) {
                        *value = None;
                        self.removed.push(key.clone());
                    }
                }
                TableOp::DeleteRange(range) => {
                    pairs.retain(|key, _| !range.contains(key));
                    Arc::make_mut(&mut self.damaged).remove(range);
                }
                TableOp::Delete(key) => remove(pairs, &mut self.removed, key),
                TableOp::Copy(_) => unreachable!("its pages are written first"),
                TableOp::Run(run) => run.each(|key, value| {
                    if value.is_none() {
                        remove(pairs, &mut self.removed, key);
                    }
                }),
                TableOp::Put(..) | TableOp::Splice(..) => {}
            }
        }
        for op in &flush.ops {
            match op {
                TableOp::Splice(key, splice) => {
                    pairs.get_mut(key).into_iter().flatten().for_each(|value| splice.apply(value));
                }
                TableOp::Put(key, value) => drop(pairs.insert(key.clone(), Some(value.clone()))),
                TableOp::Delete(_) | TableOp::DeletePrefix(_) | TableOp::DeleteRange(_) => {}
                TableOp::Copy(_) => unreachable!("its pages are written first"),
                TableOp::Run(run) => run.each(|key, value| {
                    if let Some(value) = value {
                        pairs.insert(key.to_vec(), Some(value.to_vec()));
                    }
                }),
            }
        }
        self.mark = flush.mark;
    }

    fn forget_removed(&mut self) {
        if self.removed.is_empty() {
            return;
        }
        let pairs = Arc::make_mut(&mut self.pairs);
        for key in self.removed.drain(..) {
            if pairs.get(&key).is_some_and(Option::is_none) {
                pairs.remove(&key);
            }
        }
    }

    /// Returns the range of pair `nth`, modulo their number, and of all later ones if `spreads`.
    fn range_at(&self, nth: u64, spreads: bool) -> Option<KeyRange> {
        let nth = nth.checked_rem(self.pairs.len() as u64)?;
        let range = KeyRange::of(self.pairs.keys().nth(nth as usize)?);
        Some(if spreads { KeyRange { from: range.from, ..KeyRange::all() } } else { range })
    }

    /// Corrupts [`Self::range_at`]. Returns false if the table is empty.
    pub(crate) fn damage(&mut self, nth: u64, spreads: bool) -> bool {
        let range = self.range_at(nth, spreads);
        Arc::make_mut(&mut self.damaged).extend(range.clone());
        range.is_some()
    }

    /// Whether any key, tombstone or value matches.
    pub(crate) fn any_bytes(&self, matches: impl Fn(&[u8]) -> bool) -> bool {
        self.pairs.iter().any(|(key, value)| matches(key) || value.as_deref().is_some_and(&matches))
    }

    /// Whether keys with this first byte are corrupt.
    pub(crate) fn has_damage_in(&self, section: u8) -> bool {
        self.damaged.iter().any(|it| it.from[..] < [section + 1][..] && [section][..] < it.to[..])
    }

    /// Whether a full scan would find corruption.
    pub(crate) fn is_damaged(&self) -> bool {
        !self.damaged.is_empty() || self.outage.is_on()
    }

    fn errors(&self) -> impl Iterator<Item = TableError> {
        let outage = self.outage.is_on().then(|| TableError::new("a read failed"));
        let rot =
            self.damaged.iter().map(|range| TableError::in_range("a block is damaged", range));
        outage.into_iter().chain(rot)
    }

    /// Returns the first error among the keys from `from` on and below `to`.
    fn error_in(&self, from: &[u8], to: Option<&[u8]>) -> Option<TableError> {
        self.errors().find(|error| {
            from < &error.range().to[..] && to.is_none_or(|to| &error.range().from[..] < to)
        })
    }
}

fn remove(pairs: &mut Pairs, removed: &mut Vec<Vec<u8>>, key: &[u8]) {
    if pairs.get_mut(key).and_then(Option::take).is_some() {
        removed.push(key.to_vec());
    }
}

#[derive(Debug, Default)]
struct State {
    live: Content,
    durable: Content,
    /// Applied to `live` and not yet to `durable`.
    unpersisted: Vec<Flush>,
    unpersisted_bytes: u64,
}

impl State {
    fn damage(&mut self, ranges: &[KeyRange]) -> bool {
        for content in [&mut self.live, &mut self.durable] {
            Arc::make_mut(&mut content.damaged).extend(ranges.iter().cloned());
        }
        !ranges.is_empty()
    }
}

/// A running node's table. Clones share their content.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimTable(Arc<Mutex<State>>);

impl SimTable {
    /// Opens a table from its durable content.
    pub(crate) fn open(durable: Content) -> Self {
        let state = State { live: durable.clone(), durable, ..State::default() };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Applies a flush without making it durable.
    pub(crate) fn write(&self, flush: Flush) {
        let mut state = self.state();
        state.live.apply(&flush);
        let op_bytes = |op: &TableOp| match op {
            TableOp::Put(key, value) => key.len() + value.len(),
            TableOp::Splice(key, splice) => {
                key.len() + splice.parts.iter().map(|it| it.1.len()).sum::<usize>()
            }
            TableOp::Delete(key) | TableOp::DeletePrefix(key) => key.len(),
            TableOp::DeleteRange(range) => range.from.len() + range.to.len(),
            TableOp::Copy(_) => unreachable!("its pages are written first"),
            TableOp::Run(run) => {
                let mut bytes = 0;
                run.each(|key, value| bytes += key.len() + value.map_or(0, <[u8]>::len));
                bytes
            }
        };
        state.unpersisted_bytes += flush.ops.iter().map(op_bytes).sum::<usize>() as u64 + 16;
        state.unpersisted.push(flush);
    }

    /// Makes all flushes durable and returns the checkpoint.
    pub(crate) fn persist(&self) -> Checkpoint {
        let mut state = self.state();
        for flush in std::mem::take(&mut state.unpersisted) {
            state.durable.apply(&flush);
        }
        state.durable.forget_removed();
        state.live.forget_removed();
        state.unpersisted_bytes = 0;
        state.durable.mark
    }

    /// Deletes the content permanently. Readers see an empty table.
    pub(crate) fn drop_content(&self) {
        *self.state() = State::default();
    }

    /// Whether anything was ever written to it.
    pub(crate) fn holds_any(&self) -> bool {
        let state = self.state();
        state.live.mark != Checkpoint::default() || !state.live.pairs.is_empty()
    }

    /// Returns the flushed bytes that a crash would lose.
    pub(crate) fn unpersisted_bytes(&self) -> u64 {
        self.state().unpersisted_bytes
    }

    /// Returns the content that survives a crash.
    pub(crate) fn durable(&self) -> Content {
        self.state().durable.clone()
    }

    /// Whether any live or durable key, tombstone or value matches.
    pub(crate) fn any_bytes(&self, matches: impl Fn(&[u8]) -> bool) -> bool {
        let state = self.state();
        state.live.any_bytes(&matches) || state.durable.any_bytes(&matches)
    }

    /// Whether a read may find damage, now or after a crash.
    pub(crate) fn is_damaged(&self) -> bool {
        let state = self.state();
        state.live.is_damaged() || state.durable.is_damaged()
    }

    /// Corrupts live and durable pairs. Returns false if there are none.
    pub(crate) fn damage(&self, nth: u64, spreads: bool) -> bool {
        let mut state = self.state();
        let range = state.live.range_at(nth, spreads);
        state.damage(range.as_slice())
    }

    /// Corrupts the pairs of each place, and each record of the shard, that `is_hit` accepts. With
    /// `by_element`, the elements of a collection are chosen one by one instead. Returns false if there
    /// are none.
    pub(crate) fn damage_some(&self, by_element: bool, is_hit: impl Fn(&[u8]) -> bool) -> bool {
        let mut state = self.state();
        let is_hit = |key: &&Vec<u8>| match key[..] {
            // A summary or a history belongs to the place that follows its prefix.
            [0x85 | 0x91, ..] => !by_element && is_hit(&key[1..9]),
            // Replicas differ in the generation that precedes an element's name.
            [..0x80, ..] if by_element && key[8] == 1 => is_hit(&[&key[..9], &key[17..]].concat()),
            _ => is_hit(&key[..key.len().min(8)]),
        };
        let hit = state.live.pairs.keys().filter(is_hit);
        let ranges = Vec::from_iter(hit.map(|key| KeyRange::of(key)));
        state.damage(&ranges)
    }

    /// Returns the keys with this first byte that have a value.
    pub(crate) fn keys_of(&self, section: u8) -> Vec<Vec<u8>> {
        let state = self.state();
        let pairs = state.live.pairs.range(vec![section]..vec![section + 1]);
        pairs.filter(|(_, value)| value.is_some()).map(|(key, _)| key.clone()).collect()
    }

    pub(crate) fn damage_keys(&self, keys: &[Vec<u8>]) {
        self.state().damage(&Vec::from_iter(keys.iter().map(|key| KeyRange::of(key))));
    }

    /// Damages an old file that spans `range`, while newer ones have the pairs of `intact`.
    pub(crate) fn damage_old_file(&self, range: KeyRange, intact: Vec<Vec<u8>>) {
        let (mut state, intact) = (self.state(), Arc::new(BTreeSet::from_iter(intact)));
        (state.live.shadowing, state.durable.shadowing) = (Arc::clone(&intact), intact);
        state.damage(&[range]);
    }

    /// Returns the switch that makes all reads fail.
    pub(crate) fn outage(&self) -> Outage {
        let mut state = self.state();
        state.durable.outage = state.live.outage.clone();
        state.live.outage.clone()
    }

    /// Returns what a scrub would find.
    pub(crate) fn errors(&self) -> Vec<TableError> {
        self.state().live.errors().collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nobody panics while holding the state")
    }
}

impl Table for SimTable {
    fn get_head(&self, key: &[u8]) -> Result<Option<(Vec<u8>, usize)>, TableError> {
        self.state().live.get_head(key)
    }

    /// Like a filter, with many false positives.
    fn may_contain(&self, key: &[u8]) -> bool {
        self.get(key) != Ok(None) || key.last().is_some_and(|it| it % 2 == 0)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.state().live.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        self.state().live.scan(from, to, visit)
    }

    fn bytes_below(&self, key: &[u8], _: &[u8]) -> u64 {
        let state = self.state();
        let below = state.live.pairs.iter().take_while(|(other, _)| other.as_slice() < key);
        below.map(|(key, value)| (key.len() + value.as_ref().map_or(0, Vec::len)) as u64).sum()
    }

    fn mark(&self) -> Checkpoint {
        self.state().live.mark
    }

    fn snapshot(&self) -> Box<dyn Table> {
        Box::new(self.state().live.clone())
    }
}

/// An immutable snapshot.
impl Table for Content {
    fn get_head(&self, key: &[u8]) -> Result<Option<(Vec<u8>, usize)>, TableError> {
        Ok(self.get(key)?.map(|value| (value[..value.len().min(HEAD_BYTES)].to_vec(), value.len())))
    }

    fn surviving_pairs(&self, range: &KeyRange, visit: &mut dyn FnMut(&[u8], &[u8])) {
        for key in self.shadowing.range(range.from.clone()..range.to.clone()) {
            if let Ok(Some(value)) = self.get(key) {
                visit(key, &value);
            }
        }
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        let value = self.pairs.get(key).cloned().flatten();
        let has_duplicate = matches!(key, [key] if DUPLICATED_KEYS.contains(key))
            && value.as_ref().is_none_or(|value| value.len() <= DUPLICATE_BYTES);
        if self.is_damaged()
            && !has_duplicate
            && (self.outage.is_on() || !self.shadowing.contains(key))
            && let Some(error) = self.error_in(key, Some(&KeyRange::of(key).to))
        {
            return Err(error);
        }
        Ok(value)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        let error = self.error_in(from, to);
        let to = error.as_ref().map(|error| &error.range().from[..]).or(to);
        for (key, value) in self
            .pairs
            .range::<[u8], _>((std::ops::Bound::Included(from), std::ops::Bound::Unbounded))
        {
            if to.is_some_and(|to| key.as_slice() >= to) {
                break;
            }
            if !visit(key, value.as_deref()) {
                return Ok(());
            }
        }
        error.map_or(Ok(()), Err)
    }

    fn mark(&self) -> Checkpoint {
        self.mark
    }

    fn snapshot(&self) -> Box<dyn Table> {
        Box::new(self.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, applied: u64) -> Flush {
        let mark = Checkpoint { applied, term: 1, keys: 1 };
        let ops = vec![TableOp::Put(key.into(), b"v".to_vec())];
        Flush { shard: 0, mark, clear: false, durable: false, ops }
    }

    #[test]
    fn a_crash_loses_unpersisted_flushes() {
        let table = SimTable::default();
        table.write(put("a", 1));
        let snapshot = table.snapshot();
        assert_eq!(table.persist().applied, 1);
        table.write(put("b", 2));
        assert!(table.get(b"b").unwrap().is_some() && snapshot.get(b"b").unwrap().is_none());
        let again = SimTable::open(table.durable());
        assert_eq!(again.mark().applied, 1);
        assert_eq!((again.get(b"a"), again.get(b"b")), (Ok(Some(b"v".to_vec())), Ok(None)));
    }

    #[test]
    fn damage_is_an_error_until_the_table_is_cleared() {
        let table = SimTable::default();
        assert!(!table.damage(0, false));
        table.write(put("a", 1));
        table.persist();
        assert!(table.damage(5, true) && table.durable().is_damaged());
        assert!(table.get(b"a").is_err());
        assert!(table.scan(b"", None, &mut |_, _| true).is_err());
        table.write(Flush { clear: true, ..put("b", 0) });
        table.persist();
        assert!(!table.durable().is_damaged() && table.get(b"a") == Ok(None));
    }
}
