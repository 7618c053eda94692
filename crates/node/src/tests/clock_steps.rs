//! A wall clock that was far ahead and is corrected leaves no trace in the TTLs of new keys.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::eventual::three;
use crate::tests::layout::{check, cluster_of, settle};
use quorate_protocol::ids::Time;

const DAY_MS: i64 = 86_400_000;

pub(super) fn step_clock(node: &mut Node, by_ms: i64) {
    let wall = node.now.wall.checked_add_signed(by_ms).unwrap();
    node.now = Time::from_us(wall * 1_000, node.now.mono_us);
}

#[test]
fn on_a_standalone_node() {
    let mut node = Node::new(1);
    let client = node.client();
    step_clock(&mut node, DAY_MS);
    node.check(client, "SET k early", "+OK|");
    step_clock(&mut node, -DAY_MS);
    node.check(client, "SET k v EX 60", "+OK|");
    node.check(client, "PEXPIRETIME k", &format!(":{}|", node.now.wall + 60_000));
    node.advance(60_001);
    node.check(client, "GET k", "$-1|");
}

#[test]
fn a_small_step_back_does_not_bring_an_expired_key_back() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "SET k v PX 1000", "+OK|");
    step_clock(&mut node, 2_000);
    node.check(client, "GET k", "$-1|");
    step_clock(&mut node, -2_000);
    node.check(client, "GET k", "$-1|");
}

/// The clock of node `at` is a day ahead while `key` is written there.
fn check_ttls_after_a_step(cluster: &mut Cluster, at: usize, key: &str, restarts: bool) {
    step_clock(&mut cluster.nodes[at], DAY_MS);
    check(cluster, at, &format!("SET {key} early"), "+OK|");
    cluster.advance(500);
    step_clock(&mut cluster.nodes[at], -DAY_MS);
    if restarts {
        cluster.crash(at);
        cluster.restart(at);
    }
    cluster.advance(3_000);
    for (writer, reader) in [(at, (at + 1) % 3), ((at + 1) % 3, at)] {
        check(cluster, writer, &format!("SET {key} v EX 60"), "+OK|");
        cluster.advance(1_000);
        let client = cluster.nodes[reader].client();
        let reply = cluster.wait(reader, client, &format!("EXPIRETIME {key}"), 6_000);
        let expiry: u64 = reply.trim_matches([':', '|']).parse().expect(&reply);
        let ttl = expiry - cluster.nodes[reader].now.wall / 1_000;
        assert!((55..=60).contains(&ttl), "written at {writer}: {ttl}");
    }
}

#[test]
fn in_a_strong_shard() {
    let mut cluster = cluster_of(3, 1);
    let shard = cluster.nodes[0].workers[0].state.replicas.shards.db.map().place(b"k").shard;
    for restarts in [false, true] {
        let leader = cluster.leader(shard).unwrap();
        check_ttls_after_a_step(&mut cluster, leader, "k", restarts);
        settle(&mut cluster);
    }
}

#[test]
fn in_an_eventual_shard() {
    let mut cluster = three();
    for restarts in [false, true] {
        check_ttls_after_a_step(&mut cluster, 2, "e:k", restarts);
    }
}

#[test]
#[ignore = "long"]
fn one_wrong_clock_of_three_changes_no_ttl_and_is_reported() {
    for (key, by_ms) in [("k", DAY_MS), ("k", -DAY_MS), ("e:k", DAY_MS), ("e:k", -DAY_MS)] {
        let mut cluster = three();
        let shard = cluster.nodes[0].workers[0].state.replicas.shards.db.map().place(b"k").shard;
        let wrong = cluster.leader(shard).unwrap();
        check(&mut cluster, wrong, &format!("SET {key} v EX 600"), "+OK|");
        step_clock(&mut cluster.nodes[wrong], by_ms);
        cluster.advance(3_000);
        check(&mut cluster, wrong, &format!("TTL {key}"), ":597|");
        check(&mut cluster, wrong, &format!("SET {key} v EX 60"), "+OK|");
        for (at, node) in cluster.nodes.iter().enumerate() {
            let ahead_ms = node.workers[0].status(node.now).clock_ahead_ms;
            assert!((ahead_ms - if at == wrong { by_ms } else { 0 }).abs() < 20, "{ahead_ms}");
        }
        step_clock(&mut cluster.nodes[wrong], -by_ms);
        cluster.advance(3_000);
        check(&mut cluster, (wrong + 1) % 3, &format!("TTL {key}"), ":57|");
    }
}

#[test]
fn a_node_that_restarts_with_a_wrong_clock_takes_the_time_of_its_only_peer() {
    for by_ms in [DAY_MS, -DAY_MS] {
        let mut cluster = three();
        check(&mut cluster, 0, "SET e:k v EX 600", "+OK|");
        cluster.advance(1_000);
        cluster.crash(1);
        cluster.crash(2);
        step_clock(&mut cluster.nodes[2], by_ms);
        cluster.restart(2);
        cluster.advance(2_000);
        check(&mut cluster, 2, "TTL e:k", ":597|");
    }
}

#[test]
fn a_node_that_restarts_alone_with_a_wrong_clock_removes_and_hides_no_eventual_key() {
    let mut cluster = three();
    check(&mut cluster, 0, "SET e:n 10 EX 600", "+OK|");
    check(&mut cluster, 0, "SET e:cached old EX 600", "+OK|");
    check(&mut cluster, 0, "SET e:lasting v EX 900000", "+OK|");
    cluster.advance(1_000);
    cluster.crash(2);
    cluster.isolate(2, true);
    step_clock(&mut cluster.nodes[2], DAY_MS);
    cluster.restart(2);
    cluster.advance(3_000);
    let client = cluster.nodes[2].client();
    for command in [
        "GET e:n",
        "EVAL \"return redis.call('EXISTS',KEYS[1])\" 1 e:n",
        "INCR e:n",
        "PERSIST e:n",
        "SET e:n 1 KEEPTTL",
        "SET e:new 1 EX 9",
        "EXPIRE e:cached 9",
    ] {
        let reply = cluster.wait(2, client, command, 6_000);
        assert!(reply.contains("involves a TTL"), "{command}: {reply}");
    }
    check(&mut cluster, 2, "GET e:lasting", "$1|v|");
    check(&mut cluster, 2, "SET e:cached new", "+OK|");
    check(&mut cluster, 2, "INCR e:other", ":1|");
    cluster.isolate(2, false);
    cluster.advance(2_000);
    check(&mut cluster, 2, "INCR e:n", ":11|");
}

#[test]
fn two_restarted_nodes_whose_clocks_differ_wait_for_the_third() {
    for by_ms in [DAY_MS, -DAY_MS] {
        let mut cluster = cluster_of(3, 1);
        (0..3).for_each(|at| cluster.crash(at));
        step_clock(&mut cluster.nodes[0], by_ms);
        (0..2).for_each(|at| cluster.restart(at));
        cluster.advance(3_000);
        let client = cluster.nodes[1].client();
        assert_eq!(cluster.wait(1, client, "SET lock mine NX EX 600", 1_000), "");
        assert!(cluster.nodes[1].logged.iter().any(|(_, text)| text.contains("nodes differ")));
        cluster.restart(2);
        cluster.advance(1_000);
        assert_eq!(cluster.nodes[1].text(client), "+OK|");
        check(&mut cluster, 0, "TTL lock", ":599|");
    }
}
