//! Byzantine spaces that the releases have stored.

use super::check;
use super::recovery::{checkpoint, expect_all_data, wait_for_log};
use crate::support::byzantine::{GATEWAY, Ledger};
use crate::support::old_node::OldNode;
use crate::support::stored::{Ports, Stored, expect_replies, of_each_release};
use crate::support::{Node, eventually};

const ALL_OK: &str = "m0=ok m1=ok m2=ok m3=ok";

fn start(stored: Stored) -> (Ports, Ledger) {
    let nodes = (0..=GATEWAY).map(|at| stored.member_named(&format!("m{at}"), at)).collect();
    (stored.ports, Ledger { nodes, place: stored.place })
}

#[test]
#[ignore = "long"]
fn a_space_opens_whole_and_needs_a_quorum_of_one_release() {
    for stored in of_each_release("byzantine") {
        let (ports, mut it) = start(stored);
        it.nodes[3].kill();
        let old = OldNode::with_protocol(ports.of_replica(3), "quorate-byzantine/1");
        wait_for_log(&it.nodes[GATEWAY], "it runs another release");
        expect_replies(&it.place, &it.nodes[GATEWAY]);
        check(&mut it.client(), "INCR l:balance", "101");
        drop(old);
        it.nodes[3].start_again();
        it.wait_for_states(GATEWAY, ALL_OK);
    }
}

#[test]
fn receipts_verify() {
    for stored in of_each_release("byzantine") {
        let it = Ledger { nodes: Vec::new(), place: stored.place };
        let said = it.ok("space verify v1.toml paid.receipt");
        assert!(said.contains("l:balance"), "{said}");
    }
}

#[test]
#[ignore = "long"]
fn a_space_under_rules_1_adopts_rules_2() {
    const NEWER_COMMAND: &str = "MSETEX 1 l:new v EX 1000";
    let (_ports, mut it) = start(Stored::unpack("c345f54/byzantine"));
    it.wait_for_states(GATEWAY, ALL_OK);
    assert!(it.client().line(NEWER_COMMAND).is_error());
    let charter = it.ok("space charter ledger --at @0");
    assert!(charter.contains("rules = 1"), "{charter}");
    let next = charter.replace("rules = 1", "rules = 2").replace("version = 1", "version = 2");
    it.write("v2.toml", &next);
    it.ok("space accept v2.toml --at @0,@1,@2,@3");
    eventually("the new charter", || (it.status(0)["version"] == 2).then_some(()));
    it.ok("space accept v2.toml --at @4");
    checkpoint(&mut it.client());

    it.nodes.iter_mut().for_each(|node| drop(node.kill()));
    it.nodes.iter_mut().for_each(Node::start_again);
    expect_replies(&it.place, &it.nodes[GATEWAY]);
    check(&mut it.client(), NEWER_COMMAND, "1");
}

#[test]
#[ignore = "long"]
fn a_space_that_a_scan_has_stopped_is_revived() {
    let (_ports, it) = start(Stored::unpack("c345f54/scan-stopped"));
    expect_all_data(&it);
    checkpoint(&mut it.client());
    for node in &it.nodes[..GATEWAY] {
        wait_for_log(node, "the data equals that of other replicas");
    }
    expect_all_data(&it);
}

#[test]
#[ignore = "long"]
fn blocks_that_transfers_have_cut_off_are_read_back() {
    let (_ports, it) = start(Stored::unpack("c345f54/scan-cut-off"));
    expect_all_data(&it);
}
