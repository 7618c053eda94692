//! The cluster map: which nodes there are, which spaces, and where newcomers are let in.
//!
//! It is the value of one key in a shard of its own, the *meta group*, which is replicated like any
//! other shard; clients cannot reach that key. Whoever leads the group applies [`Change`]s to it
//! (`change.rs`), one entry each, and sends the map that came of it to every node. Nodes keep the
//! newest they have heard of, in memory and on disk, so nothing waits for the meta group but
//! changes of the cluster itself. Where the replicas of a shard are is not in here: that is
//! committed by each shard, and told by its leader. Only the copies of eventual shards are
//! (`replica_sets.rs`).
//!
//! ```text
//! map      format u8 = 1 │ field …
//! field    number varint │ bytes; unknown numbers are kept, so that an older leader of the meta
//!          group loses nothing that a newer one wrote
//! ```

pub mod ca;
pub mod change;
mod codec;
pub(crate) mod definitions;
pub mod elections;
mod kind;
pub(crate) mod known;
pub mod layout;
pub mod regions;
pub mod replica_sets;
mod restored;
pub(crate) mod rollout;
pub(crate) mod swaps;
#[cfg(test)]
mod tests;

pub use change::{Candidate, Change};

use crate::config::{Durability, SizeLimit};
use ca::CaState;
pub use kind::SpaceKind;
use quorate_base::hash::hash64;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId, SpaceId};
use quorate_data::place::{Migration, SpaceMap};
use quorate_log::ElectionRule;
use replica_sets::Copies;
pub use restored::MetaShard;
use std::collections::BTreeMap;

/// The key of the map, in the shard of the meta group.
pub(crate) const MAP_KEY: &[u8] = b"\0quorate:map";

/// What the nodes of this release can do. A cluster uses what its least node can: something new in
/// messages, entries or files is used only where [`ClusterMap::level`] says that all nodes know it,
/// which is when the last node was upgraded. Until then every node may go back to the older
/// release.
pub const LEVEL: u32 = 14;

/// The level from which on commands and transactions may span several shards.
pub(crate) const DISTRIBUTED_TXN_LEVEL: u32 = 2;

/// The same for commands that need keys of several shards together.
pub(crate) const TOGETHER_LEVEL: u32 = 3;

/// The same for commands that wait for keys of several shards.
pub(crate) const WAITING_LEVEL: u32 = 4;

/// The same for big values that go from shard to shard in pieces.
pub(crate) const PIECES_LEVEL: u32 = 5;

/// The level from which on there are users.
pub(crate) const USERS_LEVEL: u32 = 6;

/// From this level on a shard that gives everything away ends only when all that it has committed
/// together with others is settled.
pub(crate) const ENDS_SETTLED_LEVEL: u32 = 6;

/// The level from which on the leader of a shard tells where to cut it.
pub(crate) const CUT_LEVEL: u32 = 7;

/// The level from which on SCAN walks through all spaces at once.
pub(crate) const WALK_LEVEL: u32 = 8;

/// The level from which on long entries and messages go in pieces.
pub(crate) const LONG_LEVEL: u32 = 8;

/// The level from which on a candidate may learn from its voters what it lacks.
pub(crate) const ELECTIONS_LEVEL: u32 = 9;

/// The level from which on a node tells others how many subscribers it has.
pub(crate) const SUBSCRIBERS_LEVEL: u32 = 10;

/// The level from which on a leader may give a script back that uses keys of other shards.
pub(crate) const SCRIPT_KEYS_LEVEL: u32 = 11;

/// The level from which on there are keyspace events, and settings of the whole cluster.
pub(crate) const EVENTS_LEVEL: u32 = 11;
/// The level from which on a space may have a size.
pub const SIZES_LEVEL: u32 = 11;

/// The level from which on there are databases beside 0.
pub(crate) const DATABASES_LEVEL: u32 = 11;

/// The level from which on workers hear of moments for backups.
pub(crate) const ARCHIVE_LEVEL: u32 = 12;

/// The level from which on requests name clients that are not told of their own changes.
pub(crate) const AUTHORS_LEVEL: u32 = 12;

/// The level from which on a cluster may follow a Redis server.
pub(crate) const SOURCE_LEVEL: u32 = 12;

/// The level from which on names of database 0 that look like those of other databases are escaped.
pub(crate) const ESCAPE_LEVEL: u32 = 13;

/// The level from which on `SWAPDB` pauses the databases on all nodes before it takes effect.
pub(crate) const SWAP_LEVEL: u32 = 13;

/// From which level on nodes confirm changes of users, functions and settings.
pub(crate) const ROLLOUT_LEVEL: u32 = 13;

/// From which level on shards tell the type of a key without a `keymiss` event.
pub(crate) const PROBE_LEVEL: u32 = 13;

/// The level from which on all nodes read sizes by shard, so that sizes by space are no longer sent.
pub(crate) const SHARD_SIZES_LEVEL: u32 = 13;

/// The level from which on eventual shards use batch format 3 and its merge rules.
pub const MERGE_RULES_LEVEL: u32 = 14;

/// The level from which on a dropped eventual space can discard its keys.
pub(crate) const DISCARD_LEVEL: u32 = 14;

/// The level from which on an eventual space may execute transactions shard by shard.
pub const SPLIT_TRANSACTIONS_LEVEL: u32 = 14;

/// The level from which on the replicas of an eventual cache report their reads, and any can evict.
pub(crate) const CACHE_REPORTS_LEVEL: u32 = 14;

/// Reports on a followed server list its primaries and say why the data is incomplete.
pub(crate) const SOURCE_DETAILS_LEVEL: u32 = 14;

/// From this level on, a delayed request to join cannot bring a removed node back.
pub const FENCED_JOIN_LEVEL: u32 = 14;

/// The level from which on request ids carry a signature.
pub(crate) const SIGNED_IDS_LEVEL: u32 = 13;

/// The level from which on scripts that leave their node say which database has which number there.
pub(crate) const NUMBERS_LEVEL: u32 = 12;

/// The level from which on there are eventual spaces.
pub const EVENTUAL_LEVEL: u32 = 12;

/// A new cluster splits shards with more bytes than this.
pub const SHARD_BYTES_MAX: u64 = 512 << 20;

/// And those that get more requests a second than this, if nodes cannot share the load otherwise.
pub const SHARD_LOAD_MAX: u64 = 20_000;

/// The meta group has so many voters, if there are as many nodes.
pub(crate) const META_VOTERS: usize = 5;

/// Everything that all nodes of a cluster must know of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMap {
    /// Grows by one with each change.
    pub version: u64,
    /// Random; links to nodes of other clusters are refused.
    pub id: u64,
    /// What people call it.
    pub name: String,
    /// Keys the place hash.
    pub seed: u64,
    /// The shard of the meta group.
    pub meta: ShardId,
    /// What every node can do; see [`LEVEL`]. It never sinks.
    pub level: u32,
    /// The last id given to a node; none is given twice.
    pub last_node: NodeId,
    /// How many nodes were forgotten. After the loss of a majority the cluster may go on with an
    /// older map; who knows a newer one and of fewer that were forgotten has been left behind.
    pub forgotten: u64,
    /// The nodes by id, gateways included.
    pub nodes: BTreeMap<NodeId, Member>,
    /// The spaces, ascending by id; the first is `default`.
    pub spaces: Vec<Space>,
    /// The last ids given to a space and a shard; none is given twice.
    pub last_space: SpaceId,
    /// See [`ClusterMap::next_shard`].
    pub last_shard: ShardId,
    /// What shards hand over to each other.
    pub moving: Vec<Migration>,
    /// The last id given to a handover.
    pub last_migration: u64,
    /// The shards that are to be founded, and by whom.
    pub founders: BTreeMap<ShardId, NodeId>,
    /// The eventual shards that are in use, and their copies.
    pub copies: BTreeMap<ShardId, Copies>,
    /// A shard with more bytes is split; 0: none is for its size. So it is in clusters that were
    /// made before [`SHARD_BYTES_MAX`].
    pub shard_bytes_max: u64,
    /// A shard with more requests a second is split; 0: none is for its load.
    pub shard_load_max: u64,
    /// How long a node must be out of reach before its replicas are replaced.
    pub repair_after_ms: Millis,
    /// What newcomers may show.
    pub tokens: Vec<Token>,
    /// What the outside keeps here for all nodes, as the key that signs their certificates.
    pub secrets: Vec<u8>,
    /// Rotations of the certificate authority in `secrets`.
    pub ca: CaState,
    /// Libraries of functions and users, and the version of the map that changed them last.
    pub functions: (u64, Vec<u8>),
    /// Fields of later releases.
    pub other: Vec<(u64, Vec<u8>)>,
}

/// A node of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Its name, unlike that of every other node; it stays when addresses change.
    pub name: String,
    /// `HOST:PORT` where other nodes reach it.
    pub peer_address: String,
    /// `HOST:PORT` where clients reach it; may be empty.
    pub client_address: String,
    /// Where it is, for residency; may be empty.
    pub region: String,
    /// What fails together with it; may be empty.
    pub zone: String,
    /// Its release.
    pub version: String,
    /// What it can do; see [`LEVEL`].
    pub level: u32,
    /// The identity of its data directory.
    pub directory: u64,
    /// Its share of data relative to other nodes; 0 for a gateway, which holds none.
    pub weight: u32,
    /// It is being emptied.
    pub draining: bool,
    /// Fields of later releases.
    pub other: Vec<(u64, Vec<u8>)>,
}

/// A space as all nodes know it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Its id.
    pub id: SpaceId,
    /// What people call it.
    pub name: String,
    /// Keys with this prefix belong to it, unless a longer prefix matches.
    pub prefix: Vec<u8>,
    /// Its first shard; the others follow.
    pub first: ShardId,
    /// How many shards cut its slots into equal ranges; it never has fewer.
    pub shards: u32,
    /// The first slot of each shard since they were split or merged; empty before.
    pub ranges: Vec<(u16, ShardId)>,
    /// It gives its keys back to the space around it, and then it is no more.
    pub leaving: bool,
    /// It is leaving, and its keys are deleted instead of migrated.
    pub discards: bool,
    /// It is a database that nobody may use yet: its shards do not have all their replicas.
    pub preparing: bool,
    /// What it promises while nodes cannot reach each other.
    pub kind: SpaceKind,
    /// It is eventual, and executes commands all the same that need agreement.
    pub allows_unsafe: bool,
    /// It is eventual, and executes transactions over several shards shard by shard.
    pub splits_transactions: bool,
    /// How its shards elect their leaders.
    pub elections: ElectionRule,
    /// Whether a write is on disk before its reply.
    pub durability: Durability,
    /// How big it may become.
    pub size: SizeLimit,
    /// How many replicas vote.
    pub replicas: u8,
    /// Regions that its data may be in; empty for all.
    pub regions: Vec<String>,
    /// Fields of later releases.
    pub other: Vec<(u64, Vec<u8>)>,
}

/// What lets newcomers in until a time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token {
    /// Of the secret that a newcomer shows, so that the map does not give it away.
    pub hash: Vec<u8>,
    /// In milliseconds since 1970.
    pub expires: Millis,
}

impl ClusterMap {
    /// The map from keys to shards.
    pub fn places(&self) -> SpaceMap {
        let spaces = self.spaces.iter().map(Space::places).collect();
        let map = SpaceMap::new(spaces, self.seed).with_meta(self.meta);
        map.with_moving(self.moving.clone(), self.next_shard())
    }

    /// The spaces as the configuration of a worker has them, by id.
    pub fn space_settings(&self) -> Vec<crate::config::Space> {
        let last = self.spaces.last().map_or(0, |space| space.id);
        let settings = |id: SpaceId| {
            // Those that are no more leave a gap.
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

    /// The node that goes by this name.
    pub fn named(&self, name: &str) -> Option<NodeId> {
        self.nodes.iter().find(|(_, member)| member.name == name).map(|(id, _)| *id)
    }

    /// Makes it the map of another cluster, whose nodes were copied from those of this one: they
    /// are to find neither the original nodes nor who was told how to join these.
    pub fn become_eventual(&mut self, id: u64, name: &str) {
        if self.id == id {
            return;
        }
        self.id = id;
        self.name = format!("{}-{name}", self.name);
        self.tokens.clear();
        for member in self.nodes.values_mut() {
            member.peer_address.clear();
            member.client_address.clear();
        }
    }

    /// The map of a new cluster that begins with what a backup of this one has, all on one node. Nobody
    /// of this one is let in. Shards remember versions of the map, so that goes on.
    pub fn restored(mut self, id: u64, node: NodeId, own: Member) -> Self {
        self.id = id;
        self.version += 1;
        self.last_node = node;
        self.nodes = BTreeMap::from([(node, own)]);
        self.give_shards_to(node);
        self.tokens.clear();
        self
    }

    /// This node has all shards, and founds those that are still to be founded.
    fn give_shards_to(&mut self, node: NodeId) {
        self.founders.values_mut().for_each(|founder| *founder = node);
        let founded = self.copies.values_mut().filter(|copies| !copies.all.is_empty());
        founded.for_each(|copies| copies.begin_at(node));
    }

    /// Lists the copies of the first node of a cluster, which has had its eventual spaces alone.
    #[must_use]
    pub fn with_first_replicas(mut self, node: NodeId) -> Self {
        for space in self.spaces.iter().filter(|space| space.kind == SpaceKind::Eventual) {
            self.copies
                .extend(space.places().shards().map(|shard| (shard, Copies::of_first(node))));
        }
        self
    }

    /// One number for the cluster, as links between its nodes check it.
    pub fn link_id(&self) -> u64 {
        hash64(self.seed, &self.id.to_le_bytes())
    }

    /// Returns the kind of `shard`: eventual while the map lists a replica set for it.
    pub(crate) fn shard_kind(&self, shard: ShardId) -> SpaceKind {
        if self.copies.contains_key(&shard) { SpaceKind::Eventual } else { SpaceKind::Strong }
    }
}
