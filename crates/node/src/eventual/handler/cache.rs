//! The replicas of a cache exchange their reads and choose an evictor (`crate::eventual::cache`).

use crate::cluster::CACHE_REPORTS_LEVEL;
use crate::protocol::peer::eventual::{CacheReport, EventualMessage};
use crate::worker::Worker;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_data::eventual::ReplicaId;

/// A sync that takes this long shows a stalled disk.
const STALLED_SYNC_MS: Millis = 500;

/// Whether the replica here evicts the keys of a shard, strong or eventual.
pub(crate) fn is_evictor(worker: &Worker, shard: ShardId) -> bool {
    match worker.local_replica(shard) {
        Some(own) if worker.has_level(CACHE_REPORTS_LEVEL) => {
            own.cache.evicts && worker.is_open(shard) && worker.may_make_batches(shard)
        }
        _ => worker.shards.is_primary(shard),
    }
}

/// Whether the replica here reports the size of its shard: it evicts, or the evictor's size reports do
/// not reach this node.
pub(crate) fn reports_size(worker: &Worker, shard: ShardId) -> bool {
    let evictor = worker.local_replica(shard).and_then(|own| own.cache.evictor);
    is_evictor(worker, shard)
        || evictor
            .is_some_and(|node| !worker.links.is_up(node) && worker.has_room_for_batches(shard))
}

/// Updates the replica's role and sends its report, if one is due.
pub(super) fn tick(worker: &mut Worker, shard: ShardId) {
    let now = worker.turn.now.mono;
    if !worker.has_level(CACHE_REPORTS_LEVEL)
        || !worker.local_replica_mut(shard).is_some_and(|own| own.cache.begin_report(now))
    {
        return;
    }
    let space = worker.cluster_map().and_then(|map| map.space_of(shard));
    let limit = space.map(|space| space.size).unwrap_or_default();
    let keyspace = worker.shards.db.shard(shard);
    keyspace.count_uses(limit.eviction.counts_uses());
    let reads = keyspace.take_reads(limit.applies() && limit.eviction.depends_on_reads());
    let suspends = update_role(worker, shard, limit.applies());
    let Some(own) = worker.local_replica(shard) else { return };
    let evicts = own.cache.evicts && !is_disk_stalled(worker);
    if !evicts && !suspends && reads.is_empty() {
        return;
    }
    let nodes = own.streams.iter().map(|(_, peer)| peer.node);
    let (linked, forward_to) = nodes.partition(|node| worker.links.is_up(*node));
    let report = CacheReport { copy: own.id, evicts, suspends, forward_to, reads };
    send(worker, shard, &linked, &report);
}

/// Batches of a replica arrive. If they are its backlog, suspends eviction before they are merged.
pub(super) fn before_batches(worker: &mut Worker, shard: ShardId, from: ReplicaId) {
    let Some(own) = worker.local_replica_mut(shard) else { return };
    if own.streams.get(from).is_some_and(|peer| !peer.inflow.has_caught_up()) {
        own.cache.fall_behind();
        tick(worker, shard);
    }
}

/// Handles the report of another replica.
pub(super) fn on_report(worker: &mut Worker, shard: ShardId, mut report: CacheReport) {
    let Some(own) = worker.local_replica(shard) else { return };
    let Some(author) = own.streams.get(report.copy).map(|peer| peer.node) else { return };
    let yields =
        report.suspends || report.evicts && (report.copy < own.id || is_disk_stalled(worker));
    let now = worker.turn.now.mono;
    if let Some(own) = worker.local_replica_mut(shard).filter(|_| yields) {
        own.cache.step_down(now, report.evicts.then_some(author));
        worker.sizes.on_role_change();
    }
    let forward_to = std::mem::take(&mut report.forward_to);
    send(worker, shard, &forward_to, &report);
    if !report.reads.is_empty() && worker.is_open(shard) {
        worker.shards.touch(&mut worker.turn, shard);
        if worker.shards.db.shard(shard).apply_reads(&report.reads).is_err() {
            worker.check_damage(shard);
        }
    }
}

/// Returns whether the replica suspends eviction.
fn update_role(worker: &mut Worker, shard: ShardId, is_cache: bool) -> bool {
    let Some(own) = worker.local_replica(shard) else { return false };
    let rank = own.streams.iter().filter(|(id, _)| *id < own.id).count();
    let peers = own.streams.iter().map(|(_, peer)| peer);
    let linked =
        Vec::from_iter(peers.filter(|peer| worker.links.is_up(peer.node)).map(|peer| &peer.inflow));
    let is_current = linked.iter().all(|it| it.has_caught_up() && it.first().is_none());
    // With a full disk a replica merges nothing, and does not see the cache grow.
    let is_stalled = !worker.is_open(shard) || worker.disk_full && !linked.is_empty();
    let now = worker.turn.now.mono;
    let can_sync = !is_disk_stalled(worker);
    let Some(role) = worker.local_replica_mut(shard).map(|own| &mut own.cache) else {
        return false;
    };
    let was_evictor = role.evicts;
    role.is_behind = (role.is_behind || is_stalled) && !is_current;
    let suspends = is_cache && !is_stalled && role.suspends(now);
    if !is_cache || is_stalled || suspends {
        role.step_down(now, None);
    } else if role.may_take_over(now, rank) && can_sync {
        role.evicts = true;
    }
    if role.evicts != was_evictor {
        worker.sizes.on_role_change();
    }
    suspends
}

/// Evictions reach other replicas only after a sync. An evictor with a stalled disk stops claiming the
/// role, but keeps it until another one takes over: all disks may be slow.
fn is_disk_stalled(worker: &Worker) -> bool {
    worker.journal.late_at(STALLED_SYNC_MS).is_some_and(|at| worker.turn.now.mono >= at)
}

fn send(worker: &mut Worker, shard: ShardId, nodes: &[NodeId], report: &CacheReport) {
    for &node in nodes {
        worker.post_to_replica(node, shard, EventualMessage::Cache(Box::new(report.clone())));
    }
}
