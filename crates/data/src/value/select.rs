//! Selects elements of a collection by name, rank or content, however much of it is in memory.
//!
//! Each function returns its result or the [`Gap`] that prevents one. A command and its demand call the
//! same function, so what is loaded is what the command touches. Results are *positions*: ranks among
//! the loaded elements, which equal the true ranks if all are loaded.

use std::cmp::Ordering;

use super::counts::PAGE_PAIRS;
use super::entry::{Coll, Kind};
use super::gap::{BRIEF_ELEMENTS, Gap, Sought};
use super::range::{End, Range};
use super::sorted::Iter;

/// The pages of random elements that are read together.
const PAGES_PER_READ: usize = 16;

/// A half-open range of positions.
pub(crate) type Positions = (usize, usize);

impl Coll {
    /// Requires all elements.
    pub(crate) fn whole(&self) -> Result<(), Gap> {
        if self.rest.is_none() { Ok(()) } else { Err(self.gap_to_whole()) }
    }

    pub(crate) fn gap_to_whole(&self) -> Gap {
        let all = Range::first(b"", usize::MAX);
        // A corrupt collection lacks nothing. Reading it again repeats the error.
        Gap::Range(self.lacks(&all).map_or(all, |it| it.0), self.len())
    }

    /// Returns the number of elements. A small collection has no summary, and is loaded for that.
    #[inline]
    pub(crate) fn length(&self) -> Result<usize, Gap> {
        self.known_len()
            .ok_or_else(|| if self.is_big() { Gap::Length } else { self.gap_to_whole() })
    }

    /// Like [`Self::length`], counting each member of a sorted set once.
    #[inline]
    pub(crate) fn members(&self) -> Result<usize, Gap> {
        Ok(self.length()? / if self.kind == Kind::Zset { 2 } else { 1 })
    }

    /// Whether it is partly loaded, and loading the rest would take several reads.
    pub(crate) fn is_big(&self) -> bool {
        self.rest.as_ref().is_some_and(|rest| rest.is_big)
    }

    /// Selects the elements of `range` after the first `offset`.
    #[inline]
    pub(crate) fn select(&self, mut range: Range, offset: usize) -> Result<Positions, Gap> {
        if offset > 0 {
            let count = std::mem::replace(&mut range.count, offset);
            self.skip(&mut range)?;
            range.count = count;
        }
        if let Some((mut left, loaded)) = self.lacks(&range) {
            if loaded == 0 && !left.is_reversed && left.to != End::Open {
                // Reading past the end spares a poll with a moving bound its next reads.
                (left.to, left.count) = (End::Open, 1);
            } else if loaded < BRIEF_ELEMENTS {
                left.count = left.count.min(BRIEF_ELEMENTS);
            }
            return Err(Gap::Range(left, loaded));
        }
        let (from, to) = self.positions(&range);
        let count = range.count.min(to - from);
        Ok(if range.is_reversed { (to - count, to) } else { (from, from + count) })
    }

    /// Counts the elements of `range`.
    #[inline]
    pub(crate) fn count(&self, mut range: Range) -> Result<usize, Gap> {
        let count = range.count;
        self.skip(&mut range).map(|()| count - range.count)
    }

    /// Selects the ranks `from..to` of a list or a sorted set's members.
    #[inline]
    pub(crate) fn select_ranks(&self, from: usize, to: usize) -> Result<Positions, Gap> {
        let len = self.members()?;
        if self.rest.is_none() || from >= to {
            return Ok((self.len() - len + from, self.len() - len + to));
        }
        let (prefix, count) = (self.kind.ranked_prefix().0, to - from);
        let from_front = || self.select(Range::first(prefix, count), from);
        let from_back = || self.select(Range::last(prefix, count), len - to);
        let selected = match from.cmp(&(len - to)) {
            Ordering::Less => from_front(),
            Ordering::Greater => from_back(),
            // A pop of all members has loaded them from its own end.
            Ordering::Equal => from_front().or_else(|gap| from_back().or(Err(gap))),
        };
        selected.map_err(|gap| {
            if let Gap::Range(range, _) = gap { Gap::Range(range, count) } else { gap }
        })
    }

    /// Returns the elements that [`Self::select_ranks`] selects.
    #[inline]
    pub(crate) fn iter_ranks(&self, from: usize, to: usize) -> Result<Iter<'_>, Gap> {
        self.select_ranks(from, to).map(|(from, to)| self.elements.iter_ranks(from, to))
    }

    /// Replaces ranks in any order, which must exist, with their positions.
    #[inline]
    pub(crate) fn locate(&self, ranks: &mut [usize]) -> Result<(), Gap> {
        if self.rest.is_some() {
            return self.locate_in_pages(ranks);
        } else if self.kind == Kind::Zset {
            ranks.iter_mut().for_each(|rank| *rank += self.len() / 2);
        }
        Ok(())
    }

    fn locate_in_pages(&self, ranks: &mut [usize]) -> Result<(), Gap> {
        let mut sorted = Vec::from_iter(ranks);
        sorted.sort_unstable();
        let (mut left, mut previous) = (Range::first(self.kind.ranked_prefix().0, 0), 0);
        let mut pages = Vec::new();
        for rank in sorted {
            left.count += *rank - std::mem::replace(&mut previous, *rank);
            // The shared cursor stays at the edge of a page, from which it can pass others unread.
            if let Some(rest) = self.rest.as_ref().filter(|_| !left.is_empty()) {
                rest.counts.skip(&mut left);
            }
            match self.select(Range { count: 1, ..left.clone() }, left.count) {
                Ok((from, to)) if from < to => *rank = from,
                // The length is corrupt, which loading everything reports.
                Ok(_) => return Err(self.gap_to_whole()),
                Err(Gap::Range(range, _)) if pages.len() < PAGES_PER_READ => pages.push(range),
                Err(Gap::Range(..)) => break,
                Err(gap) => return Err(gap),
            }
        }
        if pages.is_empty() { Ok(()) } else { Err(Gap::Pages(pages)) }
    }

    /// Requires the first `left.count` matches in a range, but none of the elements between them.
    pub(crate) fn search(
        &self,
        mut left: Range,
        sought: impl FnOnce() -> Sought,
    ) -> Result<(), Gap> {
        let (Some(rest), mut passed) = (&self.rest, 0) else { return Ok(()) };
        let sought = sought();
        let searched = rest.searched(&sought);
        while !left.is_empty() {
            let part = searched.and_then(|it| it.front_of(&left));
            let Some(part) = part.or_else(|| rest.known.front_of(&left)) else {
                // Most matches are near the front, and so are those of later commands.
                return Err(match passed == 0 && searched.is_none() {
                    true => Gap::Range(Range { count: 1, ..left }, 0),
                    false => Gap::Search(Range { count: usize::MAX, ..left }, Box::new(sought)),
                });
            };
            let (from, to) = self.positions(&part);
            if left.count < usize::MAX {
                let matches = self.elements.iter_ranks(from, to).filter(|it| sought.matches(*it));
                left.count -= match left.is_reversed {
                    true => matches.rev().take(left.count).count(),
                    false => matches.take(left.count).count(),
                };
            }
            passed += to - from;
            left.pass(&part.from, &part.to);
        }
        Ok(())
    }

    /// Moves the front of a range past `left.count` elements, and subtracts those that there were.
    pub(crate) fn skip(&self, left: &mut Range) -> Result<(), Gap> {
        while !left.is_empty() {
            let part = match &self.rest {
                None => left.clone(),
                Some(rest) if rest.counts.skip(left) => continue,
                Some(rest) => {
                    let (part, is_counted) = rest.counts.front_of(left);
                    let count = part.count.saturating_add(1).min(BRIEF_ELEMENTS);
                    rest.known.front_of(&part).ok_or(
                        match is_counted || part.count < PAGE_PAIRS {
                            true => Gap::Range(Range { count, ..part }, 0),
                            false => Gap::Count(part),
                        },
                    )?
                }
            };
            let (from, to) = self.positions(&part);
            if to - from <= left.count {
                left.pass(&part.from, &part.to);
            } else {
                let edge = if left.is_reversed { to - left.count } else { from + left.count };
                let (edge, _) = self.elements.nth(edge).expect("it is within the part");
                left.pass(edge, &End::before(edge));
            }
            left.count = left.count.saturating_sub(to - from);
        }
        Ok(())
    }

    /// Returns the positions of the loaded elements between the ends of `range`.
    #[inline]
    pub(crate) fn positions(&self, range: &Range) -> Positions {
        let from = self.elements.rank(&range.from);
        (from, self.elements.upper_rank(range.to.bound()).max(from))
    }
}
