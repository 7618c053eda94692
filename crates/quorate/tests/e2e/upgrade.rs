//! Rolling upgrades under load.
//!
//! The older release is this build held back with `--level`, or the binary of a released commit.

use crate::support::free_addresses;
use crate::support::load::Load;
use crate::support::members::{Place, token, wait_until_healthy};
use crate::support::node::{Launch, run_to_end};
use crate::support::nodes::{Cluster, ask};
use crate::support::{Client, Node, Value, alone, eventually, released, seed};
use std::path::Path;

/// Acknowledged writes between two events.
const CALM_WRITES: u64 = 300;

/// The feature level of the older release.
const OLDER: [&str; 2] = ["--level", "1"];

/// Commands of every release, most of which span shards. `#` varies the keys.
const COMMON: [&str; 12] = [
    "SET a# 1 EX 1000",
    "MSET b# 1 c# 2",
    "MGET a# b#",
    "COPY b# d# REPLACE",
    "RPUSH l# 1 2",
    "BLPOP m# l# 1",
    "SADD s# 1",
    "SUNIONSTORE t# s# u#",
    "EVAL return(redis.call('incr',KEYS[2])) 2 a# c#",
    "SCAN 0",
    "DBSIZE",
    "PUBLISH channel #",
];

/// Writes keys that lie in several shards, which came with level 2.
fn span(client: &mut Client) -> Value {
    let pairs = (0..8).flat_map(|key| [format!("span:{key}"), "v".into()]);
    client.call(&[vec!["MSET".to_owned()], pairs.collect()].concat())
}

/// A node that runs one of two builds.
struct Upgraded {
    node: Node,
    older: Launch,
    newer: Launch,
}

impl Upgraded {
    /// Starts a node of the older release.
    fn start(place: &Place, name: &str, join: &[&str], release: Option<&Path>) -> Self {
        let ports = free_addresses(2);
        let peer_listen = ports[1].to_string();
        let args = ["--workers", "1", "--name", name, "--peer-listen", &peer_listen];
        let newer = Launch::new(&place.data(name), &[&args, join].concat());
        let mut older = newer.clone();
        match release {
            Some(program) => older.program = program.into(),
            None => older.args.extend(OLDER.map(str::to_owned)),
        }
        Self { node: Node::launch(ports[0], older.clone()), older, newer }
    }

    /// Stops it, and starts the other build on its data.
    fn replace(&mut self, is_newer: bool) {
        let exit = self.node.terminate();
        assert!(exit.status.success(), "{exit:?}");
        self.node.launch = if is_newer { &self.newer } else { &self.older }.clone();
        self.node.start_again();
        wait_until_healthy(&self.node);
    }
}

#[test]
#[ignore = "long"]
fn a_cluster_is_upgraded_node_by_node_and_may_go_back_until_the_last() {
    upgrade(None);
}

#[test]
#[ignore = "needs the released binaries"]
fn a_cluster_is_upgraded_from_release_591f9c0() {
    upgrade(Some(&released("591f9c0")));
}

#[test]
#[ignore = "needs the released binaries"]
fn a_cluster_is_upgraded_from_release_8da1496() {
    upgrade(Some(&released("8da1496")));
}

#[test]
#[ignore = "needs the released binaries"]
fn a_cluster_is_upgraded_from_release_c345f54() {
    upgrade(Some(&released("c345f54")));
}

fn upgrade(release: Option<&Path>) {
    let (place, seed) = (Place::new(), seed());
    let first = Upgraded::start(&place, "a", &[], release);
    let token = token(&first.node, "");
    let join = ["--join", &token.address, "--token", &token.token];
    let [second, third] = ["b", "c"].map(|name| Upgraded::start(&place, name, &join, release));
    let mut nodes = [first, second, third];
    wait_until_healthy(&nodes[0].node);
    let load = Load::start(&nodes.each_ref().map(|node| node.node.address), seed);
    for (at, is_newer) in [(0, true), (1, true), (0, false), (0, true), (2, true)] {
        if release.is_none() {
            let reply = span(&mut nodes[at].node.client());
            assert!(reply.text().contains("not before all nodes are upgraded"), "{reply:?}");
        }
        load.wait_for(CALM_WRITES);
        load.take_gap_ms();
        nodes[at].replace(is_newer);
        load.wait_for(CALM_WRITES);
        let build = if is_newer { "newer" } else { "older" };
        println!("node {} has the {build} one, longest pause {} ms", at + 1, load.take_gap_ms());
    }
    eventually("all nodes can do what is new", || {
        (span(&mut nodes[1].node.client()).bytes() == b"OK").then_some(())
    });
    let mut books = load.stop();
    for node in &nodes {
        books.check(&mut node.node.client());
    }
    if release.is_none() {
        nodes[0].node.terminate();
        let args: Vec<_> = nodes[0].older.args.iter().map(String::as_str).collect();
        let exit = run_to_end(nodes[0].node.address, &place.data("a"), &args);
        assert!(exit.stderr.contains("The level cannot be lowered"), "{exit:?}");
    }
}

#[test]
fn a_static_cluster_keeps_its_format_until_every_node_has_been_upgraded() {
    let mut cluster = Cluster::start(&["--workers", "1", "--shards", "1", "--level", "16"]);
    cluster.set_args(&["--workers", "1", "--shards", "1"]);
    let format = |cluster: &Cluster, at: usize| {
        let identity = std::fs::read(cluster.data(at).join("node.json")).expect("an identity");
        serde_json::from_slice::<serde_json::Value>(&identity).expect("JSON")["format"].as_u64()
    };
    let upgrade = |cluster: &mut Cluster, at: usize| {
        cluster.terminate(at);
        cluster.restart(at);
        assert_eq!(ask(&mut cluster.client(at), &["SET", "a", "1"]).bytes(), b"OK");
    };
    // A node that has not announced its level may be an old one.
    cluster.terminate(2);
    upgrade(&mut cluster, 0);
    upgrade(&mut cluster, 1);
    assert!((0..2).all(|at| format(&cluster, at) < Some(3)));
    cluster.restart(2);
    eventually("all have the format", || {
        (0..3).all(|at| format(&cluster, at) == Some(3)).then_some(())
    });
}

#[test]
#[ignore = "needs the released binaries"]
fn a_static_cluster_is_upgraded_from_release_591f9c0() {
    upgrade_static(&released("591f9c0"));
}

#[test]
#[ignore = "needs the released binaries"]
fn a_static_cluster_is_upgraded_from_release_8da1496() {
    upgrade_static(&released("8da1496"));
}

#[test]
#[ignore = "needs the released binaries"]
fn a_static_cluster_is_upgraded_from_release_c345f54() {
    upgrade_static(&released("c345f54"));
}

/// The old release can read neither an escaped key, nor the slow pace that so many shards would have.
#[test]
#[ignore = "needs the released binaries"]
fn a_static_cluster_returns_to_8da1496_after_its_last_old_node_was_down() {
    let (_turn, place, ports) = (alone(), Place::new(), free_addresses(6));
    let peers = format!("1={},2={},3={}", ports[3], ports[4], ports[5]);
    let file = place.data("quorate.toml");
    std::fs::write(&file, "[[space]]\nname = 'many'\nprefix = 'many:'\nshards = 1300\n").unwrap();
    let launch = |at: usize, is_old: bool| {
        let (id, file) = ((at + 1).to_string(), file.to_str().unwrap());
        let args = ["--workers", "1", "--node", &id, "--peers", &peers, "--config", file];
        let mut launch = Launch::new(&place.data(&id), &args);
        if is_old {
            launch.program = released("8da1496");
        }
        launch
    };
    let write = |node: &Node, member: &str| {
        eventually("a write succeeds", || {
            (!node.client().line(&format!("SADD set {member}")).is_error()).then_some(())
        });
    };
    let mut nodes = [0, 1, 2].map(|at| Node::launch(ports[at], launch(at, true)));
    nodes.iter().for_each(|node| write(node, "first"));
    assert_eq!(ask(&mut nodes[0].client(), &["SET", "\0db1y", "kept"]).bytes(), b"OK");
    nodes[2].kill();
    for (member, is_old) in [("upgraded", false), ("returned", true)] {
        nodes[..2].iter_mut().for_each(|node| _ = node.kill());
        for (at, node) in nodes[..2].iter_mut().enumerate() {
            node.launch = launch(at, is_old);
            node.start_again();
        }
        write(&nodes[0], member);
        let escaped = ask(&mut nodes[0].client(), &["GET", "\0db1y"]);
        assert!(
            if is_old { escaped.bytes() == b"kept" } else { escaped.is_error() },
            "{escaped:?}"
        );
    }
    assert_eq!(ask(&mut nodes[1].client(), &["SCARD", "set"]).bytes(), b"3");
}

/// What all releases can do works through every node, at every stage.
fn upgrade_static(release: &Path) {
    let (place, ports) = (Place::new(), free_addresses(6));
    let peers = format!("1={},2={},3={}", ports[3], ports[4], ports[5]);
    let launch = |at: usize| {
        let id = (at + 1).to_string();
        Launch::new(&place.data(&id), &["--workers", "1", "--node", &id, "--peers", &peers])
    };
    let mut nodes = [0, 1, 2].map(|at| {
        let mut older = launch(at);
        older.program = release.into();
        Node::launch(ports[at], older)
    });
    for upgraded in 0..=3_usize {
        if let Some(at) = upgraded.checked_sub(1) {
            nodes[at].terminate();
            nodes[at].launch = launch(at);
            nodes[at].start_again();
        }
        for (at, node) in nodes.iter().enumerate() {
            let mut client = node.client();
            // Only the newer releases have it, and it adds to each request.
            client.line("CLIENT TRACKING on NOLOOP");
            for (key, line) in (0..8).flat_map(|key| COMMON.map(|line| (key, line))) {
                let line = line.replace('#', &key.to_string());
                let reply = ask(&mut client, &Vec::from_iter(line.split(' ')));
                assert!(!reply.is_error(), "{upgraded} upgraded, {line} at {at}: {reply:?}");
            }
        }
    }
}
