//! Walking the keys of shards in place order, for SCAN, KEYS and RANDOMKEY.
//!
//! ```text
//! cursor u64 = 0 (1 bit) │ 255 (8) │ slot (14) │ high bits of the hash (31) │ 0 (10)
//! ```
//!
//! A cursor is a place hash without its low bits; the scan has returned every key before it, in
//! every space. All keys that share a cursor (a *group*) are returned in one call. A key's place
//! never changes, so a key that exists throughout the scan is returned, even if it is unloaded or
//! migrates. Cursors are stateless: any node can resume one.
//!
//! The top bit is 0 for clients that parse cursors as signed integers. The low bits are 0 for
//! clients that use 64-bit floats, as JavaScript does: the digits they send round to the original
//! cursor. Any other number restarts the scan.

use crate::cost;
use crate::db::Db;
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::keyspace::fetching::Wait;
use crate::keyspace::index::SEGMENT_KEYS_MAX;
use crate::keyspace::listing::{Head, Query};
use crate::parse::glob;
use crate::place::Place;
use crate::place::database::name_in;
use crate::place::{GROUP_BITS, group, group_start};
use crate::place::{PLACES, place_hash};
use crate::table::TableError;
use crate::value::entry::Entry;
use crate::value::entry::Kind;
use quorate_base::slot::slot_of;
use quorate_base::{Prng, ShardId};
use smallvec::smallvec;
use std::ops::{ControlFlow, Range};

/// Bits of a cursor that are 0.
const CLEAR_BITS: u32 = 10;
/// The high bits that distinguish a cursor from any other number.
const MARK: u64 = 0xff << 55;
/// Keys per step of a full scan: one segment, which is sorted as a whole.
const STEP_KEYS: usize = SEGMENT_KEYS_MAX;
/// How often RANDOMKEY draws before it looks for any live key.
const DRAWS_MAX: usize = 16;

/// RANDOMKEY draws from a page of about this many stored keys.
const DRAWN_KEYS: usize = 16;

/// The pages without a live key that are fetched for RANDOMKEY.
/// At the bound: the whole table is searched.
const EMPTY_PAGES_MAX: usize = 16;

/// Called with each live key and its type.
pub(crate) type VisitKey<'a> = dyn FnMut(&[u8], Kind) + 'a;

/// The cursor of a walk that has come to the group of `place`; 0 at the end.
pub fn cursor_at(place: u64) -> u64 {
    if place < PLACES { MARK | group(place) << CLEAR_BITS } else { 0 }
}

/// Inverse of [`cursor_at`]. Returns `None` for any other number.
pub fn place_at(cursor: u64) -> Option<u64> {
    let nearest = cursor as f64 as u64;
    (nearest & MARK == MARK && nearest < PLACES)
        .then_some((nearest ^ MARK) << (GROUP_BITS - CLEAR_BITS))
}

impl Keyspace {
    /// Visits live keys from the group of `from` on, examining whole groups and about `limit` keys
    /// (at least 1). Skips keys hidden by a migration. Returns the number examined and the place to
    /// resume at, if any.
    pub(crate) fn walk(
        &self,
        from: u64,
        limit: usize,
        visit: &mut VisitKey<'_>,
    ) -> Result<(usize, Option<u64>), TableError> {
        self.walk_for(None, from, limit, visit)
    }

    /// Like [`Keyspace::walk`], but may skip the keys that `search` does not ask for.
    fn walk_for(
        &self,
        search: Option<&Query>,
        from: u64,
        limit: usize,
        visit: &mut VisitKey<'_>,
    ) -> Result<(usize, Option<u64>), TableError> {
        if self.ownership.is_plain() {
            return self.walk_hidden(search, from, limit, visit);
        }
        self.walk_hidden(search, from, limit, &mut |name, kind| {
            if !self.ownership.hides(place_hash(self.index.seed(), name), name) {
                visit(name, kind);
            }
        })
    }

    /// Like [`Keyspace::walk_for`], but includes keys hidden by a migration.
    pub(crate) fn walk_hidden(
        &self,
        search: Option<&Query>,
        from: u64,
        limit: usize,
        visit: &mut VisitKey<'_>,
    ) -> Result<(usize, Option<u64>), TableError> {
        self.walk_heads(search, from, limit, |_, name, head| visit(name, head.kind))
    }

    /// Like [`Keyspace::walk_hidden`], but visits each key's place, name and head.
    pub(crate) fn walk_heads(
        &self,
        search: Option<&Query>,
        from: u64,
        limit: usize,
        mut visit: impl FnMut(u64, &[u8], Head),
    ) -> Result<(usize, Option<u64>), TableError> {
        let from = group(from) << GROUP_BITS;
        if let Some(entries) = self.ordered_from(from) {
            return Ok(self.walk_ordered(entries, limit, visit));
        }
        let (stored, stored_next) =
            if self.resident { (Vec::new(), None) } else { self.table_keys(from, limit, search)? };
        let (mut held, mut held_next) = (Vec::new(), Some(from));
        while let Some(start) = held_next {
            let open = held.last().map_or(group(from), |&(place, _)| group(place));
            // With a key beyond the last group, the cursor does not depend on the index's segments.
            let has_next = held.len() > limit && open > group(held[limit.max(1) - 1].0);
            if has_next && group(start) > open {
                break;
            }
            held_next = self.index.some_from(start, limit, GROUP_BITS, &mut held);
        }
        // Both memory and table have been read up to this group.
        let known = [stored_next, held_next].into_iter().flatten().min();
        let mut keys: Vec<(u64, &[u8], Option<Head>)> = Vec::with_capacity(held.len());
        keys.extend(held.iter().map(|&(place, entry)| {
            (place, entry.key(), self.shows_live(entry).then(|| Head::of(entry)))
        }));
        for key in &stored {
            // Memory wins: it holds a newer value or a tombstone.
            if self.index.get(key.place, &key.name).is_none() {
                let live = key.head.expiry.is_none_or(|at| at > self.expired_until());
                keys.push((key.place, &key.name, live.then_some(key.head)));
            }
        }
        if !stored.is_empty() {
            keys.sort_unstable_by_key(|&(place, ..)| place);
        }
        let mut looked = 0;
        let mut last = None;
        for (place, name, head) in keys {
            if known.is_some_and(|known| group(place) >= group(known)) {
                break;
            }
            if looked >= limit && last.is_some_and(|last| group(last) < group(place)) {
                return Ok((looked, Some(place)));
            }
            (looked, last) = (looked + 1, Some(place));
            if let Some(head) = head {
                visit(place, name, head);
            }
        }
        Ok((looked, known))
    }

    fn walk_ordered<'a>(
        &self,
        entries: impl Iterator<Item = (u64, &'a Entry)>,
        limit: usize,
        mut visit: impl FnMut(u64, &[u8], Head),
    ) -> (usize, Option<u64>) {
        let (mut looked, mut last) = (0, 0);
        for (place, entry) in
            entries.take_while(|it| cost::charge(cost::LOOKUP + 2 * it.1.key().len()))
        {
            if looked >= limit && group(last) < group(place) {
                return (looked, Some(place));
            }
            (looked, last) = (looked + 1, place);
            if self.shows_live(entry) {
                visit(place, entry.key(), Head::of(entry));
            }
        }
        (looked, None)
    }

    /// The ranges in which the next draw looks for live keys: from a random place on, wrapping around.
    fn draw_ranges(&self, places: &Range<u64>) -> [Range<u64>; 2] {
        let start = places.start + self.next_draw.get() % (places.end - places.start);
        [start..u64::MAX, places.start..start]
    }

    /// Returns a random live key, if there is any. `all` is the search for all keys.
    fn draw(
        &self,
        all: &Query,
        places: &Range<u64>,
        prng: &mut Prng,
    ) -> Result<Option<Vec<u8>>, TableError> {
        let (mut keys, mut pages) = (Vec::new(), 0..EMPTY_PAGES_MAX);
        for mut range in self.draw_ranges(places) {
            while keys.is_empty() && !range.is_empty() {
                let limit = pages.next().map_or(STEP_KEYS, |_| DRAWN_KEYS);
                let (_, next) = self.walk_for(Some(all), range.start, limit, &mut |name, _| {
                    keys.push(name.to_vec());
                })?;
                range.start = next.unwrap_or(u64::MAX);
            }
        }
        if keys.is_empty() {
            return Ok(None);
        }
        self.next_draw.set(prng.next_u64());
        Ok(Some(keys.swap_remove(prng.below(keys.len() as u64) as usize)))
    }

    fn request_draw(&mut self, all: &Query, places: &Range<u64>) -> Result<(), Wait> {
        let (mut is_found, mut pages) = (false, 0..EMPTY_PAGES_MAX);
        for mut range in self.draw_ranges(places) {
            while !is_found && !range.is_empty() {
                if pages.next().is_none() || self.has_list(all) {
                    return self.request_list(all).map(drop);
                }
                self.request_page(range.start, DRAWN_KEYS)?;
                // The command reports a read error.
                let walked = self.walk(range.start, DRAWN_KEYS, &mut |_, _| is_found = true);
                // This look does not count as a use of the page.
                self.request_page(range.start, DRAWN_KEYS)?;
                range.start = walked.ok().and_then(|it| it.1).unwrap_or(u64::MAX);
            }
        }
        Ok(())
    }
}

impl Db {
    /// The number of keys of a database, expired ones included until they are removed.
    pub fn keys(&self, database: u8) -> u64 {
        self.seen(database).inspect(|k| k.observe_all()).map(Keyspace::keys).sum()
    }

    /// Whether `key` is in memory and [`Db::keys`] counts it.
    pub fn is_counted(&self, key: &[u8]) -> bool {
        let Place { shard, hash } = self.locate(key);
        self.get(shard).is_some_and(|keyspace| {
            keyspace.index.get(hash, key).is_some_and(|entry| !entry.is_tomb())
                && !keyspace.ownership.hides(hash, key)
        })
    }

    /// Runs one SCAN step from `cursor`, examining about `count` keys per space. Returns the next
    /// cursor, or 0 at the end. All visible shards must be present.
    pub(crate) fn scan(
        &self,
        database: u8,
        cursor: u64,
        count: usize,
        visit: &mut VisitKey<'_>,
    ) -> Result<u64, Error> {
        let mut from = place_at(cursor).unwrap_or(0);
        let mut left = count;
        while from < PLACES && left > 0 {
            let (shards, end) = match self.only() {
                Some(only) => (smallvec![only], PLACES),
                None => self.map().holders(database, from),
            };
            let (looked, next) = match shards[..] {
                [shard] => self.here(shard).walk(from, left, visit)?,
                _ => self.walk_side_by_side(&shards, from..end, left, visit)?,
            };
            if let Some(next) = next.filter(|next| *next < end) {
                return Ok(cursor_at(next));
            }
            left = left.saturating_sub(looked);
            from = end;
        }
        Ok(cursor_at(from))
    }

    /// Requests the stored keys that [`Db::scan`] will list.
    pub(crate) fn request_scan(&mut self, database: u8, cursor: u64, count: usize) -> Wait {
        let (mut from, mut listed) = (place_at(cursor).unwrap_or(0), 0);
        while from < PLACES && listed < count {
            let (shards, end) = self.only().map_or_else(
                || self.map().holders(database, from),
                |only| (smallvec![only], PLACES),
            );
            for shard in shards {
                if self.get(shard).is_some_and(|keyspace| !keyspace.resident()) {
                    match self.shard(shard).request_page(from, count) {
                        Ok(keys) => listed += keys,
                        Err(wait) => return wait,
                    }
                }
            }
            from = end;
        }
        Wait::No
    }

    /// Like [`Keyspace::walk`], for several shards that cover the same places.
    fn walk_side_by_side(
        &self,
        shards: &[ShardId],
        places: Range<u64>,
        limit: usize,
        visit: &mut VisitKey<'_>,
    ) -> Result<(usize, Option<u64>), Error> {
        let (mut looked, mut end, mut found) = (0, places.end, Vec::new());
        for &shard in shards {
            let mut collect = |name: &[u8], kind| found.push((name.to_vec(), kind));
            let (some, next) = self.here(shard).walk(places.start, limit, &mut collect)?;
            looked += some;
            end = next.map_or(end, |next| end.min(group_start(next)));
        }
        // Some shards have not been scanned beyond `end`.
        for (name, kind) in found {
            if place_hash(self.map().seed(), &name) < end {
                visit(&name, kind);
            }
        }
        Ok((looked, Some(end)))
    }

    fn here(&self, shard: ShardId) -> &Keyspace {
        let keyspace = self.get(shard).expect("SCAN has every shard that it sees");
        keyspace.observe_all();
        keyspace
    }

    /// Requests the stored keys for [`Db::each_key`] or [`Db::each_in_slot`].
    pub(crate) fn request_search(&mut self, database: u8, search: &Query) -> Wait {
        let shards = Vec::from_iter(self.seen(database).map(Keyspace::shard));
        shards
            .into_iter()
            .filter_map(|it| self.shard(it).request_list(search).err())
            .max()
            .unwrap_or_default()
    }

    /// Requests the stored keys that [`Db::random_key`] draws from.
    pub(crate) fn request_draw(&mut self, database: u8) -> Wait {
        let cold = self.seen(database).filter(|it| !it.resident() && it.keys() > 0);
        let shards = Vec::from_iter(cold.map(|it| (it.shard(), self.map().places(it.shard()))));
        shards
            .into_iter()
            .filter_map(|(shard, places)| {
                self.shard(shard).request_draw(&Query::all(database), &places).err()
            })
            .max()
            .unwrap_or_default()
    }

    /// Hands the live keys of a database that match `pattern` to `visit`, in order of shards and places.
    pub(crate) fn each_key(
        &self,
        database: u8,
        pattern: &[u8],
        visit: &mut VisitKey<'_>,
    ) -> Result<(), Error> {
        let search = Query::Matching(database, pattern.into());
        for keyspace in self.seen(database) {
            keyspace.observe_all();
            let mut from = Some(0);
            while let Some(place) = from {
                (_, from) =
                    keyspace.walk_for(Some(&search), place, STEP_KEYS, &mut |key, kind| {
                        if glob(pattern, name_in(database, key)) {
                            visit(key, kind);
                        }
                    })?;
            }
        }
        Ok(())
    }

    /// Visits the live keys of a slot in database 0, in shard and place order, until `visit`
    /// breaks.
    pub(crate) fn each_in_slot(
        &self,
        slot: u16,
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let search = Query::Slot(slot);
        let Range { start, end } = search.places();
        for keyspace in self.seen(0) {
            keyspace.observe_all();
            let mut flow = ControlFlow::Continue(());
            let mut from = Some(start);
            while let Some(place) = from.filter(|place| *place < end && flow.is_continue()) {
                (_, from) = keyspace.walk_for(Some(&search), place, STEP_KEYS, &mut |key, _| {
                    let name = name_in(0, key);
                    if flow.is_continue() && slot_of(name) == slot {
                        flow = visit(name);
                    }
                })?;
            }
        }
        Ok(())
    }

    /// A random live key of a database, each about as likely as any other.
    pub(crate) fn random_key(
        &self,
        database: u8,
        prng: &mut Prng,
    ) -> Result<Option<Vec<u8>>, Error> {
        let total = self.keys(database);
        if total == 0 {
            return Ok(None);
        }
        let (all, mut exhausted) = (Query::all(database), Vec::new());
        let mut draw = |keyspace: &Keyspace, prng: &mut Prng| {
            // A draw fails only after it has seen the whole shard.
            if exhausted.contains(&keyspace.shard()) {
                return Ok(None);
            }
            exhausted.push(keyspace.shard());
            keyspace.draw(&all, &self.map().places(keyspace.shard()), prng)
        };
        for _ in 0..DRAWS_MAX {
            let mut nth = prng.below(total);
            let drawn = self.seen(database).find(|k| {
                let here = nth < k.keys();
                nth = nth.saturating_sub(k.keys());
                here
            });
            let keyspace = drawn.expect("the shards hold the total together");
            let key =
                if keyspace.resident() { keyspace.random_key(prng) } else { draw(keyspace, prng)? };
            if key.is_some() {
                return Ok(key);
            }
        }
        let mut others = self.seen(database).filter(|it| it.keys() > 0);
        Ok(others.find_map(|it| draw(it, prng).transpose()).transpose()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Expiry;
    use crate::place::{SpaceMap, SpaceShards};
    use crate::testing::MemoryTable;
    use std::collections::BTreeSet;

    const SEED: u64 = 7;

    fn db() -> (Db, Vec<MemoryTable>) {
        let space = SpaceShards::equal;
        let map = SpaceMap::new(vec![space(0, "", 0, 3), space(5, "s:", 3, 2)], SEED);
        let mut db = Db::new(map);
        let tables: Vec<_> = (0..5).map(|_| MemoryTable::default()).collect();
        for (shard, table) in tables.iter().enumerate() {
            db.insert(Box::new(Keyspace::new(shard as u32, SEED, Box::new(table.clone()))));
        }
        (db, tables)
    }

    fn change(db: &mut Db, index: u64, f: impl FnOnce(&mut Db)) {
        db.iter_mut().for_each(|k| k.begin_batch(index, 1000));
        f(db);
        db.iter_mut().for_each(|k| drop(k.take_batch()));
    }

    fn set(db: &mut Db, key: &str, expiry: crate::Expiry) {
        db.set_string(key.as_bytes(), b"v", expiry, false).expect("no table fails");
    }

    fn flush_and_unload(db: &mut Db, tables: &[MemoryTable], applied: u64) {
        for (keyspace, table) in db.iter_mut().zip(tables) {
            let flush = keyspace.flush_now(applied, 1);
            table.apply(&flush);
            keyspace.flushed(flush.mark);
            keyspace.unload();
        }
    }

    fn scan_all(db: &Db, count: usize) -> Vec<String> {
        let (mut cursor, mut keys) = (0, Vec::new());
        loop {
            let seen = keys.len();
            let next = db
                .scan(0, cursor, count, &mut |k, _| {
                    keys.push(String::from_utf8(k.to_vec()).expect("text"));
                })
                .expect("no table fails");
            assert!(keys.len() - seen <= 2 * count + 8, "{} keys at once", keys.len() - seen);
            assert!(next == 0 || next > cursor, "the cursor goes back from {cursor} to {next}");
            cursor = next;
            if cursor == 0 {
                return keys;
            }
        }
    }

    #[test]
    #[ignore = "long"]
    fn a_scan_meets_each_key_once_wherever_it_lies() {
        let (mut db, tables) = db();
        let name = |n: u32| if n.is_multiple_of(3) { format!("s:{n}") } else { format!("k{n}") };
        change(&mut db, 1, |db| (0..6000).for_each(|n| set(db, &name(n), crate::Expiry::Never)));
        let mut want: BTreeSet<String> = (0..6000).map(name).collect();
        for count in [1, 10, 333, 100_000] {
            let got = scan_all(&db, count);
            assert_eq!(got.len(), want.len(), "COUNT {count}");
            assert_eq!(got.into_iter().collect::<BTreeSet<_>>(), want);
        }
        // Now most of it only in tables, with deletions and additions in memory alone.
        flush_and_unload(&mut db, &tables, 1);
        change(&mut db, 2, |db| {
            for n in 0..500 {
                db.delete(name(n).as_bytes()).expect("no table fails");
                want.remove(&name(n));
                set(db, &name(10_000 + n), crate::Expiry::Never);
                want.insert(name(10_000 + n));
                set(db, &name(20_000 + n), crate::Expiry::At(999));
            }
        });
        for count in [1, 10, 333, 100_000] {
            let got = scan_all(&db, count);
            assert_eq!(got.len(), want.len(), "COUNT {count}");
            assert_eq!(got.into_iter().collect::<BTreeSet<_>>(), want);
        }
        let mut every = BTreeSet::new();
        db.each_key(0, b"*", &mut |k, _| {
            every.insert(String::from_utf8(k.to_vec()).expect("text"));
        })
        .expect("no table fails");
        assert_eq!(every, want);
        let mut prng = Prng::new(3);
        let drawn: BTreeSet<_> =
            (0..200).map(|_| db.random_key(0, &mut prng).expect("no table fails")).collect();
        assert!(drawn.len() > 100, "{} different keys in 200 draws", drawn.len());
        let live = |k: &Option<Vec<u8>>| {
            k.as_ref().is_some_and(|k| want.contains(std::str::from_utf8(k).expect("text")))
        };
        assert!(drawn.iter().all(live));
    }

    #[test]
    fn what_stays_is_returned_whatever_comes_and_goes() {
        for seed in 0..20 {
            let ((mut db, tables), mut prng) = (db(), Prng::new(seed));
            let name = |n: u64| if n % 4 == 1 { format!("s:{n}") } else { format!("{{t}}{n}") };
            change(&mut db, 1, |db| {
                (0..3000).for_each(|n| set(db, &name(n), crate::Expiry::Never));
            });
            let mut missing: BTreeSet<String> = (0..3000).step_by(5).map(name).collect();
            let (mut cursor, mut index) = (0, 1);
            loop {
                let count = 1 + prng.below(100) as usize;
                let mut visit = |key: &[u8], _| {
                    missing.remove(std::str::from_utf8(key).expect("text"));
                };
                cursor = db.scan(0, cursor, count, &mut visit).expect("no table fails");
                if cursor == 0 {
                    break;
                }
                index += 1;
                change(&mut db, index, |db| {
                    for _ in 0..prng.below(40) {
                        let (n, add) = (prng.below(3000), prng.below(2) == 0);
                        if n % 5 == 0 || add {
                            set(db, &name(n), crate::Expiry::Never);
                        } else {
                            db.delete(name(n).as_bytes()).expect("no table fails");
                        }
                    }
                });
                match prng.below(8) {
                    0 => flush_and_unload(&mut db, &tables, index),
                    1 => db.iter_mut().for_each(|keyspace| {
                        keyspace.load_some(500).expect("no table fails");
                    }),
                    _ => {}
                }
            }
            assert!(missing.is_empty(), "seed {seed} missed {missing:?}");
        }
    }

    #[test]
    fn groups_of_one_slot_are_walked_too() {
        let (mut db, _) = db();
        change(&mut db, 1, |db| {
            (0..5000).for_each(|n| set(db, &format!("{{t}}{n}"), crate::Expiry::Never));
        });
        assert_eq!(scan_all(&db, 7).len(), 5000);
        assert_ne!(group(place_hash(SEED, b"{t}1")), group(place_hash(SEED, b"{t}2")));
    }

    #[test]
    fn only_expired_keys_make_no_random_key() {
        let (mut db, _) = db();
        change(&mut db, 1, |db| set(db, "a", crate::Expiry::At(2000)));
        db.iter_mut().for_each(|k| k.begin_batch(2, 3000));
        assert_eq!(db.random_key(0, &mut Prng::new(1)), Ok(None));
        assert_eq!((db.keys(0), db.scan(0, 0, 10, &mut |_, _| panic!("expired"))), (1, Ok(0)));
    }

    #[test]
    fn a_walk_goes_on_where_keys_lie_in_other_spaces_and_shards() {
        let space = SpaceShards::equal;
        let maps = [
            vec![space(0, "", 0, 3), space(5, "s:", 3, 2)],
            vec![space(0, "", 0, 1)],
            vec![space(0, "", 0, 2), space(1, "s:1", 2, 1), space(2, "k", 3, 2)],
        ];
        let name = |n: u32| if n.is_multiple_of(3) { format!("s:{n}") } else { format!("k{n}") };
        let dbs = maps.map(|spaces| {
            let mut db = Db::new(SpaceMap::new(spaces, SEED));
            for shard in 0..db.map().shards() {
                db.insert(Box::new(Keyspace::new(shard, SEED, Box::<MemoryTable>::default())));
            }
            change(&mut db, 1, |db| (0..900).for_each(|n| set(db, &name(n), Expiry::Never)));
            db
        });
        for count in [1, 10, 70] {
            let (mut cursor, mut seen, mut step) = (0, Vec::new(), 0);
            loop {
                let mut visit = |key: &[u8], _| seen.push(key.to_vec());
                cursor = dbs[step % 3].scan(0, cursor, count, &mut visit).expect("no table fails");
                step += 1;
                if cursor == 0 {
                    break;
                }
            }
            assert_eq!(seen.len(), 900, "each key once");
            assert_eq!(seen.into_iter().collect::<BTreeSet<_>>().len(), 900);
        }
    }

    #[test]
    fn clients_may_keep_cursors_as_numbers_of_javascript() {
        let mut prng = Prng::new(1);
        let places = (0..1000).map(|_| prng.below(PLACES)).chain([0, PLACES - 1]);
        for place in places {
            let cursor = cursor_at(place);
            assert!(i64::try_from(cursor).is_ok());
            assert_eq!(place_at(cursor), Some(group_start(place)));
            // As JavaScript prints it: the shortest digits that round-trip, padded with zeros.
            let shown = format!("{:e}", cursor as f64);
            let (digits, exponent) = shown.split_once('e').expect("an exponent");
            let width = 1 + exponent.parse::<usize>().expect("a number");
            let text = format!("{:0<width$}", digits.replace('.', ""));
            assert_eq!(place_at(text.parse().expect("a number")), Some(group_start(place)));
        }
        for other in [0, 1, 199 << 55, (200 << 55) - 1, 1 << 63, u64::MAX] {
            assert_eq!(place_at(other), None, "{other}");
        }
    }
}
