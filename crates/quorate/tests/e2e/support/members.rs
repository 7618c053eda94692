//! Nodes that join a cluster, as processes.

use super::client::Client;
use super::free_addresses;
use crate::support::node::quorate;
use crate::support::{Node, TIMEOUT, eventually};
use std::path::PathBuf;
use std::process::Output;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Where the nodes of a test keep their data.
pub(crate) struct Place(TempDir);

impl Place {
    pub(crate) fn new() -> Self {
        Self(TempDir::new().expect("a temporary directory"))
    }

    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Starts a node with a free peer port.
    pub(crate) fn start(&self, name: &str, args: &[&str]) -> Node {
        let peer_listen = free_addresses(1)[0].to_string();
        let own = ["--name", name, "--peer-listen", &peer_listen];
        Node::start(&self.data(name), &[&own, args].concat())
    }

    /// Starts a node that joins.
    pub(crate) fn join(&self, name: &str, token: &Token, args: &[&str]) -> Node {
        let join = ["--join", &token.address, "--token", &token.token];
        self.start(name, &[&join, args].concat())
    }
}

/// A join token and the address to join at.
pub(crate) struct Token {
    pub(crate) address: String,
    pub(crate) token: String,
}

pub(crate) fn token(node: &Node, how: &str) -> Token {
    let reply = node.client().line(&format!("QUORATE CLUSTER TOKEN{how}"));
    let [address, token] = reply.items() else { panic!("no token: {reply:?}") };
    Token { address: address.text(), token: token.text() }
}

/// Three nodes, two of which have joined the first.
pub(crate) fn joined(place: &Place, args: &[&str]) -> Vec<Node> {
    let first = place.start("a", args);
    let token = token(&first, "");
    let others = ["b", "c"].map(|name| place.join(name, &token, args));
    wait_until_healthy(&first);
    [first].into_iter().chain(others).collect()
}

/// Runs `quorate ARGS --at` a node.
pub(crate) fn run(node: &Node, args: &[&str]) -> Output {
    let at = node.address.to_string();
    quorate().args(args).args(["--at", &at]).output().expect("the binary runs")
}

/// Runs a command, and returns its output with single spaces.
pub(crate) fn output(node: &Node, line: &str) -> String {
    let output = run(node, &Vec::from_iter(line.split(' ')));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// Waits until a command prints these words.
pub(crate) fn wait_for(node: &Node, line: &str, words: &str) {
    super::eventually(words, || {
        // Each poll starts a process, which competes with the nodes for CPU.
        std::thread::sleep(Duration::from_millis(100));
        output(node, line).contains(words).then_some(())
    });
}

/// Waits until `quorate status` reports a healthy, fully replicated cluster.
pub(crate) fn wait_until_healthy(node: &Node) {
    let mut page = String::new();
    let start = Instant::now();
    while start.elapsed() < 3 * TIMEOUT {
        let output = run(node, &["status"]);
        if output.status.success() {
            return;
        }
        page = String::from_utf8_lossy(&output.stdout).into_owned();
        std::thread::sleep(Duration::from_millis(100));
    }
    panic!("the cluster does not become healthy:\n{page}");
}

/// Waits until a draining node has no replicas.
pub(crate) fn wait_until_empty(node: &Node) {
    let (start, mut client) = (Instant::now(), node.client());
    while !client.line("QUORATE SHARDS").items().is_empty() {
        assert!(start.elapsed() < 3 * TIMEOUT, "the node at {} is not emptied", node.address);
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Connects a subscriber of the channel `news`.
pub(crate) fn subscribe(node: &Node) -> Client {
    let mut client = node.client();
    assert_eq!(client.line("SUBSCRIBE news").items()[0].text(), "subscribe");
    client
}

pub(crate) fn wait_until_disconnected(subscriber: &mut Client) {
    eventually("the subscriber is disconnected", || subscriber.try_call(&["PING"]).err());
}
