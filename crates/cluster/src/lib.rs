//! The values that describe a cluster: its map, [`users`], a node's [`config`] and its [`status`].
//!
//! The cluster map has the nodes, spaces and join tokens.
//!
//! The map is the value of one key in a dedicated shard, the *meta group*, which is replicated like
//! any other; clients cannot access that key. The group's leader applies [`Change`]s (`change.rs`),
//! one per log entry, and sends the resulting map to every node. Nodes keep the newest map in
//! memory and on disk, so only changes to the cluster itself wait for the meta group. The map lists
//! the replicas of eventual shards only (`replica_sets.rs`): a strong shard commits its own
//! membership, and its leader announces it.
//!
//! ```text
//! map      format u8 = 1 │ field …
//! field    number varint │ bytes; unknown numbers are kept, so that an older leader of the meta
//!          group loses nothing that a newer one wrote
//! ```

#![expect(missing_docs, reason = "only crates of this workspace use it")]

pub mod ca;
pub mod change;
mod codec;
pub mod config;
pub mod definitions;
pub mod elections;
mod exports;
mod founding;
pub mod histogram;
mod kind;
pub mod known;
pub mod layout;
pub mod ledger;
pub mod libraries;
pub mod locality;
pub mod ports;
pub mod regions;
pub mod replaced;
pub mod replica_sets;
pub mod reserved;
pub mod residency;
mod restored;
mod shard_count;
pub mod source_record;
pub mod staleness;
pub mod stats;
pub mod status;
pub mod swaps;
#[cfg(test)]
mod tests;
mod tunnels;
pub mod undo;
pub mod users;

pub use change::{Candidate, Change};

use crate::config::{Durability, SizeLimit};
use ca::CaState;
pub use kind::SpaceKind;
use locality::Locality;
use quorate_base::hash::hash64;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId, SpaceId};
use quorate_data::place::{Migration, SpaceMap};
use quorate_log::ElectionRule;
use replica_sets::ReplicaSet;
pub use restored::{MetaShard, stop_following};
use std::collections::{BTreeMap, BTreeSet};

/// Marks the maps that this release writes, so that a later one can tell what it meets. Nothing
/// depends on a lower value.
pub const LEVEL: u32 = 18;

/// The key of the map, in the shard of the meta group.
pub const MAP_KEY: &[u8] = b"\0quorate:map";

/// A new cluster splits shards with more bytes than this.
pub const SHARD_BYTES_MAX: u64 = 512 << 20;

/// The default of [`ClusterMap::shard_load_max`].
pub const SHARD_LOAD_MAX: u64 = quorate_placement::SPLIT_LOAD;

/// The cluster metadata that every node needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMap {
    /// Incremented by each change.
    pub version: u64,
    /// Random; links to nodes of other clusters are refused.
    pub id: u64,
    /// The cluster's display name.
    pub name: String,
    /// Keys the place hash.
    pub seed: u64,
    /// The shard of the meta group.
    pub meta: ShardId,
    /// The [`LEVEL`] of the release that has last changed the map.
    pub level: u32,
    /// The last node id assigned. Ids are never reused.
    pub last_node: NodeId,
    /// The number of forgotten nodes. After losing a majority the cluster may resume from an older
    /// map, so a map with a lower count is stale even if its version is higher.
    pub forgotten: u64,
    /// The nodes by id, gateways included.
    pub nodes: BTreeMap<NodeId, Member>,
    /// The spaces, ascending by id; the first is `default`.
    pub spaces: Vec<Space>,
    /// The last space id assigned. Space and shard ids are never reused.
    pub last_space: SpaceId,
    /// See [`ClusterMap::next_shard`].
    pub last_shard: ShardId,
    /// The migrations in progress.
    pub moving: Vec<Migration>,
    /// The migrations that are being cancelled, by id.
    pub cancelling: BTreeMap<u64, undo::CancelStage>,
    /// The last migration id assigned.
    pub last_migration: u64,
    /// The shards that are not founded yet, each with the node that will found it.
    pub founders: BTreeMap<ShardId, NodeId>,
    /// The replica set of each eventual shard in use.
    pub copies: BTreeMap<ShardId, ReplicaSet>,
    /// The size above which a shard is split. 0 disables this, as in clusters that predate
    /// [`SHARD_BYTES_MAX`].
    pub shard_bytes_max: u64,
    /// The planner's `split_load`. 0 disables splits for load.
    pub shard_load_max: u64,
    /// How long a node must be unreachable before its replicas are replaced.
    pub repair_after_ms: Millis,
    /// The join tokens.
    pub tokens: Vec<Token>,
    /// Opaque bytes that the runtime shares between nodes, such as the CA's signing key.
    pub secrets: Vec<u8>,
    /// Rotations of the certificate authority in `secrets`.
    pub ca: CaState,
    /// The map version that last changed the definitions (function libraries, users and settings),
    /// and their encoding.
    pub functions: (u64, Vec<u8>),
    /// The end of the residency ledger, which begins with the first strict space.
    pub ledger: Option<ledger::LedgerMark>,
    /// The prefixes of byzantine spaces, by name.
    pub reserved: BTreeMap<String, Vec<u8>>,
    /// The nodes that are members of a byzantine space, as they report themselves.
    pub byzantine_members: BTreeSet<NodeId>,
    /// The data nodes that a new cluster's list names, until it has their voters; see `founding.rs`.
    pub founding_nodes: u32,
    /// Fields of later releases.
    pub other: Vec<(u64, Vec<u8>)>,
}

/// A node of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Unique in the cluster, and independent of the node's addresses.
    pub name: String,
    /// `HOST:PORT` where other nodes reach it.
    pub peer_address: String,
    /// `HOST:PORT` where clients reach it; may be empty.
    pub client_address: String,
    /// The region, for data residency; may be empty.
    pub region: String,
    /// The failure domain; may be empty.
    pub zone: String,
    /// Its release.
    pub version: String,
    /// The identity of its data directory.
    pub directory: u64,
    /// Its share of data relative to other nodes; 0 for a gateway, which holds none.
    pub weight: u32,
    /// Whether its replicas are being moved to other nodes.
    pub draining: bool,
    /// Fields of later releases.
    pub other: Vec<(u64, Vec<u8>)>,
}

/// A space's entry in the cluster map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Its id.
    pub id: SpaceId,
    /// Its unique name.
    pub name: String,
    /// Keys with this prefix belong to it, unless a longer prefix matches.
    pub prefix: Vec<u8>,
    /// Its first shard; the others follow.
    pub first: ShardId,
    /// The minimum number of shards. Without `ranges` it has that many, with equal slot ranges.
    pub shards: u32,
    /// The first slot of each shard; empty until the shards or their minimum change.
    pub ranges: Vec<(u16, ShardId)>,
    /// The space was dropped. It is removed once its keys have migrated to the enclosing space.
    pub leaving: bool,
    /// It is leaving, and its keys are deleted instead of migrated.
    pub discards: bool,
    /// The space backs a database that is not usable yet, because its shards lack replicas.
    pub preparing: bool,
    /// Its consistency model.
    pub kind: SpaceKind,
    /// Whether an eventual space executes commands that need consensus to be safe.
    pub allows_unsafe: bool,
    /// Whether an eventual space executes multi-shard transactions shard by shard.
    pub splits_transactions: bool,
    /// How its shards elect their leaders.
    pub elections: ElectionRule,
    /// Whether a write is on disk before its reply.
    pub durability: Durability,
    /// Its size limit and eviction policy.
    pub size: SizeLimit,
    /// How many replicas vote.
    pub replicas: u8,
    /// Regions that its data may be in; empty for all.
    pub regions: Vec<String>,
    /// Set if the space is strict: its data reaches no node outside those regions.
    pub residency: Option<residency::Rule>,
    /// Set while nodes outside the regions of a space that is not strict may still store its values.
    pub relocation: Option<residency::Rule>,
    /// Where its leaders and replicas are within those regions.
    pub locality: Locality,
    /// If its leaders follow requests: the region that each shard's come from, where known.
    pub origins: BTreeMap<ShardId, String>,
    /// The operator has confirmed that a `*` in the prefix is part of the key names.
    pub has_literal_prefix: bool,
    /// Fields of later releases.
    pub other: Vec<(u64, Vec<u8>)>,
}

/// A join token, which admits new nodes until it expires.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token {
    /// The hash of the token's secret. The map never holds the secret itself.
    pub hash: Vec<u8>,
    /// Unix time in milliseconds.
    pub expires: Millis,
    /// The only region whose nodes it admits; empty for all.
    pub region: String,
}

impl ClusterMap {
    /// Returns the mapping from keys to shards.
    pub fn places(&self) -> SpaceMap {
        let spaces = self.spaces.iter().map(Space::places).collect();
        let map = SpaceMap::new(spaces, self.seed).with_meta(self.meta);
        map.with_moving(self.moving.clone(), self.next_shard())
    }

    /// Returns the spaces' settings for a worker's configuration, indexed by space id.
    pub fn space_settings(&self) -> Vec<crate::config::Space> {
        let last = self.spaces.last().map_or(0, |space| space.id);
        let settings = |id: SpaceId| {
            // Dropped spaces leave gaps.
            let space = self.spaces.iter().find(|space| space.id == id);
            let name = space.map_or(String::new(), |space| space.name.clone());
            let durability = space.map_or(Durability::Sync, |space| space.durability);
            let kind = space.map_or(SpaceKind::Strong, |space| space.kind);
            let elections = space.map_or(ElectionRule::Raft, |space| space.elections);
            let size = space.map_or(SizeLimit::default(), |space| space.size);
            let allows_unsafe = space.is_some_and(|space| space.allows_unsafe);
            let splits_transactions = space.is_some_and(|space| space.splits_transactions);
            crate::config::Space {
                name,
                kind,
                allows_unsafe,
                splits_transactions,
                elections,
                durability,
                size,
            }
        };
        (0..=last).map(settings).collect()
    }

    /// Returns the node with this name.
    pub fn named(&self, name: &str) -> Option<NodeId> {
        self.nodes.iter().find(|(_, member)| member.name == name).map(|(id, _)| *id)
    }

    /// Turns this into the map of a drill: a separate cluster that runs on copied data directories.
    /// Clears addresses and tokens, so that the drill neither contacts the original nodes nor
    /// admits nodes meant for them.
    pub fn become_drill(&mut self, id: u64, name: &str) {
        if self.id == id {
            return;
        }
        self.id = id;
        self.name = format!("{}-{name}", self.name);
        self.founding_nodes = 0;
        self.tokens.clear();
        for member in self.nodes.values_mut() {
            member.peer_address.clear();
            member.client_address.clear();
        }
    }

    /// Returns the map of a new one-node cluster restored from a backup of this one. No original
    /// node is admitted. The version keeps increasing, because shards store map versions.
    pub fn restored(mut self, id: u64, node: NodeId, own: Member) -> Self {
        self.id = id;
        self.version += 1;
        self.last_node = node;
        self.nodes = BTreeMap::from([(node, own)]);
        self.founding_nodes = 0;
        self.give_shards_to(node);
        self.tokens.clear();
        self
    }

    /// Assigns all shards to `node`, including those that are not founded yet.
    fn give_shards_to(&mut self, node: NodeId) {
        self.founders.values_mut().for_each(|founder| *founder = node);
        let founded = self.copies.values_mut().filter(|copies| !copies.all.is_empty());
        founded.for_each(|copies| copies.begin_at(node));
    }

    /// Lists `node`, which was standalone until now, as the only replica of each eventual shard.
    #[must_use]
    pub fn with_first_replicas(mut self, node: NodeId) -> Self {
        for space in self.spaces.iter().filter(|space| space.kind == SpaceKind::Eventual) {
            self.copies
                .extend(space.places().shards().map(|shard| (shard, ReplicaSet::of_first(node))));
        }
        self
    }

    /// Returns the cluster identifier that nodes compare when they open a link.
    pub fn link_id(&self) -> u64 {
        hash64(self.seed, &self.id.to_le_bytes())
    }

    /// Returns the kind of `shard`: eventual while the map lists a replica set for it.
    pub fn shard_kind(&self, shard: ShardId) -> SpaceKind {
        if self.copies.contains_key(&shard) { SpaceKind::Eventual } else { SpaceKind::Strong }
    }
}
