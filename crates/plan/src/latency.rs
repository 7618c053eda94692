//! How long a request for one key takes on a lightly loaded cluster, and how long a failover takes.

use crate::assumptions::Assumptions;
use crate::cluster::{Cluster, Consistency, Group, Space};
use serde::Serialize;

/// The longest round trip that a node's timeouts follow.
/// At the bound: no plan has nodes that are farther apart.
pub(crate) const ROUND_TRIP_MS_MAX: f64 = 600.0;

/// A replica serves bounded reads if the bound covers this many round trips to the leader.
const STALE_ROUND_TRIPS: f64 = 3.0;

/// The shortest election timeout, and the shortest silence after which a link breaks.
const TIMEOUT_MS: f64 = 300.0;

/// The shards over which latency is averaged.
/// At the bound: an even sample stands for all.
const SAMPLED_SHARDS_MAX: usize = 256;

/// The mean durations of requests.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Latency {
    /// A read.
    pub read_ms: f64,
    /// A write.
    pub write_ms: f64,
}

/// A space, while some nodes have failed.
#[derive(Clone, Copy)]
pub struct Timing<'a> {
    /// The cluster.
    pub cluster: &'a Cluster,
    /// One of its spaces.
    pub space: &'a Space,
    /// Distances and sync times.
    pub assumptions: &'a Assumptions,
    /// The failed nodes.
    pub down: &'a [usize],
}

impl Latency {
    /// Averages the samples; infinite without any.
    pub fn mean(samples: &[Self]) -> Self {
        Self {
            read_ms: mean(samples.iter().map(|it| it.read_ms)),
            write_ms: mean(samples.iter().map(|it| it.write_ms)),
        }
    }
}

impl Timing<'_> {
    /// Returns the nodes that clients in `region` connect to, and the round trip to them. They are
    /// those of their own region, or else of the region that serves them fastest.
    pub fn gateways(&self, region: &str) -> (Vec<usize>, f64) {
        let nodes = &self.cluster.nodes;
        let serves =
            |at: &usize| !self.down.contains(at) && self.space.settings.is_served_by(&nodes[*at]);
        let within = |other: &str| {
            let serving = (0..nodes.len()).filter(serves).filter(|at| nodes[*at].region == other);
            (Vec::from_iter(serving), self.assumptions.between_ms(region, other))
        };
        let own = within(region);
        if !own.0.is_empty() {
            return own;
        }
        let timed = self.cluster.regions().into_iter().map(|other| within(other)).map(|entry| {
            let latency = self.through(&entry);
            (latency.read_ms + latency.write_ms, entry)
        });
        let timed = timed.filter(|(_, entry)| !entry.0.is_empty());
        timed.min_by(|a, b| a.0.total_cmp(&b.0)).map_or(own, |(_, entry)| entry)
    }

    /// Returns the latency for clients in `region`; infinite if the space is not served.
    pub fn from(&self, region: &str) -> Latency {
        self.through(&self.gateways(region))
    }

    /// Returns how long the slowest shard pauses when the failed nodes fall silent.
    pub fn pause_s(&self) -> f64 {
        let is_hit = |group: &&Group| group.voters.iter().any(|it| self.down.contains(it));
        let pause_ms = |group: &Group| match self.space.settings.consistency {
            Consistency::Strong if group.leader.is_some_and(|it| self.down.contains(&it)) => {
                self.election_ms(group)
            }
            Consistency::Strong | Consistency::Eventual => 0.0,
            Consistency::Byzantine => self.byzantine_timeout_ms(),
        };
        let pauses = self.space.groups.iter().filter(is_hit).map(pause_ms);
        pauses.filter(|ms| ms.is_finite()).fold(0.0, f64::max) / 1e3
    }

    /// Returns the timeout that `quorate space create` writes into a charter.
    pub fn byzantine_timeout_ms(&self) -> f64 {
        (8.0 * self.diameter_ms(&Vec::from_iter(0..self.cluster.nodes.len()))).max(500.0)
    }

    /// The election timeout, then the rounds of voting and committing. The factors are fitted to
    /// the simulator.
    fn election_ms(&self, group: &Group) -> f64 {
        let timeout_ms = (4.0 * self.diameter_ms(&group.voters)).max(TIMEOUT_MS);
        let commit_ms =
            mean(self.leaders(group).into_iter().map(|leader| self.commit_ms(group, leader)));
        1.1 * timeout_ms + 5.0 * commit_ms
    }

    fn through(&self, (gateways, client_ms): &(Vec<usize>, f64)) -> Latency {
        let groups = &self.space.groups;
        let mut samples = Vec::new();
        for group in groups.iter().step_by(groups.len().div_ceil(SAMPLED_SHARDS_MAX).max(1)) {
            let leaders = self.leaders(group);
            let of_group = gateways.iter().flat_map(|gateway| {
                leaders.iter().map(|leader| self.request(group, *gateway, *leader))
            });
            samples.push(Latency::mean(&Vec::from_iter(of_group)));
        }
        let Latency { read_ms, write_ms } = Latency::mean(&samples);
        Latency { read_ms: client_ms + read_ms, write_ms: client_ms + write_ms }
    }

    fn request(&self, group: &Group, gateway: usize, leader: usize) -> Latency {
        let from_gateway = |node| self.round_trip_ms(gateway, node);
        let replicas = group.replicas().filter(|node| !self.down.contains(node));
        let nearest =
            replicas.min_by(|a, b| from_gateway(*a).total_cmp(&from_gateway(*b))).unwrap_or(leader);
        let (read_ms, write_ms) = match self.space.settings.consistency {
            Consistency::Strong => {
                let covers = |ms| {
                    ms as f64
                        >= STALE_ROUND_TRIPS
                            * self.round_trip_ms(nearest, leader).max(from_gateway(leader))
                };
                let read_ms = if self.space.settings.stale_ms.is_some_and(covers) {
                    from_gateway(nearest)
                } else {
                    from_gateway(leader) + self.confirm_ms(group, gateway, leader)
                };
                (read_ms, from_gateway(leader) + self.commit_ms(group, leader))
            }
            Consistency::Eventual => {
                (from_gateway(nearest), from_gateway(nearest) + self.assumptions.sync_ms)
            }
            Consistency::Byzantine => [self.block_ms(group, gateway, leader); 2].into(),
        };
        Latency { read_ms, write_ms }
    }

    /// How long a leader takes to confirm a read. A voter that forwards one counts towards the quorum.
    fn confirm_ms(&self, group: &Group, gateway: usize, leader: usize) -> f64 {
        let is_confirmed =
            group.needed <= 2 && gateway != leader && group.voters.contains(&gateway);
        if is_confirmed { 0.0 } else { self.quorum_ms(group, leader) }
    }

    fn commit_ms(&self, group: &Group, leader: usize) -> f64 {
        self.quorum_ms(group, leader) + self.assumptions.sync_ms
    }

    /// The round trip to the farthest voter of the nearest quorum.
    fn quorum_ms(&self, group: &Group, leader: usize) -> f64 {
        let round_trips = self.voters(group).into_iter().map(|it| self.round_trip_ms(leader, it));
        nth_smallest(round_trips, group.needed)
    }

    /// The request, a proposal, two rounds of votes and f+1 answers. Proposals and votes are synced.
    fn block_ms(&self, group: &Group, gateway: usize, leader: usize) -> f64 {
        let (voters, sync_ms) = (self.voters(group), self.assumptions.sync_ms);
        let one_way = |a, b| self.round_trip_ms(a, b) / 2.0;
        let arrival = |sent: &[f64], to, nth| {
            nth_smallest(voters.iter().zip(sent).map(|(from, at)| at + one_way(*from, to)), nth)
        };
        let proposed = one_way(gateway, leader) + sync_ms;
        let prevote = |it: &usize| {
            proposed + if *it == leader { 0.0 } else { one_way(leader, *it) + sync_ms }
        };
        let round = |sent: Vec<f64>, sync_ms: f64| {
            let next = voters
                .iter()
                .zip(&sent)
                .map(|(to, own)| arrival(&sent, *to, group.needed).max(*own));
            Vec::from_iter(next.map(|at| at + sync_ms))
        };
        let precommits = round(voters.iter().map(prevote).collect(), sync_ms);
        arrival(&round(precommits, 0.0), gateway, group.needed.div_ceil(2))
    }

    /// Returns the voters that may lead.
    fn leaders(&self, group: &Group) -> Vec<usize> {
        if let Some(leader) = group.leader.filter(|it| !self.down.contains(it)) {
            return vec![leader];
        }
        let wanted = self.space.settings.leaders.as_ref();
        let (preferred, others): (Vec<_>, Vec<_>) = self
            .voters(group)
            .into_iter()
            .partition(|it| Some(&self.cluster.nodes[*it].region) == wanted);
        if preferred.is_empty() { others } else { preferred }
    }

    fn voters(&self, group: &Group) -> Vec<usize> {
        group.voters.iter().copied().filter(|node| !self.down.contains(node)).collect()
    }

    fn diameter_ms(&self, nodes: &[usize]) -> f64 {
        nodes
            .iter()
            .flat_map(|a| nodes.iter().map(|b| self.round_trip_ms(*a, *b)))
            .fold(0.0, f64::max)
    }

    fn round_trip_ms(&self, a: usize, b: usize) -> f64 {
        self.assumptions.round_trip_ms(&self.cluster.nodes[a], &self.cluster.nodes[b])
    }
}

/// Counts from 1; infinite if there is no such value.
fn nth_smallest(values: impl Iterator<Item = f64>, nth: usize) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values.get(nth.wrapping_sub(1)).copied().unwrap_or(f64::INFINITY)
}

pub(crate) fn mean(values: impl Iterator<Item = f64>) -> f64 {
    let (sum, count) = values.fold((0.0, 0), |(sum, count), value| (sum + value, count + 1));
    if count == 0 { f64::INFINITY } else { sum / f64::from(count) }
}
