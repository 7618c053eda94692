//! Ranges of table keys, and sets of them.

use std::collections::BTreeMap;
use std::ops::Bound;

/// The table keys with `from ≤ key < to`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    /// The lowest key.
    pub from: Vec<u8>,
    /// The lowest key above the range.
    pub to: Vec<u8>,
}

impl KeyRange {
    /// The range of a whole table. No table key starts with `0xff`.
    pub fn all() -> Self {
        Self { from: Vec::new(), to: vec![0xff] }
    }

    /// The range of one key.
    pub fn of(key: &[u8]) -> Self {
        Self { from: key.to_vec(), to: [key, &[0]].concat() }
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.from.as_slice() <= key && key < self.to.as_slice()
    }

    /// Whether the range contains no key.
    pub fn is_empty(&self) -> bool {
        self.from >= self.to
    }
}

/// A set of table keys, as ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRanges {
    /// The end of each range by its start.
    ends: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl KeyRanges {
    /// Whether the set contains no key.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns the number of ranges.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the ranges in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = KeyRange> {
        self.ends.iter().map(|(from, to)| KeyRange { from: from.clone(), to: to.clone() })
    }

    /// Whether `key` is in the set.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.last(Bound::Included(key)).is_some_and(|(_, to)| key < to.as_slice())
    }

    /// Whether all of `range` is in the set.
    pub fn covers(&self, range: &KeyRange) -> bool {
        self.last(Bound::Included(&range.from)).is_some_and(|(_, to)| range.to <= *to)
    }

    /// Whether any key of `range` is in the set.
    pub fn overlaps(&self, range: &KeyRange) -> bool {
        self.last(Bound::Excluded(&range.to)).is_some_and(|(_, to)| range.from < *to)
    }

    /// Adds the keys of `range`.
    pub fn add(&mut self, mut range: KeyRange) {
        if range.is_empty() {
            return;
        }
        while let Some(near) = self.take_last(Bound::Included(&range.to), |to| range.from <= *to) {
            range = KeyRange { from: range.from.min(near.from), to: range.to.max(near.to) };
        }
        self.ends.insert(range.from, range.to);
    }

    /// Removes the keys of `range`.
    pub fn remove(&mut self, range: &KeyRange) {
        let mut rests = Vec::new();
        while let Some(cut) = self.take_last(Bound::Excluded(&range.to), |to| range.from < *to) {
            rests.push(KeyRange { from: cut.from, to: range.from.clone() });
            rests.push(KeyRange { from: range.to.clone(), to: cut.to });
        }
        self.extend(rests);
    }

    /// Returns the keys that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        other.iter().for_each(|range| rest.remove(&range));
        rest
    }

    /// Returns the keys that are also in `other`.
    #[must_use]
    pub fn within(&self, other: &Self) -> Self {
        self.without(&self.without(other))
    }

    /// Returns the last range that starts within `bound`.
    fn last(&self, bound: Bound<&[u8]>) -> Option<(&Vec<u8>, &Vec<u8>)> {
        self.ends.range::<[u8], _>((Bound::Unbounded, bound)).next_back()
    }

    fn take_last(
        &mut self,
        bound: Bound<&[u8]>,
        accepts_end: impl Fn(&Vec<u8>) -> bool,
    ) -> Option<KeyRange> {
        let from = self.last(bound).filter(|(_, to)| accepts_end(to))?.0.clone();
        self.ends.remove_entry(&from).map(|(from, to)| KeyRange { from, to })
    }
}

impl Extend<KeyRange> for KeyRanges {
    fn extend<I: IntoIterator<Item = KeyRange>>(&mut self, ranges: I) {
        ranges.into_iter().for_each(|range| self.add(range));
    }
}

impl FromIterator<KeyRange> for KeyRanges {
    fn from_iter<I: IntoIterator<Item = KeyRange>>(ranges: I) -> Self {
        let mut set = Self::default();
        set.extend(ranges);
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::Prng;

    #[test]
    fn a_set_of_ranges_behaves_like_a_set_of_keys() {
        let (mut prng, mut set, mut model) = (Prng::new(1), KeyRanges::default(), [false; 24]);
        for _ in 0..3_000 {
            let from = prng.below(20) as u8;
            let to = from + prng.below(5) as u8;
            let (range, keys) =
                (KeyRange { from: vec![from], to: vec![to] }, from.into()..to.into());
            if !range.is_empty() {
                assert_eq!(set.covers(&range), model[keys.clone()].iter().all(|it| *it));
                assert_eq!(set.overlaps(&range), model[keys.clone()].iter().any(|it| *it));
            }
            let adds = prng.below(2) == 0;
            if adds {
                set.add(range);
            } else {
                set.remove(&range);
            }
            model[keys].fill(adds);
            assert!((0..24).all(|key| set.contains(&[key]) == model[usize::from(key)]));
            assert_eq!(set.len(), model.chunk_by(|a, b| a == b).filter(|run| run[0]).count());
        }
    }
}
