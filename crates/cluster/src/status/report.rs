//! A node's status report: the reply to `QUORATE STATUS`, the JSON of `GET /status`, and the input
//! of `quorate status`, `quorate top` and `/metrics`.
//!
//! These types are the schema; docs/monitoring.md explains its main fields. Fields may be added but never change
//! meaning. Readers skip unknown fields, and use defaults for missing ones.

use super::{
    Availability, ByzantineStatus, LocalityStatus, ResidencyStatus, StaleReadsStatus, Wait,
};
use crate::histogram::Histogram;
use crate::replica_sets::EventualState;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId, SpaceId, Term};
use serde::{Deserialize, Serialize};

/// Incremented on any change other than an addition.
pub(super) const FORMAT: u64 = 1;

/// A node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The schema version.
    pub format: u64,
    /// The node id; 0 if standalone.
    pub node: NodeId,
    /// The version of Quorate.
    pub version: String,
    /// Regenerated at each start.
    pub run_id: String,
    /// The `ADDR:PORT` on which it listens for clients.
    pub client_address: String,
    /// Its data directory.
    pub data_dir: String,
    /// How many workers it has.
    pub workers: u64,
    /// The time by which its keys expire.
    pub time_ms: Millis,
    /// How long it has been running.
    pub uptime_ms: Millis,
    /// When it started, by its wall clock.
    pub started_ms: Millis,
    /// It is about to stop.
    pub stopping: bool,
    /// It reaches a majority of the voters of the cluster map, or of most shards of the default space.
    pub quorum: bool,
    /// Backup progress reported since the nodes started.
    pub backup: BackupStatus,
    /// The active `CLIENT PAUSE`.
    pub pause: Option<PauseStatus>,
    /// The server that the node or its cluster follows (`REPLICAOF`).
    pub following: Option<FollowingStatus>,
    /// How reads confirm leadership: `lease` or `majority`.
    pub reads: String,
    /// The cluster map; `None` if standalone or in a static cluster.
    pub cluster: Option<ClusterStatus>,
    /// The other nodes, and the links to them.
    pub peers: Vec<PeerStatus>,
    /// The spaces, ascending by id.
    pub spaces: Vec<SpaceStatus>,
    /// The local replicas, ascending by shard.
    pub shards: Vec<ShardStatus>,
    /// Client activity.
    pub load: LoadStatus,
    /// Memory.
    pub memory: MemoryStatus,
    /// The journal.
    pub journal: JournalStatus,
    /// The disk.
    pub disk: DiskStatus,
    /// Operator-supplied certificates.
    pub certificates: Vec<CertificateStatus>,
    /// Rare code paths that have been taken: elections, repairs, retries.
    pub rare_paths: Vec<RarePathStatus>,
    /// The cluster rejects this process, because it knows another one of the same node.
    pub turned_away: bool,
    /// Reads with a staleness bound, in all spaces.
    pub stale_reads: StaleReadsStatus,
    /// One for each space, including empty databases.
    pub availability: Vec<Availability>,
    /// Residency rules and their ledger; `None` if the cluster never had a strict space.
    pub residency: Option<ResidencyStatus>,
    /// The byzantine spaces that the node hosts or its cluster reserves.
    pub byzantine: Vec<ByzantineStatus>,
    /// The last change of the users that this node has seen since its start.
    pub user_change: Option<UserChangeStatus>,
    /// The last completed pass of the scrub; `None` before the first since the node started.
    pub scrub: Option<ScrubStatus>,
    /// How often since its start the node has given up eventual writes, because damage left no copy of them.
    pub write_losses: u64,
    /// Work that has waited for a second or more.
    pub waits: Vec<Wait>,
    /// The number of addresses in its `--members`.
    pub listed_members: usize,
    /// Migrations from and to Redis, and backups of strict spaces.
    pub transfers: super::TransferStatus,
    /// The `region` setting of a standalone node; empty in a cluster.
    pub standalone_region: String,
    /// How far its wall clock is ahead of the cluster's time, or behind it if negative; 0 if they agree.
    pub clock_ahead_ms: i64,
}

/// A pass of the scrub, which verifies all table files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubStatus {
    /// When it ended, by the wall clock.
    pub finished_ms: Millis,
    /// How long it took.
    pub duration_ms: Millis,
    /// How much it read.
    pub bytes: u64,
    /// The faults that it found. They may have been repaired since.
    pub faults: u64,
}

/// Which other nodes apply a change of the users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UserChangeStatus {
    /// A version of the cluster map that has the change.
    pub version: u64,
    /// How long ago this node learned of it.
    pub age_ms: Millis,
    /// The nodes that have confirmed it.
    pub confirmed: Vec<NodeId>,
    /// The nodes whose confirmation is overdue.
    pub missed: Vec<NodeId>,
}

/// Progress reported by `quorate backup`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    /// The time up to which the backup is complete; 0 if not reported.
    pub until_ms: Millis,
    /// When a backup was last verified; 0 if not reported.
    pub verified_ms: Millis,
}

/// The counter of a rare code path.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RarePathStatus {
    /// The path's name.
    pub path: String,
    /// How often since the node started.
    pub count: u64,
}

/// A pause of client commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PauseStatus {
    /// All commands wait, not only those that may write.
    pub all: bool,
    /// The wall-clock start time.
    pub since_ms: Millis,
    /// The wall-clock expiry time.
    pub until_ms: Millis,
    /// Clients that are currently held.
    pub clients: u64,
}

/// The Redis server being replicated from. Client writes are rejected meanwhile.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowingStatus {
    /// Its name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// The node that holds the connection; 0 if standalone.
    pub node: NodeId,
    /// The link is connected, and its full sync is complete.
    pub up: bool,
    /// A full sync is in progress.
    pub syncing: bool,
    /// Some of the server's data is known to be missing here.
    pub incomplete: bool,
    /// What is missing, if the report or the stored record says so.
    pub reason: String,
    /// When the server last sent data, by the wall clock; 0 if never.
    pub heard_ms: Millis,
}

/// The cluster map as a node knows it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterStatus {
    /// The cluster's name.
    pub name: String,
    /// Grows with each change of the map.
    pub version: u64,
    /// See [`ClusterMap::level`](crate::ClusterMap::level).
    pub level: u32,
    /// While a new cluster holds writes, the data nodes in its `--members`; otherwise 0.
    pub founding_nodes: u32,
    /// The known number of voters in the meta group.
    pub voters: usize,
    /// How many shards there are.
    pub shards: usize,
    /// The nodes by id.
    pub nodes: Vec<MemberStatus>,
    /// Migrations in progress.
    pub moves: Vec<MoveStatus>,
    /// The eventual shards, ascending.
    pub eventual: Vec<EventualShardStatus>,
    /// When shards are split, and replicas replaced.
    pub limits: LimitsStatus,
    /// Replica placement; only the meta group's leader reports it, once it is known.
    pub placement: Option<PlacementStatus>,
    /// The known voters of the meta group.
    pub voter_nodes: Vec<NodeId>,
    /// The state of the node's replica of the meta group, if it has one.
    pub replica: Option<ReplicaState>,
}

/// The scheduler's view of replica placement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementStatus {
    /// The map version of the last plan.
    pub version: u64,
    /// Replica counts, ascending by node; nodes without replicas are omitted.
    pub copies: Vec<ReplicaSetStatus>,
    /// Replicas that must move but have no target.
    pub stuck: Vec<StuckStatus>,
}

/// The replicas of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaSetStatus {
    /// The node id.
    pub node: NodeId,
    /// The number of replicas, including the meta group's.
    pub copies: usize,
}

/// Replicas that must leave a node but cannot without operator action.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StuckStatus {
    /// The node.
    pub node: NodeId,
    /// The name of their space.
    pub space: String,
    /// The regions allowed for voters; empty means any.
    pub regions: Vec<String>,
    /// How many there are.
    pub copies: usize,
    /// Why they have to leave it.
    pub cause: StuckCause,
    /// Eligible nodes exist, but none has enough free disk space.
    pub lacks_room: bool,
}

/// Why replicas have to leave a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StuckCause {
    /// The node is draining.
    Drain,
    /// The node is down.
    Gone,
    /// The node is outside the space's regions.
    Region,
    /// A value from a newer release.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A node in the cluster map.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    /// The node id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its region.
    pub region: String,
    /// Its zone within the region.
    pub zone: String,
    /// Where other nodes reach it.
    pub address: String,
    /// Where clients reach it.
    pub client_address: String,
    /// The version of Quorate.
    pub version: String,
    /// The same as the cluster's.
    pub level: u32,
    /// It holds no data.
    pub gateway: bool,
    /// Its replicas are being moved to other nodes.
    pub draining: bool,
}

/// A migration of slots between shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveStatus {
    /// The source shard.
    pub from: ShardId,
    /// The target shard.
    pub to: ShardId,
    /// The first migrating slot.
    pub first_slot: u16,
    /// The last migrating slot.
    pub last_slot: u16,
    /// The target serves the slots; the source is still cleaning up.
    pub done: bool,
}

/// An eventual shard in the cluster map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EventualShardStatus {
    /// The shard id.
    pub shard: ShardId,
    /// Its space.
    pub space: SpaceId,
    /// Its replicas, oldest first.
    pub copies: Vec<ListedReplicaStatus>,
}

/// An eventual replica in the cluster map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedReplicaStatus {
    /// Its node.
    pub node: NodeId,
    /// `joining`, `serving`, `leaving` or `retired`.
    pub state: String,
}

/// The cluster's thresholds for splits and repair.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitsStatus {
    /// The size above which a shard is split; 0 disables this.
    pub shard_bytes_max: u64,
    /// The requests per second above which a shard is split; 0 disables this.
    pub shard_load_max: u64,
    /// How long a node must be unreachable before its replicas are replaced.
    pub repair_after_ms: Millis,
}

/// Another node, as this one sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerStatus {
    /// The node id.
    pub node: NodeId,
    /// There is a link.
    pub up: bool,
    /// The wall-clock time when `up` last changed.
    pub since_ms: Millis,
    /// Its peer address.
    pub address: Option<String>,
    /// Where clients reach it.
    pub client_address: Option<String>,
    /// The version of Quorate.
    pub version: Option<String>,
    /// Why there is no link, or why the last one broke.
    pub reason: Option<String>,
    /// The last worker-to-worker round trip.
    pub round_trip_us: Option<u64>,
    /// How often the link has been established.
    pub links: Option<u64>,
    /// The node that carries the link, if it is not direct.
    #[serde(default)]
    pub through: Option<NodeId>,
}

/// A space.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SpaceStatus {
    /// The space id.
    pub id: SpaceId,
    /// Its name.
    pub name: String,
    /// Its key prefix.
    pub prefix: String,
    /// `sync` or `relaxed`.
    pub durability: String,
    /// `strong` or `eventual`.
    pub consistency: String,
    /// `raft` or `paxos`: how its shards elect their leaders.
    pub consensus: String,
    /// How many shards it has.
    pub shards: u64,
    /// Keys in all local replicas, including expired keys not yet removed.
    pub keys: u64,
    /// About how many bytes they take, on disk or in memory.
    pub key_bytes: u64,
    /// The size limit of the whole space, before replication; 0 means none.
    pub key_bytes_max: u64,
    /// The eviction policy, as in `maxmemory-policy`.
    pub eviction: String,
    /// Requests from this node's clients; counted only in a cluster.
    pub traffic: TrafficStatus,
    /// Reads with a staleness bound.
    pub stale_reads: StaleReadsStatus,
    /// Its locality settings, unless all are the defaults.
    pub locality: Option<LocalityStatus>,
    /// The replicas that each shard should have, if there is a cluster map.
    pub replicas: Option<u8>,
    /// The regions that may store it; empty for all.
    pub regions: Vec<String>,
    /// The operator has confirmed that a `*` in the prefix is part of the key names.
    pub literal_prefix: bool,
}

/// Requests of a node's own clients to the shards of a space, since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficStatus {
    /// Requests that were served, even if the command returned an error.
    pub answered: u64,
    /// Requests that the cluster could not serve: `NOQUORUM`, `UNKNOWN`, a full disk, and so on.
    pub refused: u64,
    /// Served writes, excluding blocking commands.
    pub writes: u64,
    /// The total latency of those writes.
    pub write_us: u64,
}

/// A shard at this node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardStatus {
    /// The shard id.
    pub shard: ShardId,
    /// Its space.
    pub space: SpaceId,
    /// Its first slot.
    pub first_slot: u16,
    /// Its last slot.
    pub last_slot: u16,
    /// The local replica's role.
    pub role: Role,
    /// The local replica's state.
    pub state: ReplicaState,
    /// The known leader; `None` on a standalone node.
    pub leader: Option<NodeId>,
    /// The log's term.
    pub term: Term,
    /// The last entry of the log here, committed or not.
    pub last: Index,
    /// The last entry that is committed, as far as known here.
    pub committed: Index,
    /// The last entry whose effects are in memory.
    pub applied: Index,
    /// The last entry whose effects are durable in the table.
    pub flushed: Index,
    /// On the leader: the lag of each other replica.
    pub lag: Vec<Lag>,
    /// The number of voters, or of serving replicas in an eventual shard.
    pub voters: usize,
    /// The voters' nodes in a cluster.
    pub voter_nodes: Vec<NodeId>,
    /// The target voter count, if there is a cluster map: the space's replica count, capped by the
    /// eligible nodes, and odd in a strong space.
    pub voters_wanted: Option<usize>,
    /// The details of an eventual replica.
    pub copy: Option<EventualStatus>,
    /// Keys, expired ones included until they are removed.
    pub keys: u64,
    /// Bytes of memory it takes; a shard that is not resident has more on disk.
    pub memory_bytes: u64,
    /// All of it is in memory.
    pub resident: bool,
    /// Commands executed here since the node started.
    pub commands: u64,
    /// On the leader: a key blocks the migration of keys to an eventual space.
    pub blocked_move: Option<BlockedMoveStatus>,
    /// When a strong replica was last compared with others, by the wall clock.
    pub compared_ms: Option<Millis>,
    /// The comparisons since startup in which it did not agree with a majority.
    pub differences: u64,
}

/// A blocked migration. Only the node's log names the key, since a status may be shown to anyone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockedMoveStatus {
    /// The eventual space.
    pub space: SpaceId,
    /// `a stream` or `a hash with field TTLs`.
    pub key_is: String,
    /// The wall-clock time at which this leader first met the key.
    pub since_ms: Millis,
}

/// A replica of an eventual shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EventualStatus {
    /// The replica's id within the shard.
    pub id: u16,
    /// `joining`, `serving`, `leaving` or `retired`.
    pub state: String,
    /// Keys with changes that are not yet stable.
    pub unsettled_keys: u64,
    /// Changes retained for other replicas.
    pub backlog_changes: u64,
    /// The size of those changes.
    pub backlog_bytes: u64,
    /// The backlog size above which lagging replicas are retired; writes are rejected at twice
    /// this.
    pub backlog_bytes_max: u64,
    /// Values seen to lose a last-writer-wins conflict.
    pub conflicts: u64,
    /// Comparisons of key samples with other replicas since startup.
    pub comparisons: u64,
    /// Comparisons that found a difference.
    pub differences: u64,
    /// The other replicas.
    pub others: Vec<PeerReplicaStatus>,
}

/// An eventual replica's view of a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerReplicaStatus {
    /// The replica's id within the shard.
    pub id: u16,
    /// Its node.
    pub node: NodeId,
    /// `joining`, `serving`, `leaving` or `retired`.
    pub state: String,
    /// The two replicas exchange changes directly.
    pub linked: bool,
    /// Changes that it is not known to have.
    pub lag_changes: u64,
    /// The size of those changes.
    pub lag_bytes: u64,
    /// The age of the oldest of those changes.
    pub lag_ms: Millis,
    /// How far its clock is ahead, if significantly; otherwise 0.
    pub clock_ahead_ms: Millis,
}

/// A replica's role in its shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The only replica, on a standalone node.
    Alone,
    /// The leader.
    Leader,
    /// A follower.
    Follower,
    /// A replica of an eventual shard, which has no leader.
    Copy,
    /// A value from a newer release.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The lifecycle state of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicaState {
    /// It leads or follows.
    Serving,
    /// It is reloading its state from disk.
    Rebuilding,
    /// It is installing a snapshot from the leader.
    Installing,
    /// It lost what it once acknowledged, and does not vote until it has caught up.
    Lost,
    /// It serves nothing until its table is repaired.
    Damaged,
    /// Part of its table is unreadable, or differs from another replica's. It serves what it can read.
    Degraded,
    /// A value from a newer release.
    #[default]
    #[serde(other)]
    Unknown,
}

/// How far another node is behind the leader of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lag {
    /// The node id.
    pub node: NodeId,
    /// Entries that it lacks.
    pub entries: u64,
    /// The replica is being added, and does not vote yet.
    pub learns: bool,
    /// The replica is a reader, which stays without a vote.
    pub reader: bool,
}

/// Client activity: counters since startup or `CONFIG RESETSTAT`, and recent rates.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadStatus {
    /// Clients connected.
    pub clients: u64,
    /// Clients that wait for a key to change.
    pub blocked_clients: u64,
    /// Connections accepted.
    pub connections: u64,
    /// Commands received.
    pub commands: u64,
    /// Error replies.
    pub errors: u64,
    /// Keys that expired and were removed.
    pub expired_keys: u64,
    /// Keys that were removed because their space was full.
    pub evicted_keys: u64,
    /// Bytes from clients.
    pub input_bytes: u64,
    /// Bytes to clients.
    pub output_bytes: u64,
    /// Commands per second.
    pub commands_per_second: f64,
    /// Error replies per second.
    pub errors_per_second: f64,
    /// Bytes received per second.
    pub input_bytes_per_second: f64,
    /// Bytes sent per second.
    pub output_bytes_per_second: f64,
    /// The time from reading a command to releasing its reply.
    pub latency: Latency,
    /// The latency of the last few seconds.
    pub recent_latency: Latency,
}

/// A latency summary.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Latency {
    /// The number of samples.
    pub count: u64,
    /// The sum of all samples.
    pub sum_us: u64,
    /// The median.
    pub p50_us: Option<u64>,
    /// The 99th percentile.
    pub p99_us: Option<u64>,
    /// The 99.9th percentile.
    pub p999_us: Option<u64>,
    /// The full histogram; available only within the node.
    #[serde(skip)]
    pub histogram: Histogram,
}

/// Memory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryStatus {
    /// Memory used by data.
    pub data_bytes: u64,
    /// The memory budget for data.
    pub data_bytes_max: u64,
    /// Bytes of replies that clients have not read.
    pub unsent_bytes: u64,
    /// The resident size of the process.
    pub process_bytes: Option<u64>,
    /// Shards that are wholly in memory.
    pub resident_shards: u64,
}

/// The journal. Fields that come from its thread are `None` inside `MULTI`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct JournalStatus {
    /// The current size.
    pub bytes: Option<u64>,
    /// Bytes of entries that were appended since the start.
    pub appended_bytes: Option<u64>,
    /// Frames not yet acknowledged.
    pub frames_in_flight: u64,
    /// Their bytes.
    pub bytes_in_flight: u64,
    /// How long appends with a sync took.
    pub sync_latency: Option<Latency>,
    /// The sync latency of the last few seconds.
    pub recent_sync_latency: Option<Latency>,
    /// Entries that a restart would replay.
    pub unflushed_entries: u64,
}

/// The disk of the data directory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskStatus {
    /// Free space.
    pub free_bytes: Option<u64>,
    /// Writes are refused because it is full.
    pub full: bool,
    /// Writes wait because the tables are far behind the journal.
    pub throttled: bool,
    /// Bytes of changes that await a flush.
    pub flush_pending_bytes: u64,
    /// The age of its oldest unfinished write, less an allowance for that write's size.
    pub stalled_ms: Millis,
}

/// An operator-supplied certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateStatus {
    /// To whom it is presented.
    pub shown_to: String,
    /// The expiry time, in Unix milliseconds.
    pub valid_until_ms: Millis,
    /// It expires soon, relative to its lifetime.
    pub runs_out: bool,
}

impl NodeStatus {
    /// Counts the local shards without a known leader.
    pub fn leaderless(&self) -> usize {
        let is_leaderless = |s: &&ShardStatus| s.role == Role::Follower && s.leader.is_none();
        self.shards.iter().filter(is_leaderless).count()
    }

    /// The eventual shards of the cluster.
    pub fn eventual_shards(&self) -> &[EventualShardStatus] {
        self.cluster.as_ref().map_or(&[], |cluster| &cluster.eventual)
    }

    /// Counts the eventual shards without a serving replica on this node or a reachable peer.
    pub fn without_copy(&self) -> usize {
        self.unreachable_eventual_shards().count()
    }

    /// Like [`Self::without_copy`], for one space.
    pub fn without_copy_in(&self, space: SpaceId) -> usize {
        self.unreachable_eventual_shards().filter(|shard| shard.space == space).count()
    }

    fn unreachable_eventual_shards(&self) -> impl Iterator<Item = &EventualShardStatus> {
        let is_reachable = |shard: ShardId, node: NodeId| {
            node == self.node && self.has_whole(shard)
                || self.peers.iter().any(|peer| peer.node == node && peer.up)
        };
        let is_served =
            move |it: &&EventualShardStatus| it.servers().any(|node| is_reachable(it.shard, node));
        self.eventual_shards().iter().filter(move |shard| !is_served(shard))
    }

    /// Whether the node has a serving replica of `shard`.
    pub fn has_whole(&self, shard: ShardId) -> bool {
        self.replica(shard)
            .is_some_and(|it| matches!(it.state, ReplicaState::Serving | ReplicaState::Degraded))
    }

    /// Returns the node's replica of `shard`.
    pub fn replica(&self, shard: ShardId) -> Option<&ShardStatus> {
        Some(&self.shards[self.shards.binary_search_by_key(&shard, |own| own.shard).ok()?])
    }

    /// The space that has this id.
    pub fn space(&self, id: SpaceId) -> Option<&SpaceStatus> {
        self.spaces.iter().find(|space| space.id == id)
    }
}

impl MemberStatus {
    /// Returns the name of the member that has replaced this one, which lost its directory.
    pub fn successor(&self) -> Option<&str> {
        self.name.strip_suffix(&format!("-lost-{}", self.node)).filter(|_| self.draining)
    }
}

impl PeerReplicaStatus {
    /// Whether the replica is serving or leaving; only then is its lag meaningful.
    pub fn serves(&self) -> bool {
        [EventualState::Serving, EventualState::Leaving]
            .iter()
            .any(|state| self.state == state.name())
    }
}

impl Role {
    /// All known roles.
    pub const ALL: [Self; 4] = [Self::Alone, Self::Leader, Self::Follower, Self::Copy];

    /// Returns the serialized name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alone => "alone",
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Copy => "copy",
            Self::Unknown => "unknown",
        }
    }
}

impl ReplicaState {
    /// All known states.
    pub const ALL: [Self; 6] = [
        Self::Serving,
        Self::Rebuilding,
        Self::Installing,
        Self::Lost,
        Self::Damaged,
        Self::Degraded,
    ];

    /// Returns the serialized name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Rebuilding => "rebuilding",
            Self::Installing => "installing",
            Self::Lost => "lost",
            Self::Damaged => "damaged",
            Self::Degraded => "degraded",
            Self::Unknown => "unknown",
        }
    }
}

impl From<Histogram> for Latency {
    fn from(histogram: Histogram) -> Self {
        Self {
            count: histogram.count(),
            sum_us: histogram.sum_us(),
            p50_us: histogram.quantile(500),
            p99_us: histogram.quantile(990),
            p999_us: histogram.quantile(999),
            histogram,
        }
    }
}
