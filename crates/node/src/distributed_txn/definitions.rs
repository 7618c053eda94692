//! Commits changes of users, functions and settings together with a transaction's keys.
//!
//! The transaction has a `definitions|stage` in the place of each. Its coordinator makes the shard that
//! stores the definitions a participant: the meta group, or that of the empty key in a static cluster.
//! That shard sees no user data, so residency rules do not matter.
//!
//! - *Prepare*: the shard checks that the changes apply, and locks two keys. Every other change of
//!   the definitions waits for the first, so the check stays true. The name of the second holds the
//!   changes, which thus survive a failover like any lock.
//! - *Settle*: the leader applies the changes in the entry that releases the locks.

use crate::script::functions::KEY;
use crate::script::staging::{self, UNREADABLE};
use crate::server_commands::connection::PING;
use crate::server_commands::{ServerSpec, command};
use crate::worker::Worker;
use crate::worker::command::Command;
use quorate_base::ShardId;
use quorate_base::codec::Reader;
use quorate_cluster::definitions::Definitions;
use quorate_cluster::{Change, MAP_KEY};
use quorate_data::command::{Keys, flag};
use quorate_data::place::SpaceMap;
use quorate_data::prepared::TransactionId;
use quorate_data::{Keyspace, Spec};
use quorate_protocol::plan::Part;
use quorate_protocol::request::Args;
use quorate_resp::ErrorReply;

/// The reply if no coordinator can execute a transaction that has changes.
pub(crate) const UNCOORDINATED: &str = "EXECABORT Transaction discarded because of: users, \
    functions and settings cannot change together with the keys that its script uses";

/// The prefix of the locked key that holds the changes.
const CHANGES_PREFIX: &[u8] = b"\0quorate:changes ";

/// `definitions|stage change`, which the coordinator removes.
pub(crate) const STAGE: ServerSpec =
    command("definitions|stage", 2, flag::WRITE | flag::INTERNAL, |_, conn, _| {
        conn.error(UNCOORDINATED);
    });

/// `definitions|lock key changes`, the part of the shard that stores the definitions.
pub(crate) const LOCK: Spec = Spec::write("definitions|lock", 3, Keys::EVERY, |ctx, _| {
    ctx.reply.ok();
    Ok(())
})
.with(flag::NOSCRIPT | flag::INTERNAL);

pub(crate) fn command_for(change: &Change) -> (Command, Args) {
    let mut bytes = Vec::new();
    change.encode(&mut bytes);
    (Command::Server(&STAGE), Args::new(&[STAGE.name.as_bytes(), &bytes]))
}

#[inline]
pub(crate) fn is_stage(args: &Args) -> bool {
    args.first() == STAGE.name.as_bytes()
}

pub(crate) fn is_lock(args: &Args) -> bool {
    args.first() == LOCK.name.as_bytes()
}

/// Returns the key that every change of the definitions waits for.
fn lock_key(map: &SpaceMap) -> &'static [u8] {
    if map.meta().is_some() { MAP_KEY } else { KEY }
}

fn decode(bytes: &[u8]) -> Vec<Change> {
    let mut reader = Reader::new(bytes);
    std::iter::from_fn(|| Change::decode(&mut reader)).collect()
}

// --- the coordinator -------------------------------------------------------------------------

/// Shows a transaction's change to the functions that it calls later.
pub(crate) fn stage(worker: &mut Worker, args: &Args) {
    if !worker.functions.is_staging() {
        worker.functions.begin_staging(worker.functions.known.definitions.clone());
    }
    for change in args.slices().into_iter().skip(1).flat_map(decode) {
        // The shard of the definitions rejects a change that does not apply.
        let _ = worker.functions.stage(change);
    }
}

/// Takes the changes out of a batch's server commands. Returns the command that prepares them, and its
/// shard.
pub(crate) fn extract(map: &SpaceMap, commands: &mut [Args]) -> Option<(ShardId, Args)> {
    let mut changes = Vec::new();
    for args in commands.iter_mut().filter(|args| is_stage(args)) {
        changes.extend(args.slices()[1..].concat());
        *args = Args::new(&[PING.name.as_bytes()]);
    }
    (!changes.is_empty()).then(|| {
        let (key, changes) = (lock_key(map), [CHANGES_PREFIX, &changes].concat());
        (map.place(key).shard, Args::new(&[LOCK.name.as_bytes(), key, &changes]))
    })
}

// --- the shard of the definitions ------------------------------------------------------------

/// Checks that a part's changes apply. They may not if a concurrent one has come first.
pub(crate) fn check(worker: &mut Worker, shard: ShardId, part: &Part) -> Result<(), ErrorReply> {
    let Some(args) = part.commands.last().filter(|args| is_lock(args)) else { return Ok(()) };
    let stored = match worker.shards.db.map().meta() {
        Some(_) => {
            worker.membership().read_map()?.and_then(|map| Definitions::decode(&map.functions.1))
        }
        None => Definitions::decode(worker.shards.db.shard(shard).metadata().1),
    };
    let mut definitions = stored.ok_or(UNREADABLE)?;
    let changes = args.slices().into_iter().filter_map(|key| key.strip_prefix(CHANGES_PREFIX));
    changes.flat_map(decode).try_for_each(|change| staging::apply(&change, &mut definitions))
}

/// Applies the changes of a committed transaction that is about to be settled.
pub(crate) fn commit(worker: &mut Worker, shard: ShardId, id: TransactionId) {
    let key = lock_key(worker.shards.db.map());
    let keyspace = worker.shards.db.shard(shard);
    if keyspace.holder(key) != Some(id) {
        return;
    }
    let keys = keyspace.locked_by(id).iter().filter_map(|key| key.strip_prefix(CHANGES_PREFIX));
    for change in Vec::from_iter(keys.flat_map(decode)) {
        if key == MAP_KEY {
            worker.membership().change_map(shard, &change);
            continue;
        }
        let keyspace = worker.shards.db.shard(shard);
        if let Some(mut definitions) = Definitions::decode(keyspace.metadata().1)
            && staging::apply(&change, &mut definitions).is_ok()
        {
            store(keyspace, &definitions);
        }
    }
}

/// Stores the definitions of a standalone node or a static cluster, if they differ.
pub(crate) fn store(keyspace: &mut Keyspace, definitions: &Definitions) {
    if Definitions::decode(keyspace.metadata().1).as_ref() != Some(definitions) {
        keyspace.set_metadata(&definitions.encode());
    }
}
