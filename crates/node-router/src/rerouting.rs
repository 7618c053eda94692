//! Sends a request on to the shard to which its keys have migrated.

use crate::eventual::sessions::note_session_request;
use crate::forwarding::{on_client_request, on_ordered_request};
use crate::host::{HasRouter, RouterHost};
use crate::transactions::driver::on_transaction;
use quorate_base::ShardId;
use quorate_cluster::Change;
use quorate_node_context::stack::Stack;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_protocol::ids::{WorkerId, home};
use quorate_protocol::message::{Message, Requested};
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::{InternalRequest, Origin};
use quorate_resp::Proto;

// --- at the gateway ----------------------------------------------------------------------

/// Resends a redirected request to its new shard.
pub(crate) fn resend(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    ticket: u64,
    to: ShardId,
) {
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
        if worker.cx.topology.is_dynamic() {
            worker.router.unroutable.push((until, to, request));
        }
        return;
    }
    request_elsewhere(worker, to, request);
}

/// Whether a request to the meta group must wait until a new cluster has its voters. It waits here, because
/// a leader's refusal would also block the later requests of this gateway, such as joins.
fn awaits_voters(worker: &Stack<impl HasRouter>, origin: Origin, body: &Body) -> bool {
    matches!(body, Body::Change(change) if change.is_write())
        && !matches!(origin, Origin::InternalRequest { internal: InternalRequest::FetchUsers, .. })
        && worker.cx.topology.is_founding()
}

/// Retries or times out requests that wait for a newer map. Runs periodically and on each new layout.
pub fn retry_unroutable(worker: &mut Stack<impl RouterHost>) {
    let (now, known) = (worker.cx.turn.now.mono, worker.replicas.shards.id_count());
    for (until, to, request) in std::mem::take(&mut worker.router.unroutable) {
        let is_held = awaits_voters(worker, request.0, &request.2);
        if (to as usize) < known && !is_held {
            request_elsewhere(worker, to, request);
        } else if until <= now {
            let reply = quorate_protocol::replies::no_quorum(if is_held {
                "the new cluster does not have its voters yet"
            } else {
                "the cluster map with its shard did not arrive in time"
            });
            worker.cx.turn.replies.push((request.0, reply));
        } else {
            worker.router.unroutable.push((until, to, request));
        }
    }
}

pub fn request_elsewhere(
    worker: &mut Stack<impl RouterHost>,
    to: ShardId,
    request: (Origin, Proto, Body),
) {
    let (origin, proto, body) = request;
    note_session_request(worker, origin, to);
    let origin = origin.seen_from(worker.cx.id, home(to, worker.cx.config.workers));
    request_from_shard(worker, to, origin, proto, body);
}

/// Sends a request on this node's own behalf.
pub fn send_internal_request(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    internal: InternalRequest,
    body: Body,
) {
    let origin = Origin::InternalRequest { worker: worker.cx.id, internal };
    request_from_shard(worker, shard, origin, Proto::Resp2, body);
}

/// Passes a request to its shard's home worker.
pub fn request_from_shard(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    origin: Origin,
    proto: Proto,
    body: Body,
) {
    let worker_id: WorkerId = home(shard, worker.cx.config.workers);
    if awaits_voters(worker, origin, &body) {
        let request = (origin.seen_from(worker_id, worker.cx.id), proto, body);
        worker.router.unroutable.push((worker.cx.turn.now.mono + REQUEST_MS, shard, request));
    } else if worker_id == worker.cx.id {
        on_client_request(worker, shard, origin, proto, body);
    } else {
        let requested = Requested { shard, origin, proto, body };
        worker.cx.turn.send(worker_id, Message::Request(Box::new(requested)));
    }
}

/// Submits a change to the meta group, if there is one, and ignores the reply.
pub fn submit_change(worker: &mut Stack<impl RouterHost>, change: Change) {
    if let Some(meta) = worker.replicas.shards.db.map().meta() {
        send_internal_request(
            worker,
            meta,
            InternalRequest::Nothing,
            Body::Change(Box::new(change)),
        );
    }
}

/// Defers a request until this worker has a map with its shard. Another worker, or a shard's log,
/// learned of the shard first.
pub(crate) fn keep_early(worker: &mut Stack<impl HasRouter>, message: Message) {
    if worker.cx.topology.is_dynamic() {
        worker.router.early.push(message);
    }
}

/// Routes the deferred requests again, after a new map.
pub fn retry_early(worker: &mut Stack<impl RouterHost>) {
    for message in std::mem::take(&mut worker.router.early) {
        match message {
            Message::Request(requested) => {
                let Requested { shard, origin, proto, body } = *requested;
                on_client_request(worker, shard, origin, proto, body);
            }
            Message::Ordered(requested, ordering) => {
                on_ordered_request(worker, *requested, ordering);
            }
            Message::Transaction(what) => on_transaction(worker, *what),
            _ => unreachable!("only requests wait for a map"),
        }
    }
}
