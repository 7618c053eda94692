//! Every replica of an eventual cache keeps to the size limit, also while it is partitioned.

use super::World;
use crate::EventualLoad;
use crate::load::eventual::cache::CAPACITY_KEYS;
use crate::queue::{Micros, SECOND};
use quorate_node::cluster::LEVEL;
use std::collections::BTreeMap;

/// How long a healthy node may hold more than the limit. Replicas take over eviction one after the
/// other, so each adds to the time.
const OVERSIZED_US_MAX: Micros = 3 * SECOND / 2;
const PER_REPLICA_US: Micros = SECOND / 2;

/// The nodes that hold more than the limit.
#[derive(Debug, Default)]
pub(super) struct Oversized {
    since: BTreeMap<usize, Micros>,
    /// The sessions of all links and the epochs of all shards. Eviction pauses after each change of
    /// these, while replicas catch up and choose an evictor.
    topology: Vec<u64>,
}

impl World {
    pub(super) fn watch_cache_size(&mut self) {
        if !matches!(self.shape.eventual_load(), Some(EventualLoad::Cache(_)))
            || self.clients.are_backing_up
        {
            return;
        }
        let Some(shards) = self.newest_map().map(|map| map.copies.values()) else { return };
        let replicas = shards.clone().map(|it| it.all.len() as u64).max().unwrap_or(0);
        let processes = self.machines.iter().flat_map(|machine| &machine.process);
        let links = processes.flat_map(|process| process.slots[0].sessions.values().copied());
        let topology = Vec::from_iter(links.chain(shards.map(|it| it.epoch)));
        if topology != self.oversized.topology {
            self.oversized = Oversized { since: BTreeMap::new(), topology };
        }
        for node in 0..self.shape.nodes {
            let Some(keys) = self.cached_keys(node).filter(|keys| *keys > 3 * CAPACITY_KEYS / 2)
            else {
                self.oversized.since.remove(&node);
                continue;
            };
            let since = *self.oversized.since.entry(node).or_insert(self.now);
            if self.now > since + OVERSIZED_US_MAX + replicas * PER_REPLICA_US {
                self.violate(format!(
                    "cache: node {} has {keys} keys but a capacity of {CAPACITY_KEYS}, and has \
                     been over the limit since {since} µs",
                    node + 1
                ));
            }
        }
    }

    /// Gives the evictors their usual time for the keys that the last migration or catch-up brought.
    pub(super) fn finish_eviction(&mut self) {
        if matches!(self.shape.eventual_load(), Some(EventualLoad::Cache(_))) {
            self.run_until(self.now + OVERSIZED_US_MAX);
            self.await_convergence();
        }
    }

    /// Counts a node's keys if it must evict by itself. At older feature levels only the primary
    /// evicts.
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
