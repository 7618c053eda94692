//! The primitives that change a shard. A command's method logs the effect; its `place_` counterpart
//! changes memory, and is shared with replay.

use super::coll_mut::CollMut;
use super::effects::{FLAG_RAW, FLAG_UNREAD, when};
use super::field_expiry::first_field_expiry;
use super::flush::record_key;
use super::undo::{Moved, Note, Overwritten};
use super::{
    CHANGE_BYTES_MAX, DELETION_CELLS, EXPIRE_BYTES_MAX, Expiry, Keyspace, MUCH_DELETED_BYTES,
    generation, stored_generation,
};
use crate::cost;
use crate::table::TableError;
use crate::types::string::EMBEDDED_BYTES_MAX;
use crate::value::entry::{Coll, Entry, Kind, RAW, STORED, TOMB};
use crate::value::gap::Depth;
use quorate_base::Millis;

impl Keyspace {
    /// Sets a string, whatever the key held before.
    #[inline]
    pub(crate) fn set_string(
        &mut self,
        place: u64,
        key: &[u8],
        value: &[u8],
        expiry: Expiry,
        raw: bool,
    ) -> Result<(), TableError> {
        let now = self.recorder.now();
        if let Some(entry) = self.index.get_mut(place, key)
            && entry.is_plain_string()
            && !matches!(expiry, Expiry::At(_))
        {
            // Fast path: overwriting a plain string takes one lookup.
            if let Some(flush_builder) = &mut self.flush_builder {
                flush_builder.capture(self.cycle, place, entry);
            }
            if expiry == Expiry::Keep {
                self.recorder.keeps_expiry();
            }
            self.recorder.set(key, value, None, raw, false, 0);
            let version = self.recorder.bump();
            if !self.interest.is_empty() {
                self.interest.changed(key);
            }
            let dirty = self.cycle.dirty();
            let (flags, before) = (entry.flags(), entry.bytes());
            if let Some(undo) = &mut self.undo {
                cost::charge(cost::of_bytes(entry.value().map_or(0, <[u8]>::len)));
                undo.push(Note::Whole(entry.clone()));
            }
            let accessed = self.uses.used(now, entry.accessed());
            entry.replace_plain(value, version, raw, accessed, flags & STORED | dirty);
            self.entry_bytes = self.entry_bytes + entry.bytes() - before;
            if flags & dirty == 0 {
                self.dirty.push(place);
                self.dirty_bytes += entry.bytes();
            }
            return Ok(());
        }
        if expiry == Expiry::Keep {
            self.load_head(place, key)?;
        } else if !self.load_unless_lost(place, key)? {
            let expiry = if let Expiry::At(at) = expiry { Some(at) } else { None };
            self.set_unread(place, key, value, expiry, FLAG_UNREAD | when(raw, FLAG_RAW));
            return Ok(());
        }
        self.purge(place, key);
        if expiry == Expiry::Keep {
            self.recorder.keeps_expiry();
        }
        let old = self.index.get(place, key);
        let expiry = match expiry {
            Expiry::Never => None,
            Expiry::At(at) => Some(at),
            Expiry::Keep => old.filter(|e| !e.is_tomb()).and_then(Entry::expiry),
        };
        let created = old.is_none_or(Entry::is_tomb);
        let dead = old.map_or(0, generation);
        let accessed = self.uses.used(now, old.map_or(0, Entry::accessed));
        self.recorder.set(key, value, expiry, raw, created, dead);
        self.place_string(place, key, value, expiry, raw, created, dead, accessed);
        if created {
            self.note_new(key);
        }
        Ok(())
    }

    /// The effect of a SET, with what the leader knew about the previous entry.
    #[expect(clippy::too_many_arguments, reason = "the fields of one recorded effect")]
    pub(crate) fn place_string(
        &mut self,
        place: u64,
        key: &[u8],
        value: &[u8],
        expiry: Option<Millis>,
        raw: bool,
        created: bool,
        dead: u64,
        accessed: u32,
    ) {
        self.capture_whole(place, key);
        let version = self.bump(key);
        self.keys += u64::from(created);
        if dead != 0 {
            self.bury_replaced(place, key, dead);
        }
        let maybe_stored = if self.resident { 0 } else { STORED };
        let dirty = self.cycle.dirty();
        let Some(entry) = self.index.get_mut(place, key) else {
            self.cache_size.take_if(|_| !created);
            self.note(|| Note::Absent(key.into()));
            let mut entry = Entry::string(key, value, version, expiry, raw, accessed);
            entry.set_flags(entry.flags() | dirty | maybe_stored);
            self.dirty.push(place);
            self.dirty_bytes += entry.bytes();
            self.entry_bytes += entry.bytes();
            if let Some(at) = expiry {
                self.expiries.insert((at, place));
            }
            self.index.insert(place, entry);
            return;
        };
        let flags = entry.flags();
        let old_expiry = entry.expiry();
        let before = entry.bytes();
        let new = Entry::string(key, value, version, expiry, raw, accessed);
        let old = std::mem::replace(entry, new);
        self.parts.remove(&old);
        self.field_expiries.update(place, first_field_expiry(&old), None);
        entry.set_flags(entry.flags() | flags & STORED | dirty);
        self.entry_bytes = self.entry_bytes + entry.bytes() - before;
        self.tombs.remove(&old);
        if flags & dirty == 0 {
            self.dirty.push(place);
            self.dirty_bytes += entry.bytes();
        }
        match &mut self.undo {
            Some(undo) if old.is_tomb() => undo.push(Note::Absent(key.into())),
            Some(undo) => undo.push(Note::Whole(old)),
            None => self.garbage.add_entry(Some(old)),
        }
        if old_expiry != expiry {
            self.move_expiry(place, old_expiry, expiry);
        }
    }

    /// Writes `data` at `offset` into the string `key`, created empty if absent and grown with
    /// zeros. The caller has checked the type and the size.
    pub(crate) fn patch_string(
        &mut self,
        place: u64,
        key: &[u8],
        offset: usize,
        data: &[u8],
    ) -> Result<(), TableError> {
        self.load_gaps(place, key, |it| {
            it.gap_to_bytes(place, key, &(offset..offset + data.len()), true)
        })?;
        self.purge(place, key);
        if self.index.get(place, key).is_none_or(Entry::is_tomb) {
            let mut value = vec![0; offset];
            value.extend_from_slice(data);
            return self.set_string(place, key, &value, Expiry::Never, true);
        }
        if self.recorder.replica().is_some() {
            // Other replicas may hold a different string, so log the whole value.
            let entry = self.index.get(place, key);
            let mut value = entry.and_then(Entry::value).unwrap_or_default().to_vec();
            value.resize(value.len().max(offset + data.len()), 0);
            value[offset..offset + data.len()].copy_from_slice(data);
            return self.set_string(place, key, &value, Expiry::Keep, true);
        }
        self.recorder.patch(key, offset, data);
        self.place_patch(place, key, offset, data);
        Ok(())
    }

    pub(crate) fn place_patch(&mut self, place: u64, key: &[u8], offset: usize, data: &[u8]) {
        let version = self.bump_within(key);
        if let Some(tracker) = self.interest.tracker().filter(|tracker| tracker.follows(key)) {
            let end = self.index.get(place, key).and_then(Entry::string_len).unwrap_or(0);
            tracker.note_bytes(key, offset.min(end), offset + data.len());
        }
        if let Some(undo) = &mut self.undo {
            let entry = self.index.get(place, key).expect("the caller loaded the key");
            let note = if undo.is_exact() { overwritten } else { patched };
            undo.push(note(entry, offset, data.len()));
        }
        self.note_patch(place, key, offset..offset + data.len(), version);
        let mut added = 0;
        self.change(place, key, |entry| {
            let grown = (offset + data.len()).saturating_sub(entry.string_len().unwrap_or(0));
            added =
                entry.blocks().map_or(grown, |it| it.flushed_bytes(offset..offset + data.len()));
            entry.patch(offset, data);
            entry.set_flags(entry.flags() | RAW);
            entry.set_version(version);
        });
        self.dirty_bytes += added;
    }

    /// Sets or clears the expiry of a live key.
    pub(crate) fn set_expiry(&mut self, place: u64, key: &[u8], expiry: Option<Millis>) {
        self.recorder.expire(key, expiry);
        self.place_expiry(place, key, expiry);
    }

    pub(crate) fn place_expiry(&mut self, place: u64, key: &[u8], expiry: Option<Millis>) {
        let version = self.bump_within(key);
        self.note_patch(place, key, 0..0, version);
        let (mut old, mut old_version) = (None, 0);
        self.change(place, key, |entry| {
            (old, old_version) = (entry.expiry(), entry.version());
            entry.set_expiry(expiry);
            entry.set_version(version);
        });
        self.note(|| Note::Expiry { key: key.into(), expiry: old, version: old_version });
        self.move_expiry(place, old, expiry);
    }

    /// Deletes `key`; false if it is known to be absent or to have expired.
    pub(crate) fn delete(&mut self, place: u64, key: &[u8]) -> Result<bool, TableError> {
        if !self.load_unless_lost(place, key)? {
            self.discard(place, key);
            return Ok(true);
        }
        self.purge(place, key);
        let Some(entry) = self.index.get(place, key).filter(|e| !e.is_tomb()) else {
            // Like a read, the reply depends on the change that removed the key.
            self.peek(place, key);
            return Ok(false);
        };
        let dead = generation(entry);
        self.recorder.delete(key, false, dead);
        let old = self.place_delete(place, key, false, dead);
        self.garbage.add_entry(old);
        if dead != 0 {
            // A node that restarts may create the next collection before it has found the damage.
            self.vacate_if_lost(place, key);
        }
        Ok(true)
    }

    /// Deletes the loaded collection `key` and returns it.
    pub(crate) fn take_coll(&mut self, place: u64, key: &[u8]) -> Box<Coll> {
        let coll = self.index.get(place, key).and_then(Entry::coll);
        let coll = coll.expect("the caller loaded the collection");
        let dead = coll.generation;
        // The undo log keeps the original.
        let copy = self.undo.is_some().then(|| Box::new(coll.clone()));
        self.recorder.delete(key, false, dead);
        match (self.place_delete(place, key, false, dead), copy) {
            (Some(Entry::Coll(coll)), _) | (_, Some(coll)) => coll,
            _ => unreachable!("a collection was deleted"),
        }
    }

    /// Returns the old entry, unless the undo log took it.
    pub(crate) fn place_delete(
        &mut self,
        place: u64,
        key: &[u8],
        because_expired: bool,
        dead: u64,
    ) -> Option<Entry> {
        self.capture_whole(place, key);
        let version = if because_expired {
            self.interest.expired(key);
            self.recorder.bump()
        } else {
            self.bump(key)
        };
        self.note_deletion(place, key, version);
        self.keys = self.keys.checked_sub(1).unwrap_or_else(|| {
            // The count came from the table, so an underflow means corruption.
            self.fail("the key count");
            0
        });
        if dead != 0 {
            self.bury_replaced(place, key, dead);
        }
        let Some(entry) = self.index.get_mut(place, key) else {
            assert!(!self.resident, "shard {} deletes a key that it does not hold", self.shard);
            self.cache_size = None;
            self.deleted_bytes += MUCH_DELETED_BYTES;
            self.insert_tomb(place, key, version);
            return None;
        };
        let (flags, bytes, expiry) = (entry.flags(), entry.bytes(), entry.expiry());
        self.entry_bytes -= bytes;
        if flags & STORED != 0 {
            self.deleted_bytes += if entry.is_whole() { bytes } else { MUCH_DELETED_BYTES };
        }
        self.parts.remove(entry);
        self.field_expiries.update(place, first_field_expiry(entry), None);
        // A tombstone also spares the next command a read, if the table's filter has a false positive.
        let is_absent = flags & STORED == 0
            && (self.resident || !self.table.may_contain(&record_key(place, key)));
        let mut old = if is_absent {
            self.index.remove(place, key)
        } else {
            let dirty = self.cycle.dirty();
            let old = std::mem::replace(entry, Entry::tomb(key, version));
            entry.set_flags(TOMB | STORED | dirty);
            self.entry_bytes += entry.bytes();
            self.tombs.add(entry);
            if flags & dirty == 0 {
                self.dirty.push(place);
                self.dirty_bytes += bytes;
            }
            Some(old)
        };
        if let Some(undo) = &mut self.undo
            && let Some(old) =
                old.take_if(|old| undo.is_exact() || !because_expired && !old.is_left_empty())
        {
            undo.push(Note::Whole(old));
        }
        self.move_expiry(place, expiry, None);
        old
    }

    /// Moves the entry of `from` to `to` within this shard, replacing what `to` held.
    pub(crate) fn rename(
        &mut self,
        (from_place, from): (u64, &[u8]),
        (to_place, to): (u64, &[u8]),
    ) -> Result<(), TableError> {
        self.load(from_place, from)?;
        self.delete(to_place, to)?;
        self.vacate_if_lost(to_place, to);
        self.recorder.rename(from, to);
        self.place_rename((from_place, from), (to_place, to));
        self.note_new(to);
        Ok(())
    }

    pub(crate) fn place_rename(
        &mut self,
        (from_place, from): (u64, &[u8]),
        (to_place, to): (u64, &[u8]),
    ) {
        self.capture_whole(from_place, from);
        self.capture_whole(to_place, to);
        self.note_rename(from_place, from, to);
        self.interest.changed(from);
        let version = self.bump(to);
        let dirty = self.cycle.dirty();
        let old = self.index.get_mut(from_place, from).expect("the caller loaded the key");
        let (flags, expiry) = (old.flags(), old.expiry());
        let dead = stored_generation(old);
        let mut moved = std::mem::replace(old, Entry::tomb(from, version));
        old.set_flags(TOMB | dirty | flags & STORED);
        self.entry_bytes += old.bytes();
        self.tombs.add(old);
        if flags & dirty == 0 {
            self.dirty.push(from_place);
        }
        if flags & STORED == 0 {
            self.remove_tomb(from_place, from);
        }
        self.entry_bytes -= moved.bytes();
        self.bury(from_place, dead);
        self.note_deletion(from_place, from, version);
        match &mut moved {
            Entry::Coll(coll) => {
                coll.key = to.into();
                coll.elements.change_all(dirty);
                coll.take_removed();
                (coll.version, coll.generation) = (version, version);
            }
            Entry::Flat(_) => {
                let value = moved.value().expect("a live entry was moved").to_vec();
                let raw = flags & RAW != 0;
                moved = Entry::string(to, &value, version, expiry, raw, moved.accessed());
            }
        }
        self.move_expiry(from_place, expiry, None);
        self.move_expiry(to_place, None, expiry);
        self.field_expiries.update(from_place, first_field_expiry(&moved), None);
        self.field_expiries.update(to_place, None, first_field_expiry(&moved));
        let stored = self.remove_tomb(to_place, to);
        moved.set_flags(moved.flags() & !STORED | stored | dirty);
        self.dirty.push(to_place);
        self.dirty_bytes += moved.bytes();
        self.entry_bytes += moved.bytes();
        self.index.insert(to_place, moved);
    }

    /// Appends a rename to the undo log, if one is active.
    fn note_rename(&mut self, from_place: u64, from: &[u8], to: &[u8]) {
        let Some(undo) = &mut self.undo else { return };
        match self.index.get(from_place, from).expect("the caller loaded the key") {
            _ if !undo.is_exact() => undo.push(Note::Renamed { from: from.into(), to: to.into() }),
            Entry::Coll(coll) => undo.push(Note::Moved(Box::new(Moved {
                from: from.into(),
                to: to.into(),
                flags: coll.flags,
                version: coll.version,
                generation: coll.generation,
                removed: coll.removed().to_vec(),
            }))),
            string @ Entry::Flat(_) => {
                cost::charge(cost::HELD_BYTE * string.value().map_or(0, <[u8]>::len));
                undo.push(Note::Whole(string.clone()));
                undo.push(Note::Absent(to.into()));
            }
        }
    }

    /// Opens a collection for changes; the guard creates it at the first change if it is absent
    /// and deletes it if it is left empty (a stream stays). The key holds `kind` or nothing.
    pub(crate) fn open(
        &mut self,
        place: u64,
        key: &[u8],
        kind: Kind,
    ) -> Result<CollMut<'_>, TableError> {
        self.load_used(place, key)?;
        self.purge(place, key);
        Ok(CollMut::open(self, place, key, kind))
    }

    /// Removes up to `limit` keys that have expired and that no transaction holds; returns how many.
    pub fn expire_due(&mut self, limit: usize, is_held: &dyn Fn(&[u8]) -> bool) -> usize {
        let now = self.removable_until();
        let due = self.unchecked_expiries().take_while(|(at, _)| *at <= now);
        let due: Vec<_> = due.take(limit).collect();
        let mut removed = 0;
        for (at, place) in due {
            if self.batch().len() >= EXPIRE_BYTES_MAX {
                break;
            }
            let keys: Vec<Vec<u8>> = self
                .index
                .at_place_mut(place)
                .filter(|e| e.expiry() == Some(at) && !e.is_tomb())
                .map(|e| e.key().to_vec())
                .collect();
            let is_migrating = |key: &[u8]| self.ownership.delays_expiry(place, key, now - at);
            if keys
                .iter()
                .any(|key| self.transactions.locks(key) || is_held(key) || is_migrating(key))
            {
                continue;
            }
            if !self.is_expiry_read((at, place))
                || keys.iter().any(|key| self.has_unrecorded_writes(place, key))
            {
                break;
            }
            if keys.iter().any(|key| self.may_be_prolonged(place, key)) {
                self.retain_expired((at, place));
                continue;
            }
            removed += keys.len();
            for key in keys {
                self.purge(place, &key);
            }
            self.expiries.remove(&(at, place));
        }
        while let Some(key) = self.interest.take_unloaded(now) {
            // Once the key is loaded, the expiry index covers it.
            let place = crate::place::place_hash(self.index.seed(), &key);
            if let Some(gap) = self.gap(place, &key, Depth::Head) {
                self.request(place, &key, gap);
            }
        }
        removed
    }

    /// Returns the next expiry of a loaded or watched key or field. An eventual replica reports it
    /// only once the other replicas' clocks allow the removal.
    pub fn next_expiry(&self) -> Option<Millis> {
        let of_keys = self.first_expiry().filter(|at| *at <= self.agreed_time());
        of_keys.into_iter().chain(self.field_expiries.first()).min()
    }

    pub(crate) fn first_expiry(&self) -> Option<Millis> {
        let in_memory = self.unchecked_expiries().next().map(|(at, _)| at);
        in_memory.into_iter().chain(self.interest.next_unloaded()).min()
    }

    // --- shared by the primitives ------------------------------------------------------------

    /// Assigns a version to a replacement or deletion of `key`, and notifies watchers.
    #[inline]
    pub(crate) fn bump(&mut self, key: &[u8]) -> u64 {
        let version = self.recorder.bump();
        if !self.interest.is_empty() {
            self.interest.changed(key);
        }
        version
    }

    /// Like [`Keyspace::bump`], for an in-place change of the value or expiry.
    pub(crate) fn bump_within(&mut self, key: &[u8]) -> u64 {
        if !self.interest.is_empty() {
            self.interest.changed_within(key);
        }
        self.recorder.bump()
    }

    /// Like [`Keyspace::bump`], for a change that WATCH ignores.
    pub(crate) fn bump_quietly(&mut self, key: &[u8], wakes: bool) -> u64 {
        self.interest.changed_quietly(key, wakes);
        self.recorder.bump()
    }

    /// Records the version at which a key ceased to exist.
    fn note_deletion(&mut self, place: u64, key: &[u8], version: u64) {
        self.end_token(place, key, version);
        let cell = place as usize % DELETION_CELLS;
        let version = std::mem::replace(&mut self.deletions[cell], version);
        if self.has_savepoint() {
            self.note(|| Note::Deletion { cell, version });
        }
    }

    /// Adds an entry that is about to change to the flush being built, if it is still due. Elements
    /// are handled separately.
    #[inline]
    pub(crate) fn capture(&mut self, place: u64, key: &[u8]) {
        if let Some(flush_builder) = &mut self.flush_builder
            && let Some(entry) = self.index.get_mut(place, key)
        {
            flush_builder.capture(self.cycle, place, entry);
        }
    }

    /// Like [`Keyspace::capture`], including all elements.
    #[inline]
    pub(crate) fn capture_whole(&mut self, place: u64, key: &[u8]) {
        if let Some(flush_builder) = &mut self.flush_builder
            && let Some(entry) = self.index.get_mut(place, key)
        {
            flush_builder.capture_whole(self.cycle, place, entry);
        }
    }

    /// Applies `f` to a loaded entry, marks it dirty and updates the memory accounting.
    pub(crate) fn change(&mut self, place: u64, key: &[u8], f: impl FnOnce(&mut Entry)) {
        self.capture(place, key);
        let dirty = self.cycle.dirty();
        let entry = self.index.get_mut(place, key).expect("the caller loaded the key");
        let (before, flags) = (entry.bytes(), entry.flags());
        self.parts.remove(entry);
        f(entry);
        self.parts.add(entry);
        self.entry_bytes = self.entry_bytes + entry.bytes() - before;
        entry.set_flags(entry.flags() | dirty);
        if flags & dirty == 0 {
            self.dirty.push(place);
            self.dirty_bytes += entry.bytes().min(CHANGE_BYTES_MAX);
        }
    }

    pub(crate) fn move_expiry(&mut self, place: u64, old: Option<Millis>, new: Option<Millis>) {
        if old == new {
            return;
        }
        if let Some(at) = old {
            self.expiries.remove(&(at, place));
        }
        if let Some(at) = new {
            self.expiries.insert((at, place));
        }
    }

    pub(crate) fn insert_tomb(&mut self, place: u64, key: &[u8], version: u64) {
        let mut tomb = Entry::tomb(key, version);
        tomb.set_flags(TOMB | STORED | self.cycle.dirty());
        self.entry_bytes += tomb.bytes();
        self.dirty_bytes += tomb.bytes();
        self.tombs.add(&tomb);
        self.dirty.push(place);
        self.index.insert(place, tomb);
    }

    /// Removes the tombstone of `key`, if any. Returns [`STORED`] if the table may still have a
    /// record of the key, else 0.
    pub(crate) fn remove_tomb(&mut self, place: u64, key: &[u8]) -> u8 {
        let Some(tomb) = self.index.remove(place, key) else { return 0 };
        assert!(tomb.is_tomb(), "expected a tombstone, found a live entry");
        if tomb.flags() & STORED != 0 {
            self.fetching.forget(place, key);
            self.note_departure(place, &tomb);
        }
        self.entry_bytes -= tomb.bytes();
        self.tombs.remove(&tomb);
        tomb.flags() & STORED
    }

    /// Buries a replaced collection if the local table may hold its elements. The log cannot know
    /// that, because replicas flush independently.
    fn bury_replaced(&mut self, place: u64, key: &[u8], generation: u64) {
        let stored = match self.index.get(place, key) {
            Some(entry) => stored_generation(entry),
            None if self.resident => 0,
            None => generation,
        };
        self.bury(place, stored);
    }

    /// Schedules the elements of a dead collection for deletion from the table.
    pub(crate) fn bury(&mut self, place: u64, generation: u64) {
        if generation != 0 {
            self.dead.push((place, generation));
        }
    }
}

/// Returns a savepoint's note for a patch of `len` bytes.
fn overwritten(entry: &Entry, offset: usize, len: usize) -> Note {
    Note::Overwritten(Box::new(Overwritten {
        key: entry.key().into(),
        offset,
        bytes: entry.substring(offset..offset + len).unwrap_or_default().into_owned(),
        len: entry.string_len().expect("only strings are patched"),
        is_raw: entry.is_raw(),
        version: entry.version(),
    }))
}

/// Returns a logged rollback's note for a patch of `len` bytes.
fn patched(entry: &Entry, offset: usize, len: usize) -> Note {
    let key = entry.key();
    let value = entry.value().expect("only strings are patched");
    // Undoing a patch would leave a short string with the encoding `raw`.
    let keeps_encoding = entry.is_raw() || value.len() > EMBEDDED_BYTES_MAX;
    match value.get(offset..offset + len).filter(|_| keeps_encoding) {
        Some(bytes) => Note::Patched { key: key.into(), offset, bytes: bytes.to_vec() },
        None => {
            let (expiry, raw) = (entry.expiry(), entry.is_raw());
            Note::Whole(Entry::string(key, value, 0, expiry, raw, 0))
        }
    }
}
