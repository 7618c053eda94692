//! Commits changes of users, functions and settings together with a transaction's keys.
//!
//! The transaction has a `definitions|stage` in the place of each. Its coordinator makes the meta group a
//! participant. That sees no user data, so residency rules do not matter.
//!
//! - *Prepare*: the meta group checks that the changes apply, and locks two keys. A change that does
//!   not commute with them waits for the first. The name of the second holds the changes, which thus survive a
//!   failover like any lock.
//! - *Settle*: it applies the changes in the entry that releases the locks. The other participants keep
//!   their locks and holds, and the coordinator its messages, until all linked nodes use the new
//!   definitions. So nothing that follows the transaction runs with the old ones.

use crate::server_commands::connection::PING;
use crate::server_commands::{ServerSpec, command, table};
use crate::worker::WorkerState;
use crate::worker::handlers::membership;
use quorate_base::ShardId;
use quorate_base::codec::Reader;
use quorate_cluster::definitions::Definitions;
use quorate_cluster::{Change, ClusterMap, MAP_KEY, definitions};
use quorate_data::Spec;
use quorate_data::command::{Keys, flag};
use quorate_data::prepared::TransactionId;
use quorate_node_context::command::Command;
use quorate_node_context::long_work;
use quorate_protocol::plan::Part;
use quorate_protocol::request::Args;
use quorate_resp::ErrorReply;

/// The prefix of the locked key that holds the changes.
const CHANGES_PREFIX: &[u8] = b"\0quorate:changes ";

/// `definitions|stage change`, which the coordinator removes.
pub(crate) const STAGE: ServerSpec =
    command("definitions|stage", 2, flag::WRITE | flag::INTERNAL, |_, conn, _| {
        conn.error("ERR only the coordinator of a transaction can change definitions");
    });

/// `definitions|lock key changes`, the part of the meta group.
pub(crate) const LOCK: Spec = Spec::write("definitions|lock", 3, Keys::EVERY, |ctx, _| {
    ctx.reply.ok();
    Ok(())
})
.with(flag::NOSCRIPT | flag::INTERNAL);

pub(crate) fn command_for(change: &Change) -> (Command, Args) {
    let mut bytes = Vec::new();
    change.encode(&mut bytes);
    (table::listed(&STAGE), Args::new(&[STAGE.name.as_bytes(), &bytes]))
}

#[inline]
pub(crate) fn is_stage(args: &Args) -> bool {
    args.first() == STAGE.name.as_bytes()
}

pub(crate) fn is_lock(args: &Args) -> bool {
    args.first() == LOCK.name.as_bytes()
}

/// Removes the changes from a transaction that no coordinator can execute. Returns whether it had any.
pub(crate) fn withdraw(commands: &mut [Args]) -> bool {
    let stages = commands.iter_mut().filter(|args| is_stage(args));
    stages.map(|args| *args = Args::new(&[PING.name.as_bytes()])).count() > 0
}

fn decode(bytes: &[u8]) -> Vec<Change> {
    let mut reader = Reader::new(bytes);
    std::iter::from_fn(|| Change::decode(&mut reader)).collect()
}

// --- the coordinator -------------------------------------------------------------------------

/// Shows a transaction's change to the functions that it calls later.
pub(crate) fn stage(worker: &mut WorkerState, args: &Args) {
    if !worker.cx.functions.is_staging() {
        worker.cx.functions.begin_staging(worker.cx.functions.known.definitions.clone());
    }
    for change in args.slices().into_iter().skip(1).flat_map(decode) {
        // The meta group rejects a change that does not apply.
        let _ = worker.cx.functions.stage(change);
    }
}

/// Takes the changes out of a batch's server commands, and returns the command that prepares them.
pub(crate) fn extract(commands: &mut [Args]) -> Option<Args> {
    let (mut changes, mut all) = (CHANGES_PREFIX.to_vec(), Vec::new());
    for args in commands.iter().filter(|args| is_stage(args)) {
        for change in decode(&args.slices()[1..].concat()) {
            match change {
                Change::Functions(bytes) => all.extend(definitions::Change::decode(&bytes)),
                other => other.encode(&mut changes),
            }
        }
    }
    withdraw(commands).then_some(())?;
    // The cluster map is rewritten only once for these.
    Change::Functions(definitions::Change::All(all).encode()).encode(&mut changes);
    Some(Args::new(&[LOCK.name.as_bytes(), MAP_KEY, &changes]))
}

// --- the meta group --------------------------------------------------------------------------

fn changes_in<'a>(keys: impl Iterator<Item = &'a [u8]>) -> Vec<Change> {
    keys.filter_map(|key| key.strip_prefix(CHANGES_PREFIX)).flat_map(decode).collect()
}

/// Checks that a part's changes apply. They may not if a concurrent one has come first.
pub(crate) fn check(worker: &mut WorkerState, part: &Part) -> Result<(), ErrorReply> {
    let Some(args) = part.commands.first().filter(|args| is_lock(args)) else { return Ok(()) };
    long_work::expect(&worker.cx.config, args.len_bytes() / long_work::KEY_BYTES);
    try_changes(worker, changes_in(args.slices().into_iter()).iter()).map(drop)
}

/// Returns the change that only waits for the prepared ones, and is answered with the definitions.
pub(crate) fn barrier() -> Vec<u8> {
    definitions::Change::All(Vec::new()).encode()
}

/// Whether a change may go ahead of the prepared ones, because their order does not matter. A coordinator
/// that is down must not keep an operator from revoking another password.
pub(crate) fn may_overtake(worker: &mut WorkerState, meta: ShardId, change: &Change) -> bool {
    let keyspace = worker.replicas.shards.db.shard(meta);
    let (Change::Functions(bytes), Some(holder)) = (change, keyspace.holder(MAP_KEY)) else {
        return true;
    };
    let prepared = changes_in(keyspace.locked_by(holder).iter().map(Vec::as_slice));
    let mut result = |changes: Vec<&Change>| {
        let map = try_changes(worker, changes.into_iter()).ok()??;
        Some(Definitions::decode(&map.functions.1)?.without_user_numbers())
    };
    *bytes != barrier()
        && result([change].into_iter().chain(&prepared).collect())
            .is_some_and(|first| result(prepared.iter().chain([change]).collect()) == Some(first))
}

fn try_changes<'a>(
    worker: &mut WorkerState,
    mut changes: impl Iterator<Item = &'a Change>,
) -> Result<Option<ClusterMap>, ErrorReply> {
    let (mut map, now) = (membership(worker).read_map()?, worker.cx.turn.now.wall);
    changes.try_for_each(|change| change.apply(&mut map, now).map(drop))?;
    Ok(map)
}

/// Applies the changes of a committed transaction, unless it is settled already. Returns the definitions.
pub(crate) fn commit(worker: &mut WorkerState, meta: ShardId, id: TransactionId) -> Vec<u8> {
    let keys = worker.replicas.shards.db.shard(meta).locked_by(id);
    long_work::expect(
        &worker.cx.config,
        keys.iter().map(Vec::len).sum::<usize>() / long_work::KEY_BYTES,
    );
    let mut changes = changes_in(keys.iter().map(Vec::as_slice));
    let last = changes.pop().unwrap_or_else(|| Change::Functions(barrier()));
    changes.iter().for_each(|change| _ = membership(worker).change_map(meta, change));
    membership(worker).change_map(meta, &last).reply
}
