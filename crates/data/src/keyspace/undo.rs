//! Taking back what was changed since a moment: for a script that has to end before its end.
//!
//! While undoing is prepared for, each primitive of `keyspace.rs` and `keyspace/coll_mut.rs` notes what it
//! is about to change. Undoing goes through the notes from the last to the first and changes
//! everything back with the same primitives. So the batch holds what was done and how it was taken
//! back, memory and replicas follow as always, and nothing else has to know. Versions are new ones:
//! who watches a key sees that it was touched, unless [`Keyspace::restore_versions`] hides that. Only
//! in an eventual space nothing stays in the batch: other copies would merge it.

use crate::keyspace::events::Event;
use crate::keyspace::{Expiry, Keyspace};
use crate::place::place_hash;
use crate::table::TableError;
use crate::value::entry::{Entry, Kind};
use crate::value::sorted::{Sub, Val};
use quorate_base::Millis;

/// What is needed to take back what happened to one shard.
#[derive(Debug, Default)]
pub(crate) struct Undo {
    notes: Vec<Note>,
    /// Everything was dropped at some moment; nothing before it is known.
    cleared: bool,
    /// How many events were noted before.
    events: usize,
    /// The bytes that the batch had before.
    recorded: usize,
    /// Entries come back as they were, and not others with the same values.
    pub(crate) exact: bool,
    /// What was being noted when this began: a script within a transaction that is tried.
    outer: Option<Box<Undo>>,
}

/// What was there before one change.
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

/// A collection beside its elements.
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
    /// Takes out the events of what is about to be taken back.
    pub(crate) fn take_tried_events(&mut self) -> Vec<Event> {
        let before = self.undo.as_ref().map_or(0, |undo| undo.events);
        self.noted.take_back(before)
    }

    /// Remembers what is changed from now on, until [`Keyspace::undo`] or [`Keyspace::keep`].
    pub fn prepare_undo(&mut self) {
        let outer = self.undo.take().map(Box::new);
        let (events, recorded) = (self.noted.len(), self.recorder.batch().len());
        self.undo = Some(Undo { outer, events, recorded, ..Undo::default() });
    }

    /// What was changed stays, unless all is taken back that it was a part of.
    pub fn keep(&mut self) {
        let Some(Undo { notes, cleared, outer, .. }) = self.undo.take() else { return };
        self.undo = outer.map(|mut outer| {
            outer.notes.extend(notes);
            outer.cleared |= cleared;
            *outer
        });
    }

    /// Notes what is about to change, if that is wanted.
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

    /// Takes back what was changed since [`Keyspace::prepare_undo`]; false if everything was
    /// dropped in between, which cannot be taken back.
    pub fn undo(&mut self) -> Result<bool, TableError> {
        let Some(undo) = self.undo.take() else { return Ok(true) };
        if self.recorder.copy().is_some() && !undo.cleared {
            // To write back what was there would be a write like any other: it could win over one of
            // another copy.
            let (silent, keeps) = (self.recorder.silence(true), self.keep_expired(true));
            let result = self.undo_all(undo.notes);
            self.recorder.silence(silent);
            self.keep_expired(keeps);
            self.recorder.cut(undo.recorded);
            result?;
        } else {
            self.undo_all(undo.notes)?;
        }
        self.noted.take_back(undo.events);
        // To what it was a part of, nothing has happened.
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

    /// Gives keys back the versions that they had before what was undone: to who watches them,
    /// nothing has happened.
    pub fn restore_versions(&mut self, versions: &[(Vec<u8>, u64)]) {
        self.recorder.versions(versions);
        for (key, version) in versions {
            self.set_version(self.place(key), key, *version);
        }
    }

    /// What those who watch a key compare, where that is known: for [`Keyspace::hide_changes`].
    pub fn changes_seen(&mut self, key: &[u8]) -> Option<u64> {
        self.interest().changes_seen(key)
    }

    /// The same as [`Keyspace::restore_versions`] where watchers are known to the shard.
    pub fn hide_changes(&mut self, seen: &[(Vec<u8>, u64)]) {
        seen.iter().for_each(|(key, changed)| self.interest().hide_changes(key, *changed));
    }

    /// The same as [`Keyspace::prepare_undo`], for [`Keyspace::undo_exactly`].
    pub(crate) fn prepare_exact_undo(&mut self) {
        self.undo = Some(Undo { exact: true, ..Undo::default() });
    }

    /// The same as [`Keyspace::undo`], but that an entry which was deleted or replaced is put back
    /// itself, with all that belongs to it. For a keyspace that nobody else knows.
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
