//! The seam to the durable half of a shard's store.
//!
//! A shard's state on disk is one ordered map of byte strings, its *table*. It is read here,
//! one call at a time; it changes only by [`Flush`] batches, each of which takes effect whole
//! or not at all and carries the log index up to which the shard is contained in it.
//! Implemented by an LSM tree in `storage` and by a simulated disk in `sim`.

use crate::keyspace::loading::take_from;
use crate::keyspace::size_estimate::weigh;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Index, ShardId, Term};

/// Called with each key in order and its value; returning false ends the scan.
///
/// A key without a value was removed, and the table still has to pass over it. There may be millions
/// in a row: whoever scans little by little counts them, or goes on behind them.
pub type Visit<'a> = dyn FnMut(&[u8], Option<&[u8]>) -> bool + 'a;

/// Reads one shard's durable state as of its last completed [`Flush`].
pub trait Table: Send {
    /// The value of `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError>;

    /// Every pair with `from ≤ key`, and `key < to` where `to` is given, in key order.
    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut Visit<'_>)
    -> Result<(), TableError>;

    /// About how many bytes the pairs below `key` take, all pairs being below `end`; only good to be
    /// compared with what it says of other keys, and 0 for a table that cannot tell.
    fn bytes_below(&self, _key: &[u8], _end: &[u8]) -> u64 {
        0
    }

    /// What the last completed flush recorded; all zero for a new table.
    fn mark(&self) -> Checkpoint;

    /// The same state for as long as the returned table lives, whatever is flushed meanwhile.
    fn snapshot(&self) -> Box<dyn Table>;
}

/// A stretch of a table that was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stretch {
    /// The key behind it; none if these were the last.
    pub until: Option<Vec<u8>>,
    /// The keys of the shard that begin in it.
    pub keys: u64,
    /// What its pairs take in memory, about.
    pub bytes: u64,
}

/// Goes through about `pairs` pairs of a table, counting big ones more, from a key on.
pub fn read_stretch(
    table: &dyn Table,
    from: &[u8],
    mut pairs: usize,
) -> Result<Stretch, TableError> {
    let mut stretch = Stretch::default();
    table.scan(from, None, &mut |key, value| {
        if pairs == 0 {
            stretch.until = Some(key.to_vec());
            return false;
        }
        take_from(&mut pairs, value);
        if let Some(value) = value {
            let (is_key, bytes) = weigh(key, value);
            (stretch.keys, stretch.bytes) =
                (stretch.keys + u64::from(is_key), stretch.bytes + bytes as u64);
        }
        true
    })?;
    Ok(stretch)
}

/// A key of a table and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// Pairs from a key on and in front of `until`: so many bytes, unless a single pair is larger. With
/// them where to go on; none behind the last pair.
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

/// A table that holds nothing: of a shard that is elsewhere, or whose data is in memory only.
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

/// How much of the shard's log a table contains, and what cannot be had without a full scan.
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
    /// Whose table.
    pub shard: ShardId,
    /// The state of the table after this flush.
    pub mark: Checkpoint,
    /// Drop everything the table held before applying `ops`.
    pub clear: bool,
    /// Completed only once the table keeps it through a crash; otherwise as soon as it is read.
    pub durable: bool,
    /// The changes, in no particular order. No key is set twice; one that is removed as well is set.
    /// None is set that lies in the range of a `DeletePrefix`.
    pub ops: Vec<TableOp>,
}

/// One change in a [`Flush`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableOp {
    /// Set `key` to `value`.
    Put(Vec<u8>, Vec<u8>),
    /// Remove `key`, which may be absent.
    Delete(Vec<u8>),
    /// Remove every key that starts with this prefix.
    DeletePrefix(Vec<u8>),
    /// Set and remove keys that begin alike.
    Run(Run),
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

    /// The first key.
    pub fn first(&self) -> &[u8] {
        &self.first
    }

    /// True without any change.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Sets the key that goes on with `rest`, which is greater than those before, to `value`.
    pub fn put(&mut self, rest: &[u8], value: &[u8]) {
        self.count(rest);
        put_varint(&mut self.packed, value.len() as u64 + 1);
        self.packed.extend_from_slice(value);
    }

    /// Removes the key that goes on with `rest`, which is greater than those before.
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

    /// Hands each key, whole, to `visit` with its value; none if it is removed.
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

/// Why a table could not be read: the machine failed, or the disk holds something that was
/// never written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableError(
    /// What failed and where, for the operator.
    pub String,
);

impl std::fmt::Display for TableError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TableError {}
