//! Streams: logs of entries with consumer groups. `types/stream.rs` shows the layout. An emptied
//! stream keeps its key, counters and groups.

use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Spec};
use crate::error::Error;
use crate::parse;
use crate::types::stream::id::Id;
use crate::types::stream::{View, reply_entry};
use crate::value::entry::Kind;
use crate::value::gap::Depth;
pub(crate) use read::{block_option, ids as stream_ids, waits_from_end};

mod add;
pub(super) mod by_stream;
mod delete;
mod demand;
mod give_back;
mod group;
mod idempotence;
mod info;
mod open;
mod pending;
mod read;

/// The family's commands.
pub(crate) const COMMANDS: &[Spec] = &[
    add::XADD,
    add::XTRIM,
    add::XDEL,
    delete::XDELEX,
    delete::XACKDEL,
    add::XSETID,
    XLEN,
    XRANGE,
    XREVRANGE,
    read::XREAD,
    read::XREADGROUP,
    group::XGROUP,
    group::XACK,
    give_back::XNACK,
    idempotence::XCFGSET,
    idempotence::XIDMPRECORD,
    pending::XPENDING,
    pending::XCLAIM,
    pending::XAUTOCLAIM,
    info::XINFO,
];

const XLEN: Spec = Spec::read("xlen", 2, Keys::FIRST, xlen)
    .fast()
    .uses(KeyUse::LOOK)
    .demands(Demand::Record(Depth::Head))
    .doc("key", "Counts the messages of a stream.");

fn xlen(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let len = View::open(ctx.db, args[1])?.map_or(0, |stream| stream.header().len);
    ctx.reply.int(len as i64);
    Ok(())
}

const XRANGE: Spec = Spec::read("xrange", -4, Keys::FIRST, xrange)
    .demands(Demand::Part(Kind::Stream, |it| demand::interval(it, false)))
    .doc("key start end [COUNT count]", "Returns messages between two ids.");

fn xrange(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let interval = (Id::parse_start(args[2])?, Id::parse_end(args[3])?);
    reply_interval(ctx, args, interval, false)
}

const XREVRANGE: Spec = Spec::read("xrevrange", -4, Keys::FIRST, xrevrange)
    .demands(Demand::Part(Kind::Stream, |it| demand::interval(it, true)))
    .doc("key end start [COUNT count]", "Returns messages between two ids, last first.");

fn xrevrange(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let interval = (Id::parse_start(args[3])?, Id::parse_end(args[2])?);
    reply_interval(ctx, args, interval, true)
}

fn reply_interval(
    ctx: &mut Ctx<'_>,
    args: &[&[u8]],
    (from, to): (Id, Id),
    reversed: bool,
) -> Result<(), Error> {
    let mut limit = usize::MAX;
    for option in args[4..].chunks(2) {
        match *option {
            [word, count] if parse::is_word(word, "COUNT") => {
                limit = usize::try_from(parse::int(count)?).unwrap_or(0);
            }
            _ => return Err(Error::Syntax),
        }
    }
    let Some(stream) = View::open(ctx.db, args[1])? else {
        ctx.reply.array(0);
        return Ok(());
    };
    if limit == 0 {
        ctx.reply.null_array();
        return Ok(());
    }
    let entries = || stream.entries(from, to);
    // Counting first is cheaper than writing the entries elsewhere and copying them.
    let count = entries().take(limit).count();
    ctx.reply.array(count);
    if reversed {
        entries().rev().take(limit).for_each(|(id, e)| reply_entry(&mut ctx.reply, id, e));
    } else {
        entries().take(limit).for_each(|(id, e)| reply_entry(&mut ctx.reply, id, e));
    }
    Ok(())
}

/// The error for options that a subcommand does not have.
fn subcommand_syntax(command: &str, subcommand: &[u8]) -> Error {
    Error::owned(format!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try {command} HELP.",
        String::from_utf8_lossy(subcommand)
    ))
}

/// Replies to HELP with `lines` between the standard header and footer.
fn help(ctx: &mut Ctx<'_>, command: &str, lines: &[&str]) -> Result<(), Error> {
    ctx.reply.array(lines.len() + 3);
    ctx.reply
        .simple(&format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    lines.iter().for_each(|line| ctx.reply.simple(line));
    ctx.reply.simple("HELP");
    ctx.reply.simple("    Prints this help.");
    Ok(())
}

#[cfg(test)]
mod tests;
