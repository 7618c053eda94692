//! The length and the first position of a big collection, so that neither takes a scan.
//!
//! ```text
//! 0x91 │ place u64 BE │ generation u64 BE  →  version u64 │ length varint, 0 if unknown │ floor
//! ```
//!
//! A summary is derived data, and counts only while its version is that of the record. So releases
//! that know nothing of it can store, copy and change a table that has one.

use crate::table::{Table, TableOp};
use crate::value::entry::{Coll, Kind};
use crate::value::range::End;
use crate::value::sorted::Sub;
use quorate_base::codec::{Reader, put_varint};

pub(crate) const SUMMARY_PREFIX: u8 = 0x91;

/// Collections with more elements, or removals in one flush, get a summary.
pub(crate) const SMALL_ELEMENTS: usize = if cfg!(test) { 4 } else { 128 };

pub(crate) fn key(place: u64, generation: u64) -> Vec<u8> {
    [&[SUMMARY_PREFIX][..], &place.to_be_bytes(), &generation.to_be_bytes()].concat()
}

/// Returns the summary to flush with the record of `coll`.
pub(crate) fn write(place: u64, coll: &Coll, removals: usize) -> Option<TableOp> {
    if coll.len().max(removals) <= SMALL_ELEMENTS
        && coll.rest.as_ref().is_none_or(|rest| !rest.is_big)
    {
        return None;
    }
    let mut value = coll.version.to_le_bytes().to_vec();
    put_varint(&mut value, coll.known_len().unwrap_or(0) as u64);
    value.extend_from_slice(coll.floor());
    Some(TableOp::Put(key(place, coll.generation), value))
}

/// Adds its summary to a collection that was just decoded. An unreadable one counts as absent, and the
/// scrub reports the damage.
pub(crate) fn read(table: &dyn Table, place: u64, coll: &mut Coll) {
    let value = table.get(&key(place, coll.generation)).unwrap_or_default().unwrap_or_default();
    let mut reader = Reader::new(&value);
    if reader.u64() == Some(coll.version)
        && let (Some(len), Some(rest)) = (reader.varint(), &mut coll.rest)
    {
        rest.len = (len > 0 && coll.kind != Kind::Stream).then_some(len as usize);
        rest.is_big = true;
        rest.known.add(Sub::from_slice(coll.kind.ranked_prefix().0), End::before(reader.rest()));
    }
}
