//! How a leader confirms reads without relying on clocks.

use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of, settle};

/// Returns a static cluster with `k` set to `old`, and its leader.
fn with_key(nodes: usize) -> (Cluster, usize) {
    let mut cluster = Cluster::new(nodes, 1, 1);
    cluster.elect();
    let leader = cluster.leader(0).unwrap();
    check(&mut cluster, leader, "SET k old", "+OK|");
    cluster.advance(100);
    (cluster, leader)
}

/// Delivers what a node has sent to `to`, and drops the rest.
fn deliver_only(cluster: &mut Cluster, from: usize, to: usize) {
    cluster.nodes[from].settle();
    for (node, batch) in std::mem::take(&mut cluster.nodes[from].message_batches) {
        if node == to as u64 + 1 {
            cluster.deliver(from as u64 + 1, node, &batch);
        }
    }
}

/// Runs `work` while a node is paused with all its clocks. The node resumes with its links as they were.
fn during_hidden_pause(cluster: &mut Cluster, paused: usize, work: impl FnOnce(&mut Cluster)) {
    let before = cluster.nodes[paused].now;
    cluster.crash(paused);
    work(cluster);
    cluster.nodes[paused].now = before;
}

#[test]
fn a_forwarding_voter_and_the_leader_are_a_majority_of_three_but_not_of_five() {
    for (nodes, expected) in [(3, "$3|old|"), (5, "")] {
        let (mut cluster, leader) = with_key(nodes);
        let follower = (leader + 1) % nodes;
        let client = cluster.nodes[follower].client();
        assert_eq!(cluster.nodes[follower].run(client, "GET k"), "");
        deliver_only(&mut cluster, follower, leader);
        deliver_only(&mut cluster, leader, follower);
        cluster.nodes[follower].settle();
        assert_eq!(cluster.nodes[follower].text(client), expected);
    }
}

#[test]
fn only_the_term_of_the_leader_confirms_it() {
    let (cluster, leader) = with_key(3);
    let log = &cluster.nodes[leader].workers[0].state.replicas.shards[0].log;
    let follower = (leader as u64 + 1) % 3 + 1;
    let confirms = |node, term| log.is_confirmed_by(node, term);
    assert!(confirms(follower, log.term()));
    assert!(!confirms(follower, log.term() + 1) && !confirms(follower, 0));
    assert!(!confirms(4, log.term()) && !confirms(leader as u64 + 1, log.term()));
}

#[test]
fn a_read_beside_a_write_costs_no_message() {
    let bytes_for = |has_read: bool| {
        let (mut cluster, leader) = with_key(3);
        let client = cluster.nodes[leader].client();
        let before: usize = cluster.received_bytes.values().sum();
        let (line, replies) = match has_read {
            true => ("GET k\r\nSET other 1", "$3|old|+OK|"),
            false => ("SET other 1", "+OK|"),
        };
        assert_eq!(cluster.run(leader, client, line), replies);
        cluster.received_bytes.values().sum::<usize>() - before
    };
    assert_eq!(bytes_for(true), bytes_for(false));
}

#[test]
fn later_rounds_ask_only_the_nearest_majority_and_outlast_its_silence() {
    let (mut cluster, leader) = with_key(3);
    let client = cluster.nodes[leader].client();
    assert_eq!(cluster.run(leader, client, "GET k"), "$3|old|");
    assert_eq!(cluster.nodes[leader].run(client, "GET k"), "");
    let asked = std::mem::take(&mut cluster.nodes[leader].message_batches);
    assert_eq!(asked.len(), 1);
    cluster.advance(80);
    assert_eq!(cluster.nodes[leader].text(client), "$3|old|");
}

#[test]
fn a_leader_whose_clocks_hide_a_pause_serves_no_stale_read() {
    let (mut cluster, paused) = with_key(3);
    let client = cluster.nodes[paused].client();
    assert_eq!(cluster.run(paused, client, "GET k"), "$3|old|");
    during_hidden_pause(&mut cluster, paused, |it| {
        check(it, (paused + 1) % 3, "SET k new", "+OK|");
    });
    assert_eq!(cluster.nodes[paused].run(client, "GET k"), "");
    cluster.up[paused] = true;
    cluster.advance(1_000);
    assert_eq!(cluster.nodes[paused].text(client), "$3|new|");
}

#[test]
#[ignore = "long"]
fn a_leader_whose_clocks_hide_a_pause_does_not_read_a_swapped_database() {
    let mut cluster = cluster_of(3, 1);
    check(&mut cluster, 0, "SET k old", "+OK|");
    let client = cluster.nodes[0].client();
    assert_eq!(cluster.wait(0, client, "SELECT 1", 10_000), "+OK|");
    assert_eq!(cluster.wait(0, client, "SET k new", 6_000), "+OK|");
    settle(&mut cluster);
    let shard = cluster.nodes[0].workers[0].state.replicas.shards.db.map().place(b"k").shard;
    let paused = cluster.leader(shard).unwrap();
    let client = cluster.nodes[paused].client();
    assert_eq!(cluster.run(paused, client, "GET k"), "$3|old|");
    during_hidden_pause(&mut cluster, paused, |cluster| {
        let (at, swapper) = ((paused + 1) % 3, cluster.nodes[(paused + 1) % 3].client());
        assert_eq!(cluster.wait(at, swapper, "SWAPDB 0 1", 10_000), "+OK|");
    });
    assert_eq!(cluster.nodes[paused].run(client, "GET k"), "");
    cluster.up[paused] = true;
    cluster.advance(3_000);
    let reply = cluster.nodes[paused].text(client);
    assert!(reply == "$3|new|" || reply.starts_with("-TRYAGAIN SWAPDB"), "{reply}");
}
