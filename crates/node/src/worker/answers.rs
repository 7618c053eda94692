//! Delivers the turn's answers to those who have asked.

use quorate_data::prepared::TransactionId;
use quorate_node_admin::layers::WorkerState;
use quorate_node_control::handlers::membership;
use quorate_node_control::ledger::recoveries;
use quorate_node_control::membership::founding::on_may_found;
use quorate_node_control::residency::stages;
use quorate_node_executor::migration::driver::on_delivered;
use quorate_node_router::coordinator;
use quorate_node_router::fanout::delegation;
use quorate_node_router::transactions::driver::on_participant_answer;
use quorate_node_router::transactions::listings;
use quorate_node_router::transactions::multi_pop::on_taken;
use quorate_node_router::transactions::recovery::{on_outcome, on_settled};
use quorate_node_router::transactions::waiting::on_awaited;
use quorate_node_session::clients::replies::{on_reply, on_shard_reply};
use quorate_node_session::pipeline::ordered;
use quorate_node_session::pipeline::snapshot_reads;
use quorate_protocol::message::{Answered, Message};
use quorate_protocol::request::{InternalRequest, Origin};

/// Handles the reply to an internal request.
pub(crate) fn on_internal_request(
    worker: &mut WorkerState,
    internal: InternalRequest,
    reply: Vec<u8>,
) {
    match internal {
        InternalRequest::Part { transaction, shard, .. }
        | InternalRequest::ReadFromNow { transaction, shard } => {
            on_participant_answer(worker, transaction, shard, reply);
        }
        InternalRequest::Batch { batch, shard, .. } => {
            coordinator::on_answer(worker, batch, shard, reply);
        }
        InternalRequest::BatchListing(batch) => coordinator::on_listed(worker, batch, reply),
        InternalRequest::Delegated { node, link, id, shard } => {
            delegation::answer(&mut worker.cx, (node, link), shard, id, reply);
        }
        InternalRequest::Taken { transaction, .. } => on_taken(worker, transaction, reply),
        InternalRequest::Awaited { transaction, round, shard } => {
            on_awaited(worker, transaction, round, shard, reply);
        }
        InternalRequest::Settled { coordinator, request, shard } => {
            on_settled(worker, TransactionId { coordinator, request }, shard, &reply);
        }
        InternalRequest::RequestState { shard, id } => on_outcome(worker, shard, id, &reply),
        InternalRequest::Deliver { from, attempt } => on_delivered(worker, from, attempt, &reply),
        InternalRequest::MayFound(shard) => on_may_found(worker, shard, &reply),
        InternalRequest::Listed { transaction } => {
            listings::on_listed(worker, transaction, reply);
        }
        InternalRequest::FetchUsers => {
            quorate_node_session::users::handler::on_fetch_answer(worker, &reply);
        }
        InternalRequest::RecordRecovery => recoveries::on_answer(&mut worker.control, &reply),
        InternalRequest::SearchDatabases(round) => stages::on_searched(worker, round, &reply),
        InternalRequest::SnapshotPart { client, reply_id, shard, .. } => {
            snapshot_reads::on_part(worker, (client, reply_id), shard, &reply);
        }
        InternalRequest::Nothing => {}
    }
}

/// Delivers the turn's replies to their origins. Returns false if there are none.
#[inline]
pub(crate) fn deliver_answers(worker: &mut WorkerState) -> bool {
    if worker.cx.turn.replies.is_empty() && worker.cx.turn.returned.is_empty() {
        return false;
    }
    worker.cx.message_order.share_before_replies(&mut worker.cx.turn, &worker.cx.topology);
    for returned in std::mem::take(&mut worker.cx.turn.returned) {
        ordered::on_returned(worker, returned);
    }
    for (origin, reply) in std::mem::take(&mut worker.cx.turn.replies) {
        match origin {
            Origin::Reply { conn, reply_id } => on_reply(worker, conn, reply_id, reply),
            Origin::Remote { worker: worker_id, conn, reply_id } => {
                worker.cx.turn.send(worker_id, Message::Reply { conn, reply_id, bytes: reply });
            }
            Origin::Gather { worker: worker_id, gather, shard } if worker_id == worker.cx.id => {
                on_shard_reply(worker, gather, shard, reply);
            }
            Origin::Gather { worker: worker_id, gather, shard } => {
                worker.cx.turn.send(worker_id, Message::Part { gather, shard, reply });
            }
            Origin::Runtime(ticket) => membership(worker).on_changed(ticket, reply),
            Origin::InternalRequest { worker: worker_id, internal }
                if worker_id == worker.cx.id =>
            {
                on_internal_request(worker, internal, reply);
            }
            Origin::InternalRequest { worker: worker_id, internal } => {
                worker.cx.turn.send(
                    worker_id,
                    Message::InternalRequest(Box::new(Answered { internal, reply })),
                );
            }
            Origin::Local(_) | Origin::PendingRequest(_) => {
                unreachable!("{origin:?} asks no gateway")
            }
        }
    }
    true
}
