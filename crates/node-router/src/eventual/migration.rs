//! Delivers the pieces of a migration to the primary replica of an eventual shard.

use crate::host::RouterHost;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_data::Keyspace;
use quorate_data::keyspace::fetching::Wait;
use quorate_node_context::stack::Stack;
use quorate_node_executor::handlers::migrator;
use quorate_node_executor::migration::driver::{park_sealed_waiters, serve_parked};
use quorate_node_replica::eventual::delivery::PieceSender;
use quorate_node_replica::eventual::handler::migration::NOT_NOW;
use quorate_node_replica::handlers::replicator;
use quorate_node_replica::log_outputs::bound_turn;
use quorate_node_replica::repair::check_damage;
use quorate_protocol::peer::delivery::Delivery;
use quorate_protocol::peer::eventual::EventualMessage;
use quorate_protocol::replies;
use quorate_protocol::request::Origin;

/// Parks or resumes requests after a merged batch has changed slot ownership.
pub fn follow_ownership(worker: &mut Stack<impl RouterHost>, shard: ShardId) {
    park_sealed_waiters(worker, shard);
    serve_parked(worker, shard);
}

// --- target ------------------------------------------------------------------------------

/// Passes a local worker's migration piece to the primary of an eventual shard.
pub(crate) fn deliver_to_primary(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    origin: Origin,
    delivery: Box<Delivery>,
) {
    let (now, eventual) = (worker.cx.turn.now.mono, worker.replicas.shards.eventual_mut(shard));
    let Some(node) = eventual.copies.members().next().map(|primary| primary.node) else {
        return replicator(worker).answer_piece_sender(
            shard,
            PieceSender::Here(origin),
            replies::error(NOT_NOW),
        );
    };
    if let Some(link) = worker.cx.links.session(node) {
        let ticket =
            worker.replicas.shards.eventual_mut(shard).deliveries.send(now, origin, node, link);
        worker.cx.links.post_to_replica(node, shard, EventualMessage::Deliver { ticket, delivery });
    } else {
        take_as_primary(worker, shard, PieceSender::Here(origin), delivery);
    }
}

pub fn on_peer_delivery(
    worker: &mut Stack<impl RouterHost>,
    node: NodeId,
    shard: ShardId,
    ticket: u64,
    delivery: Box<Delivery>,
) {
    if let Some(link) = worker.cx.links.session(node) {
        take_as_primary(worker, shard, PieceSender::Peer { node, link, ticket }, delivery);
    }
}

pub fn take_as_primary(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    piece_sender: PieceSender,
    delivery: Box<Delivery>,
) {
    if !worker.replicas.shards.is_primary(shard)
        || worker.cx.stopping
        || !replicator(worker).admits(shard, &delivery)
    {
        return replicator(worker).answer_piece_sender(
            shard,
            piece_sender,
            replies::error(NOT_NOW),
        );
    }
    if !worker.replicas.shards.are_resident(&[shard])
        && worker
            .replicas
            .shards
            .db
            .request_items(shard, delivery.piece.items().unwrap_or_default())
            != Wait::No
    {
        worker.replicas.maintenance.loading.expect(shard);
        let loading = &mut worker.replicas.shards.eventual_mut(shard).deliveries.loading;
        if let Some((earlier, _)) = loading.insert(delivery.from, (piece_sender, delivery)) {
            replicator(worker).answer_piece_sender(shard, earlier, replies::error(NOT_NOW));
        }
        return;
    }
    bound_turn(worker);
    let reply = migrator(worker).take_delivery(shard, &delivery).reply;
    if check_damage(worker, shard) {
        return replicator(worker).answer_piece_sender(
            shard,
            piece_sender,
            replies::error(NOT_NOW),
        );
    }
    replicator(worker).make_batch(shard, Keyspace::request_statements);
    let (now, index) = (worker.cx.turn.now.mono, worker.replicas.shards[shard].log.last_index());
    worker.replicas.shards.eventual_mut(shard).deliveries.hold(now, index, piece_sender, reply);
}
