//! Stores a long value as a head and chunks, so that its start can be read, and a part of it
//! replaced, without the rest.
//!
//! ```text
//! head    tree key                     → 0 u32 │ id │ bytes in chunks u64 LE │ start of the value
//! roster  0xff "l" │ id                → xxh3-64 of the tree key, LE
//! chunk   0xff "v" │ id │ number u32 BE → up to CHUNK_BYTES
//!
//! id      the key's first 8 bytes │ sequence number u64 BE │ position in its batch u32 BE
//! ```
//!
//! A head has the value type `Indirection`, which format 1 of the data directory never uses, so
//! older values of any length are read as they are. When an older release compacts, it parses such a
//! value as four varints, hence the zeros.
//!
//! The batch that replaces or deletes a head also deletes its chunks. The roster says which keys
//! may have a head, so that other writes read nothing. Chunks that this misses, because their head was
//! unreadable or is in a hole, stay until the next full compaction.

use super::cursor::{Order, Query};
use super::recent::Sorted;
use super::snapshot::View;
use super::table_file::Caching;
use super::{ReadError, keys};
use lsm_tree::{InternalValue, Slice, ValueType};
use quorate_data::table::Splice;
use quorate_data::table::{HEAD_BYTES, KeyRange};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

/// Part of the format. Longer values are split.
pub(super) const CHUNK_BYTES: usize = 16 << 10;
/// Old chunks are read for comparison while about one in this many is unchanged. Values with fewer
/// chunks are rewritten without it.
const COMPARED_PER_MATCH: usize = 8;

const ROSTER_FROM: &[u8] = b"\xffl";
const ROSTER_TO: &[u8] = b"\xffm";
const CHUNKS: &[u8] = b"\xffv";
const HEAD_PREFIX: &[u8] = &[0; 4];

type Id = [u8; 20];

/// The part of a value that is stored in chunks.
#[derive(Clone, Copy)]
pub(super) struct Tail {
    id: Id,
    pub(super) bytes: usize,
}

/// Splits a stored value into its inline part and its tail; `None` if it is malformed.
pub(super) fn decode(pair: &InternalValue) -> Option<(&[u8], Option<Tail>)> {
    if pair.key.value_type != ValueType::Indirection {
        return Some((&pair.value, None));
    }
    let (id, rest) = pair.value.strip_prefix(HEAD_PREFIX)?.split_first_chunk()?;
    let (bytes, start) = rest.split_first_chunk()?;
    Some((start, Some(Tail { id: *id, bytes: u64::from_le_bytes(*bytes).try_into().ok()? })))
}

/// Returns the first bytes of the key that owns a chunk; `None` for other tree keys.
pub(super) fn place(stored: &[u8]) -> Option<&[u8]> {
    stored.strip_prefix(CHUNKS)?.get(..8)
}

/// Returns a range with the owners of all chunks in `range`; `None` if it has no chunks.
pub(super) fn owners_of(range: &KeyRange) -> Option<KeyRange> {
    let start = |key: &[u8]| key.strip_prefix(CHUNKS).map(|id| id[..id.len().min(8)].to_vec());
    let mut from = start(&range.from).unwrap_or_default();
    // An id pads a short key with zeros.
    while from.pop_if(|last| *last == 0).is_some() {}
    let to = keys::after_prefix(&start(&range.to).unwrap_or_default());
    (*range.to > *CHUNKS).then_some(KeyRange { from, to })
}

impl Tail {
    /// Returns those of `bytes` that `start` followed by the chunks has.
    pub(super) fn read(
        self,
        view: &View,
        start: &[u8],
        bytes: Range<usize>,
    ) -> Result<Vec<u8>, ReadError> {
        let [from, to] =
            [bytes.start, bytes.end].map(|it| it.saturating_sub(start.len()).min(self.bytes));
        let mut value = start[bytes.start.min(start.len())..bytes.end.min(start.len())].to_vec();
        value.reserve_exact(to - from);
        for number in (from / CHUNK_BYTES..to.div_ceil(CHUNK_BYTES)).filter(|_| from < to) {
            let (chunk, offset) = (self.chunk(view, number)?, number * CHUNK_BYTES);
            value.extend_from_slice(
                &chunk[from.saturating_sub(offset)..chunk.len().min(to - offset)],
            );
        }
        Ok(value)
    }

    fn chunk(self, view: &View, number: usize) -> Result<Slice, ReadError> {
        let (key, len) =
            (self.chunk_key(number), CHUNK_BYTES.min(self.bytes - number * CHUNK_BYTES));
        view.pair(&key)?
            .map(|it| it.value)
            .filter(|it| it.len() == len)
            .ok_or_else(|| view.malformed(&key))
    }

    /// Returns the head of a spliced value, and adds its changed chunks. A header of another length moves no
    /// chunk, because the start of a value may have any length.
    pub(super) fn splice(
        self,
        view: &View,
        (key, start): (&[u8], &[u8]),
        splice: &Splice,
        changes: &mut Changes,
    ) -> Result<Slice, ReadError> {
        let inline = start.len() - splice.old_header_bytes;
        let new = Self { bytes: splice.body_bytes - inline, ..self };
        let written = splice.parts.iter().map(|(at, bytes)| {
            at.saturating_sub(inline)..(at + bytes.len()).saturating_sub(inline).min(new.bytes)
        });
        let changed = written.chain(Some(self.bytes..new.bytes)).filter(|it| !it.is_empty());
        for number in BTreeSet::from_iter(
            changed.flat_map(|it| it.start / CHUNK_BYTES..it.end.div_ceil(CHUNK_BYTES)),
        ) {
            let mut chunk = if number < self.chunks() {
                self.chunk(view, number)?.to_vec()
            } else {
                Vec::new()
            };
            chunk.resize(CHUNK_BYTES.min(new.bytes - number * CHUNK_BYTES), 0);
            splice.apply_to_part(inline + number * CHUNK_BYTES, &mut chunk);
            changes.push((self.chunk_key(number), Some(chunk.into())));
        }
        let mut start = start.to_vec();
        splice.apply_to_start(&mut start);
        Ok(new.head(&keys::stored_value(key, &start)))
    }

    fn head(self, start: &[u8]) -> Slice {
        [HEAD_PREFIX, &self.id, &(self.bytes as u64).to_le_bytes(), start].concat().into()
    }

    pub(super) fn chunk_keys(self) -> impl Iterator<Item = Vec<u8>> {
        (0..self.chunks()).map(move |number| self.chunk_key(number))
    }

    fn chunks(self) -> usize {
        self.bytes.div_ceil(CHUNK_BYTES)
    }

    fn chunk_key(self, number: usize) -> Vec<u8> {
        let number = u32::try_from(number).expect("a value is shorter than 64 TiB");
        [CHUNKS, &self.id, &number.to_be_bytes()].concat()
    }

    fn roster_key(self) -> Vec<u8> {
        [ROSTER_FROM, &self.id].concat()
    }
}

/// Finds the chunks and roster entries that have a head, in the live pairs of a whole tree.
#[derive(Default)]
pub(super) struct Reachable {
    /// The number of chunks of each head so far. Heads sort before the store's own records.
    chunks: BTreeMap<Id, usize>,
}

impl Reachable {
    /// Takes the next pair in key order. Returns false if it is garbage.
    pub(super) fn keeps(&mut self, pair: &InternalValue) -> bool {
        let key = &*pair.key.user_key;
        if let Some((_, Some(tail))) = decode(pair) {
            self.chunks.insert(tail.id, tail.chunks());
        } else if let Some(id) = key.strip_prefix(ROSTER_FROM) {
            return self.chunks.contains_key(id);
        } else if let Some((id, number)) =
            key.strip_prefix(CHUNKS).and_then(<[u8]>::split_last_chunk)
        {
            let number = u32::from_be_bytes(*number) as usize;
            return self.chunks.get(id).is_some_and(|count| number < *count);
        }
        true
    }
}

/// The keys of a tree that have a head.
#[derive(Default)]
pub(super) struct Roster {
    /// The number of heads by the hash of their key.
    heads: BTreeMap<u64, u32>,
    /// Part of the roster is unreadable, so any key may have a head.
    is_partial: bool,
}

/// Changes of chunks and of the roster. `None` deletes.
pub(super) type Changes = Vec<(Vec<u8>, Option<Slice>)>;

impl Roster {
    pub(super) fn load(view: &View) -> Self {
        let mut roster = Self::default();
        let query = Query::new(ROSTER_FROM, ROSTER_TO, Order::Ascending, Caching::On);
        for pair in
            view.pairs(&query).filter(|pair| !pair.as_ref().is_ok_and(InternalValue::is_tombstone))
        {
            match pair.ok().and_then(|pair| (*pair.value).try_into().ok()) {
                Some(hash) => *roster.heads.entry(u64::from_le_bytes(hash)).or_default() += 1,
                None => roster.is_partial = true,
            }
        }
        roster
    }

    pub(super) fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Deletes the chunks that `batch` makes obsolete in `before`, and with `may_split` splits its
    /// long values.
    pub(super) fn apply(&mut self, before: &View, batch: &mut Sorted) {
        let mut changes = Changes::new();
        for (position, pair) in (0..).zip(&mut batch.pairs) {
            let old = self.find(before, &pair.key.user_key);
            let mut kept = 0;
            if let Some(bytes) = tail_bytes(pair) {
                let new =
                    Tail { id: old.map_or_else(|| new_id(pair, position), |it| it.id), bytes };
                if old.is_none() {
                    let hash = xxh3_64(&pair.key.user_key);
                    *self.heads.entry(hash).or_default() += 1;
                    changes.push((new.roster_key(), Some(Slice::new(&hash.to_le_bytes()))));
                }
                split(before, pair, new, old.map_or(0, Tail::chunks), &mut changes);
                batch.bytes -= bytes as u64;
                kept = new.chunks();
            } else if let Some(old) = old {
                self.remove(xxh3_64(&pair.key.user_key));
                changes.push((old.roster_key(), None));
            }
            if let Some(old) = old {
                changes.extend((kept..old.chunks()).map(|number| (old.chunk_key(number), None)));
            }
        }
        batch.add_records(changes);
    }

    /// Returns the tail stored for a key, even if a range tombstone hides it.
    fn find(&self, view: &View, stored: &[u8]) -> Option<Tail> {
        let is_listed = !self.heads.is_empty() && self.heads.contains_key(&xxh3_64(stored));
        if !is_listed && !self.is_partial {
            return None;
        }
        // An unreadable value can still be replaced.
        decode(&view.pair(stored).ok()??)?.1
    }

    fn remove(&mut self, hash: u64) {
        if let Some(count @ 2..) = self.heads.remove(&hash) {
            self.heads.insert(hash, count - 1);
        }
    }
}

/// Returns how much of a pair belongs in chunks; `None` if its value is short.
fn tail_bytes(pair: &InternalValue) -> Option<usize> {
    let (_, value) = keys::decode(&pair.key.user_key, &pair.value)?;
    (value.len() > CHUNK_BYTES).then(|| value.len() - HEAD_BYTES)
}

fn new_id(pair: &InternalValue, position: u32) -> Id {
    let mut id = Id::default();
    id[..8].iter_mut().zip(pair.key.user_key.iter()).for_each(|(to, from)| *to = *from);
    id[8..16].copy_from_slice(&pair.key.seqno.to_be_bytes());
    id[16..].copy_from_slice(&position.to_be_bytes());
    id
}

/// Turns `pair` into a head, and adds the chunks that differ from the `stored` ones. Bytes are
/// compared, not hashes, for which a client could craft collisions.
fn split(
    before: &View,
    pair: &mut InternalValue,
    tail: Tail,
    stored: usize,
    changes: &mut Changes,
) {
    let (start, rest) = pair.value.split_at(pair.value.len() - tail.bytes);
    let mut compared = if stored > COMPARED_PER_MATCH { COMPARED_PER_MATCH } else { 0 };
    for (number, chunk) in rest.chunks(CHUNK_BYTES).enumerate() {
        let key = tail.chunk_key(number);
        if number < compared.min(stored)
            && matches!(before.pair(&key), Ok(Some(old)) if *old.value == *chunk)
        {
            compared += COMPARED_PER_MATCH;
        } else {
            changes.push((key, Some(Slice::new(chunk))));
        }
    }
    pair.value = tail.head(start);
    pair.key.value_type = ValueType::Indirection;
}
