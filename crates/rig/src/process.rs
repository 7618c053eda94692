//! A child process that cannot outlive its owner.

use rustix::process::{Pid, kill_process};
use std::io;
use std::ops::{Deref, DerefMut};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

pub use rustix::process::Signal;

const POLL: Duration = Duration::from_millis(2);

/// A child process, which is killed when this is dropped.
#[derive(Debug)]
pub struct Process(Child);

/// Starts a command as a [`Process`].
pub trait Start {
    /// Like [`Command::spawn`].
    fn start(&mut self) -> io::Result<Process>;
}

impl Start for Command {
    fn start(&mut self) -> io::Result<Process> {
        self.spawn().map(Process)
    }
}

impl Process {
    /// Sends a signal. The process must not have been waited for, since its id may then be another's.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }

    /// Kills the process as a crash would, unless it has ended, and waits for its exit.
    pub fn crash(&mut self) -> io::Result<ExitStatus> {
        self.0.kill()?;
        self.0.wait()
    }

    /// Waits for the exit, or returns `None` after `timeout`.
    pub fn wait_for(&mut self, timeout: Duration) -> io::Result<Option<ExitStatus>> {
        let start = Instant::now();
        while self.0.try_wait()?.is_none() && start.elapsed() < timeout {
            std::thread::sleep(POLL);
        }
        self.0.try_wait()
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Nothing more can be done about a process that does not end.
        let _ = self.crash();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_ends_on_a_signal_or_with_its_owner() {
        let start = || Command::new("sleep").arg("600").start().unwrap();
        let mut process = start();
        assert_eq!(process.wait_for(Duration::ZERO).unwrap(), None);
        process.signal(Signal::TERM).unwrap();
        assert!(process.wait_for(Duration::from_secs(60)).unwrap().is_some());
        let pid = Pid::from_child(&start());
        assert!(rustix::process::test_kill_process(pid).is_err());
    }
}
