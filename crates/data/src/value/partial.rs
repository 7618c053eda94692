//! A collection of which only some elements are in memory.
//!
//! A name is *known* if it is in memory or lies in a known range, where a name that is not in memory
//! does not exist. The table is consulted only for other names. Every changed name is known until a
//! flush has stored it.
//!
//! ```text
//!  ├─ known ─┤·········●·······├┤··········├─ known ─┤
//!   the head      an element   a removal     the tail
//! ```

use super::entry::{Coll, Kind};
use super::sorted::{Iter, Sub};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// The memory of a known range, with its share of the map.
const RANGE_BYTES: usize = 3 * size_of::<Sub>();

/// What is known about the elements that only the table has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rest {
    /// The start and exclusive end of each known range. No two touch.
    known: BTreeMap<Sub, End>,
    /// The number of all elements. Streams, whose header has their length, keep none.
    pub(crate) len: Option<usize>,
    /// Loading all elements would take several reads.
    pub(crate) is_big: bool,
    /// Counts the changes of elements, each of which outdates a recount in flight.
    pub(crate) changes: u32,
    /// The mean length of a stored name and value, once that has been measured.
    pub(crate) mean_bytes: Option<u32>,
}

/// The exclusive end of a range of names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    Before(Sub),
    Open,
}

/// Up to `count` elements from one end of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) from: Sub,
    pub(crate) to: End,
    pub(crate) count: usize,
    pub(crate) is_reversed: bool,
}

impl End {
    pub(crate) fn before(sub: &[u8]) -> Self {
        Self::Before(Sub::from_slice(sub))
    }

    pub(crate) fn after(sub: &[u8]) -> Self {
        Self::Before(successor(sub))
    }

    fn is_above(&self, sub: &[u8]) -> bool {
        if let Self::Before(end) = self { sub < end.as_slice() } else { true }
    }
}

/// The smallest name above `sub`.
pub(crate) fn successor(sub: &[u8]) -> Sub {
    sub.iter().copied().chain([0]).collect()
}

impl Range {
    pub(crate) fn first(from: &[u8], count: usize) -> Self {
        Self { from: Sub::from_slice(from), to: End::Open, count, is_reversed: false }
    }

    pub(crate) fn last(from: &[u8], count: usize) -> Self {
        Self { is_reversed: true, ..Self::first(from, count) }
    }
}

impl Rest {
    pub(crate) fn covers(&self, sub: &[u8]) -> bool {
        self.end_from(sub).is_some()
    }

    pub(crate) fn add_name(&mut self, sub: &[u8]) {
        if !self.covers(sub) {
            self.add(Sub::from_slice(sub), End::after(sub));
        }
    }

    pub(crate) fn add(&mut self, mut from: Sub, mut to: End) {
        if !to.is_above(&from) {
            return;
        }
        loop {
            let limit = if let End::Before(to) = &to { Included(to) } else { Unbounded };
            let last = self.known.range::<Sub, _>((Unbounded, limit)).next_back();
            let Some((start, _)) = last.filter(|(_, end)| **end >= End::before(&from)) else {
                break;
            };
            let (start, end) = self.known.remove_entry(&start.clone()).expect("it was just found");
            (from, to) = (from.min(start), to.max(end));
        }
        self.known.insert(from, to);
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.known.len() * RANGE_BYTES
    }

    /// Returns the end of the known range that contains `sub`.
    fn end_from(&self, sub: &[u8]) -> Option<&End> {
        let (_, end) = self.known.range::<[u8], _>((Unbounded, Included(sub))).next_back()?;
        end.is_above(sub).then_some(end)
    }

    /// Returns the start of the known range that reaches `to`.
    fn start_before(&self, to: &End) -> Option<&Sub> {
        let limit = if let End::Before(to) = to { Excluded(to) } else { Unbounded };
        self.known
            .range::<Sub, _>((Unbounded, limit))
            .next_back()
            .filter(|it| it.1 >= to)
            .map(|it| it.0)
    }
}

impl Kind {
    /// Returns the prefix of the elements that have ranks, and how many bytes of a name give its
    /// approximate position without naming a member.
    pub(crate) fn ranked_prefix(self) -> (&'static [u8], usize) {
        match self {
            Self::List => (b"", 8),
            Self::Zset => (b"s", 9),
            Self::Stream => (b"e", 17),
            Self::String | Self::Set | Self::Hash => (b"", 0),
        }
    }
}

impl Coll {
    pub(crate) fn knows(&self, sub: &[u8]) -> bool {
        self.rest.as_ref().is_none_or(|rest| rest.covers(sub) || self.elements.get(sub).is_some())
    }

    pub(crate) fn known_len(&self) -> Option<usize> {
        self.rest.as_ref().map_or(Some(self.elements.len()), |rest| rest.len)
    }

    /// Returns the part of `range` that must still be read, and the number of elements before it.
    pub(crate) fn lacks(&self, range: &Range) -> Option<(Range, usize)> {
        let (rest, mut left) = (self.rest.as_ref()?, range.clone());
        let count = |from: &[u8], to: &End| {
            let to = if let End::Before(to) = to { Excluded(to.as_slice()) } else { Unbounded };
            self.elements.range(Included(from), to).len()
        };
        let mut loaded = 0;
        if range.is_reversed {
            if let Some(start) = rest.start_before(&range.to) {
                (loaded, left.to) = (count(start, &range.to), End::before(start));
            }
        } else if let Some(end) = rest.end_from(&range.from) {
            let End::Before(next) = end else { return None };
            (loaded, left.from) = (count(&range.from, end), next.clone());
        }
        left.count = range.count.saturating_sub(loaded);
        (left.count > 0 && left.to.is_above(&left.from)).then_some((left, loaded))
    }

    /// Like [`Sorted::iter_ranks`](super::sorted::Sorted::iter_ranks). In a partly loaded list or
    /// sorted set, everything from one end to these ranks must be known.
    pub(crate) fn iter_ranks(&self, from: usize, to: usize) -> Iter<'_> {
        if self.rest.is_none() || from >= to {
            return self.elements.iter_ranks(from, to);
        }
        let (prefix, len) = (self.kind.ranked_prefix().0, self.len());
        let first = if self.kind == Kind::Zset { len / 2 } else { 0 };
        let missing_before = match self.lacks(&Range::first(prefix, to.saturating_sub(first))) {
            None => first.saturating_sub(self.elements.rank(prefix)),
            Some(_) => len.saturating_sub(self.elements.len()),
        };
        self.elements
            .iter_ranks(from.saturating_sub(missing_before), to.saturating_sub(missing_before))
    }

    /// Returns a name below which there is no ranked element, so that reading a queue's head skips
    /// the tombstones of earlier pops.
    pub(crate) fn floor(&self) -> &[u8] {
        let (prefix, bytes) = self.kind.ranked_prefix();
        let known_until = self.rest.as_ref().and_then(|rest| match rest.end_from(prefix) {
            Some(End::Before(end)) => Some(end.as_slice()),
            Some(End::Open) => None,
            None => Some(prefix),
        });
        let first = self.elements.span(Included(prefix), Unbounded).next().map(|it| it.0);
        let floor = first.into_iter().chain(known_until).min().unwrap_or(prefix);
        &floor[..floor.len().min(bytes)]
    }

    /// Whether everything is known, although it still counts as partly loaded.
    pub(crate) fn is_complete(&self) -> bool {
        self.rest.as_ref().is_some_and(|rest| {
            rest.len == Some(self.elements.len()) || rest.end_from(b"") == Some(&End::Open)
        })
    }

    /// Drops the elements that lack the `dirty` mark. The table must contain every earlier flush.
    pub(crate) fn unload_clean(&mut self, dirty: u8) {
        let len = self.known_len().filter(|_| self.kind != Kind::Stream);
        let changes = self.rest.as_ref().map_or(0, |rest| rest.changes);
        let mut rest = Rest { len, is_big: true, changes, ..Rest::default() };
        rest.add(Sub::from_slice(self.kind.ranked_prefix().0), End::before(self.floor()));
        self.removed().iter().for_each(|sub| rest.add_name(sub));
        self.elements = self.elements.marked(dirty);
        self.rest = Some(Box::new(rest));
    }
}
