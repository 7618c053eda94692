//! Standalone nodes that share the byzantine space `ledger`.

use super::members::Place;
use super::node::quorate;
use super::{Client, Node, eventually, free_address};
use std::fs;
use std::net::SocketAddr;

/// The position of the gateway, after the four replicas. Member `n` is named `mn`.
pub(crate) const GATEWAY: usize = 4;

pub(crate) struct Ledger {
    pub(crate) nodes: Vec<Node>,
    pub(crate) place: Place,
}

impl Ledger {
    /// Starts four replicas, and a gateway with `args`.
    pub(crate) fn start(prefix: &str, args: &[&str]) -> Self {
        let place = Place::new();
        let start = |at| place.start(&format!("m{at}"), if at == GATEWAY { args } else { &[] });
        let ledger = Self { nodes: (0..=GATEWAY).map(start).collect(), place };
        ledger.create(prefix, |_| free_address());
        ledger
    }

    /// Sets the space up as separate organisations do, and leaves its charter in `v1.toml`.
    pub(crate) fn create(&self, prefix: &str, address: impl Fn(usize) -> SocketAddr) {
        let keys = (0..=GATEWAY).map(|at| self.key(at, (at < GATEWAY).then(|| address(at))));
        self.write("members.toml", &Vec::from_iter(keys).join("\n"));
        let options = "--consistency byzantine --members members.toml --writers m4";
        self.write(
            "v1.toml",
            &self.ok(&format!("space create ledger --prefix {prefix} {options}")),
        );
        self.ok("space accept v1.toml --at @0,@1,@2,@3,@4");
        self.wait_for_states(GATEWAY, "m0=ok m1=ok m2=ok m3=ok");
    }

    /// Returns a node's entry for the charter. Without an address, it is a gateway.
    pub(crate) fn key(&self, at: usize, address: Option<SocketAddr>) -> String {
        let role = address.map_or("--gateway".into(), |address| format!("--address {address}"));
        self.ok(&format!("space key ledger --member m{at} {role} --at @{at}"))
    }

    pub(crate) fn client(&self) -> Client {
        self.nodes[GATEWAY].client()
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        fs::write(self.place.data(file), text).expect("a temporary file");
    }

    /// Runs `quorate`, with `@n` for a node's address. Returns its success, stdout and stderr.
    pub(crate) fn run(&self, line: &str) -> (bool, String, String) {
        let line = self.nodes.iter().enumerate().fold(line.to_owned(), |line, (at, node)| {
            line.replace(&format!("@{at}"), &node.address.to_string())
        });
        let output = quorate().args(line.split(' ')).current_dir(self.place.data("")).output();
        let (output, text) = (output.expect("it runs"), |it| String::from_utf8(it).expect("text"));
        (output.status.success(), text(output.stdout), text(output.stderr))
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        let (is_done, stdout, stderr) = self.run(line);
        assert!(is_done, "{line}: {stdout}{stderr}");
        stdout
    }

    #[track_caller]
    pub(crate) fn fails(&self, line: &str, says: &str) {
        let (is_done, stdout, stderr) = self.run(line);
        assert!(!is_done && stderr.contains(says), "{line}: {stdout}{stderr}");
    }

    /// Returns the space's part of `quorate status --json`.
    pub(crate) fn status(&self, at: usize) -> serde_json::Value {
        let text = self.run(&format!("status --json --at @{at}")).1;
        serde_json::from_str::<serde_json::Value>(&text).expect("JSON")["byzantine"][0]["status"]
            .take()
    }

    /// Waits until a node's view of the replicas contains `states`, such as `m0=ok m1=down`.
    pub(crate) fn wait_for_states(&self, at: usize, states: &str) {
        eventually(states, || {
            let status = self.status(at);
            let all = status["replicas"].as_array()?.iter();
            let all = Vec::from_iter(all.map(|it| format!("{}={}", it["name"], it["state"])));
            all.join(" ").replace('"', "").contains(states).then_some(())
        });
    }
}
