//! Real job queues, run by the programs in `crates/xtask/workers`.
//!
//! A worker program connects to `BENCH_PORT` with its library's default key names and enqueues 32
//! jobs. Each job enqueues its successor and appends a byte to the file `BENCH_DONE`. Errors are
//! appended to the file `BENCH_ERRORS`. Processes that the program forks end with it.

use quorate_rig::Process;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use super::clients::Errors;
use crate::Outcome;
use crate::bench::drive::Driven;
use crate::bench::machine::first_line;
use crate::bench::root;
use crate::bench::servers::{launch_with, log_tail};

/// Worker programs per system: one for each node of a cluster.
const WORKERS: usize = 3;
/// Longest wait until every worker has finished a job.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);
/// Files in a worker's directory.
const DONE: &str = "done";
const ERRORS: &str = "errors";

/// A job queue library.
pub(super) struct Queue {
    pub(super) name: &'static str,
    program: &'static str,
    /// Arguments that print the library's version, and fail without the library.
    probe: &'static [&'static str],
    /// Arguments that precede the path of `source`.
    arguments: &'static [&'static str],
    source: &'static str,
    install: &'static str,
}

pub(super) const QUEUES: [Queue; 4] = [
    Queue {
        name: "BullMQ",
        program: "node",
        probe: &["-p", "require('bullmq/package.json').version"],
        arguments: &[],
        source: "bullmq_worker.js",
        install: "`npm install --global bullmq ioredis` and `NODE_PATH=$(npm root --global)`",
    },
    Queue {
        name: "Sidekiq",
        program: "sidekiq",
        probe: &["--version"],
        arguments: &["-c", "16", "-q", "critical", "-q", "default", "-q", "low", "-r"],
        source: "sidekiq_worker.rb",
        install: "`apt-get install ruby-sidekiq`",
    },
    Queue {
        name: "RQ",
        program: "python3",
        probe: &["-c", "import rq; print(rq.VERSION)"],
        arguments: &[],
        source: "rq_worker.py",
        install: "`pip install rq`",
    },
    Queue {
        name: "Celery",
        program: "python3",
        probe: &["-c", "import celery, kombu.transport.redis, redis; print(celery.__version__)"],
        arguments: &[],
        source: "celery_worker.py",
        // Kombu 5.7 imports `packaging` without declaring it.
        install: "`pip install celery redis packaging`",
    },
];

impl Queue {
    /// Returns the name and the installed version, or a line that says what to install.
    pub(super) fn identity(&self) -> Result<String, String> {
        let Self { name, install, .. } = self;
        let line = first_line(self.program, self.probe);
        let line = line.ok_or_else(|| format!("{name} is left out; it needs {install}"))?;
        Ok(format!("{name} {}", line.rsplit(' ').next().unwrap_or_default()))
    }
}

/// Running worker programs. Dropping them kills them and removes their directory.
pub(super) struct Workers {
    directory: PathBuf,
    /// Each with its own directory.
    children: Vec<(Process, PathBuf)>,
}

impl Workers {
    /// Spreads workers over `ports`, and waits until each has finished a job.
    pub(super) fn start(queue: &Queue, ports: &[u16], run_directory: &Path) -> Outcome<Self> {
        let source = root().join("crates/xtask/workers").join(queue.source);
        let mut arguments: Vec<_> = queue.arguments.iter().map(|&word| word.to_owned()).collect();
        arguments.push(source.display().to_string());
        let mut workers = Self { directory: run_directory.join("workers"), children: Vec::new() };
        for (index, port) in ports.iter().cycle().take(WORKERS).enumerate() {
            let home = workers.directory.join(index.to_string());
            let (port, done, errors) = (port.to_string(), home.join(DONE), home.join(ERRORS));
            fs::create_dir_all(&home)
                .and_then(|()| File::create(&done))
                .and_then(|_| File::create(&errors))
                .map_err(|e| format!("cannot write in {}: {e}", home.display()))?;
            let variables = [
                ("BENCH_PORT", port.as_ref()),
                ("BENCH_DONE", done.as_os_str()),
                ("BENCH_ERRORS", errors.as_os_str()),
            ];
            let child = launch_with(Path::new(queue.program), &variables, &arguments, &home)?;
            workers.children.push((child, home));
        }
        let deadline = Instant::now() + START_TIMEOUT;
        while let Some(idle) = workers.done()?.iter().position(|jobs| *jobs == 0) {
            if Instant::now() > deadline {
                let log = log_tail(&workers.children[idle].1);
                return Err(format!("a worker finishes no job{log}"));
            }
            thread::sleep(POLL);
        }
        Ok(workers)
    }

    /// Counts the jobs that finish within `time`. Their latency is not measured.
    pub(super) fn watch(&mut self, time: Duration) -> Outcome<Driven> {
        let (before, start) = (self.done()?.iter().sum::<u64>(), Instant::now());
        thread::sleep(time);
        let requests = self.done()?.iter().sum::<u64>() - before;
        Ok(Driven { requests, seconds: start.elapsed().as_secs_f64(), p50_ms: 0.0, p99_ms: 0.0 })
    }

    /// Returns the lines that the workers have logged as errors.
    pub(super) fn errors(&self) -> Outcome<Errors> {
        let mut errors = Errors::default();
        for (_, home) in &self.children {
            let log = fs::read_to_string(home.join(ERRORS));
            let log = log.map_err(|e| format!("cannot read a worker's errors: {e}"))?;
            log.lines().for_each(|line| errors.record(line));
        }
        Ok(errors)
    }

    /// Returns the jobs that each worker has finished. Fails if one has exited.
    fn done(&mut self) -> Outcome<Vec<u64>> {
        let done = |(child, home): &mut (Process, PathBuf)| {
            if let Some(status) = child.try_wait().map_err(|e| e.to_string())? {
                let errors = fs::read_to_string(home.join(ERRORS)).unwrap_or_default();
                let last = errors.lines().last().unwrap_or_default();
                return Err(format!("a worker exited: {status} {last}{}", log_tail(home)));
            }
            let file = fs::metadata(home.join(DONE));
            file.map(|file| file.len()).map_err(|e| format!("cannot count jobs: {e}"))
        };
        self.children.iter_mut().map(done).collect()
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        for (child, _) in &mut self.children {
            // The process may already be gone.
            let _ = child.crash();
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_library_says_what_to_install() {
        let queue = |program, probe| Queue { program, probe, ..QUEUES[2] };
        assert_eq!(queue("echo", &["Name 1.2"]).identity().unwrap(), "RQ 1.2");
        let hint = "RQ is left out; it needs `pip install rq`";
        assert_eq!(queue("false", &[]).identity().unwrap_err(), hint);
    }
}
