//! Commands about the connection and the server, which touch no key.

pub mod acl;
pub mod admin;
pub mod answers;
pub mod archive;
pub mod ask;
pub mod byzantine;
pub mod catalog;
pub mod client;
mod client_filter;
pub mod cluster;
pub mod config;
pub mod connection;
pub mod docs;
pub mod eventual;
pub mod info;
pub mod latency;
pub mod ledger;
pub mod membership;
pub mod memory;
pub mod monitor;
pub mod pause;
pub mod pubsub;
pub mod quorate;
pub mod redis_sync;
pub mod rotate_ca;
pub mod scripts;
pub mod sentinel;
pub mod server;
pub mod slowlog;
pub mod spaces;
pub mod table;
pub mod tracking;
pub mod transaction;

use crate::layers::WorkerState;
use quorate_data::command::{Family, Keys, Spec};
use quorate_node_session::conn::Conn;
use quorate_resp::Reply;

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
    Family::new("transactions", "transaction", crate::commands::transaction::COMMANDS),
    Family::new("pubsub", "pubsub", crate::commands::pubsub::COMMANDS),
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
