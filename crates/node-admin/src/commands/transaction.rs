//! The commands of transactions, which the session layer carries out.

use crate::commands::{ServerSpec, command};
use quorate_data::command::{KeyUse, Keys, Trait, flag};
use quorate_node_session::dispatch::begin_multi;
use quorate_node_session::transaction::{discard, exec, unwatch, watch};

pub(crate) const QUICK: u32 =
    flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::FAST | flag::ALLOW_BUSY;

/// The commands of transactions.
pub(crate) const COMMANDS: &[ServerSpec] = &[
    command("multi", 1, QUICK | flag::UNQUEUED, |_, conn, _| begin_multi(conn))
        .marked(Trait::Independent)
        .marked(Trait::KeepsCaching)
        .doc("", "Begins a transaction."),
    EXEC,
    DISCARD,
    WATCH,
    UNWATCH,
];

pub(crate) const DISCARD: ServerSpec = command("discard", 1, QUICK | flag::UNQUEUED, discard)
    .marked(Trait::Independent)
    .doc("", "Discards a transaction.");

pub(crate) const UNWATCH: ServerSpec =
    command("unwatch", 1, QUICK, unwatch).doc("", "Stops watching all keys.");

pub(crate) const WATCH: ServerSpec = command("watch", -2, QUICK | flag::UNQUEUED, watch)
    .keys(Keys::EVERY)
    .uses(KeyUse::LOOK)
    .doc("key...", "Aborts the next transaction if one of the keys changes.");

pub(crate) const EXEC: ServerSpec = command(
    "exec",
    1,
    flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::SKIP_SLOWLOG | flag::UNQUEUED,
    exec,
)
.with(flag::EXECUTES_QUEUED)
.doc("", "Executes the commands of a transaction.");
