//! Reads with bounded staleness on real processes.

use crate::support::eventually;
use crate::support::members::{Place, joined, wait_until_healthy};
use crate::support::node::Node;

#[test]
#[ignore = "long"]
fn every_node_answers_bounded_reads_and_the_last_one_needs_no_majority() {
    let place = Place::new();
    let mut nodes = joined(&place, &[]);
    wait_until_healthy(&nodes[0]);
    let created = nodes[0].client().line("ACL SETUSER app on >secret ~* +@all stale=10m");
    assert_eq!(created.text(), "OK");

    let mut clients = Vec::from_iter(nodes.iter().map(Node::client));
    let mut count = String::new();
    for client in clients.iter_mut().rev() {
        assert_eq!(client.line("AUTH app secret").text(), "OK");
        eventually("the local replica shows the connection's own write", || {
            count = client.line("INCR n").number()?.to_string();
            assert_eq!(client.line("GET n").text(), count);
            (!client.line("INFO stats").text().contains("stale_reads_local:0")).then_some(())
        });
    }

    nodes.truncate(1);
    let client = &mut clients[0];
    eventually("linearizable reads fail", || {
        nodes[0].client().line("GET n").is_error().then_some(())
    });
    assert_eq!(client.line("GET n").text(), count);
    assert_eq!(client.line("QUORATE STALE 1").text(), "OK");
    assert!(client.line("GET n").text().starts_with("NOQUORUM"));
}
