//! The `ycsb` and `backlogs` families, whose data grows to ten times the memory.

mod backlog;
mod workload;

use std::fs::{self, File};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use super::client::load_large;
use super::families::{
    CPU, METRICS, Plan, competitor, disturbance, metrics_of, same_guarantee, thread_medians,
};
use super::load::Sample;
use super::machine::{CpuTime, cpu_of_machine, drop_page_cache, write_back};
use super::report::{Cell, Goal, Section, grouped};
use super::servers::{Guarantee, Server, System};
use super::stats::order;
use crate::Outcome;
use workload::{CLIENTS, Keys, PIPELINE, RECORD_BYTES, WORKLOADS, Workload, ZIPF_EXPONENT};

const GUARANTEE: Guarantee = Guarantee::WithinSecond;
/// The length of a run in a smoke test.
const QUICK: Duration = Duration::from_millis(100);
/// Longest wait for the compactions that follow loading.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);

/// An amount of data, and the cache that serves it.
struct Size {
    name: &'static str,
    keys: u64,
    cache_mib: u64,
    fits: bool,
    time: Duration,
}

const SMALL: Size = Size {
    name: "in memory",
    keys: 100_000,
    cache_mib: 512,
    fits: true,
    time: Duration::from_secs(1),
};
const LARGE: Size = Size {
    name: "10 × memory",
    keys: 10 * (128 << 20) / RECORD_BYTES as u64,
    cache_mib: 128,
    fits: false,
    time: Duration::from_secs(2),
};

/// Compares Quorate with Valkey and Kvrocks.
pub(crate) fn ycsb(plan: &Plan<'_>) -> Outcome<Section> {
    let systems = same_guarantee(plan.programs.with_kvrocks(), GUARANTEE);
    let mut cells = Vec::new();
    for size in [SMALL, LARGE] {
        let mut stage = Stage::load(plan, &systems, size, load_large)?;
        for workload in WORKLOADS {
            cells.push(stage.measure(workload)?);
        }
    }
    let [small, large] = [SMALL, LARGE].map(|size| {
        let (keys, seconds) = (grouped(plan.scaled(size.keys) as f64, 0), size.time.as_secs());
        format!("{keys} keys, a cache of {} MiB and {seconds} s per run", size.cache_mib)
    });
    Ok(Section {
        id: "ycsb",
        title: "YCSB",
        method: format!(
            "GET and SET of 1 KiB values, {CLIENTS} clients, pipeline {PIPELINE}. A has 50 % \
             writes, B 5 % and C none; keys are Zipfian ({ZIPF_EXPONENT}) unless uniform. *In \
             memory* has {small}; *10 × memory* has {large}."
        ),
        metrics: METRICS.to_vec(),
        systems: systems.iter().map(|system| competitor(system, GUARANTEE)).collect(),
        notes: disturbance(&cells).into_iter().collect(),
        pairs: Vec::new(),
        cells,
    })
}

/// Compares Quorate with Kvrocks on collections that outgrow the memory.
pub(crate) fn backlogs(plan: &Plan<'_>) -> Outcome<Section> {
    let mut systems = same_guarantee(plan.programs.with_kvrocks(), GUARANTEE);
    systems.retain(|system| !system.program.is_memory_only());
    let mut cells = Vec::new();
    for (name, keys) in [("1 × memory", 160_000), ("10 × memory", 1_600_000)] {
        let fill = |port, count| backlog::load(port, count).map_err(|error| error.to_string());
        let mut stage =
            Stage::load(plan, &systems, Size { name, keys, cache_mib: 16, ..LARGE }, fill)?;
        for workload in workload::BACKLOGS {
            cells.push(stage.measure(workload)?);
        }
    }
    Ok(Section {
        id: "backlogs",
        title: "Backlogs",
        method: format!(
            "A sorted set and a stream of 160,000 or 1,600,000 elements of 100 bytes, a cache of 16 MiB and 2 s \
             per run. A *poll* is one client's `ZRANGEBYSCORE … LIMIT 0 1`, `ZREM` and `ZADD`. The *capped stream* \
             gets `XADD MAXLEN` from {CLIENTS} clients, pipeline {PIPELINE}."
        ),
        metrics: METRICS.to_vec(),
        systems: systems.iter().map(|system| competitor(system, GUARANTEE)).collect(),
        notes: disturbance(&cells).into_iter().collect(),
        pairs: Vec::new(),
        cells,
    })
}

/// The systems, loaded with one size of data.
struct Stage<'a> {
    plan: &'a Plan<'a>,
    systems: &'a [System<'a>],
    /// `None` for a system that cannot hold the data.
    servers: Vec<Option<Server>>,
    size: Size,
    keys: Keys,
    /// Changes with every round, so that no run finds its keys cached by the one before.
    seed: u64,
}

impl<'a> Stage<'a> {
    fn load(
        plan: &'a Plan<'a>,
        systems: &'a [System<'a>],
        size: Size,
        fill: fn(u16, u64) -> Outcome<()>,
    ) -> Outcome<Self> {
        let keys = Keys::new(plan.scaled(size.keys));
        let load = |system: &System<'_>| {
            if !size.fits && system.program.is_memory_only() {
                return Ok(None);
            }
            plan.progress("ycsb", &format!("{}: loading {}", size.name, system.name()));
            let system = System { cache_mib: Some(size.cache_mib), ..*system };
            let server = Server::start(&system, plan.run_directory)?;
            fill(server.port, keys.count()).map_err(|e| format!("{}: {e}", system.name()))?;
            settle(&server).map(|()| Some(server))
        };
        let servers = systems.iter().map(load).collect::<Outcome<_>>()?;
        Ok(Self { plan, systems, servers, size, keys, seed: 0 })
    }

    /// Runs a warm-up and all rounds of a workload.
    fn measure(&mut self, workload: Workload) -> Outcome<Cell> {
        let work = format!("{}, {}", workload.name, self.size.name);
        let mut samples = vec![Vec::new(); self.systems.len()];
        for round in 0..=self.plan.runs {
            self.seed += 1;
            for place in order(round, self.systems.len()) {
                let name = format!("{work}: {}", self.systems[place].name());
                let sample = self.run(place, workload).map_err(|e| format!("{name}: {e}"))?;
                if round == 0 {
                    continue;
                }
                if let Some(Sample { ops_per_second, cpu_us, .. }) = &sample {
                    let text = format!("{name}: {ops_per_second:.0} ops/s, {cpu_us:.2} µs CPU");
                    self.plan
                        .progress("ycsb", &format!("round {round}/{}: {text}", self.plan.runs));
                }
                samples[place].push(sample);
            }
        }
        let to_metrics = |rounds: &Vec<Option<Sample>>| {
            rounds.iter().map(|sample| sample.as_ref().map(metrics_of)).collect()
        };
        let kvrocks = self.systems.iter().position(|system| system.program.is_kvrocks());
        let goal = kvrocks.map(|system| Goal::Ratio { metric: CPU, system, at_least: 1.0 });
        Ok(Cell {
            work,
            values: samples.iter().map(to_metrics).collect(),
            threads_us: thread_medians(&samples[0]),
            goals: goal.into_iter().collect(),
        })
    }

    fn run(&self, place: usize, workload: Workload) -> Outcome<Option<Sample>> {
        let Some(server) = &self.servers[place] else { return Ok(None) };
        write_back(self.plan.run_directory);
        if !self.size.fits {
            drop_page_cache(server.directory())?;
        }
        let time = if self.plan.divide > 1 { QUICK } else { self.size.time };
        let own = std::process::id();
        let before = (CpuTime::of(server.pid())?, CpuTime::of(own)?, cpu_of_machine());
        let run = || workload.run(server.port, &self.keys, self.seed, time);
        let is_kvrocks = self.systems[place].program.is_kvrocks();
        let driven = if is_kvrocks { syncing_wal(server.directory(), run) } else { run() }?;
        let cpu = CpuTime::of(server.pid())?.since(&before.0);
        let generator = CpuTime::of(own)?.since(&before.1).total;
        let others = cpu_of_machine() - before.2 - cpu.total - generator;
        let per_request = |seconds: f64| seconds * 1e6 / driven.requests as f64;
        Ok(Some(Sample {
            ops_per_second: driven.requests as f64 / driven.seconds,
            p50_ms: driven.p50_ms,
            p99_ms: driven.p99_ms,
            cpu_us: per_request(cpu.total),
            threads_us: cpu.threads.into_iter().map(|(n, s)| (n, per_request(s))).collect(),
            generator_busy_percent: 100.0 * generator / driven.seconds,
            others_busy_percent: (100.0 * others / driven.seconds).max(0.0),
        }))
    }
}

/// Waits until the server uses less than a tenth of a core.
fn settle(server: &Server) -> Outcome<()> {
    const STEP: Duration = Duration::from_millis(500);
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let before = CpuTime::of(server.pid())?;
        thread::sleep(STEP);
        let used = CpuTime::of(server.pid())?.since(&before).total;
        if used < STEP.as_secs_f64() / 10.0 || Instant::now() > deadline {
            return Ok(());
        }
    }
}

/// Syncs Kvrocks' write-ahead log every second during `work`. By itself it syncs each write or none.
fn syncing_wal<T>(directory: &Path, work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
                for entry in fs::read_dir(directory.join("db")).into_iter().flatten().flatten() {
                    if entry.path().extension().is_some_and(|extension| extension == "log") {
                        // The file may have been flushed and archived meanwhile.
                        let _ = File::open(entry.path()).and_then(|file| file.sync_data());
                    }
                }
            }
        });
        work()
    })
}
