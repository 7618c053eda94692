//! Lua scripts and functions: EVAL, FCALL and their variants.
//!
//! A script executes like any other command: synchronously, in memory, holding the shards of its
//! keys, with its effects in the turn's batch. Whether it writes is not known in advance, so it is
//! treated as a write ([`flag::MAY_REPLICATE`]).
//!
//! Every worker caches compiled scripts by SHA-1. A forwarded EVALSHA is rewritten to carry the
//! script's text, so the receiver need not have it cached; `node-router/src/script_digests.rs` keeps that off the
//! network. Functions execute in the same way but are persistent: see `node-context/src/functions.rs`.

pub mod cache;
pub mod calls;
pub mod host;
pub mod limits;
pub mod reads;
mod sources;
pub mod specs;
pub mod wanted_keys;

use crate::atomic_unit::LuaRuns;
use crate::host::{ExecutorHost, HasExecutor};
use crate::read_set::has_read_set;
use crate::script::calls::{
    callback, find_function, numbers_of_caller, rights_of_caller, since, travelling_call,
};
use crate::script::host::ScriptHost;
use quorate_cluster::definitions::Version;
use quorate_data::command::flag;
use quorate_data::{Error, Spec, database, parse};
use quorate_node_context::call::Call;
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::rights::Rights;
use quorate_node_context::stack::Stack;
use quorate_node_replica::maintenance::script_misses::Misses;
use quorate_protocol::request::Args;
use quorate_script::header::Flags;
use quorate_script::{Code, Limits, Run, RunError, header, sha1_hex};
use std::borrow::Cow;
use std::sync::Arc;

/// The length of a SHA-1 in hexadecimal digits.
const SHA_LEN: usize = 40;

const NOSCRIPT: Error = Error::text("NOSCRIPT No matching script. Please use EVAL.");

type Words<'a> = &'a [&'a [u8]];

/// Skips the extra argument of a `SINCE` call, so that positions match the public command.
pub fn own_args<'a>(spec: &Spec, args: Words<'a>) -> Words<'a> {
    if spec.is(flag::INTERNAL) { &args[1..] } else { args }
}

/// Splits a script's arguments into KEYS and ARGV.
fn split<'a>(args: Words<'a>, no_number: Error) -> Result<(Words<'a>, Words<'a>), Error> {
    let count = parse::integer(args[2]).ok_or(no_number)?;
    let rest = &args[3..];
    match usize::try_from(count) {
        Ok(count) if count <= rest.len() => Ok(rest.split_at(count)),
        Ok(_) => Err(Error::text("ERR Number of keys can't be greater than number of args")),
        Err(_) => Err(Error::text("ERR Number of keys can't be negative")),
    }
}

/// Strips the database prefixes from keys.
fn names<'a>(keys: Words<'a>) -> Cow<'a, [&'a [u8]]> {
    if keys.iter().any(|key| database::name(key).len() < key.len()) {
        keys.iter().map(|key| database::name(key)).collect()
    } else {
        keys.into()
    }
}

pub fn script_limits(cx: &Context) -> Limits {
    limits::of(&cx.functions.known.definitions.settings, &cx.config)
}

/// Executes a script and appends its reply to `out`, or gives the error
/// to reply.
pub(crate) fn run_script(
    worker: &mut Stack<impl ExecutorHost>,
    call: &Call<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let numbers = numbers_of_caller(&worker.cx, call.spec, call.args);
    let own = std::mem::replace(&mut worker.cx.databases.numbers, numbers);
    // A rollback would reset the library's variables.
    let may_miss = call.mode.may_miss && !call.spec.is(flag::FUNCTION);
    let earlier =
        may_miss.then(|| worker.replicas.maintenance.loading.scripts.take(call.args)).flatten();
    let prng =
        earlier.as_ref().map(|it| std::mem::replace(&mut worker.cx.turn.prng, it.prng.clone()));
    worker.executor.scripts.misses =
        earlier.or_else(|| may_miss.then(|| Misses::new(worker.cx.turn.prng.clone())));
    let result = run_script_here(worker, call, out);
    if let Some(misses) =
        worker.executor.scripts.misses.take().filter(|_| worker.executor.scripts.wants_data)
    {
        worker.replicas.maintenance.loading.scripts.put(call.args, misses);
    }
    if let Some(prng) = prng {
        worker.cx.turn.prng = prng;
    }
    worker.cx.databases.numbers = own;
    result
}

fn run_script_here(
    worker: &mut Stack<impl ExecutorHost>,
    call: &Call<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let Call { spec, args, proto, .. } = *call;
    let rights = rights_of_caller(&mut worker.cx, spec, args)?;
    let args = own_args(spec, args);
    if spec.is(flag::FUNCTION) {
        return run_function(worker, call, rights, out);
    }
    let by_sha = spec.is(flag::BY_SHA);
    if by_sha && args[1].len() != SHA_LEN {
        return Err(NOSCRIPT);
    }
    let (keys, rest) = split(args, Error::NotInteger)?;
    let keys = &*names(keys);
    let sha = if by_sha {
        cache::lowercase(args[1]).ok_or(NOSCRIPT)?
    } else {
        learn_script(worker, args[1])?.into()
    };
    let (script, flags) = worker.executor.scripts.script(&sha).ok_or(NOSCRIPT)?;
    let read_only = may_run(&worker.cx, flags, spec)?;
    let run = Run {
        name: &sha,
        keys,
        args: rest,
        proto,
        seed: worker.cx.turn.prng.next_u64(),
        limits: script_limits(&worker.cx),
    };
    if host::scouting(&mut worker.executor).is_some() {
        ScriptHost::new(worker, call, read_only, rights).scout(&run, |worker| {
            let body = worker.executor.scripts.body(sha.as_bytes())?;
            Some(Code::Script(body[header::script(&body).ok()?.1..].to_vec()))
        });
        return Ok(());
    }
    prepare_engine(worker, LuaRuns::Scripts);
    let mut engine = worker.executor.scripts.take_engine();
    let mut host = ScriptHost::new(worker, call, read_only, rights);
    let result = engine.run(&script, &run, &mut host, out);
    let end = host.finish(result);
    worker.executor.scripts.put_engine(engine);
    if worker.executor.scripts.wants_all {
        worker.executor.scripts.note_wide(&sha);
    }
    end
}

/// Returns the source of a script, or of a function's library.
fn source_of(worker: &Stack<impl HasExecutor>, call: &Call<'_>) -> Option<Vec<u8>> {
    let name = own_args(call.spec, call.args)[1];
    Some(if call.spec.is(flag::FUNCTION) {
        let (library, _) = find_function(&worker.cx, name)?;
        worker.cx.functions.known.definitions.libraries.0[&library].code[..].into()
    } else if call.spec.is(flag::BY_SHA) {
        worker.executor.scripts.body(name)?.to_vec()
    } else {
        name.to_vec()
    })
}

/// Executes an FCALL and appends its reply to `out`.
fn run_function(
    worker: &mut Stack<impl ExecutorHost>,
    call: &Call<'_>,
    rights: Option<Arc<Rights>>,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let (spec, args, proto) = (call.spec, own_args(call.spec, call.args), call.proto);
    let found = find_function(&worker.cx, args[1]);
    let (library, function) = found.ok_or(Error::text("ERR Function not found"))?;
    let (keys, rest) = split(args, Error::text("ERR Bad number of keys provided"))?;
    let keys = &*names(keys);
    let read_only = may_run(&worker.cx, function.flags, spec)?;
    let limits = script_limits(&worker.cx);
    let name = String::from_utf8_lossy(&function.name);
    let seed = worker.cx.turn.prng.next_u64();
    let run = Run { name: &name, keys, args: rest, proto, seed, limits };
    if host::scouting(&mut worker.executor).is_some() {
        ScriptHost::new(worker, call, read_only, rights).scout(&run, |worker| {
            let code = &worker.cx.functions.known.definitions.libraries.0[&library].code;
            Some(Code::Library(code[header::library(code).ok()?.1..].to_vec()))
        });
        return Ok(());
    }
    prepare_engine(worker, LuaRuns::Functions);
    if let Some(map) = worker.cx.topology.cluster_map().filter(|map| map.rule_index.has_rules) {
        // Only a declared key keeps the call from writing under another rule.
        let own = sources::Sources::of_call(&worker.cx.topology, call);
        worker
            .cx
            .functions
            .confine_variables(&library, |prefix| !keys.is_empty() && own.cover(map, prefix));
    }
    let callback = callback(worker, &library, &function.name, limits)?;
    let mut engine = worker.executor.scripts.take_engine();
    let mut host = ScriptHost::new(worker, call, read_only, rights);
    let result = engine.call(&callback, &run, &mut host, out);
    let sources = host.take_sources();
    let end = host.finish(result);
    worker.cx.functions.note_sources(&library, sources.prefixes());
    worker.executor.scripts.put_engine(engine);
    if worker.executor.scripts.wants_all {
        worker.cx.functions.note_wide(&function.name);
    }
    end
}

/// Removes from the engine what discarded runs have left there, before the next run.
fn prepare_engine(worker: &mut Stack<impl HasExecutor>, runs: LuaRuns) {
    // A run on a read set may be discarded later. It has variables of its own (`node-context/src/functions/instances.rs`).
    let is_tentative = has_read_set(&worker.executor);
    let (is_first, undone) =
        worker.executor.unit.begin_lua(if is_tentative { LuaRuns::Scripts } else { runs });
    if undone == LuaRuns::Functions {
        worker.cx.functions.reset_variables();
    }
    let engine = worker.executor.scripts.take_engine();
    if undone != LuaRuns::None {
        engine.restore_settings();
    } else if is_first {
        engine.save_settings();
    }
    worker.executor.scripts.put_engine(engine);
    if is_tentative {
        worker.executor.unit.undo_lua(LuaRuns::Scripts);
    }
}

/// Checks that a script's flags allow this call. Returns whether it must run read-only.
fn may_run(cx: &Context, flags: Flags, spec: &Spec) -> Result<bool, Error> {
    let read_only = spec.is(flag::READONLY);
    if flags.has(Flags::COMPATIBLE) {
        return Ok(read_only);
    }
    if flags.has(Flags::NO_CLUSTER) && cx.topology.in_cluster() {
        let text = "ERR Can not run script on cluster, 'no-cluster' flag is set.";
        return Err(Error::text(text));
    }
    let no_writes = flags.has(Flags::NO_WRITES);
    if read_only && !no_writes {
        let text = "ERR Can not execute a script with write flag using *_ro command.";
        return Err(Error::text(text));
    }
    Ok(no_writes)
}

/// Whether a command runs a script or function with the `no-writes` flag.
pub fn is_script_without_writes(
    worker: &Stack<impl HasExecutor>,
    command: Command,
    args: &[&[u8]],
) -> bool {
    if !command.is(flag::SCRIPT) || command.is(flag::INTERNAL) {
        return false;
    }
    let flags = if command.is(flag::FUNCTION) {
        find_function(&worker.cx, args[1]).map(|(_, function)| function.flags)
    } else if command.is(flag::BY_SHA) {
        worker.executor.scripts.flags(args[1])
    } else {
        header::script(args[1]).ok().map(|(flags, _)| flags)
    };
    flags.is_some_and(|flags| flags.has(Flags::NO_WRITES))
}

/// Compiles a script and caches it on all workers. Returns its SHA-1.
pub fn learn_script(worker: &mut Stack<impl HasExecutor>, body: &[u8]) -> Result<String, Error> {
    if let Some(sha) = worker.executor.scripts.digest_of(body) {
        return Ok(sha.to_owned());
    }
    let (sha, limits) = (sha1_hex(body), script_limits(&worker.cx));
    worker.executor.scripts.load(sha.clone(), body, &limits)?;
    worker.cx.turn.broadcast_question(
        &worker.cx.topology,
        &quorate_protocol::message::Question::LoadScript(body.to_vec()),
    );
    Ok(sha)
}

/// Whether a script is known to use undeclared keys of other workers.
pub(crate) fn needs_all_shards(
    worker: &Stack<impl HasExecutor>,
    spec: &Spec,
    args: &[&[u8]],
) -> bool {
    if worker.cx.topology.in_cluster() {
        return false;
    }
    if spec.is(flag::FUNCTION) {
        return worker.cx.functions.is_wide(own_args(spec, args)[1]);
    }
    if !worker.executor.scripts.has_wide() {
        return false;
    }
    if spec.is(flag::BY_SHA) {
        return cache::lowercase(args[1]).is_some_and(|sha| worker.executor.scripts.is_wide(&sha));
    }
    worker
        .executor
        .scripts
        .digest_of(own_args(spec, args)[1])
        .is_some_and(|sha| worker.executor.scripts.is_wide(sha))
}

/// Whether a call names an unknown SHA-1 or function. It then executes locally, to return the
/// error.
pub fn lacks_script(worker: &Stack<impl HasExecutor>, spec: &Spec, args: &[&[u8]]) -> bool {
    if spec.is(flag::FUNCTION) && !spec.is(flag::INTERNAL) {
        return find_function(&worker.cx, args[1]).is_none();
    }
    spec.is(flag::BY_SHA) && worker.executor.scripts.flags(args[1]).is_none()
}

/// Rewrites a script call for forwarding; `None` if it needs no change. Also caches the script
/// locally.
pub fn travelling_script(
    worker: &mut Stack<impl HasExecutor>,
    spec: &Spec,
    args: &[&[u8]],
) -> Option<Args> {
    if spec.flags & flag::SCRIPT == 0 {
        return None;
    }
    if spec.is(flag::FUNCTION) {
        return travelling_call(&worker.cx, spec, args);
    }
    let mut body = None;
    if spec.is(flag::BY_SHA) {
        body = Some(worker.executor.scripts.body(args[1])?);
    } else {
        // The executing worker reports compile errors.
        let _ = learn_script(worker, own_args(spec, args)[1]);
    }
    let says = worker.cx.topology.is_dynamic() && !spec.is(flag::INTERNAL);
    let since = says.then(|| since(&worker.cx, Version::default()));
    let name = match (&since, &body) {
        (Some(_), _) => specs::name_since(spec.flags),
        (None, Some(_)) => specs::by_text(spec),
        (None, None) => return None,
    };
    let name = database::key(database::of_command(args), name.as_bytes());
    let mut all: Vec<&[u8]> = vec![&name];
    all.extend(since.as_ref().map(String::as_bytes));
    all.push(body.as_deref().unwrap_or(args[1]));
    all.extend(&args[2..]);
    Some(Args::new(&all))
}

/// Applies `travelling_script` to a stored command.
pub fn travelling_args(worker: &mut Stack<impl HasExecutor>, args: Args) -> Args {
    let slices = args.slices();
    let Some(quorate_node_context::command::Command::Data(spec)) =
        worker.cx.commands.get(slices[0])
    else {
        drop(slices);
        return args;
    };
    let lent = travelling_script(worker, spec, &slices);
    drop(slices);
    lent.unwrap_or(args)
}

/// Converts the engine's result to a command result.
fn outcome(result: Result<(), RunError>, limits: &Limits) -> Result<(), Error> {
    match result {
        Ok(()) => Ok(()),
        Err(RunError::Failed(text)) => {
            Err(Error::owned(String::from_utf8_lossy(&text).into_owned()))
        }
        Err(RunError::Stopped(why)) => {
            Err(Error::Failure(limits::stopped_text(why, limits).into()))
        }
    }
}
