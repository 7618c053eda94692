//! `MEMORY`.

use crate::testing::Node;

#[test]
fn a_node_reports_its_memory_usage() {
    let mut node = Node::new(4);
    let client = node.client();
    for n in 0..10 {
        node.run(client, &format!("SET {n} v"));
    }
    let text = node.run(client, "memory stats");
    assert!(text.contains("|$10|keys.count|:10|"), "{text}");
    assert!(text.contains("|$18|keys.bytes-per-key|:"), "{text}");
    let text = node.run(client, "MEMORY DOCTOR");
    assert!(text.contains("Nothing is wrong"), "{text}");
    node.check(client, "MEMORY PURGE", "+OK|");
    assert!(node.run(client, "MEMORY MALLOC-STATS").contains("mimalloc"));
    assert!(node.run(client, "MEMORY HELP").contains("|+STATS|"));
    // USAGE is still routed by key.
    assert!(node.run(client, "MEMORY USAGE 1").starts_with(':'));
    node.check(
        client,
        "MEMORY STATS x",
        "-ERR wrong number of arguments for 'memory|stats' command|",
    );
    node.run(client, "MULTI");
    let refused = "-ERR Command not allowed inside a transaction|";
    node.check(client, "MEMORY STATS", refused);
    node.run(client, "DISCARD");
    node.check(client, "MEMORY X", "-ERR unknown subcommand 'X'. Try MEMORY HELP.|");
}
