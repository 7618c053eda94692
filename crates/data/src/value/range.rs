//! Ranges of element names, which can be walked from either end.

use super::sorted::{Sub, prefix_end};
use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

/// The memory of a range, with its share of a map.
pub(super) const RANGE_BYTES: usize = 3 * size_of::<Sub>();

/// The exclusive end of a range of names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    Before(Sub),
    Open,
}

/// Up to `count` elements from the *front* of a range: its start, or its end if it is reversed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) from: Sub,
    pub(crate) to: End,
    pub(crate) count: usize,
    pub(crate) is_reversed: bool,
}

/// The start and end of ranges, no two of which touch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranges(BTreeMap<Sub, End>);

impl End {
    pub(crate) fn before(sub: &[u8]) -> Self {
        Self::Before(Sub::from_slice(sub))
    }

    pub(crate) fn after(sub: &[u8]) -> Self {
        Self::Before(successor(sub))
    }

    pub(super) fn is_above(&self, sub: &[u8]) -> bool {
        if let Self::Before(end) = self { sub < end.as_slice() } else { true }
    }

    pub(super) fn bound(&self) -> Bound<&[u8]> {
        if let Self::Before(end) = self { Excluded(end) } else { Unbounded }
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

    #[inline]
    pub(crate) fn between(from: Sub, to: End) -> Self {
        Self { from, to, count: usize::MAX, is_reversed: false }
    }

    pub(crate) fn prefixed(prefix: &[u8]) -> Self {
        Self::between(prefix.into(), prefix_end(prefix).as_deref().map_or(End::Open, End::before))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0 || !self.to.is_above(&self.from)
    }

    /// Moves the front past `from..to`.
    pub(crate) fn pass(&mut self, from: &[u8], to: &End) {
        match to {
            End::Before(next) if !self.is_reversed => self.from = Sub::from_slice(next),
            _ => self.to = End::before(from),
        }
    }

    pub(super) fn clamped(&self, from: &[u8], to: &End) -> Self {
        Self { from: from.max(&self.from).into(), to: to.min(&self.to).clone(), ..*self }
    }
}

impl Ranges {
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
            let last = self.0.range::<Sub, _>((Unbounded, limit)).next_back();
            let Some((start, _)) = last.filter(|(_, end)| **end >= End::before(&from)) else {
                break;
            };
            let (start, end) = self.0.remove_entry(&start.clone()).expect("it was just found");
            (from, to) = (from.min(start), to.max(end));
        }
        self.0.insert(from, to);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Range> {
        self.0.iter().map(|(from, to)| Range::between(from.clone(), to.clone()))
    }

    /// Returns the parts of `from..to` that are not covered.
    pub(crate) fn gaps(&self, from: &[u8], to: &End) -> Vec<Range> {
        let (mut gaps, mut left) = (Vec::new(), Range::between(from.into(), to.clone()));
        for (start, end) in self.0.iter().filter(|(_, end)| end.is_above(from)) {
            gaps.push(left.clamped(b"", &End::before(start)));
            left.pass(b"", end);
        }
        gaps.push(left);
        gaps.retain(|gap| !gap.is_empty());
        gaps
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len() * RANGE_BYTES
    }

    /// Returns the end of the range that contains `sub`.
    pub(super) fn end_from(&self, sub: &[u8]) -> Option<&End> {
        let (_, end) = self.0.range::<[u8], _>((Unbounded, Included(sub))).next_back()?;
        end.is_above(sub).then_some(end)
    }

    /// Returns the covered part at the front of `range`.
    pub(super) fn front_of(&self, range: &Range) -> Option<Range> {
        if !range.is_reversed {
            return Some(range.clamped(&range.from, self.end_from(&range.from)?));
        }
        let (from, to) = self.0.range::<[u8], _>((Unbounded, range.to.bound())).next_back()?;
        (*to >= range.to).then(|| range.clamped(from, to))
    }
}
