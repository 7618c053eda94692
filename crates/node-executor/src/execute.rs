//! Executes commands on local shards (`executor.rs`) and holds each reply until the entries that it
//! depends on commit.

use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::blocked::wake_waiters;
use crate::jobs::loading::data_calls;
use crate::output::Output;
use crate::script::run_script;
use crate::space_rules::{check_mergeable, check_timeless};
use quorate_base::{Index, ShardId};
use quorate_data::command::{Block, flag};
use quorate_data::commands::in_database;
use quorate_data::events::Classes;
use quorate_data::keyspace::LookUps;
use quorate_data::{Error, Spec, database};
use quorate_node_context::call;
use quorate_node_context::call::{Call, Done, Mode, TRANSACTION_TOO_LARGE};
use quorate_node_context::command::{Command, SINCE, ServerEntry};
use quorate_node_context::context::Context;
use quorate_node_context::databases::Selected;
use quorate_node_context::metrics::calls::Called;
use quorate_node_context::stack::Stack;
use quorate_node_replica::handlers::loader;
use quorate_node_replica::log_outputs::bound_turn;
use quorate_node_replica::shards::{Shards, Trace};
use quorate_protocol::calls::Caller;
use quorate_protocol::ids::{ConnId, NO_CONN};
use quorate_protocol::request::Args;
use quorate_resp::Proto;
use smallvec::SmallVec;

type SmallCounts = SmallVec<[usize; 4]>;

/// The uncommitted log entries that a reply depends on.
pub type Dependencies = SmallVec<[(ShardId, Index); 4]>;

/// Executes a data command on local shards and writes its reply to `output`, unless it blocks.
pub fn execute(
    worker: &mut Stack<impl ExecutorHost>,
    output: &mut Output,
    proto: Proto,
    spec: &Spec,
    args: &[&[u8]],
    shards: &[ShardId],
    mode: Mode,
) -> Option<Block> {
    bound_turn(worker);
    let (start, mut dependencies) = (output.mark(), Dependencies::new());
    let call = Call { spec, args, shards, proto, now: worker.cx.turn.now.wall, mode };
    let result = execute_unheld(worker, output, &call, &mut dependencies);
    hold_reply(&mut worker.replicas.shards, output, start, &dependencies);
    result.unwrap_or_default()
}

/// Executes a command of the open atomic unit. Fails if that must be aborted.
pub fn execute_in_unit(
    worker: &mut Stack<impl ExecutorHost>,
    output: &mut Output,
    call: &Call<'_>,
    dependencies: &mut Dependencies,
) -> Result<(), Error> {
    if worker.cx.turn.changed_bytes >= worker.cx.config.limits.transaction_bytes
        && call.spec.flags & flag::WRITES != 0
    {
        return Err(TRANSACTION_TOO_LARGE);
    }
    call.shards
        .iter()
        .for_each(|&shard| worker.executor.unit.enlist(&mut worker.replicas.shards.db, shard));
    match execute_unheld(worker, output, call, dependencies) {
        Err(error) if error.is_failure() => Err(error),
        _ => Ok(()),
    }
}

/// Executes a command and writes its reply, also for an error. The caller must hold the reply.
#[inline]
fn execute_unheld<H: ExecutorHost>(
    worker: &mut Stack<H>,
    output: &mut Output,
    call: &Call<'_>,
    dependencies: &mut Dependencies,
) -> Result<Option<Block>, Error> {
    let Call { spec, args, shards, proto, .. } = *call;
    for &shard in shards {
        worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    }
    let start = output.mark();
    let before: SmallCounts =
        shards.iter().map(|&s| worker.replicas.shards.batch_bytes(s)).collect();
    let author = output.client.filter(|client| H::uses_noloop(worker, *client));
    let before_it =
        worker.replicas.shards.db.change_for(author.map(|client| (worker.cx.links.node, client)));
    let result = run_call(worker, call, output.buffer());
    worker.replicas.shards.db.change_for(before_it);
    if worker.executor.scripts.is_rolled_back() {
        call::discard(output.buffer(), start);
    } else if !matches!(result, Ok(Some(_))) {
        if let Err(error) = &result {
            call::refuse(output.buffer(), start, proto, error);
        }
        let caller = Caller::Owner(output.owner);
        note_call(worker, spec, args, &output.buffer()[start..], Some(caller));
    }
    for (&shard, &before) in shards.iter().zip(&before) {
        note_use(worker, shard, before, dependencies);
    }
    if spec.flags & flag::SCRIPT != 0 {
        for (shard, before) in std::mem::take(&mut worker.executor.scripts.widened) {
            note_use(worker, shard, before, dependencies);
        }
    }
    result
}

/// Adds what a command changed or read in `shard` to its reply's dependencies, and wakes the
/// clients that wait for its changes.
#[inline]
fn note_use(
    worker: &mut Stack<impl HasExecutor>,
    shard: ShardId,
    before: usize,
    dependencies: &mut Dependencies,
) {
    let Trace { changed, observed } =
        worker.replicas.shards.trace(&mut worker.cx.turn, shard, before);
    let latest = worker.replicas.shards.latest_index(shard);
    let index = if changed { latest } else { observed.min(latest) };
    if index > worker.replicas.shards.commit_index(shard) && !dependencies.contains(&(shard, index))
    {
        dependencies.push((shard, index));
    }
    if changed {
        wake_waiters(worker, shard);
    }
}

/// Holds the output from `start` until `dependencies` commit.
#[inline]
pub fn hold_reply(
    shards: &mut Shards,
    output: &mut Output,
    start: usize,
    dependencies: &Dependencies,
) {
    for &(shard, index) in dependencies {
        if output.hold(start, shard, index) {
            shards.await_commit(shard, index, output.owner);
        }
    }
}

/// Executes a command whose keys are all in `shard`, whatever the map says.
pub fn execute_in(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    proto: Proto,
    spec: &Spec,
    args: &[&[u8]],
    mode: Mode,
    caller: Option<Caller>,
) -> (Done, Option<Block>) {
    let (done, result) = try_in(worker, shard, proto, spec, args, mode, caller);
    (done, result.unwrap_or_default())
}

/// Like [`execute_in`], but also returns the error that it has replied with.
#[inline]
pub(crate) fn try_in(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    proto: Proto,
    spec: &Spec,
    args: &[&[u8]],
    mode: Mode,
    caller: Option<Caller>,
) -> (Done, Result<Option<Block>, Error>) {
    worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    let before = worker.replicas.shards.batch_bytes(shard);
    let keyspace = worker.replicas.shards.db.shard(shard);
    if keyspace.keeps_earlier() && spec.flags & flag::WRITES != 0 {
        call::keys_of(spec, args).iter().for_each(|key| keyspace.copy_before_write(key));
    }
    let now = keyspace.command_time();
    let pinned = worker.replicas.shards.db.pin(Some(shard));
    let call = Call { spec, args, shards: &[shard], proto, now, mode };
    let mut reply = Vec::new();
    let result = run_call(worker, &call, &mut reply);
    worker.replicas.shards.db.pin(pinned);
    if let Err(error) = &result {
        call::refuse(&mut reply, 0, proto, error);
    }
    if !matches!(result, Ok(Some(_))) && !worker.executor.scripts.is_rolled_back() {
        note_call(worker, spec, args, &reply, caller);
    }
    let Trace { changed, observed } =
        worker.replicas.shards.trace(&mut worker.cx.turn, shard, before);
    (Done { reply, changed, observed }, result)
}

/// Executes a command or script on the current data, which may be a read set, and appends the
/// reply to `out`. The caller writes the reply for an error.
#[inline]
pub(crate) fn run_call(
    worker: &mut Stack<impl ExecutorHost>,
    call: &Call<'_>,
    out: &mut Vec<u8>,
) -> Result<Option<Block>, Error> {
    let is_script = call.spec.flags & flag::SCRIPT != 0;
    let watch =
        worker.cx.config.script_watch.filter(|_| is_script || call.spec.may_be_slow(call.args));
    watch.iter().for_each(|read| worker.cx.turn.begin_timing(*read));
    if worker.executor.unit.begins_request() {
        worker.cx.settings.memory.begin_request();
    }
    let result = if is_script {
        run_script(worker, call, out).map(|()| None)
    } else {
        run_data_call(worker, call, out)
    };
    watch.iter().for_each(|read| worker.cx.turn.note_reading(read()));
    if result.is_err() && call.mode.may_miss {
        worker.executor.scripts.wants_data |=
            loader(worker).await_memory(call.shards, &[(call.spec, call.args)]);
    }
    result
}

/// Asks the caller to retry a transaction that has failed because others use the memory.
#[cold]
pub fn await_memory<'a>(
    worker: &mut Stack<impl HasExecutor>,
    shards: &[ShardId],
    commands: impl Iterator<Item = &'a Args>,
) {
    let calls = data_calls(&worker.cx, commands);
    worker.executor.scripts.wants_data = loader(worker).await_memory(shards, &calls);
}

/// Like [`run_call`], for commands other than scripts.
#[inline]
pub(crate) fn run_data_call(
    worker: &mut Stack<impl HasExecutor>,
    call: &Call<'_>,
    out: &mut Vec<u8>,
) -> Result<Option<Block>, Error> {
    worker.replicas.shards.usage.note_keys(call.spec, call.args);
    let reads = call.spec.flags & flag::READONLY != 0;
    if worker.cx.topology.has_eventual {
        if !reads {
            check_mergeable(worker, call.spec, call.args, call.shards)
                .map_err(|text| Error::Failure(text.into()))?;
        }
        if !worker.cx.clock.is_trusted() && !call.spec.is(flag::INTERNAL) {
            check_timeless(worker, call.spec, call.args)?;
        }
    }
    let before =
        if reads { worker.replicas.shards.look_ups(call.shards) } else { LookUps::default() };
    // Fetching a read set does not count as a key miss.
    let reports_misses = reads
        && worker.replicas.shards.db.wanted_events().classes.has(Classes::MISS)
        && !call.spec.is(flag::INTERNAL);
    if reports_misses {
        worker.replicas.shards.db.begin_reading(call.spec, call.args);
    }
    let done = call.run(
        &mut worker.replicas.shards.db,
        &mut worker.cx.turn.prng,
        &worker.cx.settings,
        out,
    );
    if reports_misses {
        worker.replicas.shards.db.end_reading(call.args);
    }
    if reads {
        let after = worker.replicas.shards.look_ups(call.shards);
        worker.cx.metrics.stats.keys_found += after.found - before.found;
        worker.cx.metrics.stats.keys_missed += after.missed - before.missed;
    }
    done
}

/// Records an executed data command in the statistics.
#[inline]
pub fn note_call(
    worker: &mut Stack<impl HasExecutor>,
    spec: &Spec,
    args: &[&[u8]],
    reply: &[u8],
    caller: Option<Caller>,
) {
    if let Some((spec, [key, moved])) = in_database::moved(spec, args) {
        // Report MOVE in the form that the client sent.
        let number =
            worker.cx.databases.database_inside(database::split(moved).0).number.to_string();
        let args = [b"MOVE", database::name(key), number.as_bytes()];
        return note_call(worker, spec, &args, reply, caller);
    }
    let caller = caller.or(worker.cx.metrics.calls.caller);
    // The client's node counts the errors that are whole replies.
    if let Some(error) = reply.strip_prefix(b"-")
        && (worker.executor.unit.is_open() || !matches!(caller, Some(Caller::Node(..))))
    {
        worker.cx.metrics.count_error(error);
    }
    let mut called = Called {
        name: spec.name,
        sub: "",
        flags: spec.flags,
        args,
        secret_from: None,
        failed: reply.first() == Some(&b'-'),
        reply_bytes: reply.len(),
        caller,
    };
    if !spec.subs.is_empty() {
        let sub = args.get(1).and_then(|name| spec.sub_named(name));
        called.sub = sub.map_or("", |sub| sub.name);
    }
    if spec.flags & flag::INTERNAL == 0 {
        return worker.cx.metrics.calls.called(&called);
    }
    // Report a forwarded script under its public name, without the internal argument. Other
    // internal commands are not reported.
    if let Some(name) = spec.name.strip_suffix(SINCE) {
        called.name = name;
        let args: SmallVec<[&[u8]; 8]> =
            [name.as_bytes()].into_iter().chain(args[2..].iter().copied()).collect();
        worker.cx.metrics.calls.called(&Called { args: &args, ..called });
    }
}

/// Executes a server command that no client of this worker has sent, and returns its reply.
pub(crate) fn execute_detached<H: ExecutorHost>(
    worker: &mut Stack<H>,
    spec: &'static ServerEntry,
    args: &[&[u8]],
    proto: Proto,
) -> Vec<u8> {
    let reply = H::run_server_command(worker, spec, args, proto, &mut Selected::default());
    note_server_call(&mut worker.cx, NO_CONN, spec, args, &reply);
    reply
}

/// Records an executed server command in the statistics.
pub fn note_server_call(
    cx: &mut Context,
    conn: ConnId,
    spec: &'static ServerEntry,
    args: &[&[u8]],
    reply: &[u8],
) {
    if cx.metrics.calls.take_skip() {
        return;
    }
    let error = reply.strip_prefix(b"-");
    error.inspect(|error| cx.metrics.count_error(error));
    let sub = args.get(1).and_then(|name| spec.sub_named(name));
    cx.metrics.calls.called(&Called {
        name: spec.name,
        sub: sub.map_or("", |sub| sub.name),
        flags: spec.flags,
        args,
        secret_from: Command::Server(spec).secret_from(args),
        failed: error.is_some(),
        reply_bytes: reply.len(),
        caller: Some(Caller::Client(cx.id, conn)),
    });
}
