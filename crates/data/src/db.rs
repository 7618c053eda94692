//! The shards that a worker holds, and key lookups across them.
//!
//! The node ensures that the shards of all of a command's keys are present before it executes.

pub(crate) mod cursors;
pub(crate) mod effect_size;

pub mod migration;
mod notify;
pub mod prefetch;
pub mod scan;

use crate::cost;
use crate::db::cursors::Cursors;
use crate::error::Error;
use crate::eventual::Amount;
use crate::keyspace::access_stats::Usage;
use crate::keyspace::coll_mut::CollMut;
use crate::keyspace::events::{Classes, Wanted};
use crate::keyspace::watchers::Author;
use crate::keyspace::{Expiry, Keyspace};
use crate::place::database;
use crate::place::{Place, SpaceMap};
use crate::types::hash::Fields;
use crate::value::Value;
use crate::value::entry::{Coll, EXPIRES, Entry, Kind};
use crate::value::gap::Gap;
use quorate_base::mutation::{self, Mutation};
use quorate_base::shard_table::ShardTable;
use quorate_base::{Millis, ShardId};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// Replicas of an eventual space cannot merge a rename.
const UNESCAPED_EVENTUAL: &str = "ERR This key is stored in an older format, which an eventual space \
                                  cannot convert: drop the space with KEEP and use the key once";

/// Bytes in the read set of one command.
/// At the bound: an error that suggests `{tags}`.
pub const READ_SET_BYTES_MAX: usize = 32 << 20;

/// Bytes of the values that a command needs whole from several shards, or a sixteenth of the process's
/// memory limit if that is less.
/// At the bound: an error that suggests `{tags}`.
pub const WHOLE_VALUES_BYTES_MAX: usize = 128 << 20;

/// The error for a read set that exceeds its bound.
pub const READ_SET_TOO_LARGE: &str = "ERR The keys of this command lie in several shards and hold more \
     than 32 MiB in total; nothing was changed. Use a common {tag} to keep its keys in one shard";

/// Shards by id, and the map from keys to them.
pub struct Db {
    map: SpaceMap,
    shards: ShardTable<Box<Keyspace>>,
    /// The pinned shard, which is the only one that commands see. The caller has already checked
    /// that it owns their keys, so it overrides the map.
    only: Option<ShardId>,
    /// Positions of recent HSCAN, SSCAN and ZSCAN cursors.
    pub(crate) cursors: Cursors,
    /// When executing on a read set: the keys that values referred to, and the size of their names.
    referred: Option<(BTreeSet<Vec<u8>>, usize)>,
    /// The prefixes of byzantine spaces, whose keys no shard has.
    byzantine: Vec<Vec<u8>>,
    /// Expired keys stay visible until they are deleted explicitly.
    keeps_expired: bool,
    /// Caches the last routed key and its place, because execution looks it up again.
    routed: (SmallVec<[u8; 32]>, Place),
    pub(crate) wanted_events: Wanted,
    /// Whether changed keys are recorded for client-side caching.
    follows_changes: bool,
    /// The writing client, if it opted out of its own invalidations (`NOLOOP`).
    author: Option<Author>,
    /// Whether failed lookups raise `keymiss` events automatically.
    pub(crate) reading: bool,
    /// Sequence number of the last keyspace event.
    pub(crate) last_event: u64,
    insertions: u64,
    /// Whether the next command must get a new log entry.
    ends_entry: bool,
}

impl Db {
    /// Creates a `Db` with no shards.
    pub fn new(map: SpaceMap) -> Self {
        let shards = ShardTable::default();
        let routed = (SmallVec::new(), map.place(b""));
        Self {
            map,
            shards,
            only: None,
            cursors: Cursors::default(),
            referred: None,
            byzantine: Vec::new(),
            keeps_expired: false,
            routed,
            wanted_events: Wanted::default(),
            follows_changes: false,
            author: None,
            reading: false,
            last_event: 0,
            ends_entry: false,
            insertions: 0,
        }
    }

    /// The map from keys to shards.
    pub fn map(&self) -> &SpaceMap {
        &self.map
    }

    /// Replaces the map. The new one may have more shards.
    pub fn set_map(&mut self, map: SpaceMap) {
        self.routed = (SmallVec::new(), map.place(b""));
        self.map = map;
    }

    /// Sets the prefixes at which a key that a value refers to is an error.
    pub fn set_byzantine(&mut self, prefixes: Vec<Vec<u8>>) {
        self.byzantine = prefixes;
    }

    /// Adds a shard, which must not be present.
    pub fn insert(&mut self, mut keyspace: Box<Keyspace>) {
        keyspace.want_events(self.wanted_events);
        keyspace.keep_expired(self.keeps_expired);
        keyspace.interest().follow_changes(self.follows_changes);
        keyspace.interest().change_for(self.author);
        let shard = keyspace.shard();
        assert!(self.shards.insert(shard, keyspace).is_none(), "shard {shard} is already present");
        self.insertions += 1;
    }

    /// Counts the calls of [`Db::insert`], for caching facts about all shards.
    pub fn insertions(&self) -> u64 {
        self.insertions
    }

    /// Turns recording of changed keys on or off in all shards.
    pub fn follow_changes(&mut self, on: bool) {
        self.follows_changes = on;
        self.iter_mut().for_each(|keyspace| keyspace.interest().follow_changes(on));
    }

    /// Whether changed keys are recorded.
    #[inline]
    pub fn follows_changes(&self) -> bool {
        self.follows_changes
    }

    /// Sets the `NOLOOP` client that makes the following changes. Returns the previous one.
    #[inline]
    pub fn change_for(&mut self, author: Option<Author>) -> Option<Author> {
        if author != self.author {
            self.iter_mut().for_each(|keyspace| keyspace.interest().change_for(author));
        }
        std::mem::replace(&mut self.author, author)
    }

    /// Asks for a new log entry before the next command.
    pub fn end_entry(&mut self) {
        self.ends_entry = true;
    }

    /// Whether [`Db::end_entry`] has been called since the last call of this.
    #[inline]
    pub fn take_entry_end(&mut self) -> bool {
        std::mem::take(&mut self.ends_entry)
    }

    /// Returns the client set by [`Db::change_for`].
    pub fn author(&self) -> Option<Author> {
        self.author
    }

    /// Replaces a shard's keyspace and returns the old one.
    pub(crate) fn swap_shard(&mut self, mut keyspace: Box<Keyspace>) -> Box<Keyspace> {
        keyspace.keep_expired(self.keeps_expired);
        self.shards.insert(keyspace.shard(), keyspace).expect("the shard is here")
    }

    /// Takes a shard out.
    pub fn remove(&mut self, shard: ShardId) -> Option<Box<Keyspace>> {
        self.shards.remove(shard)
    }

    /// A shard, if it is here.
    #[inline]
    pub fn get(&self, shard: ShardId) -> Option<&Keyspace> {
        self.shards.get(shard).map(Box::as_ref)
    }

    /// Returns a shard. Panics if it is not present.
    #[inline]
    pub fn shard(&mut self, shard: ShardId) -> &mut Keyspace {
        match self.shards.get_mut(shard) {
            Some(keyspace) => keyspace,
            None => panic!("shard {shard} is not present"),
        }
    }

    /// Sets whether expired keys stay visible until deleted, as needed while following another
    /// server that controls expiry.
    pub fn keep_expired(&mut self, on: bool) {
        self.keeps_expired = on;
        for keyspace in self.iter_mut() {
            keyspace.keep_expired(on);
        }
    }

    /// Sets whether the expired keys that are kept for a followed server are hidden from commands.
    pub(crate) fn hide_expired(&mut self, on: bool) {
        self.iter_mut().for_each(|keyspace| keyspace.hide_expired(on));
    }

    /// Returns a number that every change of a database's keys increases. A restart resets it.
    pub(crate) fn changes(&self, database: u8) -> u64 {
        self.seen(database).inspect(|it| it.observe_all()).map(|it| it.recorder.last_change()).sum()
    }

    /// Whether the writes come from a followed server, which has already decided on them.
    pub(crate) fn is_following(&self) -> bool {
        self.keeps_expired
    }

    /// Whether a key that expires at this time is gone.
    pub(crate) fn is_past(&self, at: Millis, now: Millis) -> bool {
        at <= now && !self.keeps_expired
    }

    /// Restricts commands to one shard, or lifts the restriction. Returns the previous pin.
    pub fn pin(&mut self, only: Option<ShardId>) -> Option<ShardId> {
        std::mem::replace(&mut self.only, only)
    }

    /// The only shard that commands see.
    pub fn only(&self) -> Option<ShardId> {
        self.only
    }

    /// Where `key` lives, as commands see it.
    fn locate(&self, key: &[u8]) -> Place {
        let Place { shard, hash } = self.map.place(key);
        Place { shard: self.only.unwrap_or(shard), hash }
    }

    /// The shards that a command over a whole database sees.
    pub(crate) fn seen(&self, database: u8) -> impl Iterator<Item = &Keyspace> {
        self.iter().filter(move |k| self.sees(Some(database), k.shard()))
    }

    /// Whether a command over a whole database, or over all, sees a shard.
    fn sees(&self, database: Option<u8>, shard: ShardId) -> bool {
        match (self.only, database) {
            (Some(only), _) => only == shard,
            (None, Some(database)) => self.map.database_of(shard) == database,
            (None, None) => true,
        }
    }

    /// The shards that are here, in order of their ids.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Keyspace> {
        self.shards.values_mut().map(|k| &mut **k)
    }

    /// The shards that are here, in order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = &Keyspace> {
        self.shards.values().map(|k| &**k)
    }

    /// Where `key` lives, for a command that is about to execute on it.
    #[inline]
    pub fn route(&mut self, key: &[u8]) -> Place {
        if self.routed.0.as_slice() == key {
            return self.routed.1;
        }
        let place = self.map.place(key);
        if key.len() <= self.routed.0.inline_size() {
            self.routed.0.clear();
            self.routed.0.extend_from_slice(key);
            self.routed.1 = place;
        }
        place
    }

    #[inline]
    pub(crate) fn at(&mut self, key: &[u8]) -> (u64, &mut Keyspace) {
        let known = self.routed.0.as_slice() == key;
        let Place { shard, hash } = if known { self.routed.1 } else { self.map.place(key) };
        (hash, self.shard(self.only.unwrap_or(shard)))
    }

    /// Like [`Db::at`], if the key's shard is here and not resident.
    #[inline]
    pub(crate) fn cold(&mut self, key: &[u8]) -> Option<(u64, &mut Keyspace)> {
        let Place { shard, hash } = self.route(key);
        let keyspace = self.shards.get_mut(self.only.unwrap_or(shard))?;
        (!keyspace.resident).then_some((hash, keyspace))
    }

    /// Whether `key` has no `gap`, and so can be read without the disk, another worker or [`Db::adopt_unescaped`].
    pub(crate) fn is_at_hand(
        &self,
        key: &[u8],
        gap: impl Fn(&Keyspace, u64) -> Option<Gap>,
    ) -> bool {
        let Place { shard, hash } = self.map.place(key);
        database::unescape(key).len() == key.len()
            && self.get(self.only.unwrap_or(shard)).is_some_and(|it| gap(it, hash).is_none())
    }

    pub(crate) fn keyspace_of(&self, key: &[u8]) -> &Keyspace {
        let shard =
            if self.routed.0.as_slice() == key { self.routed.1 } else { self.map.place(key) }.shard;
        self.get(self.only.unwrap_or(shard)).expect("the shard is here")
    }

    // --- reading -----------------------------------------------------------------------------

    /// The live entry of `key`, whatever its type; counts as a use of it.
    #[inline]
    pub fn entry(&mut self, key: &[u8]) -> Result<Option<&Entry>, Error> {
        cost::spend(cost::LOOKUP + key.len())?;
        let (place, keyspace) = self.at(key);
        Ok(keyspace.fetch(place, key)?)
    }

    /// Like [`Db::entry`], but does not count as an access (Redis' NOTOUCH: OBJECT, TYPE, EXISTS).
    pub fn entry_untouched(&mut self, key: &[u8]) -> Result<Option<&Entry>, Error> {
        cost::spend(cost::LOOKUP + key.len())?;
        let (place, keyspace) = self.at(key);
        keyspace.load_used(place, key)?;
        if keyspace.peek(place, key).is_none() {
            keyspace.noted.note_miss(key);
        }
        let entry = keyspace.peek(place, key);
        keyspace.count_look_up(entry.is_some());
        Ok(entry)
    }

    /// Returns an entry that an earlier lookup in this step loaded. Takes `&self`, so several
    /// entries can be borrowed at once.
    pub fn loaded(&self, key: &[u8]) -> Option<&Entry> {
        let Place { shard, hash } = self.locate(key);
        self.get(shard)?.peek(hash, key)
    }

    /// Looks up a key that a value refers to, as in `SORT BY`. On a read set the key is recorded,
    /// and is missing unless it was fetched. Reserved keys are always missing.
    pub(crate) fn referred(
        &mut self,
        key: &[u8],
        field: Option<&[u8]>,
    ) -> Result<Option<&Entry>, Error> {
        if self.map.is_reserved(key) && !mutation::active(Mutation::SortReadsReserved) {
            return Ok(None);
        } else if self.byzantine.iter().any(|prefix| key.starts_with(prefix)) {
            return Err(Error::text("CROSSSLOT The pattern refers to a key of a byzantine space"));
        }
        if let Some((referred, bytes)) = &mut self.referred {
            if referred.insert(key.to_vec()) {
                *bytes += key.len();
            }
            if *bytes > READ_SET_BYTES_MAX {
                return Err(Error::failure(READ_SET_TOO_LARGE));
            }
            if self.get(self.map.place(key).shard).is_none() {
                return Ok(None);
            }
        }
        self.adopt_unescaped(key)?;
        let (place, keyspace) = self.at(key);
        keyspace.load_gaps(place, key, |it| it.gap_to_field(place, key, field))?;
        Ok(keyspace.fetch_loaded(place, key))
    }

    /// Gives a key that release 591f9c0 stored under its plain name the escaped name `key`; see
    /// `place/database.rs`. Both names have the same shard and place. The shard must be here.
    pub fn adopt_unescaped(&mut self, key: &[u8]) -> Result<(), Error> {
        let plain = database::unescape(key);
        if plain.len() == key.len() {
            return Ok(());
        }
        let (place, keyspace) = self.at(key);
        keyspace.load_head(place, plain)?;
        if keyspace.peek(place, plain).is_none() {
            return Ok(());
        }
        if keyspace.eventual().is_some() {
            return Err(Error::failure(UNESCAPED_EVENTUAL));
        }
        Ok(keyspace.rename((place, plain), (place, key))?)
    }

    /// Starts recording the keys that values refer to.
    pub(crate) fn note_referred(&mut self) {
        self.referred = Some(Default::default());
    }

    /// The keys that values have referred to since the last time.
    pub fn take_referred(&mut self) -> BTreeSet<Vec<u8>> {
        self.referred.as_mut().map(|(referred, _)| std::mem::take(referred)).unwrap_or_default()
    }

    /// True if `key` exists.
    pub fn exists(&mut self, key: &[u8]) -> Result<bool, Error> {
        Ok(self.entry(key)?.is_some())
    }

    /// The string at `key`, or `WRONGTYPE`.
    #[inline]
    pub fn string(&mut self, key: &[u8]) -> Result<Option<&[u8]>, Error> {
        match self.entry(key)? {
            None => Ok(None),
            Some(entry) => {
                let value = entry.value().ok_or(Error::WrongType)?;
                cost::spend(cost::of_bytes(value.len())).map(|()| Some(value))
            }
        }
    }

    /// The length of the string at `key`, or `WRONGTYPE`.
    #[inline]
    pub(crate) fn string_len(&mut self, key: &[u8]) -> Result<Option<usize>, Error> {
        self.entry(key)?.map(|it| it.string_len().ok_or(Error::WrongType)).transpose()
    }

    /// The bytes that `select` picks by the length of the string at `key`, as far as they exist, or `WRONGTYPE`.
    #[inline]
    pub(crate) fn substring(
        &mut self,
        key: &[u8],
        select: impl FnOnce(usize) -> std::ops::Range<usize>,
    ) -> Result<Option<Cow<'_, [u8]>>, Error> {
        let Some(entry) = self.entry(key)? else { return Ok(None) };
        let part = entry.substring(select(entry.string_len().ok_or(Error::WrongType)?));
        cost::spend(cost::of_bytes(part.as_deref().map_or(0, <[u8]>::len))).map(|()| part)
    }

    /// The collection of type `kind` at `key`, or `WRONGTYPE`.
    #[inline]
    pub fn coll(&mut self, key: &[u8], kind: Kind) -> Result<Option<&Coll>, Error> {
        match self.entry(key)? {
            None => Ok(None),
            Some(entry) => {
                entry.coll().filter(|c| c.kind() == kind).map(Some).ok_or(Error::WrongType)
            }
        }
    }

    /// The unexpired fields of the hash at `key`, or `WRONGTYPE`.
    #[inline]
    pub(crate) fn hash(&mut self, key: &[u8]) -> Result<Option<Fields<'_>>, Error> {
        cost::spend(cost::LOOKUP + key.len())?;
        let (place, keyspace) = self.at(key);
        let now = keyspace.expired_until();
        let Some(entry) = keyspace.fetch(place, key)? else { return Ok(None) };
        let coll = entry.coll().filter(|it| it.kind() == Kind::Hash).ok_or(Error::WrongType)?;
        Ok(Some(Fields::new(coll, now)))
    }

    /// Returns the time up to which the fields of `key` count as expired.
    pub(crate) fn expired_until(&self, key: &[u8]) -> Millis {
        self.get(self.locate(key).shard).map_or(0, Keyspace::expired_until)
    }

    // --- changing ----------------------------------------------------------------------------

    /// Sets a string, whatever the key held before. `raw` makes OBJECT ENCODING answer `raw`
    /// for a short string, as Redis does for strings changed in place.
    #[inline]
    pub fn set_string(
        &mut self,
        key: &[u8],
        value: &[u8],
        expiry: Expiry,
        raw: bool,
    ) -> Result<(), Error> {
        let (place, keyspace) = self.at(key);
        Ok(keyspace.set_string(place, key, value, expiry, raw)?)
    }

    /// In an eventual space, records the next SET as an increment.
    #[inline]
    pub(crate) fn note_sum(
        &mut self,
        key: &[u8],
        by: impl FnOnce() -> Amount,
    ) -> Result<(), Error> {
        let (place, keyspace) = self.at(key);
        if keyspace.recorder.replica().is_some() {
            keyspace.note_sum(place, key, &by())?;
        }
        Ok(())
    }

    /// Writes `data` at `offset` into the string `key`, created if absent, grown with zeros. The
    /// caller has checked type and size.
    pub fn patch_string(&mut self, key: &[u8], offset: usize, data: &[u8]) -> Result<(), Error> {
        let (place, keyspace) = self.at(key);
        Ok(keyspace.patch_string(place, key, offset, data)?)
    }

    /// Opens the collection `key` for changes, or `WRONGTYPE`; see [`CollMut`].
    #[inline]
    pub fn open(&mut self, key: &[u8], kind: Kind) -> Result<CollMut<'_>, Error> {
        cost::spend(cost::LOOKUP + key.len())?;
        let (place, keyspace) = self.at(key);
        match keyspace.fetch(place, key)? {
            Some(entry) if entry.coll().is_none_or(|coll| coll.kind() != kind) => {
                Err(Error::WrongType)
            }
            Some(_) => Ok(CollMut::open(keyspace, place, key, kind)),
            None => Ok(CollMut::open_absent(keyspace, place, key, kind)),
        }
    }

    /// Deletes `key`; false if it does not exist.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, Error> {
        let (place, keyspace) = self.at(key);
        Ok(keyspace.delete(place, key)?)
    }

    /// Sets or clears the expiry of `key`, which exists. A time in the past deletes it.
    pub fn set_expiry(&mut self, key: &[u8], expiry: Option<Millis>) -> Result<(), Error> {
        let (place, keyspace) = self.at(key);
        if expiry.is_some_and(|at| at <= keyspace.expired_until()) {
            keyspace.delete(place, key)?;
        } else {
            keyspace.set_expiry(place, key, expiry);
        }
        Ok(())
    }

    /// Sets the idle time or frequency of an existing key, if the eviction policy tracks it. Not
    /// replicated.
    pub(crate) fn set_usage(&mut self, key: &[u8], usage: Usage) {
        let (place, keyspace) = self.at(key);
        let entry = keyspace.index.get_mut(place, key).expect("the caller has put the key");
        if let Some(noted) = keyspace.uses.noted(keyspace.recorder.now(), usage) {
            entry.set_accessed(noted);
        }
    }

    /// Returns the idle time or frequency of `key` without counting an access.
    pub(crate) fn usage(&mut self, key: &[u8]) -> Result<Option<Usage>, Error> {
        let Some(noted) = self.entry_untouched(key)?.map(Entry::accessed) else { return Ok(None) };
        let (_, keyspace) = self.at(key);
        Ok(Some(keyspace.uses.usage(keyspace.recorder.now(), noted)))
    }

    /// Whether `key` is in an eventual shard.
    pub(crate) fn is_merged(&self, key: &[u8]) -> bool {
        self.get(self.locate(key).shard).is_some_and(|shard| shard.recorder.replica().is_some())
    }

    /// Whether a rename can move the value without copying it. It cannot across shards, or in an
    /// eventual space, where other replicas may have written to either key.
    pub(crate) fn moves_whole(&self, from: &[u8], to: &[u8]) -> bool {
        let (source, target) = (self.locate(from).shard, self.locate(to).shard);
        source == target && !self.is_merged(from)
    }

    /// Whether the loaded key `from` is renamed or copied to `to` in pages.
    pub(crate) fn derives(
        &self,
        from: &[u8],
        to: &[u8],
        settings: &crate::settings::Settings,
    ) -> bool {
        self.loaded(from).and_then(Entry::coll).is_some_and(|coll| {
            self.keyspace_of(from).paging(settings).covers_all(coll) && self.moves_whole(from, to)
        })
    }

    /// Copies such a key with its expiry, replacing what `to` held.
    pub(crate) fn derive(&mut self, from: &[u8], to: &[u8]) -> Result<(), Error> {
        self.delete(to)?;
        let expiry = self.loaded(from).and_then(Entry::expiry);
        let (place, keyspace) = self.at(to);
        keyspace.derive(from, to, &crate::keyspace::paging::Dropped::default());
        if expiry.is_some() {
            keyspace.set_expiry(place, to, expiry);
        }
        Ok(())
    }

    /// Moves the value and expiry of `from`, which exists, to `to`, replacing what `to` held.
    /// The keys differ.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<(), Error> {
        let (source, target) = (self.locate(from), self.locate(to));
        if self.moves_whole(from, to) {
            let keyspace = self.shard(source.shard);
            return Ok(keyspace.rename((source.hash, from), (target.hash, to))?);
        }
        let Some(entry) = self.entry_untouched(from)? else { return Err(Error::NoSuchKey) };
        if entry.coll().is_none() {
            if let Some((value, expiry)) = self.value(from)? {
                self.put_value(to, value, expiry)?;
            }
            return self.delete(from).map(drop);
        }
        self.delete(to)?;
        // No table read may follow: a failure would lose the only copy of the collection.
        let taken = self.shard(source.shard).take_coll(source.hash, from);
        let aux = taken.aux().to_vec();
        let Coll { kind, encoding, elements, flags, expiry, .. } = *taken;
        let keyspace = self.shard(target.shard);
        let mut coll = CollMut::open(keyspace, target.hash, to, kind);
        coll.fill(elements);
        coll.set_encoding(encoding);
        coll.set_aux(&aux);
        drop(coll);
        if flags & EXPIRES != 0 {
            keyspace.set_expiry(target.hash, to, Some(expiry));
        }
        Ok(())
    }

    /// A copy of the value of `key` with its expiry.
    pub fn value(&mut self, key: &[u8]) -> Result<Option<(Value, Option<Millis>)>, Error> {
        let Some(entry) = self.entry_untouched(key)? else { return Ok(None) };
        let value = match entry.coll() {
            None => {
                let bytes = entry.value().expect("a live entry has a value or elements");
                Value::String(bytes.to_vec(), entry.is_raw())
            }
            Some(coll) => Value::Coll {
                kind: coll.kind(),
                encoding: coll.encoding(),
                aux: coll.aux().to_vec(),
                elements: coll.elements().clone(),
            },
        };
        Ok(Some((value, entry.expiry())))
    }

    /// Sets `key` to `value`, whatever it held before.
    pub fn put_value(
        &mut self,
        key: &[u8],
        value: Value,
        expiry: Option<Millis>,
    ) -> Result<(), Error> {
        match value {
            Value::String(bytes, raw) => {
                let expiry = expiry.map_or(Expiry::Never, Expiry::At);
                if self.wanted_events.classes.has(Classes::NEW) {
                    // As in Redis, the key then counts as new.
                    self.delete(key)?;
                }
                return self.set_string(key, &bytes, expiry, raw);
            }
            Value::Coll { kind, encoding, aux, elements } => {
                self.delete(key)?;
                let mut coll = self.open(key, kind)?;
                coll.fill(elements);
                coll.set_encoding(encoding);
                coll.set_aux(&aux);
            }
        }
        if expiry.is_some() {
            self.set_expiry(key, expiry)?;
        }
        Ok(())
    }

    /// Drops every key of a database, or of all.
    pub fn clear(&mut self, database: Option<u8>) {
        for shard in Vec::from_iter(self.iter().map(Keyspace::shard)) {
            if self.sees(database, shard) {
                self.shard(shard).clear();
            }
        }
    }
}
