//! A node that runs for a while on this machine, with restored data. It serves one connection, which
//! it inherits: others on the machine cannot read the data through it.

use super::{Watch, restore_to, show_progress, spaces_file};
use quorate_backup::restore::Moment;
use quorate_client::dial::socket_pair;
use quorate_client::os::{random, signal};
use quorate_data::database::{self, DATABASES};
use quorate_resp::{ReplyDecoder, Value, write_request};
use quorate_server::{Restored, Restoring};
use std::fs::{DirBuilder, File};
use std::future::poll_fn;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Mutex;
use std::task::Poll;
use std::time::{Duration, Instant};

/// What it may use of the memory of a machine on which others run: the rest is served from disk.
const MEMORY: &str = "512mb";

/// How long it may take to start, and for an answer.
/// At the bound: it is given up.
const PATIENCE: Duration = Duration::from_secs(120);

/// How soon what has failed is tried again.
const AGAIN: Duration = Duration::from_millis(20);

/// How often it is started at other ports, because somebody else has taken its own.
/// At the bound: it is given up.
const ATTEMPTS_MAX: usize = 5;

/// How often a directory is removed into which somebody writes.
/// At the bound: what is left stays there.
const REMOVALS_MAX: usize = 50;

/// The longest answer, and how much of it is read at once.
const ANSWER_BYTES_MAX: usize = 1 << 30;
const READ_BYTES: usize = 64 << 10;

/// See the module. It ends, and its data goes, when this is dropped.
pub(super) struct Trial {
    pub(super) restored: Restored,
    // In this order.
    _process: Process,
    _scratch: Scratch,
}

/// Ends when this is dropped.
struct Process(Child);

/// A directory that goes when this is dropped.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    /// In the directory for temporary files, which `TMPDIR` names.
    fn temporary() -> Result<Self, String> {
        let number = random().map_err(|error| format!("no random number: {error}"))?;
        let path = std::env::temp_dir().join(format!("quorate-restore-{number:016x}"));
        go_when_stopped(path.clone())
            .map_err(|error| format!("this program cannot listen for signals: {error}"))?;
        Self::create(path)
    }

    /// Only this user can look into it.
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
        stream.set_read_timeout(Some(PATIENCE))?;
        command.stdin(OwnedFd::from(theirs)).stdout(log.try_clone()?).stderr(log);
        let client = Client { stream, replies: ReplyDecoder::new(ANSWER_BYTES_MAX) };
        Ok((Process(command.spawn()?), client))
    }

    /// What the node has said.
    fn log(&self) -> String {
        let log = std::fs::read(self.0.join("log")).unwrap_or_default();
        String::from_utf8_lossy(&log).trim().to_owned()
    }
}

/// Held from a signal until the program ends.
static STOPPING: Mutex<()> = Mutex::new(());

/// Has a directory go when somebody stops this program.
fn go_when_stopped(path: PathBuf) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut stopped = Box::pin(signal(true));
    // From the first look on it does not miss any.
    let first = runtime.block_on(poll_fn(|context| Poll::Ready(stopped.as_mut().poll(context))));
    if let Poll::Ready(done) = first {
        return done.map(drop);
    }
    std::thread::spawn(move || {
        if runtime.block_on(stopped).is_err() {
            return;
        }
        let _stopping = STOPPING.lock();
        // Something may be written there at this moment.
        for _ in 0..REMOVALS_MAX {
            if std::fs::remove_dir_all(&path).is_ok() || !path.exists() {
                break;
            }
            std::thread::sleep(AGAIN);
        }
        std::process::exit(130);
    });
    Ok(())
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Work fails when a signal takes its directory away. That is no error to report.
        let _stopping = STOPPING.lock();
        // What is left is in a directory for what nobody misses.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Nothing of it is to last.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Trial {
    /// Restores a moment and starts a node with it.
    pub(super) fn start(moment: &Moment) -> Result<(Self, Client), String> {
        let mut progress = show_progress(moment.bytes());
        Self::start_in(Scratch::temporary()?, moment, &mut progress)
    }

    /// The same in a directory that is given.
    pub(super) fn start_in(
        scratch: Scratch,
        moment: &Moment,
        watch: &mut Watch<'_>,
    ) -> Result<(Self, Client), String> {
        let program = std::env::current_exe()
            .map_err(|error| format!("this program does not find itself: {error}"))?;
        let restoring =
            Restoring::begin(&scratch.0.join("data")).map_err(|error| error.to_string())?;
        let (restored, _) = restore_to(moment, restoring.without_size_limits(), watch)?;
        let failed = |error: std::io::Error| format!("no node can be started: {error}");
        std::fs::write(scratch.0.join("spaces.toml"), spaces_file(&moment.cut().about))
            .map_err(failed)?;
        for _ in 0..ATTEMPTS_MAX {
            let (process, mut client) = scratch.serve(&program).map_err(failed)?;
            let Err(why) = client.ask(&["PING"]) else {
                return Ok((Self { restored, _process: process, _scratch: scratch }, client));
            };
            let log = scratch.log();
            if !log.contains("another server uses that port") {
                let why = if log.is_empty() { why } else { log };
                return Err(format!("no node can serve what was restored: {why}"));
            }
        }
        Err("other programs take every port that was free".into())
    }

    /// The databases that have keys, and maybe others. In a cluster the first look into one makes shards.
    pub(super) fn databases(&self) -> Vec<u8> {
        if self.restored.cluster.is_none() {
            return (0..DATABASES).collect();
        }
        let prefixes = self.restored.spaces.iter().map(|(_, prefix)| prefix);
        [0].into_iter().chain(prefixes.filter_map(|prefix| database::of_prefix(prefix))).collect()
    }
}

/// Two addresses of this machine that nothing listened on a moment ago.
fn free_addresses() -> std::io::Result<(SocketAddr, SocketAddr)> {
    let listen = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let (first, second) = (listen()?, listen()?);
    Ok((first.local_addr()?, second.local_addr()?))
}

fn lost(error: &std::io::Error) -> String {
    format!("the node with the restored data does not answer: {error}")
}

/// Restores a moment for a while and has a node serve it: how many keys it has.
pub(crate) fn try_out(moment: &Moment) -> Result<u64, String> {
    let (trial, mut client) = Trial::start(moment)?;
    let mut keys = 0;
    for database in trial.databases() {
        client.ask(&["SELECT", &database.to_string()])?;
        keys += client.count()?;
    }
    Ok(keys)
}

/// A connection that keeps every byte of the answers.
pub(super) struct Client {
    stream: TcpStream,
    replies: ReplyDecoder,
}

impl Client {
    /// Sends requests.
    pub(super) fn send(&mut self, requests: &[u8]) -> Result<(), String> {
        self.stream.write_all(requests).map_err(|error| lost(&error))
    }

    /// The next answer.
    pub(super) fn receive(&mut self) -> Result<Value, String> {
        let mut piece = vec![0; READ_BYTES];
        loop {
            if let Some(value) = self.replies.next_value().map_err(|error| error.to_string())? {
                return Ok(value);
            }
            match self.stream.read(&mut piece).map_err(|error| lost(&error))? {
                0 => return Err(lost(&std::io::ErrorKind::UnexpectedEof.into())),
                len => self.replies.feed(&piece[..len]),
            }
        }
    }

    /// The keys of its database.
    pub(super) fn count(&mut self) -> Result<u64, String> {
        let begun = Instant::now();
        loop {
            match self.ask(&["DBSIZE"])? {
                Value::Int(keys) => return Ok(keys.max(0) as u64),
                // What was in doubt at that moment is being settled.
                Value::Error(_) if begun.elapsed() < PATIENCE => std::thread::sleep(AGAIN),
                Value::Error(why) => {
                    return Err(format!("the restored keys cannot be counted: {why}"));
                }
                _ => return Err("the restored node answers DBSIZE in another way".into()),
            }
        }
    }

    /// The answer to one request.
    pub(super) fn ask<A: AsRef<[u8]>>(&mut self, request: &[A]) -> Result<Value, String> {
        let mut bytes = Vec::new();
        write_request(&mut bytes, request);
        self.send(&bytes)?;
        self.receive()
    }
}
