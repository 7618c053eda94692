//! The demo's cluster: its regions, nodes and spaces, and who reaches whom.

use quorate_base::ShardId;
use quorate_node::cluster::Change;
use quorate_sim::manual::{Distance, ManualCluster, Setup, Site};
use quorate_sim::{MILLISECOND, Micros, SECOND};

pub(crate) const REGIONS: [&str; 3] = ["Frankfurt", "Virginia", "Tokyo"];

/// The region with one node: without it the others keep their majority, and one to spare.
pub(crate) const FAR: usize = 2;

/// Each with its region.
pub(crate) const NODES: [(&str, usize); 5] =
    [("fra-1", 0), ("fra-2", 0), ("iad-1", 1), ("iad-2", 1), ("nrt-1", 2)];

pub(crate) const MAJORITY: usize = NODES.len() / 2 + 1;

/// The regions at both ends, and how long a packet takes from one to the other.
pub(crate) const LINKS: [(usize, usize, Micros); 3] =
    [(0, 1, 44 * MILLISECOND), (0, 2, 112 * MILLISECOND), (1, 2, 73 * MILLISECOND)];

/// By [`STRONG`] and [`EVENTUAL`]. Each has one shard, with a replica on every node.
pub(crate) const SPACES: [Space; 2] = [
    Space { name: "orders", prefix: "order:", consistency: "strong" },
    Space { name: "carts", prefix: "cart:", consistency: "eventual" },
];
pub(crate) const STRONG: usize = 0;
pub(crate) const EVENTUAL: usize = 1;

/// A sync of a disk that is well.
pub(crate) const SYNC_US: Micros = 1_500;

/// Making the cluster takes less simulated time than this.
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
    /// Those that nodes name to `quorate status` and to clients that know of clusters.
    pub(crate) nodes: [u16; NODES.len()],
}

impl Space {
    pub(crate) fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

/// Makes the cluster as an operator would. Then its clocks show `time_us` since 1970.
pub(crate) fn make(ports: Ports, time_us: u64) -> Result<ManualCluster, String> {
    let site = |((name, region), port): ((&str, usize), u16)| Site {
        client_address: format!("127.0.0.1:{port}"),
        ..Site::new(name, REGIONS[region])
    };
    let mut stage = ManualCluster::new(&Setup {
        name: "demo".into(),
        nodes: NODES.into_iter().zip(ports.nodes).map(site).collect(),
        distances: LINKS.map(|(a, b, us)| Distance::new(REGIONS[a], REGIONS[b], us)).into(),
        sync_us: SYNC_US,
        shards: 3,
        time_us: time_us.saturating_sub(MAKING_US),
        ..Setup::default()
    })?;
    // A visitor's benchmark is not to split the shards that the page speaks of.
    stage.change(0, Change::SetShardLoad(0));
    for Space { name, prefix, consistency } in SPACES {
        let copies = NODES.len().to_string();
        let shape = ["SHARDS", "1", "REPLICAS", &copies];
        stage.create_space(
            &[&[name, "PREFIX", prefix, "CONSISTENCY", consistency], &shape[..]].concat(),
        )?;
    }
    // The first cut is to leave the leader with the majority: that is the simpler story.
    let shard = strong_shard(&stage);
    if let Some(far) = stage.leader(shard).filter(|leader| NODES[*leader].1 == FAR) {
        stage.freeze(far);
        stage.run_for(2 * SECOND);
        stage.thaw(far);
        stage.settle()?;
    }
    stage.set_time(time_us);
    Ok(stage)
}

/// The shard with the sample keys of the strong space.
pub(crate) fn strong_shard(stage: &ManualCluster) -> ShardId {
    stage.shard_of(SPACES[STRONG].key("count").as_bytes())
}

pub(crate) fn nodes_in(region: usize) -> impl Iterator<Item = usize> + Clone {
    (0..NODES.len()).filter(move |node| NODES[*node].1 == region)
}

/// Whether a node runs and is not frozen.
pub(crate) fn is_active(stage: &ManualCluster, node: usize) -> bool {
    let condition = stage.condition(node);
    condition.runs && !condition.frozen
}

/// The node that a region's clients go to, as a load balancer there would choose it.
pub(crate) fn entrance(stage: &ManualCluster, region: usize) -> Option<usize> {
    let active = nodes_in(region).find(|node| is_active(stage, *node));
    active.or_else(|| nodes_in(region).find(|node| stage.condition(*node).runs))
}

/// Whether the link between two regions is cut. All their nodes share it.
pub(crate) fn is_cut(stage: &ManualCluster, a: usize, b: usize) -> bool {
    nodes_in(a).zip(nodes_in(b)).any(|(from, to)| stage.is_cut(from, to))
}

pub(crate) fn is_cut_off(stage: &ManualCluster, region: usize) -> bool {
    (0..REGIONS.len()).all(|other| other == region || is_cut(stage, region, other))
}

/// A number for each region, equal for those that reach each other, if only through a third.
pub(crate) fn sides(stage: &ManualCluster) -> [usize; REGIONS.len()] {
    let lives = |region| nodes_in(region).any(|node| is_active(stage, node));
    let mut sides = std::array::from_fn(|region| region);
    let whole = LINKS.iter().filter(|(a, b, _)| !is_cut(stage, *a, *b));
    for &(a, b, _) in whole.clone().filter(|(a, b, _)| lives(*a) && lives(*b)) {
        let (kept, gone) = (sides[a], sides[b]);
        sides = sides.map(|side| if side == gone { kept } else { side });
    }
    // A region without nodes passes nothing on: it is shown beside one of its neighbours.
    for &(a, b, _) in whole {
        if !lives(b) {
            sides[b] = sides[a];
        } else if !lives(a) {
            sides[a] = sides[b];
        }
    }
    sides
}

/// Whether there are nodes at work that cannot reach each other.
pub(crate) fn is_split(stage: &ManualCluster) -> bool {
    let sides = sides(stage);
    let active = (0..NODES.len()).filter(|node| is_active(stage, *node));
    let mut sides = active.map(|node| sides[NODES[node].1]);
    sides.next().is_some_and(|first| sides.any(|side| side != first))
}
