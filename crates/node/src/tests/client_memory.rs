//! The state that a node keeps for one client is bounded.

use crate::testing::Node;
use quorate_base::budget::Budget;
use quorate_cluster::config::Durability;
use quorate_protocol::event::Event;
use quorate_protocol::ids::ConnId;

const NAME_BYTES: usize = 1 << 20;

/// A node with a small budget: 32 MiB for all clients, 16 MiB for one.
fn small_node() -> Node {
    let mut config = Node::config(1, 2, Durability::Sync);
    // A request's reserve is 112 MiB.
    config.budget = Budget::new(176 << 20, (48 << 20) / 9 * 8);
    Node::with_config(config)
}

fn name(number: usize) -> String {
    format!("{number:04}{}", "x".repeat(NAME_BYTES))
}

/// How many commands with a long name pass before the first `OOM`.
fn accepted(node: &mut Node, client: ConnId, command: &[&str]) -> usize {
    let is_refused = |number: &usize| {
        let name = name(*number);
        let mut request = Vec::new();
        let args: Vec<&[u8]> = command.iter().chain([&&*name]).map(|arg| arg.as_bytes()).collect();
        quorate_resp::write_request(&mut request, &args);
        node.send(client, &request).starts_with(b"-OOM ")
    };
    (0..40).find(is_refused).unwrap_or_else(|| panic!("{command:?} is never refused"))
}

#[test]
#[ignore = "long"]
fn each_kind_of_name_is_refused_beyond_the_budget_and_freed_with_its_client() {
    let mut node = small_node();
    for (first, command, expected) in [
        ("PING", &["SUBSCRIBE"][..], 7),
        ("PING", &["PSUBSCRIBE"], 7),
        ("PING", &["WATCH"], 7),
        ("PING", &["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX"], 15),
        ("MULTI", &["SET", "k"], 15),
    ] {
        let client = node.client();
        node.run(client, first);
        assert_eq!(accepted(&mut node, client, command), expected, "{command:?}");
        node.disconnect(client);
    }
}

#[test]
#[ignore = "long"]
fn clients_share_the_budget() {
    let mut node = small_node();
    let clients = [node.client(), node.client(), node.client()];
    assert_eq!(clients.map(|client| accepted(&mut node, client, &["WATCH"])), [7, 7, 1]);
    node.check(clients[0], "UNWATCH", "+OK|");
    node.check(clients[2], "UNWATCH", "+OK|");
    assert_eq!(accepted(&mut node, clients[2], &["WATCH"]), 7);
}

#[test]
#[ignore = "long"]
fn the_tracking_table_keeps_to_its_bytes_and_to_its_length() {
    let mut node = small_node();
    let client = node.client();
    node.check(client, "CLIENT TRACKING ON", "+OK|");
    for number in 0..20 {
        node.ask(client, &["GET", &name(number)]);
    }
    assert_eq!(node.workers[0].state.sessions.notifications.tracking.keys(), 15);
    node.check(client, "CONFIG SET tracking-table-max-keys 10", "+OK|");
    let keys: Vec<String> = (0..100).map(|number| format!("k{number}")).collect();
    node.run(client, &format!("MGET {}", keys.join(" ")));
    assert_eq!(node.workers[0].state.sessions.notifications.tracking.keys(), 10);
}

#[test]
fn a_client_that_does_not_read_its_invalidations_is_closed() {
    let mut node = small_node();
    let (client, writer) = (node.client(), node.client());
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET k"] {
        node.run(client, line);
    }
    node.turn(0, vec![Event::Backlog { conn: client, bytes: 17 << 20, shared: 0 }]);
    node.check(writer, "SET k 1", "+OK|");
    assert!(node.is_closed(client));
    assert_eq!(node.workers[0].state.sessions.notifications.tracking.keys(), 0);
}
