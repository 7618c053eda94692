//! A collection opened for changes.

use crate::eventual::{Amount, ReplicaId};
use crate::keyspace::undo::{Note, Opened};
use crate::keyspace::{Keyspace, generation, new_coll};
use crate::types::{hash, merge};
use crate::value::entry::{Coll, Entry, Kind, STORED, USED};
use crate::value::sorted::{Sorted, Sub, Val};
use std::ops::Deref;

/// Changes one collection. Reads go to the [`Coll`] it dereferences to. The first change records
/// the key, each change its element, and dropping the guard the rest; without a change nothing is
/// recorded and an absent key stays absent. A collection left without elements is deleted, except
/// a stream.
pub struct CollMut<'a> {
    keyspace: &'a mut Keyspace,
    place: u64,
    /// `None` once returned to the index.
    coll: Option<Box<Coll>>,
    state: State,
    existed: bool,
    /// The index may have an expired entry of the key, which the first change removes.
    shadows_expired: bool,
    /// WATCH does not see what changes.
    quiet: bool,
    /// A quiet change wakes blocked commands.
    wakes: bool,
    /// A migration tracks the changed elements.
    followed: bool,
    /// During replay: the log says that the collection ends up empty.
    doomed: bool,
    bytes_before: usize,
}

const OPEN: &str = "a collection is put back only when its guard is dropped";

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Untouched,
    Changed,
}

impl Deref for CollMut<'_> {
    type Target = Coll;
    #[inline]
    fn deref(&self) -> &Coll {
        self.coll.as_deref().expect(OPEN)
    }
}

impl<'a> CollMut<'a> {
    pub(crate) fn open(keyspace: &'a mut Keyspace, place: u64, key: &[u8], kind: Kind) -> Self {
        keyspace.capture(place, key);
        let mut existed = false;
        let mut bytes_before = 0;
        let mut coll = None;
        if let Some(entry) = keyspace.index.get_mut(place, key)
            && matches!(entry, Entry::Coll(_))
        {
            bytes_before = entry.bytes();
            keyspace.parts.remove(entry);
            let Entry::Coll(found) = std::mem::replace(entry, Entry::placeholder()) else {
                unreachable!("the entry was just seen to be a collection")
            };
            assert!(found.kind == kind, "opened a {:?} as {kind:?}", found.kind);
            existed = true;
            coll = Some(found);
        }
        let mut opened = Self::new(keyspace, place, coll.unwrap_or_else(|| new_coll(key, kind)));
        (opened.existed, opened.bytes_before) = (existed, bytes_before);
        opened
    }

    /// Opens a key that is absent or has expired. Another replica of an eventual shard may have
    /// extended its TTL, so there a command that changes nothing must not remove it.
    pub(crate) fn open_absent(
        keyspace: &'a mut Keyspace,
        place: u64,
        key: &[u8],
        kind: Kind,
    ) -> Self {
        if keyspace.recorder.replica().is_none() {
            keyspace.purge(place, key);
            return Self::open(keyspace, place, key, kind);
        }
        keyspace.capture(place, key);
        let mut opened = Self::new(keyspace, place, new_coll(key, kind));
        opened.shadows_expired = true;
        opened
    }

    #[inline]
    fn new(keyspace: &'a mut Keyspace, place: u64, coll: Box<Coll>) -> Self {
        Self {
            keyspace,
            place,
            coll: Some(coll),
            state: State::Untouched,
            existed: false,
            shadows_expired: false,
            quiet: false,
            wakes: true,
            followed: false,
            doomed: false,
            bytes_before: 0,
        }
    }

    /// Sets an element; returns its previous value.
    pub fn put(&mut self, sub: &[u8], val: &[u8]) -> Option<Val> {
        self.begin();
        self.capture_near(sub);
        self.resolve(sub, true);
        self.place(sub, val)
    }

    /// Sets or removes an element that the caller has loaded, if it exists. Returns its previous value.
    pub(crate) fn replace_named(&mut self, sub: &[u8], val: Option<&[u8]>) -> Option<Val> {
        let Some(val) = val else { return self.remove_named(sub) };
        self.begin();
        self.capture_near(sub);
        self.place(sub, val)
    }

    #[inline]
    fn place(&mut self, sub: &[u8], val: &[u8]) -> Option<Val> {
        self.follow(sub);
        self.keyspace.recorder.put(sub, val);
        let mark = self.keyspace.cycle.dirty();
        let old = self.coll().elements.put(sub, val, mark);
        self.note_count(sub, old.is_none().into());
        self.keyspace.note(|| Note::Element { sub: Sub::from_slice(sub), val: old.clone() });
        old
    }

    /// Gives a collection that has no elements all of these at once.
    pub fn fill(&mut self, mut elements: Sorted) {
        assert!(!self.existed && self.is_empty(), "a collection with elements was filled");
        self.begin();
        if let Some(replica) = self.replica() {
            elements = merge::own(self.kind, elements, replica);
        }
        self.keyspace.recorder.put_all(&elements);
        // The elements may carry another shard's dirty flags.
        elements.change_all(self.keyspace.cycle.dirty());
        self.coll().elements = elements;
    }

    /// Adds an element that is absent; false, and no change, if it is there.
    pub fn insert(&mut self, sub: &[u8], val: &[u8]) -> bool {
        self.capture_near(sub);
        self.resolve(sub, true);
        let mark = self.keyspace.cycle.dirty();
        let inserted = self.coll().elements.insert_new(sub, val, mark);
        if inserted {
            self.note_count(sub, 1);
            self.begin();
            self.follow(sub);
            self.keyspace.recorder.put(sub, val);
            self.keyspace.note(|| Note::Element { sub: Sub::from_slice(sub), val: None });
        } else {
            self.repeat(sub);
        }
        inserted
    }

    /// In an eventual space, logs that an existing element was added again, so that it survives a
    /// concurrent removal.
    pub(crate) fn repeat(&mut self, sub: &[u8]) {
        if self.replica().is_some() {
            self.begin();
            let val = self.coll.as_deref().expect(OPEN).get(sub).expect("the element is there");
            self.keyspace.recorder.put(sub, val);
        }
    }

    /// In an eventual space, records the next put of `sub` as an increment.
    pub(crate) fn note_sum(&mut self, sub: &[u8], by: impl FnOnce() -> Amount) {
        if self.replica().is_some() {
            self.begin();
            let before = self.coll.as_deref().expect(OPEN).get(sub);
            self.keyspace.recorder.added(&by(), before);
        }
    }

    /// Returns the replica id, if the shard is eventual.
    #[inline]
    pub(crate) fn replica(&self) -> Option<ReplicaId> {
        self.keyspace.recorder.replica()
    }

    /// Removes an element that a command names and has therefore loaded, if it exists. The table's
    /// filter cannot decide that: its answer for an absent element changes with compaction.
    pub(crate) fn remove_named(&mut self, sub: &[u8]) -> Option<Val> {
        if self.knows(sub) { self.remove(sub) } else { None }
    }

    /// Removes an element that another one implies, so that the undo log need not read its value.
    #[inline]
    pub(crate) fn remove_implied(&mut self, sub: &[u8], val: &[u8]) {
        if !self.knows(sub) {
            self.capture_near(sub);
            self.coll().add_stored(sub, val);
        }
        self.remove(sub);
    }

    /// Removes an element; returns its value. An unread element is assumed to exist.
    pub fn remove(&mut self, sub: &[u8]) -> Option<Val> {
        self.capture_near(sub);
        if self.keyspace.undo.is_some() {
            self.resolve(sub, false);
        }
        let coll = self.coll.as_deref_mut().expect(OPEN);
        let old = coll.elements.remove(sub);
        // Only the log, or an index of the collection, names an unread element. It exists.
        if old.is_none() && !self.keyspace.may_store(self.place, coll, sub) {
            return None;
        }
        if let Some(rest) = &mut coll.rest {
            rest.known.add_name(sub);
            // Its size is unknown, so it counts as an average one.
            if let (None, Some(len)) = (&old, rest.len) {
                rest.unloaded_weight -=
                    rest.unloaded_weight / len.saturating_sub(coll.elements.len()).max(1);
            }
        }
        self.note_count(sub, -1);
        self.begin();
        self.follow(sub);
        self.keyspace.recorder.remove(sub);
        self.keyspace.note(|| Note::Element { sub: Sub::from_slice(sub), val: old.clone() });
        if self.flags & STORED != 0 {
            self.keyspace.deleted_bytes += sub.len() + old.as_ref().map_or(0, Val::len);
            self.coll().note_removed(sub);
        }
        old
    }

    /// Sets whether the collection ends up empty according to the log. A follower cannot check this
    /// if it has loaded only some elements.
    pub(crate) fn note_doomed(&mut self, doomed: bool) {
        self.doomed = doomed;
    }

    /// Replaces the type-specific data stored with the elements.
    pub fn set_aux(&mut self, aux: &[u8]) {
        if self.aux() != aux {
            self.begin();
            let old = hash::earliest(self);
            self.coll().place_aux(aux);
            let new = hash::earliest(self);
            self.keyspace.field_expiries.update(self.place, old, new);
        }
    }

    /// Replaces the encoding number.
    pub fn set_encoding(&mut self, encoding: u8) {
        if self.encoding != encoding {
            self.begin();
            self.coll().encoding = encoding;
        }
    }

    /// Hides the following changes from WATCH, unless they create the key. Blocked commands still
    /// wake.
    pub fn be_quiet(&mut self) {
        self.quiet = self.existed;
    }

    /// From now on quiet changes do not wake blocked commands either.
    pub fn wake_nobody(&mut self) {
        self.wakes = false;
    }

    /// Counts as a change even if nothing else does, so that an empty stream can be created.
    pub fn touch(&mut self) {
        self.begin();
    }

    /// Makes `sub` known, if its previous state matters.
    #[inline]
    fn resolve(&mut self, sub: &[u8], is_put: bool) {
        if !self.knows(sub) {
            self.keyspace.resolve(self.place, self.coll.as_deref_mut().expect(OPEN), sub, is_put);
        }
    }

    #[inline]
    fn note_count(&mut self, sub: &[u8], added: isize) {
        if let Some(rest) = &mut self.coll().rest {
            rest.len = rest.len.and_then(|len| len.checked_add_signed(added));
            rest.counts.change(sub, added);
            rest.changes = rest.changes.wrapping_add(1);
        }
    }

    /// Lets the flush being built capture the elements around `sub` before it changes.
    #[inline]
    fn capture_near(&mut self, sub: &[u8]) {
        let (cycle, coll) = (self.keyspace.cycle, self.coll.as_deref_mut().expect(OPEN));
        if let Some(flush_builder) = &mut self.keyspace.flush_builder {
            flush_builder.capture_near(cycle, self.place, coll, sub);
        }
    }

    #[inline]
    pub(super) fn coll(&mut self) -> &mut Coll {
        self.coll.as_deref_mut().expect(OPEN)
    }

    fn begin(&mut self) {
        if self.state == State::Changed {
            return;
        }
        self.state = State::Changed;
        let (coll, existed) = (self.coll.as_deref_mut().expect(OPEN), self.existed);
        if self.shadows_expired {
            self.keyspace.purge(self.place, &coll.key);
        }
        if !existed {
            self.keyspace.vacate_if_lost(self.place, &coll.key);
        }
        self.keyspace.note(|| match existed {
            false => Note::Absent(coll.key.clone()),
            true => Note::Opened(Box::new(Opened {
                key: coll.key.clone(),
                kind: coll.kind,
                encoding: coll.encoding,
                aux: coll.aux().to_vec(),
                expiry: (coll.expiry != 0).then_some(coll.expiry),
                version: coll.version,
                removed: coll.removed().len(),
            })),
        });
        self.keyspace.recorder.inherits((coll.expiry != 0).then_some(coll.expiry));
        self.keyspace.recorder.open(&coll.key, coll.kind, !existed);
        let version = match (self.quiet, existed) {
            (true, _) => self.keyspace.bump_quietly(&coll.key, self.wakes),
            (_, true) => self.keyspace.bump_within(&coll.key),
            (_, false) => self.keyspace.bump(&coll.key),
        };
        let tracker = self.keyspace.interest.tracker();
        self.followed = tracker.is_some_and(|tracker| tracker.follows(&coll.key));
        coll.version = version;
        if !existed {
            coll.generation = version;
            self.keyspace.note_new(&coll.key);
        }
    }

    /// Reports a changed or removed element to the migration's change tracker.
    #[inline]
    fn follow(&mut self, sub: &[u8]) {
        if self.followed
            && let Some(tracker) = self.keyspace.interest.tracker()
        {
            tracker.note_element(&self.coll.as_deref().expect(OPEN).key, sub);
        }
    }

    fn finish_changed(&mut self) {
        let coll = self.coll.as_deref_mut().expect(OPEN);
        let doomed = coll.known_len().map_or(self.doomed, |len| len == 0);
        if coll.is_complete() {
            coll.rest = None;
        }
        let doomed = doomed && coll.kind != Kind::Stream;
        self.keyspace.recorder.close(doomed, coll.encoding, coll.aux());
        let now = self.keyspace.recorder.now();
        coll.accessed = self.keyspace.uses.changed(now, coll.accessed);
        if !self.existed {
            self.keyspace.keys += 1;
        }
        let doomed = doomed.then(|| coll.key.clone());
        self.put_back();

        if let Some(key) = doomed {
            let place = self.place;
            let entry = self.keyspace.index.get(place, &key).expect("it was just put back");
            let dead = generation(entry);
            self.keyspace.place_delete(place, &key, false, dead);
        }
    }

    /// Returns the collection to the index, in the place it was taken from if there is one.
    fn put_back(&mut self) {
        let mut coll = self.coll.take().expect(OPEN);
        let keyspace = &mut *self.keyspace;
        let changed = self.state == State::Changed;
        if !self.existed {
            if !changed {
                return;
            }
            let stored = keyspace.remove_tomb(self.place, &coll.key);
            coll.flags = USED | stored | keyspace.cycle.dirty();
            keyspace.dirty.push(self.place);
            let entry = Entry::Coll(coll);
            keyspace.entry_bytes += entry.bytes();
            keyspace.dirty_bytes += entry.bytes();
            keyspace.index.insert(self.place, entry);
            return;
        }
        let dirty = keyspace.cycle.dirty();
        if changed && coll.flags & dirty == 0 {
            coll.flags |= dirty;
            keyspace.dirty.push(self.place);
        }
        let slot = keyspace.index.placeholder_mut(self.place);
        *slot = Entry::Coll(coll);
        let bytes = slot.bytes();
        keyspace.entry_bytes = keyspace.entry_bytes + bytes - self.bytes_before;
        keyspace.parts.add(slot);
        keyspace.dirty_bytes += bytes.saturating_sub(self.bytes_before) + usize::from(changed) * 64;
    }
}

impl Drop for CollMut<'_> {
    fn drop(&mut self) {
        match self.state {
            State::Untouched => self.put_back(),
            State::Changed => self.finish_changed(),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Harness, dump, open};

    /// Moved elements carry the dirty flags of their source shard.
    #[test]
    fn what_came_from_another_shard_is_written_whole() {
        const SHARDS: u32 = 4;
        for flushes in 0..4 {
            let mut h = Harness::with_replica(SHARDS);
            let shard_of = |h: &Harness, key: &str| h.db.map().place(key.as_bytes()).shard;
            let (from, to) = (shard_of(&h, "from"), shard_of(&h, "to"));
            assert_ne!(from, to);
            let fields: Vec<String> = (0..300).map(|n| format!("f{n} v{n}")).collect();
            h.run(&format!("HSET from {}", fields.join(" ")));
            let flush = |h: &mut Harness, shard| {
                let flush = h.db.shard(shard).flush_now(h.index - 1, 1);
                h.tables[shard as usize].apply(&flush);
                h.db.shard(shard).flushed(flush.mark);
            };
            (0..flushes).for_each(|_| flush(&mut h, from));
            h.check("RENAME from to", "+OK|");
            h.check("HLEN to", ":300|");
            h.check_replica();
            [from, to].into_iter().for_each(|shard| flush(&mut h, shard));
            let mut stored = open(&h.tables);
            for shard in [from, to] {
                assert_eq!(dump(stored.shard(shard)), dump(h.db.shard(shard)), "{flushes}");
            }
        }
    }
}
