//! The elements that commands use of a partly loaded stream; see `commands/demand.rs`. Groups and
//! consumers load together. Entries and pending lists load as needed.

use super::add::{Keep, Trim, parse_options};
use super::delete::Policy;
use super::pending::{ATTEMPTS_PER_COUNT, parse_autoclaim, parse_filter};
use super::read::{claimable, parse_request};
use crate::command::demand::Demand;
use crate::command::demand::Probe;
use crate::parse;
use crate::types::stream::id::Id;
use crate::types::stream::producers;
use crate::types::stream::{
    Consumer, Group, PENDING_BYTES, Pending, View, entry_sub, owned_sub, pending_sub,
};
use crate::value::entry::Kind;
use crate::value::gap::Gap;
use crate::value::range::{End, Range};
use crate::value::sorted::Sub;

/// A search of a pending list is repeated after each read, so beyond this length it loads its whole range.
const SEARCHED_MAX: usize = if cfg!(test) { 4 } else { 2_000 };

const ALL: [Id; 2] = [Id::MIN, Id::MAX];

pub(super) fn of_xinfo(args: &[&[u8]]) -> Demand {
    match args {
        [_, sub, ..] if parse::is_word(sub, "groups") => Demand::Part(Kind::Stream, counted),
        [_, sub, ..] if parse::is_word(sub, "consumers") => {
            Demand::Part(Kind::Stream, group_summarized)
        }
        _ => Demand::Part(Kind::Stream, described),
    }
}

pub(super) fn of_xgroup(args: &[&[u8]]) -> Demand {
    match args {
        [_, sub, ..] if parse::is_word(sub, "destroy") => Demand::Part(Kind::Stream, group_removed),
        [_, sub, ..] if parse::is_word(sub, "delconsumer") => {
            Demand::Part(Kind::Stream, consumer_removed)
        }
        _ => Demand::Part(Kind::Stream, groups),
    }
}

pub(super) fn of_xpending(args: &[&[u8]]) -> Demand {
    match args.len() {
        3 => Demand::Part(Kind::Stream, group_summarized),
        6..=9 => Demand::Part(Kind::Stream, listed),
        _ => Demand::Part(Kind::Stream, groups),
    }
}

/// The records of a producer, and the entries that `MAXLEN` or `MINID` may remove.
pub(super) fn trimmed(it: &Probe<'_>) -> Result<(), Gap> {
    let Ok(options) = parse_options(it.args, it.settings, |_| Ok(())) else { return Ok(()) };
    options.producer.iter().try_for_each(|producer| super::idempotence::demand_of(it, producer))?;
    let Some(trim) = options.trim else { return Ok(()) };
    if trim.policy != Policy::KeepReferences {
        groups(it)?;
    }
    if trim.consults_groups(View::new(it.coll)) {
        return trimmed_each(it, trim);
    }
    if super::add::survivors(View::new(it.coll), trim, it.trimming())?.1.is_some() {
        return Ok(());
    }
    let limit = trim.limit.unwrap_or(u64::MAX);
    let (until, count) = match trim.keep {
        Keep::MaxLen(len) => {
            (Id::MAX, (View::new(it.coll).header().len + 1).saturating_sub(len).min(limit))
        }
        Keep::MinId(id) => (id, limit),
    };
    it.coll.select(entries(Id::MIN, until, count as usize), 0).map(drop)
}

/// The oldest entries and their deliveries, until enough of them can be removed.
fn trimmed_each(it: &Probe<'_>, trim: Trim) -> Result<(), Gap> {
    let view = View::new(it.coll);
    let groups = Vec::from_iter(view.groups().map(|it| it.1));
    let (end, most) = trim.reach(&groups, view.header().len + 1);
    let (end, mut len) = (end.unwrap_or(Id::MAX), most);
    loop {
        it.range(&entries(Id::MIN, end, len))?;
        let page = Vec::from_iter(view.entries(Id::MIN, end).take(len).map(|it| it.0));
        let Some(&last) = page.last() else { return Ok(()) };
        for group in &groups {
            pending_range(it, group, None, [Id::MIN, last])?;
            if trim.policy == Policy::DeleteReferences {
                deliveries(
                    it,
                    group,
                    &Vec::from_iter(view.pending(group, Id::MIN, last).map(|it| it.0)),
                )?;
            }
        }
        if page.len() < len
            || len >= trim.examined_max()
            || page.iter().filter(|id| !trim.spares(view, &groups, **id)).count() >= most
        {
            return Ok(());
        }
        len = len.saturating_mul(8).min(trim.examined_max());
    }
}

pub(super) fn named(it: &Probe<'_>) -> Result<(), Gap> {
    ids(it, it.args[2..].iter().filter_map(|id| Id::parse(id).ok()))
}

pub(super) fn interval(it: &Probe<'_>, is_reversed: bool) -> Result<(), Gap> {
    let (from, to) = if is_reversed { (it.args[3], it.args[2]) } else { (it.args[2], it.args[3]) };
    let (Ok(from), Ok(to)) = (Id::parse_start(from), Id::parse_end(to)) else { return Ok(()) };
    let count = it.args[4..]
        .last()
        .map_or(usize::MAX, |it| parse::integer(it).unwrap_or(0).try_into().unwrap_or(0));
    it.range(&Range { is_reversed, ..entries(from, to, count) })
}

pub(super) fn read(it: &Probe<'_>, is_grouped: bool) -> Result<(), Gap> {
    let Ok(request) = parse_request(it.args, "", is_grouped) else { return Ok(()) };
    let Some(id) = it.args.get(it.at + request.keys.len()) else { return Ok(()) };
    if *id == b"+" {
        return it.range(&Range::last(it.coll.kind().ranked_prefix().0, 1));
    }
    let (view, start) = (View::new(it.coll), Id::parse(id).ok().and_then(Id::next));
    let Some((group, consumer)) = request.group else {
        return start.map_or(Ok(()), |from| it.range(&entries(from, Id::MAX, request.count)));
    };
    groups(it)?;
    let Some(group) = view.group(group) else { return Ok(()) };
    match (start, view.consumer(&group, consumer)) {
        // A key that is named again continues where its first read ended.
        (None, _) => {
            let count = request.count.saturating_mul(request.keys.len());
            let claimed = count.min(it.settings.records_max(PENDING_BYTES)).max(1);
            request
                .claim_ms
                .map_or(Ok(()), |min_idle_ms| idle(it, &group, min_idle_ms, claimed))?;
            undelivered(it, &group, count)
        }
        (Some(start), Some(consumer)) => {
            pending_page(it, &group, Some(&consumer), [start, Id::MAX], request.count, |_| true)?;
            ids(it, view.owned(&group, &consumer, start).take(request.count).map(|it| it.0))
        }
        (Some(_), None) => Ok(()),
    }
}

/// A group's pending list, and the `count` entries that `CLAIM` takes of it.
fn idle(it: &Probe<'_>, group: &Group, min_idle_ms: i64, mut count: usize) -> Result<(), Gap> {
    pending_range(it, group, None, ALL)?;
    let view = View::new(it.coll);
    for page in
        Vec::from_iter(claimable(view, group, it.now, min_idle_ms).map(|it| it.0)).chunks(count)
    {
        deliveries(it, group, page).and_then(|()| ids(it, page.iter().copied()))?;
        count = count.saturating_sub(page.iter().filter(|id| view.entry(**id).is_some()).count());
        if count == 0 {
            break;
        }
    }
    Ok(())
}

/// The next entries of a group. They may be pending already after `XGROUP SETID`.
fn undelivered(it: &Probe<'_>, group: &Group, count: usize) -> Result<(), Gap> {
    let Some(from) = group.last.next() else { return Ok(()) };
    it.range(&entries(from, Id::MAX, count))?;
    // Usually this finds nothing, which spares later reads their lookups.
    pending_page(it, group, None, [from, Id::MAX], 1, |_| true)?;
    let next = View::new(it.coll).entries(from, Id::MAX).take(count);
    deliveries(it, group, &Vec::from_iter(next.map(|it| it.0)))
}

/// The groups, the consumers, and the first and last entries.
pub(super) fn groups(it: &Probe<'_>) -> Result<(), Gap> {
    let prefix = it.coll.kind().ranked_prefix().0;
    below(it, &owned_sub(0, Id::MIN))?;
    it.range(&Range::first(prefix, 1))?;
    it.range(&Range::last(prefix, 1))
}

/// The length of each group's pending list.
pub(super) fn counted(it: &Probe<'_>) -> Result<(), Gap> {
    groups(it)?;
    let view = View::new(it.coll);
    view.groups().try_for_each(|(_, group)| view.pending_count(&group).map(drop))
}

/// The lengths of a group's pending lists, and the ends of its own.
fn summarized(it: &Probe<'_>, group: &Group) -> Result<(), Gap> {
    let (view, [from, to]) = (View::new(it.coll), pending_names(group, None, ALL));
    view.pending_count(group)?;
    for is_reversed in [false, true] {
        it.range(&Range { to: End::after(&to), is_reversed, ..Range::first(&from, 1) })?;
    }
    view.consumers(group).try_for_each(|(_, consumer)| {
        // This also reads the short lists of the next consumers.
        it.range(&Range::first(&owned_sub(consumer.number, Id::MIN), 1))?;
        view.owned_count(&consumer).map(drop)
    })
}

/// `XINFO STREAM`.
fn described(it: &Probe<'_>) -> Result<(), Gap> {
    groups(it)?;
    if View::new(it.coll).header().producers.is_some() {
        it.range(&producers::list(None, usize::MAX))?;
    }
    let (view, Ok(Some(count))) = (View::new(it.coll), super::info::full_count(it.args)) else {
        return Ok(());
    };
    it.range(&entries(Id::MIN, Id::MAX, count))?;
    view.groups().try_for_each(|(_, group)| {
        summarized(it, &group)?;
        let mut owners = [None].into_iter().chain(view.consumers(&group).map(|it| Some(it.1)));
        owners.try_for_each(|owner| pending_page(it, &group, owner.as_ref(), ALL, count, |_| true))
    })
}

fn group_summarized(it: &Probe<'_>) -> Result<(), Gap> {
    named_group(it)?.map_or(Ok(()), |group| summarized(it, &group))
}

/// The pending lists that `XGROUP DESTROY` removes.
fn group_removed(it: &Probe<'_>) -> Result<(), Gap> {
    let Some(group) = named_group(it)? else { return Ok(()) };
    summarized(it, &group)?;
    let (stream, named) = (View::new(it.coll), (it.args[3], &group));
    if super::group::survivors(stream, named, stream.pending_count(&group)?, it.trimming())?
        .is_some()
    {
        return Ok(());
    }
    pending_range(it, &group, None, ALL)?;
    View::new(it.coll)
        .consumers(&group)
        .try_for_each(|(_, consumer)| pending_range(it, &group, Some(&consumer), ALL))
}

/// The pending list that `XGROUP DELCONSUMER` removes.
pub(super) fn consumer_removed(it: &Probe<'_>) -> Result<(), Gap> {
    let (Some(group), Some(name)) = (named_group(it)?, it.args.get(4)) else { return Ok(()) };
    let Some(consumer) = View::new(it.coll).consumer(&group, name) else { return Ok(()) };

    if View::new(it.coll).owned_count(&consumer)? >= SEARCHED_MAX {
        return pending_range(it, &group, Some(&consumer), ALL);
    }
    pending_page(it, &group, Some(&consumer), ALL, SEARCHED_MAX, |_| true)
}

pub(super) fn acknowledged(it: &Probe<'_>) -> Result<(), Gap> {
    let Some(group) = named_group(it)? else { return Ok(()) };
    deliveries(it, &group, &Vec::from_iter(it.args[3..].iter().filter_map(|id| Id::parse(id).ok())))
}

pub(super) fn claimed(it: &Probe<'_>) -> Result<(), Gap> {
    acknowledged(it).and_then(|()| named(it))
}

/// The named entries, and their deliveries in all groups.
pub(super) fn referenced(it: &Probe<'_>) -> Result<(), Gap> {
    groups(it).and_then(|()| named(it))?;
    let ids = Vec::from_iter(it.args[2..].iter().filter_map(|id| Id::parse(id).ok()));
    View::new(it.coll).groups().try_for_each(|(_, group)| deliveries(it, &group, &ids))
}

/// The pending entries that `XAUTOCLAIM` may examine, and the next one for its cursor.
pub(super) fn examined(it: &Probe<'_>) -> Result<(), Gap> {
    let (Some(group), Ok(from), Ok((count, _))) =
        (named_group(it)?, Id::parse_start(it.args[5]), parse_autoclaim(&it.args[6..]))
    else {
        return Ok(());
    };
    let count = count.saturating_mul(ATTEMPTS_PER_COUNT);
    pending_page(it, &group, None, [from, Id::MAX], count.saturating_add(1), |_| true)?;
    let page = View::new(it.coll).pending(&group, from, Id::MAX).take(count);
    let page = Vec::from_iter(page.map(|it| it.0));
    deliveries(it, &group, &page).and_then(|()| ids(it, page.into_iter()))
}

/// `XPENDING` with a range.
pub(super) fn listed(it: &Probe<'_>) -> Result<(), Gap> {
    let (Some(group), Ok(filter)) = (named_group(it)?, parse_filter(&it.args[3..])) else {
        return Ok(());
    };
    let consumer = match filter.consumer.map(|name| View::new(it.coll).consumer(&group, name)) {
        Some(None) => return Ok(()),
        consumer => consumer.flatten(),
    };
    let (consumer, bounds) = (consumer.as_ref(), [filter.from, filter.to]);
    match filter.min_idle_ms {
        0 => pending_page(it, &group, consumer, bounds, filter.count, |_| true),
        _ if filter.count > SEARCHED_MAX => pending_range(it, &group, consumer, bounds),
        _ => pending_page(it, &group, consumer, bounds, filter.count, |pending| {
            pending.is_idle(it.now, filter.min_idle_ms)
        }),
    }
}

fn named_group(it: &Probe<'_>) -> Result<Option<Group>, Gap> {
    groups(it).map(|()| View::new(it.coll).group(it.args.get(it.at + 1)?))
}

/// The pending list of a group or one of its consumers, until `count` entries are accepted.
fn pending_page(
    it: &Probe<'_>,
    group: &Group,
    consumer: Option<&Consumer>,
    bounds: [Id; 2],
    count: usize,
    accepts: impl Fn(&Pending) -> bool,
) -> Result<(), Gap> {
    let (view, mut len) = (View::new(it.coll), count);
    let [from, to] = pending_names(group, consumer, bounds);
    while len <= count.max(SEARCHED_MAX) {
        it.range(&Range { to: End::after(&to), ..Range::first(&from, len) })?;
        let page = Vec::from_iter(view.pending_ids(&from, &to).take(len));
        it.names(page.iter().map(|id| Sub::from_slice(&pending_sub(group, *id))))?;
        let accepted = page.iter().filter_map(|id| view.pending_entry(group, *id)).filter(|it| {
            accepts(it) && consumer.is_none_or(|consumer| consumer.number == it.owner)
        });
        if page.len() < len || accepted.count() >= count {
            return Ok(());
        }
        len *= 2;
    }
    pending_range(it, group, consumer, bounds)
}

/// All pending entries within `bounds`.
fn pending_range(
    it: &Probe<'_>,
    group: &Group,
    consumer: Option<&Consumer>,
    bounds: [Id; 2],
) -> Result<(), Gap> {
    [consumer, None].into_iter().try_for_each(|consumer| {
        let [from, to] = pending_names(group, consumer, bounds);
        it.range(&Range { to: End::after(&to), ..Range::first(&from, usize::MAX) })
    })
}

fn pending_names(group: &Group, consumer: Option<&Consumer>, ids: [Id; 2]) -> [Sub; 2] {
    ids.map(|id| {
        Sub::from_slice(&consumer.map_or(pending_sub(group, id), |it| owned_sub(it.number, id)))
    })
}

/// Both elements of each of `ids` that is pending.
fn deliveries(it: &Probe<'_>, group: &Group, ids: &[Id]) -> Result<(), Gap> {
    it.names(ids.iter().map(|id| Sub::from_slice(&pending_sub(group, *id))))?;
    it.names(ids.iter().filter_map(|id| {
        let pending = View::new(it.coll).pending_entry(group, *id)?;
        pending.delivered().map(|_| Sub::from_slice(&owned_sub(pending.owner, *id)))
    }))
}

fn below(it: &Probe<'_>, end: &[u8]) -> Result<(), Gap> {
    it.range(&Range { to: End::before(end), ..Range::first(b"", usize::MAX) })
}

fn ids(it: &Probe<'_>, ids: impl Iterator<Item = Id>) -> Result<(), Gap> {
    it.names(ids.map(|id| Sub::from_slice(&entry_sub(id))))
}

fn entries(from: Id, to: Id, count: usize) -> Range {
    Range { to: End::after(&entry_sub(to)), ..Range::first(&entry_sub(from), count) }
}
