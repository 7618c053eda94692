//! The batches, of any author, that some replica may lack, in local log order. That order is
//! causal, so any replica can bring any other up to date.
//!
//! A batch stays until it is stable. A flush moves new batches to the table, leaving about 60 bytes
//! each in memory.

use super::IS_EVENTUAL;
use super::batch::{Batch, Operation};
use super::dot::{Dot, ReplicaId, VersionVector};
use super::places::section;
use super::supply::readable;
use crate::keyspace::Keyspace;
use crate::keyspace::checked_table::CheckedTable;
use crate::keyspace::flush::BACKLOG_PREFIX;
use crate::table::{KeyRange, KeyRanges, Table, TableError, TableOp};
use quorate_base::mutation::{EventualBug, Mutation, active};
use quorate_base::{Index, Millis};
use std::collections::VecDeque;
use std::sync::Arc;

type Payload = Arc<Vec<u8>>;

/// The batches that are not yet stable.
#[derive(Debug, Default)]
pub struct Backlog {
    batches: VecDeque<BacklogEntry>,
    /// Totals over `batches`.
    bytes: u64,
    changes: u64,
    /// Batches up to this index are flushed or being flushed.
    stored: Index,
    unstored_bytes: usize,
    /// Trimmed batches that are still in the table.
    removed: Vec<Index>,
    /// Covers every applied batch that the backlog lacks: those that were trimmed, and unreadable ones.
    pub(super) trimmed: VersionVector,
    /// The table keys that a repair could not load.
    pub(super) lost: KeyRanges,
}

#[derive(Clone, Debug)]
struct BacklogEntry {
    index: Index,
    dot: Dot,
    /// The author's wall-clock time.
    now: Millis,
    /// Number of operations on keys.
    changes: u32,
    bytes: u32,
    /// None once the table has it.
    payload: Option<Payload>,
}

/// The part of a backlog that a replica lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// Operations on keys.
    pub changes: u64,
    /// The bytes of their batches.
    pub bytes: u64,
    /// When the first one was made, by its author's clock.
    pub since: Option<Millis>,
}

/// Some batches of a backlog.
#[derive(Debug, Default)]
pub struct Stretch {
    /// In causal order.
    pub batches: Vec<Arc<Vec<u8>>>,
    /// The backlog was searched up to this index.
    pub upto: Index,
}

impl Backlog {
    /// The bytes of all batches.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of operations on keys.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns what a replica with the version vector `seen` lacks.
    pub fn lack(&self, seen: &VersionVector) -> Lag {
        let mut lack = Lag::default();
        for entry in self.batches.iter().filter(|entry| entry.changes > 0 && !seen.has(entry.dot)) {
            lack.changes += u64::from(entry.changes);
            lack.bytes += u64::from(entry.bytes);
            lack.since.get_or_insert(entry.now);
        }
        lack
    }

    /// Whether `seen` covers all changes that replica `me` has logged up to `index`.
    pub fn is_covered(&self, me: ReplicaId, index: Index, seen: &VersionVector) -> bool {
        let last = self.batches.range(..self.position_after(index)).rev();
        // A replica that has a batch also has its causal past.
        let mut decisive = last.filter(|entry| entry.dot.replica == me || entry.changes > 0);
        let first = decisive.find(|entry| entry.dot.replica == me || !seen.has(entry.dot));
        first.is_none_or(|entry| seen.has(entry.dot)) && seen.covers(&self.trimmed)
    }

    /// If `seen` lacks a batch that the backlog no longer has, returns what it has of those.
    pub fn dropped_part(&self, seen: &VersionVector) -> Option<VersionVector> {
        (!seen.covers(&self.trimmed)).then(|| {
            let mut part = self.trimmed.clone();
            part.intersect(seen);
            part
        })
    }

    /// Whether a repair has opened it without some unreadable batches.
    pub fn has_gaps(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Returns the table key of the first batch after `index` that is `wanted`, unless it is in memory.
    pub fn first_stored(
        &self,
        index: Index,
        wanted: impl Fn(Dot, bool) -> bool,
    ) -> Option<Vec<u8>> {
        let rest = self.batches.range(self.position_after(index)..);
        let first =
            rest.take_while(|it| it.payload.is_none()).find(|it| wanted(it.dot, it.changes > 0))?;
        Some(key_of(first.index))
    }

    /// Whether a table has any of its batches in `ranges`.
    pub fn is_in(ranges: &KeyRanges) -> bool {
        !ranges.within(&KeyRanges::from_iter([section(BACKLOG_PREFIX)])).is_empty()
    }

    /// Returns the last index before a batch's table key, or `None` for any other key.
    pub fn index_before(key: &[u8]) -> Option<Index> {
        Index::from_be_bytes(key.strip_prefix(BACKLOG_PREFIX)?.try_into().ok()?).checked_sub(1)
    }

    /// Returns the table keys of the batches that are not in memory.
    pub(super) fn stored_range(&self) -> Option<KeyRange> {
        let mut stored = self.batches.iter().filter(|entry| entry.payload.is_none());
        let first = stored.next()?.index;
        let last = stored.next_back().map_or(first, |entry| entry.index);
        Some(KeyRange { from: key_of(first), to: key_of(last + 1) })
    }

    /// Returns the last batch by `author` that is only in the table, within `ranges`.
    pub(super) fn last_stored_in(&self, ranges: &KeyRanges, author: ReplicaId) -> Option<Dot> {
        let position = |key: &Vec<u8>| self.batches.partition_point(|it| key_of(it.index) < *key);
        let last_in = |range: KeyRange| {
            let mut within = self.batches.range(position(&range.from)..position(&range.to));
            within.rfind(|it| it.dot.replica == author && it.payload.is_none()).map(|it| it.dot)
        };
        let stored = KeyRange { from: key_of(0), to: key_of(self.stored + 1) };
        ranges.within(&KeyRanges::from_iter([stored])).iter().filter_map(last_in).max()
    }

    pub(super) fn unstored_bytes(&self) -> usize {
        self.unstored_bytes
    }

    pub(super) fn dot_at(&self, index: Index) -> Option<Dot> {
        let at = self.batches.binary_search_by_key(&index, |entry| entry.index).ok()?;
        Some(self.batches[at].dot)
    }

    /// Whether any batch after `index` changes keys.
    pub(super) fn has_changes_after(&self, index: Index) -> bool {
        self.batches.range(self.position_after(index)..).any(|entry| entry.changes > 0)
    }

    /// Whether any batch up to `index` changes keys.
    pub(super) fn has_changes_upto(&self, index: Index) -> bool {
        let mut batches = self.batches.iter().take_while(|entry| entry.index <= index);
        self.changes > 0 && batches.any(|entry| entry.changes > 0)
    }

    /// The first batch in `(index, upto]`.
    pub(super) fn read_after(
        &self,
        (index, upto): (Index, Index),
        table: &CheckedTable,
    ) -> Result<Option<(Index, Payload)>, TableError> {
        let next = self.batches.get(self.position_after(index)).filter(|it| it.index <= upto);
        next.map(|entry| Ok((entry.index, entry.read(table)?))).transpose()
    }

    /// Returns the batches after `index` whose recording reads the table, with about `limit` operations,
    /// and the index up to which it searched.
    pub(super) fn unread_after(&self, mut index: Index, mut limit: usize) -> (Self, Index) {
        let mut some = Self::default();
        for entry in self.batches.range(self.position_after(index)..) {
            if limit == 0 {
                break;
            } else if entry.changes > 0 || entry.payload.is_none() {
                some.add(entry.clone());
                limit = limit.saturating_sub(entry.changes.max(1) as usize);
            }
            index = entry.index;
        }
        (some, index)
    }

    fn position_after(&self, index: Index) -> usize {
        self.batches.partition_point(|entry| entry.index <= index)
    }

    /// Adds a batch with `changes` operations on keys. `shared` is the payload for other replicas.
    pub(super) fn push(&mut self, index: Index, batch: &Batch<'_>, changes: u32, shared: Vec<u8>) {
        self.unstored_bytes += shared.len();
        let bytes = u32::try_from(shared.len()).expect("a batch is shorter than a frame");
        let payload = Some(Arc::new(shared));
        self.add(BacklogEntry { index, dot: batch.dot, now: batch.now, changes, bytes, payload });
    }

    /// Adds a salvaged batch at its index unless it is there already, or else at the end. The log may
    /// overlap or precede a backlog that was rescued without its checkpoint.
    pub(super) fn insert(&mut self, index: Option<Index>, batch: &Batch<'_>) {
        let index = index.unwrap_or_else(|| self.batches.back().map_or(0, |last| last.index) + 1);
        let Err(at) = self.batches.binary_search_by_key(&index, |entry| entry.index) else {
            return;
        };
        let changes = batch.operations().filter(Operation::changes_keys).count() as u32;
        self.push(index, batch, changes, batch.rewritten(|it| !matches!(it, Operation::Local(_))));
        let entry = self.batches.pop_back().expect("a batch was pushed");
        self.batches.insert(at, entry);
    }

    fn add(&mut self, entry: BacklogEntry) {
        self.bytes += u64::from(entry.bytes);
        self.changes += u64::from(entry.changes);
        self.batches.push_back(entry);
    }

    /// Drops up to `limit` batches that are stable, none after `upto`. True if there may be more.
    pub(super) fn trim(&mut self, stable: &VersionVector, upto: Index, limit: usize) -> bool {
        for _ in 0..limit {
            let Some(entry) =
                self.batches.pop_front_if(|entry| entry.index <= upto && stable.has(entry.dot))
            else {
                return false;
            };
            self.trimmed.add(entry.dot);
            self.bytes -= u64::from(entry.bytes);
            self.changes -= u64::from(entry.changes);
            if entry.index <= self.stored {
                self.removed.push(entry.index);
            } else {
                self.unstored_bytes -= entry.bytes as usize;
            }
        }
        true
    }

    /// Appends the backlog's changes to a flush, or with `clear` all of it. Returns the keys of the batches
    /// that could not be read for that, which must stay in the table.
    pub(super) fn flush(
        &mut self,
        clear: bool,
        table: &CheckedTable,
        ops: &mut Vec<TableOp>,
    ) -> Option<KeyRange> {
        let removed = self.removed.drain(..).filter(|_| !clear);
        ops.extend(removed.map(|index| TableOp::Delete(key_of(index))));
        let first = if clear { 0 } else { self.position_after(self.stored) };
        if active(Mutation::Eventual(EventualBug::FlushWithoutBacklog)) {
            return None;
        }
        let mut unread = None;
        for entry in self.batches.range(first..) {
            if unread.is_none() || entry.payload.is_some() {
                match entry.read(table) {
                    Ok(it) => ops.push(TableOp::Put(key_of(entry.index), Arc::unwrap_or_clone(it))),
                    Err(_) => unread = Some(key_of(entry.index)),
                }
            }
        }
        self.stored = self.batches.back().map_or(self.stored, |last| last.index);
        self.unstored_bytes = 0;
        unread.zip(self.stored_range()).map(|(from, stored)| KeyRange { from, ..stored })
    }

    /// Frees the payloads that the last flush wrote.
    pub(super) fn flushed(&mut self) {
        let stored = self.position_after(self.stored);
        let held = self.batches.range_mut(..stored).rev().map_while(|entry| entry.payload.take());
        held.for_each(drop);
    }
}

impl BacklogEntry {
    fn read(&self, table: &CheckedTable) -> Result<Payload, TableError> {
        if let Some(payload) = &self.payload {
            return Ok(Arc::clone(payload));
        }
        let missing = || {
            TableError::malformed(format!("backlog batch {} is missing from the table", self.index))
        };
        table.get(&key_of(self.index))?.map(Arc::new).ok_or_else(|| table.fail(missing()))
    }
}

fn key_of(index: Index) -> Vec<u8> {
    [BACKLOG_PREFIX, &index.to_be_bytes()].concat()
}

/// Receives a batch's table key and payload, and whether it lies in a range that a scan cannot read.
type VisitStored<'a> = dyn FnMut(&[u8], &[u8], bool) -> bool + 'a;

/// Visits the intact batches of a damaged table in order, until `visit` returns false. Returns the ranges
/// that a scan cannot read. A batch never changes, so any file's copy of one is valid. If the damaged file
/// has deleted it, it is stable, and is trimmed again.
pub(super) fn each_intact(
    table: &dyn Table,
    visit: &mut VisitStored<'_>,
) -> Result<KeyRanges, TableError> {
    let sound = readable(table, section(BACKLOG_PREFIX));
    let damaged = KeyRanges::from_iter([section(BACKLOG_PREFIX)]).without(&sound);
    let (mut ranges, mut goes_on) = (Vec::from_iter(sound.iter().chain(damaged.iter())), true);
    ranges.sort_unstable_by(|a, b| a.from.cmp(&b.from));
    for range in ranges {
        if damaged.covers(&range) {
            table.surviving_pairs(&range, &mut |key, payload| {
                goes_on = goes_on && visit(key, payload, true);
            });
        } else if goes_on {
            table.scan(&range.from, Some(&range.to), &mut |key, payload| {
                goes_on = payload.is_none_or(|payload| visit(key, payload, false));
                goes_on
            })?;
        }
    }
    Ok(damaged)
}

impl Keyspace {
    /// Returns the batches in `(after, upto]` that `wanted` accepts, stopping once they reach
    /// `bytes_max`. `wanted` receives each dot and whether the batch changes keys.
    pub fn backlog_between(
        &self,
        (after, upto): (Index, Index),
        bytes_max: usize,
        wanted: impl Fn(Dot, bool) -> bool,
    ) -> Result<Stretch, TableError> {
        let backlog = self.eventual().expect(IS_EVENTUAL).backlog();
        let rest = backlog.batches.range(backlog.position_after(after)..);
        let (mut batches, mut bytes) = (Vec::new(), 0);
        for entry in rest.take_while(|entry| entry.index <= upto) {
            if !wanted(entry.dot, entry.changes > 0) {
                continue;
            } else if bytes >= bytes_max {
                return Ok(Stretch { batches, upto: entry.index - 1 });
            }
            bytes += entry.bytes as usize;
            batches.push(entry.read(&self.table)?);
        }
        Ok(Stretch { batches, upto: upto.max(after) })
    }

    /// Loads the backlog of a table whose version vector is `seen`.
    pub(super) fn load_backlog(&self, seen: &VersionVector) -> Result<Backlog, TableError> {
        let KeyRange { from, to } = section(BACKLOG_PREFIX);
        self.load_batches(seen, |visit| {
            self.table
                .scan(&from, Some(&to), &mut |key, it| it.is_none_or(|it| visit(key, it, false)))?;
            Ok(KeyRanges::default())
        })
    }

    /// Like [`Keyspace::load_backlog`], without the unreadable batches.
    pub(super) fn load_intact_backlog(&self, seen: &VersionVector) -> Result<Backlog, TableError> {
        self.load_batches(seen, |visit| each_intact(&*self.table.snapshot(), visit))
    }

    fn load_batches(
        &self,
        seen: &VersionVector,
        read: impl FnOnce(&mut VisitStored<'_>) -> Result<KeyRanges, TableError>,
    ) -> Result<Backlog, TableError> {
        let (mut backlog, mut is_sound) = (Backlog::default(), true);
        let mut known = VersionVector::default();
        backlog.lost = read(&mut |key, value, is_in_damage| {
            let index = key[BACKLOG_PREFIX.len()..].try_into().map(Index::from_be_bytes);
            let (Ok(index), Ok(batch)) = (index, Batch::parse(value)) else {
                is_sound = false;
                return false;
            };
            let changes = batch.operations().filter(Operation::changes_keys).count() as u32;
            if is_in_damage || backlog.unstored_bytes > 0 {
                // The repair deletes the damaged range, so its flush must write these again.
                backlog.push(index, &batch, changes, value.to_vec());
            } else {
                let (dot, now, bytes) = (batch.dot, batch.now, value.len() as u32);
                backlog.add(BacklogEntry { index, dot, now, changes, bytes, payload: None });
                backlog.stored = index;
            }
            backlog.trimmed.join(&batch.context().beyond(&known));
            known.join(batch.context());
            known.add(batch.dot);
            for operation in batch.operations() {
                if let Operation::Adopted(adopted) = operation {
                    known.add(adopted);
                }
            }
            true
        })?;
        backlog.trimmed.join(&seen.beyond(&known));
        if is_sound { Ok(backlog) } else { Err(self.fail("a backlog batch")) }
    }

    /// Frees the batches and timestamps that a completed flush wrote.
    pub(crate) fn note_backlog_flushed(&mut self) {
        if let Some(eventual) = &mut self.eventual {
            eventual.backlog.flushed();
            eventual.timestamps.flushed();
        }
    }
}
