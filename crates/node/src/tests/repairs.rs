//! Unreadable key ranges are read again or fetched from a peer, and the rest of the table stays.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::key_in;
use quorate_base::rare::RarePath;
use quorate_cluster::config::{Config, Durability};
use quorate_data::keyspace::flush::TRANSACTIONS_KEY;
use quorate_data::table::{KeyRange, Pair, TableError};
use quorate_node_replica::maintenance::STOP_TIMEOUT;
use quorate_protocol::event::Event;

const NODES: [usize; 3] = [0, 1, 2];

fn ask(cluster: &mut Cluster, line: &str) -> String {
    let client = cluster.nodes[0].client();
    cluster.wait(0, client, line, 8_000)
}

fn flush(cluster: &mut Cluster) {
    cluster.advance(300);
    for node in &mut cluster.nodes {
        node.turn(0, vec![Event::FlushWanted { shard: 0 }]);
    }
    cluster.advance(100);
}

/// Creates three replicas of the strings `k0` to `k29` and the hashes `h0` to `h2`.
fn stored(memory_bytes_max: u64) -> Cluster {
    let config = Config { memory_bytes_max, ..Node::config(1, 1, Durability::Sync) };
    filled(Cluster::with(3, &config))
}

fn filled(mut cluster: Cluster) -> Cluster {
    cluster.elect();
    let pairs = String::from_iter((0..30).map(|n| format!(" k{n} v{n}")));
    assert_eq!(ask(&mut cluster, &format!("MSET{pairs}")), "+OK|");
    for hash in 0..3 {
        assert_eq!(ask(&mut cluster, &format!("HSET h{hash}{pairs}")), ":30|");
    }
    flush(&mut cluster);
    cluster
}

/// Like [`stored`], with nothing in memory.
fn cold() -> Cluster {
    let mut cluster = stored(1);
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| node.workers[0].state.replicas.shards.db.shard(0).unload());
    cluster
}

/// Damages the record of `key` on a node, or one of its elements.
fn damage(cluster: &Cluster, at: usize, key: &str, element: Option<&str>) -> KeyRange {
    let node = &cluster.nodes[at];
    let place = node.config.map.place(key.as_bytes()).hash.to_be_bytes();
    let mut stored = node.tables[0].pairs().into_iter().map(|(key, _)| key);
    let name = element.unwrap_or(key).as_bytes();
    let range =
        KeyRange::of(&stored.find(|it| it.starts_with(&place) && it.ends_with(name)).unwrap());
    node.tables[0].damage_range(range.clone());
    range
}

fn reached(cluster: &Cluster, path: RarePath) -> u64 {
    cluster.nodes.iter().map(|node| node.workers[0].reached().count(path)).sum()
}

fn is_degraded(node: &Node) -> bool {
    node.workers[0].state.replicas.shards[0].damage.is_known()
}

/// Checks that the tables are readable and equal, and that none was replaced.
fn assert_repaired(cluster: &mut Cluster) {
    cluster.advance(3_000);
    flush(cluster);
    let content = |node: &Node| -> (Vec<Pair>, u64) {
        let mut pairs = node.tables[0].pairs();
        // Summaries depend on what a replica had loaded.
        pairs.retain(|(key, _)| key[0] != 0x91);
        (pairs, node.workers[0].state.replicas.shards.db.get(0).unwrap().keys())
    };
    for node in &cluster.nodes {
        assert!(!node.tables[0].is_damaged() && !is_degraded(node));
        assert_eq!(content(node), content(&cluster.nodes[0]));
    }
    assert_eq!(reached(cluster, RarePath::TableGivenUp), 0);
}

fn scrub(cluster: &mut Cluster, at: usize, range: KeyRange) {
    let error = TableError::in_range("a bad block", range);
    cluster.nodes[at].turn(0, vec![Event::TableDamaged { shard: 0, error }]);
}

#[test]
fn replicas_that_are_all_damaged_in_different_places_repair_each_other() {
    let mut cluster = cold();
    let ranges = NODES.map(|at| {
        let name = format!("k{at}");
        [damage(&cluster, at, &name, None), damage(&cluster, at, "h0", Some(&name))]
    });
    for at in NODES {
        assert_eq!(ask(&mut cluster, &format!("GET k{at}")), format!("$2|v{at}|"));
    }
    for (at, ranges) in NODES.into_iter().zip(ranges) {
        ranges.into_iter().for_each(|range| scrub(&mut cluster, at, range));
    }
    assert_repaired(&mut cluster);
    assert!(ask(&mut cluster, "HVALS h0").starts_with("*30|"));
}

#[test]
fn replicas_that_cannot_replay_their_logs_skip_the_damage_to_reach_each_other() {
    let mut cluster = stored(1 << 30);
    for at in NODES {
        let script = format!(
            "redis.call('APPEND','k{at}','+') redis.call('HSET','h{at}','new',1) \
             redis.call('SADD','later{at}','x') redis.call('RENAME','k{at}','moved{at}') \
             redis.call('EXPIRE','h{at}',999) redis.call('SET','k{at}','again') \
             return redis.call('RPUSH','last{at}','x')"
        );
        assert_eq!(ask(&mut cluster, &format!("EVAL \"{script}\" 0")), ":1|");
        // Each node's own script stays out of its table, and is in those of the later nodes.
        cluster.advance(300);
        for node in &mut cluster.nodes[at + 1..] {
            node.turn(0, vec![Event::FlushWanted { shard: 0 }]);
        }
        cluster.advance(100);
    }
    for at in NODES {
        cluster.crash(at);
        damage(&cluster, at, &format!("k{at}"), None);
        damage(&cluster, at, &format!("h{at}"), None);
    }
    NODES.into_iter().for_each(|at| cluster.restart(at));
    for at in NODES {
        let reply = ask(&mut cluster, &format!("MGET k{at} moved{at}"));
        assert_eq!(reply, format!("*2|$5|again|$3|v{at}+|"));
        assert_eq!(ask(&mut cluster, &format!("HLEN h{at}")), ":31|");
    }
    assert_repaired(&mut cluster);
    assert!(reached(&cluster, RarePath::ReplaySkipped) > 0);
    assert_eq!(ask(&mut cluster, "DBSIZE"), ":42|");
}

#[test]
fn followers_that_cannot_replay_need_only_the_changed_elements_of_a_collection() {
    let mut cluster = cold();
    let leader = cluster.leader(0).unwrap();
    let [bad, ..] =
        NODES.map(|at| damage(&cluster, (leader + at) % 3, "h0", (at == 0).then_some("k9")));
    for (line, reply) in
        [("HSET h0 k1 new", ":0|"), ("HDEL h0 k2", ":1|"), ("EXPIRE h0 999", ":1|")]
    {
        assert_eq!(ask(&mut cluster, line), reply);
    }
    scrub(&mut cluster, leader, bad);
    assert_repaired(&mut cluster);
    assert!(reached(&cluster, RarePath::ReplaySkipped) > 0);
    assert_eq!(ask(&mut cluster, "HMGET h0 k1 k2 k9"), "*3|$3|new|$-1|$2|v9|");
}

#[test]
fn a_replica_that_cannot_read_what_it_has_prepared_is_not_given_up() {
    let config = Node::config(1, 2, Durability::Sync);
    let mut cluster = Cluster::with(3, &config);
    cluster.elect();
    let keys = [0, 1].map(|shard| key_in(&cluster, "k", shard));
    let at = NODES.into_iter().find(|at| (0..2).all(|it| cluster.leader(it) != Some(*at))).unwrap();
    let client = cluster.nodes[at].client();
    cluster.nodes[at].feed(client, format!("MSET {} 1 {} 1\r\n", keys[0], keys[1]).as_bytes());
    while !cluster.nodes[at].workers[0].state.replicas.shards.db.shard(0).has_locks() {
        if !cluster.deliver_one() {
            cluster.advance(1);
        }
    }
    cluster.nodes[at].turn(0, vec![Event::FlushWanted { shard: 0 }]);
    cluster.nodes[at].settle();
    cluster.crash(at);
    cluster.advance(3_000);
    cluster.nodes[at].tables[0].damage_range(KeyRange::of(TRANSACTIONS_KEY));
    cluster.restart(at);
    assert_repaired(&mut cluster);
    assert!(reached(&cluster, RarePath::ReplaySkipped) > 0);
    assert_eq!(ask(&mut cluster, &format!("GET {}", keys[0])), "$1|1|");
}

#[test]
fn a_leader_that_has_stopped_waiting_keeps_a_flush_whose_last_entry_commits_late() {
    let mut cluster = stored(1 << 30);
    cluster.advance(STOP_TIMEOUT);
    assert_eq!(ask(&mut cluster, "SET early 1"), "+OK|");
    let leader = cluster.leader(0).unwrap();
    let node = &mut cluster.nodes[leader];
    let client = node.client();
    node.feed(client, b"SET late 1\r\n");
    node.turn(0, vec![Event::FlushWanted { shard: 0 }]);
    assert!(node.workers[0].state.replicas.shards[0].flush.is_some());
    node.workers[0].state.replicas.maintenance.stopping_since = Some(0);
    node.turn(0, Vec::new());
    assert_repaired(&mut cluster);
}

#[test]
fn a_table_that_is_unreadable_as_a_whole_at_a_start_is_fetched_as_one_range() {
    let mut cluster = cold();
    cluster.crash(1);
    cluster.nodes[1].tables[0].damage();
    assert_eq!(ask(&mut cluster, "APPEND k1 +"), ":3|");
    cluster.restart(1);
    assert_repaired(&mut cluster);
}

#[test]
fn service_resumes_when_read_errors_on_all_nodes_end() {
    let mut cluster = cold();
    cluster.nodes.iter().for_each(|node| node.tables[0].damage());
    let client = cluster.nodes[0].client();
    let reply = cluster.wait(0, client, "GET k1", 4_000);
    assert!(reply.is_empty() || reply.starts_with('-'), "{reply}");
    cluster.nodes.iter().for_each(|node| node.tables[0].heal());
    assert_eq!(ask(&mut cluster, "APPEND k1 +"), ":3|");
    assert_repaired(&mut cluster);
    assert_eq!(reached(&cluster, RarePath::RangeRepaired), 0);
}

#[test]
fn a_key_that_no_replica_can_read_gets_an_error_while_the_others_are_served() {
    let mut cluster = cold();
    NODES.into_iter().for_each(|at| drop(damage(&cluster, at, "k1", None)));
    for _ in 0..3 {
        let reply = ask(&mut cluster, "GET k1");
        assert!(reply.starts_with("-ERR the store failed"), "{reply}");
        assert_eq!(ask(&mut cluster, "APPEND k2 \"\""), ":2|");
        cluster.advance(2_000);
    }
    assert!(cluster.nodes.iter().any(is_degraded));
    assert_eq!(reached(&cluster, RarePath::TableGivenUp), 0);
}

#[test]
fn what_is_in_memory_is_rewritten_without_a_peer_or_a_new_leader() {
    let mut cluster = stored(1 << 30);
    let before = cluster.nodes[0].tables[0].pairs();
    let elections = reached(&cluster, RarePath::LeadershipGained);
    for at in NODES {
        let range = if at == 0 { KeyRange::all() } else { damage(&cluster, at, "h1", Some("k7")) };
        cluster.nodes[at].tables[0].damage_range(range.clone());
        scrub(&mut cluster, at, range);
    }
    assert_repaired(&mut cluster);
    assert_eq!(cluster.nodes[0].tables[0].pairs(), before);
    assert_eq!(reached(&cluster, RarePath::RangeRewritten), 3);
    assert_eq!(reached(&cluster, RarePath::LeadershipGained), elections);
}

#[test]
fn a_source_whose_own_records_are_unreadable_rewrites_them_for_blocked_peers() {
    let mut cluster = cold();
    assert_eq!(ask(&mut cluster, "APPEND k1 x"), ":3|");
    cluster.nodes[0].turn(0, vec![Event::FlushWanted { shard: 0 }]);
    cluster.advance(300);
    let lost = [1, 2].map(|at| {
        cluster.crash(at);
        (at, damage(&cluster, at, "k1", None))
    });
    let last_block = KeyRange { from: vec![0x80], to: vec![0xff] };
    cluster.nodes[0].workers[0].state.replicas.shards.db.shard(0).unload();
    cluster.nodes[0].tables[0].damage_range(last_block.clone());
    scrub(&mut cluster, 0, last_block);
    [1, 2].into_iter().for_each(|at| cluster.restart(at));
    lost.into_iter().for_each(|(at, range)| scrub(&mut cluster, at, range));
    assert_repaired(&mut cluster);
    assert_eq!(ask(&mut cluster, "GET k1"), "$3|v1x|");
}

#[test]
fn a_standalone_node_is_degraded_until_it_can_read_again() {
    let mut node = Node::with_shards(1, 1);
    let client = node.client();
    node.check(client, "SET k v", "+OK|");
    node.turn(0, vec![Event::FlushWanted { shard: 0 }]);
    node.settle();
    node.workers[0].state.replicas.shards.db.shard(0).unload();
    node.tables[0].damage();
    assert!(node.run(client, "GET k").starts_with("-ERR the store failed"));
    node.advance(3_000);
    assert!(is_degraded(&node));
    node.tables[0].heal();
    node.advance(3_000);
    assert!(!is_degraded(&node));
    node.check(client, "GET k", "$1|v|");
}
