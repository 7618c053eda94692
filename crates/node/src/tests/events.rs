//! The shard events in a node's log.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_protocol::shard_event::ShardEventKind;
use std::collections::BTreeSet;

fn told(cluster: &mut Cluster, at: usize) -> BTreeSet<ShardEventKind> {
    let events = std::mem::take(&mut cluster.nodes[at].shard_events);
    events.into_iter().map(|event| event.kind).collect()
}

#[test]
fn the_log_tells_who_leads_and_who_reaches_no_majority() {
    let mut cluster = Cluster::new(3, 1, 2);
    cluster.elect();
    let leader = cluster.leader(0).expect("somebody leads");
    let other = (leader + 1) % 3;
    assert!(told(&mut cluster, leader).contains(&ShardEventKind::LeadershipGained));
    told(&mut cluster, other);

    cluster.isolate(leader, true);
    cluster.advance(10_000);
    let lost = [ShardEventKind::LeadershipLost, ShardEventKind::MajorityLost];
    assert!(told(&mut cluster, leader).is_superset(&lost.into()));
    assert!(!told(&mut cluster, other).contains(&ShardEventKind::MajorityLost));

    cluster.isolate(leader, false);
    cluster.advance(10_000);
    assert!(told(&mut cluster, leader).contains(&ShardEventKind::MajorityReached));
}

#[test]
fn a_calm_cluster_has_nothing_to_tell() {
    let mut cluster = Cluster::new(3, 1, 2);
    cluster.elect();
    cluster.advance(10_000);
    (0..3).for_each(|at| drop(told(&mut cluster, at)));
    cluster.advance(60_000);
    (0..3).for_each(|at| assert_eq!(told(&mut cluster, at), BTreeSet::new()));
}

#[test]
fn the_log_tells_what_operators_ask_for_and_no_password() {
    let mut node = Node::new(1);
    let client = node.client();
    node.run(client, "ACL SETUSER ann on >secret +@all");
    node.run(client, "QUORATE SPACE LIST");
    node.run(client, "QUORATE SPACE DROP carts\u{1b}");
    let told: Vec<_> = node.logged.iter().map(|(_, text)| text.as_str()).collect();
    assert!(told[0].ends_with("as default: ACL SETUSER ann"), "{told:?}");
    assert!(told[1].ends_with("QUORATE SPACE DROP carts\\u{1b}"), "{told:?}");
    assert_eq!(told.len(), 2);
}
