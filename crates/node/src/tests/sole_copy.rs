//! Damage to data that has no other copy.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::{SHARDS, check, cluster_of};
use quorate_archive::TableAnswer;
use quorate_base::rare::RarePath;
use quorate_cluster::config::{Config, Durability};
use quorate_data::table::{KeyRange, TableError};
use quorate_data::testing::MemoryTable;
use quorate_node_replica::replication::snapshot::transfer::on_want;
use quorate_protocol::event::Event;

const FAILED: &str = "-ERR the store failed";
const FILL: &str = "MSET a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8";

fn config(workers: u16, shards: u32) -> Config {
    Config { memory_bytes_max: 1, ..Node::config(workers, shards, Durability::Sync) }
}

fn flush(node: &mut Node) {
    for shard in 0..node.config.map.shards() {
        node.turn(crate::home(shard, node.config.workers), vec![Event::FlushWanted { shard }]);
    }
    node.settle();
}

/// Makes every key unreadable. With `is_corrupt` the scrub finds failed checksums.
fn damage(node: &mut Node, shards: u32, is_corrupt: bool) {
    let keys = KeyRange { from: Vec::new(), to: vec![0x80] };
    for shard in 0..shards {
        let home = crate::home(shard, node.config.workers);
        node.workers[usize::from(home)].state.replicas.shards.db.shard(shard).unload();
        node.tables[shard as usize].damage_range(keys.clone());
        let new = if is_corrupt { TableError::corruption } else { TableError::in_range };
        node.turn(
            home,
            vec![Event::TableDamaged { shard, error: new("a bad block", keys.clone()) }],
        );
    }
}

fn damaged(workers: u16, is_corrupt: bool) -> Node {
    let mut node = Node::with_config(config(workers, 2));
    let client = node.client();
    node.check(client, FILL, "+OK|");
    flush(&mut node);
    damage(&mut node, 2, is_corrupt);
    node
}

fn advance(node: &mut Node, ms: u64) {
    (0..ms / 100).for_each(|_| node.advance(100));
}

/// Asks for a piece of shard 0 as an archiver.
fn copy_from(node: &mut Node, key: &str) -> String {
    let client = node.client();
    node.ask(client, &["QUORATE", "ARCHIVE", "TABLE", "0", "7", "0", key])
}

#[test]
fn a_stop_rewrites_a_damaged_table_from_memory() {
    for is_found_during_stop in [false, true] {
        let mut node = Node::with_config(Node::config(1, 1, Durability::Sync));
        let client = node.client();
        node.check(client, FILL, "+OK|");
        flush(&mut node);
        node.tables[0].damage_range(KeyRange { from: Vec::new(), to: vec![0x80] });
        // Only a part of the damage is known.
        let error = TableError::corruption("a bad block", KeyRange::of(&[0]));
        let mut events = vec![Event::TableDamaged { shard: 0, error }, Event::Shutdown];
        events.rotate_left(usize::from(is_found_during_stop));
        node.turn(0, events);
        advance(&mut node, 200);
        assert!(node.workers[0].is_stopped());
        node.restart();
        let client = node.client();
        node.check(client, "MGET a h", "*2|$1|1|$1|8|");
    }
}

#[test]
fn an_archiver_does_not_keep_a_snapshot_that_it_cannot_read() {
    let mut node = damaged(1, false);
    assert!((0..5).any(|_| copy_from(&mut node, "").starts_with("-ERR")));
    node.tables[0].heal();
    let gone = TableAnswer::Gone.encode();
    let gone = format!("${}|{}|", gone.len(), String::from_utf8_lossy(&gone));
    assert_eq!(copy_from(&mut node, "a"), gone);
}

#[test]
fn a_standalone_node_overwrites_lost_keys_and_recounts_when_they_return() {
    for workers in [1, 2] {
        let mut node = damaged(workers, true);
        advance(&mut node, 1_200);
        let client = node.client();
        node.check(client, "SET a new", "+OK|");
        node.check(client, "DEL b", ":1|");
        let script = "return redis.call('SET', KEYS[1], 'new')";
        assert_eq!(node.ask(client, &["EVAL", script, "1", "c"]), "+OK|");
        for (line, reply) in
            [("MULTI", "+OK|"), ("UNLINK d", "+QUEUED|"), ("RPUSH d x", "+QUEUED|")]
        {
            node.check(client, line, reply);
        }
        node.check(client, "EXEC", "*2|:1|:1|");
        for (line, reply) in [("MULTI", "+OK|"), ("DEL e", "+QUEUED|"), ("GET f", "+QUEUED|")] {
            node.check(client, line, reply);
        }
        assert!(node.run(client, "EXEC").starts_with("-EXECABORT"));
        for flushes in [false, true] {
            if flushes {
                flush(&mut node);
            }
            node.restart();
            let client = node.client();
            node.check(client, "MGET a b c", "*3|$3|new|$-1|$3|new|");
            node.check(client, "LRANGE d 0 -1", "*1|$1|x|");
            assert!(node.run(client, "EXISTS e").starts_with(FAILED));
        }
        node.tables.iter().for_each(quorate_data::testing::MemoryTable::heal);
        advance(&mut node, 3_000);
        let client = node.client();
        node.check(client, "DBSIZE", ":7|");
        node.check(client, "GET e", "$1|5|");
    }
}

#[test]
fn errors_of_the_disk_must_last_longer_and_a_flushall_ends_them() {
    let mut node = damaged(1, false);
    let client = node.client();
    advance(&mut node, 10_000);
    assert!(node.run(client, "SET a new").starts_with(FAILED));
    assert!(!copy_from(&mut node, "").starts_with(FAILED));
    advance(&mut node, 21_000);
    node.check(client, "SET a new", "+OK|");
    let reply = copy_from(&mut node, "");
    assert!(reply.starts_with(FAILED) && reply.contains("--salvage"), "{reply}");
    node.check(client, "FLUSHALL", "+OK|");
    advance(&mut node, 5_000);
    node.check(client, "DBSIZE", ":0|");
    assert!((0..2).all(|shard| !node.workers[0].state.replicas.shards[shard].damage.is_known()));
}

#[test]
fn a_cluster_overwrites_lost_keys_only_in_a_sole_replica() {
    for nodes in [1, 3] {
        let mut cluster = match nodes {
            1 => Cluster::grown_from(Node::with_config(config(1, 2))),
            _ => Cluster::with(nodes, &config(1, 2)),
        };
        cluster.elect();
        let ask = |cluster: &mut Cluster, line: &str| {
            let client = cluster.nodes[0].client();
            cluster.wait(0, client, line, 8_000)
        };
        assert_eq!(ask(&mut cluster, FILL), "+OK|");
        cluster.advance(300);
        cluster.nodes.iter_mut().for_each(flush);
        cluster.advance(100);
        cluster.nodes.iter_mut().for_each(|node| damage(node, 2, true));
        cluster.advance(2_000);
        if nodes > 1 {
            assert!(ask(&mut cluster, "SET a new").starts_with('-'));
            continue;
        }
        assert_eq!(ask(&mut cluster, "MSET a x b x c x d x"), "+OK|");
        assert_eq!(ask(&mut cluster, "DEL d e f g"), ":4|");
        cluster.crash(0);
        cluster.restart(0);
        assert_eq!(ask(&mut cluster, "MGET a c d g"), "*4|$1|x|$1|x|$-1|$-1|");
        assert!(ask(&mut cluster, "GET h").starts_with(FAILED));
    }
}

#[test]
fn keys_on_disk_expire_around_an_unreadable_one() {
    let mut node = Node::with_config(config(1, 2));
    let client = node.client();
    (0..40).for_each(|n| node.check(client, &format!("SET {{a}}{n} v PX 1000"), "+OK|"));
    flush(&mut node);
    let shard = node.config.map.place(b"{a}").shard;
    node.workers[0].state.replicas.shards.db.shard(shard).unload();
    let table = &node.tables[shard as usize];
    table.damage_range(KeyRange::of(&table.pairs()[20].0));
    advance(&mut node, 5_000);
    node.check(client, "DBSIZE", ":1|");
}

#[test]
#[ignore = "long"]
fn the_only_voter_repairs_its_table_from_a_non_voting_replica_while_clients_write() {
    for restarts in [false, true] {
        let mut cluster = cluster_of(2, 1);
        cluster.advance(3_000);
        assert!(
            (0..SHARDS)
                .all(|it| cluster.nodes[0].workers[0].state.replicas.shards.voters_led(it)
                    == Some(1))
        );
        check(&mut cluster, 1, FILL, "+OK|");
        flush(&mut cluster.nodes[0]);
        // After a restart, replay stops at this entry.
        check(&mut cluster, 1, "APPEND a +", ":2|");
        if restarts {
            cluster.crash(0);
            let keys = KeyRange { from: Vec::new(), to: vec![0x80] };
            (0..SHARDS as usize)
                .for_each(|it| cluster.nodes[0].tables[it].damage_range(keys.clone()));
            cluster.restart(0);
        } else {
            flush(&mut cluster.nodes[0]);
            damage(&mut cluster.nodes[0], SHARDS, true);
        }
        let (writer, mut written) = (cluster.nodes[1].client(), 0);
        for _ in 0..400 {
            let reply = cluster.wait(1, writer, "INCR n", 10_000);
            assert!(reply.starts_with(FAILED) || reply == format!(":{}|", written + 1), "{reply}");
            written += u32::from(reply.starts_with(':'));
            cluster.advance(10);
        }
        assert!(written > 200, "{written}");
        check(&mut cluster, 1, "MGET a b h", "*3|$2|1+|$1|2|$1|8|");
        check(&mut cluster, 1, "DBSIZE", ":9|");
        assert!(!cluster.nodes[0].tables[..SHARDS as usize].iter().any(MemoryTable::is_damaged));
    }
}

#[test]
fn a_leader_with_an_unreadable_range_sends_no_snapshot() {
    for is_damaged in [false, true] {
        let mut cluster = cluster_of(2, 1);
        check(&mut cluster, 0, FILL, "+OK|");
        cluster.nodes.iter_mut().for_each(|node| {
            (0..SHARDS).for_each(|shard| node.turn(0, vec![Event::FlushWanted { shard }]));
        });
        cluster.advance(100);
        if is_damaged {
            cluster.nodes.iter_mut().for_each(|node| damage(node, SHARDS, true));
        }
        let leader = &mut cluster.nodes[0].workers[0];
        let before = leader.reached().count(RarePath::SnapshotBegun);
        on_want(&mut leader.state, 0, 2);
        assert_eq!(leader.reached().count(RarePath::SnapshotBegun) == before, is_damaged);
    }
}
