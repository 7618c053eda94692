//! Determines which replicas a node starts with, and the initial members of their logs.
//!
//! ```text
//! node                         has a replica of              first members of a log
//! ─────────────────────────────────────────────────────────────────────────────────────────────
//! standalone                   every shard                   itself
//! in a static cluster          every shard                   all nodes
//! with a map of version 0      every shard                   itself
//! with a later map             every shard with state in     as recorded in the journal; a
//!                              the journal                   replica need not be a member
//! ```
//!
//! The map has version 0 until the first node has founded the meta group. Until then no other node
//! can hold data, and a shard without state or table has never been written. From then on the
//! journal is authoritative: a removed replica leaves a tombstone there, and a new one persists its
//! state before it replies to any peer. So a replica that is absent from the journal has made no
//! promises, and any remains of its table are deleted.

use crate::config::{Cluster, Config, Durability};
use crate::replica_sets::EventualState;
use crate::{SpaceKind, elections};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_log::{
    ElectionRule, Engine, LocalLog, Log, Opening, ReplicaName, RestoreError, Restored,
};

/// The id of a standalone node.
const ALONE: NodeId = 1;

impl Cluster {
    /// Whether another node has a full copy of a shard, given this node's log of it.
    pub fn has_other_replica(&self, shard: ShardId, log: &dyn Log) -> bool {
        let holders = match self.map.as_ref().and_then(|map| map.copies.get(&shard)) {
            Some(copies) => copies.nodes(EventualState::Serving).collect(),
            None => log.members().voters,
        };
        holders.iter().any(|node| *node != self.node)
    }
}

impl Config {
    /// This node is the first of a cluster that has not been founded yet.
    pub fn is_founding(&self) -> bool {
        let map = self.cluster.as_ref().and_then(|cluster| cluster.map.as_ref());
        map.is_some_and(|map| map.version == 0)
    }

    /// Whether the node starts with a replica of a shard, given whether the journal has state for
    /// it.
    pub fn starts_with(&self, has_state: bool) -> bool {
        let is_dynamic = self.cluster.as_ref().is_some_and(|cluster| cluster.map.is_some());
        !is_dynamic || has_state || self.is_founding()
    }

    /// Opens a replica's log at startup.
    pub fn open_log(
        &self,
        shard: ShardId,
        restored: Restored,
        seed: u64,
    ) -> Result<Box<dyn Log>, RestoreError> {
        let mut log = match self.replica_kind(shard, &restored) {
            SpaceKind::Strong => self.open_agreed_log(shard, restored, seed)?,
            SpaceKind::Eventual => {
                let name = if restored.lost { ReplicaName::NONE } else { ReplicaName::FIRST };
                Box::new(LocalLog::open(shard, name, restored)?)
            }
        };
        log.retain(self.retained_bytes, self.limits.catch_up_bytes);
        Ok(log)
    }

    /// Returns the kind of log to open. The stored state decides, as the map omits dropped shards.
    fn replica_kind(&self, shard: ShardId, restored: &Restored) -> SpaceKind {
        let map = self.cluster.as_ref().and_then(|cluster| cluster.map.as_ref());
        match &restored.state {
            Some(state) if LocalLog::has_written(state) => SpaceKind::Eventual,
            Some(_) => SpaceKind::Strong,
            None => match map.map(|map| map.shard_kind(shard)) {
                Some(SpaceKind::Eventual) => SpaceKind::Eventual,
                Some(SpaceKind::Strong) | None => self.kind_of(shard),
            },
        }
    }

    fn open_agreed_log(
        &self,
        shard: ShardId,
        restored: Restored,
        seed: u64,
    ) -> Result<Box<dyn Log>, RestoreError> {
        let (node, voters, may_join) = match &self.cluster {
            None => (ALONE, &[ALONE][..], false),
            Some(cluster) if self.is_founding() => (cluster.node, &[cluster.node][..], false),
            Some(cluster) => (cluster.node, &cluster.nodes[..], cluster.map.is_some()),
        };
        let (engine, elections) = (Engine::Raft, self.elections_of(shard));
        Opening { engine, elections, shard, node, voters, may_join, seed }.open(restored)
    }

    /// Returns the kind of a shard's space; the meta group is strong.
    pub fn kind_of(&self, shard: ShardId) -> SpaceKind {
        let space = self.map.space_of_shard(shard);
        space.map_or(SpaceKind::Strong, |space| self.spaces[usize::from(space.id)].kind)
    }

    /// How a shard elects its leader.
    fn elections_of(&self, shard: ShardId) -> ElectionRule {
        match self.map.space_of_shard(shard) {
            Some(space) => self.spaces[usize::from(space.id)].elections,
            None => elections::OF_META_GROUP,
        }
    }

    /// Returns the durability of a shard's space; the meta group's is always `sync`.
    pub fn durability_of(&self, shard: ShardId) -> Durability {
        let space = self.map.space_of_shard(shard);
        space.map_or(Durability::Sync, |space| self.spaces[space.id as usize].durability)
    }
}
