//! Event handlers for eventual shards (`crate::eventual`).

pub mod cache;
pub mod hosting;
pub mod memory;
pub mod migration;
pub mod nearest;
pub mod report;
pub mod scrub;
pub mod streams;

pub use report::CONFLICTS;

use crate::eventual::handler::hosting::{on_offer, tick_local_replica};
use crate::eventual::handler::scrub::{compare, scrub};
use crate::eventual::handler::streams::{
    compact_changes, merge_waiting, send_batches, watch_peers,
};
use crate::handlers::replicator;
use crate::host::ReplicaHost;
use crate::journal::Journal;
use crate::maintenance::eviction::SpaceSizes;
use crate::shards::Shards;
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_cluster::config::Config;
use quorate_node_context::disk::Disk;
use quorate_node_context::events::Events;
use quorate_node_context::links::Links;
use quorate_node_context::stack::Stack;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;

/// Applies the current space settings and replica sets to the eventual shards.
pub fn follow_replica_sets<H: ReplicaHost>(worker: &mut Stack<H>) {
    worker.cx.topology.has_eventual =
        worker.cx.config.spaces.iter().any(|space| space.kind == SpaceKind::Eventual);
    let Some(map) = worker.cx.topology.shared_map() else {
        return;
    };
    for local in worker.replicas.shards.logs.iter_mut() {
        let (listed, Some(replica)) = (map.copies.get(&local.id), &mut local.replica) else {
            continue;
        };
        if listed.is_some() || local.log.copy().is_some() {
            let eventual = replica.eventual.get_or_insert_default();
            listed.inspect(|listed| eventual.copies.clone_from(listed));
        }
    }
    for shard in worker.replicas.shards.ids() {
        if worker.replicas.shards.eventual(shard).is_some() {
            replicator(worker).start_local_replica(shard);
            H::on_work_left(worker, shard);
        }
    }
}

/// Runs a shard's periodic work. Also called when its replica set or the links change.
pub fn tick_eventual<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    if worker.replicas.shards.eventual(shard).is_none() {
        return;
    }
    tick_local_replica(worker, shard);
    if worker.replicas.shards.local_replica(shard).is_some() {
        replicator(worker).follow_peers(shard);
        merge_waiting(worker, shard);
        replicator(worker).make_statement(shard, true);
        compact_changes(worker, shard);
        watch_peers(worker, shard);
        scrub(worker, shard);
        compare(worker, shard);
        replicator(worker).tick_cache(shard);
    }
    if let Some((from, epoch, batches)) =
        worker.replicas.shards.local_replica_mut(shard).and_then(|own| own.waiting_offer.take())
    {
        on_offer(worker, from, shard, epoch, &batches);
    }
    for (sender, piece) in
        std::mem::take(&mut worker.replicas.shards.eventual_mut(shard).deliveries.loading)
            .into_values()
    {
        H::on_piece_due(worker, shard, sender, piece);
    }
    replicator(worker).give_up_deliveries(shard);
    H::on_replicas_changed(worker, shard, true);
    worker.replicas.shards.mark_ready(shard);
}

/// Runs after the log of an eventual shard has been drained.
pub(crate) fn check_eventual_shard<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    send_batches(worker, shard);
    replicator(worker).release_deliveries(shard);
    H::on_replica_advanced(worker, shard);
}

/// Answers questions about the replicas of eventual shards, without changing them.
pub struct EventualView<'a> {
    pub(crate) stopping: bool,
    pub(crate) config: &'a Config,
    pub(crate) topology: &'a Topology,
    pub(crate) disk: &'a Disk,
    pub(crate) journal: &'a Journal,
    pub(crate) turn: &'a Turn,
    pub(crate) shards: &'a Shards,
    pub(crate) links: &'a Links,
}

/// Exchanges batches, acknowledgements and reports with the other replicas of eventual shards.
pub struct Replicator<'a> {
    pub(crate) stopping: bool,
    pub(crate) config: &'a Config,
    pub(crate) topology: &'a Topology,
    pub(crate) disk: &'a Disk,
    pub(crate) journal: &'a Journal,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) links: &'a mut Links,
    pub(crate) sizes: &'a mut SpaceSizes,
    pub(crate) events: &'a mut Events,
}
