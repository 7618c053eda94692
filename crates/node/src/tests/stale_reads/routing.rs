//! Who answers a bounded read, also together with other features.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::check;
use crate::tests::stale_reads::{
    counts, dynamic_cluster, is_local, leader_and_follower, reader, shard_of, static_regions,
};
use quorate_base::Prng;
use quorate_cluster::Member;
use quorate_cluster::config::Config;
use quorate_cluster::status::Fallback;
use quorate_node_router::handlers::stale_reader;

#[test]
#[ignore = "long"]
fn every_node_answers_at_once_after_its_own_write_and_after_a_pause() {
    let mut cluster = static_regions();
    for at in 0..3 {
        let client = reader(&mut cluster, at, "k", 2_000);
        check(&mut cluster, at, "CONFIG RESETSTAT", "+OK|");
        for round in 0..5 {
            assert_eq!(cluster.wait(at, client, &format!("SET k {round}"), 2_000), "+OK|");
            assert_eq!(cluster.run(at, client, "GET k"), format!("$1|{round}|"));
            cluster.advance(round * 770);
            assert_eq!(cluster.run(at, client, "GET k"), format!("$1|{round}|"));
        }
        assert!(cluster.run(at, client, "LLEN k").starts_with("-WRONGTYPE"));
        let info = cluster.run(at, client, "INFO stats");
        assert!(info.contains("local:11|stale_reads_nearer:0|stale_reads_leader:0|"), "{info}");
    }
}

#[test]
#[ignore = "long"]
fn endless_pipelines_become_local_while_all_regions_write() {
    let (mut cluster, mut prng) = (static_regions(), Prng::new(1));
    let clients = [0, 1, 2].map(|at| (at, reader(&mut cluster, at, "k", 2_000)));
    for step in 0..400 {
        for (at, client) in clients {
            if step == 80 {
                check(&mut cluster, at, "CONFIG RESETSTAT", "+OK|");
            }
            // A pipeline of writes would lock its keys.
            let writer = cluster.nodes[at].client();
            cluster.run(at, writer, &format!("SET {} v", prng.below(5_000)));
            let reads = Vec::from_iter((0..8).map(|_| format!("GET {}", prng.below(5_000))));
            cluster.run(at, client, &reads.join("\r\n"));
        }
        cluster.advance(20);
    }
    for counts in (0..3).map(|at| counts(&cluster, at)) {
        assert!(counts.local > 2_400 && counts.leader * 99 < counts.local, "{counts:?}");
    }
}

#[test]
fn probes_end_a_minute_after_the_last_read() {
    let mut cluster = Cluster::new(3, 1, 1);
    let is_active = |cluster: &mut Cluster| {
        cluster.nodes[1].workers[0].state.router.shards[0].stale.is_active()
    };
    check(&mut cluster, 1, "GET k", "$-1|");
    assert!(!is_active(&mut cluster));
    reader(&mut cluster, 1, "k", 2_000);
    assert!(is_active(&mut cluster));
    cluster.advance(61_000);
    assert!(!is_active(&mut cluster));
}

#[test]
fn followers_answer_plain_reads_of_every_type_and_nothing_else() {
    let mut cluster = Cluster::new(3, 1, 1);
    let (leader, at) = leader_and_follower(&cluster, "k");
    let (client, direct) = (reader(&mut cluster, at, "k", 2_000), cluster.nodes[leader].client());
    let writes = "SET k v,HSET h f v,RPUSH l 2 1,SADD s m,GEOADD z 1 1 m,PFADD p a,XADD x 1-1 f v,XGROUP CREATE x g 0";
    for line in writes.split(',') {
        assert!(!cluster.wait(at, client, line, 1_000).starts_with('-'), "{line}");
    }
    let reads = "MGET k n,TTL k,TYPE h,DUMP z,BITCOUNT k,BITFIELD_RO k GET u8 99,LCS k k,HSCAN h 0,\
        HRANDFIELD h,LRANGE l 0 -1,SORT_RO l,SINTER s s,ZUNION 2 z s,GEOPOS z m,XRANGE x - +,XPENDING x g";
    for line in reads.split(',') {
        assert!(is_local(&mut cluster, at, client, line), "{line}");
        assert_eq!(cluster.run(at, client, line), cluster.wait(leader, direct, line, 1_000));
    }
    for line in [
        "PFCOUNT p",
        "TOUCH k",
        "OBJECT IDLETIME k",
        "GETEX k",
        "DBSIZE",
        "EVAL_RO return(1) 1 k",
        "MULTI\r\nGET k\r\nEXEC",
        "WATCH k\r\nGET k\r\nUNWATCH",
        "HELLO 3\r\nCLIENT TRACKING ON\r\nGET k",
    ] {
        assert!(!is_local(&mut cluster, at, client, line), "{line}");
    }
}

#[test]
#[ignore = "long"]
fn a_gateway_asks_the_nearest_replica_and_falls_back_to_the_leader() {
    let mut cluster = dynamic_cluster();
    let gateway = cluster.join_as(0, 2, Member { weight: 0, ..Cluster::member(4) });
    cluster.advance(5_000);
    let (leader, near) = leader_and_follower(&cluster, "k");
    (0..3).for_each(|at| cluster.set_round_trip(gateway, at, if at == near { 20 } else { 200 }));
    let client = reader(&mut cluster, gateway, "k", 60_000);
    assert_eq!(cluster.wait(gateway, client, "SET k 1", 1_000), "+OK|");
    assert_eq!(cluster.wait(gateway, client, "GET k", 40), "$1|1|");
    assert_eq!(counts(&cluster, gateway).nearer, 1);

    cluster.nodes[near].manual_sync = true;
    assert_eq!(cluster.wait(gateway, client, "SET k 2", 1_000), "+OK|");
    assert_eq!(cluster.wait(gateway, client, "GET k", 300), "$1|2|");
    assert_eq!(counts(&cluster, gateway).count(Fallback::Behind), 1);
    cluster.nodes[near].manual_sync = false;
    cluster.nodes[near].sync();
    cluster.advance(1_000);

    // Another replica must not show less than this one has.
    let other = 3 - leader - near;
    cluster.nodes[other].manual_sync = true;
    check(&mut cluster, leader, "SET k 3", "+OK|");
    cluster.advance(100);
    assert_eq!(cluster.wait(gateway, client, "GET k", 40), "$1|3|");
    cluster.set_round_trip(gateway, other, 10);
    assert_eq!(cluster.wait(gateway, client, "GET k", 300), "$1|3|");

    cluster.delay(near, gateway, 10_000);
    assert_eq!(cluster.wait(gateway, client, "GET k", 360), "$1|3|");
    assert_eq!(counts(&cluster, gateway).count(Fallback::NoReplica), 1);
}

#[test]
#[ignore = "long"]
fn a_node_that_missed_a_swap_of_databases_stops_answering_at_the_bound() {
    let mut cluster = dynamic_cluster();
    let meta = cluster.leader(cluster.nodes[0].map().unwrap().meta).unwrap();
    let key = (0..100)
        .map(|n| n.to_string())
        .find(|key| leader_and_follower(&cluster, key).0 != meta)
        .unwrap();
    let (leader, get) = (leader_and_follower(&cluster, &key).0, format!("GET {key}"));
    let at = 3 - leader - meta;
    check(&mut cluster, at, &format!("SET {key} v"), "+OK|");
    let client = reader(&mut cluster, at, &key, 500);
    for expected in ["$-1|", "$1|v|"] {
        assert_eq!(cluster.wait(at, client, "SWAPDB 0 1", 20_000), "+OK|");
        assert_eq!(cluster.wait(at, client, &get, 20_000), expected);
        cluster.advance(10_000);
        assert!(is_local(&mut cluster, at, client, &get));
    }
    cluster.isolate(at, true);
    check(&mut cluster, meta, "SWAPDB 0 1", "+OK|");
    cluster.cut(at, leader, false);
    cluster.advance(600);
    assert_ne!(cluster.wait(at, client, &get, 6_000), "$1|v|");
}

#[test]
#[ignore = "long"]
fn a_miss_at_a_follower_is_published_once() {
    let mut cluster = dynamic_cluster();
    let (leader, at) = leader_and_follower(&cluster, "k");
    check(&mut cluster, at, "CONFIG SET notify-keyspace-events Em", "+OK|");
    let (client, listener) = (reader(&mut cluster, at, "k", 2_000), cluster.nodes[leader].client());
    cluster.run(leader, listener, "SUBSCRIBE __keyevent@0__:keymiss");
    assert_eq!(cluster.run(at, client, "GET k"), "$-1|");
    cluster.advance(100);
    assert_eq!(counts(&cluster, at).local, 1);
    assert_eq!(cluster.nodes[leader].text(listener).matches("keymiss").count(), 1);
}

#[test]
#[ignore = "long"]
fn the_leader_of_a_cache_counts_the_reads_of_followers() {
    let mut cluster = dynamic_cluster();
    check(&mut cluster, 0, "CONFIG SET maxmemory 10mb maxmemory-policy allkeys-lru", "+OK|");
    let (leader, at) = leader_and_follower(&cluster, "k");
    check(&mut cluster, at, "SET k v", "+OK|");
    let client = reader(&mut cluster, at, "k", 2_000);
    cluster.advance(9_000);
    assert_eq!(cluster.run(at, client, "GET k"), "$1|v|");
    assert_eq!(counts(&cluster, at).local, 1);
    cluster.advance(300);
    let direct = cluster.nodes[leader].client();
    assert!(matches!(&*cluster.wait(leader, direct, "OBJECT IDLETIME k", 100), ":0|" | ":1|"));
}

#[test]
#[ignore = "long"]
fn a_follower_loads_a_large_value_while_the_leader_answers() {
    let config = Node::config(1, 1, crate::Durability::Sync);
    let mut cluster = Cluster::with(
        3,
        &Config { load_pairs: 4, flush_bytes: 1, memory_bytes_max: 40_000, ..config },
    );
    cluster.elect();
    let (leader, at) = leader_and_follower(&cluster, "k");
    for n in 0..30 {
        check(
            &mut cluster,
            leader,
            &format!("RPUSH l{n}{}", " 0123456789abcdef".repeat(200)),
            ":200|",
        );
    }
    cluster.advance(30_000);
    let client = reader(&mut cluster, at, "k", 2_000);
    for n in 0..30 {
        // The follower waits for a fast disk, but not for a slow one.
        cluster.nodes[at].manual_reads = n >= 15;
        assert!(n > 15 || counts(&cluster, at).count(Fallback::Loading) == 0, "before l{n}");
        assert_eq!(cluster.wait(at, client, &format!("LLEN l{n}"), 3_000), ":200|");
    }
    cluster.nodes[at].manual_reads = false;
    cluster.advance(2_000);
    assert!(counts(&cluster, at).count(Fallback::Loading) > 0);
    assert!(!cluster.nodes[at].workers[0].state.replicas.shards.db.shard(0).has_wanted());
}

#[test]
#[ignore = "long"]
fn reads_become_local_again_after_a_recovery_that_lost_writes() {
    let mut cluster = dynamic_cluster();
    let (shard, (_, at)) = (shard_of(&cluster, "k"), leader_and_follower(&cluster, "k"));
    let leader = cluster.leader(shard).unwrap();
    let client = reader(&mut cluster, at, "k", 2_000);
    // An answer shows entries that never reach this replica.
    let mut position = stale_reader(&mut cluster.nodes[leader].workers[0].state).position(shard);
    position.commit += 100;
    stale_reader(&mut cluster.nodes[at].workers[0].state).on_answer(
        shard,
        (0, b"+OK\r\n"),
        Some(position),
    );
    (0..3).filter(|other| *other != at).for_each(|other| cluster.crash(other));
    assert!(!is_local(&mut cluster, at, client, "GET k"));
    cluster.advance(5_000);
    check(&mut cluster, at, &format!("QUORATE RECOVER {shard}"), "+OK|");
    cluster.advance(3_000);
    let client = reader(&mut cluster, at, "k", 2_000);
    assert!(is_local(&mut cluster, at, client, "GET k"));
}

#[test]
#[ignore = "long"]
fn a_far_reader_answers_at_once_and_shows_its_own_writes() {
    let mut cluster = dynamic_cluster();
    let [voter, far] = [(4, "eu"), (5, "ap")].map(|(node, region)| {
        cluster.join_as(0, 1, Member { region: region.into(), ..Cluster::member(node) })
    });
    check(&mut cluster, 0, "QUORATE SPACE CREATE p PREFIX p: SHARDS 1 VOTERS eu READERS ap", ":1|");
    cluster.advance(30_000);
    let members = cluster.nodes[voter].workers[0].state.replicas.shards[shard_of(&cluster, "p:k")]
        .log
        .members();
    assert_eq!(members.learners, [5]);
    cluster.set_round_trip(voter, far, 150);
    let client = reader(&mut cluster, far, "p:k", 2_000);
    assert_eq!(cluster.wait(far, client, "SET p:k v", 1_000), "+OK|");
    assert_eq!(cluster.run(far, client, "GET p:k"), "$1|v|");
}
