//! `LATENCY`.

use crate::testing::Node;
use quorate_protocol::event::Event;

#[test]
fn late_commands_are_remembered_once_they_are_watched() {
    let mut node = Node::new(2);
    let client = node.client_at(0);
    let late = |node: &mut Node, ms| {
        let received = Event::Received { conn: client, bytes: b"LOLWUT\r\n" };
        node.turn_of(0, vec![received], ms);
        node.settle();
        node.take(client);
    };
    late(&mut node, 300);
    node.check(client, "LATENCY LATEST", "*0|");
    assert!(node.run(client, "LATENCY DOCTOR").contains("monitoring is disabled"));
    node.check(client, "CONFIG SET latency-monitor-threshold 100", "+OK|");
    late(&mut node, 99);
    node.check(client, "LATENCY LATEST", "*0|");
    late(&mut node, 300);
    node.advance(2_000);
    late(&mut node, 150);
    let latest = "*1|*4|$12|fast-command|:1700000002|:150|:300|";
    node.check(client, "LATENCY LATEST", latest);
    let history = "*2|*2|:1700000000|:300|*2|:1700000002|:150|";
    node.check(client, "LATENCY HISTORY fast-command", history);
    node.check(client, "LATENCY HISTORY nothing", "*0|");
    assert!(node.run(client, "LATENCY DOCTOR").contains("300 ms at most"));
    node.check(client, "LATENCY RESET command", ":0|");
    node.check(client, "LATENCY RESET", ":1|");
    node.check(client, "LATENCY LATEST", "*0|");
}

#[test]
fn commands_have_histograms() {
    let mut node = Node::new(2);
    let client = node.client();
    node.check(client, "LATENCY HISTOGRAM", "*0|");
    for n in 0..6 {
        node.check(client, &format!("GET {n}"), "$-1|");
    }
    let get = "*2|$3|get|*4|$5|calls|:6|$14|histogram_usec|*2|:1|:6|";
    node.check(client, "LATENCY HISTOGRAM GET nothing", get);
    assert!(node.run(client, "LATENCY HISTOGRAM latency").starts_with("*2|$17|latency|histogram|"));
}
