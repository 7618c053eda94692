//! The configuration of a manual cluster.

use crate::queue::{MILLISECOND, Micros};
use crate::shape::{Knobs, Shape};
use quorate_cluster::ClusterMap;
use quorate_cluster::config::{
    BACKLOG_BYTES, LOAD_PAIRS, LOAD_WINDOW_MS, LONG_BYTES, PIECE_BYTES, Proof, RETAINED_BYTES_MAX,
};
use quorate_cluster::layout::REPLICAS_MAX;
use quorate_drivers::membership::{FOUNDER, first_map};
use quorate_log::ElectionRule;
use std::collections::BTreeSet;

/// The nodes of a manual cluster, whose links grow with their square.
/// At the bound: it does not start.
const NODES_MAX: usize = 128;

/// The nodes, latencies and default space of a manual cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// Seeds jitter and the nodes' generators.
    pub seed: u64,
    /// The cluster's name.
    pub name: String,
    /// The nodes. A single node runs standalone.
    pub nodes: Vec<Site>,
    /// How many of the last nodes wait for [`ManualCluster::join`](super::ManualCluster::join).
    pub spare: usize,
    /// A node, other than the first, that joins as a gateway.
    pub gateway: Option<usize>,
    /// The latency between each pair of regions.
    pub distances: Vec<Distance>,
    /// The one-way latency within a zone.
    pub local_us: Micros,
    /// The one-way latency between zones of a region.
    pub zone_us: Micros,
    /// The one-way latency between a client and its node.
    pub client_us: Micros,
    /// The mean latency of a disk sync.
    pub sync_us: Micros,
    /// Shards of the default space.
    pub shards: u32,
    /// Replicas per shard.
    pub replicas: u8,
    /// How shards elect their leaders.
    pub elections: ElectionRule,
    /// The default space acknowledges writes that are not on disk.
    pub relaxed: bool,
    /// The initial wall-clock time in microseconds since the Unix epoch. Times before the
    /// simulator's epoch, in 2023, are raised to it.
    pub time_us: u64,
    /// Record a story once the cluster is ready.
    pub story: bool,
}

/// A node and where it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Site {
    /// The node's name.
    pub name: String,
    /// The name of its region.
    pub region: String,
    /// The name of its zone; may be empty.
    pub zone: String,
    /// The address advertised to clients; may be empty.
    pub client_address: String,
}

/// The latency between two regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Distance {
    /// The regions' names.
    pub regions: [String; 2],
    /// The one-way latency.
    pub us: Micros,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            seed: 1,
            name: "stage".into(),
            nodes: Vec::new(),
            spare: 0,
            gateway: None,
            distances: Vec::new(),
            local_us: 250,
            zone_us: 750,
            client_us: 100,
            sync_us: MILLISECOND,
            shards: 1,
            replicas: 3,
            elections: ElectionRule::Raft,
            relaxed: false,
            time_us: 0,
            story: false,
        }
    }
}

impl Site {
    /// Creates a site without a zone or a client address.
    pub fn new(name: impl Into<String>, region: impl Into<String>) -> Self {
        Self { name: name.into(), region: region.into(), ..Self::default() }
    }
}

impl Distance {
    /// A packet takes `us` from either region to the other.
    pub fn new(a: impl Into<String>, b: impl Into<String>, us: Micros) -> Self {
        Self { regions: [a.into(), b.into()], us }
    }
}

impl Setup {
    pub(super) fn shape(&self) -> Result<Shape, String> {
        self.check()?;
        let nodes = self.nodes.len();
        // Each node counts as a region: the shape needs them only for their distances.
        let from = |a| self.nodes.iter().map(|b| self.one_way_us(a, b)).collect();
        Ok(Shape {
            nodes,
            grows: nodes > 1,
            reshapes: false,
            clones: false,
            eventual: None,
            gateway: self.gateway,
            zones: vec![0; nodes],
            has_wide_damage: false,
            has_rules: false,
            undoes_moves: false,
            has_tunnels: false,
            byzantine: None,
            follows: false,
            workers: 1,
            shards: self.shards,
            relaxed: self.relaxed,
            reads: Proof::default(),
            elections: self.elections,
            regions: (0..nodes).collect(),
            latency_us: self.nodes.iter().map(from).collect::<Result<_, String>>()?,
            clients: 0,
            wan: None,
            knobs: self.knobs(),
            kinds: Vec::new(),
            sites: self.nodes.clone(),
        })
    }

    /// Returns the founder's cluster map; `None` for a standalone node.
    pub(super) fn first_map(&self, shape: &Shape) -> Option<ClusterMap> {
        let (config, own) = (shape.config(FOUNDER, None), shape.member(0));
        let mut map = first_map(&config, 1, self.name.clone(), own, &BTreeSet::new());
        map.spaces[0].replicas = self.replicas;
        shape.grows.then_some(map)
    }

    fn check(&self) -> Result<(), String> {
        let nodes = self.nodes.len();
        let names: BTreeSet<_> = self.nodes.iter().map(|site| &site.name).collect();
        if !(1..=NODES_MAX).contains(&nodes) {
            Err(format!("a simulated cluster needs 1 to {NODES_MAX} nodes, not {nodes}"))
        } else if names.len() < nodes {
            Err("two nodes have the same name".into())
        } else if self.spare >= nodes {
            Err("the first node cannot be a spare".into())
        } else if self.shards == 0 {
            Err("a space needs at least one shard".into())
        } else if !(1..=REPLICAS_MAX).contains(&self.replicas) {
            Err(format!("a shard needs 1 to {REPLICAS_MAX} replicas, not {}", self.replicas))
        } else {
            Ok(())
        }
    }

    fn one_way_us(&self, a: &Site, b: &Site) -> Result<Micros, String> {
        if a.region == b.region {
            return Ok(if a.zone == b.zone { self.local_us } else { self.zone_us });
        }
        let (a, b) = (&a.region, &b.region);
        let joins = |it: &&Distance| it.regions.contains(a) && it.regions.contains(b);
        let distance = self.distances.iter().find(joins);
        distance
            .map(|it| it.us)
            .ok_or_else(|| format!("no latency is configured between regions {a} and {b}"))
    }

    /// Returns production settings, with smaller disk sizes because the disks are in memory.
    fn knobs(&self) -> Knobs {
        Knobs {
            flush_bytes: 256 << 10,
            persist_bytes: 1 << 20,
            memory_bytes: 256 << 20,
            segment_bytes: 256 << 10,
            tail_bytes_max: 2 << 20,
            throttle_bytes: 32 << 20,
            sync_us: self.sync_us,
            loop_us: 20,
            mail_us: 0,
            partial_ppm: 0,
            jitter: 30,
            link_bytes_us: 0,
            client_us: self.client_us,
            think_us: 0,
            stale_turns: false,
            retained_bytes: RETAINED_BYTES_MAX,
            shard_bytes_max: 0,
            shard_load_max: 0,
            load_window_ms: LOAD_WINDOW_MS,
            comparison_ms: None,
            piece_bytes: PIECE_BYTES,
            load_pairs: LOAD_PAIRS,
            limits: quorate_cluster::config::Limits::default(),
            long_bytes: LONG_BYTES,
            backlog_bytes: BACKLOG_BYTES,
        }
    }
}
