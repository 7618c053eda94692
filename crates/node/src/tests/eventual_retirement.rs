//! Which replicas of an eventual shard are retired, and what becomes of their TTLs and tokens.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::eventual::{
    SHARD, ask, at_once, cluster_with, config, everywhere, has_told, map, places, settle, until,
};
use quorate_cluster::Change;
use quorate_cluster::config::Config;
use quorate_cluster::replica_sets::EventualState;
use quorate_cluster::replica_sets::ReplicaSetChange::Leave;
use quorate_protocol::shard_event::ShardEventKind;

fn three_with_small_backlog() -> Cluster {
    cluster_with(3, Config { backlog_bytes: 20_000, ..config(1) }, "SHARDS 1")
}

fn fill_backlog(cluster: &mut Cluster, at: usize) {
    at_once(cluster, at, &format!("SET e:filler {}", "x".repeat(25_000)), "+OK|");
}

fn retire_third(cluster: &mut Cluster) {
    fill_backlog(cluster, 0);
    until(cluster, "retired", |it| places(it, SHARD, EventualState::Retired) == [2]);
}

/// Partitions the third node and writes there. The command that waits for its token.
fn token_of_third(cluster: &mut Cluster) -> String {
    cluster.isolate(2, true);
    let client = cluster.nodes[2].client();
    assert_eq!(cluster.run(2, client, "SET e:k v"), "+OK|");
    // The token then names a batch without changes.
    cluster.advance(3_000);
    let reply = cluster.wait(2, client, "QUORATE SEEN", 100);
    format!("QUORATE AFTER {} 1000", reply.split('|').nth(1).unwrap())
}

#[test]
#[ignore = "long"]
fn the_minority_retires_nobody_when_its_links_return_one_by_one() {
    for first in [0, 1] {
        let mut cluster = three_with_small_backlog();
        cluster.isolate(2, true);
        fill_backlog(&mut cluster, 2);
        cluster.advance(20_000);
        cluster.cut(2, first, false);
        cluster.advance(10_000);
        cluster.isolate(2, false);
        settle(&mut cluster);
        assert!(!has_told(&cluster, ShardEventKind::ReplicaRetired));
        everywhere(&mut cluster, "STRLEN e:filler", ":25000|");
    }
}

#[test]
#[ignore = "long"]
fn keys_that_a_retired_replica_has_prolonged_survive() {
    let mut cluster = three_with_small_backlog();
    for key in ["old", "idle"] {
        at_once(&mut cluster, 0, &format!("SETEX e:{key} 5 v"), "+OK|");
    }
    cluster.isolate(2, true);
    at_once(&mut cluster, 2, "SETEX e:new 5 v", "+OK|");
    at_once(&mut cluster, 2, "EXPIRE e:old 600", ":1|");
    at_once(&mut cluster, 2, "PERSIST e:new", ":1|");
    retire_third(&mut cluster);
    cluster.advance(10_000);
    cluster.crash(0);
    cluster.restart(0);
    cluster.advance(5_000);
    cluster.isolate(2, false);
    settle(&mut cluster);
    everywhere(&mut cluster, "MGET e:old e:new e:idle", "*3|$1|v|$1|v|$-1|");
    cluster.advance(3_000);
    everywhere(&mut cluster, "DBSIZE", ":3|");
}

#[test]
fn the_token_of_a_retired_replica_is_met_once_its_writes_are_adopted() {
    let mut cluster = three_with_small_backlog();
    let after = token_of_third(&mut cluster);
    retire_third(&mut cluster);
    assert!(ask(&mut cluster, 0, &after).starts_with("-TRYAGAIN"));
    cluster.isolate(2, false);
    settle(&mut cluster);
    everywhere(&mut cluster, &after, "+OK|");
    everywhere(&mut cluster, "GET e:k", "$1|v|");
}

#[test]
fn the_token_of_a_forgotten_node_does_not_wait_for_its_lost_writes() {
    let mut cluster = three_with_small_backlog();
    let after = token_of_third(&mut cluster);
    cluster.crash(2);
    assert!(ask(&mut cluster, 0, &after).starts_with("-TRYAGAIN"));
    cluster.change(0, Change::Forget { node: "3".into() });
    settle(&mut cluster);
    everywhere(&mut cluster, &after, "+OK|");
}

/// Found by seed 329863632620 of `--eventual`.
#[test]
#[ignore = "long"]
fn writes_that_a_removed_replica_rescues_replace_no_later_ones() {
    let mut cluster = cluster_with(5, config(1), "SHARDS 1 REPLICAS 3");
    let [leaving, lost, apart] = places(&cluster, SHARD, EventualState::Serving)[..] else {
        panic!("three replicas")
    };
    let other = (0..5).find(|at| ![leaving, lost, apart].contains(at)).unwrap();
    cluster.isolate(apart, true);
    at_once(&mut cluster, leaving, "MSET e:k older e:rescued v", "+OK|");
    cluster.advance(1_000);
    at_once(&mut cluster, apart, "SET e:k later", "+OK|");
    let replicas = &map(&cluster).copies[&SHARD];
    let (epoch, id) = (replicas.epoch, replicas.at(leaving as u64 + 1).unwrap().name.id);
    cluster.change(other, Change::ReplicaSet { shard: SHARD, epoch, change: Leave(id) });
    ask(&mut cluster, other, "QUORATE SPACE ALTER e REPLICAS 2");
    // The replica loses its membership, and its node stops before it has dropped the data.
    cluster.delay(lost, leaving, 100);
    let is_member = |it: &Cluster| map(it).copies[&SHARD].members().any(|it| it.name.id == id);
    assert!((0..1_000).any(|_| {
        cluster.advance(10);
        !is_member(&cluster)
    }));
    cluster.crash(leaving);
    cluster.crash(lost);
    cluster.isolate(apart, false);
    cluster.change(other, Change::Forget { node: (lost + 1).to_string() });
    cluster.advance(3_000);
    cluster.restart(leaving);
    settle(&mut cluster);
    assert!(has_told(&cluster, ShardEventKind::WritesAdopted));
    everywhere(&mut cluster, "MGET e:k e:rescued", "*2|$5|later|$1|v|");
}

#[test]
fn the_higher_of_concurrent_scores_wins() {
    let mut cluster = Cluster::grown_from(Node::with_config(config(1)));
    cluster.join(0, 1);
    ask(&mut cluster, 0, "QUORATE SPACE CREATE e PREFIX e: CONSISTENCY eventual SHARDS 1");
    settle(&mut cluster);
    cluster.isolate(1, true);
    at_once(&mut cluster, 0, "ZADD e:z GT 9 m", ":1|");
    cluster.advance(50);
    at_once(&mut cluster, 1, "ZADD e:z GT 2 m", ":1|");
    cluster.isolate(1, false);
    settle(&mut cluster);
    everywhere(&mut cluster, "ZSCORE e:z m", "$1|9|");
}
