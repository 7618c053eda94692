//! Each node of a cluster of fixed nodes comes to lead its share of the shards, and keeps it.

use crate::testing::cluster::Cluster;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_protocol::peer;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;

const SHARDS: ShardId = 12;

/// Longer than links that came or went are waited for, and a share is asked for.
const CALM: Millis = 15_000;

/// Longer than a node waits that had to give shards away.
const TRUSTED: Millis = 80_000;

fn started(workers: u16) -> Cluster {
    let mut cluster = Cluster::new(3, workers, SHARDS);
    cluster.elect();
    cluster
}

/// How many shards each node leads.
fn shares(cluster: &Cluster) -> [usize; 3] {
    let leaders: Vec<_> = (0..SHARDS).map(|shard| cluster.leader(shard)).collect();
    [0, 1, 2].map(|at| leaders.iter().filter(|leader| **leader == Some(at)).count())
}

/// The terms of all shards, which grow with each change of a leader.
fn terms(cluster: &Cluster) -> Vec<u64> {
    let replicas = cluster.nodes[0].workers.iter().flat_map(crate::Worker::replicas);
    replicas.map(|replica| replica.term).collect()
}

fn given(cluster: &Cluster) -> u64 {
    let workers = cluster.nodes.iter().flat_map(|node| &node.workers);
    workers.map(|worker| worker.reached().count(RarePath::TransferForBalance)).sum()
}

#[track_caller]
fn assert_at_rest(cluster: &mut Cluster) {
    let before = terms(cluster);
    cluster.advance(TRUSTED);
    assert_eq!(terms(cluster), before, "leaders go on changing");
}

#[test]
#[ignore = "long"]
fn a_node_that_is_gone_leaves_its_share_to_both_others_and_gets_it_back() {
    for workers in [1, 2] {
        let mut cluster = started(workers);
        cluster.advance(CALM);
        assert_eq!(shares(&cluster), [4, 4, 4]);
        let client = cluster.nodes[1].client();
        for at in [0, 2] {
            cluster.crash(at);
            cluster.advance(TRUSTED);
            let mut left = [6, 6, 6];
            left[at] = 0;
            assert_eq!(shares(&cluster), left, "{workers} workers, without node {}", at + 1);
            cluster.wait(1, client, "INCR n", 1_000);
            cluster.restart(at);
            cluster.advance(CALM);
            assert_eq!(shares(&cluster), [4, 4, 4]);
        }
        assert!(given(&cluster) > 0);
        assert_at_rest(&mut cluster);
        assert_eq!(cluster.wait(1, client, "INCR n", 1_000), ":3|");
    }
}

#[test]
fn a_slow_node_gets_its_share_back_after_a_while() {
    let mut cluster = started(1);
    cluster.advance(CALM);
    let client = cluster.nodes[0].client();
    cluster.nodes[2].manual_sync = true;
    for n in 0..100 {
        cluster.wait(0, client, &format!("SET k{n} v"), 3_000);
    }
    assert_eq!(shares(&cluster)[2], 0);
    cluster.nodes[2].manual_sync = false;
    cluster.nodes[2].sync();
    cluster.advance(CALM);
    assert_eq!(shares(&cluster)[2], 0, "it is trusted at once");
    cluster.advance(TRUSTED);
    assert_eq!(shares(&cluster), [4, 4, 4]);
    assert_at_rest(&mut cluster);
}

/// The third node is slow until it leads nothing; how long it then takes until it leads its share.
fn time_without_share(cluster: &mut Cluster) -> Millis {
    let client = cluster.nodes[0].client();
    cluster.nodes[2].manual_sync = true;
    while shares(cluster)[2] > 0 {
        cluster.nodes[0].feed(client, b"MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1 h 1\r\n");
        cluster.advance(100);
    }
    cluster.nodes[2].manual_sync = false;
    cluster.nodes[2].sync();
    let start = cluster.nodes[2].now.mono;
    while shares(cluster)[2] < 4 {
        cluster.advance(1_000);
    }
    cluster.nodes[2].now.mono - start
}

#[test]
#[ignore = "long"]
fn a_node_that_is_slow_whenever_it_leads_waits_longer_each_time() {
    let mut cluster = started(1);
    cluster.advance(CALM);
    let times = [(); 4].map(|()| time_without_share(&mut cluster));
    assert!(times.is_sorted_by(|before, after| after * 10 > before * 15), "{times:?}");
    // It is well for long.
    cluster.advance(1_000_000);
    let then = time_without_share(&mut cluster);
    assert!(then < times[1], "{then} after {times:?}");
}

/// The third node asks the first for its only shard.
fn claim(cluster: &mut Cluster) {
    let mut message_batch = Vec::new();
    let claim = PeerMessage::Claim { reaches: vec![1, 2] };
    peer::put(&mut message_batch, Address::Shard(0), &claim.encode());
    cluster.nodes[2].message_batches.push_back((1, message_batch));
    cluster.settle();
}

#[test]
fn a_shard_does_not_go_to_a_node_that_is_behind() {
    let mut cluster = Cluster::new(3, 1, 1);
    cluster.elect();
    let client = cluster.nodes[0].client();
    cluster.nodes[2].manual_sync = true;
    for n in 0..300 {
        assert_eq!(cluster.wait(0, client, "INCR n", 1_000), format!(":{}|", n + 1));
    }
    claim(&mut cluster);
    // Nothing waits for that node.
    assert_eq!(cluster.run(0, client, "INCR n"), ":301|");
    cluster.nodes[2].manual_sync = false;
    cluster.nodes[2].sync();
    cluster.settle();
    claim(&mut cluster);
    assert_eq!(cluster.leader(0), Some(2));
}

#[test]
#[ignore = "long"]
fn a_shard_does_not_go_to_a_node_that_others_do_not_reach() {
    let mut cluster = started(1);
    cluster.crash(0);
    cluster.advance(TRUSTED);
    cluster.cut(0, 1, true);
    let before = given(&cluster);
    cluster.restart(0);
    // Node 3, which reaches both others, leads shards of which each of them thinks to be the heir.
    cluster.advance(CALM);
    assert_at_rest(&mut cluster);
    assert_eq!(given(&cluster), before);
    cluster.cut(0, 1, false);
    cluster.advance(TRUSTED);
    assert_eq!(shares(&cluster), [4, 4, 4]);
}

#[test]
fn whose_time_is_over_while_a_shard_is_handed_over_is_told_so_once() {
    let mut cluster = Cluster::new(3, 1, 1);
    cluster.elect();
    assert_eq!(cluster.leader(0), Some(0));
    let client = cluster.nodes[0].client();
    cluster.nodes[0].feed(client, b"BLPOP list 0.1\r\n");
    cluster.settle();
    // Its vote for itself does not become durable, so there is no leader for a while.
    cluster.nodes[2].manual_sync = true;
    claim(&mut cluster);
    cluster.advance(150);
    assert_eq!(cluster.nodes[0].text(client), "");
    cluster.nodes[2].manual_sync = false;
    cluster.nodes[2].sync();
    cluster.advance(3_000);
    assert_eq!(cluster.nodes[0].text(client), "*-1|");
}
