//! `cargo xtask hunt`: runs fresh seeds of the simulator and lists those that fail.
//!
//! This file chooses the runs and sums them up. Each run is a process of its own
//! (`hunt/simulator.rs`), so a crash or a hang costs one seed and not the hunt.

mod modes;
mod simulator;
#[cfg(test)]
mod tests;

use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args, value_parser};
use quorate_base::Prng;

use crate::bench::root;
use crate::{Outcome, release_binary};
use modes::Mode;
use simulator::Simulator;

pub(crate) const LONG_ABOUT: &str = "\
Runs fresh seeds of each combination in `quorate sim --list-modes` in turn, continuing after \
failures, crashes and hangs. For each failure, the summary gives the `quorate sim` command that \
reproduces and shrinks it.

In --modes, `far-reshape/backups` is `--far --reshape --load backups`, `far-reshape` lets the seed \
choose the load, and `default` has no flags. `*` stands for all modes or all loads, as in \
`*/backups`, and `strong` for everything without --eventual.

A seed may behave differently in later commits, so the binary is kept in target/hunt/ with the \
output of the failed runs.

Exit code: 0 if every seed passed, otherwise 1.";

/// The distance between the fresh seeds of two modes. A seed draws much the same cluster and faults
/// in all modes, so sharing seeds would test few of those.
const SEED_STRIDE: u64 = 1_000_000;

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
    /// The first seed of each mode [default: a fresh one for each]
    #[arg(long, value_name = "SEED")]
    from: Option<u64>,
    /// The modes to run, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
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
    let from = first_seed(args);
    let directory = root().join(format!("target/hunt/{from}-{}", std::process::id()));
    let simulator = Simulator::install(&binary, directory, args.timeout_minutes)?;
    let modes =
        modes::select(&args.modes, simulator.modes()).inspect_err(|_| simulator.remove())?;
    let plan = Plan::new(args, modes, from);
    let cores = || std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    let jobs = args.jobs.unwrap_or_else(cores);
    eprintln!("hunting in {} modes from seed {from}, {jobs} at a time", plan.modes.len());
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

fn first_seed(args: &HuntArgs) -> u64 {
    args.from.unwrap_or_else(|| RandomState::new().hash_one(0) >> 24)
}

/// The runs of a hunt.
struct Plan {
    /// Each with its first seed.
    modes: Vec<(Mode, u64)>,
    from: u64,
    /// For each mode.
    seeds: u64,
    seconds: u64,
}

impl Plan {
    fn new(args: &HuntArgs, modes: Vec<Mode>, from: u64) -> Self {
        let stride = if args.from.is_some() { 0 } else { SEED_STRIDE };
        let modes = modes.into_iter().zip(0..).map(|(mode, nth)| (mode, from + nth * stride));
        let seeds = args.seeds.unwrap_or(u64::MAX);
        Self { modes: modes.collect(), from, seeds, seconds: args.seconds }
    }

    /// Every mode runs a seed before any runs the next, in a shuffled order, so a time limit treats
    /// them alike even if it ends the first round.
    fn runs(&self) -> impl Iterator<Item = Run<'_>> + Send {
        let (mut order, mut prng) = (Vec::from_iter(&self.modes), Prng::new(self.from));
        order.sort_by_cached_key(|_| prng.next_u64());
        let runs = (0..self.seeds).flat_map(move |nth| {
            order.clone().into_iter().map(move |(mode, first)| {
                Some(Run { mode, seed: first.checked_add(nth)?, seconds: self.seconds })
            })
        });
        runs.map_while(std::convert::identity)
    }
}

/// One seed of one mode. It displays as the command that repeats it.
#[derive(Clone, Copy, Debug)]
struct Run<'a> {
    mode: &'a Mode,
    seed: u64,
    seconds: u64,
}

impl Run<'_> {
    /// The arguments of `quorate`.
    fn args(&self) -> Vec<String> {
        let Self { mode, seed, seconds } = self;
        let line = format!("sim --seed {seed} --seconds {seconds} {}", mode.flags());
        line.split_whitespace().map(str::to_owned).collect()
    }
}

impl fmt::Display for Run<'_> {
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
    execute: impl Fn(Run<'_>) -> Outcome<Verdict> + Sync,
) -> Summary<'_> {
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
    summary.failures.sort_by_key(|(run, _)| (run.mode, run.seed));
    summary
}

/// The results of a hunt.
struct Summary<'a> {
    from: u64,
    /// How many seeds each mode has run.
    counts: Vec<(&'a Mode, u64)>,
    failures: Vec<(Run<'a>, String)>,
    /// Why the hunt ended early.
    error: Option<String>,
}

impl<'a> Summary<'a> {
    fn new(plan: &'a Plan) -> Self {
        let counts = plan.modes.iter().map(|(mode, _)| (mode, 0)).collect();
        Self { from: plan.from, counts, failures: Vec::new(), error: None }
    }

    fn record(&mut self, run: Run<'a>, result: Outcome<Verdict>) {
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

impl fmt::Display for Summary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.counts.iter().map(|(mode, _)| mode.name().len()).fold(20, usize::max);
        writeln!(
            f,
            "Seeds from {}:\n\n{:<width$} {:>8} {:>8}",
            self.from, "mode", "run", "failed"
        )?;
        for (mode, count) in &self.counts {
            let failed = self.failures.iter().filter(|(run, _)| run.mode == *mode).count();
            writeln!(f, "{:<width$} {count:>8} {failed:>8}", mode.name())?;
        }
        writeln!(f, "{:<width$} {:>8} {:>8}", "total", self.total(), self.failures.len())?;
        self.failures.iter().try_for_each(|(run, what)| writeln!(f, "\n{run}\n    {what}"))
    }
}

fn minutes(text: &str) -> Result<Duration, &'static str> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0);
    let duration = minutes.and_then(|minutes| Duration::try_from_secs_f64(minutes * 60.0).ok());
    duration.ok_or("expected a positive number of minutes")
}
