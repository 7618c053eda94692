//! Sets of whole places, the unit in which an eventual table is repaired. A set has the table keys of
//! their records and elements.

use crate::keyspace::flush::{HISTORY_PREFIX, REQUESTS_KEY, place_of};
use crate::keyspace::summary::SUMMARY_PREFIX;
use crate::place::PLACES;
use crate::table::{KeyRange, KeyRanges};

/// Returns the places that have any data or history in `ranges`.
pub fn places_in(ranges: &KeyRanges) -> KeyRanges {
    let parts = ranges.iter().flat_map(|it| [below(&[], &it), below(HISTORY_PREFIX, &it)]);
    parts.flatten().map(|it| between(place_of(&it.from), ceiling(&it.to))).collect()
}

/// Returns the places whose keys with this prefix are all in `ranges`.
pub(super) fn whole_places(prefix: &[u8], ranges: &KeyRanges) -> KeyRanges {
    let parts = ranges.iter().filter_map(|it| below(prefix, &it));
    parts.map(|it| between(ceiling(&it.from), place_of(&it.to))).collect()
}

/// Returns the places whose first keys, which are their records, are in these `ranges` of data.
pub(super) fn places_beginning_in(ranges: &KeyRanges) -> KeyRanges {
    ranges.iter().map(|it| between(ceiling(&it.from), ceiling(&it.to))).collect()
}

/// Returns the keys of `places` with this prefix.
pub(super) fn prefixed(prefix: &[u8], places: &KeyRanges) -> KeyRanges {
    let with = |key: Vec<u8>| [prefix, &key].concat();
    places.iter().map(|it| KeyRange { from: with(it.from), to: with(it.to) }).collect()
}

/// Returns all table keys of `places`: data, histories and summaries.
pub(super) fn table_keys(places: &KeyRanges) -> KeyRanges {
    let mut all = places.clone();
    all.extend(prefixed(HISTORY_PREFIX, places).iter());
    all.extend(prefixed(&[SUMMARY_PREFIX], places).iter());
    all
}

/// Returns the table keys that begin with a prefix of one byte.
pub(super) fn section(prefix: &[u8]) -> KeyRange {
    KeyRange { from: prefix.to_vec(), to: vec![prefix[0] + 1] }
}

/// Returns the part of `range` in which a place follows `prefix`, without that prefix.
fn below(prefix: &[u8], range: &KeyRange) -> Option<KeyRange> {
    let from = range.from.clone().max(prefix.to_vec());
    let to = range.to.clone().min([prefix, REQUESTS_KEY].concat());
    (from < to)
        .then(|| KeyRange { from: from[prefix.len()..].into(), to: to[prefix.len()..].into() })
}

/// Returns the table keys of the data of the places from `from` up to `to`.
pub(super) fn between(from: u64, to: u64) -> KeyRange {
    KeyRange { from: first_key(from), to: first_key(to) }
}

fn first_key(place: u64) -> Vec<u8> {
    if place < PLACES { place.to_be_bytes().into() } else { REQUESTS_KEY.into() }
}

fn ceiling(key: &[u8]) -> u64 {
    place_of(key) + u64::from(key.len() > 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_touches_more_places_than_it_contains() {
        let key = |prefix: &[u8], place: u64| [prefix, &place.to_be_bytes(), b"k"].concat();
        let set = |range| KeyRanges::from_iter([range]);
        for prefix in [&[][..], HISTORY_PREFIX] {
            let ranges = set(KeyRange { from: key(prefix, 3), to: key(prefix, 7) });
            assert_eq!(places_in(&ranges), set(between(3, 8)));
            assert_eq!(whole_places(prefix, &ranges), set(between(4, 7)));
        }
        assert_eq!(places_in(&set(KeyRange::all())), set(between(0, PLACES)));
        assert!(places_in(&set(KeyRange { from: vec![0x80], to: vec![0x85] })).is_empty());
    }
}
