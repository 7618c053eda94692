//! Where a key lives: its space by prefix, its shard by slot, its place by hash.
//!
//! Spaces are prefixes within database 0. Every other database (`place/database.rs`) that has
//! shards forms one separate space.

pub mod database;

use crate::place::database::DATABASES;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::hash::hash64;
use quorate_base::limits::SLOTS;
use quorate_base::shard_table::ShardTable;
use quorate_base::slot::slot_of;
use quorate_base::{ShardId, SpaceId};
use smallvec::SmallVec;
use std::ops::Range;

/// Bits of a place hash below the slot.
pub const HASH_BITS: u32 = 49;

/// Exclusive upper bound of place hashes.
pub const PLACES: u64 = 1 << 63;

/// Bits of a place that its group leaves out.
pub(crate) const GROUP_BITS: u32 = 18;

/// All keys of one group have the same SCAN cursor.
pub(crate) fn group(place: u64) -> u64 {
    place >> GROUP_BITS
}

/// The first place of the group of `place`.
pub fn group_start(place: u64) -> u64 {
    group(place) << GROUP_BITS
}

/// The place hash of `key`: its slot in the 14 high bits of 63, then 49 bits of a hash keyed by
/// `seed`. Keys sort by it in memory, on disk and under SCAN.
#[inline]
pub fn place_hash(seed: u64, key: &[u8]) -> u64 {
    let key = database::unescape(key);
    u64::from(slot_of(key)) << HASH_BITS | hash64(seed, key) >> (64 - HASH_BITS)
}

/// A key's shard and place hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The shard that owns the key.
    pub shard: ShardId,
    /// See [`place_hash`].
    pub hash: u64,
}

/// The shards of one space, each with a range of slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpaceShards {
    /// The space.
    pub id: SpaceId,
    /// Keys with this prefix belong to it, unless a longer prefix matches.
    pub prefix: Vec<u8>,
    /// With equal ranges: the first of the consecutive shard ids.
    first: ShardId,
    /// The number of shards; at least 1.
    equal: u32,
    /// With unequal ranges: the first slot of each shard, ascending from 0.
    ranges: Vec<(u16, ShardId)>,
}

/// The map from keys to places.
#[derive(Clone, Debug)]
pub struct SpaceMap {
    /// Longest prefix first; the last has the empty prefix.
    spaces: Vec<SpaceShards>,
    /// Databases 1 and up that have shards, ascending.
    databases: Vec<SpaceShards>,
    /// Each database's 1-based position in `databases`; 0 if absent.
    numbers: [u8; DATABASES as usize],
    /// The lowest shard id in `databases`.
    databases_from: ShardId,
    /// The meta shard, if any.
    meta: Option<ShardId>,
    /// Migrations in progress.
    moving: Vec<Migration>,
    /// Exclusive upper bound of shard ids.
    shards: u32,
    /// Per shard: its space's position in `spaces` followed by `databases`, and its position in
    /// that space.
    owners: ShardTable<(u32, u32)>,
    seed: u64,
}

/// A move of keys from one shard to another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Migration {
    /// Ids increase over time.
    pub id: u64,
    /// The source shard.
    pub from: ShardId,
    /// The target shard.
    pub to: ShardId,
    /// The keys that move.
    pub part: Part,
    /// The target now owns the keys.
    pub done: bool,
}

/// A subset of a shard's keys, by prefix and slot range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// The key prefix.
    pub prefix: Vec<u8>,
    /// The first slot.
    pub first: u16,
    /// The last slot, inclusive.
    pub last: u16,
}

/// The prefix of keys reserved for the meta shard, if there is one.
pub const META_PREFIX: &[u8] = b"\0quorate:";

impl Part {
    /// Whether the part contains `key`, whose place hash is `place`.
    pub fn contains(&self, place: u64, key: &[u8]) -> bool {
        (self.first..=self.last).contains(&slot_at(place))
            && database::unescape(key).starts_with(&self.prefix)
    }

    /// `first varint │ last varint │ prefix`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, u64::from(self.first));
        put_varint(out, u64::from(self.last));
        put_bytes(out, &self.prefix);
    }

    /// Reads what [`Part::encode`] wrote.
    pub fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (first, last) = (reader.varint()?.try_into().ok()?, reader.varint()?.try_into().ok()?);
        Some(Self { first, last, prefix: reader.bytes()?.to_vec() })
    }

    /// The database that its keys are in.
    fn database(&self) -> u8 {
        database::split(&self.prefix).0
    }

    /// The place hashes that its keys may have.
    pub fn places(&self) -> Range<u64> {
        places_of((self.first, self.last))
    }
}

/// The slot in a place hash.
#[inline]
fn slot_at(place: u64) -> u16 {
    (place >> HASH_BITS) as u16
}

/// The place hashes of all slots from the first to the last.
fn places_of((first, last): (u16, u16)) -> Range<u64> {
    u64::from(first) << HASH_BITS..(u64::from(last) + 1) << HASH_BITS
}

impl SpaceMap {
    /// A map of `spaces`, of which exactly one must have the empty prefix. `seed` keys the place
    /// hash and must never change for the same data.
    pub fn new(spaces: Vec<SpaceShards>, seed: u64) -> Self {
        let (mut databases, mut spaces): (Vec<_>, Vec<_>) =
            spaces.into_iter().partition(|space| space.database() > 0);
        databases.sort_unstable_by_key(SpaceShards::database);
        spaces.sort_by(|a, b| b.prefix.len().cmp(&a.prefix.len()).then(a.id.cmp(&b.id)));
        let catch_all = spaces.iter().filter(|s| s.prefix.is_empty()).count();
        assert!(catch_all == 1, "{catch_all} spaces have the empty prefix, exactly one must");
        let mut numbers = [0; DATABASES as usize];
        for (space, at) in databases.iter().zip(1..) {
            numbers[usize::from(space.database())] = at;
        }
        let of_databases = databases.iter().flat_map(SpaceShards::shards);
        let databases_from = of_databases.min().unwrap_or(ShardId::MAX);
        let all = spaces.iter().chain(&databases).flat_map(SpaceShards::shards);
        let shards = all.max().map_or(0, |last| last + 1);
        let mut owners = ShardTable::default();
        for (space, at) in spaces.iter().chain(&databases).zip(0..) {
            for (shard, nth) in space.shards().zip(0..) {
                owners.insert(shard, (at, nth));
            }
        }
        Self {
            spaces,
            databases,
            numbers,
            databases_from,
            meta: None,
            moving: Vec::new(),
            shards,
            owners,
            seed,
        }
    }

    /// Adds a space of `count` shards for each database from 1 on.
    pub fn with_databases(self, count: u32) -> Self {
        let (mut shard, seed) = (self.shards, self.seed);
        let mut spaces = [self.spaces, self.databases].concat();
        let mut id = spaces.iter().map(|space| space.id + 1).max().unwrap_or(0);
        for database in 1..DATABASES {
            spaces.push(SpaceShards::equal(id, database::marker(database), shard, count));
            (id, shard) = (id + 1, shard + count);
        }
        Self::new(spaces, seed)
    }

    /// Adds the meta shard, which holds all keys that begin with [`META_PREFIX`].
    pub fn with_meta(mut self, shard: ShardId) -> Self {
        self.meta = Some(shard);
        self.shards = self.shards.max(shard + 1);
        self
    }

    /// Sets the migrations in progress. `shards` exceeds every shard id, including ids that no
    /// longer belong to a space.
    pub fn with_moving(mut self, moving: Vec<Migration>, shards: u32) -> Self {
        self.moving = moving;
        self.shards = self.shards.max(shards);
        self
    }

    /// Returns the meta shard, which clients cannot access.
    pub fn meta(&self) -> Option<ShardId> {
        self.meta
    }

    /// Whether `key` is one of the cluster's own, which no client may read or write.
    #[inline]
    pub fn is_reserved(&self, key: &[u8]) -> bool {
        self.meta.is_some() && key.starts_with(META_PREFIX)
    }

    /// The seed of the place hash.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The spaces of database 0, longest prefix first.
    pub fn spaces(&self) -> &[SpaceShards] {
        &self.spaces
    }

    /// The other databases that have shards, ascending, each as a space.
    pub fn databases(&self) -> &[SpaceShards] {
        &self.databases
    }

    /// Returns the spaces of a database.
    pub fn spaces_of(&self, database: u8) -> &[SpaceShards] {
        if database == 0 {
            return &self.spaces;
        }
        match self.numbers[usize::from(database)] {
            0 => &[],
            at => std::slice::from_ref(&self.databases[usize::from(at) - 1]),
        }
    }

    /// Whether keys of a database can be stored.
    pub fn has_database(&self, database: u8) -> bool {
        !self.spaces_of(database).is_empty()
    }

    /// Returns the migrations in progress.
    pub fn moving(&self) -> &[Migration] {
        &self.moving
    }

    /// Returns an exclusive upper bound of shard ids, including the meta shard and removed shards.
    pub fn shards(&self) -> u32 {
        self.shards
    }

    /// The shards that hold the keys of clients, in ascending order.
    pub fn user_shards(&self) -> impl Iterator<Item = ShardId> + Clone + use<> {
        let spaces = self.spaces.iter().chain(&self.databases);
        self.holders_of(spaces, self.moving.iter())
    }

    /// Returns the shards that hold the keys of a database.
    pub fn shards_of(&self, database: u8) -> impl Iterator<Item = ShardId> + Clone + use<> {
        let moving = self.moving.iter().filter(|migration| migration.part.database() == database);
        self.holders_of(self.spaces_of(database).iter(), moving)
    }

    /// Returns the shards of a database that may hold keys beginning with `prefix`.
    pub fn shards_with_prefix(&self, database: u8, prefix: &[u8]) -> Vec<ShardId> {
        let mut shards = Vec::new();
        for space in self.spaces_with_prefix(database, prefix) {
            // Not the targets of pending migrations, which may have no replica yet.
            let mut place = 0;
            while place < PLACES {
                let (shard, end) = self.stretch(space, place);
                shards.push(shard);
                place = end;
            }
        }
        shards.sort_unstable();
        shards.dedup();
        shards
    }

    /// The innermost space around `prefix`, and all spaces within it.
    fn spaces_with_prefix(
        &self,
        database: u8,
        prefix: &[u8],
    ) -> impl Iterator<Item = &SpaceShards> {
        let spaces = self.spaces_of(database);
        let around = spaces.iter().find(|it| prefix.starts_with(&it.prefix)).map(|it| it.id);
        spaces.iter().filter(move |it| {
            database > 0 || Some(it.id) == around || it.prefix.starts_with(prefix)
        })
    }

    fn holders_of<'a>(
        &self,
        spaces: impl Iterator<Item = &'a SpaceShards>,
        moving: impl Iterator<Item = &'a Migration>,
    ) -> std::vec::IntoIter<ShardId> {
        let mut shards: Vec<ShardId> = spaces.flat_map(SpaceShards::shards).collect();
        shards.extend(moving.map(|migration| migration.from));
        shards.sort_unstable();
        shards.dedup();
        shards.into_iter()
    }

    /// The space that `key` belongs to.
    #[inline]
    pub fn space_of(&self, key: &[u8]) -> &SpaceShards {
        if key.first() == Some(&0)
            && let Some(space) = self.space_of_marked(key)
        {
            return space;
        }
        let key = database::unescape(key);
        // Most maps have only the empty prefix, and even an empty comparison costs a call.
        self.spaces
            .iter()
            .find(|s| s.prefix.is_empty() || key.starts_with(&s.prefix))
            .expect("the last space has the empty prefix, which every key starts with")
    }

    fn space_of_marked(&self, key: &[u8]) -> Option<&SpaceShards> {
        let database = database::split(key).0;
        self.spaces_of(database).first().filter(|_| database > 0)
    }

    /// The database whose keys `shard` has; 0 for one that belongs to no space.
    #[inline]
    pub fn database_of(&self, shard: ShardId) -> u8 {
        if shard < self.databases_from {
            return 0;
        }
        self.space_of_shard(shard).map_or(0, SpaceShards::database)
    }

    /// Returns the space of `shard`, or `None` for the meta shard and removed shards.
    pub fn space_of_shard(&self, shard: ShardId) -> Option<&SpaceShards> {
        self.owner(shard).map(|(space, _)| space)
    }

    /// The first and last slot of `shard`; none if it belongs to no space.
    pub fn slots(&self, shard: ShardId) -> Option<(u16, u16)> {
        self.owner(shard).map(|(space, nth)| space.slots_of(nth))
    }

    fn owner(&self, shard: ShardId) -> Option<(&SpaceShards, u32)> {
        let (space, nth) = *self.owners.get(shard)?;
        let at = space as usize;
        let space = self.spaces.get(at).or_else(|| self.databases.get(at - self.spaces.len()));
        Some((space.expect("the owners are those of this map"), nth))
    }

    /// The place hashes that `shard` may hold.
    pub fn places(&self, shard: ShardId) -> Range<u64> {
        match self.slots(shard) {
            Some(slots) if self.moving.is_empty() => places_of(slots),
            _ => 0..u64::from(SLOTS) << HASH_BITS,
        }
    }

    /// Where `key` lives.
    #[inline]
    pub fn place(&self, key: &[u8]) -> Place {
        let hash = place_hash(self.seed, key);
        if let Some(shard) = self.meta
            && key.starts_with(META_PREFIX)
        {
            return Place { shard, hash };
        }
        let shard = self.space_of(key).shard_at(slot_at(hash));
        if self.moving.is_empty() {
            return Place { shard, hash };
        }
        let part = |migration: &Part| migration.contains(hash, key);
        Place { shard: self.holder(shard, part), hash }
    }

    /// Returns the shard that will own `key` once all migrations have finished.
    pub fn destination(&self, key: &[u8]) -> ShardId {
        let hash = place_hash(self.seed, key);
        let shard = self.space_of(key).shard_at(slot_at(hash));
        // A space that is dropped stays in the map until its keys have left.
        let leaves =
            |migration: &&Migration| migration.from == shard && migration.part.contains(hash, key);
        self.moving.iter().find(leaves).map_or(shard, |migration| migration.to)
    }

    /// Returns the current owner of keys that map to `shard`, allowing for migrations whose part
    /// matches.
    fn holder(&self, shard: ShardId, part: impl Fn(&Part) -> bool) -> ShardId {
        let theirs = |migration: &&Migration| {
            let concerned = if migration.done { migration.from } else { migration.to };
            concerned == shard && part(&migration.part)
        };
        match self.moving.iter().find(theirs) {
            Some(migration) if migration.done => migration.to,
            Some(migration) => migration.from,
            None => shard,
        }
    }

    /// Returns the shards that own `place` in any space of a database, and the place up to which
    /// that holds.
    pub fn holders(&self, database: u8, place: u64) -> (SmallVec<[ShardId; 4]>, u64) {
        self.holders_with_prefix(database, b"", place)
    }

    /// Like [`SpaceMap::holders`], for keys that begin with `prefix`.
    pub fn holders_with_prefix(
        &self,
        database: u8,
        prefix: &[u8],
        place: u64,
    ) -> (SmallVec<[ShardId; 4]>, u64) {
        let mut end = PLACES;
        let mut shards: SmallVec<[ShardId; 4]> = SmallVec::new();
        for space in self.spaces_with_prefix(database, prefix) {
            let (shard, until) = self.stretch(space, place);
            shards.push(shard);
            end = end.min(until);
        }
        shards.sort_unstable();
        shards.dedup();
        (shards, end)
    }

    /// Returns the shard that owns `place` in `space`, and the place up to which that holds.
    pub(crate) fn stretch(&self, space: &SpaceShards, place: u64) -> (ShardId, u64) {
        let slot = slot_at(place);
        let shard = space.shard_at(slot);
        let mut end = space.places(shard).end;
        for migration in self.moving.iter().filter(|h| h.from == shard || h.to == shard) {
            let places = migration.part.places();
            let next = [places.start, places.end].into_iter().filter(|at| *at > place);
            end = next.fold(end, u64::min);
        }
        let part = |part: &Part| part.prefix == space.prefix && part.places().contains(&place);
        (self.holder(shard, part), end)
    }
}

impl SpaceShards {
    /// A space whose shards, `count` from `first` on, have equal ranges.
    pub fn equal(id: SpaceId, prefix: impl Into<Vec<u8>>, first: ShardId, count: u32) -> Self {
        assert!(count > 0, "a space needs at least one shard");
        Self { id, prefix: prefix.into(), first, equal: count, ranges: Vec::new() }
    }

    /// A space of these shards, each with its first slot; ascending from slot 0.
    pub fn from_ranges(
        id: SpaceId,
        prefix: impl Into<Vec<u8>>,
        ranges: Vec<(u16, ShardId)>,
    ) -> Self {
        assert!(ranges.first().is_some_and(|(slot, _)| *slot == 0), "a range begins with slot 0");
        let prefix = prefix.into();
        Self { id, prefix, first: 0, equal: ranges.len() as u32, ranges }
    }

    /// Returns the space's database.
    pub fn database(&self) -> u8 {
        database::of_prefix(&self.prefix).unwrap_or(0)
    }

    /// How many shards it has.
    pub fn count(&self) -> u32 {
        self.equal
    }

    /// Its shards in the order of their slots.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.ranges().map(|(_, shard)| shard)
    }

    /// The first slot of each shard, ascending.
    pub fn ranges(&self) -> impl Iterator<Item = (u16, ShardId)> + '_ {
        let equal = if self.ranges.is_empty() { self.equal } else { 0 };
        let equal = (0..equal).map(|nth| (self.equal_slot(nth) as u16, self.first + nth));
        self.ranges.iter().copied().chain(equal)
    }

    /// Whether `shard` belongs to this space.
    pub fn has(&self, shard: ShardId) -> bool {
        if self.ranges.is_empty() {
            return (self.first..self.first + self.equal).contains(&shard);
        }
        self.ranges.iter().any(|(_, other)| *other == shard)
    }

    /// The shard of this space that holds `slot`.
    #[inline]
    pub fn shard_at(&self, slot: u16) -> ShardId {
        if self.ranges.is_empty() {
            return self.first + u32::from(slot) * self.equal / u32::from(SLOTS);
        }
        let behind = self.ranges.partition_point(|(first, _)| *first <= slot);
        self.ranges[behind - 1].1
    }

    /// Returns the first and last slot of `shard`, which must belong to this space.
    pub fn slots(&self, shard: ShardId) -> (u16, u16) {
        if self.ranges.is_empty() {
            return self.slots_of(shard - self.first);
        }
        let at = self.ranges.iter().position(|(_, other)| *other == shard);
        self.slots_of(at.expect("the caller knows that the shard is of this space") as u32)
    }

    /// The first and last slot of its `nth` shard.
    fn slots_of(&self, nth: u32) -> (u16, u16) {
        let Some((first, _)) = self.ranges.get(nth as usize) else {
            return (self.equal_slot(nth) as u16, (self.equal_slot(nth + 1) - 1) as u16);
        };
        let end = self.ranges.get(nth as usize + 1).map_or(SLOTS, |(first, _)| *first);
        (*first, end - 1)
    }

    /// The place hashes that `shard` of this space may hold.
    pub fn places(&self, shard: ShardId) -> Range<u64> {
        places_of(self.slots(shard))
    }

    /// The first slot of a shard while all have equal ranges.
    fn equal_slot(&self, nth: u32) -> u64 {
        (u64::from(nth) * u64::from(SLOTS)).div_ceil(u64::from(self.equal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map() -> SpaceMap {
        let space = SpaceShards::equal;
        SpaceMap::new(vec![space(0, "", 0, 16), space(1, "a:", 16, 4), space(2, "a:b:", 20, 1)], 9)
    }

    #[test]
    fn the_longest_prefix_wins() {
        let map = map();
        assert_eq!(map.space_of(b"a:b:c").id, 2);
        assert_eq!(map.space_of(b"a:c").id, 1);
        assert_eq!(map.space_of(b"b").id, 0);
        assert_eq!(map.space_of(b"").id, 0);
    }

    #[test]
    fn databases_have_shards_of_their_own() {
        let map = map().with_databases(2);
        assert_eq!(map.shards(), 21 + 15 * 2);
        assert_eq!(map.spaces(), super::tests::map().spaces());
        for number in 1..DATABASES {
            let key = database::key(number, b"a:b:c");
            let shard = map.place(&key).shard;
            assert_eq!(map.database_of(shard), number);
            assert!(map.shards_of(number).any(|other| other == shard));
            assert_eq!(map.shards_of(number).count(), 2);
            assert_eq!(map.holders(number, 0).0[..], [19 + 2 * u32::from(number)]);
        }
        assert!(map.shards_of(0).eq(0..21) && map.user_shards().eq(0..51));
        let none = super::tests::map();
        assert!(!none.has_database(1) && none.has_database(0) && map.has_database(15));
        assert_eq!(none.space_of(&database::key(1, b"x")).id, 0);
    }

    #[test]
    fn places_and_slots_agree_on_the_shard() {
        for shards in [1, 3, 7, 16, 1000] {
            let equal = SpaceShards::equal(0, "", 5, shards);
            let from_ranges = SpaceShards::from_ranges(0, "", equal.ranges().collect());
            for slot in 0..SLOTS {
                for space in [&equal, &from_ranges] {
                    let places = space.places(space.shard_at(slot));
                    assert!(places.contains(&(u64::from(slot) << HASH_BITS)), "{slot} of {shards}");
                    assert_eq!(space.shard_at(slot), equal.shard_at(slot));
                }
            }
            assert_eq!(equal.places(5 + shards - 1).end, 1 << 63);
            assert_eq!(from_ranges.places(5 + shards - 1).end, 1 << 63);
        }
    }

    #[test]
    fn each_shard_is_found_with_its_space_and_slots() {
        let from_ranges = SpaceShards::from_ranges(3, "c:", vec![(0, 30), (7, 21), (900, 25)]);
        let equal = SpaceShards::equal;
        let map = SpaceMap::new(vec![equal(0, "", 0, 16), from_ranges, equal(1, "a:", 16, 4)], 9);
        for shard in 0..40 {
            let space = map.spaces().iter().find(|space| space.has(shard));
            assert_eq!(map.space_of_shard(shard), space);
            assert_eq!(map.slots(shard), space.map(|space| space.slots(shard)));
        }
        assert_eq!(map.slots(21), Some((7, 899)));
    }

    #[test]
    fn shards_divide_the_slots_evenly() {
        let map = map();
        let default = map.space_of(b"x");
        assert_eq!((default.shard_at(0), default.shard_at(SLOTS - 1)), (0, 15));
        assert_eq!((default.shard_at(1023), default.shard_at(1024)), (0, 1));
        assert!((16..20).contains(&map.place(b"a:key").shard));
        assert!(map.place(b"x").hash < 1 << 63);
    }

    #[test]
    fn migrating_keys_route_to_their_current_owner() {
        let slot = slot_of(b"a:1");
        let migration = |from, to, prefix: &str, done| Migration {
            id: 1,
            from,
            to,
            part: Part { prefix: prefix.into(), first: slot, last: slot },
            done,
        };
        let to = map().place(b"a:1").shard;
        let moving = |migration| map().with_moving(vec![migration], 30);
        // A space being created, and one being dropped.
        let made = moving(migration(3, to, "a:", false));
        assert_eq!((made.place(b"a:1").shard, made.shards()), (3, 30));
        assert_eq!(moving(migration(3, to, "a:", true)).place(b"a:1").shard, to);
        assert_eq!(moving(migration(to, 3, "a:", true)).place(b"a:1").shard, 3);
        assert_eq!(moving(migration(to, 3, "a:", false)).place(b"a:1").shard, to);
        let other = (0..).map(|n| format!("a:{n}")).find(|key| slot_of(key.as_bytes()) != slot);
        let other = other.unwrap();
        assert_eq!(made.place(other.as_bytes()), map().place(other.as_bytes()));
        let at = u64::from(slot) << HASH_BITS;
        assert_eq!(made.stretch(made.space_of(b"a:"), at), (3, at + (1 << HASH_BITS)));
        assert_eq!(made.stretch(made.space_of(b"a:"), at + (1 << HASH_BITS)).0, to);
        assert!(made.user_shards().eq(map().user_shards()));
    }
}
