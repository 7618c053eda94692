//! Stands in for a container engine. A container is an unprivileged process in a network namespace,
//! with a new address at each start. Its mount points are replaced in its arguments and environment.

use crate::support::network::Network;
use crate::support::node::{quorate, quorate_in};
use crate::support::{Client, TIMEOUT, alone, eventually, http};
use quorate_rig::{Process, Start as _};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::MutexGuard;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The image's user and group.
const USER: u32 = 999;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_PAUSE: Duration = Duration::from_millis(250);

#[derive(Clone, Default)]
pub(super) struct Container {
    /// The first is the node's name, and the last is announced to clients.
    pub(super) hosts: Vec<String>,
    pub(super) args: Vec<String>,
    pub(super) environment: BTreeMap<String, String>,
    pub(super) mounts: Vec<(String, PathBuf)>,
}

pub(super) struct Engine {
    /// By namespace.
    running: BTreeMap<usize, (Container, Process)>,
    /// The line of each namespace in `/etc/hosts`.
    hosts: BTreeMap<usize, String>,
    last_address: u8,
    /// Containers reach each other only over IPv6.
    pub(super) has_ipv6: bool,
    pub(super) network: Network,
    dir: TempDir,
    _turn: MutexGuard<'static, ()>,
}

impl Engine {
    pub(super) fn new(namespaces: usize) -> Self {
        let (_turn, network) = (alone(), Network::of(namespaces));
        let dir = TempDir::new().expect("a temporary directory");
        fs::set_permissions(&dir, Permissions::from_mode(0o755)).expect("a directory of ours");
        // The build directory may be private.
        fs::copy(quorate().get_program(), dir.path().join("quorate")).expect("a directory of ours");
        fs::write(dir.path().join("nsswitch.conf"), "hosts: files\n").expect("a directory of ours");
        let (running, hosts) = Default::default();
        Self { running, hosts, last_address: 20, has_ipv6: false, network, dir, _turn }
    }

    /// Returns a volume, which belongs to root and to the image's group, as with `fsGroup`.
    pub(super) fn volume(&self, name: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::create_dir_all(&path)
            .and_then(|()| chown(&path, None, Some(USER)))
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o2775)))
            .expect("a directory of ours");
        path
    }

    pub(super) fn replace_volume(&self, name: &str) {
        fs::remove_dir_all(self.dir.path().join(name)).expect("the volume exists");
        self.volume(name);
    }

    pub(super) fn start(&mut self, at: usize, container: Container) {
        self.last_address += 1;
        let address = match self.has_ipv6 {
            true => IpAddr::from([0x2001, 2, 0, 0, 0, 0, 0, u16::from(self.last_address)]),
            false => IpAddr::from([198, 19, 0, self.last_address]),
        };
        self.network.readdress(at, address);
        self.hosts.insert(at, format!("{address} {}\n", container.hosts.join(" ")));
        let hosts = String::from_iter(self.hosts.values().cloned());
        fs::write(self.dir.path().join("hosts"), hosts).expect("a hosts file");
        let log = File::options().create(true).append(true).open(self.log_path(at));
        let words = [&["quorate".to_owned()], &container.args[..]].concat();
        let mut command = self.command(at, &container, &words);
        let process = command.stdout(Stdio::null()).stderr(log.expect("a log file")).start();
        self.running.insert(at, (container, process.expect("the container starts")));
    }

    /// Sends SIGTERM, and waits for a clean exit.
    pub(super) fn stop(&mut self, at: usize) {
        kill_process(Pid::from_child(&self.running[&at].1), Signal::TERM).expect("a child of ours");
        self.wait_for_success(at);
    }

    pub(super) fn wait_for_success(&mut self, at: usize) {
        let (_, mut process) = self.running.remove(&at).expect("it was started");
        let status = eventually("it exits", || process.try_wait().expect("a child of ours"));
        assert!(status.success(), "container {at}: {status}");
    }

    pub(super) fn kill(&mut self, at: usize) {
        self.running.remove(&at).expect("it was started").1.crash().expect("a child of ours");
    }

    pub(super) fn has_exited(&mut self, at: usize) -> bool {
        let (_, process) = self.running.get_mut(&at).expect("it was started");
        process.try_wait().expect("a child of ours").is_some()
    }

    /// Runs a command in a container, and returns its output.
    pub(super) fn exec(&self, at: usize, words: &[impl AsRef<str>]) -> Result<String, String> {
        let output = self.command(at, &self.running[&at].0, words).output().expect("it starts");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Returns the status page.
    pub(super) fn wait_until_healthy(&self, at: usize, nodes: usize) -> String {
        poll(|| {
            let page = self.exec(at, &["quorate", "status"])?;
            if page.contains(&format!("healthy: {nodes} nodes")) { Ok(page) } else { Err(page) }
        })
    }

    /// Returns whether an HTTP probe passes.
    pub(super) fn passes(&self, at: usize, path: &str) -> bool {
        self.probe(at, path).is_ok()
    }

    /// The same, with the response if it fails.
    pub(super) fn probe(&self, at: usize, path: &str) -> Result<(), String> {
        let address = SocketAddr::new(self.network.places()[at].client.ip(), 9121);
        let response = TcpStream::connect(address).and_then(|mut stream| {
            stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
            write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
            Ok(http::rest(stream))
        });
        match response {
            Ok(text) if text.starts_with("HTTP/1.1 200") => Ok(()),
            other => Err(format!("{path} of container {at}: {other:?}")),
        }
    }

    pub(super) fn client(&self, at: usize) -> Client {
        Client::connect(self.network.places()[at].client, TIMEOUT).expect("the node listens")
    }

    /// Returns the log of all containers that have run in a namespace.
    pub(super) fn log(&self, at: usize) -> String {
        fs::read_to_string(self.log_path(at)).unwrap_or_default()
    }

    fn log_path(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("log{at}"))
    }

    fn command(&self, at: usize, container: &Container, words: &[impl AsRef<str>]) -> Command {
        let mounted = |text: &str| {
            let below = |(point, volume): &(String, PathBuf)| {
                Some(format!("{}{}", volume.display(), text.strip_prefix(point)?))
            };
            container.mounts.iter().find_map(below).unwrap_or_else(|| text.into())
        };
        let script = format!(
            "mount --bind hosts /etc/hosts && mount --bind nsswitch.conf /etc/nsswitch.conf && \
             PATH=$PWD:$PATH exec setpriv --reuid {USER} --regid {USER} --clear-groups \
             --pdeathsig keep \"$@\""
        );
        let mut command =
            quorate_in(self.network.places()[at].namespace.as_deref(), Path::new("unshare"));
        command
            .args(["--mount", "sh", "-c", &script, "sh"])
            .args(words.iter().map(|word| mounted(word.as_ref())))
            .current_dir(&self.dir)
            .env("QUORATE_SHARDS", "4")
            .env("QUORATE_DATA", mounted("/data"))
            .envs(container.environment.iter().map(|(name, value)| (name, mounted(value))));
        command
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        for at in self.hosts.keys().filter(|_| std::thread::panicking()) {
            eprintln!("--- container {at} ---\n{}", self.log(*at));
        }
    }
}

/// Repeats `attempt` for as long as a rebuild may take. Panics with its last error.
pub(super) fn poll<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(why) => assert!(start.elapsed() < 3 * TIMEOUT, "gave up waiting: {why}"),
        }
        std::thread::sleep(POLL_PAUSE);
    }
}
