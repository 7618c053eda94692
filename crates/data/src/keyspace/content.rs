//! Sizes, listings and watch tokens of a resident shard that depend only on its content. The usual
//! ones also depend on spare capacity and tombstones, so replicas that must agree cannot use them.

use crate::keyspace::{DELETION_CELLS, Keyspace, version, version_index};
use crate::place::place_hash;
use crate::value::entry::Entry;
use quorate_base::Index;
use quorate_base::codec::{Reader, put_varint};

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

    /// Returns the length of a string that has changed since block `index`; 0 for any other key.
    pub fn changed_string_bytes(&self, key: &[u8], index: Index) -> usize {
        let entry = self
            .index
            .get(self.place(key), key)
            .filter(|it| !it.is_tomb() && version_index(it.version()) > index);
        entry.and_then(Entry::value).map_or(0, <[u8]>::len)
    }

    /// Makes listings independent of tombstones. The caller must then report each key that it creates
    /// or removes to [`Keyspace::reorder_key`].
    pub fn order_keys(&mut self) {
        self.ordered = Some(self.entries().map(|entry| self.place(entry.key())).collect());
    }

    /// Notes that `key` may have been created or removed.
    pub fn reorder_key(&mut self, key: &[u8]) {
        self.update_order(self.place(key));
    }

    fn update_order(&mut self, place: u64) {
        let Some(ordered) = &mut self.ordered else { return };
        if self.index.at_place(place).all(Entry::is_tomb) {
            ordered.remove(&place);
        } else {
            ordered.insert(place);
        }
    }

    /// After [`Keyspace::order_keys`], returns the entries from a place on, by place and name.
    pub(crate) fn ordered_from(&self, from: u64) -> Option<impl Iterator<Item = (u64, &Entry)>> {
        Some(self.ordered.as_ref()?.range(from..).flat_map(|&place| {
            let mut entries = Vec::from_iter(self.index.at_place(place).filter(|it| !it.is_tomb()));
            entries.sort_unstable_by_key(|entry| entry.key());
            entries.into_iter().map(move |entry| (place, entry))
        }))
    }

    /// Returns whether `key` is live, and a version that changes with it. That of an absent key
    /// survives a restart through [`Keyspace::save_deletions`].
    pub fn content_token(&self, key: &[u8]) -> (bool, u64) {
        let place = self.place(key);
        match self.index.get(place, key).filter(|entry| !entry.is_tomb()) {
            Some(entry) => (entry.is_live(self.now()), entry.version()),
            None => (false, self.deletions[place as usize % DELETION_CELLS]),
        }
    }

    /// Appends the versions of the latest deletions.
    pub fn save_deletions(&self, out: &mut Vec<u8>) {
        self.deletions.iter().for_each(|version| put_varint(out, *version));
    }

    /// Restores those versions. Any that are missing become the last one of entry `index`.
    pub fn restore_deletions(&mut self, saved: &mut Reader<'_>, index: Index) {
        self.deletions.fill_with(|| saved.varint().unwrap_or(version(index, u32::MAX)));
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
        self.update_order(place);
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
