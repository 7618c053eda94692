//! How much a copy may keep for others. Their batches are on disk, but what is remembered of each change until
//! it settles is in memory, and takes several times as much.

use crate::eventual::handler::{EventualView, Replicator};
use quorate_base::ShardId;

/// What an unsettled change takes in memory, about: `examples/eventual_speed.rs` of `quorate_data` measures it.
const CHANGE_BYTES: u64 = 320;

/// Unsettled changes may take one part in so many of the memory for data, on top of it.
/// At the bound: as at that of the backlog.
const MEMORY_PARTS: u64 = 4;

/// So many changes a copy may always keep.
const CHANGES_MIN: u64 = 50_000;

impl Replicator<'_> {
    /// Divides the memory among the copies here that keep much.
    pub(super) fn share_memory(&mut self, shard: ShardId) {
        let keeps_much = |shard: &ShardId| {
            self.shards.local_replica(*shard).is_some()
                && self.shards.merged(*shard).backlog().changes() > CHANGES_MIN
        };
        let changes_max = keeps_much(&shard).then(|| {
            let sharing = self.shards.iter().map(|slot| slot.id).filter(keeps_much).count() as u64;
            let bytes = self.config.worker_memory_bytes() / MEMORY_PARTS / sharing.max(1);
            (bytes / CHANGE_BYTES).max(CHANGES_MIN)
        });
        if let Some(own) = self.shards.local_replica_mut(shard) {
            own.changes_max = changes_max;
        }
    }
}

impl EventualView<'_> {
    /// The bound of the backlog here: the setting, or as much of it as there is memory for.
    pub(super) fn backlog_bytes_max(&self, shard: ShardId) -> u64 {
        let Some(changes_max) = self.shards.local_replica(shard).and_then(|own| own.changes_max)
        else {
            return self.config.backlog_bytes;
        };
        let backlog = self.shards.merged(shard).backlog();
        let bytes_each = backlog.bytes().div_ceil(backlog.changes().max(1));
        bytes_each.saturating_mul(changes_max).min(self.config.backlog_bytes)
    }
}
