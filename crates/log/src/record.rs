//! The records that a log writes to the journal.

use quorate_base::{Index, ShardId, Term};
use std::sync::Arc;

/// An entry of a shard's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The term in which a leader proposed it.
    pub term: Term,
    /// Its position; positions of a shard have no gaps.
    pub index: Index,
    /// The content; empty for an entry that only marks a new term. Shared, because the log and the
    /// journal both hold it and values may be large.
    pub payload: Arc<Vec<u8>>,
}

/// A journal record of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The shard that the record belongs to.
    pub shard: ShardId,
    /// The content.
    pub body: Body,
}

/// The content of a [`Record`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// An entry. It replaces every earlier entry of its shard at the same or a later index.
    Entry(Entry),
    /// The log engine's own durable state (for Raft: term, vote, commit), opaque to the
    /// journal. It replaces every earlier state of its shard. At most a few hundred bytes.
    State(Vec<u8>),
}
