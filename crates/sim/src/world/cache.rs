//! Every replica of an eventual cache keeps to the size limit, also while it is partitioned.

use super::World;
use crate::EventualLoad;
use crate::load::eventual::cache::CAPACITY_KEYS;
use crate::queue::{Micros, SECOND};
use quorate_node::cluster::LEVEL;

/// How long a healthy node may hold more than the limit, as after a burst or a healed partition.
/// Taking over from an unreachable replica alone takes about two seconds.
const OVERSIZED_US_MAX: Micros = 3 * SECOND;

impl World {
    pub(super) fn watch_cache_size(&mut self) {
        if !matches!(self.shape.eventual_load(), Some(EventualLoad::Cache(_)))
            || self.clients.are_backing_up
        {
            return;
        }
        for node in 0..self.shape.nodes {
            let Some(keys) = self.cached_keys(node).filter(|keys| *keys > 3 * CAPACITY_KEYS / 2)
            else {
                self.oversized_since.remove(&node);
                continue;
            };
            let since = *self.oversized_since.entry(node).or_insert(self.now);
            if self.now > since + OVERSIZED_US_MAX {
                self.violate(format!(
                    "cache: node {} has {keys} keys where {CAPACITY_KEYS} fit, and too many since {since} µs",
                    node + 1
                ));
            }
        }
    }

    /// The keys of a node that must evict by itself. At older levels only the primary does.
    fn cached_keys(&self, node: usize) -> Option<usize> {
        let machine = &self.machines[node];
        machine.able_since?;
        if machine.map.as_ref()?.level < LEVEL || self.migrating_at(node).next().is_some() {
            return None;
        }
        let time = machine.clock.read(self.now);
        let slots = machine.process.as_ref()?.slots.iter();
        let shards = slots.flat_map(|slot| slot.worker.status(time).shards);
        Some(shards.filter(|shard| shard.copy.is_some()).map(|shard| shard.keys as usize).sum())
    }
}
