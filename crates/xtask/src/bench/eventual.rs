//! The `eventual` family: three distant replicas of an eventual space, compared with a standalone
//! node and with Redis and two equally distant replicas.

use std::thread;
use std::time::{Duration, Instant};

use quorate_resp::Value;

use super::client::{Client, info_field, load};
use super::drive::{Action, Driver};
use super::families::Plan;
use super::growth::{Nodes, Shards};
use super::machine::CpuTime;
use super::report::{Cell, Competitor, Metric, Section, grouped};
use super::servers::relay_to;
use super::servers::{Guarantee, Program, Server, System};
use super::session::Protocol;
use super::stats::{Better, order, summary};
use crate::Outcome;
use quorate_rig::Relay;

/// The one-way delay between regions.
const DELAY: Duration = Duration::from_millis(40);
const KEYS: u64 = 100_000;
const CHANGED_KEYS: u64 = 1_000_000;
const TIME: Duration = Duration::from_secs(4);
/// Writes whose replication lag is measured.
const PROBES: u64 = 50;
const POLL: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(300);

const WORKS: [(&str, Action, usize); 3] = [
    ("SET 64 B, 1 client", Action::Put, 1),
    ("SET 64 B, 64 clients", Action::Put, 64),
    ("GET 64 B, 64 clients", Action::Get, 64),
];

/// One of the systems, running.
enum Setup<'a> {
    Eventual(Nodes<'a>),
    /// The first takes the writes, and the others follow it through the relay.
    Servers(Vec<Server>, Option<Relay>),
}

/// Measures each system in turn.
pub(crate) fn eventual(plan: &Plan<'_>) -> Outcome<Section> {
    let (subject, redis) = (&plan.programs.subject, plan.programs.all().nth(1));
    let mut names = vec!["Eventual".to_owned(), "Standalone".to_owned()];
    names.extend(redis.map(|redis| redis.name.clone()));
    let cell = |(work, ..): &(&str, Action, usize)| Cell {
        work: (*work).into(),
        values: vec![Vec::new(); names.len()],
        threads_us: Vec::new(),
        goals: Vec::new(),
    };
    let mut cells: Vec<Cell> = WORKS.iter().map(cell).collect();
    let (keys, changed) = (plan.scaled(KEYS), plan.scaled(CHANGED_KEYS));
    let mut lags = vec![[Vec::new(), Vec::new()]; names.len()];
    for round in 0..plan.runs {
        for system in order(round, names.len()) {
            let at = format!("round {}/{}: {}", round + 1, plan.runs, names[system]);
            plan.progress("eventual", &at);
            let setup = match (system, redis) {
                (0, _) => Setup::eventual(plan, round)?,
                (2, Some(redis)) => Setup::servers(plan, redis, 2)?,
                _ => Setup::servers(plan, subject, 0)?,
            };
            let (ports, pid) = setup.ports_and_first_pid();
            load(ports[0], keys)?;
            wait_for_keys(&ports, keys)?;
            for (cell, (_, action, clients)) in cells.iter_mut().zip(WORKS) {
                let mut driver = Driver::connect(Protocol::Resp, &ports[..1], clients)?;
                let before = CpuTime::of(pid)?.total;
                let driven = driver.run(action, keys, TIME / plan.divide as u32)?;
                let (requests, cpu) = (driven.requests as f64, CpuTime::of(pid)?.total - before);
                cell.values[system]
                    .push(Some(vec![requests / driven.seconds, cpu * 1e6 / requests]));
            }
            if ports.len() > 1 {
                lags[system][0].push(visible_after_ms(&ports)?);
                setup.set_partitioned(true);
                load(ports[0], changed)?;
                setup.set_partitioned(false);
                lags[system][1].push(wait_for_keys(&ports, changed)?);
            }
        }
    }
    let note = |(name, [visible, equal]): (&String, &[Vec<f64>; 2])| {
        Some(format!(
            "{name}: replication lag {:.0} ms; {} keys written during a partition converge \
             {:.1} s after it heals.",
            summary(visible)?.median,
            grouped(changed as f64, 0),
            summary(equal)?.median
        ))
    };
    let guarantee = Guarantee::Synced.words();
    Ok(Section {
        id: "eventual",
        title: "Eventual spaces",
        method: format!(
            "*Eventual* is three nodes with a one-way delay of {} ms; clients use the first. \
             Redis has two read-only replicas with the same delay. Each system replies once its \
             first node has synced the write. All nodes share one machine.",
            DELAY.as_millis()
        ),
        metrics: vec![
            Metric { name: "ops/s", better: Better::Higher, decimals: 0, compared: true },
            Metric {
                name: "CPU µs/request of the first",
                better: Better::Lower,
                decimals: 1,
                compared: true,
            },
        ],
        notes: names.iter().zip(&lags).filter_map(note).collect(),
        systems: names
            .into_iter()
            .map(|name| Competitor { name, guarantee, equal: true })
            .collect(),
        pairs: Vec::new(),
        cells,
    })
}

impl<'a> Setup<'a> {
    fn eventual(plan: &Plan<'a>, round: usize) -> Outcome<Self> {
        let directory = plan.run_directory.join(format!("eventual-{round}"));
        let mut nodes =
            Nodes::start_with(&plan.programs.subject, directory, Shards::Ranges, Some(DELAY))?;
        nodes.grow_to(3)?;
        let create = "QUORATE SPACE CREATE keys PREFIX key: CONSISTENCY eventual";
        nodes.ask(0, &Vec::from_iter(create.split(' ')))?;
        // Adds no node: waits for the cluster to converge with the new space.
        nodes.grow_to(3)?;
        Ok(Self::Eventual(nodes))
    }

    fn servers(plan: &Plan<'_>, program: &Program, replicas: usize) -> Outcome<Self> {
        let start =
            |_| Server::start(&System::steady(program, Guarantee::Synced), plan.run_directory);
        let servers = (0..=replicas).map(start).collect::<Outcome<Vec<_>>>()?;
        if replicas == 0 {
            return Ok(Self::Servers(servers, None));
        }
        let relay = relay_to(servers[0].port, DELAY)?;
        // Match Quorate's backlog, and start a full sync without delay.
        ask(servers[0].port, &["CONFIG", "SET", "repl-backlog-size", "256mb"])?;
        ask(servers[0].port, &["CONFIG", "SET", "repl-diskless-sync-delay", "0"])?;
        for replica in &servers[1..] {
            ask(replica.port, &["REPLICAOF", "127.0.0.1", &relay.address.port().to_string()])?;
            wait_until("timed out waiting for a replica to connect", || {
                let Value::Bulk(info) = ask(replica.port, &["INFO"])? else { return Ok(false) };
                Ok(info_field(&String::from_utf8_lossy(&info), "master_link_status") == Some("up"))
            })?;
        }
        Ok(Self::Servers(servers, Some(relay)))
    }

    fn ports_and_first_pid(&self) -> (Vec<u16>, u32) {
        match self {
            Self::Eventual(nodes) => (nodes.ports(), nodes.pids().next().expect("there are three")),
            Self::Servers(all, _) => (all.iter().map(|it| it.port).collect(), all[0].pid()),
        }
    }

    fn set_partitioned(&self, is_partitioned: bool) {
        match self {
            Self::Eventual(nodes) => {
                nodes.relays.iter().for_each(|relay| relay.set_partitioned(is_partitioned));
            }
            Self::Servers(_, relay) => {
                relay.iter().for_each(|relay| relay.set_partitioned(is_partitioned));
            }
        }
    }
}

/// Returns the median time from a write's reply at the first node until the second has it.
fn visible_after_ms(ports: &[u16]) -> Outcome<f64> {
    let (key, mut times) = (super::client::key(0), Vec::new());
    let mut there = Client::connect(ports[1]).map_err(|error| error.to_string())?;
    for probe in (0..PROBES).map(|probe| probe.to_string()) {
        ask(ports[0], &["SET", &key, &probe])?;
        let shows = || {
            let reply = there.ask(&["GET", &key]).map_err(|error| error.to_string())?;
            Ok(reply == Value::Bulk(probe.clone().into_bytes()))
        };
        times.push(wait_until("timed out waiting for a write to replicate", shows)? * 1e3);
    }
    Ok(summary(&times).map_or(f64::NAN, |times| times.median))
}

/// Waits until every node has `keys` keys, and returns the seconds taken.
fn wait_for_keys(ports: &[u16], keys: u64) -> Outcome<f64> {
    wait_until("timed out waiting for the keys to replicate", || {
        thread::sleep(20 * POLL);
        Ok(ports.iter().all(|port| ask(*port, &["DBSIZE"]) == Ok(Value::Int(keys as i64))))
    })
}

/// Polls `is_true` and returns the seconds taken.
fn wait_until(complaint: &str, mut is_true: impl FnMut() -> Outcome<bool>) -> Outcome<f64> {
    let begun = Instant::now();
    while !is_true()? {
        if begun.elapsed() > TIMEOUT {
            return Err(complaint.into());
        }
        thread::sleep(POLL);
    }
    Ok(begun.elapsed().as_secs_f64())
}

fn ask(port: u16, words: &[&str]) -> Outcome<Value> {
    match Client::connect(port).and_then(|mut client| client.ask(words)) {
        Ok(Value::Error(error)) => Err(format!("{}: {error}", words.join(" "))),
        reply => reply.map_err(|error| format!("{}: {error}", words.join(" "))),
    }
}
