//! Reads part of one key from a table. This needs no keyspace, so any thread can do it.

use super::cache_size;
use super::flush::{decode_expiry, decode_stored, header_bytes};
use super::flush::{decode_record, element_key, record_key};
use super::loading::{STEP_PAIRS, take_from};
use super::summary::{self, SMALL_ELEMENTS};
use crate::table::HEAD_BYTES;
use crate::table::{Table, TableError};
use crate::value::blocks::BLOCK_BYTES;
use crate::value::entry::{Coll, Entry, Kind};
use crate::value::gap::{BRIEF_ELEMENTS, Depth, Gap, PAIR_BYTES, Sought};
use crate::value::partial::Rest;
use crate::value::range::{End, Range, successor};
use crate::value::sorted::{Sorted, Sub, prefix_end};

/// A short range is read on for about this many pairs, since pops and scans will want them next.
const EXTRA_PAIRS: usize = if cfg!(test) { 1 } else { SMALL_ELEMENTS };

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
    /// A cache needs the size of a collection with its record.
    measures: bool,
}

/// The result of a [`Lookup`].
#[derive(Debug)]
pub(crate) enum Found {
    Absent,
    Corrupt,
    Record(Entry, Option<Elements>),
    Elements(Elements),
    Blocks(Vec<(usize, Vec<u8>)>),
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
    /// Ranges with their elements, which are only to be counted.
    pub(crate) counted: Vec<(Range, Sorted)>,
    /// Ranges that were only read.
    pub(crate) checked: Vec<(Sub, End)>,
    /// Ranges whose matches are all among `pairs`.
    pub(crate) searched: Vec<(Sought, Sub, End)>,
}

impl Lookup {
    pub(crate) fn new(gap: Gap, coll: Option<&Coll>, measures: bool) -> Self {
        let generation = coll.map_or(0, |coll| coll.generation);
        let counted = coll.filter(|_| matches!(gap, Gap::Length));
        let known =
            counted.and_then(|coll| Some(Box::new((*coll.rest.clone()?, coll.elements.clone()))));
        Self { gap, joined: Vec::new(), generation, known, measures }
    }

    /// Whether all that it reads stays in memory.
    pub(crate) fn is_of_range(&self) -> bool {
        matches!(self.gap, Gap::Range(..) | Gap::Pages(_) | Gap::Asked(..))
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
            Gap::Record(depth) => {
                let mut found = record(table, place, key, *depth, limit)?;
                if let (true, Found::Record(entry, _)) = (self.measures, &mut found) {
                    cache_size::measure(table, place, entry);
                }
                found
            }
            Gap::Blocks(_) => self.blocks(table, &record_key(place, key), limit)?,
            Gap::Range(..)
            | Gap::Names(_)
            | Gap::Asked(..)
            | Gap::Pages(_)
            | Gap::Count(_)
            | Gap::Search(..)
            | Gap::Check(_) => Found::Elements(self.elements(table, place, limit)?),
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
                        val.is_some() && !rest.known.covers(sub) && loaded.get(sub).is_none(),
                    );
                    true
                })?;
                Found::Length { generation, changes: rest.changes, len }
            }
        })
    }

    fn blocks(
        &self,
        table: &dyn Table,
        name: &[u8],
        limit: &mut usize,
    ) -> Result<Found, TableError> {
        let Some((head, _)) = table.get_head(name)? else { return Ok(Found::Absent) };
        let offset =
            |number: usize| header_bytes(decode_expiry(&head).is_some()) + number * BLOCK_BYTES;
        let mut blocks = Vec::new();
        for gap in [&self.gap].into_iter().chain(&self.joined) {
            let Gap::Blocks(numbers) = gap else { continue };
            for run in numbers.chunk_by(|a, b| a + 1 == *b) {
                let bytes = table.get_part(name, offset(run[0])..offset(run[0] + run.len()))?;
                let mut stored = bytes.chunks(BLOCK_BYTES);
                blocks
                    .extend(run.iter().map(|it| (*it, stored.next().unwrap_or_default().to_vec())));
            }
            if blocks.len() >= STEP_PAIRS {
                break;
            }
        }
        // Such a request may need further reads, until which these blocks must stay.
        if blocks.len() > 2 * EXTRA_PAIRS {
            *limit = 0;
        }
        Ok(Found::Blocks(blocks))
    }

    /// The joined gaps get what the first one leaves of `limit`, and enough not to starve beside a scan.
    pub(super) fn elements(
        &self,
        table: &dyn Table,
        place: u64,
        limit: &mut usize,
    ) -> Result<Elements, TableError> {
        let mut found = Elements { generation: self.generation, ..Elements::default() };
        found.read(table, place, &self.gap, limit)?;
        let mut left = (*limit).max(2 * EXTRA_PAIRS);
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
            Gap::Range(range, _) => self.scan(table, place, (range, EXTRA_PAIRS), limit)?,
            Gap::Names(names) | Gap::Asked(names, _) => {
                let mut bytes = 0;
                for sub in names {
                    if matches!(gap, Gap::Asked(..)) && bytes > limit.saturating_mul(PAIR_BYTES) {
                        (*limit, self.is_cut) = (0, true);
                        break;
                    }
                    match table.get(&element_key(place, self.generation, sub))? {
                        Some(val) => {
                            bytes += sub.len() + val.len();
                            self.pairs.put(sub, &val, 0);
                        }
                        None => self.ranges.push((sub.clone(), End::after(sub))),
                    }
                }
            }
            Gap::Pages(pages) => {
                for page in pages {
                    // Writes move the drawn rank a little meanwhile, so all of a counted page is read.
                    let page = Range {
                        count: if page.to == End::Open { page.count } else { BRIEF_ELEMENTS },
                        ..page.clone()
                    };
                    self.scan(table, place, (&page, EXTRA_PAIRS / 4), &mut { *limit })?;
                }
            }
            Gap::Count(range) | Gap::Search(range, _) => {
                let mut step = Self { generation: self.generation, ..Self::default() };
                step.scan(table, place, (range, EXTRA_PAIRS), limit)?;
                self.condense(step, gap);
            }
            Gap::Check(range) => {
                let mut step = Self { generation: self.generation, ..Self::default() };
                step.scan(table, place, (range, EXTRA_PAIRS), limit)?;
                self.checked.extend(step.ranges);
            }
            Gap::Record(_) | Gap::Blocks(_) | Gap::Length | Gap::Size(_) => {}
        }
        Ok(())
    }

    /// Keeps what a count or a search needs of one step. A short range is worth loading instead.
    fn condense(&mut self, mut step: Self, gap: &Gap) {
        let (from, to) = step.ranges.pop().expect("a scan covers one range");
        let mut keep = |(sub, val)| drop(self.pairs.put(sub, val, 0));
        self.is_cut |= step.is_cut;
        if step.pairs.is_empty() || !step.is_cut && step.pairs.len() <= EXTRA_PAIRS {
            step.pairs.iter().for_each(keep);
            self.ranges.push((from, to));
        } else if let Gap::Search(_, sought) = gap {
            step.pairs.iter().filter(|it| sought.matches(*it)).for_each(&mut keep);
            self.searched.push((Sought::clone(sought), from, to));
        } else {
            self.counted.push((Range::between(from, to), step.pairs));
        }
    }

    fn scan(
        &mut self,
        table: &dyn Table,
        place: u64,
        (range, mut extra): (&Range, usize),
        limit: &mut usize,
    ) -> Result<(), TableError> {
        let generation = self.generation;
        let prefix = element_key(place, generation, b"");
        let from = element_key(place, generation, &range.from);
        let to = match &range.to {
            End::Before(sub) => Some(element_key(place, generation, sub)),
            End::Open => prefix_end(&prefix),
        };
        let (mut count, mut next) = (0, None);
        *limit = (*limit).max(1);
        let mut visit = |key: &[u8], val: Option<&[u8]>| {
            let sub = &key[prefix.len()..];
            if *limit == 0 || extra == 0 && count >= range.count {
                next = Some(Sub::from_slice(sub));
                return false;
            }
            for left in [&mut *limit, &mut extra] {
                *left = left.saturating_sub(sub.len() / PAIR_BYTES);
                take_from(left, val);
            }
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
        Depth::Head | Depth::Inline => table.get_head(&name)?.map(|(head, len)| (len, head)),
        Depth::Value | Depth::Elements => table.get(&name)?.map(|record| (record.len(), record)),
    };
    let Some((len, bytes)) = stored else { return Ok(Found::Absent) };
    let is_cut = bytes.len() < len;
    let entry = if is_cut { decode_stored(key, &bytes, len) } else { decode_record(key, &bytes) };
    let Some(mut entry) = entry else { return Ok(Found::Corrupt) };
    if is_cut && entry.kind() != Kind::String {
        return record(table, place, key, Depth::Value, limit);
    }
    if let Some(value) =
        entry.value().filter(|it| depth == Depth::Head && it.len() > BLOCK_BYTES.max(HEAD_BYTES))
    {
        entry = entry.head(value.len());
    }
    let mut elements = None;
    if let Entry::Coll(coll) = &mut entry {
        summary::read(table, place, coll);
        if depth == Depth::Elements
            && let Some((range, _)) = coll.lacks(&Range::first(b"", usize::MAX))
        {
            elements.insert(Elements { generation: coll.generation, ..Elements::default() }).scan(
                table,
                place,
                (&range, EXTRA_PAIRS),
                limit,
            )?;
        }
    }
    Ok(Found::Record(entry, elements))
}
