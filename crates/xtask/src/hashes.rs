//! `cargo xtask hashes`: prints the simulator's trace hashes of fixed seeds.

use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;

use crate::{Outcome, release_binary};

pub(crate) const LONG_ABOUT: &str = "\
Prints the simulator's trace hash for the first seeds of each mode. A refactoring must not change \
them: save the output before the change and compare it afterwards. The hashes cover every reply and \
message, so rewording an error changes them too.";

/// Arguments of `quorate sim`.
const MODES: &[&str] = &[
    "",
    "--grow",
    "--reshape",
    "--eventual",
    "--eventual --reshape",
    "--nodes 1 --workers 3",
    "--load together",
    "--load waits",
    "--reshape --load equivalence",
    "--far",
    "--byzantine",
    "--copies",
    "--load stale",
    "--load residency --grow",
    "--load cold",
    "--load jobs",
    "--load feeds",
    "--load backups",
    "--load pipelines",
    "--load undos --grow",
    "--load departures",
    "--short-turns",
    "--short-turns --nodes 1 --workers 3",
];

/// The options of `cargo xtask hashes`.
#[derive(Args)]
pub(crate) struct HashesArgs {
    /// The number of seeds of each mode
    #[arg(long, default_value_t = 10)]
    seeds: u64,
    /// The `quorate` binary to run [default: build the optimised one]
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
}

/// Prints one line per run. A seed that fails is an error.
pub(crate) fn run(args: &HashesArgs) -> Outcome<()> {
    let binary = args.binary.clone().map_or_else(|| release_binary(true), Ok)?;
    for seed in 0..args.seeds {
        for mode in MODES {
            let line = format!("sim --seed {seed} --seconds 10 {mode}");
            println!("{}  quorate {}", hash_of(&binary, &line)?, line.trim_end());
        }
    }
    Ok(())
}

fn hash_of(binary: &Path, line: &str) -> Outcome<String> {
    let output = Command::new(binary).args(line.split_whitespace()).arg("--no-shrink").output();
    let output = output.map_err(|error| format!("cannot run {}: {error}", binary.display()))?;
    let report = String::from_utf8_lossy(&output.stdout);
    match trace_hash(&report) {
        Some(hash) if output.status.success() => Ok(hash.to_owned()),
        _ => Err(format!("`quorate {line}` failed or printed no trace hash ({})", output.status)),
    }
}

fn trace_hash(report: &str) -> Option<&str> {
    let rest = report.lines().find_map(|line| line.trim_start().strip_prefix("trace "))?;
    rest.trim_start().get(..16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_read_from_the_report() {
        let report = "  seeds        1\n  trace        e2568b895bd1c67f: any text\n";
        assert_eq!(trace_hash(report), Some("e2568b895bd1c67f"));
        assert_eq!(trace_hash("  seeds        1\n"), None);
    }
}
