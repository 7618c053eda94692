//! XGROUP and XACK.

use super::add::parse_ids;
use super::demand;
use super::{help, subcommand_syntax};
use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Spec, flag};
use crate::commands::trim::{Survivors, Trimming};
use crate::db::Db;
use crate::error::Error;
use crate::keyspace::events::Classes;
use crate::parse;
use crate::place::database;
use crate::types::stream::id::Id;
use crate::types::stream::{Editor, PENDING_BYTES, View};
use crate::value::entry::Kind;
use crate::value::gap::Gap;

/// The keyspace event for a new consumer, even one created implicitly.
pub(super) const CONSUMER_CREATED: &str = "xgroup-createconsumer";

const HELP: &[&str] = &[
    "CREATE <key> <groupname> <id|$> [option]",
    "    Create a new consumer group. Options are:",
    "    * MKSTREAM",
    "      Create the empty stream if it does not exist.",
    "    * ENTRIESREAD entries_read",
    "      Set the group's entries_read counter (internal use).",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Create a new consumer in the specified group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Remove the specified consumer.",
    "DESTROY <key> <groupname>",
    "    Remove the specified group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    "    Set the current group ID and entries_read counter.",
];

pub(super) const XGROUP: Spec = Spec::container(
    "xgroup",
    flag::WRITE | flag::DENYOOM,
    &[
        CREATE,
        CREATECONSUMER,
        DELCONSUMER,
        DESTROY,
        Spec::help(|ctx, _| help(ctx, "XGROUP", HELP)),
        SETID,
    ],
    |ctx, args| XGROUP.run_sub(ctx, args),
)
.cannot_merge()
.demands(Demand::ByArguments(demand::of_xgroup))
.doc("", "Manages consumer groups.");

const CREATE: Spec = Spec::grow("create", -5, Keys::SECOND, create)
    .cannot_merge()
    .uses(KeyUse::INSERT)
    .doc("key group id|$ [MKSTREAM] [ENTRIESREAD entries-read]", "Creates a consumer group.");

fn create(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    const BUSY: Error = Error::text("BUSYGROUP Consumer Group name already exists");
    let options = parse_options(args, true)?;
    let exists = View::open(ctx.db, args[2])?.is_some();
    if !exists && !options.make_stream {
        return Err(no_key());
    }
    if args.len() > 8 {
        return Err(subcommand_syntax("XGROUP", args[1]));
    }
    let mut stream = Editor::open_quietly(ctx.db, args[2])?;
    let id = match args[4] {
        b"$" => stream.header.last,
        id => Id::parse(id)?,
    };
    if stream.view().group(args[3]).is_some() {
        return Err(BUSY);
    }
    stream.create_group(args[3], id, options.entries_read)?;
    stream.close();
    ctx.db.notify(Classes::STREAM, "xgroup-create", args[2]);
    ctx.reply.ok();
    Ok(())
}

const SETID: Spec = Spec::write("setid", -5, Keys::SECOND, set_id)
    .cannot_merge()
    .uses(KeyUse::UPDATE)
    .doc("key group id|$ [ENTRIESREAD entries-read]", "Sets the last delivered id of a group.");

fn set_id(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let options = parse_options(args, false)?;
    let mut stream = open_with_group(ctx.db, args)?;
    if args.len() != 5 && args.len() != 7 {
        return Err(subcommand_syntax("XGROUP", args[1]));
    }
    let id = match args[4] {
        b"$" => stream.header.last,
        id => Id::parse_inclusive(id, 0)?,
    };
    let mut group = stream.view().group(args[3]).expect("the stream was opened with the group");
    (group.last, group.entries_read) = (id, options.entries_read);
    stream.put_group(args[3], &group);
    stream.close();
    ctx.db.notify(Classes::STREAM, "xgroup-setid", args[2]);
    ctx.reply.ok();
    Ok(())
}

const DESTROY: Spec = Spec::write("destroy", 4, Keys::SECOND, destroy)
    .cannot_merge()
    .uses(KeyUse::DELETE)
    .doc("key group", "Removes a consumer group.");

/// Returns what stays of a stream, if a group's `pending` entries are too many to load.
pub(super) fn survivors(
    stream: View<'_>,
    (name, group): (&[u8], &crate::types::stream::Group),
    pending: usize,
    trimming: Trimming<'_>,
) -> Result<Option<Survivors>, Gap> {
    Survivors::paged(
        stream.coll(),
        trimming,
        2 * pending,
        || Ok(stream.names_of_group(name, group)),
    )
}

fn destroy(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    if View::open(ctx.db, args[2])?.is_none() {
        return Err(no_key());
    }
    let trimming = Trimming::new(ctx.db.keyspace_of(args[2]), ctx.settings);
    let mut stream = Editor::open_quietly(ctx.db, args[2])?;
    let group = stream.view().group(args[3]);
    if let Some(group) = &group {
        let pending = stream.view().pending_count(group)?;
        if let Some(survivors) = survivors(stream.view(), (args[3], group), pending, trimming)? {
            drop(stream);
            survivors.keep_only(ctx.db, args[2])?;
        } else {
            ctx.settings.check_logged(pending * PENDING_BYTES)?;
            stream.remove_group(args[3], group);
            stream.close();
        }
        ctx.db.notify(Classes::STREAM, "xgroup-destroy", args[2]);
    }
    ctx.reply.int(i64::from(group.is_some()));
    Ok(())
}

const CREATECONSUMER: Spec = Spec::grow("createconsumer", 5, Keys::SECOND, create_consumer)
    .cannot_merge()
    .uses(KeyUse::INSERT)
    .doc("key group consumer", "Creates a consumer in a group.");

fn create_consumer(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let now = ctx.now;
    let mut stream = open_with_group(ctx.db, args)?;
    let group = stream.view().group(args[3]).expect("the stream was opened with the group");
    let exists = stream.view().consumer(&group, args[4]).is_some();
    if !exists {
        stream.create_consumer(&group, args[4], now)?;
        stream.close();
        ctx.db.notify(Classes::STREAM, CONSUMER_CREATED, args[2]);
    }
    ctx.reply.int(i64::from(!exists));
    Ok(())
}

const DELCONSUMER: Spec = Spec::write("delconsumer", 5, Keys::SECOND, delete_consumer)
    .cannot_merge()
    .uses(KeyUse::DELETE)
    .doc("key group consumer", "Removes a consumer from a group.");

fn delete_consumer(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut stream = open_with_group(ctx.db, args)?;
    let group = stream.view().group(args[3]).expect("the stream was opened with the group");
    let mut pending = 0;
    if let Some(consumer) = stream.view().consumer(&group, args[4]) {
        ctx.settings.check_logged(stream.view().owned_count(&consumer)? * PENDING_BYTES)?;
        pending = stream.remove_consumer(&group, args[4], &consumer);
        stream.close();
        ctx.db.notify(Classes::STREAM, "xgroup-delconsumer", args[2]);
    }
    ctx.reply.int(pending as i64);
    Ok(())
}

#[derive(Default)]
struct Options {
    make_stream: bool,
    entries_read: Option<u64>,
}

fn parse_options(args: &[&[u8]], creates: bool) -> Result<Options, Error> {
    const READ: Error = Error::text("ERR value for ENTRIESREAD must be positive or -1");
    let mut options = Options::default();
    let mut rest = &args[5..];
    loop {
        rest = match rest {
            [] => return Ok(options),
            [word, after @ ..] if creates && parse::is_word(word, "MKSTREAM") => {
                options.make_stream = true;
                after
            }
            [word, value, after @ ..] if parse::is_word(word, "ENTRIESREAD") => {
                options.entries_read = match parse::int(value)? {
                    -1 => None,
                    read => Some(u64::try_from(read).map_err(|_| READ)?),
                };
                after
            }
            _ => return Err(subcommand_syntax("XGROUP", args[1])),
        };
    }
}

/// Opens the stream `args[2]`, which must have the group `args[3]`.
fn open_with_group<'a>(db: &'a mut Db, args: &[&[u8]]) -> Result<Editor<'a>, Error> {
    match View::open(db, args[2])? {
        None => return Err(no_key()),
        Some(stream) if stream.group(args[3]).is_none() => {
            return Err(no_group_for_key(args[3], args[2]));
        }
        Some(_) => {}
    }
    Editor::open_quietly(db, args[2])
}

fn no_key() -> Error {
    Error::text(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want \
         to use the MKSTREAM option to create an empty stream automatically.",
    )
}

/// The error of commands that name a group of a stream which exists.
pub(super) fn no_group_for_key(group: &[u8], key: &[u8]) -> Error {
    Error::owned(format!(
        "NOGROUP No such consumer group '{}' for key name '{}'",
        String::from_utf8_lossy(group),
        String::from_utf8_lossy(database::name(key))
    ))
}

pub(super) const XACK: Spec = Spec::write("xack", -4, Keys::FIRST, xack)
    .cannot_merge()
    .fast()
    .uses(KeyUse::UPDATE)
    .demands(Demand::Part(Kind::Stream, demand::acknowledged))
    .doc("key group id...", "Acknowledges messages.");

fn xack(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let group = View::open(ctx.db, args[1])?.and_then(|stream| stream.group(args[2]));
    let Some(group) = group else {
        ctx.reply.int(0);
        return Ok(());
    };
    let ids = parse_ids(&args[3..])?;
    let mut stream = Editor::open_silently(ctx.db, args[1])?;
    let mut acknowledged = 0;
    for id in ids {
        if let Some(pending) = stream.view().pending_entry(&group, id) {
            stream.release(&group, id, &pending);
            acknowledged += 1;
        }
    }
    stream.close();
    ctx.reply.int(acknowledged);
    Ok(())
}
