//! The `regions` family: latency, stability and failover across three distant regions.
//!
//! Each of the [`scenarios`] runs [`traffic`] against its own [`deployment`] on a simulated
//! [`network`], and inspects it through [`admin`]. They mostly wait, so they run concurrently.

pub(super) mod admin;
mod deployment;
mod network;
mod scenarios;
mod traffic;

use std::sync::PoisonError;
use std::thread;
use std::time::{Duration, Instant};

use super::cluster::competitor;
use super::failover::RANGES;
use super::families::Plan;
use super::nodes::{NODES, Product};
use super::report::{Cell, Goal, Metric, Section, grouped};
use super::servers::free_ports;
use super::stats::Better;
use crate::Outcome;
use deployment::{Deployment, ETCD_ELECTION_ROUND_TRIPS};
use network::RoundTrips;
use scenarios::{FAR, Figure, LOSS_FACTOR, MACHINE, Trial, USUAL};
use traffic::{BOUND_MS, KEYS, PACE, PROBE_INTERVAL};

const ROUND_TIME: Duration = Duration::from_secs(2);
const QUICK_ROUND_TIME: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
struct Scenario {
    name: &'static str,
    measure: fn(&mut Trial<'_>) -> Outcome<()>,
    round_trips: RoundTrips,
    nodes: usize,
    /// Whether etcd has an equivalent with the same guarantee.
    with_etcd: bool,
}

impl Scenario {
    const fn new(name: &'static str, measure: fn(&mut Trial<'_>) -> Outcome<()>) -> Self {
        Self { name, measure, round_trips: USUAL, nodes: NODES, with_etcd: true }
    }
}

const LATENCIES: [Scenario; 4] = [
    Scenario { with_etcd: false, ..Scenario::new("leaders anywhere", scenarios::leaders_anywhere) },
    Scenario::new("leaders in eu", scenarios::leaders_near),
    Scenario { with_etcd: false, ..Scenario::new("bounded reads", scenarios::bounded_reads) },
    Scenario { with_etcd: false, nodes: 5, ..Scenario::new("readers", scenarios::readers) },
];
const FAULTS: [Scenario; 4] = [
    Scenario::new("packet loss", scenarios::packet_loss),
    Scenario::new("kill -9", scenarios::kill),
    Scenario::new("silent partition", scenarios::cut),
    Scenario { round_trips: FAR, ..Scenario::new("longer distances", scenarios::far) },
];

/// Runs all scenarios. One that fails is named in the notes.
pub(crate) fn regions(plan: &Plan<'_>) -> Outcome<Section> {
    let mut section = Section {
        id: "regions",
        title: "Regions",
        method: method(plan),
        metrics: vec![Metric {
            name: "median",
            better: Better::Lower,
            decimals: 2,
            compared: true,
        }],
        systems: Product::all(plan.programs).into_iter().map(competitor).collect(),
        pairs: Vec::new(),
        cells: Vec::new(),
        notes: notes(plan),
    };
    if plan.divide > 1 {
        run_concurrently(plan, &[LATENCIES, FAULTS].concat(), &mut section)?;
    } else {
        // Restarts and probes would disturb the latencies.
        run_concurrently(plan, &LATENCIES, &mut section)?;
        run_concurrently(plan, &FAULTS, &mut section)?;
    }
    Ok(section)
}

fn run_concurrently(plan: &Plan<'_>, scenarios: &[Scenario], section: &mut Section) -> Outcome<()> {
    let products = Product::all(plan.programs);
    let nodes: usize = scenarios.iter().map(|scenario| scenario.nodes).sum();
    let mut free = free_ports(2 * nodes * products.len()).into_iter();
    let names: Vec<_> = scenarios.iter().map(|scenario| scenario.name).collect();
    plan.progress("regions", &format!("starting: {}", names.join(", ")));
    thread::scope(|scope| {
        let mut running = Vec::new();
        for scenario in scenarios {
            let systems = if scenario.with_etcd { products.len() } else { 1 };
            for (system, &product) in products[..systems].iter().enumerate() {
                let ports: Vec<u16> = free.by_ref().take(2 * scenario.nodes).collect();
                running.push((system, scope.spawn(move || run(plan, scenario, product, &ports))));
            }
        }
        for (system, thread) in running {
            match thread.join().map_err(|_| "a scenario panicked")? {
                Ok(figures) => figures.into_iter().for_each(|figure| add(section, system, figure)),
                Err(reason) => section.notes.push(format!("**Failed:** {reason}")),
            }
        }
        Ok(())
    })
}

fn run(
    plan: &Plan<'_>,
    scenario: &Scenario,
    product: Product<'_>,
    ports: &[u16],
) -> Outcome<Vec<Figure>> {
    let label = match product {
        Product::Quorate(program) => format!("{}: {}", scenario.name, program.name),
        Product::Etcd(etcd) => format!("{}: {}", scenario.name, etcd.name),
    };
    let shared = (plan.divide == 1).then(|| MACHINE.read().unwrap_or_else(PoisonError::into_inner));
    let started = Instant::now();
    let cluster = Deployment::start(product, scenario.round_trips, ports, plan.run_directory);
    let outcome = cluster.and_then(|cluster| {
        let (rounds, round_time) = (plan.runs as u32, round_time(plan));
        let mut trial = Trial { cluster, rounds, round_time, shared, figures: Vec::new() };
        (scenario.measure)(&mut trial).map(|()| trial.figures)
    });
    let result = outcome.as_ref().err().map_or("done", String::as_str);
    plan.progress("regions", &format!("{label}: {result} ({} s)", started.elapsed().as_secs()));
    outcome.map_err(|reason| format!("{label}: {reason}"))
}

fn add(section: &mut Section, system: usize, figure: Figure) {
    let cells = &mut section.cells;
    let at = cells.iter().position(|cell| cell.work == figure.row).unwrap_or(cells.len());
    if at == cells.len() {
        cells.push(Cell {
            work: figure.row,
            values: vec![Vec::new(); section.systems.len()],
            threads_us: Vec::new(),
            goals: Vec::from_iter(
                figure.wanted_below.map(|limit| Goal::Below { metric: 0, limit }),
            ),
        });
    }
    cells[at].values[system].push(Some(vec![figure.value]));
}

fn round_time(plan: &Plan<'_>) -> Duration {
    if plan.divide > 1 { QUICK_ROUND_TIME } else { ROUND_TIME }
}

fn method(plan: &Plan<'_>) -> String {
    let [eu_us, eu_ap, us_ap] = USUAL;
    format!(
        "One node per region (`--workers {}`; three in eu with `--voters`), behind relays with \
         round trips of {eu_us} ms (eu–us), {eu_ap} ms (eu–ap) and {us_ap} ms (us–ap). Leaders \
         are in eu unless stated. For each command, a region has one client for each of {RANGES} \
         shards, which sends at most every {} ms; keys are drawn from {}. SET is the mean of the \
         shards' medians. Several clusters share one machine; latency is measured on one at a time.",
        plan.programs.subject.workers.unwrap_or(1),
        PACE.as_millis(),
        grouped(KEYS as f64, 0)
    )
}

fn notes(plan: &Plan<'_>) -> Vec<String> {
    vec![
        format!(
            "*Bounded* is `QUORATE STALE {BOUND_MS}` while all regions write (with `--voters`, \
             only eu). etcd has no equal guarantee."
        ),
        format!(
            "*Loss* is simulated: the relay holds the stream for 1.25 round trips per lost \
             1,460-byte segment, without congestion control. All regions write for {} s, with \
             Quorate's leaders anywhere. Elections are new terms, summed over all shards.",
            (round_time(plan) * plan.runs as u32 * LOSS_FACTOR).as_secs()
        ),
        format!(
            "*Failover* lasts from the loss of eu until the last shard acknowledges a write from \
             us; one is sent every {} ms.",
            PROBE_INTERVAL.as_millis()
        ),
        format!(
            "etcd runs with `--pre-vote` and follows its tuning guide: the heartbeat interval is \
             the longest round trip, and the election timeout {ETCD_ELECTION_ROUND_TRIPS} times \
             that. Both confirm linearizable reads with a majority."
        ),
    ]
}
