//! The step from executing commands to replicating their effects.

use crate::shards::Shards;
use quorate_base::{Index, ShardId};
use quorate_cluster::config::Config;
use quorate_data::watchers::Changes;
use quorate_node_context::events::{Events, KeyNotifications};
use quorate_node_context::links::Links;
use quorate_node_context::topology::Topology;

/// Appends a turn's changes to a shard's log, and holds their keyspace events until they commit.
pub struct Proposer<'a> {
    pub config: &'a Config,
    pub topology: &'a Topology,
    pub shards: &'a mut Shards,
    pub links: &'a Links,
    pub events: &'a mut Events,
}

impl Proposer<'_> {
    /// Proposes what the commands of this turn changed in a shard, before anything else can change
    /// the role of its replica.
    pub fn propose_one(&mut self, shard: ShardId) {
        self.note_commands(shard);
        self.propose_batch(shard);
    }

    /// Records whether commands have executed in this turn, and so may have omitted keyspace events.
    pub(crate) fn note_commands(&mut self, shard: ShardId) {
        if self.shards[shard].turn != 0 {
            self.events.note_use();
        }
    }

    pub(crate) fn propose_batch(&mut self, shard: ShardId) {
        // The next command starts a new batch even if this one is empty, because the log may now
        // append an entry of its own.
        self.shards[shard].turn = 0;
        self.hold_events(&[shard]);
        if !self.shards.has_changes(shard) {
            return;
        }
        self.forget_settled(shard);
        let keyspace = self.shards.db.shard(shard);
        let (payload, expected_index) = (keyspace.take_batch(), keyspace.batch_index());
        let (bytes, long_bytes) = (payload.len(), self.config.long_bytes);
        let index = if bytes > long_bytes {
            self.shards[shard].log.propose_in_pieces(payload, long_bytes)
        } else {
            self.shards[shard].log.propose(payload)
        };
        let index = index.expect("commands execute only on the leader");
        assert!(
            index == expected_index,
            "shard {shard}: expected entry {expected_index}, got {index}"
        );
        let term = self.shards[shard].log.term();
        let replica = self.shards.replica(shard);
        replica.applied_index = index;
        replica.charges.add(&self.config.budget, (term, index), bytes);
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

impl Proposer<'_> {
    /// Collects the shards' events before their changes are proposed.
    #[inline]
    pub(crate) fn hold_events(&mut self, shards: &[ShardId]) {
        if self.events.were_wanted || self.shards.db.follows_changes() {
            self.take_events(shards);
        }
    }

    #[cold]
    fn take_events(&mut self, shards: &[ShardId]) {
        let all = &mut *self.shards;
        self.events.hold(shards.iter().filter_map(|&shard| {
            all.db.get(shard)?;
            let index = all.latest_index(shard);
            let keyspace = all.db.shard(shard);
            let (events, changes) = (keyspace.take_events(), keyspace.interest().take_changes());
            // The cluster's own keys are not for clients.
            (all.db.map().meta() != Some(shard)).then_some((
                shard,
                index,
                KeyNotifications { events, changes },
            ))
        }));
    }

    /// Drops the events of a shard's uncommitted changes.
    pub(crate) fn drop_events(&mut self, shard: ShardId) {
        let keyspace = self.shards.db.shard(shard);
        keyspace.take_events();
        keyspace.interest().take_changes();
        self.events.forget(shard, self.shards.commits[shard]);
    }

    /// Invalidates all client caches once a new leader's first entry commits: its predecessor may
    /// have committed changes without reporting them.
    pub(crate) fn invalidate_on_new_leader(&mut self, shard: ShardId, start: Index) {
        if self.shards.db.follows_changes() {
            let notifications =
                KeyNotifications { events: Vec::new(), changes: Changes::everything() };
            self.events.hold(std::iter::once((shard, start, notifications)));
        }
    }
}

impl Proposer<'_> {
    /// Adds the removal of settled decisions to the current batch.
    pub fn forget_settled(&mut self, shard: ShardId) {
        let duties = &mut self.shards.replica(shard).duties;
        if duties.settled.is_empty() {
            return;
        }
        duties.forget_at = None;
        let settled = std::mem::take(&mut duties.settled);
        self.shards.db.shard(shard).forget_decisions(&settled);
    }
}
