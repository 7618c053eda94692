//! Applies committed entries on a follower. An entry that needs stored data waits for it, and so do
//! those behind it, whose data is read meanwhile.

use crate::handlers::loader;
use crate::host::ReplicaHost;
use crate::repair::on_failed_replay;
use crate::replication::replica::Phase;
use crate::replication::unapplied::Unapplied;
use quorate_base::ShardId;
use quorate_base::rare::RarePath;
use quorate_data::Keyspace;
use quorate_log::Entry;
use quorate_node_context::stack::Stack;

/// The payloads of a shard's waiting entries.
/// At the bound: the worker reads their data itself, which slows down its acknowledgements.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// Applies the waiting entries and then the `delivered` ones, as far as their data is in memory.
pub(crate) fn committed(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    delivered: &mut Vec<Entry>,
) {
    let replica = worker.replicas.shards.replica(shard);
    if delivered.is_empty() && replica.unapplied.entries.is_empty() {
        return;
    }
    let mut waiting = std::mem::take(&mut replica.unapplied);
    // After a snapshot, the log delivers what follows memory again.
    let is_next = |entry: &Entry| entry.index == replica.applied_index + 1;
    if !waiting.entries.front().is_some_and(is_next) || delivered.first().is_some_and(is_next) {
        waiting = Unapplied::default();
    }
    let new = delivered.len();
    waiting.bytes += delivered.iter().map(|entry| entry.payload.len()).sum::<usize>();
    waiting.entries.extend(delivered.drain(..));
    while let Some(Entry { index, payload, .. }) = waiting.entries.front() {
        let damage = &worker.replicas.shards[shard].damage;
        let (skips, limit) = (damage.replay_target().is_some(), damage.replay_limit());
        let can_replay = match worker.replicas.shards.replica(shard).phase {
            Phase::Serving => true,
            Phase::Incomplete => skips,
            _ => false,
        };
        if !can_replay || limit.is_some_and(|limit| *index > limit) {
            return;
        }
        let memory = worker.replicas.shards.replica(shard).applied_index;
        assert!(*index == memory + 1, "shard {shard}: entry {index} comes after {memory}");
        if worker.replicas.shards[shard].comparisons.holds_back(*index) {
            worker.replicas.shards.replica(shard).unapplied = waiting;
            return;
        } else if waiting.bytes <= WAITING_BYTES_MAX
            && !loader(worker).is_replayable(shard, payload)
        {
            worker.cx.turn.mark(RarePath::ReplayWaited);
            for later in waiting.entries.iter().rev().take(new).rev() {
                loader(worker).is_replayable(shard, &later.payload);
            }
            worker.replicas.shards.replica(shard).unapplied = waiting;
            return;
        }
        let keyspace = worker.replicas.shards.db.shard(shard);
        let replay = if skips { Keyspace::replay_skipping } else { Keyspace::replay };
        if let Err(error) = replay(keyspace, *index, payload) {
            return on_failed_replay(worker, shard, &format!("entry {index}"), &error);
        } else if skips && !keyspace.skipped().is_empty() {
            worker.cx.turn.mark(RarePath::ReplaySkipped);
            worker.replicas.shards.replica(shard).phase = Phase::Incomplete;
        }
        worker.replicas.shards.replica(shard).applied_index = *index;
        waiting.bytes -= payload.len();
        waiting.entries.pop_front();
    }
}
