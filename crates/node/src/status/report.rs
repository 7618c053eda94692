//! What a node tells of itself, as everybody sees it: the reply to `QUORATE STATUS`, the JSON of
//! `GET /status`, and what `quorate status`, `quorate top` and `/metrics` are made of.
//!
//! These types are the one description of its fields; docs/monitoring.md explains them. Names are
//! added and never change their meaning. A reader skips what it does not know, and everything has a
//! default for what an older node leaves out.

use crate::cluster::replica_sets::EventualState;
use crate::histogram::Histogram;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId, SpaceId, Term};
use serde::{Deserialize, Serialize};

/// Raised when something changes that is not an addition.
pub(super) const FORMAT: u64 = 1;

/// A node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The version of this shape.
    pub format: u64,
    /// 0 if it stands alone.
    pub node: NodeId,
    /// The version of Quorate.
    pub version: String,
    /// Another one at each start.
    pub run_id: String,
    /// `ADDR:PORT` where clients connect, as it was told to listen.
    pub client_address: String,
    /// Its data directory.
    pub data_dir: String,
    /// How many workers it has.
    pub workers: u64,
    /// Its wall clock.
    pub time_ms: Millis,
    /// How long it has been running.
    pub uptime_ms: Millis,
    /// When it started, by its wall clock.
    pub started_ms: Millis,
    /// It is about to stop.
    pub stopping: bool,
    /// It reaches more than half of the nodes, itself included.
    pub quorum: bool,
    /// Backups, as far as told since the nodes started.
    pub backup: BackupStatus,
    /// Commands of its clients wait (`CLIENT PAUSE`).
    pub pause: Option<PauseStatus>,
    /// The server that it follows, or its cluster (`REPLICAOF`).
    pub following: Option<FollowingStatus>,
    /// What reads rest on: `lease` or `majority`.
    pub reads: String,
    /// The cluster map, where nodes come and go.
    pub cluster: Option<ClusterStatus>,
    /// The other nodes, and the links to them.
    pub peers: Vec<PeerStatus>,
    /// The spaces, ascending by id.
    pub spaces: Vec<SpaceStatus>,
    /// The shards that are here, ascending.
    pub shards: Vec<ShardStatus>,
    /// What clients do.
    pub load: LoadStatus,
    /// Memory.
    pub memory: MemoryStatus,
    /// The journal.
    pub journal: JournalStatus,
    /// The disk.
    pub disk: DiskStatus,
    /// The certificates that the operator brought.
    pub certificates: Vec<CertificateStatus>,
    /// Paths that the node's code seldom takes, and has: elections, repairs, repeated requests.
    pub rare_paths: Vec<RarePathStatus>,
    /// The cluster rejects this process, because it knows another one of the same node.
    pub turned_away: bool,
}

/// What `quorate backup` has told the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    /// Up to when a backup has everything; 0 if nobody has said so.
    pub until_ms: Millis,
    /// When a backup was last verified; 0 if nobody has said so.
    pub verified_ms: Millis,
}

/// A path that the code seldom takes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RarePathStatus {
    /// In a few words.
    pub path: String,
    /// How often since the node started.
    pub count: u64,
}

/// Commands of a node's clients wait, because somebody asked for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PauseStatus {
    /// All commands wait, not only those that may write.
    pub all: bool,
    /// Since when, by the wall clock.
    pub since_ms: Millis,
    /// When it ends by itself, by the wall clock.
    pub until_ms: Millis,
    /// Clients that wait for that.
    pub clients: u64,
}

/// Another server whose changes are taken over. Clients cannot write meanwhile.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowingStatus {
    /// Its name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// By which node a cluster follows it; 0 if the node stands alone.
    pub node: NodeId,
    /// Told by that node: it was started again, and does not follow any more.
    pub ended: bool,
}

/// The cluster map as a node knows it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterStatus {
    /// What people call the cluster.
    pub name: String,
    /// Grows with each change of the map.
    pub version: u64,
    /// What all nodes can do.
    pub level: u32,
    /// How many nodes decide on the map, as far as known.
    pub voters: usize,
    /// How many shards there are.
    pub shards: usize,
    /// The nodes by id.
    pub nodes: Vec<MemberStatus>,
    /// Slots on their way from one shard to another.
    pub moves: Vec<MoveStatus>,
    /// Those of the shards that are eventual, ascending.
    pub eventual: Vec<EventualShardStatus>,
    /// When shards are split, and replicas replaced.
    pub limits: LimitsStatus,
    /// Where replicas are, at the node that leads the meta group, once it knows.
    pub placement: Option<PlacementStatus>,
}

/// What whoever decides where replicas live knows of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementStatus {
    /// The version of the cluster map for which that was decided last.
    pub version: u64,
    /// How many each node has, ascending; without those that have none.
    pub copies: Vec<ReplicaSetStatus>,
    /// Those that have to leave a node, and that no other can take.
    pub stuck: Vec<StuckStatus>,
}

/// The replicas of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaSetStatus {
    /// Which node.
    pub node: NodeId,
    /// Of how many shards, the meta group's included.
    pub copies: usize,
}

/// Replicas that have to leave a node and cannot, until somebody changes something.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StuckStatus {
    /// The node.
    pub node: NodeId,
    /// What their space is called.
    pub space: String,
    /// Where they may go; empty: anywhere.
    pub regions: Vec<String>,
    /// How many there are.
    pub copies: usize,
    /// Why they have to leave it.
    pub cause: StuckCause,
    /// There are other nodes for them, and none of these has room on its disk.
    pub lacks_room: bool,
}

/// Why replicas have to leave a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StuckCause {
    /// It is to be emptied.
    Drain,
    /// It is gone.
    Gone,
    /// Their space may not be in its region.
    Region,
    /// Something that only newer nodes know.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A node in the cluster map.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    /// Which one.
    pub node: NodeId,
    /// What people call it.
    pub name: String,
    /// Where it is.
    pub region: String,
    /// Where in its region.
    pub zone: String,
    /// Where other nodes reach it.
    pub address: String,
    /// Where clients reach it.
    pub client_address: String,
    /// The version of Quorate.
    pub version: String,
    /// What it can do.
    pub level: u32,
    /// It holds no data.
    pub gateway: bool,
    /// Its data goes to others.
    pub draining: bool,
}

/// Slots on their way from one shard to another.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveStatus {
    /// The shard that had them.
    pub from: ShardId,
    /// The shard that gets them.
    pub to: ShardId,
    /// The first of them.
    pub first_slot: u16,
    /// The last of them.
    pub last_slot: u16,
    /// The new shard serves them; the old one still tidies up.
    pub done: bool,
}

/// An eventual shard in the cluster map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EventualShardStatus {
    /// Which one.
    pub shard: ShardId,
    /// Its space.
    pub space: SpaceId,
    /// Its copies, the oldest first.
    pub copies: Vec<ListedReplicaStatus>,
}

/// A copy in the cluster map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedReplicaStatus {
    /// Its node.
    pub node: NodeId,
    /// `joining`, `serving`, `leaving` or `retired`.
    pub state: String,
}

/// Bounds of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitsStatus {
    /// A shard with more bytes is split; 0: none is for its size.
    pub shard_bytes_max: u64,
    /// A shard with more requests a second is split; 0: none is for its load.
    pub shard_load_max: u64,
    /// How long a node must be out of reach before its replicas are replaced.
    pub repair_after_ms: Millis,
}

/// Another node, as this one sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerStatus {
    /// Which one.
    pub node: NodeId,
    /// There is a link.
    pub up: bool,
    /// Since when there is one, or none, by the wall clock.
    pub since_ms: Millis,
    /// Where it waits for other nodes.
    pub address: Option<String>,
    /// Where clients reach it.
    pub client_address: Option<String>,
    /// The version of Quorate.
    pub version: Option<String>,
    /// Why there is no link, or why the last one broke.
    pub reason: Option<String>,
    /// From worker to worker and back, as last measured.
    pub round_trip_us: Option<u64>,
    /// How many links there were.
    pub links: Option<u64>,
}

/// A space.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SpaceStatus {
    /// By which shards name it; in older releases it is its place in the list.
    pub id: Option<SpaceId>,
    /// Its name.
    pub name: String,
    /// How its keys begin.
    pub prefix: String,
    /// `sync` or `relaxed`.
    pub durability: String,
    /// `strong` or `eventual`; older releases have only the first, and do not say it.
    pub consistency: String,
    /// `raft` or `paxos`: how its shards elect their leaders.
    pub consensus: String,
    /// How many shards it has.
    pub shards: u64,
    /// Keys here, copies included, and expired ones until they are removed.
    pub keys: u64,
    /// About how many bytes they take, on disk or in memory.
    pub key_bytes: u64,
    /// What all keys of the space may take, in all nodes together and without copies; 0: no limit.
    pub key_bytes_max: u64,
    /// Which keys go beyond that, as `maxmemory-policy` names it.
    pub eviction: String,
    /// What this node's clients asked of it, in a cluster.
    pub traffic: TrafficStatus,
}

/// Requests of a node's own clients to the shards of a space, since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficStatus {
    /// Those that got their command's own reply.
    pub answered: u64,
    /// Those that the cluster could not serve: `NOQUORUM`, `UNKNOWN`, a full disk, and the like.
    pub refused: u64,
    /// The writes among the answered ones, without those that wait for a key.
    pub writes: u64,
    /// How long these took together.
    pub write_us: u64,
}

/// A shard at this node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardStatus {
    /// Which one.
    pub shard: ShardId,
    /// Its space.
    pub space: SpaceId,
    /// Its first slot.
    pub first_slot: u16,
    /// Its last slot.
    pub last_slot: u16,
    /// What this node is to it.
    pub role: Role,
    /// What its replica here does.
    pub state: ReplicaState,
    /// The leader this node knows of; `None` in a node that stands alone.
    pub leader: Option<NodeId>,
    /// The log's term.
    pub term: Term,
    /// The last entry of the log here, committed or not.
    pub last: Index,
    /// The last entry that is committed, as far as known here.
    pub committed: Index,
    /// The last entry whose effects are in memory.
    pub applied: Index,
    /// The last entry whose effects the table has for good.
    pub flushed: Index,
    /// While this replica leads: how far the others are behind.
    pub lag: Vec<Lag>,
    /// How many replicas vote; of an eventual shard, how many copies serve.
    pub voters: usize,
    /// Their nodes, in a cluster; older releases do not say.
    pub voter_nodes: Vec<NodeId>,
    /// How many should, where nodes come and go: as many as the space asks for, if there are as many
    /// nodes that may hold data, and in a strong space an odd number.
    pub voters_wanted: Option<usize>,
    /// If it is a copy of an eventual shard.
    pub copy: Option<EventualStatus>,
    /// Keys, expired ones included until they are removed.
    pub keys: u64,
    /// Bytes of memory it takes; a shard that is not resident has more on disk.
    pub memory_bytes: u64,
    /// All of it is in memory.
    pub resident: bool,
    /// Commands executed here since the node started.
    pub commands: u64,
}

/// A copy of an eventual shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EventualStatus {
    /// Its number among the copies of the shard.
    pub id: u16,
    /// `joining`, `serving`, `leaving` or `retired`.
    pub state: String,
    /// Keys with changes that some copy may not have.
    pub unsettled_keys: u64,
    /// The changes that it keeps for others.
    pub backlog_changes: u64,
    /// What they take.
    pub backlog_bytes: u64,
    /// Beyond this those are retired that lack them; at twice as much it refuses writes.
    pub backlog_bytes_max: u64,
    /// Values that it has seen lose to others.
    pub conflicts: u64,
    /// Comparisons of some keys with other copies since the node started.
    pub comparisons: u64,
    /// Those that found a difference.
    pub differences: u64,
    /// The other copies.
    pub others: Vec<PeerReplicaStatus>,
}

/// Another copy, as one copy sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerReplicaStatus {
    /// Its number.
    pub id: u16,
    /// Its node.
    pub node: NodeId,
    /// `joining`, `serving`, `leaving` or `retired`.
    pub state: String,
    /// Changes go both ways directly.
    pub linked: bool,
    /// Changes that it is not known to have.
    pub lag_changes: u64,
    /// What they take.
    pub lag_bytes: u64,
    /// How old the first of them is.
    pub lag_ms: Millis,
    /// How far its clock is ahead, if that is far; else 0.
    pub clock_ahead_ms: Millis,
}

/// What a node is to a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Its only holder.
    Alone,
    /// Its leader.
    Leader,
    /// The holder of a replica that follows the leader.
    Follower,
    /// The holder of a copy of an eventual shard, which has no leader.
    Copy,
    /// Something that only newer nodes know.
    #[default]
    #[serde(other)]
    Unknown,
}

/// What a replica does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicaState {
    /// It leads or follows.
    Serving,
    /// It reads its state again from its disk.
    Rebuilding,
    /// It gets its state from the leader.
    Installing,
    /// It lost what it once acknowledged, and does not vote until it has caught up.
    Lost,
    /// Its table cannot be read: it waits for a leader's state.
    Damaged,
    /// Something that only newer nodes know.
    #[default]
    #[serde(other)]
    Unknown,
}

/// How far another node is behind the leader of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lag {
    /// Which node.
    pub node: NodeId,
    /// Entries that it lacks.
    pub entries: u64,
    /// Its replica does not vote: it is new, and gets what it lacks first.
    pub learns: bool,
}

/// What clients do: counters since the start or `CONFIG RESETSTAT`, and rates of late.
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
    /// Commands each second.
    pub commands_per_second: f64,
    /// Error replies each second.
    pub errors_per_second: f64,
    /// Bytes from clients each second.
    pub input_bytes_per_second: f64,
    /// Bytes to clients each second.
    pub output_bytes_per_second: f64,
    /// From the moment a command was read to the one its reply could leave.
    pub latency: Latency,
    /// The same of late.
    pub recent_latency: Latency,
}

/// How long things took.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Latency {
    /// How many.
    pub count: u64,
    /// All of them together.
    pub sum_us: u64,
    /// What half of them did not exceed.
    pub p50_us: Option<u64>,
    /// What 99% of them did not exceed.
    pub p99_us: Option<u64>,
    /// What 99.9% of them did not exceed.
    pub p999_us: Option<u64>,
    /// All of it, in the node itself.
    #[serde(skip)]
    pub histogram: Histogram,
}

/// Memory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryStatus {
    /// What data takes.
    pub data_bytes: u64,
    /// What it may take.
    pub data_bytes_max: u64,
    /// Replies that clients have not taken.
    pub unsent_bytes: u64,
    /// What the process takes.
    pub process_bytes: Option<u64>,
    /// Shards that are wholly in memory.
    pub resident_shards: u64,
}

/// The journal. What only its thread knows is missing in `MULTI`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct JournalStatus {
    /// Bytes that it takes.
    pub bytes: Option<u64>,
    /// Bytes of entries that were appended since the start.
    pub appended_bytes: Option<u64>,
    /// Frames on their way to it.
    pub frames_in_flight: u64,
    /// Their bytes.
    pub bytes_in_flight: u64,
    /// How long appends with a sync took.
    pub sync_latency: Option<Latency>,
    /// The same of late.
    pub recent_sync_latency: Option<Latency>,
    /// Entries that a restart would replay.
    pub unflushed_entries: u64,
}

/// The disk of the data directory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskStatus {
    /// Room on it.
    pub free_bytes: Option<u64>,
    /// Writes are refused because it is full.
    pub full: bool,
    /// Writes wait because the tables are far behind the journal.
    pub throttled: bool,
    /// Changes that no flush has taken yet.
    pub flush_pending_bytes: u64,
}

/// A certificate that the operator brought.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateStatus {
    /// To whom it is shown.
    pub shown_to: String,
    /// In milliseconds since 1970.
    pub valid_until_ms: Millis,
    /// That is soon, for a certificate that was valid for so long.
    pub runs_out: bool,
}

impl NodeStatus {
    /// Shards that nobody leads, as far as this node knows.
    pub fn leaderless(&self) -> usize {
        let is_leaderless = |s: &&ShardStatus| s.role == Role::Follower && s.leader.is_none();
        self.shards.iter().filter(is_leaderless).count()
    }

    /// The eventual shards of the cluster.
    pub fn eventual_shards(&self) -> &[EventualShardStatus] {
        self.cluster.as_ref().map_or(&[], |cluster| &cluster.eventual)
    }

    /// How many of them have no copy that serves here, or at a node that this one has a link with.
    pub fn without_copy(&self) -> usize {
        let is_in_reach = |shard: ShardId, node: NodeId| {
            node == self.node && self.has_whole(shard)
                || self.peers.iter().any(|peer| peer.node == node && peer.up)
        };
        let is_served =
            |it: &&EventualShardStatus| it.servers().any(|node| is_in_reach(it.shard, node));
        self.eventual_shards().iter().filter(|shard| !is_served(shard)).count()
    }

    /// Whether it has a replica of this shard that can serve.
    pub fn has_whole(&self, shard: ShardId) -> bool {
        let at = self.shards.binary_search_by_key(&shard, |own| own.shard);
        at.is_ok_and(|at| self.shards[at].state == ReplicaState::Serving)
    }

    /// The space that has this id.
    pub fn space(&self, id: SpaceId) -> Option<&SpaceStatus> {
        let id_at = |at: usize, space: &SpaceStatus| space.id.map_or(at, usize::from);
        let mut spaces = self.spaces.iter().enumerate();
        spaces.find(|(at, space)| id_at(*at, space) == usize::from(id)).map(|(_, space)| space)
    }
}

impl PeerReplicaStatus {
    /// Whether it has its data and is waited for: only then does its lag mean something.
    pub fn serves(&self) -> bool {
        [EventualState::Serving, EventualState::Leaving]
            .iter()
            .any(|state| self.state == state.name())
    }
}

impl Role {
    /// All that a node may be.
    pub const ALL: [Self; 4] = [Self::Alone, Self::Leader, Self::Follower, Self::Copy];

    /// In a word.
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
    /// All that a replica may do.
    pub const ALL: [Self; 5] =
        [Self::Serving, Self::Rebuilding, Self::Installing, Self::Lost, Self::Damaged];

    /// In a word.
    pub fn name(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Rebuilding => "rebuilding",
            Self::Installing => "installing",
            Self::Lost => "lost",
            Self::Damaged => "damaged",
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
