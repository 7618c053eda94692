//! The work for one job does not grow with the number of consumers that wait.

use crate::testing::Node;

/// How often commands have looked at the shards.
fn executions(node: &Node) -> u64 {
    node.workers
        .iter()
        .flat_map(|worker| worker.state.replicas.shards.iter())
        .map(|shard| shard.commands)
        .sum()
}

/// The executions until `count` consumers wait, and those for three jobs.
fn cost(count: usize, wait: &str, add: &str) -> (u64, u64) {
    let mut node = Node::new(1);
    let producer = node.client();
    node.run(producer, "XGROUP CREATE events all $ MKSTREAM");
    let consumers: Vec<_> = (0..count).map(|_| node.client()).collect();
    let start = executions(&node);
    for consumer in &consumers {
        node.check(*consumer, &wait.replace("NAME", &consumer.to_string()), "");
    }
    let waiting = executions(&node);
    for line in ["MULTI", add, add, add, "EXEC"] {
        node.run(producer, line);
    }
    let served: Vec<bool> = consumers.iter().map(|it| !node.text(*it).is_empty()).collect();
    assert_eq!(served, (0..count).map(|at| at < 3).collect::<Vec<_>>(), "{wait}");
    (waiting - start, executions(&node) - waiting)
}

#[test]
fn only_consumers_that_can_be_served_are_woken() {
    for (wait, add) in [
        ("BLPOP jobs 0", "RPUSH jobs job"),
        ("XREADGROUP GROUP all cNAME COUNT 1 BLOCK 0 STREAMS events >", "XADD events * f v"),
    ] {
        let (few, many) = (cost(10, wait, add), cost(100, wait, add));
        assert_eq!((many.0, many.1), (10 * few.0, few.1), "{wait}");
    }
}

#[test]
fn a_blocked_client_goes_before_the_pipeline_that_borrowed_its_shard() {
    let mut node = Node::new(2);
    let (queue, other) = (node.key_at(1, "queue"), node.key_at(0, "other"));
    let (blocked, pusher) = (node.client_at(1), node.client_at(0));
    assert_eq!(node.run(blocked, &format!("BLPOP {queue} 0")), "");
    let lines = format!("MULTI\r\nRPUSH {queue} x\r\nSET {other} 1\r\nEXEC\r\nLPOP {queue}");
    assert!(node.run(pusher, &lines).ends_with("|*2|:1|+OK|$-1|"));
    assert!(node.text(blocked).ends_with("|$1|x|"));
}
