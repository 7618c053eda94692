//! The undo log, which rolls back aborted scripts and trial executions.
//!
//! While it is active, each primitive of `changes.rs` and `coll_mut.rs` saves the state
//! that it changes. A rollback restores that state in reverse order with the same primitives, so
//! the batch holds both the changes and their reversal, and replicas need no special handling. Keys
//! get new versions, which WATCH sees unless [`Keyspace::restore_versions`] is called. In an
//! eventual space the batch is truncated instead, because other replicas would merge both.

use crate::keyspace::events::Event;
use crate::keyspace::{Expiry, Keyspace};
use crate::place::place_hash;
use crate::table::TableError;
use crate::value::entry::{Entry, Kind};
use crate::value::sorted::{Sub, Val};
use quorate_base::Millis;

/// The undo log of one shard.
#[derive(Debug, Default)]
pub(crate) struct Undo {
    notes: Vec<Note>,
    /// The shard was cleared, which cannot be rolled back.
    cleared: bool,
    /// The number of events at the start.
    events: usize,
    /// The length of the batch at the start.
    recorded: usize,
    /// Restore the original entries instead of rebuilding equal ones.
    pub(crate) exact: bool,
    /// The enclosing undo log, for a script within a trial.
    outer: Option<Box<Undo>>,
}

/// The state before one change.
#[derive(Debug)]
pub(crate) enum Note {
    /// The key did not exist.
    Absent(Box<[u8]>),
    /// An entry that was replaced or deleted.
    Whole(Entry),
    /// Bytes of a string that were overwritten in place.
    Patched { key: Box<[u8]>, offset: usize, bytes: Vec<u8> },
    /// The expiry of a key.
    Expiry { key: Box<[u8]>, expiry: Option<Millis> },
    /// The key was moved.
    Renamed { from: Box<[u8]>, to: Box<[u8]> },
    /// A collection that existed was opened for changes; its elements' notes follow.
    Opened(Box<Opened>),
    /// An element of the collection opened last.
    Element { sub: Sub, val: Option<Val> },
}

/// A collection's attributes, without its elements.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) key: Box<[u8]>,
    pub(crate) kind: Kind,
    pub(crate) encoding: u8,
    pub(crate) aux: Vec<u8>,
    pub(crate) expiry: Option<Millis>,
}

impl Undo {
    pub(crate) fn push(&mut self, note: Note) {
        self.notes.push(note);
    }
}

impl Keyspace {
    /// Takes the events of the changes that are about to be rolled back.
    pub(crate) fn take_tried_events(&mut self) -> Vec<Event> {
        let before = self.undo.as_ref().map_or(0, |undo| undo.events);
        self.noted.take_back(before)
    }

    /// Starts an undo log, which [`Keyspace::undo`] or [`Keyspace::keep`] ends.
    pub fn prepare_undo(&mut self) {
        let outer = self.undo.take().map(Box::new);
        let (events, recorded) = (self.noted.len(), self.recorder.batch().len());
        self.undo = Some(Undo { outer, events, recorded, ..Undo::default() });
    }

    /// Keeps the changes. An enclosing undo log can still roll them back.
    pub fn keep(&mut self) {
        let Some(Undo { notes, cleared, outer, .. }) = self.undo.take() else { return };
        self.undo = outer.map(|mut outer| {
            outer.notes.extend(notes);
            outer.cleared |= cleared;
            *outer
        });
    }

    /// Appends to the undo log, if one is active.
    #[inline]
    pub(crate) fn note(&mut self, note: impl FnOnce() -> Note) {
        if let Some(undo) = &mut self.undo {
            undo.notes.push(note());
        }
    }

    /// Notes that everything is about to be dropped.
    pub(crate) fn note_cleared(&mut self) {
        if let Some(undo) = &mut self.undo {
            undo.notes.clear();
            undo.cleared = true;
        }
    }

    /// Rolls back to [`Keyspace::prepare_undo`]. Returns false if the shard was cleared meanwhile,
    /// which cannot be rolled back.
    pub fn undo(&mut self) -> Result<bool, TableError> {
        let Some(undo) = self.undo.take() else { return Ok(true) };
        if self.recorder.replica().is_some() && !undo.cleared {
            // A logged rollback would be an ordinary write and could win over a concurrent one.
            let result = self.unrecorded(|it| it.undo_all(undo.notes));
            self.recorder.truncate(undo.recorded);
            result?;
        } else {
            // Every changed element is loaded.
            self.with_partial_values(|it| it.undo_all(undo.notes))?;
        }
        self.noted.take_back(undo.events);
        // The enclosing undo log is unaffected.
        self.undo = undo.outer.map(|outer| *outer);
        Ok(!undo.cleared)
    }

    fn undo_all(&mut self, notes: Vec<Note>) -> Result<(), TableError> {
        let mut elements = Vec::new();
        for note in notes.into_iter().rev() {
            match note {
                Note::Element { sub, val } => elements.push((sub, val)),
                Note::Opened(opened) => self.undo_collection(&opened, elements.drain(..))?,
                Note::Absent(key) => {
                    elements.clear();
                    self.delete(self.place(&key), &key)?;
                }
                Note::Whole(entry) => self.undo_whole(&entry)?,
                Note::Patched { key, offset, bytes } => {
                    self.patch_string(self.place(&key), &key, offset, &bytes)?;
                }
                Note::Expiry { key, expiry } => self.undo_expiry(&key, expiry)?,
                Note::Renamed { from, to } => {
                    self.rename((self.place(&to), &to), (self.place(&from), &from))?;
                }
            }
        }
        Ok(())
    }

    /// Restores the versions of keys after a rollback, so that WATCH sees no change.
    pub fn restore_versions(&mut self, versions: &[(Vec<u8>, u64)]) {
        self.recorder.versions(versions);
        for (key, version) in versions {
            self.set_version(self.place(key), key, *version);
        }
    }

    /// Returns the change counter of a watched key, for [`Keyspace::hide_changes`].
    pub fn changes_seen(&mut self, key: &[u8]) -> Option<u64> {
        self.interest().changes_seen(key)
    }

    /// Like [`Keyspace::restore_versions`], for watchers that are registered with the shard.
    pub fn hide_changes(&mut self, seen: &[(Vec<u8>, u64)]) {
        seen.iter().for_each(|(key, changed)| self.interest().hide_changes(key, *changed));
    }

    /// Starts an undo log for [`Keyspace::undo_exactly`].
    pub(crate) fn prepare_exact_undo(&mut self) {
        self.undo = Some(Undo { exact: true, ..Undo::default() });
    }

    /// Like [`Keyspace::undo`], but reinserts the original entries with all their attributes. Only
    /// for a private keyspace.
    pub(crate) fn undo_exactly(&mut self) -> Result<(), TableError> {
        let notes = self.undo.take().map(|undo| undo.notes).unwrap_or_default();
        let mut elements = Vec::new();
        for note in notes.into_iter().rev() {
            match note {
                Note::Element { sub, val } => elements.push((sub, val)),
                Note::Opened(opened) => self.undo_collection(&opened, elements.drain(..))?,
                Note::Absent(key) => {
                    elements.clear();
                    self.delete(self.place(&key), &key)?;
                }
                Note::Whole(entry) => {
                    let place = self.place(entry.key());
                    if let Some(old) = self.index.remove(place, entry.key()) {
                        self.entry_bytes -= old.bytes();
                        self.tombs.remove(&old);
                        self.parts.remove(&old);
                        self.move_expiry(place, old.expiry(), None);
                    }
                    self.insert_lent(place, entry);
                }
                Note::Patched { key, offset, bytes } => {
                    self.patch_string(self.place(&key), &key, offset, &bytes)?;
                }
                Note::Expiry { key, expiry } => self.undo_expiry(&key, expiry)?,
                Note::Renamed { .. } => unreachable!("it has one key only"),
            }
        }
        Ok(())
    }

    fn place(&self, key: &[u8]) -> u64 {
        place_hash(self.index.seed(), key)
    }

    fn undo_collection(
        &mut self,
        opened: &Opened,
        elements: impl Iterator<Item = (Sub, Option<Val>)>,
    ) -> Result<(), TableError> {
        let mut coll = self.open(self.place(&opened.key), &opened.key, opened.kind)?;
        coll.touch();
        for (sub, val) in elements {
            match val {
                Some(val) => {
                    coll.put(&sub, &val);
                }
                None => {
                    coll.remove(&sub);
                }
            }
        }
        coll.set_encoding(opened.encoding);
        coll.set_aux(&opened.aux);
        drop(coll);
        self.undo_expiry(&opened.key, opened.expiry)
    }

    fn undo_whole(&mut self, entry: &Entry) -> Result<(), TableError> {
        debug_assert!(entry.is_whole(), "a partly loaded value was discarded");
        let (key, expiry) = (entry.key(), entry.expiry());
        let place = self.place(key);
        let Some(coll) = entry.coll() else {
            let value = entry.value().expect("only live entries are noted");
            let expiry = expiry.map_or(Expiry::Never, Expiry::At);
            return self.set_string(place, key, value, expiry, entry.is_raw());
        };
        self.delete(place, key)?;
        let mut new = self.open(place, key, coll.kind())?;
        new.touch();
        for (sub, val) in coll.elements().iter() {
            new.put(sub, val);
        }
        new.set_encoding(coll.encoding());
        new.set_aux(coll.aux());
        drop(new);
        self.undo_expiry(key, expiry)
    }

    fn undo_expiry(&mut self, key: &[u8], expiry: Option<Millis>) -> Result<(), TableError> {
        let place = self.place(key);
        if self.fetch(place, key)?.is_some_and(|entry| entry.expiry() != expiry) {
            self.set_expiry(place, key, expiry);
        }
        Ok(())
    }
}
