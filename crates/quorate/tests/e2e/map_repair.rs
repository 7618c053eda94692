//! A cluster whose map was overwritten on release 8da1496 repairs itself during the upgrade.

use crate::support::members::{Place, run, token, wait_until_healthy};
use crate::support::node::Launch;
use crate::support::nodes::ask;
use crate::support::{Node, alone, eventually, free_addresses, released};

fn start_released(place: &Place, name: &str, join: &[&str]) -> Node {
    let ports = free_addresses(2);
    let peer_listen = ports[1].to_string();
    let args = ["--workers", "1", "--name", name, "--peer-listen", &peer_listen];
    let launch = Launch::new(&place.data(name), &[&args, join].concat());
    Node::launch(ports[0], Launch { program: released("8da1496"), ..launch })
}

#[test]
#[ignore = "needs the released binaries"]
fn a_map_that_sort_replaced_in_8da1496_is_repaired_by_the_upgrade() {
    overwrite_and_upgrade("list", 1);
}

#[test]
#[ignore = "needs the released binaries"]
fn a_map_that_sort_deleted_in_8da1496_is_repaired_by_the_upgrade() {
    overwrite_and_upgrade("missing", 0);
}

/// `SORT source STORE` stores `length` elements in place of the map.
fn overwrite_and_upgrade(source: &str, length: i64) {
    let (_turn, place) = (alone(), Place::new());
    let first = start_released(&place, "a", &[]);
    let old = token(&first, "");
    let join = ["--join", &old.address, "--token", &old.token];
    let [second, third] = ["b", "c"].map(|name| start_released(&place, name, &join));
    let mut nodes = [first, second, third];
    wait_until_healthy(&nodes[0]);
    let mut client = nodes[0].client();
    assert_eq!(ask(&mut client, &["ACL", "SETUSER", "app", "on", ">secret"]).bytes(), b"OK");
    ask(&mut client, &["RPUSH", "list", "item"]);
    let stored = ask(&mut client, &["SORT", source, "BY", "w*", "STORE", "\0quorate:map"]);
    assert_eq!(stored.number(), Some(length), "{stored:?}");
    if length > 0 {
        assert!(ask(&mut client, &["ACL", "DELUSER", "app"]).text().contains("WRONGTYPE"));
    }

    nodes.iter_mut().for_each(|node| assert!(node.terminate().status.success()));
    for node in &mut nodes {
        node.launch.program = Launch::new(&place.data(""), &[]).program;
        node.start_again();
    }
    wait_until_healthy(&nodes[0]);
    // That takes a repaired map in which every node has recorded its new level.
    eventually("the authority can be rotated", || {
        run(&nodes[0], &["cluster", "rotate-ca"]).status.success().then_some(())
    });
    assert_eq!(ask(&mut nodes[1].client(), &["ACL", "DELUSER", "app"]).number(), Some(1));
}
