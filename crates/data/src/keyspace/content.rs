//! Sizes of a resident shard's data that depend only on its content. Memory use also depends on
//! spare capacity, so replicas that must agree on a limit cannot use it.

use crate::keyspace::Keyspace;
use crate::place::place_hash;
use crate::value::entry::Entry;

/// Overhead that is charged per key, per collection and per element. Byzantine spaces rely on
/// these values.
const KEY_BYTES: usize = 48;
const COLLECTION_BYTES: usize = 320;
const ELEMENT_BYTES: usize = 16;

impl Keyspace {
    /// Returns all keys in no particular order, including expired ones not yet removed.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.index.iter().filter(|entry| !entry.is_tomb())
    }

    /// Adds up the sizes of all keys.
    pub fn count_content_bytes(&self) -> u64 {
        self.entries().map(content_bytes).sum()
    }

    /// Returns the size of a key, even if it has expired; 0 if it is absent.
    pub fn content_bytes_of(&self, key: &[u8]) -> u64 {
        let entry = self.index.get(place_hash(self.index.seed(), key), key);
        entry.filter(|entry| !entry.is_tomb()).map_or(0, content_bytes)
    }

    /// Removes the earliest expired key and returns its size, or `None` if no key has expired.
    pub fn expire_first(&mut self) -> Option<u64> {
        let (at, place) = *self.expiries.first().filter(|(at, _)| *at <= self.now())?;
        let due =
            self.index.at_place_mut(place).filter(|it| !it.is_tomb() && it.expiry() == Some(at));
        let mut due = Vec::from_iter(due.map(|it| (it.key().to_vec(), content_bytes(it))));
        // Keys may share a place, and the index keeps them in any order.
        due.sort_unstable();
        due.iter().for_each(|(key, _)| self.purge(place, key));
        self.expiries.remove(&(at, place));
        Some(due.iter().map(|(_, bytes)| bytes).sum())
    }
}

fn content_bytes(entry: &Entry) -> u64 {
    let value = entry.coll().map_or_else(
        || entry.value().map_or(0, <[u8]>::len),
        |coll| COLLECTION_BYTES + coll.elements.content_bytes() + coll.len() * ELEMENT_BYTES,
    );
    (KEY_BYTES + entry.key().len() + value) as u64
}
