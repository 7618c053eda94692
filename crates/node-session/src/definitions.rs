//! FUNCTION and FCALL: stores libraries and distributes them to every worker.
//!
//! Unlike scripts, functions are as durable as keys. Standalone nodes and static clusters store
//! them in the metadata of the empty key's shard (`data/src/keyspace/metadata.rs`), hidden from
//! clients. Other clusters store them in the cluster map.
//!
//! ```text
//!  FUNCTION LOAD ──▶ the client's worker runs the code once, to see what it registers
//!       │            and sends the change on
//!       ▼
//!  the shard, or the meta group: checks it again, and it is committed
//!       │                    │
//!       ▼                    ▼
//!  the answer has all      every other node learns it from its own replica, or from the map
//!  libraries: every worker of this node installs them, then the client gets its reply
//! ```
//!
//! The reply also waits for all reachable nodes (`node-control/src/rollout.rs`). A forwarded call carries
//! the sender's version of the libraries, and a leader with an older one makes the sender retry.

use crate::clients::lifecycle::put_back;
use crate::conn::{Conn, Parked};
use crate::databases::handler::follow_numbers;
use crate::databases::swap::follow_swaps;
use crate::host::{HasSessions, SessionHost};
use crate::routing::{ask_meta, ask_shard};
use crate::transaction::definition_changes::reply_when_known;
use crate::users::rights::follow_users;
use quorate_base::mutation::Mutation;
use quorate_base::{ShardId, mutation};
use quorate_cluster::definitions::{Change, Definitions, Known, SWAP_BEGUN};
use quorate_cluster::libraries;
use quorate_cluster::libraries::{Function, Libraries, Library, Policy};
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::functions::KEY;
use quorate_node_context::stack::Stack;
use quorate_node_control::rollout::{Sequel, handler};
use quorate_node_executor::participant::definitions::{CHANGE, read_answer};
use quorate_node_executor::script::script_limits;
use quorate_node_executor::writable::check_writable;
use quorate_protocol::ids::{ConnId, ReplyId, home};
use quorate_protocol::message::{Forwarded, Message, Question};
use quorate_protocol::peer::message::Body;
use quorate_protocol::replies;
use quorate_protocol::request::Args;
use quorate_resp::{ErrorReply, Proto};
use quorate_script::header::flag_of;
use quorate_script::{Registered, header};

/// Installs these definitions if they are newer.
pub fn follow_functions(worker: &mut Stack<impl SessionHost>, known: &Known) {
    if known.version > worker.cx.functions.known.version {
        install(worker, known);
    }
}

/// Installs the definitions that a shard has stored. An older leader gives all changes in one log entry the
/// same version, so its answer may have brought only the first of them.
pub fn follow_stored_functions(worker: &mut Stack<impl SessionHost>, stored: &Known) {
    let known = &worker.cx.functions.known;
    if stored.version >= known.version && stored != known {
        install(worker, stored);
    }
}

fn install<H: SessionHost>(worker: &mut Stack<H>, known: &Known) {
    assert!(!worker.cx.functions.is_staging(), "staging ends within its step");
    if known.definitions.users != worker.cx.functions.known.definitions.users {
        crate::users::handler::on_changed(worker, known.version);
    }
    follow_users(worker, &known.definitions);
    H::on_settings_changed(worker, &known.definitions.settings);
    follow_numbers(worker, known.definitions.numbers());
    follow_swaps(worker, known.definitions.swaps());
    worker.cx.redis_sync.is_partial =
        known.definitions.source_record().is_some_and(|it| it.is_partial);
    H::on_authority_changed(worker, known.definitions.authority());
    worker.cx.functions.replace_definitions(known.definitions.clone());
    worker.cx.functions.known.version = known.version;
    worker.cx.functions.wide.clear();
    crate::byzantine::spaces::follow_reservations(worker);
    crate::draining::drain(worker);
}

pub fn broadcast_definitions(worker: &mut Stack<impl SessionHost>, known: &Known) {
    follow_functions(worker, known);
    send_to_others(&mut worker.cx, || Message::Functions(known.clone()));
}

fn send_to_others(cx: &mut Context, message: impl Fn() -> Message) {
    for worker_id in (0..cx.config.workers).filter(|worker_id| *worker_id != cx.id) {
        cx.turn.send(worker_id, message());
    }
}

/// Sends a shard's definitions to every worker if they are new and committed.
pub fn check_functions(worker: &mut Stack<impl SessionHost>, shard: ShardId) {
    let Some(keyspace) = worker.replicas.shards.db.get(shard) else { return };
    let (index, bytes) = keyspace.metadata();
    if index == 0
        || !worker.cx.functions.needs_broadcast((0, index))
        || index > worker.replicas.shards.commit_index(shard)
    {
        return;
    }
    if worker.cx.topology.in_cluster() && Definitions::decode(bytes).is_none() {
        // Written by a newer release. Safe to ignore, since a static cluster has no users.
        return;
    }
    let stored = Known::read((0, index), bytes);
    worker.cx.functions.note_broadcast(stored.version);
    follow_stored_functions(worker, &stored);
    send_to_others(&mut worker.cx, || Message::StoredFunctions(stored.clone()));
}

/// Installs the definitions from a cluster map.
pub fn follow_map_functions(
    worker: &mut Stack<impl SessionHost>,
    (version, bytes): &(u64, Vec<u8>),
) {
    if *version > 0 {
        follow_functions(worker, &Known::read((1, *version), bytes));
    }
}

/// Sends a reply that follows from this worker's definitions. On a standalone node, these can include a
/// transaction that is not durable yet.
pub fn reply_when_durable(worker: &mut Stack<impl SessionHost>, conn: &mut Conn, reply: Vec<u8>) {
    if worker.cx.topology.in_cluster() || conn.in_exec {
        conn.reply().raw(&reply);
    } else {
        reply_when_known(worker, conn, reply);
    }
}

/// Builds the stored form of a library from its code.
fn read_library(
    worker: &mut Stack<impl HasSessions>,
    code: &[u8],
) -> Result<(Vec<u8>, Library), ErrorReply> {
    let limits = script_limits(&worker.cx);
    let (name, start) = header::library(code)?;
    let mut engine = worker.executor.scripts.take_engine();
    let registered = engine.load_library(&code[start..], limits);
    worker.executor.scripts.put_engine(engine);
    let function = |registered: Registered| Function {
        name: registered.name,
        description: registered.description,
        flags: registered
            .flags
            .iter()
            .filter_map(|flag| flag_of(flag))
            .fold(header::Flags::default(), header::Flags::with),
    };
    let functions = registered?.into_iter().map(function).collect();
    Ok((name, Library { code: code.to_vec(), functions }))
}

/// `FUNCTION LOAD [REPLACE] code`.
pub fn load_library(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    code: &[u8],
    replace: bool,
) {
    let policy = match (replace, worker.cx.topology.in_cluster()) {
        (true, _) => Policy::LoadReplace,
        (false, true) => Policy::LoadAgain,
        (false, false) => Policy::Load,
    };
    // Redis reports this before it compiles the code.
    if let (Ok((name, _)), Policy::Load) = (header::library(code), policy)
        && worker.cx.functions.known.definitions.libraries.0.contains_key(&name)
    {
        let name = String::from_utf8_lossy(&name).into_owned();
        let reply = replies::error(&format!("ERR Library '{name}' already exists"));
        return reply_when_durable(worker, conn, reply);
    }
    match read_library(worker, code) {
        Ok(library) => {
            let change = libraries::Change::Load(policy, Libraries([library].into()));
            change_functions(worker, conn, change);
        }
        Err(text) => conn.error(&text),
    }
}

/// `FUNCTION RESTORE payload [policy]`.
pub fn restore_libraries(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    payload: &[u8],
    policy: Policy,
) {
    let codes = match quorate_data::commands::read_libraries(payload) {
        Ok(codes) => codes,
        Err(error) => return conn.error(&error.to_string()),
    };
    let mut libraries = Libraries::default();
    for code in codes {
        match read_library(worker, &code) {
            Ok((name, library)) => drop(libraries.0.insert(name, library)),
            Err(text) => return conn.error(&text),
        }
    }
    change_functions(worker, conn, libraries::Change::Load(policy, libraries));
}

pub fn change_functions(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    change: libraries::Change,
) {
    let is_local = worker.cx.redis_sync.source().is_some() && !conn.is_trusted;
    let change =
        if is_local { Change::LocalLibraries(change) } else { Change::NumberedLibraries(change) };
    submit_definitions(worker, conn, &change);
}

/// Proposes a change and parks the client until it commits. A transaction stages it instead.
pub fn submit_definitions(worker: &mut Stack<impl SessionHost>, conn: &mut Conn, change: &Change) {
    let may_stage = worker.cx.functions.is_staging()
        && matches!(
            change,
            Change::Libraries(_)
                | Change::NumberedLibraries(_)
                | Change::LocalLibraries(_)
                | Change::Users(_)
                | Change::NumberedUsers(_)
                | Change::Setting(..)
                | Change::NumberedSetting(..)
        );
    if conn.in_exec && !may_stage {
        return conn.error("ERR Functions and users cannot be changed in a transaction");
    }
    let (bytes, is_standalone) = (change.encode(), !worker.cx.topology.in_cluster());
    if !is_standalone
        && !worker.cx.topology.is_dynamic()
        && matches!(change, Change::Users(_) | Change::NumberedUsers(_))
    {
        conn.error("ERR A static cluster (--peers) does not support users");
    } else if conn.in_exec {
        match worker.cx.functions.stage(quorate_cluster::Change::Functions(bytes)) {
            Ok(()) => conn.reply().raw(&change.reply()),
            Err(text) => conn.error(&text),
        }
    } else if is_standalone
        // A full disk must not prevent a cutover, since only writes can free it.
        && !matches!(change, Change::Follow(None) | Change::CheckedFollow { server: None, .. })
        && let Err(text) = check_writable(worker, Command::Data(&CHANGE), bytes.len())
    {
        conn.error(&text);
    } else {
        send_change(worker, conn, bytes);
    }
}

/// Sends an encoded change to the shard that stores the definitions, and parks the client.
pub(crate) fn send_change(worker: &mut Stack<impl SessionHost>, conn: &mut Conn, bytes: Vec<u8>) {
    if worker.replicas.shards.db.map().meta().is_some() {
        return ask_meta(worker, conn, quorate_cluster::Change::Functions(bytes), true);
    }
    let shard = worker.replicas.shards.db.map().place(KEY).shard;
    let args = Args::new(&[CHANGE.name.as_bytes(), KEY, &bytes]);
    if worker.cx.topology.in_cluster() {
        return ask_shard(worker, conn, shard, Body::Command(args), true);
    }
    let reply_id = conn.output.reserve(args.memory_bytes());
    conn.parked = Some(Parked::Reply(reply_id));
    let worker_id = home(shard, worker.cx.config.workers);
    if !conn.forwarded.contains(&worker_id) {
        conn.forwarded.push(worker_id);
    }
    // Send a message even to this worker, so that the result takes the same path.
    let forwarded = Forwarded {
        conn: conn.id,
        reply_id,
        args,
        proto: Proto::Resp2,
        user: None,
        database: None,
    };
    worker.cx.turn.send(worker_id, Message::Forward(forwarded));
}

/// Handles the commit of a client's change.
pub(crate) fn on_functions_changed(
    worker: &mut Stack<impl SessionHost>,
    id: ConnId,
    reply_id: ReplyId,
    answer: &[u8],
) {
    match read_answer(answer) {
        Some((known, reply))
            if reply != SWAP_BEGUN && !mutation::active(Mutation::SwapInOnePhase) =>
        {
            handler::begin(worker, Sequel::Change(id, reply_id, answer.to_vec()), known.version);
        }
        _ => reply_to_change(worker, id, reply_id, answer),
    }
}

/// Answers a client whose change is committed, once every worker of this node knows it.
pub fn reply_to_change<H: SessionHost>(
    worker: &mut Stack<H>,
    id: ConnId,
    reply_id: ReplyId,
    answer: &[u8],
) {
    let Some(mut client) = worker.sessions.clients.connected.remove(&id) else { return };
    let conn = &mut client.conn;
    if conn.held_reply.is_none() {
        conn.output.fill(reply_id, Vec::new());
    }
    conn.parked = None;
    match read_answer(answer) {
        Some((known, reply)) if reply == SWAP_BEGUN => {
            let (reply_id, swap) = (conn.output.reserve(0), known.definitions.swaps().last_id());
            conn.parked = Some(Parked::Reply(reply_id));
            worker.sessions.swaps.wait(id, reply_id, swap, worker.cx.turn.now.mono);
        }
        Some((known, reply)) => H::ask(worker, conn, &Question::Functions { known, reply }),
        None => conn.end_change(b"-ERR invalid answer from another node\r\n"),
    }
    if conn.parked.is_none() {
        worker.sessions.clients.resumed.push(id);
    }
    put_back(worker, client);
}
