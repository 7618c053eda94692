//! The elements that commands use of a partly loaded stream; see `commands/demand.rs`. Groups,
//! consumers and pending lists load together, and entries as needed.

use super::add::{Keep, parse_options};
use super::read::parse_request;
use crate::commands::demand::Probe;
use crate::keyspace::lookup::Gap;
use crate::parse;
use crate::types::stream::id::Id;
use crate::types::stream::{View, entry_sub};
use crate::value::partial::{End, Range};
use crate::value::sorted::Sub;

/// The entries that `MAXLEN` or `MINID` may remove.
pub(in crate::commands) fn trimmed(it: &Probe<'_>) -> Result<(), Gap> {
    let Some(trim) = parse_options(it.args, it.settings, |_| Ok(())).ok().and_then(|it| it.trim)
    else {
        return Ok(());
    };
    let limit = trim.limit.unwrap_or(u64::MAX);
    let (until, count) = match trim.keep {
        Keep::MaxLen(len) => {
            (Id::MAX, (View::new(it.coll).header().len + 1).saturating_sub(len).min(limit))
        }
        Keep::MinId(id) => (id, limit),
    };
    it.range(&entries(Id::MIN, until, count as usize))
}

pub(in crate::commands) fn named(it: &Probe<'_>) -> Result<(), Gap> {
    ids(it, it.args[2..].iter().filter_map(|id| Id::parse(id).ok()))
}

pub(in crate::commands) fn interval(it: &Probe<'_>, is_reversed: bool) -> Result<(), Gap> {
    let (from, to) = if is_reversed { (it.args[3], it.args[2]) } else { (it.args[2], it.args[3]) };
    let (Ok(from), Ok(to)) = (Id::parse_start(from), Id::parse_end(to)) else { return Ok(()) };
    let count = it.args[4..]
        .last()
        .map_or(usize::MAX, |it| parse::integer(it).unwrap_or(0).try_into().unwrap_or(0));
    it.range(&Range { is_reversed, ..entries(from, to, count) })
}

pub(in crate::commands) fn read(it: &Probe<'_>, is_grouped: bool) -> Result<(), Gap> {
    let Ok(request) = parse_request(it.args, "", is_grouped) else { return Ok(()) };
    let Some(id) = it.args.get(it.at + request.keys.len()) else { return Ok(()) };
    if *id == b"+" {
        return it.range(&Range::last(it.coll.kind().ranked_prefix().0, 1));
    }
    let (view, start) = (View::new(it.coll), Id::parse(id).ok().and_then(Id::next));
    let from = |start: Option<Id>, count| {
        start.map_or(Ok(()), |from| it.range(&entries(from, Id::MAX, count)))
    };
    let Some((group, consumer)) = request.group else { return from(start, request.count) };
    groups(it)?;
    let Some(group) = view.group(group) else { return Ok(()) };
    match (start, view.consumer(&group, consumer)) {
        // A key that is named again continues where its first read ended.
        (None, _) => from(group.last.next(), request.count.saturating_mul(request.keys.len())),
        (Some(start), Some(consumer)) => {
            ids(it, view.owned(&group, &consumer, start).take(request.count).map(|it| it.0))
        }
        (Some(_), None) => Ok(()),
    }
}

/// Everything but the entries, and the first and last of those.
pub(in crate::commands) fn groups(it: &Probe<'_>) -> Result<(), Gap> {
    let prefix = it.coll.kind().ranked_prefix().0;
    it.range(&Range { to: End::before(prefix), ..Range::first(b"", usize::MAX) })?;
    it.range(&Range::first(prefix, 1))?;
    it.range(&Range::last(prefix, 1))
}

pub(in crate::commands) fn claimed(it: &Probe<'_>) -> Result<(), Gap> {
    groups(it).and_then(|()| named(it))
}

/// `XAUTOCLAIM` examines ten pending entries for each one of its count, which is 100 by default.
pub(in crate::commands) fn pending(it: &Probe<'_>) -> Result<(), Gap> {
    groups(it)?;
    let view = View::new(it.coll);
    let (Some(group), Ok(from)) = (view.group(it.args[2]), Id::parse_start(it.args[5])) else {
        return Ok(());
    };
    let count = it.args[6..].iter().rev().find_map(|it| parse::integer(it)).unwrap_or(100);
    ids(
        it,
        view.pending(&group, from, Id::MAX)
            .take((count as usize).saturating_mul(10))
            .map(|it| it.0),
    )
}

fn ids(it: &Probe<'_>, ids: impl Iterator<Item = Id>) -> Result<(), Gap> {
    it.names(ids.map(|id| Sub::from_slice(&entry_sub(id))))
}

fn entries(from: Id, to: Id, count: usize) -> Range {
    Range { to: End::after(&entry_sub(to)), ..Range::first(&entry_sub(from), count) }
}
