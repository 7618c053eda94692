//! Savepoints, which roll back aborted transactions and scripts, and trial executions.
//!
//! A rollback truncates the batch, so replicas never see the changes. Memory must therefore return
//! to exactly what they hold, including versions and generations. The undo log (`undo.rs`) keeps the
//! discarded entries themselves, however little of them was loaded, so a rollback reads nothing
//! from the table and cannot fail. Restored keys may stay dirty, which only repeats their records.
//!
//! No flush, unloading or fetch result may touch the shard while a savepoint is open.

use super::coll_mut::CollMut;
use super::effects::HEADER_BYTES;
use super::field_expiry::first_field_expiry;
use super::undo::{Moved, Note, Opened, Overwritten, Undo};
use super::{Keyspace, version};
use crate::value::entry::{Entry, RAW, STORED};
use crate::value::sorted::{Sub, Val};

/// The state at the start that the undo log does not restore.
#[derive(Debug)]
pub(crate) struct Savepoint {
    batch_bytes: usize,
    operation: u32,
    events: usize,
    keys: u64,
    dead: usize,
    deleted_bytes: usize,
}

impl Keyspace {
    /// Opens a savepoint, which [`Keyspace::keep`] or [`Keyspace::roll_back`] closes.
    pub fn begin_savepoint(&mut self) {
        assert!(self.undo.is_none(), "shard {} has an undo log already", self.shard);
        self.interest.begin_savepoint();
        self.undo = Some(Undo::exact(Savepoint {
            batch_bytes: self.recorder.batch().len(),
            operation: self.recorder.operation(),
            events: self.noted.len(),
            keys: self.keys,
            dead: self.dead.len(),
            deleted_bytes: self.deleted_bytes,
        }));
    }

    /// Whether a savepoint is open.
    #[inline]
    pub fn has_savepoint(&self) -> bool {
        self.undo.as_ref().is_some_and(Undo::is_exact)
    }

    /// Returns the effects since the savepoint, followed by their events.
    pub fn tentative_effects(&mut self) -> Vec<u8> {
        let savepoint = self.undo.as_ref().and_then(Undo::savepoint).expect("a savepoint is open");
        let from = savepoint.batch_bytes.max(HEADER_BYTES);
        let mut effects = self.recorder.batch().get(from..).unwrap_or_default().to_vec();
        // Applying the effects raises the `expired` events again.
        let events = self.noted.take_back(savepoint.events);
        self.noted.store(&events, &mut effects);
        effects
    }

    /// Returns to the savepoint, leaving no effects, events, invalidations or broken watches.
    pub fn roll_back(&mut self) {
        let undo = self.undo.take().and_then(Undo::into_exact);
        let (savepoint, notes) = undo.expect("a savepoint is open");
        self.unrecorded(|it| it.restore_all(notes));
        self.recorder.rewind(savepoint.batch_bytes, savepoint.operation);
        self.noted.truncate(savepoint.events);
        self.interest.roll_back();
        // Their versions will be used again.
        self.patches.clear();
        let last = version(self.recorder.index(), savepoint.operation);
        self.table.retain_copies(|(_, generation)| *generation <= last);
        self.dead.truncate(savepoint.dead);
        (self.keys, self.deleted_bytes) = (savepoint.keys, savepoint.deleted_bytes);
    }

    fn restore_all(&mut self, notes: Vec<Note>) {
        let mut elements = Vec::new();
        for note in notes.into_iter().rev() {
            match note {
                Note::Element { sub, val } => elements.push((sub, val)),
                Note::Opened(opened) => self.restore_elements(&opened, elements.drain(..)),
                Note::Absent(key) => {
                    elements.clear();
                    let created = self.restore_absence(&key);
                    self.garbage.add_entry(created);
                }
                // A tombstone would pass a lost key off as absent.
                Note::Unread(key) => drop(self.take_entry(self.place(&key), &key)),
                Note::Whole(entry) => self.restore_entry(entry),
                Note::Overwritten(patch) => self.restore_bytes(&patch),
                Note::Expiry { key, expiry, version } => {
                    self.place_expiry(self.place(&key), &key, expiry);
                    self.set_version(self.place(&key), &key, version);
                }
                Note::Moved(moved) => self.restore_name(*moved),
                Note::Deletion { cell, version } => {
                    self.deletions[cell] = version;
                    self.tokens.on_deletion_rolled_back();
                }
                Note::Cleared(contents) => self.restore_contents(*contents),
                Note::Patched { .. } | Note::Renamed { .. } => {
                    unreachable!("only a logged rollback has these notes")
                }
            }
        }
    }

    fn restore_elements(
        &mut self,
        opened: &Opened,
        elements: impl Iterator<Item = (Sub, Option<Val>)>,
    ) {
        let place = self.place(&opened.key);
        let mut coll = CollMut::open(self, place, &opened.key, opened.kind);
        opened.revert(&mut coll, elements);
        // A rollback causes no flush, so these would accumulate.
        coll.coll().truncate_removed(opened.removed);
        drop(coll);
        self.set_version(place, &opened.key, opened.version);
    }

    /// Removes and returns the entry of a key that was created.
    fn restore_absence(&mut self, key: &[u8]) -> Option<Entry> {
        let place = self.place(key);
        let created = self.take_entry(place, key)?;
        if created.flags() & STORED != 0 {
            // It may have replaced a tombstone, whose deletion may not be committed yet.
            self.insert_tomb(place, key, version(self.recorder.index(), 0));
        }
        Some(created)
    }

    fn restore_entry(&mut self, entry: Entry) {
        let place = self.place(entry.key());
        let replacement = self.take_entry(place, entry.key());
        self.garbage.add_entry(replacement);
        self.put_entry(place, entry);
    }

    fn restore_bytes(&mut self, patch: &Overwritten) {
        let mut has_grown = false;
        self.change(self.place(&patch.key), &patch.key, |entry| {
            entry.patch(patch.offset, &patch.bytes);
            has_grown = entry.truncate(patch.len);
            entry.set_flags(entry.flags() & !RAW | if patch.is_raw { RAW } else { 0 });
            entry.set_version(patch.version);
        });
        if has_grown {
            // A migration cannot send a truncation as a change of some bytes.
            self.interest.note(&patch.key);
        }
    }

    fn restore_name(&mut self, moved: Moved) {
        let Some(Entry::Coll(mut coll)) = self.restore_absence(&moved.to) else {
            unreachable!("later changes of the renamed collection were rolled back")
        };
        self.dirty.push(self.place(&moved.from));
        (coll.key, coll.flags) = (moved.from, moved.flags | self.cycle.dirty());
        (coll.version, coll.generation) = (moved.version, moved.generation);
        coll.take_removed();
        moved.removed.iter().for_each(|sub| coll.note_removed(sub));
        self.restore_entry(Entry::Coll(coll));
    }

    /// Removes an entry from the index and from all totals but the number of keys.
    fn take_entry(&mut self, place: u64, key: &[u8]) -> Option<Entry> {
        let entry = self.index.remove(place, key)?;
        self.entry_bytes -= entry.bytes();
        self.tombs.remove(&entry);
        self.parts.remove(&entry);
        self.move_expiry(place, entry.expiry(), None);
        self.field_expiries.update(place, first_field_expiry(&entry), None);
        Some(entry)
    }

    /// The inverse of [`Keyspace::take_entry`], for an entry that is not a tombstone.
    pub(crate) fn put_entry(&mut self, place: u64, entry: Entry) {
        self.entry_bytes += entry.bytes();
        self.parts.add(&entry);
        self.move_expiry(place, None, entry.expiry());
        self.field_expiries.update(place, None, first_field_expiry(&entry));
        self.index.insert(place, entry);
    }
}
