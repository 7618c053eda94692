//! Keeps the transactions that a client's node drives itself in pipeline order.
//!
//! A transaction begins only after the client's earlier commands are answered. Otherwise its parts,
//! which take different routes between workers, could overtake those commands or their retries.
//!
//! A client thus has one transaction at a time, or several in one script queue
//! (`script_batches.rs`). After a migration the queued ones are replanned in any order, possibly
//! onto different workers. Each therefore waits for those with lower reply ids. If one moves to
//! another worker, the client's worker reports when it is answered.

pub mod handler;

use crate::gateway::is_same_client;
use quorate_protocol::ids::{ConnId, ReplyId, WorkerId};
use quorate_protocol::message::TransactionRequest;
use quorate_protocol::request::Origin;

/// Tracks replanned transactions that moved to another worker or to a gateway.
#[derive(Debug, Default)]
pub(crate) struct Departed {
    /// Those that left this worker and are not answered.
    unanswered: Vec<Origin>,
    /// Replies to this worker's clients, and the workers that wait for them.
    awaited: Vec<(ConnId, ReplyId, WorkerId)>,
}

/// Returns the reply id of a client's request.
fn reply_id_of(origin: Origin) -> Option<ReplyId> {
    match origin {
        Origin::Reply { reply_id, .. } | Origin::Remote { reply_id, .. } => Some(reply_id),
        _ => None,
    }
}

/// Whether one client has sent both, in this order.
fn is_before(one: Origin, other: Origin) -> bool {
    is_same_client(one, other) && reply_id_of(one) < reply_id_of(other)
}

/// Takes all requests, sorted into each client's pipeline order.
pub(crate) fn take_in_order(all: &mut Vec<TransactionRequest>) -> Vec<TransactionRequest> {
    all.sort_by_key(|what| reply_id_of(what.origin));
    std::mem::take(all)
}

/// Whether this includes a command that the same client sent before `later`.
fn precedes(request: &TransactionRequest, later: Origin) -> bool {
    let members = request.division.whole.iter().flat_map(|whole| &whole.members);
    members.map(|member| member.origin).chain([request.origin]).any(|own| is_before(own, later))
}

impl Departed {
    /// Whether a departed transaction must be answered before `later`.
    pub(crate) fn precedes(&self, later: Origin) -> bool {
        self.unanswered.iter().any(|&own| is_before(own, later))
    }
}
