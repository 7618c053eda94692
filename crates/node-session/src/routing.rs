//! Routes a client's command to the home workers of its shards in a cluster.

pub mod archive;
pub mod discovery;
pub mod distributed;
pub mod fanout;
pub mod redirects;
pub mod scripts;
pub mod staleness;

use crate::conn::{Conn, Parked, Watched};
use crate::dispatch::jobs::execute_now;
use crate::host::{HasSessions, SessionHost};
use crate::pipeline::ordered;
use crate::routing::distributed::transaction;
use crate::routing::fanout::fan_out;
use crate::routing::redirects::redirect;
use crate::routing::scripts::route_script;
use crate::tokens::handler::note_used;
use crate::transaction::local_commands::LocalCommands;
use crate::transaction::{execute_queued, local_commands};
use quorate_base::ShardId;
use quorate_base::codec::Reader;
use quorate_cluster::Change;
use quorate_data::command::{KeyPositions, flag};
use quorate_data::{Spec, timeout};
use quorate_node_context::command::Command;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::rights::Access;
use quorate_node_context::stack::Stack;
use quorate_node_executor::script::travelling_args;
use quorate_node_executor::shard_list::{ShardList, refers_to_keys, shards_of};
use quorate_node_router::coordinator::choice;
use quorate_node_router::division::{
    check_pairs, divide_command, divide_exec, request_bytes, shards_of_keys,
};
use quorate_node_router::handlers::{driver, stale_reader};
use quorate_node_router::rerouting::request_from_shard;
use quorate_node_router::stale_reads::execution;
use quorate_protocol::ids::home;
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::Division;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_protocol::request_ids::ParsedId;

/// Routes a data command in a cluster.
pub(crate) fn route_replicated(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    spec: &'static Spec,
    args: &[&[u8]],
) {
    let mut positions = KeyPositions::new();
    if !spec.key_positions(args, &mut positions) {
        if !refers_to_keys(spec) {
            conn.works_without_keys = true;
            return fan_out(worker, conn, spec, args);
        }
        let shards = shards_of_keys(&worker.replicas.shards, args, &positions);
        conn.note_write(&shards, None);
        note_used(&worker.cx.topology, conn, &shards);
        let mut all = ShardList::new();
        shards_of(worker, spec, args, &mut all);
        if ordered::takes(worker, conn, &all) {
            return ordered::submit(worker, conn, Body::Command(Args::new(args)), &all);
        }
        return match divide_command(worker, spec, args) {
            Ok(division) => transaction(worker, conn, division),
            Err(text) => conn.error(&text),
        };
    }
    let mut shards = ShardList::new();
    shards_of(worker, spec, args, &mut shards);
    note_used(&worker.cx.topology, conn, &shards);
    if spec.flags & flag::WRITES != 0 {
        let has_one_key = positions.len() == 1 && !spec.is(flag::SCRIPT);
        conn.note_write(
            &shards,
            has_one_key.then(|| worker.replicas.shards.db.map().place(args[positions[0]]).hash),
        );
    } else if let Some(&shard) = shards.first()
        && let Some(bound_ms) = staleness::bound_ms(&worker.cx.topology, &conn.staleness, &shards)
        && !conn.is_trusted
    {
        let mut keys = positions.iter().filter_map(|&at| args.get(at));
        staleness::note_read(worker, conn.staleness);
        let is_watched = conn.is_watching()
            || shards.len() > 1
                && !(ordered::takes(worker, conn, &shards)
                    && choice::shares_rule(&worker.cx, shard, &shards))
            || keys.any(|key| worker.sessions.notifications.tracking.is_broadcast(key));
        let body = stale_reader(worker).classify(is_watched, (spec, args), &shards, bound_ms);
        match body {
            Some(body) if shards.len() > 1 => {
                return ordered::read_snapshot(worker, conn, shard, body);
            }
            Some(body) if conn.pipeline.is_busy() => {
                return ordered::read_later(conn, shard, body);
            }
            Some(body) => {
                execution::relay_shown(worker, shard);
                return ask_shard(worker, conn, shard, body, false);
            }
            None => {}
        }
    }
    if spec.flags & flag::SCRIPT != 0 {
        return route_script(worker, conn, spec, args, &positions, &shards);
    }
    if let [shard] = shards[..]
        && let Some(text) = redirect(worker, conn, spec, args, &positions, shard)
    {
        return conn.error(&text);
    }
    let blocks = spec.is(flag::BLOCKING);
    match shards[..] {
        [] => execute_now(worker, conn, spec, args, &shards),
        _ if !(blocks && timeout::of(spec, args).is_some())
            && ordered::takes(worker, conn, &shards) =>
        {
            match check_pairs(spec, args) {
                Err(text) if shards.len() > 1 => conn.error(&text),
                _ => ordered::submit(worker, conn, Body::Command(Args::new(args)), &shards),
            }
        }
        [shard] => ask_shard(worker, conn, shard, Body::Command(Args::new(args)), blocks),
        _ => match divide_command(worker, spec, args) {
            Ok(division) => transaction(worker, conn, division),
            Err(text) => conn.error(&text),
        },
    }
}

/// Sends a client's request to a shard and reserves its reply. With `parked`, the client's next
/// command waits for that reply.
pub fn ask_shard(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    shard: ShardId,
    body: Body,
    parked: bool,
) {
    let reply_id = conn.output.reserve(request_bytes(&body));
    if parked {
        conn.parked = Some(Parked::Reply(reply_id));
    } else if driver(worker).will_be_resharded(&body) {
        conn.wait_for_all();
    }
    let worker_id = home(shard, worker.cx.config.workers);
    if !conn.forwarded.contains(&worker_id) {
        conn.forwarded.push(worker_id);
    }
    let origin = Origin::Reply { conn: conn.id, reply_id }.seen_from(worker.cx.id, worker_id);
    request_from_shard(worker, shard, origin, conn.proto, body);
}

/// Executes WATCH by fetching the keys' version tokens while the client waits.
pub(crate) fn watch_replicated(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    keys: &[&[u8]],
) {
    let mut shards: ShardList =
        keys.iter().map(|key| worker.replicas.shards.db.map().place(key).shard).collect();
    shards.sort_unstable();
    shards.dedup();
    let new = conn.unwatched(keys);
    if new.is_empty() {
        return conn.reply().ok();
    }
    conn.watching = new.iter().map(|key| key.to_vec()).collect();
    if let [shard] = shards[..] {
        return ask_shard(worker, conn, shard, Body::Watch(Args::new(&new)), true);
    }
    let mut division = Division::default();
    for key in new {
        let shard = worker.replicas.shards.db.map().place(key).shard;
        division.parts.entry(shard).or_default().watched.push((key.to_vec(), false, 0));
        division.watching.push(shard);
    }
    transaction(worker, conn, division);
}

/// Stores the tokens requested by `watch_replicated`, and returns the client's reply.
pub(crate) fn take_tokens(conn: &mut Conn, tokens: &[u8]) -> Vec<u8> {
    let keys = std::mem::take(&mut conn.watching);
    let mut reader = Reader::new(tokens);
    for key in keys {
        let (Some(live), Some(token)) = (reader.u8(), reader.varint()) else {
            return replies::error("ERR invalid answer from another node");
        };
        conn.watched.push(Watched { key, token, live: live == 1 });
    }
    b"+OK\r\n".to_vec()
}

/// Executes EXEC in a cluster. `shards` are all shards of the transaction.
pub(crate) fn exec_replicated(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    shards: &[ShardId],
    changes_definitions: bool,
) {
    let is_script = |(command, _): &(Command, Args)| command.is(flag::SCRIPT);
    let has_scripts = conn.multi.iter().flat_map(|multi| &multi.queued).any(is_script);
    // Scripts may use keys that they do not name. One under a residency rule must not go elsewhere.
    let rules =
        RuleCheck::local(&worker.cx.topology, &worker.cx.commands).filter(|_| shards.is_empty());
    let mut queued = conn.multi.iter().flat_map(|multi| &multi.queued);
    let hint = rules.and_then(|rules| queued.find_map(|(_, args)| rules.strict_argument(args)));
    let any_shard = [worker.replicas.shards.db.map().place(&hint.unwrap_or_default()).shard];
    let own = if shards.is_empty() { &any_shard } else { shards };
    let stages = changes_definitions
        && worker.cx.topology.is_dynamic()
        && choice::may_coordinate(&worker.cx, own);
    let shards = if has_scripts || stages { own } else { shards };
    if shards.is_empty() {
        return execute_queued(worker, conn, shards);
    }
    conn.note_write(shards, None);
    note_used(&worker.cx.topology, conn, shards);
    let selected = conn.selected;
    local_commands::load_scripts(worker, conn);
    let local = LocalCommands::take_from(worker, conn, stages);
    let owed = conn.output.owed();
    let is_ordered = stages || ordered::takes(worker, conn, shards);
    if is_ordered {
        let body = take_exec(worker, conn);
        ordered::submit(worker, conn, body, shards);
    } else if let (&[shard], true) = (shards, exec_is_whole(conn)) {
        let body = take_exec(worker, conn);
        ask_shard(worker, conn, shard, body, false);
    } else {
        exec_distributed(worker, conn, shards);
    }
    conn.local_commands = local.filter(|_| conn.output.owed() > owed);
    let selects = conn.selected != selected;
    if has_scripts && !is_ordered || selects || conn.local_commands.is_some() {
        conn.wait_for_last();
        conn.selecting = Some(selected).filter(|_| selects && conn.parked.is_some());
    }
}

/// Ends the client's transaction and returns its request.
pub(crate) fn take_exec(worker: &mut Stack<impl HasSessions>, conn: &mut Conn) -> Body {
    let multi = conn.end_multi().expect("EXEC was seen to follow MULTI");
    let watched = std::mem::take(&mut conn.watched);
    let watched = watched.into_iter().map(|w| (w.key, w.live, w.token)).collect();
    let queued = multi.queued.into_iter();
    let commands = queued.map(|(_, args)| travelling_args(worker, args)).collect();
    Body::Exec { watched, commands }
}

/// Executes EXEC as a distributed transaction.
pub(crate) fn exec_distributed(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    shards: &[ShardId],
) {
    let multi = conn.end_multi().expect("EXEC was seen to follow MULTI");
    let watched = std::mem::take(&mut conn.watched);
    let watched = watched.into_iter().map(|w| (w.key, w.live, w.token)).collect();
    let coordinator = *shards.iter().max().expect("several shards are needed");
    match divide_exec(worker, watched, &multi.queued, coordinator) {
        Ok(division) => transaction(worker, conn, division),
        Err(text) => conn.error(&text),
    }
}

/// Whether the transaction is free of commands over the whole keyspace.
pub(crate) fn exec_is_whole(conn: &Conn) -> bool {
    let Some(multi) = &conn.multi else { return true };
    multi.queued.iter().all(|(command, args)| match command {
        Command::Data(spec) => {
            refers_to_keys(spec) || spec.key_positions(&args.slices(), &mut KeyPositions::new())
        }
        Command::Server(_) => true,
    })
}

/// `QUORATE OUTCOME id`.
pub fn ask_outcome(worker: &mut Stack<impl SessionHost>, conn: &mut Conn, text: &[u8]) {
    if !worker.cx.topology.in_cluster() {
        return conn
            .error("ERR QUORATE OUTCOME needs a cluster: a standalone node never replies UNKNOWN");
    }
    // A user who may read and write everything learns nothing new from another user's reply.
    let needs_signature = !matches!(conn.access, Access::Free);
    match worker.cx.turn.request_ids.parse(text) {
        Some(parsed) if needs_signature && !parsed.is_authentic => conn
            .error("NOPERM This user may only ask for an id that it received in an UNKNOWN error"),
        Some(ParsedId { shard, id, .. }) if shard < worker.replicas.shards.db.map().shards() => {
            ask_shard(worker, conn, shard, Body::Outcome(id), false);
        }
        _ => conn.error("ERR Invalid request id: expected the word after UNKNOWN in the error"),
    }
}

/// The error of a node without a cluster map.
pub const NO_MAP: &str = "ERR This node is not part of a cluster that nodes can join or leave; \
     create one with `quorate cluster init`";

/// Sends a map change to the meta group and relays its reply. If `parked`, the client's later
/// commands wait for it.
pub fn ask_meta(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    change: Change,
    parked: bool,
) {
    let Some(meta) = worker.replicas.shards.db.map().meta() else { return conn.error(NO_MAP) };
    if conn.in_exec {
        // The reply would arrive after EXEC's.
        return conn.error("ERR Settings of the whole cluster cannot change in a transaction");
    }
    ask_shard(worker, conn, meta, Body::Change(Box::new(change)), parked);
}
