//! Nothing stays prepared, or decided, for ever.
//!
//! The coordinator's leader tells each decision to the shards that prepared the transaction, once
//! it is committed, until all have settled it; then the decision is forgotten, with the next entry
//! or after a while. The leader of a shard that has had a transaction prepared for [`PATIENCE_MS`]
//! asks the coordinator what became of it: its gateway may be gone. Whoever begins to lead takes
//! both up from the shard's state.

mod worker;

use quorate_base::{Index, Millis, ShardId};
use quorate_data::prepared::TransactionId;
use quorate_data::requests::RequestId;
use quorate_data::watchers::Author;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How long a transaction may stay prepared before its coordinator is asked.
/// At the bound: committed, or given up for ever.
pub(crate) const PATIENCE_MS: Millis = 1_000;

/// How long a shard that could not be told a decision is left alone.
const AGAIN_MS: Millis = 500;

/// How long a decision that all have settled is kept for want of another entry.
const FORGET_MS: Millis = 1_000;

/// What a leader sees to.
#[derive(Debug, Default)]
pub(crate) struct Duties {
    /// What the shard's state says was taken up since this replica leads.
    taken_up: bool,
    /// Decisions that may not be committed, in the order of their entries.
    fresh: VecDeque<(Index, RequestId)>,
    /// The shards that have not settled a decision.
    missing: BTreeMap<RequestId, BTreeSet<ShardId>>,
    /// Whom to tell again, and when.
    again: VecDeque<(Millis, RequestId, ShardId)>,
    /// Decisions that all have settled.
    settled: Vec<RequestId>,
    forget_at: Option<Millis>,
    /// When to ask what became of a prepared transaction.
    ask: VecDeque<(Millis, TransactionId)>,
    /// Whose prepared changes these are, where he is not to be told of them.
    pub(crate) authors: BTreeMap<TransactionId, Author>,
}

impl Duties {
    /// When there is something to do again.
    pub(crate) fn deadline(&self) -> Option<Millis> {
        let again = self.again.front().map(|(at, ..)| *at);
        let ask = self.ask.front().map(|(at, _)| *at);
        [again, ask, self.forget_at].into_iter().flatten().min()
    }
}
