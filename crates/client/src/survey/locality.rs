//! Where the leaders, voters and readers of strong spaces are, by region.

use super::{Led, Survey};
use quorate_base::ids::NodeId;
use quorate_cluster::locality::Leaders;
use quorate_cluster::status::{LocalityStatus, SpaceStatus};
use serde::Serialize;
use std::collections::BTreeMap;

/// Stands for the region or zone of nodes that name none.
pub(crate) const UNNAMED: &str = "(none)";

/// Replica counts by region.
pub type Counts = BTreeMap<String, usize>;

/// Where a strong space is.
#[derive(Debug, Serialize)]
pub struct Placement {
    /// The space's name.
    pub space: String,
    /// Where it should be.
    pub wanted: Option<LocalityStatus>,
    /// Its leaders.
    pub leaders: Counts,
    /// Its voters, reachable or not.
    pub voters: Counts,
    /// The readers that their leaders reach.
    pub readers: Counts,
}

impl Survey {
    /// Returns a node's region for display.
    pub fn region(&self, node: NodeId) -> &str {
        let region = self.member(node).map(|member| member.region.as_str());
        region.filter(|it| !it.is_empty()).unwrap_or(UNNAMED)
    }

    /// Returns whether the nodes are in more than one region.
    pub fn spans_regions(&self) -> bool {
        self.members().windows(2).any(|pair| pair[0].region != pair[1].region)
    }

    /// Returns where each strong space is; nothing within a single region.
    pub fn placements(&self) -> Vec<Placement> {
        let shards = self.shards();
        let placement = |(id, space): (_, &SpaceStatus)| {
            let own = || shards.iter().filter(|led| led.shard.space == id);
            Placement {
                space: space.name.clone(),
                wanted: space.locality.clone(),
                leaders: self.by_region(own().filter_map(|led| led.leader)),
                voters: self.by_region(own().flat_map(|led| &led.shard.voter_nodes).copied()),
                readers: self.by_region(own().flat_map(|led| led.readers(self))),
            }
        };
        let spaces = self.spaces().into_iter();
        spaces.filter(|(_, it)| self.spans_regions() && !it.is_eventual()).map(placement).collect()
    }

    fn by_region(&self, nodes: impl Iterator<Item = NodeId>) -> Counts {
        let mut counts = Counts::new();
        for node in nodes {
            *counts.entry(self.region(node).to_owned()).or_default() += 1;
        }
        counts
    }

    /// Returns whether a region has a node, running or not, that may be given replicas.
    pub(crate) fn has_data_node(&self, region: &str) -> bool {
        self.members().iter().any(|it| it.region == region && !it.gateway && !it.draining)
    }
}

impl Led<'_> {
    /// Returns the readers that the leader reaches.
    pub fn readers(&self, survey: &Survey) -> Vec<NodeId> {
        let readers = self.shard.lag.iter().filter(|lag| lag.reader).map(|lag| lag.node);
        readers.filter(|node| survey.link(self.node, *node).is_some_and(|it| it.up)).collect()
    }
}

impl Placement {
    /// Describes the leaders, voters and readers, each with its setting if there is one.
    pub fn texts(&self) -> [String; 3] {
        let wanted = self.wanted.clone().unwrap_or_default();
        let leaders = if wanted.leaders == Leaders::Any.name() { "" } else { &wanted.leaders };
        [
            describe(&self.leaders, leaders),
            describe(&self.voters, &wanted.voters.join(",")),
            describe(&self.readers, &wanted.readers.join(",")),
        ]
    }
}

fn describe(counts: &Counts, wanted: &str) -> String {
    let counts = Vec::from_iter(counts.iter().map(|(region, count)| format!("{region} {count}")));
    let counts = if counts.is_empty() { "none".into() } else { counts.join(", ") };
    if wanted.is_empty() { counts } else { format!("{counts} (wanted: {wanted})") }
}
