//! `cargo xtask long-tests`: the second tier of tests, which are those marked `#[ignore]`.

mod releases;
mod tools;

use std::hash::{BuildHasher as _, RandomState};
use std::process::Command;
use std::time::Instant;

use clap::Args;

use crate::bench::root;
use crate::{Outcome, succeed};

pub(crate) const LONG_ABOUT: &str = "\
Runs the tests that `cargo test --workspace` leaves out because they need a tool, root or more \
than ten seconds. Missing tools are listed first, and the tests that need them fail.

Builds the released commits for the upgrade tests, and the workspace with optimisations. The \
first tier runs again too, since randomised tests get a fresh seed.";

/// The options of `cargo xtask long-tests`.
#[derive(Args)]
pub(crate) struct LongTestsArgs {
    /// Repeat the random choices of an earlier run [default: a fresh seed]
    #[arg(long)]
    seed: Option<u64>,
    /// List the missing tools and exit
    #[arg(long)]
    check_tools: bool,
}

/// Runs the second tier. A missing tool is an error even if every test passes.
pub(crate) fn run(args: &LongTestsArgs) -> Outcome<()> {
    let tools = tools::check();
    if args.check_tools {
        return tools;
    }
    if let Err(missing) = &tools {
        eprintln!("xtask: {missing}\n");
    }
    let seed = args.seed.unwrap_or_else(|| RandomState::new().hash_one(0) >> 32);
    let releases = timed("build the released commits", releases::build)?;
    let test = |args: &[&str]| {
        let mut command = cargo();
        command
            .args(["test", "--workspace", "--profile", "long-tests", "--tests", "--no-fail-fast"])
            .args(args)
            .env("QUORATE_RELEASES", &releases)
            .env("QUORATE_SEED", seed.to_string())
            .env("PROPTEST_RNG_SEED", seed.to_string());
        succeed(&mut command)
    };
    timed("build the tests, optimised", || test(&["--no-run"]))?;
    let tests =
        timed(&format!("run the tests with seed {seed}"), || test(&["--", "--include-ignored"]));
    let tests = tests.map_err(|_| format!("tests failed; to repeat them, add --seed {seed}"));
    match (tests, tools) {
        (Err(failed), Err(missing)) => Err(format!("{failed}\n{missing}")),
        (tests, tools) => tests.and(tools),
    }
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
