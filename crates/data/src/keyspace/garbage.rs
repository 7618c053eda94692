//! Frees cleared keys and big collections in steps, so that no client waits for it.

use super::Keyspace;
use super::index::Index;
use crate::value::entry::Entry;
use std::collections::VecDeque;

/// A smaller collection is freed at once.
const BIG_BYTES: usize = 16 << 10;

/// Big collections and cleared indexes of a shard that wait to be freed.
/// At the bound: the oldest is freed at once.
const PILES_MAX: usize = 1_024;

/// Memory that nothing refers to any more.
#[derive(Default)]
pub(super) struct Garbage {
    /// Each item frees a few allocations.
    piles: VecDeque<Box<dyn Iterator<Item = ()> + Send>>,
    /// The owner calls [`Keyspace::free_garbage`].
    is_collected: bool,
}

impl Garbage {
    pub(super) fn add(&mut self, items: impl Iterator + Send + 'static) {
        if self.piles.len() == PILES_MAX {
            self.piles.pop_front();
        }
        if self.is_collected {
            self.piles.push_back(Box::new(items.map(drop)));
        }
    }

    #[inline]
    pub(super) fn add_entry(&mut self, entry: Option<Entry>) {
        if let Some(Entry::Coll(coll)) = entry
            && coll.elements.bytes() > BIG_BYTES
        {
            self.add(coll.elements.into_garbage());
        }
    }

    pub(super) fn free(&mut self, limit: &mut usize) {
        while let Some(pile) = self.piles.front_mut() {
            *limit -= pile.take(*limit).count();
            if *limit == 0 {
                return;
            }
            self.piles.pop_front();
        }
    }

    pub(super) fn add_index(&mut self, index: Index) {
        self.add(index.into_entries().flat_map(|entry| {
            let elements = match entry {
                Entry::Coll(coll) => Some(coll.elements.into_garbage()),
                Entry::Flat(_) => None,
            };
            elements.into_iter().flatten().chain([()])
        }));
    }
}

impl Keyspace {
    /// Whether [`Keyspace::free_garbage`] has anything to do.
    pub fn has_garbage(&self) -> bool {
        !self.flushed_tombs.is_empty() || !self.garbage.piles.is_empty()
    }

    /// Frees up to `limit` flushed tombstones, keys and chunks of collections, and subtracts them from
    /// it. Until the first call, keys and collections are freed at once.
    pub fn free_garbage(&mut self, limit: &mut usize) {
        self.garbage.is_collected = true;
        self.drop_flushed_tombs(limit);
        self.garbage.free(limit);
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    #[test]
    fn a_big_collection_is_freed_in_steps_however_it_ends() {
        for line in ["UNLINK h", "SET h 1", "PEXPIRE h 1", "FLUSHALL ASYNC"] {
            let mut harness = Harness::new(1);
            harness.db.shard(0).free_garbage(&mut 1);
            (0..5_000).for_each(|n| harness.check(&format!("HSET h {n} value"), ":1|"));
            harness.run(line);
            harness.now += 2;
            harness.expire_due(0, 1);
            let keyspace = harness.db.shard(0);
            keyspace.free_garbage(&mut 10);
            assert!(keyspace.has_garbage(), "{line}");
            keyspace.free_garbage(&mut 1_000);
            assert!(!keyspace.has_garbage(), "{line}");
        }
    }

    #[test]
    fn paged_copies_leave_no_heap_of_garbage() {
        let mut harness = Harness::new(1);
        harness.settings.paged_bytes = 0..usize::MAX;
        harness.db.shard(0).free_garbage(&mut 1);
        (0..5_000).for_each(|n| harness.check(&format!("HSET a {n} value"), ":1|"));
        for line in ["RENAME a b", "COPY b a", "RENAME b a"].repeat(5) {
            harness.run(line);
        }
        assert!((1..=2).contains(&harness.db.shard(0).garbage.piles.len()));
    }
}
