//! The transactions of one client execute in the order of its pipeline: at the client's node.
//!
//! A transaction begins when the client's earlier commands are answered. Otherwise its parts, which take
//! other ways between workers, could overtake them, or a read that has to be sent again.
//!
//! Then a client has one at a time, or several in one line (`script_batches.rs`). When keys move, those of a
//! line are divided anew in any order, and their coordinators may be at home with different workers. So
//! each waits for those whose replies come before its own; of one that has left a worker, the client's
//! worker says when it is answered.

mod worker;

use crate::gateway::is_same_client;
use crate::protocol::ids::{ConnId, WorkerId};
use crate::protocol::message::TransactionRequest;
use crate::protocol::request::Origin;

/// What a worker knows of transactions that were divided anew and went on elsewhere.
#[derive(Debug, Default)]
pub(crate) struct Departed {
    /// Those that left this worker and are not answered.
    unanswered: Vec<Origin>,
    /// Replies to this worker's clients, and the workers that wait for them.
    awaited: Vec<(ConnId, u64, WorkerId)>,
}

/// The place of its reply among those of its client.
fn reply_slot(origin: Origin) -> Option<u64> {
    match origin {
        Origin::Slot { slot, .. } | Origin::Remote { slot, .. } => Some(slot),
        _ => None,
    }
}

/// Whether one client has sent both, in this order.
fn is_before(one: Origin, other: Origin) -> bool {
    is_same_client(one, other) && reply_slot(one) < reply_slot(other)
}

/// Takes them all, those of each client in the order in which it has sent them.
pub(super) fn take_in_order(all: &mut Vec<TransactionRequest>) -> Vec<TransactionRequest> {
    all.sort_by_key(|what| reply_slot(what.origin));
    std::mem::take(all)
}

impl TransactionRequest {
    /// Whether it answers something that the same client has sent before `later`.
    fn precedes(&self, later: Origin) -> bool {
        let riders = self.division.whole.iter().flat_map(|whole| &whole.riders);
        riders.map(|rider| rider.origin).chain([self.origin]).any(|own| is_before(own, later))
    }
}

impl Departed {
    /// Whether one that has left is to be answered before `later`.
    pub(super) fn precedes(&self, later: Origin) -> bool {
        self.unanswered.iter().any(|&own| is_before(own, later))
    }
}
