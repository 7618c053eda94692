//! Holds the messages of a standalone node's scripts and transactions until their writes commit.
//!
//! A message enters its subscribers' output at once, which keeps the order, and waits there like a reply.
//! Only the publisher's worker learns of the commit, so it tells those of the subscribers.

use quorate_base::{Index, ShardId};
use quorate_node_context::context::Context;
use quorate_node_context::turn::Turn;
use quorate_node_replica::shards::Shards;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::Message;
use std::collections::BTreeSet;

/// The log entries for which other workers hold this worker's messages.
#[derive(Debug, Default)]
pub(crate) struct AwaitedCommits(BTreeSet<(WorkerId, ShardId, Index)>);

impl AwaitedCommits {
    pub(crate) fn add(&mut self, worker: WorkerId, entries: &[(ShardId, Index)]) {
        self.0.extend(entries.iter().map(|&(shard, index)| (worker, shard, index)));
    }

    /// Tells the workers which of their entries have committed.
    #[inline]
    pub(crate) fn announce(&mut self, shards: &Shards, turn: &mut Turn) {
        self.0.retain(|&(worker, shard, index)| {
            let is_committed = index <= shards.commit_index(shard);
            if is_committed {
                turn.send(worker, Message::Committed(shard, index));
            }
            !is_committed
        });
    }
}

/// Returns the uncommitted entries that this turn's commands may have read or written. A cluster has none,
/// since its leaders publish after the commit.
pub fn uncommitted_entries(cx: &Context, shards: &Shards) -> Vec<(ShardId, Index)> {
    if cx.topology.in_cluster() {
        return Vec::new();
    }
    let is_served =
        |shard: &&ShardId| shards.get(**shard).is_some_and(|it| !it.damage.is_unserved());
    let latest = cx.turn.touched.iter().filter(is_served).map(|&it| (it, shards.latest_index(it)));
    latest.filter(|&(shard, index)| index > shards.commit_index(shard)).collect()
}
