//! Reads with bounded staleness, in three regions.
//!
//! ```text
//! promise.rs   one scenario for each deliberate bug
//! routing.rs   who answers, also together with other features
//! snapshots.rs reads of several shards, and of earlier values
//! settings.rs  how connections, users and spaces opt in
//! ```

mod promise;
mod routing;
mod settings;
mod snapshots;

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::cluster_of;
use quorate_base::{Millis, ShardId};
use quorate_cluster::status::{NodeStatus, StaleReadsStatus};
use quorate_protocol::ids::ConnId;

fn spread(mut cluster: Cluster) -> Cluster {
    cluster.advance(10_000);
    for (a, b, round_trip_ms) in [(0, 1, 90), (0, 2, 150), (1, 2, 230)] {
        cluster.set_round_trip(a, b, round_trip_ms);
    }
    cluster.advance(3_000);
    cluster
}

fn static_regions() -> Cluster {
    spread(Cluster::new(3, 2, 4))
}

/// Three near nodes whose replicas and leaders have come to rest.
fn dynamic_cluster() -> Cluster {
    let mut cluster = cluster_of(3, 1);
    cluster.advance(20_000);
    cluster
}

fn shard_of(cluster: &Cluster, key: &str) -> ShardId {
    cluster.nodes[0].workers[0].state.replicas.shards.db.map().place(key.as_bytes()).shard
}

/// Returns the node that leads a key's shard, and another one.
fn leader_and_follower(cluster: &Cluster, key: &str) -> (usize, usize) {
    let leader = cluster.leader(shard_of(cluster, key)).unwrap();
    (leader, (leader + 1) % 3)
}

/// Returns a client with a bound whose node has begun to probe the shard of `key`.
fn reader(cluster: &mut Cluster, at: usize, key: &str, bound_ms: Millis) -> ConnId {
    let client = cluster.nodes[at].client();
    assert_eq!(cluster.run(at, client, &format!("QUORATE STALE {bound_ms}")), "+OK|");
    cluster.wait(at, client, &format!("EXISTS {key}"), 6_000);
    cluster.advance(1_000);
    client
}

fn status(node: &Node) -> NodeStatus {
    let workers = node.workers.iter().map(|worker| worker.status(node.now));
    NodeStatus::new(&node.workers[0].state.cx.config, workers, None).unwrap()
}

fn counts(cluster: &Cluster, at: usize) -> StaleReadsStatus {
    status(&cluster.nodes[at]).stale_reads
}

/// Whether the local replica answers a command once it has been asked before.
fn is_local(cluster: &mut Cluster, at: usize, client: ConnId, line: &str) -> bool {
    cluster.wait(at, client, line, 6_000);
    cluster.advance(100);
    let before = counts(cluster, at).local;
    cluster.wait(at, client, line, 6_000);
    counts(cluster, at).local > before
}
