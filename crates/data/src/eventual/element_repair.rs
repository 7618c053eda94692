//! Repairs a range of a collection's elements, for a key that no replica can send whole (`repair.rs`).
//!
//! The range is written as it was at the table's own checkpoint, and the replica then replays its log as
//! after a restart. That log must have all batches of the source. An element's value comes from the first
//! of these that applies:
//!
//! 1. Its cell holds the value.
//! 2. The log does not touch it. Then the source has not seen a later change either, so the value is the
//!    source's, merged with the batches that only this table has.
//! 3. The log's first change to it is concurrent with the visible write, which is thus in the backlog.
//! 4. That change is an increment, which records the value that it saw.
//! 5. That change replaces the value, which may no longer exist anywhere. The element is left out: nothing is
//!    served before the log is replayed, and a peer that reads this table takes the log too.
//!
//! In the last case the length of the collection is counted again, and a sorted set's index tells the score.

use super::Eventual;
use super::batch::{Batch, Change, Operation};
use super::cell::Cell;
use super::dot::{ReplicaId, VersionVector};
use super::history::History;
use super::places::between;
use super::repair::PairTable;
use super::stored_collection::{
    DamagedCollection, SHARED, element_name, elements_of, moved, read_record, records_at,
};
use super::supply::Elements;
use crate::keyspace::flush::{element_key, encode_collection, record_key};
use crate::keyspace::{Keyspace, summary, version};
use crate::place::place_hash;
use crate::table::{KeyRange, KeyRanges, Patch, Table};
use crate::types::{merge, zset};
use crate::value::entry::{Entry, Kind};
use crate::value::sorted::{Sub, Val};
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

type Operations<'a> = Vec<(&'a Batch<'a>, Operation<'a>)>;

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

/// A change of one element or, with `None`, the replacement of the whole key.
type Event<'a> = (&'a Batch<'a>, Option<Change<'a>>);

/// The changes that some batches make to a collection.
#[derive(Default)]
struct Events<'a> {
    /// Each with its position among all of them.
    by_name: BTreeMap<&'a [u8], Vec<(usize, Event<'a>)>>,
    whole: Vec<(usize, Event<'a>)>,
}

impl<'a> Events<'a> {
    fn new(operations: &Operations<'a>, own_kind: Kind) -> Self {
        let mut events = Self::default();
        for (position, (batch, operation)) in operations.iter().enumerate() {
            match operation {
                Operation::Expire { .. } => {}
                Operation::Open { kind, changes, .. } if *kind == own_kind => {
                    for change in changes.merged(own_kind) {
                        let all = events.by_name.entry(change.sub()).or_default();
                        all.push((position, (batch, Some(change))));
                    }
                }
                _ => events.whole.push((position, (batch, None))),
            }
        }
        events
    }

    /// Returns the changes of one element and of the whole key, in order.
    fn of(&self, name: &[u8]) -> impl Iterator<Item = &Event<'a>> {
        let mut all =
            Vec::from_iter(self.by_name.get(name).into_iter().flatten().chain(&self.whole));
        all.sort_by_key(|(position, _)| *position);
        all.into_iter().map(|(_, event)| event)
    }
}

#[derive(Clone, Copy)]
struct Side<'a> {
    table: &'a dyn Table,
    eventual: &'a Eventual,
}

/// What is known of one collection.
struct Inputs<'a> {
    own: Side<'a>,
    source: Side<'a>,
    /// The operations after the checkpoint.
    log: Operations<'a>,
    /// Those before it that the source or a batch of the log has not seen.
    backlog: Operations<'a>,
    /// Those before it that the source's table lacks.
    ahead: Operations<'a>,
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
        if values.log.whole.is_empty() {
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

/// An element's value at the checkpoint.
enum Value {
    Exact(Option<Val>),
    /// Replay gives the right result with this one, which may not be the one that was stored.
    Substitute(Option<Val>),
}

/// Determines the elements of one collection at the checkpoint.
struct Values<'a> {
    place: u64,
    kind: Kind,
    own: Side<'a>,
    source: &'a dyn Table,
    own_history: Option<&'a History>,
    source_history: Option<&'a History>,
    /// The source shows no other type, whose elements would be of no use.
    has_same_kind: bool,
    log: Events<'a>,
    backlog: Events<'a>,
    ahead: Events<'a>,
}

impl<'a> Values<'a> {
    fn new(inputs: &Inputs<'a>, place: u64, record: &Entry) -> Option<Self> {
        let kind = record.kind();
        let [own_history, source_history] =
            [inputs.own, inputs.source].map(|it| it.eventual.histories.get(place, record.key()));
        let [log, backlog, ahead] =
            [&inputs.log, &inputs.backlog, &inputs.ahead].map(|it| Events::new(it, kind));
        let theirs = read_record(inputs.source.table, place).ok()?;
        let has_same_kind = match theirs {
            Some(theirs) => theirs.kind() == kind && theirs.key() == record.key(),
            // A key with several types has every value in its cell.
            None => source_history.is_none_or(|it| !it.has_other_than(kind)),
        };
        let (own, source) = (inputs.own, inputs.source.table);
        Some(Self {
            place,
            kind,
            own,
            source,
            own_history,
            source_history,
            has_same_kind,
            log,
            backlog,
            ahead,
        })
    }

    /// Returns the elements in `ranges` with the derived ones that belong to them, and whether they are
    /// exactly the stored ones. `rest` has the collection's other table keys.
    fn elements(
        &self,
        generation: u64,
        ranges: &KeyRanges,
        rest: &KeyRanges,
    ) -> Option<(BTreeMap<Sub, Val>, bool)> {
        let is_lost = |name: &[u8]| ranges.contains(&element_key(self.place, generation, name));
        let mut elements = self.supplied_elements();
        elements.retain(|name, _| is_lost(name));
        let changed = self.changed_names();
        let (mut values, mut substituted) = (BTreeMap::new(), BTreeSet::new());
        for &name in changed.iter().filter(|name| is_lost(name)) {
            let found = self.value(name, elements.remove(name))?;
            substituted.extend(matches!(found, Value::Substitute(_)).then_some(name));
            let (Value::Exact(value) | Value::Substitute(value)) = found;
            values.insert(name, value);
        }
        if !self.ahead.whole.is_empty() {
            elements.clear();
        }
        if self.kind == Kind::Zset {
            let member_of = |name: &[u8], value: &[u8]| zset::member_element(name, value);
            let mut index = rest.clone();
            let key = |name: &[u8]| element_key(self.place, generation, name);
            index.remove(&KeyRange { from: key(b""), to: key(&[zset::MEMBER + 1]) });
            for range in index.iter().filter(|_| !substituted.is_empty()) {
                let mut visit = |key: &[u8], value: Option<&[u8]>| {
                    if let Some((member, score)) = value.map(|it| member_of(element_name(key), it))
                        && let Some(name) = substituted.get(&member[..])
                    {
                        values.insert(*name, Some(score));
                    }
                    true
                };
                self.own.table.scan(&range.from, Some(&range.to), &mut visit).ok()?;
            }
            elements.retain(|name, value| {
                !merge::is_derived(self.kind, name)
                    || !changed.contains(&member_of(name, value).0[..])
            });
            let has_index = ranges.iter().any(|range| range.to > key(&[zset::MEMBER + 1]));
            for &name in changed.iter().filter(|name| has_index || is_lost(name)) {
                let score = match values.get(name) {
                    Some(score) => score.clone(),
                    None => self.own.table.get(&key(name)).ok()?.map(Val::from_vec),
                };
                let entry = score.map(|score| zset::order_element(name, &score));
                elements.extend(entry.filter(|(entry, _)| is_lost(name) || is_lost(entry)));
            }
        }
        let values = values.into_iter();
        elements.extend(values.filter_map(|(name, value)| Some((Sub::from_slice(name), value?))));
        Some((elements, substituted.is_empty() && self.log.whole.is_empty()))
    }

    /// Returns the source's elements, unless the log replaces the key.
    fn supplied_elements(&self) -> BTreeMap<Sub, Val> {
        let (range, mut elements) = (elements_of(self.place, SHARED), BTreeMap::new());
        let mut visit = |key: &[u8], value: Option<&[u8]>| {
            let element = |value| (Sub::from_slice(element_name(key)), Val::from_slice(value));
            elements.extend(value.map(element));
            true
        };
        if self.has_same_kind && self.log.whole.is_empty() {
            self.source.scan(&range.from, Some(&range.to), &mut visit).expect("it is in memory");
        }
        elements
    }

    /// Returns the elements whose values may differ from the source's.
    fn changed_names(&self) -> BTreeSet<&'a [u8]> {
        let cells = [self.own_history, self.source_history].into_iter().flatten();
        let cells = cells.flat_map(History::values).filter(|(kind, ..)| *kind == self.kind);
        let touched = [&self.log, &self.ahead].into_iter().flat_map(|it| it.by_name.keys());
        cells.map(|(_, name, _)| name).chain(touched.copied()).collect()
    }

    /// Returns an element's value, or `None` if it cannot be determined.
    fn value(&self, name: &[u8], supplied: Option<Val>) -> Option<Value> {
        let cell = self.own_history.map_or(&Cell::Plain, |it| it.cell(self.kind, name));
        if let Some(value) = cell.value() {
            // The table may have had the sum in another order.
            let wrap = if cell.is_unordered() { Value::Substitute } else { Value::Exact };
            return Some(wrap(Some(value)));
        }
        let Some((first, change)) = self.log.of(name).next() else {
            let value = self.merge_ahead(name, supplied)?;
            return (cell.is_plain() || value.is_some()).then_some(Value::Exact(value));
        };
        let sum = if let Some(Change::Put { sum, .. }) = change { sum.as_ref() } else { None };
        let saw_all = self.backlog.of(name).all(|(batch, _)| first.saw(batch.dot));
        match (cell, sum) {
            (_, Some(_)) if !self.own.eventual.backlog.lost.is_empty() => None,
            (_, Some(sum)) if saw_all && cell.dots().all(|dot| first.saw(dot)) => {
                Some(Value::Exact(sum.before()))
            }
            (Cell::Shown(dot), _) if sum.is_some() || !first.saw(*dot) => {
                let written = self.backlog.of(name).filter_map(|event| match event {
                    (batch, Some(Change::Put { val, .. })) if batch.dot == *dot => Some(val),
                    _ => None,
                });
                written.last().map(|value| Value::Exact(Some(Val::from_slice(value))))
            }
            // A concurrent change that has left no cell was a removal.
            (_, Some(_)) => Some(Value::Exact(None)),
            (_, None) => Some(Value::Substitute(None)),
        }
    }

    /// Merges the changes that the source lacks into its value of an element.
    fn merge_ahead(&self, name: &[u8], mut value: Option<Val>) -> Option<Option<Val>> {
        let mut cell =
            self.source_history.map_or(&Cell::Plain, |it| it.cell(self.kind, name)).clone();
        for (batch, change) in self.ahead.of(name) {
            let is_sum = matches!(change, Some(Change::Put { sum: Some(_), .. }));
            // The source may itself have left the element out.
            if let (Cell::Shown(dot), None) = (&cell, &value) {
                (!is_sum && batch.saw(*dot)).then_some(())?;
            }
            value = if let Some(Change::Put { val, sum, .. }) = change {
                let shows = cell.put(batch, val, sum.as_ref(), || value.clone());
                cell.seen(shows, || value).or_else(|| Some(Val::from_slice(val)))
            } else {
                cell.forget(|dot| batch.saw(dot));
                cell.value().or(value).filter(|_| !cell.is_plain())
            };
        }
        cell.reorder();
        Some(cell.value().or(value))
    }
}
