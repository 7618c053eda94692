//! The directories, ports and processes of the nodes that a subcommand starts for itself.

use quorate_client::os::{is_hangup_ignored, random, signal};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{DirBuilder, File};
use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The time that writers get to notice that their directory is gone.
const WRITERS_PAUSE: Duration = Duration::from_millis(500);

/// Attempts to remove a directory that is still being written.
/// At the bound: it is left behind.
const REMOVALS_MAX: usize = 50;

/// A child process that is killed on drop.
pub(crate) struct Process(Child);

/// A directory that is removed on drop.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    /// Creates a directory under `TMPDIR`, which a stop signal removes too.
    pub(crate) fn temporary(purpose: &str) -> Result<Self, String> {
        let number = random().map_err(|error| format!("cannot get a random number: {error}"))?;
        let path = std::env::temp_dir().join(format!("quorate-{purpose}-{number:016x}"));
        let mut cleanup = cleanup();
        if cleanup.directories.is_empty() {
            clean_up_on_signal()
                .map_err(|error| format!("cannot install signal handlers: {error}"))?;
        }
        cleanup.directories.push(path.clone());
        drop(cleanup);
        Self::create(path)
    }

    /// Creates a directory that only the current user can read.
    pub(crate) fn create(path: PathBuf) -> Result<Self, String> {
        let _cleanup = cleanup();
        DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .map_err(|error| format!("cannot create {}: {error}", path.display()))?;
        Ok(Self(path))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> std::io::Result<Self> {
        let mut cleanup = cleanup();
        let child = command.spawn()?;
        cleanup.processes.push(Pid::from_child(&child));
        Ok(Self(child))
    }

    /// Returns how it has ended, or `None` while it runs.
    pub(crate) fn exit_status(&mut self) -> std::io::Result<Option<ExitStatus>> {
        self.0.try_wait()
    }
}

/// Returns the path of this program, also after an upgrade has replaced its file.
pub(crate) fn own_program() -> std::io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    // Linux appends " (deleted)" to the path of a replaced file.
    Ok(if path.exists() { path } else { "/proc/self/exe".into() })
}

/// Returns `quorate serve` without the user's `QUORATE_` variables.
pub(crate) fn serve_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().to_uppercase().starts_with("QUORATE_") {
            command.env_remove(name);
        }
    }
    command.args(["serve", "--parent", &std::process::id().to_string()]);
    command
}

/// Returns distinct loopback addresses that were free a moment ago.
pub(crate) fn free_addresses<const N: usize>() -> std::io::Result<[SocketAddr; N]> {
    let (mut addresses, mut held) = ([(Ipv4Addr::LOCALHOST, 0).into(); N], Vec::new());
    for address in &mut addresses {
        let listener = TcpListener::bind(*address)?;
        *address = listener.local_addr()?;
        held.push(listener);
    }
    Ok(addresses)
}

/// What a stop signal discards.
struct Cleanup {
    /// Every temporary directory so far. The first installs the signal handlers.
    directories: Vec<PathBuf>,
    processes: Vec<Pid>,
    files: Vec<PathBuf>,
}

/// The lock is held from a signal until the program ends. Other threads thus wait for the exit instead of
/// reporting the errors that the cleanup causes.
fn cleanup() -> MutexGuard<'static, Cleanup> {
    static CLEANUP: Mutex<Cleanup> =
        Mutex::new(Cleanup { directories: Vec::new(), processes: Vec::new(), files: Vec::new() });
    CLEANUP.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes the signal that removes a temporary directory remove this file too.
pub(crate) fn discard_on_signal(file: PathBuf) {
    cleanup().files.push(file);
}

/// Discards everything in [`Cleanup`] and exits when a stop signal arrives.
fn clean_up_on_signal() -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut stopped = Box::pin(signal(!is_hangup_ignored()));
    // The first poll installs the signal handlers.
    let first = runtime.block_on(poll_fn(|context| Poll::Ready(stopped.as_mut().poll(context))));
    if let Poll::Ready(done) = first {
        return done.map(drop);
    }
    std::thread::spawn(move || {
        if runtime.block_on(stopped).is_err() {
            return;
        }
        let cleanup = cleanup();
        cleanup.processes.iter().for_each(|it| _ = kill_process(*it, Signal::KILL));
        cleanup.files.iter().for_each(|it| _ = std::fs::remove_file(it));
        cleanup.directories.iter().filter(|it| it.exists()).for_each(|it| remove_while_in_use(it));
        std::process::exit(130);
    });
    Ok(())
}

/// Removes a directory that this program may still be writing. It creates missing parent
/// directories, so a file takes the directory's place until its writers have failed.
fn remove_while_in_use(path: &Path) {
    for _ in 0..REMOVALS_MAX {
        let _ = std::fs::remove_dir_all(path);
        if File::create_new(path).is_ok() {
            std::thread::sleep(WRITERS_PAUSE);
            let _ = std::fs::remove_file(path);
            return;
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _cleanup = cleanup();
        // Best effort: the directory is temporary.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The data is discarded, so no clean shutdown is needed.
        let _ = self.0.kill();
        cleanup().processes.retain(|it| *it != Pid::from_child(&self.0));
        let _ = self.0.wait();
    }
}
