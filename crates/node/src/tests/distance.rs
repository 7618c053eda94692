//! Three nodes on different continents.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::{is_at_rest, key_in, reached};
use quorate_base::Millis;
use quorate_base::rare::RarePath;
use quorate_cluster::config::{Config, Durability, Proof};

const SHARDS: u32 = 8;
const FARTHEST_MS: Millis = 320;

fn far_cluster() -> Cluster {
    far_cluster_with(Proof::Majority)
}

fn far_cluster_with(reads: Proof) -> Cluster {
    let mut cluster =
        Cluster::with(3, &Config { reads, ..Node::config(1, SHARDS, Durability::Sync) });
    cluster.advance(10_000);
    for (a, b, round_trip_ms) in [(0, 1, 160), (0, 2, 260), (1, 2, FARTHEST_MS)] {
        cluster.set_round_trip(a, b, round_trip_ms);
    }
    cluster.advance(3_000);
    cluster
}

fn mset_over_all_shards(cluster: &Cluster) -> String {
    (0..SHARDS)
        .fold("MSET".into(), |line, shard| format!("{line} {} v", key_in(cluster, "k", shard)))
}

#[test]
#[ignore = "long"]
fn with_leases_only_the_first_read_at_a_leader_waits() {
    let mut cluster = far_cluster_with(Proof::Lease);
    for shard in 0..3 {
        let (at, get) =
            (cluster.leader(shard).unwrap(), format!("GET {}", key_in(&cluster, "k", shard)));
        let client = cluster.nodes[at].client();
        assert_eq!(cluster.wait(at, client, &get, FARTHEST_MS), "$-1|");
        for pause_ms in (10..1_500).step_by(70) {
            cluster.advance(pause_ms);
            assert_eq!(cluster.run(at, client, &get), "$-1|");
        }
    }
}

#[test]
#[ignore = "long"]
fn every_shard_fails_over_in_one_election() {
    for lost in 0..3 {
        let mut cluster = far_cluster();
        let led = (0..SHARDS).filter(|shard| cluster.leader(*shard) == Some(lost)).count() as u64;
        let (at, line) = ((lost + 1) % 3, mset_over_all_shards(&cluster));
        let client = cluster.nodes[at].client();
        assert_eq!(cluster.wait(at, client, &line, 5_000), "+OK|");
        let before = reached(&cluster, RarePath::LeadershipGained);
        cluster.crash(lost);
        cluster.advance(9 * FARTHEST_MS);
        assert!((0..SHARDS).all(|shard| cluster.leader(shard).is_some()));
        assert_eq!(reached(&cluster, RarePath::LeadershipGained) - before, led);
    }
}

#[test]
#[ignore = "long"]
fn conflicting_transactions_from_all_regions_commit() {
    let mut cluster = far_cluster();
    let lines = vec![mset_over_all_shards(&cluster); 3].join("\r\n");
    let clients = [0, 1, 2].map(|at| (at, cluster.nodes[at].client()));
    clients.iter().for_each(|&(at, client)| assert_eq!(cluster.run(at, client, &lines), ""));
    cluster.advance(50_000);
    assert_eq!(clients.map(|(at, client)| cluster.nodes[at].text(client)), ["+OK|+OK|+OK|"; 3]);
    assert!(is_at_rest(&cluster));
}

#[test]
fn the_locks_of_an_unreachable_gateway_are_released_early() {
    let mut cluster = far_cluster();
    let (line, gateway) =
        (mset_over_all_shards(&cluster), (cluster.leader(SHARDS - 1).unwrap() + 1) % 3);
    let shard = (0..SHARDS).find(|shard| cluster.leader(*shard) != Some(gateway)).unwrap();
    let leader = cluster.leader(shard).unwrap();
    let is_locked = |cluster: &Cluster| {
        cluster.nodes[leader].workers[0].state.replicas.shards.db.get(shard).unwrap().has_locks()
    };
    let client = cluster.nodes[gateway].client();
    cluster.run(gateway, client, &line);
    assert!((0..500).any(|_| {
        cluster.advance(10);
        is_locked(&cluster)
    }));
    cluster.crash(gateway);
    cluster.advance(4_000);
    assert!(!is_locked(&cluster));
}
