//! The throughput families: durable writes, relaxed reads and writes, other commands, scripts, TLS.
//!
//! All systems of a family are up at once with the same keys loaded. For each workload each
//! system has a warm-up run; then the rounds follow, one run of each system in a round, in a
//! rotating order, with dirty pages written back before each run.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_resp::Value;

use super::client::{self, Client};
use super::load::{Generator, KEYS, Run, Sample, Traffic, with_64_byte_values};
use super::machine::write_back;
use super::report::{Cell, Competitor, Goal, Metric, Section, grouped, spread};
use super::servers::{Guarantee, Program, Programs, Server, System};
use super::stats::{Better, order, summary};
use crate::Outcome;

/// Settings shared by all families.
pub(crate) struct Plan<'a> {
    pub(crate) programs: &'a Programs,
    pub(crate) runs: usize,
    /// Divides every amount of work; 1 except for a smoke test.
    pub(crate) divide: u64,
    /// The initial number of values in `growth` and `backup`.
    pub(crate) values: u64,
    pub(crate) run_directory: &'a Path,
}

impl Plan<'_> {
    /// An amount of work, reduced in a smoke test.
    pub(crate) fn scaled(&self, amount: u64) -> u64 {
        (amount / self.divide).max(1000)
    }

    /// Prints a progress line.
    pub(crate) fn progress(&self, family: &str, text: &str) {
        eprintln!("[{family}] {text}");
    }
}

/// Above this median the report says that the machine was not idle. The kernel's own work for
/// sockets and disk is part of it.
const OTHERS_BUSY_LIMIT_PERCENT: f64 = 25.0;
/// Indexes into [`METRICS`].
pub(crate) const OPS: usize = 0;
pub(crate) const P99: usize = 2;
pub(crate) const CPU: usize = 3;
const OTHERS: usize = 5;
/// The columns of a throughput family.
pub(crate) const METRICS: [Metric; 6] = [
    Metric { name: "ops/s", better: Better::Higher, decimals: 0, compared: true },
    Metric { name: "p50 ms", better: Better::Lower, decimals: 2, compared: false },
    Metric { name: "p99 ms", better: Better::Lower, decimals: 2, compared: false },
    Metric { name: "server CPU µs/request", better: Better::Lower, decimals: 2, compared: true },
    Metric { name: "generator busy %", better: Better::Lower, decimals: 0, compared: false },
    Metric { name: "others busy %", better: Better::Lower, decimals: 0, compared: false },
];

/// One number for each of [`METRICS`].
pub(crate) fn metrics_of(sample: &Sample) -> Vec<f64> {
    vec![
        sample.ops_per_second,
        sample.p50_ms,
        sample.p99_ms,
        sample.cpu_us,
        sample.generator_busy_percent,
        sample.others_busy_percent,
    ]
}

struct Work {
    name: String,
    run: Run,
    wanted: Vec<Wanted>,
}

/// How many times better than a peer the subject should be, in one of [`METRICS`].
#[derive(Clone, Copy)]
struct Wanted(Peer, usize, f64);

#[derive(Clone, Copy)]
enum Peer {
    Redis,
    Valkey,
    /// The subject itself, without TLS.
    Plain,
}

/// A script, and its SHA-1.
type Script = (&'static str, &'static str);
const ONE_CALL: Script =
    ("return redis.call('GET', KEYS[1])", "d3c21d0c2b9ca22f82737626a27bcaf5d288f99f");
const FIVE_CALLS: Script = (
    "for i = 1, 2 do redis.call('SET', KEYS[1], redis.call('GET', KEYS[1]) or '') end \
     return redis.call('STRLEN', KEYS[1])",
    "6f633ede3d7a584cde0ed62652de22409550a105",
);

/// A list to read from, for LRANGE.
const LIST_KEY: &str = "mylist";
const LIST_LENGTH: i64 = 200;

/// Durable SETs: every write on disk before its reply.
pub(crate) fn durable(plan: &Plan<'_>, generator: &Generator) -> Outcome<Section> {
    let work = |clients, requests, wanted: Option<f64>| Work {
        name: format!("SET 64 B, {clients} client{}", if clients == 1 { "" } else { "s" }),
        run: Run {
            traffic: with_64_byte_values("set"),
            requests: plan.scaled(requests),
            clients,
            pipeline: 1,
        },
        wanted: wanted.map(|times| Wanted(Peer::Redis, OPS, times)).into_iter().collect(),
    };
    let large = Work {
        name: "SET 1 KiB, 64 clients".into(),
        run: Run { traffic: Traffic::Test("set", 1024), ..work(64, 150_000, None).run },
        wanted: vec![Wanted(Peer::Valkey, OPS, 1.2)],
    };
    let works =
        [work(1, 15_000, None), work(64, 200_000, Some(1.3)), work(256, 250_000, Some(1.3)), large];
    let method = format!("SET on {} random keys, without pipelining.", grouped(KEYS as f64, 0));
    throughput(plan, generator, "durable", "Durable writes", method, Guarantee::Synced, &works)
}

/// SET and GET with disk writes about a second behind.
pub(crate) fn relaxed(plan: &Plan<'_>, generator: &Generator) -> Outcome<Section> {
    let mut works = Vec::new();
    for test in ["set", "get"] {
        // With one request in flight, 0.9 of Valkey's CPU.
        for (pipeline, requests, over_redis, over_valkey) in [
            (1, 150_000, 1.0, Wanted(Peer::Valkey, CPU, 1.0 / 0.9)),
            (16, 2_000_000, 1.3, Wanted(Peer::Valkey, OPS, 1.4)),
            (64, 3_000_000, 1.5, Wanted(Peer::Valkey, OPS, 1.0)),
        ] {
            works.push(Work {
                name: format!("{} 64 B, pipeline {pipeline}", test.to_uppercase()),
                run: Run {
                    traffic: with_64_byte_values(test),
                    requests: plan.scaled(requests),
                    clients: 50,
                    pipeline,
                },
                wanted: vec![Wanted(Peer::Redis, OPS, over_redis), over_valkey],
            });
        }
    }
    let method = format!(
        "SET and GET of 64-byte values on {} random keys, 50 clients. At pipeline 1 the load \
         generator is the bottleneck, so compare server CPU.",
        grouped(KEYS as f64, 0)
    );
    let guarantee = Guarantee::WithinSecond;
    throughput(plan, generator, "relaxed", "Relaxed reads and writes", method, guarantee, &works)
}

/// redis-benchmark's own tests of other types.
pub(crate) fn commands(plan: &Plan<'_>, generator: &Generator) -> Outcome<Section> {
    /// redis-benchmark's own default value size.
    const BYTES: usize = 3;
    // LRANGE is spelled out, as `-t lrange_100` would push as often as it reads.
    let tests = [
        ("INCR", Traffic::Test("incr", BYTES), 100_000, 2_000_000),
        ("HSET", Traffic::Test("hset", BYTES), 100_000, 1_500_000),
        ("LPUSH", Traffic::Test("lpush", BYTES), 100_000, 2_000_000),
        ("ZADD", Traffic::Test("zadd", BYTES), 100_000, 500_000),
        ("LRANGE_100", Traffic::Command(&["LRANGE", LIST_KEY, "0", "99"]), 60_000, 200_000),
        ("MSET (10 keys)", Traffic::Test("mset", BYTES), 60_000, 300_000),
    ];
    let mut works = Vec::new();
    for (name, traffic, single, piped) in tests {
        for (pipeline, requests) in [(1, single), (16, piped)] {
            let mut wanted = vec![Wanted(Peer::Redis, OPS, 1.0)];
            if pipeline > 1 && ["HSET", "LPUSH", "ZADD"].contains(&name) {
                wanted.push(Wanted(Peer::Valkey, CPU, 1.0 / 0.8));
            }
            works.push(Work {
                name: format!("{name}, pipeline {pipeline}"),
                run: Run { traffic, requests: plan.scaled(requests), clients: 50, pipeline },
                wanted,
            });
        }
    }
    let method = format!(
        "redis-benchmark's own tests with {BYTES}-byte values and `-r {KEYS}`, 50 clients. The \
         list, the hash and the sorted set are one key each; LRANGE reads 100 elements."
    );
    let guarantee = Guarantee::WithinSecond;
    throughput(plan, generator, "commands", "Other commands", method, guarantee, &works)
}

/// Lua scripts, called by their SHA-1.
pub(crate) fn scripts(plan: &Plan<'_>, generator: &Generator) -> Outcome<Section> {
    const KEY: &str = "key:__rand_int__";
    let tests = [
        ("one call", Traffic::Command(&["EVALSHA", ONE_CALL.1, "1", KEY]), 400_000),
        ("five calls", Traffic::Command(&["EVALSHA", FIVE_CALLS.1, "1", KEY]), 200_000),
    ];
    let mut works = Vec::new();
    for (name, traffic, piped) in tests {
        for (pipeline, requests) in [(1, 80_000), (16, piped)] {
            works.push(Work {
                name: format!("{name}, pipeline {pipeline}"),
                run: Run { traffic, requests: plan.scaled(requests), clients: 50, pipeline },
                wanted: vec![Wanted(Peer::Redis, CPU, 1.0)],
            });
        }
    }
    let method = format!(
        "`EVALSHA` on one of {} keys with 64-byte values, 50 clients. One call is a GET; five \
         are two GETs, two SETs and STRLEN.",
        grouped(KEYS as f64, 0)
    );
    throughput(plan, generator, "scripts", "Scripts", method, Guarantee::WithinSecond, &works)
}

/// Compares Quorate with and without TLS.
pub(crate) fn tls(plan: &Plan<'_>, generator: &Generator) -> Outcome<Section> {
    let mut works = Vec::new();
    for test in ["set", "get"] {
        for (pipeline, requests) in [(1, 100_000), (16, 1_000_000)] {
            let traffic = with_64_byte_values(test);
            works.push(Work {
                name: format!("{} 64 B, pipeline {pipeline}", test.to_uppercase()),
                run: Run { traffic, requests: plan.scaled(requests), clients: 50, pipeline },
                wanted: vec![Wanted(Peer::Plain, OPS, 0.85), Wanted(Peer::Plain, CPU, 0.85)],
            });
        }
    }
    let plain = System::steady(&plan.programs.subject, Guarantee::WithinSecond);
    let systems = [(System { tls: true, ..plain }, "TLS"), (plain, "plain text")];
    let named = |&(system, name): &(System<'_>, &str)| Competitor {
        name: name.into(),
        ..competitor(&system, system.guarantee)
    };
    let method = "As in *relaxed*, with and without TLS 1.3. The single-threaded load generator \
         also encrypts, and saturates its core at pipeline 1.";
    let section = empty_section("tls", "TLS", method.into(), systems.iter().map(named).collect());
    fill(plan, generator, section, &systems.map(|(system, _)| system), &works)
}

struct Contender<'a> {
    system: System<'a>,
    server: Server,
}

/// Compares Quorate with Redis and Valkey.
fn throughput(
    plan: &Plan<'_>,
    generator: &Generator,
    id: &'static str,
    title: &'static str,
    method: String,
    guarantee: Guarantee,
    works: &[Work],
) -> Outcome<Section> {
    let mut systems = same_guarantee(plan.programs.all(), guarantee);
    if guarantee != Guarantee::Synced {
        // Without a sync per write, the generator may be the bottleneck.
        systems.push(System::steady(&plan.programs.baseline, Guarantee::Nothing));
    }
    let competitors = systems.iter().map(|system| competitor(system, guarantee)).collect();
    fill(plan, generator, empty_section(id, title, method, competitors), &systems, works)
}

fn empty_section(
    id: &'static str,
    title: &'static str,
    method: String,
    systems: Vec<Competitor>,
) -> Section {
    let (pairs, cells, notes) = (Vec::new(), Vec::new(), Vec::new());
    Section { id, title, method, metrics: METRICS.to_vec(), systems, pairs, cells, notes }
}

/// Starts and loads the systems of a section, and measures all workloads on them.
fn fill(
    plan: &Plan<'_>,
    generator: &Generator,
    mut section: Section,
    systems: &[System<'_>],
    works: &[Work],
) -> Outcome<Section> {
    let id = section.id;
    let mut contenders = Vec::new();
    for &system in systems {
        plan.progress(id, &format!("loading {}", system.name()));
        let server = Server::start(&system, plan.run_directory)?;
        if system.guarantee != Guarantee::Nothing {
            prepare(&server, plan.scaled(KEYS)).map_err(|e| format!("{}: {e}", system.name()))?;
        }
        contenders.push(Contender { system, server });
    }
    for (index, work) in works.iter().enumerate() {
        plan.progress(id, &format!("workload {}/{}: {}", index + 1, works.len(), work.name));
        let goals = goals(plan.programs, work);
        let cell = measure(plan, generator, id, work, &mut contenders, goals, &mut section.notes);
        section.cells.push(cell);
    }
    section.notes.extend(disturbance(&section.cells));
    Ok(section)
}

/// Returns a warning if other programs used significant CPU during the runs.
pub(crate) fn disturbance(cells: &[Cell]) -> Option<String> {
    disturbance_in(cells, OTHERS)
}

/// Like [`disturbance`], for cells that have the CPU of other programs at index `metric`.
pub(crate) fn disturbance_in(cells: &[Cell], metric: usize) -> Option<String> {
    let rounds = cells.iter().flat_map(|cell| &cell.values).flatten().flatten();
    let others: Vec<f64> = rounds.map(|values| values[metric]).collect();
    let others = summary(&others).filter(|others| others.median > OTHERS_BUSY_LIMIT_PERCENT)?;
    Some(format!(
        "**the machine was not idle**: other programs used {} % of a core during the runs",
        spread(others, 0)
    ))
}

/// Runs all rounds of a workload. A system that rejects it is left out, with a note.
fn measure(
    plan: &Plan<'_>,
    generator: &Generator,
    id: &str,
    work: &Work,
    contenders: &mut [Contender<'_>],
    goals: Vec<Goal>,
    notes: &mut Vec<String>,
) -> Cell {
    let warm_up = Run { requests: (work.run.requests / 10).max(1000), ..work.run };
    let mut samples: Vec<Vec<Option<Sample>>> = vec![Vec::new(); contenders.len()];
    let mut able = vec![true; contenders.len()];
    for round in 0..=plan.runs {
        let run = if round == 0 { &warm_up } else { &work.run };
        for place in order(round, contenders.len()) {
            let contender = &mut contenders[place];
            let mut sample = None;
            if able[place] {
                write_back(plan.run_directory);
                match generator.run(&mut contender.server, run, contender.system.tls) {
                    Ok(measured) => sample = Some(measured),
                    Err(reason) => {
                        able[place] = false;
                        notes.push(format!(
                            "{} was not measured on {}: {reason}",
                            work.name,
                            contender.system.name()
                        ));
                    }
                }
            }
            if round == 0 {
                continue;
            }
            if let Some(sample) = &sample {
                let text = format!(
                    "round {round}/{}: {}: {:.0} ops/s, {:.2} µs CPU",
                    plan.runs,
                    contender.system.name(),
                    sample.ops_per_second,
                    sample.cpu_us
                );
                plan.progress(id, &text);
            }
            samples[place].push(sample);
        }
    }
    let to_metrics = |rounds: &Vec<Option<Sample>>| {
        rounds.iter().map(|sample| sample.as_ref().map(metrics_of)).collect()
    };
    Cell {
        work: work.name.clone(),
        values: samples.iter().map(to_metrics).collect(),
        threads_us: thread_medians(&samples[0]),
        goals,
    }
}

/// Median CPU per request of each thread, over the rounds in which it lived.
pub(crate) fn thread_medians(samples: &[Option<Sample>]) -> Vec<(String, f64)> {
    let mut by_name: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for (name, us) in samples.iter().flatten().flat_map(|sample| &sample.threads_us) {
        by_name.entry(name).or_default().push(*us);
    }
    let median = |values: &[f64]| summary(values).map_or(0.0, |s| s.median);
    by_name.into_iter().map(|(name, values)| (name.to_owned(), median(&values))).collect()
}

fn prepare(server: &Server, keys: u64) -> Outcome<()> {
    client::load(server.port, keys)?;
    let mut client = Client::connect(server.port).map_err(|e| format!("cannot connect: {e}"))?;
    for (script, sha) in [ONE_CALL, FIVE_CALLS] {
        match client.ask(&["SCRIPT", "LOAD", script]) {
            Ok(Value::Bulk(name)) if name == sha.as_bytes() => {}
            other => return Err(format!("SCRIPT LOAD answered {other:?}")),
        }
    }
    for expected in 1..=LIST_LENGTH {
        match client.ask(&["LPUSH", LIST_KEY, "VXK"]) {
            Ok(Value::Int(length)) if length == expected => {}
            other => return Err(format!("LPUSH answered {other:?}")),
        }
    }
    Ok(())
}

fn goals(programs: &Programs, work: &Work) -> Vec<Goal> {
    let place = |peer| match peer {
        Peer::Redis => programs.redis.as_ref().map(|_| 1),
        Peer::Valkey => programs.valkey.as_ref().map(|_| 1 + usize::from(programs.redis.is_some())),
        Peer::Plain => Some(1),
    };
    let goal = |&Wanted(peer, metric, at_least): &Wanted| {
        Some(Goal::Ratio { metric, system: place(peer)?, at_least })
    };
    work.wanted.iter().filter_map(goal).collect()
}

/// Labels a system for the report, noting whether its guarantee equals the subject's.
pub(crate) fn competitor(system: &System<'_>, subject_guarantee: Guarantee) -> Competitor {
    Competitor {
        name: system.name(),
        guarantee: system.guarantee.words(),
        equal: system.guarantee == subject_guarantee,
    }
}

/// Configures each program for the same guarantee.
pub(crate) fn same_guarantee<'a>(
    programs: impl Iterator<Item = &'a Program>,
    guarantee: Guarantee,
) -> Vec<System<'a>> {
    programs.map(|program| System::steady(program, guarantee)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_medians_skip_lost_rounds() {
        let sample = |us| Sample {
            ops_per_second: 1.0,
            p50_ms: 1.0,
            p99_ms: 1.0,
            cpu_us: us,
            threads_us: vec![("worker".into(), us)],
            generator_busy_percent: 1.0,
            others_busy_percent: 1.0,
        };
        let samples = [Some(sample(1.0)), None, Some(sample(5.0)), Some(sample(2.0))];
        assert_eq!(thread_medians(&samples), [("worker".to_owned(), 2.0)]);
    }
}
