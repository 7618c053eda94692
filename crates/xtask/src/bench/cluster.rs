//! The families `cluster` and `forwarding`: durable linearizable writes and reads on three nodes.
//!
//! Both clusters are up at once with the same keys loaded; one of them works at a time. The rounds
//! are those of the other families, but a run lasts a fixed time instead of a fixed number of
//! requests, as the systems differ by a factor of several.

use std::collections::BTreeMap;
use std::time::Duration;

use super::client::VALUE_BYTES;
use super::drive::{Action, Driven, Driver};
use super::failover::RANGES;
use super::families::{CPU, METRICS, OPS, P99, Plan, disturbance, metrics_of, thread_medians};
use super::load::Sample;
use super::machine::{CpuTime, cpu_of_machine, write_back};
use super::nodes::{Cluster, NODES, Product};
use super::report::{Cell, Competitor, Goal, Metric, Section, grouped};
use super::stats::{Better, order};
use crate::Outcome;

/// Keys that are preloaded.
const KEYS: u64 = 100_000;
/// Clients that load them.
const FILLING_CLIENTS: usize = 256;
/// How long a run lasts, and the warm-up before the first round.
const RUN: Duration = Duration::from_millis(3000);
const WARM_UP: Duration = Duration::from_millis(1000);
/// The duration of both in a smoke test.
const QUICK_RUN: Duration = Duration::from_millis(400);
/// The guarantee that both clusters give.
pub(crate) const GUARANTEE: &str =
    "a write is on the disks of two of three nodes before its reply, and a read sees it";
/// The target ratio of etcd's p99 to Quorate's.
const P99_WANTED: f64 = 3.0;

/// A row of a table.
struct Work {
    name: String,
    /// The sides to compare: a cluster's index and its clients' action.
    sides: Vec<(usize, Action)>,
    clients: usize,
    /// Whether clients share one connection per node.
    shared: bool,
    /// Target ratios of the first side over the second, by metric.
    wanted: Vec<(usize, f64)>,
}

fn work_name(what: &str, clients: usize) -> String {
    format!("{what}, {VALUE_BYTES} B, {clients} client{}", if clients == 1 { "" } else { "s" })
}

/// Durable linearizable SET and GET with 1, 64 and 256 clients, and with 64 that share connections.
pub(crate) fn cluster(plan: &Plan<'_>) -> Outcome<Section> {
    let products = Product::all(plan.programs);
    let mut works = Vec::new();
    for (verb, action, times) in [("SET", Action::Put, 5.0), ("GET", Action::Get, 4.0)] {
        for (clients, shared) in [(1, false), (64, false), (64, true), (256, false)] {
            let how = if shared { " on shared connections" } else { "" };
            let sides = (0..products.len()).map(|cluster| (cluster, action)).collect();
            let wanted = if clients == 64 { vec![(OPS, times), (P99, P99_WANTED)] } else { vec![] };
            works.push(Work {
                name: work_name(verb, clients) + how,
                sides,
                clients,
                shared,
                wanted,
            });
        }
    }
    // etcd confirms each read with a majority, whereas leases rely on bounded clock drift.
    let sides =
        [products.len()].into_iter().chain(1..products.len()).map(|it| (it, Action::Get)).collect();
    let name = work_name("GET", 64) + ", `--reads lease`";
    works.push(Work { name, sides, clients: 64, shared: false, wanted: Vec::new() });
    let method = method(plan.scaled(KEYS), if plan.divide > 1 { QUICK_RUN } else { RUN });
    let systems = products.iter().copied().map(competitor).collect();
    let mut clusters = Vec::from_iter(products.iter().map(|it| (*it, None)));
    clusters.push((products[0], Some("reads = 'lease'")));
    fill(plan, section("cluster", "Three nodes", method, systems), &clusters, &works)
}

/// Measures the extra cost of a read at a node that does not lead the key.
pub(crate) fn forwarding(plan: &Plan<'_>) -> Outcome<Section> {
    let work = |clients| Work {
        name: work_name("GET", clients),
        sides: vec![(0, Action::GetLed(false)), (0, Action::GetLed(true))],
        clients,
        shared: false,
        wanted: vec![(CPU, 1.0 / 1.5)],
    };
    let method = "As in *three nodes*, but clients read only keys led by another node \
         (*forwarded*) or by their own (*direct*).";
    let systems = variants(["forwarded", "direct"]);
    let section = section("forwarding", "Forwarded reads", method.into(), systems);
    fill(plan, section, &[(Product::Quorate(&plan.programs.subject), None)], &[work(64), work(256)])
}

fn section(
    id: &'static str,
    title: &'static str,
    method: String,
    systems: Vec<Competitor>,
) -> Section {
    let (pairs, cells, notes) = (Vec::new(), Vec::new(), Vec::new());
    Section { id, title, method, metrics: metrics(), systems, pairs, cells, notes }
}

/// Labels two ways of using one cluster for the report.
fn variants(names: [&str; 2]) -> Vec<Competitor> {
    names.map(|name| Competitor { name: name.into(), guarantee: GUARANTEE, equal: true }).into()
}

/// Starts and loads a cluster of each product, and measures all workloads.
fn fill(
    plan: &Plan<'_>,
    mut section: Section,
    products: &[(Product<'_>, Option<&str>)],
    works: &[Work],
) -> Outcome<Section> {
    let mut clusters = Vec::new();
    for &(product, settings) in products {
        plan.progress(section.id, &format!("loading {}", product.name()));
        let cluster = Cluster::start(product, plan.run_directory, settings)?;
        let mut filler = Driver::connect(product.protocol(), &cluster.ports(), FILLING_CLIENTS)?;
        filler.fill(plan.scaled(KEYS)).map_err(|e| format!("{}: {e}", product.name()))?;
        clusters.push(cluster);
    }
    for (index, work) in works.iter().enumerate() {
        plan.progress(
            section.id,
            &format!("workload {}/{}: {}", index + 1, works.len(), work.name),
        );
        let cell = measure(plan, work, &mut clusters, &mut section)?;
        section.cells.push(cell);
    }
    section.notes.extend(disturbance(&section.cells));
    Ok(section)
}

fn method(keys: u64, run: Duration) -> String {
    format!(
        "SET and GET of {VALUE_BYTES}-byte values on {} random keys (etcd: `Put` and \
         linearizable `Range`), clients spread over {NODES} nodes, {:.1} s per run. Quorate is a \
         static cluster, which has {RANGES} shards. *Shared \
         connections* means one connection per node, with Quorate's clients routing to the \
         leader. A majority confirms each read, as in etcd, except under the lease of the last \
         row, which relies on clocks. CPU is summed over all nodes.",
        grouped(keys as f64, 0),
        run.as_secs_f64()
    )
}

fn metrics() -> Vec<Metric> {
    let mut metrics = METRICS.to_vec();
    metrics[P99].compared = true;
    let name = "generator CPU µs/request";
    metrics.push(Metric { name, better: Better::Lower, decimals: 2, compared: false });
    metrics
}

/// Labels a cluster for the report.
pub(crate) fn competitor(product: Product<'_>) -> Competitor {
    Competitor { name: product.name(), guarantee: GUARANTEE, equal: true }
}

fn measure(
    plan: &Plan<'_>,
    work: &Work,
    clusters: &mut [Cluster<'_>],
    section: &mut Section,
) -> Outcome<Cell> {
    let (warm_up, time) = if plan.divide > 1 { (QUICK_RUN, QUICK_RUN) } else { (WARM_UP, RUN) };
    let mut drivers = Vec::new();
    for &(cluster, _) in &work.sides {
        let cluster = &clusters[cluster];
        let (mut protocol, ports) = (cluster.product.protocol(), cluster.ports());
        if work.shared {
            protocol = protocol.shared();
        }
        drivers.push(Some(Driver::connect(protocol, &ports, work.clients)?));
    }
    let mut samples: Vec<Vec<Option<(Sample, f64)>>> = vec![Vec::new(); work.sides.len()];
    for round in 0..=plan.runs {
        let time = if round == 0 { warm_up } else { time };
        for place in order(round, work.sides.len()) {
            let (cluster, action) = work.sides[place];
            let name = &section.systems[place].name;
            write_back(plan.run_directory);
            let mut sample = None;
            if let Some(driver) = &mut drivers[place] {
                match run_once(&mut clusters[cluster], driver, action, plan.scaled(KEYS), time) {
                    Ok(measured) => sample = Some(measured),
                    Err(reason) => {
                        drivers[place] = None;
                        let name = format!("{} was not measured on {name}", work.name);
                        plan.progress(section.id, &format!("{name}: {reason}"));
                        section.notes.push(format!("{name}: {reason}"));
                    }
                }
            }
            if round == 0 {
                continue;
            }
            if let Some((sample, generator_us)) = &sample {
                let text = format!(
                    "round {round}/{}: {name}: {:.0}/s, p99 {:.2} ms, CPU µs: nodes {:.1}, \
                     generator {generator_us:.1}",
                    plan.runs, sample.ops_per_second, sample.p99_ms, sample.cpu_us
                );
                plan.progress(section.id, &text);
            }
            samples[place].push(sample);
        }
    }
    let values = |rounds: &Vec<Option<(Sample, f64)>>| {
        let values = |(sample, generator_us): &(Sample, f64)| {
            let mut values = metrics_of(sample);
            values.push(*generator_us);
            values
        };
        rounds.iter().map(|round| round.as_ref().map(values)).collect()
    };
    let own: Vec<_> = samples[0].iter().map(|round| round.clone().map(|round| round.0)).collect();
    let goal = |&(metric, at_least): &(usize, f64)| Goal::Ratio { metric, system: 1, at_least };
    Ok(Cell {
        work: work.name.clone(),
        values: samples.iter().map(values).collect(),
        threads_us: thread_medians(&own),
        goals: work.wanted.iter().filter(|_| work.sides.len() > 1).map(goal).collect(),
    })
}

/// Runs once, and returns what [`observe`] does.
fn run_once(
    cluster: &mut Cluster<'_>,
    driver: &mut Driver,
    action: Action,
    keys: u64,
    time: Duration,
) -> Outcome<(Sample, f64)> {
    cluster.check_alive()?;
    if matches!(action, Action::GetLed(_)) {
        // Leaders may have moved since the last run.
        driver.learn_leaders(&cluster.ports())?;
    }
    let observed = observe(&cluster.pids(), || driver.run(action, keys, time))?;
    cluster.check_alive()?;
    Ok(observed)
}

/// Calls `run`, and reads the CPU time of the servers `pids` and of this process around it. Returns
/// the sample and the generator's CPU per request in microseconds.
pub(crate) fn observe(
    pids: &[u32],
    run: impl FnOnce() -> Outcome<Driven>,
) -> Outcome<(Sample, f64)> {
    let own_pid = std::process::id();
    let (own_before, before) = (CpuTime::of(own_pid)?, cpu_of(pids)?);
    let machine_before = cpu_of_machine();
    let driven = run()?;
    let machine = cpu_of_machine() - machine_before;
    let own = CpuTime::of(own_pid)?.since(&own_before).total;
    let after = cpu_of(pids)?;

    let mut total = 0.0;
    let mut threads: BTreeMap<String, f64> = BTreeMap::new();
    for (after, before) in after.iter().zip(&before) {
        let used = after.since(before);
        total += used.total;
        for (name, seconds) in used.threads {
            *threads.entry(name).or_default() += seconds;
        }
    }
    let per_request = |seconds: f64| seconds * 1e6 / driven.requests.max(1) as f64;
    let percent = |seconds: f64| 100.0 * seconds / driven.seconds;
    let sample = Sample {
        ops_per_second: driven.requests as f64 / driven.seconds,
        p50_ms: driven.p50_ms,
        p99_ms: driven.p99_ms,
        cpu_us: per_request(total),
        threads_us: threads.into_iter().map(|(name, s)| (name, per_request(s))).collect(),
        generator_busy_percent: percent(own),
        others_busy_percent: percent(machine - own - total).max(0.0),
    };
    Ok((sample, per_request(own)))
}

fn cpu_of(pids: &[u32]) -> Outcome<Vec<CpuTime>> {
    pids.iter().copied().map(CpuTime::of).collect()
}
