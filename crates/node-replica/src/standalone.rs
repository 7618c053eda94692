//! The path of a write on a standalone node: propose, persist, commit.

use crate::handlers::{maintainer, proposer};
use crate::host::{HasReplicas, ReplicaHost};
use crate::repair::check_damage;
use quorate_base::{Index, ShardId};
use quorate_cluster::config::Durability;
use quorate_node_context::stack::Stack;

pub fn propose_changes<H: ReplicaHost>(worker: &mut Stack<H>) {
    worker.cx.turn.changed_bytes = 0;
    let mut shards = std::mem::take(&mut worker.cx.turn.touched);
    proposer(worker).hold_events(&shards);
    shards.retain(|&shard| propose_standalone(worker, shard));
    if !shards.is_empty() || worker.replicas.journal.is_awaited() {
        worker.replicas.journal.submit(&mut worker.cx.turn);
    }
    for shard in shards.drain(..) {
        maintainer(worker).flush_if_due(shard);
        // The shard is quiet now, so a claim made during this turn can be served.
        H::on_shard_idle(worker, shard);
    }
    worker.cx.turn.touched = shards;
}

/// Proposes a shard's changes on a standalone node. Returns false if there are none.
pub(crate) fn propose_standalone(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) -> bool {
    check_damage(worker, shard);
    if !worker.replicas.shards.has_changes(shard) {
        return false;
    }
    let payload = worker.replicas.shards.db.shard(shard).take_batch();
    let log = &mut worker.replicas.shards[shard].log;
    log.propose(payload).expect("commands execute only where they lead");
    persist_standalone(worker, shard);
    true
}

/// Writes a standalone shard's new log records to the journal.
pub(crate) fn persist_standalone(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    let local = &mut worker.replicas.shards[shard];
    worker.replicas.outputs.clear();
    local.log.take(&mut worker.replicas.outputs);
    worker.replicas.journal.write(&mut worker.replicas.outputs.persist);
    match local.durability {
        Durability::Sync => {
            (local.persists, local.last_write) = (local.persists + 1, worker.replicas.outputs.seq);
            worker.replicas.journal.notify_commit(
                shard,
                worker.replicas.outputs.seq,
                local.log.last_index(),
            );
        }
        Durability::Relaxed => {
            local.log.persisted(worker.replicas.outputs.seq);
            commit(worker, shard);
        }
    }
}

/// Advances a standalone shard's commit index and releases the replies that waited for it.
pub fn commit<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    let local = &mut worker.replicas.shards.logs[shard];
    worker.replicas.outputs.clear();
    local.log.take(&mut worker.replicas.outputs);
    let commit = worker.replicas.outputs.commit;
    debug_assert!(
        worker.replicas.outputs.persist.is_empty() && worker.replicas.outputs.committed.is_empty()
    );
    if local.damage.is_unserved() {
        // The journal may ask for these entries again.
        return;
    }
    local.log.applied(commit);
    let keeps = worker.replicas.keeps_entries;
    let durable =
        || worker.replicas.shards.db.get(shard).map_or(0, |keyspace| keyspace.durable().applied);
    local.log.compact(if keeps { durable().min(commit) } else { commit });
    advance_commit(worker, shard, commit);
    maintainer(worker).release_flush(shard);
    H::on_applied(worker, shard);
}

/// Takes a shard's commit index, also if another worker holds the shard.
pub fn advance_commit<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId, index: Index) {
    let commit = &mut worker.replicas.shards.commits[shard];
    *commit = index.max(*commit);
    H::on_committed(worker, shard);
}

/// Learns when the entries commit that an earlier holder of a shard has submitted. The journal is
/// written in order, so they are durable once this worker's next frame is, even an empty one.
pub fn await_earlier_frames(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    let local = &worker.replicas.shards[shard];
    if local.persists > 0 {
        worker.replicas.journal.notify_commit(shard, local.last_write, local.log.last_index());
    }
}
