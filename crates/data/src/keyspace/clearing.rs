//! Drops every key of a shard in constant time. An open savepoint keeps the old contents until it
//! closes.

use super::field_expiry::FieldExpiries;
use super::index::Index;
use super::loading::Parts;
use super::slot_ownership::SlotOwnership;
use super::undo::Note;
use super::{DELETION_CELLS, Keyspace, Tombstones};
use crate::value::gap::Depth;
use quorate_base::Millis;
use std::collections::BTreeSet;
use std::mem::{replace, take};

/// The fields of a [`Keyspace`] that a clear resets.
pub(crate) struct Contents {
    index: Index,
    expiries: BTreeSet<(Millis, u64)>,
    field_expiries: FieldExpiries,
    dirty: Vec<u64>,
    dirty_bytes: usize,
    dead: Vec<(u64, u64)>,
    entry_bytes: usize,
    tombs: Tombstones,
    parts: Parts,
    cleared: bool,
    resident: bool,
    load_from: Option<Vec<u8>>,
    deletions: Box<[u64; DELETION_CELLS]>,
    ownership: SlotOwnership,
}

impl Keyspace {
    /// Drops every key.
    pub(crate) fn clear(&mut self) {
        if self.keys == 0 {
            // The deletions that emptied the shard may not be committed yet.
            self.observe_all();
            return;
        }
        self.recorder.clear();
        self.place_clear();
    }

    pub(crate) fn place_clear(&mut self) {
        self.notify_cleared();
        self.recorder.note_change();
        let contents = self.take_contents();
        match &mut self.undo {
            Some(undo) => undo.push(Note::Cleared(Box::new(contents))),
            None => self.discard_contents(contents),
        }
    }

    /// Notifies the waiters and watchers of keys that are about to be cleared.
    fn notify_cleared(&mut self) {
        let now = self.expired_until();
        for key in self.interest.keys() {
            let place = self.place(&key);
            // Assume that an unreadable key exists.
            let unknown = self.load_record(place, &key, Depth::Head).is_err();
            if unknown || self.index.get(place, &key).is_some_and(|entry| entry.is_live(now)) {
                self.interest.changed(&key);
            }
        }
    }

    /// The reversible half of a clear.
    fn take_contents(&mut self) -> Contents {
        let (version, ownership) = (self.recorder.bump(), self.ownership.clone());
        if !self.ownership.is_plain() {
            self.ownership.on_cleared();
            self.ownership_changed = true;
        }
        self.keys = 0;
        self.tokens.on_cleared(version);
        Contents {
            index: self.index.take(),
            expiries: take(&mut self.expiries),
            field_expiries: take(&mut self.field_expiries),
            dirty: take(&mut self.dirty),
            dirty_bytes: take(&mut self.dirty_bytes),
            dead: take(&mut self.dead),
            entry_bytes: take(&mut self.entry_bytes),
            tombs: take(&mut self.tombs),
            parts: take(&mut self.parts),
            cleared: replace(&mut self.cleared, true),
            // Until the flush of this clear, memory alone holds what exists.
            resident: replace(&mut self.resident, true),
            load_from: self.load_from.take(),
            deletions: replace(&mut self.deletions, Box::new([version; DELETION_CELLS])),
            ownership,
        }
    }

    /// The irreversible half of a clear.
    pub(super) fn discard_contents(&mut self, contents: Contents) {
        self.interest.cleared();
        self.garbage.add(contents.expiries.into_iter());
        self.garbage.add(contents.field_expiries.into_places());
        self.retire_index(contents.index);
        self.fetching.forget_all();
        self.listings = Default::default();
        self.recount = super::recount::Recount::Exact;
        if let Some(tombs) = &mut self.flushing {
            tombs.clear();
        }
    }

    /// Reverts [`Keyspace::take_contents`], except for the number of keys.
    pub(super) fn restore_contents(&mut self, contents: Contents) {
        Contents {
            index: self.index,
            expiries: self.expiries,
            field_expiries: self.field_expiries,
            dirty: self.dirty,
            dirty_bytes: self.dirty_bytes,
            dead: self.dead,
            entry_bytes: self.entry_bytes,
            tombs: self.tombs,
            parts: self.parts,
            cleared: self.cleared,
            resident: self.resident,
            load_from: self.load_from,
            deletions: self.deletions,
            ownership: self.ownership,
        } = contents;
    }
}
