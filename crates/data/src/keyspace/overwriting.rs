//! Writes to *lost* ranges of a table: lastingly unreadable, with no replica to repair them from.
//!
//! A primitive that replaces or deletes a key needs its record only for the key count and to bury its
//! elements. If the record is lost, the key counts as new, and a flag of the SET says so. The count may
//! then be too high until `recount.rs` corrects it. It is never too low, which would let a flush clear
//! the table.
//!
//! A newer record hides an unreadable one, but a scan of elements would still meet the damage. So before
//! a collection is created at a lost place, all later generations there are deleted from the table,
//! readable or not. The SET has a flag for that too.
//!
//! Replay follows the flags and never reads, so every replica and every restart does the same.

#[cfg(test)]
mod tests;

use super::effects::{FLAG_CREATED, FLAG_RAW, FLAG_UNREAD, FLAG_VACATES, has_flag};
use super::flush::{ELEMENT, element_key};
use super::undo::Note;
use super::{Keyspace, version};
use crate::eventual::Eventual;
use crate::table::{KeyRange, KeyRanges, TableError, TableOp};
use quorate_base::Millis;

/// The flags of a SET that only prepares the DELETE behind it.
pub(super) const DISCARDING: u8 = FLAG_UNREAD | FLAG_VACATES;

#[derive(Debug, Default)]
pub(super) struct Overwriting {
    lost: KeyRanges,
    /// The element ranges that the next flush deletes.
    vacated: KeyRanges,
}

impl Keyspace {
    /// Sets the ranges whose keys may be replaced or deleted without their records.
    pub fn set_lost(&mut self, ranges: KeyRanges) {
        self.overwriting.lost = ranges;
    }

    pub(super) fn has_lost_ranges(&self) -> bool {
        !self.overwriting.lost.is_empty() || !self.overwriting.vacated.is_empty()
    }

    /// Whether `error` is due to a lost range. Replay repeats what the log says instead.
    pub(crate) fn is_lost(&self, error: &TableError) -> bool {
        self.may_overwrite() && error.is_unreadable() && self.overwriting.lost.covers(error.range())
    }

    /// Like [`Keyspace::load_head`], but returns false if the record is lost.
    #[inline]
    pub(super) fn load_unless_lost(&mut self, place: u64, key: &[u8]) -> Result<bool, TableError> {
        match self.load_head(place, key) {
            Ok(()) => Ok(true),
            Err(error) if self.is_lost(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Keeps the damage away from the elements of later collections named `key`, which is absent.
    #[inline]
    pub(super) fn vacate_if_lost(&mut self, place: u64, key: &[u8]) {
        if self.may_overwrite() && self.overwriting.lost.overlaps(&self.later_elements(place)) {
            self.discard(place, key);
        }
    }

    /// Deletes `key`, whether or not it exists.
    #[cold]
    pub(super) fn discard(&mut self, place: u64, key: &[u8]) {
        self.set_unread(place, key, b"", None, DISCARDING);
        self.recorder.delete(key, false, 0);
        self.place_delete(place, key, false, 0);
    }

    /// Sets a string as if `key` were absent. `flags` are those of the SET, with [`FLAG_UNREAD`].
    #[cold]
    pub(crate) fn set_unread(
        &mut self,
        place: u64,
        key: &[u8],
        value: &[u8],
        expiry: Option<Millis>,
        flags: u8,
    ) {
        self.recorder.set_with(key, value, expiry, flags | FLAG_CREATED, 0);
        if self.index.get(place, key).is_none() {
            self.note(|| Note::Unread(key.into()));
        }
        if has_flag(flags, FLAG_VACATES) {
            let later = self.later_elements(place);
            self.overwriting.vacated.add(later);
        }
        self.recount.require();
        let accessed = self.uses.changed(self.recorder.now(), 0);
        let raw = has_flag(flags, FLAG_RAW);
        self.place_string(place, key, value, expiry, raw, true, 0, accessed);
    }

    /// Adds the deletions of vacated ranges to a flush.
    pub(super) fn flush_vacated(&mut self, ops: &mut Vec<TableOp>) {
        ops.extend(std::mem::take(&mut self.overwriting.vacated).iter().map(TableOp::DeleteRange));
    }

    /// Another eventual replica may have the key, or concurrent writes that must survive.
    #[inline]
    fn may_overwrite(&self) -> bool {
        !self.overwriting.lost.is_empty()
            && !self.recorder.is_replaying()
            && self.eventual().is_none_or(Eventual::is_alone)
    }

    /// Returns the table keys of the collections that have yet to be created at `place`.
    fn later_elements(&self, place: u64) -> KeyRange {
        let next = version(self.recorder.index(), self.recorder.operation() + 1);
        let to = [&place.to_be_bytes()[..], &[ELEMENT + 1]].concat();
        KeyRange { from: element_key(place, next, b""), to }
    }
}
