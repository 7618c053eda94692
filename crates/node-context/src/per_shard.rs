//! A layer's own state for each shard.

use quorate_base::ShardId;
use quorate_base::shard_table::ShardTable;
use std::ops::{Index, IndexMut};

/// A `T` for every shard. It has its default value until it is first changed.
#[derive(Debug, Default)]
pub struct PerShard<T> {
    changed: ShardTable<Box<T>>,
    default: Box<T>,
}

impl<T> PerShard<T> {
    /// Returns the values that have been changed.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.changed.values().map(Box::as_ref)
    }

    /// Drops a shard's value.
    pub fn reset(&mut self, shard: ShardId) {
        self.changed.remove(shard);
    }
}

impl<T> Index<ShardId> for PerShard<T> {
    type Output = T;

    #[inline]
    fn index(&self, shard: ShardId) -> &T {
        self.changed.get(shard).unwrap_or(&self.default)
    }
}

impl<T: Default> IndexMut<ShardId> for PerShard<T> {
    #[inline]
    fn index_mut(&mut self, shard: ShardId) -> &mut T {
        if self.changed.get(shard).is_none() {
            self.changed.insert(shard, Box::default());
        }
        self.changed.get_mut(shard).expect("it was just inserted")
    }
}
