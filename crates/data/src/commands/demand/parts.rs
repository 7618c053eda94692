//! The elements that commands use of hashes, sets, lists and sorted sets. With invalid arguments a
//! command fails before it uses any.

use crate::command::demand::{Demand, Probe};
use crate::commands::{element_scan, object};
use crate::keyspace::fetching::BRIEF_ELEMENTS;
use crate::keyspace::loading::{gap_to_length, gap_to_whole};
use crate::keyspace::lookup::{Depth, Gap};
use crate::parse;
use crate::types::{hash, set, zset};
use crate::value::entry::Kind;
use crate::value::partial::{End, Range};
use crate::value::sorted::{Sub, prefix_end};
use std::ops::Bound::{Excluded, Included};

/// `SPOP` draws from at least this many members of a set that does not fit in memory.
const DRAWN_FROM: usize = 1_000;

impl Probe<'_> {
    pub(in crate::commands) fn names(&self, names: impl Iterator<Item = Sub>) -> Result<(), Gap> {
        let unknown =
            Vec::from_iter(names.filter(|sub| self.keyspace.may_store(self.place, self.coll, sub)));
        match (unknown.is_empty(), self.is_big() || self.coll.elements.is_empty()) {
            (true, _) => Ok(()),
            (false, true) => Err(Gap::Names(unknown)),
            // A small collection is worth loading at its second miss.
            (false, false) => Err(gap_to_whole(self.coll)),
        }
    }

    pub(in crate::commands) fn range(&self, range: &Range) -> Result<(), Gap> {
        let Some((left, loaded)) = self.coll.lacks(range) else { return Ok(()) };
        Err(Gap::Range(
            left,
            self.coll.known_len().map_or(loaded, |_| range.count.min(self.members())),
        ))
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

    /// The members from the nearer end up to the ranks in two arguments.
    pub(in crate::commands) fn ranks(
        &self,
        start_at: usize,
        stop_at: usize,
        is_reversed: bool,
    ) -> Result<(), Gap> {
        let Some((from, to)) = self.rank_range(start_at, stop_at)? else { return Ok(()) };
        let from_end = self.members() - from;
        let (near, far) = if to <= from_end { (to, 0) } else { (0, from_end) };
        if is_reversed { self.ends(far, near) } else { self.ends(near, far) }
    }

    /// Returns an optional count argument.
    pub(in crate::commands) fn count_at(&self, at: usize) -> usize {
        self.integer(at).map_or(1, |count| count.try_into().unwrap_or(0))
    }

    fn rank_range(&self, start_at: usize, stop_at: usize) -> Result<Option<(usize, usize)>, Gap> {
        self.length()?;
        let bounds = self.integer(start_at).zip(self.integer(stop_at));
        let ranks =
            bounds.map(|(start, stop)| crate::commands::list::ranks(start, stop, self.members()));
        Ok(ranks.filter(|(from, to)| from < to))
    }

    pub(in crate::commands) fn length(&self) -> Result<(), Gap> {
        gap_to_length(self.coll).map_or(Ok(()), Err)
    }

    fn members(&self) -> usize {
        self.coll.len() / if self.coll.kind == Kind::Zset { 2 } else { 1 }
    }

    fn is_big(&self) -> bool {
        self.coll.rest.as_ref().is_some_and(|rest| rest.is_big)
    }

    fn integer(&self, at: usize) -> Option<i64> {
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
    it.names(it.args[2..].iter().map(|member| it.name(member)))
}

pub(in crate::commands) fn named_and_length(it: &Probe<'_>) -> Result<(), Gap> {
    it.length().and_then(|()| named(it))
}

/// Members are the last argument and every second one before it. Taking an option for one is harmless.
pub(in crate::commands) fn scored(it: &Probe<'_>) -> Result<(), Gap> {
    it.length()?;
    it.names(it.args[3..].iter().rev().step_by(2).map(|member| it.name(member)))
}

pub(in crate::commands) fn drawn(it: &Probe<'_>) -> Result<(), Gap> {
    it.ends(it.count_at(2).saturating_add(DRAWN_FROM), 0)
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

pub(in crate::commands) fn trimmed(it: &Probe<'_>) -> Result<(), Gap> {
    match it.rank_range(2, 3)? {
        Some((from, to)) => it.ends(from, it.members() - to),
        None => Ok(()),
    }
}

/// One page, and the element that names the next. A forgotten cursor is searched for in everything
/// if that fits, and otherwise restarts the scan.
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
    let remembered = element_scan::position(it.cursors, it.args[1], cursor);
    let is_too_big = || {
        it.keyspace
            .within(it.place, it.args[1], gap_to_whole(it.coll), it.settings.load_bytes_max)
            .is_none()
    };
    let from = remembered.as_deref().or_else(|| (cursor == 0 || is_too_big()).then_some(prefix));
    let from = from.filter(|_| is_paged).ok_or_else(|| gap_to_whole(it.coll))?;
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

pub(in crate::commands) fn of_zrange(args: &[&[u8]]) -> Demand {
    if has_word(args, 4, "byscore") || has_word(args, 4, "bylex") {
        Demand::Whole
    } else if has_word(args, 4, "rev") {
        Demand::Part(Kind::Zset, |it| it.ranks(2, 3, true))
    } else {
        Demand::Part(Kind::Zset, |it| it.ranks(2, 3, false))
    }
}

/// Whether `word` is among the arguments from position `from` on.
pub(in crate::commands) fn has_word(args: &[&[u8]], from: usize, word: &str) -> bool {
    args.iter().skip(from).any(|arg| parse::is_word(arg, word))
}
