//! Applies committed entries on a follower. An entry that needs stored data waits for it, and so do
//! those behind it, whose data is read meanwhile.

use super::Worker;
use crate::replication::unapplied::Unapplied;
use quorate_base::ShardId;
use quorate_base::rare::RarePath;
use quorate_log::Entry;

/// The payloads of a shard's waiting entries.
/// At the bound: the worker reads their data itself, which slows down its acknowledgements.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// Applies the waiting entries and then the `delivered` ones, as far as their data is in memory.
pub(super) fn committed(worker: &mut Worker, shard: ShardId, delivered: &mut Vec<Entry>) {
    let replica = worker.shards.replica(shard);
    if delivered.is_empty() && replica.unapplied.entries.is_empty() {
        return;
    }
    let mut waiting = std::mem::take(&mut replica.unapplied);
    // After a rebuild, a snapshot or a lost leadership, the log delivers what follows memory again.
    let is_next = |entry: &Entry| entry.index == replica.memory + 1;
    if !waiting.entries.front().is_some_and(is_next) || delivered.first().is_some_and(is_next) {
        waiting = Unapplied::default();
    }
    let new = delivered.len();
    waiting.bytes += delivered.iter().map(|entry| entry.payload.len()).sum::<usize>();
    waiting.entries.extend(delivered.drain(..));
    while let Some(Entry { index, payload, .. }) = waiting.entries.front() {
        if !worker.shards.is_serving(shard) {
            return;
        }
        let memory = worker.shards.replica(shard).memory;
        assert!(*index == memory + 1, "shard {shard}: entry {index} comes after {memory}");
        if waiting.bytes <= WAITING_BYTES_MAX && !worker.loader().is_replayable(shard, payload) {
            worker.turn.mark(RarePath::ReplayWaited);
            for later in waiting.entries.iter().rev().take(new).rev() {
                worker.loader().is_replayable(shard, &later.payload);
            }
            worker.shards.replica(shard).unapplied = waiting;
            return;
        }
        if let Err(error) = worker.shards.db.shard(shard).replay(*index, payload) {
            // Recover from a replica whose state matches the entry.
            return worker.abandon_table(shard, &format!("entry {index}: {error}"));
        }
        worker.shards.replica(shard).memory = *index;
        waiting.bytes -= payload.len();
        waiting.entries.pop_front();
    }
}
