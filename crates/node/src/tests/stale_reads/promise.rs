//! Each scenario runs twice, and asserts both the correct result and the harm of a deliberate bug.

use crate::tests::clock_steps::step_clock;
use crate::tests::distributed_txn::key_in;
use crate::tests::layout::{check, settle};
use crate::tests::stale_reads::{dynamic_cluster, leader_and_follower, reader, static_regions};
use quorate_base::mutation::{Mutation, StaleBug, set};

/// Asserts how the result begins without the bug and with it.
fn compare(bug: StaleBug, correct: &str, harm: &str, scenario: impl Fn() -> String) {
    for (mutation, expected) in [(None, correct), (Some(Mutation::Stale(bug)), harm)] {
        set(mutation);
        let result = scenario();
        set(None);
        assert!(result.starts_with(expected), "{mutation:?}: {result} instead of {expected}");
    }
}

#[test]
#[ignore = "long"]
fn a_partitioned_node_answers_until_the_bound() {
    compare(StaleBug::NoBound, "-NOQUORUM", "$1|v|", || {
        let mut cluster = static_regions();
        check(&mut cluster, 0, "SET k v", "+OK|");
        let client = reader(&mut cluster, 2, "k", 6_000);
        cluster.isolate(2, true);
        cluster.advance(4_000);
        assert_eq!(cluster.run(2, client, "GET k"), "$1|v|");
        cluster.advance(2_000);
        cluster.wait(2, client, "GET k", 12_000)
    });
}

#[test]
#[ignore = "long"]
fn a_slow_answer_is_as_old_as_its_probe() {
    compare(StaleBug::AgeFromAnswer, "fresh", "stale", || {
        let mut cluster = static_regions();
        let (leader, far) = leader_and_follower(&cluster, "k");
        check(&mut cluster, leader, "SET k 0", "+OK|");
        cluster.delay(leader, far, 700);
        cluster.advance(2_000);
        reader(&mut cluster, far, "k", 100);
        let writer = cluster.nodes[leader].client();
        for value in 1..6 {
            assert_eq!(cluster.wait(leader, writer, &format!("SET k {value}"), 2_000), "+OK|");
            cluster.advance(100);
            for _ in 0..6 {
                cluster.advance(50);
                let client = cluster.nodes[far].client();
                let at_once = cluster.run(far, client, "QUORATE STALE 100\r\nGET k");
                if !format!("+OK|$1|{value}|").starts_with(&at_once) {
                    return "stale".into();
                }
            }
        }
        "fresh".into()
    });
}

#[test]
#[ignore = "long"]
fn every_kind_of_write_is_seen_at_a_node_whose_disk_is_behind() {
    for write in
        ["LPOP k", "BLPOP k 0", "FLUSHALL", "DEL a b c k", "EVAL redis.call([[del]],KEYS[1]) 1 k"]
    {
        compare(StaleBug::NoFloor, ":0|", ":1|", || {
            let mut cluster = super::Cluster::new(3, 2, 2);
            cluster.advance(10_000);
            let far =
                (0..3).find(|at| (0..2).all(|shard| cluster.leader(shard) != Some(*at))).unwrap();
            check(&mut cluster, far, "RPUSH k v", ":1|");
            let client = reader(&mut cluster, far, "k", 60_000);
            cluster.nodes[far].manual_sync = true;
            // Another connection, without a bound.
            let writer = cluster.nodes[far].client();
            assert!(!cluster.wait(far, writer, write, 1_000).starts_with('-'), "{write}");
            cluster.wait(far, client, "EXISTS k", 6_000)
        });
    }
}

#[test]
fn a_write_is_seen_that_a_leader_answered_without_its_position() {
    compare(StaleBug::TrustUnpositioned, "$1|2|", "$1|1|", || {
        let mut cluster = super::Cluster::new(3, 1, 1);
        cluster.advance(10_000);
        let (leader, far) = leader_and_follower(&cluster, "k");
        check(&mut cluster, far, "SET k 1", "+OK|");
        let client = reader(&mut cluster, far, "k", 60_000);
        cluster.advance(100);
        // Like a new leader, which has not had a probe yet.
        cluster.nodes[leader].workers[0].state.router.shards[0].stale = Default::default();
        cluster.nodes[far].manual_sync = true;
        assert_eq!(cluster.run(far, client, "SET k 2"), "+OK|");
        cluster.wait(far, client, "GET k", 6_000)
    });
}

#[test]
#[ignore = "long"]
fn a_pipeline_stays_in_order() {
    const CORRECT: &str = "$1|1|+OK|$1|2|+OK|$-1|";
    let scenario = |order: &str| {
        let mut cluster = static_regions();
        let (_, at) = leader_and_follower(&cluster, "k");
        check(&mut cluster, at, &format!("CONFIG SET pipeline-order {order}"), "+OK|");
        check(&mut cluster, at, "SET k 1", "+OK|");
        let client = reader(&mut cluster, at, "k", 2_000);
        let first = cluster.run(at, client, "GET k\r\nSET k 2\r\nGET k\r\nFLUSHALL\r\nGET k");
        cluster.advance(3_000);
        first + &cluster.nodes[at].text(client)
    };
    assert_eq!(scenario("strong"), CORRECT);
    compare(StaleBug::Overtake, CORRECT, "$1|1|+OK|$1|1|", || scenario("signals"));
}

#[test]
#[ignore = "long"]
fn a_write_to_several_shards_is_seen_before_they_have_settled() {
    compare(StaleBug::PastLocks, "$1|v|", "$-1|", || {
        let mut cluster = static_regions();
        let (a, b) = (key_in(&cluster, "a", 0), key_in(&cluster, "b", 3));
        let (_, at) = leader_and_follower(&cluster, &a);
        let client = reader(&mut cluster, at, &a, 2_000);
        assert_eq!(cluster.wait(at, client, &format!("MSET {a} v {b} v"), 5_000), "+OK|");
        cluster.wait(at, client, &format!("GET {a}"), 5_000)
    });
}

#[test]
#[ignore = "long"]
fn a_key_whose_ttl_was_extended_is_never_missing() {
    compare(StaleBug::ExpireAlone, "-NOQUORUM", "$-1|", || {
        let mut cluster = static_regions();
        let (leader, far) = leader_and_follower(&cluster, "k");
        check(&mut cluster, leader, "SET k v PX 4000", "+OK|");
        let client = reader(&mut cluster, far, "k", 60_000);
        cluster.isolate(far, true);
        check(&mut cluster, leader, "PERSIST k", ":1|");
        cluster.advance(4_000);
        cluster.wait(far, client, "GET k", 12_000)
    });
}

#[test]
#[ignore = "long"]
fn a_key_that_was_seen_to_expire_does_not_return_at_a_slower_clock() {
    compare(StaleBug::OwnClock, "$-1|", "$1|v|", || {
        let mut cluster = static_regions();
        let (leader, far) = leader_and_follower(&cluster, "k");
        check(&mut cluster, leader, "SET k v PX 5000", "+OK|");
        let client = reader(&mut cluster, far, "k", 60_000);
        // Delays the commit of the deletion, if the leader gets to it.
        cluster.nodes[leader].manual_sync = true;
        let other = cluster.nodes[far].client();
        cluster.delay(far, leader, 0);
        // A majority of clocks moves on, and the reader's node sees only one of them.
        let third = 3 - leader - far;
        cluster.cut(far, third, true);
        [leader, third].into_iter().for_each(|at| step_clock(&mut cluster.nodes[at], 5_000));
        cluster.settle();
        cluster.nodes[far].manual_sync = true;
        assert_eq!(cluster.wait(far, other, "GET k", 1_000), "$-1|");
        cluster.nodes[leader].manual_sync = false;
        cluster.nodes[leader].sync();
        cluster.wait(far, client, "GET k", 6_000)
    });
}

#[test]
#[ignore = "long"]
fn a_leader_does_not_show_a_write_that_may_be_lost() {
    compare(StaleBug::ShowUncommitted, "-NOQUORUM", "$1|2|", || {
        let mut cluster = static_regions();
        let (leader, _) = leader_and_follower(&cluster, "k");
        // The leader keeps no earlier value of this length.
        check(&mut cluster, leader, &format!("MSET k {} {{k}}2 1", "1".repeat(20_000)), "+OK|");
        let (client, writer) =
            (reader(&mut cluster, leader, "k", 2_000), cluster.nodes[leader].client());
        assert_eq!(cluster.run(leader, writer, "SET k 2"), "");
        assert_eq!(cluster.run(leader, client, "GET {k}2"), "$1|1|");
        let early = cluster.run(leader, client, "GET k");
        cluster.isolate(leader, true);
        cluster.advance(12_000);
        early + &cluster.nodes[leader].text(client)
    });
}

#[test]
#[ignore = "long"]
fn keys_that_migrated_are_not_missing_at_a_replica_that_is_behind() {
    compare(StaleBug::NewerMap, "-NOQUORUM", "$-1|", || {
        let mut cluster = dynamic_cluster();
        check(&mut cluster, 0, "QUORATE SPACE CREATE old PREFIX old: SHARDS 1", ":1|");
        settle(&mut cluster);
        cluster.advance(10_000);
        // This node gets cluster maps, but nothing from the leader of the key's next shard.
        let meta = cluster.leader(cluster.nodes[0].map().unwrap().meta).unwrap();
        let mut tags = (0..100).map(|n| format!("{{{n}}}"));
        let tag = tags.find(|tag| leader_and_follower(&cluster, tag).0 != meta).unwrap();
        let (leader, _) = leader_and_follower(&cluster, &tag);
        let behind = 3 - leader - meta;
        check(&mut cluster, 0, &format!("SET old:{tag} v"), "+OK|");
        let client = reader(&mut cluster, behind, &tag, 60_000);
        cluster.delay(leader, behind, 30_000);
        check(&mut cluster, meta, "QUORATE SPACE DROP old KEEP", ":0|");
        cluster.advance(8_000);
        assert!(cluster.nodes[behind].map().unwrap().moving.is_empty());
        cluster.wait(behind, client, &format!("GET old:{tag}"), 6_000)
    });
}

#[test]
#[ignore = "long"]
fn a_field_whose_ttl_was_extended_is_never_missing() {
    compare(StaleBug::ExpireFieldsAlone, "-NOQUORUM", "$-1|", || {
        let mut cluster = static_regions();
        let (leader, far) = leader_and_follower(&cluster, "k");
        check(&mut cluster, leader, "HSET k other v", ":1|");
        check(&mut cluster, leader, "HSETEX k PX 4000 FIELDS 1 f v", ":1|");
        let client = reader(&mut cluster, far, "k", 60_000);
        cluster.isolate(far, true);
        check(&mut cluster, leader, "HPERSIST k FIELDS 1 f", "*1|:1|");
        cluster.advance(4_000);
        cluster.wait(far, client, "HGET k f", 12_000)
    });
}
