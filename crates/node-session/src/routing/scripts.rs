//! Routes a client's script or function call in a cluster.

use crate::conn::Conn;
use crate::dispatch::jobs::execute_now;
use crate::host::SessionHost;
use crate::pipeline::ordered;
use crate::routing::ask_shard;
use crate::routing::distributed::transaction_in_line;
use crate::routing::redirects::redirect;
use quorate_base::ShardId;
use quorate_base::slot::hash_tag;
use quorate_cluster::SpaceKind;
use quorate_data::Spec;
use quorate_data::command::KeyPositions;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_executor::script::{travelling_args, travelling_script};
use quorate_node_executor::shard_list::ShardList;
use quorate_node_router::coordinator::choice;
use quorate_node_router::handlers::driver;
use quorate_node_router::script_reach::{Reach, script_id};
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::ReadSetCommands;
use quorate_protocol::request::Args;
use std::collections::BTreeSet;

/// Routes a script or function call in a cluster.
pub(crate) fn route_script(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    spec: &'static Spec,
    args: &[&[u8]],
    positions: &KeyPositions,
    shards: &ShardList,
) {
    let shard = match shards[..] {
        [] => return execute_without_keys(worker, conn, spec, args),
        [shard] => shard,
        _ if is_ordered(&worker.cx, conn, shards) => {
            return order_script(worker, conn, args, shards);
        }
        _ => return execute_together_with(worker, conn, args, BTreeSet::new()),
    };
    if let Some(text) = redirect(worker, conn, spec, args, positions, shard) {
        return conn.error(&text);
    }
    if is_ordered(&worker.cx, conn, shards) {
        return order_script(worker, conn, args, shards);
    }
    let id = script_id(&worker.executor, spec, args);
    let reach = worker.router.reach_of(id);
    let has_tag = |at: &usize| args.get(*at).is_some_and(|key| hash_tag(key).len() < key.len());
    let may_be_content = match worker.cx.topology.kind(shard) {
        SpaceKind::Strong => positions.iter().any(has_tag),
        SpaceKind::Eventual => true,
    };
    if reach == Some(Reach::Others) && !may_be_content {
        return execute_together_with(worker, conn, args, BTreeSet::new());
    }
    let script = travelling_script(worker, spec, args);
    let args = script.unwrap_or_else(|| Args::new(args));
    ask_shard(worker, conn, shard, Body::Command(args), false);
    if reach != Some(Reach::Named) {
        conn.wait_for_last();
    }
    if reach.is_none() {
        worker.router.note_reach(id, Reach::Named);
    }
}

/// Executes a script without declared keys locally, and retries it if it needs keys.
pub(crate) fn execute_without_keys(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    spec: &'static Spec,
    args: &[&[u8]],
) {
    conn.works_without_keys = true;
    if conn.pipeline.is_busy() {
        return order_script(worker, conn, args, &[]);
    }
    worker.executor.scripts.allow_wanted_keys();
    execute_now(worker, conn, spec, args, &ShardList::new());
    let Some(wanted) = worker.executor.scripts.take_wanted() else { return };
    let first = wanted.first().map(|key| worker.replicas.shards.db.map().place(key).shard);
    if is_ordered(&worker.cx, conn, first.as_slice()) {
        conn.written.note(first.as_slice());
        order_script(worker, conn, args, first.as_slice());
    } else {
        execute_together_with(worker, conn, args, wanted);
    }
}

pub(crate) fn order_script(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    args: &[&[u8]],
    shards: &[ShardId],
) {
    let args = travelling_args(worker, Args::new(args));
    ordered::submit(worker, conn, Body::Command(args), shards);
}

/// Executes a script on a read set of its declared keys and `more`.
pub(crate) fn execute_together_with(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    args: &[&[u8]],
    more: BTreeSet<Vec<u8>>,
) {
    let commands = vec![travelling_args(worker, Args::new(args))];
    match driver(worker).plan_read_set(ReadSetCommands {
        commands,
        more,
        ..ReadSetCommands::default()
    }) {
        Ok(division) => transaction_in_line(worker, conn, division),
        Err(text) => conn.error(&text),
    }
}

pub(crate) fn is_ordered(cx: &Context, conn: &Conn, shards: &[ShardId]) -> bool {
    !conn.is_trusted && choice::may_coordinate(cx, shards)
}
