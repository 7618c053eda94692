use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use clap::Parser as _;

use super::simulator::execute;
use super::*;
use crate::{Cli, Task};

const ONE_JOB: NonZeroUsize = NonZeroUsize::MIN;

fn parse(line: &str) -> Option<HuntArgs> {
    let words = ["xtask", "hunt"].into_iter().chain(line.split_whitespace());
    let Task::Hunt(args) = Cli::try_parse_from(words).ok()?.task else { panic!("another task") };
    Some(args)
}

fn plan(line: &str) -> Plan {
    let args = parse(line).unwrap();
    let listed = Mode::parse_list("quorate sim\nquorate sim --grow\nquorate sim --reshape\nquorate sim --far\nquorate sim --eventual --reshape").unwrap();
    Plan::new(&args, modes::select(&args.modes, &listed).unwrap(), first_seed(&args))
}

fn failed(what: &str) -> Outcome<Verdict> {
    Ok(Verdict::Failed(what.into()))
}

/// Runs a shell script in place of the simulator. Also returns whether its log was kept.
fn run_script(script: &str, timeout: Duration) -> (Outcome<Verdict>, bool) {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    (execute(Command::new("sh").args(["-c", script]), &log, timeout), log.exists())
}

#[test]
fn a_hunt_needs_a_bound_and_valid_options() {
    for line in
        ["", "--minutes 0", "--minutes nan", "--minutes inf", "--seeds 0", "--seeds 1 --jobs 0"]
    {
        assert!(parse(line).is_none(), "{line}");
    }
    assert_eq!(parse("--minutes 0.5 --seeds 3").unwrap().minutes, Some(Duration::from_secs(30)));
}

#[test]
fn modes_take_turns() {
    let plan = plan("--seeds 2 --from 7 --seconds 5 --modes eventual-reshape,default");
    let mut runs = Vec::from_iter(plan.runs().map(|run| run.to_string()));
    runs.chunks_mut(2).for_each(<[String]>::sort);
    assert_eq!(
        runs,
        [
            "quorate sim --seed 7 --seconds 5",
            "quorate sim --seed 7 --seconds 5 --eventual --reshape",
            "quorate sim --seed 8 --seconds 5",
            "quorate sim --seed 8 --seconds 5 --eventual --reshape",
        ]
    );
}

#[test]
fn short_hunts_reach_every_mode() {
    let first =
        |from| plan(&format!("--seeds 1 --from {from}")).runs().next().unwrap().mode.clone();
    assert_eq!(BTreeSet::from_iter((0..300).map(first)).len(), plan("--seeds 1").modes.len());
}

#[test]
fn modes_share_no_fresh_seed_and_end_with_the_largest() {
    let fresh = plan("--seeds 50");
    assert_eq!(BTreeSet::from_iter(fresh.runs().map(|run| run.seed)).len(), 50 * fresh.modes.len());
    assert_ne!(first_seed(&parse("--seeds 1").unwrap()), first_seed(&parse("--seeds 1").unwrap()));
    assert_eq!(plan(&format!("--minutes 1 --modes grow --from {}", u64::MAX)).runs().count(), 1);
}

#[test]
fn a_hunt_continues_after_failures_and_lists_them() {
    let plan = plan("--seeds 5 --from 10 --modes default,grow");
    let execute = |run: Run<'_>| match (run.mode.name(), run.seed) {
        ("grow", 10) => failed("replicas differ"),
        ("grow", 13) => failed("hang"),
        _ => Ok(Verdict::Passed),
    };
    let summary = hunt(&plan, NonZeroUsize::new(3).unwrap(), || true, execute);
    let expected = "\
Seeds from 10:

mode                      run   failed
default                     5        0
grow                        5        2
total                      10        2

quorate sim --seed 10 --seconds 10 --grow
    replicas differ

quorate sim --seed 13 --seconds 10 --grow
    hang
";
    assert_eq!(summary.to_string(), expected);
    assert_eq!(summary.outcome(), Err("2 of 10 runs failed".into()));
}

#[test]
fn no_run_starts_after_the_time_limit() {
    let runs = AtomicU32::new(0);
    let execute = |_: Run<'_>| {
        runs.fetch_add(1, Ordering::Relaxed);
        Ok(Verdict::Passed)
    };
    let has_time = || runs.load(Ordering::Relaxed) < 4;
    let plan = plan("--minutes 1");
    let summary = hunt(&plan, ONE_JOB, has_time, execute);
    assert_eq!((summary.total(), summary.outcome()), (4, Ok(())));
    assert!(hunt(&plan, ONE_JOB, || false, execute).outcome().is_err());
}

#[test]
fn a_simulator_that_cannot_run_ends_the_hunt_and_earlier_failures_are_kept() {
    let execute =
        |run: Run<'_>| if run.seed == 1 { failed("lost") } else { Err("no such load".into()) };
    let plan = plan("--seeds 9 --from 1 --modes grow");
    let summary = hunt(&plan, ONE_JOB, || true, execute);
    assert_eq!((summary.total(), summary.failures.len()), (1, 1));
    let error = "cannot run `quorate sim --seed 2 --seconds 10 --grow`: no such load";
    assert_eq!(summary.outcome(), Err(error.into()));
}

#[test]
fn only_a_failed_run_keeps_its_log() {
    assert_eq!(run_script("echo Sound", Duration::MAX), (Ok(Verdict::Passed), false));
    let script = "printf '  seeds 1\\nSeed 7 breaks a promise: liveness: no answer\\nmore'; exit 1";
    assert_eq!(run_script(script, Duration::MAX), (failed("liveness: no answer"), true));
}

#[test]
fn a_long_failure_is_truncated() {
    let script = format!("echo 'Seed 7 failed: {}'; exit 1", "µ".repeat(400));
    assert_eq!(run_script(&script, Duration::MAX).0, failed(&("µ".repeat(300) + "…")));
}

#[test]
fn a_crash_is_a_failure() {
    let (verdict, _) = run_script("echo 'out of memory' >&2; kill -KILL $$", Duration::MAX);
    assert_eq!(verdict, failed("crash (signal: 9 (SIGKILL)): out of memory"));
    assert_eq!(run_script("exit 101", Duration::MAX).0, failed("crash (exit status: 101)"));
}

#[test]
fn a_hang_is_killed_and_is_a_failure() {
    let result = run_script("exec tail -f /dev/null", Duration::from_millis(1));
    assert_eq!(result, (failed("hang: killed after 1ms"), true));
}

#[test]
fn rejected_options_are_an_error_and_not_a_failed_seed() {
    let (verdict, _) = run_script("echo 'quorate: no such load' >&2; exit 2", Duration::MAX);
    assert_eq!(verdict, Err("quorate: no such load".into()));
}
