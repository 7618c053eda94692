//! Which blocks of the long strings in memory have changed since the last flush began. A string that is
//! written without a pause is never clean, and can be unloaded only with this knowledge.

use super::{Keyspace, version, version_index};
use crate::value::blocks::numbers;
use crate::value::entry::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Shorter strings are unloaded whole.
const LONG_BYTES: usize = if cfg!(test) { 150 } else { 1 << 20 };

/// By the version of their string, so that any other change outdates them.
#[derive(Debug, Default)]
pub(super) struct Patches(BTreeMap<u64, Patched>);

#[derive(Debug)]
struct Patched {
    /// The string's head as the table has it.
    stored: Entry,
    blocks: BTreeSet<usize>,
}

impl Patches {
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn covers(&self, entry: &Entry) -> bool {
        entry.value().is_some()
            && self.0.get(&entry.version()).is_some_and(|it| it.stored.key() == entry.key())
    }

    /// Drops the unchanged blocks of a string that it covers.
    pub(super) fn unload_clean(&mut self, entry: &mut Entry) {
        let Patched { stored, blocks } = self.0.remove(&entry.version()).expect("it is covered");
        entry.keep_blocks(stored, blocks);
    }
}

impl Keyspace {
    /// Records that `bytes` of a string, or its expiry, are about to change with the version `new`.
    #[inline]
    pub(super) fn note_patch(&mut self, place: u64, key: &[u8], bytes: Range<usize>, new: u64) {
        let Some(entry) = self.index.get(place, key).filter(|_| self.writes_blocks()) else {
            return;
        };
        let Some(value) = entry.value().filter(|it| it.len() >= LONG_BYTES) else { return };
        let earlier = match entry.flags() & self.cycle.dirty() {
            0 => Some(Patched { stored: entry.head(value.len()), blocks: BTreeSet::new() }),
            _ => self.patches.0.remove(&entry.version()),
        };
        // The last version of a log entry may be used many times.
        if let Some(mut patched) = earlier.filter(|_| new != version(version_index(new), u32::MAX))
        {
            patched.blocks.extend(numbers(&bytes));
            self.patches.0.insert(new, patched);
        }
    }
}
