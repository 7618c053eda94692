//! Decides which places a damaged replica can take from a source that cannot read their histories.
//!
//! A key without a history is one whose writes are all causally stable. So the source's value is usable
//! if it could have been compacted: every batch that touches the key and that the source's table lacks,
//! now or later, has seen the writes to it that this table has.
//!
//! - The receiver's backlog names those writes, except for ones that every replica has.
//! - The source's later batches have seen its whole table. The receiver's have seen all that it has merged.
//! - A third replica must have stated that it has those writes. The receiver has its earlier batches.
//!
//! A concurrent batch needs no history either if it only adds, or if another one replaces the key.

use super::batch::{Batch, Change, Operation};
use super::dot::{ReplicaId, VersionVector};
use super::places::between;
use super::stored_collection::read_record;
use super::supply::Supply;
use super::{Eventual, IS_EVENTUAL};
use crate::keyspace::Keyspace;
use crate::keyspace::flush::EVENTUAL_KEY;
use crate::place::place_hash;
use crate::table::PairTable;
use crate::table::{KeyRanges, Pair};
use crate::value::entry::{Entry, Kind};
use quorate_base::Index;
use std::collections::{BTreeMap, BTreeSet};

impl Keyspace {
    /// Removes from a supply of replica `source` the bare places that may have needed their histories.
    /// The keyspace must have replayed its log.
    pub fn drop_unstable_places(&self, supply: &mut Supply, source: Option<ReplicaId>) {
        let bare = std::mem::take(&mut supply.bare);
        if bare.is_empty() {
            return;
        }
        let unstable = self.unstable_places(supply, source).map(|it| it.within(&bare));
        let unstable = unstable.unwrap_or(bare);
        let remove = |ranges: &mut KeyRanges, pairs: &mut Vec<Pair>| {
            *ranges = ranges.without(&unstable);
            pairs.retain(|(key, _)| !unstable.contains(key));
        };
        supply.excerpt.iter_mut().for_each(|it| remove(&mut it.places, &mut it.pairs));
        supply.elements.iter_mut().for_each(|it| remove(&mut it.ranges, &mut it.pairs));
    }

    /// Returns the places that the source's table could not have compacted, or `None` for all.
    fn unstable_places(&self, supply: &Supply, source: Option<ReplicaId>) -> Option<KeyRanges> {
        let (own, excerpt) = (self.eventual().expect(IS_EVENTUAL), supply.excerpt.as_ref()?);
        let (_, record) = excerpt.pairs.iter().find(|(key, _)| key == EVENTUAL_KEY)?;
        let stored = Eventual::decode(record)?.seen;
        let stable = own.roster.stable_except(own.me, source?, &stored);
        // A batch that the backlog lacks may have written any key.
        let mut trimmed = own.backlog.trimmed.clone();
        trimmed.intersect(&stored);
        (own.seen.covers(&stored) && stable.covers(&trimmed)).then_some(())?;

        let backlog = self.backlog_between((0, Index::MAX), usize::MAX, |_, _| true).ok()?.batches;
        let tails = excerpt.tail.iter().chain(supply.elements.iter().flat_map(|it| &it.tail));
        let batches = backlog.iter().chain(tails).map(|it| Batch::parse(it).ok());
        let batches = batches.collect::<Option<Vec<_>>>()?;
        let (earlier, later): (Vec<_>, Vec<_>) = batches.iter().partition(|it| stored.has(it.dot));

        let mut writes = BTreeMap::<u64, VersionVector>::new();
        let mut unstable = KeyRanges::default();
        for batch in earlier {
            for place in self.places_of(batch)? {
                writes.entry(place).or_insert_with(|| trimmed.clone()).add(batch.dot);
                unstable.extend((!stable.has(batch.dot)).then(|| between(place, place + 1)));
            }
        }
        let pairs = [&excerpt.pairs[..], supply.elements.as_ref().map_or(&[], |it| &it.pairs)];
        let (table, mut doubtful) = (PairTable::new(&pairs.concat()), BTreeSet::new());
        let (after, concurrent): (Vec<&Batch<'_>>, _) =
            later.into_iter().partition(|it| it.context().covers(&stored));
        for batch in concurrent {
            self.places_of(batch)?;
            for (place, operation) in self.operations_of(batch) {
                let has_seen = batch.context().covers(writes.get(&place).unwrap_or(&trimmed));
                let record = || read_record(&table, place).ok().flatten();
                if !has_seen && !record().is_some_and(|record| only_adds(&operation, &record)) {
                    doubtful.insert(place);
                }
            }
        }
        for (place, operation) in after.into_iter().flat_map(|batch| self.operations_of(batch)) {
            if let Operation::Set { sum: None, keeps_expiry: false, .. }
            | Operation::Delete { because_expired: false, .. } = operation
            {
                doubtful.remove(&place);
            }
        }
        unstable.extend(doubtful.into_iter().map(|place| between(place, place + 1)));
        Some(unstable)
    }

    fn operations_of<'a>(&self, batch: &Batch<'a>) -> impl Iterator<Item = (u64, Operation<'a>)> {
        let seed = self.index.seed();
        batch.operations().filter_map(move |it| Some((place_hash(seed, it.key()?), it)))
    }

    /// Returns the places that a batch touches, or `None` if it clears the shard.
    fn places_of(&self, batch: &Batch<'_>) -> Option<Vec<u64>> {
        let clears = batch.operations().any(|operation| matches!(operation, Operation::Clear));
        (!clears).then(|| self.operations_of(batch).map(|(place, _)| place).collect())
    }
}

/// Whether an operation has the same effect on the key in `record`, whichever of its writes it had seen.
fn only_adds(operation: &Operation<'_>, record: &Entry) -> bool {
    let adds = match operation {
        Operation::Set { sum, .. } => sum.is_some() && record.kind() == Kind::String,
        Operation::Open { kind, changes, .. } => {
            let adds = |change| match change {
                // The order of `LSET`s, and a score's `GT` or `LT`, are known only from the history.
                Change::Put { sum, .. } => {
                    *kind == Kind::Set || *kind == Kind::Hash && sum.is_some()
                }
                Change::Remove { .. } => false,
            };
            record.kind() == *kind && changes.merged(*kind).all(adds)
        }
        _ => false,
    };
    adds && !operation.ends_lifetime() && operation.inherited_expiry() == record.expiry()
}
