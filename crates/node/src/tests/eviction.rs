//! Spaces that evict keys once they are full.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of, settle};
use quorate_base::ShardId;
use quorate_cluster::Change;
use quorate_protocol::ids::ConnId;

const BYTES: usize = 200_000;

/// Writes keys of a thousand bytes each, `count` of them, a few at a time.
fn fill(node: &mut Node, client: ConnId, prefix: &str, count: usize) {
    for n in 0..count {
        node.check(client, &format!("SET {prefix}{n} {}", "x".repeat(1_000)), "+OK|");
        if n.is_multiple_of(20) {
            node.advance(100);
        }
    }
    node.advance(1_000);
}

fn number(reply: &str) -> usize {
    let digits = reply.trim_matches(|letter: char| !letter.is_ascii_digit());
    digits.parse().unwrap_or_else(|_| panic!("{reply}"))
}

fn info(node: &mut Node, client: ConnId, field: &str) -> String {
    let info = node.run(client, "INFO");
    let line = info.split('|').find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    line.expect("the field is there").to_owned()
}

#[test]
fn a_cache_with_fewer_keys_than_shards_keeps_its_limit() {
    for workers in [1, 2] {
        let mut node = Node::new(workers);
        let client = node.client();
        node.check(
            client,
            &format!("CONFIG SET maxmemory {BYTES} maxmemory-policy allkeys-lru"),
            "+OK|",
        );
        for n in 0..20 {
            node.check(client, &format!("SET {n} {}", "x".repeat(BYTES * 2 / 7)), "+OK|");
            node.advance(1_000);
            let keys = number(&node.run(client, "DBSIZE"));
            assert!((2.min(n + 1)..=3).contains(&keys), "{keys} keys after {n}");
        }
    }
}

#[test]
fn a_full_default_space_evicts_what_was_not_used() {
    for workers in [1, 2] {
        let mut node = Node::new(workers);
        let client = node.client();
        node.check(
            client,
            "CONFIG GET maxmemory-policy",
            "*2|$16|maxmemory-policy|$10|noeviction|",
        );
        let set = format!("CONFIG SET maxmemory {BYTES} maxmemory-policy allkeys-lru");
        node.check(client, &set, "+OK|");
        node.check(client, "SET hot x", "+OK|");
        for part in 0..10 {
            fill(&mut node, client, &format!("{part}:"), 60);
            node.check(client, "GET hot", "$1|x|");
        }
        let keys = number(&node.run(client, "DBSIZE"));
        assert!((150..=200).contains(&keys), "{keys} keys with {workers} workers");
        assert_eq!(info(&mut node, client, "evicted_keys"), (601 - keys).to_string());
        assert_eq!(info(&mut node, client, "maxmemory_policy"), "allkeys-lru");
        let newest = node.run(client, "EXISTS 9:59 9:58 9:57 9:56 9:55 9:54 9:53 9:52 9:51 9:50");
        assert!(number(&newest) >= 9, "{newest}");
        node.check(client, "CONFIG SET notify-keyspace-events Ee", "+OK|");
        let listener = node.client();
        node.run(listener, "SUBSCRIBE __keyevent@0__:evicted");
        // A smaller size takes effect without a write.
        node.check(client, &format!("CONFIG SET maxmemory {}", BYTES / 2), "+OK|");
        node.advance(1_000);
        let fewer = number(&node.run(client, "DBSIZE"));
        assert!((75..=100).contains(&fewer), "{fewer} keys with {workers} workers");
        let told = node.text(listener).matches("|$7|message|").count();
        assert_eq!(told, keys - fewer);
    }
}

#[test]
fn all_databases_count_together() {
    let mut node = Node::with_databases(2);
    let (client, other) = (node.client(), node.client());
    let set = format!("CONFIG SET maxmemory {BYTES} maxmemory-policy allkeys-lru");
    node.check(client, &set, "+OK|");
    node.check(other, "SELECT 3", "+OK|");
    for part in 0..5 {
        fill(&mut node, client, &format!("{part}:"), 60);
        fill(&mut node, other, &format!("{part}:"), 60);
    }
    let keys = [client, other].map(|client| number(&node.run(client, "DBSIZE")));
    assert!(keys.iter().all(|keys| *keys > 50), "{keys:?}");
    assert!((140..=200).contains(&(keys[0] + keys[1])), "{keys:?}");
}

#[test]
#[ignore = "long"]
fn new_keys_stay_where_there_is_free_space_and_beside_a_full_database() {
    let mut node = Node::with_databases(2);
    let (client, other) = (node.client(), node.client());
    node.check(client, "CONFIG SET maxmemory 2000000 maxmemory-policy allkeys-lru", "+OK|");
    node.check(other, "SELECT 3", "+OK|");
    let value = "x".repeat(1_000);
    // One shard gets all of it, at once.
    let pipeline: String = (0..1_000).map(|n| format!("SET {n} {value}\r\n")).collect();
    node.feed(other, pipeline.as_bytes());
    node.settle();
    node.advance(500);
    node.run(other, "PING");
    node.check(other, "DBSIZE", ":1000|");
    node.check(other, "FLUSHDB", "+OK|");
    fill(&mut node, client, "old", 2_500);
    fill(&mut node, other, "new", 100);
    let new = number(&node.run(other, "DBSIZE"));
    assert!(new >= 90, "{new} of 100 new keys are left");
}

#[test]
fn without_a_policy_or_keys_that_may_go_everything_stays() {
    let mut node = Node::new(2);
    let client = node.client();
    node.check(client, &format!("CONFIG SET maxmemory {BYTES}"), "+OK|");
    fill(&mut node, client, "k", 300);
    node.check(client, "DBSIZE", ":300|");
    node.check(client, "CONFIG SET maxmemory-policy volatile-lru", "+OK|");
    fill(&mut node, client, "l", 20);
    node.check(client, "DBSIZE", ":320|");
    for n in 0..300 {
        node.check(client, &format!("EXPIRE k{n} 1000"), ":1|");
    }
    node.advance(1_000);
    let keys = number(&node.run(client, "DBSIZE"));
    assert!((140..=200).contains(&keys), "{keys}");
    for n in 0..20 {
        node.check(client, &format!("EXISTS l{n}"), ":1|");
    }
}

#[test]
fn a_policy_alone_sets_no_limit_in_a_cluster() {
    let mut cluster = cluster_of(3, 1);
    check(&mut cluster, 2, "CONFIG SET maxmemory-policy allkeys-lru", "+OK|");
    cluster.advance(1_000);
    let size = cluster.nodes[0].map().unwrap().spaces[0].size;
    assert_eq!((size.bytes, size.eviction.name()), (0, "allkeys-lru"));
    check(&mut cluster, 0, "QUORATE SPACE ALTER default REPLICAS 3", ":0|");
}

#[test]
fn a_policy_alone_counts_uses_and_sets_no_limit() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "CONFIG SET maxmemory-policy allkeys-lfu", "+OK|");
    node.check(client, "CONFIG GET maxmemory", "*2|$9|maxmemory|$1|0|");
    node.advance(200);
    node.check(client, "SET k v", "+OK|");
    node.check(client, "OBJECT FREQ k", ":5|");
    node.check(client, "GET k", "$1|v|");
    node.check(client, "OBJECT FREQ k", ":6|");
    assert!(node.run(client, "OBJECT IDLETIME k").starts_with("-ERR An LFU maxmemory policy"));
    let error = "-ERR CONFIG SET failed (possibly related to argument 'maxmemory-policy') - argument(s) \
                 must be one of the following: volatile-lru, ";
    let reply = node.run(client, "CONFIG SET maxmemory-policy lru");
    assert!(reply.starts_with(error), "{reply}");
}

fn keys(cluster: &mut Cluster, at: usize, client: ConnId, pattern: &str) -> usize {
    let reply = cluster.wait(at, client, &format!("KEYS {pattern}"), 6_000);
    number(reply.split('|').next().unwrap_or_default())
}

#[test]
#[ignore = "long"]
fn a_space_of_a_cluster_has_its_size_wherever_its_shards_are() {
    for workers in [1, 2] {
        let mut cluster = cluster_of(3, workers);
        let client = cluster.nodes[1].client();
        let create =
            format!("QUORATE SPACE CREATE cache PREFIX c: MAXSIZE {BYTES} EVICTION allkeys-lru");
        assert_eq!(cluster.wait(1, client, &create, 6_000), ":1|");
        settle(&mut cluster);
        let value = "x".repeat(1_000);
        for n in 0..600 {
            for key in [format!("c:{n}"), format!("kept{n}")] {
                let set = format!("SET {key} {value}");
                assert_eq!(cluster.wait(1, client, &set, 6_000), "+OK|");
            }
        }
        cluster.advance(1_000);
        let cached = keys(&mut cluster, 1, client, "c:*");
        assert!((140..=200).contains(&cached), "{cached} keys with {workers} workers");
        assert_eq!(keys(&mut cluster, 1, client, "kept*"), 600);
        // The next leader continues.
        cluster.crash(0);
        cluster.advance(5_000);
        for n in 600..900 {
            let set = format!("SET c:{n} {value}");
            assert_eq!(cluster.wait(1, client, &set, 6_000), "+OK|");
        }
        cluster.advance(1_000);
        let cached = keys(&mut cluster, 1, client, "c:*");
        assert!((140..=200).contains(&cached), "{cached} keys after a failover");
        // Back to keeping everything.
        let alter = "QUORATE SPACE ALTER cache EVICTION noeviction MAXSIZE off";
        assert_eq!(cluster.wait(1, client, alter, 6_000), ":0|");
        cluster.advance(500);
        for n in 0..200 {
            let set = format!("SET c:{n} {value}");
            assert_eq!(cluster.wait(1, client, &set, 6_000), "+OK|");
        }
        assert!(keys(&mut cluster, 1, client, "c:*") > 300);
    }
}

#[test]
fn config_set_of_a_cluster_counts_everywhere_and_stays() {
    let mut cluster = cluster_of(3, 1);
    let client = cluster.nodes[2].client();
    let set = "CONFIG SET maxmemory 5mb maxmemory-policy allkeys-random";
    assert_eq!(cluster.wait(2, client, set, 6_000), "+OK|");
    assert_eq!(cluster.wait(2, client, "CONFIG SET maxmemory 6mb hz 10", 6_000), "+OK|");
    let refused = cluster.wait(2, client, "CONFIG SET maxmemory 6mb pipeline-order full", 6_000);
    assert!(refused.contains("whole cluster"), "{refused}");
    assert_eq!(cluster.wait(2, client, "CONFIG SET maxmemory 0", 6_000), "+OK|");
    assert_eq!(cluster.wait(2, client, set, 6_000), "+OK|");
    let reply = cluster.wait(2, client, "QUORATE SPACE ALTER default MAXSIZE off", 6_000);
    assert!(reply.starts_with("-ERR Space 'default' needs a MAXSIZE"), "{reply}");
    cluster.crash(0);
    cluster.advance(5_000);
    cluster.restart(0);
    cluster.advance(5_000);
    let other = cluster.nodes[0].client();
    let get = cluster.run(0, other, "CONFIG GET maxmemory maxmemory-policy");
    assert!(get.contains("|5242880|") && get.contains("|allkeys-random|"), "{get}");
}

/// Keys in [`cache_below_its_limit`]: they fill about five sixths of it.
const CACHED_KEYS: usize = 155;

/// Three nodes with the cache `c` of one shard, and that shard.
fn cache_below_its_limit(workers: u16, consistency: &str) -> (Cluster, ShardId) {
    let mut cluster = cluster_of(3, workers);
    let create = format!(
        "QUORATE SPACE CREATE c PREFIX c: SHARDS 1 CONSISTENCY {consistency} MAXSIZE {BYTES} \
         EVICTION allkeys-lru"
    );
    let shard = cluster.nodes[0].map().unwrap().next_shard();
    check(&mut cluster, 0, &create, ":1|");
    finish_migrations(&mut cluster);
    write(&mut cluster, "c:k", CACHED_KEYS);
    assert_nothing_evicted(&mut cluster, "filling");
    (cluster, shard)
}

fn finish_migrations(cluster: &mut Cluster) {
    for _ in 0..600 {
        cluster.advance(100);
        let is_done = |node: &Node| node.map().is_some_and(|map| map.moving.is_empty());
        if cluster.nodes.iter().all(is_done) {
            return cluster.advance(1_000);
        }
    }
    panic!("still moving: {:?}", cluster.nodes[0].map().unwrap().moving);
}

fn write(cluster: &mut Cluster, prefix: &str, count: usize) {
    for n in 0..count {
        check(cluster, 0, &format!("SET {prefix}{n} {}", "x".repeat(1_000)), "+OK|");
    }
    cluster.advance(500);
}

fn cached_keys(cluster: &mut Cluster) -> usize {
    let client = cluster.nodes[0].client();
    keys(cluster, 0, client, "c:*")
}

#[track_caller]
fn assert_nothing_evicted(cluster: &mut Cluster, after: &str) {
    assert_eq!(cached_keys(cluster), CACHED_KEYS, "after {after}");
}

#[track_caller]
fn assert_limit_holds(cluster: &mut Cluster) {
    write(cluster, "c:more", 100);
    let cached = cached_keys(cluster);
    assert!((CACHED_KEYS..=200).contains(&cached), "{cached} keys");
}

/// Splits a shard in the middle and returns the new one.
fn split(cluster: &mut Cluster, shard: ShardId) -> ShardId {
    let new = cluster.nodes[0].map().unwrap().next_shard();
    let reply = cluster.change(0, Change::Split { shard, at: 8_192, founder: 2 });
    assert_eq!(reply, format!(":{new}\r\n"));
    finish_migrations(cluster);
    new
}

fn split_and_merge(workers: u16, consistency: &str) {
    let (mut cluster, left) = cache_below_its_limit(workers, consistency);
    let right = split(&mut cluster, left);
    assert_nothing_evicted(&mut cluster, "the split");
    assert_eq!(cluster.change(0, Change::Merge { left, right }), ":0\r\n");
    finish_migrations(&mut cluster);
    assert_nothing_evicted(&mut cluster, "the merge");
    assert_limit_holds(&mut cluster);
}

#[test]
#[ignore = "long"]
fn a_strong_cache_below_its_limit_keeps_its_keys_in_a_split_and_a_merge() {
    split_and_merge(2, "strong");
}

#[test]
#[ignore = "long"]
fn an_eventual_cache_below_its_limit_keeps_its_keys_in_a_split_and_a_merge() {
    split_and_merge(1, "eventual");
}

#[test]
#[ignore = "long"]
fn a_cache_below_its_limit_keeps_its_keys_when_spaces_are_created_and_dropped() {
    let (mut cluster, _) = cache_below_its_limit(1, "strong");
    let create =
        format!("QUORATE SPACE CREATE inner PREFIX c:k1 MAXSIZE {BYTES} EVICTION allkeys-lru");
    check(&mut cluster, 0, &create, ":2|");
    finish_migrations(&mut cluster);
    assert_nothing_evicted(&mut cluster, "the creation");
    check(&mut cluster, 0, "QUORATE SPACE DROP inner KEEP", ":0|");
    finish_migrations(&mut cluster);
    assert_nothing_evicted(&mut cluster, "the drop");
    assert_limit_holds(&mut cluster);
}

/// Takes the leader of one of two shards away until another node leads, and brings it back.
fn fail_over(set_away: impl Fn(&mut Cluster, usize, bool)) {
    let (mut cluster, left) = cache_below_its_limit(1, "strong");
    check(&mut cluster, 0, "FLUSHALL", "+OK|");
    let right = split(&mut cluster, left);
    write(&mut cluster, "c:k", CACHED_KEYS);
    for shard in [left, right] {
        let leader = cluster.leader(shard).unwrap();
        set_away(&mut cluster, leader, true);
        cluster.advance(3_000);
        set_away(&mut cluster, leader, false);
        cluster.advance(3_000);
        assert_nothing_evicted(&mut cluster, "a failover");
    }
    assert_limit_holds(&mut cluster);
}

#[test]
#[ignore = "long"]
fn a_cache_below_its_limit_keeps_its_keys_when_a_partition_heals() {
    fail_over(Cluster::isolate);
}

#[test]
#[ignore = "long"]
fn a_cache_below_its_limit_keeps_its_keys_when_a_leader_restarts() {
    fail_over(|cluster, at, is_away| if is_away { cluster.crash(at) } else { cluster.restart(at) });
}

#[test]
#[ignore = "long"]
fn eviction_stops_when_the_limit_is_removed() {
    let (mut cluster, _) = cache_below_its_limit(2, "strong");
    assert_limit_holds(&mut cluster);
    let before = cached_keys(&mut cluster);
    check(&mut cluster, 0, "QUORATE SPACE ALTER c MAXSIZE 0 EVICTION noeviction", ":0|");
    write(&mut cluster, "c:new", 100);
    assert_eq!(cached_keys(&mut cluster), before + 100);

    let limit = format!("CONFIG SET maxmemory {} maxmemory-policy allkeys-lru", BYTES / 4);
    check(&mut cluster, 0, &limit, "+OK|");
    write(&mut cluster, "old", 100);
    let client = cluster.nodes[0].client();
    assert!(keys(&mut cluster, 0, client, "old*") <= 50);
    check(&mut cluster, 0, "CONFIG SET maxmemory 0", "+OK|");
    write(&mut cluster, "new", 100);
    assert_eq!(keys(&mut cluster, 0, client, "new*"), 100);
}
