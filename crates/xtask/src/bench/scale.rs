//! The `scale` family: the cost of a request as the cluster grows.
//!
//! All nodes share this machine's cores, so more nodes cannot raise throughput here. The family
//! measures the CPU per request summed over all nodes, and computes from it the throughput with one
//! core per node.

use std::time::Duration;

use super::drive::{Action, Driver};
use super::families::Plan;
use super::growth::Nodes;
use super::machine::CpuTime;
use super::report::{Cell, Competitor, Metric, Section, grouped};
use super::session::Protocol;
use super::stats::Better;
use crate::Outcome;

/// Sizes of clusters.
const SIZES: [usize; 4] = [1, 3, 5, 7];
/// Keys that are preloaded.
const KEYS: u64 = 50_000;
/// Clients of each node.
const CLIENTS: usize = 32;
/// How long a run lasts.
const RUN: Duration = Duration::from_millis(3000);

/// Measures clusters of several sizes, one after the other.
pub(crate) fn scale(plan: &Plan<'_>) -> Outcome<Section> {
    let program = &plan.programs.subject;
    let keys = plan.scaled(KEYS);
    let mut cells = Vec::new();
    for size in SIZES {
        plan.progress("scale", &format!("a cluster of {size}"));
        let mut nodes = Nodes::start(program, plan.run_directory.join(format!("scale-{size}")))?;
        nodes.grow_to(size)?;
        let mut driver = Driver::connect(Protocol::Resp, &nodes.ports(), CLIENTS * size)?;
        driver.fill(keys)?;
        for (verb, action) in [("SET", Action::Put), ("GET", Action::Get)] {
            let mut rounds = Vec::new();
            for round in 0..=plan.runs {
                let before = cpu_of(&nodes)?;
                let driven = driver.run(action, keys, RUN / plan.divide.min(8) as u32)?;
                let cpu_us = (cpu_of(&nodes)? - before) * 1e6 / driven.requests.max(1) as f64;
                if round > 0 {
                    let rate = driven.requests as f64 / driven.seconds;
                    rounds.push(Some(vec![cpu_us, rate, size as f64 * 1e6 / cpu_us]));
                }
            }
            cells.push(Cell {
                work: format!("{verb}, {size} node{}", if size == 1 { "" } else { "s" }),
                values: vec![rounds],
                threads_us: Vec::new(),
                goals: Vec::new(),
            });
        }
    }
    let metric = |name, better, decimals| Metric { name, better, decimals, compared: false };
    Ok(Section {
        id: "scale",
        title: "More nodes",
        method: format!(
            "SET and GET of 64-byte values on {} random keys, 16 shards, {CLIENTS} clients per \
             node. All nodes share one machine. The last column is **computed** from the CPU per \
             request, assuming one core per node.",
            grouped(keys as f64, 0)
        ),
        metrics: vec![
            metric("CPU µs/request, all nodes", Better::Lower, 1),
            metric("ops/s on this machine", Better::Higher, 0),
            metric("ops/s with a core a node (computed)", Better::Higher, 0),
        ],
        systems: vec![Competitor {
            name: program.name.clone(),
            guarantee: "on the disks of a majority before the reply",
            equal: true,
        }],
        pairs: Vec::new(),
        cells,
        notes: Vec::new(),
    })
}

fn cpu_of(nodes: &Nodes<'_>) -> Outcome<f64> {
    nodes.pids().map(|pid| CpuTime::of(pid).map(|cpu| cpu.total)).sum()
}
