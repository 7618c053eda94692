//! Encodes and applies the keys that migrate between shards. Big values travel in pieces.
//!
//! ```text
//! items   ( key │ kind u8 │ … ) …
//! kind    0 it does not exist
//!         1 a string: raw u8 │ expiry u64, 0 for none │ value
//!         n a collection (tag + 1): encoding u8 │ expiry u64 │ aux │ count │ count × ( sub │ val )
//!         255 a part of a value, see `keyspace/change_tracker.rs`
//! ```
//!
//! Numbers without a type are varints; byte strings carry a varint length.

use crate::db::Db;
use crate::error::Error;
use crate::keyspace::Expiry;
use crate::keyspace::change_tracker::{self, ChangeTracker};
use crate::keyspace::fetching::Wait;
use crate::keyspace::migration_reads::Step;
use crate::place::group;
use crate::place::{Part, place_hash};
use crate::types::merge;
pub use crate::types::unmergeable::Unmergeable;
use crate::value::Value;
use crate::value::entry::{Entry, Kind};
use crate::value::sorted::Sorted;
use quorate_base::Millis;
use quorate_base::ShardId;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::limits::VALUE_BYTES_MAX;

/// Keys scanned per step.
const KEYS_MAX: usize = 512;

/// The kind of an item that is a part of a value.
const PART: u8 = 255;

/// Size limits of one piece.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Approximate size in bytes.
    pub bytes: usize,
    /// Elements of one value that are loaded for it at once.
    pub loads: usize,
}

/// Appends a key with its value and expiry, or that it does not exist.
pub(crate) fn put_item(items: &mut Vec<u8>, key: &[u8], found: Option<(Value, Option<Millis>)>) {
    put_bytes(items, key);
    let Some((value, expiry)) = found else { return items.push(0) };
    let expiry = expiry.unwrap_or(0).to_le_bytes();
    match value {
        Value::String(bytes, raw) => {
            items.extend([1, u8::from(raw)]);
            items.extend(expiry);
            put_bytes(items, &bytes);
        }
        Value::Coll { kind, encoding, aux, elements } => {
            items.extend([kind as u8 + 1, encoding]);
            items.extend(expiry);
            put_bytes(items, &aux);
            put_varint(items, elements.len() as u64);
            for (sub, val) in elements.iter() {
                put_bytes(items, sub);
                put_bytes(items, val);
            }
        }
    }
}

impl Db {
    /// Runs a step of a migration, which includes expired keys: no shard has sent their `expired` event
    /// yet, and in an eventual space the clock of one replica does not decide that a key is gone.
    fn migrating<T>(&mut self, shard: ShardId, step: impl FnOnce(&mut Self) -> T) -> T {
        let keeps = self.shard(shard).keep_expired(true);
        let result = step(self);
        self.shard(shard).keep_expired(keeps);
        result
    }

    /// Appends the next piece of `part` from the source `shard` to `items`, up to about `limits`:
    /// first keys that changed since they were copied, then further keys from the place `from`,
    /// which advances. Values that are slow to load are requested in the background and left for
    /// later pieces. Returns true if nothing is left for now. Change tracking must have started
    /// before the first piece.
    pub fn migrate_piece(
        &mut self,
        shard: ShardId,
        part: &Part,
        from: &mut Option<u64>,
        limits: Limits,
        items: &mut Vec<u8>,
    ) -> Result<bool, Error> {
        self.migrating(shard, |db| db.fill_piece(shard, part, from, limits, items))
    }

    fn fill_piece(
        &mut self,
        shard: ShardId,
        part: &Part,
        from: &mut Option<u64>,
        limits: Limits,
        items: &mut Vec<u8>,
    ) -> Result<bool, Error> {
        let bytes_max = limits.bytes;
        let mut far = Vec::new();
        let Some(tracker) = self.shard(shard).interest().tracker() else { return Ok(false) };
        let mut later = std::mem::take(&mut tracker.changed);
        // Reserve half of the piece for uncopied keys, so that writes cannot starve the copy.
        let is_copying = from.is_some() || tracker.is_unfinished();
        let sends_whole = tracker.keeps_strings_whole;
        let changes_max = if is_copying { bytes_max / 2 } else { bytes_max };
        while items.len() < changes_max
            && far.len() < KEYS_MAX
            && let Some(key) = later.pop_first()
        {
            let place = self.map().place(&key).hash;
            let was_copied = from.is_none_or(|from| place < from);
            if !was_copied || !part.contains(place, &key) {
                continue;
            } else if self.shard(shard).request_step(place, &key, Step::Send) != Wait::No {
                far.push(key);
            } else if !self.migrate_changed(shard, &key, changes_max, items)? {
                later.insert(key);
            }
        }
        later.extend(far);
        // One value that cannot be split may have filled both halves, and would again in every piece.
        let is_overfull = sends_whole && items.len() >= bytes_max;
        let bytes_max = if is_overfull { items.len() + bytes_max } else { bytes_max };
        let limits = Limits { bytes: bytes_max, ..limits };
        let has_room = self.migrate_more(shard, bytes_max, items)?;
        if let Some(place) = from.filter(|_| has_room) {
            *from = self.migrate_some(shard, part, place, limits, items)?;
            self.migrate_more(shard, bytes_max, items)?;
        }
        let Some(tracker) = self.shard(shard).interest().tracker() else { return Ok(false) };
        if from.is_none() {
            tracker.note_all_copied();
        }
        let is_all = from.is_none() && later.is_empty() && !tracker.is_unfinished();
        tracker.changed.append(&mut later);
        Ok(is_all)
    }

    /// Appends keys of `part` from the place `from` until `items` is full or a big value is
    /// started, which [`Db::migrate_more`] continues. Returns the place to resume at, if any.
    fn migrate_some(
        &mut self,
        shard: ShardId,
        part: &Part,
        from: u64,
        limits: Limits,
        items: &mut Vec<u8>,
    ) -> Result<Option<u64>, Error> {
        let end = part.places().end;
        let seed = self.map().seed();
        let mut names: Vec<(u64, Vec<u8>)> = Vec::new();
        let keyspace = self.get(shard).expect("the caller holds the shard");
        let (_, next) = keyspace.walk(from, KEYS_MAX, &mut |name, _| {
            let place = place_hash(seed, name);
            if place < end && part.contains(place, name) {
                names.push((place, name.to_vec()));
            }
        })?;
        // A scan resumes only at a group boundary, so copy whole groups. Later deletions are
        // tracked.
        for (nth, keys) in names.chunk_by(|a, b| group(a.0) == group(b.0)).enumerate() {
            let start = keys[0].0;
            let tracker = self.shard(shard).interest().tracker();
            let is_full = items.len() >= limits.bytes || tracker.is_some_and(|t| t.is_unfinished());
            let mut goes = !is_full || nth == 0;
            for (place, name) in keys {
                goes = goes && self.shard(shard).want(*place, name, limits.loads)?;
            }
            if !goes {
                return Ok(Some(start));
            }
            for (_, name) in keys {
                self.migrate_changed(shard, name, limits.bytes, items)?;
            }
        }
        Ok(next.filter(|next| *next < end))
    }

    /// Appends an uncopied or changed key. For a big value, appends the changes to its copied part,
    /// up to `bytes_max`, and returns false if more remain.
    fn migrate_changed(
        &mut self,
        shard: ShardId,
        key: &[u8],
        bytes_max: usize,
        items: &mut Vec<u8>,
    ) -> Result<bool, Error> {
        let big = self.big_value(shard, key, Step::Send, |tracker, entry| {
            tracker.takes(key, entry).then(|| {
                let before = items.len();
                put_bytes(items, key);
                items.push(PART);
                let head = items.len();
                let is_all = tracker.put_changes(key, entry, bytes_max, items);
                if items.len() == head {
                    items.truncate(before);
                }
                is_all
            })
        })?;
        match big.flatten() {
            Some(is_all) => Ok(is_all),
            None => self.migrate_key(shard, key, items).map(|()| true),
        }
    }

    /// Continues unfinished big values. Returns whether all are finished and `items` has room.
    fn migrate_more(
        &mut self,
        shard: ShardId,
        bytes_max: usize,
        items: &mut Vec<u8>,
    ) -> Result<bool, Error> {
        let mut last = None;
        while items.len() < bytes_max
            && let Some(key) =
                self.shard(shard).interest().tracker().and_then(ChangeTracker::next_unfinished)
        {
            let place = self.map().place(&key).hash;
            // The next page is requested with the next piece, so that the last one can be unloaded meanwhile.
            if last.as_ref() == Some(&key)
                || self.shard(shard).request_step(place, &key, Step::Continue) != Wait::No
            {
                return Ok(false);
            }
            let found = self.big_value(shard, &key, Step::Continue, |tracker, entry| {
                put_bytes(items, &key);
                items.push(PART);
                tracker.put_more(&key, entry, bytes_max, items);
            })?;
            if found.is_none() {
                self.migrate_key(shard, &key, items)?;
            }
            last = Some(key);
        }
        Ok(items.len() < bytes_max)
    }

    /// Calls `f` with the change tracker and the entry of `key`. Returns `None` if either is gone.
    fn big_value<T>(
        &mut self,
        shard: ShardId,
        key: &[u8],
        step: Step<'_>,
        f: impl FnOnce(&mut ChangeTracker, &Entry) -> T,
    ) -> Result<Option<T>, Error> {
        let place = place_hash(self.map().seed(), key);
        let keyspace = self.shard(shard);
        keyspace.load_step(place, key, step)?;
        let now = keyspace.expired_until();
        let entry = keyspace.index.get(place, key).filter(|entry| entry.is_live(now));
        let Some(tracker) = keyspace.interest.tracker() else { return Ok(None) };
        if entry.is_none() {
            tracker.forget(key);
        }
        Ok(entry.map(|entry| f(tracker, entry)))
    }

    /// Appends one key of `shard` as it is now.
    pub fn migrate_key(
        &mut self,
        shard: ShardId,
        key: &[u8],
        items: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let before = self.pin(Some(shard));
        let found = self.value(key);
        self.pin(before);
        put_item(items, key, found?);
        Ok(())
    }

    /// Queues reads of what [`Db::take_in`] lacks for `items`.
    pub fn request_items(&mut self, shard: ShardId, items: &[u8]) -> Wait {
        let (mut reader, mut used, mut wait) = (Reader::new(items), Vec::new(), Wait::No);
        while let Some((key, item)) = self.next_item(shard, &mut reader) {
            let place = self.map().place(key).hash;
            let step = if let Item::Part(part) = &item { part.step() } else { Step::Replace };
            wait = wait.max(self.shard(shard).request_step(place, key, step));
            used.push((place, key));
        }
        for (place, key) in used.into_iter().filter(|_| wait != Wait::No) {
            self.shard(shard).fetching.pin(place, key);
        }
        wait
    }

    /// Applies `items` to the target `shard`, replacing existing keys. Returns `None` if they are
    /// malformed.
    pub fn take_in(&mut self, shard: ShardId, items: &[u8]) -> Result<Option<()>, Error> {
        let before = self.pin(Some(shard));
        let events = self.shard(shard).noted.len();
        let mut reader = Reader::new(items);
        let mut result = Ok(Some(()));
        while !reader.is_empty() && matches!(result, Ok(Some(()))) {
            result = self.migrating(shard, |db| match db.next_item(shard, &mut reader) {
                None => Ok(None),
                Some((key, Item::Absent)) => db.delete(key).map(|_| Some(())),
                Some((key, Item::Whole(value, expiry))) => {
                    db.put_value(key, value, expiry).map(Some)
                }
                Some((key, Item::Part(part))) => {
                    let (place, keyspace) = db.at(key);
                    keyspace.load_step(place, key, part.step())?;
                    keyspace.is_demand_loaded = true;
                    let taken = db.take_part(key, &part);
                    db.shard(shard).is_demand_loaded = false;
                    taken
                }
            });
        }
        // A key that moves is not new to clients.
        self.shard(shard).noted.take_back(events);
        self.pin(before);
        result
    }

    /// Decodes an item, without the elements that an eventual `shard` derives itself.
    fn next_item<'a>(
        &mut self,
        shard: ShardId,
        reader: &mut Reader<'a>,
    ) -> Option<(&'a [u8], Item<'a>)> {
        let (key, mut item) = item(reader)?;
        if let Item::Part(part) = &mut item
            && self.shard(shard).eventual().is_some()
        {
            part.changes.retain(|(sub, _)| !merge::is_derived(part.kind, sub));
        }
        Some((key, item))
    }

    fn take_part(&mut self, key: &[u8], part: &ValuePart<'_>) -> Result<Option<()>, Error> {
        if part.replaces {
            self.delete(key)?;
        }
        if part.kind == Kind::String {
            if part.replaces {
                self.set_string(key, b"", Expiry::Never, true)?;
            } else if !self.exists(key)? {
                // An earlier piece set the expiry, which has passed.
                return Ok(Some(()));
            }
            for (name, bytes) in &part.changes {
                let offset = change_tracker::block_offset(name);
                let end = offset.and_then(|at| at.checked_add(bytes.map_or(0, <[u8]>::len)));
                let (Some(offset), Some(bytes), true) =
                    (offset, bytes, end.is_some_and(|end| end <= VALUE_BYTES_MAX))
                else {
                    return Ok(None);
                };
                self.patch_string(key, offset, bytes)?;
            }
        } else {
            let mut coll = match self.open(key, part.kind) {
                Err(Error::WrongType) => return Ok(None),
                opened => opened?,
            };
            if coll.replica().is_none() {
                coll.touch();
                for (sub, val) in &part.changes {
                    coll.replace_named(sub, *val);
                }
                coll.set_encoding(part.encoding);
                coll.set_aux(part.aux);
            } else if !part.changes.is_empty() {
                // The other replicas derive the rest from the elements, and this one must end up equal.
                part.changes.iter().for_each(|(sub, val)| merge::place(&mut coll, sub, *val));
                coll.set_encoding(part.encoding.max(coll.encoding()));
            }
        }
        if self.entry_untouched(key)?.is_some_and(|entry| entry.expiry() != part.expiry) {
            self.set_expiry(key, part.expiry)?;
        }
        Ok(Some(()))
    }

    /// Deletes up to `limit` keys of `part` from the place `from` on, regardless of ownership.
    /// Returns their number and the place to resume at, if any.
    pub fn drop_some(
        &mut self,
        shard: ShardId,
        part: &Part,
        from: u64,
        limit: usize,
    ) -> Result<(usize, Option<u64>), Error> {
        let end = part.places().end;
        let seed = self.map().seed();
        let mut names: Vec<Vec<u8>> = Vec::new();
        let (_, next) = self.migrating(shard, |db| {
            db.shard(shard).walk_hidden(None, from, limit, &mut |name, _| {
                if part.contains(place_hash(seed, name), name) {
                    names.push(name.to_vec());
                }
            })
        })?;
        let before = self.pin(Some(shard));
        let mut dropped = Ok(0);
        for name in &names {
            dropped = self.migrating(shard, |db| db.delete(name)).map(|_| names.len());
            if dropped.is_err() {
                break;
            }
        }
        self.pin(before);
        Ok((dropped?, next.filter(|next| *next < end)))
    }
}

impl Db {
    /// Drops all keys of `shard`, regardless of ownership.
    pub fn drop_all(&mut self, shard: ShardId) {
        self.shard(shard).clear();
    }
}

/// Returns the keys that `items` continue.
pub fn continued_keys(items: &[u8]) -> Vec<Vec<u8>> {
    let mut reader = Reader::new(items);
    let mut keys = Vec::new();
    while let Some((key, item)) = item(&mut reader) {
        if matches!(item, Item::Part(part) if !part.replaces) {
            keys.push(key.to_vec());
        }
    }
    keys
}

/// Returns the first key among `items` that no eventual space can take.
pub fn first_unmergeable(items: &[u8]) -> Option<(&[u8], Unmergeable)> {
    let mut reader = Reader::new(items);
    std::iter::from_fn(|| item(&mut reader)).find_map(|(key, item)| {
        let (kind, aux) = match &item {
            Item::Whole(Value::Coll { kind, aux, .. }, _) => (*kind, &aux[..]),
            Item::Part(part) => (part.kind, part.aux),
            _ => return None,
        };
        Some((key, Unmergeable::of(kind, aux)?))
    })
}

enum Item<'a> {
    Absent,
    Whole(Value, Option<Millis>),
    Part(ValuePart<'a>),
}

/// A piece of a big value.
struct ValuePart<'a> {
    /// This is the first piece.
    replaces: bool,
    kind: Kind,
    encoding: u8,
    expiry: Option<Millis>,
    aux: &'a [u8],
    /// Elements and their values; `None` for a removal.
    changes: Vec<(&'a [u8], Option<&'a [u8]>)>,
}

impl ValuePart<'_> {
    fn step(&self) -> Step<'_> {
        if self.replaces { Step::Replace } else { Step::Apply(&self.changes) }
    }
}

fn item<'a>(reader: &mut Reader<'a>) -> Option<(&'a [u8], Item<'a>)> {
    let (key, tag) = (reader.bytes()?, reader.u8()?);
    match tag {
        0 => return Some((key, Item::Absent)),
        PART => return Some((key, Item::Part(value_part(reader)?))),
        _ => {}
    }
    let (encoding, expiry) = (reader.u8()?, reader.u64()?);
    let expiry = (expiry != 0).then_some(expiry);
    if tag == 1 {
        let value = Value::String(reader.bytes()?.to_vec(), encoding == 1);
        return Some((key, Item::Whole(value, expiry)));
    }
    let (kind, aux) = (Kind::from_tag(tag - 1)?, reader.bytes()?.to_vec());
    let mut elements = Sorted::default();
    for _ in 0..reader.varint()? {
        elements.put(reader.bytes()?, reader.bytes()?, 0);
    }
    Some((key, Item::Whole(Value::Coll { kind, encoding, aux, elements }, expiry)))
}

fn value_part<'a>(reader: &mut Reader<'a>) -> Option<ValuePart<'a>> {
    let (replaces, tag) = (reader.u8()? != 0, reader.u8()?);
    let (kind, encoding) = (Kind::from_tag(tag.checked_sub(1)?)?, reader.u8()?);
    let (expiry, aux) = (Some(reader.u64()?).filter(|at| *at != 0), reader.bytes()?);
    let mut changes = Vec::new();
    loop {
        changes.push(match reader.u8()? {
            0 => break,
            change_tracker::PUT => (reader.bytes()?, Some(reader.bytes()?)),
            change_tracker::REMOVE => (reader.bytes()?, None),
            _ => return None,
        });
    }
    Some(ValuePart { replaces, kind, encoding, expiry, aux, changes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::slot_ownership::{Role, Share};
    use crate::testing::{Harness, KeyDump, MemoryTable, dump, fetch, open};
    use quorate_base::Prng;

    /// Changes one of a few keys, to something longer or shorter.
    fn change(h: &mut Harness, prng: &mut Prng) {
        let key = format!("k{}", prng.below(6));
        let (sub, at) = (prng.below(200), prng.below(900));
        let text = "x".repeat(1 + prng.below(40) as usize);
        let command = match prng.below(40) {
            0 => format!("DEL {key}"),
            1 => format!("SET {key} {}", text.repeat(20)),
            2 => format!("SET {key} {text}"),
            3 => format!("RENAME {key} k{}", prng.below(6)),
            4 => format!("PEXPIRE {key} {}", 1 + prng.below(2_000)),
            5 => format!("PERSIST {key}"),
            6..12 => format!("SETRANGE {key} {at} {text}"),
            12..15 => format!("APPEND {key} {text}"),
            15..22 => format!("HSET {key} {sub} {text} {} {text}", sub + 1),
            22..25 => format!("HDEL {key} {sub} {} {}", sub + 1, sub + 2),
            25..28 => format!("RPUSH {key} {text} {sub}"),
            28 => format!("LPOP {key} 3"),
            29..33 => format!("ZADD {key} {at} {sub} {sub} {at}"),
            33..36 => format!("SADD {key} {text} {sub}"),
            36 => format!("SPOP {key}"),
            _ => format!("XADD {key} * {sub} {text}"),
        };
        h.run(&command);
        h.now += prng.below(30);
    }

    /// Dumps the keys that are live at `now`, without shard-local details.
    fn live(db: &mut Db, now: Millis) -> Vec<KeyDump> {
        let mut entries = dump(db.shard(0)).entries;
        entries.retain(|entry| entry.expiry.is_none_or(|at| at > now));
        for entry in &mut entries {
            entry.version = 0;
            if let Some(coll) = &mut entry.coll {
                coll.0 = 0;
            }
            if let Some(string) = &mut entry.string {
                string.1 = false;
            }
        }
        entries
    }

    /// Leaves a shard in its table only.
    fn unload(h: &mut Harness) {
        unload_at(&mut h.db, &h.tables[0], h.index - 1);
    }

    fn unload_at(db: &mut Db, table: &MemoryTable, applied: u64) {
        let keyspace = db.shard(0);
        let flush = keyspace.flush_now(applied, 1);
        table.apply(&flush);
        keyspace.flushed(flush.mark);
        keyspace.unload();
    }

    #[test]
    fn big_collections_pass_through_the_memory_of_both_shards_in_pages() {
        let (mut source, table) = (Harness::new(1), MemoryTable::default());
        let mut target = open(std::slice::from_ref(&table));
        for line in ["HSET h # v", "ZADD z # #", "XADD x # f v", "RPUSH l #"] {
            (1..1_000).for_each(|n| drop(source.run(&line.replace('#', &n.to_string()))));
        }
        let (limits, mut from) = (Limits { bytes: 500, loads: 20 }, Some(0));
        let part = Part { prefix: Vec::new(), first: 0, last: 16_383 };
        source.db.shard(0).interest().begin_change_tracking(limits.bytes);
        for index in 1.. {
            unload(&mut source);
            fetch(source.db.shard(0), 20);
            let (mut items, reads) = (Vec::new(), table.reads());
            let is_all = source.db.migrate_piece(0, &part, &mut from, limits, &mut items).unwrap();
            while target.request_items(0, &items) != Wait::No {
                fetch(target.shard(0), 20);
            }
            target.shard(0).begin_batch(index, source.now);
            assert_eq!((target.take_in(0, &items), table.reads()), (Ok(Some(())), reads));
            target.shard(0).take_batch();
            let bytes = source.db.shard(0).held_bytes() + target.shard(0).held_bytes();
            assert!(bytes < 15_000 && index < 5_000, "{bytes} bytes at piece {index}");
            unload_at(&mut target, &table, index);
            if is_all {
                break;
            }
        }
        assert_eq!(live(&mut target, source.now), live(&mut source.db, source.now));
    }

    #[test]
    fn a_follower_keeps_an_expired_collection_that_its_leader_continues() {
        let mut h = Harness::with_replica(1);
        h.run("HSET k f 1");
        h.run("PEXPIRE k 5");
        h.now += 9;
        h.db.shard(0).keep_expired(true);
        h.check("HSET k g 2", ":1|");
        h.check_replica();
    }

    #[test]
    fn a_key_that_expires_after_it_was_sent_is_deleted_at_the_target() {
        let mut source = Harness::new(1);
        source.run("SET k v PX 100");
        let limits = Limits { bytes: 1_000, loads: usize::MAX };
        source.db.shard(0).interest().begin_change_tracking(limits.bytes);
        let part = Part { prefix: Vec::new(), first: 0, last: 16_383 };
        let (mut from, mut items) = (Some(0), Vec::new());
        assert!(source.db.migrate_piece(0, &part, &mut from, limits, &mut Vec::new()).unwrap());
        source.now += 200;
        assert_eq!(source.change(0, |keyspace| keyspace.expire_due(10, &|_| false)), 1);
        assert!(source.db.migrate_piece(0, &part, &mut from, limits, &mut items).unwrap());
        assert!(matches!(item(&mut Reader::new(&items)), Some((b"k", Item::Absent))));
    }

    #[test]
    #[ignore = "long"]
    fn the_target_matches_the_source_under_concurrent_writes() {
        for seed in 0..400 {
            let mut prng = Prng::new(seed);
            let mut source = Harness::new(1);
            let tables = [0, 1].map(|_| MemoryTable::default());
            let mut targets = tables.clone().map(|table| open(&[table]));
            (0..300).for_each(|_| change(&mut source, &mut prng));
            let bytes_max = 1 + prng.below(600) as usize;
            let loads = if prng.below(2) == 0 { usize::MAX } else { prng.below(40) as usize };
            let ahead = prng.below(2) * 500;
            let part = Part { prefix: Vec::new(), first: 0, last: 16_383 };
            source.db.shard(0).interest().begin_change_tracking(bytes_max);
            // Half a sorted set is valid only while it is hidden.
            for target in targets.iter_mut().filter(|_| loads < usize::MAX) {
                let share =
                    Share { id: 1, other: 1, part: part.clone(), role: Role::Incoming(1), keys: 0 };
                target.shard(0).ownership.put(share);
            }
            let (mut from, mut index) = (Some(0), 0);
            loop {
                index += 1;
                assert!(index < 20_000, "seed {seed} does not end");
                match index {
                    0..200 => (0..prng.below(5)).for_each(|_| change(&mut source, &mut prng)),
                    200 => source.db.shard(0).interest().tracker().unwrap().finish(),
                    _ => {}
                }
                source.expire_due(0, 10);
                if loads < usize::MAX && prng.below(8) == 0 {
                    unload(&mut source);
                }
                fetch(source.db.shard(0), 1 + prng.below(60) as usize);
                let mut items = Vec::new();
                let limits = Limits { bytes: bytes_max, loads };
                let is_all =
                    source.db.migrate_piece(0, &part, &mut from, limits, &mut items).unwrap();
                assert!(items.len() < 2 * bytes_max + 1_000, "seed {seed}: {} bytes", items.len());
                let [leader, follower] = &mut targets;
                leader.shard(0).begin_batch(index, source.now + ahead);
                assert_eq!(leader.take_in(0, &items), Ok(Some(())), "seed {seed}");
                leader.shard(0).expire_due(10, &|_| false);
                let batch = leader.shard(0).take_batch();
                follower.shard(0).replay(index, &batch).unwrap();
                for (target, table) in targets.iter_mut().zip(&tables) {
                    if loads < usize::MAX && prng.below(3) == 0 {
                        unload_at(target, table, index);
                    }
                }
                if is_all && index > 200 {
                    break;
                }
            }
            let now = source.now + ahead;
            let expected = live(&mut source.db, now);
            assert!(!expected.is_empty(), "seed {seed}");
            for target in &mut targets {
                assert_eq!(live(target, now), expected, "seed {seed}");
            }
        }
    }
}
