//! Stored data of a shard that is of no use ends neither the node nor what it does for other
//! shards.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_base::ShardId;
use quorate_cluster::config::{Config, Durability};
use quorate_protocol::event::Event;
use std::sync::Arc;

/// Returns an entry that deletes a key which was never set.
fn misfit() -> Arc<Vec<u8>> {
    let time = 1_700_000_000_000u64.to_le_bytes();
    Arc::new([&[1][..], &time, &[3, 0, 4], b"none"].concat())
}

/// Puts it in the place of the last entry that the journal has of a shard.
fn spoil(node: &mut Node, shard: ShardId) {
    let last = node.disk[shard as usize].entries.last_mut().expect("something was written");
    last.payload = misfit();
}

/// A key of this shard.
fn key_of(node: &Node, shard: ShardId) -> String {
    let mut keys = (0..).map(|n| format!("key{n}"));
    keys.find(|key| node.config.map.place(key.as_bytes()).shard == shard).expect("there are many")
}

#[test]
fn a_standalone_node_refuses_the_shard_and_serves_the_others() {
    for workers in [1, 2] {
        let mut node = Node::with_shards(workers, 4);
        let keys: Vec<String> = (0..4).map(|shard| key_of(&node, shard)).collect();
        let client = node.client();
        keys.iter().for_each(|key| node.check(client, &format!("SET {key} 1"), "+OK|"));
        spoil(&mut node, 2);
        // Each start finds the same, also after the journal has moved on.
        for _ in 0..3 {
            node.restart();
            let home = crate::home(2, workers);
            node.turn(home, vec![Event::FlushWanted { shard: 2 }]);
            node.settle();
            let told: Vec<_> = node.logged.drain(..).collect();
            assert!(told.len() == 1 && told[0].1.contains("shard 2 is damaged"), "{told:?}");
            for client in (0..workers).map(|worker| node.client_at(worker)).collect::<Vec<_>>() {
                for shard in [0, 1, 3] {
                    node.check(client, &format!("INCR {}", keys[shard]), ":2|");
                    node.check(client, &format!("DECR {}", keys[shard]), ":1|");
                }
                let bad = &keys[2];
                for line in [
                    format!("GET {bad}"),
                    format!("SET {bad} 2"),
                    format!("MGET {} {bad}", keys[0]),
                    format!("WATCH {bad}"),
                    format!("BLPOP {bad} 0"),
                    format!("EVAL return(1) 1 {bad}"),
                    "DBSIZE".into(),
                    "FLUSHALL".into(),
                ] {
                    let reply = node.run(client, &line);
                    assert!(reply.starts_with("-ERR the store failed: shard 2"), "{line}: {reply}");
                }
                node.check(client, "MULTI", "+OK|");
                node.check(client, &format!("INCR {}", keys[0]), "+QUEUED|");
                node.check(client, &format!("GET {bad}"), "+QUEUED|");
                let reply = node.run(client, "EXEC");
                assert!(reply.starts_with("-ERR the store failed: shard 2"), "{reply}");
                node.check(client, &format!("GET {}", keys[0]), "$1|1|");
            }
            node.advance(1_000);
        }
        if workers == 1 {
            // It can become a cluster, which refuses the same.
            let mut cluster = Cluster::grown_from(node);
            let client = cluster.nodes[0].client();
            assert_eq!(cluster.wait(0, client, &format!("GET {}", keys[0]), 3_000), "$1|1|");
            let reply = cluster.wait(0, client, &format!("GET {}", keys[2]), 3_000);
            assert!(reply.starts_with("-ERR the store failed: shard 2"), "{reply}");
            continue;
        }
        // It can stop.
        for worker in 0..workers {
            node.turn(worker, vec![Event::Shutdown]);
        }
        node.settle();
        assert!(node.workers.iter().all(crate::Worker::is_stopped));
    }
}

fn cluster(nodes: usize) -> Cluster {
    let config = Config { flush_bytes: 2_000, ..Node::config(1, 2, Durability::Sync) };
    let mut cluster = if nodes == 1 {
        Cluster::grown_from(Node::with_config(config))
    } else {
        Cluster::with(nodes, &config)
    };
    cluster.elect();
    cluster
}

#[test]
fn a_replica_whose_log_does_not_fit_gets_the_shard_from_the_others() {
    let mut cluster = cluster(3);
    let leader = cluster.leader(1).unwrap();
    let (victim, client) = ((leader + 1) % 3, cluster.nodes[leader].client());
    let key = key_of(&cluster.nodes[0], 1);
    for n in 1..=20 {
        assert_eq!(cluster.wait(leader, client, &format!("INCR {key}"), 1_000), format!(":{n}|"));
    }
    cluster.advance(100);
    cluster.crash(victim);
    spoil(&mut cluster.nodes[victim], 1);
    cluster.restart(victim);
    // The leader's table must have it to be sent.
    let value = "x".repeat(3_000);
    cluster.wait(leader, client, &format!("SET {{{key}}}big {value}"), 1_000);
    cluster.advance(3_000);
    let views = cluster.nodes[victim].workers[0].replicas();
    assert!(views.iter().all(|view| view.serving && !view.lost), "{views:?}");
    let told = &cluster.nodes[victim].logged;
    assert!(told.iter().any(|(_, text)| text.contains("shard 1 is damaged")), "{told:?}");
    cluster.crash(leader);
    let there = cluster.nodes[victim].client();
    assert_eq!(cluster.wait(victim, there, &format!("GET {key}"), 3_000), "$2|20|");
}

#[test]
fn the_only_replica_in_a_cluster_is_refused_at_once() {
    let mut cluster = cluster(1);
    let (key, other) = (key_of(&cluster.nodes[0], 1), key_of(&cluster.nodes[0], 0));
    let client = cluster.nodes[0].client();
    for key in [&key, &other] {
        assert_eq!(cluster.wait(0, client, &format!("SET {key} 1"), 1_000), "+OK|");
    }
    cluster.crash(0);
    spoil(&mut cluster.nodes[0], 1);
    cluster.restart(0);
    let client = cluster.nodes[0].client();
    assert_eq!(cluster.wait(0, client, &format!("GET {other}"), 1_000), "$1|1|");
    let reply = cluster.wait(0, client, &format!("GET {key}"), 100);
    assert!(reply.starts_with("-ERR the store failed: shard 1"), "{reply}");
}

#[test]
fn the_only_replica_is_not_said_to_be_rebuilt_from_nodes_that_lack_it() {
    let mut cluster = cluster(1);
    let joined = cluster.join(0, 1);
    cluster.crash(joined);
    let (key, client) = (key_of(&cluster.nodes[0], 1), cluster.nodes[0].client());
    assert_eq!(cluster.wait(0, client, &format!("SET {key} 1"), 1_000), "+OK|");
    cluster.crash(0);
    spoil(&mut cluster.nodes[0], 1);
    cluster.restart(0);
    cluster.advance(100);
    let logged = &cluster.nodes[0].logged;
    assert!(logged.iter().any(|(_, text)| text.contains("no other replica")), "{logged:?}");
}

#[test]
fn a_client_that_finds_that_a_table_cannot_be_read_is_answered_by_another_node() {
    for line in ["WATCH {a}", "MGET {a} {b}", "GET {a}", "EXISTS {a} {b}", "BLPOP {a} {b} 0"] {
        let mut cluster = cluster(3);
        let leader = cluster.leader(1).unwrap();
        let keys = [key_of(&cluster.nodes[0], 1), key_of(&cluster.nodes[0], 0)];
        let client = cluster.nodes[leader].client();
        let value = "x".repeat(2_000);
        for key in &keys {
            assert_eq!(cluster.wait(leader, client, &format!("RPUSH {key} {value}"), 1_000), ":1|");
        }
        cluster.advance(500);
        // Nothing is in its memory any more, and it leads again.
        cluster.crash(leader);
        cluster.restart(leader);
        cluster.advance(3_000);
        let leader = cluster.leader(1).unwrap();
        let worker = &mut cluster.nodes[leader].workers[0];
        worker.state.replicas.shards.db.shard(1).unload();
        assert!(!worker.state.replicas.shards.db.shard(1).resident());
        cluster.nodes[leader].tables[1].damage();
        let line = line.replace("{a}", &keys[0]).replace("{b}", &keys[1]);
        let client = cluster.nodes[leader].client();
        let reply = cluster.wait(leader, client, &line, 3_000);
        assert!(!reply.is_empty() && !reply.contains("failed"), "{line}: {reply}");
        let told = cluster.nodes[leader].logged.iter().filter(|(_, text)| text.contains("damaged"));
        assert_eq!(told.count(), 1, "{line}");
    }
}
