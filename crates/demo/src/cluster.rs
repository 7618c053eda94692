//! The demo's cluster: regions, nodes, spaces and connectivity.

use quorate_base::ShardId;
use quorate_cluster::Change;
use quorate_sim::manual::{Distance, ManualCluster, Setup, Site};
use quorate_sim::{MILLISECOND, Micros, SECOND};

pub(crate) const REGIONS: [&str; 3] = ["Frankfurt", "Virginia", "Tokyo"];

/// The single-node region. Without it the others keep a majority, with one node to spare.
pub(crate) const FAR: usize = 2;

/// Name and region index.
pub(crate) const NODES: [(&str, usize); 5] =
    [("fra-1", 0), ("fra-2", 0), ("iad-1", 1), ("iad-2", 1), ("nrt-1", 2)];

pub(crate) const MAJORITY: usize = NODES.len() / 2 + 1;

/// Two regions and their one-way latency.
pub(crate) const LINKS: [(usize, usize, Micros); 3] =
    [(0, 1, 44 * MILLISECOND), (0, 2, 112 * MILLISECOND), (1, 2, 73 * MILLISECOND)];

/// Indexed by [`STRONG`] and [`EVENTUAL`]. Each has one shard, with a replica on every node.
pub(crate) const SPACES: [Space; 2] = [
    Space { name: "orders", prefix: "order:", consistency: "strong" },
    Space { name: "carts", prefix: "cart:", consistency: "eventual" },
];
pub(crate) const STRONG: usize = 0;
pub(crate) const EVENTUAL: usize = 1;

/// Sync latency of a healthy disk.
pub(crate) const SYNC_US: Micros = 1_500;

/// An upper bound on the simulated time needed to form the cluster.
const MAKING_US: Micros = 60 * SECOND;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) name: &'static str,
    pub(crate) prefix: &'static str,
    pub(crate) consistency: &'static str,
}

/// The ports on which Redis clients are served.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ports {
    pub(crate) regions: [u16; REGIONS.len()],
    /// The ports that nodes advertise to `quorate status` and cluster-aware clients.
    pub(crate) nodes: [u16; NODES.len()],
}

impl Space {
    pub(crate) fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

/// Forms the cluster as an operator would, then sets its clocks to the Unix time `time_us`.
pub(crate) fn make(ports: Ports, time_us: u64) -> Result<ManualCluster, String> {
    let site = |((name, region), port): ((&str, usize), u16)| Site {
        zone: String::new(),
        client_address: format!("127.0.0.1:{port}"),
        ..Site::new(name, REGIONS[region])
    };
    let mut sim = ManualCluster::new(&Setup {
        name: "demo".into(),
        nodes: NODES.into_iter().zip(ports.nodes).map(site).collect(),
        distances: LINKS.map(|(a, b, us)| Distance::new(REGIONS[a], REGIONS[b], us)).into(),
        sync_us: SYNC_US,
        shards: 3,
        time_us: time_us.saturating_sub(MAKING_US),
        ..Setup::default()
    })?;
    // A user's benchmark must not split the shards that the demo describes.
    sim.change(0, Change::SetShardLoad(0));
    for Space { name, prefix, consistency } in SPACES {
        let replicas = NODES.len().to_string();
        let shape = ["SHARDS", "1", "REPLICAS", &replicas];
        sim.create_space(
            &[&[name, "PREFIX", prefix, "CONSISTENCY", consistency], &shape[..]].concat(),
        )?;
    }
    // Keep the leader on the majority side of the first suggested partition, which is easier to
    // follow.
    let shard = strong_shard(&sim);
    if let Some(far) = sim.leader(shard).filter(|leader| NODES[*leader].1 == FAR) {
        sim.freeze(far);
        sim.run_for(2 * SECOND);
        sim.thaw(far);
        sim.settle()?;
    }
    sim.set_time(time_us);
    Ok(sim)
}

/// Returns the shard that holds the strong space's sample keys.
pub(crate) fn strong_shard(sim: &ManualCluster) -> ShardId {
    sim.shard_of(SPACES[STRONG].key("count").as_bytes())
}

pub(crate) fn nodes_in(region: usize) -> impl Iterator<Item = usize> + Clone {
    (0..NODES.len()).filter(move |node| NODES[*node].1 == region)
}

/// Returns whether `node` is running and not frozen.
pub(crate) fn is_active(sim: &ManualCluster, node: usize) -> bool {
    let condition = sim.condition(node);
    condition.runs && !condition.frozen
}

/// Chooses the node for a region's clients, as a local load balancer would.
pub(crate) fn entrance(sim: &ManualCluster, region: usize) -> Option<usize> {
    let active = nodes_in(region).find(|node| is_active(sim, *node));
    active.or_else(|| nodes_in(region).find(|node| sim.condition(*node).runs))
}

/// Returns whether the link between two regions, which all their nodes share, is cut.
pub(crate) fn is_cut(sim: &ManualCluster, a: usize, b: usize) -> bool {
    nodes_in(a).zip(nodes_in(b)).any(|(from, to)| sim.is_cut(from, to))
}

pub(crate) fn is_cut_off(sim: &ManualCluster, region: usize) -> bool {
    (0..REGIONS.len()).all(|other| other == region || is_cut(sim, region, other))
}

/// Labels each region with its side of a partition. Regions connected through a third share a side.
pub(crate) fn sides(sim: &ManualCluster) -> [usize; REGIONS.len()] {
    let lives = |region| nodes_in(region).any(|node| is_active(sim, node));
    let mut sides = std::array::from_fn(|region| region);
    let whole = LINKS.iter().filter(|(a, b, _)| !is_cut(sim, *a, *b));
    for &(a, b, _) in whole.clone().filter(|(a, b, _)| lives(*a) && lives(*b)) {
        let (kept, gone) = (sides[a], sides[b]);
        sides = sides.map(|side| if side == gone { kept } else { side });
    }
    // A region without active nodes relays nothing, and is drawn on a neighbour's side.
    for &(a, b, _) in whole {
        if !lives(b) {
            sides[b] = sides[a];
        } else if !lives(a) {
            sides[a] = sides[b];
        }
    }
    sides
}

/// Returns whether the active nodes are partitioned.
pub(crate) fn is_split(sim: &ManualCluster) -> bool {
    let sides = sides(sim);
    let active = (0..NODES.len()).filter(|node| is_active(sim, *node));
    let mut sides = active.map(|node| sides[NODES[node].1]);
    sides.next().is_some_and(|first| sides.any(|side| side != first))
}
