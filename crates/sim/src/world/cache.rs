//! Every replica of an eventual cache keeps to the size limit, also while it is partitioned.

use super::World;
use crate::EventualLoad;
use crate::load::eventual::cache::CAPACITY_KEYS;
use crate::queue::{Micros, SECOND};
use quorate_base::ShardId;
use quorate_cluster::replica_sets::EventualState;
use quorate_data::eventual::VersionVector;
use std::collections::BTreeMap;

/// How long a healthy node may hold more than the limit. Replicas take over eviction one after the
/// other, so each adds to the time.
const OVERSIZED_US_MAX: Micros = 3 * SECOND / 2;
const PER_REPLICA_US: Micros = SECOND / 2;

/// How long a catch-up may suspend eviction, as `docs/eventual.md` states.
const CATCH_UP_US_MAX: Micros = 30 * SECOND;

/// The nodes that hold more than the limit.
#[derive(Debug, Default)]
pub(super) struct Oversized {
    since: BTreeMap<usize, Micros>,
    /// The sessions of all links and the epochs of all shards. Eviction pauses after each change of
    /// these, while replicas catch up and choose an evictor.
    topology: Vec<u64>,
    /// What each replica had merged at the last such change, and when that was.
    backlogs: Merged,
    changed_at: Micros,
}

/// The version vectors of the serving replicas, by shard and node.
type Merged = BTreeMap<(ShardId, usize), VersionVector>;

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
            let (backlogs, changed_at) = (self.merged(), self.now);
            self.oversized = Oversized { since: BTreeMap::new(), topology, backlogs, changed_at };
        }
        let behind = self.nodes_catching_up();
        if behind.is_empty() {
            self.oversized.backlogs.clear();
        } else if behind.iter().any(|node| self.machines[*node].able_since.is_some()) {
            return self.oversized.since.clear();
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

    /// Returns the nodes whose replicas lack batches that a linked one had at the last change of topology.
    fn nodes_catching_up(&self) -> Vec<usize> {
        let Oversized { backlogs, changed_at, .. } = &self.oversized;
        if backlogs.is_empty() || self.now >= changed_at + CATCH_UP_US_MAX {
            return Vec::new();
        }
        let behind = self.merged().into_iter().filter(|&((shard, node), ref merged)| {
            let is_linked = |peer| self.net.end_of(node, peer).is_some_and(|end| end.up);
            let mut peers = backlogs.range((shard, 0)..=(shard, usize::MAX));
            peers.any(|(&(_, peer), backlog)| is_linked(peer) && !merged.covers(backlog))
        });
        behind.map(|((_, node), _)| node).collect()
    }

    fn merged(&self) -> Merged {
        let serves = |shard, node| {
            let replicas = self.newest_map().and_then(|map| map.copies.get(&shard));
            replicas
                .is_some_and(|it| it.nodes(EventualState::Serving).any(|id| id == self.id(node)))
        };
        let mut merged = Merged::new();
        for (node, machine) in self.machines.iter().enumerate() {
            let slots = machine.process.iter().flat_map(|process| &process.slots);
            for view in slots.flat_map(|slot| slot.worker.replicas()) {
                let vector = view.merged.filter(|_| serves(view.shard, node));
                merged.extend(vector.map(|vector| ((view.shard, node), vector)));
            }
        }
        merged
    }

    /// Gives the evictors their usual time for the keys that the last migration or catch-up brought.
    pub(super) fn finish_eviction(&mut self) {
        if matches!(self.shape.eventual_load(), Some(EventualLoad::Cache(_))) {
            self.run_until(self.now + OVERSIZED_US_MAX);
            self.await_convergence();
        }
    }

    /// Counts a node's keys if it must evict by itself.
    fn cached_keys(&self, node: usize) -> Option<usize> {
        let machine = &self.machines[node];
        machine.able_since?;
        if machine.map.is_none() || self.migrating_at(node).next().is_some() {
            return None;
        }
        let time = machine.clock.read(self.now);
        let slots = machine.process.as_ref()?.slots.iter();
        let shards = slots.flat_map(|slot| slot.worker.status(time).shards);
        Some(shards.filter(|shard| shard.copy.is_some()).map(|shard| shard.keys as usize).sum())
    }
}
