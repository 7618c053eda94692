//! A layer's own state for each shard.

use quorate_base::ShardId;
use std::ops::{Index, IndexMut};

/// A `T` for every shard. It has its default value until it is first changed.
#[derive(Debug, Default)]
pub struct PerShard<T> {
    changed: Vec<Option<Box<T>>>,
    default: Box<T>,
}

impl<T> PerShard<T> {
    /// Returns the values that have been changed.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.changed.iter().filter_map(Option::as_deref)
    }

    /// Drops a shard's value.
    pub fn reset(&mut self, shard: ShardId) {
        self.changed.get_mut(shard as usize).map(Option::take);
    }
}

impl<T> Index<ShardId> for PerShard<T> {
    type Output = T;

    #[inline]
    fn index(&self, shard: ShardId) -> &T {
        self.changed.get(shard as usize).and_then(Option::as_deref).unwrap_or(&self.default)
    }
}

impl<T: Default> IndexMut<ShardId> for PerShard<T> {
    #[inline]
    fn index_mut(&mut self, shard: ShardId) -> &mut T {
        let at = shard as usize;
        if at >= self.changed.len() {
            self.changed.resize_with(at + 1, || None);
        }
        self.changed[at].get_or_insert_default()
    }
}
