//! A node without a password serves only its own machine.

use crate::testing::Node;
use quorate_cluster::config::Durability;
use quorate_cluster::ports::Ports;

const OTHER: &str = "192.0.2.1";

const PORTS: [u16; 4] = [6379, 7001, 7002, 7003];

fn node() -> Node {
    let mut config = Node::config(2, 3, Durability::Sync);
    (config.about.is_protected, config.about.ports) = (true, Ports([7001, 7002, 7003]));
    Node::with_config(config)
}

fn is_denied(node: &mut Node, port: u16, line: &str) -> bool {
    let client = node.client_from(OTHER, 1, port);
    let is_denied = node.run(client, line).starts_with("-DENIED ");
    assert_eq!(node.is_closed(client), is_denied, "{port} {line}");
    is_denied
}

#[test]
fn every_port_refuses_other_machines_whatever_they_log_in_with() {
    let mut node = node();
    let admin = node.client();
    node.check(admin, "ACL SETUSER app on >pw ~* +@all", "+OK|");
    for port in PORTS {
        for line in ["PING", "AUTH default x", "AUTH app pw", "HELLO 3 AUTH default x", "RESET"] {
            assert!(is_denied(&mut node, port, line), "{port} {line}");
        }
        for host in ["127.0.0.2", "[::1]", "/run/quorate.sock"] {
            let client = node.client_from(host, 1, port);
            node.check(client, "PING", "+PONG|");
        }
    }
    assert!(is_denied(&mut node, 6379, "PING\r\nSET k v"));
    node.check(admin, "EXISTS k", ":0|");
}

#[test]
fn the_protection_returns_when_the_password_is_removed() {
    let mut node = node();
    let (admin, sentinel) = (node.client(), node.client_from(OTHER, 1, 7002));
    node.check(admin, "CONFIG SET requirepass a\r\nAUTH a", "+OK|+OK|");
    node.check(sentinel, "PING", "+PONG|");
    let [known, waiting] = [0, 1].map(|worker| node.client_from(OTHER, worker, 6379));
    node.check(known, "AUTH a", "+OK|");
    assert!(node.run(waiting, "GET k").starts_with("-NOAUTH"));
    node.check(admin, "CONFIG SET requirepass \"\"", "+OK|");
    assert!(node.run(waiting, "GET k").starts_with("-DENIED"));
    node.check(known, "GET k\r\nRESET", "$-1|+RESET|");
    assert!(node.run(known, "GET k").starts_with("-DENIED"));
}

#[test]
fn config_set_turns_it_off_and_on() {
    let mut node = node();
    let (admin, early) = (node.client(), node.client_from(OTHER, 1, 6379));
    node.check(admin, "CONFIG SET protected-mode NO", "+OK|");
    node.check(early, "CONFIG GET protected-mode", "*2|$14|protected-mode|$2|no|");
    assert_eq!(PORTS.map(|port| is_denied(&mut node, port, "PING")), [false; 4]);
    node.check(admin, "CONFIG SET protected-mode yes", "+OK|");
    assert_eq!(PORTS.map(|port| is_denied(&mut node, port, "PING")), [true; 4]);
}
