//! OBJECT and MEMORY: how a value is stored.

use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Run, Spec, flag};
use crate::error::Error;
use crate::keyspace::access_stats::Usage;
use crate::parse;
use crate::types::stream;
use crate::types::string::EMBEDDED_BYTES_MAX;
use crate::value::entry::{Entry, Kind};
use crate::value::gap::Depth;

/// The commands in Redis' `generic` group.
pub(crate) const COMMANDS: &[Spec] = &[OBJECT];

/// The commands in Redis' `server` group.
pub(crate) const SERVER_COMMANDS: &[Spec] = &[MEMORY];

/// Creates a subcommand that inspects a key.
const fn inspect(name: &'static str, arity: i32, run: Run) -> Spec {
    Spec::read(name, arity, Keys::SECOND, run).uses(KeyUse::LOOK)
}

// --- OBJECT ----------------------------------------------------------------------------------

const OBJECT: Spec = Spec::container(
    "object",
    flag::READONLY,
    &[ENCODING, FREQ, Spec::help(|ctx, _| help(ctx, "OBJECT", OBJECT_HELP)), IDLETIME, REFCOUNT],
    |ctx, args| OBJECT.run_sub(ctx, args),
)
.demands(Demand::Record(Depth::Head))
.uses_access_times()
.doc("", "Inspects how a value is stored.");

const ENCODING: Spec = inspect("encoding", 3, object_encoding)
    .doc("key", "Returns the encoding that Redis would use for a value.");

fn object_encoding(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    match ctx.db.entry_untouched(args[2])? {
        Some(entry) => ctx.reply.bulk(encoding(entry).as_bytes()),
        None => ctx.reply.null(),
    }
    Ok(())
}

const FREQ: Spec = inspect("freq", 3, object_freq)
    .doc("key", "Returns the access frequency of a key under an LFU policy.");

fn object_freq(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    match ctx.db.usage(args[2])? {
        Some(Usage::Frequency(frequency)) => ctx.reply.int(frequency.into()),
        Some(Usage::Idle(_)) => {
            return Err(Error::text(
                "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please \
                 note that when switching between policies at runtime LRU and LFU data will take \
                 some time to adjust.",
            ));
        }
        None => ctx.reply.null(),
    }
    Ok(())
}

const IDLETIME: Spec = inspect("idletime", 3, object_idletime)
    .doc("key", "Returns the idle time of a key in seconds.");

fn object_idletime(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    match ctx.db.usage(args[2])? {
        Some(Usage::Idle(seconds)) => ctx.reply.int(seconds.into()),
        Some(Usage::Frequency(_)) => {
            return Err(Error::text(
                "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that \
                 when switching between policies at runtime LRU and LFU data will take some time to \
                 adjust.",
            ));
        }
        None => ctx.reply.null(),
    }
    Ok(())
}

const REFCOUNT: Spec = inspect("refcount", 3, object_refcount)
    .doc("key", "Counts the references to a value: always 1.");

fn object_refcount(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    match ctx.db.entry_untouched(args[2])? {
        Some(_) => ctx.reply.int(1),
        None => ctx.reply.null(),
    }
    Ok(())
}

const OBJECT_HELP: &[&str] = &[
    "ENCODING <key>",
    "    How the value of <key> would be encoded in Redis.",
    "FREQ <key>",
    "    How often <key> is used; needs an LFU policy.",
    "IDLETIME <key>",
    "    The seconds since <key> was last used.",
    "REFCOUNT <key>",
    "    The number of references to the value of <key>: always 1.",
];

/// The encoding that Redis 7.2 would have for the value.
fn encoding(entry: &Entry) -> &'static str {
    let Some(coll) = entry.coll() else {
        let value = entry.value().unwrap_or_default();
        return match () {
            () if entry.is_raw() || !entry.is_whole() => "raw",
            () if parse::integer(value).is_some() => "int",
            () if value.len() <= EMBEDDED_BYTES_MAX => "embstr",
            () => "raw",
        };
    };
    match (coll.kind(), coll.encoding()) {
        (Kind::Stream, _) => "stream",
        (Kind::Set, 0) => "intset",
        (Kind::Hash, crate::types::hash::LISTPACK_WITH_TTLS) => "listpackex",
        (Kind::Set, 1) | (Kind::Hash | Kind::List | Kind::Zset, 0) => "listpack",
        (Kind::Set | Kind::Hash | Kind::String, _) => "hashtable",
        (Kind::List, _) => "quicklist",
        (Kind::Zset, _) => "skiplist",
    }
}

// --- MEMORY ----------------------------------------------------------------------------------

const MEMORY: Spec = Spec::container(
    "memory",
    flag::READONLY,
    &[Spec::help(|ctx, _| help(ctx, "MEMORY", MEMORY_HELP)), USAGE],
    |ctx, args| MEMORY.run_sub(ctx, args),
)
.demands(Demand::Sampled)
.doc("", "Reports memory usage.");

/// `MEMORY USAGE` extrapolates from this many elements to those that are not in memory.
pub(super) const SAMPLES: usize = 64;

const USAGE: Spec = inspect("usage", -3, memory_usage)
    .doc("key [SAMPLES count]", "Estimates the memory usage of a key in bytes.");

fn memory_usage(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut options = &args[3..];
    while let [word, samples, rest @ ..] = options {
        if !parse::is_word(word, "samples") {
            return Err(Error::Syntax);
        }
        if parse::int(samples)? < 0 {
            return Err(Error::Syntax);
        }
        options = rest;
    }
    if !options.is_empty() {
        return Err(Error::Syntax);
    }
    match ctx.db.entry_untouched(args[2])? {
        Some(entry) => ctx.reply.int(loaded_size(entry) as i64),
        None => ctx.reply.null(),
    }
    Ok(())
}

/// Estimates the memory that an entry takes when all of it is loaded.
fn loaded_size(entry: &Entry) -> usize {
    let Some(coll) = entry.coll().filter(|coll| coll.rest.is_some()) else {
        return entry.memory_bytes() - entry.bytes()
            + entry.blocks().map_or(entry.bytes(), |_| entry.weight());
    };
    let ranked = coll.elements.prefixed(coll.kind.ranked_prefix().0);
    let (loaded, len) = match coll.kind {
        Kind::Stream => (ranked.len(), stream::View::new(coll).header().len as usize),
        _ => (coll.elements.len(), coll.len()),
    };
    let overhead = coll.elements.bytes().saturating_sub(coll.elements.content_bytes())
        / coll.elements.len().max(1);
    let samples = ranked.len().clamp(1, SAMPLES);
    let sampled: usize = ranked.take(samples).map(|(sub, val)| sub.len() + val.len()).sum();
    entry.memory_bytes() + len.saturating_sub(loaded) * (sampled / samples + overhead)
}

/// All but HELP and USAGE are about the server: the node executes them.
const MEMORY_HELP: &[&str] = &[
    "DOCTOR",
    "    Report memory problems of this node.",
    "MALLOC-STATS",
    "    Report that the allocator keeps no statistics.",
    "PURGE",
    "    Defragment the data in memory, in the background.",
    "STATS",
    "    Show the memory usage of this node.",
    "USAGE <key> [SAMPLES <count>]",
    "    Estimate the bytes used by <key> and its value. SAMPLES is ignored.",
];

fn help(ctx: &mut Ctx<'_>, command: &str, lines: &[&str]) -> Result<(), Error> {
    ctx.reply.array(lines.len() + 3);
    ctx.reply
        .simple(&format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    lines.iter().for_each(|line| ctx.reply.simple(line));
    ctx.reply.simple("HELP");
    ctx.reply.simple("    Print this help.");
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    #[test]
    fn object_reports_encoding_and_idle_time() {
        let mut h = Harness::new(2);
        h.check("SET a 12", "+OK|");
        h.check("OBJECT ENCODING a", "$3|int|");
        h.check("SET a 012", "+OK|");
        h.check("object encoding a", "$6|embstr|");
        h.run_and_undo(&[&[b"setbit", b"a", b"0", b"1"]]);
        h.check("object encoding a", "$6|embstr|");
        h.now += 5000;
        h.check("OBJECT IDLETIME a", ":5|");
        h.check("TOUCH a", ":1|");
        h.check("OBJECT IDLETIME a", ":0|");
        h.check("OBJECT ENCODING none", "$-1|");
        h.check("OBJECT ENCODING", "-ERR wrong number of arguments for 'object|encoding' command|");
        h.check("OBJECT X a", "-ERR unknown subcommand 'X'. Try OBJECT HELP.|");
    }
}
