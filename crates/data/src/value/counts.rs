//! The number of elements in each *page* of a partly loaded collection. One scan counts them, and writes
//! keep the numbers exact, so that later ranks and counts read only the pages at their ends.

use super::range::{End, RANGE_BYTES, Range};
use super::sorted::Sub;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// The size of a new page.
pub(super) const PAGE_BYTES: usize = 32 << 10;
pub(super) const PAGE_PAIRS: usize = if cfg!(test) { 2 } else { 256 };

/// Pages by their start. They do not overlap, and need not cover the collection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts(BTreeMap<Sub, Page>);

#[derive(Clone, Debug)]
struct Page {
    to: End,
    count: usize,
    /// A page that outgrows this is forgotten, so the next scan divides it.
    count_max: usize,
}

impl Counts {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len() * RANGE_BYTES
    }

    /// Adds a page, unless another read has counted a part of it.
    pub(super) fn add(&mut self, Range { from, to, count, .. }: Range) {
        let previous = self.0.range::<[u8], _>((Unbounded, to.bound())).next_back();
        if previous.is_none_or(|(_, page)| !page.to.is_above(&from)) {
            self.0.insert(from, Page { to, count, count_max: 2 * count + 2 });
        }
    }

    /// Records that an element was added or removed.
    pub(crate) fn change(&mut self, sub: &[u8], added: isize) {
        let found = self.0.range_mut::<[u8], _>((Unbounded, Included(sub))).next_back();
        let Some((from, page)) = found.filter(|(_, page)| page.to.is_above(sub)) else { return };
        page.count = page.count.saturating_add_signed(added);
        if !(1..=page.count_max).contains(&page.count) {
            let from = from.clone();
            self.0.remove(&from);
        }
    }

    /// Moves the front of a non-empty range past whole pages, and subtracts their elements from its
    /// count. Returns whether there were any.
    pub(super) fn skip(&self, left: &mut Range) -> bool {
        let mut pages = self.0.range::<[u8], _>((Included(&left.from[..]), left.to.bound()));
        let mut front = if left.is_reversed { left.to.bound() } else { Excluded(&left.from[..]) };
        let mut passed = None;
        while let Some((from, page)) =
            if left.is_reversed { pages.next_back() } else { pages.next() }
        {
            let (start, end) = (Excluded(&from[..]), page.to.bound());
            let (near, far) = if left.is_reversed { (end, start) } else { (start, end) };
            if near != front || page.count > left.count || page.to > left.to {
                break;
            }
            left.count -= page.count;
            (front, passed) = (far, Some((from, &page.to)));
        }
        passed.map(|(from, to)| left.pass(from, to)).is_some()
    }

    /// Returns the front of a non-empty range up to the next edge of a page, and whether it is in a page.
    pub(super) fn front_of(&self, left: &Range) -> (Range, bool) {
        let until = if left.is_reversed { left.to.bound() } else { Included(&left.from[..]) };
        let has_front = |page: &Page| match left.is_reversed {
            true => page.to >= left.to,
            false => page.to.is_above(&left.from),
        };
        match self.0.range::<[u8], _>((Unbounded, until)).next_back() {
            Some((from, page)) if has_front(page) => (left.clamped(from, &page.to), true),
            Some((_, Page { to: End::Before(end), .. })) if left.is_reversed => {
                (left.clamped(end, &End::Open), false)
            }
            _ => {
                let next = self.0.range::<[u8], _>((Included(&left.from[..]), Unbounded)).next();
                (left.clamped(b"", &next.map_or(End::Open, |it| End::before(it.0))), false)
            }
        }
    }
}
