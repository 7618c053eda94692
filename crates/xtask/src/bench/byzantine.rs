//! The `byzantine` family: a byzantine space beside a strong one, in a cluster of five nodes.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use super::client::{key, load};
use super::drive::{Action, Driver};
use super::families::Plan;
use super::growth::Nodes;
use super::report::{Cell, Competitor, Goal, Metric, Section};
use super::session::Protocol;
use super::stats::{Better, order, summary};
use crate::Outcome;

const NODES: usize = 5;
const KEYS: u64 = 100_000;
const PIPELINED_KEYS: u64 = 300_000;
const TIME: Duration = Duration::from_secs(3);

/// Each system's name and guarantee, and the prefix of its byzantine space. The load's is `key:`.
const SYSTEMS: [(&str, &str, Option<&str>); 3] = [
    ("Byzantine", "on three disks of four, one of which may lie", Some("key:")),
    ("Strong", "on two disks of three", None),
    ("Neighbour", "on two disks of three", Some("idle:")),
];

const WORKS: [&str; 3] =
    ["SET 64 B, 1 client", "SET 64 B, 64 clients", "SET 64 B, 4 pipelines of 512"];

/// Measures each system in turn, on a new cluster.
pub(crate) fn byzantine(plan: &Plan<'_>) -> Outcome<Section> {
    let mut cells = WORKS.map(|work| Cell {
        work: work.into(),
        values: vec![Vec::new(); SYSTEMS.len()],
        threads_us: Vec::new(),
        goals: Vec::new(),
    });
    cells[1].goals.push(Goal::Ratio { metric: 0, system: 1, at_least: 0.25 });
    let mut pauses = [[(); 2]; 2].map(|both| both.map(|()| Vec::new()));
    for round in 0..plan.runs {
        for system in order(round, SYSTEMS.len()) {
            let (name, _, prefix) = SYSTEMS[system];
            plan.progress("byzantine", &format!("round {}/{}: {name}", round + 1, plan.runs));
            let directory = plan.run_directory.join(format!("byzantine-{round}-{system}"));
            let mut nodes = Nodes::start(&plan.programs.subject, directory)?;
            nodes.grow_to(NODES)?;
            prefix.map(|prefix| create(plan, &nodes, prefix)).transpose()?;
            for (cell, rate) in cells.iter_mut().zip(rates(plan, nodes.ports()[0])?) {
                cell.values[system].push(Some(vec![rate]));
            }
            for (times, signal) in
                pauses.get_mut(system).into_iter().flatten().zip(["-STOP", "-KILL"])
            {
                times.push(pause_ms(plan, &nodes, signal)?);
            }
        }
    }
    let notes = SYSTEMS.iter().zip(&pauses).filter_map(|((name, ..), [frozen, killed])| {
        Some(format!(
            "{name}: writes pause for {:.0} ms after `kill -9` of a leader, and {:.0} ms after it goes mute (`SIGSTOP`).",
            summary(killed)?.median,
            summary(frozen)?.median
        ))
    });
    Ok(Section {
        id: "byzantine",
        title: "Byzantine spaces",
        method: "Five nodes share one machine, and clients use the first. *Byzantine* has four replicas \
                 behind that gateway. *Strong* has three replicas and tolerates no liar. *Neighbour* is \
                 the strong space while the nodes also host an idle byzantine one. All sync before they reply, so only their durability is equal."
            .into(),
        metrics: vec![Metric { name: "ops/s", better: Better::Higher, decimals: 0, compared: true }],
        notes: notes.collect(),
        systems: SYSTEMS
            .map(|(name, guarantee, _)| Competitor { name: name.into(), guarantee, equal: true })
            .into(),
        pairs: Vec::new(),
        cells: cells.into(),
    })
}

fn create(plan: &Plan<'_>, nodes: &Nodes<'_>, prefix: &str) -> Outcome<()> {
    let (ports, file) = (nodes.ports(), plan.run_directory.join("charter.toml"));
    let words = ["space", "create", "bench", "--prefix", prefix, "--consistency", "byzantine"];
    let writer = format!("127.0.0.1:{}", ports[0]);
    let words = [&words[..], &["--writers", &writer]].concat();
    fs::write(&file, quorate(plan, ports[0], &words)?).map_err(|error| error.to_string())?;
    for port in ports {
        quorate(plan, port, &["space", "accept", &file.to_string_lossy()])?;
    }
    nodes.ask(0, &["SET", prefix, "ready"]).map(drop)
}

/// Returns the writes per second of [`WORKS`].
fn rates(plan: &Plan<'_>, port: u16) -> Outcome<[f64; 3]> {
    let [one, many] = [1, 64].map(|clients| -> Outcome<f64> {
        let mut driver = Driver::connect(Protocol::Resp, &[port], clients)?;
        let driven = driver.run(Action::Put, KEYS, TIME / plan.divide as u32)?;
        Ok(driven.requests as f64 / driven.seconds)
    });
    let (keys, begun) = (plan.scaled(PIPELINED_KEYS), Instant::now());
    load(port, keys)?;
    Ok([one?, many?, keys as f64 / begun.elapsed().as_secs_f64()])
}

/// Signals a leader, and returns the longest wait among the next writes, which cover all shards.
fn pause_ms(plan: &Plan<'_>, nodes: &Nodes<'_>, signal: &str) -> Outcome<f64> {
    // Lets the cluster recover, and the status catch up with the leader, which an idle space keeps.
    std::thread::sleep(TIME);
    let leader = nodes.pids().nth(leader(plan, nodes)?).expect("it is a node").to_string();
    let send = |signal: &str| {
        Command::new("kill").args([signal, &leader]).status().map_err(|e| e.to_string())
    };
    send(signal)?;
    let mut longest = Duration::ZERO;
    let mut last = Instant::now();
    for index in 0..200 {
        nodes.ask(0, &["SET", &key(index), "after"])?;
        longest = longest.max(std::mem::replace(&mut last, Instant::now()).elapsed());
    }
    send("-CONT")?;
    Ok(longest.as_secs_f64() * 1e3)
}

/// Returns the byzantine space's leader, or else the last node that leads a shard.
fn leader(plan: &Plan<'_>, nodes: &Nodes<'_>) -> Outcome<usize> {
    let status = quorate(plan, nodes.ports()[0], &["status", "--json"])?;
    let status: serde_json::Value = serde_json::from_str(&status).map_err(|e| e.to_string())?;
    let leads = |at: &usize| match status["byzantine"].get(0) {
        Some(space) => space["status"]["leader"] == format!("node-{}", at + 1),
        None => format!("{:?}", nodes.ask(*at, &["QUORATE", "SHARDS"])).contains("=leader"),
    };
    (1..NODES).rfind(leads).ok_or_else(|| "found no leader".into())
}

/// Returns the output of a subcommand. `status` prints it even if it fails.
fn quorate(plan: &Plan<'_>, port: u16, words: &[&str]) -> Outcome<String> {
    let mut command = Command::new(&plan.programs.subject.path);
    let output = command.args(words).args(["--at", &port.to_string()]).output();
    let output = output.map_err(|error| error.to_string())?;
    if output.stdout.is_empty() {
        return Err(format!("{}: {}", words.join(" "), String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
