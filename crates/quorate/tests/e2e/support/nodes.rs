//! A static cluster of processes.

use super::network::Network;
use crate::support::client::{Client, Value};
use crate::support::node::{self, Exit};
use crate::support::{TIMEOUT, eventually, free_addresses};
use quorate_rig::Signal;
use quorate_rig::{Process, Start as _};
use std::collections::BTreeMap;
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// How many nodes the tests use.
pub(crate) const NODES: usize = 3;

/// Where a node is.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    /// Where clients connect.
    pub(crate) client: SocketAddr,
    /// Where other nodes connect.
    pub(crate) peer: SocketAddr,
    /// The network namespace it runs in, if not the tests' own.
    pub(crate) namespace: Option<String>,
}

/// The nodes of a cluster. All are killed when this is dropped.
pub(crate) struct Cluster {
    nodes: Vec<Member>,
    args: Vec<String>,
    dir: TempDir,
}

struct Member {
    place: Place,
    child: Option<Process>,
}

impl Cluster {
    /// Starts a cluster on this machine and waits until it serves.
    pub(crate) fn start(args: &[&str]) -> Self {
        let ports = free_addresses(2 * NODES);
        let place =
            |ports: &[SocketAddr]| Place { client: ports[0], peer: ports[1], namespace: None };
        Self::start_at(ports.chunks(2).map(place).collect(), args)
    }

    /// Starts a cluster with each node in its own network namespace.
    pub(crate) fn start_in(network: &Network, args: &[&str]) -> Self {
        Self::start_at(network.places(), args)
    }

    fn start_at(places: Vec<Place>, args: &[&str]) -> Self {
        let nodes = places.into_iter().map(|place| Member { place, child: None }).collect();
        let args = args.iter().map(|&arg| arg.to_owned()).collect();
        let dir = TempDir::new().expect("a temporary directory");
        let mut cluster = Self { nodes, args, dir };
        for at in 0..NODES {
            cluster.spawn(at, &[]);
        }
        for at in 0..NODES {
            cluster.wait_until_ready(at);
        }
        cluster.settle();
        cluster
    }

    /// Where the clients of each node connect.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.place.client).collect()
    }

    /// A new connection to a node.
    pub(crate) fn client(&self, at: usize) -> Client {
        Client::connect(self.nodes[at].place.client, TIMEOUT).expect("the node takes connections")
    }

    /// Where a node keeps its data.
    pub(crate) fn data(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("data{}", at + 1))
    }

    /// Returns a node's log across all restarts.
    pub(crate) fn log(&self, at: usize) -> String {
        let bytes = std::fs::read(self.dir.path().join(format!("log{}", at + 1)));
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }

    /// Waits until every node answers for every shard.
    pub(crate) fn settle(&self) {
        for at in (0..NODES).filter(|at| self.nodes[*at].child.is_some()) {
            let mut client = self.client(at);
            for key in 0..64 {
                ask(&mut client, &["GET", &format!("settle:{key}")]);
            }
        }
    }

    /// The node that leads most of the shards, as far as those that run know.
    pub(crate) fn leader_of_most(&self) -> Option<usize> {
        let mut leads: BTreeMap<usize, usize> = BTreeMap::new();
        for at in (0..NODES).filter(|at| self.nodes[*at].child.is_some()) {
            leads.insert(at, self.leads(at));
        }
        leads.into_iter().max_by_key(|(_, count)| *count).map(|(at, _)| at)
    }

    /// How many shards a node leads.
    pub(crate) fn leads(&self, at: usize) -> usize {
        leads(&mut self.client(at))
    }

    /// Sends SIGKILL to a node and waits for the exit.
    pub(crate) fn kill(&mut self, at: usize) {
        let mut child = self.nodes[at].child.take().expect("the node runs");
        child.kill().expect("a child of ours can be killed");
        child.wait().expect("a child of ours can be waited for");
    }

    /// Asks a node to stop, and waits until it has.
    pub(crate) fn terminate(&mut self, at: usize) {
        self.signal(at, Signal::TERM);
        let mut child = self.nodes[at].child.take().expect("the node runs");
        let status = eventually("the node stops", || {
            child.try_wait().expect("a child of ours can be waited for")
        });
        assert!(status.success(), "node {} ended: {status:?}", at + 1);
    }

    /// Waits until all replicas of a single-worker node have caught up.
    pub(crate) fn wait_until_whole(&self, at: usize) {
        let mut client = self.client(at);
        let start = Instant::now();
        loop {
            let shards = client.line("QUORATE SHARDS");
            let behind: Vec<_> = shards.items().iter().filter(|line| !is_whole(line)).collect();
            if !shards.items().is_empty() && behind.is_empty() {
                return;
            }
            if start.elapsed() > TIMEOUT {
                let others = (0..NODES).filter(|at| self.nodes[*at].child.is_some());
                let views = others.map(|at| (at + 1, self.client(at).line("QUORATE SHARDS")));
                let views: Vec<_> = views.collect();
                panic!("these replicas stay behind: {behind:?}; what each node says: {views:?}");
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Starts a node that was ended, and waits until it takes connections.
    pub(crate) fn restart(&mut self, at: usize) {
        self.restart_with(at, &[]);
    }

    /// Restarts a stopped node with extra arguments.
    pub(crate) fn restart_with(&mut self, at: usize, args: &[&str]) {
        self.spawn(at, args);
        self.wait_until_ready(at);
    }

    /// Runs a node on its data directory with only `args`, until it exits.
    pub(crate) fn run_to_end(&self, at: usize, args: &[&str]) -> Exit {
        assert!(self.nodes[at].child.is_none(), "the node runs");
        node::run_to_end(self.nodes[at].place.client, &self.data(at), args)
    }

    /// Returns the value for `--peers`.
    pub(crate) fn peers(&self) -> String {
        let peers = self.nodes.iter().enumerate();
        let peers = peers.map(|(at, node)| format!("{}={}", at + 1, node.place.peer));
        peers.collect::<Vec<_>>().join(",")
    }

    /// Sends a signal to a node.
    pub(crate) fn signal(&self, at: usize, signal: Signal) {
        let child = self.nodes[at].child.as_ref().expect("the node runs");
        child.signal(signal).expect("a child can be signalled");
    }

    fn spawn(&mut self, at: usize, args: &[&str]) {
        let peers = self.peers();
        let member = &self.nodes[at];
        let output = || {
            let path = self.dir.path().join(format!("log{}", at + 1));
            File::options().create(true).append(true).open(path).expect("a file of ours")
        };
        let program = Path::new(env!("CARGO_BIN_EXE_quorate"));
        let child = node::quorate_in(member.place.namespace.as_deref(), program)
            .arg("serve")
            .args(["--node", &(at + 1).to_string(), "--peers", &peers])
            .args(["--listen", &member.place.client.to_string()])
            .args([Path::new("--data"), &self.data(at)])
            .args(&self.args)
            .args(args)
            .envs(node::open_to_tests(member.place.namespace.as_deref()))
            .stdin(Stdio::null())
            .stdout(output())
            .stderr(output())
            .start()
            .expect("the binary starts");
        self.nodes[at].child = Some(child);
    }

    fn wait_until_ready(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let (child, address) = (node.child.as_mut().expect("the node runs"), node.place.client);
        eventually("the node answers PING", || {
            let ended = child.try_wait().expect("a child of ours can be waited for");
            assert!(ended.is_none(), "node {} ended: {ended:?}", at + 1);
            let mut client = Client::connect(address, Duration::from_secs(5)).ok()?;
            (client.try_call(&["PING"]).ok()?.bytes() == b"PONG").then_some(())
        });
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.nodes.iter_mut().filter_map(|node| node.child.as_mut()) {
            let _ = child.crash();
        }
        if std::thread::panicking() {
            for at in 0..NODES {
                eprintln!("--- the log of node {} ---\n{}", at + 1, self.log(at));
            }
        }
    }
}

/// Returns the number of shards that the client's node leads.
pub(crate) fn leads(client: &mut Client) -> usize {
    let shards = client.line("QUORATE SHARDS");
    shards.items().iter().filter(|line| line.text().ends_with("=leader")).count()
}

/// Whether a replica, in a line of `QUORATE SHARDS`, has a leader and all that is committed.
fn is_whole(line: &Value) -> bool {
    let text = line.text();
    let fields: BTreeMap<_, _> = text.split(' ').filter_map(|f| f.split_once('=')).collect();
    let serves = ["leader", "follower"].contains(&fields["state"]);
    serves && fields["applied"] == fields["commit"] && fields["leader"] != "0"
}

/// Sends an idempotent command, retrying on `NOQUORUM` and `UNKNOWN`.
pub(crate) fn ask(client: &mut Client, args: &[&str]) -> Value {
    eventually("the cluster answers", || {
        let reply = client.call(args);
        let text = reply.text();
        let again = text.starts_with("NOQUORUM") || text.starts_with("UNKNOWN");
        (!again).then_some(reply)
    })
}
