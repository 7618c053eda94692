//! The undo log. While it is active, each primitive of `changes.rs` and `coll_mut.rs` saves the state
//! that it changes, and a rollback restores that state in reverse order.
//!
//! There are two kinds of rollback. An *exact* one leaves no trace (`savepoint.rs`). A *logged* one,
//! in this file, makes ordinary changes, so keys get new versions and the batch grows. Byzantine
//! spaces use it, because their rules fix those versions.

use crate::keyspace::clearing::Contents;
use crate::keyspace::coll_mut::CollMut;
use crate::keyspace::savepoint::Savepoint;
use crate::keyspace::{Expiry, Keyspace};
use crate::place::place_hash;
use crate::table::TableError;
use crate::value::entry::{Entry, Kind};
use crate::value::sorted::{Sub, Val};
use quorate_base::Millis;

/// The undo log of one shard.
pub(crate) struct Undo {
    notes: Vec<Note>,
    rollback: Rollback,
}

enum Rollback {
    Exact(Savepoint),
    /// With the number of events at the start.
    Logged(usize),
}

/// The state before one change.
pub(crate) enum Note {
    /// The key did not exist.
    Absent(Box<[u8]>),
    /// An entry that was replaced or deleted.
    Whole(Entry),
    /// The expiry and version of a key.
    Expiry { key: Box<[u8]>, expiry: Option<Millis>, version: u64 },
    /// A collection that existed was opened for changes; its elements' notes follow.
    Opened(Box<Opened>),
    /// An element of the collection opened last.
    Element { sub: Sub, val: Option<Val> },
    /// Logged: bytes of a string that were overwritten in place.
    Patched { key: Box<[u8]>, offset: usize, bytes: Vec<u8> },
    /// Logged: the key was moved.
    Renamed { from: Box<[u8]>, to: Box<[u8]> },
    /// Exact: memory knew nothing of the key. The note of its creation follows.
    Unread(Box<[u8]>),
    /// Exact: a string was patched, and may have grown.
    Overwritten(Box<Overwritten>),
    /// Exact: a collection was renamed.
    Moved(Box<Moved>),
    /// Exact: the version in a cell of `Keyspace::deletions`.
    Deletion { cell: usize, version: u64 },
    /// Exact: every key was dropped.
    Cleared(Box<Contents>),
}

/// A collection's attributes, without its elements.
pub(crate) struct Opened {
    pub(crate) key: Box<[u8]>,
    pub(crate) kind: Kind,
    pub(crate) encoding: u8,
    pub(crate) aux: Vec<u8>,
    pub(crate) expiry: Option<Millis>,
    pub(crate) version: u64,
    /// The number of elements removed since the last flush.
    pub(crate) removed: usize,
}

/// What a patch changes of a string.
pub(crate) struct Overwritten {
    pub(crate) key: Box<[u8]>,
    pub(crate) offset: usize,
    pub(crate) bytes: Vec<u8>,
    pub(crate) len: usize,
    pub(crate) is_raw: bool,
    pub(crate) version: u64,
}

/// What a rename changes of a collection.
pub(crate) struct Moved {
    pub(crate) from: Box<[u8]>,
    pub(crate) to: Box<[u8]>,
    pub(crate) flags: u8,
    pub(crate) version: u64,
    pub(crate) generation: u64,
    /// The elements removed since the last flush.
    pub(crate) removed: Vec<Sub>,
}

impl Undo {
    pub(super) fn exact(savepoint: Savepoint) -> Self {
        Self { notes: Vec::new(), rollback: Rollback::Exact(savepoint) }
    }

    #[inline]
    pub(crate) fn push(&mut self, note: Note) {
        self.notes.push(note);
    }

    #[inline]
    pub(crate) fn is_exact(&self) -> bool {
        self.savepoint().is_some()
    }

    #[inline]
    pub(super) fn savepoint(&self) -> Option<&Savepoint> {
        match &self.rollback {
            Rollback::Exact(savepoint) => Some(savepoint),
            Rollback::Logged(_) => None,
        }
    }

    pub(super) fn into_exact(self) -> Option<(Savepoint, Vec<Note>)> {
        match self.rollback {
            Rollback::Exact(savepoint) => Some((savepoint, self.notes)),
            Rollback::Logged(_) => None,
        }
    }
}

impl Opened {
    /// Restores the attributes, and the elements in the given order.
    pub(super) fn revert(
        &self,
        coll: &mut CollMut<'_>,
        elements: impl Iterator<Item = (Sub, Option<Val>)>,
    ) {
        coll.touch();
        for (sub, val) in elements {
            match val {
                Some(val) => coll.put(&sub, &val),
                None => coll.remove(&sub),
            };
        }
        coll.set_encoding(self.encoding);
        coll.set_aux(&self.aux);
    }
}

impl Keyspace {
    /// Starts an undo log, which [`Keyspace::undo`] or [`Keyspace::keep`] ends. The shard must not
    /// be eventual, nor be cleared meanwhile.
    pub fn prepare_undo(&mut self) {
        self.undo = Some(Undo { notes: Vec::new(), rollback: Rollback::Logged(self.noted.len()) });
    }

    /// Keeps the changes since [`Keyspace::prepare_undo`] or [`Keyspace::begin_savepoint`].
    pub fn keep(&mut self) {
        let Some(undo) = self.undo.take() else { return };
        self.interest.keep();
        for note in undo.notes {
            match note {
                Note::Whole(entry) => self.garbage.add_entry(Some(entry)),
                Note::Cleared(contents) => self.discard_contents(*contents),
                _ => {}
            }
        }
    }

    /// Appends to the undo log, if one is active.
    #[inline]
    pub(crate) fn note(&mut self, note: impl FnOnce() -> Note) {
        if let Some(undo) = &mut self.undo {
            undo.notes.push(note());
        }
    }

    /// Reverts the changes since [`Keyspace::prepare_undo`] with further changes.
    pub fn undo(&mut self) -> Result<(), TableError> {
        let Some(Undo { notes, rollback: Rollback::Logged(events) }) = self.undo.take() else {
            panic!("shard {} has no logged rollback prepared", self.shard)
        };
        // Every changed element is loaded.
        self.with_partial_values(|it| it.undo_all(notes))?;
        self.noted.take_back(events);
        Ok(())
    }

    fn undo_all(&mut self, notes: Vec<Note>) -> Result<(), TableError> {
        let mut elements = Vec::new();
        for note in notes.into_iter().rev() {
            match note {
                Note::Element { sub, val } => elements.push((sub, val)),
                Note::Opened(opened) => {
                    let place = self.place(&opened.key);
                    opened.revert(
                        &mut self.open(place, &opened.key, opened.kind)?,
                        elements.drain(..),
                    );
                    self.undo_expiry(&opened.key, opened.expiry)?;
                }
                Note::Absent(key) => {
                    elements.clear();
                    self.delete(self.place(&key), &key)?;
                }
                Note::Whole(entry) => self.undo_whole(&entry)?,
                Note::Patched { key, offset, bytes } => {
                    self.patch_string(self.place(&key), &key, offset, &bytes)?;
                }
                Note::Expiry { key, expiry, .. } => self.undo_expiry(&key, expiry)?,
                Note::Renamed { from, to } => {
                    self.rename((self.place(&to), &to), (self.place(&from), &from))?;
                }
                Note::Overwritten(_)
                | Note::Unread(_)
                | Note::Moved(_)
                | Note::Deletion { .. }
                | Note::Cleared(_) => unreachable!("only a savepoint has these notes"),
            }
        }
        Ok(())
    }

    pub(super) fn place(&self, key: &[u8]) -> u64 {
        place_hash(self.index.seed(), key)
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
