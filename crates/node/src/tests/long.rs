//! Long entries and messages: in pieces, so that short ones pass them.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_base::rare::RarePath;
use quorate_cluster::config::{Config, Durability};
use quorate_protocol::ids::ConnId;

const LONG_BYTES: usize = 1_000;
const VALUE_BYTES: usize = 25_000;

fn config(shards: u32) -> Config {
    Config { long_bytes: LONG_BYTES, ..Node::config(1, shards, Durability::Sync) }
}

fn cluster(shards: u32) -> Cluster {
    let mut cluster = Cluster::with(3, &config(shards));
    cluster.elect();
    cluster
}

/// A client of a node that does not lead shard 0.
fn client(cluster: &mut Cluster) -> (usize, ConnId) {
    let at = (cluster.leader(0).unwrap() + 1) % 3;
    (at, cluster.nodes[at].client())
}

/// Delivers message batches one by one until the client has its answer. Returns it and the longest message batch.
fn follow(cluster: &mut Cluster, at: usize, client: ConnId) -> (String, usize) {
    let mut longest = 0;
    for _ in 0..10_000 {
        let message_batches = cluster.nodes.iter().flat_map(|node| &node.message_batches);
        longest =
            message_batches.map(|(_, message_batch)| message_batch.len()).fold(longest, usize::max);
        let answer = cluster.nodes[at].text(client);
        if !answer.is_empty() {
            return (answer, longest);
        }
        if !cluster.deliver_one() {
            cluster.advance(10);
        }
    }
    panic!("no answer");
}

#[test]
fn a_big_value_goes_in_pieces_and_survives_leader_changes() {
    let mut cluster = cluster(1);
    let (at, client) = client(&mut cluster);
    cluster.wait(at, client, "SET warm up", 1_000);
    let line = format!("SET k {}\r\n", "x".repeat(VALUE_BYTES));
    cluster.nodes[at].feed(client, line.as_bytes());
    let (answer, longest) = follow(&mut cluster, at, client);
    assert_eq!(answer, "+OK|");
    assert!(longest < 20 * LONG_BYTES, "a message batch of {longest} bytes");
    // The answer to a read is long, too.
    cluster.nodes[at].feed(client, b"GET k\r\n");
    let (answer, longest) = follow(&mut cluster, at, client);
    assert!(answer.len() > VALUE_BYTES && longest < 20 * LONG_BYTES);
    let leader = cluster.leader(0).unwrap();
    cluster.crash(leader);
    assert_eq!(cluster.wait(at, client, "STRLEN k", 5_000), format!(":{VALUE_BYTES}|"));
    cluster.restart(leader);
    cluster.advance(1_000);
    let back = cluster.nodes[leader].client();
    assert_eq!(cluster.wait(leader, back, "STRLEN k", 5_000), format!(":{VALUE_BYTES}|"));
}

#[test]
fn other_shards_do_not_wait_for_a_big_value() {
    let mut cluster = cluster(2);
    let (at, client) = client(&mut cluster);
    let other = cluster.nodes[at].client();
    let keys: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
    let shard = |key: &String| cluster.nodes[0].config.map.place(key.as_bytes()).shard;
    let big = keys.iter().find(|key| shard(key) == 0).unwrap();
    let small = keys.iter().find(|key| shard(key) == 1).unwrap();
    for key in [big, small] {
        cluster.wait(at, client, &format!("SET {key} 1"), 1_000);
    }
    let line = format!("SET {big} {}\r\n", "x".repeat(2 * VALUE_BYTES));
    cluster.nodes[at].feed(client, line.as_bytes());
    cluster.nodes[at].feed(other, format!("SET {small} 2\r\n").as_bytes());
    assert_eq!(follow(&mut cluster, at, other).0, "+OK|");
    assert_eq!(cluster.nodes[at].text(client), "", "the big one is on its way");
    assert_eq!(follow(&mut cluster, at, client).0, "+OK|");
}

#[test]
fn what_changes_much_is_replicated_whatever_changed_it() {
    let mut cluster = cluster(1);
    let (at, client) = client(&mut cluster);
    let value = "x".repeat(VALUE_BYTES);
    for line in [
        format!("SET k {value}"),
        format!("APPEND k {value}"),
        format!("SETRANGE k 10 {value}"),
        format!("MSET a {value} b {value}"),
        "COPY k c".into(),
        "RENAME k d".into(),
        format!("EVAL \"for i=1,9 do redis.call('APPEND',KEYS[1],ARGV[1]) end\" 1 s {value}"),
    ] {
        assert!(!cluster.wait(at, client, &line, 5_000).starts_with('-'), "{}", &line[..20]);
    }
    cluster.advance(1_000);
    let memory = |at: usize| cluster.nodes[at].workers[0].replicas()[0].memory;
    assert!((1..3).all(|at| memory(at) == memory(0)));
    let leader = cluster.leader(0).unwrap();
    cluster.crash(leader);
    assert_eq!(cluster.wait(at, client, "STRLEN d", 5_000), format!(":{}|", 2 * VALUE_BYTES));
}

#[test]
fn a_leader_that_ends_in_the_middle_of_a_big_value_leaves_nothing_of_it() {
    let mut cluster = cluster(1);
    let leader = cluster.leader(0).unwrap();
    let client = cluster.nodes[leader].client();
    cluster.wait(leader, client, "SET k small", 1_000);
    let line = format!("SET k {}\r\n", "x".repeat(2 * VALUE_BYTES));
    cluster.nodes[leader].feed(client, line.as_bytes());
    (0..4).for_each(|_| assert!(cluster.deliver_one()));
    assert_eq!(cluster.nodes[leader].text(client), "");
    cluster.crash(leader);
    let at = (leader + 1) % 3;
    let client = cluster.nodes[at].client();
    assert_eq!(cluster.wait(at, client, "GET k", 5_000), "$5|small|");
    let nodes = cluster.nodes.iter().map(|node| node.workers[0].reached());
    assert!(nodes.map(|reached| reached.count(RarePath::PiecesBroken)).sum::<u64>() > 0);
    cluster.restart(leader);
    cluster.advance(1_000);
    let back = cluster.nodes[leader].client();
    assert_eq!(cluster.wait(leader, back, "GET k", 5_000), "$5|small|");
}

#[test]
fn a_slow_leader_hands_over_while_values_arrive_in_pieces() {
    let mut cluster = cluster(1);
    let (leader, (at, client)) = (cluster.leader(0).unwrap(), client(&mut cluster));
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(a, b)| cluster.set_round_trip(a, b, 2));
    let line = format!("SET k {}", "x".repeat(50 * LONG_BYTES));
    for round in 0..4 {
        assert_eq!(cluster.wait(at, client, &line, 500), "+OK|");
        if round == 0 {
            quorate_node_control::handlers::scheduler(&mut cluster.nodes[leader].workers[0].state)
                .lead_nothing();
        }
        cluster.advance(200);
    }
    assert!(cluster.leader(0).is_some_and(|it| it != leader));
}
