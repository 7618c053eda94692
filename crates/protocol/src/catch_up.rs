//! A worker's requests to the journal on behalf of lagging followers.

use crate::ids::WorkerId;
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
    /// Read entries; always answered by [`Event::JournalRead`](crate::Event::JournalRead).
    Read(JournalRead),
}

/// A request for a follower's next entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalRead {
    /// The worker that gets the answer.
    pub worker: WorkerId,
    /// The shard.
    pub shard: ShardId,
    /// The follower.
    pub peer: NodeId,
    /// The index before the first entry.
    pub after: Index,
}
