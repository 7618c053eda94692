//! Evicts keys when a cache is full.
//!
//! Eviction visits the index segments round-robin (`keyspace/index.rs`) and removes the
//! lowest-ranked fraction of each. A segment is a random sample of up to 1,792 keys, so this
//! approximates a global ranking without maintaining one.
//!
//! If a shard is not fully loaded, the sweep first evicts keys that are only in the table
//! (`keyspace/sweep.rs`), since they were not used recently.

use crate::keyspace::{EXPIRE_BYTES_MAX, Keyspace};
use crate::table::TableError;
use crate::value::entry::{EXPIRES, Entry, TOMB};
use quorate_base::Prng;

/// One visit evicts at most 1/`PART` of a segment.
const PART: usize = 16;

/// Index segments visited per eviction step.
/// At the bound: clients are served before the next step.
const SEGMENTS_MAX: usize = 64;

/// The eviction policy of a space, named as in Redis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Eviction {
    /// None: the space keeps everything.
    #[default]
    Never,
    /// Least recently used keys.
    AllkeysLru,
    /// Least frequently used keys.
    AllkeysLfu,
    /// Random keys.
    AllkeysRandom,
    /// Least recently used keys with a TTL.
    VolatileLru,
    /// Least frequently used keys with a TTL.
    VolatileLfu,
    /// Random keys with a TTL.
    VolatileRandom,
    /// Keys with the shortest TTL.
    VolatileTtl,
}

/// Policy names. The position in this list is the serialized number.
const NAMES: [(Eviction, &str); 8] = [
    (Eviction::Never, "noeviction"),
    (Eviction::AllkeysLru, "allkeys-lru"),
    (Eviction::AllkeysLfu, "allkeys-lfu"),
    (Eviction::AllkeysRandom, "allkeys-random"),
    (Eviction::VolatileLru, "volatile-lru"),
    (Eviction::VolatileLfu, "volatile-lfu"),
    (Eviction::VolatileRandom, "volatile-random"),
    (Eviction::VolatileTtl, "volatile-ttl"),
];

/// For [`Keyspace::sweep`] where nothing is evicted.
pub const KEEP_ALL: (Eviction, u64) = (Eviction::Never, u64::MAX);

impl Eviction {
    /// Returns the policy's name.
    pub fn name(self) -> &'static str {
        NAMES[usize::from(self.number())].1
    }

    /// Parses a policy name, ignoring case.
    pub fn named(word: &[u8]) -> Option<Self> {
        let is_it = |(_, name): &&(Self, &str)| word.eq_ignore_ascii_case(name.as_bytes());
        NAMES.iter().find(is_it).map(|(policy, _)| *policy)
    }

    /// All names, in the order in which Redis shows them.
    pub fn names() -> impl Iterator<Item = &'static str> {
        NAMES[4..].iter().chain(&NAMES[1..4]).chain(&NAMES[..1]).map(|(_, name)| *name)
    }

    /// Returns the serialized number.
    pub fn number(self) -> u8 {
        let at = NAMES.iter().position(|(policy, _)| *policy == self);
        at.expect("every policy has a name") as u8
    }

    /// Decodes a serialized number. Returns `None` for a policy of a later release.
    pub fn numbered(number: u8) -> Option<Self> {
        NAMES.get(usize::from(number)).map(|(policy, _)| *policy)
    }

    /// Whether this is an LFU policy.
    pub fn counts_uses(self) -> bool {
        matches!(self, Self::AllkeysLfu | Self::VolatileLfu)
    }

    /// Whether reads protect a key.
    pub fn depends_on_reads(self) -> bool {
        self.counts_uses() || matches!(self, Self::AllkeysLru | Self::VolatileLru)
    }

    /// Whether a key with or without a TTL may be evicted.
    pub(crate) fn may_take(self, expires: bool) -> bool {
        match self {
            Self::Never => false,
            Self::AllkeysLru | Self::AllkeysLfu | Self::AllkeysRandom => true,
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl => {
                expires
            }
        }
    }
}

impl Keyspace {
    /// Turns LFU counting on or off.
    pub fn count_uses(&mut self, counts: bool) {
        let now = self.recorder.now();
        self.uses.count(counts, now);
    }

    /// Evicts up to about `limit` loaded keys until the data fits in `bytes`. Returns how many were
    /// evicted.
    pub fn evict(
        &mut self,
        policy: Eviction,
        bytes: u64,
        limit: usize,
        prng: &mut Prng,
    ) -> Result<usize, TableError> {
        let mut evicted = 0;
        for _ in 0..SEGMENTS_MAX.min(self.index.segments()) {
            if evicted >= limit || !self.has_more_than(bytes) {
                break;
            }
            for (place, key) in self.least_wanted(policy, prng) {
                if evicted >= limit || !self.has_more_than(bytes) {
                    break;
                }
                evicted += usize::from(self.evict_key(place, &key)?);
            }
        }
        Ok(evicted)
    }

    pub(crate) fn has_more_than(&self, bytes: u64) -> bool {
        self.batch().len() < EXPIRE_BYTES_MAX && self.data_bytes().is_some_and(|has| has > bytes)
    }

    /// Removes a key because its space is full; false if it is gone already.
    pub(crate) fn evict_key(&mut self, place: u64, key: &[u8]) -> Result<bool, TableError> {
        let is_gone = self.delete(place, key)?;
        if is_gone {
            self.note_evicted(key);
        }
        Ok(is_gone)
    }

    /// Returns the eviction candidates of the next segment, best first.
    fn least_wanted(&mut self, policy: Eviction, prng: &mut Prng) -> Vec<(u64, Vec<u8>)> {
        let now = self.recorder.now();
        let (segment, next) = self.index.segment_from(self.evict_from);
        self.evict_from = next;
        let may_go = |entry: &&Entry| {
            let flags = entry.flags();
            flags & TOMB == 0 && policy.may_take(flags & EXPIRES != 0)
        };
        let mut rank = |entry: &Entry| match policy {
            Eviction::VolatileTtl => entry.expiry().unwrap_or(u64::MAX),
            Eviction::AllkeysRandom | Eviction::VolatileRandom => prng.next_u64(),
            _ => self.uses.rank(now, entry.accessed()),
        };
        let mut ranked: Vec<(u64, &Entry)> =
            segment.filter(may_go).map(|entry| (rank(entry), entry)).collect();
        let count = ranked.len().div_ceil(PART);
        if count < ranked.len() {
            ranked.select_nth_unstable_by_key(count, |(rank, _)| *rank);
            ranked.truncate(count);
        }
        ranked.sort_unstable_by_key(|(rank, _)| *rank);
        let seed = self.index.seed();
        let place = |key: &[u8]| crate::place::place_hash(seed, key);
        let named = ranked.into_iter().map(|(_, entry)| (place(entry.key()), entry.key().to_vec()));
        // Keys that are locked or hidden by a migration stay.
        named
            .filter(|(place, key)| {
                !self.transactions.locks(key) && !self.ownership.hides(*place, key)
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Harness;

    const POLICIES: [Eviction; 7] = [
        Eviction::AllkeysLru,
        Eviction::AllkeysLfu,
        Eviction::AllkeysRandom,
        Eviction::VolatileLru,
        Eviction::VolatileLfu,
        Eviction::VolatileRandom,
        Eviction::VolatileTtl,
    ];

    /// Keys in many segments; every fourth does not expire.
    fn filled(policy: Eviction) -> Harness {
        let mut h = Harness::with_replica(1);
        h.db.shard(0).count_uses(policy.counts_uses());
        for n in 0..4_000 {
            let expiry = if n % 4 == 0 { String::new() } else { format!(" PX {}", 1_000_000 + n) };
            h.run(&format!("SET key:{n} {}{expiry}", "x".repeat(n % 50)));
        }
        h
    }

    fn evict(h: &mut Harness, policy: Eviction, bytes: u64) -> usize {
        h.change(0, |keyspace| {
            keyspace.evict(policy, bytes, usize::MAX, &mut Prng::new(7)).unwrap()
        })
    }

    #[test]
    fn every_policy_frees_memory_and_replicas_follow() {
        for policy in POLICIES {
            let mut h = filled(policy);
            let before = h.db.shard(0).data_bytes().unwrap();
            let mut evicted = 0;
            while h.db.shard(0).data_bytes().unwrap() > before / 2 {
                let more = evict(&mut h, policy, before / 2);
                assert!(more > 0, "{policy:?} stands still");
                evicted += more;
            }
            let left = h.db.shard(0).keys();
            assert_eq!(left, 4_000 - evicted as u64, "{policy:?}");
            assert!((1_500..2_500).contains(&left), "{policy:?}: {left} keys are left");
            let persistent = (0..4_000)
                .step_by(4)
                .filter(|n| h.run(&format!("EXISTS key:{n}")) == ":1|")
                .count();
            let takes_all = policy.may_take(false);
            assert_eq!(persistent < 1_000, takes_all, "{policy:?}: {persistent} without expiry");
            h.check_replica();
        }
    }

    fn there(h: &mut Harness, keys: impl Iterator<Item = usize>) -> usize {
        keys.filter(|n| h.run(&format!("EXISTS key:{n}")) == ":1|").count()
    }

    /// A few keys that are used, and all others.
    fn used() -> impl Iterator<Item = usize> {
        (1..4_000).step_by(40)
    }

    fn others() -> impl Iterator<Item = usize> {
        (0..4_000).filter(|n| n % 40 != 1)
    }

    #[test]
    fn what_is_used_stays() {
        for policy in [Eviction::AllkeysLru, Eviction::AllkeysLfu] {
            let mut h = filled(policy);
            h.now += 60_000;
            for n in used() {
                (0..100).for_each(|_| drop(h.run(&format!("GET key:{n}"))));
            }
            if policy == Eviction::AllkeysLfu {
                // The others were used last, but once.
                h.now += 60_000;
                others().for_each(|n| drop(h.run(&format!("GET key:{n}"))));
            }
            let bytes = h.db.shard(0).data_bytes().unwrap();
            while evict(&mut h, policy, bytes / 4) > 0 {}
            let (used, others) = (there(&mut h, used()), there(&mut h, others()));
            assert!(used > 95 && others < 1_500, "{policy:?}: {used} of 100 and {others} others");
        }
    }

    #[test]
    fn what_expires_next_goes_first() {
        let mut h = filled(Eviction::VolatileTtl);
        let bytes = h.db.shard(0).data_bytes().unwrap();
        while evict(&mut h, Eviction::VolatileTtl, bytes / 2) > 0 {}
        let expiring = |range: std::ops::Range<usize>| range.filter(|n| n % 4 != 0);
        let (soon, late) =
            (there(&mut h, expiring(0..1_000)), there(&mut h, expiring(3_000..4_000)));
        assert!(soon < 20 && late > 730, "{soon} of 750 that expire soon, {late} that do late");
    }

    #[test]
    fn of_a_shard_on_disk_unused_keys_go_first() {
        let mut h = filled(Eviction::AllkeysLru);
        let flush = h.db.shard(0).flush_now(h.index - 1, 1);
        h.tables[0].apply(&flush);
        h.db.shard(0).flushed(flush.mark);
        h.db.shard(0).unload();
        used().for_each(|n| drop(h.run(&format!("GET key:{n}"))));
        let bytes = h.db.shard(0).data_bytes().unwrap();
        let mut evicted = 0;
        for _ in 0..200 {
            let policy = (Eviction::AllkeysLru, bytes / 2);
            evicted += h
                .change(0, |keyspace| crate::testing::sweep(keyspace, 100, policy).unwrap())
                .evicted;
        }
        assert!((1_500..2_500).contains(&evicted), "{evicted} keys were evicted");
        let left = (there(&mut h, used()), there(&mut h, others()));
        assert_eq!(left, (100, 3_900 - evicted));
        h.check_replica();
    }

    #[test]
    fn policies_have_redis_names_and_lasting_numbers() {
        assert_eq!(Eviction::names().count(), NAMES.len());
        for (number, (_, name)) in NAMES.into_iter().enumerate() {
            let policy = Eviction::named(name.to_uppercase().as_bytes()).unwrap();
            assert_eq!((policy.name(), policy.number()), (name, number as u8));
            assert_eq!(Eviction::numbered(number as u8), Some(policy));
        }
        assert_eq!((Eviction::named(b"lru"), Eviction::numbered(8)), (None, None));
    }
}
