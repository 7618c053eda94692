//! Repairs a table from memory, as far as that holds its content.

use super::Keyspace;
use super::flush::REQUESTS_KEY;
use crate::place::place_hash;
use crate::table::{KeyRange, KeyRanges, TableOp};
use crate::value::entry::Entry;
use crate::value::sorted::Sub;
use quorate_base::{Index, Term};

impl Keyspace {
    /// Returns the part of `ranges` of which memory holds all that the table does, or that holds only
    /// derived data.
    pub fn rewritable(&self, ranges: &KeyRanges) -> KeyRanges {
        match self.eventual() {
            _ if !self.skipped().is_empty() => KeyRanges::default(),
            Some(eventual) => eventual.rewritable(ranges, self.resident),
            None if self.resident => ranges.clone(),
            None => {
                let data = KeyRange { from: Vec::new(), to: REQUESTS_KEY.to_vec() };
                ranges.without(&KeyRanges::from_iter([data]))
            }
        }
    }

    /// Like [`Keyspace::begin_flush`], but the flush also rewrites `ranges`.
    pub fn begin_rewriting_flush(&mut self, applied: Index, term: Term, ranges: &KeyRanges) {
        assert!(self.rewritable(ranges) == *ranges, "shard {} is not in memory", self.shard);
        let ranges = KeyRanges::from_iter(ranges.iter().map(whole_places));
        let (seed, dirty) = (self.index.seed(), self.cycle.dirty());
        let named = self.index.iter().map(|entry| (place_hash(seed, entry.key()), entry.key()));
        let hit = named.filter(|(place, _)| ranges.contains(&place.to_be_bytes()));
        for (place, key) in Vec::from_iter(hit.map(|(place, key)| (place, Sub::from_slice(key)))) {
            self.change(place, &key, |entry| {
                if let Entry::Coll(coll) = entry {
                    coll.elements.change_all(dirty);
                }
            });
        }
        self.begin_flush_with(applied, term, ranges.iter().map(TableOp::DeleteRange).collect());
    }
}

/// Widens a range so that it splits no place.
fn whole_places(range: KeyRange) -> KeyRange {
    let place = |key: &[u8]| {
        let mut bytes = [0; 8];
        bytes.iter_mut().zip(key).for_each(|(to, from)| *to = *from);
        (key < REQUESTS_KEY).then_some(u64::from_be_bytes(bytes))
    };
    let from = place(&range.from).map(|place| place.to_be_bytes().to_vec());
    let to = place(&range.to).map(|place| (place + 1).to_be_bytes().to_vec());
    KeyRange {
        from: from.filter(|from| *from < range.from).unwrap_or(range.from),
        to: to.unwrap_or(range.to),
    }
}
