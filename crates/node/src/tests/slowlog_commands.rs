//! `SLOWLOG`.

use crate::testing::Node;
use quorate_protocol::event::Event;
use quorate_protocol::ids::ConnId;

/// Runs a command that takes `ms` milliseconds.
fn take(node: &mut Node, client: ConnId, line: &str, ms: u64) {
    let (worker, bytes) = (node.worker_of(client), format!("{line}\r\n"));
    let received = Event::Received { conn: client, bytes: bytes.as_bytes() };
    node.turn_of(worker, vec![received], ms);
    node.settle();
    node.take(client);
}

#[test]
fn slow_commands_are_kept_with_their_clients() {
    let mut node = Node::new(2);
    let (a, b) = (node.client(), node.client());
    node.check(a, "CLIENT SETNAME me", "+OK|");
    let key = node.key_at(0, "k");
    take(&mut node, a, &format!("GET {key}"), 9);
    take(&mut node, a, &format!("SET {key} v"), 11);
    node.check(b, "SLOWLOG LEN", ":1|");
    let entry =
        format!("*6|:0|:1700000000|:11000|*3|$3|SET|$2|{key}|$1|v|$15|127.0.0.1:50001|$2|me|");
    node.check(b, "SLOWLOG GET", &format!("*1|{entry}"));
    node.check(b, "CONFIG SET slowlog-log-slower-than 5000 slowlog-max-len 2", "+OK|");
    for n in 0..4 {
        take(&mut node, b, &format!("ECHO {n}"), 6);
    }
    let shown = node.run(a, "SLOWLOG GET -1");
    assert!(shown.starts_with("*2|") && shown.contains("$4|ECHO|$1|3|"), "{shown}");
    take(&mut node, b, "AUTH default secret", 6);
    let shown = node.run(a, "SLOWLOG GET 1");
    assert!(shown.contains("$4|AUTH|$10|(redacted)|$10|(redacted)|"), "{shown}");
    node.check(a, "SLOWLOG RESET", "+OK|");
    node.check(b, "SLOWLOG LEN", ":0|");
    node.check(b, "SLOWLOG GET -2", "-ERR count should be greater than or equal to -1|");
}

#[test]
fn the_worker_of_the_client_keeps_what_another_one_executed() {
    let mut node = Node::new(2);
    let client = node.client_at(0);
    let key = node.key_at(1, "k");
    node.check(client, "CONFIG SET slowlog-log-slower-than 0", "+OK|");
    node.check(client, "SLOWLOG RESET", "+OK|");
    node.check(client, &format!("GET {key}"), "$-1|");
    let shown = node.run(client, "SLOWLOG GET");
    let get = format!("*2|$3|GET|${}|{key}|$15|127.0.0.1:50001|", key.len());
    assert!(shown.contains(&get), "{shown}");
}
