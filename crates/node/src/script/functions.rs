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
//! The reply also waits for all reachable nodes (`cluster/rollout.rs`). A forwarded call carries
//! the sender's version of the libraries, and a leader with an older one makes the sender retry.

use crate::clients::conn::{Conn, Parked};
use crate::clients::databases::worker::follow_numbers;
use crate::clients::swap::follow_swaps;
use crate::membership::rollout::{Sequel, worker as rollout};
use crate::redis_sync::follow_authority;
use crate::script::commands::name_since;
use crate::script::{learn_script, script_limits};
use crate::server_commands::ask::ask;
use crate::server_commands::config::follow_settings;
use crate::server_commands::membership::ask_meta;
use crate::users::rights::follow_users;
use crate::worker::dispatch::check_writable;
use crate::worker::routing::ask_shard;
use crate::worker::{WorkerState, put_back};
use quorate_base::mutation::Mutation;
use quorate_base::{ShardId, mutation};
use quorate_cluster::definitions::{Change, Definitions, Known, Numbers, SWAP_BEGUN, Version};
use quorate_cluster::libraries::{Function, Libraries, Library, Policy};
use quorate_cluster::swaps::SwapOutcome;
use quorate_cluster::{Feature, libraries};
use quorate_data::command::{Keys, Trait, flag};
use quorate_data::{Ctx, Error, Keyspace, Spec, database};
use quorate_node_context::command::{Command, SINCE};
use quorate_node_context::functions::KEY;
use quorate_node_context::functions::staging::UNREADABLE;
use quorate_node_context::rights::Rights;
use quorate_protocol::ids::{ConnId, ReplyId, home};
use quorate_protocol::message::{Forwarded, Message, Question};
use quorate_protocol::peer::answer::NewDefinitions;
use quorate_protocol::peer::message::Body;
use quorate_protocol::replies;
use quorate_protocol::request::Args;
use quorate_resp::{ErrorReply, Proto};
use quorate_script::header::flag_of;
use quorate_script::{Limits, Registered, header};
use std::sync::Arc;

const SWAP_PENDING: &str = "TRYAGAIN This SWAPDB has not ended yet; ask for its outcome again";

/// The internal command that changes the definitions stored in a shard.
pub(crate) const INTERNAL: Spec =
    Spec::write("function|change", 3, Keys::FIRST, change_definitions)
        .with(flag::NOSCRIPT | flag::INTERNAL);

/// `function|change KEY change`, at the shard that keeps the libraries.
fn change_definitions(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let newer = Error::text(UNREADABLE);
    let shard = ctx.db.map().place(args[1]).shard;
    let keyspace = ctx.db.shard(shard);
    let mut definitions = Definitions::decode(keyspace.metadata().1).ok_or(newer.clone())?;
    let change = Change::decode(args[2]).ok_or(newer)?;
    let reply = change.reply();
    change.apply(&mut definitions)?;
    store(keyspace, &definitions);
    let (index, bytes) = keyspace.metadata();
    ctx.reply
        .raw(&NewDefinitions { version: (0, index), reply: &reply, definitions: bytes }.encode());
    Ok(())
}

/// Stores the definitions of a standalone node or a static cluster, if they differ.
pub(crate) fn store(keyspace: &mut Keyspace, definitions: &Definitions) {
    if Definitions::decode(keyspace.metadata().1).as_ref() != Some(definitions) {
        keyspace.set_metadata(&definitions.encode());
    }
}

/// The reply to `QUORATE OUTCOME` for a change with these recorded [`NewDefinitions`].
pub(crate) fn outcome_of_change(current: &Known, answer: &[u8]) -> Vec<u8> {
    let Some((after, reply)) = read_answer(answer) else { return replies::forgotten() };
    if reply != SWAP_BEGUN {
        return replies::executed(&reply);
    }
    match current.definitions.swaps().outcome(after.definitions.swaps().last_id()) {
        SwapOutcome::Committed => replies::executed(b"+OK\r\n"),
        SwapOutcome::Aborted => replies::not_executed(),
        SwapOutcome::Pending => replies::error(SWAP_PENDING),
        SwapOutcome::Forgotten => replies::forgotten(),
    }
}

/// Decodes [`NewDefinitions`], and returns them with the client's reply.
pub(crate) fn read_answer(answer: &[u8]) -> Option<(Known, Vec<u8>)> {
    let NewDefinitions { version, reply, definitions } = NewDefinitions::decode(answer)?;
    Some((Known { version, definitions: Definitions::decode(definitions)? }, reply.to_vec()))
}

fn show_version(version: Version) -> String {
    format!("{}-{}", version.0, version.1)
}

/// The first argument of an internal call: `source-number[:databases][ user]`.
struct Since<'a> {
    /// The sender's version of functions and users.
    version: Version,
    /// The sender's database numbering.
    numbers: Option<Numbers>,
    /// The calling user, if restricted.
    user: Option<&'a [u8]>,
}

impl<'a> Since<'a> {
    fn parse(text: &'a [u8]) -> Option<Self> {
        let end = text.iter().position(|byte| *byte == b' ');
        let (known, user) = text.split_at(end.unwrap_or(text.len()));
        let known = std::str::from_utf8(known).ok()?;
        let (version, numbers) = known.split_once(':').unwrap_or((known, ""));
        let (source, number) = version.split_once('-')?;
        let version = (source.parse().ok()?, number.parse().ok()?);
        Some(Self { version, numbers: Numbers::parse(numbers), user: user.get(1..) })
    }
}

/// The restricted user that a call names, if it has left its client's worker.
pub(crate) fn user_of_call(args: &Args) -> Option<Vec<u8>> {
    let has_since = args.first().ends_with(SINCE.as_bytes());
    let since = has_since.then(|| Since::parse(args.slices()[1])).flatten()?;
    since.user.map(<[u8]>::to_vec)
}

/// Installs these definitions if they are newer.
pub(crate) fn follow_functions(worker: &mut WorkerState, known: &Known) {
    if known.version <= worker.cx.functions.known.version {
        return;
    }
    assert!(!worker.cx.functions.is_staging(), "staging ends within its step");
    if known.definitions.users != worker.cx.functions.known.definitions.users {
        crate::worker::users::on_changed(worker, known.version);
    }
    follow_users(worker, &known.definitions);
    follow_settings(worker, &known.definitions.settings);
    follow_numbers(worker, known.definitions.numbers());
    follow_swaps(worker, known.definitions.swaps());
    follow_authority(worker, known.definitions.authority());
    worker.cx.functions.replace_definitions(known.definitions.clone());
    worker.cx.functions.known.version = known.version;
    worker.cx.functions.wide.clear();
    rollout::confirm_known(worker);
}

pub(crate) fn broadcast_definitions(worker: &mut WorkerState, known: &Known) {
    follow_functions(worker, known);
    let own = worker.cx.id;
    for worker_id in (0..worker.cx.config.workers).filter(|worker_id| *worker_id != own) {
        worker.cx.turn.send(worker_id, Message::Functions(known.clone()));
    }
}

/// Sends a shard's definitions to every worker if they are new and committed.
pub(crate) fn check_functions(worker: &mut WorkerState, shard: ShardId) {
    let Some(keyspace) = worker.replicas.shards.db.get(shard) else { return };
    let (index, bytes) = keyspace.metadata();
    if index == 0
        || (0, index) <= worker.cx.functions.known.version
        || index > worker.replicas.shards.commit_index(shard)
    {
        return;
    }
    if worker.cx.topology.in_cluster() && Definitions::decode(bytes).is_none() {
        // Written by a newer release. Safe to ignore, since a static cluster has no users.
        return;
    }
    broadcast_definitions(worker, &Known::read((0, index), bytes));
}

/// Installs the definitions from a cluster map.
pub(crate) fn follow_map_functions(worker: &mut WorkerState, (version, bytes): &(u64, Vec<u8>)) {
    if *version > 0 {
        follow_functions(worker, &Known::read((1, *version), bytes));
    }
}

/// Whether a request needs newer definitions than this worker has.
pub(crate) fn lags_behind(worker: &WorkerState, body: &Body) -> bool {
    body.commands().iter().any(|args| lacks_functions(worker, args))
}

/// Whether a command needs newer definitions than this worker has.
pub(crate) fn lacks_functions(worker: &WorkerState, args: &Args) -> bool {
    args.first().ends_with(SINCE.as_bytes())
        && Since::parse(args.slices()[1])
            .is_some_and(|since| since.version > worker.cx.functions.known.version)
}

/// Formats the [`Since`] argument of a forwarded call.
pub(super) fn since(worker: &WorkerState, version: Version) -> String {
    let mut since = show_version(version);
    if sends_numbers(worker) {
        since = since + ":" + &worker.cx.databases.numbers.show();
    }
    since
}

/// Whether forwarded scripts carry the database numbering.
pub(super) fn sends_numbers(worker: &WorkerState) -> bool {
    worker.cx.topology.is_dynamic() && worker.cx.topology.has(Feature::DatabaseNumbers)
}

/// Returns the caller's database numbering, which may differ from this node's.
pub(super) fn numbers_of_caller(worker: &WorkerState, spec: &Spec, args: &[&[u8]]) -> Numbers {
    let since = spec.is(flag::INTERNAL).then(|| Since::parse(args[1])).flatten();
    since.and_then(|since| since.numbers).unwrap_or(worker.cx.databases.numbers)
}

/// Returns the calling user's permissions; `None` if unrestricted.
pub(super) fn rights_of_caller(
    worker: &mut WorkerState,
    spec: &Spec,
    args: &[&[u8]],
) -> Result<Option<Arc<Rights>>, Error> {
    let since = spec.is(flag::INTERNAL).then(|| Since::parse(args[1])).flatten();
    let Some(name) = since.and_then(|since| since.user) else { return Ok(None) };
    let user = worker.cx.functions.known.definitions.users.get(name).cloned();
    let user = user.ok_or(Error::text("ERR The user who called the script has been deleted"))?;
    Ok(Some(worker.cx.functions.rights_of(&worker.cx.commands, &user)))
}

/// Caches the script of a restricted user's queued `EVAL` or `SCRIPT LOAD`, because a later `EVALSHA`
/// of the transaction is rewritten when it is queued.
pub(crate) fn learn_queued_script(worker: &mut WorkerState, command: Command, args: &[&[u8]]) {
    let is_eval =
        command.is(flag::SCRIPT) && !command.is(flag::FUNCTION) && !command.is(flag::BY_SHA);
    let is_load = command.with_args(args).has(Trait::LoadsScript);
    if let Some(body) = args.get(if is_load { 2 } else { 1 }).filter(|_| is_eval || is_load) {
        // `EXEC` reports compile errors.
        let _ = learn_script(worker, body);
    }
}

/// Rewrites a script call to carry its restricted user. Returns `None` for an unknown SHA-1.
pub(crate) fn script_of_user(
    worker: &mut WorkerState,
    user: &[u8],
    command: Command,
    args: &[&[u8]],
) -> Option<Args> {
    let by_sha = command.is(flag::BY_SHA);
    let body = if by_sha { worker.executor.scripts.body(args[1])? } else { args[1].into() };
    let name = name_since(command.flags());
    let since = [since(worker, worker.cx.functions.known.version).as_bytes(), b" ", user].concat();
    let first: [&[u8]; 3] = [name.as_bytes(), &since, &body];
    Some(Args::new(&[&first, &args[2..]].concat()))
}

/// Rewrites an FCALL for forwarding to another node.
pub(super) fn travelling_call(worker: &WorkerState, spec: &Spec, args: &[&[u8]]) -> Option<Args> {
    if !worker.cx.topology.in_cluster() || spec.is(flag::INTERNAL) {
        return None;
    }
    let name = database::key(database::of_command(args), name_since(spec.flags).as_bytes());
    let since = since(worker, worker.cx.functions.known.version);
    let all: Vec<&[u8]> =
        [&*name, since.as_bytes()].into_iter().chain(args[1..].iter().copied()).collect();
    Some(Args::new(&all))
}

/// Looks up a function and its library's name.
pub(super) fn find_function(worker: &WorkerState, name: &[u8]) -> Option<(Vec<u8>, Function)> {
    let found = worker.cx.functions.known.definitions.libraries.function(name);
    found.map(|(library, function)| (library.to_vec(), function.clone()))
}

/// Returns a function's callback, loading its library into the engine if needed.
pub(super) fn callback(
    worker: &mut WorkerState,
    library: &[u8],
    function: &[u8],
    limits: Limits,
) -> Result<Registered, Error> {
    let execution = worker.router.transactions.read_set.as_ref().map(|it| it.execution);
    let mut engine = worker.executor.scripts.take_engine();
    let found =
        worker.cx.functions.instantiate(&mut engine, (library, function), limits, execution);
    worker.executor.scripts.put_engine(engine);
    let found = found?;
    found.ok_or(Error::text("ERR The library does not register this function any more"))
}

/// Builds the stored form of a library from its code.
fn read_library(worker: &mut WorkerState, code: &[u8]) -> Result<(Vec<u8>, Library), ErrorReply> {
    let limits = script_limits(worker);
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
pub(super) fn load_library(worker: &mut WorkerState, conn: &mut Conn, code: &[u8], replace: bool) {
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
        return conn.error(&format!("ERR Library '{name}' already exists"));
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
pub(super) fn restore_libraries(
    worker: &mut WorkerState,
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

pub(super) fn change_functions(
    worker: &mut WorkerState,
    conn: &mut Conn,
    change: libraries::Change,
) {
    submit_definitions(worker, conn, &Change::Libraries(change));
}

/// Proposes a change and parks the client until it commits. A transaction stages it instead.
pub(crate) fn submit_definitions(worker: &mut WorkerState, conn: &mut Conn, change: &Change) {
    let may_stage = worker.cx.functions.is_staging()
        && matches!(
            change,
            Change::Libraries(_)
                | Change::Users(_)
                | Change::NumberedUsers(_)
                | Change::Setting(..)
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
        && let Err(text) = check_writable(worker, Command::Data(&INTERNAL), bytes.len())
    {
        conn.error(&text);
    } else {
        send_change(worker, conn, bytes);
    }
}

/// Sends an encoded change to the shard that stores the definitions, and parks the client.
pub(crate) fn send_change(worker: &mut WorkerState, conn: &mut Conn, bytes: Vec<u8>) {
    if worker.replicas.shards.db.map().meta().is_some() {
        return ask_meta(worker, conn, quorate_cluster::Change::Functions(bytes), true);
    }
    let shard = worker.replicas.shards.db.map().place(KEY).shard;
    let args = Args::new(&[INTERNAL.name.as_bytes(), KEY, &bytes]);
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
    let forwarded = Forwarded { conn: conn.id, reply_id, args, proto: Proto::Resp2, user: None };
    worker.cx.turn.send(worker_id, Message::Forward(forwarded));
}

/// Handles the commit of a client's change.
pub(crate) fn on_functions_changed(
    worker: &mut WorkerState,
    id: ConnId,
    reply_id: ReplyId,
    answer: &[u8],
) {
    match read_answer(answer) {
        Some((known, reply))
            if reply != SWAP_BEGUN && !mutation::active(Mutation::SwapInOnePhase) =>
        {
            rollout::begin(worker, Sequel::Change(id, reply_id, answer.to_vec()), known.version);
        }
        _ => reply_to_change(worker, id, reply_id, answer),
    }
}

/// Answers a client whose change is committed, once every worker of this node knows it.
pub(crate) fn reply_to_change(
    worker: &mut WorkerState,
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
        Some((known, reply)) => ask(worker, conn, &Question::Functions { known, reply }),
        None => conn.end_change(b"-ERR invalid answer from another node\r\n"),
    }
    if conn.parked.is_none() {
        worker.sessions.clients.resumed.push(id);
    }
    put_back(worker, client);
}
