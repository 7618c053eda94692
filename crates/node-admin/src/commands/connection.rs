//! PING, ECHO, HELLO, AUTH, SELECT, QUIT, RESET.

use crate::commands::info::redis_mode;
use crate::commands::{REDIS_VERSION, ServerSpec, command, table};
use crate::layers::WorkerState;
use quorate_cluster::ports::Port;
use quorate_cluster::users::DEFAULT;
use quorate_data::command::{Trait, flag};
use quorate_node_context::rights::Access;
use quorate_node_session::clients::monitors::end_monitor;
use quorate_node_session::conn::{Conn, Parked, Redirects, ReplyMode};
use quorate_node_session::databases::handler::{await_database, selectable, swap_databases};
use quorate_node_session::handlers::{authenticator, notifier};
use quorate_node_session::hello::Hello;
use quorate_node_session::transaction::unwatch_all;
use quorate_node_session::users::denials::log_wrong_password;
use quorate_resp::Proto;

const BEFORE_AUTH: u32 =
    flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::FAST | flag::NO_AUTH | flag::ALLOW_BUSY;

pub(crate) const COMMANDS: &[ServerSpec] = &[
    PING,
    command("echo", 2, flag::LOADING | flag::STALE | flag::FAST, |_, conn, args| {
        conn.reply().bulk(args[1]);
    })
    .marked(Trait::Independent)
    .doc("message", "Returns the message."),
    HELLO,
    AUTH,
    SELECT,
    QUIT,
    RESET,
];

const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

pub(crate) const PING: ServerSpec = command("ping", -1, flag::FAST | flag::FOR_SUBSCRIBERS, ping)
    .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
    .marked(Trait::Independent)
    .doc("[message]", "Checks that the server responds.");

fn ping(_: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    if args.len() > 2 {
        conn.error("ERR wrong number of arguments for 'ping' command");
    } else if conn.proto == Proto::Resp2 && conn.subscription_count() > 0 {
        let mut reply = conn.reply();
        reply.array(2);
        reply.bulk(b"pong");
        reply.bulk(args.get(1).unwrap_or(&b"".as_slice()));
    } else {
        match args.get(1) {
            None => conn.reply().simple("PONG"),
            Some(text) => conn.reply().bulk(text),
        }
    }
}

const HELLO: ServerSpec = command("hello", -1, BEFORE_AUTH, hello)
    .with(flag::HAS_SECRETS)
    .marked(Trait::SelectsProtocol)
    .doc(
        "[protover [AUTH username password] [SETNAME name]]",
        "Selects the protocol version and describes the server.",
    );

/// Nothing changes unless all arguments are valid.
fn hello(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let Hello { proto, login, name } = match Hello::parse(args) {
        Ok(hello) => hello,
        Err(text) => return conn.error(&text),
    };
    let proto = proto.unwrap_or(conn.proto);
    if let Some((user, password)) = login
        && !authenticator(&mut worker.cx).log_in(conn, user, password)
    {
        log_wrong_password(worker, conn, args[0], user);
        return conn.error(WRONG_PASSWORD);
    }
    if matches!(conn.access, Access::LoggedOut) {
        return conn.error(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
             <proto> AUTH <user> <pass> option can be used to authenticate the client and select the \
             RESP protocol version at the same time",
        );
    }
    if let Some(name) = name {
        conn.name = name.to_vec();
    }
    conn.proto = proto;
    let (id, port) = (conn.id, conn.port);
    let mut reply = conn.reply();
    reply.map(7);
    for (field, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.int(if proto == Proto::Resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.int(id.0 as i64);
    for (field, value) in [("mode", redis_mode(&worker.cx, port)), ("role", "master")] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    reply.array(0);
}

const AUTH: ServerSpec = command("auth", -2, BEFORE_AUTH, auth)
    .with(flag::HAS_SECRETS)
    .doc("[username] password", "Logs in.");

fn auth(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let default = worker.cx.functions.known.definitions.users.get(DEFAULT);
    let accepted = match args {
        [_, _] if conn.port != Port::Sentinel && default.is_some_and(|user| user.any_password) => {
            return conn.error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            );
        }
        [_, password] => authenticator(&mut worker.cx).log_in(conn, DEFAULT, password),
        [_, user, password] => authenticator(&mut worker.cx).log_in(conn, user, password),
        _ => return conn.error("ERR syntax error"),
    };
    if accepted {
        return conn.reply().ok();
    }
    let user = if args.len() > 2 { args[1] } else { DEFAULT };
    log_wrong_password(worker, conn, args[0], user);
    conn.error(WRONG_PASSWORD);
}

pub(crate) const SELECT: ServerSpec =
    command("select", 2, flag::LOADING | flag::STALE | flag::FAST, select)
        .marked(Trait::Independent)
        .marked(Trait::SelectsDatabase)
        .doc("index", "Chooses the database, 0 to 15.");

fn select(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    if !conn.in_exec {
        match await_database(worker, conn, table::listed(&SELECT), args) {
            Ok(false) => {}
            Ok(true) => return,
            Err(text) => return conn.error(text),
        }
    }
    match selectable(&worker.cx, conn, args[1]) {
        Ok(selected) => {
            conn.selected = selected;
            conn.reply().ok();
        }
        Err(text) => conn.error(&text),
    }
}

const SWAPDB: ServerSpec =
    command("swapdb", 3, flag::WRITE | flag::FAST | flag::NO_MULTI, |worker, conn, args| {
        swap_databases(worker, conn, args);
    })
    .categories(&["keyspace", "dangerous"])
    .marked(Trait::SwapsDatabases)
    .doc("index1 index2", "Swaps two databases.");

/// Commands of this file that Redis lists in the `server` group.
pub(crate) const SERVER: &[ServerSpec] = &[SWAPDB];

const QUIT: ServerSpec =
    command("quit", -1, BEFORE_AUTH | flag::FOR_SUBSCRIBERS | flag::UNQUEUED, quit)
        .doc("", "Closes the connection.");

fn quit(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    conn.reply().ok();
    conn.parked = Some(Parked::Closing);
}

const RESET: ServerSpec =
    command("reset", 1, BEFORE_AUTH | flag::FOR_SUBSCRIBERS | flag::UNQUEUED, reset)
        .doc("", "Resets the connection to its initial state.");

fn reset(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    conn.end_multi();
    conn.selected = worker.cx.databases.database(0);
    unwatch_all(worker, conn);
    notifier(worker).unsubscribe_all(conn);
    end_monitor(worker, conn);
    notifier(worker).end_tracking(conn);
    conn.proto = Proto::Resp2;
    conn.name.clear();
    conn.byzantine = Default::default();
    conn.reply_mode = ReplyMode::On;
    (conn.no_evict, conn.no_touch, conn.one_slot) = (false, false, false);
    conn.redirects = Redirects::of(conn.port);
    (conn.staleness.own, conn.staleness.is_readonly) = (None, false);
    authenticator(&mut worker.cx).log_out(conn);
    conn.reply().simple("RESET");
}
