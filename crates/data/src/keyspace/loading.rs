//! Loads the table into memory: the whole shard incrementally, and single keys on demand.
//!
//! A collection loads in two steps, first its record and then its elements in order:
//!
//! ```text
//!                            from
//!  ├── in memory ─────────────┼── in the table, except for changes ──┤
//! ```
//!
//! Log replay needs only the record: changed elements stay in memory, and removals are remembered
//! until loading passes them. So a follower reads no more of its table than changes. A command
//! needs all elements; while a huge collection loads, the worker serves other commands
//! ([`Keyspace::want`]).

use crate::keyspace::Keyspace;
use crate::keyspace::flush::{ELEMENT, RECORD, decode_record, element_key, record_key, split_key};
use crate::place::place_hash;
use crate::table::TableError;
use crate::types::validate::{is_aux, is_element, is_sound};
use crate::value::entry::{Entry, Kind, STORED};
use crate::value::sorted::{Sub, prefix_end};

/// The cost of starting a table scan, in pairs.
const SCAN_PAIRS: usize = 20;

/// This many value bytes cost as much as one pair.
const PAIR_BYTES: usize = 1 << 10;

/// Removals remembered for a partially loaded collection, such as a long-lived queue. Beyond that,
/// each change loads a few more elements.
pub(crate) const GONE_MAX: usize = if cfg!(test) { 4 } else { 1_000 };

/// Elements loaded per change once `GONE_MAX` is reached.
const CATCH_UP_ELEMENTS: usize = if cfg!(test) { 2 } else { 64 };

/// Totals of the partially loaded collections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Parts {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

impl Parts {
    pub(crate) fn add(&mut self, entry: &Entry) {
        if !entry.is_whole() {
            self.count += 1;
            self.bytes += entry.bytes();
        }
    }

    pub(crate) fn remove(&mut self, entry: &Entry) {
        if !entry.is_whole() {
            self.count -= 1;
            self.bytes -= entry.bytes();
        }
    }
}

impl Keyspace {
    /// Brings the entry of `key` into memory if only the table holds it.
    #[inline]
    pub(crate) fn load(&mut self, place: u64, key: &[u8]) -> Result<(), TableError> {
        if self.resident || self.cleared || self.index.get(place, key).is_some_and(Entry::is_whole)
        {
            return Ok(());
        }
        self.load_record(place, key)?;
        self.load_elements(place, key, &mut { usize::MAX }).map(drop)
    }

    /// Like [`Keyspace::load`], but skips the elements unless the undo log needs them.
    pub(crate) fn load_head(&mut self, place: u64, key: &[u8]) -> Result<(), TableError> {
        if self.undo.is_some() {
            return self.load(place, key);
        }
        if self.resident || self.cleared {
            return Ok(());
        }
        self.load_record(place, key)
    }

    /// Loads `key` with up to about `limit` elements. Returns false if more remain, and queues the
    /// key for [`Keyspace::load_wanted`].
    pub fn want(&mut self, key: &[u8], limit: usize) -> Result<bool, TableError> {
        if self.resident || self.cleared {
            return Ok(true);
        }
        if self.is_wanted(key) {
            return Ok(false);
        }
        let place = place_hash(self.index.seed(), key);
        if !self.index.get(place, key).is_some_and(Entry::is_whole) {
            self.load_record(place, key)?;
            if !self.load_elements(place, key, &mut { limit })? {
                self.wanted.insert((place, key.into()));
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether any requested key is still loading.
    pub fn has_wanted(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Whether `key` was requested and is still loading.
    pub fn is_wanted(&self, key: &[u8]) -> bool {
        let place = || place_hash(self.index.seed(), key);
        !self.wanted.is_empty() && self.wanted.contains(&(place(), key.into()))
    }

    /// Loads about `limit` more elements of a requested key, and returns true once it is complete.
    /// A read error cancels the request.
    pub fn load_wanted(&mut self, mut limit: usize) -> Result<bool, TableError> {
        let next = self.wanted.range((self.wanted_from, Box::default())..).next();
        let Some(wanted) = next.or_else(|| self.wanted.first()).cloned() else { return Ok(false) };
        let loaded = self.load_elements(wanted.0, &wanted.1, &mut limit);
        // Finish one key at a time, round-robin, so that later requests starve none.
        self.wanted_from = wanted.0;
        if loaded != Ok(false) {
            self.wanted.remove(&wanted);
            self.wanted_from += 1;
        }
        loaded
    }

    /// Cancels all load requests.
    pub fn forget_wanted(&mut self) {
        self.wanted.clear();
    }

    /// Loads a few elements of a collection with too many pending removals.
    pub(crate) fn catch_up(&mut self, place: u64, key: &[u8]) {
        // A read error is reported to the command that needs the elements.
        self.load_elements(place, key, &mut { CATCH_UP_ELEMENTS }).ok();
    }

    /// Returns the table key at which [`Keyspace::load_some`] resumes, if any.
    pub fn loads_from(&self) -> Option<Vec<u8>> {
        let from = self.load_from.as_ref()?;
        let coll = match split_key(from) {
            Some((place, RECORD, name)) => {
                let coll = self.index.get(place, name).and_then(Entry::coll);
                coll.and_then(|coll| Some((place, coll.generation, coll.rest.as_ref()?)))
            }
            _ => None,
        };
        let rest = coll.map(|(place, generation, rest)| element_key(place, generation, &rest.from));
        Some(rest.unwrap_or_else(|| from.clone()))
    }

    /// Loads about `limit` more pairs of the table into memory; true when all are loaded.
    pub fn load_some(&mut self, mut limit: usize) -> Result<bool, TableError> {
        while let Some(from) = self.load_from.take() {
            let next = self.load_from(&from, &mut limit);
            self.load_from = next.clone().unwrap_or(Some(from));
            self.resident = next?.is_none();
            limit = limit.saturating_sub(SCAN_PAIRS);
            if limit == 0 {
                break;
            }
        }
        Ok(self.resident)
    }

    /// Loads a run of strings and at most one collection. Returns the key to resume at, if any.
    fn load_from(&mut self, from: &[u8], limit: &mut usize) -> Result<Option<Vec<u8>>, TableError> {
        let mut strings = Vec::new();
        let mut coll = None;
        let mut next = None;
        self.table.scan(from, None, &mut |key, value| match split_key(key) {
            // Collections are loaded by key; skip the elements of this place.
            Some((place, ELEMENT, _)) => {
                next = Some((place + 1).to_be_bytes().to_vec());
                false
            }
            Some((place, RECORD, name)) if *limit > 0 && coll.is_none() => {
                take_from(limit, value);
                match value {
                    Some(record) if record.first() == Some(&(Kind::String as u8)) => {
                        strings.push((place, Sub::from_slice(name), decode_record(name, record)));
                    }
                    Some(_) => coll = Some((place, name.to_vec())),
                    None => {}
                }
                true
            }
            Some((_, RECORD, _)) => {
                next = Some(key.to_vec());
                false
            }
            _ => false,
        })?;
        for (place, key, entry) in strings {
            if self.index.get(place, &key).is_none() {
                let entry = self.admit(place, &key, entry)?;
                self.index.insert_in_order(place, entry);
            }
        }
        if let Some((place, key)) = coll {
            self.load_record(place, &key)?;
            // The record may have used up the limit.
            *limit = (*limit).max(1);
            if !self.load_elements(place, &key, limit)? {
                return Ok(Some(record_key(place, &key)));
            }
        }
        Ok(next)
    }

    /// Brings the record of a key from the table into memory, if the table alone has it.
    pub(crate) fn load_record(&mut self, place: u64, key: &[u8]) -> Result<(), TableError> {
        if self.index.get(place, key).is_none()
            && let Some(record) = self.table.get(&record_key(place, key))?
        {
            let entry = self.admit(place, key, decode_record(key, &record))?;
            self.index.insert(place, entry);
        }
        Ok(())
    }

    /// Validates and accounts for a decoded entry before it enters the index.
    fn admit(&mut self, place: u64, key: &[u8], entry: Option<Entry>) -> Result<Entry, TableError> {
        let is_sound = |entry: &Entry| {
            place == place_hash(self.index.seed(), key)
                && entry.coll().is_none_or(|coll| is_aux(coll.kind, &coll.aux))
        };
        let mut entry = entry.filter(is_sound).ok_or_else(|| self.damaged(key))?;
        entry.set_flags(entry.flags() | STORED);
        entry.set_accessed(self.uses.changed(self.recorder.now(), 0));
        if let Some(at) = entry.expiry() {
            self.expiries.insert((at, place));
        }
        self.parts.add(&entry);
        self.entry_bytes += entry.bytes();
        Ok(entry)
    }

    /// Loads about `limit` missing elements and subtracts them from `limit`. Returns true if none
    /// remain.
    fn load_elements(
        &mut self,
        place: u64,
        key: &[u8],
        limit: &mut usize,
    ) -> Result<bool, TableError> {
        let Some(Entry::Coll(coll)) = self.index.get_mut(place, key) else { return Ok(true) };
        let before = coll.bytes();
        let Some(mut rest) = coll.rest.take() else { return Ok(true) };
        let prefix = element_key(place, coll.generation, b"");
        let from = [prefix.as_slice(), &rest.from].concat();
        let (kind, elements, mut next) = (coll.kind, &mut coll.elements, None);
        let mut is_valid = true;
        let scanned = self.table.scan(&from, prefix_end(&prefix).as_deref(), &mut |key, val| {
            let sub = &key[prefix.len()..];
            if *limit == 0 {
                next = Some(Sub::from_slice(sub));
                return false;
            }
            take_from(limit, val);
            if let Some(val) = val.filter(|_| !rest.gone.contains(sub)) {
                is_valid = is_element(kind, sub, val);
                if is_valid {
                    // What is in memory is newer.
                    elements.insert_new(sub, val, 0);
                }
            }
            is_valid
        });
        let is_last = next.is_none() && scanned.is_ok() && is_valid;
        // Replay has removed the last element and is about to delete the collection.
        let is_going = coll.is_empty() && self.recorder.is_replaying();
        if !is_last || !is_sound(coll) && !is_going {
            if let Some(next) = next {
                rest.gone = rest.gone.split_off(&next);
                rest.from = next;
            } else {
                is_valid = scanned.is_err();
            }
            coll.rest = Some(rest);
        }
        let (is_whole, bytes) = (coll.rest.is_none(), coll.bytes());
        self.entry_bytes = self.entry_bytes + bytes - before;
        self.parts.bytes = self.parts.bytes + bytes - before;
        if is_whole {
            self.parts.count -= 1;
            self.parts.bytes -= bytes;
        }
        scanned?;
        if is_valid { Ok(is_whole) } else { Err(self.damaged(key)) }
    }
}

/// Subtracts the cost of loading a pair from `limit`.
pub(crate) fn take_from(limit: &mut usize, value: Option<&[u8]>) {
    let pairs = 1 + value.map_or(0, <[u8]>::len) / PAIR_BYTES;
    *limit = limit.saturating_sub(pairs);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, MemoryTable, dump, open};

    /// Returns a harness with a hash of 100 fields, and a replica that has it only in its table.
    fn on_disk() -> (Harness, Keyspace) {
        let mut h = Harness::new(1);
        let fields: Vec<String> = (0..100).map(|n| format!("f{n:02} v{n}")).collect();
        h.run(&format!("HSET big {}", fields.join(" ")));
        h.run("SET small 1");
        let table = MemoryTable::default();
        table.apply(&h.db.shard(0).flush_now(h.index - 1, 1));
        let flushed = open(&[table]).remove(0).expect("it was just opened");
        (h, *flushed)
    }

    fn is_whole(keyspace: &Keyspace) -> bool {
        let place = place_hash(keyspace.index.seed(), b"big");
        keyspace.index.get(place, b"big").expect("it is in memory").is_whole()
    }

    #[test]
    fn replaying_needs_no_elements() {
        let (mut h, mut replica) = on_disk();
        let lines =
            ["HSET big f03 x g 1", "HDEL big f07 f99", "HSET big f99 back", "HDEL big f00 g"];
        for line in lines {
            h.run(line);
            replica.replay(h.index - 1, &h.batches[0]).unwrap();
            assert!(!is_whole(&replica));
        }
        while !replica.load_some(7).unwrap() {}
        assert!(is_whole(&replica));
        assert_eq!(dump(&mut replica), dump(h.db.shard(0)));
    }

    #[test]
    fn a_replica_catches_up_with_what_is_removed_for_long() {
        let (mut h, mut replica) = on_disk();
        let mut most = 0;
        for n in 0..100 {
            // As a queue: one goes, another comes.
            h.run(&format!("HDEL big f{n:02}"));
            replica.replay(h.index - 1, &h.batches[0]).unwrap();
            h.run(&format!("HSET big g{n:02} v"));
            replica.replay(h.index - 1, &h.batches[0]).unwrap();
            let place = place_hash(replica.index.seed(), b"big");
            let coll = replica.index.get(place, b"big").and_then(Entry::coll).unwrap();
            most = most.max(coll.rest.as_ref().map_or(0, |rest| rest.gone.len()));
        }
        assert!((1..GONE_MAX).contains(&most), "{most} are remembered");
        assert_eq!(dump(&mut replica), dump(h.db.shard(0)));
    }

    #[test]
    fn one_pair_after_the_other_comes_too() {
        let (mut h, mut keyspace) = on_disk();
        let mut calls = 0;
        while !keyspace.load_some(1).unwrap() {
            calls += 1;
            assert!(calls < 200, "it never ends");
        }
        assert_eq!(keyspace.data_bytes(), Some(keyspace.held_bytes()));
        assert_eq!(dump(&mut keyspace), dump(h.db.shard(0)));
    }

    #[test]
    fn the_size_of_what_is_on_disk_is_that_of_what_was_there() {
        let mut h = Harness::new(1);
        for n in 0..100 {
            h.run(&format!("SET big:{n} {}", "x".repeat(1_000)));
        }
        let all = h.db.shard(0).data_bytes().unwrap();
        let table = MemoryTable::default();
        table.apply(&h.db.shard(0).flush_now(h.index - 1, 1));
        let mut keyspace = *open(&[table]).remove(0).expect("it was just opened");
        assert_eq!(keyspace.data_bytes(), None, "nobody has seen any");
        while !keyspace.load_some(10).unwrap() {}
        keyspace.unload();
        assert_eq!(keyspace.data_bytes().map(|bytes| bytes / 1_000), Some(all / 1_000));
        // Recently used small keys must not skew the estimate.
        for n in 0..50 {
            h.run(&format!("SET small:{n} x"));
            keyspace.replay(h.index - 1, &h.batches[0]).unwrap();
        }
        let now = keyspace.data_bytes().unwrap();
        assert!(now > all && now < all * 11 / 10, "{now} of {all} before");
    }

    #[test]
    fn big_elements_count_for_more() {
        let mut h = Harness::new(1);
        for n in 0..10 {
            h.run(&format!("HSET big f{n} {}", "x".repeat(10 * PAIR_BYTES)));
        }
        let table = MemoryTable::default();
        table.apply(&h.db.shard(0).flush_now(h.index - 1, 1));
        let mut keyspace = *open(&[table]).remove(0).expect("it was just opened");
        assert_eq!(keyspace.want(b"big", 50), Ok(false), "half of them came");
        assert_eq!(keyspace.load_wanted(60), Ok(true));
    }

    #[test]
    fn a_replica_learns_that_the_last_element_went() {
        let (mut h, mut replica) = on_disk();
        let all: Vec<String> = (0..100).map(|n| format!("f{n:02}")).collect();
        for fields in all.chunks(30) {
            h.run(&format!("HDEL big {}", fields.join(" ")));
            replica.replay(h.index - 1, &h.batches[0]).unwrap();
        }
        assert_eq!(replica.keys(), 1);
        assert_eq!(dump(&mut replica), dump(h.db.shard(0)));
    }

    #[test]
    fn what_is_wanted_comes_little_by_little_and_stays() {
        let (_, mut keyspace) = on_disk();
        assert_eq!(keyspace.want(b"small", 10), Ok(true));
        assert_eq!(keyspace.want(b"none", 10), Ok(true));
        assert_eq!(keyspace.want(b"big", 10), Ok(false));
        let mut pieces = 0;
        while !keyspace.load_wanted(20).unwrap() {
            assert_eq!(keyspace.want(b"big", 1_000), Ok(false), "it goes on where it was begun");
            keyspace.unload();
            pieces += 1;
        }
        assert_eq!(pieces, 4);
        assert_eq!(keyspace.want(b"big", 0), Ok(true));
        assert!(!keyspace.has_wanted());
        keyspace.unload();
        assert_eq!(keyspace.want(b"big", 10), Ok(false), "nobody waited any more");
    }

    #[test]
    fn deleting_needs_no_elements() {
        let (_, mut keyspace) = on_disk();
        keyspace.begin_batch(99, 1);
        assert_eq!(keyspace.delete(place_hash(keyspace.index.seed(), b"big"), b"big"), Ok(true));
        assert!(keyspace.held_bytes() < 500, "{} bytes", keyspace.held_bytes());
    }
}
