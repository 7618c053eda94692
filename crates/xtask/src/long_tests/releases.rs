//! Binaries of the released commits, built from this repository's history.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::cargo;
use crate::bench::root;
use crate::{Outcome, succeed};

/// See "Backward compatibility" in `CONTRIBUTING.md`.
const RELEASES: [&str; 4] = [
    "591f9c0b52abb55f0d94deb6537fc0b5fbc72a1a",
    "8da14966dc39db7b194e632f0c289cf1d19607ee",
    "c345f54a0e0bbfe6d2938a6966a297d0f04a8de7",
    "aa09bbe827de05ec6df9de697274eb719923747d",
];

/// Builds the releases that these tests need, unless they were built before. A test has the short
/// commit of each release that it runs in its name. Returns the directory that has
/// `SHORT_COMMIT/quorate` for each.
pub(super) fn build(tests: &[String]) -> Outcome<PathBuf> {
    let dir = root().join("target/releases");
    for commit in RELEASES {
        let short = &commit[..7];
        let binary = dir.join(short).join("quorate");
        if tests.iter().any(|test| test.contains(short)) && !binary.is_file() {
            build_one(commit, &binary, &dir.join("build"))
                .map_err(|why| format!("release {short} cannot be built: {why}"))?;
        }
    }
    Ok(dir)
}

/// All releases use one `target` directory, so they share the dependencies that did not change.
fn build_one(commit: &str, binary: &Path, target: &Path) -> Outcome<()> {
    let source = binary.with_file_name("source");
    export(commit, &source)?;
    succeed(
        cargo()
            .args(["build", "--locked", "--bin", "quorate", "--manifest-path"])
            .arg(source.join("Cargo.toml"))
            .env("CARGO_TARGET_DIR", target)
            .env("CARGO_PROFILE_DEV_DEBUG", "false")
            .env("CARGO_INCREMENTAL", "0"),
    )?;
    fs::rename(target.join("debug/quorate"), binary)
        .map_err(|error| format!("{}: {error}", binary.display()))
}

/// Writes the files of a commit into `source`.
fn export(commit: &str, source: &Path) -> Outcome<()> {
    let git = || {
        let mut command = Command::new("git");
        command.current_dir(root());
        command
    };
    // A shallow clone lacks the commit.
    succeed(git().args(["cat-file", "-e", commit]))
        .or_else(|_| succeed(git().args(["fetch", "--depth", "1", "origin", commit])))?;
    fs::create_dir_all(source).map_err(|error| format!("{}: {error}", source.display()))?;
    let archive = source.with_extension("tar");
    succeed(git().args(["archive", commit, "--output"]).arg(&archive))?;
    // With the commit's old timestamps, cargo would reuse the crates of the release built before.
    succeed(Command::new("tar").args(["-x", "-m", "-f"]).arg(&archive).arg("-C").arg(source))
}
