//! Runs one seed in a `quorate sim` process and reads its verdict.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::{Mode, Run, Verdict};
use crate::Outcome;

/// How often a run is checked for having ended.
const POLL: Duration = Duration::from_millis(5);

/// The summary has this many characters of a failure; the run's log has the rest.
const LINE_CHARS_MAX: usize = 300;

/// The binary's name in the hunt's directory.
const BINARY: &str = "quorate";

/// A binary and the directory for the output of its runs.
pub(super) struct Simulator {
    directory: PathBuf,
    modes: Vec<Mode>,
    timeout: Duration,
}

impl Simulator {
    /// Copies `binary` into `directory`, so that a build during the hunt does not replace it.
    pub(super) fn install(binary: &Path, directory: PathBuf, timeout: Duration) -> Outcome<Self> {
        let mut simulator = Self { directory, modes: Vec::new(), timeout };
        simulator.copy_and_inspect(binary).map_err(|error| {
            simulator.remove();
            format!("cannot use {}: {error}", binary.display())
        })?;
        Ok(simulator)
    }

    /// The binary's combinations of modes and load.
    pub(super) fn modes(&self) -> &[Mode] {
        &self.modes
    }

    /// Runs a seed. If it fails, its log and diagram stay in the subdirectory of its mode.
    pub(super) fn run(&self, run: Run<'_>) -> Outcome<Verdict> {
        let directory = self.directory.join(run.mode.name());
        fs::create_dir_all(&directory).map_err(|e| format!("{}: {e}", directory.display()))?;
        let mut command = Command::new(self.directory.join(BINARY));
        command.args(run.args()).arg("--no-shrink");
        let log = directory.join(format!("{}.log", run.seed));
        execute(command.current_dir(directory), &log, self.timeout)
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn remove(&self) {
        // Leftovers under `target` do no harm.
        let _ = fs::remove_dir_all(&self.directory);
    }

    fn copy_and_inspect(&mut self, binary: &Path) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        fs::copy(binary, self.directory.join(BINARY))?;
        let output =
            Command::new(self.directory.join(BINARY)).args(["sim", "--list-modes"]).output()?;
        let modes = Mode::parse_list(&String::from_utf8_lossy(&output.stdout));
        self.modes = modes.ok_or_else(|| io::Error::other("it has no list of simulator modes"))?;
        Ok(())
    }
}

/// Runs `command` with its output in `log`, which is removed if the run passes.
pub(super) fn execute(command: &mut Command, log: &Path, timeout: Duration) -> Outcome<Verdict> {
    let in_log = |error: io::Error| format!("{}: {error}", log.display());
    let stdout = File::create(log).map_err(in_log)?;
    let stderr = stdout.try_clone().map_err(in_log)?;
    command.stdin(Stdio::null()).stdout(stdout).stderr(stderr);
    let Some(status) = run_or_kill(command, timeout).map_err(|error| error.to_string())? else {
        return Ok(Verdict::Failed(format!("hang: killed after {timeout:?}")));
    };
    if status.success() {
        fs::remove_file(log).map_err(in_log)?;
        return Ok(Verdict::Passed);
    }
    let output = fs::read(log).map_err(in_log)?;
    describe_failure(status, &String::from_utf8_lossy(&output)).map(Verdict::Failed)
}

/// Returns `None` if the process was killed at the timeout.
fn run_or_kill(command: &mut Command, timeout: Duration) -> io::Result<Option<ExitStatus>> {
    let (mut child, started) = (command.spawn()?, Instant::now());
    while started.elapsed() < timeout {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        std::thread::sleep(POLL);
    }
    child.kill()?;
    child.wait()?;
    Ok(None)
}

/// One line on why a run failed, or an error if `quorate sim` rejected its options.
fn describe_failure(status: ExitStatus, output: &str) -> Outcome<String> {
    let mut lines = output.lines().map(str::trim).filter(|line| !line.is_empty());
    let violation = lines.clone().find_map(|line| line.strip_prefix("Seed ")?.split_once(": "));
    let line = match (violation, lines.next()) {
        (Some((_, what)), _) => what.to_owned(),
        (None, first) if status.code() == Some(2) => {
            return Err(first.unwrap_or("invalid options").to_owned());
        }
        (None, Some(first)) => format!("crash ({status}): {first}"),
        (None, None) => format!("crash ({status})"),
    };
    Ok(match line.char_indices().nth(LINE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    })
}
