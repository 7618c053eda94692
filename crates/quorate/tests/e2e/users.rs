//! A node that misses a change of the users.

use crate::support::alone;
use crate::support::members::{Place, joined, wait_for, wait_until_healthy};
use crate::support::nodes::ask;

#[test]
#[ignore = "long"]
fn a_node_that_missed_a_revocation_is_named_and_never_accepts_the_user() {
    let (_turn, place) = (alone(), Place::new());
    let mut nodes = joined(&place, &["--workers", "2"]);
    let mut admin = nodes[0].client();
    assert_eq!(ask(&mut admin, &["ACL", "SETUSER", "app", "on", ">secret"]).bytes(), b"OK");
    assert!(nodes[2].terminate().status.success());
    assert!(!ask(&mut admin, &["ACL", "DELUSER", "app"]).is_error());
    wait_for(&nodes[0], "status", "node 3 has missed an ACL change");

    nodes[2].start_again();
    let reply = nodes[2].client().line("AUTH app secret");
    assert!(reply.text().starts_with("WRONGPASS"), "{reply:?}");
    wait_until_healthy(&nodes[0]);

    nodes.iter_mut().for_each(|node| drop(node.kill()));
    nodes[2].start_again();
    let log = nodes[2].stderr();
    assert!(log.contains("serves clients with its stored users"), "{log}");
}
