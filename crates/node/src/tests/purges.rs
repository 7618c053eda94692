//! What other shards keep of a strict space once its rule is enforced.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of};
use crate::tests::regions::{ask, join, until};
use quorate_cluster::Space;

const OUTSIDE: usize = 0;
const INSIDE: usize = 1;

/// Returns three nodes that replicate the space `app`.
fn with_parent(options: &str) -> Cluster {
    let mut cluster = cluster_of(1, 2);
    join(&mut cluster, "eu");
    join(&mut cluster, "us");
    cluster.advance(5_000);
    change_space(&mut cluster, &format!("CREATE app PREFIX app: SHARDS 1{options}"));
    check(&mut cluster, OUTSIDE, "MSET app:user:secret secret app:other 1", "+OK|");
    cluster
}

fn change_space(cluster: &mut Cluster, words: &str) {
    let reply = ask(cluster, INSIDE, &format!("QUORATE SPACE {words}"));
    assert!(!reply.starts_with('-'), "{reply}");
    cluster.advance(100);
    until(cluster, "the keys have moved", |it| it.nodes[0].map().unwrap().moving.is_empty());
}

/// Asserts that the rule removes the secret from both outside nodes, and from all but one shard inside.
fn enforce(cluster: &mut Cluster) {
    assert_ne!(shards_with_secret(&cluster.nodes[OUTSIDE]), 0);
    change_space(cluster, "CREATE people PREFIX app:user: SHARDS 1 REGIONS eu STRICT yes");
    until(cluster, "the rule is enforced", |cluster| {
        cluster.nodes[INSIDE].map().unwrap().spaces.iter().any(Space::is_enforced)
    });
    assert_eq!(Vec::from_iter(cluster.nodes.iter().map(shards_with_secret)), [0, 1, 0]);
    check(cluster, INSIDE, "EXISTS app:user:secret", ":1|");
    check(cluster, OUTSIDE, "GET app:other", "$1|1|");
}

fn shards_with_secret(node: &Node) -> usize {
    let has = |bytes: &[u8]| bytes.windows(6).any(|it| it == b"secret");
    let shards = node.disk.iter().zip(&node.tables).filter(|(disk, table)| {
        disk.entries.iter().any(|entry| has(&entry.payload))
            || table.pairs().iter().any(|(key, value)| has(key) || has(value))
    });
    shards.count()
}

#[test]
#[ignore = "long"]
fn recorded_replies_and_entries_kept_for_a_backup_are_wiped() {
    for options in ["", " CONSISTENCY eventual"] {
        let mut cluster = with_parent(options);
        check(&mut cluster, OUTSIDE, "GETSET app:user:secret new", "$6|secret|");
        for worker in cluster.nodes.iter_mut().flat_map(|node| &mut node.workers) {
            worker
                .state
                .replicas
                .shards
                .logs
                .iter_mut()
                .for_each(|local| local.log.keep_for_archive(Some(0)));
        }
        enforce(&mut cluster);
        let meta = cluster.nodes[0].map().unwrap().meta;
        for worker in cluster.nodes.iter().flat_map(|node| &node.workers) {
            for replica in worker.replicas().iter().filter(|replica| replica.shard != meta) {
                assert!(
                    worker.state.replicas.shards[replica.shard].log.journal_from() > 1,
                    "{replica:?}"
                );
            }
        }
    }
}

#[test]
#[ignore = "long"]
fn conflicts_are_wiped() {
    let mut cluster = with_parent(" CONSISTENCY eventual");
    cluster.advance(3_000);
    cluster.isolate(OUTSIDE, true);
    for at in [OUTSIDE, INSIDE] {
        check(&mut cluster, at, &format!("MSET app:user:secret {at} app:kept {at}"), "+OK|");
    }
    cluster.isolate(OUTSIDE, false);
    cluster.advance(3_000);
    assert!(ask(&mut cluster, OUTSIDE, "QUORATE CONFLICTS app").contains("secret"));
    enforce(&mut cluster);
    assert!(ask(&mut cluster, OUTSIDE, "QUORATE CONFLICTS app").contains("app:kept"));
}

#[test]
#[ignore = "long"]
fn ended_shards_are_wiped() {
    for options in ["", " CONSISTENCY eventual"] {
        let mut cluster = with_parent(options);
        check(&mut cluster, OUTSIDE, "GETSET app:user:secret new", "$6|secret|");
        change_space(&mut cluster, "DROP app KEEP strong");
        enforce(&mut cluster);
    }
}
