//! A temporary local node with restored data. It serves only one inherited connection, so other
//! users of the machine cannot read the data through it.

use super::walk::Large;
use super::{Watch, restore_to, show_progress, spaces_file};
use crate::scratch::{Process, Scratch, free_addresses, own_program, serve_command};
use quorate_backup::restore::RestorePoint;
use quorate_client::dial::socket_pair;
use quorate_client::residency::Destination;
use quorate_connection::Connection;
use quorate_data::database::{self, DATABASES};
use quorate_data::keyspace::export::{StoredElements, each_key};
use quorate_data::value::entry::Entry;
use quorate_resp::Value;
use quorate_server::{Restored, Restoring};

use std::collections::BTreeMap;
use std::fs::File;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

/// A small memory limit, since the machine, or the container of a node, is shared. Data beyond it is served from disk.
const MEMORY: &str = "16mb";

/// Wait for the temporary node to start or reply.
/// At the bound: the restore fails.
const TIMEOUT: Duration = Duration::from_secs(120);

const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Attempts to start the temporary node on free ports.
/// At the bound: the restore fails.
const ATTEMPTS_MAX: usize = 5;

/// The longest reply.
const ANSWER_BYTES_MAX: usize = 1 << 30;

/// Asks a node which database has which number, which `SWAPDB` changes.
pub(super) const ASK_NUMBERS: [&str; 3] = ["QUORATE", "ARCHIVE", "DATABASES"];

/// Receives a key with the number of its database.
type VisitStored<'a> = dyn FnMut(u8, &Entry, &StoredElements<'_>) -> Result<(), String> + 'a;

/// A temporary node. Dropping it kills the process and deletes its data.
pub(super) struct Trial {
    pub(super) restored: Restored,
    // Drop order: the process must exit before its directory is removed.
    process: Process,
    scratch: Scratch,
}

/// Starts a node with the data in `scratch`.
fn serve(scratch: &Scratch, program: &Path) -> std::io::Result<(Process, Client)> {
    let [address, peers] = free_addresses()?;
    let (mut command, dir) = (serve_command(program), scratch.path());
    command.args(["--for-parent", "--workers", "1"]);
    command.args(["--memory", MEMORY, "--listen", &address.to_string()]);
    command.args(["--peer-listen", &peers.to_string(), "--log", "warn", "--data"]);
    command.arg(dir.join("data")).arg("--config").arg(dir.join("spaces.toml"));
    let log = File::create(dir.join("log"))?;
    let (stream, theirs) = socket_pair()?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    command.stdin(OwnedFd::from(theirs)).stdout(log.try_clone()?).stderr(log);
    // A signal to the parent's group must not end the `SHUTDOWN SAVE` that it waits for.
    command.process_group(0);
    let client = Client(Connection::bounded(stream, ANSWER_BYTES_MAX));
    Ok((Process::spawn(&mut command)?, client))
}

/// Returns the node's log output.
fn log(scratch: &Scratch) -> String {
    let log = std::fs::read(scratch.path().join("log")).unwrap_or_default();
    String::from_utf8_lossy(&log).trim().to_owned()
}

impl Trial {
    /// Restores a backup to a temporary directory and starts a node on it.
    pub(super) fn start(point: &RestorePoint) -> Result<(Self, Client), String> {
        let mut progress = show_progress(point.bytes());
        Self::start_in(Scratch::temporary("restore")?, point, &mut progress)
    }

    /// Restores a backup to `scratch` and starts a node on it.
    pub(super) fn start_in(
        scratch: Scratch,
        point: &RestorePoint,
        watch: &mut Watch<'_>,
    ) -> Result<(Self, Client), String> {
        let program = own_program()
            .map_err(|error| format!("cannot locate the quorate executable: {error}"))?;
        let restoring =
            Restoring::begin(&scratch.path().join("data")).map_err(|error| error.to_string())?;
        // The node has no peers, and must list all keys. Its callers check the residency rules.
        let restoring = restoring.at(Destination { region: None, release: true });
        let (restored, _) = restore_to(point, restoring.without_size_limits(), watch)?;
        let failed = |error: std::io::Error| format!("cannot start a temporary node: {error}");
        std::fs::write(scratch.path().join("spaces.toml"), spaces_file(&point.cut().about))
            .map_err(failed)?;
        for _ in 0..ATTEMPTS_MAX {
            let (process, mut client) = serve(&scratch, &program).map_err(failed)?;
            let Err(why) = client.ask(&["PING"]) else {
                return Ok((Self { restored, process, scratch }, client));
            };
            let log = log(&scratch);
            if !log.contains("another server uses that port") {
                let why = if log.is_empty() { why } else { log };
                return Err(format!("the restored node failed to start: {why}"));
            }
        }
        Err("cannot find free ports for a temporary node".into())
    }

    /// Stops the node, and visits the `large` keys of each database in its tables, which are read in pages.
    pub(super) fn visit_large(
        mut self,
        mut client: Client,
        mut large: BTreeMap<u8, Large>,
        visit: &mut VisitStored<'_>,
    ) -> Result<(), String> {
        if large.values().all(Large::is_empty) {
            return Ok(());
        }
        let (numbers, begun) = (client.ask(&ASK_NUMBERS)?, Instant::now());
        client.send(b"SHUTDOWN NOSAVE\r\n")?;
        while self
            .process
            .exit_status()
            .map_err(|error| lost(&error))?
            .is_none_or(|it| !it.success())
        {
            if begun.elapsed() > TIMEOUT {
                return Err(format!("the restored node failed to stop: {}", log(&self.scratch)));
            }
            std::thread::sleep(RETRY_PAUSE);
        }
        let store =
            Restoring::store_in(&self.scratch.path().join("data")).map_err(|it| it.to_string())?;
        for shard in store.shards() {
            let mut visited = Ok(());
            let read = each_key(&*store.table(shard), 0, &mut |entry, stored| {
                let (inside, name) = database::split(entry.key());
                let mut is_large =
                    |number: &u8| large.get_mut(number).and_then(|it| it.remove(name)).is_some();
                if let Some(number) = number_of(inside, &numbers).filter(&mut is_large) {
                    visited = visit(number, entry, stored);
                }
                visited.is_ok()
            });
            read.map_err(|error| error.to_string()).and(visited)?;
        }
        let missing = large.values().flatten().find(|(_, expires)| !**expires);
        missing.map_or(Ok(()), |(name, _)| {
            Err(format!("the restored node has not stored '{}'", name.escape_ascii()))
        })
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
