//! Spaces that are restricted to regions with few nodes, or with none left.

use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of};
use quorate_base::ShardId;
use quorate_cluster::{Change, Member};

/// Node 1 has no region; the others have these. The default space has three replicas.
fn cluster_in(regions: &[&str]) -> Cluster {
    let mut cluster = cluster_of(1, 1);
    for region in regions {
        join(&mut cluster, region);
    }
    until(&mut cluster, "three replicas", |cluster| {
        let mut workers = cluster.nodes.iter().flat_map(|node| &node.workers);
        let is_replicated =
            |shard| workers.clone().any(|w| w.state.replicas.shards.voters_led(shard) == Some(3));
        let meta = cluster.nodes[0].map().unwrap().meta;
        (0..meta).all(is_replicated)
            && workers.any(|w| w.state.replicas.shards.voters_led(meta) >= Some(3))
    });
    cluster
}

pub(super) fn join(cluster: &mut Cluster, region: &str) -> usize {
    let member = Cluster::member(cluster.nodes.len() as u64 + 1);
    cluster.join_as(0, 1, Member { region: region.into(), ..member })
}

pub(super) fn until(cluster: &mut Cluster, what: &str, is_true: impl Fn(&Cluster) -> bool) {
    for _ in 0..600 {
        if is_true(cluster) {
            return;
        }
        cluster.advance(100);
    }
    panic!("never happened: {what}");
}

pub(super) fn ask(cluster: &mut Cluster, at: usize, line: &str) -> String {
    let client = cluster.nodes[at].client();
    cluster.wait(at, client, line, 6_000)
}

/// Creates a space in `eu`, waits until it has its keys, and returns its shard.
fn create_in_eu(cluster: &mut Cluster) -> ShardId {
    check(cluster, 0, "QUORATE SPACE CREATE people PREFIX user: SHARDS 1 REGIONS eu", ":1|");
    until(cluster, "the space settles", |cluster| {
        let map = cluster.nodes[0].map().unwrap();
        map.spaces.len() == 2 && map.moving.is_empty()
    });
    cluster.nodes[0].map().unwrap().spaces[1].first
}

#[test]
fn a_space_settles_in_a_region_with_fewer_nodes_than_replicas() {
    for (regions, in_eu) in [(["eu", "us"], &[2][..]), (["eu", "eu"], &[2, 3])] {
        let mut cluster = cluster_in(&regions);
        check(&mut cluster, 0, "SET user:1 a", "+OK|");
        let shard = create_in_eu(&mut cluster);
        let holders = cluster.holders(shard);
        assert!(!holders.is_empty() && holders.iter().all(|node| in_eu.contains(node)));
        check(&mut cluster, 0, "GET user:1", "$1|a|");
        check(&mut cluster, 0, "QUORATE SPACE CREATE other PREFIX o:", ":2|");
    }
}

#[test]
fn a_mistaken_list_of_regions_changes_nothing() {
    let mut cluster = cluster_in(&["eu", "us"]);
    create_in_eu(&mut cluster);
    for regions in ["\"\"", ",", "eu,any"] {
        let reply = ask(&mut cluster, 0, &format!("QUORATE SPACE ALTER people REGIONS {regions}"));
        assert!(reply.starts_with("-ERR invalid REGIONS"), "{reply}");
    }
    assert_eq!(cluster.nodes[0].map().unwrap().spaces[1].regions, ["eu"]);
}

#[test]
#[ignore = "long"]
fn a_shard_is_recovered_outside_its_regions_only_by_force() {
    for is_forced in [false, true] {
        let mut cluster = cluster_in(&["eu", "us"]);
        let shard = create_in_eu(&mut cluster);
        cluster.crash(1);
        cluster.advance(3_000);
        assert_eq!(cluster.change(0, Change::Forget { node: "n2".into() }), ":0\r\n");
        cluster.advance(500);
        let recover = format!("QUORATE RECOVER {shard} EMPTY");
        let refused = ask(&mut cluster, 2, &recover);
        assert!(refused.contains("restricted to eu"), "{refused}");
        assert!(ask(&mut cluster, 2, "QUORATE RECOVER LIST").contains("restricted=1 allowed=0"));
        if is_forced {
            check(&mut cluster, 2, &format!("{recover} FORCE"), "+OK|");
        } else {
            let newcomer = join(&mut cluster, "eu");
            cluster.advance(500);
            check(&mut cluster, newcomer, &recover, "+OK|");
        }
        cluster.advance(1_000);
        check(&mut cluster, 0, "SET user:1 a", "+OK|");
    }
}
