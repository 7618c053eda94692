//! What changes in a shard while its keys are copied to another one.
//!
//! A small value is copied again whenever it has changed. One with more than `piece_bytes` goes over
//! piece by piece, and so does what changes of it behind the copy, element by element:
//!
//! ```text
//!                            next
//!  ├── copied ────────────────┼── still to come ──────┤
//!      what changes here is noted, and sent again
//! ```
//!
//! The elements of a string are blocks of its bytes, the last one first, so that the copy gets its
//! full length at once and is not moved about while it grows. A copy in pieces expires only when
//! nothing changes any more: the other shard's clock may be ahead, and what it had dropped would be
//! missed if the key's expiry was taken back here.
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
use crate::value::sorted::Sub;
use quorate_base::codec::put_bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// A string has at least so many blocks to a piece.
const BLOCKS_PER_PIECE: usize = 32;

/// So many big values that came after all keys were copied once keep the last changes waiting.
const LATE_MAX: u64 = 64;

/// An element follows, with its value or without.
pub(crate) const PUT: u8 = 1;
pub(crate) const REMOVE: u8 = 2;

/// What changed since somebody last looked.
#[derive(Debug, Default)]
pub struct Trail {
    /// Keys, also those that were deleted. That one expired is left out: its copies expire too.
    pub changed: BTreeSet<Vec<u8>>,
    /// All keys were dropped.
    pub cleared: bool,
    /// Values with more bytes go over in pieces, which have about as many.
    piece_bytes: usize,
    /// Those that were begun.
    big: BTreeMap<Vec<u8>, Big>,
    /// Those that are not copied to their end.
    unfinished: BTreeSet<Vec<u8>>,
    /// How many were begun since all keys were copied once; none: they were not.
    late: Option<u64>,
    /// Elements that changed behind the copies of big values.
    elements: usize,
    /// Nothing of what is copied changes any more.
    is_final: bool,
}

/// A value that goes over in pieces.
#[derive(Debug)]
struct Big {
    /// The first element still to come; none: all were copied.
    next: Option<Sub>,
    /// Those before it that changed since they were copied.
    changed: BTreeSet<Sub>,
    /// Its first piece has gone.
    begun: bool,
    /// The key has another value by now, or none.
    replaced: bool,
    /// It expires, which its copy does not.
    expires: bool,
}

impl Trail {
    pub(crate) fn new(piece_bytes: usize) -> Self {
        Self { piece_bytes, ..Self::default() }
    }

    /// A key has another value, or, if `within`, its value changed in place.
    pub(crate) fn note(&mut self, key: &[u8], within: bool) {
        if !self.changed.contains(key) {
            self.changed.insert(key.to_vec());
        }
        if !within && let Some(big) = self.big.get_mut(key) {
            big.replaced = true;
        }
    }

    /// Whether it matters which elements of a value change.
    pub(crate) fn follows(&self, key: &[u8]) -> bool {
        self.big.contains_key(key)
    }

    /// An element of a value changed, or went.
    pub(crate) fn note_element(&mut self, key: &[u8], sub: &[u8]) {
        if let Some(big) = self.big.get_mut(key)
            && !big.replaced
            && big.next.as_ref().is_none_or(|next| sub < next.as_slice())
        {
            self.elements += usize::from(big.changed.insert(Sub::from_slice(sub)));
        }
    }

    /// Bytes of a string changed.
    pub(crate) fn note_bytes(&mut self, key: &[u8], from: usize, to: usize) {
        let block = self.block_bytes();
        for at in (from / block * block..to).step_by(block) {
            self.note_element(key, &block_name(at));
        }
    }

    /// All keys were copied once.
    pub(crate) fn note_all_copied(&mut self) {
        self.late.get_or_insert(0);
    }

    /// From now on nothing of what is copied changes. What went in pieces gets its expiry.
    pub fn finish(&mut self) {
        self.is_final = true;
        let expires = self.big.iter().filter(|(_, big)| big.expires);
        self.changed.extend(expires.map(|(key, _)| key.clone()));
    }

    /// Whether a big value is still to come.
    pub fn is_unfinished(&self) -> bool {
        !self.unfinished.is_empty()
    }

    /// How many changes were not looked at: keys, and elements of big values.
    pub fn left(&self) -> usize {
        self.changed.len() + self.elements
    }

    /// Whether it is worth while to wait until all big values were copied: where others come, or replace
    /// them, again and again, that never is so.
    pub fn is_copying(&self) -> bool {
        self.is_unfinished() && self.late.is_none_or(|late| late <= LATE_MAX)
    }

    /// Whether a value goes in pieces; if so it is begun, unless it was.
    pub(crate) fn takes(&mut self, key: &[u8], entry: &Entry) -> bool {
        if self.big.get(key).is_some_and(|big| !big.replaced) {
            return true;
        }
        self.forget(key);
        if entry.bytes() <= self.piece_bytes {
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

    /// The value is gone, or small.
    pub(crate) fn forget(&mut self, key: &[u8]) {
        if let Some(big) = self.big.remove(key) {
            self.elements -= big.changed.len();
            self.unfinished.remove(key);
        }
    }

    /// The next big value to go on with.
    pub(crate) fn next_unfinished(&mut self) -> Option<Vec<u8>> {
        while let Some(key) = self.unfinished.first() {
            if self.big.get(key).is_some_and(|big| !big.replaced) {
                return Some(key.clone());
            }
            // It is among the changed ones, and is begun anew from there.
            self.unfinished.pop_first();
        }
        None
    }

    /// Appends what changed of a big value behind its copy, until `items` have `bytes_max`. False if
    /// that was not all.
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
        while let Some(sub) = big.changed.pop_first() {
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

    /// Appends more of a big value, until `items` have `bytes_max`.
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
        let mut is_full = false;
        each_from(entry, &from, block, &mut |sub, val| {
            if is_full {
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
