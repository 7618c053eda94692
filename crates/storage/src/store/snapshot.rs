//! Read snapshots: the tree as of one completed flush.
//!
//! A snapshot owns its in-memory runs and its list of table files, so neither a compaction nor a
//! persist can change or block its reads. Each error of a read names table keys.

use super::chunks::{self, Tail};
use super::cursor::{Merger, Order, Query, Source};
use super::duplicates::Duplicates;
use super::error::{Cause, ReadError};
use super::generation::Generation;
use super::gone::RangeTombstones;
use super::keys;
use super::recent::Recent;
use super::runs::Runs;
use super::table_file::Caching;
use lsm_tree::InternalValue;
use quorate_data::table::{Checkpoint, KeyRange, VisitHead};
use std::borrow::Cow;
use std::ops::Bound;
use std::sync::{Arc, RwLock};

/// Receives the stored pair and its decoded key and value (`None` if deleted). Returning false ends
/// the walk.
type VisitStored<'a> = dyn FnMut(&InternalValue, &[u8], Option<Value<'_>>) -> bool + 'a;

/// The inline part of a value, and the rest if it is in chunks.
type Value<'a> = (&'a [u8], Option<Tail>);

/// Long keys with a common stored prefix, and their values.
type Group = Vec<(Vec<u8>, Vec<u8>, Option<Tail>)>;

/// How much of a long value to read.
#[derive(Clone, Copy)]
pub(super) enum Extent {
    Head,
    /// The bytes from one offset to another.
    Part(usize, usize),
    Whole,
}

/// A shard's contents and checkpoint as of one flush.
pub(super) struct Snapshot {
    pub(super) mark: Checkpoint,
    view: Option<View>,
    duplicates: Duplicates,
}

/// The pairs of a tree, by tree key.
#[derive(Clone)]
pub(super) struct View {
    files: Arc<Runs>,
    generation: Arc<Generation>,
    /// Newer than the files.
    recent: Recent,
    gone: RangeTombstones,
    /// Point reads pass over unreadable files, so they may be outdated.
    skips_damage: bool,
}

/// Where a shard publishes its newest snapshot.
pub(super) type Published = Arc<RwLock<Arc<Snapshot>>>;

impl Snapshot {
    pub(super) fn empty() -> Self {
        Self { mark: Checkpoint::default(), view: None, duplicates: Duplicates::default() }
    }

    /// Takes a snapshot of `generation`, without the pairs that `gone` covers. No flush may be in
    /// progress.
    pub(super) fn take(
        generation: &Arc<Generation>,
        recent: Recent,
        mark: Checkpoint,
        gone: RangeTombstones,
    ) -> Self {
        Self { mark, view: Some(View::capture(generation, recent, gone)), ..Self::empty() }
    }

    /// Lets point reads fall back on `duplicates`, which must be as of the same flush.
    pub(super) fn with_duplicates(self, duplicates: Duplicates) -> Self {
        Self { duplicates, ..self }
    }

    pub(super) fn files(&self) -> Option<&Runs> {
        self.view.as_ref().map(View::files)
    }

    pub(super) fn view(&self) -> Option<&View> {
        self.view.as_ref()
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
    ) -> Result<Option<(Vec<u8>, usize)>, ReadError> {
        let Some(view) = &self.view else { return Ok(None) };
        view.get(key, extent).or_else(|error| {
            let duplicate = self.duplicates.get(key).ok_or(error)?;
            Ok(duplicate.map(|value| (value.to_vec(), value.len())))
        })
    }

    /// Visits the keys in `from..to` in order, omitting deleted long keys.
    pub(super) fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        extent: Extent,
        visit: &mut VisitHead<'_>,
    ) -> Result<(), ReadError> {
        let Some(view) = &self.view else { return Ok(()) };
        let mut failure = Ok(());
        let mut visit = |key: &[u8], value: Option<Value<'_>>| match value
            .map(|value| view.read(key, value, extent))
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
        let walked = self.walk(from, to, order, &mut |pair, key, value| {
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
        });
        if let Err(error) = &walked {
            long.retain(|(key, ..)| !error.range().contains(key));
        }
        if open && visit_sorted(&mut long, order, &mut visit) { walked } else { failure }
    }

    /// See [`super::Store::known_keys`].
    pub(super) fn known_keys(&self, range: &KeyRange, visit: &mut dyn FnMut(&[u8])) {
        let Some(view) = &self.view else { return };
        let query =
            Query::new(&range.from, &range.to, Order::Ascending, Caching::On).skipping_damage();
        for pair in view.pairs(&query).flatten().filter(is_live) {
            if let Ok((key, _)) = view.decode(&pair)
                && range.contains(key)
                && !view.gone.hides(&pair.key.user_key, pair.key.seqno)
            {
                visit(key);
            }
        }
    }

    /// See [`quorate_data::table::Table::surviving_pairs`].
    pub(super) fn surviving_pairs(&self, range: &KeyRange, visit: &mut dyn FnMut(&[u8], &[u8])) {
        let Some(view) = self.view.clone().map(|view| View { skips_damage: true, ..view }) else {
            return;
        };
        self.known_keys(range, &mut |key| {
            if let Ok(Some((value, _))) = view.get(key, Extent::Whole) {
                visit(key, &value);
            }
        });
    }

    /// Like `scan`, but also passes the stored pairs, and does not sort groups of long keys.
    pub(super) fn walk(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut VisitStored<'_>,
    ) -> Result<(), ReadError> {
        let Some(view) = &self.view else { return Ok(()) };
        let to = to.filter(|to| *to < keys::END).unwrap_or(keys::END);
        if from >= to {
            return Ok(());
        }
        let query = Query::new(from, to, order, Caching::On);
        for pair in view.pairs(&query) {
            let pair = pair?;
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
        let mut files = generation.runs();
        if recent.has_holes() {
            let mut runs = files.runs.clone();
            recent.add_holes_to(&mut runs);
            files = Arc::new(Runs::new(files.version, runs));
        }
        Self { files, generation: Arc::clone(generation), recent, gone, skips_damage: false }
    }

    pub(super) fn files(&self) -> &Runs {
        &self.files
    }

    pub(super) fn generation(&self) -> &Arc<Generation> {
        &self.generation
    }

    /// Whether its files have holes that are not durable yet.
    pub(super) fn has_new_holes(&self) -> bool {
        self.recent.has_holes()
    }

    /// Returns the live pair for a tree key.
    pub(super) fn pair(&self, stored: &[u8]) -> Result<Option<InternalValue>, ReadError> {
        match self.recent.get(stored) {
            Some(pair) => Ok(Some(pair).filter(|pair| is_live(pair)).cloned()),
            None if self.skips_damage => Ok(self.files.get_surviving(stored).filter(is_live)),
            None => Ok(self.files.get(stored)?.filter(is_live)),
        }
    }

    /// Returns the value of a table key and its full length.
    pub(super) fn get(
        &self,
        key: &[u8],
        extent: Extent,
    ) -> Result<Option<(Vec<u8>, usize)>, ReadError> {
        self.with_value(key, |value| {
            self.read(key, value, extent).map(|(value, len)| (value.into_owned(), len))
        })
    }

    pub(super) fn with_value<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(Value<'_>) -> Result<T, ReadError>,
    ) -> Result<Option<T>, ReadError> {
        let stored = keys::stored(key);
        let Some(pair) = self.pair(&stored)? else { return Ok(None) };
        if self.gone.hides(&stored, pair.key.seqno) {
            return Ok(None);
        }
        let (full, value) = self.decode(&pair)?;
        // Two long keys may have the same hash.
        if full != key {
            return Ok(None);
        }
        read(value).map(Some)
    }

    /// Whether a read of a tree key would need a block of the file `id`.
    pub(super) fn needs_file(&self, stored: &[u8], id: u64) -> bool {
        self.recent.get(stored).is_none() && self.files.needs_file(stored, id)
    }

    /// Returns the pairs and tombstones that `query` selects.
    pub(super) fn pairs<'a>(&'a self, query: &'a Query) -> Merger<'a> {
        let (from, to) = (&query.stored.from, Bound::Excluded(&query.stored.to[..]));
        let mut sources: Vec<Source<'a>> = Vec::new();
        match query.order {
            Order::Ascending => {
                sources.push(Box::new(self.recent.range(from, to).cloned().map(Ok)));
            }
            Order::Descending => {
                for run in self.recent.ranges(from, to) {
                    sources.push(Box::new(run.iter().rev().cloned().map(Ok)));
                }
            }
        }
        sources.extend(self.files.runs.iter().map(|run| run.pairs(query)));
        Merger::new(sources, query.order)
    }

    /// Returns the table key and the value of a live pair.
    fn decode<'a>(&self, pair: &'a InternalValue) -> Result<(&'a [u8], Value<'a>), ReadError> {
        let malformed = || self.malformed(&pair.key.user_key);
        let (inline, tail) = chunks::decode(pair).ok_or_else(malformed)?;
        let (key, start) = keys::decode(&pair.key.user_key, inline).ok_or_else(malformed)?;
        Ok((key, (start, tail)))
    }

    /// Returns the bytes of the value of `key`, and its full length.
    fn read<'a>(
        &self,
        key: &[u8],
        (start, tail): Value<'a>,
        extent: Extent,
    ) -> Result<(Cow<'a, [u8]>, usize), ReadError> {
        let len = start.len() + tail.map_or(0, |tail| tail.bytes);
        let bytes =
            if let Extent::Part(from, to) = extent { from.min(len)..to.min(len) } else { 0..len };
        let value = match (tail, extent) {
            (_, Extent::Head) => start.into(),
            (None, _) => start[bytes].into(),
            (Some(tail), _) => {
                tail.read(self, start, bytes).map_err(|error| error.at(KeyRange::of(key)))?.into()
            }
        };
        Ok((value, len))
    }

    pub(super) fn malformed(&self, stored: &[u8]) -> ReadError {
        ReadError::new(self.generation.path().to_owned(), Cause::Malformed, keys::range_of(stored))
    }
}

pub(super) fn is_live(pair: &InternalValue) -> bool {
    !pair.is_tombstone()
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
