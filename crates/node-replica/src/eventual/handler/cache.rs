//! The replicas of a cache exchange their reads and choose an evictor (`crate::eventual::cache`).

use crate::eventual::handler::{EventualView, Replicator};
use crate::handlers::{eventual_view, loader, replicator};
use crate::host::HasReplicas;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_data::eventual::ReplicaId;
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::eventual::{CacheReport, EventualMessage};

/// A sync that takes this long shows a stalled disk.
const STALLED_SYNC_MS: Millis = 500;

/// Handles the report of another replica.
pub fn on_cache_report(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    mut report: CacheReport,
) {
    let Some(own) = worker.replicas.shards.local_replica(shard) else { return };
    let Some(author) = own.streams.get(report.copy).map(|peer| peer.node) else { return };
    let yields = report.suspends
        || report.evicts && (report.copy < own.id || eventual_view(worker).is_disk_stalled());
    let now = worker.cx.turn.now.mono;
    if let Some(own) = worker.replicas.shards.local_replica_mut(shard).filter(|_| yields) {
        own.cache.step_down(now, report.evicts.then_some(author));
        worker.replicas.maintenance.sizes.on_role_change();
    }
    let forward_to = std::mem::take(&mut report.forward_to);
    replicator(worker).send_cache_report(shard, &forward_to, &report);
    if !report.reads.is_empty() && worker.replicas.shards.is_open(shard) {
        worker.replicas.shards.touch(&mut worker.cx.turn, shard);
        worker.replicas.shards.db.shard(shard).apply_reads(&report.reads);
        loader(worker).note_reads(shard);
    }
}

impl EventualView<'_> {
    /// Whether the replica here evicts the keys of a shard, strong or eventual.
    pub(crate) fn is_evictor(&self, shard: ShardId) -> bool {
        match self.shards.local_replica(shard) {
            Some(own) => {
                own.cache.evicts && self.shards.is_open(shard) && self.may_make_batches(shard)
            }
            None => self.shards.is_primary(shard),
        }
    }

    /// Whether the replica here reports the size of its shard: it evicts, or the evictor's size reports do
    /// not reach this node.
    pub(crate) fn reports_size(&self, shard: ShardId) -> bool {
        let evictor = self.shards.local_replica(shard).and_then(|own| own.cache.evictor);
        self.is_evictor(shard)
            || evictor.is_some_and(|node| !self.links.is_up(node) && self.can_log_batches(shard))
    }

    /// Evictions reach other replicas only after a sync. An evictor with a stalled disk stops claiming the
    /// role, but keeps it until another one takes over: all disks may be slow.
    fn is_disk_stalled(&self) -> bool {
        self.journal.late_at(STALLED_SYNC_MS).is_some_and(|at| self.turn.now.mono >= at)
    }
}

impl Replicator<'_> {
    /// Updates the replica's role and sends its report, if one is due.
    pub(crate) fn tick_cache(&mut self, shard: ShardId) {
        let now = self.turn.now.mono;
        if !self.shards.local_replica_mut(shard).is_some_and(|own| own.cache.begin_report(now)) {
            return;
        }
        let space = self.topology.cluster_map().and_then(|map| map.space_of(shard));
        let limit = space.map(|space| space.size).unwrap_or_default();
        let keyspace = self.shards.db.shard(shard);
        keyspace.count_uses(limit.eviction.counts_uses());
        let reads = keyspace.take_reads(limit.applies() && limit.eviction.depends_on_reads());
        let suspends = self.update_role(shard, limit.applies());
        let Some(own) = self.shards.local_replica(shard) else { return };
        let evicts = own.cache.has_claimed() && !self.eventual_view().is_disk_stalled();
        if !evicts && !suspends && reads.is_empty() {
            return;
        }
        let nodes = own.streams.iter().map(|(_, peer)| peer.node);
        let (linked, forward_to) = nodes.partition(|node| self.links.is_up(*node));
        let report = CacheReport { copy: own.id, evicts, suspends, forward_to, reads };
        self.send_cache_report(shard, &linked, &report);
    }

    /// Suspends eviction before a peer's batches are merged, if they belong to its backlog.
    pub fn before_batches(&mut self, shard: ShardId, from: ReplicaId) {
        let Some(own) = self.shards.local_replica_mut(shard) else { return };
        if own.streams.get(from).is_some_and(|peer| peer.owes_backlog(&own.durable)) {
            own.cache.fall_behind();
            self.tick_cache(shard);
        }
    }

    /// Returns whether the replica suspends eviction.
    fn update_role(&mut self, shard: ShardId, is_cache: bool) -> bool {
        let Some(own) = self.shards.local_replica(shard) else { return false };
        let rank = own.streams.iter().filter(|(id, _)| *id < own.id).count();
        let peers = own.streams.iter().map(|(_, peer)| peer);
        let linked = Vec::from_iter(peers.filter(|peer| self.links.is_up(peer.node)));
        let is_current =
            linked.iter().all(|peer| !peer.owes_backlog(&own.durable) && peer.inflow.is_drained());
        // With a full disk a replica merges nothing, and does not see the cache grow.
        let is_stalled = !self.shards.is_open(shard) || self.disk.is_full && !linked.is_empty();
        let round_trips = linked.iter().filter_map(|peer| self.links.round_trip_ms(peer.node));
        let (now, round_trip_ms) = (self.turn.now.mono, round_trips.max().unwrap_or(0));
        let can_sync = !self.eventual_view().is_disk_stalled();
        let Some(role) = self.shards.local_replica_mut(shard).map(|own| &mut own.cache) else {
            return false;
        };
        let was_evictor = role.evicts;
        role.is_behind = (role.is_behind || is_stalled) && !is_current;
        let suspends = is_cache && !is_stalled && role.suspends(now);
        if !is_cache || is_stalled || suspends {
            role.step_down(now, None);
        } else if role.may_take_over(now, rank) && can_sync {
            role.claim(now, round_trip_ms);
        }
        if role.evicts != was_evictor {
            self.sizes.on_role_change();
        }
        suspends
    }

    fn send_cache_report(&mut self, shard: ShardId, nodes: &[NodeId], report: &CacheReport) {
        for &node in nodes {
            self.links.post_to_replica(
                node,
                shard,
                EventualMessage::Cache(Box::new(report.clone())),
            );
        }
    }
}
