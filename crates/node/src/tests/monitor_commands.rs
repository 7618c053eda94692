//! `MONITOR`.

use crate::testing::Node;
use quorate_node_session::conn::SUBSCRIBER_BYTES_MAX;

#[test]
fn a_monitor_sees_the_commands_of_all_workers_and_no_secrets() {
    let mut node = Node::new(2);
    let (monitor, a, b) = (node.client(), node.client(), node.client());
    node.check(monitor, "MONITOR", "+OK|");
    node.check(a, "SET k \"a b\\x00\"", "+OK|");
    let shown = "+1700000000.000000 [0 127.0.0.1:50002] \"SET\" \"k\" \"a b\\x00\"|";
    assert_eq!(node.text(monitor), shown);
    let script = "EVAL \"return redis.call('GET', KEYS[1])\" 1 nothing";
    node.check(a, script, "$-1|");
    let shown = node.text(monitor);
    assert!(shown.contains("[0 lua] \"GET\" \"nothing\"|"), "{shown}");
    node.run(b, "AUTH default secret");
    node.run(b, "HELLO 3 AUTH default secret");
    node.run(b, "CONFIG SET requirepass secret");
    node.run(b, "ACL SETUSER x >secret");
    let shown = node.text(monitor);
    assert!(shown.contains("\"AUTH\" \"(redacted)\" \"(redacted)\"|"), "{shown}");
    assert!(shown.contains("\"HELLO\" \"3\" \"(redacted)\""), "{shown}");
    assert!(!shown.contains("secret") && !shown.contains("CONFIG"), "{shown}");
    node.check(monitor, "RESET", "+RESET|");
    node.run(a, "PING");
    assert_eq!(node.text(monitor), "");
    assert!(node.workers.iter().all(|worker| worker.state.sessions.clients.monitors.is_empty()));
}

#[test]
fn a_monitor_that_leaves_is_forgotten_and_one_that_does_not_read_is_closed() {
    let mut node = Node::new(2);
    let (a, b, client) = (node.client(), node.client(), node.client());
    node.check(a, "MONITOR", "+OK|");
    node.check(b, "MONITOR", "+OK|");
    node.disconnect(b);
    node.settle();
    assert!(node.workers.iter().all(|worker| worker.state.sessions.clients.monitors == [(0, a)]));
    let worker = node.worker_of(a);
    let backlog = quorate_protocol::event::Event::Backlog {
        conn: a,
        bytes: SUBSCRIBER_BYTES_MAX + 1,
        shared: 0,
    };
    node.turn(worker, vec![backlog]);
    node.run(client, "PING");
    assert!(node.is_closed(a));
    assert!(node.workers.iter().all(|worker| worker.state.sessions.clients.monitors.is_empty()));
}
