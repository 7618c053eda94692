//! Delays the reply to a change of users, functions, settings or database numbers until the other
//! nodes use it.
//!
//! Nodes learn of a committed change by themselves, but a client that is answered first could be faster
//! at another node. So the client's worker asks every linked node to confirm, and each of its workers
//! does once it knows that version.

pub mod handler;
mod late_nodes;
mod unconfirmed_events;

use late_nodes::LateNodes;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_cluster::definitions::Version;
use quorate_data::prepared::TransactionId;
use quorate_protocol::ids::{ConnId, ReplyId, WorkerId};
use quorate_protocol::message::Asker;
use std::collections::{BTreeMap, BTreeSet};
use unconfirmed_events::UnconfirmedEvents;

/// How long a reply waits for the other nodes.
/// At the bound: the client is answered, and those nodes follow later. If they miss keyspace events,
/// subscribers are disconnected.
const CONFIRM_MS: Millis = 1_000;

/// A worker's part in rollouts. A client waits for at most one, and each ends within [`CONFIRM_MS`].
#[derive(Debug, Default)]
pub struct Rollouts {
    replies: Vec<HeldReply>,
    /// Workers of other nodes that wait for this one, and until when.
    askers: Vec<(Asker, Millis)>,
    /// The version under which the oldest revoked command under way was admitted.
    draining: Option<Version>,
    late_nodes: LateNodes,
    unconfirmed_events: UnconfirmedEvents,
}

/// What waits for the other nodes.
#[derive(Debug)]
pub enum Sequel {
    /// A client's reply, from the meta group's answer to its change.
    Change(ConnId, ReplyId, Vec<u8>),
    /// `OK` to `SWAPDB`. A node that lags would publish later events under the old database number.
    Swapped(ConnId, ReplyId),
    /// Unlocking the keys of the transaction that has made the change.
    Settle(TransactionId),
}

#[derive(Debug)]
struct HeldReply {
    sequel: Sequel,
    version: Version,
    /// The nodes that have not confirmed, each with those of its workers that have.
    missing: BTreeMap<NodeId, BTreeSet<WorkerId>>,
    /// The nodes that it does not wait for, because they had no link or cannot confirm.
    skipped: Vec<NodeId>,
    until: Millis,
}

impl Rollouts {
    pub fn deadline(&self) -> Option<Millis> {
        let others = [self.late_nodes.deadline(), self.unconfirmed_events.deadline()];
        self.replies.iter().map(|reply| reply.until).chain(others.into_iter().flatten()).min()
    }
}
