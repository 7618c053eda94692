//! `cargo xtask long-tests`: the second tier of tests, which are those marked `#[ignore]`.

mod tools;

use std::hash::{BuildHasher as _, RandomState};
use std::process::{Command, Stdio};
use std::time::Instant;

use clap::Args;

use crate::bench::root;
use crate::{Outcome, succeed};

pub(crate) const LONG_ABOUT: &str = "\
Runs the tests that `cargo test --workspace` leaves out because they need a tool, root or more \
than ten seconds. Missing tools are listed first, and the tests that need them fail.

Builds the workspace with optimisations. \
Selected tests of the first tier run again too, since randomised tests get a fresh seed.

Examples:
  cargo xtask long-tests                      # everything
  cargo xtask long-tests residency upgrade::  # the tests with either word in their name";

/// The options of `cargo xtask long-tests`.
#[derive(Args)]
pub(crate) struct LongTestsArgs {
    /// Run only the tests whose full name contains one of these [default: all]
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
    /// Repeat the random choices of an earlier run [default: a fresh seed]
    #[arg(long)]
    seed: Option<u64>,
    /// Reuse the build of `cargo test --workspace`; quicker for a few tests on real processes
    #[arg(long)]
    unoptimised: bool,
    /// List the missing tools and exit
    #[arg(long)]
    check_tools: bool,
}

/// Runs the second tier. Without a filter, a missing tool is an error even if every test passes.
pub(crate) fn run(args: &LongTestsArgs) -> Outcome<()> {
    let tools = tools::check();
    if args.check_tools {
        return tools;
    }
    if let Err(missing) = &tools {
        eprintln!("xtask: {missing}\n");
    }
    let seed = args.seed.unwrap_or_else(|| RandomState::new().hash_one(0) >> 32);
    let names = timed("build the tests", || list(args))?;
    if let Some(filter) = unmatched(&args.filters, &names) {
        return Err(format!("no test has '{filter}' in its name"));
    }
    let mut command = test_command(args);
    command.env("QUORATE_SEED", seed.to_string()).env("PROPTEST_RNG_SEED", seed.to_string());
    let step = format!("run {} tests with seed {seed}", names.len());
    let tests = timed(&step, || succeed(&mut command));
    let tests = tests.map_err(|_| format!("tests failed; to repeat them, add --seed {seed}"));
    match (tests, tools) {
        (Err(failed), Err(missing)) => Err(format!("{failed}\n{missing}")),
        (Ok(()), missing) if args.filters.is_empty() => missing,
        (tests, _) => tests,
    }
}

fn test_command(args: &LongTestsArgs) -> Command {
    let profile = if args.unoptimised { "test" } else { "long-tests" };
    let mut command = cargo();
    command.args(["test", "--workspace", "--profile", profile, "--tests", "--no-fail-fast"]);
    command.args(["--", "--include-ignored"]).args(&args.filters);
    command
}

/// Builds the tests, and returns the names of those that the filters select.
fn list(args: &LongTestsArgs) -> Outcome<Vec<String>> {
    let output = test_command(args).arg("--list").stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| format!("cannot run cargo: {error}"))?;
    if !output.status.success() {
        return Err("the tests do not build".into());
    }
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}

/// Returns a filter that selects nothing, and would therefore pass without testing anything.
fn unmatched<'a>(filters: &'a [String], names: &[String]) -> Option<&'a String> {
    filters.iter().find(|filter| !names.iter().any(|name| name.contains(filter.as_str())))
}

fn timed<T>(step: &str, run: impl FnOnce() -> T) -> T {
    eprintln!("--- {step}");
    let start = Instant::now();
    let result = run();
    eprintln!("--- {step}: {} s", start.elapsed().as_secs());
    result
}

fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root());
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_selects_nothing_is_found_beside_others() {
        let names = ["upgrade::works".to_owned()];
        let filters = ["upgrade::".to_owned(), "renamed".to_owned()];
        assert_eq!(unmatched(&filters[..1], &names), None);
        assert_eq!(unmatched(&filters, &names), Some(&filters[1]));
    }
}
