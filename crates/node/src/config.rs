//! What a node is: its spaces and shards, its workers, its bounds.

use crate::cluster::{ClusterMap, SpaceKind};
use crate::protocol::ids::WorkerId;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_data::eviction::Eviction;
use quorate_data::place::SpaceMap;
use quorate_log::ElectionRule;
pub use quorate_log::Proof;
pub use quorate_log::raft::RETAINED_BYTES_MAX;

/// The configuration of a node, the same for all its workers and fixed while it runs.
#[derive(Clone, Debug)]
pub struct Config {
    /// How many workers share the shards.
    pub workers: WorkerId,
    /// Spaces, their prefixes and shards.
    pub map: SpaceMap,
    /// Name and durability of each space, by its id.
    pub spaces: Vec<Space>,
    /// The cluster that the node is part of; `None` for a node that stands alone.
    pub cluster: Option<Cluster>,
    /// What reads of the shards that the node leads rest on.
    pub reads: Proof,
    /// Bytes of memory for data, over all workers; beyond it cold shards are served from disk.
    pub memory_bytes_max: u64,
    /// Bytes that changed in a shard before they are flushed to its table.
    pub flush_bytes: usize,
    /// A client that sends more than this without a complete command is closed.
    pub query_buffer_bytes_max: usize,
    /// A client that leaves more bytes of replies unread than this is closed.
    pub unread_bytes_max: usize,
    /// How much all clients of the node may leave unread together.
    pub unread_bytes_total: usize,
    /// A clock in milliseconds by which scripts are ended; without one only what they execute is
    /// counted.
    pub script_watch: Option<fn() -> u64>,
    /// Connections from the same machine may do everything without logging in: for whoever has
    /// forgotten the password.
    pub trust_local: bool,
    /// Over how long the load of shards is measured; see [`LOAD_WINDOW_MS`].
    pub load_window_ms: Millis,
    /// How much shards hand over to each other in one piece; see [`PIECE_BYTES`].
    pub piece_bytes: usize,
    /// Longer entries of logs, and messages between nodes, go in pieces; see [`LONG_BYTES`].
    pub long_bytes: usize,
    /// What a log spends on entries for a follower that is behind; see [`RETAINED_BYTES_MAX`].
    pub retained_bytes: usize,
    /// How many pairs of a table are loaded into memory in one go; see [`LOAD_PAIRS`].
    pub load_pairs: usize,
    /// What a copy of an eventual shard keeps for others; see [`BACKLOG_BYTES`].
    pub backlog_bytes: u64,
    /// What INFO and HELLO say of the node.
    pub about: About,
}

/// The cluster that a node is part of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// This node.
    pub node: NodeId,
    /// All nodes, this one included, ascending.
    pub nodes: Vec<NodeId>,
    /// The cluster map as last known, of a cluster whose nodes come and go. In one without a map
    /// the nodes are fixed, and each holds a replica of every shard.
    pub map: Option<Box<ClusterMap>>,
}

/// A space as its users know it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Its name.
    pub name: String,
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
}

/// How big a space may become, and which keys go then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SizeLimit {
    /// What its keys may take; 0: as much as there is room.
    pub bytes: u64,
    /// What goes beyond it.
    pub eviction: Eviction,
}

impl SizeLimit {
    /// Whether keys ever go.
    pub(crate) fn applies(self) -> bool {
        self.bytes > 0 && self.eviction != Eviction::Never
    }
}

/// What INFO and HELLO say of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct About {
    /// The version of Quorate.
    pub version: String,
    /// The process id.
    pub pid: u32,
    /// The TCP port.
    pub port: u16,
    /// 40 hexadecimal digits, another at each start.
    pub run_id: String,
    /// What backups know the data by where there is no cluster map: another number for a node that goes on
    /// with data of this one.
    pub origin: u64,
    /// The operating system.
    pub os: String,
    /// The data directory.
    pub data_dir: String,
    /// The configuration file; empty if there is none.
    pub config_file: String,
    /// `ADDR:PORT` where clients connect, told to the other nodes of the cluster; empty if it is
    /// nobody's business.
    pub client_address: String,
}

impl Cluster {
    /// The cluster of this map, as `node` sees it: a node that was removed still counts itself.
    pub fn with_map(node: NodeId, map: ClusterMap) -> Self {
        let mut nodes: Vec<NodeId> = map.nodes.keys().copied().collect();
        if let Err(at) = nodes.binary_search(&node) {
            nodes.insert(at, node);
        }
        Self { node, nodes, map: Some(Box::new(map)) }
    }
}

impl Config {
    /// The ids of this node's clients follow this one. Each node has a range of its own, so an id that
    /// is sent to the wrong node (`CLIENT TRACKING … REDIRECT`, `CLIENT KILL`) names no client there.
    pub fn client_ids_from(&self) -> u64 {
        /// Ids stay below 2^53, which JavaScript reads exactly, for the first 131,072 nodes.
        const CLIENT_BITS: u32 = 36;
        /// Ids are RESP integers, so they stay below 2^63.
        const NODES: u64 = 1 << (63 - CLIENT_BITS);
        // A standalone node keeps its clients when it becomes node 1.
        let earlier_nodes =
            self.cluster.as_ref().map_or(0, |cluster| cluster.node.saturating_sub(1));
        (earlier_nodes % NODES) << CLIENT_BITS
    }

    /// A share of [`Config::memory_bytes_max`] for one worker.
    pub(crate) fn worker_memory_bytes(&self) -> u64 {
        self.memory_bytes_max / u64::from(self.workers)
    }
}

/// Whether a write is on disk before its reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// On disk at a quorum before the reply.
    #[default]
    Sync,
    /// In memory at a quorum before the reply, on disk within a second.
    Relaxed,
}

impl Durability {
    /// In a word.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::Relaxed => "relaxed",
        }
    }
}

/// Over how long load is measured, unless a simulation is in a hurry.
pub const LOAD_WINDOW_MS: Millis = 10_000;

/// Bytes of one piece, unless a single element has more, or a simulation wants smaller ones.
/// At the bound: the next waits.
pub const PIECE_BYTES: usize = 256 << 10;

/// An entry of a shard's log, or a message to another node, that is longer than this goes in
/// pieces.
/// At the bound: it goes in pieces of this size.
pub const LONG_BYTES: usize = 256 << 10;

/// Pairs of a table that are loaded in one go, unless a simulation wants fewer.
/// At the bound: clients first, then the rest.
pub const LOAD_PAIRS: usize = 2_000;

/// Bytes of batches that a copy of an eventual shard keeps for others, unless a simulation wants fewer.
/// At the bound: those that lack the oldest are retired. Where that cannot be decided, the copy refuses
/// writes at twice as much.
pub const BACKLOG_BYTES: u64 = 256 << 20;
