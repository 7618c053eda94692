//! `cargo xtask release`: builds the binary to ship, with profile-guided optimisation and BOLT.
//!
//! ```text
//! instrumented ── train ──▶ optimised ── instrument ── train ──▶ reordered by BOLT
//! ```
//!
//! An instrumented binary runs the workload in `release/training.rs`, and the compiler optimises a
//! second build with that profile
//! (<https://doc.rust-lang.org/rustc/profile-guided-optimization.html>). The second is profiled
//! again so that BOLT can group its hot code (Panchenko et al., 2019,
//! <https://arxiv.org/abs/1807.06735>): a node's work is spread over much code, so instruction
//! cache misses matter.

mod training;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::bench::root;
use crate::{Outcome, succeed};
use training::train;

pub(crate) const LONG_ABOUT: &str = "\
Builds target/shipped/quorate with profile-guided optimisation and BOLT. In a cluster it uses \
about a quarter less CPU than the binary from `cargo build --release`.

Builds twice and trains each binary for two minutes, which takes up to half an hour on two \
cores.

Requires llvm-tools (`rustup component add llvm-tools`) and BOLT (`apt-get install bolt-19`). \
TLS is optimised only if redis-benchmark and openssl are installed (`apt-get install redis-tools \
openssl`).";

/// Where Debian puts each release of LLVM; its tools find their libraries only from there.
const LLVM: &str = "/usr/lib/llvm-";
const LLVM_RELEASES: std::ops::Range<u32> = 16..40;

/// Keeps relocations in the binary.
const RELOCATIONS: &str = "-Clink-arg=-Wl,--emit-relocs";

/// BOLT's layout options. Functions written in assembly are skipped.
const LAYOUT: &[&str] = &[
    "-reorder-blocks=ext-tsp",
    "-reorder-functions=cdsort",
    "-split-functions",
    "-split-all-cold",
    "-split-eh",
    "-icf=1",
    "-use-gnu-stack",
    "-skip-funcs=ring_core_.*",
];

/// Builds the binary and prints its path.
pub(crate) fn run() -> Outcome<()> {
    let (host, merge) = toolchain()?;
    let bolt = bolt()?;
    let target = root().join("target/shipped");
    let counts = target.join("counts");
    let _ = fs::remove_dir_all(&counts);
    let counting = build(&target.join("counting"), &host, "generate", &counts)?;
    eprintln!("running the training workload");
    train(&counting, &target).map_err(|why| format!("training failed: {why}"))?;
    let merged = target.join("counts.profdata");
    succeed(Command::new(merge).arg("merge").arg("-o").arg(&merged).arg(&counts))?;
    let built = build(&target.join("optimised"), &host, "use", &merged)?;
    let path = target.join("quorate");
    lay_out(&bolt, &built, &target, &path)?;
    println!("{}", path.display());
    Ok(())
}

/// Profiles a binary and reorders its code with BOLT.
fn lay_out(bolt: &Path, built: &Path, target: &Path, path: &Path) -> Outcome<()> {
    let (counting, counts) = (target.join("counting-blocks"), target.join("blocks"));
    let _ = fs::remove_dir_all(&counts);
    fs::create_dir_all(&counts).map_err(|e| format!("{}: {e}", counts.display()))?;
    eprintln!("optimising the layout with {}", bolt.display());
    // BOLT's verbose output matters only on failure.
    let log = target.join("bolt.log");
    let run = |output: &Path, args: &[String]| {
        let file = fs::File::create(&log).map_err(|e| format!("{}: {e}", log.display()))?;
        let mut command = Command::new(bolt);
        command.arg(built).arg("-o").arg(output).args(args).stdout(Stdio::null()).stderr(file);
        succeed(&mut command).map_err(|why| format!("{why}; see {}", log.display()))
    };
    let file = format!("--instrumentation-file={}", counts.join("node").display());
    let args = ["--instrument", &file, "--instrumentation-file-append-pid"].map(str::to_owned);
    run(&counting, &args)?;
    eprintln!("running the training workload");
    train(&counting, target).map_err(|why| format!("training failed: {why}"))?;
    let files = fs::read_dir(&counts).map_err(|e| format!("{}: {e}", counts.display()))?;
    let files: Vec<PathBuf> = files.flatten().map(|file| file.path()).collect();
    let merged = target.join("blocks.fdata");
    let merge = bolt.with_file_name("merge-fdata");
    succeed(Command::new(merge).arg("-o").arg(&merged).args(files))?;
    let data = format!("-data={}", merged.display());
    let args: Vec<String> = LAYOUT.iter().copied().chain([&*data]).map(str::to_owned).collect();
    run(path, &args)
}

/// Finds BOLT in Debian's LLVM directories or on `PATH`.
fn bolt() -> Outcome<PathBuf> {
    let newest_first = LLVM_RELEASES.rev().map(|n| PathBuf::from(format!("{LLVM}{n}/bin")));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut places = newest_first.chain(std::env::split_paths(&path));
    let place = places.find(|place| place.join("llvm-bolt").is_file());
    let place =
        place.ok_or("llvm-bolt is missing: apt-get install bolt-19, or LLVM's own build")?;
    Ok(place.join("llvm-bolt"))
}

/// Returns the host triple and the path of `llvm-profdata`.
fn toolchain() -> Outcome<(String, PathBuf)> {
    let ask = |args: &[&str]| {
        let output = Command::new("rustc").args(args).output();
        let output = output.map_err(|e| format!("cannot run rustc: {e}"))?;
        Ok::<_, String>(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let version = ask(&["-vV"])?;
    let host = version.lines().find_map(|line| line.strip_prefix("host: "));
    let host = host.ok_or("`rustc -vV` printed no host triple")?.to_owned();
    let sysroot = PathBuf::from(ask(&["--print", "sysroot"])?.trim());
    let merge = sysroot.join("lib/rustlib").join(&host).join("bin/llvm-profdata");
    if !merge.is_file() {
        return Err("llvm-profdata is missing: rustup component add llvm-tools".into());
    }
    Ok((host, merge))
}

fn build(target: &Path, host: &str, what: &str, counts: &Path) -> Outcome<PathBuf> {
    eprintln!("building: -Cprofile-{what}={}", counts.display());
    // An explicit target keeps build scripts and macros from being instrumented.
    let args = ["build", "--release", "--locked", "-p", "quorate", "--target", host];
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    succeed(
        Command::new(cargo)
            .args(args)
            // BOLT needs symbols and relocations to move code.
            .env("RUSTFLAGS", format!("-Cprofile-{what}={} {RELOCATIONS}", counts.display()))
            .env("CARGO_PROFILE_RELEASE_STRIP", "false")
            .env("CARGO_TARGET_DIR", target)
            .current_dir(root()),
    )?;
    Ok(target.join(host).join("release/quorate"))
}
