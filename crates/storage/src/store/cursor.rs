//! Reads sorted runs in key order, and merges them.
//!
//! A read error has a place in that order. A scan first returns every pair before the unreadable
//! keys, and one that ends before them does not fail.

use super::error::{Cause, ReadError};
use super::holes::overlap;
use super::keys;
use super::runs::Part;
use super::table_file::{BlockKeys, Caching, Fault, Partition, Seek, materialize};
use byteview::ByteView;
use lsm_tree::table::data_block::DataBlockParsedItem;
use lsm_tree::{InternalValue, Slice};
use quorate_data::table::KeyRange;
use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

pub(super) type Pair = Result<InternalValue, ReadError>;

/// The pairs and tombstones of one run, in the order of a [`Query`].
pub(super) type Source<'a> = Box<dyn Iterator<Item = Pair> + 'a>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Ascending,
    Descending,
}

/// What a scan reads.
pub(super) struct Query {
    /// The keys whose damage fails the scan.
    range: KeyRange,
    /// The tree keys that it returns: `range` and the rest of the groups at its ends.
    pub(super) stored: KeyRange,
    pub(super) order: Order,
    caching: Caching,
    skips_damage: bool,
}

impl Query {
    pub(super) fn new(from: &[u8], to: &[u8], order: Order, caching: Caching) -> Self {
        let range = KeyRange { from: from.to_vec(), to: to.to_vec() };
        Self { range, stored: keys::whole_groups(from, to), order, caching, skips_damage: false }
    }

    /// Passes over unreadable blocks, so the pairs returned may be outdated.
    pub(super) fn skipping_damage(self) -> Self {
        Self { skips_damage: true, ..self }
    }
}

/// The pairs and tombstones of one file, outside its holes. It ends with its first error.
pub(super) struct Cursor<'a> {
    part: &'a Part,
    query: &'a Query,
    /// The next block is at this key, or with `true` above it.
    next: Option<(Slice, bool)>,
    partition: Partition,
    block: ByteView,
    items: std::vec::IntoIter<DataBlockParsedItem>,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(part: &'a Part, query: &'a Query) -> Self {
        let start = match query.order {
            Order::Ascending => &query.stored.from,
            Order::Descending => (&query.stored.to).min(&part.file.layout.max),
        };
        let (next, items) = (Some((Slice::new(start), false)), Vec::new().into_iter());
        Self { part, query, next, partition: None, block: ByteView::default(), items }
    }

    fn read_block(&mut self, seek: Seek<'_>) -> Result<(), ReadError> {
        let (file, holes, query) = (&self.part.file, &self.part.holes, self.query);
        let entry = match file.locate(seek, &mut self.partition, query.caching) {
            Ok(Some(entry)) => entry,
            Ok(None) => return Ok(()),
            Err(Fault { keys, cause }) => return self.pass(keys, Some(cause)),
        };
        let keys = file.keys_of(&entry, &self.partition);
        if !holes.is_empty() && holes.covers(&file.range_of(&keys)) {
            return self.pass(keys, None);
        }
        let block = match file.data_block(&entry, query.caching) {
            Ok(block) => block,
            Err(cause) => return self.pass(keys, Some(cause)),
        };
        let mut items = block.iter();
        // A block may start with older pairs of the last key of the block before.
        match &keys.above {
            Some(above) if **above >= *query.stored.from => items.seek_exclusive(above),
            _ => items.seek(&query.stored.from),
        };
        if *keys.last >= *query.stored.to {
            items.seek_upper_exclusive(&query.stored.to);
        }
        self.items = items.collect::<Vec<_>>().into_iter();
        self.block = block.inner.data.into();
        self.pass(keys, None)
    }

    /// Moves past a block. An unreadable one is an error only if the scan needs some of its keys.
    fn pass(&mut self, keys: BlockKeys, failure: Option<Cause>) -> Result<(), ReadError> {
        let Query { range, stored, order, .. } = self.query;
        if let Some(cause) = failure.filter(|_| !self.query.skips_damage) {
            let lost = self.part.holes.outside(self.part.file.range_of(&keys));
            let mut needed = lost.iter().filter(|lost| overlap(lost, range).is_some());
            let first = if *order == Order::Ascending { needed.next() } else { needed.next_back() };
            if let Some(lost) = first {
                return Err(self.part.file.fail(keys::whole_groups(&lost.from, &lost.to), cause));
            }
        }
        self.next = match order {
            Order::Ascending => {
                let has_more = *keys.last < *stored.to && *keys.last < *self.part.file.layout.max;
                has_more.then_some((keys.last, true))
            }
            Order::Descending => keys.above.filter(|it| **it >= *stored.from).map(|it| (it, false)),
        };
        Ok(())
    }
}

impl Iterator for Cursor<'_> {
    type Item = Pair;

    fn next(&mut self) -> Option<Pair> {
        loop {
            let item = match self.query.order {
                Order::Ascending => self.items.next(),
                Order::Descending => self.items.next_back(),
            };
            if let Some(item) = item {
                let pair = materialize(&self.block, &item);
                if self.part.holes.hides(&pair) {
                    continue;
                }
                return Some(Ok(pair));
            }
            let (key, is_above) = self.next.take()?;
            if let Err(error) =
                self.read_block(if is_above { Seek::Above(&key) } else { Seek::At(&key) })
            {
                return Some(Err(error));
            }
        }
    }
}

/// The newest pair or tombstone of each key in several runs. It ends with its first error.
pub(super) struct Merger<'a> {
    sources: Vec<Source<'a>>,
    heads: BinaryHeap<Head>,
}

/// The next item of a source.
struct Head {
    pair: Pair,
    source: usize,
    order: Order,
}

impl<'a> Merger<'a> {
    /// `sources` are newest first.
    pub(super) fn new(mut sources: Vec<Source<'a>>, order: Order) -> Self {
        let firsts = sources.iter_mut().enumerate();
        let heads =
            firsts.filter_map(|(source, it)| Some(Head { pair: it.next()?, source, order }));
        Self { heads: heads.collect(), sources }
    }

    /// Takes the first item, and returns it with its source.
    fn take(&mut self) -> Option<(Pair, usize)> {
        let mut head = self.heads.peek_mut()?;
        let source = head.source;
        let next = if head.pair.is_ok() { self.sources[source].next() } else { None };
        Some(match next {
            Some(next) => (std::mem::replace(&mut head.pair, next), source),
            None => (PeekMut::pop(head).pair, source),
        })
    }
}

impl Iterator for Merger<'_> {
    type Item = Pair;

    fn next(&mut self) -> Option<Pair> {
        let (mut newest, source) = match self.take()? {
            (Ok(pair), source) => (pair, source),
            (error, _) => {
                self.heads.clear();
                return Some(error);
            }
        };
        while let Some(Head { pair: Ok(next), .. }) = self.heads.peek()
            && next.key.user_key == newest.key.user_key
        {
            // A file of an older release may have several pairs of a key.
            if let Some((Ok(pair), from)) = self.take()
                && from == source
                && pair.key.seqno > newest.key.seqno
            {
                newest = pair;
            }
        }
        Some(Ok(newest))
    }
}

impl Head {
    /// An error lies just below the bound of its range that the scan reaches first.
    fn position(&self) -> (&[u8], bool) {
        match (&self.pair, self.order) {
            (Ok(pair), _) => (&pair.key.user_key, true),
            (Err(error), Order::Ascending) => (&error.range().from, false),
            (Err(error), Order::Descending) => (&error.range().to, false),
        }
    }
}

/// The head that comes first is the greatest.
impl Ord for Head {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_key = self.position().cmp(&other.position());
        let by_key = if self.order == Order::Ascending { by_key.reverse() } else { by_key };
        by_key.then(other.source.cmp(&self.source))
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head {}
