//! Commands that move elements between lists or wait for them: LMOVE, LMPOP, BLPOP and kin.

use super::edit::{ListMut, Shrink};
use super::{End, reply_and_drop};
use crate::command::Halves;
use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, OnTimeout, Spec, Timeout, Trait, Wait, Wanted};
use crate::commands::demand::parts;
use crate::error::Error;
use crate::keyspace::events::Classes;
use crate::parse;
use crate::place::database;
use crate::value::entry::Kind;
use crate::value::sorted::Val;

pub(super) const LMOVE: Spec = Spec::grow("lmove", 5, Keys::FIRST_TWO, lmove)
    .needs_agreement()
    .uses_two(KeyUse::TAKE, KeyUse::INSERT)
    .halved(|args| Some(halves(args, End::parse(args[3]).ok()?, End::parse(args[4]).ok()?)))
    .demands(Demand::Part(Kind::List, |it| it.ends(2, 2)))
    .doc("source destination LEFT|RIGHT LEFT|RIGHT", "Moves an element between lists.");

fn lmove(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (from, to) = (End::parse(args[3])?, End::parse(args[4])?);
    move_or_null(ctx, (args[1], from), (args[2], to))
}

pub(super) const RPOPLPUSH: Spec = Spec::grow("rpoplpush", 3, Keys::FIRST_TWO, rpoplpush)
    .needs_agreement()
    .uses_two(KeyUse::TAKE, KeyUse::INSERT)
    .halved(|args| Some(halves(args, End::Right, End::Left)))
    .demands(Demand::Part(Kind::List, |it| it.ends(2, 2)))
    .doc("source destination", "Moves the last element of a list to the front of another.");

fn rpoplpush(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    move_or_null(ctx, (args[1], End::Right), (args[2], End::Left))
}

fn halves<'a>(args: &[&'a [u8]], from: End, to: End) -> Halves<'a> {
    let take: &[u8] = if from == End::Left { b"lpop" } else { b"rpop" };
    let put: &[u8] = if to == End::Left { b"lpush" } else { b"rpush" };
    Halves { count: b"llen", take: vec![take, args[1]], put: vec![put, args[2]] }
}

pub(super) const BLMOVE: Spec = Spec::grow("blmove", 6, Keys::FIRST_TWO, blmove)
    .halved(|args| {
        parse::timeout_seconds(args[5]).ok()?;
        Some(halves(args, End::parse(args[3]).ok()?, End::parse(args[4]).ok()?))
    })
    .needs_agreement()
    .uses_two(KeyUse::TAKE, KeyUse::INSERT)
    .waits(Wait::ToMove)
    .demands(Demand::Part(Kind::List, |it| it.ends(2, 2)))
    .doc(
        "source destination LEFT|RIGHT LEFT|RIGHT timeout",
        "Moves an element between lists, or blocks until there is one.",
    );

fn blmove(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (from, to) = (End::parse(args[3])?, End::parse(args[4])?);
    let timeout = parse::timeout_seconds(args[5])?;
    move_or_block(ctx, (args[1], from), (args[2], to), timeout)
}

pub(super) const BRPOPLPUSH: Spec = Spec::grow("brpoplpush", 4, Keys::FIRST_TWO, brpoplpush)
    .halved(|args| {
        parse::timeout_seconds(args[3]).ok().map(|_| halves(args, End::Right, End::Left))
    })
    .needs_agreement()
    .uses_two(KeyUse::TAKE, KeyUse::INSERT)
    .waits(Wait::ToMove)
    .demands(Demand::Part(Kind::List, |it| it.ends(2, 2)))
    .doc(
        "source destination timeout",
        "Moves the last element of a list to the front of another, or blocks.",
    );

fn brpoplpush(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let timeout = parse::timeout_seconds(args[3])?;
    move_or_block(ctx, (args[1], End::Right), (args[2], End::Left), timeout)
}

pub(super) const LMPOP: Spec = Spec::write("lmpop", -4, Keys::counted(1), lmpop)
    .needs_agreement()
    .uses(KeyUse::TAKE)
    .frees_space()
    .demands(Demand::Part(Kind::List, parts::multi_popped))
    .marked(Trait::PopsFirst)
    .marked(Trait::ReturnsMany)
    .doc("numkeys key... LEFT|RIGHT [COUNT count]", "Pops elements from the first non-empty list.");

fn lmpop(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (keys, end, count) = parse_mpop(args, 1)?;
    if !pop_first_list(ctx, keys, end, count)? {
        ctx.reply.null_array();
    }
    Ok(())
}

pub(super) const BLMPOP: Spec = Spec::write("blmpop", -5, Keys::counted(2), blmpop)
    .needs_agreement()
    .uses(KeyUse::TAKE)
    .waits(Wait::ToTake(Kind::List, Timeout::First))
    .demands(Demand::Part(Kind::List, parts::multi_popped))
    .marked(Trait::ReturnsMany)
    .doc(
        "timeout numkeys key... LEFT|RIGHT [COUNT count]",
        "Pops elements from the first non-empty list, or blocks.",
    );

fn blmpop(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (keys, end, count) = parse_mpop(args, 2)?;
    let timeout = parse::timeout_seconds(args[1])?;
    if !pop_first_list(ctx, keys, end, count)? {
        ctx.block(timeout, OnTimeout::NullArray, Wanted::ListElement, None);
    }
    Ok(())
}

pub(super) const BLPOP: Spec = Spec::write("blpop", -3, Keys::ALL_BUT_LAST, blpop)
    .needs_agreement()
    .uses(KeyUse::TAKE)
    .waits(Wait::ToTake(Kind::List, Timeout::Last))
    .demands(Demand::Part(Kind::List, |it| it.ends(1, 0)))
    .doc("key... timeout", "Pops the first element of the first non-empty list, or blocks.");

fn blpop(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    pop_or_block(ctx, args, End::Left)
}

pub(super) const BRPOP: Spec = Spec::write("brpop", -3, Keys::ALL_BUT_LAST, brpop)
    .needs_agreement()
    .uses(KeyUse::TAKE)
    .waits(Wait::ToTake(Kind::List, Timeout::Last))
    .demands(Demand::Part(Kind::List, |it| it.ends(0, 1)))
    .doc("key... timeout", "Pops the last element of the first non-empty list, or blocks.");

fn brpop(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    pop_or_block(ctx, args, End::Right)
}

fn pop_or_block(ctx: &mut Ctx<'_>, args: &[&[u8]], end: End) -> Result<(), Error> {
    let (timeout, keys) = args[1..].split_last().expect("the arity is at least three");
    let timeout = parse::timeout_seconds(timeout)?;
    for key in keys {
        if !has_list(ctx, key)? {
            continue;
        }
        let mut list = ListMut::open(ctx.db, key)?;
        let element = list.pop(end).expect("a list has elements");
        list.close(ctx.settings, Shrink::Half);
        ctx.db.notify_taken(Classes::LIST, end.popped(), key);
        ctx.reply.array(2);
        ctx.reply.bulk(database::name(key));
        ctx.reply.bulk(&element);
        return Ok(());
    }
    ctx.block(timeout, OnTimeout::NullArray, Wanted::ListElement, None);
    Ok(())
}

/// The keys, the end and the count of an LMPOP whose number of keys is argument `at`.
fn parse_mpop<'a>(args: &'a [&'a [u8]], at: usize) -> Result<(&'a [&'a [u8]], End, usize), Error> {
    const KEYS: Error = Error::text("ERR numkeys should be greater than 0");
    const COUNT: Error = Error::text("ERR count should be greater than 0");
    let keys = parse::integer(args[at]).filter(|&n| n > 0).ok_or(KEYS)?;
    let end_at = usize::try_from(keys).unwrap_or(usize::MAX).saturating_add(at + 1);
    let end = End::parse(args.get(end_at).ok_or(Error::Syntax)?)?;
    let count = match &args[end_at + 1..] {
        [] => 1,
        [word, value, rest @ ..] if parse::is_word(word, "COUNT") => {
            let count = parse::integer(value).filter(|&n| n > 0).ok_or(COUNT)?;
            if !rest.is_empty() {
                return Err(Error::Syntax);
            }
            count
        }
        _ => return Err(Error::Syntax),
    };
    Ok((&args[at + 1..end_at], end, usize::try_from(count).unwrap_or(usize::MAX)))
}

/// Pops up to `count` elements of the first key that holds a list; false if none does.
fn pop_first_list(
    ctx: &mut Ctx<'_>,
    keys: &[&[u8]],
    end: End,
    count: usize,
) -> Result<bool, Error> {
    for key in keys {
        if has_list(ctx, key)? {
            ctx.reply.array(2);
            ctx.reply.bulk(database::name(key));
            reply_and_drop(ctx, key, end, count)?;
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether `key` holds a list. A retried command skips a key whose type has changed.
fn has_list(ctx: &mut Ctx<'_>, key: &[u8]) -> Result<bool, Error> {
    match ctx.db.coll(key, Kind::List) {
        Err(Error::WrongType) if ctx.retried => Ok(false),
        found => Ok(found?.is_some()),
    }
}

/// A key and which end of its list.
type Place<'a> = (&'a [u8], End);

fn move_or_null(ctx: &mut Ctx<'_>, from: Place<'_>, to: Place<'_>) -> Result<(), Error> {
    match move_element(ctx, from, to)? {
        Some(element) => ctx.reply.bulk(&element),
        None => ctx.reply.null(),
    }
    Ok(())
}

fn move_or_block(
    ctx: &mut Ctx<'_>,
    from: Place<'_>,
    to: Place<'_>,
    timeout_ms: u64,
) -> Result<(), Error> {
    if has_list(ctx, from.0)? || ctx.in_transaction {
        return move_or_null(ctx, from, to);
    }
    ctx.block(timeout_ms, OnTimeout::NullArray, Wanted::ListElement, None);
    Ok(())
}

/// Moves one element; `None` if there is no source.
fn move_element(
    ctx: &mut Ctx<'_>,
    (source, from): Place<'_>,
    (destination, to): Place<'_>,
) -> Result<Option<Val>, Error> {
    if ctx.db.coll(source, Kind::List)?.is_none() {
        return Ok(None);
    }
    if source != destination {
        ctx.db.coll(destination, Kind::List)?;
    }
    let mut list = ListMut::open(ctx.db, source)?;
    let element = list.pop(from).expect("a list has elements");
    if source != destination {
        list.close(ctx.settings, Shrink::Half);
        list = ListMut::open(ctx.db, destination)?;
    }
    list.grow(ctx.settings, 1, element.len());
    list.push(to, &element);
    list.close(ctx.settings, Shrink::Never);
    ctx.db.notify(Classes::LIST, to.pushed(), destination);
    ctx.db.notify_taken(Classes::LIST, from.popped(), source);
    Ok(Some(element))
}
