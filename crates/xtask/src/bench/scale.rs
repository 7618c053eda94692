//! The `scale` family: the throughput of a growing cluster whose nodes have equal CPU quotas.
//!
//! The control is as many nodes in separate clusters of three, which shows what the machine allows.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::drive::{Action, Driver};
use super::families::Plan;
use super::growth::Nodes;
use super::report::{Cell, Competitor, Metric, Section, grouped};
use super::session::Protocol;
use super::stats::Better;
use crate::Outcome;

const SIZES: [usize; 4] = [3, 6, 9, 12];
const CONTROLS: usize = 4;
const KEYS: u64 = 20_000;

/// Each node's clients, and its share of a core.
const CLIENTS: usize = 96;
const CORE_PERCENT: u64 = 10;

const LOADS: [Action; 3] = [Action::Put, Action::Get, Action::GetMany(10)];
const RUN: Duration = Duration::from_secs(2);

/// Placement has settled when no replica has been added or removed for this long.
const QUIET: Duration = Duration::from_secs(75);
const SETTLING_MAX: Duration = Duration::from_secs(900);

/// Measures the control, and then grows one of its clusters.
pub(crate) fn scale(plan: &Plan<'_>) -> Outcome<Section> {
    let program = &plan.programs.subject;
    let mut clusters = Vec::new();
    for number in 0..CONTROLS {
        let mut nodes = Nodes::start_limited(
            program,
            plan.run_directory.join(format!("scale-{number}")),
            CORE_PERCENT,
        )?;
        nodes.grow_to(SIZES[0])?;
        super::client::load(nodes.ports()[0], KEYS)?;
        clusters.push(nodes);
    }
    let (mut cells, mut failures) = (Vec::new(), Vec::new());
    let seconds = settle(plan, &clusters, &mut failures)?;
    let control =
        measure(plan, &clusters, seconds, format!("{CONTROLS} clusters of {}", SIZES[0]))?;
    clusters.truncate(1);
    for size in SIZES {
        (clusters[0].ports().len()..size).try_for_each(|_| add_node(&mut clusters[0]))?;
        let seconds =
            if size == SIZES[0] { seconds } else { settle(plan, &clusters, &mut failures)? };
        cells.push(measure(plan, &clusters, seconds, format!("{size} nodes"))?);
    }
    cells.push(control);
    let metric = |name, better| Metric { name, better, decimals: 0, compared: false };
    Ok(Section {
        id: "scale",
        title: "More nodes",
        method: format!(
            "A cluster with default settings grows under `SET`s of 64 bytes on {} keys. Each node has {CORE_PERCENT} % of a \
             core and {CLIENTS} clients that ignore which node leads. Placement has settled at the last change of \
             replicas before {} s without one.",
            grouped(KEYS as f64, 0),
            QUIET.as_secs()
        ),
        metrics: vec![
            metric("SET/s", Better::Higher),
            metric("GET/s", Better::Higher),
            metric("MGET of 10/s", Better::Higher),
            metric("shards", Better::Lower),
            metric("settled after s", Better::Lower),
        ],
        systems: vec![Competitor {
            name: program.name.clone(),
            guarantee: "on the disks of a majority before the reply",
            equal: true,
        }],
        pairs: Vec::new(),
        cells,
        notes: Vec::from_iter(failures.first().map(|first| {
            format!(
                "Errors interrupted the load {} times while placement settled. The first: {first}",
                failures.len()
            )
        })),
    })
}

/// Joins a node, and waits until it has its links.
fn add_node(nodes: &mut Nodes<'_>) -> Outcome<()> {
    let (at, begun) = (nodes.ports().len(), Instant::now());
    nodes.join()?;
    while let Err(error) = nodes.ask(at, &["DBSIZE"]) {
        if begun.elapsed() > QUIET {
            return Err(error);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn connect(clusters: &[Nodes<'_>]) -> Outcome<Driver> {
    let ports = Vec::from_iter(clusters.iter().flat_map(Nodes::ports));
    Driver::connect(Protocol::Resp, &ports, CLIENTS * ports.len())
}

/// Returns every replica as its cluster, shard and node.
fn replicas(clusters: &[Nodes<'_>]) -> Outcome<BTreeSet<(usize, String, usize)>> {
    let mut all = BTreeSet::new();
    for (cluster, nodes) in clusters.iter().enumerate() {
        for node in 0..nodes.ports().len() {
            all.extend(nodes.held(node)?.into_iter().map(|(shard, _)| (cluster, shard, node)));
        }
    }
    Ok(all)
}

/// Writes until placement has settled, and returns how many seconds that took.
fn settle(plan: &Plan<'_>, clusters: &[Nodes<'_>], failures: &mut Vec<String>) -> Outcome<f64> {
    let (mut driver, begun) = (connect(clusters)?, Instant::now());
    let (mut known, mut changed) = (BTreeSet::new(), begun);
    while changed.elapsed() < QUIET / plan.divide as u32 {
        if begun.elapsed() > SETTLING_MAX {
            return Err(format!("placement does not settle in {SETTLING_MAX:?}"));
        }
        // A pause for asking would make the workers look less busy.
        let (driven, now) = std::thread::scope(|scope| {
            let asking = scope.spawn(|| replicas(clusters));
            (driver.run(Action::Put, KEYS, 3 * RUN), asking.join().expect("asking does not panic"))
        });
        let (driven, now) = match driven {
            Ok(driven) => (driven, now?),
            Err(error) => {
                plan.progress("scale", &error);
                failures.push(error);
                std::thread::sleep(RUN);
                (driver, changed) = (connect(clusters)?, Instant::now());
                continue;
            }
        };
        if now != known {
            plan.progress(
                "scale",
                &format!(
                    "{} replicas and {:.0} SET/s after {:.0?}",
                    now.len(),
                    driven.requests as f64 / driven.seconds,
                    begun.elapsed()
                ),
            );
            (known, changed) = (now, Instant::now());
        }
    }
    Ok((changed - begun).as_secs_f64())
}

fn measure(
    plan: &Plan<'_>,
    clusters: &[Nodes<'_>],
    settled_seconds: f64,
    work: String,
) -> Outcome<Cell> {
    let (mut driver, mut rounds) = (connect(clusters)?, Vec::new());
    let shards = BTreeSet::from_iter(replicas(clusters)?.into_iter().map(|it| (it.0, it.1))).len();
    for _ in 0..plan.runs {
        let mut figures = Vec::new();
        for action in LOADS {
            let driven = driver.run(action, KEYS, RUN)?;
            figures.push(driven.requests as f64 / driven.seconds);
        }
        // Each cluster also has its meta group.
        figures.extend([(shards - clusters.len()) as f64, settled_seconds]);
        plan.progress("scale", &format!("{work}: {figures:.0?}"));
        rounds.push(Some(figures));
    }
    Ok(Cell { work, values: vec![rounds], threads_us: Vec::new(), goals: Vec::new() })
}
