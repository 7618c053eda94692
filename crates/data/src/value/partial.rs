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

use super::counts::{Counts, PAGE_BYTES, PAGE_PAIRS};
use super::entry::{Coll, Entry, Kind};
use super::gap::Sought;
use super::range::{End, RANGE_BYTES, Range, Ranges};
use super::sorted::{Sorted, Sub};
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

/// What an element weighs besides its name and value.
const ELEMENT_WEIGHT: usize = 8;

/// What is known about the elements that only the table has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rest {
    pub(crate) known: Ranges,
    pub(crate) counts: Counts,
    /// Ranges that were read without an error.
    pub(crate) checked: Ranges,
    /// Ranges whose matches are all in memory, and the memory of these records.
    pub(crate) searches: BTreeMap<Sought, Ranges>,
    pub(crate) search_bytes: usize,
    /// The weight of the elements that are not in memory. Only caches measure it.
    pub(crate) unloaded_weight: usize,
    /// The number of all elements. Streams, whose header has their length, keep none.
    pub(crate) len: Option<usize>,
    /// Loading all elements would take several reads.
    pub(crate) is_big: bool,
    /// Counts the changes of elements, each of which outdates a recount in flight.
    pub(crate) changes: u32,
    /// The mean length of a stored name and value, once that has been measured.
    pub(crate) mean_bytes: Option<u32>,
}

impl Rest {
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.known.bytes() + self.counts.bytes() + self.search_bytes
    }

    pub(super) fn searched(&self, sought: &Sought) -> Option<&Ranges> {
        self.searches.get(sought)
    }

    pub(crate) fn add_searched(&mut self, sought: Sought, from: Sub, to: End) {
        if !self.searches.contains_key(&sought) {
            // A map allocates room for several ranges at once.
            self.search_bytes += 8 * RANGE_BYTES;
        }
        self.searches.entry(sought).or_default().add(from, to);
    }
}

pub(crate) fn element_weight(sub: &[u8], value_bytes: usize) -> usize {
    ELEMENT_WEIGHT + sub.len() + value_bytes
}

impl Entry {
    /// Returns a size that is close to its memory when loaded, but does not depend on what is loaded.
    pub(crate) fn weight(&self) -> usize {
        match self.coll() {
            Some(coll) => size_of::<Coll>() + coll.key.len() + coll.elements_weight(),
            None => self.bytes() - self.after_key().len() + self.string_len().unwrap_or(0),
        }
    }

    /// Sets the weight of all elements, if this is a partly loaded collection.
    pub(crate) fn set_elements_weight(&mut self, weight: usize) {
        if let Self::Coll(coll) = self
            && let Some(rest) = &mut coll.rest
        {
            rest.unloaded_weight = weight.saturating_sub(weight_of(&coll.elements));
        }
    }
}

fn weight_of(elements: &Sorted) -> usize {
    elements.content_bytes() + elements.len() * ELEMENT_WEIGHT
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
        self.rest
            .as_ref()
            .is_none_or(|rest| rest.known.covers(sub) || self.elements.get(sub).is_some())
    }

    pub(crate) fn known_len(&self) -> Option<usize> {
        self.rest.as_ref().map_or(Some(self.elements.len()), |rest| rest.len)
    }

    /// Returns the part of `range` that must still be read, and the number of elements before it.
    #[inline]
    pub(crate) fn lacks(&self, range: &Range) -> Option<(Range, usize)> {
        let (rest, mut left) = (self.rest.as_ref()?, range.clone());
        let mut loaded = 0;
        if let Some(known) = rest.known.front_of(range) {
            let (from, to) = self.positions(&known);
            loaded = to - from;
            left.pass(&known.from, &known.to);
        }
        left.count = range.count.saturating_sub(loaded);
        (!left.is_empty()).then_some((left, loaded))
    }

    pub(crate) fn elements_weight(&self) -> usize {
        weight_of(&self.elements) + self.rest.as_ref().map_or(0, |rest| rest.unloaded_weight)
    }

    /// Adds a stored element, unless its name is known.
    pub(crate) fn add_stored(&mut self, sub: &[u8], val: &[u8]) {
        if let Some(rest) = self.rest.as_mut().filter(|rest| !rest.known.covers(sub))
            && self.elements.insert_new(sub, val, 0)
        {
            rest.unloaded_weight =
                rest.unloaded_weight.saturating_sub(element_weight(sub, val.len()));
        }
    }

    /// Divides `range` into pages and counts their elements, given those that the table has there.
    pub(crate) fn add_counts(&mut self, range: Range, stored: &Sorted) {
        let (mut page, mut bytes, mut previous) = (Range { count: 0, ..range }, 0, &b""[..]);
        for (sub, val) in stored.iter() {
            if bytes >= PAGE_BYTES {
                let edge = &sub[..=sub.iter().zip(previous).take_while(|(a, b)| a == b).count()];
                self.add_page(Range { to: End::before(edge), ..page.clone() });
                (page.from, page.count, bytes) = (edge.into(), 0, 0);
            }
            page.count += usize::from(!self.knows(sub));
            (bytes, previous) = (bytes + (sub.len() + val.len()).max(PAGE_BYTES / PAGE_PAIRS), sub);
        }
        self.add_page(page);
    }

    fn add_page(&mut self, unloaded: Range) {
        let (from, to) = self.positions(&unloaded);
        if let Some(rest) = &mut self.rest {
            rest.counts.add(Range { count: unloaded.count + to - from, ..unloaded });
        }
    }

    /// Returns a name below which there is no ranked element, so that reading a queue's head skips
    /// the tombstones of earlier pops.
    pub(crate) fn floor(&self) -> &[u8] {
        let (prefix, bytes) = self.kind.ranked_prefix();
        let known_until = self.rest.as_ref().and_then(|rest| match rest.known.end_from(prefix) {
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
            rest.len == Some(self.elements.len()) || rest.known.end_from(b"") == Some(&End::Open)
        })
    }

    /// Drops the elements that lack the `dirty` mark. The table must contain every earlier flush.
    pub(crate) fn unload_clean(&mut self, dirty: u8) {
        let len = self.known_len().filter(|_| self.kind != Kind::Stream);
        let changes = self.rest.as_ref().map_or(0, |rest| rest.changes);
        let mut rest = Rest { len, is_big: true, changes, ..Rest::default() };
        rest.known.add(Sub::from_slice(self.kind.ranked_prefix().0), End::before(self.floor()));
        self.removed().iter().for_each(|sub| rest.known.add_name(sub));
        let weight = self.elements_weight();
        self.elements = self.elements.marked(dirty);
        rest.unloaded_weight = weight - weight_of(&self.elements);
        (rest.counts, rest.checked) =
            self.rest.take().map(|it| (it.counts, it.checked)).unwrap_or_default();
        self.rest = Some(Box::new(rest));
    }
}
