//! `quorate plan --prove`: builds a plan on a [manual cluster](crate::manual) with the plan's own
//! space options, and measures what the planner predicts.
//!
//! Clients sit at their nodes here, so their assumed round trip to the node is added to each sample.

mod failures;
mod requests;

use crate::manual::{Distance, ManualCluster, Setup, Site};
use crate::queue::{Micros, SECOND};
use quorate_base::ShardId;
use quorate_cluster::residency::Stage;
use quorate_plan::{
    Assumptions, Cluster, Consistency, PlacementProof, Proof, Report, Space, Timing, space_commands,
};
use std::collections::BTreeMap;

/// How long leaders may take to return to their region, and rules to be enforced.
/// At the bound: the proof fails with that reason.
const REST_US_MAX: Micros = 300 * SECOND;

/// Waits of half a second for a byzantine replica's turn to lead.
/// At the bound: the proof fails with that reason.
const ROTATION_WAITS_MAX: usize = 2_000;

/// Candidate keys per space; far more than it takes to hit every shard.
const KEYS: usize = 512;

/// A plan, and the simulated cluster that runs it.
struct Trial<'a> {
    plan: &'a Cluster,
    report: &'a Report,
    cluster: ManualCluster,
    /// The indexes of the spaces to measure.
    spaces: Vec<usize>,
    /// Whether to measure the cluster map too.
    has_map: bool,
}

/// Measures the plan of `report`. The same seed gives the same result.
pub fn prove(report: &Report, seed: u64) -> Result<Proof, String> {
    let plan = report.cluster.as_ref().ok_or("there is no plan")?;
    let (byzantine, others): (Vec<_>, Vec<_>) =
        (0..plan.spaces.len()).partition(|at| is_byzantine(&plan.spaces[*at]));
    // A simulated cluster has at most one byzantine space.
    let (first, later) = byzantine.split_at(byzantine.len().min(1));
    let runs = [[&others, first].concat()].into_iter().chain(later.iter().map(|at| vec![*at]));
    let mut proof = Proof::default();
    for (nth, spaces) in runs.enumerate() {
        let cluster = ManualCluster::new(&setup(plan, &report.assumptions, seed))?;
        let mut trial = Trial { plan, report, cluster, spaces, has_map: nth == 0 };
        trial.build()?;
        proof.placement.extend(trial.placement());
        proof.latency.extend(trial.latency()?);
        proof.failures.extend(trial.failures()?);
    }
    Ok(proof)
}

fn setup(plan: &Cluster, assumptions: &Assumptions, seed: u64) -> Setup {
    let one_way_us = |round_trip_ms: f64| (round_trip_ms * 500.0) as Micros;
    let regions = plan.regions();
    let pairs =
        regions.iter().flat_map(|a| regions.iter().map(move |b| (*a, *b))).filter(|(a, b)| a < b);
    Setup {
        seed,
        nodes: plan
            .nodes
            .iter()
            .map(|it| Site { zone: it.zone.clone(), ..Site::new(&it.name, &it.region) })
            .collect(),
        distances: pairs
            .map(|(a, b)| Distance::new(a, b, one_way_us(assumptions.between_ms(a, b))))
            .collect(),
        local_us: one_way_us(assumptions.same_zone_ms),
        zone_us: one_way_us(assumptions.other_zone_ms),
        client_us: 0,
        sync_us: (assumptions.sync_ms * 1e3) as Micros,
        shards: Space::default().modelled_shards() as u32,
        ..Setup::default()
    }
}

impl<'a> Trial<'a> {
    fn build(&mut self) -> Result<(), String> {
        self.cluster.steady_disks();
        for (space, options) in space_commands(self.plan).iter().filter(|it| !is_byzantine(it.0)) {
            let shards = space.modelled_shards().to_string();
            let options =
                options.iter().flat_map(|(name, value)| [*name, value.as_deref().unwrap_or("yes")]);
            let (verb, start) = match space.prefix.is_empty() {
                true => ("ALTER", vec![&*space.name]),
                false => ("CREATE", vec![&*space.name, "SHARDS", &shards]),
            };
            self.cluster.change_space(verb, &Vec::from_iter(start.into_iter().chain(options)))?;
        }
        if let Some(space) = self.measured().into_iter().find(|it| is_byzantine(it)) {
            let nodes = &self.plan.nodes;
            let gateways = Vec::from_iter(
                (0..nodes.len()).filter(|at| space.settings.is_served_by(&nodes[*at])),
            );
            let timeout_ms = self.timing(space, &[]).byzantine_timeout_ms() as u64;
            self.cluster.create_byzantine_space(
                (&space.name, &space.prefix),
                timeout_ms,
                &space.groups[0].voters,
                &gateways,
            );
        }
        self.rest()
    }

    /// Waits until rules are enforced, replicas are in their regions, and nothing moves.
    fn rest(&mut self) -> Result<(), String> {
        let end = self.cluster.now() + REST_US_MAX;
        while self.cluster.now() < end {
            self.cluster.settle()?;
            let is_led =
                |space: &Space| {
                    let region = |shard| Some(&self.plan.nodes[self.cluster.leader(shard)?].region);
                    space.settings.leaders.iter().all(|wanted| {
                        self.keys(space).into_keys().all(|it| region(it) == Some(wanted))
                    })
                };
            let mut rules = self
                .cluster
                .map()
                .into_iter()
                .flat_map(|map| &map.spaces)
                .filter_map(|it| it.residency.as_ref());
            let is_inside = |space: &Space| {
                let (shards, it) = (self.keys(space), &space.settings);
                let mut outside = self.plan.nodes.iter().enumerate().filter(|(_, node)| {
                    !it.may_vote_on(node) && !it.readers.contains(&node.region)
                });
                is_byzantine(space)
                    || outside.all(|(at, _)| {
                        self.cluster
                            .replicas(at)
                            .iter()
                            .all(|view| !shards.contains_key(&view.shard))
                    })
            };
            if self.plan.spaces.iter().all(|it| is_led(it) && is_inside(it))
                && rules.all(|rule| rule.stage == Stage::Enforced)
            {
                return Ok(());
            }
        }
        Err("replicas did not reach their regions, or a residency rule was not enforced".into())
    }

    /// A charter fixes the replicas of a byzantine space, so there is nothing to compare.
    fn placement(&self) -> Vec<PlacementProof> {
        let (plan, nodes) = (self.plan, 0..self.cluster.nodes());
        let views =
            Vec::from_iter(nodes.flat_map(|node| {
                self.cluster.replicas(node).into_iter().map(move |it| (node, it))
            }));
        let compare = |space: &Space| {
            let matches = |shard: &ShardId| {
                let (mut voters, mut readers) = (Vec::new(), Vec::new());
                for (node, view) in views.iter().filter(|(_, view)| view.shard == *shard) {
                    let votes = view.copy.is_some() || view.voters.contains(&(*node as u64 + 1));
                    if votes { &mut voters } else { &mut readers }.push(*node);
                }
                let spread = |voters: &[usize], readers: &[usize]| {
                    [voters, readers].map(|it| plan.count(it.iter().copied()))
                };
                space
                    .groups
                    .iter()
                    .any(|it| spread(&it.voters, &it.readers) == spread(&voters, &readers))
            };
            let keys = self.keys(space);
            PlacementProof {
                space: space.name.clone(),
                shards: keys.len(),
                as_predicted: keys.into_keys().filter(matches).count(),
            }
        };
        self.measured()
            .into_iter()
            .filter(|it| plan.nodes.len() > 1 && !is_byzantine(it))
            .map(compare)
            .collect()
    }

    /// Returns a key of each shard. No nested prefix continues with a control character.
    fn keys(&self, space: &Space) -> BTreeMap<ShardId, String> {
        let keys = (0..if is_byzantine(space) { 1 } else { KEYS })
            .map(|nth| format!("{}\t{nth}", space.prefix));
        keys.map(|key| (self.cluster.shard_of(key.as_bytes()), key)).collect()
    }

    fn measured(&self) -> Vec<&'a Space> {
        self.spaces.iter().map(|at| &self.plan.spaces[*at]).collect()
    }

    fn timing<'b>(&self, space: &'b Space, down: &'b [usize]) -> Timing<'b>
    where
        'a: 'b,
    {
        Timing { cluster: self.plan, space, assumptions: &self.report.assumptions, down }
    }
}

fn is_byzantine(space: &Space) -> bool {
    space.settings.consistency == Consistency::Byzantine
}
