//! The step from executing commands to replicating their effects.

use crate::shards::Shards;
use quorate_base::ShardId;
use quorate_cluster::Feature;
use quorate_cluster::config::Config;
use quorate_node_context::events::Events;
use quorate_node_context::links::Links;
use quorate_node_context::topology::Topology;

/// Appends a turn's changes to a shard's log, and holds their keyspace events until they commit.
pub(crate) struct Proposer<'a> {
    pub(crate) config: &'a Config,
    pub(crate) topology: &'a Topology,
    pub(crate) shards: &'a mut Shards,
    pub(crate) links: &'a Links,
    pub(crate) events: &'a mut Events,
}

impl Proposer<'_> {
    /// Proposes what the commands of this turn changed in a shard, before anything else can change
    /// the role of its replica.
    pub(crate) fn propose_one(&mut self, shard: ShardId) {
        let local = &mut self.shards[shard];
        // The next command starts a new batch even if this one is empty, because the log may now
        // append an entry of its own.
        local.turn = 0;
        self.hold_events(&[shard]);
        if !self.shards.has_changes(shard) {
            return;
        }
        self.forget_settled(shard);
        let keyspace = self.shards.db.shard(shard);
        let (payload, expected_index) = (keyspace.take_batch(), keyspace.batch_index());
        let long_bytes = self.config.long_bytes;
        // A static cluster has no feature level, so each node must have reported its own.
        let all_know_pieces = match self.topology.cluster_map() {
            Some(map) => map.has(Feature::Fragments),
            None => self.links.all_know_pieces(),
        };
        let index = if payload.len() > long_bytes && all_know_pieces {
            self.shards[shard].log.propose_in_pieces(payload, long_bytes)
        } else {
            self.shards[shard].log.propose(payload)
        };
        let index = index.expect("commands execute only on the leader");
        assert!(
            index == expected_index,
            "shard {shard}: expected entry {expected_index}, got {index}"
        );
        self.shards.replica(shard).applied_index = index;
        self.shards.mark_ready(shard);
    }

    /// Discards this turn's unproposed changes to a shard, whose memory the caller then drops or
    /// rebuilds. Returns true if there were any.
    pub(crate) fn drop_changes(&mut self, shard: ShardId) -> bool {
        self.shards[shard].turn = 0;
        self.drop_events(shard);
        self.shards.db.shard(shard).discard_batch()
    }
}
