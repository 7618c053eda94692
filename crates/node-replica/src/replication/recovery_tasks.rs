//! Resolves in-doubt transactions and discards finished decisions.
//!
//! The coordinator's leader sends each committed decision to the participants until all have
//! settled it, then drops it with the next entry or after a delay. A participant that stays
//! prepared for [`TIMEOUT_MS`] queries the coordinator, since the gateway may have failed. The query
//! aborts an undecided transaction, so in a far cluster it is put off while the gateway stays linked.
//! A new leader resumes both duties from the shard's state.

use quorate_base::{Index, Millis, ShardId};
use quorate_data::prepared::TransactionId;
use quorate_data::requests::RequestId;
use quorate_data::watchers::Author;
use quorate_node_context::links::Links;
use quorate_protocol::request::{Args, ReplyTo};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How long a transaction stays prepared before its coordinator is queried.
/// At the bound: it is committed or aborted.
pub const TIMEOUT_MS: Millis = 1_000;

/// Delay before resending a decision.
pub const AGAIN_MS: Millis = 500;

/// How long a settled decision waits for another entry to carry its removal.
pub const FORGET_MS: Millis = 1_000;

/// A leader's pending recovery work.
#[derive(Debug, Default)]
pub struct RecoveryTasks {
    /// The duties have been loaded from the shard's state in this leadership.
    pub taken_up: bool,
    /// Decisions that may not be committed, in the order of their entries.
    pub fresh: VecDeque<(Index, RequestId)>,
    /// The shards that have not settled a decision.
    pub missing: BTreeMap<RequestId, BTreeSet<ShardId>>,
    /// The messages of decisions whose definitions have not reached all nodes.
    pub messages: BTreeMap<RequestId, Vec<Args>>,
    /// Decisions to resend: when, which and to which shard.
    pub again: VecDeque<(Millis, RequestId, ShardId)>,
    /// Decisions that all have settled.
    pub settled: Vec<RequestId>,
    pub forget_at: Option<Millis>,
    /// When to query the coordinator of each transaction that is prepared, has a hold or waits.
    pub ask: VecDeque<(Millis, TransactionId, Option<Grace>)>,
    /// The `NOLOOP` clients that made prepared changes.
    pub authors: BTreeMap<TransactionId, Author>,
}

/// How long a transaction may stay prepared while its gateway is linked.
#[derive(Clone, Copy, Debug)]
pub struct Grace {
    pub gateway: ReplyTo,
    pub until: Millis,
}

impl Grace {
    /// Whether the query can wait for another [`TIMEOUT_MS`].
    pub fn lasts(&self, now: Millis, links: &Links) -> bool {
        let is_linked = match self.gateway {
            ReplyTo::Here(_) => true,
            ReplyTo::Peer { node, link, .. } => links.session(node) == Some(link),
        };
        is_linked && now < self.until
    }
}

impl RecoveryTasks {
    /// Schedules a query about a batch's new hold or waiting request, whose release may get lost. Requests
    /// of aborted batches would otherwise take their locks in turn, each until it is queried.
    pub fn expect_release(&mut self, now: Millis, id: TransactionId) {
        self.ask.push_back((now + TIMEOUT_MS, id, None));
    }

    /// Returns when the next duty is due.
    pub(crate) fn deadline(&self) -> Option<Millis> {
        let again = self.again.front().map(|(at, ..)| *at);
        let ask = self.ask.front().map(|(at, ..)| *at);
        [again, ask, self.forget_at].into_iter().flatten().min()
    }
}
