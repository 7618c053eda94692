//! The values that uncommitted writes have replaced, so that a leader can answer bounded reads at once.
//!
//! A copy states the log entries through which it was current and unlocked. So a change that was not preceded
//! by a copy costs speed, never correctness.

use super::{DELETION_CELLS, Keyspace, version_index};
use crate::value::entry::Entry;
use quorate_base::Index;
use std::collections::{BTreeMap, VecDeque};

/// The size of a value that a leader copies before a write.
/// At the bound: bounded reads of the key wait for the write's commit.
const VALUE_BYTES_MAX: usize = 16 << 10;

/// Such copies per shard.
/// At the bound: bounded reads of further keys wait for their commit.
const KEPT_BYTES_MAX: usize = 8 << 20;

/// The place of a key, and the last entry after which it had the value.
type Name = (u64, Index);

#[derive(Default)]
pub(super) struct Earlier {
    values: BTreeMap<Name, Entry>,
    oldest_first: VecDeque<Name>,
    bytes: usize,
}

/// The current entries of the keys that show an earlier value.
#[must_use = "pass it to `Keyspace::show_current`"]
pub struct Hidden(Vec<(u64, Vec<u8>, Option<Entry>)>);

impl Keyspace {
    /// Keeps the values from log index `from` on, or none.
    pub fn keep_earlier(&mut self, from: Option<Index>) {
        let Some(from) = from else { return self.earlier = None };
        let earlier = self.earlier.get_or_insert_default();
        while let Some(name) = earlier.oldest_first.pop_front_if(|it| it.1 < from) {
            earlier.bytes -= earlier.values.remove(&name).map_or(0, |it| it.bytes());
        }
    }

    /// Whether writes should call [`Keyspace::copy_before_write`].
    #[inline]
    pub fn keeps_earlier(&self) -> bool {
        self.earlier.is_some()
    }

    /// Copies the value that a key had before the open batch.
    pub fn copy_before_write(&mut self, key: &[u8]) {
        let (place, through) = (self.place(key), self.recorder.index().saturating_sub(1));
        let Some(earlier) = self.earlier.as_mut().filter(|it| it.bytes < KEPT_BYTES_MAX) else {
            return;
        };
        if self.transactions.locks(key) || earlier.values.contains_key(&(place, through)) {
            return;
        }
        let entry = match self.index.get(place, key) {
            Some(entry) if entry.is_whole() && entry.bytes() <= VALUE_BYTES_MAX => entry.clone(),
            None if self.resident => {
                Entry::tomb(key, self.deletions[place as usize % DELETION_CELLS])
            }
            _ => return,
        };
        earlier.bytes += entry.bytes();
        earlier.values.insert((place, through), entry);
        earlier.oldest_first.push_back((place, through));
    }

    /// Gives the keys their values at log index `at`, where those are kept. Only reads may follow.
    pub fn show_earlier(&mut self, keys: &[Vec<u8>], at: Index) -> Hidden {
        let mut hidden = Vec::new();
        if let Some(earlier) = self.earlier.as_ref().filter(|it| !it.values.is_empty()) {
            for key in keys {
                let place = self.place(key);
                let first = earlier.values.range((place, at)..=(place, Index::MAX)).next();
                if let Some((_, entry)) = first
                    && entry.key() == key
                    && version_index(entry.version()) <= at
                {
                    hidden.push((place, key.clone(), self.index.remove(place, key)));
                    self.index.insert(place, entry.clone());
                }
            }
        }
        Hidden(hidden)
    }

    /// Undoes [`Keyspace::show_earlier`].
    pub fn show_current(&mut self, hidden: Hidden) {
        for (place, key, current) in hidden.0.into_iter().rev() {
            self.index.remove(place, &key);
            current.into_iter().for_each(|entry| self.index.insert(place, entry));
        }
    }
}
