//! The `applications` family: the transactions, scripts, pipelines and job queues of applications,
//! on one node and on three, each beside Valkey with the same durability.
//!
//! All systems are up at once, and one works at a time. [`mixes`] defines what [`clients`] send,
//! [`queues`] runs the job queues, and [`deployment`] starts the systems.

mod clients;
mod deployment;
mod mixes;
mod queues;

use std::time::Duration;

use super::cluster::observe;
use super::failover::RANGES;
use super::families::{Plan, disturbance_in};
use super::growth::Shards;
use super::machine::write_back;
use super::nodes::NODES;
use super::report::{Cell, Metric, Pair, Section, grouped};
use super::stats::{Better, geometric_mean, order};
use crate::Outcome;
use clients::Clients;
use deployment::Deployment;
use mixes::{CLIENTS, KEYS, MIXES, Mix};
use queues::{QUEUES, Queue, Workers};

/// Rounds without `--runs`: fewer than elsewhere, as there are many workloads and systems.
pub(super) const RUNS: usize = 3;
const ID: &str = "applications";
/// Indexes of the systems, as [`start`] returns them.
const DEFAULT_CLUSTER: usize = 4;
const SHARDED_CLUSTER: usize = 5;
const PAIRS: [Pair; 4] = [
    Pair { subject: 1, peer: 0 },
    Pair { subject: 2, peer: 0 },
    Pair { subject: DEFAULT_CLUSTER, peer: 3 },
    Pair { subject: SHARDED_CLUSTER, peer: 3 },
];
/// Job queues have only the first two.
const METRICS: [Metric; 6] = [
    Metric { name: "ops/s", better: Better::Higher, decimals: 0, compared: true },
    Metric { name: "server CPU µs/op", better: Better::Lower, decimals: 1, compared: false },
    Metric { name: "p99 ms", better: Better::Lower, decimals: 2, compared: false },
    Metric { name: "retries/op", better: Better::Lower, decimals: 2, compared: false },
    Metric { name: "generator busy %", better: Better::Lower, decimals: 0, compared: false },
    Metric { name: "others busy %", better: Better::Lower, decimals: 0, compared: false },
];
const OTHERS: usize = 5;

/// How long the parts last.
#[derive(Clone, Copy)]
struct Times {
    /// The load on the default cluster before anything is measured.
    load: Duration,
    warm_up: Duration,
    run: Duration,
}

const TIMES: Times = Times {
    load: Duration::from_secs(60),
    warm_up: Duration::from_millis(100),
    run: Duration::from_millis(800),
};
const QUICK_TIMES: Times = Times {
    load: Duration::from_secs(2),
    warm_up: Duration::from_millis(10),
    run: Duration::from_millis(100),
};

/// Measures the command mixes, and then the job queues, which empty the systems.
pub(crate) fn applications(plan: &Plan<'_>) -> Outcome<Section> {
    let times = if plan.divide > 1 { QUICK_TIMES } else { TIMES };
    let systems = start(plan)?;
    let mut family = Family { plan, times, systems: &systems, notes: Vec::new() };
    family.load(&systems[DEFAULT_CLUSTER])?;
    let after_load = systems[DEFAULT_CLUSTER].shards()?;

    let mut cells: Vec<Cell> = MIXES.iter().map(|mix| family.measure_mix(mix)).collect();
    family.notes.extend(disturbance_in(&cells, OTHERS));
    let mut libraries = Vec::new();
    for queue in &QUEUES {
        match queue.identity() {
            Ok(identity) => {
                libraries.push(identity);
                cells.push(family.measure_queue(queue));
            }
            Err(hint) => family.note(hint),
        }
    }
    cells.extend(mean(&cells));

    let mut notes = family.notes;
    let at_end = |at: usize| systems[at].shards().map_or_else(|e| e, |count| count.to_string());
    notes.push(format!(
        "Shards of *3 nodes*: {after_load} after the mixed load, and {} at the end. Of *{RANGES} \
         shards*: {} at the end.",
        at_end(DEFAULT_CLUSTER),
        at_end(SHARDED_CLUSTER)
    ));
    if !libraries.is_empty() {
        notes.push(format!(
            "{}. Job queues cannot send `WAIT` or `WAITAOF`, so for them Valkey does not wait for \
             its replicas, while Quorate does.",
            libraries.join(", ")
        ));
    }
    Ok(Section {
        id: ID,
        title: "Applications",
        method: method(plan.scaled(KEYS), times),
        metrics: METRICS.to_vec(),
        systems: systems.iter().map(Deployment::competitor).collect(),
        pairs: PAIRS.to_vec(),
        cells,
        notes,
    })
}

fn start<'a>(plan: &Plan<'a>) -> Outcome<[Deployment<'a>; 6]> {
    let programs = plan.programs;
    let valkey = programs.valkey.as_ref().ok_or("the family `applications` needs Valkey")?;
    Ok([
        Deployment::server(plan, "Valkey", valkey, 0)?,
        Deployment::server(plan, "1 worker", &programs.subject.with_workers(1), 0)?,
        Deployment::server(plan, "2 workers", &programs.subject.with_workers(2), 0)?,
        Deployment::server(plan, "Valkey with replicas", valkey, NODES - 1)?,
        Deployment::cluster(plan, "3 nodes", Shards::Default)?,
        Deployment::cluster(plan, "16 shards", Shards::Ranges)?,
    ])
}

fn method(keys: u64, times: Times) -> String {
    format!(
        "The [application workloads](#application-workloads), with {} keys, {CLIENTS} clients \
         unless stated, and {:.1} s per run. One node with *1 worker* or *2 workers* is compared \
         with Valkey, and three nodes with Valkey and two replicas. *3 nodes* has default \
         settings, so it may split, and first gets {} s of mixed load; *{RANGES} shards* starts \
         with `QUORATE_SHARDS={RANGES}`.",
        grouped(keys as f64, 0),
        times.run.as_secs_f64(),
        times.load.as_secs()
    )
}

/// A measurement in progress. A system that fails a workload is left out of it, with a note.
struct Family<'a> {
    plan: &'a Plan<'a>,
    times: Times,
    systems: &'a [Deployment<'a>],
    notes: Vec<String>,
}

impl Family<'_> {
    /// Runs all mixes at once, each with a client at every node.
    fn load(&mut self, system: &Deployment<'_>) -> Outcome<()> {
        self.plan.progress(ID, &format!("mixed load on {}", system.name));
        let mixes = MIXES.map(|mix| Mix { clients: NODES, beside: None, ..mix });
        let mut clients = Clients::connect(system.target(), &mixes)?;
        clients.run(self.times.load).map_err(|e| format!("mixed load on {}: {e}", system.name))?;
        self.note_any(clients.errors.note("mixed load", system.name));
        Ok(())
    }

    fn measure_mix(&mut self, mix: &Mix) -> Cell {
        let connect = |system: &Deployment<'_>| {
            let mut clients = Clients::connect(system.target(), &[*mix])?;
            clients.run(self.times.warm_up)?;
            Ok(clients)
        };
        let mut connected: Vec<Outcome<Clients>> = self.systems.iter().map(connect).collect();
        let mut values = vec![vec![None; self.plan.runs]; self.systems.len()];
        for (round, at) in (0..self.plan.runs)
            .flat_map(|round| order(round, self.systems.len()).map(move |at| (round, at)))
        {
            let Ok(clients) = &mut connected[at] else { continue };
            match self.run_once(&self.systems[at], clients) {
                Ok(figures) => values[at][round] = Some(figures),
                Err(reason) => connected[at] = Err(reason),
            }
        }
        for (system, clients) in self.systems.iter().zip(connected) {
            match clients {
                Ok(clients) => self.note_any(clients.errors.note(mix.name, system.name)),
                Err(reason) => self.note_failure(mix.name, system, &reason),
            }
        }
        self.cell(mix.name, values)
    }

    /// Returns one number for each of [`METRICS`].
    fn run_once(&self, system: &Deployment<'_>, clients: &mut Clients) -> Outcome<Vec<f64>> {
        write_back(self.plan.run_directory);
        let mut retries_per_operation = 0.0;
        let (sample, _) = observe(&system.pids(), || {
            let (driven, retries) = clients.run(self.times.run)?;
            retries_per_operation = retries as f64 / driven.requests.max(1) as f64;
            Ok(driven)
        })?;
        Ok(vec![
            sample.ops_per_second,
            sample.cpu_us,
            sample.p99_ms,
            retries_per_operation,
            sample.generator_busy_percent,
            sample.others_busy_percent,
        ])
    }

    /// A system's rounds follow each other, because workers are slow to start and cannot pause.
    fn measure_queue(&mut self, queue: &Queue) -> Cell {
        let mut values = Vec::new();
        for system in self.systems {
            values.push(self.run_workers(queue, system).unwrap_or_else(|reason| {
                self.note_failure(queue.name, system, &reason);
                vec![None; self.plan.runs]
            }));
        }
        self.cell(queue.name, values)
    }

    fn run_workers(
        &mut self,
        queue: &Queue,
        system: &Deployment<'_>,
    ) -> Outcome<Vec<Option<Vec<f64>>>> {
        system.flush()?;
        write_back(self.plan.run_directory);
        let mut workers = Workers::start(queue, system.target().ports, self.plan.run_directory)?;
        workers.watch(3 * self.times.warm_up)?;
        let mut rounds = Vec::new();
        for _ in 0..self.plan.runs {
            let (sample, _) = observe(&system.pids(), || workers.watch(self.times.run))?;
            rounds.push(Some(vec![sample.ops_per_second, sample.cpu_us]));
        }
        self.note_any(workers.errors()?.note(queue.name, system.name));
        Ok(rounds)
    }

    fn cell(&self, work: &str, values: Vec<Vec<Option<Vec<f64>>>>) -> Cell {
        let cell = Cell { work: work.into(), values, threads_us: Vec::new(), goals: Vec::new() };
        let rate = |(at, system): (usize, &Deployment<'_>)| {
            let rate = cell.summary(at, 0).map_or("–".into(), |rate| grouped(rate.median, 0));
            format!("{}: {rate}/s", system.name)
        };
        let rates: Vec<_> = self.systems.iter().enumerate().map(rate).collect();
        self.plan.progress(ID, &format!("{work}: {}", rates.join("; ")));
        cell
    }

    fn note_failure(&mut self, work: &str, system: &Deployment<'_>, reason: &str) {
        self.note(format!("**{work} failed** on {}: {reason}", system.name));
    }

    fn note_any(&mut self, note: Option<String>) {
        if let Some(note) = note {
            self.note(note);
        }
    }

    fn note(&mut self, note: String) {
        self.plan.progress(ID, &note);
        self.notes.push(note);
    }
}

/// Returns a row with the geometric mean of each system's rates in each round, so that its ratios
/// are the geometric means of the ratios. It covers the workloads that all systems completed.
fn mean(cells: &[Cell]) -> Option<Cell> {
    let is_complete = |cell: &&Cell| cell.values.iter().flatten().all(Option::is_some);
    let complete: Vec<_> = cells.iter().filter(is_complete).collect();
    let of_round = |system: usize, round: usize| {
        let rates = complete.iter().flat_map(|cell| &cell.values[system][round]);
        Some(vec![geometric_mean(&rates.map(|figures| figures[0]).collect::<Vec<_>>())?])
    };
    let of_system = |(system, rounds): (usize, &Vec<_>)| {
        (0..rounds.len()).map(|round| of_round(system, round)).collect()
    };
    Some(Cell {
        work: format!("geometric mean of {}", complete.len()),
        values: complete.first()?.values.iter().enumerate().map(of_system).collect(),
        threads_us: Vec::new(),
        goals: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(rates: [[Option<f64>; 2]; 2]) -> Cell {
        let rounds = |rates: [Option<f64>; 2]| rates.map(|rate| Some(vec![rate?, 7.0])).to_vec();
        let values = rates.map(rounds).to_vec();
        Cell { work: String::new(), values, threads_us: Vec::new(), goals: Vec::new() }
    }

    #[test]
    fn the_mean_is_taken_by_round_over_the_workloads_that_all_completed() {
        let cells = [
            cell([[Some(1.0), Some(4.0)], [Some(2.0), Some(0.0)]]),
            cell([[Some(900.0), Some(900.0)], [Some(900.0), None]]),
            cell([[Some(100.0), Some(9.0)], [Some(32.0), Some(5.0)]]),
        ];
        let row = mean(&cells).unwrap();
        assert_eq!(row.work, "geometric mean of 2");
        let rates = row.values.iter().flatten().flatten().map(|figures| figures[0].round());
        assert_eq!(rates.collect::<Vec<_>>(), [10.0, 6.0, 8.0, 0.0]);
        assert!(mean(&cells[1..2]).is_none());
    }
}
