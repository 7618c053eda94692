//! Delivers the pieces of a migration to the primary replica of an eventual shard.

use crate::admission::serve_parked;
use crate::host::{HasRouter, RouterHost};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_data::Keyspace;
use quorate_data::keyspace::fetching::Wait;
use quorate_data::keyspace::slot_ownership::KeyOwnership;
use quorate_node_context::stack::Stack;
use quorate_node_executor::handlers::migrator;
use quorate_node_executor::jobs::Work;
use quorate_node_executor::jobs::blocked::cancel;
use quorate_node_executor::migration::source::ParkedRequest;
use quorate_node_replica::eventual::delivery::PieceSender;
use quorate_node_replica::eventual::handler::migration::{NOT_NOW, SEAL_MS_MAX};
use quorate_node_replica::handlers::replicator;
use quorate_node_replica::log_outputs::bound_turn;
use quorate_node_replica::repair::check_damage;
use quorate_protocol::peer::delivery::Delivery;
use quorate_protocol::peer::eventual::EventualMessage;
use quorate_protocol::peer::message::Body;
use quorate_protocol::replies;
use quorate_protocol::request::Origin;

// --- source ------------------------------------------------------------------------------

/// Lifts a seal that a replica has not acknowledged in time.
pub fn lift_late_seal(worker: &mut Stack<impl RouterHost>, shard: ShardId, id: u64, since: Millis) {
    if worker.replicas.shards.eventual(shard).is_some()
        && worker.cx.turn.now.mono >= since + SEAL_MS_MAX
    {
        migrator(worker).end_attempt(shard);
        migrator(worker).change_ownership(shard, |ownership| ownership.remove(id));
        serve_parked(worker, shard);
    }
}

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

/// Parks the commands that are blocked on sealed keys, so that they follow the keys.
pub fn park_sealed_waiters(worker: &mut Stack<impl HasRouter>, shard: ShardId) {
    for id in worker.executor.jobs.jobs_of_requests(shard, |_| true) {
        let job = &worker.executor.jobs.by_id[&id];
        let (Origin::PendingRequest(request), Work::Command { args, .. }) = (job.origin, &job.work)
        else {
            continue;
        };
        let ownership =
            worker.replicas.shards.db.get(shard).expect("log and data stay together").ownership();
        let is_sealed = |key: &Vec<u8>| {
            let map = worker.replicas.shards.db.map();
            let space = &map.space_of(key).prefix;
            ownership.standing(space, map.place(key).hash, key) == KeyOwnership::Sealed
        };
        if job.keys.iter().any(is_sealed) {
            // Nothing follows a command that blocks.
            let (proto, body) = (job.proto, Body::Command(args.clone()));
            let parked = ParkedRequest { request, proto, body, has_other_keys: false };
            cancel(worker, id);
            worker.executor.shards[shard].moves.parked.push(parked);
        }
    }
}
