//! Lists. An element's name is its position (see `types/list/position.rs`) and its value the element, so
//! the order of the collection is the order of the list.

use super::trim::{Survivors, Trimming, names_of};
use crate::command::Trait;
use crate::command::demand::Demand;
use crate::command::demand::Probe;
use crate::command::{Ctx, KeyUse, Keys, Spec};
use crate::commands::demand::parts;
use crate::db::Db;
use crate::db::effect_size::element_bytes;
use crate::error::Error;
use crate::keyspace::events::{Classes, Stored};
use crate::parse;
use crate::types::list::{packed_len, position};
use crate::value::entry::{Coll, Kind};
use crate::value::gap::{Gap, Sought};
use crate::value::range::{self, Range};
use crate::value::sorted::Sub;
use edit::{ListMut, Shrink};

mod edit;
mod transfer;

pub(crate) use edit::value;

/// The family's commands.
pub(crate) const COMMANDS: &[Spec] = &[
    LPUSH,
    RPUSH,
    LPUSHX,
    RPUSHX,
    LPOP,
    RPOP,
    LLEN,
    LRANGE,
    LINDEX,
    LSET,
    LINSERT,
    LREM,
    LTRIM,
    LPOS,
    transfer::LMOVE,
    transfer::RPOPLPUSH,
    transfer::LMPOP,
    transfer::BLPOP,
    transfer::BRPOP,
    transfer::BLMOVE,
    transfer::BRPOPLPUSH,
    transfer::BLMPOP,
];

/// One end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Left,
    Right,
}

impl End {
    /// Returns the keyspace event for a push at this end.
    fn pushed(self) -> &'static str {
        if self == Self::Left { LPUSH.name } else { RPUSH.name }
    }

    /// Returns the keyspace event for a pop at this end.
    fn popped(self) -> &'static str {
        if self == Self::Left { LPOP.name } else { RPOP.name }
    }

    fn parse(word: &[u8]) -> Result<Self, Error> {
        if parse::is_word(word, "LEFT") {
            Ok(Self::Left)
        } else if parse::is_word(word, "RIGHT") {
            Ok(Self::Right)
        } else {
            Err(Error::Syntax)
        }
    }
}

// --- the ends --------------------------------------------------------------------------------

const LPUSH: Spec = Spec::grow("lpush", -3, Keys::FIRST, lpush)
    .merges()
    .fast()
    .uses(KeyUse::INSERT)
    .signals()
    .demands(Demand::Part(Kind::List, |it| it.ends(1, 0)))
    .doc("key element...", "Prepends elements to a list.");

fn lpush(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    push(ctx, args[1], &args[2..], End::Left)
}

const RPUSH: Spec = Spec::grow("rpush", -3, Keys::FIRST, rpush)
    .merges()
    .fast()
    .uses(KeyUse::INSERT)
    .signals()
    .demands(Demand::Part(Kind::List, |it| it.ends(0, 1)))
    .doc("key element...", "Appends elements to a list.");

fn rpush(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    push(ctx, args[1], &args[2..], End::Right)
}

const LPUSHX: Spec = Spec::grow("lpushx", -3, Keys::FIRST, lpushx)
    .merges()
    .fast()
    .uses(KeyUse::INSERT)
    .signals()
    .demands(Demand::Part(Kind::List, |it| it.ends(1, 0)))
    .doc("key element...", "Prepends elements to a list if it exists.");

fn lpushx(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    push_existing(ctx, args, End::Left)
}

const RPUSHX: Spec = Spec::grow("rpushx", -3, Keys::FIRST, rpushx)
    .merges()
    .fast()
    .uses(KeyUse::INSERT)
    .signals()
    .demands(Demand::Part(Kind::List, |it| it.ends(0, 1)))
    .doc("key element...", "Appends elements to a list if it exists.");

fn rpushx(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    push_existing(ctx, args, End::Right)
}

fn push_existing(ctx: &mut Ctx<'_>, args: &[&[u8]], end: End) -> Result<(), Error> {
    if ctx.db.coll(args[1], Kind::List)?.is_none() {
        ctx.reply.int(0);
        return Ok(());
    }
    push(ctx, args[1], &args[2..], end)
}

fn push(ctx: &mut Ctx<'_>, key: &[u8], elements: &[&[u8]], end: End) -> Result<(), Error> {
    let mut list = ListMut::open(ctx.db, key)?;
    list.grow(ctx.settings, elements.len(), elements.iter().map(|e| e.len()).sum());
    for element in elements {
        list.push(end, element);
    }
    let len = list.close(ctx.settings, Shrink::Never);
    ctx.db.notify(Classes::LIST, end.pushed(), key);
    ctx.reply.int(len as i64);
    Ok(())
}

/// Sets `key` to the list of `elements`, whatever it held before; without elements the key is
/// gone. For SORT with STORE.
pub(crate) fn store(ctx: &mut Ctx<'_>, key: &[u8], elements: &[&[u8]]) -> Result<(), Error> {
    // The positions of elements that are appended are short.
    ctx.settings.check_logged(elements.iter().map(|e| element_bytes(&[0; 9], e)).sum())?;
    let existed = ctx.db.replace(key)?;
    if elements.is_empty() {
        ctx.db.notify_stored(Classes::LIST, "sortstore", key, Stored::nothing(existed));
        return Ok(());
    }
    let mut list = ListMut::open(ctx.db, key)?;
    list.grow(ctx.settings, elements.len(), elements.iter().map(|e| e.len()).sum());
    elements.iter().for_each(|element| list.push(End::Right, element));
    list.close(ctx.settings, Shrink::Never);
    ctx.db.notify(Classes::LIST, "sortstore", key);
    Ok(())
}

const LPOP: Spec = Spec::write("lpop", -2, Keys::FIRST, lpop)
    .needs_agreement()
    .fast()
    .uses(KeyUse::TAKE)
    .frees_space()
    .demands(Demand::Part(Kind::List, |it| it.ends(it.count_at(2), 0)))
    .marked(Trait::ReturnsMany)
    .doc("key [count]", "Removes and returns the first elements of a list.");

fn lpop(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    pop(ctx, args, End::Left)
}

const RPOP: Spec = Spec::write("rpop", -2, Keys::FIRST, rpop)
    .needs_agreement()
    .fast()
    .uses(KeyUse::TAKE)
    .frees_space()
    .demands(Demand::Part(Kind::List, |it| it.ends(0, it.count_at(2))))
    .marked(Trait::ReturnsMany)
    .doc("key [count]", "Removes and returns the last elements of a list.");

fn rpop(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    pop(ctx, args, End::Right)
}

fn pop(ctx: &mut Ctx<'_>, args: &[&[u8]], end: End) -> Result<(), Error> {
    const RANGE: Error = Error::text("ERR value is out of range, must be positive");
    let key = args[1];
    let count = match &args[2..] {
        [] => None,
        [count] => {
            let count = parse::integer(count).filter(|&n| n >= 0).ok_or(RANGE)?;
            Some(usize::try_from(count).unwrap_or(usize::MAX))
        }
        _ => return Err(Error::WrongArity(String::from_utf8_lossy(args[0]).to_lowercase())),
    };
    let Some(count) = count else {
        let mut list = ListMut::open(ctx.db, key)?;
        match list.pop(end) {
            Some(element) => {
                list.close(ctx.settings, Shrink::Half);
                ctx.db.notify_taken(Classes::LIST, end.popped(), key);
                ctx.reply.bulk(&element);
            }
            None => ctx.reply.null(),
        }
        return Ok(());
    };
    if ctx.db.coll(key, Kind::List)?.is_none() {
        ctx.reply.null_array();
        return Ok(());
    }
    reply_and_drop(ctx, key, end, count)
}

/// Replies up to `count` elements from one end of a list that exists, and removes them.
fn reply_and_drop(ctx: &mut Ctx<'_>, key: &[u8], end: End, count: usize) -> Result<(), Error> {
    let coll = ctx.db.coll(key, Kind::List)?.expect("the caller has seen the list");
    let count = count.min(coll.len());
    ctx.reply.array(count);
    let elements = coll.elements().iter();
    match end {
        End::Left => elements.take(count).for_each(|(_, e)| ctx.reply.bulk(e)),
        End::Right => elements.rev().take(count).for_each(|(_, e)| ctx.reply.bulk(e)),
    }
    if count == coll.len() {
        ctx.db.delete(key)?;
    } else if count > 0 {
        let mut list = ListMut::open(ctx.db, key)?;
        let names = list.elements().iter().map(|(sub, _)| sub);
        match end {
            End::Left => ctx.settings.check_removed(&list, names.take(count))?,
            End::Right => ctx.settings.check_removed(&list, names.rev().take(count))?,
        }
        for _ in 0..count {
            list.pop(end);
        }
        list.close(ctx.settings, Shrink::Half);
    }
    if count > 0 {
        ctx.db.notify_taken(Classes::LIST, end.popped(), key);
    }
    Ok(())
}

// --- by rank ---------------------------------------------------------------------------------

const LLEN: Spec = Spec::read("llen", 2, Keys::FIRST, llen)
    .fast()
    .uses(KeyUse::LOOK)
    .demands(Demand::Part(Kind::List, parts::named_and_length))
    .doc("key", "Counts the elements of a list.");

fn llen(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let len = ctx.db.coll(args[1], Kind::List)?.map_or(0, Coll::len);
    ctx.reply.int(len as i64);
    Ok(())
}

const LRANGE: Spec = Spec::read("lrange", 4, Keys::FIRST, lrange)
    .demands(Demand::Part(Kind::List, |it| it.ranks(2, 3)))
    .doc("key start stop", "Returns a range of a list.");

fn lrange(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (start, stop) = (parse::int(args[2])?, parse::int(args[3])?);
    let Some(list) = ctx.db.coll(args[1], Kind::List)? else {
        ctx.reply.array(0);
        return Ok(());
    };
    let (from, to) = ranks(start, stop, list.len());
    ctx.reply.array(to - from);
    for (_, element) in list.iter_ranks(from, to)? {
        ctx.reply.bulk(element);
    }
    Ok(())
}

/// The ranks from `start` to `stop`, both included and negative from the end, as a half-open
/// range within `len`.
pub(super) fn ranks(start: i64, stop: i64, len: usize) -> (usize, usize) {
    let len = len as i64;
    let from = if start < 0 { start.saturating_add(len).max(0) } else { start.min(len) };
    let to = if stop < 0 { stop.saturating_add(len) } else { stop.min(len - 1) } + 1;
    (from as usize, to.max(from) as usize)
}

/// The rank that `index`, negative from the end, means in a list of `len`; `None` outside of it.
fn rank(index: i64, len: usize) -> Option<usize> {
    let rank = if index < 0 { index.saturating_add(len as i64) } else { index };
    usize::try_from(rank).ok().filter(|&rank| rank < len)
}

pub(super) const LINDEX: Spec = Spec::read("lindex", 3, Keys::FIRST, lindex)
    .demands(Demand::Part(Kind::List, |it| it.ranks(2, 2)))
    .doc("key index", "Returns an element by its position.");

fn lindex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let Some(list) = ctx.db.coll(args[1], Kind::List)? else {
        ctx.reply.null();
        return Ok(());
    };
    let (from, to) = rank(parse::int(args[2])?, list.len()).map_or((0, 0), |it| (it, it + 1));
    match list.iter_ranks(from, to)?.next() {
        Some((_, element)) => ctx.reply.bulk(element),
        None => ctx.reply.null(),
    }
    Ok(())
}

const LSET: Spec = Spec::grow("lset", 4, Keys::FIRST, lset)
    .merges()
    .uses(KeyUse::UPDATE)
    .demands(Demand::Part(Kind::List, |it| it.ranks(2, 2)))
    .doc("key index element", "Replaces an element by its position.");

fn lset(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut list = ListMut::open(ctx.db, args[1])?;
    if list.is_empty() {
        return Err(Error::NoSuchKey);
    }
    let rank = rank(parse::int(args[2])?, list.len()).ok_or(Error::IndexOutOfRange)?;
    let (sub, _) = list.iter_ranks(rank, rank + 1)?.next().expect("the rank is inside the list");
    let sub = Sub::from_slice(sub);
    list.grow(ctx.settings, 1, args[3].len());
    list.put(&sub, args[3]);
    list.close(ctx.settings, Shrink::Whole);
    ctx.db.notify(Classes::LIST, "lset", args[1]);
    ctx.reply.ok();
    Ok(())
}

const LTRIM: Spec = Spec::write("ltrim", 4, Keys::FIRST, ltrim)
    .merges()
    .uses(KeyUse::DELETE)
    .frees_space()
    .demands(Demand::Part(Kind::List, trim_demand))
    .doc("key start stop", "Trims a list to a range.");

fn survivors(
    list: &Coll,
    trimming: Trimming<'_>,
    from: usize,
    to: usize,
) -> Result<Option<Survivors>, Gap> {
    let (len, kept) = (list.len(), to - from);
    let select = || Ok([list.select_ranks(from, to)?, (0, 0)]);
    match Survivors::few(list, trimming, (kept, len - kept), select)? {
        None => Survivors::paged(list, trimming, len - kept, || {
            let ends = [(0, from), (to, len)].into_iter().filter(|(from, to)| from < to);
            ends.map(|(from, to)| names_of(list, from, to)).collect()
        }),
        few => Ok(few),
    }
}

/// Returns the size of the survivors in a listpack.
fn packed_survivors(db: &Db, key: &[u8], survivors: &Survivors) -> Result<usize, Error> {
    let list = db.loaded(key).and_then(|it| it.coll()).expect("the caller has selected from it");
    match survivors {
        Survivors::Few([(from, to), _]) => {
            Ok(list.elements().iter_ranks(*from, *to).map(|it| packed_len(it.1)).sum())
        }
        Survivors::AllBut(dropped) => {
            let mut bytes = crate::types::list::packed_bytes(list);
            for mut left in dropped.ranges().iter() {
                while !left.is_empty() {
                    let page = db.keyspace_of(key).read_page(list, &mut left)?;
                    bytes = bytes.saturating_sub(page.iter().map(|it| packed_len(it.1)).sum());
                }
            }
            Ok(bytes)
        }
    }
}

fn trim_demand(it: &Probe<'_>) -> Result<(), Gap> {
    match it.rank_range(2, 3)? {
        Some((from, to)) if from < to && survivors(it.coll, it.trimming(), from, to)?.is_none() => {
            it.ends(from, it.coll.len() - to)
        }
        _ => Ok(()),
    }
}

fn ltrim(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (start, stop) = (parse::int(args[2])?, parse::int(args[3])?);
    let Some(list) = ctx.db.coll(args[1], Kind::List)? else {
        ctx.reply.ok();
        return Ok(());
    };
    let len = list.len();
    let (from, to) = ranks(start, stop, len);
    if from == to {
        ctx.db.delete(args[1])?;
    } else if to - from < len {
        let trimming = Trimming::new(ctx.db.keyspace_of(args[1]), ctx.settings);
        let mut list = ListMut::open(ctx.db, args[1])?;
        if let Some(survivors) = survivors(&list, trimming, from, to)? {
            drop(list);
            let bytes = packed_survivors(ctx.db, args[1], &survivors)?;
            survivors.keep_only(ctx.db, args[1])?;
            list = ListMut::open(ctx.db, args[1])?;
            list.set_packed_bytes(bytes);
        } else {
            let ends = list.iter_ranks(0, from)?.chain(list.iter_ranks(to, len)?);
            ctx.settings.check_removed(&list, ends.map(|(sub, _)| sub))?;
            (0..from).for_each(|_| drop(list.pop(End::Left)));
            (to..len).for_each(|_| drop(list.pop(End::Right)));
        }
        list.close(ctx.settings, Shrink::Half);
    }
    // Redis notifies even if the list is unchanged.
    ctx.db.notify_taken(Classes::LIST, "ltrim", args[1]);
    ctx.reply.ok();
    Ok(())
}

// --- by element ------------------------------------------------------------------------------

const LINSERT: Spec = Spec::grow("linsert", 5, Keys::FIRST, linsert)
    .merges()
    .uses(KeyUse::INSERT)
    .demands(Demand::Part(Kind::List, |it| {
        beside(it.coll, it.args[3], parse::is_word(it.args[2], "AFTER")).map(drop)
    }))
    .doc("key BEFORE|AFTER pivot element", "Inserts an element before or after another.");

fn linsert(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let after = match args[2] {
        word if parse::is_word(word, "AFTER") => true,
        word if parse::is_word(word, "BEFORE") => false,
        _ => return Err(Error::Syntax),
    };
    let mut list = ListMut::open(ctx.db, args[1])?;
    if list.is_empty() {
        ctx.reply.int(0);
        return Ok(());
    }
    let Some(sub) = beside(&list, args[3], after)? else {
        ctx.reply.int(-1);
        return Ok(());
    };
    let sub = list.own_position(sub);
    list.grow(ctx.settings, 1, args[4].len());
    list.put(&sub, args[4]);
    let len = list.close(ctx.settings, Shrink::Never);
    ctx.db.notify(Classes::LIST, "linsert", args[1]);
    ctx.reply.int(len as i64);
    Ok(())
}

/// A position before or after the first `pivot`.
fn beside(list: &Coll, pivot: &[u8], after: bool) -> Result<Option<Sub>, Gap> {
    let Some((_, sub)) = matches(list, pivot, Range::first(b"", 1), usize::MAX)?.pop() else {
        return Ok(None);
    };
    let next = match after {
        true => Range::first(&range::successor(sub), 1),
        false => Range { to: range::End::before(sub), ..Range::last(b"", 1) },
    };
    let (from, to) = list.select(next, 0)?;
    Ok(Some(match (list.elements().iter_ranks(from, to).next(), after) {
        (Some((high, _)), true) => position::between(sub, high),
        (Some((low, _)), false) => position::between(low, sub),
        (None, true) => position::after(sub),
        (None, false) => position::before(sub),
    }))
}

const LREM: Spec = Spec::write("lrem", 4, Keys::FIRST, lrem)
    .merges()
    .uses(KeyUse::DELETE)
    .frees_space()
    .demands(Demand::Part(Kind::List, |it| {
        it.integer(2).map_or(Ok(()), |count| removed(it.coll, count, it.args[3]).map(drop))
    }))
    .doc("key count element", "Removes occurrences of an element.");

fn lrem(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let count = int_above_min(args[2])?;
    let Some(list) = ctx.db.coll(args[1], Kind::List)? else {
        ctx.reply.int(0);
        return Ok(());
    };
    let doomed =
        Vec::from_iter(removed(list, count, args[3])?.into_iter().map(|it| Sub::from_slice(it.1)));
    if doomed.len() == list.len() {
        ctx.db.delete(args[1])?;
    } else if !doomed.is_empty() {
        let mut list = ListMut::open(ctx.db, args[1])?;
        ctx.settings.check_removed(&list, doomed.iter().map(Sub::as_slice))?;
        for sub in &doomed {
            list.remove(sub);
        }
        list.close(ctx.settings, Shrink::Half);
    }
    if !doomed.is_empty() {
        ctx.db.notify_taken(Classes::LIST, "lrem", args[1]);
    }
    ctx.reply.int(doomed.len() as i64);
    Ok(())
}

fn removed<'a>(list: &'a Coll, count: i64, element: &[u8]) -> Result<Vec<(usize, &'a [u8])>, Gap> {
    let limit = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    matches(list, element, Range { is_reversed: count < 0, ..Range::first(b"", limit) }, usize::MAX)
}

/// Returns the positions and names of the first matches, among `compared` elements from one end.
fn matches<'a>(
    list: &'a Coll,
    element: &[u8],
    mut first: Range,
    compared: usize,
) -> Result<Vec<(usize, &'a [u8])>, Gap> {
    let Range { count, is_reversed, .. } = first;
    if compared < list.length()? {
        let mut beyond = Range { count: compared, ..first.clone() };
        list.skip(&mut beyond)?;
        match beyond.to {
            range::End::Before(edge) if is_reversed => first.from = edge,
            _ => first.to = range::End::Before(beyond.from),
        }
    }
    let (from, to) = list.positions(&first);
    list.search(first, || Sought::value(element))?;
    let found = (from..to)
        .zip(list.elements().iter_ranks(from, to))
        .filter_map(|(at, (sub, val))| (val == element).then_some((at, sub)));
    Ok(if is_reversed { found.rev().take(count).collect() } else { found.take(count).collect() })
}

/// An integer that can be negated.
fn int_above_min(arg: &[u8]) -> Result<i64, Error> {
    match parse::int(arg)? {
        i64::MIN => Err(Error::text(
            "ERR value is out of range, value must between \
             -9223372036854775807 and 9223372036854775807",
        )),
        n => Ok(n),
    }
}

/// The options of LPOS.
struct Search {
    /// Which match is the first to reply, counted from 1.
    skip_to: u64,
    from_end: bool,
    /// Up to how many matches; `None` for one, not in an array.
    count: Option<u64>,
    compare_max: u64,
}

impl Search {
    fn ranks(&self, list: &Coll, element: &[u8]) -> Result<Vec<usize>, Gap> {
        let [skipped, count, compared] =
            [self.skip_to - 1, self.count.unwrap_or(1), self.compare_max]
                .map(|it| usize::try_from(it).unwrap_or(usize::MAX));
        let first = Range {
            is_reversed: self.from_end,
            ..Range::first(b"", skipped.saturating_add(count))
        };
        let rank = |(position, sub)| match list.rest {
            None => Ok(position),
            Some(_) if self.from_end => {
                Ok(list.len().saturating_sub(list.count(Range::last(sub, usize::MAX))?))
            }
            Some(_) => list.count(Range::between(Sub::new(), range::End::before(sub))),
        };
        matches(list, element, first, compared)?.into_iter().skip(skipped).map(rank).collect()
    }
}

const LPOS: Spec = Spec::read("lpos", -3, Keys::FIRST, lpos)
    .demands(Demand::Part(Kind::List, |it| {
        parse_search(&it.args[3..])
            .map_or(Ok(()), |search| search.ranks(it.coll, it.args[2]).map(drop))
    }))
    .doc(
        "key element [RANK rank] [COUNT count] [MAXLEN length]",
        "Finds the positions of an element.",
    );

fn lpos(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let search = parse_search(&args[3..])?;
    let list = ctx.db.coll(args[1], Kind::List)?;
    let found = list.map_or(Ok(Vec::new()), |list| search.ranks(list, args[2]))?;
    match (search.count, found.first()) {
        (Some(_), _) => {
            ctx.reply.array(found.len());
            found.iter().for_each(|&at| ctx.reply.int(at as i64));
        }
        (None, Some(&at)) => ctx.reply.int(at as i64),
        (None, None) => ctx.reply.null(),
    }
    Ok(())
}

fn parse_search(options: &[&[u8]]) -> Result<Search, Error> {
    const RANK: Error = Error::text(
        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
         or use negative to start from the end of the list",
    );
    const COUNT: Error = Error::text("ERR COUNT can't be negative");
    const MAXLEN: Error = Error::text("ERR MAXLEN can't be negative");
    let mut search = Search { skip_to: 1, from_end: false, count: None, compare_max: u64::MAX };
    // Zero means no limit for both COUNT and MAXLEN.
    let limit = |value: &[u8], error: Error| -> Result<u64, Error> {
        let value = parse::integer(value).and_then(|n| u64::try_from(n).ok()).ok_or(error)?;
        Ok(if value == 0 { u64::MAX } else { value })
    };
    for pair in options.chunks(2) {
        match *pair {
            [word, value] if parse::is_word(word, "RANK") => {
                let rank = int_above_min(value)?;
                if rank == 0 {
                    return Err(RANK);
                }
                (search.skip_to, search.from_end) = (rank.unsigned_abs(), rank < 0);
            }
            [word, value] if parse::is_word(word, "COUNT") => {
                search.count = Some(limit(value, COUNT)?);
            }
            [word, value] if parse::is_word(word, "MAXLEN") => {
                search.compare_max = limit(value, MAXLEN)?;
            }
            _ => return Err(Error::Syntax),
        }
    }
    Ok(search)
}

#[cfg(test)]
mod tests;
