//! Locates a collection in a table that is readable only in part.
//!
//! Each replica stores a collection under a generation of its own. Between replicas, the table keys of
//! elements have [`SHARED`] in its place.

use super::places::between;
use super::supply::readable;
use crate::keyspace::flush::{
    ELEMENT, RECORD, decode_record, element_key, place_of, record_key, split_key,
};
use crate::place::PLACES;
use crate::table::{KeyRange, KeyRanges, Table, TableError};
use crate::value::entry::Entry;
use std::collections::BTreeSet;

/// The generation in the table keys that replicas exchange.
pub(super) const SHARED: u64 = 0;

/// The bytes of an element's table key before its name.
const ELEMENT_PREFIX_BYTES: usize = 17;

/// A collection of which some elements or the record are unreadable.
pub(super) struct DamagedCollection {
    pub(super) place: u64,
    pub(super) generation: u64,
    /// `None` if it is unreadable.
    pub(super) record: Option<Entry>,
}

impl DamagedCollection {
    /// Finds the collections that reach into `unreadable` and beyond it.
    pub(super) fn all(table: &dyn Table, unreadable: &KeyRanges) -> Vec<Self> {
        places_hit_in_part(unreadable).filter_map(|place| Self::at(table, place)).collect()
    }

    fn at(table: &dyn Table, place: u64) -> Option<Self> {
        match read_record(table, place) {
            Ok(record) => {
                let generation = record.as_ref()?.coll()?.generation;
                return Some(Self { place, generation, record });
            }
            Err(error) => error.is_unreadable().then_some(())?,
        }
        match find_generation(table, place)? {
            Generation::InUse(generation) => Some(Self { place, generation, record: None }),
            Generation::Last(_) => None,
        }
    }

    /// Returns the table keys of its elements.
    pub(super) fn elements(&self) -> KeyRange {
        elements_of(self.place, self.generation)
    }
}

fn places_hit_in_part(unreadable: &KeyRanges) -> impl Iterator<Item = u64> {
    let ends = unreadable.iter().flat_map(|it| [place_of(&it.from), place_of(&it.to)]);
    BTreeSet::from_iter(ends).into_iter().filter(|place| {
        let keys = || between(*place, place + 1);
        *place < PLACES && unreadable.overlaps(&keys()) && !unreadable.covers(&keys())
    })
}

/// Returns the table keys that no read needs, at the places that `unreadable` hits in part: the elements
/// of deleted collections, and the room around a readable record.
pub(super) fn unneeded_keys(table: &dyn Table, unreadable: &KeyRanges) -> KeyRanges {
    let mut unneeded = KeyRanges::default();
    for place in places_hit_in_part(unreadable) {
        let Ok(record) = recover_record(table, place) else { continue };
        unneeded.add(between(place, place + 1));
        if let Some(record) = record {
            unneeded.remove(&KeyRange::of(&record_key(place, record.key())));
            record.coll().iter().for_each(|it| unneeded.remove(&elements_of(place, it.generation)));
        }
    }
    unneeded
}

/// What the elements at a place tell of a collection without a readable record.
pub(super) enum Generation {
    /// It has a readable element. A flush deletes the elements of a generation together with its record.
    InUse(u64),
    /// No element is readable. If the key exists, it has this generation, since those only grow.
    Last(u64),
}

pub(super) fn find_generation(table: &dyn Table, place: u64) -> Option<Generation> {
    let generation_of = |key: &[u8]| match split_key(key)? {
        (at, ELEMENT, name) if at == place => name.first_chunk().copied().map(u64::from_be_bytes),
        _ => None,
    };
    let elements = KeyRange { from: records_at(place).to, ..between(place, place + 1) };
    let (mut unknown, mut lost_until) = (KeyRanges::from_iter([elements]), Vec::new());
    loop {
        let Some(range) = unknown.iter().next() else {
            return if lost_until.is_empty() { Some(SHARED) } else { generation_of(&lost_until) }
                .map(Generation::Last);
        };
        let mut found = None;
        let scanned = table.scan(&range.from, Some(&range.to), &mut |key, value| {
            found = value.and(generation_of(key));
            found.is_none()
        });
        match (found, scanned) {
            (Some(generation), _) => return Some(Generation::InUse(generation)),
            (None, Ok(())) => unknown.remove(&range),
            (None, Err(error)) => {
                unknown.overlaps(error.range()).then_some(())?;
                unknown.remove(error.range());
                lost_until = lost_until.max(error.range().to.clone());
            }
        }
    }
}

/// Returns what a replica asks its peers for, of the collections that it can read in part.
pub fn wanted_elements(table: &dyn Table, unreadable: &KeyRanges) -> Vec<KeyRange> {
    let mut wanted = Vec::new();
    for damaged in DamagedCollection::all(table, unreadable) {
        wanted.extend(damaged.record.is_none().then(|| records_at(damaged.place)));
        wanted.extend(moved(unreadable, damaged.place, damaged.generation, SHARED).iter());
    }
    wanted
}

/// Returns the places in which `ranges` begin.
pub(super) fn first_places(ranges: &[KeyRange]) -> BTreeSet<u64> {
    let places = ranges.iter().filter_map(|range| split_key(&range.from));
    places.map(|(place, ..)| place).collect()
}

/// Reads the record at a place, without a string's value. Several keys at one place are malformed.
pub(super) fn read_record(table: &dyn Table, place: u64) -> Result<Option<Entry>, TableError> {
    single_record(records_in(table, &records_at(place))?)
}

/// Like [`read_record`], but a readable record or tombstone suffices. The range of a bad block begins right
/// after the key before it, whose place has no other.
pub(super) fn recover_record(table: &dyn Table, place: u64) -> Result<Option<Entry>, TableError> {
    let error = match read_record(table, place) {
        Err(error) if error.is_unreadable() => error,
        result => return result,
    };
    let mut found = Vec::new();
    for range in readable(table, records_at(place)).iter() {
        found.append(&mut records_in(table, &range)?);
    }
    if found.is_empty() { Err(error) } else { single_record(found) }
}

/// Reads the records in a range; `None` stands for a tombstone.
fn records_in(table: &dyn Table, range: &KeyRange) -> Result<Vec<Option<Entry>>, TableError> {
    let mut found = Vec::new();
    table.scan_heads(&range.from, Some(&range.to), &mut |key, head| {
        if let Some((_, RECORD, name)) = split_key(key) {
            found.push(head.map(|(head, _)| decode_record(name, head).ok_or_else(invalid_place)));
        }
        true
    })?;
    found.into_iter().map(Option::transpose).collect()
}

fn single_record(found: Vec<Option<Entry>>) -> Result<Option<Entry>, TableError> {
    let mut records = found.into_iter().flatten();
    match (records.next(), records.next()) {
        (record, None) => Ok(record),
        _ => Err(invalid_place()),
    }
}

fn invalid_place() -> TableError {
    TableError::malformed("the place has no single valid record")
}

/// Returns the table keys of the records at a place.
pub(super) fn records_at(place: u64) -> KeyRange {
    KeyRange { from: record_key(place, b""), to: [&place.to_be_bytes()[..], &[ELEMENT]].concat() }
}

pub(super) fn elements_of(place: u64, generation: u64) -> KeyRange {
    KeyRange {
        from: element_key(place, generation, b""),
        to: element_key(place, generation + 1, b""),
    }
}

/// Returns the name in an element's table key.
pub(super) fn element_name(key: &[u8]) -> &[u8] {
    &key[ELEMENT_PREFIX_BYTES..]
}

/// Returns the elements of generation `from` in `ranges`, as they are named in generation `to`.
pub(super) fn moved(ranges: &KeyRanges, place: u64, from: u64, to: u64) -> KeyRanges {
    let all = elements_of(place, from);
    let renamed = |key: Vec<u8>| match key.strip_prefix(&all.from[..]) {
        Some(name) => element_key(place, to, name),
        None => element_key(place, to + u64::from(key > all.from), b""),
    };
    let inside = ranges.iter().filter(|it| it.from < all.to && all.from < it.to);
    inside.map(|it| KeyRange { from: renamed(it.from), to: renamed(it.to) }).collect()
}
