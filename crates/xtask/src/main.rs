//! `cargo xtask`: the repository's own tasks, as one program.
//!
//! This file owns only the command line; each task has its own module. Nothing in the product
//! depends on this crate. It starts the built binary, as a user would.

mod bench;
mod dist;
mod hashes;
mod hunt;
mod long_tests;
mod package;
mod release;

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::{Parser, Subcommand};

/// The result of a task step, with an error message for the user.
pub(crate) type Outcome<T> = Result<T, String>;

/// Tasks of the Quorate repository.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run the tests that are slow or need external tools or root
    #[command(long_about = long_tests::LONG_ABOUT)]
    LongTests(long_tests::LongTestsArgs),
    /// Run fresh seeds of all simulator modes and list those that fail
    #[command(long_about = hunt::LONG_ABOUT)]
    Hunt(hunt::HuntArgs),
    /// Print the simulator's trace hashes, to show that a refactoring changes no behaviour
    #[command(long_about = hashes::LONG_ABOUT)]
    Hashes(hashes::HashesArgs),
    /// Benchmark Quorate against Redis 7, Valkey 9 and etcd on this machine
    #[command(long_about = bench::LONG_ABOUT, after_long_help = bench::AFTER_HELP)]
    Bench(bench::BenchArgs),
    /// Build the release binary with profile-guided optimisation and BOLT
    #[command(long_about = release::LONG_ABOUT)]
    Release,
    /// Build an archive for this platform and its checksum, in target/dist
    Dist(dist::DistArgs),
    /// Build a Debian package
    #[command(long_about = package::LONG_ABOUT)]
    Package(package::PackageArgs),
    /// Run the no-op server that `bench` uses as a baseline
    #[command(hide = true)]
    Baseline { port: u16 },
}

fn main() -> ExitCode {
    let outcome = match Cli::parse().task {
        Task::LongTests(args) => long_tests::run(&args),
        Task::Hunt(args) => hunt::run(&args),
        Task::Hashes(args) => hashes::run(&args),
        Task::Bench(args) => bench::run(&args),
        Task::Release => release::run(),
        Task::Dist(args) => dist::run(&args),
        Task::Package(args) => package::run(&args),
        Task::Baseline { port } => bench::baseline::serve(port),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("xtask: {message}");
            ExitCode::FAILURE
        }
    }
}

/// Builds the optimised binary, unless `build` is false, and returns its path.
fn release_binary(build: bool) -> Outcome<PathBuf> {
    let root = bench::root();
    if build {
        eprintln!("building: cargo build --release -p quorate");
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        succeed(
            Command::new(cargo)
                .args(["build", "--release", "--locked", "-p", "quorate"])
                .current_dir(&root),
        )?;
    }
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or("target".into(), PathBuf::from);
    Ok(root.join(target).join("release/quorate"))
}

/// Runs a command, which must exit with 0.
fn succeed(command: &mut Command) -> Outcome<()> {
    let status = command.status().map_err(|e| format!("cannot run {command:?}: {e}"))?;
    if status.success() { Ok(()) } else { Err(format!("{command:?} failed: {status}")) }
}
