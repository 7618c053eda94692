//! Finds the smallest topology that meets the needs.
//!
//! 1. One node, in its best region. Only a missed need justifies more.
//! 2. Each space's layouts are screened alone, with one shard.
//! 3. A beam search combines them, since spaces share nodes.
//! 4. Overloaded regions get more nodes.
//! 5. The combinations are placed in full and checked, in the order of [`Rank`].

use crate::capacity::{Cost, Load, Machines};
use crate::checks::{self, Check, Subject, subjects};
use crate::cluster::{Cluster, Consistency, Counts, Node, Settings, union};
use crate::input::Input;
use crate::latency::Latency;
use crate::layouts::{Layout, Layouts};
use crate::needs::Needs;
use crate::place::{self, SHARDS_MAX};
use crate::words::distinct;
use std::collections::BTreeMap;

/// The nodes of a plan.
/// At the bound: there is no plan, and the planner names a load that fits.
pub(crate) const NODES_MAX: usize = 120;

/// The combinations that are kept after each space.
/// At the bound: those with the most nodes and the highest latency are dropped.
const BEAM_MAX: usize = 256;

/// The combinations of one size that are placed in full.
/// At the bound: the search goes on with larger ones.
const TRIES_PER_SIZE_MAX: usize = 24;

/// The latency that a further region must save to be worth operating.
const REGION_MS: f64 = 2.0;

/// A placed cluster, and how it meets the needs.
#[derive(Clone, Debug)]
pub(crate) struct Topology {
    pub(crate) cluster: Cluster,
    pub(crate) checks: Vec<Check>,
    pub(crate) machines: Vec<Machines>,
    pub(crate) cost: Cost,
}

/// What decides between equally many nodes; lower is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    eventual_spaces: usize,
    unreplicated_spaces: usize,
    latency_us: u64,
    replicas: usize,
}

type Ranked = Vec<(Rank, Layout)>;

impl Topology {
    fn new(input: &Input, nodes: Vec<Node>, settings: &[&Settings]) -> Self {
        let Input { spaces: needs, assumptions, .. } = input;
        let shards_max = if nodes.len() == 1 { 1 } else { SHARDS_MAX };
        let cluster = Cluster::placed(
            nodes,
            &Vec::from_iter(needs.iter().zip(settings.iter().copied())),
            shards_max,
        );
        let layout =
            |space| Layout { replicas: cluster.footprint(space), settings: space.settings.clone() };
        let layouts = Vec::from_iter(cluster.spaces.iter().map(layout));
        let nodes = &cluster.count(0..cluster.nodes.len());
        let load = Load { nodes, spaces: needs.iter().zip(&layouts).collect(), assumptions };
        let checks =
            [checks::feasibility(&load), checks::all(&cluster, needs, assumptions)].concat();
        Self { checks, machines: load.machines(), cost: load.cost(), cluster }
    }

    /// Puts a replica of every space on each of `count` nodes in one region.
    pub(crate) fn within(input: &Input, region: &str, count: usize) -> Self {
        let nodes = place::nodes(&[(region.into(), count)].into(), &[], &input.assumptions);
        let settings = Settings { replicas: count, ..Settings::default() };
        Self::new(input, nodes, &vec![&settings; input.spaces.len()])
    }

    pub(crate) fn meets_needs(&self) -> bool {
        self.checks.iter().all(|check| check.met)
    }

    fn rank(&self, input: &Input) -> Rank {
        subjects(&self.cluster, &input.spaces, &input.assumptions)
            .map(|it| Rank::of(&it))
            .fold(Rank::default(), Rank::plus)
    }

    /// Orders topologies that may miss needs. Residency is the last need to give up.
    fn shortfall(&self, input: &Input) -> (usize, usize, Rank) {
        let missed = self.checks.iter().filter(|check| !check.met);
        (
            missed.clone().filter(|it| it.need == "residency").count(),
            missed.count(),
            self.rank(input),
        )
    }
}

/// Returns a single node in the region where it misses the fewest needs.
pub(crate) fn one_node(input: &Input) -> Topology {
    let users = users(input);
    let regions =
        distinct(users.iter().map(String::as_str).chain(input.assumptions.geography.regions()));
    let all = regions.into_iter().map(|region| Topology::within(input, region, 1));
    all.min_by_key(|it| it.shortfall(input)).expect("there are built-in regions")
}

/// Returns the smallest topology that meets all needs.
pub(crate) fn smallest(input: &Input) -> Option<Topology> {
    Some(one_node(input)).filter(Topology::meets_needs).or_else(|| smallest_cluster(input))
}

fn smallest_cluster(input: &Input) -> Option<Topology> {
    let shared = Vec::from_iter(input.spaces.iter().flat_map(|it| layouts(input, it).regions(&[])));
    let options = Vec::from_iter(input.spaces.iter().map(|needs| screen(input, needs, &shared)));
    let mut beam =
        options.iter().fold(vec![(Counts::new(), Rank::default())], |beam, it| combine(&beam, it));
    if let survive @ Some(_) = input.spaces.iter().filter_map(|it| it.survive).max() {
        // The cluster map may need more nodes than an eventual space.
        let map = Needs {
            users: users(input),
            survive,
            reads: 0.0,
            writes: 0.0,
            data_gb: 0.0,
            ..Needs::default()
        };
        let is_eventual = |it: &Ranked| it.iter().any(|(rank, _)| rank.eventual_spaces > 0);
        if options.iter().any(is_eventual) {
            beam = combine(&beam, &screen(input, &map, &shared));
        }
    }
    let mut grown =
        Vec::from_iter(beam.into_iter().filter_map(|(nodes, _)| grow(input, nodes, &options)));
    grown.sort_by_key(|(nodes, rank, _)| (total(nodes), *rank, nodes.len()));
    grown.dedup_by(|a, b| a.0 == b.0);
    let sizes = grown.chunk_by(|a, b| total(&a.0) == total(&b.0));
    let mut placed =
        sizes.flat_map(|size| size.iter().take(TRIES_PER_SIZE_MAX)).map(|(nodes, _, settings)| {
            Topology::new(input, place::nodes(nodes, &users(input), &input.assumptions), settings)
        });
    placed.find(Topology::meets_needs)
}

/// Chooses the best settings for the nodes that the input lists.
pub(crate) fn on_given_nodes(input: &Input) -> Topology {
    let cluster = Cluster { nodes: input.nodes.clone(), ..Cluster::default() };
    let nodes = cluster.count(0..cluster.nodes.len());
    let choose = |needs: &Needs| {
        let allowed = Vec::from_iter(nodes.keys().filter(|it| needs.allows(it)).cloned());
        let trusting = Needs { distrust: false, ..needs.clone() };
        let variants = distinct([needs, &trusting])
            .into_iter()
            .filter(|_| !allowed.is_empty() && total(&nodes) > 1);
        let all = variants.flat_map(|it| {
            Layouts { allowed: allowed.clone(), ..layouts(input, it) }.all(&allowed)
        });
        let alone = Input {
            spaces: vec![Needs { data_gb: needs.data_gb.min(1.0), ..needs.clone() }],
            ..input.clone()
        };
        let best = all.filter(|it| it.fits(&nodes)).min_by_key(|it| {
            let (residency, missed, rank) =
                Topology::new(&alone, input.nodes.clone(), &[&it.settings]).shortfall(&alone);
            (residency, missed, rank.unreplicated_spaces, !it.is_stable_on(&nodes), rank)
        });
        best.map_or(
            Settings { replicas: if total(&nodes) < 3 { 1 } else { 3 }, ..Settings::default() },
            |it| it.settings,
        )
    };
    let settings = Vec::from_iter(input.spaces.iter().map(choose));
    Topology::new(input, input.nodes.clone(), &Vec::from_iter(&settings))
}

pub(crate) fn layouts<'a>(input: &'a Input, needs: &'a Needs) -> Layouts<'a> {
    let regions = input.assumptions.geography.regions().into_iter();
    Layouts {
        needs,
        assumptions: &input.assumptions,
        allowed: regions.filter(|it| needs.allows(it)).map(String::from).collect(),
    }
}

/// Measures a layout on the fewest nodes that hold it, if it meets the needs there.
pub(crate) fn try_alone<T>(
    input: &Input,
    needs: &Needs,
    layout: &Layout,
    measure: impl Fn(&Subject<'_>) -> T,
) -> Option<T> {
    let assumptions = &input.assumptions;
    let nodes = place::nodes(&layout.replicas, &[], assumptions);
    let cluster = &Cluster::placed(nodes, &[(needs, &layout.settings)], 1);
    let subject = Subject { cluster, space: &cluster.spaces[0], needs, assumptions };
    subject.checks().iter().all(|check| check.met).then(|| measure(&subject))
}

/// Returns the layouts that meet a space's needs, the best first.
fn screen(input: &Input, needs: &Needs, shared: &[String]) -> Ranked {
    let could_carry = |layout: &Layout| {
        let nodes = &layout.replicas.keys().map(|region| (region.clone(), NODES_MAX)).collect();
        let load = Load { nodes, spaces: vec![(needs, layout)], assumptions: &input.assumptions };
        checks::feasibility(&load).iter().all(|check| check.met)
    };
    let all = layouts(input, needs).all(shared).into_iter().filter(could_carry);
    let mut ranked =
        Vec::from_iter(all.filter_map(|it| Some((try_alone(input, needs, &it, Rank::of)?, it))));
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked
}

/// Adds one space to each combination.
fn combine(beam: &[(Counts, Rank)], options: &Ranked) -> Vec<(Counts, Rank)> {
    let mut pairs = Vec::new();
    for (nodes, rank) in beam {
        for (own, Layout { replicas, .. }) in options {
            let added = replicas
                .iter()
                .map(|(region, count)| count.saturating_sub(*nodes.get(region).unwrap_or(&0)));
            pairs.push((total(nodes) + added.sum::<usize>(), rank.plus(*own), nodes, replicas));
        }
    }
    pairs.sort_by_key(|(size, rank, ..)| (*size, *rank));
    let (mut best, mut order) = (BTreeMap::new(), Vec::new());
    for (_, rank, nodes, replicas) in pairs {
        best.entry(union(nodes.clone(), replicas))
            .or_insert_with_key(|nodes| order.push((nodes.clone(), rank)));
        if order.len() == BEAM_MAX {
            break;
        }
    }
    order
}

/// Gives each space its best layout on these nodes, and adds nodes until they carry the load.
fn grow<'a>(
    input: &Input,
    mut nodes: Counts,
    options: &'a [Ranked],
) -> Option<(Counts, Rank, Vec<&'a Settings>)> {
    let fitting =
        |all: &'a Ranked| Vec::from_iter(all.iter().filter(|(_, layout)| layout.fits(&nodes)));
    let options = Vec::from_iter(options.iter().map(fitting));
    while total(&nodes) <= NODES_MAX {
        let best =
            options.iter().map(|all| all.iter().copied().find(|(_, it)| it.is_stable_on(&nodes)));
        let best = best.collect::<Option<Vec<_>>>()?;
        let spaces = input.spaces.iter().zip(best.iter().map(|(_, layout)| layout)).collect();
        let machines = Load { nodes: &nodes, spaces, assumptions: &input.assumptions }.machines();
        if machines.iter().all(Machines::fit) {
            let rank = best.iter().map(|(rank, _)| *rank).fold(Rank::default(), Rank::plus);
            return Some((nodes, rank, best.iter().map(|(_, it)| &it.settings).collect()));
        }
        nodes.extend(
            machines.into_iter().filter(|it| !it.fit()).map(|it| (it.region, it.nodes + 1)),
        );
    }
    None
}

impl Rank {
    fn of(subject: &Subject<'_>) -> Self {
        let (settings, mean) = (&subject.space.settings, Latency::mean(&subject.latencies()));
        let regions = subject.cluster.footprint(subject.space).len();
        Self {
            eventual_spaces: usize::from(settings.consistency == Consistency::Eventual),
            unreplicated_spaces: usize::from(settings.replicas == 1),
            latency_us: ((mean.read_ms + mean.write_ms + REGION_MS * regions as f64) * 1e3).round()
                as u64,
            replicas: settings.replicas + settings.readers.len(),
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            eventual_spaces: self.eventual_spaces + other.eventual_spaces,
            unreplicated_spaces: self.unreplicated_spaces + other.unreplicated_spaces,
            latency_us: self.latency_us.saturating_add(other.latency_us),
            replicas: self.replicas + other.replicas,
        }
    }
}

pub(crate) fn users(input: &Input) -> Vec<String> {
    distinct(input.spaces.iter().flat_map(|needs| &needs.users).cloned())
}

fn total(counts: &Counts) -> usize {
    counts.values().sum()
}
