//! The time per year in which some shard of a space is not served.
//!
//! Events are independent, and each takes a set of nodes: that is all the correlation. An event is
//! active with the odds `rate × duration`, whatever the distribution of durations. The states that
//! stop a shard are summed by a depth-first search, which ends at each such state, because further
//! events cannot repair it.

use crate::assumptions::{Assumptions, Outages};
use crate::cluster::{Cluster, Space};
use crate::failures::Domain;
use crate::latency::Timing;
use crate::words::YEAR_S;
use serde::Serialize;
use std::collections::BTreeSet;

/// The combinations of events that are examined.
/// At the bound: fewer simultaneous events count, but always two.
const STATES_MAX: f64 = 500_000.0;

/// A state that is less likely, under 3 ms per year, is not extended by further events.
const NEGLIGIBLE: f64 = 1e-10;

/// Seconds per year, by cause.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Downtime {
    pub(crate) node: f64,
    pub(crate) zone: f64,
    pub(crate) region: f64,
    pub(crate) global: f64,
    /// Simultaneous failures, each of which would be survived.
    pub(crate) several: f64,
    pub(crate) failovers: f64,
}

pub(crate) struct Event {
    /// `None` for a global event.
    domain: Option<Domain>,
    pub(crate) nodes: Vec<usize>,
    pub(crate) outages: Outages,
}

impl Downtime {
    pub(crate) fn of(cluster: &Cluster, space: &Space, assumptions: &Assumptions) -> Self {
        let mut downtime = Self::default();
        if space.stops_without(&[]) {
            return Self { several: YEAR_S, ..downtime };
        }
        let (fatal, survived): (Vec<_>, Vec<_>) = events(cluster, space, assumptions)
            .into_iter()
            .partition(|it| space.stops_without(&it.nodes));
        let mut left_s = YEAR_S;
        for event in fatal {
            let seconds = left_s * event.probability();
            left_s -= seconds;
            *match event.domain {
                Some(Domain::Node) => &mut downtime.node,
                Some(Domain::Zone) => &mut downtime.zone,
                Some(Domain::Region) => &mut downtime.region,
                None => &mut downtime.global,
            } += seconds;
        }
        let depth = depth(survived.len());
        downtime.several =
            left_s * Quorums::new(cluster, space).stopped_share(&survived, 1.0, depth);
        let pause_s =
            |it: &Event| Timing { cluster, space, assumptions, down: &it.nodes }.pause_s();
        let pauses = survived.iter().fold(0.0, |sum, it| sum + it.outages.per_year * pause_s(it));
        downtime.failovers = pauses.min(left_s - downtime.several);
        downtime
    }

    pub(crate) fn total_s(&self) -> f64 {
        self.node + self.zone + self.region + self.global + self.several + self.failovers
    }
}

/// Returns how often one member of a domain fails. For a node, that includes losing its disk.
pub(crate) fn outages(cluster: &Cluster, domain: Domain, assumptions: &Assumptions) -> Outages {
    let Assumptions { node, disk, zone, region, restore_gb_per_s, .. } = *assumptions;
    match domain {
        Domain::Zone => zone,
        Domain::Region => region,
        Domain::Node if disk.per_year == 0.0 => node,
        Domain::Node => {
            let stored_gb: f64 =
                cluster.spaces.iter().map(|it| it.data_gb * it.settings.replicas as f64).sum();
            let replace_s =
                disk.lasts_s + stored_gb / cluster.nodes.len() as f64 / restore_gb_per_s;
            let per_year = node.per_year + disk.per_year;
            Outages {
                per_year,
                lasts_s: (node.per_year * node.lasts_s + disk.per_year * replace_s) / per_year,
            }
        }
    }
}

/// Returns the events that take a voter of `space`.
pub(crate) fn events(cluster: &Cluster, space: &Space, assumptions: &Assumptions) -> Vec<Event> {
    let voters = BTreeSet::from_iter(space.groups.iter().flat_map(|group| &group.voters));
    let nodes = Vec::from_iter(0..cluster.nodes.len());
    let mut all = vec![Event { domain: None, nodes, outages: assumptions.global }];
    for domain in Domain::ALL.into_iter().rev() {
        let outages = outages(cluster, domain, assumptions);
        let failures = cluster.failures(domain).into_iter();
        all.extend(failures.map(|it| Event { domain: Some(domain), nodes: it.nodes, outages }));
    }
    all.retain(|it| it.outages.per_year > 0.0 && it.nodes.iter().any(|node| voters.contains(node)));
    all
}

/// Returns how many of this many events may be combined.
fn depth(events: usize) -> usize {
    let mut states = 1.0;
    let affordable = (1..=events).take_while(|depth| {
        states *= (events + 1 - depth) as f64 / *depth as f64;
        states <= STATES_MAX
    });
    affordable.count().max(2)
}

impl Event {
    fn probability(&self) -> f64 {
        let odds = self.outages.per_year * self.outages.lasts_s / YEAR_S;
        odds / (1.0 + odds)
    }
}

/// The distinct replica sets of a space, while some events are active.
struct Quorums {
    /// By node: its sets.
    sets: Vec<Vec<usize>>,
    /// By node: its active events.
    active: Vec<i32>,
    /// By set: the voters beyond its quorum.
    spare: Vec<i32>,
}

impl Quorums {
    fn new(cluster: &Cluster, space: &Space) -> Self {
        let nodes = cluster.nodes.len();
        let mut all =
            Self { sets: vec![Vec::new(); nodes], active: vec![0; nodes], spare: Vec::new() };
        let sets =
            space.groups.iter().map(|group| (BTreeSet::from_iter(&group.voters), group.needed));
        for (voters, needed) in BTreeSet::from_iter(sets) {
            voters.iter().for_each(|node| all.sets[**node].push(all.spare.len()));
            all.spare.push(voters.len() as i32 - needed as i32);
        }
        all
    }

    /// Returns the part of `share` in which up to `depth` of `events` stop a shard.
    fn stopped_share(&mut self, events: &[Event], mut share: f64, depth: usize) -> f64 {
        let mut stopped = 0.0;
        for (at, event) in events.iter().enumerate() {
            let active = share * event.probability();
            if self.change(event, 1) {
                stopped += active;
            } else if depth > 1 && active >= NEGLIGIBLE {
                stopped += self.stopped_share(&events[at + 1..], active, depth - 1);
            }
            self.change(event, -1);
            share -= active;
        }
        stopped
    }

    /// Starts (1) or ends (-1) an event. Returns whether an affected set lacks its quorum.
    fn change(&mut self, event: &Event, by: i32) -> bool {
        let mut stops = false;
        for &node in &event.nodes {
            let before = self.active[node];
            self.active[node] += by;
            if before == 0 || self.active[node] == 0 {
                for &set in &self.sets[node] {
                    self.spare[set] -= by;
                    stops |= self.spare[set] < 0;
                }
            }
        }
        stops
    }
}
