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

use crate::host::ExecutorHost;
use quorate_base::ShardId;
use quorate_base::codec::Reader;
use quorate_base::mutation::{self, Mutation};
use quorate_cluster::definitions::{Definitions, Known, SWAP_BEGUN};
use quorate_cluster::swaps::SwapOutcome;
use quorate_cluster::{Change, ClusterMap, MAP_KEY, definitions};
use quorate_data::command::{Keys, flag};
use quorate_data::prepared::TransactionId;
use quorate_data::{Ctx, Error, Keyspace, Spec};
use quorate_node_context::context::Context;
use quorate_node_context::functions::staging::UNREADABLE;
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::answer::NewDefinitions;
use quorate_protocol::plan::Part;
use quorate_protocol::replies;
use quorate_protocol::request::Args;
use quorate_resp::ErrorReply;

/// The prefix of the locked key that holds the changes.
const CHANGES_PREFIX: &[u8] = b"\0quorate:changes ";

/// The command that takes the place of one that a transaction leaves out.
pub const PLACEHOLDER: &[u8] = b"ping";

/// The command that stands for a change in a transaction, until the coordinator removes it.
pub const STAGE_NAME: &str = "definitions|stage";

/// `definitions|lock key changes`, the part of the meta group.
pub const LOCK: Spec = Spec::write("definitions|lock", 3, Keys::EVERY, |ctx, _| {
    ctx.reply.ok();
    Ok(())
})
.with(flag::NOSCRIPT | flag::INTERNAL);

#[inline]
pub fn is_stage(args: &Args) -> bool {
    args.first() == STAGE_NAME.as_bytes()
}

pub fn is_lock(args: &Args) -> bool {
    args.first() == LOCK.name.as_bytes()
}

/// Removes the changes from a transaction that no coordinator can execute. Returns whether it had any.
pub fn withdraw(commands: &mut [Args]) -> bool {
    let stages = commands.iter_mut().filter(|args| is_stage(args));
    stages.map(|args| *args = Args::new(&[PLACEHOLDER])).count() > 0
}

fn decode(bytes: &[u8]) -> Vec<Change> {
    let mut reader = Reader::new(bytes);
    std::iter::from_fn(|| Change::decode(&mut reader)).collect()
}

// --- the coordinator -------------------------------------------------------------------------

/// Shows a transaction's change to the functions that it calls later.
pub(crate) fn stage(cx: &mut Context, args: &Args) {
    if !cx.functions.is_staging() {
        cx.functions.begin_staging(cx.functions.known.definitions.clone());
    }
    for change in args.slices().into_iter().skip(1).flat_map(decode) {
        // The meta group rejects a change that does not apply.
        let _ = cx.functions.stage(change);
    }
}

/// Takes the changes out of a batch's server commands, and returns the command that prepares them.
pub fn extract(commands: &mut [Args]) -> Option<Args> {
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
pub(crate) fn check(worker: &mut Stack<impl ExecutorHost>, part: &Part) -> Result<(), ErrorReply> {
    let Some(args) = part.commands.first().filter(|args| is_lock(args)) else { return Ok(()) };
    try_changes(worker, changes_in(args.slices().into_iter()).iter()).map(drop)
}

/// Returns the change that only waits for the prepared ones, and is answered with the definitions.
pub fn barrier() -> Vec<u8> {
    definitions::Change::All(Vec::new()).encode()
}

/// Whether a change may go ahead of the prepared ones, because their order does not matter. A coordinator
/// that is down must not keep an operator from revoking another password.
pub fn may_overtake(worker: &mut Stack<impl ExecutorHost>, meta: ShardId, change: &Change) -> bool {
    let keyspace = worker.replicas.shards.db.shard(meta);
    let (Change::Functions(bytes), Some(holder)) = (change, keyspace.holder(MAP_KEY)) else {
        return true;
    };
    let prepared = changes_in(keyspace.locked_by(holder).iter().map(Vec::as_slice));
    let mut result = |changes: Vec<&Change>| {
        let map = try_changes(worker, changes.into_iter()).ok()??;
        Some(Definitions::decode(&map.functions.1)?.without_serial_numbers())
    };
    *bytes != barrier()
        && result([change].into_iter().chain(&prepared).collect())
            .is_some_and(|first| result(prepared.iter().chain([change]).collect()) == Some(first))
}

fn try_changes<'a, H: ExecutorHost>(
    worker: &mut Stack<H>,
    mut changes: impl Iterator<Item = &'a Change>,
) -> Result<Option<ClusterMap>, ErrorReply> {
    let (mut map, now) = (H::read_map(worker)?, worker.cx.turn.now.wall);
    changes.try_for_each(|change| change.apply(&mut map, now).map(drop))?;
    Ok(map)
}

/// Applies the changes of a committed transaction, unless it is settled already. Returns the definitions.
pub(crate) fn commit<H: ExecutorHost>(
    worker: &mut Stack<H>,
    meta: ShardId,
    id: TransactionId,
) -> Vec<u8> {
    let keys = worker.replicas.shards.db.shard(meta).locked_by(id);
    let mut changes = changes_in(keys.iter().map(Vec::as_slice));
    let last = changes.pop().unwrap_or_else(|| Change::Functions(barrier()));
    changes.iter().for_each(|change| _ = H::change_map(worker, meta, change));
    H::change_map(worker, meta, &last).reply
}

pub(crate) const SWAP_PENDING: &str =
    "TRYAGAIN This SWAPDB has not ended yet; ask for its outcome again";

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
pub fn read_answer(answer: &[u8]) -> Option<(Known, Vec<u8>)> {
    let NewDefinitions { version, reply, definitions } = NewDefinitions::decode(answer)?;
    Some((Known { version, definitions: Definitions::decode(definitions)? }, reply.to_vec()))
}

/// The internal command that changes the definitions stored in a shard.
pub const CHANGE: Spec = Spec::write("function|change", 3, Keys::FIRST, change_definitions)
    .with(flag::NOSCRIPT | flag::INTERNAL);

/// `function|change KEY change`, at the shard that keeps the libraries.
pub(crate) fn change_definitions(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let newer = Error::text(UNREADABLE);
    let shard = ctx.db.map().place(args[1]).shard;
    let keyspace = ctx.db.shard(shard);
    // Even if nothing changes, the reply depends on earlier changes, which may not be durable yet.
    keyspace.observe_all();
    let mut definitions = Definitions::decode(keyspace.metadata().1).ok_or(newer.clone())?;
    let change = definitions::Change::decode(args[2]).ok_or(newer)?;
    let reply = change.reply();
    change.apply(&mut definitions)?;
    store(keyspace, &definitions);
    let (index, bytes) = keyspace.metadata();
    ctx.reply
        .raw(&NewDefinitions { version: (0, index), reply: &reply, definitions: bytes }.encode());
    if !mutation::active(Mutation::ShareVersion) {
        // The log index is the version of the definitions, so two changes must not share an entry.
        ctx.db.end_entry();
    }
    Ok(())
}

/// Stores the definitions of a standalone node or a static cluster, if they differ.
pub fn store(keyspace: &mut Keyspace, definitions: &Definitions) {
    if Definitions::decode(keyspace.metadata().1).as_ref() != Some(definitions) {
        keyspace.set_metadata(&definitions.encode());
    }
}
