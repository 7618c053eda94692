//! Reads with bounded staleness, which the nearest replica of a strong shard answers.
//!
//! A read misses nothing that was acknowledged more than its bound before it, and nothing that its
//! connection has written or seen. The client's node turns both into a log index, and any replica
//! that has applied that index may answer. Every other read goes to the leader like a linearizable one.
//!
//! ```text
//! freshness.rs  the index that a read needs
//! queue.rs      each client's reads, in pipeline order
//! handler.rs    at the client's node: chooses who answers
//! snapshot.rs   one shard's part of a read over several
//! serving.rs    at a replica: checks that it may answer; at the leader: reports its position
//! ```
//!
//! `node-session/src/routing/staleness.rs` finds the bound of a command, and `stale_reads/execution.rs`
//! executes the reads. A node that expects none sends no messages.

pub mod execution;
pub mod freshness;
pub mod handler;
pub mod queue;
pub mod serving;
pub mod snapshot;

use crate::gateway::Gateway;
use crate::stale_reads::freshness::Freshness;
use crate::stale_reads::queue::Queue;
use crate::stale_reads::serving::PeerBatch;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis};
use quorate_data::command::flag;
use quorate_data::{Spec, database};
use quorate_protocol::ids::ConnId;
use std::collections::BTreeMap;

/// How long reads wait for a replica to apply the index that they need, usually one journal sync.
/// At the bound: they go to the leader.
const CATCH_UP_MS: Millis = 30;

/// The state of one shard's bounded reads at this node.
#[derive(Debug, Default)]
pub struct StaleReads {
    freshness: Freshness,
    queues: BTreeMap<ConnId, Queue>,
    last_batch: u64,
    parts: Vec<snapshot::Part>,
    commits: snapshot::CommitTimes,
    /// Until when a leader keeps the values that uncommitted writes replace.
    keeps_earlier_until: Millis,
    /// A replica that timed out or was behind, and until when it gets no reads.
    avoided: Option<(NodeId, Millis)>,
    /// Reads of other nodes that wait for this replica.
    peer_batches: Vec<PeerBatch>,
    /// The replica's applied index when the waiting reads were last checked.
    checked_at: Index,
    /// When the leader is sent the keys that were read here.
    report_at: Option<Millis>,
    /// At the leader: the nodes whose answers carry its position, on which link, and until when.
    subscribers: BTreeMap<NodeId, (u64, Millis)>,
}

impl StaleReads {
    /// Whether the end of a turn has anything to check.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.freshness.is_wanted() || self.has_reads() || self.report_at.is_some()
    }

    #[inline]
    pub(crate) fn has_reads(&self) -> bool {
        !self.queues.is_empty() || !self.peer_batches.is_empty() || !self.parts.is_empty()
    }

    /// Whether reads wait, and the replica has moved on since they were checked.
    #[inline]
    pub fn may_resume(&self, applied: Index) -> bool {
        self.has_reads() && applied != self.checked_at
    }

    #[inline]
    pub fn deadline(&self, gateway: &Gateway) -> Option<Millis> {
        if !self.is_active() {
            return None;
        }
        let own = self.queues.values().filter_map(Queue::deadline);
        let peers = self.peer_batches.first().map(|batch| batch.until);
        own.chain(peers)
            .chain(self.parts.first().map(snapshot::Part::deadline))
            .chain(self.report_at)
            .chain(self.freshness.probe_at(gateway))
            .min()
    }
}

/// Whether a follower can execute a command.
pub(crate) fn is_eligible(spec: &Spec, args: &[&[u8]]) -> bool {
    const EXCLUDED: u32 =
        flag::WRITES | flag::COUNTS_AS_WRITE | flag::BLOCKING | flag::SCRIPT | flag::INTERNAL;
    spec.flags & (flag::READONLY | EXCLUDED) == flag::READONLY
        && !spec.uses_access_times
        // Reading an escaped key may rename it.
        && args.iter().all(|arg| database::unescape(arg).len() == arg.len())
}
