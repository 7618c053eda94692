//! Node configuration: spaces, shards, workers and limits.

mod limits;
mod replicas;

pub use limits::{Limits, TRANSACTION_BYTES_MAX};

use crate::{ClusterMap, SpaceKind};
use quorate_base::Millis;
use quorate_base::budget::Budget;
use quorate_base::ids::NodeId;
use quorate_base::ids::WorkerId;
use quorate_data::eviction::Eviction;
use quorate_data::place::SpaceMap;
use quorate_log::ElectionRule;
pub use quorate_log::Proof;
pub use quorate_log::raft::RETAINED_BYTES_MAX;
use std::sync::Arc;

/// The configuration of a node, the same for all its workers and fixed while it runs.
#[derive(Clone, Debug)]
pub struct Config {
    /// How many workers share the shards.
    pub workers: WorkerId,
    /// Spaces, their prefixes and shards.
    pub map: SpaceMap,
    /// Name and durability of each space, by its id.
    pub spaces: Vec<Space>,
    /// The node's cluster; `None` if standalone.
    pub cluster: Option<Cluster>,
    /// How a leader confirms its leadership for reads.
    pub reads: Proof,
    /// Bytes of memory for data, over all workers; beyond it cold shards are served from disk.
    pub memory_bytes_max: u64,
    /// Bytes that changed in a shard before they are flushed to its table.
    pub flush_bytes: usize,
    /// A client that sends more than this without a complete command is closed.
    pub query_buffer_bytes_max: usize,
    /// The initial `timeout`.
    pub idle_timeout_s: u64,
    /// A client that leaves more bytes of replies unread than this is closed.
    pub unread_bytes_max: usize,
    /// The memory of the process.
    pub budget: Arc<Budget>,
    /// Elapsed milliseconds, which time slow commands.
    pub script_watch: Option<fn() -> u64>,
    /// The milliseconds that the calling thread has computed. Without it, only a script's instructions are
    /// limited.
    pub script_clock: Option<fn() -> u64>,
    /// Measures the workers' time; without it, they never count as busy.
    pub worker_clock: Option<WorkerClock>,
    /// Gives local connections full access without authentication, to recover from a lost password.
    pub trust_local: bool,
    /// Makes the client's node drive every transaction. Only tests set it, because few requests take
    /// that path by themselves.
    pub drives_transactions: bool,
    /// The window for measuring shard load; see [`LOAD_WINDOW_MS`].
    pub load_window_ms: Millis,
    /// See [`COMPARISON_MS`]. With `None`, strong replicas are never compared.
    pub comparison_ms: Option<Millis>,
    /// The size of a migration piece; see [`PIECE_BYTES`].
    pub piece_bytes: usize,
    /// Longer log entries and peer messages are fragmented; see [`LONG_BYTES`].
    pub long_bytes: usize,
    /// Bytes of entries retained for a lagging follower; see [`RETAINED_BYTES_MAX`].
    pub retained_bytes: usize,
    /// How many pairs of a table are loaded into memory in one go; see [`LOAD_PAIRS`].
    pub load_pairs: usize,
    /// The backlog limit of an eventual replica; see [`BACKLOG_BYTES`].
    pub backlog_bytes: u64,
    /// The other limits.
    pub limits: Limits,
    /// Node details for INFO and HELLO.
    pub about: About,
    /// Signs the node's statements in the residency ledger.
    pub signing_key: quorate_ledger::SigningKey,
}

/// The cluster that a node is part of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// This node.
    pub node: NodeId,
    /// All nodes, this one included, ascending.
    pub nodes: Vec<NodeId>,
    /// The last known cluster map. `None` in a static cluster, where every node has a replica of
    /// every shard.
    pub map: Option<Box<ClusterMap>>,
}

/// The processor time of a worker.
#[derive(Clone, Copy, Debug)]
pub struct WorkerClock {
    /// Returns the microseconds that the calling thread has run.
    pub used_us: fn() -> u64,
    /// How much of a core a worker can get, from 1 to 100.
    pub core_percent: u64,
}

/// The settings of a space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Its name.
    pub name: String,
    /// Its consistency model.
    pub kind: SpaceKind,
    /// If eventual: allows commands that are only safe with consensus.
    pub allows_unsafe: bool,
    /// If eventual: executes cross-shard transactions shard by shard.
    pub splits_transactions: bool,
    /// How its shards elect their leaders.
    pub elections: ElectionRule,
    /// Whether a write is on disk before its reply.
    pub durability: Durability,
    /// Its size limit.
    pub size: SizeLimit,
}

/// The size limit and eviction policy of a space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SizeLimit {
    /// The maximum total size of its keys; 0 means no limit.
    pub bytes: u64,
    /// Which keys are evicted above the limit.
    pub eviction: Eviction,
}

impl SizeLimit {
    /// Whether keys can be evicted.
    pub fn applies(self) -> bool {
        self.bytes > 0 && self.eviction != Eviction::Never
    }
}

/// The default of `maxclients`, as in Redis.
/// At the bound: a further client gets `ERR max number of clients reached`.
pub const CLIENTS_MAX: usize = 10_000;

/// Node details for INFO and HELLO.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct About {
    /// The lowercase names of commands that this node takes from no client and no script.
    pub disabled_commands: Vec<String>,
    /// Other machines are refused while the default user has no password.
    pub is_protected: bool,
    /// `maxclients`, which the runtime enforces.
    pub clients_max: usize,
    /// The version of Quorate.
    pub version: String,
    /// The process id.
    pub pid: u32,
    /// The TCP port.
    pub port: u16,
    /// 40 hexadecimal digits, regenerated at each start.
    pub run_id: String,
    /// Identifies the data set in backups when there is no cluster map. A node that starts from
    /// this node's data gets a different value.
    pub origin: u64,
    /// The operating system.
    pub os: String,
    /// The data directory.
    pub data_dir: String,
    /// The configuration file; empty if there is none.
    pub config_file: String,
    /// The client `ADDR:PORT` advertised to peers; empty if not advertised.
    pub client_address: String,
    /// The IP addresses on which it listens for clients, separated by spaces.
    pub bind: String,
    /// The path of its Unix socket, or empty.
    pub unix_socket: String,
    /// The optional client ports.
    pub ports: crate::ports::Ports,
    /// The password of the Sentinel port, as [`crate::users::digest`] returns it.
    pub sentinel_password: Option<String>,
    /// The ids of the node's last two starts before this one, the later last; 0 where there was none.
    pub earlier_starts: [u64; 2],
    /// The `region` setting. A member's region is that in the cluster map.
    pub region: String,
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
    pub fn worker_memory_bytes(&self) -> u64 {
        self.memory_bytes_max / u64::from(self.workers)
    }
}

/// When a write reaches the disk, relative to its reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// On disk at a quorum before the reply.
    #[default]
    Sync,
    /// In memory at a quorum before the reply, on disk within a second.
    Relaxed,
}

impl Durability {
    /// Returns the name used in settings and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::Relaxed => "relaxed",
        }
    }
}

/// The time until strong replicas are first compared, and until an incomplete comparison is repeated.
pub const COMPARISON_MS: Millis = 60_000;

/// The window for measuring load. Simulations may shorten it.
pub const LOAD_WINDOW_MS: Millis = 10_000;

/// Bytes in one migration piece, unless a single element is larger.
/// At the bound: the rest goes in the next piece.
pub const PIECE_BYTES: usize = 256 << 10;

/// Bytes of an unfragmented log entry or peer message.
/// At the bound: it is split into fragments of this size.
pub const LONG_BYTES: usize = 256 << 10;

/// Table pairs loaded in one step.
/// At the bound: loading resumes after clients are served.
pub const LOAD_PAIRS: usize = 1_000;

/// Bytes of batches that an eventual replica retains for its peers.
/// At the bound: replicas that lack the oldest are retired. If that cannot be agreed, writes are
/// rejected at twice the bound.
pub const BACKLOG_BYTES: u64 = 256 << 20;
