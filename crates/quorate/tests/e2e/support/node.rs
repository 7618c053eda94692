//! A Quorate process.

use super::{Client, TIMEOUT, eventually, free_address};
use quorate_rig::{Process, Start as _};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use tempfile::TempDir;

const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");

/// A free port may be taken by another process before the node has it.
const START_ATTEMPTS_MAX: usize = 10;

/// A running node; it is killed when this is dropped.
pub(crate) struct Node {
    child: Process,
    pub(crate) address: SocketAddr,
    /// How it was started, and is started again.
    pub(crate) launch: Launch,
    /// Where its output goes.
    output: TempDir,
}

/// How a node is started.
#[derive(Clone, Debug)]
pub(crate) struct Launch {
    pub(crate) program: PathBuf,
    /// The network namespace it runs in, if not the tests' own.
    pub(crate) namespace: Option<String>,
    pub(crate) data: PathBuf,
    pub(crate) args: Vec<String>,
    pub(crate) env: Vec<(&'static str, PathBuf)>,
}

/// The exit status and output of a process.
#[derive(Debug)]
pub(crate) struct Exit {
    pub(crate) status: ExitStatus,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Returns a command for the binary under test, without inherited `QUORATE_*` variables.
pub(crate) fn quorate() -> Command {
    quorate_in(None, Path::new(QUORATE))
}

/// Like [`quorate`], for any build and network namespace.
pub(crate) fn quorate_in(namespace: Option<&str>, program: &Path) -> Command {
    let mut command = match namespace {
        // `ip` execs the program, so the child process is the node.
        Some(namespace) => {
            let mut command = Command::new("ip");
            command.args(["netns", "exec", namespace]).arg(program);
            command
        }
        None => Command::new(program),
    };
    without_settings(&mut command);
    command
}

/// Removes inherited `QUORATE_*` variables from a command. Its clusters get several shards, so that
/// tests cross them; `--shards auto` restores the default.
pub(crate) fn without_settings(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("QUORATE_") {
            command.env_remove(name);
        }
    }
    command.env("QUORATE_SHARDS", "16")
}

/// Returns the variable that lets the tests in. To a node in a network namespace they are another machine.
pub(crate) fn open_to_tests(namespace: Option<&str>) -> Option<(&'static str, &'static str)> {
    namespace.map(|_| ("QUORATE_PROTECTED_MODE", "no"))
}

/// Returns whether a node answers, even if only to demand a password or TLS.
pub(crate) fn answers(address: SocketAddr) -> bool {
    let pong = Client::connect(address, TIMEOUT).and_then(|mut client| client.try_call(&["PING"]));
    let known = ["PONG", "NOAUTH", "ERR this node accepts only TLS"];
    pong.is_ok_and(|pong| known.iter().any(|known| pong.text().starts_with(known)))
}

impl Launch {
    /// The binary under test on this machine.
    pub(crate) fn new(data: &Path, args: &[&str]) -> Self {
        let args = args.iter().map(|&arg| arg.to_owned()).collect();
        Self {
            program: QUORATE.into(),
            namespace: None,
            data: data.to_owned(),
            args,
            env: Vec::new(),
        }
    }

    fn spawn(&self, address: SocketAddr, output: &Path) -> Process {
        let file = |name| {
            let path = output.join(name);
            File::options().create(true).append(true).open(path).expect("a file of ours")
        };
        quorate_in(self.namespace.as_deref(), &self.program)
            .arg("serve")
            .arg("--listen")
            .arg(address.to_string())
            .arg("--data")
            .arg(&self.data)
            .args(&self.args)
            .envs(open_to_tests(self.namespace.as_deref()))
            .envs(self.env.clone())
            .stdin(std::process::Stdio::null())
            .stdout(file("stdout"))
            .stderr(file("stderr"))
            .start()
            .expect("the binary starts")
    }
}

fn said(output: &Path, name: &str) -> String {
    let bytes = std::fs::read(output.join(name)).expect("a file in a directory of ours");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Runs a node that is expected to end by itself.
pub(crate) fn run_to_end(address: SocketAddr, data: &Path, args: &[&str]) -> Exit {
    let output = TempDir::new().expect("a temporary directory");
    let mut child = Launch::new(data, args).spawn(address, output.path());
    let status = eventually("the node ends by itself", || {
        child.try_wait().expect("a child of ours can be waited for")
    });
    let (stdout, stderr) = (said(output.path(), "stdout"), said(output.path(), "stderr"));
    Exit { status, stdout, stderr }
}

impl Node {
    /// Starts a node and waits until it answers.
    pub(crate) fn start(data: &Path, args: &[&str]) -> Self {
        for _ in 0..START_ATTEMPTS_MAX {
            match Self::try_launch(free_address(), Launch::new(data, args)) {
                Ok(node) => return node,
                Err(exit) if exit.stderr.contains("another server uses that port") => {}
                Err(exit) => panic!("the node did not start: {exit:?}"),
            }
        }
        panic!("no port stayed free");
    }

    /// Starts a node at `address` and waits until it answers.
    pub(crate) fn launch(address: SocketAddr, launch: Launch) -> Self {
        Self::try_launch(address, launch)
            .unwrap_or_else(|exit| panic!("the node did not start: {exit:?}"))
    }

    /// Like [`Node::launch`], but returns the exit of a node that refuses to start.
    pub(crate) fn try_launch(address: SocketAddr, launch: Launch) -> Result<Self, Exit> {
        let mut node = Self::spawn(address, launch);
        node.wait_until_ready().map(|()| node)
    }

    /// Starts a node without waiting for it.
    pub(crate) fn spawn(address: SocketAddr, launch: Launch) -> Self {
        let output = TempDir::new().expect("a temporary directory");
        let child = launch.spawn(address, output.path());
        Self { child, address, launch, output }
    }

    /// Waits until the node refuses clients for a reason with these words.
    pub(crate) fn wait_for_refusal(&self, words: &str) {
        eventually(words, || {
            let reply =
                Client::connect(self.address, TIMEOUT).ok()?.try_call(&["PING"]).ok()?.text();
            (reply.starts_with("LOADING") && reply.contains(words)).then_some(())
        });
    }

    /// Waits until the node answers PING or exits.
    fn wait_until_ready(&mut self) -> Result<(), Exit> {
        eventually("the node answers PING", || {
            if let Some(status) = self.child.try_wait().expect("a child of ours") {
                return Some(Err(self.exit(status)));
            }
            answers(self.address).then_some(Ok(()))
        })
    }

    fn exit(&self, status: ExitStatus) -> Exit {
        Exit { status, stdout: self.stdout(), stderr: self.stderr() }
    }

    /// A new connection.
    pub(crate) fn client(&self) -> Client {
        Client::connect(self.address, TIMEOUT).expect("the node accepts connections")
    }

    /// Returns the standard output so far.
    pub(crate) fn stdout(&self) -> String {
        said(self.output.path(), "stdout")
    }

    /// Returns the log so far.
    pub(crate) fn stderr(&self) -> String {
        said(self.output.path(), "stderr")
    }

    /// Sends a signal.
    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).expect("a child that was not waited for can be signalled");
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) fn kill(&mut self) -> Exit {
        self.signal(Signal::KILL);
        self.wait()
    }

    /// Sends SIGTERM and waits for the exit.
    pub(crate) fn terminate(&mut self) -> Exit {
        self.signal(Signal::TERM);
        self.wait()
    }

    /// Waits for the process to exit.
    pub(crate) fn wait(&mut self) -> Exit {
        let status = eventually("the node ends", || {
            self.child.try_wait().expect("a child of ours can be waited for")
        });
        self.exit(status)
    }

    /// Restarts a stopped node at the same address.
    pub(crate) fn start_again(&mut self) {
        self.child = self.launch.spawn(self.address, self.output.path());
        self.wait_until_ready().unwrap_or_else(|exit| panic!("the node did not start: {exit:?}"));
    }

    /// Restarts the node with the same data at a new address.
    pub(crate) fn restart(self) -> Self {
        let launch = self.launch.clone();
        drop(self);
        let args: Vec<_> = launch.args.iter().map(String::as_str).collect();
        Self::start(&launch.data, &args)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.crash();
        if std::thread::panicking() {
            eprintln!("--- the node's log ---\n{}", self.stderr());
        }
    }
}
