//! A map by shard id. Ids are never reused, so its cost must not depend on the highest one.

use crate::ShardId;
use std::collections::BTreeMap;

/// Lower ids, which are all that most clusters have, index an array.
const DENSE_IDS: ShardId = 1_024;

/// The array also covers higher ids, once at least one in this many has a value.
const SPARSENESS: usize = 16;

/// A value for some shards, in the order of their ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardTable<T> {
    dense: Vec<Option<T>>,
    sparse: BTreeMap<ShardId, T>,
}

impl<T> Default for ShardTable<T> {
    fn default() -> Self {
        Self { dense: Vec::new(), sparse: BTreeMap::new() }
    }
}

impl<T> ShardTable<T> {
    /// Returns a shard's value.
    #[inline]
    pub fn get(&self, shard: ShardId) -> Option<&T> {
        match self.dense.get(shard as usize) {
            Some(value) => value.as_ref(),
            None => cold(|| self.sparse.get(&shard)),
        }
    }

    /// Returns a shard's value for changing it.
    #[inline]
    pub fn get_mut(&mut self, shard: ShardId) -> Option<&mut T> {
        match self.dense.get_mut(shard as usize) {
            Some(value) => value.as_mut(),
            None => cold(|| self.sparse.get_mut(&shard)),
        }
    }

    /// Sets a shard's value, and returns the previous one.
    pub fn insert(&mut self, shard: ShardId, value: T) -> Option<T> {
        if shard >= DENSE_IDS && shard as usize >= self.dense.len() {
            let previous = self.sparse.insert(shard, value);
            self.grow_if_dense();
            return previous;
        }
        self.dense.resize_with(self.dense.len().max(shard as usize + 1), || None);
        self.dense[shard as usize].replace(value)
    }

    fn grow_if_dense(&mut self) {
        let end = self.sparse.last_key_value().map_or(0, |(last, _)| *last as usize + 1);
        let sparse = self.sparse.len();
        // Counting the array's values is linear, so it waits for a batch.
        if sparse.is_multiple_of(64) && end <= SPARSENESS * self.values().count() {
            self.dense.resize_with(end, || None);
            for (shard, value) in std::mem::take(&mut self.sparse) {
                self.dense[shard as usize] = Some(value);
            }
        }
    }

    /// Takes a shard's value.
    pub fn remove(&mut self, shard: ShardId) -> Option<T> {
        self.dense.get_mut(shard as usize).map_or_else(|| self.sparse.remove(&shard), Option::take)
    }

    /// Returns all values.
    #[inline]
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.dense.iter().flatten().chain(self.sparse.values())
    }

    /// Returns all values for changing them.
    #[inline]
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.dense.iter_mut().flatten().chain(self.sparse.values_mut())
    }
}

/// Keeps a tree search out of the many places that inline a lookup.
#[cold]
#[inline(never)]
fn cold<T>(search: impl FnOnce() -> T) -> T {
    search()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_and_high_ids_behave_alike() {
        let (mut table, ids) = (ShardTable::default(), [3, DENSE_IDS - 1, DENSE_IDS, ShardId::MAX]);
        assert!(ids.iter().rev().all(|id| table.insert(*id, *id).is_none()));
        assert!(table.values().eq(&ids));
        for id in ids {
            assert_eq!(table.get(id), Some(&id));
            assert_eq!((table.remove(id), table.get_mut(id)), (Some(id), None));
        }
    }

    #[test]
    fn the_array_grows_with_the_values_and_not_with_the_ids() {
        let (mut kept, mut churned) = (ShardTable::default(), ShardTable::default());
        for shard in 0..10_000 {
            assert_eq!((kept.insert(shard, shard), churned.insert(shard, shard)), (None, None));
            if let Some(old) = shard.checked_sub(128) {
                assert_eq!(churned.remove(old), Some(old));
            }
        }
        assert!(kept.values().copied().eq(0..10_000) && kept.sparse.len() < 64);
        assert!((0..10_000).all(|shard| kept.insert(shard, 0) == Some(shard)));
        assert!(churned.values().copied().eq(9_872..10_000) && churned.dense.len() < 3_000);
    }
}
