//! The commands of publish and subscribe.

use crate::commands::{ServerSpec, command, container, run_sub};
use crate::inquiries;
use crate::inquiries::Total;
use crate::layers::WorkerState;
use quorate_data::command::{Channels, KeyUse, Keys, Spec, Trait, flag};
use quorate_data::database;
use quorate_data::parse::is_word;
use quorate_node_context::message_order::Publisher;
use quorate_node_session::conn::Conn;
use quorate_node_session::handlers::notifier;
use quorate_node_session::notify::awaited_commits::uncommitted_entries;
use quorate_node_session::notify::feed;
use quorate_node_session::notify::pubsub::{count_receivers, is_forged};
use quorate_node_session::notify::subscribers::Shape;
use quorate_protocol::ids::{NO_CONN, ReplyId};
use quorate_protocol::message::{Kind, SubscriberQuery};
use quorate_protocol::peer::inquiry::{RECEIVERS, SHARD_RECEIVERS};

pub(crate) const COMMON: u32 = flag::PUBSUB | flag::NOSCRIPT | flag::LOADING | flag::STALE;

/// The commands of publish and subscribe.
pub(crate) const COMMANDS: &[ServerSpec] = &[
    command("subscribe", -2, COMMON | flag::FOR_SUBSCRIBERS, |worker, conn, args| {
        notifier(worker).subscribe(conn, Kind::Channel, &args[1..]);
    })
    .channels(Channels::Subscribed)
    .with(flag::NO_MULTI_IN_CLUSTER)
    .doc("channel...", "Subscribes to channels."),
    command("unsubscribe", -1, COMMON | flag::FOR_SUBSCRIBERS, |worker, conn, args| {
        notifier(worker).unsubscribe(conn, Kind::Channel, &args[1..]);
    })
    .channels(Channels::Unsubscribed)
    .with(flag::NO_MULTI_IN_CLUSTER)
    .doc("[channel]...", "Unsubscribes from channels."),
    command("psubscribe", -2, COMMON | flag::FOR_SUBSCRIBERS, |worker, conn, args| {
        notifier(worker).subscribe(conn, Kind::Pattern, &args[1..]);
    })
    .channels(Channels::SubscribedPatterns)
    .with(flag::NO_MULTI_IN_CLUSTER)
    .doc("pattern...", "Subscribes to channel patterns."),
    command("punsubscribe", -1, COMMON | flag::FOR_SUBSCRIBERS, |worker, conn, args| {
        notifier(worker).unsubscribe(conn, Kind::Pattern, &args[1..]);
    })
    .channels(Channels::Unsubscribed)
    .with(flag::NO_MULTI_IN_CLUSTER)
    .doc("[pattern]...", "Unsubscribes from channel patterns."),
    command("ssubscribe", -2, COMMON | flag::FOR_SUBSCRIBERS, |worker, conn, args| {
        notifier(worker).subscribe(conn, Kind::Sharded, &args[1..]);
    })
    .keys(Keys::EVERY)
    .uses(KeyUse::NOT_KEY)
    .channels(Channels::Subscribed)
    .with(flag::NO_MULTI_IN_CLUSTER)
    .doc("shardchannel...", "Subscribes to sharded channels."),
    command("sunsubscribe", -1, COMMON | flag::FOR_SUBSCRIBERS, |worker, conn, args| {
        notifier(worker).unsubscribe(conn, Kind::Sharded, &args[1..]);
    })
    .keys(Keys::EVERY)
    .uses(KeyUse::NOT_KEY)
    .channels(Channels::Unsubscribed)
    .with(flag::NO_MULTI_IN_CLUSTER)
    .doc("[shardchannel]...", "Unsubscribes from sharded channels."),
    command(
        "publish",
        3,
        flag::PUBSUB | flag::LOADING | flag::STALE | flag::FAST,
        |worker, conn, args| publish(worker, conn, false, args),
    )
    .channels(Channels::Published)
    .with(flag::COUNTS_AS_WRITE)
    .marked(Trait::Reversible)
    .doc("channel message", "Publishes a message to a channel."),
    command(
        "spublish",
        3,
        flag::PUBSUB | flag::LOADING | flag::STALE | flag::FAST,
        |worker, conn, args| publish(worker, conn, true, args),
    )
    .keys(Keys::FIRST)
    .uses(KeyUse::NOT_KEY)
    .channels(Channels::Published)
    .with(flag::COUNTS_AS_WRITE)
    .doc("shardchannel message", "Publishes a message to a sharded channel."),
    PUBSUB,
];

pub(crate) const PUBSUB: ServerSpec =
    container("pubsub", SUBS, |worker, conn, args| run_sub(worker, conn, &PUBSUB, args))
        .doc("", "Inspects channels and subscriptions.");

pub(crate) const ASKING: u32 = flag::PUBSUB | flag::LOADING | flag::STALE;

/// The subcommands of PUBSUB.
pub(crate) const SUBS: &[ServerSpec] = &[
    command("channels", -2, ASKING, pubsub)
        .doc("[pattern]", "Lists the channels that have subscribers."),
    Spec::help(pubsub),
    command("numpat", 2, ASKING, pubsub).doc("", "Counts the patterns that have subscribers."),
    command("numsub", -2, ASKING, pubsub)
        .doc("[channel...]", "Counts the subscribers of channels."),
    command("shardchannels", -2, ASKING, pubsub)
        .doc("[pattern]", "Lists the sharded channels that have subscribers."),
    command("shardnumsub", -2, ASKING, pubsub)
        .doc("[channel...]", "Counts the subscribers of sharded channels."),
];

/// The command's name may carry a database, and a script appends the strict spaces that it has used.
fn publish(worker: &mut WorkerState, conn: &mut Conn, sharded: bool, args: &[&[u8]]) {
    let (channel, payload) = (args[1], args[2]);
    let database = Some(database::marker(database::of_command(args))).filter(|it| !it.is_empty());
    if is_forged(&worker.sessions, sharded, channel, payload) {
        return conn.reply().int(0);
    }
    let is_first = !std::mem::replace(&mut conn.works_without_keys, true);
    if is_first && !conn.in_exec && quorate_node_session::clients::outage::is_unserved(worker, conn)
    {
        conn.parked = Some(quorate_node_session::conn::Parked::Closing);
        return;
    }
    let total =
        Total::Count(worker.sessions.notifications.pubsub.receivers(sharded, channel) as u64);
    inquiries::reply(
        worker,
        conn,
        &[if sharded { SHARD_RECEIVERS } else { RECEIVERS }, channel],
        total,
    );
    feed::charge(worker, conn, channel.len() + payload.len());
    let publisher = if conn.id == NO_CONN { Publisher::Request } else { Publisher::Client };
    let sources = || database.iter().chain(&args[3..]).map(|it| it.to_vec()).collect();
    let follows_unit = conn.in_exec || conn.id == NO_CONN;
    let after = follows_unit.then(|| uncommitted_entries(&worker.cx, &worker.replicas.shards));
    let after = after.as_deref().unwrap_or_default();
    feed::publish_message(worker, publisher, (sharded, channel, payload), sources, after);
}

/// Answers a `PUBLISH` that a pipeline has held back, and is about to execute.
pub(crate) fn reply_with_receivers(
    worker: &mut WorkerState,
    conn: &Conn,
    reply_id: ReplyId,
    args: &[&[u8]],
) {
    let total = Total::Count(count_receivers(&worker.sessions, false, args) as u64);
    let words = [RECEIVERS, args[1]];
    let nodes = match is_forged(&worker.sessions, false, args[1], args[2]) {
        true => Vec::new(),
        false => inquiries::addressees(worker, conn, &words, &total),
    };
    inquiries::begin(worker, (conn, reply_id), &nodes, &words, total);
}

pub(crate) fn pubsub(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let (sub, rest) = (args[1], &args[2..]);
    let query = |kind, exact| {
        let names = rest.iter().map(|name| name.to_vec()).collect();
        SubscriberQuery { kind, exact, names }
    };
    let (query, shape) = match sub {
        s if is_word(s, "channels") && rest.len() <= 1 => {
            (query(Kind::Channel, false), Shape::Names)
        }
        s if is_word(s, "shardchannels") && rest.len() <= 1 => {
            (query(Kind::Sharded, false), Shape::Names)
        }
        s if is_word(s, "numsub") => (query(Kind::Channel, true), Shape::Numbers),
        s if is_word(s, "shardnumsub") => (query(Kind::Sharded, true), Shape::Numbers),
        s if is_word(s, "numpat") && rest.is_empty() => (query(Kind::Pattern, false), Shape::Count),
        s if is_word(s, "help") => return help(conn),
        s => return conn.error(&crate::commands::wrong_subcommand("PUBSUB", s)),
    };
    let script =
        (conn.id == quorate_protocol::ids::NO_CONN).then(|| worker.executor.unit.shards().to_vec());
    notifier(worker).reply_subscribers(conn, query, shape, script.as_deref());
}

pub(crate) fn help(conn: &mut Conn) {
    crate::commands::help(
        &mut conn.reply(),
        "PUBSUB",
        &[
            (
                "CHANNELS [<pattern>]",
                "Return the currently active channels matching a <pattern> (default: '*').",
            ),
            ("NUMPAT", "Return number of subscriptions to patterns."),
            (
                "NUMSUB [<channel> ...]",
                "Return the number of subscribers for the specified channels, excluding pattern subscriptions(default: no channels).",
            ),
            (
                "SHARDCHANNELS [<pattern>]",
                "Return the currently active shard level channels matching a <pattern> (default: '*').",
            ),
            (
                "SHARDNUMSUB [<shardchannel> ...]",
                "Return the number of subscribers for the specified shard level channel(s)",
            ),
        ],
    );
}
