//! Sets the text of `quorate --version`: the release and the commit, as in `0.3.0 (0123456789)`.
//!
//! The commit comes from `QUORATE_BUILD_COMMIT`, or else from git. Only this crate knows it, so that a
//! commit rebuilds no other crate.

use std::path::Path;
use std::process::Command;

const COMMIT_VARIABLE: &str = "QUORATE_BUILD_COMMIT";

fn main() {
    println!("cargo::rerun-if-env-changed={COMMIT_VARIABLE}");
    let given = std::env::var(COMMIT_VARIABLE).ok().filter(|commit| !commit.trim().is_empty());
    let commit = given.or_else(checked_out_commit).unwrap_or_else(|| "unknown commit".into());
    let release = env!("CARGO_PKG_VERSION");
    println!("cargo::rustc-env=VERSION_WITH_COMMIT={release} ({})", commit.trim());
}

/// Returns the commit of `HEAD`, and has Cargo run this script again when it changes.
fn checked_out_commit() -> Option<String> {
    // Sources unpacked inside another repository must not report that repository's commit.
    if !Path::new("../../.git").exists() {
        return None;
    }
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    // A packed branch has no file of its own; the reflog or the reftable changes with it.
    for name in ["HEAD", "logs/HEAD", "reftable"].into_iter().chain(branch.as_deref()) {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo treats a missing file as changed on every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=10", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
