//! Backups, recovery, join tokens and `REPLICAOF` in a cluster with a strict space.

use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of};
use crate::tests::regions::{ask, join, until};
use quorate_base::mutation::{Mutation, ResidencyBug};
use quorate_base::{ShardId, mutation};
use quorate_cluster::definitions::Server;
use quorate_cluster::{Change, Member, Space, definitions};

const EU: usize = 1;
const US: usize = 2;

const CREATE: &str = "QUORATE SPACE CREATE people PREFIX user: SHARDS 1 REGIONS eu STRICT yes";

fn three_nodes() -> Cluster {
    let mut cluster = cluster_of(1, 1);
    join(&mut cluster, "eu");
    join(&mut cluster, "us");
    cluster.advance(10_000);
    cluster
}

fn with_rule(options: &str) -> (Cluster, ShardId) {
    let mut cluster = three_nodes();
    check(&mut cluster, 0, &format!("{CREATE}{options}"), ":1|");
    until(&mut cluster, "the rule is enforced", |cluster| {
        cluster.nodes.iter().all(|node| node.map().unwrap().spaces.iter().any(Space::is_enforced))
    });
    let shard = cluster.nodes[0].map().unwrap().spaces[1].first;
    (cluster, shard)
}

fn lose_eu(cluster: &mut Cluster) {
    cluster.crash(EU);
    cluster.advance(3_000);
    assert_eq!(cluster.change(0, Change::Forget { node: "n2".into() }), ":0\r\n");
    cluster.advance(500);
}

fn archive(cluster: &mut Cluster, at: usize, region: Option<&str>, request: &str) -> String {
    let client = cluster.nodes[at].client();
    if let Some(region) = region {
        assert_eq!(cluster.run(at, client, &format!("QUORATE ARCHIVE REGION {region}")), "+OK|");
    }
    cluster.wait(at, client, &format!("QUORATE ARCHIVE {request}"), 6_000)
}

#[test]
#[ignore = "long"]
fn only_a_planted_bug_recovers_a_strict_shard_outside() {
    for bug in [None, Some(Mutation::Residency(ResidencyBug::RecoverOutside))] {
        let (mut cluster, shard) = with_rule("");
        lose_eu(&mut cluster);
        mutation::set(bug);
        let reply = ask(&mut cluster, US, &format!("QUORATE RECOVER {shard} EMPTY FORCE"));
        mutation::set(None);
        cluster.advance(1_000);
        assert_eq!(reply.starts_with("-RESIDENCY"), bug.is_none(), "{reply}");
        assert_eq!(cluster.holders(shard).contains(&3), bug.is_some());
    }
}

#[test]
#[ignore = "long"]
fn a_lost_strict_shard_restarts_when_a_node_joins_inside() {
    for options in ["", " CONSISTENCY eventual"] {
        let (mut cluster, shard) = with_rule(options);
        lose_eu(&mut cluster);
        cluster.advance(10_000);
        assert!(cluster.holders(shard).iter().all(|node| *node == 2));
        let newcomer = join(&mut cluster, "eu");
        cluster.advance(5_000);
        if options.is_empty() {
            check(&mut cluster, newcomer, &format!("QUORATE RECOVER {shard} EMPTY"), "+OK|");
            cluster.advance(1_000);
        }
        check(&mut cluster, newcomer, "SET user:1 a", "+OK|");
    }
}

#[test]
#[ignore = "long"]
fn a_strict_shard_is_archived_only_from_inside_to_inside() {
    let (mut cluster, shard) = with_rule(" CONSISTENCY eventual");
    let log = format!("LOG {shard} 1");
    for request in [&log, &format!("TABLE {shard} 1 0"), &format!("UNSHARED {shard} x")] {
        for (at, region) in [(EU, None), (EU, Some("us")), (US, Some("eu"))] {
            let reply = archive(&mut cluster, at, region, request);
            assert!(reply.starts_with("-RESIDENCY"), "{request} at {at} to {region:?}: {reply}");
        }
    }
    assert!(archive(&mut cluster, EU, Some("eu"), &log).starts_with('$'));
    assert!(archive(&mut cluster, US, Some("us"), "LOG 0 1").starts_with('$'));
    for line in ["SAVE", "BGSAVE", "SYNC", "PSYNC ? -1", "REPLICAOF 127.0.0.1 1"] {
        assert!(ask(&mut cluster, US, line).starts_with("-RESIDENCY"), "{line}");
    }
}

#[test]
fn an_outside_backup_waits_until_the_rule_is_enforced() {
    let mut cluster = three_nodes();
    cluster.crash(US);
    cluster.advance(3_000);
    check(&mut cluster, 0, CREATE, ":1|");
    cluster.advance(3_000);
    assert!(archive(&mut cluster, 0, Some("us"), "LOG 0 1").starts_with("-TRYAGAIN"));
    assert!(archive(&mut cluster, EU, Some("eu"), "LOG 0 1").starts_with('$'));
}

#[test]
fn a_rule_and_an_outside_follower_exclude_each_other() {
    let follow = |node| {
        let server = Server { node, host: "127.0.0.1".into(), port: 1 };
        Change::Functions(definitions::Change::Follow(Some(server)).encode())
    };
    let mut cluster = three_nodes();
    cluster.change(0, follow(3));
    assert!(ask(&mut cluster, 0, CREATE).starts_with("-RESIDENCY node 'n3' cannot follow"));
    cluster.change(0, follow(2));
    check(&mut cluster, 0, CREATE, ":1|");
    assert!(cluster.change(0, follow(3)).starts_with("-RESIDENCY"));
}

#[test]
fn a_regional_token_admits_no_other_region() {
    let mut cluster = three_nodes();
    for at in 0..3 {
        let token = Change::AddToken { hash: vec![9], lasts: 60_000, region: "eu".into() };
        assert_eq!(cluster.change(at, token), ":0\r\n");
    }
    for (region, expected) in
        [("", "-ERR the token admits"), ("us", "-ERR the token admits"), ("eu", ":4")]
    {
        let candidate = Box::new(Member { region: region.into(), ..Cluster::member(4) });
        let reply =
            cluster.change(0, Change::Admit { hash: vec![9], candidate, newer_than: u64::MAX });
        assert!(reply.starts_with(expected), "{reply}");
    }
    assert!(ask(&mut cluster, 0, "QUORATE CLUSTER TOKEN REGION \"\"").starts_with("-ERR invalid"));
}
