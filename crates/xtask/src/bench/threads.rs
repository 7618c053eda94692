//! The `threads` family: the size of machine at which a single thread would limit a node.

use std::io;
use std::time::{Duration, Instant};

use quorate_resp::{Value, write_request};

use super::client::{Client, key, mix};
use super::families::Plan;
use super::growth::Nodes;
use super::machine::CpuTime;
use super::report::{Cell, Competitor, Metric, Section};
use super::stats::Better;
use crate::Outcome;

const NODES: usize = 3;
const WORKERS: usize = 4;
const KEYS: u64 = 512;
const TAGS: u64 = 128;

/// A thread near saturation works in large batches, and so does this load.
const PIPELINE: u64 = 512;
const RUN: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
struct Load {
    verb: &'static str,
    value_bytes: Option<usize>,
    /// Whether a pipeline's keys have a common `{tag}`. Otherwise it is a cross-shard transaction.
    is_tagged: bool,
}

const LOADS: [(&str, Load); 5] = [
    ("SET 64 B", Load { verb: "SET", value_bytes: Some(64), is_tagged: true }),
    ("GET", Load { verb: "GET", value_bytes: None, is_tagged: true }),
    ("SET 1 KiB", Load { verb: "SET", value_bytes: Some(1024), is_tagged: true }),
    ("SET 64 B, across shards", Load { verb: "SET", value_bytes: Some(64), is_tagged: false }),
    ("PUBLISH 64 B", Load { verb: "PUBLISH", value_bytes: Some(64), is_tagged: false }),
];

/// By default a node has this many cores for each worker.
const CORES_PER_WORKER: f64 = 2.0;

pub(crate) fn threads(plan: &Plan<'_>) -> Outcome<Section> {
    let mut program = plan.programs.subject.clone();
    program.workers = Some(WORKERS);
    let mut nodes = Nodes::start(&program, plan.run_directory.join("threads"))?;
    nodes.grow_to(NODES)?;
    let mut cells = Vec::new();
    for (work, load) in LOADS {
        plan.progress("threads", work);
        if load.verb == "PUBLISH" {
            subscribe(&nodes).map_err(|e| format!("cannot subscribe: {e}"))?;
        }
        let rounds =
            (0..plan.runs).map(|_| measure(&nodes, load).map(Some)).collect::<Outcome<_>>()?;
        cells.push(Cell {
            work: work.into(),
            values: vec![rounds],
            threads_us: Vec::new(),
            goals: Vec::new(),
        });
    }
    let metric = |name, decimals| Metric { name, better: Better::Lower, decimals, compared: false };
    Ok(Section {
        id: "threads",
        title: "More cores",
        method: format!(
            "{NODES} nodes with {WORKERS} workers each. Each worker has a client with pipelines of {PIPELINE} for one shard each, and a subscriber. \
             CPU is summed over the nodes. The last column is **computed**: the cores per node, at {CORES_PER_WORKER} per worker, \
             from which the journal or a link would be busier than a worker."
        ),
        metrics: vec![
            metric("CPU µs/request: all workers", 2),
            metric("worker 0", 2),
            metric("busiest link thread", 2),
            metric("journal", 2),
            Metric { better: Better::Higher, ..metric("cores", 0) },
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

/// Connects to each worker, since a node gives them connections in turn.
fn connect(nodes: &Nodes<'_>) -> io::Result<Vec<Client>> {
    nodes.ports().repeat(WORKERS).into_iter().map(Client::connect).collect()
}

/// Gives each message one subscriber per node, until the nodes stop.
fn subscribe(nodes: &Nodes<'_>) -> io::Result<()> {
    for (at, mut client) in connect(nodes)?.into_iter().enumerate() {
        client.ask(&["SUBSCRIBE", &key((at / NODES) as u64)])?;
        std::thread::spawn(move || while client.receive().is_ok() {});
    }
    Ok(())
}

fn measure(nodes: &Nodes<'_>, load: Load) -> Outcome<Vec<f64>> {
    let cpu = || nodes.pids().map(CpuTime::of).collect::<Outcome<Vec<_>>>();
    let before = cpu()?;
    let requests = std::thread::scope(|scope| {
        let clients = connect(nodes)?.into_iter().zip(0..);
        let running = Vec::from_iter(
            clients.map(|(client, seed)| scope.spawn(move || drive(client, seed, load))),
        );
        running
            .into_iter()
            .map(|it| it.join().expect("a client does not panic"))
            .sum::<io::Result<u64>>()
    })
    .map_err(|e| format!("{} failed: {e}", load.verb))?;
    let used =
        Vec::from_iter(cpu()?.iter().zip(&before).map(|(after, before)| after.since(before)));
    let per_request = |prefix: &str, combine: fn(f64, f64) -> f64| {
        let of_node = |node: &CpuTime| {
            node.threads
                .iter()
                .filter(|it| it.0.starts_with(prefix))
                .map(|it| *it.1)
                .fold(0.0, combine)
        };
        used.iter().map(of_node).sum::<f64>() * 1e6 / requests as f64
    };
    let workers = per_request("worker", |a, b| a + b);
    let [first, link, journal] =
        ["worker 0", "peers", "journal"].map(|it| per_request(it, f64::max));
    Ok(vec![workers, first, link, journal, CORES_PER_WORKER * workers / link.max(journal)])
}

/// Sends pipelines for one run, and returns the number of requests.
fn drive(mut client: Client, seed: u64, load: Load) -> io::Result<u64> {
    let Load { verb, value_bytes: bytes, is_tagged } = load;
    let (value, keys) =
        (bytes.map(|it| "v".repeat(it)), if verb == "PUBLISH" { WORKERS as u64 } else { KEYS });
    let (begun, mut requests) = (Instant::now(), 0);
    while begun.elapsed() < RUN {
        let mut pipeline = Vec::new();
        let tag = mix(seed << 32 | requests) % TAGS;
        let prefix = match (verb, is_tagged) {
            ("PUBLISH", _) => String::new(),
            (_, true) => format!("{{{tag}}}"),
            _ => tag.to_string(),
        };
        for number in requests..requests + PIPELINE {
            let key = prefix.clone() + &key(mix(seed << 32 | number) % keys);
            write_request(
                &mut pipeline,
                &Vec::from_iter([verb, &key].into_iter().chain(value.as_deref())),
            );
        }
        client.send(&pipeline)?;
        for _ in 0..PIPELINE {
            if let Value::Error(text) = client.receive()? {
                return Err(io::Error::other(text));
            }
        }
        requests += PIPELINE;
    }
    Ok(requests)
}
