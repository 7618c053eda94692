//! Tracks which nodes have confirmed the last change of the users, for `quorate status`.
//!
//! A client's reply waits for the other nodes only briefly (`node-control/src/rollout.rs`). Worker 0 of every
//! node that sees the change keeps asking with the same messages, until all have confirmed.

use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_cluster::definitions::Version;
use quorate_cluster::status::UserChangeStatus;
use quorate_protocol::ids::WorkerId;
use std::collections::{BTreeMap, BTreeSet};

/// The interval between requests to a node that has not confirmed.
const REQUEST_INTERVAL_MS: Millis = 1_000;

/// How long a node may take to confirm a change of the users, in addition to two round trips.
/// At the bound: `quorate status` reports that it has missed the change.
const MISSED_AFTER_MS: Millis = 1_000;

/// The confirmations of one change.
#[derive(Debug)]
pub struct Confirmations {
    version: Version,
    since: Millis,
    next_request_at: Millis,
    /// The nodes that have not confirmed, each with those of its workers that have.
    missing: BTreeMap<NodeId, BTreeSet<WorkerId>>,
    confirmed: Vec<NodeId>,
}

impl Confirmations {
    pub(crate) fn new(version: Version, peers: impl Iterator<Item = NodeId>, now: Millis) -> Self {
        let missing = peers.map(|node| (node, BTreeSet::new())).collect();
        Self { version, since: now, next_request_at: now, missing, confirmed: Vec::new() }
    }

    /// Returns the nodes to ask now, and the version to ask for.
    pub(crate) fn take_due_requests(&mut self, now: Millis) -> (Vec<NodeId>, Version) {
        if now < self.next_request_at {
            return (Vec::new(), self.version);
        }
        self.next_request_at = now + REQUEST_INTERVAL_MS;
        (self.missing.keys().copied().collect(), self.version)
    }

    /// Records that one worker of a node knows `version`.
    pub fn on_confirmed(
        &mut self,
        node: NodeId,
        version: Version,
        (worker, worker_count): (WorkerId, WorkerId),
    ) {
        let missing = self.missing.get_mut(&node).filter(|_| version >= self.version);
        let Some(workers) = missing else { return };
        workers.insert(worker);
        if workers.len() >= usize::from(worker_count) {
            self.missing.remove(&node);
            self.confirmed.push(node);
        }
    }

    /// `members` are the cluster's current nodes.
    pub fn status(
        &self,
        now: Millis,
        round_trip_ms: Millis,
        members: &[NodeId],
    ) -> UserChangeStatus {
        let age_ms = now.saturating_sub(self.since);
        let is_overdue = age_ms >= MISSED_AFTER_MS + 2 * round_trip_ms;
        let missed = self.missing.keys().filter(|node| is_overdue && members.contains(node));
        UserChangeStatus {
            version: self.version.1,
            age_ms,
            confirmed: self.confirmed.clone(),
            missed: missed.copied().collect(),
        }
    }
}
