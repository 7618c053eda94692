//! `cargo xtask hunt`: runs fresh seeds of the simulator and lists those that fail.
//!
//! This file chooses the runs and sums them up. Each run is a process of its own
//! (`hunt/simulator.rs`), so a crash or a hang costs one seed and not the hunt.

mod simulator;
#[cfg(test)]
mod tests;

use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use clap::builder::PossibleValuesParser;
use clap::{ArgGroup, Args, value_parser};

use crate::bench::root;
use crate::{Outcome, release_binary};
use simulator::Simulator;

pub(crate) const LONG_ABOUT: &str = "\
Runs fresh seeds of the simulator's modes in turn, continuing after failures, crashes and hangs. \
For each failure, the summary gives the `quorate sim` command that reproduces and shrinks it.

A seed may behave differently in later commits, so the binary is kept in target/hunt/ with the \
output of the failed runs.

Exit code: 0 if every seed passed, otherwise 1.";

const MODES: &[Mode] = &[
    Mode { name: "default", flags: "" },
    Mode { name: "grow", flags: "--grow" },
    Mode { name: "reshape", flags: "--reshape" },
    Mode { name: "copies", flags: "--copies" },
    Mode { name: "far", flags: "--far" },
    Mode { name: "far-reshape", flags: "--far --reshape" },
    Mode { name: "equivalence", flags: "--grow --load equivalence" },
    Mode { name: "equivalence-reshape", flags: "--reshape --load equivalence" },
    Mode { name: "stale", flags: "--load stale" },
    Mode { name: "jobs", flags: "--load jobs --reshape" },
    Mode { name: "cold", flags: "--load cold --reshape" },
    Mode { name: "feeds", flags: "--load feeds --reshape" },
    Mode { name: "residency", flags: "--load residency --reshape" },
    Mode { name: "byzantine", flags: "--byzantine" },
    Mode { name: "stale-reshape", flags: "--far --reshape --load stale" },
    Mode { name: "eventual", flags: "--eventual" },
    Mode { name: "eventual-reshape", flags: "--eventual --reshape" },
    Mode { name: "eventual-collections", flags: "--eventual --reshape --load collections" },
    Mode { name: "eventual-far", flags: "--eventual --far" },
];

/// In `--modes`: every mode without `--eventual`.
const STRONG: &str = "strong";

/// The options of `cargo xtask hunt`.
#[derive(Args)]
#[command(group = ArgGroup::new("bound").args(["minutes", "seeds"]).required(true).multiple(true))]
pub(crate) struct HuntArgs {
    /// Start no further run after this many minutes, not counting the build
    #[arg(long, value_parser = minutes)]
    minutes: Option<Duration>,
    /// Run at most this many seeds of each mode
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// The first seed of each mode [default: a fresh one]
    #[arg(long, value_name = "SEED")]
    from: Option<u64>,
    /// The modes to run, separated by commas; `strong` is all but the eventual ones [default: all]
    #[arg(long, value_delimiter = ',', value_parser = mode_names())]
    modes: Vec<String>,
    /// Simulated seconds with faults in each run
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Runs at a time [default: the number of cores]
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Kill a run after this many minutes and count it as failed
    #[arg(long, default_value = "10", value_parser = minutes)]
    timeout_minutes: Duration,
    /// The `quorate` binary to run [default: build the optimised one]
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
}

/// Hunts and prints the summary. A failed seed is an error.
pub(crate) fn run(args: &HuntArgs) -> Outcome<()> {
    let binary = args.binary.clone().map_or_else(|| release_binary(true), Ok)?;
    let plan = Plan::new(args);
    let directory = root().join(format!("target/hunt/{}-{}", plan.from, std::process::id()));
    let simulator = Simulator::install(&binary, directory, args.timeout_minutes)?;
    let cores = || std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    let jobs = args.jobs.unwrap_or_else(cores);
    eprintln!("hunting from seed {}, {jobs} at a time", plan.from);
    let started = Instant::now();
    let has_time = || args.minutes.is_none_or(|limit| started.elapsed() < limit);
    let summary = hunt(&plan, jobs, has_time, |run| simulator.run(run));
    print!("\n{summary}");
    if summary.failures.is_empty() {
        simulator.remove();
    } else {
        println!("\nThe binary, logs and diagrams are in {}", simulator.directory().display());
    }
    summary.outcome()
}

/// A way to run the simulator.
#[derive(Debug, PartialEq, Eq)]
struct Mode {
    name: &'static str,
    /// Arguments of `quorate sim`, separated by spaces.
    flags: &'static str,
}

impl Mode {
    fn is_selected_by(&self, name: &str) -> bool {
        name == self.name || (name == STRONG && !self.flags.contains("--eventual"))
    }
}

/// The runs of a hunt, in order.
struct Plan {
    modes: Vec<&'static Mode>,
    from: u64,
    /// For each mode.
    seeds: u64,
    seconds: u64,
}

impl Plan {
    fn new(args: &HuntArgs) -> Self {
        let is_selected = |mode: &&Mode| {
            args.modes.is_empty() || args.modes.iter().any(|name| mode.is_selected_by(name))
        };
        Self {
            modes: MODES.iter().filter(is_selected).collect(),
            from: args.from.unwrap_or_else(|| RandomState::new().hash_one(0) >> 24),
            seeds: args.seeds.unwrap_or(u64::MAX),
            seconds: args.seconds,
        }
    }

    /// Every mode runs a seed before any runs the next, so a time limit treats them alike.
    fn runs(&self) -> impl Iterator<Item = Run> + Send {
        let seeds = (0..self.seeds).map_while(|nth| self.from.checked_add(nth));
        seeds.flat_map(move |seed| {
            self.modes.iter().map(move |mode| Run { mode, seed, seconds: self.seconds })
        })
    }
}

/// One seed of one mode. It displays as the command that repeats it.
#[derive(Clone, Copy, Debug)]
struct Run {
    mode: &'static Mode,
    seed: u64,
    seconds: u64,
}

impl Run {
    /// The arguments of `quorate`.
    fn args(&self) -> Vec<String> {
        let Self { mode, seed, seconds } = self;
        let line = format!("sim --seed {seed} --seconds {seconds} {}", mode.flags);
        line.split_whitespace().map(str::to_owned).collect()
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "quorate {}", self.args().join(" "))
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Passed,
    /// With one line that says what failed.
    Failed(String),
}

/// Executes the plan's runs while there is time. An error of `execute` means that the simulator
/// could not be run at all; it ends the hunt, since every further seed would get the same.
fn hunt(
    plan: &Plan,
    jobs: NonZeroUsize,
    has_time: impl Fn() -> bool + Sync,
    execute: impl Fn(Run) -> Outcome<Verdict> + Sync,
) -> Summary {
    const UNPOISONED: &str = "no thread panics while it holds the lock";
    let shared = Mutex::new((plan.runs(), Summary::new(plan)));
    let next = || {
        let (runs, summary) = &mut *shared.lock().expect(UNPOISONED);
        if summary.error.is_none() && has_time() { runs.next() } else { None }
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs.get() {
            scope.spawn(|| {
                while let Some(run) = next() {
                    let result = execute(run);
                    if let Ok(Verdict::Failed(what)) = &result {
                        // Printed at once, so that an interrupted hunt loses nothing.
                        eprintln!("failed: {run}\n    {what}");
                    }
                    shared.lock().expect(UNPOISONED).1.record(run, result);
                }
            });
        }
    });
    let (_, mut summary) = shared.into_inner().expect(UNPOISONED);
    summary.failures.sort_by_key(|(run, _)| (run.mode.name, run.seed));
    summary
}

/// The results of a hunt.
struct Summary {
    from: u64,
    /// How many seeds each mode has run.
    counts: Vec<(&'static Mode, u64)>,
    failures: Vec<(Run, String)>,
    /// Why the hunt ended early.
    error: Option<String>,
}

impl Summary {
    fn new(plan: &Plan) -> Self {
        let counts = plan.modes.iter().map(|mode| (*mode, 0)).collect();
        Self { from: plan.from, counts, failures: Vec::new(), error: None }
    }

    fn record(&mut self, run: Run, result: Outcome<Verdict>) {
        match result {
            Ok(Verdict::Passed) => {}
            Ok(Verdict::Failed(what)) => self.failures.push((run, what)),
            Err(error) => {
                self.error.get_or_insert(format!("cannot run `{run}`: {error}"));
                return;
            }
        }
        let count = self.counts.iter_mut().find(|(mode, _)| *mode == run.mode);
        count.expect("runs are of the plan's modes").1 += 1;
    }

    fn total(&self) -> u64 {
        self.counts.iter().map(|(_, count)| count).sum()
    }

    fn outcome(&self) -> Outcome<()> {
        match (&self.error, self.failures.len(), self.total()) {
            (Some(error), _, _) => Err(error.clone()),
            (None, _, 0) => Err("the time limit expired before the first run".into()),
            (None, 0, _) => Ok(()),
            (None, failed, total) => Err(format!("{failed} of {total} runs failed")),
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Seeds from {}:\n\n{:<20} {:>8} {:>8}", self.from, "mode", "run", "failed")?;
        for (mode, count) in &self.counts {
            let failed = self.failures.iter().filter(|(run, _)| run.mode == *mode).count();
            writeln!(f, "{:<20} {count:>8} {failed:>8}", mode.name)?;
        }
        writeln!(f, "{:<20} {:>8} {:>8}", "total", self.total(), self.failures.len())?;
        self.failures.iter().try_for_each(|(run, what)| writeln!(f, "\n{run}\n    {what}"))
    }
}

fn mode_names() -> PossibleValuesParser {
    PossibleValuesParser::new(MODES.iter().map(|mode| mode.name).chain([STRONG]))
}

fn minutes(text: &str) -> Result<Duration, &'static str> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0);
    let duration = minutes.and_then(|minutes| Duration::try_from_secs_f64(minutes * 60.0).ok());
    duration.ok_or("expected a positive number of minutes")
}
