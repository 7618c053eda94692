//! Reads part of one key from a table. This needs no keyspace, so any thread can do it.

use super::flush::{decode_record, element_key, record_key};
use super::loading::take_from;
use super::summary::{self, SMALL_ELEMENTS};
use crate::table::{Table, TableError};
use crate::value::entry::{Coll, Entry, HEAD, Kind};
use crate::value::partial::{End, Range, Rest, successor};
use crate::value::sorted::{Sorted, Sub, prefix_end};

/// A short range is read on for about this many pairs, since pops and scans will want them next.
const EXTRA_PAIRS: usize = if cfg!(test) { 1 } else { SMALL_ELEMENTS };

/// What memory lacks of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    Record(Depth),
    Names(Vec<Sub>),
    /// With the least number of elements that the command will have in memory.
    Range(Range, usize),
    /// The length of a big collection without a summary.
    Length,
    /// The mean size of the elements, as far as they fit in this many bytes.
    Size(u64),
}

/// How much is read with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Depth {
    /// No long string.
    Head,
    /// No elements.
    Value,
    /// The first elements too.
    Elements,
}

/// A read that fills a [`Gap`].
#[derive(Debug)]
pub(crate) struct Lookup {
    gap: Gap,
    /// Further names and ranges of the same collection.
    joined: Vec<Gap>,
    /// Of the collection in memory.
    generation: u64,
    /// For [`Gap::Length`]: what overrides the table.
    known: Option<Box<(Rest, Sorted)>>,
}

/// The result of a [`Lookup`].
#[derive(Debug)]
pub(crate) enum Found {
    Absent,
    Corrupt,
    Record(Entry, Option<Elements>),
    Elements(Elements),
    Length { generation: u64, changes: u32, len: usize },
    Size { generation: u64, mean_bytes: u32 },
}

/// Stored elements, and ranges that have no others.
#[derive(Debug, Default)]
pub(crate) struct Elements {
    pub(crate) generation: u64,
    pub(crate) pairs: Sorted,
    pub(crate) ranges: Vec<(Sub, End)>,
    /// A scan stopped before the end of its range.
    pub(crate) is_cut: bool,
}

impl Lookup {
    pub(crate) fn new(gap: Gap, coll: Option<&Coll>) -> Self {
        let generation = coll.map_or(0, |coll| coll.generation);
        let counted = coll.filter(|_| matches!(gap, Gap::Length));
        let known =
            counted.and_then(|coll| Some(Box::new((*coll.rest.clone()?, coll.elements.clone()))));
        Self { gap, joined: Vec::new(), generation, known }
    }

    /// Extends a read of elements.
    pub(crate) fn join(&mut self, mut gaps: Vec<Gap>) {
        gaps.retain(|gap| *gap != self.gap);
        gaps.dedup();
        self.joined = gaps;
    }

    /// Reads about `limit` pairs of a range at most, and subtracts them from it.
    pub(crate) fn read(
        &self,
        table: &dyn Table,
        place: u64,
        key: &[u8],
        limit: &mut usize,
    ) -> Result<Found, TableError> {
        let generation = self.generation;
        Ok(match &self.gap {
            Gap::Record(depth) => record(table, place, key, *depth, limit)?,
            Gap::Range(..) | Gap::Names(_) => Found::Elements(self.elements(table, place, limit)?),
            Gap::Size(bytes_max) => {
                let (prefix, mut bytes, mut count) = (element_key(place, generation, b""), 0, 0);
                table.scan_heads(&prefix, prefix_end(&prefix).as_deref(), &mut |key, val| {
                    if let Some((_, len)) = val {
                        (bytes, count) =
                            (bytes + (key.len() - prefix.len() + len) as u64, count + 1);
                    }
                    bytes <= *bytes_max
                })?;
                Found::Size {
                    generation,
                    mean_bytes: bytes.div_ceil(count.max(1)).try_into().unwrap_or(u32::MAX),
                }
            }
            Gap::Length => {
                let (rest, loaded) =
                    self.known.as_deref().expect("only a partial collection lacks its length");
                let (prefix, mut len) = (element_key(place, generation, b""), loaded.len());
                table.scan_heads(&prefix, prefix_end(&prefix).as_deref(), &mut |key, val| {
                    let sub = &key[prefix.len()..];
                    len += usize::from(
                        val.is_some() && !rest.covers(sub) && loaded.get(sub).is_none(),
                    );
                    true
                })?;
                Found::Length { generation, changes: rest.changes, len }
            }
        })
    }

    /// The joined gaps get what the first one leaves of `limit`.
    fn elements(
        &self,
        table: &dyn Table,
        place: u64,
        limit: &mut usize,
    ) -> Result<Elements, TableError> {
        let mut found = Elements { generation: self.generation, ..Elements::default() };
        found.read(table, place, &self.gap, limit)?;
        let mut left = *limit;
        for gap in &self.joined {
            if left > 0 {
                found.read(table, place, gap, &mut left)?;
            }
        }
        Ok(found)
    }
}

impl Elements {
    fn read(
        &mut self,
        table: &dyn Table,
        place: u64,
        gap: &Gap,
        limit: &mut usize,
    ) -> Result<(), TableError> {
        match gap {
            Gap::Range(range, _) => self.scan(table, place, range, limit)?,
            Gap::Names(names) => {
                for sub in names {
                    match table.get(&element_key(place, self.generation, sub))? {
                        Some(val) => drop(self.pairs.put(sub, &val, 0)),
                        None => self.ranges.push((sub.clone(), End::after(sub))),
                    }
                }
            }
            Gap::Record(_) | Gap::Length | Gap::Size(_) => {}
        }
        Ok(())
    }

    fn scan(
        &mut self,
        table: &dyn Table,
        place: u64,
        range: &Range,
        limit: &mut usize,
    ) -> Result<(), TableError> {
        let generation = self.generation;
        let prefix = element_key(place, generation, b"");
        let from = element_key(place, generation, &range.from);
        let to = match &range.to {
            End::Before(sub) => Some(element_key(place, generation, sub)),
            End::Open => prefix_end(&prefix),
        };
        let (mut count, mut next, mut extra) = (0, None, EXTRA_PAIRS);
        *limit = (*limit).max(1);
        let mut visit = |key: &[u8], val: Option<&[u8]>| {
            let sub = &key[prefix.len()..];
            if *limit == 0 || extra == 0 && count >= range.count {
                next = Some(Sub::from_slice(sub));
                return false;
            }
            take_from(limit, val);
            take_from(&mut extra, val);
            count += usize::from(val.is_some());
            val.and_then(|val| self.pairs.put(sub, val, 0));
            true
        };
        match range.is_reversed {
            true => table.scan_back(&from, to.as_deref(), &mut visit)?,
            false => table.scan(&from, to.as_deref(), &mut visit)?,
        }
        let Range { mut from, mut to, .. } = range.clone();
        match &next {
            Some(next) if range.is_reversed => from = successor(next),
            Some(next) => to = End::before(next),
            None => {}
        }
        self.ranges.push((from, to));
        self.is_cut |= next.is_some();
        Ok(())
    }
}

fn record(
    table: &dyn Table,
    place: u64,
    key: &[u8],
    depth: Depth,
    limit: &mut usize,
) -> Result<Found, TableError> {
    let name = record_key(place, key);
    let stored = match depth {
        Depth::Head => table.get_head(&name)?.map(|(head, len)| (head.len() < len, head)),
        Depth::Value | Depth::Elements => table.get(&name)?.map(|record| (false, record)),
    };
    let Some((is_cut, bytes)) = stored else { return Ok(Found::Absent) };
    let Some(mut entry) = decode_record(key, &bytes) else { return Ok(Found::Corrupt) };
    if is_cut && entry.kind() != Kind::String {
        return record(table, place, key, Depth::Value, limit);
    } else if is_cut {
        entry = head_of(&entry);
    }
    let mut elements = None;
    if let Entry::Coll(coll) = &mut entry {
        summary::read(table, place, coll);
        if depth == Depth::Elements
            && let Some((range, _)) = coll.lacks(&Range::first(b"", usize::MAX))
        {
            elements
                .insert(Elements { generation: coll.generation, ..Elements::default() })
                .scan(table, place, &range, limit)?;
        }
    }
    Ok(Found::Record(entry, elements))
}

/// Returns a string's entry without its value.
pub(crate) fn head_of(entry: &Entry) -> Entry {
    let mut head =
        Entry::string(entry.key(), b"", entry.version(), entry.expiry(), entry.is_raw(), 0);
    head.set_flags(head.flags() | HEAD);
    head
}
