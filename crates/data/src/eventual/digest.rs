//! Detects divergence between two replicas while both accept writes.
//!
//! One replica sends its version vector and a hash of each key in a range of places. A replica that
//! covers that vector must have the same keys and values, except where its additional batches
//! changed them. Those batches are in its backlog, since the sender lacked them.
//!
//! A hash covers type, expiry and value, and nothing that depends on history. For a big collection
//! it covers the length and a window of elements that moves each round, and only if it is loaded.
//! `element_digest.rs` compares all of it.
//!
//! ```text
//! digests   context │ round │ from │ until │ ( place u64 │ hash u64 ) …
//! ```

use super::IS_EVENTUAL;
use super::batch::{Batch, Operation};
use super::dot::VersionVector;
use crate::keyspace::Keyspace;
use crate::keyspace::fetching::Wait;
use crate::place::group_start;
use crate::place::{PLACES, place_hash};
use crate::table::TableError;
use crate::value::entry::Entry;
use crate::value::gap::{Depth, Gap};
use crate::value::range::Range;
use quorate_base::Index;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::hash::hash64;
use std::collections::{BTreeMap, BTreeSet};

/// Elements of one collection in a digest.
/// At the bound: the next round covers the next ones.
pub(super) const DIGEST_ELEMENTS_MAX: usize = 512;

/// Bytes of batches by which a replica may be ahead in a digest comparison.
/// At the bound: the keys are compared in the next round.
const DIGEST_LEAD_BYTES_MAX: usize = 1 << 20;

/// An unloaded big value is read in one of this many rounds, which bounds the memory of a check.
const BIG_VALUE_ROUNDS: u64 = 16;

/// In place of the hash of a value that would take long to load, or whose increments are unordered.
const UNKNOWN: u64 = 0;

/// Hashes of a replica's keys in a range of places.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Digests {
    /// The sender's version vector.
    context: VersionVector,
    /// The number of completed passes over all keys.
    round: u64,
    from: u64,
    /// The exclusive end of the range.
    pub until: u64,
    hashes: BTreeMap<u64, u64>,
}

/// The result of checking another replica's digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// This replica must catch up first.
    Later,
    /// This replica is too far ahead.
    Missed,
    /// The replicas agree.
    Same,
    /// The replicas have diverged.
    Different,
}

impl Digests {
    /// Whether no keys follow these.
    pub fn is_last(&self) -> bool {
        self.until == PLACES
    }

    pub(super) fn places(&self) -> impl Iterator<Item = u64> {
        self.hashes.keys().copied()
    }

    /// Appends the encoded digests.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.context.encode(out);
        [self.round, self.from, self.until].into_iter().for_each(|number| put_varint(out, number));
        for (place, hash) in &self.hashes {
            out.extend_from_slice(&place.to_le_bytes());
            out.extend_from_slice(&hash.to_le_bytes());
        }
    }

    /// Reads what [`Digests::encode`] wrote, up to the end.
    pub fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (context, round) = (VersionVector::decode(reader)?, reader.varint()?);
        let (from, until) = (reader.varint()?, reader.varint()?);
        let mut hashes = BTreeMap::new();
        while !reader.is_empty() {
            hashes.insert(reader.u64()?, reader.u64()?);
        }
        (from < until && until <= PLACES).then_some(Self { context, round, from, until, hashes })
    }
}

impl Keyspace {
    /// Hashes about `limit` keys from the place `from`. The current batch must be empty.
    pub fn digests(&mut self, round: u64, from: u64, limit: usize) -> Result<Digests, TableError> {
        let (keys, until) = self.digested_keys(from, limit)?;
        let mut hashes = BTreeMap::new();
        for key in keys {
            let place = place_hash(self.index.seed(), &key);
            while let Some(gap) = self.digest_gap(round, place, &key)
                && self.fill(place, &key, gap, &mut (2 * DIGEST_ELEMENTS_MAX))?
            {}
            self.fetching.unpin(place, &key);
            let is_final = !self.eventual().expect(IS_EVENTUAL).histories.is_unordered(place, &key);
            let entry = self.index.get(place, &key).filter(|it| it.is_whole() && is_final);
            let hash = entry.map_or(UNKNOWN, |entry| hash_of(entry, round));
            // Two keys with one place are too rare to be worth comparing.
            hashes.entry(place).and_modify(|hash| *hash = UNKNOWN).or_insert(hash);
        }
        let context = self.eventual().expect(IS_EVENTUAL).seen.clone();
        Ok(Digests { context, round, from, until, hashes })
    }

    /// Requests what [`Keyspace::digests`] would read.
    pub fn request_digests(&mut self, round: u64, from: u64, limit: usize) -> Wait {
        if self.resident {
            return Wait::No;
        } else if let Err(wait) = self.request_page(from, limit) {
            return wait;
        }
        let mut wait = Wait::No;
        // The table has recorded any error.
        for key in self.digested_keys(from, limit).unwrap_or_default().0 {
            let place = place_hash(self.index.seed(), &key);
            self.fetching.pin(place, &key);
            if let Some(gap) = self.digest_gap(round, place, &key) {
                wait = wait.max(self.request(place, &key, gap));
            }
        }
        wait
    }

    /// Requests what [`Keyspace::compare`] would read.
    pub fn request_comparison(&mut self, other: &Digests) -> Wait {
        if !self.eventual().expect(IS_EVENTUAL).seen.covers(&other.context) {
            return Wait::No;
        }
        self.request_digests(other.round, other.from, other.hashes.len() + 1)
    }

    /// Also returns the end of their range.
    fn digested_keys(
        &mut self,
        from: u64,
        limit: usize,
    ) -> Result<(Vec<Vec<u8>>, u64), TableError> {
        let (mut keys, keeps) = (Vec::new(), self.keep_expired(true));
        let walked = self.walk_hidden(None, from, limit, &mut |key, _| keys.push(key.to_vec()));
        self.keep_expired(keeps);
        Ok((keys, walked?.1.map_or(PLACES, group_start)))
    }

    /// A collection that takes more than one read is not loaded for a digest.
    fn digest_gap(&self, round: u64, place: u64, key: &[u8]) -> Option<Gap> {
        let is_its_turn = place.wrapping_add(round).is_multiple_of(BIG_VALUE_ROUNDS);
        let Some(coll) = self.index.get(place, key).and_then(Entry::coll) else {
            return self.gap(place, key, if is_its_turn { Depth::Elements } else { Depth::Head });
        };
        let is_short = coll.known_len().is_some_and(|len| len <= 2 * DIGEST_ELEMENTS_MAX);
        coll.rest.as_ref().filter(|rest| !rest.is_big || is_short && is_its_turn)?;
        match coll.gap_to_whole() {
            // This reads as much as a small collection has.
            Gap::Range(range, len) if !is_its_turn => {
                Some(Gap::Range(Range { count: 1, ..range }, len))
            }
            gap => Some(gap),
        }
    }

    /// Compares the local keys with another replica's digests. The current batch must be empty.
    pub fn compare(&mut self, other: &Digests) -> Result<Comparison, TableError> {
        if !self.eventual().expect(IS_EVENTUAL).seen.covers(&other.context) {
            return Ok(Comparison::Later);
        }
        let Some(changed) = self.changed_since(&other.context)? else {
            return Ok(Comparison::Missed);
        };
        // Any further key would be one that the other replica lacks. A fetched page cannot grow, so new
        // keys may leave its end to the next round.
        let added = if self.resident { changed.len() } else { 0 };
        let own = self.digests(other.round, other.from, other.hashes.len() + added + 1)?;
        let places = own.hashes.keys().chain(other.hashes.keys());
        let both = places.filter(|place| **place < own.until.min(other.until));
        let differs = both.filter(|place| !changed.contains(place)).any(|place| {
            let hashes = [own.hashes.get(place), other.hashes.get(place)];
            hashes[0] != hashes[1] && !hashes.contains(&Some(&UNKNOWN))
        });
        Ok(if differs { Comparison::Different } else { Comparison::Same })
    }

    /// Returns the places changed by batches that `context` lacks, or `None` if they are unknown or
    /// too many.
    pub(super) fn changed_since(
        &self,
        context: &VersionVector,
    ) -> Result<Option<BTreeSet<u64>>, TableError> {
        if !context.covers(&self.eventual().expect(IS_EVENTUAL).backlog.trimmed) {
            return Ok(None);
        }
        let is_more = |dot, changes| changes && !context.has(dot);
        let more = self.backlog_between((0, Index::MAX), DIGEST_LEAD_BYTES_MAX, is_more)?;
        let mut places = BTreeSet::new();
        for operation in more.batches.iter().flat_map(|batch| Batch::own(batch).operations()) {
            if matches!(operation, Operation::Clear) {
                return Ok(None);
            }
            places.extend(operation.key().map(|key| place_hash(self.index.seed(), key)));
        }
        Ok((more.upto == Index::MAX).then_some(places))
    }
}

pub(super) fn hash_of_head(entry: &Entry) -> u64 {
    hash64(entry.kind() as u64, &entry.expiry().unwrap_or(0).to_le_bytes())
}

fn hash_of(entry: &Entry, round: u64) -> u64 {
    let head = hash_of_head(entry);
    let Some(coll) = entry.coll() else { return hash64(head, entry.value().unwrap_or_default()) };
    let parts = coll.len().div_ceil(DIGEST_ELEMENTS_MAX).max(1) as u64;
    let first = (round % parts) as usize * DIGEST_ELEMENTS_MAX;
    let some = coll.elements().iter_from_rank(first).take(DIGEST_ELEMENTS_MAX);
    some.fold(head ^ coll.len() as u64, |hash, (sub, val)| hash64(hash64(hash, sub), val))
}
