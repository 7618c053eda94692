//! Eviction in eventual spaces.

use crate::testing::cluster::Cluster;
use crate::tests::eventual::{ask, at_once, cluster_with, config, settle};
use crate::tests::layout::check;
use quorate_cluster::Change;
use quorate_cluster::config::Config;
use quorate_protocol::event::Event;

/// Three replicas of a cache for just under 100 keys.
fn cache(policy: &str, shards: u32) -> Cluster {
    let options = format!("SHARDS {shards} MAXSIZE 100000 EVICTION {policy}");
    cluster_with(3, Config { flush_bytes: 1 << 20, ..config(1) }, &options)
}

fn fill(cluster: &mut Cluster, at: usize, prefix: &str, count: usize) {
    for n in 0..count {
        at_once(cluster, at, &format!("SET e:{prefix}:{n} {}", "x".repeat(1_000)), "+OK|");
    }
}

#[track_caller]
fn check_full(cluster: &mut Cluster, at: usize) {
    let keys = ask(cluster, at, "KEYS e:*").matches("|e:").count();
    assert!((80..=100).contains(&keys), "{keys} keys at node {}", at + 1);
}

#[test]
#[ignore = "long"]
fn reads_at_every_replica_protect_keys() {
    for (policy, cut) in [("allkeys-lfu", None), ("allkeys-lru", Some(0)), ("allkeys-lru", Some(1))]
    {
        let mut cluster = cache(policy, 1);
        // One of the two cuts is at the evictor, whichever replica that is.
        cut.inspect(|at| cluster.cut(*at, 2, true));
        (0..3).for_each(|at| fill(&mut cluster, at, &format!("hot{at}"), 5));
        for round in 0..20 {
            for (at, n) in (0..3).flat_map(|at| (0..5).map(move |n| (at, n))) {
                at_once(&mut cluster, at, &format!("STRLEN e:hot{at}:{n}"), ":1000|");
            }
            fill(&mut cluster, 0, &format!("cold{round}"), 10);
            cluster.advance(500);
        }
        check_full(&mut cluster, 0);
    }
}

#[test]
#[ignore = "long"]
fn both_sides_of_a_partition_keep_the_limit_and_the_merged_cache_is_full() {
    let mut cluster = cache("allkeys-random", 2);
    for (away, heals_fully) in (0..3).flat_map(|at| [(at, true), (at, false)]) {
        cluster.isolate(away, true);
        for at in [away, (away + 1) % 3] {
            fill(&mut cluster, at, &format!("{away}{at}{heals_fully}"), 150);
        }
        cluster.advance(4_000);
        (0..3).for_each(|at| check_full(&mut cluster, at));
        if heals_fully {
            cluster.reconnect_without_delivering(away);
        } else {
            cluster.cut(away, (away + 2) % 3, false);
        }
        (0..300).for_each(|_| cluster.advance_one_hop());
        settle(&mut cluster);
        (0..3).for_each(|at| check_full(&mut cluster, at));
    }
}

#[test]
#[ignore = "long"]
fn the_limit_holds_while_any_replica_is_down_or_has_a_full_disk() {
    let mut cluster = cache("allkeys-random", 1);
    for (away, crashes) in (0..3).flat_map(|at| [(at, true), (at, false)]) {
        if crashes {
            cluster.crash(away);
        } else {
            cluster.nodes[away].turn(0, vec![Event::DiskFull { full: true }]);
        }
        fill(&mut cluster, (away + 1) % 3, &format!("{away}{crashes}"), 300);
        cluster.advance(4_000);
        check_full(&mut cluster, (away + 1) % 3);
        if crashes {
            cluster.restart(away);
        } else {
            cluster.nodes[away].turn(0, vec![Event::DiskFull { full: false }]);
        }
        settle(&mut cluster);
        cluster.advance(2_000);
        check_full(&mut cluster, away);
    }
}

#[test]
#[ignore = "long"]
fn replicas_without_a_direct_link_do_not_both_evict() {
    let mut cluster = cache("allkeys-random", 1);
    for at in 0..3 {
        let hub = (at + 2) % 3;
        check(&mut cluster, hub, "QUORATE SPACE ALTER e MAXSIZE 1000000", ":0|");
        fill(&mut cluster, hub, &at.to_string(), 150);
        cluster.cut(at, (at + 1) % 3, true);
        cluster.advance(4_000);
        check(&mut cluster, hub, "QUORATE SPACE ALTER e MAXSIZE 100000", ":0|");
        (0..200).for_each(|_| cluster.advance_one_hop());
        cluster.cut(at, (at + 1) % 3, false);
        settle(&mut cluster);
        check_full(&mut cluster, hub);
    }
}

#[test]
#[ignore = "long"]
fn a_cache_shrinks_to_its_limit_with_no_keys_in_memory() {
    let mut cluster = cluster_with(1, Config { memory_bytes_max: 20_000, ..config(1) }, "SHARDS 1");
    // The size is sampled again each time the keys have halved.
    fill(&mut cluster, 0, "cold", 1_000);
    cluster.advance(2_000);
    check(&mut cluster, 0, "QUORATE SPACE ALTER e MAXSIZE 100000 EVICTION allkeys-lru", ":0|");
    cluster.advance(6_000);
    check_full(&mut cluster, 0);
}

#[test]
#[ignore = "long"]
fn the_limit_holds_while_the_disk_of_any_replica_stalls() {
    let mut cluster = cache("allkeys-lru", 1);
    cluster.advance(3_000);
    for stalled in 0..3 {
        cluster.nodes[stalled].manual_sync = true;
        fill(&mut cluster, (stalled + 1) % 3, &stalled.to_string(), 150);
        cluster.advance(4_000);
        check_full(&mut cluster, (stalled + 1) % 3);
        cluster.nodes[stalled].manual_sync = false;
        settle(&mut cluster);
    }
}

/// Found by seed 459362108646 of `--eventual --reshape`.
#[test]
#[ignore = "long"]
fn the_keys_of_a_stalled_split_do_not_empty_the_cache() {
    let mut cluster = cache("allkeys-lru", 1);
    fill(&mut cluster, 0, "k", 90);
    let target = cluster.nodes[0].map().unwrap().next_shard();
    let split = Change::Split { shard: target - 1, at: 1_000, founder: 1 };
    assert_eq!(cluster.change(0, split), format!(":{target}\r\n"));
    let incoming = |cluster: &Cluster| {
        let keyspace = cluster.nodes[0].workers[0].state.replicas.shards.db.get(target);
        keyspace.map_or(0, |keyspace| keyspace.ownership().hidden_keys())
    };
    assert!((0..20_000).any(|_| {
        cluster.advance_one_hop();
        incoming(&cluster) > 50
    }));
    cluster.crash(2);
    cluster.advance(3_000);
    check(&mut cluster, 0, "QUORATE SPACE ALTER e MAXSIZE 30000", ":0|");
    cluster.advance(6_000);
    assert!(incoming(&cluster) > 50);
    let keys = ask(&mut cluster, 0, "KEYS e:*").matches("|e:").count();
    assert!((20..=30).contains(&keys), "{keys} keys");
}
