//! CLIENT.

use crate::commands::answers::answer;
use crate::commands::ask::ask;
use crate::commands::client_filter::{self, matches_filter};
use crate::commands::pause::{self, PAUSE, UNPAUSE};
use crate::commands::tracking::{CACHING, GETREDIR, TRACKING, TRACKINGINFO};
use crate::commands::{ServerSpec, command, container, run_sub, wrong_subcommand};
use crate::inquiries;
use crate::layers::WorkerState;
use quorate_data::command::{Spec, Trait, flag};
use quorate_data::parse::{integer, is_word};
use quorate_node_executor::jobs::blocked::give_up;
use quorate_node_router::forwarding::{blocked_requests, cancel_request};
use quorate_node_router::transactions::waiting::end_transactions;
use quorate_node_session::clients::departure;
use quorate_node_session::clients::description::client_line;
use quorate_node_session::clients::interruptions::Interrupted;
use quorate_node_session::conn::{Conn, ReplyMode};
use quorate_node_session::hello::{check_length, check_name, is_printable};
use quorate_protocol::blocking::Cancellation;
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::{
    ClientAttribute, ClientFilter, Question, TransactionRequest, UnblockId,
};
use quorate_protocol::peer::message::Cancel;
use quorate_protocol::replies;
use quorate_protocol::request::Origin;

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
    if let Err(text) = check_name(args[2]) {
        return conn.error(&text);
    }
    conn.name = args[2].to_vec();
    conn.reply().ok();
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
    if let Err(text) = check_length(args[3]) {
        conn.error(&text);
    } else if is_printable(args[3]) {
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

const LIST: ServerSpec =
    command("list", -2, ADMIN, list).doc("[filter value]...", "Lists connections, one per line.");

fn list(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let filter = match &args[2..] {
        // Redis takes any number here.
        [option, ids @ ..]
            if is_word(option, "id")
                && !ids.is_empty()
                && ids.iter().all(|it| integer(it).is_some()) =>
        {
            Ok(ClientFilter::by(ClientAttribute::Id, ids))
        }
        [option, first, ..] if is_word(option, "id") && integer(first).is_none() => {
            Err("ERR Invalid client ID".into())
        }
        words => client_filter::parse(worker, ClientFilter::default(), words),
    };
    match filter {
        Ok(filter) => ask(worker, conn, &Question::ClientList(filter)),
        Err(text) => conn.error(&text),
    }
}

// --- KILL ------------------------------------------------------------------------------------

const KILL: ServerSpec =
    command("kill", -3, ADMIN, kill).doc("address|[filter value]...", "Closes connections.");

fn kill(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    if let [_, _, address] = args {
        let filter = ClientFilter::by(ClientAttribute::Address, &[address]);
        return ask(worker, conn, &Question::ClientKill(filter, true));
    }
    match client_filter::parse(
        worker,
        ClientFilter { skip_asker: true, ..ClientFilter::default() },
        &args[2..],
    ) {
        Ok(filter) => ask(worker, conn, &Question::ClientKill(filter, false)),
        Err(text) => conn.error(&text),
    }
}

/// Returns the current commands of this worker's clients that `question` kills, unblocks or pauses.
pub(crate) fn interrupted_by(worker: &WorkerState, question: &Question) -> Vec<Interrupted> {
    let clients = &worker.sessions.clients.connected;
    match question {
        Question::ClientKill(filter, _) => {
            let conns = clients.values().map(|client| &client.conn);
            let killed = conns.filter(|conn| matches_filter(worker, filter, conn, false));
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
        .filter(|c| matches_filter(worker, filter, &c.conn, false))
        .map(|c| c.conn.id)
        .collect();
    ids.sort_unstable();
    ids.iter().for_each(|&id| departure::kill(worker, id));
    ids.len() as u64
        + u64::from(asker.is_some_and(|conn| matches_filter(worker, filter, conn, true)))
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
                "Close the connections that match every option: ID, ADDR, LADDR, TYPE, USER, NAME, IP, \
                 MAXAGE, IDLE, FLAGS, LIB-NAME, LIB-VER, DB, and most with NOT- before them; \
                 SKIPME (yes|no) controls whether this one is spared.",
            ),
            (
                "LIST [<option> <value> ...]",
                "List connections, one per line, with the options of KILL.",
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
