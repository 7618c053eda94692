//! A shard's part in a migration: which keys it owns, and what it remembers of the attempt.

use crate::migration::Migrator;
use crate::migration::source::Blocker;
use quorate_base::ids::NodeId;
use quorate_base::{Index, ShardId};
use quorate_cluster::SpaceKind;
use quorate_data::db::migration::first_unmergeable;
use quorate_data::keyspace::slot_ownership::{Role, Share};
use quorate_data::place::Migration;
use quorate_protocol::event::Effect;

impl Migrator<'_> {
    /// Clears the leader-only migration state.
    pub fn stop_migrating(&mut self, shard: ShardId) {
        let moves = &mut self.work[shard].moves;
        moves.parked.clear();
        moves.fences.clear();
        moves.blocker = None;
        self.end_attempt(shard);
    }

    /// Returns whether a piece has a key that its eventual target rejects. Remembers that key until
    /// an attempt gets past it.
    pub(crate) fn find_blocker(
        &mut self,
        migration: &Migration,
        items: &[u8],
        copied_until: u64,
    ) -> bool {
        let shard = migration.from;
        let Some((key, what)) = first_unmergeable(items) else {
            // A big value may follow the piece that has passed its place.
            let tracker = self.shards.db.shard(shard).interest().tracker();
            if !tracker.is_some_and(|tracker| tracker.is_unfinished()) {
                self.work[shard].moves.blocker.take_if(|it| it.place < copied_until);
            }
            return false;
        };
        let place = self.shards.db.map().place(key).hash;
        let blocker = &mut self.work[shard].moves.blocker;
        if blocker.as_ref().is_none_or(|it| (it.migration, it.place) != (migration.id, place)) {
            let (target, since) = (migration.to, self.turn.now.wall);
            *blocker = Some(Blocker { migration: migration.id, target, what, since, place });
            self.turn.effects.push(Effect::Notice(format!(
                "keys cannot migrate from shard {shard} to an eventual space: {}",
                what.describe(key)
            )));
        }
        true
    }

    /// Abandons the current attempt. Its seal, if any, stays in place.
    pub fn end_attempt(&mut self, shard: ShardId) {
        self.work[shard].moves.outgoing = None;
        self.shards.db.shard(shard).interest().end_change_tracking();
    }

    /// Returns the next migration to run. A sealed one comes first, because its keys are
    /// unavailable.
    pub(crate) fn next_migration(&self, shard: ShardId) -> Option<Migration> {
        let ownership = self.shards.db.get(shard)?.ownership();
        let sealed = ownership.shares.iter().find(|share| matches!(share.role, Role::Sealed(_)));
        if let Some(Share { id, other, part, .. }) = sealed {
            let (id, to, part) = (*id, *other, part.clone());
            return Some(Migration { id, from: shard, to, part, done: false });
        }
        let moving = self.shards.db.map().moving().iter();
        let own = moving.filter(|h| h.from == shard && !h.done && ownership.share(h.id).is_none());
        let cancelling = &self.topology.cluster_map()?.cancelling;
        own.filter(|it| !cancelling.contains_key(&it.id)).min_by_key(|it| it.id).cloned()
    }

    /// Seals the keys of the current migration if this leader was recovered by force. The target may be
    /// serving them already.
    pub(crate) fn seal_after_recovery(&mut self, shard: ShardId) {
        if !std::mem::replace(&mut self.work[shard].moves.has_led, true)
            && has_forced_members(&*self.shards[shard].log)
            && let Some(Migration { id, to: other, part, .. }) = self.next_migration(shard)
            && !self.shards.db.shard(shard).ownership().is_sealed()
        {
            let role = Role::Sealed(self.turn.prng.next_u64() | 1);
            self.note_share(shard, Share { id, other, part, role, keys: 0 });
        }
    }

    /// Returns the index of this turn's entry.
    pub(crate) fn log_index(&self, shard: ShardId) -> Index {
        let local = &self.shards[shard];
        local.log.next_index()
    }

    /// Records a migration's state in the shard's log.
    pub(crate) fn note_share(&mut self, shard: ShardId, share: Share) {
        self.change_ownership(shard, |ownership| ownership.put(share));
    }

    pub(crate) fn change_ownership(
        &mut self,
        shard: ShardId,
        change: impl FnOnce(&mut quorate_data::keyspace::slot_ownership::SlotOwnership),
    ) {
        self.shards.touch(self.turn, shard);
        let before = self.shards.batch_bytes(shard);
        let keyspace = self.shards.db.shard(shard);
        let mut ownership = keyspace.ownership().clone();
        change(&mut ownership);
        if ownership != *keyspace.ownership() {
            keyspace.set_ownership(ownership);
        }
        self.shards.trace(self.turn, shard, before);
        self.shards.mark_ready(shard);
    }

    /// Returns the tokens of the watched keys that `shard` has sealed, if their target can keep them.
    pub(crate) fn export_watches(&mut self, shard: ShardId) -> Vec<u8> {
        let Some(outgoing) = &self.work[shard].moves.outgoing else { return Vec::new() };
        let Migration { to, part, .. } = outgoing.migration.clone();
        if !self.topology.are_strong([shard, to].into_iter())
            // Not even the names of a deleted strict space may leave it.
            || self.topology.cluster_map().is_some_and(|map| map.discards(shard))
        {
            return Vec::new();
        }
        self.shards.db.shard(shard).export_watches(Some(&part))
    }

    /// Returns the shard's effective replica count. Forgotten nodes do not count, and an even
    /// number of voters is rounded down, because the extra one tolerates no further failure.
    pub(crate) fn safety(&self, shard: ShardId) -> u64 {
        let map = self.topology.cluster_map();
        let is_known = |node: &&NodeId| map.is_none_or(|map| map.nodes.contains_key(*node));
        let voters = self.shards.keepers(shard).iter().filter(is_known).count() as u64;
        match self.shards.kind(shard) {
            SpaceKind::Strong => voters - u64::from(voters > 0 && voters.is_multiple_of(2)),
            SpaceKind::Eventual => voters,
        }
    }

    /// Removes the record of an incoming migration that map `version` shows as complete.
    pub(crate) fn forget_share(&mut self, shard: ShardId, id: u64, version: u64) {
        self.change_ownership(shard, |ownership| {
            ownership.floor = ownership.floor.max(version);
            ownership.remove(id);
        });
    }

    pub(crate) fn has_decisions(&self, shard: ShardId) -> bool {
        self.shards.db.get(shard).is_some_and(|keyspace| keyspace.decisions().next().is_some())
    }

    /// Schedules a check of the shard's migrations for the next turn.
    pub fn hurry(&mut self, shard: ShardId) {
        if self.topology.is_dynamic() {
            self.hurried.insert(shard);
        }
    }
}

/// Whether a log's members were set by force. Only then does a term's first entry change them, so a
/// restart does not erase this.
pub(crate) fn has_forced_members(log: &dyn quorate_log::Log) -> bool {
    let index = log.members_index();
    let terms = index.checked_sub(1).and_then(|before| log.term_at(before)).zip(log.term_at(index));
    index > 1 && log.members().voters.len() == 1 && terms.is_some_and(|(before, at)| before != at)
}
