//! Partial partitions: nodes that reach each other only through one of them.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_cluster::config::Durability;
use quorate_log::ElectionRule;

const NODES: usize = 5;

/// One node misses the last write; then the leader is gone, and the others reach only that node.
/// Answers with the cluster, the node in the middle, and those around it.
fn star(elections: ElectionRule) -> (Cluster, usize, Vec<usize>) {
    let mut config = Node::config(1, 1, Durability::Sync);
    config.spaces[0].elections = elections;
    let mut cluster = Cluster::with(NODES, &config);
    cluster.elect();
    cluster.advance(1_000);
    let leader = cluster.leader(0).unwrap();
    let hub = (leader + 1) % NODES;
    cluster.isolate(hub, true);
    let client = cluster.nodes[leader].client();
    assert_eq!(cluster.wait(leader, client, "SET k last", 1_000), "+OK|");
    cluster.crash(leader);
    let around: Vec<usize> = (0..NODES).filter(|node| ![leader, hub].contains(node)).collect();
    for &a in &around {
        around.iter().filter(|&&b| b > a).for_each(|&b| cluster.cut(a, b, true));
        cluster.cut(a, hub, false);
    }
    (cluster, hub, around)
}

#[test]
fn by_the_rule_of_paxos_a_node_with_an_old_log_leads_where_only_it_reaches_a_majority() {
    let (mut cluster, hub, around) = star(ElectionRule::Paxos);
    cluster.advance(3_000);
    assert_eq!(cluster.leader(0), Some(hub));
    for at in around {
        // Its own node reaches no majority, but the leader does.
        let client = cluster.nodes[at].client();
        assert_eq!(cluster.wait(at, client, "GET k", 1_000), "$4|last|");
        assert_eq!(cluster.wait(at, client, "SET k last", 1_000), "+OK|");
    }
}

#[test]
fn by_the_rule_of_raft_nobody_leads_until_links_are_back() {
    let (mut cluster, hub, around) = star(ElectionRule::Raft);
    cluster.advance(5_000);
    assert_eq!(cluster.leader(0), None);
    cluster.cut(around[0], around[1], false);
    cluster.advance(3_000);
    let client = cluster.nodes[hub].client();
    assert_eq!(cluster.wait(hub, client, "GET k", 1_000), "$4|last|");
}
