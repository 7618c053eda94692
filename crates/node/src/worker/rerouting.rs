//! Sends a request on to the shard to which its keys have migrated.

use crate::worker::WorkerState;
use crate::worker::forwarding::on_client_request;
use crate::worker::handlers::driver;
use quorate_base::ShardId;
use quorate_cluster::Change;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_protocol::ids::{WorkerId, home};
use quorate_protocol::message::{Message, Requested};
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::{InternalRequest, Origin};
use quorate_resp::Proto;

// --- at the gateway ----------------------------------------------------------------------

/// Resends a redirected request to its new shard.
pub(crate) fn resend(worker: &mut WorkerState, shard: ShardId, ticket: u64, to: ShardId) {
    let now = worker.cx.turn.now.mono;
    let Some(request) = worker.router.shards[shard].gateway.take_back(now, ticket) else {
        return;
    };
    if let Origin::InternalRequest { internal: InternalRequest::Awaited { .. }, .. } = request.0 {
        // The keys must be checked again on their new shard first.
        return worker.cx.turn.replies.push((request.0, ShardAnswer::Elsewhere(to).encode()));
    }
    if to as usize >= worker.replicas.shards.id_count() {
        // This node has not received the map with that shard yet.
        let until = worker.cx.turn.now.mono + REQUEST_MS;
        if let Some(dynamic) = &mut worker.control.dynamic {
            dynamic.unroutable.push((until, to, request));
        }
        return;
    }
    request_elsewhere(worker, to, request);
}

/// Retries or times out requests for unknown shards. Runs periodically and on each new map.
pub(crate) fn retry_unroutable(worker: &mut WorkerState) {
    let (now, known) = (worker.cx.turn.now.mono, worker.replicas.shards.id_count());
    let Some(dynamic) = worker.control.dynamic.as_mut().filter(|d| !d.unroutable.is_empty()) else {
        return;
    };
    for (until, to, request) in std::mem::take(&mut dynamic.unroutable) {
        if (to as usize) < known {
            request_elsewhere(worker, to, request);
        } else if until <= now {
            let reply = quorate_protocol::replies::no_quorum(
                "the cluster map with its shard did not arrive in time",
            );
            worker.cx.turn.replies.push((request.0, reply));
        } else if let Some(dynamic) = &mut worker.control.dynamic {
            dynamic.unroutable.push((until, to, request));
        }
    }
}

pub(crate) fn request_elsewhere(
    worker: &mut WorkerState,
    to: ShardId,
    request: (Origin, Proto, Body),
) {
    let (origin, proto, body) = request;
    driver(worker).note_session_request(origin, to);
    let origin = origin.seen_from(worker.cx.id, home(to, worker.cx.config.workers));
    request_from_shard(worker, to, origin, proto, body);
}

/// Sends a request on this node's own behalf.
pub(crate) fn send_internal_request(
    worker: &mut WorkerState,
    shard: ShardId,
    internal: InternalRequest,
    body: Body,
) {
    let origin = Origin::InternalRequest { worker: worker.cx.id, internal };
    request_from_shard(worker, shard, origin, Proto::Resp2, body);
}

/// Passes a request to its shard's home worker.
pub(crate) fn request_from_shard(
    worker: &mut WorkerState,
    shard: ShardId,
    origin: Origin,
    proto: Proto,
    body: Body,
) {
    let worker_id: WorkerId = home(shard, worker.cx.config.workers);
    if worker_id == worker.cx.id {
        on_client_request(worker, shard, origin, proto, body);
    } else {
        let requested = Requested { shard, origin, proto, body };
        worker.cx.turn.send(worker_id, Message::Request(Box::new(requested)));
    }
}

/// Submits a change to the meta group, if there is one, and ignores the reply.
pub(crate) fn submit_change(worker: &mut WorkerState, change: Change) {
    if let Some(meta) = worker.replicas.shards.db.map().meta() {
        send_internal_request(
            worker,
            meta,
            InternalRequest::Nothing,
            Body::Change(Box::new(change)),
        );
    }
}
