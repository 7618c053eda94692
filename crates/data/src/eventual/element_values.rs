//! Determines what a collection's unreadable elements were at the table's checkpoint, for
//! `element_repair.rs`. An element's value comes from the first of these that applies:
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
use super::history::History;
use super::stored_collection::{SHARED, element_name, elements_of, read_record};
use crate::keyspace::flush::element_key;
use crate::table::{KeyRange, KeyRanges, Table};
use crate::types::{merge, zset};
use crate::value::entry::{Entry, Kind};
use crate::value::sorted::{Sub, Val};
use std::collections::{BTreeMap, BTreeSet};

/// Operations on one key, with their batches.
pub(super) type Operations<'a> = Vec<(&'a Batch<'a>, Operation<'a>)>;

/// A change of one element or, with `None`, the replacement of the whole key.
pub(super) type Event<'a> = (&'a Batch<'a>, Option<Change<'a>>);

/// The changes that some batches make to a collection.
#[derive(Default)]
pub(super) struct Events<'a> {
    /// Each with its position among all of them.
    by_name: BTreeMap<&'a [u8], Vec<(usize, Event<'a>)>>,
    pub(super) whole: Vec<(usize, Event<'a>)>,
}

impl<'a> Events<'a> {
    pub(super) fn new(operations: &Operations<'a>, own_kind: Kind) -> Self {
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
pub(super) struct Side<'a> {
    pub(super) table: &'a dyn Table,
    pub(super) eventual: &'a Eventual,
}

/// What is known of one collection.
pub(super) struct Inputs<'a> {
    pub(super) own: Side<'a>,
    pub(super) source: Side<'a>,
    /// The operations after the checkpoint.
    pub(super) log: Operations<'a>,
    /// Those before it that the source or a batch of the log has not seen.
    pub(super) backlog: Operations<'a>,
    /// Those before it that the source's table lacks.
    pub(super) ahead: Operations<'a>,
}

/// An element's value at the checkpoint.
enum Value {
    Exact(Option<Val>),
    /// Replay gives the right result with this one, which may not be the one that was stored.
    Substitute(Option<Val>),
}

/// Determines the elements of one collection at the checkpoint.
pub(super) struct Values<'a> {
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
    pub(super) fn new(inputs: &Inputs<'a>, place: u64, record: &Entry) -> Option<Self> {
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

    /// Whether the log replaces the whole key, so that the source's elements do not matter.
    pub(super) fn is_replaced(&self) -> bool {
        !self.log.whole.is_empty()
    }

    /// Returns the elements in `ranges` with the derived ones that belong to them, and whether they are
    /// exactly the stored ones. `rest` has the collection's other table keys.
    pub(super) fn elements(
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
            let key = |name: &[u8]| element_key(self.place, generation, name);
            let members = KeyRange { from: key(b""), to: key(&[zset::MEMBER + 1]) };
            let index = rest.without(&KeyRanges::from_iter([members.clone()]));
            values.extend(self.indexed_scores(&index, &substituted)?);
            // The source's index has its own scores of the changed members.
            elements.retain(|name, value| {
                !merge::is_derived(self.kind, name)
                    || !changed.contains(&zset::member_element(name, value).0[..])
            });
            if self.is_replaced() {
                let is_wanted =
                    |member: &[u8], lost: &[u8]| is_lost(lost) && !changed.contains(member);
                elements.extend(self.counterparts(rest, is_wanted)?);
            }
            let has_index = ranges.iter().any(|range| range.to > members.to);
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
        Some((elements, substituted.is_empty() && !self.is_replaced()))
    }

    /// Derives a sorted set's lost members from its `readable` index, and the reverse. The source has neither
    /// once the log has replaced the key, and replay cannot load a set whose halves differ.
    fn counterparts(
        &self,
        readable: &KeyRanges,
        is_wanted: impl Fn(&[u8], &[u8]) -> bool,
    ) -> Option<Vec<(Sub, Val)>> {
        let mut found = Vec::new();
        for range in readable.iter() {
            let mut visit = |key: &[u8], value: Option<&[u8]>| {
                let (name, Some(value)) = (element_name(key), value) else { return true };
                if merge::is_derived(self.kind, name) {
                    let member = zset::member_element(name, value);
                    found.extend(is_wanted(&member.0, &member.0).then_some(member));
                } else {
                    let entry = zset::order_element(name, value);
                    found.extend(is_wanted(name, &entry.0).then_some(entry));
                }
                true
            };
            self.own.table.scan(&range.from, Some(&range.to), &mut visit).ok()?;
        }
        Some(found)
    }

    /// Searches this table's `index` of a sorted set for the scores of `members`.
    fn indexed_scores(
        &self,
        index: &KeyRanges,
        members: &BTreeSet<&'a [u8]>,
    ) -> Option<Vec<(&'a [u8], Option<Val>)>> {
        let mut scores = Vec::new();
        for range in index.iter().filter(|_| !members.is_empty()) {
            let mut visit = |key: &[u8], value: Option<&[u8]>| {
                if let Some((member, score)) =
                    value.map(|it| zset::member_element(element_name(key), it))
                {
                    scores.extend(members.get(&member[..]).map(|name| (*name, Some(score))));
                }
                true
            };
            self.own.table.scan(&range.from, Some(&range.to), &mut visit).ok()?;
        }
        Some(scores)
    }

    /// Returns the source's elements, unless the log replaces the key.
    fn supplied_elements(&self) -> BTreeMap<Sub, Val> {
        let (range, mut elements) = (elements_of(self.place, SHARED), BTreeMap::new());
        let mut visit = |key: &[u8], value: Option<&[u8]>| {
            let element = |value| (Sub::from_slice(element_name(key)), Val::from_slice(value));
            elements.extend(value.map(element));
            true
        };
        if self.has_same_kind && !self.is_replaced() {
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
