//! MULTI, EXEC, DISCARD, WATCH and UNWATCH.
//!
//! A transaction holds the shards of all its keys while it executes, so nothing comes between its
//! commands; what they change reaches the journal in one frame, so a crash keeps all of it or
//! nothing. A failure of the server aborts it without effect (`node-executor/src/atomic_unit.rs`).

pub mod definition_changes;
pub mod local_commands;
mod own_messages;
pub mod questions;

use crate::byzantine;
use crate::clients::memory;
use crate::conn::{Conn, Multi, Watched};
use crate::dispatch::jobs::{is_exec_loaded, may_use, park, park_aside, run_server_command};
use crate::host::{HasSessions, SessionHost};
use crate::notify::tracking::handler::{changes_tracking, note_queued_read};
use crate::routing::redirects::is_in_slot;
use crate::routing::{exec_replicated, watch_replicated};
use crate::transaction::own_messages::OwnMessages;
use quorate_base::ShardId;
use quorate_data::command::{Channels, flag};
use quorate_data::{Error, Spec, database};
use quorate_node_context::call::{Call, Mode};
use quorate_node_context::command::Command;
use quorate_node_context::functions::KEY;
use quorate_node_context::rights::{Access, check_access_inside};
use quorate_node_context::stack::Stack;
use quorate_node_executor::atomic_unit::{abort_text, publish_at_commit};
use quorate_node_executor::databases::key_names;
use quorate_node_executor::execute::{Dependencies, await_memory, execute_in_unit, hold_reply};
use quorate_node_executor::handlers::space_rules;
use quorate_node_executor::jobs::Work;
use quorate_node_executor::jobs::blocked::release_waiter;
use quorate_node_executor::participant::definitions::CHANGE;
use quorate_node_executor::read_set::listings;
use quorate_node_executor::shard_list::{ShardList, shards_of};
use quorate_node_executor::writable::check_all_writable;
use quorate_node_replica::handlers::loader;
use quorate_node_replica::log_outputs::bound_turn;
use quorate_node_replica::shards::Shards;
use quorate_node_replica::shards::lending::Release;
use quorate_node_router::division::CROSS_SLOT;
use quorate_protocol::request::Args;
use quorate_resp::error_reply;

const SWAPPED: &str = "EXECABORT Transaction discarded because of: SWAPDB renumbered the databases \
                       while its commands were queued";

pub fn discard(worker: &mut Stack<impl HasSessions>, conn: &mut Conn, _: &[&[u8]]) {
    if conn.end_multi().is_none() {
        conn.error("ERR DISCARD without MULTI");
        return;
    }
    unwatch_all(worker, conn);
    conn.reply().ok();
}

pub fn unwatch(worker: &mut Stack<impl HasSessions>, conn: &mut Conn, _: &[&[u8]]) {
    unwatch_all(worker, conn);
    conn.reply().ok();
}

pub fn watch(worker: &mut Stack<impl SessionHost>, conn: &mut Conn, args: &[&[u8]]) {
    if conn.multi.is_some() {
        conn.error("ERR WATCH inside MULTI is not allowed");
        return;
    }
    let inside = conn.selected.inside;
    let keys: Vec<Vec<u8>> = args[1..].iter().map(|key| database::key(inside, key)).collect();
    let args: Vec<&[u8]> = [args[0]].into_iter().chain(keys.iter().map(Vec::as_slice)).collect();
    let Some(Command::Server(spec)) = worker.cx.commands.get(args[0]) else {
        unreachable!("WATCH is a server command")
    };
    let checked = key_names::check(worker.replicas.shards.db.map(), spec, &args);
    let cost = keys.iter().map(|key| memory::cost(key, 2)).sum();
    match checked.and_then(|()| conn.charges().admit(&worker.cx.settings.memory, cost)) {
        Ok(()) => {
            conn.memory.watched += cost;
            watch_keys(worker, conn, &args[1..]);
        }
        Err(text) => conn.error(text),
    }
}

fn watch_keys(worker: &mut Stack<impl SessionHost>, conn: &mut Conn, keys: &[&[u8]]) {
    if let Err(text) = space_rules(&worker.cx).check_watched_spaces(keys) {
        return conn.error(&text);
    }
    if worker.cx.topology.in_cluster() {
        return watch_replicated(worker, conn, keys);
    }
    let mut shards: ShardList =
        keys.iter().map(|key| worker.replicas.shards.db.map().place(key).shard).collect();
    shards.sort_unstable();
    shards.dedup();
    if !may_use(worker, conn, &shards) {
        park(worker, conn, Work::Watch(Args::new(keys)), &shards);
    } else if worker.replicas.shards.are_resident(&shards)
        || loader(worker).are_heads_loaded(&shards, keys)
    {
        watch_here(worker, conn, keys);
    } else {
        park_aside(worker, conn, Work::Watch(Args::new(keys)), &shards);
    }
}

pub fn exec(worker: &mut Stack<impl SessionHost>, conn: &mut Conn, _: &[&[u8]]) {
    if conn.multi.is_none() {
        conn.error("ERR EXEC without MULTI");
        return;
    }

    let alone = !worker.cx.topology.in_cluster();
    let multi = conn.multi.as_ref().expect("EXEC follows MULTI");
    let changes_definitions =
        multi.queued.iter().any(|it| definition_changes::is_change(worker, it));
    let mut slot = None;
    let mut queued = multi.queued.iter();
    let refused = if conn.one_slot
        && !queued.all(|(command, args)| is_in_slot(&mut slot, *command, &args.slices()))
    {
        Some(CROSS_SLOT.into())
    } else if multi.aborted {
        Some("EXECABORT Transaction discarded because of previous errors.".into())
    } else if multi.swapped {
        Some(SWAPPED.into())
    } else if let Err(text) = space_rules(&worker.cx)
        .check_queued_spaces(&multi.queued, conn.watched.iter().map(|it| it.key.clone()))
    {
        Some(text)
    } else {
        // In a cluster the shard's leader checks this.
        let commands = multi.queued.iter().map(|(command, args)| (*command, args.memory_bytes()));
        let change = changes_definitions.then_some((Command::Data(&CHANGE), 0));
        let commands = commands.chain(change);
        let refused = if alone { check_all_writable(worker, commands).err() } else { None };
        // ACL rules may have changed since the command was queued.
        let denied = |(command, args): &(Command, Args)| {
            if let Err(denied) = check_access_inside(&conn.access, *command, args) {
                return Some(quorate_node_context::rights::refusal(&conn.user, &denied));
            }
            // A queued script carries its user, unless that user was unrestricted at the time.
            let is_unknown = command.is(flag::BY_SHA) && args.slices()[1].is_empty();
            let is_free = command.is(flag::SCRIPT) && !command.is(flag::INTERNAL) && !is_unknown;
            let is_bound = matches!(conn.access, Access::Bound(_));
            (is_free && is_bound).then(|| "NOPERM The rules of this user have changed".into())
        };
        let refused = refused.or_else(|| multi.queued.iter().find_map(denied));
        refused.map(|why| error_reply!("EXECABORT Transaction discarded because of: {why}"))
    };
    if let Some(text) = refused {
        conn.end_multi();
        unwatch_all(worker, conn);
        conn.error(&text);
        return;
    }
    if let Some(space) = conn.byzantine.watched.as_ref().map(|it| &it.0).or(multi.byzantine.first())
    {
        return byzantine::requests::exec(&space.clone(), worker, conn);
    }
    let mut shards = ShardList::new();
    let mut some = ShardList::new();
    for (command, args) in &multi.queued {
        if let Command::Data(spec) = command {
            some.clear();
            let args = args.slices();
            shards_in_exec(worker, spec, &args, &mut some);
            listings::omit_eventual(worker, (spec, &args), &mut some);
            shards.extend_from_slice(&some);
        }
    }
    shards.extend(conn.watched.iter().map(|w| worker.replicas.shards.db.map().place(&w.key).shard));
    if alone && changes_definitions {
        shards.push(worker.replicas.shards.db.map().place(KEY).shard);
    }
    shards.sort_unstable();
    shards.dedup();
    if worker.cx.topology.in_cluster() {
        return exec_replicated(worker, conn, &shards, changes_definitions);
    }
    if !may_use(worker, conn, &shards) {
        return park(worker, conn, Work::Exec, &shards);
    }
    if is_exec_loaded(worker, conn, &shards) {
        execute_queued(worker, conn, &shards);
        if worker.executor.scripts.take_retry().is_none() {
            return;
        }
    }
    park_aside(worker, conn, Work::Exec, &shards);
}

/// A standalone node cannot rerun a transaction whose script turns out to need a shard that another worker
/// has, or a job has claimed. So the script gets its whole database.
fn shards_in_exec(
    worker: &mut Stack<impl HasSessions>,
    spec: &Spec,
    args: &[&[u8]],
    out: &mut ShardList,
) {
    if spec.is(flag::SCRIPT) && !worker.cx.topology.in_cluster() {
        out.extend(worker.replicas.shards.db.map().shards_of(database::of_command(args)));
    } else {
        shards_of(worker, spec, args, out);
    }
}

/// Executes what the client queued, or leaves it for a retry. All shards that it needs are here.
pub(crate) fn execute_queued(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    shards: &[ShardId],
) {
    bound_turn(worker);
    for &shard in shards {
        worker.replicas.shards.touch(&mut worker.cx.turn, shard);
    }
    let selected = conn.selected;
    let multi = conn.end_multi().expect("EXEC was seen to follow MULTI");
    let watched = std::mem::take(&mut conn.watched);
    let shards_here = &mut worker.replicas.shards;
    let is_broken = watched.iter().any(|w| {
        let shard = shards_here.db.map().place(&w.key).shard;
        // A key that expired since it was watched counts as changed.
        shards_here.db.shard(shard).interest().has_changed(&w.key, w.token)
            || w.live && !is_live(shards_here, &w.key)
    });
    if is_broken {
        conn.reply().null_array();
    } else {
        execute_atomically(worker, conn, &multi, shards);
    }
    if worker.executor.scripts.needs_retry() {
        (conn.multi, conn.watched, conn.selected) = (Some(multi), watched, selected);
        return;
    }
    for w in watched {
        let shard = worker.replicas.shards.db.map().place(&w.key).shard;
        worker.replicas.shards.db.shard(shard).interest().unwatch(&w.key);
    }
}

fn execute_atomically(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    multi: &Multi,
    shards: &[ShardId],
) {
    if !worker.cx.topology.in_cluster()
        && multi.queued.iter().any(|it| definition_changes::is_change(worker, it))
    {
        definition_changes::begin(worker, conn);
    }
    let (start, proto) = (conn.output.mark(), conn.proto);
    conn.in_exec = true;
    let result = run_queued(worker, conn, &multi.queued, shards);
    if worker.cx.functions.is_staging() {
        definition_changes::end(worker, result.is_ok());
    }
    if let Err(failure) = result {
        worker.executor.unit.roll_back(&mut worker.replicas.shards.db);
        (conn.selected, conn.proto) = (multi.began_in, proto);
        conn.output.buffer().truncate(start);
        conn.questions = Default::default();
        // Other commands have effects that no rollback undoes.
        if multi.queued.iter().all(|(command, _)| match command {
            Command::Data(_) => true,
            Command::Server(spec) => spec.channels == Channels::Published,
        }) {
            await_memory(worker, shards, multi.queued.iter().map(|(_, args)| args));
        }
        if worker.executor.scripts.needs_retry() {
            conn.in_exec = false;
            return;
        }
        conn.error(&abort_text(true, &failure));
    }
    conn.in_exec = false;
    conn.end_caching_mark();
    conn.questions.cut(conn.output.buffer());
    if conn.questions.are_due() {
        let rest = conn.output.reserve(0);
        conn.output.fill(rest, Vec::new());
        questions::begin(worker, conn, rest);
    }
}

/// Executes the commands and writes the reply. A failure leaves the atomic unit open.
fn run_queued(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    queued: &[(Command, Args)],
    shards: &[ShardId],
) -> Result<(), Error> {
    let (start, mut dependencies) = (conn.output.mark(), Dependencies::new());
    conn.reply().array(queued.len());
    // Only data commands can fail, so the unit ends with the last one.
    let last = queued.iter().rposition(|(command, _)| matches!(command, Command::Data(_)));
    if last.is_some() {
        worker.executor.unit.begin();
    }
    let (mut may_track_now, mut own_messages) = (false, OwnMessages::default());
    for (at, (command, args)) in queued.iter().enumerate() {
        let args = args.slices();
        may_track_now |= changes_tracking(*command);
        if may_track_now {
            note_queued_read(worker, conn, *command, &args);
        }
        match command {
            Command::Data(spec) => {
                let mut list = ShardList::new();
                shards_in_exec(worker, spec, &args, &mut list);
                // Since EXEC waited for its shards another client may have shown that a script
                // needs more.
                list.retain(|shard| shards.contains(shard));
                let mode = Mode { in_transaction: true, ..Mode::default() };
                let (proto, now) = (conn.proto, worker.cx.turn.now.wall);
                let call = Call { spec, args: &args, shards: &list, proto, now, mode };
                execute_in_unit(worker, &mut conn.output, &call, &mut dependencies)?;
            }
            Command::Server(spec)
                if spec.channels == Channels::Published
                    && (worker.executor.unit.is_open() || worker.cx.functions.is_staging()) =>
            {
                conn.reply().int(publish_at_commit(worker, spec, &args));
            }
            Command::Server(spec) => {
                use Channels::{Subscribed, SubscribedPatterns, Unsubscribed};
                // Staged definitions may revoke a subscription, so they come before all messages.
                if matches!(spec.channels, Subscribed | SubscribedPatterns | Unsubscribed)
                    && !worker.cx.functions.is_staging()
                {
                    own_messages.collect(worker, conn.id);
                }
                run_server_command(worker, conn, spec, &args);
                conn.questions.note_offset(conn.output.mark());
            }
        }
        if last == Some(at) {
            std::mem::take(&mut own_messages).commit(worker, conn.id);
            hold_reply(&mut worker.replicas.shards, &mut conn.output, start, &dependencies);
        }
    }
    Ok(())
}

/// Watches keys whose shards are here.
pub(crate) fn watch_here(worker: &mut Stack<impl HasSessions>, conn: &mut Conn, keys: &[&[u8]]) {
    for key in conn.unwatched(keys) {
        let shard = worker.replicas.shards.db.map().place(key).shard;
        worker.replicas.shards.touch(&mut worker.cx.turn, shard);
        let live = is_live(&mut worker.replicas.shards, key);
        let token = worker.replicas.shards.db.shard(shard).interest().watch(key);
        conn.watched.push(Watched { key: key.to_vec(), token, live });
    }
    conn.reply().ok();
}

/// Whether `key` exists. A table that cannot be read counts as a change later, when a command
/// reports it.
fn is_live(shards: &mut Shards, key: &[u8]) -> bool {
    let shard = shards.db.map().place(key).shard;
    shards.db.shard(shard).watch_token(key).is_ok_and(|(is_live, _)| is_live)
}

/// Forgets all watched keys of a client.
pub fn unwatch_all(worker: &mut Stack<impl HasSessions>, conn: &mut Conn) {
    conn.byzantine.watched = None;
    if worker.cx.topology.in_cluster() {
        // A cluster compares tokens at EXEC, so shards keep no watch state.
        return conn.watched.clear();
    }
    for w in std::mem::take(&mut conn.watched) {
        let shard = worker.replicas.shards.db.map().place(&w.key).shard;
        release_waiter(worker, Release { shard, key: w.key, worker: worker.cx.id, job: None });
    }
}
