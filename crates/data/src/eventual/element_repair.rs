//! Repairs a range of a collection's elements, for a key that no replica can send whole (`repair.rs`).
//!
//! The range is written as it was at the table's own checkpoint (`element_values.rs`), and the replica then
//! replays its log as after a restart. That log must have all batches of the source.

use super::batch::{Batch, Operation};
use super::dot::{ReplicaId, VersionVector};
use super::element_values::{Events, Inputs, Operations, Side, Values};
use super::places::between;
use super::stored_collection::{DamagedCollection, SHARED, moved, read_record, records_at};
use super::supply::Elements;
use crate::keyspace::flush::{element_key, encode_collection, record_key};
use crate::keyspace::{Keyspace, summary, version};
use crate::place::place_hash;
use crate::table::PairTable;
use crate::table::{KeyRange, KeyRanges, Patch, Table};
use crate::value::entry::Entry;
use std::collections::{BTreeMap, BTreeSet};

impl Keyspace {
    /// Returns the patch for the table's checkpoint that repairs some `unreadable` elements, if any.
    /// `log` has the entries after that checkpoint.
    pub fn patch_elements<'a>(
        &self,
        me: ReplicaId,
        log: impl Iterator<Item = &'a [u8]>,
        supplied: &Elements,
        unreadable: &KeyRanges,
    ) -> Option<Patch> {
        let (seed, table) = (self.index.seed(), self.table.snapshot());
        let (mut own, source_table) =
            (Self::new(self.shard, seed, table.snapshot()), PairTable::new(&supplied.pairs));
        let mut source = Self::new(self.shard, seed, source_table.snapshot());
        own.open_skipping(me).ok()?;
        source.load_requests().ok()?;
        let source = source.eventual.take().unwrap_or_default();
        let log = Vec::from_iter(log.filter_map(|payload| Batch::parse(payload).ok()));
        let source_log = supplied.tail.iter().map(|payload| Batch::parse(payload).ok());
        let source_log: Vec<_> = source_log.collect::<Option<_>>()?;

        let mut logged = own.eventual()?.seen.clone();
        log.iter().for_each(|batch| logged.add(batch.dot));
        let has_all = logged.covers(&source.seen) && source_log.iter().all(|it| logged.has(it.dot));
        let mut common = source.seen.clone();
        log.iter().for_each(|batch| common.intersect(batch.context()));
        let backlog = own.backlog_between((0, u64::MAX), usize::MAX, |dot, _| !common.has(dot));
        let backlog = backlog.ok().filter(|_| has_all)?.batches;
        let backlog = Vec::from_iter(backlog.iter().map(|payload| Batch::own(payload)));
        let ahead =
            only_in(&own.eventual()?.seen, &source.seen, source_log.iter().chain(&backlog))?;

        let damaged = DamagedCollection::all(&*table, unreadable);
        let places = BTreeSet::from_iter(damaged.iter().map(|it| it.place));
        let [mut log, mut backlog, mut ahead] =
            [log.iter().collect(), backlog.iter().collect(), ahead]
                .map(|batches: Vec<_>| operations_by_place(&batches, seed, &places));
        let mut patch = Patch { mark: table.mark(), ..Patch::default() };
        for collection in damaged {
            let [log, backlog, ahead] = [&mut log, &mut backlog, &mut ahead]
                .map(|all| all.remove(&collection.place).unwrap_or_default());
            if !own.skipped().contains(&collection.place.to_be_bytes()) {
                let own = Side { table: &*table, eventual: own.eventual()? };
                let source = Side { table: &source_table, eventual: &source };
                let inputs = Inputs { own, source, log, backlog, ahead };
                inputs.repair(collection, &supplied.ranges, unreadable, &mut patch);
            }
        }
        (unreadable.without(&patch.ranges) != *unreadable).then_some(patch)
    }
}

/// Returns the `batches` that `own` has and `source` lacks, in causal order, unless some are missing.
fn only_in<'a, 'b>(
    own: &VersionVector,
    source: &VersionVector,
    batches: impl Iterator<Item = &'a Batch<'b>>,
) -> Option<Vec<&'a Batch<'b>>> {
    let (mut seen, mut found) = (source.clone(), Vec::new());
    for batch in batches.filter(|batch| own.has(batch.dot)) {
        if !seen.has(batch.dot) {
            seen.covers(batch.context()).then_some(())?;
            seen.add(batch.dot);
            found.push(batch);
        }
    }
    seen.covers(own).then_some(found)
}

fn operations_by_place<'a>(
    batches: &[&'a Batch<'a>],
    seed: u64,
    places: &BTreeSet<u64>,
) -> BTreeMap<u64, Operations<'a>> {
    let mut found = BTreeMap::from_iter(places.iter().map(|place| (*place, Vec::new())));
    for &batch in batches {
        for operation in batch.operations() {
            if let Some(all) = operation.key().and_then(|it| found.get_mut(&place_hash(seed, it))) {
                all.push((batch, operation));
            } else if matches!(operation, Operation::Clear) {
                found.values_mut().for_each(|all| all.push((batch, Operation::Clear)));
            }
        }
    }
    found
}

impl Inputs<'_> {
    /// Adds to `patch` what can be repaired of a collection. Returns `None` if that is nothing.
    fn repair(
        &self,
        collection: DamagedCollection,
        supplied: &KeyRanges,
        unreadable: &KeyRanges,
        patch: &mut Patch,
    ) -> Option<()> {
        let (place, generation, all) =
            (collection.place, collection.generation, collection.elements());
        let had_record = collection.record.is_some();
        let record = collection.record.or_else(|| self.record(place, generation, supplied))?;
        let values = Values::new(self, place, &record)?;
        let lost = moved(unreadable, place, generation, generation);
        let mut ranges = lost.clone();
        if !values.is_replaced() {
            ranges = lost.within(&moved(supplied, place, SHARED, generation));
        }
        let rest = KeyRanges::from_iter([all.clone()]).without(&ranges);
        let (elements, is_exact) = values.elements(generation, &ranges, &rest)?;

        // Nothing else at this place is in use.
        let others =
            KeyRanges::from_iter([between(place, place + 1)]).without(&[all].into_iter().collect());
        patch.ranges.extend(others.iter().chain(ranges.iter()));
        if !is_exact || !had_record {
            patch.ranges.add(KeyRange::of(&summary::key(place, generation)));
        }
        if elements.is_empty() && is_empty(self.own.table, &rest) {
            patch.mark.keys -= 1;
        } else {
            patch.pairs.push((record_key(place, record.key()), encode_collection(&record)));
        }
        for (name, value) in elements {
            let key = element_key(place, generation, &name);
            patch.ranges.add(KeyRange::of(&key));
            patch.pairs.push((key, value.to_vec()));
        }
        Some(())
    }

    /// Derives a lost record from the source's. The log corrects an expiry that is ahead.
    fn record(&self, place: u64, generation: u64, supplied: &KeyRanges) -> Option<Entry> {
        supplied.covers(&records_at(place)).then_some(())?;
        let mut record = read_record(self.source.table, place).ok()??;
        let kind = record.coll()?.kind;
        let mut replaced = Events::new(&self.log, kind).whole.into_iter();
        replaced.all(|(_, (batch, _))| !self.source.eventual.seen.has(batch.dot)).then_some(())?;
        let history = self.source.eventual.histories.get(place, record.key());
        let mut lifetime = history.map(|it| it.lifetime.clone()).unwrap_or_default();
        for (batch, operation) in &self.ahead {
            lifetime.apply(operation, batch);
            let before = record.expiry().filter(|_| !operation.ends_lifetime());
            record.set_expiry(lifetime.until().unwrap_or(before));
            if let (Operation::Open { encoding, .. }, Entry::Coll(coll)) = (operation, &mut record)
            {
                coll.encoding = coll.encoding.max(*encoding);
            }
        }
        record.set_version(version(self.own.table.mark().applied, u32::MAX));
        let Entry::Coll(coll) = &mut record else { return None };
        coll.generation = generation;
        Events::new(&self.ahead, kind).whole.is_empty().then_some(record)
    }
}

/// Whether `ranges` are readable and hold nothing.
fn is_empty(table: &dyn Table, ranges: &KeyRanges) -> bool {
    let mut has_some = false;
    let is_read = ranges.iter().all(|range| {
        let scanned = table.scan(&range.from, Some(&range.to), &mut |_, value| {
            has_some |= value.is_some();
            !has_some
        });
        scanned.is_ok() && !has_some
    });
    is_read && !has_some
}
