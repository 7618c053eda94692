//! Runs one seed, and shrinks its fault schedule if it fails.

use crate::EventualLoad;
use crate::byzantine::ByzantinePlan;
use crate::chance::{between, magnitude, one, part};
use crate::fault::{Kind, Planned, schedule};
use crate::load::{self, Load, Tally};
use crate::queue::{Micros, SECOND};
use crate::shape::{RULE_NODES, Shape};
use crate::trace::{Story, Trace};
use crate::world::World;
use crate::wrong_clocks;
use quorate_base::rare::Reached;
use quorate_log::ElectionRule;
use quorate_log::Proof;
use quorate_node::WorkerId;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The options of a run. The seed chooses every value that is `None`.
#[derive(Clone, Debug)]
pub struct Options {
    /// Nodes, up to [`crate::NODES_MAX`].
    pub nodes: Option<usize>,
    /// Workers of each node.
    pub workers: Option<WorkerId>,
    /// Shards.
    pub shards: Option<u32>,
    /// Clients.
    pub clients: Option<usize>,
    /// The length of the fault phase. A fault-free phase follows, in which the cluster must
    /// recover.
    pub faults_us: Micros,
    /// The allowed kinds of faults. Each seed enables a subset.
    pub kinds: Vec<Kind>,
    /// Enable all of `kinds` in every seed.
    pub all_kinds: bool,
    /// The cluster starts as one node; others join, are drained, and leave.
    pub grows: bool,
    /// A growing cluster also splits and merges shards, and creates and drops spaces.
    pub reshapes: bool,
    /// Clones of nodes are started next to the originals, in a static cluster.
    pub copies: bool,
    /// Clients use an eventual space in a growing cluster, with their own loads.
    pub eventual: bool,
    /// Clients use a byzantine space with faulty replicas, on at least four nodes of a static cluster.
    pub byzantine: bool,
    /// Regions are up to 200 ms apart one way, on links that may be narrow and lose packets.
    pub far: bool,
    /// A few writes fill a turn and the journal's queue.
    pub short_turns: bool,
    /// How shards elect their leaders.
    pub elections: Option<ElectionRule>,
    /// How leaders confirm reads.
    pub reads: Option<Proof>,
    /// The workload, one of [`Options::loads`].
    pub load: Option<&'static str>,
    /// How often a failing run is repeated with fewer faults.
    pub shrink_max: usize,
    /// Record a story even if the run passes.
    pub records_story: bool,
    /// The time that the story centres on; by default that of the last fault.
    pub focus: Option<Micros>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: None,
            workers: None,
            shards: None,
            clients: None,
            faults_us: 20 * SECOND,
            kinds: Kind::ALL.to_vec(),
            all_kinds: false,
            grows: false,
            reshapes: false,
            copies: false,
            eventual: false,
            byzantine: false,
            far: false,
            short_turns: false,
            elections: None,
            reads: None,
            load: None,
            shrink_max: 60,
            records_story: false,
            focus: None,
        }
    }
}

/// The statistics of one or more runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Simulated time.
    pub simulated_us: Micros,
    /// Events that reached workers.
    pub events: u64,
    /// Requests sent by clients.
    pub requests: u64,
    /// Replies that reached them.
    pub replies: u64,
    /// Errors among the replies.
    pub errors: u64,
    /// Packets sent between nodes.
    pub packets: u64,
    /// Packets that were lost.
    pub packets_lost: u64,
    /// Packets that were damaged.
    pub packets_damaged: u64,
    /// Faults by name.
    pub faults: BTreeMap<&'static str, u64>,
    /// By election rule: the replies during star partitions, and the errors among them.
    pub stars: BTreeMap<&'static str, (u64, u64)>,
    /// The rare paths that the nodes reached.
    pub reached: Reached,
    /// How the workload's operations ended.
    pub tally: Tally,
}

impl Stats {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: &Self) {
        self.simulated_us += other.simulated_us;
        self.events += other.events;
        self.requests += other.requests;
        self.replies += other.replies;
        self.errors += other.errors;
        self.packets += other.packets;
        self.packets_lost += other.packets_lost;
        self.packets_damaged += other.packets_damaged;
        for (name, count) in &other.faults {
            *self.faults.entry(name).or_default() += count;
        }
        for (rule, (replies, errors)) in &other.stars {
            let sum = self.stars.entry(rule).or_default();
            *sum = (sum.0 + replies, sum.1 + errors);
        }
        self.reached.add(&other.reached);
        self.tally.acknowledged += other.tally.acknowledged;
        self.tally.refused += other.tally.refused;
        self.tally.unknown += other.tally.unknown;
        self.tally.outcomes += other.tally.outcomes;
        self.tally.keys += other.tally.keys;
        self.tally.undecided += other.tally.undecided;
    }
}

/// The result of a seed.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The cluster's shape.
    pub shape: Shape,
    /// A hash over everything that happened.
    pub trace_hash: u64,
    /// The run's statistics.
    pub stats: Stats,
    /// The violation, if any.
    pub failure: Option<Failure>,
    /// The events around the focus of a passing run, if requested.
    pub story: Option<Story>,
}

/// A run that violated a guarantee.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The original violation.
    pub what: String,
    /// The smallest failing fault schedule found.
    pub faults: Vec<Planned>,
    /// How many faults the seed had planned.
    pub faults_planned: usize,
    /// The violation under the shrunk schedule.
    pub shrunk_what: String,
    /// The last part of the run with these faults.
    pub story: Story,
    /// When that run ended.
    pub ended_us: Micros,
}

/// Runs a seed. On failure, shrinks the fault schedule and records the story of the shrunk run.
pub fn run_seed(seed: u64, options: &Options) -> Outcome {
    let grows = options.grows || options.has_growing_load();
    let nodes = match options.load {
        Some("residency") => {
            Some(options.nodes.unwrap_or(RULE_NODES + seed as usize % 2).max(RULE_NODES))
        }
        _ if options.byzantine => {
            options.nodes.or(Some(one(&mut part(seed, 171), &[4, 4, 5, 5, 6, 6, 7])))
        }
        _ => options.nodes,
    };
    let options = &Options { grows, nodes, ..options.clone() };
    let mut shape = Shape::draw(seed, options);
    shape.byzantine = options.byzantine.then(|| ByzantinePlan::draw(seed, &shape, options));
    match draw_load(seed, &shape, options) {
        _ if options.eventual => {}
        "blobs" => shape.fit_big_values(seed),
        "equivalence" => shape.fit_one_stream(seed, options),
        "residency" => shape.fit_rules(),
        "undos" => shape.fit_undos(),
        "pipelines" | "subscribers" => {
            shape.has_tunnels = seed % 2 == 1 && !shape.clones;
        }
        // Each key expires by its leader's clock, so equal expiries coincide only if the clocks agree.
        "deadlines" => {
            shape.kinds.retain(|kind| *kind != Kind::Clock);
        }
        "cold" => {
            shape.knobs.memory_bytes = 12 << 10;
            if options.reshapes {
                shape.fit_growing_collections();
            }
        }
        "lists" if options.far => shape.fit_growing_collections(),
        "sets" | "groups" if options.far && options.grows => shape.fit_growing_collections(),
        "feeds" => shape.fit_big_streams(),
        _ => {}
    }
    // The cluster port shows a node's share of database 0, and of its events.
    shape.follows &=
        !matches!(draw_load(seed, &shape, options), "scans" | "cold" | "stale" | "subscribers");
    let mut faults = schedule(seed, &shape, options.faults_us);
    match draw_load(seed, &shape, options) {
        _ if options.eventual => {}
        "stale" => load::stale::add_stalls(seed, &shape, options.faults_us, &mut faults),
        _ if options.byzantine => {}
        "expiry" => wrong_clocks::fit_faults(seed, &shape, options.faults_us, &mut faults),
        "registers" | "counters" | "lists" | "spans" if shape.reads == Proof::Majority => {
            wrong_clocks::hide_sleeps(&mut faults);
        }
        _ => {}
    }
    shape.byzantine.iter().for_each(|plan| plan.fit_faults(&mut faults));
    let focus = options.focus.or_else(|| faults.iter().map(|it| it.at).max()).unwrap_or(0);
    let trace =
        if options.records_story { Trace::with_story_around(focus) } else { Trace::default() };
    let run = run_once(seed, &shape, faults.clone(), options, trace);
    let failure = run.violation.clone().map(|what| explain(seed, &shape, faults, options, what));
    let story = run.story.filter(|_| failure.is_none());
    Outcome { seed, shape, trace_hash: run.trace_hash, stats: run.stats, failure, story }
}

/// One run.
struct Run {
    trace_hash: u64,
    stats: Stats,
    violation: Option<String>,
    story: Option<Story>,
}

fn run_once(
    seed: u64,
    shape: &Shape,
    faults: Vec<Planned>,
    options: &Options,
    trace: Trace,
) -> Run {
    let load = make_load(seed, shape, options);
    let mut world = World::new(seed, shape.clone(), faults, load, trace);
    // A failed assertion is a violation too. After a panic only the world's counters and trace are
    // read.
    let ended = catch_unwind(AssertUnwindSafe(|| {
        world.run(shape.warm_up_us() + options.faults_us);
        if shape.has_rules || options.byzantine {
            // No backup holds all spaces.
            return;
        }
        world.restore_backup(match shape.eventual_load() {
            // A restart changes the estimated size of a cache, which may then evict more.
            Some(load) => !matches!(load, EventualLoad::Cache(_)),
            None => !load::TIMED.contains(&draw_load(seed, shape, options)),
        });
    }));
    if let Err(panic) = ended {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
        world.violate(format!("an assertion failed: {text}"));
    }
    Run {
        trace_hash: world.trace.hash(),
        stats: Stats {
            simulated_us: world.now,
            events: world.trace.events,
            requests: world.clients.requests,
            replies: world.clients.replies,
            errors: world.clients.errors,
            packets: world.net.sent,
            packets_lost: world.net.lost,
            packets_damaged: world.net.damaged,
            faults: std::mem::take(&mut world.happened),
            stars: std::mem::take(&mut world.stars),
            reached: std::mem::take(&mut world.reached),
            tally: world.tally,
        },
        violation: world.violation.take(),
        story: world.trace.take_story(),
    }
}

/// The name of a seed's workload.
fn draw_load(seed: u64, shape: &Shape, options: &Options) -> &'static str {
    if let Some(plan) = &shape.byzantine {
        return plan.load;
    }
    let apart = [
        "spans",
        "together",
        "waits",
        "groups",
        "scans",
        "blobs",
        "backups",
        "equivalence",
        "stale",
        "residency",
        "jobs",
        "cold",
        "feeds",
        "departures",
        "undos",
        "pipelines",
        "deadlines",
        "subscribers",
        "libraries",
    ];
    let drawable = load::NAMES.into_iter().filter(|name| !apart.contains(name));
    let names: Vec<&str> = drawable.collect();
    let drawn = match one(&mut part(seed, 5), &names) {
        // Separate generators, so that adding a load does not change unrelated seeds.
        "transfers" if part(seed, 9).below(2) == 0 => "spans",
        "counters" if part(seed, 10).below(2) == 0 => "together",
        "queues" if part(seed, 12).below(2) == 0 => "waits",
        "outcomes" if part(seed, 18).below(2) == 0 => "groups",
        "lists" if options.reshapes && part(seed, 25).below(2) == 0 => "scans",
        "sets" if options.grows && part(seed, 90).below(2) == 0 => "equivalence",
        "registers" if part(seed, 57).below(3) == 0 => "backups",
        "mixed" if part(seed, 52).below(3) == 0 => "blobs",
        "registers" | "expiry" | "sets" if part(seed, 143).below(4) == 0 => "stale",
        name => name,
    };
    options.load.unwrap_or(drawn)
}

/// The workload of a seed.
fn make_load(seed: u64, shape: &Shape, options: &Options) -> Box<dyn Load> {
    let mut prng = part(seed, 5);
    // Skip the draw that chose the load.
    prng.next_u64();
    let load_options = load::Options {
        clients: shape.clients,
        keys: between(&mut prng, 1, 6) as usize,
        operations_per_key: magnitude(&mut prng, 50, 1_000),
        pipeline_max: one(&mut prng, &[1, 2, 4, 8]),
        tolerance_us: 3 * SECOND,
        blob_bytes_max: 5 << 20,
        keys_move: options.reshapes,
        reshapes_until_us: if options.grows { options.faults_us } else { 0 },
        ..load::Options::default()
    };
    if let Some(load) = shape.eventual_load() {
        let pipeline_max = load_options.pipeline_max.min(3);
        // Each request is a transaction of ten commands.
        let pause_max_us = 100_000 * pipeline_max;
        return load::of_eventual_space(
            load,
            load::Options { pipeline_max, pause_max_us, ..load_options },
        );
    }
    let name = draw_load(seed, shape, options);
    let tolerance_us = match name {
        // Clocks may jump by 1,000 s several times.
        "equivalence" if shape.kinds.contains(&Kind::Clock) => 20_000 * SECOND,
        // The reference executes a command when its outcome is known.
        "equivalence" => 100 * SECOND,
        // A liar can move a block's time 5 s away from clocks that are themselves 2 s off.
        _ if options.byzantine => 8 * SECOND,
        _ => load_options.tolerance_us,
    };
    load::by_name(name, load::Options { tolerance_us, ..load_options })
        .expect("the load name is valid")
}

fn explain(
    seed: u64,
    shape: &Shape,
    planned: Vec<Planned>,
    options: &Options,
    what: String,
) -> Failure {
    let faults_planned = planned.len();
    let fails = |faults: &[Planned]| {
        run_once(seed, shape, faults.to_vec(), options, Trace::default()).violation.is_some()
    };
    let faults = shrink(planned, options.shrink_max, fails);
    let run = run_once(seed, shape, faults.clone(), options, Trace::with_story());
    let ended_us = run.stats.simulated_us;
    Failure {
        shrunk_what: run.violation.unwrap_or_else(|| what.clone()),
        what,
        faults,
        faults_planned,
        story: run.story.unwrap_or_default(),
        ended_us,
    }
}

/// Removes halves, quarters and so on of `faults` while the rest still fails, in at most
/// `tries_max` runs.
fn shrink(
    mut faults: Vec<Planned>,
    tries_max: usize,
    mut fails: impl FnMut(&[Planned]) -> bool,
) -> Vec<Planned> {
    let mut tries = 0;
    let mut piece = faults.len();
    while piece > 0 {
        let mut at = 0;
        while at < faults.len() {
            if tries >= tries_max {
                return faults;
            }
            tries += 1;
            let end = (at + piece).min(faults.len());
            let without: Vec<Planned> = [&faults[..at], &faults[end..]].concat();
            if fails(&without) {
                faults = without;
            } else {
                at = end;
            }
        }
        piece = if piece == 1 { 0 } else { piece.div_ceil(2) };
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Fault;

    #[test]
    fn shrinking_leaves_what_is_needed() {
        let fault = |at| Planned { at, fault: Fault::Kill { node: 0, down_us: 1 } };
        let all: Vec<_> = (0..40).map(fault).collect();
        let needed =
            |faults: &[Planned]| [7, 31].iter().all(|at| faults.iter().any(|f| f.at == *at));
        let left = shrink(all, 200, needed);
        assert_eq!(left, [fault(7), fault(31)]);
    }
}
