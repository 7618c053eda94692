//! Snapshots that share a slow link, or arrive while a node stops.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_cluster::config::{Config, Durability};
use quorate_data::table::Table as _;
use quorate_protocol::event::Event;
use std::collections::VecDeque;

/// The node that falls behind.
const BEHIND: usize = 2;

/// A value that fills a chunk.
const VALUE_BYTES: usize = 270_000;

/// A slow link carries 80 kB/s, which is a chunk in 3.4 s.
const STEP_MS: u64 = 50;
const STEP_BYTES: usize = 4_000;

/// A cluster in which [`BEHIND`] is cut off and needs a snapshot of every shard.
fn fall_behind(shards: ShardId, keys: usize, value_bytes: usize, long_bytes: usize) -> Cluster {
    let config = Node::config(1, shards, Durability::Sync);
    let config = Config { long_bytes, flush_bytes: 1, retained_bytes: 1, ..config };
    let mut cluster = Cluster::with(3, &config);
    cluster.elect();
    let client = cluster.nodes[0].client();
    let write = |cluster: &mut Cluster, keys: usize, bytes: usize| {
        for shard in 0..shards {
            let all = (0..).map(|n| format!("k{n}"));
            for key in all.filter(|key| config.map.place(key.as_bytes()).shard == shard).take(keys)
            {
                let reply = cluster.wait(0, client, &format!("SETRANGE {key} {bytes} x"), 5_000);
                assert_eq!(reply, format!(":{}|", bytes + 1));
            }
        }
        cluster.advance(500);
    };
    write(&mut cluster, 1, 1);
    cluster.isolate(BEHIND, true);
    cluster.advance(2_000);
    write(&mut cluster, keys, value_bytes);
    cluster
}

/// The links to [`BEHIND`], by sender. All other links deliver at once.
#[derive(Default)]
struct SlowLinks {
    queues: [VecDeque<Vec<u8>>; 3],
    /// Bytes of the first message batch of each queue that have crossed the link.
    sent_bytes: [usize; 3],
}

impl SlowLinks {
    /// Advances time by one step.
    fn step(&mut self, cluster: &mut Cluster) {
        let behind = BEHIND as NodeId + 1;
        for at in 0..3 {
            let (from, queue, sent) =
                (at as NodeId + 1, &mut self.queues[at], &mut self.sent_bytes[at]);
            cluster.nodes[at].advance(STEP_MS);
            cluster.nodes[at].settle();
            while let Some((to, message_batch)) = cluster.nodes[at].message_batches.pop_front() {
                if to == behind {
                    queue.push_back(message_batch);
                } else {
                    cluster.deliver(from, to, &message_batch);
                }
            }
            *sent += STEP_BYTES;
            while let Some(message_batch) =
                queue.pop_front_if(|message_batch| message_batch.len() <= *sent)
            {
                *sent -= message_batch.len();
                cluster.deliver(from, behind, &message_batch);
            }
            if queue.is_empty() {
                *sent = 0;
            }
        }
    }
}

fn count(cluster: &Cluster, path: RarePath) -> u64 {
    cluster.nodes.iter().map(|node| node.workers[0].reached().count(path)).sum()
}

fn check_snapshots_finish_without_restart(mut cluster: Cluster) {
    let shards = cluster.nodes[0].tables.len() as u64;
    cluster.reconnect_without_delivering(BEHIND);
    let mut links = SlowLinks::default();
    for _ in 0..200_000 / STEP_MS {
        if count(&cluster, RarePath::SnapshotInstalled) == shards {
            break;
        }
        links.step(&mut cluster);
    }
    let [installed, restarted] =
        [RarePath::SnapshotInstalled, RarePath::SnapshotStalled].map(|path| count(&cluster, path));
    assert_eq!((installed, restarted), (shards, 0), "snapshots installed and restarted");
}

/// Two of three shards have the same leader, and one chunk takes longer than the stall timeout.
#[test]
#[ignore = "long"]
fn a_snapshot_that_waits_behind_a_long_message_is_not_restarted() {
    check_snapshots_finish_without_restart(fall_behind(3, 1, 5 * VALUE_BYTES, 16_000));
}

/// Four of seven shards have the same leader, and four chunks take longer than the stall timeout.
#[test]
#[ignore = "long"]
fn snapshots_that_take_turns_on_a_slow_link_are_not_restarted() {
    check_snapshots_finish_without_restart(fall_behind(7, 5, VALUE_BYTES, 2 * VALUE_BYTES));
}

#[test]
fn a_stopping_node_keeps_its_table_when_a_snapshot_arrives() {
    let mut cluster = fall_behind(1, 2, VALUE_BYTES, 2 * VALUE_BYTES);
    let applied = |cluster: &Cluster| cluster.nodes[BEHIND].tables[0].mark().applied;
    cluster.nodes[BEHIND].turn(0, vec![Event::Shutdown]);
    cluster.settle();
    let before = applied(&cluster);
    assert!(before > 0);
    cluster.reconnect_without_delivering(BEHIND);
    let mut links = SlowLinks::default();
    // Time for the first chunk, but not for the second.
    for _ in 0..5_000 / STEP_MS {
        links.step(&mut cluster);
    }
    assert_eq!(count(&cluster, RarePath::SnapshotBegun), 1);
    assert_eq!(applied(&cluster), before);
    assert!(!cluster.nodes[BEHIND].workers[0].replicas()[0].lost);

    cluster.crash(BEHIND);
    cluster.restart(BEHIND);
    cluster.advance(1_000);
    assert_eq!(count(&cluster, RarePath::SnapshotInstalled), 1);
}

#[test]
fn a_follower_gets_entries_though_its_acknowledgement_of_a_snapshot_was_lost() {
    // The transfer spans heartbeats, so the leader hears before its end that the follower is lost.
    let mut cluster = fall_behind(1, 13, VALUE_BYTES, 2 * VALUE_BYTES);
    cluster.reconnect_without_delivering(BEHIND);
    for _ in 0..1_000 {
        if count(&cluster, RarePath::SnapshotInstalled) == 0 {
            cluster.nodes.iter_mut().for_each(|node| node.advance(20));
            cluster.advance_one_hop();
        }
    }
    cluster.nodes[BEHIND].message_batches.clear();
    cluster.isolate(BEHIND, true);
    cluster.isolate(BEHIND, false);
    cluster.advance(30_000);
    let log = &cluster.nodes[cluster.leader(0).unwrap()].workers[0].state.replicas.shards[0].log;
    assert!(log.followers().iter().all(|follower| follower.matched == log.last_index()));
    assert_eq!(count(&cluster, RarePath::SnapshotBegun), 1);
}

#[test]
fn a_stalled_snapshot_restarts_while_its_follower_receives_long_replies() {
    let mut cluster = fall_behind(1, 2, 5_000, 16_000);
    let leader = cluster.leader(0).unwrap();
    cluster.reconnect_without_delivering(BEHIND);
    while count(&cluster, RarePath::SnapshotBegun) == 0 {
        cluster.nodes.iter_mut().for_each(|node| node.advance(20));
        cluster.nodes.iter_mut().for_each(Node::settle);
        if count(&cluster, RarePath::SnapshotBegun) == 0 {
            cluster.advance_one_hop();
        }
    }
    cluster.nodes[leader].message_batches.clear();
    let client = cluster.nodes[BEHIND].client();
    for _ in 0..15 {
        assert!(cluster.wait(BEHIND, client, "MGET k0 k1 k0 k1", 1_000).len() > 16_000);
        cluster.advance(1_000);
    }
    assert_eq!(count(&cluster, RarePath::SnapshotStalled), 1);
    assert_eq!(count(&cluster, RarePath::SnapshotInstalled), 1);
}
