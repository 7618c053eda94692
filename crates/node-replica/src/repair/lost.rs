//! Decides what becomes of an eventual replica that cannot serve from its table and its log.
//!
//! ```text
//!  such a replica                                        every other member
//!                      ── PROBE version vector ────────▶ reads its whole table
//!                      ◀─ HOLDINGS ─────────────────────┤
//! ```
//!
//! It is replaced only once a peer is intact, since its table may have the last copy of some keys. It then offers its own batches and
//! those of other damaged replicas for adoption. Until then, a replica that has lost nothing but journal entries tries to resume
//! (`data/src/eventual/holdings.rs`).

use crate::eventual::loss::Loss;
use crate::host::{HasReplicas, ReplicaHost};
use crate::repair::reopen;
use crate::repair::source::answer;
use crate::replication::replica::Phase;
use crate::replication::snapshot::transfer::end_install;
use crate::shards::Shards;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_cluster::replica_sets::Listed;
use quorate_data::eventual::{Holdings, Journalled, VersionVector};
use quorate_data::table::Checkpoint;
use quorate_log::{Entry, ReplicaName};
use quorate_node_context::stack::Stack;
use quorate_protocol::event::{Effect, PatchRead, ReadAhead, ReadTask};
use quorate_protocol::peer::repair::Repairing;

fn state(shards: &mut Shards, shard: ShardId) -> &mut Loss {
    &mut shards.eventual_mut(shard).loss
}

fn peers(worker: &Stack<impl HasReplicas>, shard: ShardId) -> Vec<NodeId> {
    let members = worker.replicas.shards.eventual_ref(shard).copies.members();
    members.map(|it| it.node).filter(|node| *node != worker.cx.links.node).collect()
}

fn journalled(shards: &mut Shards, shard: ShardId) -> Journalled {
    let (local, applied) = (&shards.logs[shard], shards.db.shard(shard).durable().applied);
    let payloads = |entries: Vec<Entry>| Vec::from_iter(entries.into_iter().map(|it| it.payload));
    let log = payloads(local.entries_after(applied));
    let mut later = payloads(local.log.entries_after_gap());
    if log.is_empty() {
        // The table may be older than the log.
        later.extend(payloads(local.entries_after(applied.max(local.log.journal_from() - 1))));
    }
    Journalled { log, later }
}

/// Returns whether the replica, which the map lists as `listed`, may be given up. Otherwise works towards
/// that, or towards resuming it.
pub(crate) fn is_replaceable(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    listed: Listed,
) -> bool {
    let loss = state(&mut worker.replicas.shards, shard);
    if loss.resuming().is_some() {
        return false;
    } else if loss.is_replaceable() {
        return true;
    }
    if !(listed.state.writes() && resume(worker, shard, listed.name)) {
        probe_if_due(worker, shard);
    }
    false
}

/// Whether a peer is intact, and no other can still supply a batch that this replica must hand on.
fn has_successor(worker: &mut Stack<impl HasReplicas>, shard: ShardId) -> bool {
    let table = worker.replicas.shards.db.shard(shard).table_snapshot();
    let mut seen = journalled(&mut worker.replicas.shards, shard).seen(&*table).unwrap_or_default();
    let (eventual, links) = (worker.replicas.shards.eventual_ref(shard), &worker.cx.links);
    let writers = || {
        let others =
            eventual.copies.members().filter(|it| it.state.writes() && it.node != links.node);
        others.map(|it| it.node)
    };
    let Some(intact) = eventual.loss.intact_peer(writers().filter(|node| links.is_up(*node)))
    else {
        return false;
    };
    seen.join(intact);
    eventual.loss.extend(&mut seen) || eventual.loss.intact_peer(writers()).is_some()
}

fn probe_if_due(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    let mut peers = peers(worker, shard);
    peers.retain(|node| worker.cx.links.is_up(*node));
    let now = worker.cx.turn.now.mono;
    if peers.is_empty() || !state(&mut worker.replicas.shards, shard).begin_probe(now) {
        return;
    }
    let table = worker.replicas.shards.db.shard(shard).table_snapshot();
    let entries = journalled(&mut worker.replicas.shards, shard);
    let mut seen = entries.seen(&*table).unwrap_or_default();
    state(&mut worker.replicas.shards, shard).add_own(entries.later);
    state(&mut worker.replicas.shards, shard).extend(&mut seen);
    for peer in peers {
        answer(&mut worker.cx, (shard, peer), 0, Repairing::Probe(seen.clone()));
    }
}

/// Has the answer to a peer's probe read.
pub(crate) fn on_probe(
    worker: &mut Stack<impl HasReplicas>,
    (shard, peer): (ShardId, NodeId),
    known: VersionVector,
) {
    if matches!(worker.replicas.shards.replica(shard).phase, Phase::Installing(_)) {
        return;
    }
    state(&mut worker.replicas.shards, shard).on_probe(peer);
    read_holdings(worker, (shard, Some(peer)), known);
}

/// Has the whole table read, for a peer that has `known` or for this replica itself.
pub(crate) fn read_holdings(
    worker: &mut Stack<impl HasReplicas>,
    (shard, peer): (ShardId, Option<NodeId>),
    known: VersionVector,
) {
    let may_be_intact =
        worker.replicas.shards.is_open(shard) && !worker.replicas.shards[shard].damage.is_known();
    let (table, entries) = (
        worker.replicas.shards.db.shard(shard).table_snapshot(),
        journalled(&mut worker.replicas.shards, shard),
    );
    let read = PatchRead { shard, peer, attempt: 0 };
    let task = ReadTask::Holdings { read, table, entries, known, may_be_intact };
    worker.cx.turn.effects.push(Effect::ReadAhead(ReadAhead { ticket: 0, task }));
}

pub(crate) fn on_holdings(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    from: NodeId,
    holdings: Holdings,
) {
    if worker.replicas.shards.local_replica(shard).is_none() {
        state(&mut worker.replicas.shards, shard).on_holdings(from, holdings);
        if has_successor(worker, shard) {
            state(&mut worker.replicas.shards, shard).allow_replacement();
        }
    }
}

/// Begins to resume the replica if it can have all that its peers have. Returns whether it has begun.
fn resume(worker: &mut Stack<impl HasReplicas>, shard: ShardId, name: ReplicaName) -> bool {
    let (now, peers) = (worker.cx.turn.now.mono, peers(worker, shard));
    if !worker.replicas.shards[shard].log.can_resume()
        || worker.replicas.shards.db.shard(shard).is_flushing()
        || worker.cx.stopping
        || !state(&mut worker.replicas.shards, shard).begin_attempt(now, &peers)
    {
        return false;
    }
    let mut loss = std::mem::take(state(&mut worker.replicas.shards, shard));
    let entries = journalled(&mut worker.replicas.shards, shard);
    loss.add_own(entries.later.clone());
    let flush =
        entries.seen(&*worker.replicas.shards.db.shard(shard).table_snapshot()).and_then(|seen| {
            let (batches, blocked) = loss.missing_batches(seen, &peers)?;
            reopen(&mut worker.replicas.shards, shard);
            let flush =
                worker.replicas.shards.db.shard(shard).resume_lost(name.id, &entries.log, &batches);
            reopen(&mut worker.replicas.shards, shard);
            Some((flush.ok()??, blocked))
        });
    *state(&mut worker.replicas.shards, shard) = loss;
    let Some((flush, blocked)) = flush else { return false };
    state(&mut worker.replicas.shards, shard).begin_resuming(name);
    worker.cx.turn.effects.push(Effect::Flush(flush));
    worker.cx.turn.report_write_loss(format!(
        "no replica of shard {shard} is intact, so this one resumes with every write that any of them \
         can read. A write that none can read is lost; {blocked} later batches of writes depend on \
         such a one, and are dropped. Check the disk"
    ));
    true
}

/// Handles the end of a flush. Returns false unless that was the one with which the replica resumes.
pub(crate) fn on_flushed(
    worker: &mut Stack<impl ReplicaHost>,
    shard: ShardId,
    mark: Checkpoint,
) -> bool {
    let Some(name) = worker.replicas.shards.eventual(shard).and_then(|it| it.loss.resuming())
    else {
        return false;
    };
    *state(&mut worker.replicas.shards, shard) = Loss::default();
    if matches!(worker.replicas.shards.replica(shard).phase, Phase::Damaged { .. }) {
        worker.cx.turn.mark(RarePath::LostReplicaResumed);
        worker.replicas.shards[shard].log.resume_as(name);
        end_install(worker, shard, mark);
    }
    true
}
