//! A temporary local node with restored data. It serves only one inherited connection, so other
//! users of the machine cannot read the data through it.

use super::{Watch, restore_to, show_progress, spaces_file};
use quorate_backup::restore::RestorePoint;
use quorate_client::dial::socket_pair;
use quorate_client::os::{random, signal};
use quorate_client::residency::Destination;
use quorate_connection::Connection;
use quorate_data::database::{self, DATABASES};
use quorate_resp::Value;
use quorate_server::{Restored, Restoring};
use std::fs::{DirBuilder, File};
use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Mutex;
use std::task::Poll;
use std::time::{Duration, Instant};

/// A small memory limit, since the machine, or the container of a node, is shared. Data beyond it is served from disk.
const MEMORY: &str = "16mb";

/// Wait for the temporary node to start or reply.
/// At the bound: the restore fails.
const TIMEOUT: Duration = Duration::from_secs(120);

const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The time that writers get to notice that their directory is gone.
const WRITERS_PAUSE: Duration = Duration::from_millis(500);

/// Attempts to start the temporary node on free ports.
/// At the bound: the restore fails.
const ATTEMPTS_MAX: usize = 5;

/// Attempts to remove a directory that is still being written.
/// At the bound: it is left behind.
const REMOVALS_MAX: usize = 50;

/// The longest reply.
const ANSWER_BYTES_MAX: usize = 1 << 30;

/// Asks a node which database has which number, which `SWAPDB` changes.
pub(super) const ASK_NUMBERS: [&str; 3] = ["QUORATE", "ARCHIVE", "DATABASES"];

/// A temporary node. Dropping it kills the process and deletes its data.
pub(super) struct Trial {
    pub(super) restored: Restored,
    // Drop order: the process must exit before its directory is removed.
    _process: Process,
    _scratch: Scratch,
}

/// A child process that is killed on drop.
struct Process(Child);

/// A directory that is removed on drop.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    /// Creates a directory under `TMPDIR`.
    fn temporary() -> Result<Self, String> {
        let number = random().map_err(|error| format!("cannot get a random number: {error}"))?;
        let path = std::env::temp_dir().join(format!("quorate-restore-{number:016x}"));
        remove_on_signal(path.clone())
            .map_err(|error| format!("cannot install signal handlers: {error}"))?;
        Self::create(path)
    }

    /// Creates a directory that only the current user can read.
    pub(crate) fn create(path: PathBuf) -> Result<Self, String> {
        DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .map_err(|error| format!("cannot create {}: {error}", path.display()))?;
        Ok(Self(path))
    }

    /// Starts a node with the data here.
    fn serve(&self, program: &Path) -> std::io::Result<(Process, Client)> {
        let (address, peers) = free_addresses()?;
        let mut command = Command::new(program);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("QUORATE_") {
                command.env_remove(name);
            }
        }
        command.args(["serve", "--for-parent", "--workers", "1"]);
        command.args(["--memory", MEMORY, "--listen", &address.to_string()]);
        command.args(["--peer-listen", &peers.to_string(), "--log", "warn", "--data"]);
        command.arg(self.0.join("data")).arg("--config").arg(self.0.join("spaces.toml"));
        let log = File::create(self.0.join("log"))?;
        let (stream, theirs) = socket_pair()?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        command.stdin(OwnedFd::from(theirs)).stdout(log.try_clone()?).stderr(log);
        let client = Client(Connection::bounded(stream, ANSWER_BYTES_MAX));
        Ok((Process(command.spawn()?), client))
    }

    /// Returns the node's log output.
    fn log(&self) -> String {
        let log = std::fs::read(self.0.join("log")).unwrap_or_default();
        String::from_utf8_lossy(&log).trim().to_owned()
    }
}

/// Held from a signal until the program ends.
static STOPPING: Mutex<()> = Mutex::new(());

/// Removes a directory and exits when a stop signal arrives.
fn remove_on_signal(path: PathBuf) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut stopped = Box::pin(signal(true));
    // The first poll installs the signal handlers.
    let first = runtime.block_on(poll_fn(|context| Poll::Ready(stopped.as_mut().poll(context))));
    if let Poll::Ready(done) = first {
        return done.map(drop);
    }
    std::thread::spawn(move || {
        if runtime.block_on(stopped).is_err() {
            return;
        }
        let _stopping = STOPPING.lock();
        remove_while_in_use(&path);
        std::process::exit(130);
    });
    Ok(())
}

/// Removes a directory that the restore or the temporary node may still be writing. Both create
/// missing parent directories, so a file takes the directory's place until they have failed.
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
        // After a signal, block until exit instead of reporting errors caused by the removal.
        let _stopping = STOPPING.lock();
        // Best effort: the directory is temporary.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The data is discarded, so no clean shutdown is needed.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Trial {
    /// Restores a backup to a temporary directory and starts a node on it.
    pub(super) fn start(point: &RestorePoint) -> Result<(Self, Client), String> {
        let mut progress = show_progress(point.bytes());
        Self::start_in(Scratch::temporary()?, point, &mut progress)
    }

    /// Restores a backup to `scratch` and starts a node on it.
    pub(super) fn start_in(
        scratch: Scratch,
        point: &RestorePoint,
        watch: &mut Watch<'_>,
    ) -> Result<(Self, Client), String> {
        let program = std::env::current_exe()
            .map_err(|error| format!("cannot locate the quorate executable: {error}"))?;
        let restoring =
            Restoring::begin(&scratch.0.join("data")).map_err(|error| error.to_string())?;
        // The node has no peers, and must list all keys. Its callers check the residency rules.
        let restoring = restoring.at(Destination { region: None, release: true });
        let (restored, _) = restore_to(point, restoring.without_size_limits(), watch)?;
        let failed = |error: std::io::Error| format!("cannot start a temporary node: {error}");
        std::fs::write(scratch.0.join("spaces.toml"), spaces_file(&point.cut().about))
            .map_err(failed)?;
        for _ in 0..ATTEMPTS_MAX {
            let (process, mut client) = scratch.serve(&program).map_err(failed)?;
            let Err(why) = client.ask(&["PING"]) else {
                return Ok((Self { restored, _process: process, _scratch: scratch }, client));
            };
            let log = scratch.log();
            if !log.contains("another server uses that port") {
                let why = if log.is_empty() { why } else { log };
                return Err(format!("the restored node failed to start: {why}"));
            }
        }
        Err("cannot find free ports for a temporary node".into())
    }

    /// Returns the databases that may have keys. In a cluster, accessing an unused one would create
    /// shards.
    pub(super) fn databases(&self, client: &mut Client) -> Result<Vec<u8>, String> {
        if self.restored.cluster.is_none() {
            return Ok((0..DATABASES).collect());
        }
        let prefixes = self.restored.spaces.iter().map(|(_, prefix)| prefix);
        let used = [0].into_iter().chain(prefixes.filter_map(|prefix| database::of_prefix(prefix)));
        let reply = client.ask(&ASK_NUMBERS)?;
        let numbers: Option<Vec<u8>> = used.map(|database| number_of(database, &reply)).collect();
        numbers.ok_or_else(|| "the restored node does not list its databases".into())
    }
}

/// The current number of a database, from the reply to [`ASK_NUMBERS`].
pub(super) fn number_of(database: u8, reply: &Value) -> Option<u8> {
    let Value::Bulk(digits) = reply else { return None };
    let is_it = |digit: &u8| char::from(*digit).to_digit(16) == Some(database.into());
    digits.iter().position(is_it)?.try_into().ok()
}

/// Returns two loopback addresses that were free when checked.
fn free_addresses() -> std::io::Result<(SocketAddr, SocketAddr)> {
    let listen = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let (first, second) = (listen()?, listen()?);
    Ok((first.local_addr()?, second.local_addr()?))
}

fn lost(error: &std::io::Error) -> String {
    format!("the node with the restored data does not answer: {error}")
}

/// Restores a backup to a temporary node and counts its keys.
pub(crate) fn try_out(point: &RestorePoint) -> Result<u64, String> {
    let (trial, mut client) = Trial::start(point)?;
    let mut keys = 0;
    for database in trial.databases(&mut client)? {
        client.ask(&["SELECT", &database.to_string()])?;
        keys += client.count()?;
    }
    Ok(keys)
}

/// A binary-safe connection to the temporary node.
pub(super) struct Client(Connection<TcpStream>);

impl Client {
    /// Sends requests.
    pub(super) fn send(&mut self, requests: &[u8]) -> Result<(), String> {
        self.0.send(requests).map_err(|error| lost(&error))
    }

    /// Reads the next reply.
    pub(super) fn receive(&mut self) -> Result<Value, String> {
        self.0.receive().map_err(|error| lost(&error))
    }

    /// Counts the keys in the selected database.
    pub(super) fn count(&mut self) -> Result<u64, String> {
        let begun = Instant::now();
        loop {
            match self.ask(&["DBSIZE"])? {
                Value::Int(keys) => return Ok(keys.max(0) as u64),
                // The node is still resolving in-doubt transactions.
                Value::Error(_) if begun.elapsed() < TIMEOUT => std::thread::sleep(RETRY_PAUSE),
                Value::Error(why) => {
                    return Err(format!("the restored keys cannot be counted: {why}"));
                }
                _ => return Err("unexpected DBSIZE reply from the restored node".into()),
            }
        }
    }

    /// Sends a request and reads its reply.
    pub(super) fn ask<A: AsRef<[u8]>>(&mut self, request: &[A]) -> Result<Value, String> {
        self.0.call(request).map_err(|error| lost(&error))
    }
}
