//! Passes the messages about eventual shards to their replicas, routes and migrations.

use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_node_admin::layers::WorkerState;
use quorate_node_replica::eventual::handler::cache::on_cache_report;
use quorate_node_replica::eventual::handler::hosting::{on_offer, on_offer_answered};
use quorate_node_replica::eventual::handler::scrub::on_compare;
use quorate_node_replica::eventual::handler::streams::{merge_waiting, retire_for_migration};
use quorate_node_replica::eventual::scrub::Question;
use quorate_node_replica::handlers::replicator;
use quorate_node_router::eventual::migration::on_peer_delivery;
use quorate_protocol::peer::eventual::EventualMessage;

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
        EventualMessage::Stalls(copy) => retire_for_migration(worker, shard, copy),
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
