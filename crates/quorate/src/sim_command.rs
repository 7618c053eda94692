//! `quorate sim`: runs simulator seeds in parallel until one fails.

use crate::cli::SimArgs;
use quorate_base::rare::{RarePath, Reached};
use quorate_base::text::shell_quote;
use quorate_client::args::Consensus;
use quorate_client::output;
use quorate_client::progress;
use quorate_cluster::elections::name_of;
use quorate_sim::{Kind, Options, Outcome, SECOND, Stats, combinations, page, run_seed};
use serde_json::json;

use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Events printed for a failure; its diagram has more.
const LAST_EVENTS: usize = 15;

/// With more shards, elections alone would saturate a simulated machine.
const SHARDS_MAX: u32 = 1_000;

/// A week.
const MINUTES_MAX: f64 = 10_080.0;

/// What all threads share.
#[derive(Default)]
struct Shared {
    next: AtomicU64,
    done: AtomicU64,
    /// The trace hash of the last seed.
    trace: AtomicU64,
    stop: AtomicBool,
    stats: Mutex<Stats>,
    failure: Mutex<Option<Outcome>>,
    /// A passing run whose diagram was requested.
    drawn: Mutex<Option<Outcome>>,
}

/// Runs `quorate sim`.
pub(crate) fn sim(args: &SimArgs) -> ExitCode {
    if args.list_modes {
        // `cargo xtask hunt` reads these lines.
        let line = |options: &Options| format!("quorate sim{}\n", options.mode_flags());
        print!("{}", String::from_iter(combinations().iter().map(line)));
        return ExitCode::SUCCESS;
    }
    let options = match options(args) {
        Ok(options) => options,
        Err(problem) => {
            output::fail(&problem);
            return ExitCode::from(2);
        }
    };
    // A failed assertion of a simulated node is a verdict, not a crash of this program.
    std::panic::set_hook(Box::new(|_| {}));
    let (first, count) = args.seed.map_or((args.from, args.seeds), |seed| (seed, 1));
    let cores = || std::thread::available_parallelism().map_or(1, Into::into);
    let jobs = (args.jobs.unwrap_or_else(cores) as u64).clamp(1, count.max(1));
    let started = Instant::now();
    let deadline = args.minutes.map(|minutes| started + Duration::from_secs_f64(minutes * 60.0));
    let shared = Shared::default();
    std::thread::scope(|scope| {
        // The channel closes when the last thread ends, so a short run does not wait out the interval.
        let (running, finished) = mpsc::channel::<()>();
        for running in std::iter::repeat_n(running, jobs as usize) {
            let (shared, options) = (&shared, &options);
            scope.spawn(move || {
                run_seeds(shared, options, first, count, deadline);
                drop(running);
            });
        }
        while finished.recv_timeout(progress::REFRESH) == Err(RecvTimeoutError::Timeout) {
            progress::draw(&progress_text(&shared, count, started));
        }
    });
    progress::clear();
    let done = shared.done.into_inner();
    let stats = shared.stats.into_inner().expect("the lock is not poisoned");
    report(&stats, done, started);
    if args.seed.is_some() {
        println!(
            "  trace        {:016x}: identical for every run of this seed\n",
            shared.trace.into_inner()
        );
    }
    match shared.failure.into_inner().expect("the lock is not poisoned") {
        Some(outcome) => failed(args, &options, &outcome),
        None => {
            say("1;32", &format!("Sound: {done} of {done} seeds passed all checks."));
            match shared.drawn.into_inner().expect("the lock is not poisoned") {
                Some(outcome) if !draw(args, &outcome, &command(args, &options, outcome.seed)) => {
                    return ExitCode::from(2);
                }
                None if args.html.is_some() => {
                    println!("No failure, so no diagram; use --seed N to draw a passing run.");
                }
                _ => {}
            }
            ExitCode::SUCCESS
        }
    }
}

fn options(args: &SimArgs) -> Result<Options, String> {
    let modes = modes(args)?;
    let kinds = match &args.faults {
        Some(names) if names.as_slice() == ["none"] => Vec::new(),
        Some(names) => {
            names.iter().map(|name| name.trim().parse()).collect::<Result<Vec<Kind>, _>>()?
        }
        None => Kind::ALL.to_vec(),
    };
    let grows = modes.grows;
    let most = quorate_sim::NODES_MAX;
    let least = if args.byzantine { 4 } else { 1 + usize::from(grows) };
    if args.nodes.is_some_and(|nodes| !(least..=most).contains(&nodes)) {
        return Err(format!("--nodes must be between {least} and {most} in this mode"));
    }
    if args.shards.is_some_and(|shards| !(1..=SHARDS_MAX).contains(&shards)) {
        return Err(format!("--shards must be between 1 and {SHARDS_MAX}"));
    }
    // A run that cannot inject the requested faults would prove nothing.
    let nodes = args.nodes.unwrap_or(most);
    if args.faults.is_some()
        && !kinds.iter().all(|kind| kind.can_happen(nodes, grows && !args.eventual))
    {
        return Err(
            "a fault in --faults cannot occur in this cluster: partition and network need 2 \
             nodes, targeted 3, partial 4, and rot 3 in a static cluster or with --eventual"
                .into(),
        );
    }
    if args.minutes.is_some_and(|minutes| !(minutes > 0.0 && minutes <= MINUTES_MAX)) {
        return Err(format!("--minutes must be positive and at most {MINUTES_MAX}"));
    }
    if args.at.is_some_and(|at| at.is_nan() || at < 0.0) {
        return Err("--at must be a non-negative number of seconds".into());
    }
    Ok(Options {
        nodes: args.nodes,
        workers: args.workers,
        shards: args.shards,
        faults_us: args.seconds.max(1) * SECOND,
        kinds,
        elections: args.consensus.map(Consensus::rule),
        shrink_max: if args.no_shrink { 0 } else { modes.shrink_max },
        records_story: args.seed.is_some() && args.html.is_some(),
        focus: args.at.map(|seconds| (seconds * SECOND as f64) as u64),
        ..modes
    })
}

/// Returns the default options with the modes and the load of `args`.
fn modes(args: &SimArgs) -> Result<Options, String> {
    let mut modes = Options {
        grows: args.grow,
        reshapes: args.reshape,
        copies: args.copies,
        eventual: args.eventual,
        byzantine: args.byzantine,
        far: args.far,
        short_turns: args.short_turns,
        ..Options::default()
    };
    if let Some(name) = &args.load {
        let loads = modes.loads();
        let unknown = || format!("there is no load {name:?}; there are {}", loads.join(", "));
        modes.load = Some(loads.iter().find(|known| *known == name).ok_or_else(unknown)?);
    }
    modes.grows = modes.needs_growth();
    modes.conflict().map_or(Ok(modes), |conflict| Err(conflict.to_string()))
}

fn run_seeds(
    shared: &Shared,
    options: &Options,
    first: u64,
    count: u64,
    deadline: Option<Instant>,
) {
    loop {
        let nth = shared.next.fetch_add(1, Ordering::Relaxed);
        let late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
        if nth >= count || late || shared.stop.load(Ordering::Relaxed) {
            return;
        }
        let outcome = run_seed(first + nth, options);
        shared.stats.lock().expect("the lock is not poisoned").add(&outcome.stats);
        shared.done.fetch_add(1, Ordering::Relaxed);
        shared.trace.store(outcome.trace_hash, Ordering::Relaxed);
        if outcome.story.is_some() {
            *shared.drawn.lock().expect("the lock is not poisoned") = Some(outcome);
        } else if outcome.failure.is_some() {
            shared.stop.store(true, Ordering::Relaxed);
            let mut failure = shared.failure.lock().expect("the lock is not poisoned");
            failure.get_or_insert(outcome);
            return;
        }
    }
}

fn progress_text(shared: &Shared, count: u64, started: Instant) -> String {
    const WIDTH: u64 = 30;
    let done = shared.done.load(Ordering::Relaxed);
    let filled = (done * WIDTH / count.max(1)) as usize;
    let simulated = shared.stats.lock().expect("the lock is not poisoned").simulated_us;
    format!(
        "  {}{} {done} of {count} seeds, {:.1} simulated hours, {} s",
        "█".repeat(filled),
        "░".repeat(WIDTH as usize - filled),
        simulated as f64 / 3.6e9,
        started.elapsed().as_secs()
    )
}

fn report(stats: &Stats, seeds: u64, started: Instant) {
    let (simulated, took) = (stats.simulated_us as f64 / 1e6, started.elapsed().as_secs_f64());
    let Stats { requests, errors, packets, packets_lost, packets_damaged, tally, .. } = stats;
    println!(
        "\n  seeds        {seeds}\n  simulated    {:.2} hours in {took:.1} s: {:.0} cluster-seconds \
         a second\n  requests     {requests} ({errors} answered by an error)\n  packets      \
         {packets} ({packets_lost} lost, {packets_damaged} damaged)\n  operations   {} \
         acknowledged, {} refused, {} unknown\n  keys         {} checked, {} undecided",
        simulated / 3600.0,
        simulated / took,
        tally.acknowledged,
        tally.refused,
        tally.unknown,
        tally.keys,
        tally.undecided
    );
    output::fields(json!({
        "seeds": seeds,
        "simulated_s": simulated,
        "requests": requests,
        "errors": errors,
        "faults": stats.faults,
    }));
    println!("\n  faults");
    stats.faults.iter().for_each(|(name, count)| println!("    {count:>8}  {name}"));
    for (rule, (replies, errors)) in &stats.stars {
        let served = 100 * (replies - errors) / replies.max(&1);
        println!(
            "              with {rule}, {served} % of {replies} requests were served in star partitions"
        );
    }
    report_rare_paths(&stats.reached);
    println!();
}

/// Prints how often each rare path was reached.
fn report_rare_paths(reached: &Reached) {
    let missing: Vec<_> = reached.missing().collect();
    let (all, never) = (RarePath::ALL.len(), missing.len());
    println!("\n  rare paths: {} of {all} reached", all - never);
    for path in RarePath::ALL.iter().filter(|path| reached.count(**path) > 0) {
        println!(
            "    {}  {}",
            coloured("32", &format!("{:>8}", reached.count(*path))),
            path.name()
        );
    }
    for path in missing {
        println!("    {}  {}", coloured("33", "   never"), path.name());
    }
}

/// Returns the command that reproduces a seed.
fn command(args: &SimArgs, options: &Options, seed: u64) -> String {
    let mut command = format!("quorate sim --seed {seed} --seconds {}", args.seconds);
    let values = [
        ("nodes", args.nodes.map(|nodes| nodes.to_string())),
        ("workers", args.workers.map(|workers| workers.to_string())),
        ("shards", args.shards.map(|shards| shards.to_string())),
        ("consensus", args.consensus.map(|c| name_of(c.rule()).to_owned())),
        ("faults", args.faults.as_ref().map(|names| names.join(","))),
    ];
    for (name, value) in values {
        command +=
            &value.map_or(String::new(), |value| format!(" --{name} {}", shell_quote(&value)));
    }
    command + &options.mode_flags() + if args.short_turns { " --short-turns" } else { "" }
}

fn failed(args: &SimArgs, options: &Options, outcome: &Outcome) -> ExitCode {
    let failure = outcome.failure.as_ref().expect("the caller has seen one");
    let seed = outcome.seed;
    // `cargo xtask hunt` reads this line.
    say("1;31", &format!("Seed {seed} fails a check: {}", failure.what));
    println!(
        "\nReproduced with {} of {} faults: {}",
        failure.faults.len(),
        failure.faults_planned,
        failure.shrunk_what
    );
    failure.faults.iter().for_each(|fault| println!("  {fault}"));
    println!("\nThe last events of that run:");
    failure.last_notes(LAST_EVENTS).for_each(|note| println!("  {note}"));
    let command = command(args, options, seed);
    output::fields(json!({ "seed": seed, "error": failure.what, "command": command }));
    draw(args, outcome, &command);
    println!("Run it again: {command}\nPlease report it, with this command and the release.");
    ExitCode::FAILURE
}

/// Writes the diagram of a run; false if that fails.
fn draw(args: &SimArgs, outcome: &Outcome, command: &str) -> bool {
    let path = || format!("quorate-sim-{}.html", outcome.seed).into();
    let path = args.html.clone().unwrap_or_else(path);
    let page = page(outcome, command).unwrap_or_default();
    let shown = path.display();
    let written = std::fs::write(&path, page);
    match &written {
        Ok(()) => println!("\nThe space-time diagram is in {shown}; open it in a browser."),
        Err(error) => {
            eprintln!("quorate: cannot write {shown}: {error}; name another file with --html");
        }
    }
    written.is_ok()
}

/// Prints a line, in colour on a terminal.
fn say(colour: &str, text: &str) {
    println!("{}", coloured(colour, text));
}

/// Colours `text` if standard output is a terminal.
fn coloured(colour: &str, text: &str) -> String {
    if crate::tty::has_colours() && !output::is_json() {
        format!("\x1b[{colour}m{text}\x1b[0m")
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, Command};
    use clap::{CommandFactory as _, Parser as _};
    use std::collections::BTreeSet;

    fn args(line: &str) -> SimArgs {
        let words = ["quorate", "sim"].into_iter().chain(line.split_whitespace());
        match Cli::try_parse_from(words).expect("the options exist").command {
            Command::Sim(args) => args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_would_prove_nothing_is_refused() {
        for line in [
            "--faults none,crash",
            "--nodes 1 --faults partition",
            "--nodes 2 --faults crash,rot",
            "--grow --faults rot",
            "--reshape --nodes 1",
            "--eventual --nodes 1",
            "--nodes 8",
            "--shards 0",
            "--minutes nan",
            "--minutes 0",
            "--load nothing",
            "--load equivalence --copies",
            "--load residency --grow --copies",
            "--copies --grow",
            "--copies --reshape",
            "--copies --eventual",
            "--byzantine --grow",
            "--byzantine --reshape",
            "--byzantine --eventual",
            "--byzantine --copies",
            "--byzantine --load queues",
            "--eventual --load lists",
            "--seed 1 --html a.html --at nan",
        ] {
            assert!(options(&args(line)).is_err(), "{line}");
        }
        for line in ["", "--faults none", "--nodes 3 --faults rot,partition", "--grow --minutes 1"]
        {
            assert!(options(&args(line)).is_ok(), "{line}");
        }
    }

    #[test]
    fn the_list_has_each_accepted_combination_of_switches_and_load_once() {
        let cli = Cli::command();
        let switches = cli.find_subcommand("sim").unwrap().get_arguments();
        let switches = switches.filter(|it| !it.get_action().takes_values());
        let switches = switches.filter_map(clap::Arg::get_long);
        let mut lines = vec![String::new()];
        // Like `--workers`, `--short-turns` tunes any mode and is not one.
        for switch in switches.filter(|it| !["no-shrink", "list-modes", "short-turns"].contains(it))
        {
            lines.extend(lines.clone().iter().map(|line| format!("{line} --{switch}")));
        }
        let mut accepted = BTreeSet::new();
        for mut args in lines.iter().map(|line| args(line)) {
            let Ok(modes) = options(&args) else { continue };
            accepted.insert(format!("{modes:?}"));
            for load in modes.loads() {
                args.load = Some(load.into());
                accepted.extend(options(&args).map(|options| format!("{options:?}")));
            }
        }
        let lines = Vec::from_iter(combinations().iter().map(Options::mode_flags));
        let listed = lines.iter().map(|line| format!("{:?}", options(&args(line)).unwrap()));
        assert_eq!(BTreeSet::from_iter(listed), accepted);
        assert_eq!(lines.len(), accepted.len());
        assert!(lines.contains(&" --far --reshape --load backups".to_owned()));
    }

    #[test]
    fn failures_are_shrunk_unless_that_is_turned_off() {
        let tries = |line| options(&args(line)).unwrap().shrink_max;
        assert_ne!(tries(""), 0);
        assert_eq!(tries("--no-shrink"), 0);
    }

    #[test]
    fn a_failure_is_told_with_the_command_that_repeats_it() {
        for given in
            ["--nodes 3 --load lists --faults crash,disk --seconds 8 --reshape", "--eventual"]
        {
            let sweep = args(&format!("{given} --from 5 --seeds 9 --jobs 1"));
            let again = command(&sweep, &options(&sweep).unwrap(), 7);
            let words = again.strip_prefix("quorate sim ").expect("it runs the simulator");
            let (first, second) = (options(&args(given)), options(&args(words)));
            assert_eq!(format!("{first:?}"), format!("{second:?}"));
            assert_eq!(args(words).seed, Some(7));
        }
    }
}
