//! Drops keys from memory, least recently used first.
//!
//! The owner samples idle times over its shards and picks a cutoff. A hand then passes over each
//! index and unloads the clean keys that are idle for longer. Stamps count seconds, so at the cutoff
//! itself a used key gets a second chance, as in CLOCK. A big dirty value loses only
//! its clean elements or blocks.

use super::field_expiry::first_field_expiry;
use super::size_estimate::Sample;
use super::sweep::Sweep;
use super::{Keyspace, PLACE_BYTES};
use crate::place::place_hash;
use crate::value::entry::{Entry, STORED, USED};
use crate::value::sorted::Sub;
use quorate_base::Millis;

/// A dirty collection of this size is worth unloading in part.
const BIG_BYTES: usize = if cfg!(test) { 0 } else { 4 << 10 };

/// The size of a key that defragmentation copies.
/// At the bound: only unloading frees its pages.
const COPIED_BYTES_MAX: usize = 256 << 10;

/// The entries of a shard whose idle times are sampled.
const SAMPLES: usize = 32;

/// The result of [`Keyspace::unload_some`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Unloaded {
    /// The entries that were examined.
    pub examined: usize,
    /// The memory that was freed.
    pub bytes: usize,
}

impl Keyspace {
    /// Whether the table has every clean entry, and there may be one.
    pub fn may_unload(&self) -> bool {
        self.flushing.is_none() && !self.cleared && !self.index.is_empty()
    }

    /// Yields idle seconds of keys ahead of the hand, each with the memory that it stands for.
    pub fn idle_times(&self, now: Millis) -> impl Iterator<Item = (u32, usize)> {
        let (entries, _) = self.index.segment_from(self.unload_from);
        let sampled = Vec::from_iter(entries.take(SAMPLES));
        let sampled_bytes = sampled.iter().map(|entry| entry.bytes()).sum::<usize>().max(1);
        let factor = self.entry_bytes as f64 / sampled_bytes as f64;
        sampled.into_iter().map(move |it| {
            (self.uses.idle(now, it.accessed()), (it.bytes() as f64 * factor) as usize)
        })
    }

    /// Advances the hand by one index segment, or until about `bytes` are freed.
    pub fn unload_some(&mut self, now: Millis, idle_cutoff: u32, bytes: usize) -> Unloaded {
        let (seed, dirty, mut done) = (self.index.seed(), self.cycle.dirty(), Unloaded::default());
        let (entries, next) = self.index.segment_from_mut(self.unload_from);
        let (mut victims, mut victim_bytes) = (Vec::new(), 0);
        self.unload_from = next;
        for entry in entries {
            done.examined += 1;
            let (flags, idle) = (entry.flags(), self.uses.idle(now, entry.accessed()));
            if idle < idle_cutoff
                || flags & dirty != 0 && !is_big(entry) && !self.patches.covers(entry)
            {
                continue;
            } else if idle == idle_cutoff && flags & USED != 0 {
                entry.set_flags(flags & !USED);
                continue;
            }
            let place = place_hash(seed, entry.key());
            if !self.fetching.keeps(place, entry.key(), entry.bytes())
                && !self.transactions.locks(entry.key())
            {
                victims.push((place, Sub::from_slice(entry.key())));
                victim_bytes += if flags & dirty == 0 { entry.bytes() } else { 0 };
                if victim_bytes >= bytes {
                    break;
                }
            }
        }
        for (place, key) in victims {
            done.bytes += self.unload_key(place, &key);
        }
        done
    }

    /// Drops everything that is clean and not pinned.
    pub fn unload(&mut self) {
        let keys =
            Vec::from_iter(self.index.iter().map(|it| {
                (place_hash(self.index.seed(), it.key()), it.key().to_vec(), it.bytes())
            }));
        for (place, key, bytes) in keys {
            if self.may_unload() && !self.fetching.keeps(place, &key, bytes) {
                self.unload_key(place, &key);
            }
        }
    }

    /// Returns the freed bytes.
    fn unload_key(&mut self, place: u64, key: &[u8]) -> usize {
        assert!(self.may_unload(), "shard {}: the table may lack clean entries", self.shard);
        let dirty = self.cycle.dirty();
        // A migration would read all of a string again for each piece.
        let is_sent = self
            .interest
            .tracker()
            .and_then(|it| it.progress(key))
            .is_some_and(|big| big.next.is_some());
        let Some(entry) = self.index.get(place, key).filter(|it| !is_sent || it.coll().is_some())
        else {
            return 0;
        };
        let (before, is_dirty) = (entry.bytes(), entry.flags() & dirty != 0);
        // Only a stored record makes the background load return here.
        let has_stored_elements = entry
            .coll()
            .is_some_and(|it| super::version_index(it.generation) <= self.durable.applied);
        if is_dirty && !(is_big(entry) && has_stored_elements || self.patches.covers(entry)) {
            return 0;
        }
        // Page counts are small and take a scan to rebuild, so they leave last.
        let keeps_counts = entry.coll().is_some_and(|coll| {
            !coll.elements.is_empty()
                && coll.rest.as_ref().is_some_and(|rest| !rest.counts.is_empty())
        });
        self.end_residence();
        self.fetching.forget(place, key);
        if !is_dirty && !keeps_counts {
            let entry = self.remove_clean(place, key);
            if let Some(at) = entry.expiry() {
                self.interest.unloaded(key, at);
                self.sweep.note_expiry(at);
            }
            self.garbage.add_entry(Some(entry));
            return before + PLACE_BYTES;
        }
        let mut patches = std::mem::take(&mut self.patches);
        let after = self.resize(place, key, |entry| {
            match entry {
                Entry::Coll(coll) => coll.unload_clean(dirty),
                Entry::Flat(_) => patches.unload_clean(entry),
            }
            entry.bytes()
        });
        self.patches = patches;
        before.saturating_sub(after)
    }

    /// Copies the keys of one index segment to new memory, so that the allocator can release the pages that
    /// they pin. Returns the next `from`, or 0 at the end.
    pub fn defragment(&mut self, from: u64) -> u64 {
        let (entries, next) = self.index.segment_from_mut(from);
        for entry in entries {
            let bytes = entry.bytes();
            if bytes <= COPIED_BYTES_MAX {
                self.parts.remove(entry);
                *entry = entry.clone();
                self.parts.add(entry);
                self.entry_bytes = self.entry_bytes + entry.bytes() - bytes;
            }
        }
        next
    }

    pub(super) fn end_residence(&mut self) {
        if self.resident {
            self.sample = Sample::all(self.keys, self.held_bytes());
            self.sweep = Sweep::new(true);
            self.cache_size.iter_mut().for_each(|it| *it = Default::default());
            // These entries may have been created while the shard was resident.
            for place in &self.dirty {
                self.index
                    .at_place_mut(*place)
                    .for_each(|entry| entry.set_flags(entry.flags() | STORED));
            }
        }
        (self.resident, self.load_from) = (false, Some(Vec::new()));
    }

    pub(super) fn remove_clean(&mut self, place: u64, key: &[u8]) -> Entry {
        let entry = self.index.remove(place, key).expect("the caller found the key");
        self.note_departure(place, &entry);
        self.entry_bytes -= entry.bytes();
        self.parts.remove(&entry);
        self.tombs.remove(&entry);
        if let Some(at) = first_field_expiry(&entry) {
            self.field_expiries.update(place, Some(at), None);
            self.sweep.note_expiry(at);
        }
        self.move_expiry(place, entry.expiry(), None);
        entry
    }
}

fn is_big(entry: &Entry) -> bool {
    entry.coll().is_some() && entry.bytes() > BIG_BYTES
}
