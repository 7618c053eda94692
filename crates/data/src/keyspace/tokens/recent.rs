//! A bounded map that keeps the most recently used keys.

use std::collections::BTreeMap;

/// Values by place hash, in two generations of at most `GENERATION` each.
#[derive(Debug)]
pub(super) struct Recent<T, const GENERATION: usize> {
    recent: BTreeMap<u64, T>,
    older: BTreeMap<u64, T>,
}

impl<T, const GENERATION: usize> Default for Recent<T, GENERATION> {
    fn default() -> Self {
        Self { recent: BTreeMap::new(), older: BTreeMap::new() }
    }
}

impl<T, const GENERATION: usize> Recent<T, GENERATION> {
    /// Returns the value at `place`, which `new` creates if there is none, and marks it as used.
    pub(super) fn touch(&mut self, place: u64, new: impl FnOnce() -> T) -> &mut T {
        if self.recent.len() >= GENERATION {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.entry(place).or_insert_with(|| self.older.remove(&place).unwrap_or_else(new))
    }

    pub(super) fn get(&self, place: u64) -> Option<&T> {
        self.recent.get(&place).or_else(|| self.older.get(&place))
    }

    /// Returns all places and values, the older generation first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.older.iter().chain(&self.recent).map(|(place, value)| (*place, value))
    }

    #[inline]
    pub(super) fn remove(&mut self, place: u64) {
        self.recent.remove(&place);
        self.older.remove(&place);
    }

    pub(super) fn retain(&mut self, keep: impl Fn(u64, &T) -> bool) {
        self.recent.retain(|place, value| keep(*place, value));
        self.older.retain(|place, value| keep(*place, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_is_still_used_outlasts_the_bound() {
        let mut map = Recent::<u64, 16>::default();
        map.touch(0, || 7);
        map.touch(1, || 7);
        for place in 2..100 {
            map.touch(place, || 8);
            assert_eq!(*map.touch(0, || 8), 7);
        }
        assert_eq!(map.get(1), None);
        assert!(map.iter().count() <= 2 * 16);
    }
}
