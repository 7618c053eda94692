//! XINFO.

use super::demand;
use super::group::no_group_for_key;
use super::{help, subcommand_syntax};
use crate::command::demand::Demand;
use crate::command::{Ctx, Keys, Spec, flag};
use crate::db::Db;
use crate::error::Error;
use crate::parse;
use crate::settings::Settings;
use crate::types::stream::id::Id;
use crate::types::stream::producers::Producers;
use crate::types::stream::progress::Progress;
use crate::types::stream::{Group, View, reply_entry};
use quorate_base::Millis;
use quorate_resp::Reply;
use std::collections::BTreeSet;

const HELP: &[&str] = &[
    "CONSUMERS <key> <groupname>",
    "    Show consumers of <groupname>.",
    "GROUPS <key>",
    "    Show the stream consumer groups.",
    "STREAM <key> [FULL [COUNT <count>]",
    "    Show information about the stream.",
];

pub(super) const XINFO: Spec = Spec::container(
    "xinfo",
    flag::READONLY,
    &[CONSUMERS, GROUPS, Spec::help(|ctx, _| help(ctx, "XINFO", HELP)), STREAM],
    |ctx, args| XINFO.run_sub(ctx, args),
)
.demands(Demand::ByArguments(demand::of_xinfo))
.doc("", "Inspects streams, groups and consumers.");

/// How many entries `XINFO STREAM key FULL` shows of each kind.
const FULL_COUNT: usize = 10;

const STREAM: Spec = Spec::read("stream", -3, Keys::SECOND, stream)
    .doc("key [FULL [COUNT count]]", "Describes a stream.");

fn stream(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let stream = open(ctx.db, args)?;
    let reply = &mut ctx.reply;
    match full_count(args)? {
        Some(count) => everything(reply, stream, (ctx.settings, ctx.now), count)?,
        None => summary(reply, stream, (ctx.settings, ctx.now)),
    }
    Ok(())
}

/// Returns the count of `XINFO STREAM key FULL`, or `None` for the summary.
pub(super) fn full_count(args: &[&[u8]]) -> Result<Option<usize>, Error> {
    match &args[3..] {
        [] => Ok(None),
        [full] if parse::is_word(full, "FULL") => Ok(Some(FULL_COUNT)),
        [full, word, count] if parse::is_word(full, "FULL") && parse::is_word(word, "COUNT") => {
            Ok(Some(match parse::int(count)? {
                0 => usize::MAX,
                count => usize::try_from(count).unwrap_or(FULL_COUNT),
            }))
        }
        _ => Err(subcommand_syntax("XINFO", args[1])),
    }
}

fn open<'a>(db: &'a mut Db, args: &[&[u8]]) -> Result<View<'a>, Error> {
    View::open(db, args[2])?.ok_or(Error::NoSuchKey)
}

fn field(reply: &mut Reply<'_>, name: &str) {
    reply.bulk(name.as_bytes());
}

fn int_field(reply: &mut Reply<'_>, name: &str, value: i64) {
    field(reply, name);
    reply.int(value);
}

fn id_field(reply: &mut Reply<'_>, name: &str, id: Id) {
    field(reply, name);
    id.reply(reply);
}

fn int_or_null_field(reply: &mut Reply<'_>, name: &str, value: Option<i64>) {
    field(reply, name);
    match value {
        Some(value) => reply.int(value),
        None => reply.null(),
    }
}

/// Begins either form of XINFO STREAM, which has `more` fields. A stream that has had no producer replies as in
/// Redis 7.4.
fn counters(
    reply: &mut Reply<'_>,
    stream: View<'_>,
    (settings, now): (&Settings, Millis),
    more: usize,
) {
    let header = stream.header();
    reply.map(7 + header.producers.map_or(0, |_| 6) + more);
    // There is no radix tree here; these are the sizes of one that is filled in order.
    let keys = header.len.div_ceil(settings.stream_node_max_entries.max(1) as u64);
    int_field(reply, "length", header.len as i64);
    int_field(reply, "radix-tree-keys", keys as i64);
    int_field(reply, "radix-tree-nodes", keys as i64 + 1);
    id_field(reply, "last-generated-id", header.last);
    id_field(reply, "max-deleted-entry-id", header.max_deleted);
    int_field(reply, "entries-added", header.added as i64);
    id_field(reply, "recorded-first-entry-id", stream.first().unwrap_or_default());
    let Some(Producers { window, added, duplicates }) = header.producers else { return };
    let records = || stream.records(None).filter(|it| window.covers(it.id, now));
    let producers = BTreeSet::from_iter(records().map(|it| it.producer));
    int_field(reply, "idmp-duration", window.seconds as i64);
    int_field(reply, "idmp-maxsize", window.iids as i64);
    int_field(reply, "pids-tracked", producers.len() as i64);
    int_field(reply, "iids-tracked", records().count() as i64);
    int_field(reply, "iids-added", added as i64);
    int_field(reply, "iids-duplicates", duplicates as i64);
}

fn summary(reply: &mut Reply<'_>, stream: View<'_>, context: (&Settings, Millis)) {
    counters(reply, stream, context, 3);
    int_field(reply, "groups", stream.groups().count() as i64);
    let mut entries = stream.entries(Id::MIN, Id::MAX);
    let first = entries.next();
    let last = entries.next_back().or(first);
    for (name, entry) in [("first-entry", first), ("last-entry", last)] {
        field(reply, name);
        match entry {
            Some((id, value)) => reply_entry(reply, id, value),
            None => reply.null(),
        }
    }
}

fn everything(
    reply: &mut Reply<'_>,
    stream: View<'_>,
    context: (&Settings, Millis),
    count: usize,
) -> Result<(), Error> {
    counters(reply, stream, context, 2);
    field(reply, "entries");
    reply.array(count.min(stream.header().len as usize));
    for (id, value) in stream.entries(Id::MIN, Id::MAX).take(count) {
        reply_entry(reply, id, value);
    }
    field(reply, "groups");
    reply.array(stream.groups().count());
    let progress = Progress::of(stream);
    for (name, group) in stream.groups() {
        reply.map(7);
        field(reply, "name");
        reply.bulk(name);
        delivered_fields(reply, &progress, &group);
        let pending = stream.pending_count(&group)?;
        int_field(reply, "pel-count", pending as i64);
        field(reply, "pending");
        reply.array(pending.min(count));
        let names = stream.names(&group);
        for (id, pending) in stream.pending(&group, Id::MIN, Id::MAX).take(count) {
            reply.array(4);
            id.reply(reply);
            reply.bulk(names.owner(&pending));
            reply.int(pending.delivered().unwrap_or(0) as i64);
            reply.int(pending.deliveries as i64);
        }
        field(reply, "consumers");
        full_consumers(reply, stream, &group, count)?;
    }
    Ok(())
}

fn full_consumers(
    reply: &mut Reply<'_>,
    stream: View<'_>,
    group: &Group,
    count: usize,
) -> Result<(), Error> {
    reply.array(stream.consumers(group).count());
    for (name, consumer) in stream.consumers(group) {
        reply.map(5);
        field(reply, "name");
        reply.bulk(name);
        int_field(reply, "seen-time", consumer.seen as i64);
        int_field(reply, "active-time", consumer.active.map_or(-1, |at| at as i64));
        let pending = stream.owned_count(&consumer)?;
        int_field(reply, "pel-count", pending as i64);
        field(reply, "pending");
        reply.array(pending.min(count));
        for (id, pending) in stream.owned(group, &consumer, Id::MIN).take(count) {
            reply.array(3);
            id.reply(reply);
            reply.int(pending.delivered().unwrap_or(0) as i64);
            reply.int(pending.deliveries as i64);
        }
    }
    Ok(())
}

fn delivered_fields(reply: &mut Reply<'_>, progress: &Progress, group: &Group) {
    id_field(reply, "last-delivered-id", group.last);
    int_or_null_field(reply, "entries-read", group.entries_read.map(|read| read as i64));
    int_or_null_field(reply, "lag", progress.lag(group));
}

const GROUPS: Spec =
    Spec::read("groups", 3, Keys::SECOND, groups).doc("key", "Describes the groups of a stream.");

fn groups(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let stream = open(ctx.db, args)?;
    let reply = &mut ctx.reply;
    reply.array(stream.groups().count());
    let progress = Progress::of(stream);
    for (name, group) in stream.groups() {
        reply.map(6);
        field(reply, "name");
        reply.bulk(name);
        int_field(reply, "consumers", stream.consumers(&group).count() as i64);
        int_field(reply, "pending", stream.pending_count(&group)? as i64);
        delivered_fields(reply, &progress, &group);
    }
    Ok(())
}

const CONSUMERS: Spec = Spec::read("consumers", 4, Keys::SECOND, consumers)
    .doc("key group", "Describes the consumers of a group.");

fn consumers(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let stream = open(ctx.db, args)?;
    let group = stream.group(args[3]).ok_or_else(|| no_group_for_key(args[3], args[2]))?;
    let (reply, now) = (&mut ctx.reply, ctx.now);
    reply.array(stream.consumers(&group).count());
    let since = |at: u64| now.saturating_sub(at) as i64;
    for (name, consumer) in stream.consumers(&group) {
        reply.map(4);
        field(reply, "name");
        reply.bulk(name);
        int_field(reply, "pending", stream.owned_count(&consumer)? as i64);
        int_field(reply, "idle", since(consumer.seen));
        int_field(reply, "inactive", consumer.active.map_or(-1, since));
    }
    Ok(())
}
