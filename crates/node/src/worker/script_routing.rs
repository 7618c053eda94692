//! Routes scripts and functions that use undeclared keys in a cluster.
//!
//! ```text
//!  client's worker     gateway                              leader of the declared keys
//!     ├── the script ─────┼───────────────────────────────────▶│ executes until it needs a key of
//!     │                   │◀── the additional keys ────────────┤ another shard; rolls back
//!     │                   │ retries on a read set: `distributed_txn/read_set.rs`
//! ```
//!
//! That is the path below level 17 and in eventual spaces. Any other script is ordered, whatever
//! `pipeline-order` says, since its keys are unknown. Its leader passes it to its coordinator instead.
//!
//! Each worker remembers these scripts and runs them on a read set from the start, unless a key has
//! a `{tag}`, which derived keys are likely to share.
//!
//! Pipelined commands must not overtake a retried script, so they wait for its reply until the
//! script is known to stay within its shard. If it later needs other shards while commands follow
//! it, it is rejected.

use crate::clients::client_jobs::execute_now;
use crate::clients::conn::Conn;
use crate::distributed_txn::driver::transaction_request;
use crate::distributed_txn::script_batches::transaction_in_line;
use crate::worker::handlers::driver;
use crate::worker::redirects::redirect;
use crate::worker::routing::ask_shard;
use crate::worker::{WorkerState, ordered};
use quorate_base::ShardId;
use quorate_base::hash::hash64;
use quorate_base::slot::hash_tag;
use quorate_cluster::SpaceKind;
use quorate_data::Spec;
use quorate_data::command::{KeyPositions, flag};
use quorate_node_context::command::Command;
use quorate_node_executor::script::{own_args, travelling_args, travelling_script};
use quorate_node_executor::shard_list::ShardList;
use quorate_protocol::message::Message;
use quorate_protocol::peer::answer::EncodedKeys;
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::ReadSetCommands;
use quorate_protocol::replies;
use quorate_protocol::request::Args;
use std::collections::{BTreeMap, BTreeSet};

/// Scripts and functions whose key usage a worker remembers.
/// At the bound: the cache is cleared.
const REACHES_MAX: usize = 16_384;

/// The error for a script that could not be kept in the order of its pipeline.
const FOLLOWED: &str = "TRYAGAIN The script was not executed: it needs undeclared keys in other \
     shards, and later commands of its pipeline did not wait for it; they will from now on";

/// Which keys a script or function uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    /// So far, only keys in the shard of its declared keys.
    Named,
    /// Also keys of other shards.
    Others,
}

/// Observed key usage, by hash of the script's text or the function's name.
#[derive(Debug, Default)]
pub(crate) struct Reaches(BTreeMap<u64, Reach>);

impl Reaches {
    fn note(&mut self, id: u64, reach: Reach) {
        if self.0.len() >= REACHES_MAX {
            self.0.clear();
        }
        self.0.insert(id, reach);
    }
}

/// Routes a script or function call in a cluster.
pub(crate) fn route_script(
    worker: &mut WorkerState,
    conn: &mut Conn,
    spec: &'static Spec,
    args: &[&[u8]],
    positions: &KeyPositions,
    shards: &ShardList,
) {
    let shard = match shards[..] {
        [] => return execute_without_keys(worker, conn, spec, args),
        [shard] => shard,
        _ if is_ordered(worker, conn, shards) => {
            return order_script(worker, conn, args, shards);
        }
        _ => return execute_together_with(worker, conn, args, BTreeSet::new()),
    };
    if let Some(text) = redirect(worker, conn, spec, args, positions, shard) {
        return conn.error(&text);
    }
    if is_ordered(worker, conn, shards) {
        return order_script(worker, conn, args, shards);
    }
    let id = script_id(worker, spec, args);
    let reach = worker.router.reaches.0.get(&id).copied();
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
        worker.router.reaches.note(id, Reach::Named);
    }
}

/// Executes a script without declared keys locally, and retries it if it needs keys.
fn execute_without_keys(
    worker: &mut WorkerState,
    conn: &mut Conn,
    spec: &'static Spec,
    args: &[&[u8]],
) {
    if conn.pipeline.is_busy() {
        return order_script(worker, conn, args, &[]);
    }
    worker.executor.scripts.wanted = Some(BTreeSet::new());
    execute_now(worker, conn, spec, args, &ShardList::new());
    let Some(wanted) = worker.executor.scripts.take_wanted() else { return };
    let first = wanted.first().map(|key| worker.replicas.shards.db.map().place(key).shard);
    if is_ordered(worker, conn, first.as_slice()) {
        conn.written.note(first.as_slice());
        order_script(worker, conn, args, first.as_slice());
    } else {
        execute_together_with(worker, conn, args, wanted);
    }
}

fn order_script(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]], shards: &[ShardId]) {
    let args = travelling_args(worker, Args::new(args));
    ordered::submit(worker, conn, Body::Command(args), shards);
}

/// Executes a script on a read set of its declared keys and `more`.
fn execute_together_with(
    worker: &mut WorkerState,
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

fn script_id(worker: &WorkerState, spec: &Spec, args: &[&[u8]]) -> u64 {
    let text = own_args(spec, args)[1];
    if spec.is(flag::FUNCTION) {
        return hash64(1, &text.to_ascii_lowercase());
    }
    let body = if spec.is(flag::BY_SHA) { worker.executor.scripts.body(text) } else { None };
    hash64(0, body.as_deref().unwrap_or(text))
}

/// Records that a script uses undeclared keys of other shards.
pub(crate) fn note_reach(worker: &mut WorkerState, id: u64) {
    worker.router.reaches.note(id, Reach::Others);
}

// --- at the gateway ----------------------------------------------------------------------

/// Retries on a read set a script that its leader has returned.
pub(crate) fn widen_request(
    worker: &mut WorkerState,
    shard: ShardId,
    ticket: u64,
    keys: EncodedKeys<'_>,
) {
    let gateway = &mut worker.router.shards[shard].gateway;
    let is_followed = gateway.is_followed(ticket);
    let taken = gateway.take_back(worker.cx.turn.now.mono, ticket);
    let Some((origin, proto, body)) = taken else { return };
    let whole = ReadSetCommands { more: keys.decode(), ..ReadSetCommands::default() };
    let whole = match body {
        Body::Command(args) => ReadSetCommands { commands: vec![args], ..whole },
        Body::Exec { watched, commands } => {
            ReadSetCommands { exec: true, watched, commands, ..whole }
        }
        _ => unreachable!("scripts are commands, or in transactions"),
    };
    for args in &whole.commands {
        let Some(Command::Data(spec)) = worker.cx.commands.get(args.first()) else { continue };
        if spec.flags & flag::SCRIPT != 0 {
            let id = script_id(worker, spec, &args.slices());
            note_reach(worker, id);
            let others =
                (0..worker.cx.config.workers).filter(|worker_id| *worker_id != worker.cx.id);
            others.collect::<Vec<_>>().into_iter().for_each(|worker_id| {
                worker.cx.turn.send(worker_id, Message::Reaches(id));
            });
        }
    }
    let division =
        if is_followed { Err(FOLLOWED.into()) } else { driver(worker).plan_read_set(whole) };
    match division {
        Ok(division) => transaction_request(worker, origin, proto, division),
        Err(text) => worker.cx.turn.replies.push((origin, replies::error(&text))),
    }
}

fn is_ordered(worker: &WorkerState, conn: &Conn, shards: &[ShardId]) -> bool {
    !conn.is_trusted && ordered::may_coordinate(worker, shards)
}
