//! Limits a replica's backlog by memory. The batches are on disk, but each change's CRDT metadata
//! stays in memory until it is compacted, and is several times larger.

use crate::eventual::handler::{EventualView, Replicator};
use quorate_base::ShardId;

/// The approximate memory per uncompacted change, as measured by `examples/eventual_speed.rs` of
/// `quorate_data`.
const CHANGE_BYTES: u64 = 320;

/// Uncompacted changes may use the data memory divided by this, in addition to it.
/// At the bound: the backlog counts as full.
const MEMORY_PARTS: u64 = 4;

/// A replica may always keep this many changes.
const CHANGES_MIN: u64 = 50_000;

impl Replicator<'_> {
    /// Divides the memory among the local replicas with large backlogs.
    pub(crate) fn share_memory(&mut self, shard: ShardId) {
        let keeps_much = |shard: &ShardId| {
            self.shards.local_replica(*shard).is_some()
                && self.shards.merged(*shard).backlog().changes() > CHANGES_MIN
        };
        let changes_max = keeps_much(&shard).then(|| {
            let sharing =
                self.shards.iter().map(|local| local.id).filter(keeps_much).count() as u64;
            let bytes = self.config.worker_memory_bytes() / MEMORY_PARTS / sharing.max(1);
            (bytes / CHANGE_BYTES).max(CHANGES_MIN)
        });
        if let Some(own) = self.shards.local_replica_mut(shard) {
            own.changes_max = changes_max;
        }
    }
}

impl EventualView<'_> {
    /// Returns the backlog limit: the configured value, or less if memory is short.
    pub fn backlog_bytes_max(&self, shard: ShardId) -> u64 {
        let Some(changes_max) = self.shards.local_replica(shard).and_then(|own| own.changes_max)
        else {
            return self.config.backlog_bytes;
        };
        let backlog = self.shards.merged(shard).backlog();
        let bytes_each = backlog.bytes().div_ceil(backlog.changes().max(1));
        bytes_each.saturating_mul(changes_max).min(self.config.backlog_bytes)
    }
}
