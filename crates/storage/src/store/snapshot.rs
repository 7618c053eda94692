//! Read snapshots: the tree as of one completed flush.
//!
//! A snapshot owns its in-memory runs and its list of table files, so neither a compaction nor a
//! persist can change or block its reads; `lsm-tree` deletes a file only when no list names it.
//! Reads use hidden parts of `lsm-tree`'s API, because `Tree::get` blocks while a manifest is
//! synced; the crate's version is pinned for that reason. `lsm-tree`'s own memtable is always
//! empty: see `recent`.

use super::StoreError;
use super::chunks::{self, Tail};
use super::error::READ;
use super::generation::Generation;
use super::gone::{self, RangeTombstones};
use super::keys;
use super::recent::{Merged, Recent};
use super::runs::Runs;
use lsm_tree::InternalValue;
use lsm_tree::merge::{BoxedIterator, Merger};
use lsm_tree::mvcc_stream::MvccStream;
use quorate_data::table::{Checkpoint, VisitHead};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::{Arc, RwLock};

type Pair = lsm_tree::Result<InternalValue>;

/// Receives the stored pair and its decoded key and value (`None` if deleted). Returning false ends
/// the walk.
type VisitStored<'a> = dyn FnMut(&InternalValue, &[u8], Option<Value<'_>>) -> bool + 'a;

/// The inline part of a value, and the rest if it is in chunks.
type Value<'a> = (&'a [u8], Option<Tail>);

/// Long keys with a common stored prefix, and their values.
type Group = Vec<(Vec<u8>, Vec<u8>, Option<Tail>)>;

#[derive(Clone, Copy)]
pub(super) enum Order {
    Ascending,
    Descending,
}

/// How much of a long value to read.
#[derive(Clone, Copy)]
pub(super) enum Extent {
    Head,
    Whole,
}

/// A shard's contents and checkpoint as of one flush.
pub(super) struct Snapshot {
    pub(super) mark: Checkpoint,
    view: Option<View>,
}

/// The pairs of a tree, by tree key.
pub(super) struct View {
    files: Runs,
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
        Self { mark, view: Some(View::capture(generation, recent, gone)) }
    }

    pub(super) fn files(&self) -> Option<&Runs> {
        self.view.as_ref().map(|view| &view.files)
    }

    /// Returns the size of the files and the memtable, including waste.
    pub(super) fn bytes(&self) -> u64 {
        self.view.as_ref().map_or(0, |view| view.files.bytes + view.recent.bytes())
    }

    /// Returns false only if `key` is absent. Does no I/O.
    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        let Some(view) = &self.view else { return false };
        let stored = keys::stored(key);
        view.recent.get(&stored).map_or_else(|| view.files.may_contain(&stored), is_live)
    }

    /// Returns the value of `key` and its full length.
    pub(super) fn get(
        &self,
        key: &[u8],
        extent: Extent,
    ) -> Result<Option<(Vec<u8>, usize)>, StoreError> {
        let Some(view) = &self.view else { return Ok(None) };
        let stored = keys::stored(key);
        let Some(pair) = view.pair(&stored)? else { return Ok(None) };
        if view.gone.hides(&stored, pair.key.seqno) {
            return Ok(None);
        }
        let (full, value) = view.decode(&pair)?;
        // Two long keys may have the same hash.
        if full != key {
            return Ok(None);
        }
        view.read(value, extent).map(|(value, len)| Some((value.into_owned(), len)))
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
        order: Order,
        extent: Extent,
        visit: &mut VisitHead<'_>,
    ) -> Result<(), StoreError> {
        let Some(view) = &self.view else { return Ok(()) };
        let mut failure = Ok(());
        let mut visit = |key: &[u8], value: Option<Value<'_>>| match value
            .map(|value| view.read(value, extent))
        {
            None => visit(key, None),
            Some(Ok((value, len))) => visit(key, Some((&value, len))),
            Some(Err(error)) => {
                failure = Err(error);
                false
            }
        };
        let (mut long, mut prefix) = (Group::new(), Vec::new());
        let mut open = true;
        self.walk(from, to, order, &mut |pair, key, value| {
            let group = keys::group(&pair.key.user_key);
            if !long.is_empty() && group != Some(&prefix[..]) {
                open = visit_sorted(&mut long, order, &mut visit);
            }
            match group {
                _ if !open => {}
                // One group of long keys at a time is held in memory.
                Some(group) => {
                    prefix = group.to_vec();
                    long.extend(value.map(|(start, tail)| (key.to_vec(), start.to_vec(), tail)));
                }
                None => open = visit(key, value),
            }
            open
        })?;
        if open {
            visit_sorted(&mut long, order, &mut visit);
        }
        failure
    }

    /// Like `scan`, but also passes the stored pairs, and does not sort groups of long keys.
    pub(super) fn walk(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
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
        let pairs: &mut dyn Iterator<Item = Pair> = match order {
            Order::Ascending => &mut view.pairs(lower, upper),
            Order::Descending => &mut view.pairs_back(lower, upper),
        };
        for pair in pairs {
            let pair = pair.map_err(|e| view.error(e))?;
            let stored = &pair.key.user_key;
            let (key, value) = if is_live(&pair) && !view.gone.hides(stored, pair.key.seqno) {
                let pair = view.decode(&pair)?;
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
    /// Captures the tree's current files.
    pub(super) fn capture(
        generation: &Arc<Generation>,
        recent: Recent,
        gone: RangeTombstones,
    ) -> Self {
        Self { files: Runs::of(&generation.tree), generation: Arc::clone(generation), recent, gone }
    }

    /// Returns the live pair for a tree key.
    pub(super) fn pair(&self, stored: &[u8]) -> Result<Option<InternalValue>, StoreError> {
        match self.recent.get(stored) {
            Some(pair) => Ok(Some(pair).filter(|pair| is_live(pair)).cloned()),
            None => Ok(self.files.get(stored).map_err(|e| self.error(e))?.filter(is_live)),
        }
    }

    /// Returns the pairs and tombstones in a key range, in key order.
    pub(super) fn pairs(&self, from: &[u8], to: Bound<&[u8]>) -> Pairs<'_> {
        // Avoid the tree's own iterator, which silently skips any number of tombstones.
        let tree = MvccStream::new(Merger::new(self.files.ranges(from, to))).peekable();
        Pairs { recent: self.recent.range(from, to), tree }
    }

    /// Like [`View::pairs`], in descending order.
    fn pairs_back(&self, from: &[u8], to: Bound<&[u8]>) -> impl Iterator<Item = Pair> {
        let mut runs = self.files.ranges(from, to);
        for run in self.recent.ranges(from, to) {
            runs.push(Box::new(run.iter().cloned().map(Ok)));
        }
        MvccStream::new(Merger::new(runs)).rev()
    }

    /// Returns the table key and the value of a live pair.
    fn decode<'a>(&self, pair: &'a InternalValue) -> Result<(&'a [u8], Value<'a>), StoreError> {
        let (inline, tail) = chunks::decode(pair).ok_or_else(|| self.malformed())?;
        let (key, start) =
            keys::decode(&pair.key.user_key, inline).ok_or_else(|| self.malformed())?;
        Ok((key, (start, tail)))
    }

    /// Returns a value's bytes and its full length.
    fn read<'a>(
        &self,
        (start, tail): Value<'a>,
        extent: Extent,
    ) -> Result<(Cow<'a, [u8]>, usize), StoreError> {
        let len = start.len() + tail.map_or(0, |tail| tail.bytes);
        match (tail, extent) {
            (Some(tail), Extent::Whole) => Ok((tail.read(self, start)?.into(), len)),
            _ => Ok((start.into(), len)),
        }
    }

    pub(super) fn error(&self, error: lsm_tree::Error) -> StoreError {
        StoreError::tree(READ, &self.generation.dir, error)
    }

    pub(super) fn malformed(&self) -> StoreError {
        StoreError::damaged(&self.generation.dir, "a record has the wrong length")
    }
}

fn is_live(pair: &InternalValue) -> bool {
    !pair.is_tombstone()
}

/// Merges the files' pairs and tombstones with the newer ones in memory.
pub(super) struct Pairs<'a> {
    recent: Merged<'a>,
    tree: Peekable<MvccStream<Merger<BoxedIterator<'a>>>>,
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

fn visit_sorted(
    group: &mut Group,
    order: Order,
    mut visit: impl FnMut(&[u8], Option<Value<'_>>) -> bool,
) -> bool {
    group.sort_unstable_by(|a, b| match order {
        Order::Ascending => a.0.cmp(&b.0),
        Order::Descending => b.0.cmp(&a.0),
    });
    group.drain(..).all(|(key, start, tail)| visit(&key, Some((&start, tail))))
}
