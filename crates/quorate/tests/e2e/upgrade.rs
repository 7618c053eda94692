//! When a directory takes the current format, and what happens beside a node of an older release.

use crate::support::members::{Place, run, token, wait_for};
use crate::support::node::run_to_end;
use crate::support::nodes::ask;
use crate::support::old_node::OldNode;
use crate::support::stored::Stored;
use crate::support::{Node, alone, eventually, free_address, free_addresses};
use std::fs;

const FORMAT: u64 = 4;

fn format_of(node: &Node) -> u64 {
    let identity = fs::read(node.launch.data.join("node.json")).expect("an identity");
    let identity: serde_json::Value = serde_json::from_slice(&identity).expect("JSON");
    identity["format"].as_u64().expect("a format")
}

/// Returns what tells a release whether the directory of node `a` is its own.
fn marks_of_format(stored: &Stored) -> (Option<Vec<u8>>, Option<Vec<u8>>, bool) {
    let read = |name| fs::read(stored.place.data(name)).ok();
    (read("a/node.json"), read("a/cluster.map"), stored.place.data("a/root").exists())
}

#[test]
fn a_standalone_node_takes_the_new_format_at_once_and_refuses_to_be_held_back() {
    let stored = Stored::unpack("591f9c0/stopped");
    assert_eq!(format_of(&stored.standalone("a")), FORMAT);
    let exit = run_to_end(free_address(), &stored.place.data("a"), &["--level", "17"]);
    assert!(!exit.status.success() && exit.stderr.contains("docs/upgrades.md"), "{exit:?}");
}

#[test]
#[ignore = "long"]
fn a_member_keeps_its_format_until_it_has_met_a_majority() {
    let check = |stored: &Stored, start: &dyn Fn(usize) -> Node| {
        let before = marks_of_format(stored);
        let mut first = start(0);
        assert!(first.client().line("SET k v").text().starts_with("NOQUORUM"));
        assert!(first.terminate().status.success());
        assert!(marks_of_format(stored) == before, "{}", stored.text("a/node.json"));

        first.start_again();
        for node in [&first, &start(1)] {
            eventually("the new format", || (format_of(node) == FORMAT).then_some(()));
        }
    };
    let _turn = alone();
    for release in ["c345f54", "aa09bbe8"] {
        let joined = Stored::unpack(&format!("{release}/joined"));
        check(&joined, &|at| joined.member(at));
        let (fixed, peers) = (Stored::unpack(&format!("{release}/static")), free_addresses(3));
        check(&fixed, &|at| fixed.static_node(at, &peers));
    }
}

/// Those releases would misread the long values that it writes.
#[test]
fn a_member_of_a_release_without_chunks_takes_the_new_format_at_once() {
    let stored = Stored::unpack("8da1496/joined");
    assert_eq!(format_of(&stored.member(0)), FORMAT);
}

#[test]
#[ignore = "long"]
fn a_lone_survivor_serves_its_eventual_spaces_and_recovers() {
    let _turn = alone();
    for release in ["8da1496", "c345f54", "aa09bbe8"] {
        let stored = Stored::unpack(&format!("{release}/joined"));
        let survivor = stored.member(0);
        let mut client = survivor.client();
        assert_eq!(ask(&mut client, &["INCRBY", "ev:counter", "0"]).number(), Some(78));
        assert_eq!(format_of(&survivor) == FORMAT, release == "8da1496");
        let recovered = run(&survivor, &["recover", "--yes"]);
        assert!(recovered.status.success(), "{recovered:?}");
        assert_eq!(ask(&mut client, &["SET", "after", "1"]).bytes(), b"OK");
        stored.expect_replies(&survivor);
        eventually("the new format", || (format_of(&survivor) == FORMAT).then_some(()));
    }
}

#[test]
fn a_link_with_an_older_release_is_refused_with_advice_and_makes_no_majority() {
    const OLDER: &str = "the peer runs an older release";
    for release in ["c345f54", "aa09bbe8"] {
        let stored = Stored::unpack(&format!("{release}/static"));
        let peers = free_addresses(3);
        let _old = OldNode::with_hello(peers[1], fs::read(stored.place.data("hello")).unwrap());
        let node = stored.static_node(0, &peers);
        eventually("the reason", || node.stderr().contains(OLDER).then_some(()));
        wait_for(&node, "status", OLDER);
        assert!(format_of(&node) < FORMAT);
    }
}

#[test]
fn a_new_node_cannot_join_an_old_cluster() {
    let place = Place::new();
    let token = token(&place.start("a", &[]), "").token;
    let [old, peer_listen] = [free_address(), free_address()];
    let _old = OldNode::with_protocol(old, "quorate-call/1");
    let [old, peer_listen] = [old, peer_listen].map(|it| it.to_string());
    let join = ["--join", &old, "--token", &token, "--peer-listen", &peer_listen];
    let exit = run_to_end(free_address(), &place.data("b"), &join);
    assert!(exit.stderr.contains("the peer runs another release"), "{exit:?}");
}
