//! Refused writes to eventual spaces: "not executed" means that nothing has changed.

use crate::tests::eventual::{ask, at_once, cluster_with, config, everywhere, settle, three};
use crate::tests::layout::check;
use quorate_cluster::config::Config;
use quorate_protocol::event::Event;

#[test]
fn a_node_that_is_turned_away_refuses_writes_until_it_is_accepted() {
    let mut cluster = three();
    cluster.isolate(2, true);
    cluster.nodes[2].turn(0, vec![Event::TurnedAway { by: 1 }]);
    for line in ["SET e:k v", "EVAL \"redis.call('SET', KEYS[1], 1)\" 1 e:k"] {
        let reply = ask(&mut cluster, 2, line);
        assert!(reply.starts_with("-EVENTUAL The write was not executed"), "{reply}");
    }
    at_once(&mut cluster, 2, "GET e:k", "$-1|");
    assert!(cluster.nodes[2].workers[0].status(cluster.nodes[2].now).turned_away);
    cluster.isolate(2, false);
    settle(&mut cluster);
    everywhere(&mut cluster, "GET e:k", "$-1|");
    cluster.isolate(2, true);
    at_once(&mut cluster, 2, "SET e:k v", "+OK|");
}

#[test]
fn a_refusal_by_the_clone_of_a_peer_stops_no_writes() {
    let mut cluster = three();
    cluster.nodes[2].turn(0, vec![Event::TurnedAway { by: 1 }]);
    cluster.isolate(2, true);
    at_once(&mut cluster, 2, "SET e:k v", "+OK|");
    cluster.cut(1, 2, false);
    cluster.nodes[2].turn(0, vec![Event::TurnedAway { by: 1 }]);
    at_once(&mut cluster, 2, "SET e:k v", "+OK|");
}

const FLUSHES: [&str; 3] = ["FLUSHDB", "FLUSHALL", "QUORATE SPACE DROP e DELETE"];

#[test]
fn a_node_that_is_turned_away_does_not_serve_a_shard_s_only_replica() {
    let mut cluster = cluster_with(3, config(1), "SHARDS 1");
    assert_eq!(ask(&mut cluster, 0, "QUORATE SPACE CREATE s PREFIX s: SHARDS 1 REPLICAS 1"), ":2|");
    cluster.advance(10_000);
    assert_eq!(ask(&mut cluster, 0, "SET s:k v"), "+OK|");
    (0..3).for_each(|at| cluster.isolate(at, true));
    cluster.advance(3_000);
    let at = (0..3).find(|at| ask(&mut cluster, *at, "GET s:k") == "$1|v|").unwrap();
    cluster.nodes[at].turn(0, vec![Event::TurnedAway { by: (at as u64 + 1) % 3 + 1 }]);
    assert!(ask(&mut cluster, at, "GET s:k").starts_with("-NOQUORUM"));
}

#[test]
#[ignore = "long"]
fn a_flush_without_a_majority_deletes_nothing() {
    let mut cluster = three();
    check(&mut cluster, 0, "MSET e:k v strong v", "+OK|");
    cluster.isolate(2, true);
    for line in FLUSHES {
        let reply = ask(&mut cluster, 2, line);
        assert!(reply.starts_with("-NOQUORUM"), "{line}: {reply}");
    }
    cluster.isolate(2, false);
    settle(&mut cluster);
    everywhere(&mut cluster, "DBSIZE", ":2|");
    cluster.isolate(2, true);
    cluster.advance(3_000);
    check(&mut cluster, 0, "FLUSHDB", "+OK|");
    check(&mut cluster, 0, "DBSIZE", ":0|");
}

#[test]
#[ignore = "long"]
fn a_flush_deletes_nothing_before_the_partition_is_noticed() {
    for line in FLUSHES {
        let mut cluster = three();
        check(&mut cluster, 0, "MSET e:k v strong v", "+OK|");
        let at = cluster.leader(0).unwrap();
        // Only this node runs: its links stay up, and nothing is delivered.
        let node = &mut cluster.nodes[at];
        let client = node.client();
        assert_eq!(node.run(client, line), "");
        node.advance(12_000);
        let reply = node.text(client);
        assert!(reply.starts_with("-NOQUORUM"), "{line}: {reply}");
        cluster.advance(3_000);
        everywhere(&mut cluster, "DBSIZE", ":2|");
    }
}

#[test]
fn a_refused_drop_deletes_nothing() {
    let mut cluster = three();
    check(&mut cluster, 0, "SET e:k v", "+OK|");
    check(&mut cluster, 0, "QUORATE SPACE CREATE other PREFIX o:", ":2|");
    assert!(ask(&mut cluster, 0, "QUORATE SPACE DROP e DELETE").starts_with("-TRYAGAIN"));
    check(&mut cluster, 0, "GET e:k", "$1|v|");
}

#[test]
fn a_drop_deletes_the_writes_of_a_partitioned_replica() {
    let mut cluster = three();
    cluster.isolate(2, true);
    at_once(&mut cluster, 2, "SET e:before v", "+OK|");
    cluster.advance(3_000);
    check(&mut cluster, 0, "QUORATE SPACE DROP e DELETE", ":0|");
    at_once(&mut cluster, 2, "SET e:during v", "+OK|");
    assert!(ask(&mut cluster, 0, "SET e:k v").starts_with("-TRYAGAIN the space"));
    cluster.isolate(2, false);
    settle(&mut cluster);
    everywhere(&mut cluster, "KEYS *", "*0|");
    check(&mut cluster, 2, "SETNX e:during v", ":1|");
    everywhere(&mut cluster, "DBSIZE", ":1|");
}

#[test]
fn a_refusal_of_the_strong_part_leaves_the_eventual_keys_unchanged() {
    let mut cluster = three();
    check(&mut cluster, 0, "SET e:k old", "+OK|");
    cluster.isolate(2, true);
    for line in ["MSET e:k new strong 1", "DEL e:k strong", "UNLINK strong e:k"] {
        assert!(ask(&mut cluster, 2, line).starts_with("-NOQUORUM"), "{line}");
        at_once(&mut cluster, 2, "GET e:k", "$3|old|");
    }
}

#[test]
fn a_full_disk_under_one_part_is_reported_as_partial() {
    let mut cluster = three();
    let at = (cluster.leader(0).unwrap() + 1) % 3;
    cluster.nodes[at].turn(0, vec![Event::DiskFull { full: true }]);
    let reply = ask(&mut cluster, at, "MSET e:k v strong v");
    assert!(reply.starts_with("-UNKNOWN PARTIAL") && reply.contains("MISCONF"), "{reply}");
    check(&mut cluster, at, "MGET e:k strong", "*2|$-1|$1|v|");
}

#[test]
fn a_full_backlog_under_one_part_is_reported_as_partial() {
    let mut cluster = cluster_with(3, Config { backlog_bytes: 5_000, ..config(1) }, "SHARDS 2");
    cluster.isolate(2, true);
    for (full, expected) in [("a", "-UNKNOWN PARTIAL"), ("b", "-EVENTUAL The write was not")] {
        at_once(&mut cluster, 2, &format!("SET e:{{{full}}} {}", "x".repeat(11_000)), "+OK|");
        let reply = ask(&mut cluster, 2, "MSET e:{a} v e:{b} v");
        assert!(reply.starts_with(expected), "{reply}");
    }
}
