//! Emulates the manual's machines on one host, each with its own directory and ports.
//!
//! Commands run verbatim in `sh`, with these exceptions:
//!
//! | what is printed | what it is here |
//! |---|---|
//! | a port | a free one ([`PORTS`]), that of `quorate` and `redis-cli` likewise if none is printed |
//! | a directory of the system | one in the machine's folder ([`DIRECTORIES`]) |
//! | `quorate serve …` | goes on in the background; the next command runs once the node answers |
//! | `systemctl …` | starts and stops what the manual's unit does ([`Machine::systemctl`]) |
//! | `redis-cli …` | fails if the reply is an error |
//! | `HOST`, `NAME` and the like | what the test fills in, as a reader does |
//!
//! A machine with a network namespace ([`Machine::apart`]) keeps the printed ports and the default
//! addresses.

use crate::support::free_addresses;
use crate::support::network::{Network, within};
use crate::support::node::{answers, quorate, quorate_in};
use crate::support::{TIMEOUT, eventually};
use quorate_rig::{Process, Start as _};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// Directories of the system that the manual uses: a machine has them in its folder.
const DIRECTORIES: [&str; 5] = ["/etc", "/var/lib", "/usr/local/bin", "/usr/bin", "/backup"];

/// Ports that the manual uses. Each stands for a free one on 127.0.0.1.
const PORTS: [u16; 16] = [
    CLIENTS, 6380, 6381, 7379, 7380, 7381, 7001, 7002, 7003, 8001, 8002, 8003, 7101, 7102, 7103,
    9121,
];

/// The default client port, and the offset of the peer port.
pub(crate) const CLIENTS: u16 = 6379;
const TO_PEERS: u16 = 1000;

/// A command prefix that preserves shell variables between commands.
const TERMINAL: &str = "set -a; [ ! -e .terminal ] || . ./.terminal;";

/// The polling interval.
const PAUSE: Duration = Duration::from_millis(100);

/// A machine with a terminal. Its nodes are killed when it is dropped.
pub(crate) struct Machine {
    /// The name of the machine's node, if any.
    name: String,
    namespace: Option<String>,
    folder: TempDir,
    ports: Vec<SocketAddr>,
    nodes: Vec<Node>,
    /// The systemd unit of `quorate`.
    pub(crate) unit: String,
}

/// A node that was started on a machine.
struct Node {
    child: Process,
    address: SocketAddr,
    output: PathBuf,
}

impl Machine {
    pub(crate) fn new(name: &str) -> Self {
        Self::with(name, None, free_addresses(PORTS.len()))
    }

    /// Returns a machine in each namespace of the network.
    pub(crate) fn apart(network: &Network) -> Vec<Self> {
        let ports = PORTS.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        network.places().into_iter().map(|it| Self::with("", it.namespace, ports.into())).collect()
    }

    fn with(name: &str, namespace: Option<String>, ports: Vec<SocketAddr>) -> Self {
        let folder = TempDir::new().expect("a temporary directory");
        let (name, unit, nodes) = (name.to_owned(), String::new(), Vec::new());
        let machine = Self { name, namespace, folder, ports, nodes, unit };
        for directory in DIRECTORIES {
            fs::create_dir_all(machine.path(directory)).expect("a folder of ours");
        }
        let binary = quorate().get_program().to_owned();
        for directory in ["/usr/local/bin", "/usr/bin"] {
            let path = machine.path(directory).join("quorate");
            symlink(&binary, path).expect("a folder of ours");
        }
        // redis-cli has no environment variable for the port. `-e` makes error replies fail.
        let redis_cli = format!(
            "#!/bin/sh\nPATH=${{PATH#*:}}\nexec redis-cli -e -p {} \"$@\"\n",
            machine.address(CLIENTS).port()
        );
        let path = machine.path("/usr/local/bin/redis-cli");
        fs::write(&path, redis_cli).expect("a folder of ours");
        fs::set_permissions(&path, Permissions::from_mode(0o755)).expect("a file of ours");
        machine
    }

    /// Maps a path in the manual to this machine's directory.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.folder.path().join(path.trim_start_matches('/'))
    }

    /// The address for a port of the manual.
    pub(crate) fn address(&self, port: u16) -> SocketAddr {
        let at = PORTS.iter().position(|known| *known == port);
        self.ports[at.unwrap_or_else(|| panic!("PORTS lacks {port}"))]
    }

    /// Substitutes this machine's directories and ports in `text`.
    pub(crate) fn here(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for directory in DIRECTORIES {
            text = text.replace(directory, &self.path(directory).display().to_string());
        }
        let mut out = String::new();
        for word in text.split_inclusive(|c: char| !c.is_ascii_digit()) {
            let digits = word.trim_end_matches(|c: char| !c.is_ascii_digit());
            let port = digits.parse().ok().filter(|port| PORTS.contains(port));
            let number =
                port.map_or(digits.to_owned(), |port| self.address(port).port().to_string());
            out.extend([&number, &word[digits.len()..]]);
        }
        out
    }

    /// Writes a file of the manual.
    pub(crate) fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().expect("it is in a folder")).expect("a folder of ours");
        fs::write(path, self.here(text)).expect("a folder of ours");
    }

    /// Runs a printed command, which must succeed; returns what it prints.
    pub(crate) fn run(&mut self, line: &str) -> String {
        self.attempt(line).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Runs several commands, which must all succeed.
    pub(crate) fn run_all(&mut self, lines: &[impl AsRef<str>]) {
        for line in lines {
            self.run(line.as_ref());
        }
    }

    /// Repeats a printed command until it succeeds and prints what is wanted.
    pub(crate) fn repeat(&mut self, line: &str, wanted: impl Fn(&str) -> bool) -> String {
        let mut last = Err(String::new());
        for _ in 0..3 * TIMEOUT.as_millis() / PAUSE.as_millis() {
            last = self.attempt(line);
            match last {
                Ok(said) if wanted(&said) => return said,
                _ => std::thread::sleep(PAUSE),
            }
        }
        panic!("'{line}' never prints what it should: {last:?}");
    }

    /// Runs a command. On failure, returns its output as the error.
    pub(crate) fn attempt(&mut self, line: &str) -> Result<String, String> {
        if line.starts_with("quorate serve") || line.starts_with("quorate dev") {
            self.serve(line);
            return Ok(String::new());
        }
        if let Some(verb) = line.strip_prefix("systemctl ") {
            self.systemctl(verb);
            return Ok(String::new());
        }
        assert!(!line.contains("systemctl"), "that of this machine is not for tests: {line}");
        let line = self.here(line);
        let script = format!("{TERMINAL}\n{line}\ncode=$?; export -p >.terminal; exit $code");
        let output = self.sh(&script).output().expect("sh runs");
        let [said, errors] = [&output.stdout, &output.stderr].map(|o| String::from_utf8_lossy(o));
        match output.status.success() {
            true => Ok(said.trim_end().to_owned()),
            false => Err(format!("{line}: {}\n{said}{errors}", output.status)),
        }
    }

    fn sh(&self, script: &str) -> Command {
        let mut command = quorate_in(self.namespace.as_deref(), Path::new("sh"));
        let path = std::env::var("PATH").expect("programs are found by it");
        command
            .args(["-c", script])
            .current_dir(self.folder.path())
            .env("PATH", format!("{}:{path}", self.path("/usr/local/bin").display()))
            .env("QUORATE_AT", self.address(CLIENTS).to_string())
            .env_remove("REDISCLI_AUTH")
            .stdin(Stdio::null());
        command
    }

    fn serve(&mut self, line: &str) {
        let listen = line
            .split_once("--listen ")
            .or(line.split_once("--port "))
            .and_then(|(_, rest)| rest.split([':', ' ']).find_map(|part| part.parse::<u16>().ok()));
        let port = listen.unwrap_or(CLIENTS);
        let address = self.address(port);
        self.wait_for_end(port);
        let output = self.path(&format!("output-{}", self.nodes.len()));
        let file = File::create(&output).expect("a folder of ours");
        let line = self.here(line.trim_end_matches('&'));
        let mut command = self.sh(&format!("{TERMINAL} exec {line}"));
        command
            .env("QUORATE_WORKERS", "1")
            .stdout(file.try_clone().expect("a file of ours"))
            .stderr(file);
        if self.namespace.is_none() {
            command.env("QUORATE_LISTEN", address.to_string());
        }
        if self.namespace.is_none() && !line.contains("--peers") {
            command.env("QUORATE_PEER_LISTEN", self.address(port + TO_PEERS).to_string());
        }
        if !self.name.is_empty() {
            command.env("QUORATE_NAME", &self.name);
        }
        let child = command.start().expect("sh runs");
        self.nodes.push(Node { child, address, output });
        let node = self.nodes.last_mut().expect("it was just added");
        eventually("the node answers", || {
            let ended = node.child.try_wait().expect("a child of ours");
            assert!(ended.is_none(), "{line}: {ended:?}\n{}", said(&node.output));
            let answers = || answers(address);
            self.namespace.as_ref().map_or_else(answers, |it| within(it, answers)).then_some(())
        });
    }

    /// Emulates `systemctl` for the `quorate` service, ignoring its user, limits and restart
    /// policy.
    fn systemctl(&mut self, verb: &str) {
        let value = |name| self.unit.lines().find_map(|line| line.strip_prefix(name));
        match verb {
            "start quorate" | "enable --now quorate" => {
                let start = value("ExecStart=").expect("a service has a command").to_owned();
                self.serve(&start);
            }
            "stop quorate" => {
                self.terminate(CLIENTS);
            }
            _ => panic!("systemctl {verb}: not known here"),
        }
    }

    /// The node that was started last at a port of the manual: those before it have ended.
    fn node(&mut self, port: u16) -> Option<&mut Node> {
        let address = self.address(port);
        self.nodes.iter_mut().rfind(|node| node.address == address)
    }

    fn child(&mut self, port: u16) -> &mut Process {
        &mut self.node(port).expect("a node was started there").child
    }

    /// Returns the output and log of the node at `port`.
    pub(crate) fn output(&mut self, port: u16) -> String {
        said(&self.node(port).expect("a node was started there").output)
    }

    /// The process at a port.
    pub(crate) fn process(&mut self, port: u16) -> u32 {
        self.child(port).id()
    }

    /// Stops a node and asserts a clean exit.
    pub(crate) fn terminate(&mut self, port: u16) {
        let process = Pid::from_child(self.child(port));
        kill_process(process, Signal::TERM).expect("a child that was not waited for");
        assert!(self.wait_for_end(port), "{}", self.output(port));
    }

    /// Sends SIGKILL to a node.
    pub(crate) fn kill(&mut self, port: u16) {
        self.child(port).kill().expect("a child of ours");
        self.wait_for_end(port);
    }

    /// Waits for the node at `port`, if any, to exit. Returns whether the exit was clean.
    pub(crate) fn wait_for_end(&mut self, port: u16) -> bool {
        self.node(port).is_none_or(|node| {
            let ended = || node.child.try_wait().expect("a child of ours");
            eventually("the node ends", ended).success()
        })
    }
}

fn said(output: &Path) -> String {
    String::from_utf8_lossy(&fs::read(output).expect("a file of ours")).into_owned()
}

impl Drop for Machine {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            let _ = node.child.crash();
            if std::thread::panicking() {
                eprintln!("--- node {} at {} ---\n{}", self.name, node.address, said(&node.output));
            }
        }
    }
}
