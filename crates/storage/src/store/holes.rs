//! Ranges of keys that are deleted from a file or from the memtable, whether or not they are readable.

use super::{chunks, keys};
use lsm_tree::InternalValue;
use quorate_data::table::KeyRange;

/// Ranges of table keys, or of the store's own keys, in order. No two of them touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Holes(Vec<KeyRange>);

impl Holes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn ranges(&self) -> &[KeyRange] {
        &self.0
    }

    pub(super) fn add(&mut self, mut range: KeyRange) {
        let first = self.0.partition_point(|hole| hole.to < range.from);
        let end = self.0.partition_point(|hole| hole.from <= range.to);
        for hole in self.0.drain(first..end) {
            range = KeyRange { from: range.from.min(hole.from), to: range.to.max(hole.to) };
        }
        self.0.insert(first, range);
    }

    /// Whether a hole contains the pair. The tombstone of a long key lacks the key, so it stays.
    #[inline]
    pub(super) fn hides(&self, pair: &InternalValue) -> bool {
        !self.is_empty() && key_of(pair).is_some_and(|key| self.contains(key))
    }

    pub(super) fn covers(&self, range: &KeyRange) -> bool {
        let hole = self.first_above(&range.from).first();
        hole.is_some_and(|hole| hole.from <= range.from && range.to <= hole.to)
    }

    /// Returns the parts of `range` that are in no hole.
    pub(super) fn outside(&self, mut range: KeyRange) -> Vec<KeyRange> {
        let mut parts = Vec::new();
        for hole in self.first_above(&range.from).iter().take_while(|hole| hole.from < range.to) {
            let from = std::mem::replace(&mut range.from, hole.to.clone());
            parts.push(KeyRange { from, to: hole.from.clone() });
        }
        parts.push(range);
        parts.retain(|part| part.from < part.to);
        parts
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.first_above(key).first().is_some_and(|hole| hole.contains(key))
    }

    /// Returns the holes from the first that ends above `key`.
    fn first_above(&self, key: &[u8]) -> &[KeyRange] {
        &self.0[self.0.partition_point(|hole| *hole.to <= *key)..]
    }
}

/// Returns the keys that are in both ranges, if any.
pub(super) fn overlap(a: &KeyRange, b: &KeyRange) -> Option<KeyRange> {
    let (from, to) = ((&a.from).max(&b.from), (&a.to).min(&b.to));
    (from < to).then(|| KeyRange { from: from.clone(), to: to.clone() })
}

fn key_of(pair: &InternalValue) -> Option<&[u8]> {
    let stored = &*pair.key.user_key;
    if stored >= keys::END || keys::group(stored).is_none() {
        return Some(stored);
    }
    Some(keys::decode(stored, chunks::decode(pair)?.0)?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_merge_and_leave_the_rest_of_a_range() {
        let range = |from, to| KeyRange { from: vec![from], to: vec![to] };
        let mut holes = Holes::default();
        for (from, to) in [(7, 8), (2, 3), (4, 5), (3, 4)] {
            holes.add(range(from, to));
        }
        assert_eq!(holes.ranges(), [range(2, 5), range(7, 8)]);
        assert_eq!(holes.outside(range(1, 9)), [range(1, 2), range(5, 7), range(8, 9)]);
        assert_eq!(holes.outside(range(3, 7)), [range(5, 7)]);
        assert!(holes.covers(&range(2, 5)) && !holes.covers(&range(2, 6)));
    }
}
