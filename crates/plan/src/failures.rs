//! What the loss of one node, zone or region stops and loses.

use crate::cluster::{Cluster, Consistency, Group, Space};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// An upper estimate of how far the replicas of a healthy eventual shard lag.
pub(crate) const EVENTUAL_LAG_S: f64 = 1.0;

/// `quorate backup follow` stores changes this often.
pub(crate) const BACKUP_INTERVAL_S: f64 = 10.0;

/// A failure domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Domain {
    /// One node.
    Node,
    /// The nodes of a zone.
    Zone,
    /// The nodes of a region.
    Region,
}

/// The loss of one node, zone or region.
#[derive(Clone, Debug, Serialize)]
pub struct Failure {
    /// What is lost.
    pub domain: Domain,
    /// Its name.
    pub name: String,
    /// Its nodes.
    #[serde(skip)]
    pub nodes: Vec<usize>,
    /// The spaces with a shard that works now and would stop.
    pub stops: BTreeSet<String>,
    /// Whether the meta group would lose its majority.
    pub stops_cluster_map: bool,
}

impl Domain {
    /// From the smallest to the largest.
    pub const ALL: [Self; 3] = [Self::Node, Self::Zone, Self::Region];

    /// Returns the noun.
    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Zone => "zone",
            Self::Region => "region",
        }
    }
}

impl Failure {
    /// Whether it stops anything.
    pub fn is_critical(&self) -> bool {
        self.stops_cluster_map || !self.stops.is_empty()
    }
}

impl Cluster {
    /// Returns the failure of each node, each zone or each region, sorted by name.
    pub fn failures(&self, domain: Domain) -> Vec<Failure> {
        let spans_regions = self.nodes.windows(2).any(|pair| pair[0].region != pair[1].region);
        let mut places: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (at, node) in self.nodes.iter().enumerate() {
            let name = match domain {
                Domain::Node => node.name.clone(),
                Domain::Zone if spans_regions => format!("{}/{}", node.region, node.zone),
                Domain::Zone => node.zone.clone(),
                Domain::Region => node.region.clone(),
            };
            places.entry(name).or_default().push(at);
        }
        let (mut all, mut place_of) = (Vec::new(), vec![0; self.nodes.len()]);
        for (name, nodes) in places {
            nodes.iter().for_each(|node| place_of[*node] = all.len());
            all.push(Failure {
                domain,
                name,
                nodes,
                stops: BTreeSet::new(),
                stops_cluster_map: false,
            });
        }
        for space in &self.spaces {
            for place in space.groups.iter().flat_map(|group| critical(group, &place_of)) {
                all[place].stops.insert(space.name.clone());
            }
        }
        for place in self.map.iter().flat_map(|group| critical(group, &place_of)) {
            all[place].stops_cluster_map = true;
        }
        all
    }

    /// Returns the seconds of acknowledged writes that may be lost if these nodes are destroyed.
    pub(crate) fn loss_s(&self, space: &Space, destroyed: &[usize]) -> f64 {
        let is_hit = space.groups.iter().flat_map(|it| &it.voters).any(|it| destroyed.contains(it));
        match (space.settings.consistency, space.stops_without(destroyed)) {
            // Backups omit byzantine spaces.
            (Consistency::Byzantine, true) => f64::INFINITY,
            (_, true) if space.may_lack_backup => f64::INFINITY,
            // A running archiver reports a little after each interval.
            (_, true) if self.backup_age_s.is_some_and(|age| age < 2.0 * BACKUP_INTERVAL_S) => {
                BACKUP_INTERVAL_S
            }
            (_, true) => self.backup_age_s.unwrap_or(f64::INFINITY),
            (Consistency::Eventual, false) if is_hit => EVENTUAL_LAG_S,
            (_, false) => 0.0,
        }
    }
}

/// Yields the places that have more voters than a working group can spare.
fn critical(group: &Group, place_of: &[usize]) -> impl Iterator<Item = usize> {
    let spare = group.voters.len().checked_sub(group.needed).unwrap_or(usize::MAX);
    let places = group.voters.iter().map(|node| place_of[*node]);
    places.clone().filter(move |place| places.clone().filter(|it| it == place).count() > spare)
}
