//! Estimates the size of a shard's unloaded data.
//!
//! The key count is known, and the mean size comes from a sample. Keys are stored in hash order, so
//! the start of the table is a random sample. The keys in memory are biased towards recent use.

use crate::keyspace::flush::{RECORD, decode_record, split_key};
use crate::keyspace::{Keyspace, PLACE_BYTES};
use crate::table::Stretch;

/// Keys in a sufficient sample.
const KEYS: u64 = if cfg!(test) { 50 } else { 5_000 };

/// A smaller sample suffices once it reaches `BIG_BYTES`.
const BIG_KEYS: u64 = 100;
const BIG_BYTES: u64 = 256 << 20;

/// Stretches sampled from one collection. The rest is skipped, to limit cost and skew.
const STRETCHES_MAX: u32 = 16;

/// Keys at the beginning of a table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    keys: u64,
    bytes: u64,
    /// The shard's key count when sampling began.
    of: u64,
    /// Where the sample ends; none at the end of the table.
    until: Option<Vec<u8>>,
    /// Consecutive stretches in which no key began.
    inside: u32,
    /// The keys that flushes have written since sampling began.
    changed: u64,
    /// The mean of the sample that this one replaces.
    previous: Option<u64>,
}

impl Sample {
    /// Creates a sample that covers every key.
    pub(crate) fn all(keys: u64, bytes: u64) -> Self {
        Self { keys, bytes, of: keys, ..Self::default() }
    }

    pub(crate) fn note_changed(&mut self, keys: usize) {
        self.changed += keys as u64;
    }

    /// Returns the mean bytes per key, if a sample is sufficient and still representative.
    pub(crate) fn mean(&self, keys: u64, missing: u64) -> Option<u64> {
        self.own_mean(keys, missing).or(self.previous)
    }

    fn own_mean(&self, keys: u64, missing: u64) -> Option<u64> {
        let is_big = self.keys >= BIG_KEYS && self.bytes >= BIG_BYTES;
        // The whole table was not a random sample if most keys had yet to be flushed.
        let is_enough =
            self.until.is_none() && missing <= 2 * self.keys || self.keys >= KEYS || is_big;
        self.bytes.checked_div(self.keys).filter(|_| is_enough && self.is_like(keys))
    }

    /// Whether the key count is within a factor of two of that at sampling.
    fn is_like(&self, keys: u64) -> bool {
        keys <= 2 * self.of && self.of <= 2 * keys
    }
}

/// Returns whether a table pair is a key's record, and its size in memory.
pub(crate) fn weigh(key: &[u8], value: &[u8]) -> (bool, usize) {
    match split_key(key) {
        Some((_, RECORD, name)) => {
            let entry = decode_record(name, value);
            (true, PLACE_BYTES + entry.map_or(value.len(), |entry| entry.bytes()))
        }
        Some((_, _, element)) => (false, element.len() + value.len()),
        None => (false, 0),
    }
}

impl Keyspace {
    /// Returns the table key at which sampling resumes, or `None` if the size is known. Read with
    /// [`crate::table::read_stretch`] and pass the result to [`Keyspace::note_sample`].
    pub fn samples_from(&mut self) -> Option<Vec<u8>> {
        let mean = self.sample.own_mean(self.keys, self.missing_keys());
        if self.resident || self.missing_keys() == 0 || self.exact_bytes().is_some() {
            return None;
        } else if mean.is_some() {
            if self.sample.changed < (self.keys / 2).max(KEYS) {
                return None;
            }
            self.sample = Sample {
                of: self.keys,
                previous: mean,
                until: Some(Vec::new()),
                ..Sample::default()
            };
        }
        if !self.sample.is_like(self.keys) || self.sample.until.is_none() {
            self.sample = Sample { of: self.keys, ..Sample::default() };
        }
        Some(self.sample.until.clone().unwrap_or_default())
    }

    /// Adds a stretch of the table to the sample.
    pub fn note_sample(&mut self, stretch: &Stretch) {
        let sample = &mut self.sample;
        (sample.keys, sample.bytes) = (sample.keys + stretch.keys, sample.bytes + stretch.bytes);
        sample.inside = if stretch.keys == 0 { sample.inside + 1 } else { 0 };
        sample.until.clone_from(&stretch.until);
        let place = stretch.until.as_deref().and_then(split_key).map(|(place, ..)| place);
        if let Some(place) = place.filter(|_| sample.inside >= STRETCHES_MAX) {
            sample.until = Some((place + 1).to_be_bytes().to_vec());
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::table::read_stretch;
    use crate::testing::{Harness, MemoryTable, open};

    #[test]
    fn a_stretch_of_the_table_tells_how_much_there_is() {
        let mut h = Harness::new(1);
        for n in 0..400 {
            h.run(&format!("SET big:{n} {}", "x".repeat(1_000)));
        }
        for n in 0..100 {
            h.run(&format!("RPUSH list:{n}{}", " element".repeat(50)));
        }
        let all = h.db.shard(0).data_bytes().unwrap();
        let table = MemoryTable::default();
        table.apply(&h.db.shard(0).flush_now(h.index - 1, 1));
        let mut keyspace = *open(&[table]).remove(0).expect("it was just opened");
        // The keys in memory are not representative.
        for n in 0..60 {
            h.run(&format!("SET small:{n} x"));
            keyspace.replay(h.index - 1, &h.batches[0]).unwrap();
        }
        let mut stretches = 0;
        while let Some(from) = keyspace.samples_from() {
            assert_eq!(keyspace.data_bytes(), None);
            let stretch = read_stretch(&*keyspace.table_snapshot(), &from, 300).unwrap();
            keyspace.note_sample(&stretch);
            stretches += 1;
        }
        assert!((2..10).contains(&stretches), "{stretches}");
        let told = keyspace.data_bytes().unwrap();
        assert!(told * 10 > all * 8 && told * 10 < all * 12, "{told} of {all}");
    }

    #[test]
    fn keys_that_were_flushed_after_the_sample_are_not_taken_for_as_big() {
        let mut h = Harness::new(1);
        let unload = |h: &mut Harness| {
            let flush = h.db.shard(0).flush_now(h.index - 1, 1);
            h.tables[0].apply(&flush);
            h.db.shard(0).flushed(flush.mark);
            h.db.shard(0).unload();
        };
        h.run(&format!("SET big {}", "x".repeat(100_000)));
        unload(&mut h);
        (0..40).for_each(|n| drop(h.run(&format!("SET small:{n} x"))));
        for _ in 0..2 {
            let keyspace = h.db.shard(0);
            while let Some(from) = keyspace.samples_from() {
                keyspace
                    .note_sample(&read_stretch(&*keyspace.table_snapshot(), &from, 300).unwrap());
            }
            assert!((100_000..110_000).contains(&keyspace.data_bytes().unwrap()));
            unload(&mut h);
        }
    }

    #[test]
    fn a_huge_collection_is_not_read_whole_and_others_are_not_taken_for_as_big() {
        let mut h = Harness::new(1);
        let elements = " element".repeat(1_000);
        (0..50).for_each(|_| drop(h.run(&format!("RPUSH huge{elements}"))));
        for n in 0..500 {
            h.run(&format!("SET small:{n} x"));
        }
        let table = MemoryTable::default();
        table.apply(&h.db.shard(0).flush_now(h.index - 1, 1));
        let mut keyspace = *open(&[table]).remove(0).expect("it was just opened");
        let mut pairs = 0;
        while let Some(from) = keyspace.samples_from() {
            let stretch = read_stretch(&*keyspace.table_snapshot(), &from, 20).unwrap();
            keyspace.note_sample(&stretch);
            pairs += 20;
        }
        assert!(pairs <= 20 * 40, "{pairs}");
        assert!(keyspace.data_bytes().unwrap() < 500_000);
    }
}
