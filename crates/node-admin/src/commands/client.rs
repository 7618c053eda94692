//! CLIENT.

use crate::commands::answers::answer;
use crate::commands::ask::ask;
use crate::commands::pause::{self, PAUSE, UNPAUSE};
use crate::commands::tracking::{CACHING, GETREDIR, TRACKING, TRACKINGINFO};
use crate::commands::{ServerSpec, command, container, run_sub, wrong_subcommand};
use crate::inquiries;
use crate::layers::WorkerState;
use quorate_cluster::users::Users;
use quorate_data::command::{Spec, Trait, flag};
use quorate_data::parse::{integer, is_word};
use quorate_node_executor::jobs::blocked::give_up;
use quorate_node_router::forwarding::{blocked_requests, cancel_request};
use quorate_node_router::transactions::waiting::end_transactions;
use quorate_node_session::clients::departure;
use quorate_node_session::clients::description::client_line;
use quorate_node_session::clients::interruptions::Interrupted;
use quorate_node_session::conn::{Conn, ReplyMode};
use quorate_node_session::hello::{BAD_NAME, is_printable};
use quorate_protocol::blocking::Cancellation;
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::{ClientFilter, Question, TransactionRequest, UnblockId};
use quorate_protocol::peer::message::Cancel;
use quorate_protocol::replies;
use quorate_protocol::request::Origin;
use quorate_resp::{ErrorReply, error_reply};

pub(crate) const COMMANDS: &[ServerSpec] = &[CLIENT];

const CLIENT: ServerSpec =
    container("client", SUBS, |worker, conn, args| run_sub(worker, conn, &CLIENT, args))
        .marked(Trait::KeepsCaching)
        .marked(Trait::ChangesTracking)
        .doc("", "Client connections.");

const ANY: u32 = flag::NOSCRIPT | flag::LOADING | flag::STALE;
pub(super) const ADMIN: u32 = ANY | flag::ADMIN;

const SUBS: &[ServerSpec] = &[
    CACHING,
    GETNAME,
    GETREDIR,
    Spec::help(help),
    command("id", 2, ANY, |_, conn, _| {
        let id = conn.id.0 as i64;
        conn.reply().int(id);
    })
    .doc("", "Returns the id of this connection."),
    INFO,
    KILL,
    LIST,
    command("no-evict", 3, ADMIN, |_, conn, args| switch(conn, args, |c| &mut c.no_evict))
        .doc("ON|OFF", "Sets the no-evict flag of this connection."),
    command("no-touch", 3, ANY, |_, conn, args| switch(conn, args, |c| &mut c.no_touch))
        .doc("ON|OFF", "Sets the no-touch flag of this connection."),
    PAUSE,
    REPLY,
    SETINFO,
    SETNAME,
    TRACKING,
    TRACKINGINFO,
    UNBLOCK,
    UNPAUSE,
];

pub(crate) const SYNTAX: &str = "ERR syntax error";

const GETNAME: ServerSpec =
    command("getname", 2, ANY, getname).doc("", "Returns the name of this connection.");

fn getname(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let name = std::mem::take(&mut conn.name);
    if name.is_empty() {
        conn.reply().null();
    } else {
        conn.reply().bulk(&name);
    }
    conn.name = name;
}

const SETNAME: ServerSpec =
    command("setname", 3, ANY, setname).doc("name", "Names this connection.");

fn setname(_: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    if is_printable(args[2]) {
        conn.name = args[2].to_vec();
        conn.reply().ok();
    } else {
        conn.error(BAD_NAME);
    }
}

const SETINFO: ServerSpec = command("setinfo", 4, ANY, setinfo)
    .doc("LIB-NAME|LIB-VER value", "Sets the client library's name or version.");

fn setinfo(_: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let (name, field) = match args[2] {
        option if is_word(option, "lib-name") => ("lib-name", &mut conn.lib_name),
        option if is_word(option, "lib-ver") => ("lib-ver", &mut conn.lib_version),
        option => {
            let option = String::from_utf8_lossy(option).into_owned();
            return conn.error(&format!("ERR Unrecognized option '{option}'"));
        }
    };
    if is_printable(args[3]) {
        *field = args[3].to_vec();
        conn.reply().ok();
    } else {
        let text = "cannot contain spaces, newlines or special characters.";
        conn.error(&format!("ERR {name} {text}"));
    }
}

fn switch(conn: &mut Conn, args: &[&[u8]], field: fn(&mut Conn) -> &mut bool) {
    let on = match args[2] {
        word if is_word(word, "on") => true,
        word if is_word(word, "off") => false,
        _ => return conn.error(SYNTAX),
    };
    *field(conn) = on;
    conn.reply().ok();
}

const REPLY: ServerSpec =
    command("reply", 3, ANY, reply).doc("ON|OFF|SKIP", "Chooses whether commands are replied to.");

fn reply(_: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    match args[2] {
        word if is_word(word, "on") => {
            conn.reply_mode = ReplyMode::On;
            conn.reply().ok();
        }
        word if is_word(word, "off") => conn.reply_mode = ReplyMode::Off,
        word if is_word(word, "skip") => {
            conn.reply_mode = match conn.reply_mode {
                ReplyMode::Off => ReplyMode::Off,
                ReplyMode::On => ReplyMode::Skip,
                // This command is itself being skipped.
                ReplyMode::Skip | ReplyMode::SkipNext => ReplyMode::SkipNext,
            };
        }
        _ => conn.error(SYNTAX),
    }
}

// --- lists -----------------------------------------------------------------------------------

const INFO: ServerSpec =
    command("info", 2, ANY, info).doc("", "Describes this connection in a line.");

fn info(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let line = client_line(worker, conn);
    conn.reply().verbatim("txt", &format!("{line}\n"));
}

const LIST: ServerSpec = command("list", -2, ADMIN, list)
    .doc("[TYPE type] [ID id...]", "Lists connections, one per line.");

fn list(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let mut filter = ClientFilter::default();
    match &args[2..] {
        [] => {}
        [option, name] if is_word(option, "type") => match client_type(name) {
            Ok(subscriber) => filter.subscriber = Some(subscriber),
            Err(text) => return conn.error(&text),
        },
        [option, first, rest @ ..] if is_word(option, "id") => {
            let ids = std::iter::once(first).chain(rest);
            let ids: Option<Vec<_>> =
                ids.map(|id| integer(id).map(|id| ConnId(id as u64))).collect();
            if ids.is_none() {
                return conn.error("ERR Invalid client ID");
            }
            filter.ids = ids;
        }
        _ => return conn.error(SYNTAX),
    }
    ask(worker, conn, &Question::ClientList(filter));
}

/// Parses a client type into whether it means subscribers; `None` matches no client.
fn client_type(name: &[u8]) -> Result<Option<bool>, ErrorReply> {
    match name {
        name if is_word(name, "normal") => Ok(Some(false)),
        name if is_word(name, "pubsub") => Ok(Some(true)),
        name if ["master", "replica", "slave"].iter().any(|n| is_word(name, n)) => Ok(None),
        name => Err(error_reply!("ERR Unknown client type '{}'", String::from_utf8_lossy(name))),
    }
}

fn client_id(text: &[u8]) -> Option<u64> {
    integer(text).and_then(|id| u64::try_from(id).ok()).filter(|&id| id > 0)
}

/// Whether a client matches; `asks` is true for the requesting client.
pub(crate) fn matches_filter(
    filter: &ClientFilter,
    conn: &Conn,
    asks: bool,
    now: quorate_base::Millis,
) -> bool {
    let subscriber = conn.subscription_count() > 0;
    filter.ids.as_ref().is_none_or(|ids| ids.contains(&conn.id))
        && filter.subscriber.is_none_or(|wanted| wanted == Some(subscriber))
        && filter.peer.as_ref().is_none_or(|peer| peer == conn.peer.as_bytes())
        && filter.local.as_ref().is_none_or(|local| local == conn.local.as_bytes())
        && filter.user.as_ref().is_none_or(|user| *user == conn.user)
        && !(filter.skip_asker && asks)
        && now.saturating_sub(conn.created) / 1_000 >= filter.age_s
}

// --- KILL ------------------------------------------------------------------------------------

const KILL: ServerSpec =
    command("kill", -3, ADMIN, kill).doc("address|[filter value]...", "Closes connections.");

fn kill(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    if let [_, _, address] = args {
        let filter = ClientFilter { peer: Some(address.to_vec()), ..ClientFilter::default() };
        return ask(worker, conn, &Question::ClientKill(filter, true));
    }
    let mut filter = ClientFilter { skip_asker: true, ..ClientFilter::default() };
    for pair in args[2..].chunks(2) {
        if let Err(text) =
            add_kill_filter(&mut filter, pair, &worker.cx.functions.known.definitions.users)
        {
            return conn.error(&text);
        }
    }
    ask(worker, conn, &Question::ClientKill(filter, false));
}

fn add_kill_filter(
    filter: &mut ClientFilter,
    pair: &[&[u8]],
    users: &Users,
) -> Result<(), ErrorReply> {
    let [option, value] = pair else { return Err(SYNTAX.into()) };
    match *option {
        option if is_word(option, "id") => match client_id(value) {
            Some(id) => filter.ids = Some(vec![ConnId(id)]),
            None => return Err("ERR client-id should be greater than 0".into()),
        },
        option if is_word(option, "type") => filter.subscriber = Some(client_type(value)?),
        option if is_word(option, "addr") => filter.peer = Some(value.to_vec()),
        option if is_word(option, "laddr") => filter.local = Some(value.to_vec()),
        option if is_word(option, "user") => {
            if users.get(value).is_none() {
                let user = String::from_utf8_lossy(value);
                return Err(error_reply!("ERR No such user '{user}'"));
            }
            filter.user = Some(value.to_vec());
        }
        option if is_word(option, "maxage") => match integer(value) {
            Some(age_s @ 1..) => filter.age_s = age_s as u64,
            Some(_) => return Err("ERR maxage should be greater than 0".into()),
            None => return Err("ERR maxage is not an integer or out of range".into()),
        },
        option if is_word(option, "skipme") => {
            filter.skip_asker = match *value {
                word if is_word(word, "yes") => true,
                word if is_word(word, "no") => false,
                _ => return Err(SYNTAX.into()),
            };
        }
        _ => return Err(SYNTAX.into()),
    }
    Ok(())
}

/// Returns the current commands of this worker's clients that `question` kills, unblocks or pauses.
pub(crate) fn interrupted_by(worker: &WorkerState, question: &Question) -> Vec<Interrupted> {
    let (now, clients) = (worker.cx.turn.now.mono, &worker.sessions.clients.connected);
    match question {
        Question::ClientKill(filter, _) => {
            let conns = clients.values().map(|client| &client.conn);
            let killed = conns.filter(|conn| matches_filter(filter, conn, false, now));
            killed.map(|conn| Interrupted::Killed(conn.id)).collect()
        }
        Question::Unblocked(client, id) => vec![Interrupted::Unblocked(*client, *id)],
        Question::Pause(order) if order.ms.is_some() => pause::writes_under_way(worker),
        _ => Vec::new(),
    }
}

/// Closes this worker's matching clients. The returned count includes the asker, which is
/// closed after its reply.
pub(crate) fn kill_clients(
    worker: &mut WorkerState,
    filter: &ClientFilter,
    asker: Option<&Conn>,
) -> u64 {
    let mut ids: Vec<_> = worker
        .sessions
        .clients
        .connected
        .values()
        .filter(|c| matches_filter(filter, &c.conn, false, worker.cx.turn.now.mono))
        .map(|c| c.conn.id)
        .collect();
    ids.sort_unstable();
    ids.iter().for_each(|&id| departure::kill(worker, id));
    ids.len() as u64
        + u64::from(
            asker.is_some_and(|conn| matches_filter(filter, conn, true, worker.cx.turn.now.mono)),
        )
}

// --- UNBLOCK ---------------------------------------------------------------------------------

const UNBLOCK: ServerSpec =
    command("unblock", -3, ADMIN, unblock).doc("id [TIMEOUT|ERROR]", "Unblocks a blocked client.");

fn unblock(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let how = match &args[3..] {
        [] => Cancel::TimeOut,
        [word] if is_word(word, "timeout") => Cancel::TimeOut,
        [word] if is_word(word, "error") => Cancel::Error,
        [_] => return conn.error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
        _ => return conn.error(&wrong_subcommand("CLIENT", args[1])),
    };
    let Some(client) = integer(args[2]).map(|id| ConnId(id.max(0) as u64)) else {
        return conn.error("ERR value is not an integer or out of range");
    };
    let is_alone = worker.cx.config.workers == 1 && !worker.cx.topology.in_cluster();
    if worker.cx.functions.is_staging() && !is_alone {
        // Such a transaction's reply cannot wait for the outcome.
        return conn.error(
            "ERR CLIENT UNBLOCK is not available in a transaction that changes users, functions or persistent settings",
        );
    } else if conn.in_exec && !conn.questions.note_unblock(client) {
        // The client's worker does not wait for the transaction, and may have begun its next command.
        return conn.reply().int(0);
    }
    worker.admin.unblock_count += 1;
    let id = UnblockId(worker.cx.links.node, worker.cx.id, worker.admin.unblock_count);
    let begin = Question::Unblock { client, id, how, is_in_transaction: conn.in_exec };
    worker.cx.turn.broadcast_question(&worker.cx.topology, &begin);
    answer(worker, &begin, Some(conn));
    inquiries::begin_unblock(worker, conn, client, id, how);
    ask(worker, conn, &Question::Unblocked(client, id));
}

/// Ends this worker's part of a client's blocking command, for its restart.
pub(crate) fn restart_client(worker: &mut WorkerState, id: ConnId) {
    end_waits_of(worker, |client| client == id, Cancel::Restart, replies::RESTART);
}

/// Unblocks all clients with an error.
pub(crate) fn unblock_clients(worker: &mut WorkerState) {
    end_waits_of(worker, |_| true, Cancel::Error, replies::UNBLOCKED);
}

/// Ends the blocking commands of the matching clients with `error`, the reply for `how`.
fn end_waits_of(
    worker: &mut WorkerState,
    which: impl Fn(ConnId) -> bool,
    how: Cancel,
    error: &str,
) {
    let is_its = |origin: &Origin| match origin {
        Origin::Local(conn) | Origin::Reply { conn, .. } | Origin::Remote { conn, .. } => {
            which(*conn)
        }
        Origin::Gather { .. }
        | Origin::PendingRequest(_)
        | Origin::Runtime(_)
        | Origin::InternalRequest { .. } => false,
    };
    for (shard, ticket) in blocked_requests(worker, is_its) {
        cancel_request(worker, shard, ticket, Cancellation::unblock(how));
    }
    let waits = |what: &TransactionRequest| {
        what.limits.is_some() && what.origin.client().is_some_and(&which)
    };
    end_transactions(worker, waits, &replies::error(error));
    for job in worker.executor.jobs.blocked(is_its) {
        give_up(worker, job, Some(error));
    }
}

fn help(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    crate::commands::help(
        &mut conn.reply(),
        "CLIENT",
        &[
            ("CACHING (YES|NO)", "Choose whether the next command's keys are tracked."),
            ("GETNAME", "Show the name of this connection."),
            ("GETREDIR", "Show the client that gets the invalidation messages."),
            ("ID", "Show the id of this connection."),
            ("INFO", "Describe this connection in a line."),
            ("KILL <ip:port>", "Close the connection from this address."),
            (
                "KILL <option> <value> [<option> <value> ...]",
                "Close the connections that match every option: ADDR, LADDR, TYPE, USER, ID; \
                 SKIPME (yes|no) controls whether this one is spared.",
            ),
            (
                "LIST [TYPE (NORMAL|MASTER|REPLICA|PUBSUB)] [ID <id> [<id> ...]]",
                "List connections, one per line.",
            ),
            ("NO-EVICT (ON|OFF)", "Set the no-evict flag of this connection."),
            ("NO-TOUCH (ON|OFF)", "Set the no-touch flag of this connection."),
            ("PAUSE <timeout> [WRITE|ALL]", "Suspend commands for <timeout> milliseconds."),
            ("REPLY (ON|OFF|SKIP)", "Choose whether commands are replied to."),
            ("SETINFO <option> <value>", "Name the client library: LIB-NAME, LIB-VER."),
            ("SETNAME <name>", "Name this connection."),
            ("TRACKING (ON|OFF) [options ...]", "Control key tracking for client-side caching."),
            ("TRACKINGINFO", "Show the tracking settings."),
            ("UNBLOCK <id> [TIMEOUT|ERROR]", "Unblock a blocked client."),
            ("UNPAUSE", "End a pause."),
        ],
    );
}
