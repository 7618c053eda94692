//! The `capacity` family: CPU and disk writes per request, beside the planner's predictions.

use std::io;
use std::process::Command;
use std::time::Duration;

use quorate_resp::{Value, write_request};

use super::client::{Client, key, mix};
use super::families::Plan;
use super::growth::Nodes;
use super::machine::CpuTime;
use super::report::{Cell, Competitor, Metric, Section};
use super::stats::Better;
use crate::Outcome;

/// Each size of value, and the requests of a run.
const SIZES: [(usize, u64); 3] = [(200, 200_000), (10 << 10, 20_000), (100 << 10, 2_000)];
const CLIENTS: u64 = 50;

/// Values are cut from random bytes, of which there are too many to compress.
const NOISE_BYTES: u64 = 8 << 20;

/// Flushes and compactions count towards the writes that caused them.
const DRAIN: Duration = Duration::from_secs(3);

pub(crate) fn capacity(plan: &Plan<'_>) -> Outcome<Section> {
    let program = &plan.programs.subject;
    let mut cells = Vec::new();
    plan.progress("capacity", "quorate plan --measure");
    let measured = measured_assumptions(plan)?;
    for (count, place) in [(1, "one node"), (3, "three nodes")] {
        for (bytes, requests) in SIZES {
            let work = format!("{bytes} B, {place}");
            plan.progress("capacity", &work);
            let mut nodes = Nodes::start(
                program,
                plan.run_directory.join(format!("capacity-{count}-{bytes}")),
            )?;
            if count > 1 {
                nodes.grow_to(count)?;
            }
            let requests = plan.scaled(requests).next_multiple_of(CLIENTS);
            let planned = |is_write, flags| predict(plan, count, bytes, is_write, flags);
            let [write, read] = [planned(true, "")?, planned(false, "")?];
            let [own_write, own_read] = [planned(true, &measured)?, planned(false, &measured)?];
            let round = |round| {
                let keys = round as u64 * requests..(round as u64 + 1) * requests;
                let (set, get) =
                    (measure(&nodes, &keys, Some(bytes))?, measure(&nodes, &keys, None)?);
                Ok(Some(vec![
                    set[0],
                    own_write[0],
                    write[0],
                    get[0],
                    own_read[0],
                    read[0],
                    set[1],
                    write[1],
                ]))
            };
            let rounds = (0..plan.runs).map(round).collect::<Outcome<_>>()?;
            cells.push(Cell {
                work,
                values: vec![rounds],
                threads_us: Vec::new(),
                goals: Vec::new(),
            });
        }
    }
    let names = [
        "CPU µs/SET",
        "planned",
        "by default",
        "CPU µs/GET",
        "planned",
        "by default",
        "disk bytes/SET",
        "planned",
    ];
    Ok(Section {
        id: "capacity",
        title: "Capacity",
        method: format!(
            "{CLIENTS} clients store random values under new keys and read them, without pipelining. \
             Figures are summed over the nodes, and stand beside those of `quorate plan`: after one earlier \
             `--measure`, and by default."
        ),
        metrics: names
            .map(|name| Metric { name, better: Better::Lower, decimals: 0, compared: false })
            .into(),
        systems: vec![Competitor {
            name: program.name.clone(),
            guarantee: "on disk before the reply",
            equal: true,
        }],
        pairs: Vec::new(),
        cells,
        notes: Vec::new(),
    })
}

/// Runs `quorate plan --json` with these further flags.
fn report(plan: &Plan<'_>, flags: &str) -> Outcome<serde_json::Value> {
    let output = Command::new(&plan.programs.subject.path)
        .args(["plan", "--json"])
        .args(flags.split_whitespace())
        .env("TMPDIR", plan.run_directory)
        .output()
        .map_err(|e| e.to_string())?;
    serde_json::from_slice(&output.stdout).map_err(|e| format!("plan {flags}: {e}"))
}

/// Returns the flags that repeat the CPU figures of `--measure`.
fn measured_assumptions(plan: &Plan<'_>) -> Outcome<String> {
    let report = report(plan, "--measure")?;
    let all = report["assumptions"].as_array().ok_or(format!("plan --measure: {report}"))?;
    let pairs = all.iter().filter_map(|it| it["name"].as_str().zip(it["value"].as_str()));
    let flags = pairs
        .filter(|it| it.0.contains("_cpu"))
        .map(|(name, value)| format!("--assume {name}={value}"));
    Ok(Vec::from_iter(flags).join(" "))
}

/// Returns the planner's CPU microseconds and disk bytes for one request per second.
fn predict(
    plan: &Plan<'_>,
    nodes: usize,
    bytes: usize,
    is_write: bool,
    flags: &str,
) -> Outcome<[f64; 2]> {
    let survives = if nodes > 1 { "node" } else { "nothing" };
    let (writes, reads) = (u8::from(is_write), u8::from(!is_write));
    let line = format!(
        "--survive {survives} --value-size {bytes} --writes {writes} --reads {reads} {flags}"
    );
    let report = report(plan, &line)?;
    // The planner divides reads among the nodes that survive.
    let nodes = if is_write { nodes } else { (nodes - 1).max(1) } as f64;
    let figure = |name| {
        report["machines"][0]["peak"][name]
            .as_f64()
            .map(|it| it * nodes)
            .ok_or(format!("{line}: no {name}"))
    };
    Ok([figure("busy_cores")? * 1e6, figure("disk_write_gb_per_s")? * f64::from(1 << 30)])
}

/// Returns the CPU microseconds and disk bytes per request.
fn measure(
    nodes: &Nodes<'_>,
    keys: &std::ops::Range<u64>,
    value_bytes: Option<usize>,
) -> Outcome<[f64; 2]> {
    let noise = Vec::from_iter((0..NOISE_BYTES / 8).flat_map(|n| mix(n).to_le_bytes()));
    let drive = |port, first: u64| {
        let mut client = Client::connect(port)?;
        for number in (keys.start + first..keys.end).step_by(CLIENTS as usize) {
            let (key, mut request) = (key(mix(number) >> 28), Vec::new());
            match value_bytes {
                Some(bytes) => write_request(
                    &mut request,
                    &[
                        b"SET",
                        key.as_bytes(),
                        &noise[mix(number) as usize % (noise.len() - bytes)..][..bytes],
                    ],
                ),
                None => write_request(&mut request, &["GET", &key]),
            }
            client.send(&request)?;
            if let reply @ (Value::Error(_) | Value::Null) = client.receive()? {
                return Err(io::Error::other(format!("{reply:?}")));
            }
        }
        Ok(())
    };
    let before = totals(nodes)?;
    std::thread::scope(|scope| {
        let clients = nodes.ports().into_iter().cycle().zip(0..CLIENTS);
        let running =
            Vec::from_iter(clients.map(|(port, first)| scope.spawn(move || drive(port, first))));
        running.into_iter().try_for_each(|it| it.join().expect("a client does not panic"))
    })
    .map_err(|e| format!("a request failed: {e}"))?;
    if value_bytes.is_some() {
        std::thread::sleep(DRAIN);
    }
    let after = totals(nodes)?;
    Ok([0, 1].map(|at| (after[at] - before[at]) / (keys.end - keys.start) as f64))
}

fn totals(nodes: &Nodes<'_>) -> Outcome<[f64; 2]> {
    nodes.pids().try_fold([0.0; 2], |[cpu_us, bytes], pid| {
        let io = std::fs::read_to_string(format!("/proc/{pid}/io"))
            .map_err(|e| format!("no I/O counters: {e}"))?;
        let written =
            io.lines().find_map(|it| it.strip_prefix("write_bytes: ")?.parse::<f64>().ok());
        Ok([
            cpu_us + 1e6 * CpuTime::of(pid)?.threads.values().sum::<f64>(),
            bytes + written.ok_or("no write_bytes")?,
        ])
    })
}
