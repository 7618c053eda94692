//! Commands on keys of any type: deleting, renaming, copying, scanning and inspecting.

use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Spec, Split, Trait, flag, has_option};
use crate::commands::element_scan;
use crate::commands::element_scan::KeyWalk;
use crate::commands::unmergeable;
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::keyspace::events::Classes;
use crate::keyspace::listing::Query;
use crate::parse;
use crate::place::database::{self, DATABASES};
use crate::value::entry::{Entry, Kind};
use crate::value::gap::Depth;
use quorate_base::limits::SLOTS;
use quorate_resp::Reply;
use std::ops::ControlFlow;

/// The family's commands.
pub(crate) const COMMANDS: &[Spec] = &[
    DEL, UNLINK, EXISTS, TOUCH, TYPE, RENAME, RENAMENX, COPY, MOVE, RANDOMKEY, KEYS, SCAN, DBSIZE,
    FLUSHDB, FLUSHALL,
];

/// The internal commands behind CLUSTER's slot queries, MOVE and the check of an eventual space.
pub(super) const INTERNAL: &[Spec] = &[
    COUNT_IN_SLOT,
    KEYS_IN_SLOT,
    MOVE_TO,
    unmergeable::FIND,
    unmergeable::DETECT,
    unmergeable::HAS_PREFIX,
];

const SAME_OBJECT: Error = Error::text("ERR source and destination objects are the same");
const NO_SUCH_DB: Error = Error::text("ERR DB index is out of range");

pub(crate) const DEL: Spec = Spec::write("del", -2, Keys::EVERY, del)
    .merges()
    .uses(KeyUse::REMOVE)
    .frees_space()
    .split(Split::Sum)
    .foreseen(Keyspace::foresee_deletion)
    .demands(Demand::Record(Depth::Head))
    .marked(Trait::OnlyDeletes)
    .doc("key...", "Deletes keys.");

const UNLINK: Spec = Spec::write("unlink", -2, Keys::EVERY, del)
    .merges()
    .fast()
    .uses(KeyUse::REMOVE)
    .frees_space()
    .split(Split::Sum)
    .foreseen(Keyspace::foresee_deletion)
    .demands(Demand::Record(Depth::Head))
    .marked(Trait::OnlyDeletes)
    .doc("key...", "Deletes keys, and frees their memory later.");

fn del(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut deleted = 0;
    for key in &args[1..] {
        if ctx.db.delete(key)? {
            ctx.db.notify(Classes::GENERIC, "del", key);
            deleted += 1;
        }
    }
    ctx.reply.int(deleted);
    Ok(())
}

const EXISTS: Spec = Spec::read("exists", -2, Keys::EVERY, exists)
    .fast()
    .uses(KeyUse::LOOK)
    .split(Split::Sum)
    .demands(Demand::Record(Depth::Head))
    .doc("key...", "Counts how many of the keys exist.");

fn exists(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut found = 0;
    for key in &args[1..] {
        found += i64::from(ctx.db.entry_untouched(key)?.is_some());
    }
    ctx.reply.int(found);
    Ok(())
}

const TOUCH: Spec = Spec::read("touch", -2, Keys::EVERY, touch)
    .fast()
    .uses(KeyUse::LOOK)
    .split(Split::Sum)
    .demands(Demand::Record(Depth::Head))
    .uses_access_times()
    .doc("key...", "Marks keys as used; counts those that exist.");

fn touch(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut found = 0;
    for key in &args[1..] {
        found += i64::from(ctx.db.exists(key)?);
    }
    ctx.reply.int(found);
    Ok(())
}

const TYPE: Spec = Spec::read("type", 2, Keys::FIRST, type_name)
    .fast()
    .uses(KeyUse::LOOK)
    .demands(Demand::Record(Depth::Head))
    .doc("key", "Returns the type of a key.");

pub(crate) fn type_name(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let name = ctx.db.entry_untouched(args[1])?.map_or("none", |entry| entry.kind().name());
    ctx.reply.simple(name);
    Ok(())
}

const RENAME: Spec = Spec::write("rename", 3, Keys::FIRST_TWO, rename)
    .merges_whole()
    .uses_two(KeyUse::TAKE, KeyUse::REPLACE)
    .demands(Demand::Copied)
    .doc("key newkey", "Renames a key, overwriting the destination.");

fn rename(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    if !ctx.db.exists(args[1])? {
        return Err(Error::NoSuchKey);
    }
    if args[1] != args[2] {
        move_value(ctx, args[1], args[2])?;
        notify_renamed(ctx, args);
    }
    ctx.reply.ok();
    Ok(())
}

const RENAMENX: Spec = Spec::write("renamenx", 3, Keys::FIRST_TWO, renamenx)
    .needs_agreement()
    .fast()
    .uses_two(KeyUse::TAKE, KeyUse::CREATE)
    .demands(Demand::Copied)
    .doc("key newkey", "Renames a key if the new name is free.");

fn renamenx(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    if !ctx.db.exists(args[1])? {
        return Err(Error::NoSuchKey);
    }
    let free = !ctx.db.exists(args[2])?;
    if free {
        move_value(ctx, args[1], args[2])?;
        notify_renamed(ctx, args);
    }
    ctx.reply.int(i64::from(free));
    Ok(())
}

fn notify_renamed(ctx: &mut Ctx<'_>, args: &[&[u8]]) {
    ctx.db.place_events(args[2]);
    ctx.db.notify(Classes::GENERIC, "rename_from", args[1]);
    ctx.db.notify(Classes::GENERIC, "rename_to", args[2]);
}

/// Renames a key, unless that would copy and log too large a value.
fn move_value(ctx: &mut Ctx<'_>, from: &[u8], to: &[u8]) -> Result<(), Error> {
    if ctx.db.derives(from, to, ctx.settings) {
        ctx.db.derive(from, to)?;
        return ctx.db.delete(from).map(drop);
    } else if !ctx.db.moves_whole(from, to) {
        let bytes = ctx.db.entry_untouched(from)?.map_or(0, Entry::logged_bytes);
        ctx.settings.check_logged(bytes)?;
    }
    ctx.db.rename(from, to)
}

/// The number of a database.
fn database_number(arg: &[u8]) -> Result<u8, Error> {
    match i32::try_from(parse::int(arg)?) {
        Ok(number) => {
            u8::try_from(number).ok().filter(|number| *number < DATABASES).ok_or(NO_SUCH_DB)
        }
        Err(_) => Err(Error::owned(format!(
            "ERR value is out of range, value must between {} and {}",
            i32::MIN,
            i32::MAX
        ))),
    }
}

const COPY: Spec = Spec::grow("copy", -3, Keys::FIRST_TWO, copy)
    .merges_whole()
    .needs_agreement_if(|args| !has_option(args, 3, "replace"))
    .uses_two(KeyUse::READ, KeyUse::REPLACE)
    .demands(Demand::Copied)
    .names_database()
    .doc("source destination [DB db] [REPLACE]", "Copies a key.");

/// Returns the database in `COPY … DB db` or `MOVE key db`. If it is invalid, the command reports
/// that when it executes.
pub(crate) fn named_database(spec: &Spec, args: &[&[u8]]) -> Option<u8> {
    if spec.name == MOVE.name {
        return database_number(args[2]).ok();
    }
    copy_options(&args[3..]).ok()?.1
}

/// Whether COPY replaces a key, and in which database.
fn copy_options(mut options: &[&[u8]]) -> Result<(bool, Option<u8>), Error> {
    let (mut replace, mut database) = (false, None);
    loop {
        options = match options {
            [] => return Ok((replace, database)),
            [word, rest @ ..] if parse::is_word(word, "replace") => {
                replace = true;
                rest
            }
            [word, number, rest @ ..] if parse::is_word(word, "db") => {
                database = Some(database_number(number)?);
                rest
            }
            _ => return Err(Error::Syntax),
        };
    }
}

fn copy(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    // The destination's internal name already encodes its database.
    let (from, to, (replace, _)) = (args[1], args[2], copy_options(&args[3..])?);
    if from == to {
        return Err(SAME_OBJECT);
    }
    let found = ctx.db.exists(from)?;
    ctx.db.notify_read(from, found);
    let copied = found && (replace || !ctx.db.exists(to)?);
    if copied && ctx.db.derives(from, to, ctx.settings) {
        ctx.db.derive(from, to)?;
    } else if copied {
        let bytes = ctx.db.entry_untouched(from)?.map_or(0, Entry::logged_bytes);
        ctx.settings.check_logged(bytes)?;
        let (value, expiry) = ctx.db.value(from)?.ok_or(Error::NoSuchKey)?;
        ctx.db.put_value(to, value, expiry)?;
    }
    if copied {
        ctx.db.notify(Classes::GENERIC, "copy_to", to);
    }
    ctx.reply.int(i64::from(copied));
    Ok(())
}

pub(crate) const MOVE: Spec = Spec::write("move", 3, Keys::FIRST, not_moved)
    .cannot_merge()
    .fast()
    .names_database()
    .doc("key db", "Moves a key to another database.");

/// Handles only errors: a MOVE to a valid database is rewritten to [`MOVE_TO`].
fn not_moved(_: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    database_number(args[2])?;
    Err(SAME_OBJECT)
}

/// `move|to key key`: the second is the same key in another database.
pub(crate) const MOVE_TO: Spec =
    Spec::write("move|to", 3, Keys::FIRST_TWO, move_to).with(flag::INTERNAL);

fn move_to(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    if args[1] == args[2] {
        return Err(SAME_OBJECT);
    }
    let moves = ctx.db.exists(args[1])? && !ctx.db.exists(args[2])?;
    if moves {
        move_value(ctx, args[1], args[2])?;
        ctx.db.place_events(args[2]);
        ctx.db.notify(Classes::GENERIC, "move_from", args[1]);
        ctx.db.notify(Classes::GENERIC, "move_to", args[2]);
    }
    ctx.reply.int(i64::from(moves));
    Ok(())
}

const RANDOMKEY: Spec = Spec::read("randomkey", 1, Keys::All, randomkey)
    .split(Split::Any)
    .demands(Demand::Listing(|db, args| Some(db.request_draw(database::of_command(args)))))
    .doc("", "Returns a key chosen at random.");

fn randomkey(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    match ctx.db.random_key(database::of_command(args), ctx.prng)? {
        Some(key) => ctx.reply.bulk(database::name_in(database::of_command(args), &key)),
        None => ctx.reply.null(),
    }
    Ok(())
}

const KEYS: Spec = Spec::read("keys", 2, Keys::All, keys)
    .split(Split::Join)
    .categories(&["dangerous"])
    .demands(Demand::Listing(|db, args| {
        let database = database::of_command(args);
        Some(db.request_search(database, &Query::Matching(database, args[1].into())))
    }))
    .doc("pattern", "Returns all keys that match a pattern.");

fn keys(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (mut names, mut count) = (Vec::new(), 0);
    let mut replies = Reply::new(&mut names, ctx.reply.proto());
    ctx.db.each_key(database::of_command(args), args[1], &mut |key, _| {
        replies.bulk(database::name_in(database::of_command(args), key));
        count += 1;
    })?;
    ctx.reply.array(count);
    ctx.reply.raw(&names);
    Ok(())
}

pub(super) const SCAN: Spec = Spec::read("scan", -2, Keys::All, scan)
    .split(Split::Walk)
    .demands(Demand::Listing(|db, args| {
        let scan = element_scan::KeyWalk::parse(args).ok()?;
        Some(db.request_scan(database::of_command(args), scan.cursor, scan.count()))
    }))
    .doc("cursor [MATCH pattern] [COUNT count] [TYPE type]", "Iterates over the keys.");

fn scan(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let KeyWalk { cursor, kind, options } = KeyWalk::parse(args)?;
    let (mut names, mut found) = (Vec::new(), 0);
    let mut replies = Reply::new(&mut names, ctx.reply.proto());
    let mut visit = |key: &[u8], its_kind: Kind| {
        let name = database::name_in(database::of_command(args), key);
        if kind.is_none_or(|kind| parse::is_word(kind, its_kind.name()))
            && options.pattern.is_none_or(|pattern| parse::glob(pattern, name))
        {
            replies.bulk(name);
            found += 1;
        }
    };
    let next = ctx.db.scan(database::of_command(args), cursor, options.count, &mut visit)?;
    ctx.reply.array(2);
    ctx.reply.bulk(next.to_string().as_bytes());
    ctx.reply.array(found);
    ctx.reply.raw(&names);
    Ok(())
}

pub(super) fn slot(text: &[u8]) -> Result<u16, Error> {
    let slot = parse::int(text)?;
    let valid = u16::try_from(slot).ok().filter(|slot| *slot < SLOTS);
    valid.ok_or(Error::text("ERR Invalid slot"))
}

const OF_SLOT: Demand =
    Demand::Listing(|db, args| Some(db.request_search(0, &Query::Slot(slot(args[1]).ok()?))));

const COUNT_IN_SLOT: Spec = Spec::read("cluster|countkeysinslot", 2, Keys::All, count_in_slot)
    .with(flag::INTERNAL)
    .demands(OF_SLOT);

fn count_in_slot(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut count = 0;
    ctx.db.each_in_slot(slot(args[1])?, &mut |_| {
        count += 1;
        ControlFlow::Continue(())
    })?;
    ctx.reply.int(count);
    Ok(())
}

const KEYS_IN_SLOT: Spec = Spec::read("cluster|getkeysinslot", 3, Keys::All, keys_in_slot)
    .with(flag::INTERNAL)
    .demands(OF_SLOT);

fn keys_in_slot(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let slot = slot(args[1])?;
    let count = usize::try_from(parse::int(args[2])?);
    let count = count.map_err(|_| Error::text("ERR Invalid slot or number of keys"))?;
    let mut names = Vec::new();
    if count > 0 {
        ctx.db.each_in_slot(slot, &mut |name| {
            names.push(name.to_vec());
            if names.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    ctx.reply.array(names.len());
    names.iter().for_each(|name| ctx.reply.bulk(name));
    Ok(())
}

const DBSIZE: Spec =
    Spec::read("dbsize", 1, Keys::All, dbsize).fast().split(Split::Sum).doc("", "Counts the keys.");

/// The coordinator of a transaction appends the keys that it has found missing. They may be expired and
/// still counted here. No client can pass them.
fn dbsize(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let expired = args[1..].iter().filter(|key| ctx.db.is_counted(key)).count() as u64;
    ctx.reply.int(ctx.db.keys(database::of_command(args)).saturating_sub(expired) as i64);
    Ok(())
}

const FLUSHDB: Spec = Spec::write("flushdb", -1, Keys::All, |ctx, args| {
    flush(ctx, args, Some(database::of_command(args)))
})
.merges()
.frees_space()
.split(Split::Same)
.categories(&["dangerous"])
.doc("[ASYNC|SYNC]", "Deletes all keys of this database.");

const FLUSHALL: Spec =
    Spec::write("flushall", -1, Keys::Everywhere, |ctx, args| flush(ctx, args, None))
        .merges()
        .frees_space()
        .split(Split::Same)
        .categories(&["dangerous"])
        .doc("[ASYNC|SYNC]", "Deletes all keys of all databases.");

/// Dropping a keyspace costs the same with ASYNC and SYNC.
fn flush(ctx: &mut Ctx<'_>, args: &[&[u8]], database: Option<u8>) -> Result<(), Error> {
    match &args[1..] {
        [] => {}
        [word] if parse::is_word(word, "async") || parse::is_word(word, "sync") => {}
        _ => return Err(Error::Syntax),
    }
    ctx.db.clear(database);
    ctx.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    #[test]
    fn keys_are_renamed_within_and_across_shards() {
        let mut h = Harness::new(16);
        for (from, to) in [("a", "b"), ("{t}a", "{t}b")] {
            h.check(&format!("SET {from} 1"), "+OK|");
            h.check(&format!("EXPIRE {from} 100"), ":1|");
            h.check(&format!("SET {to} 2"), "+OK|");
            h.check(&format!("RENAMENX {from} {to}"), ":0|");
            h.check(&format!("RENAME {from} {to}"), "+OK|");
            h.check(&format!("GET {to}"), "$1|1|");
            h.check(&format!("TTL {to}"), ":100|");
            h.check(&format!("RENAME {from} {to}"), "-ERR no such key|");
            h.check(&format!("RENAMENX {to} {to}"), ":0|");
            h.check(&format!("RENAME {to} {to}"), "+OK|");
            h.check(&format!("COPY {to} {from}"), ":1|");
            h.check(&format!("COPY {to} {from}"), ":0|");
            h.check(&format!("COPY {to} {from} REPLACE DB 0"), ":1|");
            h.check(&format!("TTL {from}"), ":100|");
        }
        h.check("COPY a b DB 16", "-ERR DB index is out of range|");
        h.check("COPY a a", "-ERR source and destination objects are the same|");
        h.check("MOVE a 0", "-ERR source and destination objects are the same|");
        h.check("MOVE a 16", "-ERR DB index is out of range|");
    }

    #[test]
    fn scans_filter_by_name_and_type() {
        let mut h = Harness::new(16);
        h.check("SET a 1", "+OK|");
        h.check("SCAN 0 COUNT 100", "*2|$1|0|*1|$1|a|");
        h.check("SCAN 0 TYPE string COUNT 100 MATCH a*", "*2|$1|0|*1|$1|a|");
        h.check("SCAN 0 TYPE hash COUNT 100", "*2|$1|0|*0|");
        h.check("SCAN 0 TYPE", "-ERR syntax error|");
        h.check("SCAN 0 COUNT 0", "-ERR syntax error|");
        h.check("SCAN x COUNT 0", "-ERR invalid cursor|");
        h.check("KEYS b*", "*0|");
        h.check("RANDOMKEY", "$1|a|");
        h.check("FLUSHALL nosync", "-ERR syntax error|");
        h.check("FLUSHALL ASYNC", "+OK|");
        h.check("RANDOMKEY", "$-1|");
        h.check("DBSIZE", ":0|");
    }
}
