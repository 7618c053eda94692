//! Strong replicas compare their tables, and one that differs from most others is replaced.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_base::rare::RarePath;
use quorate_cluster::config::{Config, Durability};
use quorate_data::table::{Flush, Pair, Table, TableOp};
use quorate_protocol::event::Event;

const FIRST_MS: u64 = 3_000;

fn ask(cluster: &mut Cluster, line: &str) -> String {
    let client = cluster.nodes[0].client();
    cluster.wait(0, client, line, 8_000)
}

/// Creates replicas that have a hash only in their tables.
fn cold(nodes: usize) -> Cluster {
    let config = Node::config(1, 1, Durability::Sync);
    let config = Config { memory_bytes_max: 1, comparison_ms: Some(FIRST_MS), ..config };
    let mut cluster = Cluster::with(nodes, &config);
    cluster.elect();
    let fields = String::from_iter((0..200).map(|n| format!(" f{n} v{n}")));
    assert_eq!(ask(&mut cluster, &format!("HSET h{fields}")), ":200|");
    cluster.advance(300);
    for node in &mut cluster.nodes {
        node.turn(0, vec![Event::FlushWanted { shard: 0 }]);
    }
    cluster.advance(100);
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| node.workers[0].state.replicas.shards.db.shard(0).unload());
    cluster
}

/// Changes one element in a node's table, as a bit flip in memory before a flush would.
fn corrupt(node: &Node) {
    let table = &node.tables[0];
    let (key, mut value) = table.pairs().into_iter().find(|it| it.0.ends_with(b"f150")).unwrap();
    *value.last_mut().unwrap() ^= 1;
    let ops = vec![TableOp::Put(key, value)];
    table.apply(&Flush { shard: 0, mark: table.mark(), clear: false, durable: true, ops });
}

fn data(node: &Node) -> Vec<Pair> {
    node.tables[0].pairs().into_iter().filter(|(key, _)| key[0] < 0x80).collect()
}

fn reached(node: &Node, path: RarePath) -> u64 {
    node.workers[0].reached().count(path)
}

#[test]
#[ignore = "long"]
fn replicas_are_compared_between_writes() {
    let mut cluster = cold(3);
    let clients = [0, 1, 2].map(|at| cluster.nodes[at].client());
    for step in 0..400 {
        cluster.nodes[step % 3].feed(clients[step % 3], b"INCR n\r\n");
        cluster.advance(20);
    }
    assert_eq!(ask(&mut cluster, "GET n"), "$3|400|");
    for node in &cluster.nodes {
        assert_eq!(reached(node, RarePath::ReplicasCompared), 1);
        assert_eq!(reached(node, RarePath::TableGivenUp), 0);
    }
}

#[test]
fn a_replica_that_differs_from_most_others_is_replaced() {
    for wrong in 0..3 {
        let mut cluster = cold(3);
        let right = data(&cluster.nodes[wrong]);
        corrupt(&cluster.nodes[wrong]);
        cluster.advance(3 * FIRST_MS);
        for (at, node) in cluster.nodes.iter().enumerate() {
            assert_eq!(reached(node, RarePath::TableGivenUp), u64::from(at == wrong));
            assert_eq!(data(node), right);
        }
        assert_eq!(ask(&mut cluster, "HGET h f150"), "$4|v150|");
    }
}

#[test]
fn two_replicas_that_differ_are_reported_and_kept_until_a_third_decides() {
    let mut cluster = cold(3);
    let leader = cluster.leader(0).unwrap();
    let (wrong, away) = ((leader + 1) % 3, (leader + 2) % 3);
    corrupt(&cluster.nodes[wrong]);
    cluster.isolate(away, true);
    let is_undecided =
        |node: &Node| node.workers[0].state.replicas.shards[0].comparisons.is_undecided();
    cluster.advance(3 * FIRST_MS);
    for node in [leader, wrong].map(|at| &cluster.nodes[at]) {
        assert!(is_undecided(node));
        assert_eq!(reached(node, RarePath::TableGivenUp), 0);
    }
    cluster.isolate(away, false);
    cluster.advance(15 * FIRST_MS);
    assert!(!cluster.nodes.iter().any(is_undecided));
    assert_eq!(data(&cluster.nodes[wrong]), data(&cluster.nodes[leader]));
    assert_eq!(reached(&cluster.nodes[leader], RarePath::TableGivenUp), 0);
}

#[test]
#[ignore = "long"]
fn a_worker_with_many_replicas_rests_between_comparisons() {
    let config =
        Config { comparison_ms: Some(FIRST_MS), ..Node::config(1, 1_000, Durability::Sync) };
    let mut cluster = Cluster::with(2, &config);
    cluster.elect();
    cluster.advance(FIRST_MS + 3_000);
    // Each of the two leaders begins one per second.
    let compared = cluster.nodes[0].workers[0].reached().count(RarePath::ReplicasCompared);
    assert!((4..=8).contains(&compared), "{compared}");
}
