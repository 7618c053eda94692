//! Brings stored data into memory, with reads on the calling thread.
//!
//! A worker first has another thread read what a command needs (`keyspace/fetching.rs`), so that
//! nothing is left to do here. Correctness never depends on that.

use super::Keyspace;
use super::field_expiry::first_field_expiry;
use super::flush::{ELEMENT, RECORD, decode_record, element_key, record_key, split_key};
use super::lookup::{Elements, Found, Lookup};
use crate::value::gap::PAIR_BYTES;
use crate::value::gap::{Depth, Gap};

use crate::place::place_hash;
use crate::table::TableError;
use crate::types::validate::{is_aux, is_element, is_sound};
use crate::types::{hash, zset};
use crate::value::entry::{Coll, Entry, Kind, STORED};
use crate::value::range::Range;
use crate::value::sorted::Sub;
use std::ops;

/// The pairs of one read on the worker.
pub(crate) const STEP_PAIRS: usize = if cfg!(test) { 7 } else { 2_000 };
/// The cost of starting a table scan, in pairs.
const SCAN_PAIRS: usize = 20;

/// Elements that a shard reads during replay, unless they were fetched, only to keep lengths exact.
/// At the bound: collections are recounted on demand, which keeps a restart short.
const REPLAY_LOOKUPS_MAX: usize = if cfg!(test) { 8 } else { 2_000 };

/// Totals of the partly loaded entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Parts {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
    pub(crate) weight: usize,
}

impl Parts {
    pub(crate) fn add(&mut self, entry: &Entry) {
        if !entry.is_whole() {
            self.count += 1;
            self.bytes += entry.bytes();
            self.weight += entry.weight();
        }
    }

    pub(crate) fn remove(&mut self, entry: &Entry) {
        if !entry.is_whole() {
            self.count -= 1;
            self.bytes -= entry.bytes();
            self.weight -= entry.weight();
        }
    }
}

impl Keyspace {
    /// Loads all of `key`.
    #[inline]
    pub(crate) fn load(&mut self, place: u64, key: &[u8]) -> Result<(), TableError> {
        if self.resident {
            Ok(())
        } else {
            self.load_to(place, key, Depth::Elements, &mut { usize::MAX }).map(drop)
        }
    }

    /// Loads what the running command may use of `key`.
    #[inline]
    pub(crate) fn load_used(&mut self, place: u64, key: &[u8]) -> Result<(), TableError> {
        if self.is_demand_loaded {
            self.load_record(place, key, Depth::Head)
        } else {
            self.load(place, key)
        }
    }

    /// Runs `act`, which uses no elements or values beyond those in memory.
    pub(crate) fn with_partial_values<T>(&mut self, act: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.is_demand_loaded, true);
        let result = act(self);
        self.is_demand_loaded = before;
        result
    }

    /// Loads what it takes to replace or delete `key`, and to undo that.
    pub(crate) fn load_head(&mut self, place: u64, key: &[u8]) -> Result<(), TableError> {
        self.load_record(place, key, Depth::Head)?;
        if !self.resident && self.would_relog(place, key) { self.load(place, key) } else { Ok(()) }
    }

    /// Whether undoing a deletion of `key` would write all of its value again.
    fn would_relog(&self, place: u64, key: &[u8]) -> bool {
        self.undo.as_ref().is_some_and(|undo| !undo.is_exact())
            && self.index.get(place, key).is_some_and(|it| it.is_live(self.expired_until()))
    }

    #[inline]
    pub(crate) fn load_record(
        &mut self,
        place: u64,
        key: &[u8],
        depth: Depth,
    ) -> Result<(), TableError> {
        if self.resident {
            Ok(())
        } else {
            self.load_to(place, key, depth, &mut { usize::MAX }).map(drop)
        }
    }

    /// Loads about `limit` pairs, and subtracts them from it. Returns whether that was enough.
    pub(crate) fn load_to(
        &mut self,
        place: u64,
        key: &[u8],
        depth: Depth,
        limit: &mut usize,
    ) -> Result<bool, TableError> {
        while let Some(gap) = self.gap(place, key, depth) {
            if *limit == 0 {
                return Ok(false);
            } else if !self.fill(place, key, gap, limit)? {
                break;
            }
        }
        Ok(true)
    }

    /// Returns what memory lacks of `key` at this depth.
    pub(crate) fn gap(&self, place: u64, key: &[u8], depth: Depth) -> Option<Gap> {
        match self.index.get(place, key) {
            None if self.resident || self.fetching.is_absent(place, key) => None,
            None => self.table.may_contain(&record_key(place, key)).then_some(Gap::Record(depth)),
            Some(entry) if entry.is_whole() => None,
            Some(Entry::Flat(_)) => (depth > Depth::Inline).then_some(Gap::Record(depth)),
            Some(Entry::Coll(coll)) => (depth == Depth::Elements).then(|| coll.gap_to_whole()),
        }
    }

    /// Returns what memory lacks to read or write `bytes` of a string. An empty range stands for its expiry.
    pub(crate) fn gap_to_bytes(
        &self,
        place: u64,
        key: &[u8],
        bytes: &ops::Range<usize>,
        writes: bool,
    ) -> Option<Gap> {
        if writes && !self.writes_blocks() {
            return self.gap(place, key, Depth::Value);
        }
        let Some(blocks) = self.index.get(place, key).and_then(Entry::blocks) else {
            return self.gap(place, key, Depth::Head);
        };
        let len = blocks.len();
        blocks.require([bytes.start..bytes.end.min(len), bytes.end..bytes.end]).err()
    }

    /// Returns what memory lacks of a hash's `field`, or without one of a string.
    pub(crate) fn gap_to_field(&self, place: u64, key: &[u8], field: Option<&[u8]>) -> Option<Gap> {
        let Some(field) = field else { return self.gap(place, key, Depth::Value) };
        self.gap(place, key, Depth::Head).or_else(|| {
            let coll = self.index.get(place, key)?.coll().filter(|it| it.kind == Kind::Hash)?;
            let names = Vec::from_iter(hash::Fields::new(coll, 0).names(field));
            self.gap_to_names(place, coll, names.iter().map(|it| &it[..]))
        })
    }

    /// Eventual and byzantine shards need all of a string that they change.
    pub(crate) fn writes_blocks(&self) -> bool {
        self.eventual.is_none() && self.has_summaries
    }

    /// Reads until `gap` returns none, or the key is found to be absent.
    #[inline]
    pub(crate) fn load_gaps(
        &mut self,
        place: u64,
        key: &[u8],
        gap: impl Fn(&Self) -> Option<Gap>,
    ) -> Result<(), TableError> {
        while !self.resident
            && let Some(gap) = gap(self)
            && self.fill(place, key, gap, &mut { STEP_PAIRS })?
        {}
        Ok(())
    }

    pub(super) fn lookup(&self, place: u64, key: &[u8], gap: Gap) -> Lookup {
        let measures = self.cache_size.as_ref().is_some_and(|it| it.lacks(place));
        Lookup::new(gap, self.index.get(place, key).and_then(Entry::coll), measures)
    }

    /// Reads and merges `gap`. Returns false if the key does not exist.
    pub(crate) fn fill(
        &mut self,
        place: u64,
        key: &[u8],
        gap: Gap,
        limit: &mut usize,
    ) -> Result<bool, TableError> {
        let lookup = self.lookup(place, key, gap);
        let found = self.table.read(|table| lookup.read(table, place, key, limit))?;
        self.merge_found(place, key, found)
    }

    /// Adds what memory does not know yet. Returns false if the table has no such key.
    pub(crate) fn merge_found(
        &mut self,
        place: u64,
        key: &[u8],
        found: Found,
    ) -> Result<bool, TableError> {
        match found {
            Found::Absent if self.index.get(place, key).and_then(Entry::blocks).is_some() => {
                return Err(self.damaged(key));
            }
            Found::Absent => return Ok(false),
            Found::Blocks(blocks) => {
                if self.index.get(place, key).and_then(Entry::blocks).is_some() {
                    self.resize(place, key, |entry| entry.edit_blocks(|it| it.merge(&blocks)));
                }
            }
            Found::Corrupt => return Err(self.damaged(key)),
            Found::Record(entry, elements) => {
                if let Some(entry) = self.merge_record(place, key, Some(entry))? {
                    self.index.insert(place, entry);
                }
                elements.map_or(Ok(()), |it| self.merge_elements(place, key, it))?;
            }
            Found::Elements(elements) => self.merge_elements(place, key, elements)?,
            Found::Size { generation, mean_bytes } => {
                if let Some(Entry::Coll(coll)) = self.index.get_mut(place, key)
                    && coll.generation == generation
                    && let Some(rest) = &mut coll.rest
                {
                    rest.mean_bytes = Some(mean_bytes);
                }
            }
            Found::Length { generation, changes, len } => {
                if let Some(Entry::Coll(coll)) = self.index.get_mut(place, key)
                    && coll.generation == generation
                    && let Some(rest) = coll.rest.as_mut().filter(|it| it.changes == changes)
                {
                    rest.len = Some(len);
                    // The next flush stores the summary.
                    self.change(place, key, |_| {});
                }
            }
        }
        Ok(true)
    }

    /// Validates a stored record, and returns it if it is new to the index. It completes a partly loaded string.
    fn merge_record(
        &mut self,
        place: u64,
        key: &[u8],
        stored: Option<Entry>,
    ) -> Result<Option<Entry>, TableError> {
        match (self.index.get(place, key).map(|it| it.blocks().is_some()), stored) {
            (None, stored) => return self.admit(place, key, stored).map(Some),
            (Some(true), Some(stored)) if stored.value().is_some() => {
                self.resize(place, key, |it| it.complete(stored));
            }
            (Some(true), Some(Entry::Coll(_)) | None) => return Err(self.damaged(key)),
            _ => {}
        }
        Ok(None)
    }

    /// Changes how much of an entry is in memory, and updates the totals.
    pub(super) fn resize<T>(
        &mut self,
        place: u64,
        key: &[u8],
        change: impl FnOnce(&mut Entry) -> T,
    ) -> T {
        let entry = self.index.get_mut(place, key).expect("the caller found the key");
        let before = entry.bytes();
        self.parts.remove(entry);
        let result = change(entry);
        self.parts.add(entry);
        self.entry_bytes = self.entry_bytes + entry.bytes() - before;
        result
    }

    fn merge_elements(
        &mut self,
        place: u64,
        key: &[u8],
        found: Elements,
    ) -> Result<(), TableError> {
        let is_open = |it: &&mut Entry| !it.is_whole() && super::generation(it) == found.generation;
        let Some(entry) = self.index.get_mut(place, key).filter(is_open) else { return Ok(()) };
        let (before, kind) = (entry.bytes(), entry.kind());
        let mut is_valid = found.pairs.iter().all(|(sub, val)| is_element(kind, sub, val));
        self.parts.remove(entry);
        if is_valid && let Entry::Coll(coll) = entry {
            found.pairs.iter().for_each(|(sub, val)| coll.add_stored(sub, val));
            found.counted.into_iter().for_each(|(range, stored)| coll.add_counts(range, &stored));
            let rest = coll.rest.as_mut().expect("it is partly loaded");
            found
                .searched
                .into_iter()
                .for_each(|(sought, from, to)| rest.add_searched(sought, from, to));
            found.ranges.into_iter().for_each(|(from, to)| rest.known.add(from, to));
            found.checked.into_iter().for_each(|(from, to)| rest.checked.add(from, to));
            rest.is_big |= found.is_cut;
            if coll.is_complete() {
                let (len, rest) = (coll.known_len(), coll.rest.take());
                // A value that migrates in pieces is inconsistent until the last one.
                is_valid = (self.ownership.hides(place, key) || is_sound(coll))
                    && len.is_none_or(|len| len == coll.len());
                coll.rest = rest.filter(|_| !is_valid);
            }
        }
        self.parts.add(entry);
        self.entry_bytes = self.entry_bytes + entry.bytes() - before;
        if is_valid { Ok(()) } else { Err(self.damaged(key)) }
    }

    /// Whether only a read can tell if `coll` has this element.
    pub(crate) fn may_store(&self, place: u64, coll: &Coll, sub: &[u8]) -> bool {
        !coll.knows(sub) && self.table.may_contain(&element_key(place, coll.generation, sub))
    }

    /// Returns the read of those `names` that only the table can know.
    pub(crate) fn gap_to_names<'a>(
        &self,
        place: u64,
        coll: &Coll,
        names: impl Iterator<Item = &'a [u8]>,
    ) -> Option<Gap> {
        let unknown = Vec::from_iter(
            names.filter(|sub| self.may_store(place, coll, sub)).map(Sub::from_slice),
        );
        (!unknown.is_empty()).then_some(Gap::Names(unknown))
    }

    /// Loads an unknown element that is about to change, if its previous state matters.
    pub(crate) fn resolve(&mut self, place: u64, coll: &mut Coll, sub: &[u8], is_put: bool) {
        let is_order =
            coll.kind == Kind::Zset && !zset::is_member(sub) || hash::is_index(coll, sub);
        let Some(rest) = &mut coll.rest else { return };
        let is_replaying = self.recorder.is_replaying();
        // A command puts an order element only after it has removed the member's old one, and
        // loads the stream elements that it replaces.
        let is_new = is_put && !is_replaying && (is_order || coll.kind == Kind::Stream);
        if is_new {
            return;
        } else if self.undo.is_none() && rest.len.is_none() {
            return rest.counts.clear();
        }
        let name = element_key(place, coll.generation, sub);
        if !self.table.may_contain(&name) {
            return;
        }
        self.replay_lookups += usize::from(is_replaying);
        if is_replaying && self.undo.is_none() && self.replay_lookups > REPLAY_LOOKUPS_MAX {
            rest.len = None;
            return rest.counts.clear();
        }
        match self.table.get(&name) {
            Ok(Some(val)) => coll.add_stored(sub, &val),
            Ok(None) => {}
            // The table has recorded the damage.
            Err(_) => {
                rest.len = None;
                rest.counts.clear();
            }
        }
    }

    /// Returns the table key at which [`Keyspace::load_some`] resumes, if any.
    pub fn loads_from(&self) -> Option<Vec<u8>> {
        let from = self.load_from.as_ref().filter(|_| !self.table.has_copies())?;
        if let Some((place, RECORD, name)) = split_key(from)
            && let Some(coll) = self.index.get(place, name).and_then(Entry::coll)
            && let Some((range, _)) = coll.lacks(&Range::first(b"", usize::MAX))
        {
            return Some(element_key(place, coll.generation, &range.from));
        }
        Some(from.clone())
    }

    /// Loads about `limit` more pairs of the table into memory; true when all are loaded.
    pub fn load_some(&mut self, mut limit: usize) -> Result<bool, TableError> {
        // The load finds collections by their records, which copies lack until they are flushed.
        while let Some(from) = self.load_from.take_if(|_| !self.table.has_copies()) {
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
            if let Some(entry) = self.merge_record(place, &key, entry)? {
                self.index.insert_in_order(place, entry);
            }
        }
        if let Some((place, key)) = coll {
            // The record may have used up the limit.
            *limit = (*limit).max(1);
            if !self.load_to(place, &key, Depth::Elements, limit)? {
                return Ok(Some(record_key(place, &key)));
            }
        }
        Ok(next)
    }

    /// Validates and accounts for a decoded entry before it enters the index.
    fn admit(&mut self, place: u64, key: &[u8], entry: Option<Entry>) -> Result<Entry, TableError> {
        let is_sound = |entry: &Entry| {
            place == place_hash(self.index.seed(), key)
                && entry.coll().is_none_or(|coll| is_aux(coll.kind, coll.aux()))
        };
        let mut entry = entry.filter(is_sound).ok_or_else(|| self.damaged(key))?;
        entry.set_flags(entry.flags() | STORED);
        entry.set_accessed(self.uses.changed(self.recorder.now(), 0));
        if let Some(at) = entry.expiry() {
            self.expiries.insert((at, place));
        }
        self.cache_size.iter_mut().for_each(|it| it.on_arrival(place, &mut entry));
        self.parts.add(&entry);
        self.field_expiries.update(place, None, first_field_expiry(&entry));
        self.entry_bytes += entry.bytes();
        Ok(entry)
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
    use crate::keyspace::fetching::Wait;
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
    fn a_replica_keeps_the_length_of_a_partly_loaded_collection() {
        let (mut h, mut replica) = on_disk();

        for n in 0..100 {
            // As a queue: one goes, another comes.
            h.run(&format!("HDEL big f{n:02}"));
            replica.replay(h.index - 1, &h.batches[0]).unwrap();
            h.run(&format!("HSET big g{n:02} v"));
            replica.replay(h.index - 1, &h.batches[0]).unwrap();
            let place = place_hash(replica.index.seed(), b"big");
            let coll = replica.index.get(place, b"big").and_then(Entry::coll).unwrap();
            assert!(
                n >= REPLAY_LOOKUPS_MAX || coll.rest.is_some() && coll.known_len() == Some(100)
            );
        }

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
        let place = place_hash(keyspace.index.seed(), b"big");
        let is_whole =
            [50, 60].map(|mut limit| keyspace.load_to(place, b"big", Depth::Elements, &mut limit));
        assert_eq!(is_whole, [Ok(false), Ok(true)]);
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
        let place = place_hash(keyspace.index.seed(), b"big");
        let is_whole = |it: &mut Keyspace| it.request_whole(place, b"big", u64::MAX) == Wait::No;
        assert!(!is_whole(&mut keyspace));
        let mut pieces = 0;
        while keyspace.has_wanted() {
            assert!(!is_whole(&mut keyspace), "it goes on where it was begun");
            keyspace.unload();
            crate::testing::fetch(&mut keyspace, 20);
            pieces += 1;
        }
        assert_eq!(pieces, 5);
        assert!(is_whole(&mut keyspace));
        assert!(!keyspace.has_wanted());
        while keyspace.age_pins() {}
        keyspace.unload();
        assert!(!is_whole(&mut keyspace), "nobody waited any more");
    }

    #[test]
    fn deleting_needs_no_elements() {
        let (_, mut keyspace) = on_disk();
        keyspace.begin_batch(99, 1);
        assert_eq!(keyspace.delete(place_hash(keyspace.index.seed(), b"big"), b"big"), Ok(true));
        assert!(keyspace.held_bytes() < 500, "{} bytes", keyspace.held_bytes());
    }
}
