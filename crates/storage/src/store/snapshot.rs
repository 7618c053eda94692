//! Read snapshots: the tree as of one completed flush.
//!
//! A snapshot owns its in-memory runs and its list of table files, so neither a compaction nor a
//! persist can change or block its reads; `lsm-tree` deletes a file only when no list names it.
//! Reads use hidden parts of `lsm-tree`'s API, because `Tree::get` blocks while a manifest is
//! synced; the crate's version is pinned for that reason. `lsm-tree`'s own memtable is always
//! empty: see `recent`.

use super::StoreError;
use super::error::READ;
use super::gone::{self, RangeTombstones};
use super::keys;
use super::recent::{Merged, Recent};
use super::shard::Generation;
use lsm_tree::merge::{BoxedIterator, Merger};
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{AbstractTree, InternalValue, SeqNo, Slice};
use quorate_data::table::{Checkpoint, Table, TableError, Visit};
use std::cmp::Ordering;
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::{Arc, RwLock};

type Get = dyn Fn(&[u8]) -> lsm_tree::Result<Option<InternalValue>> + Send + Sync;
type Below = dyn Fn(&[u8], &[u8]) -> u64 + Send + Sync;
type Pair = lsm_tree::Result<InternalValue>;
type Range = dyn Fn(&[u8], Bound<&[u8]>) -> Box<dyn Iterator<Item = Pair>> + Send + Sync;

/// Receives the stored pair and its decoded key and value (`None` if deleted). Returning false ends
/// the walk.
type VisitStored<'a> = dyn FnMut(&InternalValue, &[u8], Option<&[u8]>) -> bool + 'a;
/// Long keys with a common stored prefix, and their values.
type Group = Vec<(Vec<u8>, Vec<u8>)>;

/// Statistics of a snapshot's files.
pub(super) struct Figures {
    pub(super) tables: usize,
    pub(super) bytes: u64,
    /// The number of sorted runs, each of which a read may have to search.
    pub(super) runs: usize,
}

/// A shard's contents and checkpoint as of one flush.
pub(super) struct Snapshot {
    pub(super) mark: Checkpoint,
    view: Option<View>,
}

struct View {
    // The closures own values of types that `lsm-tree` does not let us name.
    get: Box<Get>,
    range: Box<Range>,
    figures: Box<dyn Fn() -> Figures + Send + Sync>,
    below: Box<Below>,
    generation: Arc<Generation>,
    /// Newer than the files.
    recent: Recent,
    gone: RangeTombstones,
}

/// Where a shard publishes its newest snapshot.
pub(super) type Published = Arc<RwLock<Arc<Snapshot>>>;

impl Snapshot {
    pub(super) fn empty() -> Self {
        Self { mark: Checkpoint::default(), view: None }
    }

    /// Takes a snapshot of `generation`, without the pairs that `gone` covers. No flush may be in
    /// progress.
    pub(super) fn take(
        generation: &Arc<Generation>,
        recent: Recent,
        mark: Checkpoint,
        gone: RangeTombstones,
    ) -> Self {
        let seqno = generation.next_seqno();
        Self { mark, view: Some(View::capture(generation, seqno, recent, gone)) }
    }

    pub(super) fn figures(&self) -> Option<Figures> {
        self.view.as_ref().map(|view| (view.figures)())
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(view) = &self.view else { return Ok(None) };
        let stored = keys::stored(key);
        let Some(pair) = view.pair(&stored)? else { return Ok(None) };
        if view.gone.hides(&stored, pair.key.seqno) {
            return Ok(None);
        }
        match keys::decode(&stored, &pair.value) {
            // Compare the full key, in case two long keys have the same hash.
            Some((full, value)) => Ok((full == key).then(|| value.to_vec())),
            None => Err(view.malformed()),
        }
    }

    /// Reads the tree's checkpoint record, if any.
    pub(super) fn stored_checkpoint(&self) -> Result<Option<Checkpoint>, StoreError> {
        let Some(view) = &self.view else { return Ok(None) };
        match view.pair(keys::CHECKPOINT)? {
            Some(pair) => {
                keys::decode_checkpoint(&pair.value).map(Some).ok_or_else(|| view.malformed())
            }
            None => Ok(None),
        }
    }

    /// Reads the tree's range tombstones.
    pub(super) fn stored_gone(&self) -> Result<RangeTombstones, StoreError> {
        let mut records = Vec::new();
        let Some(view) = &self.view else { return Ok(RangeTombstones::default()) };
        for pair in view.pairs(gone::RECORDS_FROM, Bound::Excluded(gone::RECORDS_TO)) {
            let pair = pair.map_err(|e| view.error(e))?;
            if !is_live(&pair) {
                continue;
            }
            let record = gone::decode_record(&pair.key.user_key, &pair.value);
            records.push(record.ok_or_else(|| view.malformed())?);
        }
        records.sort_unstable_by_key(|(_, seqno)| *seqno);
        let mut gone = RangeTombstones::default();
        records.into_iter().for_each(|(prefix, seqno)| gone.add(prefix, seqno));
        Ok(gone)
    }

    /// Visits the keys in `from..to` in order, omitting deleted long keys.
    pub(super) fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let (mut long, mut prefix) = (Group::new(), Vec::new());
        let mut open = true;
        self.walk(from, to, &mut |pair, key, value| {
            let group = keys::group(&pair.key.user_key);
            if !long.is_empty() && group != Some(&prefix[..]) {
                open = visit_sorted(&mut long, visit);
            }
            match group {
                _ if !open => {}
                // One group of long keys at a time is held in memory.
                Some(group) => {
                    prefix = group.to_vec();
                    long.extend(value.map(|value| (key.to_vec(), value.to_vec())));
                }
                None => open = visit(key, value),
            }
            open
        })?;
        if open {
            visit_sorted(&mut long, visit);
        }
        Ok(())
    }

    /// Like `scan`, but also passes the stored pairs, and does not sort groups of long keys.
    pub(super) fn walk(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut VisitStored<'_>,
    ) -> Result<(), StoreError> {
        let Some(view) = &self.view else { return Ok(()) };
        let to = to.filter(|to| *to < keys::END).unwrap_or(keys::END);
        if from >= to {
            return Ok(());
        }
        let lower = &from[..from.len().min(keys::KEY_MAX)];
        let group_end;
        let upper = if to.len() > keys::KEY_MAX {
            group_end = [&to[..keys::KEY_MAX], &[0xff; 16]].concat();
            Bound::Included(&group_end[..])
        } else {
            Bound::Excluded(to)
        };
        for pair in view.pairs(lower, upper) {
            let pair = pair.map_err(|e| view.error(e))?;
            let stored = &pair.key.user_key;
            let (key, value) = if is_live(&pair) && !view.gone.hides(stored, pair.key.seqno) {
                let pair = keys::decode(stored, &pair.value).ok_or_else(|| view.malformed())?;
                (pair.0, Some(pair.1))
            } else if keys::group(stored).is_none() {
                (&stored[..], None)
            } else {
                continue;
            };
            if from <= key && key < to && !visit(&pair, key, value) {
                return Ok(());
            }
        }
        Ok(())
    }
}

impl View {
    /// Captures the tree's current files, for reading as of `seqno`.
    fn capture(
        generation: &Arc<Generation>,
        seqno: SeqNo,
        recent: Recent,
        gone: RangeTombstones,
    ) -> Self {
        let tree = &generation.tree;
        let version = tree.current_version();
        let (levels, files, sizes) = (version.clone(), version.clone(), version.clone());
        let get = move |key: &[u8]| {
            let hash = Builder::get_hash(key);
            for level in version.iter_levels() {
                for table in level.iter().filter_map(|run| run.get_for_key(key)) {
                    if let Some(entry) = table.get(key, seqno, hash)? {
                        return Ok(Some(entry).filter(is_live));
                    }
                }
            }
            Ok(None)
        };
        let range = move |from: &[u8], to: Bound<&[u8]>| -> Box<dyn Iterator<Item = Pair>> {
            let bounds = (Bound::Included(Slice::from(from)), to.map(Slice::from));
            let mut runs: Vec<BoxedIterator<'static>> = Vec::new();
            for run in files.iter_levels().flat_map(|level| level.iter()) {
                let Some((first, last)) = run.range_overlap_indexes(&bounds) else { continue };
                let (run, bounds) = (run.clone(), bounds.clone());
                let pairs = (first..=last).flat_map(move |i| run[i].range(bounds.clone()));
                runs.push(Box::new(pairs));
            }
            // Avoid the tree's own iterator, which silently skips any number of tombstones.
            Box::new(MvccStream::new(Merger::new(runs)))
        };
        let figures = move || Figures {
            tables: levels.iter_levels().map(|level| level.table_count()).sum(),
            bytes: levels.iter_levels().fold(0, |sum, level| sum + level.size()),
            runs: levels.iter_levels().map(|level| level.run_count()).sum(),
        };
        let below = move |key: &[u8], end: &[u8]| {
            let part = |table: &lsm_tree::Table| {
                let (keys, bytes) = (&table.metadata.key_range, table.metadata.file_size);
                // Exclude the store's own records, which sort last.
                part_below(key, keys.min(), (&keys.max()[..]).min(end), bytes)
            };
            // Use only the last level. It has at least half the data, in files of few slots each.
            // Newer files span all slots and would suggest a uniform distribution.
            let oldest = sizes.iter_levels().last().into_iter().flat_map(|level| level.iter());
            oldest.flat_map(|run| run.iter()).map(part).sum()
        };
        Self {
            get: Box::new(get),
            range: Box::new(range),
            figures: Box::new(figures),
            below: Box::new(below),
            generation: Arc::clone(generation),
            recent,
            gone,
        }
    }

    /// Returns the live pair for a tree key.
    fn pair(&self, stored: &[u8]) -> Result<Option<InternalValue>, StoreError> {
        match self.recent.get(stored) {
            Some(pair) => Ok(Some(pair).filter(|pair| is_live(pair)).cloned()),
            None => (self.get)(stored).map_err(|e| self.error(e)),
        }
    }

    /// Returns the pairs and tombstones in a key range, in key order.
    fn pairs(&self, from: &[u8], to: Bound<&[u8]>) -> Pairs<'_> {
        let tree = (self.range)(from, to).peekable();
        Pairs { recent: self.recent.range(from, to), tree }
    }

    fn error(&self, error: lsm_tree::Error) -> StoreError {
        StoreError::tree(READ, &self.generation.dir, error)
    }

    fn malformed(&self) -> StoreError {
        StoreError::damaged(&self.generation.dir, "a record has the wrong length")
    }
}

/// Estimates how many of the `bytes` between two keys lie below `key`, by linear interpolation.
fn part_below(key: &[u8], min: &[u8], max: &[u8], bytes: u64) -> u64 {
    if key <= min || key > max {
        return if key <= min { 0 } else { bytes };
    }
    let [key, min, max] = [key, min, max].map(|key| {
        let mut first = [0; 8];
        first.iter_mut().zip(key).for_each(|(to, from)| *to = *from);
        u128::from(u64::from_be_bytes(first))
    });
    (u128::from(bytes) * (key - min) / (max - min).max(1)) as u64
}

fn is_live(pair: &InternalValue) -> bool {
    !pair.is_tombstone()
}

/// Merges the files' pairs and tombstones with the newer ones in memory.
struct Pairs<'a> {
    recent: Merged<'a>,
    tree: Peekable<Box<dyn Iterator<Item = Pair>>>,
}

impl Iterator for Pairs<'_> {
    type Item = Pair;

    fn next(&mut self) -> Option<Pair> {
        let Some(newer) = self.recent.peek() else { return self.tree.next() };
        match self.tree.peek() {
            Some(Err(_)) => return self.tree.next(),
            Some(Ok(older)) => match older.key.user_key.cmp(&newer.key.user_key) {
                Ordering::Less => return self.tree.next(),
                Ordering::Equal => drop(self.tree.next()),
                Ordering::Greater => {}
            },
            None => {}
        }
        self.recent.next();
        Some(Ok(newer.clone()))
    }
}

fn visit_sorted(group: &mut Group, visit: &mut Visit<'_>) -> bool {
    group.sort_unstable();
    group.drain(..).all(|(key, value)| visit(&key, Some(&value)))
}

/// A worker's view of one shard: always the newest snapshot.
pub(super) struct Reader {
    published: Published,
}

impl Reader {
    pub(super) fn new(published: Published) -> Self {
        Self { published }
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.published.read().expect("no holder of this lock panics"))
    }
}

impl Table for Reader {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        Reader::snapshot(self).get(key).map_err(|e| TableError(e.to_string()))
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        Reader::snapshot(self).scan(from, to, visit).map_err(|e| TableError(e.to_string()))
    }

    fn bytes_below(&self, key: &[u8], end: &[u8]) -> u64 {
        Reader::snapshot(self).view.as_ref().map_or(0, |view| (view.below)(key, end))
    }

    fn mark(&self) -> Checkpoint {
        Reader::snapshot(self).mark
    }

    fn snapshot(&self) -> Box<dyn Table> {
        Box::new(Pinned(Reader::snapshot(self)))
    }
}

/// A reader pinned to one snapshot.
struct Pinned(Arc<Snapshot>);

impl Table for Pinned {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.0.get(key).map_err(|e| TableError(e.to_string()))
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        self.0.scan(from, to, visit).map_err(|e| TableError(e.to_string()))
    }

    fn mark(&self) -> Checkpoint {
        self.0.mark
    }

    fn snapshot(&self) -> Box<dyn Table> {
        Box::new(Self(Arc::clone(&self.0)))
    }
}
