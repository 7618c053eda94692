//! Event handlers for eventual shards (`crate::eventual`).

pub(crate) mod cache;
pub(crate) mod hosting;
pub(crate) mod memory;
pub(crate) mod migration;
pub(crate) mod nearest;
pub(crate) mod refusals;
pub(crate) mod report;
pub(crate) mod scrub;
pub(crate) mod sessions;
pub(crate) mod streams;
pub(crate) mod tokens;

pub(crate) use refusals::{ACROSS_SHARDS, SpaceRules};
pub(crate) use report::CONFLICTS;

use crate::eventual::handler::cache::on_cache_report;
use crate::eventual::handler::hosting::{on_offer, on_offer_answered, tick_local_replica};
use crate::eventual::handler::migration::{on_peer_delivery, take_as_primary};
use crate::eventual::handler::nearest::{resume_switching, steer};
use crate::eventual::handler::scrub::{compare, on_compare, scrub};
use crate::eventual::handler::streams::{
    compact_changes, merge_waiting, send_batches, watch_peers,
};
use crate::eventual::scrub::Question;
use crate::journal::Journal;
use crate::maintenance::eviction::SpaceSizes;
use crate::shards::Shards;
use crate::worker::WorkerState;
use crate::worker::handlers::{migrator, replicator};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::SpaceKind;
use quorate_cluster::config::Config;
use quorate_node_context::disk::Disk;
use quorate_node_context::events::Events;
use quorate_node_context::links::Links;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;
use quorate_protocol::peer::eventual::EventualMessage;

/// Applies the current space settings and replica sets to the eventual shards.
pub(crate) fn follow_replica_sets(worker: &mut WorkerState) {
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
            migrator(worker).hurry(shard);
        }
    }
}

/// Runs a shard's periodic work. Also called when its replica set or the links change.
pub(crate) fn tick_eventual(worker: &mut WorkerState, shard: ShardId) {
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
        take_as_primary(worker, shard, sender, piece);
    }
    replicator(worker).give_up_deliveries(shard);
    steer(worker, shard, true);
    worker.replicas.shards.mark_ready(shard);
}

/// Runs after the log of an eventual shard has been drained.
pub(crate) fn check_eventual_shard(worker: &mut WorkerState, shard: ShardId) {
    send_batches(worker, shard);
    replicator(worker).release_deliveries(shard);
    resume_switching(worker, shard);
}

/// Handles a peer's message for an eventual shard.
pub(crate) fn on_eventual_message(
    worker: &mut WorkerState,
    from: NodeId,
    shard: ShardId,
    message: EventualMessage,
) {
    if worker.replicas.shards.eventual(shard).is_none() {
        // This node does not have the map yet. A sender that needs a reply retries.
        return;
    }
    match message {
        EventualMessage::Subscribe { copy, round, hears, seen } => {
            if let Some(peer) = worker.replicas.shards.peer_mut(shard, from, copy) {
                peer.on_subscribe(round, hears, &seen);
            }
            replicator(worker).follow_peers(shard);
        }
        EventualMessage::Batches { copy, round, is_all, batches } => {
            replicator(worker).before_batches(shard, copy);
            if let Some(peer) = worker.replicas.shards.peer_mut(shard, from, copy) {
                peer.inflow.on_batches(round, is_all, batches);
                merge_waiting(worker, shard);
            }
        }
        EventualMessage::Has { copy, round, bytes, seen } => {
            if let Some(peer) = worker.replicas.shards.peer_mut(shard, from, copy) {
                peer.on_has(round, bytes, &seen);
            }
        }
        EventualMessage::Offer { epoch, batches } => {
            on_offer(worker, from, shard, epoch, &batches);
        }
        EventualMessage::Taken { adopts, seen } => {
            on_offer_answered(worker, from, shard, adopts, &seen);
        }
        EventualMessage::Await(floor) => replicator(worker).on_await(from, shard, floor),
        EventualMessage::Seen(seen) => {
            worker.replicas.shards.eventual_mut(shard).nearest.on_seen(from, &seen);
        }
        EventualMessage::Deliver { ticket, delivery } => {
            on_peer_delivery(worker, from, shard, ticket, delivery);
        }
        EventualMessage::Delivered { ticket, reply } => {
            let origin = worker.replicas.shards.eventual_mut(shard).deliveries.on_answer(ticket);
            worker.cx.turn.replies.extend(origin.map(|origin| (origin, reply)));
        }
        EventualMessage::Cache(report) => on_cache_report(worker, shard, *report),
        EventualMessage::Compare { copy, check, digests } => {
            on_compare(worker, shard, (copy, check, Question::Keys(digests)));
        }
        EventualMessage::CompareElements { copy, check, digest } => {
            on_compare(worker, shard, (copy, check, Question::Elements(digest)));
        }
        EventualMessage::Compared { copy, check, same } => {
            if let Some(own) = worker.replicas.shards.local_replica_mut(shard) {
                own.scrub.on_verdict(copy, check, same);
            }
        }
    }
    worker.replicas.shards.mark_ready(shard);
}

/// Answers questions about the replicas of eventual shards, without changing them.
pub(crate) struct EventualView<'a> {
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
pub(crate) struct Replicator<'a> {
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
