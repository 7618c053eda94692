//! Upgrades from the releases: with all nodes stopped, and node by node by mistake.

use crate::support::load::Load;
use crate::support::members::{Place, token, wait_until_healthy};
use crate::support::node::{Launch, run_to_end};
use crate::support::nodes::ask;
use crate::support::{Node, alone, eventually, free_address, free_addresses, released, seed};
use std::path::Path;

const FORMAT: u64 = 4;

fn format_of(node: &Node) -> u64 {
    let identity = std::fs::read(node.launch.data.join("node.json")).expect("an identity");
    let identity: serde_json::Value = serde_json::from_slice(&identity).expect("JSON");
    identity["format"].as_u64().expect("a format")
}

fn start(release: &Path, address: std::net::SocketAddr, data: &Path, args: &[&str]) -> Node {
    let launch = Launch::new(data, &[&["--workers", "1"], args].concat());
    Node::launch(address, Launch { program: release.into(), ..launch })
}

fn joined(release: &Path, place: &Place) -> [Node; 3] {
    let start = |name: &str, join: &[&str]| {
        let peer_listen = free_address().to_string();
        let args = [&["--name", name, "--peer-listen", &peer_listen], join].concat();
        start(release, free_address(), &place.data(name), &args)
    };
    let first = start("a", &[]);
    let token = token(&first, "");
    let [b, c] =
        ["b", "c"].map(|it| start(it, &["--join", &token.address, "--token", &token.token]));
    wait_until_healthy(&first);
    [first, b, c]
}

fn fixed(release: &Path, place: &Place) -> [Node; 3] {
    let ports = free_addresses(6);
    let peers = format!("1={},2={},3={}", ports[3], ports[4], ports[5]);
    [0, 1, 2].map(|at| {
        let id = (at + 1).to_string();
        start(release, ports[at], &place.data(&id), &["--node", &id, "--peers", &peers])
    })
}

/// Starts a stopped node with a release, or with this build.
fn start_as(node: &mut Node, release: Option<&Path>) {
    let this = Launch::new(&node.launch.data, &[]).program;
    node.launch.program = release.map_or(this, Path::to_owned);
    node.start_again();
}

fn restart_as(node: &mut Node, release: Option<&Path>) {
    assert!(node.terminate().status.success());
    start_as(node, release);
}

/// Upgrades both kinds of cluster as the manual says, at first without their third node.
fn upgrade(release: &Path) {
    for cluster in [joined, fixed] {
        let (_turn, place) = (alone(), Place::new());
        let mut nodes = cluster(release, &place);
        let load = Load::start(&nodes.each_ref().map(|node| node.address), seed());
        load.wait_for(300);
        let mut books = load.stop();
        nodes.iter_mut().for_each(|node| assert!(node.terminate().status.success()));
        nodes[..2].iter_mut().for_each(|node| start_as(node, None));
        assert_eq!(ask(&mut nodes[0].client(), &["SET", "upgraded", "1"]).bytes(), b"OK");
        start_as(&mut nodes[2], None);
        wait_until_healthy(&nodes[2]);
        for node in &nodes {
            books.check(&mut node.client());
            eventually("the new format", || (format_of(node) == FORMAT).then_some(()));
        }
    }
}

#[test]
#[ignore = "needs the released binaries"]
fn clusters_are_upgraded_from_releases_591f9c0_8da1496_and_c345f54() {
    ["591f9c0", "8da1496", "c345f54"].into_iter().for_each(|it| upgrade(&released(it)));
}

#[test]
fn a_standalone_node_takes_the_new_format_at_once_and_refuses_to_be_held_back() {
    let place = Place::new();
    assert_eq!(format_of(&place.start("a", &[])), FORMAT);
    let exit = run_to_end(free_address(), &place.data("a"), &["--level", "17"]);
    assert!(!exit.status.success() && exit.stderr.contains("docs/upgrades.md"), "{exit:?}");
}

mod aa09bbe8 {
    use super::*;
    use crate::eventual::wait_for_value;
    use crate::support::members::{run, wait_for};

    const OLDER: &str = "the peer runs an older release";

    fn write(node: &Node, member: &str) {
        assert!(!ask(&mut node.client(), &["SADD", "members", member]).is_error());
    }

    #[test]
    #[ignore = "needs the released binaries"]
    fn clusters_are_upgraded() {
        upgrade(&released("aa09bbe8"));
    }

    #[test]
    #[ignore = "needs the released binaries"]
    fn a_rolling_upgrade_can_be_undone_until_a_majority_has_met_and_loses_nothing() {
        let old = released("aa09bbe8");
        for cluster in [joined, fixed] {
            let (_turn, place) = (alone(), Place::new());
            let mut nodes = cluster(&old, &place);
            write(&nodes[2], "before");
            let format = format_of(&nodes[2]);

            restart_as(&mut nodes[2], None);
            write(&nodes[0], "beside one new node");
            eventually("the reason", || nodes[2].stderr().contains(OLDER).then_some(()));
            wait_for(&nodes[2], "status", OLDER);
            assert!(nodes[2].client().line("SET k v").text().starts_with("NOQUORUM"));
            assert_eq!(format_of(&nodes[2]), format);
            restart_as(&mut nodes[2], Some(&old));
            write(&nodes[2], "undone");

            nodes[1..].iter_mut().for_each(|node| restart_as(node, None));
            write(&nodes[2], "beside one old node");
            eventually("the new format", || (format_of(&nodes[2]) == FORMAT).then_some(()));
            restart_as(&mut nodes[0], None);
            assert_eq!(ask(&mut nodes[0].client(), &["SCARD", "members"]).number(), Some(4));

            nodes[2].kill();
            let launch = Launch { program: old.clone(), ..nodes[2].launch.clone() };
            let exit = Node::try_launch(nodes[2].address, launch).err().expect("a refusal");
            assert!(exit.stderr.contains("format 4"), "{exit:?}");
        }
    }

    #[test]
    #[ignore = "needs the released binaries"]
    fn a_lone_survivor_serves_its_eventual_spaces_and_recovers() {
        let (_turn, place) = (alone(), Place::new());
        let mut nodes = joined(&released("aa09bbe8"), &place);
        let create = "space create likes --prefix like: --consistency eventual --shards 1";
        assert!(run(&nodes[0], &Vec::from_iter(create.split(' '))).status.success());
        crate::eventual::wait_for_replicas(&nodes[0], 3);
        write(&nodes[0], "before");
        assert_eq!(ask(&mut nodes[0].client(), &["SET", "like:1", "1"]).bytes(), b"OK");
        wait_for_value(&nodes[2], "like:1", "1");
        wait_until_healthy(&nodes[0]);
        nodes.iter_mut().for_each(|node| drop(node.kill()));

        let survivor = &mut nodes[2];
        start_as(survivor, None);
        assert_eq!(ask(&mut survivor.client(), &["INCR", "like:1"]).number(), Some(2));
        assert!(format_of(survivor) < FORMAT);
        let recovered = run(survivor, &["recover", "--yes"]);
        assert!(recovered.status.success(), "{recovered:?}");
        write(survivor, "after");
        assert_eq!(ask(&mut survivor.client(), &["SCARD", "members"]).number(), Some(2));
        eventually("the new format", || (format_of(survivor) == FORMAT).then_some(()));
    }

    #[test]
    #[ignore = "needs the released binaries"]
    fn a_new_node_cannot_join_an_old_cluster() {
        let place = Place::new();
        let peer_listen = free_address().to_string();
        let args = ["--peer-listen", &peer_listen];
        let old = start(&released("aa09bbe8"), free_address(), &place.data("a"), &args);
        let (token, peer_listen) = (token(&old, ""), free_address().to_string());
        let join =
            ["--join", &token.address, "--token", &token.token, "--peer-listen", &peer_listen];
        let exit = run_to_end(free_address(), &place.data("b"), &join);
        assert!(exit.stderr.contains("the peer runs another release"), "{exit:?}");
    }
}
