//! A worker's requests to the journal on behalf of lagging followers and archivers.

use crate::ids::WorkerId;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_base::{Index, ShardId};

/// The content of [`Effect::CatchUp`](crate::Effect::CatchUp).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatchUpRequest {
    /// Retain a shard's entries after they are flushed, as far as space allows.
    Retain {
        /// The shard.
        shard: ShardId,
        /// The last index that all replicas have; `None` if they lack nothing.
        after: Option<Index>,
    },
    /// Retain all that was trimmed in a period, as far as space allows. An empty period ends that.
    Hold {
        /// The start of the period.
        since: Millis,
        /// The current time.
        now: Millis,
    },
    /// Read entries; always answered by [`Event::JournalRead`](crate::Event::JournalRead).
    Read(JournalRead),
}

/// A request for the next entries of a follower or an archiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalRead {
    /// The worker that gets the answer.
    pub worker: WorkerId,
    /// The shard.
    pub shard: ShardId,
    /// The follower, or `None` for an archiver.
    pub peer: Option<NodeId>,
    /// The index before the first entry.
    pub after: Index,
}
