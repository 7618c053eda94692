//! The elements that commands use of hashes, sets, lists and sorted sets. With invalid arguments a
//! command fails before it uses any.

use crate::command::demand::{Demand, Probe};
use crate::commands::sample;
use crate::commands::trim::Trimming;
use crate::commands::{element_scan, object};
use crate::parse;

use crate::types::{hash, set, zset};
use crate::value::entry::Kind;
use crate::value::gap::BRIEF_ELEMENTS;
use crate::value::gap::{Depth, Gap};
use crate::value::range::{End, Range};
use crate::value::sorted::{Sub, prefix_end};
use quorate_base::hash::hash64;
use std::ops::Bound::{Excluded, Included};

/// The random elements that are read page by page.
/// At the bound: the whole collection is loaded.
const DRAWN_MAX: u64 = 10_000;

/// The memory of a named element besides its content, with that of its name in the request.
const ELEMENT_BYTES: usize = 96;

impl Probe<'_> {
    pub(in crate::commands) fn names(&self, names: impl Iterator<Item = Sub>) -> Result<(), Gap> {
        let (mut unknown, mut loaded_bytes) = (Vec::new(), 0);
        for sub in names {
            match self.coll.elements.get(&sub) {
                Some(val) => loaded_bytes += (sub.len() + val.len() + ELEMENT_BYTES) as u64,
                None if self.keyspace.may_store(self.place, self.coll, &sub) => unknown.push(sub),
                None => {}
            }
        }
        match (unknown.is_empty(), self.coll.is_big() || self.coll.elements.is_empty()) {
            (true, _) => Ok(()),
            (false, true) => Err(Gap::Asked(unknown, loaded_bytes)),
            // A small collection is worth loading at its second miss.
            (false, false) => Err(self.coll.gap_to_whole()),
        }
    }

    pub(in crate::commands) fn range(&self, range: &Range) -> Result<(), Gap> {
        let Some((left, loaded)) = self.coll.lacks(range) else { return Ok(()) };
        Err(Gap::Range(left, self.coll.members().map_or(loaded, |len| range.count.min(len))))
    }

    /// Like [`Self::range`], for a range that has few of the elements.
    pub(in crate::commands) fn sparse_range(&self, range: &Range) -> Result<(), Gap> {
        let Some((left, loaded)) = self.coll.lacks(range) else { return Ok(()) };
        Err(Gap::Range(Range { count: left.count.min(BRIEF_ELEMENTS), ..left }, loaded))
    }

    /// The length, `first` members from the front and `last` members from the back.
    pub(in crate::commands) fn ends(&self, first: usize, last: usize) -> Result<(), Gap> {
        let prefix = self.coll.kind.ranked_prefix().0;
        self.length()?;
        self.range(&Range::first(prefix, first))?;
        self.range(&Range::last(prefix, last))
    }

    pub(in crate::commands) fn members<'m>(
        &self,
        members: impl Iterator<Item = &'m [u8]>,
    ) -> Result<(), Gap> {
        self.names(members.map(|it| self.name(it)))
    }

    /// Returns the ranks between two arguments, if they are valid.
    pub(in crate::commands) fn rank_range(
        &self,
        start_at: usize,
        stop_at: usize,
    ) -> Result<Option<(usize, usize)>, Gap> {
        let (len, bounds) =
            (self.coll.length()?, self.integer(start_at).zip(self.integer(stop_at)));
        Ok(bounds.map(|(start, stop)| crate::commands::list::ranks(start, stop, len)))
    }

    /// The elements of a list between the ranks in two arguments.
    pub(in crate::commands) fn ranks(&self, start_at: usize, stop_at: usize) -> Result<(), Gap> {
        let (from, to) = self.rank_range(start_at, stop_at)?.unwrap_or_default();
        self.coll.select_ranks(from, to).map(drop)
    }

    /// Returns what decides how a collection is trimmed.
    pub(in crate::commands) fn trimming(&self) -> Trimming<'_> {
        Trimming::new(self.keyspace, self.settings)
    }

    /// Counts all pages, and returns the ranks that the command will draw below `len`, if they are known.
    pub(in crate::commands) fn draw(&self, len: usize) -> Result<Vec<usize>, Gap> {
        let count = self.integer(2).unwrap_or(1);
        if count.unsigned_abs() >= DRAWN_MAX.min(len as u64) {
            self.coll.whole()?;
        }
        self.coll.count(Range::first(self.coll.kind.ranked_prefix().0, usize::MAX))?;
        Ok(self
            .prng
            .and_then(|it| sample::ranks(&mut it.clone(), len, count).ok())
            .unwrap_or_default())
    }

    /// Returns an optional count argument.
    pub(in crate::commands) fn count_at(&self, at: usize) -> usize {
        self.integer(at).map_or(1, |count| count.try_into().unwrap_or(0))
    }

    pub(in crate::commands) fn length(&self) -> Result<(), Gap> {
        self.coll.length().map(drop)
    }

    pub(in crate::commands) fn integer(&self, at: usize) -> Option<i64> {
        parse::integer(self.args.get(at)?)
    }

    fn name(&self, member: &[u8]) -> Sub {
        if self.coll.kind == Kind::Zset {
            zset::member_sub(member)
        } else {
            Sub::from_slice(member)
        }
    }
}

/// Every argument after the key.
pub(in crate::commands) fn named(it: &Probe<'_>) -> Result<(), Gap> {
    it.members(it.args[2..].iter().copied())
}

pub(in crate::commands) fn named_and_length(it: &Probe<'_>) -> Result<(), Gap> {
    it.length().and_then(|()| named(it))
}

/// Members are the last argument and every second one before it. Taking an option for one is harmless.
pub(in crate::commands) fn scored(it: &Probe<'_>) -> Result<(), Gap> {
    it.length()?;
    it.members(it.args[3..].iter().rev().step_by(2).copied())
}

pub(in crate::commands) fn drawn(it: &Probe<'_>) -> Result<(), Gap> {
    it.coll.locate(&mut it.draw(it.coll.members()?)?)
}

pub(in crate::commands) fn sampled(it: &Probe<'_>) -> Result<(), Gap> {
    if it.coll.kind != Kind::Stream {
        it.length()?;
    }
    it.range(&Range::first(it.coll.kind.ranked_prefix().0, object::SAMPLES))
}

pub(in crate::commands) fn multi_popped(it: &Probe<'_>) -> Result<(), Gap> {
    let count = it.count_at(it.args.len() - 1);
    it.ends(count, count)
}

/// One page, and the element that names the next. A forgotten cursor is searched for.
pub(in crate::commands) fn scanned(it: &Probe<'_>) -> Result<(), Gap> {
    let (Ok(cursor), Ok(options)) = (
        element_scan::cursor(it.args[2]),
        element_scan::options(&it.args[3..], Some(it.coll.kind)),
    ) else {
        return Ok(());
    };
    let (prefix, is_paged): (&[u8], _) = match it.coll.kind {
        Kind::Set => (b"", it.coll.encoding == set::HASHTABLE),
        Kind::Zset => (&[zset::MEMBER], it.coll.encoding == zset::SKIPLIST),
        _ => (b"", it.coll.encoding == hash::HASHTABLE),
    };
    if !is_paged {
        return it.coll.whole();
    }
    let from = match element_scan::position(it.cursors, it.args[1], cursor) {
        None if cursor != 0 => element_scan::find(it.coll, prefix, hash64(0, it.args[1]), cursor)?,
        remembered => remembered,
    };
    let from = from.as_deref().unwrap_or(prefix);
    let hash = hash::Fields::new(it.coll, 0);
    let to = prefix_end(prefix).as_deref().or(hash.end()).map_or(End::Open, End::before);
    it.range(&Range { to, ..Range::first(from, options.count.saturating_add(1)) })?;
    let Some(end) = hash.end() else { return Ok(()) };
    let page = it.coll.elements.span(Included(from), Excluded(end)).take(options.count);
    it.names(page.filter_map(|(sub, _)| hash.field(sub)).flat_map(|field| hash.names(&field)))
}

pub(in crate::commands) fn of_set(args: &[&[u8]]) -> Demand {
    let reads = has_word(args, 3, "get") || crate::commands::string::condition::compares(args);
    Demand::Record(if reads { Depth::Value } else { Depth::Head })
}

/// Whether `word` is among the arguments from position `from` on.
pub(in crate::commands) fn has_word(args: &[&[u8]], from: usize, word: &str) -> bool {
    args.iter().skip(from).any(|arg| parse::is_word(arg, word))
}

/// One range of a string.
pub(in crate::commands) fn bytes(
    range: std::ops::Range<usize>,
) -> Option<Vec<std::ops::Range<usize>>> {
    (!range.is_empty()).then(|| vec![range])
}
