//! The interface to a shard's on-disk state.
//!
//! That state is one ordered map of byte strings, the *table*. It changes only by atomic [`Flush`]
//! batches, each of which carries the log index that the table then covers. Implemented by an LSM
//! tree in `storage` and by a simulated disk in `sim`.

pub(crate) mod copies;
mod digest;
mod pairs;
mod patch;
mod ranges;
mod splice;

pub use copies::{COPIED_PAGE_BYTES, Copies};
pub use digest::Digest;
pub use pairs::PairTable;
pub use patch::Patch;
pub use ranges::{KeyRange, KeyRanges};
pub use splice::Splice;

use crate::keyspace::flush::{BACKLOG_PREFIX, HISTORY_PREFIX, RECORD, split_key};
use crate::keyspace::size_estimate::weigh;
use crate::value::gap::PAIR_BYTES;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Index, ShardId, Term};
use std::sync::Arc;

/// Called with each key in order and its value; returning false ends the scan.
///
/// A key without a value is a tombstone. There may be millions in a row, so an incremental scan
/// must count them against its budget or seek past them.
pub type Visit<'a> = dyn FnMut(&[u8], Option<&[u8]>) -> bool + 'a;

/// Like [`Visit`], with the start of each value and its full length.
pub type VisitHead<'a> = dyn FnMut(&[u8], Option<(&[u8], usize)>) -> bool + 'a;

/// A table cuts a value to about this at least. Half of it covers the header of every record.
pub const HEAD_BYTES: usize = 128;

/// The length of the prefix that the keys of a collection's elements share.
pub const ELEMENT_PREFIX_BYTES: usize = 17;

/// The keys of one byte under which a shard has its own records. A table may keep a second copy of each, so
/// that [`Table::get`] succeeds where a scan fails. No [`TableOp::DeletePrefix`] covers one.
pub const DUPLICATED_KEYS: std::ops::RangeInclusive<u8> = 0x80..=0x92;

/// The prefixes of an eventual replica's backlog and CRDT histories. Either can stand in for the other
/// as the only record of an unsent write, so no table file may have values of both.
pub const SEPARATED_PREFIXES: [&[u8]; 2] = [BACKLOG_PREFIX, HISTORY_PREFIX];

/// Returns the keys of an eventual replica's backlog. Their values never change, so each is valid alone.
pub fn backlog_keys() -> KeyRange {
    KeyRange { from: BACKLOG_PREFIX.to_vec(), to: vec![BACKLOG_PREFIX[0] + 1] }
}

/// Returns the place hash and the name of a user's key, if `key` is the table key of its record.
pub fn record_of(key: &[u8]) -> Option<(u64, &[u8])> {
    split_key(key).and_then(|(place, tag, name)| (tag == RECORD).then_some((place, name)))
}

/// Reads one shard's durable state as of its last completed [`Flush`].
pub trait Table: Send {
    /// The value of `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError>;

    /// Every pair with `from ≤ key`, and `key < to` where `to` is given, in key order.
    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut Visit<'_>)
    -> Result<(), TableError>;

    /// Like [`Table::scan`], in descending order.
    fn scan_back(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        let mut pairs = Vec::new();
        self.scan(from, to, &mut |key, value| {
            pairs.push((key.to_vec(), value.map(<[u8]>::to_vec)));
            true
        })?;
        pairs.iter().rev().all(|(key, value)| visit(key, value.as_deref()));
        Ok(())
    }

    /// Like [`Table::get`], but may cut a long value to [`HEAD_BYTES`] or more, to read less. Also
    /// returns the full length.
    fn get_head(&self, key: &[u8]) -> Result<Option<(Vec<u8>, usize)>, TableError> {
        Ok(self.get(key)?.map(|value| {
            let len = value.len();
            (value, len)
        }))
    }

    /// Returns those of `bytes` that the value of `key` has.
    fn get_part(&self, key: &[u8], bytes: std::ops::Range<usize>) -> Result<Vec<u8>, TableError> {
        let value = self.get(key)?.unwrap_or_default();
        Ok(value.get(bytes.start..bytes.end.min(value.len())).unwrap_or_default().to_vec())
    }

    /// Like [`Table::scan`], with values as [`Table::get_head`] returns them.
    fn scan_heads(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut VisitHead<'_>,
    ) -> Result<(), TableError> {
        self.scan(from, to, &mut |key, value| visit(key, value.map(|it| (it, it.len()))))
    }

    /// Visits, in order, the pairs of a damaged `range` that some intact file has. The damaged one may have
    /// replaced or deleted them.
    fn surviving_pairs(&self, _range: &KeyRange, _visit: &mut dyn FnMut(&[u8], &[u8])) {}

    /// Returns false only if `key` is absent. This never reads the disk.
    fn may_contain(&self, _key: &[u8]) -> bool {
        true
    }

    /// Estimates the table's size without reading the disk; 0 means unknown.
    fn bytes(&self) -> u64 {
        0
    }

    /// Estimates the bytes of the pairs below `key`, given that all pairs are below `end`. Results
    /// are meaningful only relative to each other; 0 means unknown.
    fn bytes_below(&self, _key: &[u8], _end: &[u8]) -> u64 {
        0
    }

    /// Returns the checkpoint of the last completed flush; all zero for a new table.
    fn mark(&self) -> Checkpoint;

    /// Returns a view that later flushes do not affect.
    fn snapshot(&self) -> Box<dyn Table>;
}

/// Statistics of a scanned range of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stretch {
    /// The key to resume at; `None` at the end.
    pub until: Option<Vec<u8>>,
    /// The number of key records in the range.
    pub keys: u64,
    /// The approximate size of the range in memory.
    pub bytes: u64,
}

/// Scans about `pairs` pairs from `from`. Large values count as several pairs.
pub fn read_stretch(
    table: &dyn Table,
    from: &[u8],
    mut pairs: usize,
) -> Result<Stretch, TableError> {
    let (mut stretch, mut cut) = (Stretch::default(), Vec::new());
    table.scan_heads(from, None, &mut |key, value| {
        if pairs == 0 {
            stretch.until = Some(key.to_vec());
            return false;
        }
        pairs = pairs.saturating_sub(1 + value.map_or(0, |it| it.1) / PAIR_BYTES);
        if let Some((head, len)) = value {
            let (is_key, bytes) = weigh(key, head);
            let bytes = bytes + len - head.len();
            cut.extend((head.len() < len).then(|| (key.to_vec(), len)));
            (stretch.keys, stretch.bytes) =
                (stretch.keys + u64::from(is_key), stretch.bytes + bytes as u64);
        }
        true
    })?;
    for (key, len) in cut {
        each_part(table, &key, 0..len, &mut |_| true)?;
    }
    Ok(stretch)
}

/// Visits `bytes`, which reach the end of a long value, in parts of bounded size, until `visit` returns false.
pub(crate) fn each_part(
    table: &dyn Table,
    key: &[u8],
    bytes: std::ops::Range<usize>,
    visit: &mut dyn FnMut(&[u8]) -> bool,
) -> Result<(), TableError> {
    const PART_BYTES: usize = if cfg!(test) { 1_000 } else { 1 << 20 };
    for from in bytes.step_by(PART_BYTES) {
        if !visit(&table.get_part(key, from..from + PART_BYTES)?) {
            break;
        }
    }
    Ok(())
}

/// A key of a table and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// Reads pairs in `from..until` until they reach `bytes_max`. Also returns the key to resume at, or
/// `None` at the end of the table.
pub fn read_pairs(
    table: &dyn Table,
    from: &[u8],
    until: Option<&[u8]>,
    bytes_max: usize,
) -> Result<(Vec<Pair>, Option<Vec<u8>>), TableError> {
    let mut pairs = Vec::new();
    let (mut bytes, mut next) = (0, None);
    table.scan(from, None, &mut |key, value| {
        if bytes >= bytes_max || until.is_some_and(|until| key >= until) {
            next = Some(key.to_vec());
            return false;
        }
        bytes += key.len() + value.map_or(0, <[u8]>::len);
        pairs.extend(value.map(|value| (key.to_vec(), value.to_vec())));
        true
    })?;
    Ok((pairs, next))
}

/// An empty table, for shards that are remote or only in memory.
#[derive(Clone, Copy, Debug)]
pub struct NoTable;

impl Table for NoTable {
    fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        Ok(None)
    }

    fn scan(&self, _: &[u8], _: Option<&[u8]>, _: &mut Visit<'_>) -> Result<(), TableError> {
        Ok(())
    }

    fn mark(&self) -> Checkpoint {
        Checkpoint::default()
    }

    fn snapshot(&self) -> Box<dyn Table> {
        Box::new(Self)
    }
}

/// The log position that a table covers, and its key count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// Every entry up to this index is contained, none after it.
    pub applied: Index,
    /// The term of that entry.
    pub term: Term,
    /// The number of keys (not pairs) in the table.
    pub keys: u64,
}

/// An atomic change of one shard's table.
#[derive(Debug)]
pub struct Flush {
    /// The shard whose table changes.
    pub shard: ShardId,
    /// The state of the table after this flush.
    pub mark: Checkpoint,
    /// Drop everything the table held before applying `ops`.
    pub clear: bool,
    /// If set, the flush completes once it is crash-safe; otherwise once it is visible to reads.
    pub durable: bool,
    /// The changes, unordered. No key is set twice, a put wins over a delete, and no put falls
    /// under a `DeletePrefix`.
    pub ops: Vec<TableOp>,
}

/// One change in a [`Flush`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableOp {
    /// Set `key` to `value`.
    Put(Vec<u8>, Vec<u8>),
    /// Change parts of the value of `key`, unless it is absent or in a deleted range.
    Splice(Vec<u8>, Box<Splice>),
    /// Remove `key`, which may be absent.
    Delete(Vec<u8>),
    /// Remove every key that starts with this prefix.
    DeletePrefix(Vec<u8>),
    /// Remove every key in the range, readable or not. Puts of the same flush survive.
    DeleteRange(KeyRange),
    /// Set and remove keys with a common prefix.
    Run(Arc<Run>),
    /// Comes last, and is removed by [`Flush::take_page`] before the flush is written.
    Copy(Box<Copies>),
}

impl TableOp {
    /// The number of keys or prefixes that it sets or removes.
    pub fn changes(&self) -> usize {
        if let Self::Run(run) = self { run.count } else { 1 }
    }
}

/// Changes of many keys with a common prefix, in key order, packed:
///
/// ```text
/// key, without the prefix, with its length varint │ length of the value + 1 varint │ value
///                                                 │ 0 varint: the key is removed
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The first key, once there is one.
    first: Vec<u8>,
    prefix_len: usize,
    count: usize,
    packed: Vec<u8>,
}

impl Run {
    /// A run of keys that begin with `prefix`, without any change yet.
    pub fn new(prefix: Vec<u8>) -> Self {
        Self { prefix_len: prefix.len(), first: prefix, count: 0, packed: Vec::new() }
    }

    /// A run without a prefix that has room for this many bytes.
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self { packed: Vec::with_capacity(bytes), ..Self::new(Vec::new()) }
    }

    pub(crate) fn packed_bytes(&self) -> usize {
        self.packed.len()
    }

    /// The first key.
    pub fn first(&self) -> &[u8] {
        &self.first
    }

    /// True without any change.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Sets the key with the suffix `rest`. Suffixes must ascend.
    pub fn put(&mut self, rest: &[u8], value: &[u8]) {
        self.count(rest);
        put_varint(&mut self.packed, value.len() as u64 + 1);
        self.packed.extend_from_slice(value);
    }

    /// Removes the key with the suffix `rest`. Suffixes must ascend.
    pub fn delete(&mut self, rest: &[u8]) {
        self.count(rest);
        put_varint(&mut self.packed, 0);
    }

    fn count(&mut self, rest: &[u8]) {
        if self.count == 0 {
            self.first.extend_from_slice(rest);
        }
        self.count += 1;
        put_bytes(&mut self.packed, rest);
    }

    /// Visits each full key with its value, or `None` for a removal.
    pub fn each(&self, mut visit: impl FnMut(&[u8], Option<&[u8]>)) {
        let mut reader = Reader::new(&self.packed);
        let mut key = self.first[..self.prefix_len].to_vec();
        for _ in 0..self.count {
            let mut next = || {
                let (rest, len) = (reader.bytes()?, reader.varint()?);
                let Some(len) = len.checked_sub(1) else { return Some((rest, None)) };
                Some((rest, Some(reader.take(len as usize)?)))
            };
            let (rest, value) = next().expect("it holds as many changes as it counted");
            key.truncate(self.prefix_len);
            key.extend_from_slice(rest);
            visit(&key, value);
        }
    }
}

/// A failed table read: an I/O error or corruption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableError {
    text: String,
    range: Box<KeyRange>,
    is_unreadable: bool,
    is_corruption: bool,
}

impl TableError {
    /// An error that may affect the whole table. `text` tells the operator what failed and where.
    pub fn new(text: impl Into<String>) -> Self {
        Self::in_range(text, KeyRange::all())
    }

    /// An error that affects only `range`.
    pub fn in_range(text: impl Into<String>, range: KeyRange) -> Self {
        Self {
            text: text.into(),
            range: Box::new(range),
            is_unreadable: true,
            is_corruption: false,
        }
    }

    /// Like [`TableError::in_range`], if the disk worked but returned other bytes than were written.
    pub fn corruption(text: impl Into<String>, range: KeyRange) -> Self {
        Self { is_corruption: true, ..Self::in_range(text, range) }
    }

    /// Whether it came from [`TableError::corruption`]. Other errors of a disk often pass.
    pub fn is_corruption(&self) -> bool {
        self.is_corruption
    }

    /// An error for bytes that were read as they were written, but make no sense.
    pub fn malformed(text: impl Into<String>) -> Self {
        Self { is_unreadable: false, ..Self::new(text) }
    }

    /// Whether the disk failed. Everything outside [`TableError::range`] can then be trusted.
    pub fn is_unreadable(&self) -> bool {
        self.is_unreadable
    }

    /// The keys that this error makes unreadable. The range contains the key at which the read
    /// failed, so a scan that resumes at its end makes progress.
    pub fn range(&self) -> &KeyRange {
        &self.range
    }
}

impl std::fmt::Display for TableError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for TableError {}
