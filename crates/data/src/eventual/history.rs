//! What is remembered of the changes to keys until every copy has seen them.

use super::batch::{Batch, Change, Operation, Sum};
use super::cell::Cell;
use super::dot::{Context, Dot};
use crate::disk::HISTORY_PREFIX;
use crate::entry::Kind;
use crate::index::bucket_hash;
use crate::keyspace::Keyspace;
use crate::sorted::Sub;
use crate::table::{TableError, TableOp};
use hashbrown::HashTable;
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use smallvec::SmallVec;
use std::collections::{BTreeMap, VecDeque};

/// In place of the time at which a key expires that never does: the longest life wins.
const NEVER: Millis = Millis::MAX;

/// Room for more histories than these is given back once all have settled, as after a long absence.
const KEPT_ROOM: usize = 1 << 16;

/// What is remembered of one key.
#[derive(Debug, Default, PartialEq)]
pub(super) struct History {
    pub(super) lifetime: Lifetime,
    string: Cell,
    /// Those of elements, by type and name; without plain ones.
    elements: BTreeMap<(Kind, Sub), Cell>,
}

/// When a key expires: what was said without knowledge of each other, of which the longest counts.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Lifetime {
    said: SmallVec<[(Dot, Millis); 1]>,
    /// There is no key: what had been applied when that was found. Who has not seen the key go may
    /// still write to it, and then it expires.
    pub(super) gone: Option<Box<Context>>,
}

impl Lifetime {
    fn forget(&mut self, batch: &Batch<'_>) {
        self.said.retain(|(dot, _)| !batch.saw(*dot));
        if self.said.is_empty() {
            self.gone = None;
        }
    }

    fn say(&mut self, dot: Dot, at: Option<Millis>) {
        self.said.push((dot, at.unwrap_or(NEVER)));
    }

    /// Until when the key is there, or that it stays; none if the keyspace knows.
    pub(super) fn until(&self) -> Option<Option<Millis>> {
        let longest = self.said.iter().map(|(_, at)| *at).max()?;
        Some((longest != NEVER).then_some(longest))
    }

    fn settle(&mut self, stable: &Context) {
        if self.gone.as_ref().is_some_and(|gone| !stable.covers(gone)) {
            return;
        }
        let longest = self.said.iter().max_by_key(|(dot, at)| (*at, *dot)).copied();
        self.said.retain(|said| Some(*said) == longest || !stable.has(said.0));
        if self.said.iter().all(|(dot, _)| stable.has(*dot)) {
            *self = Self::default();
        }
    }
}

impl History {
    pub(super) fn is_empty(&self) -> bool {
        self.lifetime.said.is_empty() && !self.has_values()
    }

    /// Whether any value is remembered.
    pub(super) fn has_values(&self) -> bool {
        !self.string.is_plain() || !self.elements.is_empty()
    }

    /// Whether a value of another type than `kind` is.
    pub(super) fn has_other_than(&self, kind: Kind) -> bool {
        let is_other = |name: Option<&(Kind, Sub)>| name.is_some_and(|name| name.0 != kind);
        kind != Kind::String && !self.string.is_plain()
            || is_other(self.elements.keys().next())
            || is_other(self.elements.keys().next_back())
    }

    /// Forgets what an operation replaces, and notes what it says of how long the key is there.
    pub(super) fn begin(&mut self, operation: &Operation<'_>, batch: &Batch<'_>) {
        match *operation {
            Operation::Set { sum: None, .. } | Operation::Delete { .. } | Operation::Clear => {
                self.forget_values(None, batch);
            }
            Operation::Set { .. } => self.forget_values(Some(Kind::String), batch),
            Operation::Open { kind, .. } => self.forget_values(Some(kind), batch),
            _ => {}
        }
        if operation.ends_lifetime() {
            self.lifetime.forget(batch);
        }
        match *operation {
            Operation::Set { sum: None, keeps_expiry: false, expiry: at, .. }
            | Operation::Expire { at, .. } => self.lifetime.say(batch.dot, at),
            _ => {}
        }
    }

    /// Notes an operation that this copy has made itself.
    pub(super) fn note(&mut self, operation: &Operation<'_>, batch: &Batch<'_>) {
        self.begin(operation, batch);
        match operation {
            Operation::Set { value, sum, .. } => {
                let before = || sum.as_ref().and_then(Sum::before);
                self.change(Kind::String, b"", |cell| {
                    cell.put(batch, value, sum.as_ref(), before);
                });
            }
            Operation::Open { kind, changes, .. } => {
                for change in changes.merged(*kind) {
                    self.change(*kind, change.sub(), |cell| match &change {
                        Change::Put { val, sum, .. } => {
                            let before = || sum.as_ref().and_then(Sum::before);
                            cell.put(batch, val, sum.as_ref(), before);
                        }
                        Change::Remove { .. } => cell.forget(|dot| batch.saw(dot)),
                    });
                }
            }
            _ => {}
        }
    }

    /// Forgets what the author of a batch had seen of all types but one.
    fn forget_values(&mut self, but: Option<Kind>, batch: &Batch<'_>) {
        if but.is_some_and(|kind| !self.has_other_than(kind)) {
            return;
        }
        if but != Some(Kind::String) {
            self.string.forget(|dot| batch.saw(dot));
        }
        self.elements.retain(|(kind, _), cell| {
            if but.is_none_or(|but| *kind != but) {
                cell.forget(|dot| batch.saw(dot));
            }
            !cell.is_plain()
        });
    }

    /// Changes what is remembered of one value. That of a string has no name.
    pub(super) fn change<T>(
        &mut self,
        kind: Kind,
        sub: &[u8],
        f: impl FnOnce(&mut Cell) -> T,
    ) -> T {
        if kind == Kind::String {
            return f(&mut self.string);
        }
        use std::collections::btree_map::Entry;
        match self.elements.entry((kind, Sub::from_slice(sub))) {
            Entry::Occupied(mut entry) => {
                let result = f(entry.get_mut());
                if entry.get().is_plain() {
                    entry.remove();
                }
                result
            }
            Entry::Vacant(entry) => {
                let mut cell = Cell::Plain;
                let result = f(&mut cell);
                if !cell.is_plain() {
                    entry.insert(cell);
                }
                result
            }
        }
    }

    /// All values that are remembered, with type and name.
    pub(super) fn values(&self) -> impl Iterator<Item = (Kind, &[u8], &Cell)> {
        let string = (!self.string.is_plain()).then_some((Kind::String, &[][..], &self.string));
        let elements = self.elements.iter().map(|((kind, sub), cell)| (*kind, &sub[..], cell));
        string.into_iter().chain(elements)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = (Kind, &[u8], &mut Cell)> {
        let string = (!self.string.is_plain()).then_some((Kind::String, &[][..], &mut self.string));
        let elements = self.elements.iter_mut().map(|((kind, sub), cell)| (*kind, &sub[..], cell));
        string.into_iter().chain(elements)
    }

    fn dots(&self) -> impl Iterator<Item = Dot> {
        let values = self.values().flat_map(|(_, _, cell)| cell.dots());
        self.lifetime.said.iter().map(|(dot, _)| *dot).chain(values)
    }

    fn settle(&mut self, stable: &Context) {
        self.lifetime.settle(stable);
        let Some((kind, ..)) = self.values().next() else { return };
        if self.has_other_than(kind) {
            // Which type shows depends on all of them.
            if self.values().all(|(_, _, cell)| cell.dots().all(|dot| stable.has(dot))) {
                self.string = Cell::Plain;
                self.elements.clear();
            }
            return;
        }
        self.string.settle(stable);
        self.elements.retain(|_, cell| {
            cell.settle(stable);
            !cell.is_plain()
        });
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.lifetime.said.len() as u64);
        for (dot, at) in &self.lifetime.said {
            dot.encode(out);
            out.extend_from_slice(&at.to_le_bytes());
        }
        out.push(u8::from(self.lifetime.gone.is_some()));
        self.lifetime.gone.iter().for_each(|gone| gone.encode(out));
        self.string.encode(out);
        put_varint(out, self.elements.len() as u64);
        for ((kind, sub), cell) in &self.elements {
            out.push(*kind as u8);
            put_bytes(out, sub);
            cell.encode(out);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut history = Self::default();
        for _ in 0..reader.varint()? {
            history.lifetime.said.push((Dot::decode(reader)?, reader.u64()?));
        }
        if reader.u8()? != 0 {
            history.lifetime.gone = Some(Box::new(Context::decode(reader)?));
        }
        history.string = Cell::decode(reader)?;
        for _ in 0..reader.varint()? {
            let name = (Kind::from_tag(reader.u8()?)?, Sub::from_slice(reader.bytes()?));
            history.elements.insert(name, Cell::decode(reader)?);
        }
        Some(history)
    }
}

/// The histories of all keys that have one.
#[derive(Debug, Default)]
pub(super) struct Histories {
    keys: HashTable<KeyHistory>,
    /// Which places changed, in the order in which this copy learnt of it.
    changed: VecDeque<(Dot, u64)>,
    /// Places of which the table has histories that are gone.
    removed: Vec<u64>,
}

#[derive(Debug, PartialEq)]
struct KeyHistory {
    place: u64,
    key: Box<[u8]>,
    history: History,
    /// The table has a history of the key, and whether that is another one.
    is_stored: bool,
    is_dirty: bool,
}

impl Histories {
    /// Changes the history of a key as a batch with this dot says.
    pub(super) fn change<T>(
        &mut self,
        place: u64,
        key: &[u8],
        dot: Dot,
        f: impl FnOnce(&mut History) -> T,
    ) -> T {
        use hashbrown::hash_table::Entry;
        let rehash = |known: &KeyHistory| bucket_hash(known.place);
        let is_it = |known: &KeyHistory| *known.key == *key;
        let mut entry = match self.keys.entry(bucket_hash(place), is_it, rehash) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(entry) => {
                let (key, history) = (key.into(), History::default());
                entry.insert(KeyHistory { place, key, history, is_stored: false, is_dirty: true })
            }
        };
        let result = f(&mut entry.get_mut().history);
        entry.get_mut().is_dirty = true;
        if entry.get().history.is_empty() {
            self.removed.extend(entry.remove().0.is_stored.then_some(place));
        } else if self.changed.back() != Some(&(dot, place)) {
            self.changed.push_back((dot, place));
        }
        result
    }

    /// Takes out all histories, to change and insert them again: everything is dropped.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = (Box<[u8]>, History)> + use<> {
        std::mem::take(&mut self.keys).into_iter().map(|known| (known.key, known.history))
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Forgets what no operation to come can tell apart, as every copy has seen `stable`.
    /// Looks at up to `limit` changes; true if there may be more.
    pub(super) fn settle(&mut self, stable: &Context, limit: usize) -> bool {
        let settled = self.changed.iter().take(limit).take_while(|(dot, _)| stable.has(*dot));
        let (count, before) = (settled.count(), self.changed.len());
        let mut places: Vec<_> = self.changed.drain(..count).map(|(dot, at)| (at, dot)).collect();
        places.sort_unstable();
        places.dedup_by_key(|(place, _)| *place);
        for (place, dot) in places {
            let hash = bucket_hash(place);
            let mut waits = false;
            for known in self.keys.iter_hash_mut(hash).filter(|known| known.place == place) {
                known.history.settle(stable);
                known.is_dirty = true;
                waits |= known.history.lifetime.gone.is_some();
            }
            let is_over = |known: &KeyHistory| known.place == place && known.history.is_empty();
            while let Ok(known) = self.keys.find_entry(hash, is_over) {
                self.removed.extend(known.remove().0.is_stored.then_some(place));
            }
            if waits {
                self.changed.push_back((dot, place));
            }
        }
        if self.keys.is_empty() && self.keys.capacity() > KEPT_ROOM {
            (self.keys, self.changed) = Default::default();
        }
        count == limit && self.changed.len() < before
    }

    /// What a flush writes of them.
    pub(super) fn flush(&mut self, clear: bool, ops: &mut Vec<TableOp>) {
        let mut places = std::mem::take(&mut self.removed);
        for known in self.keys.iter_mut().filter(|known| known.is_dirty || clear) {
            (known.is_stored, known.is_dirty) = (true, false);
            places.push(known.place);
        }
        places.sort_unstable();
        places.dedup();
        for place in places {
            let mut record = Vec::new();
            for known in self.keys.iter_hash(bucket_hash(place)).filter(|it| it.place == place) {
                put_bytes(&mut record, &known.key);
                known.history.encode(&mut record);
            }
            let key = [HISTORY_PREFIX, &place.to_be_bytes()].concat();
            ops.push(if record.is_empty() {
                TableOp::Delete(key)
            } else {
                TableOp::Put(key, record)
            });
        }
    }

    /// Takes in what the table has under `key`.
    fn decode(&mut self, key: &[u8], record: &[u8]) -> Option<()> {
        let place = u64::from_be_bytes(key[HISTORY_PREFIX.len()..].try_into().ok()?);
        let mut reader = Reader::new(record);
        while !reader.is_empty() {
            let (key, history) = (reader.bytes()?.into(), History::decode(&mut reader)?);
            self.changed.extend(history.dots().map(|dot| (dot, place)));
            let known = KeyHistory { place, key, history, is_stored: true, is_dirty: false };
            let rehash = |known: &KeyHistory| bucket_hash(known.place);
            self.keys.insert_unique(bucket_hash(place), known, rehash);
        }
        Some(())
    }
}

impl Keyspace {
    pub(super) fn load_histories(&self) -> Result<Histories, TableError> {
        let (mut histories, mut is_sound) = (Histories::default(), true);
        self.table.scan(HISTORY_PREFIX, Some(&[HISTORY_PREFIX[0] + 1]), &mut |key, record| {
            is_sound = record.is_none_or(|record| histories.decode(key, record).is_some());
            is_sound
        })?;
        histories.changed.make_contiguous().sort_unstable();
        if is_sound { Ok(histories) } else { Err(self.fail("what is remembered for other copies")) }
    }
}
