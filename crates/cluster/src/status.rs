//! Assembles the status report behind `QUORATE STATUS` and all other monitoring.
//!
//! ```text
//! WorkerStatus   what one worker counts and holds       ┐
//! RuntimeFacts   what only the runtime can see          ┴─▶ NodeStatus (report.rs)
//! ```
//!
//! A node reports only its own view. Comparing the views of several nodes is up to the caller.

mod byzantine;
mod eventual;
mod locality;
mod report;
mod residency;
mod stale;
mod traffic;
mod transfers;
mod waits;

use crate::config::Config;
use crate::histogram::Histogram;
use crate::replica_sets::Listed;
pub use crate::staleness::Fallback;
use crate::stats::{Gauges, Rates, Stats};
use crate::{ClusterMap, Member, SpaceKind, elections};
pub use byzantine::{ByzantineReplica, ByzantineRight, ByzantineStatus};
pub use locality::{Availability, LocalityStatus};
use quorate_base::Time;
use quorate_base::ids::NodeId;
use quorate_base::rare::{RarePath, Reached};
use quorate_base::{Millis, ShardId};
use quorate_data::place::{Migration, SpaceShards};
pub use report::*;
pub use residency::{ResidencyStatus, RuleStatus};
pub use stale::{FallbackStatus, StaleReadsStatus};
use std::sync::Arc;
pub use traffic::Traffic;
pub use transfers::{SpaceBackup, TransferStatus};
pub use waits::{Wait, Work};

/// One worker's part of the status.
#[derive(Clone, Debug, PartialEq)]
pub struct WorkerStatus {
    /// When the node started.
    pub started: Time,
    /// When this report was made.
    pub now: Time,
    /// See [`NodeStatus::clock_ahead_ms`].
    pub clock_ahead_ms: i64,
    /// Counters since startup or `CONFIG RESETSTAT`, and gauges.
    pub stats: Stats,
    /// Recent rates.
    pub rates: Rates,
    /// Request outcomes by space.
    pub traffic: Traffic,
    /// This worker's shards. A shard that is currently lent to another worker (on a standalone
    /// node) is reported by neither.
    pub shards: Vec<ShardStatus>,
    /// The other nodes.
    pub peers: Vec<PeerFacts>,
    /// The newest known cluster map, if the cluster has one.
    pub map: Option<Arc<ClusterMap>>,
    /// The known voters of the meta group.
    pub map_voters: Vec<NodeId>,
    /// The state of this worker's replica of the meta group.
    pub map_replica: Option<ReplicaState>,
    /// The strong shards, with or without a local replica, whose majority is unreachable.
    pub without_quorum: Vec<ShardId>,
    /// The strong shards that have long had no reachable leader.
    pub without_leader: Vec<ShardId>,
    /// Replica placement, if this worker runs the scheduler.
    pub placement: Option<PlacementStatus>,
    /// Backup progress, as reported by archivers.
    pub backup: BackupStatus,
    /// The active client pause.
    pub pause: Option<PauseStatus>,
    /// The server that is followed.
    pub following: Option<FollowingStatus>,
    /// The same at every worker.
    pub transfers: TransferStatus,
    /// See [`NodeStatus::quorum`].
    pub quorum: bool,
    /// See [`DiskStatus::stalled_ms`].
    pub disk_stalled_ms: Millis,
    /// Writes are refused because the disk is full.
    pub disk_full: bool,
    /// Writes wait because the tables are far behind the journal.
    pub throttled: bool,
    /// The node is about to stop.
    pub stopping: bool,
    /// The cluster rejects this process, because it knows another one of the same node.
    pub turned_away: bool,
    /// Rare-path counters.
    pub reached: Reached,
    /// See [`NodeStatus::write_losses`].
    pub write_losses: u64,
    /// The messages that residency rules have blocked.
    pub blocked_messages: u64,
    /// The last change of the users; only one worker tracks it.
    pub user_change: Option<UserChangeStatus>,
    /// The names and prefixes of the byzantine spaces that are only reserved.
    pub reserved: Vec<(String, Vec<u8>)>,
}

/// A peer as the workers see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerFacts {
    /// The peer's id.
    pub node: NodeId,
    /// There is a link.
    pub up: bool,
    /// The wall-clock time when `up` last changed; the node's start if it never did.
    pub since: Millis,
    /// The peer's description from its last link.
    pub about: Option<PeerAbout>,
}

/// The description that nodes exchange when a link is established.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerAbout {
    /// The `ADDR:PORT` on which it listens for clients.
    pub client_address: String,
    /// The version of Quorate.
    pub version: String,
    /// Free disk space, once it is measured.
    pub disk_free_bytes: Option<u64>,
    /// The cluster's time when it sent this, if it has seen a majority of clocks agree.
    pub agreed_time: Option<Millis>,
    /// Its running process.
    pub process: ProcessAbout,
    /// The byzantine spaces whose keys it may all list.
    pub listed_spaces: Vec<String>,
}

/// What the clients of other nodes depend on in a running process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessAbout {
    /// When it started, in microseconds by its wall clock.
    pub started_us: u64,
    /// Its age when it sent this.
    pub uptime_ms: Millis,
    /// See [`crate::config::About::earlier_starts`].
    pub earlier_starts: [u64; 2],
    /// Sentinels name the node with the lowest rank.
    pub rank: u64,
    /// Its optional client ports.
    pub ports: crate::ports::Ports,
    /// One of its clients has sent `MONITOR`.
    pub has_monitors: bool,
    /// Adds up its rights in byzantine spaces. Sentinels prefer the highest.
    pub byzantine_access: u64,
}

/// Measurements that only the runtime can take.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuntimeFacts {
    /// The links to the other nodes.
    pub links: Vec<LinkFacts>,
    /// The journal.
    pub journal: JournalFacts,
    /// Operator-supplied certificates.
    pub certificates: Vec<CertificateStatus>,
    /// Free bytes on the data directory's disk at the last check.
    pub disk_free_bytes: Option<u64>,
    /// Bytes of memory that the process takes.
    pub process_bytes: Option<u64>,
    /// Bytes of memory that the machine has.
    pub machine_bytes: Option<u64>,
    /// User and system CPU time in microseconds.
    pub cpu_us: (u64, u64),
    /// Connections that were refused because there were too many.
    pub refused_clients: u64,
    /// The byzantine spaces that the node hosts.
    pub byzantine: Vec<ByzantineStatus>,
    /// The last completed pass of the scrub.
    pub scrub: Option<ScrubStatus>,
    /// The age of an unfinished test write.
    pub disk_stalled_ms: Millis,
    /// See [`NodeStatus::waits`].
    pub waits: Vec<Wait>,
    /// See [`NodeStatus::listed_members`].
    pub listed_members: usize,
}

/// A link as the runtime sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkFacts {
    /// The node at the other end.
    pub node: NodeId,
    /// Its peer address.
    pub address: String,
    /// Why there is no link, or why the last one broke.
    pub reason: Option<String>,
    /// The last worker-to-worker round trip, in microseconds.
    pub round_trip_us: Option<u64>,
    /// How often the link has been established.
    pub links: u64,
    /// The node that carries the link, if it is not direct.
    pub through: Option<NodeId>,
}

/// The journal's counters since the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalFacts {
    /// The current size.
    pub bytes: u64,
    /// Bytes of entries that were appended.
    pub appended_bytes: u64,
    /// How long appends with a sync took.
    pub sync_latency: Histogram,
    /// The sync latency of the last few seconds.
    pub recent_sync_latency: Histogram,
}

impl NodeStatus {
    /// Merges the workers' reports and the runtime's, if it was queried. Returns `None` if
    /// `workers` is empty.
    pub fn new(
        config: &Config,
        workers: impl IntoIterator<Item = WorkerStatus>,
        runtime: Option<RuntimeFacts>,
    ) -> Option<Self> {
        let mut workers = workers.into_iter();
        let mut all = workers.next()?;
        workers.for_each(|one| all.add(one));
        all.shards.sort_unstable_by_key(|shard| shard.shard);
        let about = &config.about;
        let links = runtime.as_ref().map_or(&[][..], |runtime| &runtime.links);
        Some(Self {
            format: report::FORMAT,
            node: config.cluster.as_ref().map_or(0, |cluster| cluster.node),
            version: about.version.clone(),
            run_id: about.run_id.clone(),
            client_address: about.client_address.clone(),
            data_dir: about.data_dir.clone(),
            workers: config.workers.into(),
            time_ms: all.now.wall,
            clock_ahead_ms: all.clock_ahead_ms,
            uptime_ms: all.now.mono.saturating_sub(all.started.mono),
            started_ms: all.started.wall,
            stopping: all.stopping,
            quorum: all.quorum,
            backup: all.backup,
            pause: all.pause,
            following: all.following,
            transfers: all.transfers,
            standalone_region: config.cluster.as_ref().map_or(&*about.region, |_| "").into(),
            reads: config.reads.name().into(),
            cluster: all.map.as_deref().map(|map| ClusterStatus {
                voters: all.map_voters.len(),
                voter_nodes: all.map_voters,
                replica: all.map_replica,
                placement: all.placement,
                ..cluster(map)
            }),
            peers: all.peers.iter().map(|peer| peer.with_link(links)).collect(),
            spaces: spaces(config, all.map.as_deref(), &all.stats, &all.traffic),
            availability: locality::availability(
                config,
                all.map.as_deref(),
                &all.without_quorum,
                &all.without_leader,
            ),
            load: load(&all.stats, &all.rates),
            memory: MemoryStatus {
                data_bytes: all.stats.now.memory_bytes,
                data_bytes_max: config.memory_bytes_max,
                unsent_bytes: all.stats.now.unsent_bytes,
                process_bytes: runtime.as_ref().and_then(|runtime| runtime.process_bytes),
                resident_shards: all.stats.now.resident_shards,
            },
            journal: journal(&all.stats.now, runtime.as_ref().map(|runtime| &runtime.journal)),
            disk: DiskStatus {
                free_bytes: runtime.as_ref().and_then(|runtime| runtime.disk_free_bytes),
                full: all.disk_full,
                throttled: all.throttled,
                flush_pending_bytes: all.stats.now.dirty_bytes,
                stalled_ms: all
                    .disk_stalled_ms
                    .max(runtime.as_ref().map_or(0, |it| it.disk_stalled_ms)),
            },
            rare_paths: rare_paths(&all.reached),
            turned_away: all.turned_away,
            stale_reads: StaleReadsStatus::new(&all.stats.stale_reads, None),
            residency: all.map.as_deref().zip(config.cluster.as_ref()).and_then(|(map, own)| {
                ResidencyStatus::of(map, own.node, &all.shards, all.blocked_messages)
            }),
            byzantine: byzantine::with_reserved(
                runtime.as_ref().map_or(Vec::new(), |runtime| runtime.byzantine.clone()),
                &all.reserved,
            ),
            user_change: all.user_change,
            write_losses: all.write_losses,
            listed_members: runtime.as_ref().map_or(0, |runtime| runtime.listed_members),
            scrub: runtime.as_ref().and_then(|runtime| runtime.scrub),
            waits: runtime.as_ref().map_or(Vec::new(), |runtime| runtime.waits.clone()),
            shards: all.shards,
            certificates: runtime.map_or(Vec::new(), |runtime| runtime.certificates),
        })
    }
}

fn cluster(map: &ClusterMap) -> ClusterStatus {
    let node = |(&node, member): (&NodeId, &Member)| MemberStatus {
        node,
        name: member.name.clone(),
        region: member.region.clone(),
        zone: member.zone.clone(),
        address: member.peer_address.clone(),
        client_address: member.client_address.clone(),
        version: member.version.clone(),
        level: map.level,
        gateway: member.weight == 0,
        draining: member.draining,
    };
    let migration = |migration: &Migration| MoveStatus {
        from: migration.from,
        to: migration.to,
        first_slot: migration.part.first,
        last_slot: migration.part.last,
        done: migration.done,
    };
    let shards: usize = map.spaces.iter().map(|space| space.places().count() as usize).sum();
    ClusterStatus {
        name: map.name.clone(),
        version: map.version,
        level: map.level,
        founding_nodes: map.founding_nodes,
        shards: shards.saturating_sub(map.founders.len()),
        nodes: map.nodes.iter().map(node).collect(),
        moves: map.moving.iter().map(migration).collect(),
        eventual: eventual_shards(map),
        limits: LimitsStatus {
            shard_bytes_max: map.shard_bytes_max,
            shard_load_max: map.shard_load_max,
            repair_after_ms: map.repair_after_ms,
        },
        ..ClusterStatus::default()
    }
}

fn eventual_shards(map: &ClusterMap) -> Vec<EventualShardStatus> {
    let copy =
        |copy: &Listed| ListedReplicaStatus { node: copy.node, state: copy.state.name().into() };
    let mut all = Vec::new();
    let listed = map.spaces.iter().filter(|space| match space.kind {
        SpaceKind::Strong => false,
        SpaceKind::Eventual => true,
    });
    for space in listed {
        for shard in space.places().shards().filter(|shard| !map.founders.contains_key(shard)) {
            let copies = map.copies.get(&shard).into_iter().flat_map(|copies| &copies.all);
            all.push(EventualShardStatus {
                shard,
                space: space.id,
                copies: copies.map(copy).collect(),
            });
        }
    }
    all.sort_unstable_by_key(|status| status.shard);
    all
}

fn spaces(
    config: &Config,
    map: Option<&ClusterMap>,
    stats: &Stats,
    traffic: &Traffic,
) -> Vec<SpaceStatus> {
    let now = &stats.now;
    let held = |space: &SpaceShards| now.keys.get(usize::from(space.id)).copied().unwrap_or(0);
    let reads = |space: &SpaceShards| StaleReadsStatus::new(&stats.stale_reads, Some(space.id));
    let databases =
        config.map.databases().iter().filter(|it| held(it) > 0 || reads(it).total() > 0);
    let mut spaces: Vec<_> = config.map.spaces().iter().chain(databases).collect();
    spaces.sort_unstable_by_key(|space| space.id);
    let space = |shards: &SpaceShards| {
        let space = &config.spaces[usize::from(shards.id)];
        let listed = map.and_then(|map| map.spaces.iter().find(|it| it.id == shards.id));
        SpaceStatus {
            id: shards.id,
            name: space.name.clone(),
            prefix: match shards.database() {
                0 => String::from_utf8_lossy(&shards.prefix).into_owned(),
                number => format!("(database {number})"),
            },
            durability: space.durability.name().into(),
            consistency: space.kind.name().into(),
            consensus: elections::name_of(space.elections).into(),
            shards: shards.count().into(),
            keys: held(shards),
            key_bytes: now.key_bytes.get(usize::from(shards.id)).copied().unwrap_or(0),
            key_bytes_max: space.size.bytes,
            eviction: space.size.eviction.name().into(),
            traffic: traffic.of(shards.id),
            stale_reads: reads(shards),
            locality: map.and_then(|map| LocalityStatus::of(map, shards.id)),
            replicas: listed.map(|it| it.replicas),
            regions: listed.map(|it| it.regions.clone()).unwrap_or_default(),
            literal_prefix: listed.is_some_and(|it| it.has_literal_prefix),
        }
    };
    spaces.into_iter().map(space).collect()
}

fn rare_paths(reached: &Reached) -> Vec<RarePathStatus> {
    let status =
        |(path, count): (RarePath, u64)| RarePathStatus { path: path.name().into(), count };
    reached.counts().map(status).collect()
}

fn load(stats: &Stats, rates: &Rates) -> LoadStatus {
    LoadStatus {
        clients: stats.now.clients,
        blocked_clients: stats.blocked,
        connections: stats.connections,
        commands: stats.commands,
        errors: stats.errors,
        expired_keys: stats.expired,
        evicted_keys: stats.evicted,
        input_bytes: stats.input_bytes,
        output_bytes: stats.output_bytes,
        commands_per_second: rates.commands,
        errors_per_second: rates.errors,
        input_bytes_per_second: rates.input_bytes,
        output_bytes_per_second: rates.output_bytes,
        latency: stats.latency.clone().into(),
        recent_latency: rates.latency.clone().into(),
    }
}

fn journal(now: &Gauges, facts: Option<&JournalFacts>) -> JournalStatus {
    JournalStatus {
        bytes: facts.map(|facts| facts.bytes),
        appended_bytes: facts.map(|facts| facts.appended_bytes),
        frames_in_flight: now.frames_in_flight,
        bytes_in_flight: now.bytes_in_flight,
        sync_latency: facts.map(|facts| facts.sync_latency.clone().into()),
        recent_sync_latency: facts.map(|facts| facts.recent_sync_latency.clone().into()),
        unflushed_entries: now.log_entries_unflushed,
    }
}

impl PeerFacts {
    fn with_link(&self, links: &[LinkFacts]) -> PeerStatus {
        let link = links.iter().find(|link| link.node == self.node);
        PeerStatus {
            node: self.node,
            up: self.up,
            since_ms: self.since,
            address: link.map(|link| link.address.clone()),
            client_address: self.client_address(link),
            version: self.about.as_ref().map(|about| about.version.clone()),
            reason: link.and_then(|link| link.reason.clone()),
            round_trip_us: link.and_then(|link| link.round_trip_us).filter(|_| self.up),
            links: link.map(|link| link.links),
            through: link.and_then(|link| link.through).filter(|_| self.up),
        }
    }

    /// Returns the peer's client address, replacing a wildcard host with that of its peer address.
    fn client_address(&self, link: Option<&LinkFacts>) -> Option<String> {
        let advertised = &self.about.as_ref()?.client_address;
        let (host, port) = advertised.rsplit_once(':')?;
        if !matches!(host, "0.0.0.0" | "[::]") {
            return Some(advertised.clone());
        }
        let (host, _) = link?.address.rsplit_once(':')?;
        Some(format!("{host}:{port}"))
    }
}

impl WorkerStatus {
    fn add(&mut self, other: Self) {
        self.started.mono = self.started.mono.min(other.started.mono);
        self.now = self.now.max(other.now);
        self.stats.add(&other.stats);
        self.rates.add(&other.rates);
        self.traffic.add(&other.traffic);
        self.shards.extend(other.shards);
        let version = |map: &Option<Arc<ClusterMap>>| map.as_ref().map(|map| map.version);
        if version(&other.map) > version(&self.map) {
            self.map = other.map;
        }
        if self.map_voters.is_empty() {
            self.map_voters = other.map_voters;
        }
        self.map_replica = self.map_replica.or(other.map_replica);
        self.without_quorum.extend(other.without_quorum);
        self.without_leader.extend(other.without_leader);
        self.placement = self.placement.take().or(other.placement);
        self.reserved.extend(other.reserved);
        self.user_change = self.user_change.take().or(other.user_change);
        self.following = self.following.take().or(other.following);
        self.pause = match (self.pause.take(), other.pause) {
            // The pause applies to all workers, each with its own clients.
            (Some(one), Some(two)) => {
                Some(PauseStatus { clients: one.clients + two.clients, ..one })
            }
            (one, two) => one.or(two),
        };
        for (peer, seen) in self.peers.iter_mut().zip(other.peers) {
            // Only one worker receives a peer's description.
            peer.about = peer.about.take().or(seen.about);
            peer.up &= seen.up;
        }
        self.quorum &= other.quorum;
        self.disk_stalled_ms = self.disk_stalled_ms.max(other.disk_stalled_ms);
        self.disk_full |= other.disk_full;
        self.throttled |= other.throttled;
        self.backup.until_ms = self.backup.until_ms.max(other.backup.until_ms);
        self.backup.verified_ms = self.backup.verified_ms.max(other.backup.verified_ms);
        self.stopping |= other.stopping;
        self.turned_away |= other.turned_away;
        self.blocked_messages += other.blocked_messages;
        self.reached.add(&other.reached);
        self.write_losses += other.write_losses;
    }
}
