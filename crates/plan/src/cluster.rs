//! A planned or observed cluster. Nodes are named by their index in [`Cluster::nodes`].

use crate::failures::Domain;
use crate::words::{count, distinct};
use serde::Serialize;
use std::collections::BTreeMap;

/// Nodes or replicas by region.
pub(crate) type Counts = BTreeMap<String, usize>;

/// Nodes, and the replicas on them.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Cluster {
    /// All nodes.
    pub nodes: Vec<Node>,
    /// The spaces.
    pub spaces: Vec<Space>,
    /// The meta group; a standalone node and a static cluster have none.
    pub map: Option<Group>,
    /// The age of the newest backup, if there is one.
    pub backup_age_s: Option<f64>,
}

/// A node and its location.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Node {
    /// Its unique name.
    pub name: String,
    /// Its region.
    pub region: String,
    /// Its zone within the region.
    pub zone: String,
    /// It is unreachable now.
    pub down: bool,
    /// It takes no replicas, because it is a gateway or draining.
    pub gateway: bool,
}

/// A space and its replicas.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Space {
    /// Its name.
    pub name: String,
    /// Its key prefix.
    pub prefix: String,
    /// Its size before replication.
    pub data_gb: f64,
    /// The newest backup may lack it, because it is strict.
    #[serde(skip)]
    pub may_lack_backup: bool,
    /// Its settings.
    #[serde(flatten)]
    pub settings: Settings,
    /// The replicas of each shard.
    #[serde(skip)]
    pub groups: Vec<Group>,
}

/// The settings of a space, as `quorate space` takes them.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Settings {
    /// The kind of space.
    pub consistency: Consistency,
    /// Replicas per shard, without readers.
    pub replicas: usize,
    /// Where replicas may be; empty for anywhere.
    pub regions: Vec<String>,
    /// Nodes outside `regions` refuse the space.
    pub strict: bool,
    /// Where voters may be; empty for all of `regions`.
    pub voters: Vec<String>,
    /// The preferred region of leaders.
    pub leaders: Option<String>,
    /// The regions that get a non-voting replica.
    pub readers: Vec<String>,
    /// The staleness bound of all reads.
    pub stale_ms: Option<u64>,
}

/// The kind of a space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// A majority serves.
    #[default]
    Strong,
    /// Any replica serves.
    Eventual,
    /// More than two thirds serve.
    Byzantine,
}

/// The working replicas of a shard or of the cluster map.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Group {
    /// The replicas that count for `needed`.
    pub voters: Vec<usize>,
    /// How many it takes to serve.
    pub needed: usize,
    /// The leader of a strong shard.
    #[serde(skip)]
    pub leader: Option<usize>,
    /// The non-voting replicas.
    #[serde(skip)]
    pub readers: Vec<usize>,
}

impl Cluster {
    /// `3 nodes in 3 zones of frankfurt`.
    pub(crate) fn describe(&self) -> String {
        let nodes = count(self.nodes.len(), "node");
        let zones = self.failures(Domain::Zone).len();
        match &self.regions()[..] {
            [only] if zones > 1 => format!("{nodes} in {zones} zones of {only}"),
            [only] => format!("{nodes} in {only}"),
            all => format!("{nodes} in {} regions", all.len()),
        }
    }

    /// Returns the regions in the order of their first nodes.
    pub fn regions(&self) -> Vec<&String> {
        distinct(self.nodes.iter().map(|node| &node.region))
    }

    /// Counts these nodes by region.
    pub fn count(&self, nodes: impl IntoIterator<Item = usize>) -> Counts {
        let mut counts = Counts::new();
        for node in nodes {
            *counts.entry(self.nodes[node].region.clone()).or_default() += 1;
        }
        counts
    }

    /// Returns the most replicas that a shard of `space` has in each region.
    pub(crate) fn footprint(&self, space: &Space) -> Counts {
        space
            .groups
            .iter()
            .fold(Counts::new(), |all, group| union(all, &self.count(group.replicas())))
    }
}

/// Returns the greater count for each region.
pub(crate) fn union(mut a: Counts, b: &Counts) -> Counts {
    for (region, count) in b {
        let own = a.entry(region.clone()).or_default();
        *own = (*own).max(*count);
    }
    a
}

impl Space {
    /// Whether some shard is not served without these nodes.
    pub fn stops_without(&self, down: &[usize]) -> bool {
        self.groups.iter().any(|group| group.stops_without(down))
    }
}

impl Settings {
    /// Returns the regions of the voters; empty for anywhere.
    pub(crate) fn voter_regions(&self) -> &[String] {
        if self.voters.is_empty() { &self.regions } else { &self.voters }
    }

    /// Whether `node` may have a voter.
    pub fn may_vote_on(&self, node: &Node) -> bool {
        !node.gateway
            && (self.voter_regions().is_empty() || self.voter_regions().contains(&node.region))
    }

    /// Whether `node` accepts clients of the space.
    pub fn is_served_by(&self, node: &Node) -> bool {
        !node.down && (!self.strict || self.regions.contains(&node.region))
    }
}

impl Consistency {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Strong => "strong",
            Self::Eventual => "eventual",
            Self::Byzantine => "byzantine",
        }
    }

    pub(crate) fn quorum(self, replicas: usize) -> usize {
        match self {
            Self::Strong => replicas / 2 + 1,
            Self::Eventual => 1,
            Self::Byzantine => replicas * 2 / 3 + 1,
        }
    }

    /// Returns the fewest replicas of which any one may fail.
    pub(crate) fn tolerant_replicas(self) -> usize {
        match self {
            Self::Strong => 3,
            Self::Eventual => 2,
            Self::Byzantine => 4,
        }
    }
}

impl Group {
    /// Whether too few voters remain without these nodes.
    pub fn stops_without(&self, down: &[usize]) -> bool {
        self.voters.iter().filter(|node| !down.contains(node)).count() < self.needed
    }

    pub(crate) fn replicas(&self) -> impl Iterator<Item = usize> {
        self.voters.iter().chain(&self.readers).copied()
    }
}
