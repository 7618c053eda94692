//! Commands about the connection and the server, which touch no key.

pub(crate) mod ask;
pub(crate) mod scripts;
pub(crate) mod table;

pub(crate) use catalog::is_in_slot;

use crate::clients::conn::{Conn, ReplyMode};
use crate::worker::WorkerState;
use quorate_data::command::{Channels, Family, Keys, Spec};
use quorate_node_context::command::Command;
use quorate_resp::Reply;

pub(crate) mod acl;
pub(crate) mod admin;
pub(crate) mod answers;
pub(crate) mod archive;
pub(crate) mod catalog;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod docs;
pub(crate) mod eventual;
pub(crate) mod info;
pub(crate) mod latency;
pub(crate) mod ledger;
pub(crate) mod membership;
pub(crate) mod memory;
pub(crate) mod monitor;
pub(crate) mod quorate;
pub(crate) mod redis_sync;
pub(crate) mod rotate_ca;
pub(crate) mod sentinel;
pub(crate) mod server;
pub(crate) mod slowlog;
pub(crate) mod spaces;
pub(crate) mod tracking;

/// The Redis version reported to clients.
pub(crate) const REDIS_VERSION: &str = "7.4.0";

/// Executes a server command: writes its reply to `conn`, or parks the connection.
pub(crate) type Run = fn(&mut WorkerState, &mut Conn, &[&[u8]]);

/// A command about the connection or the server.
pub(crate) type ServerSpec = Spec<Run>;

/// A command without keys, or a subcommand.
pub(crate) const fn command(name: &'static str, arity: i32, flags: u32, run: Run) -> ServerSpec {
    Spec::new(name, arity, flags, Keys::None, run)
}

/// A command whose first argument names one of `subs`; see [`run_sub`].
pub(crate) const fn container(
    name: &'static str,
    subs: &'static [ServerSpec],
    run: Run,
) -> ServerSpec {
    command(name, -2, 0, run).subs(subs)
}

/// All server commands, by family.
pub(crate) const FAMILIES: &[Family<Run>] = &[
    Family::new("connection", "connection", connection::COMMANDS),
    Family::new("connection", "connection", client::COMMANDS),
    Family::new("server", "", server::COMMANDS),
    Family::new("server", "", connection::SERVER),
    Family::new("server", "", config::COMMANDS),
    Family::new("server", "", catalog::COMMANDS),
    Family::new("server", "", admin::COMMANDS),
    Family::new("server", "", redis_sync::COMMANDS),
    Family::new("server", "", acl::COMMANDS),
    Family::new("generic", "", server::GENERIC),
    Family::new("cluster", "", cluster::COMMANDS),
    Family::new("sentinel", "connection", sentinel::COMMANDS),
    Family::new("server", "", quorate::COMMANDS),
    Family::new("transactions", "transaction", crate::clients::transaction::COMMANDS),
    Family::new("pubsub", "pubsub", crate::notify::pubsub::COMMANDS),
    Family::new("scripting", "scripting", scripts::SERVER_COMMANDS),
];

/// Writes a HELP reply in Redis' layout.
pub(crate) fn help(reply: &mut Reply<'_>, command: &str, lines: &[(&str, &str)]) {
    reply.array(2 + lines.len() * 2 + 1);
    reply.simple(&format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for (syntax, text) in lines {
        reply.simple(syntax);
        reply.simple(&format!("    {text}"));
    }
    reply.simple("HELP");
    reply.simple("    Print this help.");
}

/// Redis' error for a subcommand that takes fewer arguments.
pub(crate) fn wrong_subcommand(command: &str, sub: &[u8]) -> String {
    let sub = String::from_utf8_lossy(&sub[..sub.len().min(128)]).into_owned();
    format!("ERR unknown subcommand or wrong number of arguments for '{sub}'. Try {command} HELP.")
}

/// Drops a finished command's reply if `CLIENT REPLY` suppresses it.
pub(crate) fn silence(conn: &mut Conn) {
    let next = match conn.reply_mode {
        ReplyMode::SkipNext => ReplyMode::Skip,
        ReplyMode::Skip => ReplyMode::On,
        mode => mode,
    };
    if conn.output.is_muted() {
        // Confirmations of subscriptions are messages, not replies.
        let confirms = |command: Command| {
            matches!(
                command.channels(),
                Channels::Subscribed | Channels::SubscribedPatterns | Channels::Unsubscribed
            )
        };
        let confirmed = conn.last.is_some_and(confirms);
        conn.output.unmute(confirmed || conn.reply_mode == ReplyMode::On);
    }
    conn.reply_mode = next;
}

/// Runs the subcommand of `command` that `args` name, or its action (`quorate/actions.rs`).
pub(crate) fn run_sub(
    worker: &mut WorkerState,
    conn: &mut Conn,
    command: &'static ServerSpec,
    args: &[&[u8]],
) {
    match command.sub(args) {
        Ok(sub) => {
            conn.last_sub = Some((command.name, sub.name));
            let action = args.get(2).and_then(|name| sub.sub_named(name));
            (action.unwrap_or(sub).run)(worker, conn, args);
        }
        Err(error) => conn.error(&error.to_string()),
    }
}
