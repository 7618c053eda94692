//! The memtable: a tree's unpersisted writes, as sorted runs in memory.
//!
//! Each flush becomes an immutable run that snapshots share. Small runs are merged as they
//! accumulate: see [`RUNS_MAX`]. Keys and values are packed into chunks of [`CHUNK_BYTES`] instead
//! of being allocated individually.

use super::holes::Holes;
use super::{keys, runs};
use byteview::ByteView;
use lsm_tree::{InternalValue, SeqNo, Slice, ValueType};
use quorate_data::table::{KeyRange, TableOp};
use std::ops::Bound;
use std::sync::Arc;

/// Above this many runs, neighbours of similar size are merged. Every read searches all runs.
const RUNS_MAX: usize = if cfg!(test) { 2 } else { 8 };
/// Small enough to stay in the CPU cache while it is copied twice, and too large to share allocator
/// pages with long-lived data.
const CHUNK_BYTES: usize = if cfg!(test) { 32 << 10 } else { 128 << 10 };
/// Longer values have an allocation of their own.
const PACKED_MAX: usize = 4 << 10;

/// Pairs sorted by key, without duplicates.
type Run = Arc<Vec<InternalValue>>;

/// The runs, oldest first.
#[derive(Clone, Default)]
pub(super) struct Recent {
    runs: Vec<Run>,
    /// Ranges that are deleted from one file, or from all. Every file is older than the memtable.
    holes: Vec<(Option<u64>, KeyRange)>,
    bytes: u64,
}

impl Recent {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns the approximate memory use.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds a run, which shadows earlier pairs with the same keys.
    pub(super) fn push(&mut self, Sorted { pairs, bytes, .. }: Sorted) {
        if pairs.is_empty() {
            return;
        }
        self.bytes += bytes;
        self.runs.push(Arc::new(pairs));
        if self.runs.len() <= RUNS_MAX {
            return;
        }
        // A run is merged only with at least half as many pairs, so each pair is merged a
        // logarithmic number of times.
        let (mut first, mut len) = (self.runs.len(), 0);
        while first > 0 && (len == 0 || self.runs[first - 1].len() <= 2 * len) {
            first -= 1;
            len += self.runs[first].len();
        }
        if first + 1 < self.runs.len() {
            let merged = Merged::new(&self.runs[first..], b"", Bound::Unbounded);
            let merged = merged.cloned().collect();
            self.runs.truncate(first);
            self.runs.push(Arc::new(merged));
        }
    }

    /// Deletes a range of table keys from the memtable and from all files.
    pub(super) fn delete_range(&mut self, range: KeyRange) {
        let stored = keys::whole_groups(&range.from, &range.to);
        let mut hole = Holes::default();
        hole.add(range.clone());
        for run in &mut self.runs {
            if !within(run, &stored.from, Bound::Excluded(&stored.to)).is_empty() {
                *run = Arc::new(run.iter().filter(|pair| !hole.hides(pair)).cloned().collect());
            }
        }
        self.holes.push((None, range));
    }

    pub(super) fn delete_from_file(&mut self, file: u64, range: KeyRange) {
        self.holes.push((Some(file), range));
    }

    pub(super) fn has_holes(&self) -> bool {
        !self.holes.is_empty()
    }

    /// Applies the deleted ranges to the files.
    pub(super) fn add_holes_to(&self, files: &mut [runs::Run]) {
        for (only, range) in &self.holes {
            files.iter_mut().for_each(|run| run.add_hole(range, *only));
        }
    }

    /// Returns the newest pair or tombstone for a tree key.
    pub(super) fn get(&self, key: &[u8]) -> Option<&InternalValue> {
        self.runs.iter().rev().find_map(|run| {
            let at = run.binary_search_by(|pair| (*pair.key.user_key).cmp(key)).ok()?;
            Some(&run[at])
        })
    }

    /// Returns the newest pairs and tombstones in a key range, in key order.
    pub(super) fn range(&self, from: &[u8], to: Bound<&[u8]>) -> Merged<'_> {
        Merged::new(&self.runs, from, to)
    }

    /// Returns each run's pairs and tombstones in a key range, newest run first.
    pub(super) fn ranges(&self, from: &[u8], to: Bound<&[u8]>) -> Vec<&[InternalValue]> {
        self.runs.iter().rev().map(|run| within(run, from, to)).collect()
    }
}

/// The rest of a run, with the [`head`] of its first key for quick comparisons.
struct Cursor<'a> {
    head: u64,
    rest: &'a [InternalValue],
}

/// Merges runs in key order. For equal keys the newest run wins.
pub(super) struct Merged<'a> {
    /// The non-empty cursors, newest first.
    cursors: Vec<Cursor<'a>>,
}

impl<'a> Merged<'a> {
    fn new(runs: &'a [Run], from: &[u8], to: Bound<&[u8]>) -> Self {
        let cursor = |run: &'a Run| {
            let rest = within(run, from, to);
            Some(Cursor { head: head(key_of(rest.first()?)), rest })
        };
        Self { cursors: runs.iter().rev().filter_map(cursor).collect() }
    }

    /// Returns the position of the cursor with the least key.
    fn least(&self) -> Option<usize> {
        let (first, others) = self.cursors.split_first()?;
        let (mut at, mut least) = (0, first);
        for (i, cursor) in (1..).zip(others) {
            let less = cursor.head < least.head
                || cursor.head == least.head && key_of(&cursor.rest[0]) < key_of(&least.rest[0]);
            if less {
                (at, least) = (i, cursor);
            }
        }
        Some(at)
    }

    /// Advances a cursor. Returns false if it was exhausted and removed.
    fn advance(&mut self, at: usize) -> bool {
        let cursor = &mut self.cursors[at];
        cursor.rest = &cursor.rest[1..];
        let remains = !cursor.rest.is_empty();
        if remains {
            cursor.head = head(key_of(&cursor.rest[0]));
        } else {
            self.cursors.remove(at);
        }
        remains
    }
}

impl<'a> Iterator for Merged<'a> {
    type Item = &'a InternalValue;

    fn next(&mut self) -> Option<&'a InternalValue> {
        let at = self.least()?;
        let (head, pair) = (self.cursors[at].head, &self.cursors[at].rest[0]);
        // Only older runs, which come later, can hold the same key.
        let mut older = if self.advance(at) { at + 1 } else { at };
        while older < self.cursors.len() {
            let cursor = &self.cursors[older];
            let same = cursor.head == head && key_of(&cursor.rest[0]) == key_of(pair);
            if !same || self.advance(older) {
                older += 1;
            }
        }
        Some(pair)
    }
}

/// Builds a run from the pairs of one flush.
pub(super) struct Batch {
    seqno: SeqNo,
    chunk: Vec<u8>,
    /// What the chunk holds, in order.
    packed: Vec<Packed>,
    pairs: Vec<InternalValue>,
    bytes: u64,
}

/// Where a key ends in the chunk; its value follows.
struct Packed {
    key_end: usize,
    value: Value,
}

enum Value {
    Tombstone,
    EndsAt(usize),
    Long(Slice),
}

impl Batch {
    pub(super) fn new(seqno: SeqNo) -> Self {
        let chunk = Vec::with_capacity(CHUNK_BYTES + PACKED_MAX);
        Self { seqno, chunk, packed: Vec::new(), pairs: Vec::new(), bytes: 0 }
    }

    /// Adds puts and deletes of table keys. `ops` must not delete a prefix or a range.
    pub(super) fn add_ops(&mut self, mut ops: Vec<TableOp>) {
        // Presort, so that the final sort has little to do: sorting heads and positions is much
        // cheaper than sorting pairs.
        let count = u32::try_from(ops.len()).expect("a flush has less than 4 G operations");
        let mut order: Vec<(u64, u32)> =
            ops.iter().zip(0..count).map(|(op, i)| (head(op_key(op)), i)).collect();
        order.sort_unstable_by(|a, b| {
            let key = |i: u32| op_key(&ops[i as usize]);
            a.0.cmp(&b.0).then_with(|| key(a.1).cmp(key(b.1)))
        });
        self.pairs.reserve(ops.iter().map(TableOp::changes).sum::<usize>() + 1);
        for (_, i) in order {
            match std::mem::replace(&mut ops[i as usize], TableOp::Delete(Vec::new())) {
                TableOp::Put(key, value) => {
                    self.put(&keys::stored(&key), &keys::stored_value(&key, &value));
                }
                TableOp::Copy(_) => unreachable!("its pages are written first"),
                TableOp::Run(run) => run.each(|key, value| match value {
                    Some(value) => self.put(&keys::stored(key), &keys::stored_value(key, value)),
                    None => self.delete(&keys::stored(key)),
                }),
                TableOp::Delete(key) => self.delete(&keys::stored(&key)),
                TableOp::DeletePrefix(_) | TableOp::DeleteRange(_) | TableOp::Splice(..) => {
                    unreachable!("ranges and splices were taken out before")
                }
            }
        }
    }

    /// Adds a pair under a tree key.
    pub(super) fn put(&mut self, stored: &[u8], value: &[u8]) {
        if value.len() > PACKED_MAX {
            self.bytes += value.len() as u64;
            self.pack(stored, Value::Long(value.into()));
        } else {
            self.chunk.extend_from_slice(stored);
            let key_end = self.chunk.len();
            self.chunk.extend_from_slice(value);
            let value = Value::EndsAt(self.chunk.len());
            self.packed.push(Packed { key_end, value });
            self.end_chunk(CHUNK_BYTES);
        }
    }

    /// Adds a tombstone for a tree key.
    pub(super) fn delete(&mut self, stored: &[u8]) {
        self.pack(stored, Value::Tombstone);
    }

    fn pack(&mut self, stored: &[u8], value: Value) {
        self.chunk.extend_from_slice(stored);
        self.packed.push(Packed { key_end: self.chunk.len(), value });
        self.end_chunk(CHUNK_BYTES);
    }

    /// Converts the chunk into pairs if it has at least `bytes_min` bytes.
    fn end_chunk(&mut self, bytes_min: usize) {
        if self.chunk.len() < bytes_min {
            return;
        }
        self.bytes += self.chunk.len() as u64;
        let chunk = ByteView::new(&self.chunk);
        self.chunk.clear();
        let mut start = 0;
        for Packed { key_end, value } in self.packed.drain(..) {
            let key = Slice::from(chunk.slice(start..key_end));
            let (end, kind, value) = match value {
                Value::Tombstone => (key_end, ValueType::Tombstone, Slice::new(&[])),
                Value::EndsAt(end) => {
                    (end, ValueType::Value, Slice::from(chunk.slice(key_end..end)))
                }
                Value::Long(value) => (key_end, ValueType::Value, value),
            };
            self.pairs.push(InternalValue::from_components(key, value, self.seqno, kind));
            start = end;
        }
    }

    pub(super) fn finish(mut self) -> Sorted {
        self.end_chunk(0);
        if !self.pairs.is_sorted_by(|a, b| key_of(a) < key_of(b)) {
            // A put wins over a delete of the same key.
            self.pairs.sort_by(|a, b| {
                key_of(a).cmp(key_of(b)).then_with(|| a.is_tombstone().cmp(&b.is_tombstone()))
            });
            self.pairs.dedup_by(|a, b| key_of(a) == key_of(b));
        }
        let bytes = self.bytes + size_of_val(&self.pairs[..]) as u64;
        Sorted { seqno: self.seqno, pairs: self.pairs, bytes }
    }
}

/// A finished [`Batch`].
pub(super) struct Sorted {
    seqno: SeqNo,
    /// In key order, without duplicates.
    pub(super) pairs: Vec<InternalValue>,
    /// The memory use.
    pub(super) bytes: u64,
}

impl Sorted {
    /// Adds the heads of long values, which it does not hold yet.
    pub(super) fn add_heads(&mut self, heads: Vec<(Vec<u8>, Slice)>) {
        for (key, head) in heads {
            self.bytes += (key.len() + head.len() + size_of::<InternalValue>()) as u64;
            self.pairs.push(InternalValue::from_components(
                key,
                head,
                self.seqno,
                ValueType::Indirection,
            ));
        }
        self.pairs.sort_by(|a, b| key_of(a).cmp(key_of(b)));
    }

    /// Adds records of the store's own, which it does not hold yet. `None` is a tombstone.
    pub(super) fn add_records(&mut self, records: Vec<(Vec<u8>, Option<Slice>)>) {
        let first = self.pairs.partition_point(|pair| key_of(pair) < keys::END);
        for (key, value) in records {
            let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
            let value = value.unwrap_or_else(|| Slice::new(&[]));
            self.bytes += (key.len() + value.len() + size_of::<InternalValue>()) as u64;
            self.pairs.push(InternalValue::from_components(key, value, self.seqno, kind));
        }
        self.pairs[first..].sort_by(|a, b| key_of(a).cmp(key_of(b)));
    }
}

fn within<'a>(run: &'a [InternalValue], from: &[u8], to: Bound<&[u8]>) -> &'a [InternalValue] {
    let rest = &run[run.partition_point(|pair| key_of(pair) < from)..];
    &rest[..rest.partition_point(|pair| is_before(key_of(pair), to))]
}

/// Whether `key` is within the upper bound `to`.
fn is_before(key: &[u8], to: Bound<&[u8]>) -> bool {
    match to {
        Bound::Included(to) => key <= to,
        Bound::Excluded(to) => key < to,
        Bound::Unbounded => true,
    }
}

fn key_of(pair: &InternalValue) -> &[u8] {
    &pair.key.user_key
}

fn op_key(op: &TableOp) -> &[u8] {
    match op {
        TableOp::Put(key, _)
        | TableOp::Splice(key, _)
        | TableOp::Delete(key)
        | TableOp::DeletePrefix(key) => key,
        TableOp::DeleteRange(range) => &range.from,
        TableOp::Copy(_) => unreachable!("its pages are written first"),
        TableOp::Run(run) => run.first(),
    }
}

/// Returns a key's first eight bytes. Keys with different heads compare as their heads do.
fn head(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(head) => u64::from_be_bytes(*head),
        None => {
            let mut head = [0; 8];
            head[..key.len()].copy_from_slice(key);
            u64::from_be_bytes(head)
        }
    }
}
