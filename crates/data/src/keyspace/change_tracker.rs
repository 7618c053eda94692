//! Tracks writes to the source shard during a migration.
//!
//! A small value is sent again whenever it changes. A value larger than `piece_bytes` is sent in
//! pieces, and changes to its copied part are sent per element:
//!
//! ```text
//!                            next
//!  ├── copied ────────────────┼── still to come ──────┤
//!      changes here are tracked and sent again
//! ```
//!
//! The elements of a string are byte blocks, sent last block first so that the target allocates the
//! full length once. A big value gets its expiry only after writes have stopped: the target's clock
//! may be ahead, and it could drop a key whose TTL the source then removes.
//!
//! ```text
//! part     replaces u8 │ tag u8 │ encoding u8 │ expiry u64 │ aux │ change … │ 0
//! change   1 │ element │ value         it has this value
//!          2 │ element                 it is gone
//! ```
//!
//! Tag, encoding and expiry are those of `db/migration.rs`. The element of a string is the complement of its
//! offset, a u64 in big endian.

use crate::value::entry::Entry;
use crate::value::range::Range;
use crate::value::sorted::Sub;
use quorate_base::codec::put_bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Minimum number of string blocks per piece.
const BLOCKS_PER_PIECE: usize = 32;

/// After its first pass, a migration waits for at most this many new big values.
const LATE_MAX: u64 = 64;

/// The changed elements of a partly loaded collection in one part.
/// At the bound: the others follow in the next part.
pub(super) const CHANGES_MAX: usize = if cfg!(test) { 3 } else { 2_000 };

/// Opcodes of element changes.
pub(crate) const PUT: u8 = 1;
pub(crate) const REMOVE: u8 = 2;

/// The changes that have not been sent to the target yet.
#[derive(Debug, Default)]
pub struct ChangeTracker {
    /// Changed or deleted keys. Expirations are omitted, because the key expires on the target too.
    pub changed: BTreeSet<Vec<u8>>,
    /// All keys were dropped.
    pub cleared: bool,
    /// Approximate size of a piece. Larger values are split.
    pub(super) piece_bytes: usize,
    /// Strings are never split, because an eventual target would log all of one for each piece.
    pub keeps_strings_whole: bool,
    /// The big values that were started.
    big: BTreeMap<Vec<u8>, Big>,
    /// The big values that are not fully copied.
    unfinished: BTreeSet<Vec<u8>>,
    /// Big values started since the first pass ended; `None` during that pass.
    late: Option<u64>,
    /// Number of changed elements in the copied parts of big values.
    elements: usize,
    /// Writes to the migrating keys have stopped.
    is_final: bool,
}

/// Progress of a value that is sent in pieces.
#[derive(Debug)]
pub(super) struct Big {
    /// The next element to send; `None` when done.
    pub(super) next: Option<Sub>,
    /// Elements that changed after they were sent.
    pub(super) changed: BTreeSet<Sub>,
    /// The first piece was sent.
    begun: bool,
    /// The key was overwritten or deleted.
    replaced: bool,
    /// The key has an expiry that the target does not have yet.
    expires: bool,
}

impl ChangeTracker {
    pub(crate) fn new(piece_bytes: usize) -> Self {
        Self { piece_bytes, ..Self::default() }
    }

    /// Records that a key was replaced or, if `within`, changed in place.
    pub(crate) fn note(&mut self, key: &[u8], within: bool) {
        if !self.changed.contains(key) {
            self.changed.insert(key.to_vec());
        }
        if !within && let Some(big) = self.big.get_mut(key) {
            big.replaced = true;
        }
    }

    /// Whether changes to `key` are tracked per element.
    pub(crate) fn follows(&self, key: &[u8]) -> bool {
        self.big.contains_key(key)
    }

    /// Returns the progress of a big value, unless it must start over.
    pub(super) fn progress(&self, key: &[u8]) -> Option<&Big> {
        self.big.get(key).filter(|big| !big.replaced)
    }

    pub(crate) fn note_element(&mut self, key: &[u8], sub: &[u8]) {
        if let Some(big) = self.big.get_mut(key)
            && !big.replaced
            && big.next.as_ref().is_none_or(|next| sub < next.as_slice())
        {
            self.elements += usize::from(big.changed.insert(Sub::from_slice(sub)));
        }
    }

    pub(crate) fn note_bytes(&mut self, key: &[u8], from: usize, to: usize) {
        let block = self.block_bytes();
        for at in (from / block * block..to).step_by(block) {
            self.note_element(key, &block_name(at));
        }
    }

    /// Marks the end of the first pass.
    pub(crate) fn note_all_copied(&mut self) {
        self.late.get_or_insert(0);
    }

    /// Marks that writes have stopped, and queues the expiries of big values.
    pub fn finish(&mut self) {
        self.is_final = true;
        let expires = self.big.iter().filter(|(_, big)| big.expires);
        self.changed.extend(expires.map(|(key, _)| key.clone()));
    }

    /// Whether a big value is not fully copied.
    pub fn is_unfinished(&self) -> bool {
        !self.unfinished.is_empty()
    }

    /// Returns the number of unsent keys and elements.
    pub fn left(&self) -> usize {
        self.changed.len() + self.elements
    }

    /// Whether to wait for unfinished big values. Returns false if new ones keep appearing, since
    /// the wait might never end.
    pub fn is_copying(&self) -> bool {
        self.is_unfinished() && self.late.is_none_or(|late| late <= LATE_MAX)
    }

    /// Returns whether a value is sent in pieces, and starts tracking it if so.
    pub(crate) fn takes(&mut self, key: &[u8], entry: &Entry) -> bool {
        if self.progress(key).is_some() {
            return true;
        }
        self.forget(key);
        if entry.bytes() <= self.piece_bytes || self.keeps_strings_whole && entry.coll().is_none() {
            return false;
        }
        self.late = self.late.map(|late| late + 1);
        let big = Big {
            next: Some(Sub::new()),
            changed: BTreeSet::new(),
            begun: false,
            replaced: false,
            expires: false,
        };
        self.big.insert(key.to_vec(), big);
        self.unfinished.insert(key.to_vec());
        true
    }

    /// Stops tracking a value that was deleted or replaced.
    pub(crate) fn forget(&mut self, key: &[u8]) {
        if let Some(big) = self.big.remove(key) {
            self.elements -= big.changed.len();
            self.unfinished.remove(key);
        }
    }

    pub(crate) fn next_unfinished(&mut self) -> Option<Vec<u8>> {
        while let Some(key) = self.unfinished.first() {
            if self.progress(key).is_some() {
                return Some(key.clone());
            }
            // The key is in `changed` and restarts from there.
            self.unfinished.pop_first();
        }
        None
    }

    /// Appends the changes to the copied part of a big value, up to `bytes_max`. Returns false if
    /// more remain.
    pub(crate) fn put_changes(
        &mut self,
        key: &[u8],
        entry: &Entry,
        bytes_max: usize,
        items: &mut Vec<u8>,
    ) -> bool {
        let (block, is_final) = (self.block_bytes(), self.is_final);
        let Some(big) = self.big.get_mut(key).filter(|big| big.begun) else { return true };
        put_head(items, false, entry, is_final);
        big.expires = entry.expiry().is_some();
        let loaded = if entry.is_whole() { usize::MAX } else { CHANGES_MAX };
        for sub in std::iter::from_fn(|| big.changed.pop_first()).take(loaded) {
            self.elements -= 1;
            match element(entry, &sub, block) {
                Some(val) => put_element(items, &sub, val),
                None => {
                    items.push(REMOVE);
                    put_bytes(items, &sub);
                }
            }
            if items.len() >= bytes_max {
                break;
            }
        }
        items.push(0);
        big.changed.is_empty()
    }

    /// Appends more of a big value, until `items` have `bytes_max` or its loaded elements end.
    pub(crate) fn put_more(
        &mut self,
        key: &[u8],
        entry: &Entry,
        bytes_max: usize,
        items: &mut Vec<u8>,
    ) {
        let (block, is_final) = (self.block_bytes(), self.is_final);
        let Some(big) = self.big.get_mut(key) else { return };
        put_head(items, !big.begun, entry, is_final);
        (big.begun, big.expires) = (true, entry.expiry().is_some());
        let from = big.next.take().unwrap_or_default();
        let unloaded = entry.coll().and_then(|coll| coll.lacks(&Range::first(&from, usize::MAX)));
        big.next = unloaded.map(|(range, _)| range.from);
        let mut is_full = false;
        each_from(entry, &from, block, &mut |sub, val| {
            if big.next.as_ref().is_some_and(|end| sub >= &end[..]) {
                return false;
            } else if is_full {
                big.next = Some(Sub::from_slice(sub));
                return false;
            }
            put_element(items, sub, val);
            is_full = items.len() >= bytes_max;
            true
        });
        items.push(0);
        if big.next.is_none() {
            self.unfinished.remove(key);
        }
    }

    fn block_bytes(&self) -> usize {
        (self.piece_bytes / BLOCKS_PER_PIECE).max(1)
    }
}

fn put_head(items: &mut Vec<u8>, replaces: bool, entry: &Entry, is_final: bool) {
    let (encoding, aux) = match entry.coll() {
        Some(coll) => (coll.encoding(), coll.aux()),
        None => (1, &[][..]),
    };
    items.extend([u8::from(replaces), entry.kind() as u8 + 1, encoding]);
    let expiry = entry.expiry().filter(|_| is_final);
    items.extend(expiry.unwrap_or(0).to_le_bytes());
    put_bytes(items, aux);
}

fn put_element(items: &mut Vec<u8>, sub: &[u8], val: &[u8]) {
    items.push(PUT);
    put_bytes(items, sub);
    put_bytes(items, val);
}

/// The name of the block of a string that begins at `offset`.
fn block_name(offset: usize) -> [u8; 8] {
    (!(offset as u64)).to_be_bytes()
}

/// Where the block of this name begins.
pub(crate) fn block_offset(name: &[u8]) -> Option<usize> {
    usize::try_from(!u64::from_be_bytes(name.try_into().ok()?)).ok()
}

fn element<'a>(entry: &'a Entry, sub: &[u8], block: usize) -> Option<&'a [u8]> {
    let Some(coll) = entry.coll() else {
        let (value, from) = (entry.value()?, block_offset(sub)?);
        return value.get(from..value.len().min(from + block));
    };
    coll.get(sub)
}

/// Hands the elements from `from` on to `visit` until it returns false.
fn each_from(
    entry: &Entry,
    from: &[u8],
    block: usize,
    visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) {
    if let Some(coll) = entry.coll() {
        let mut elements = coll.elements().span(Bound::Included(from), Bound::Unbounded);
        while elements.next().is_some_and(|(sub, val)| visit(sub, val)) {}
        return;
    }
    let value = entry.value().unwrap_or_default();
    let last = value.len().saturating_sub(1) / block * block;
    let mut next = Some(block_offset(from).unwrap_or(last));
    while let Some(at) = next {
        let to = value.len().min(at + block);
        if !visit(&block_name(at), &value[at..to]) {
            return;
        }
        next = at.checked_sub(block);
    }
}
