//! The elements that recent HSCAN, SSCAN and ZSCAN cursors point at; see `commands/element_scan.rs`.

use super::Db;
use crate::value::sorted::Sub;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use std::collections::{BTreeMap, VecDeque};

/// Cached cursors of collection scans.
/// At the bound: an evicted cursor costs a pass over the collection.
const CURSORS_MAX: usize = 4096;
/// Bytes of element names in cached cursors.
/// At the bound: an evicted cursor costs a pass over the collection.
const CURSOR_BYTES_MAX: usize = 1 << 20;

/// A cache of recent cursor positions. Byzantine spaces replicate it, so its bounds are part of their rules.
#[derive(Debug, Default)]
pub(crate) struct Cursors {
    places: BTreeMap<u64, Sub>,
    by_age: VecDeque<u64>,
    bytes: usize,
}

impl Cursors {
    pub(crate) fn get(&self, cursor: u64) -> Option<&Sub> {
        self.places.get(&cursor)
    }

    pub(crate) fn remember(&mut self, cursor: u64, sub: Sub) {
        if sub.len() > CURSOR_BYTES_MAX || self.places.contains_key(&cursor) {
            return;
        }
        self.bytes += sub.len();
        self.places.insert(cursor, sub);
        self.by_age.push_back(cursor);
        while self.by_age.len() > CURSORS_MAX || self.bytes > CURSOR_BYTES_MAX {
            let oldest = self.by_age.pop_front().expect("a cache over its bound is not empty");
            let sub = self.places.remove(&oldest).expect("every remembered cursor has a place");
            self.bytes -= sub.len();
        }
    }
}

impl Db {
    /// Appends the cached cursors.
    pub fn save_cursors(&self, out: &mut Vec<u8>) {
        for cursor in &self.cursors.by_age {
            put_varint(out, *cursor);
            put_bytes(out, &self.cursors.places[cursor]);
        }
    }

    /// Replaces the cached cursors with saved ones.
    pub fn restore_cursors(&mut self, mut saved: Reader<'_>) {
        self.cursors = Cursors::default();
        while let Some((cursor, sub)) = saved.varint().zip(saved.bytes()) {
            self.cursors.remember(cursor, sub.into());
        }
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_of_cursors_is_bounded() {
        let mut cursors = Cursors::default();
        for n in 0..10_000u64 {
            cursors.remember(n, Sub::from_slice(&n.to_be_bytes()));
        }
        assert_eq!(cursors.places.len(), CURSORS_MAX);
        for n in 0..10u64 {
            cursors.remember(20_000 + n, Sub::from_slice(&vec![0; CURSOR_BYTES_MAX / 4]));
        }
        assert!(cursors.bytes <= CURSOR_BYTES_MAX && cursors.get(20_009).is_some());
        assert_eq!(cursors.places.len(), cursors.by_age.len());
    }
}
