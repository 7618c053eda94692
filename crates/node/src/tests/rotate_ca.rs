//! A rotation of the certificate authority, as far as the meta group takes part in it.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::Change;
use quorate_cluster::ca::{CaChange, CaState, Phase, Step};
use quorate_cluster::config::Durability;
use quorate_protocol::event::Control;

const META: ShardId = 1;

const ROTATE: &str = "QUORATE CLUSTER ROTATE-CA";

fn standalone() -> Node {
    Node::with_durability(1, META, Durability::Sync)
}

fn confirm(cluster: &mut Cluster, at: usize, step: Step) {
    let change = Change::Ca(CaChange::Confirm { node: at as NodeId + 1, step });
    assert_eq!(cluster.change(at, change), ":1\r\n");
}

#[test]
fn every_phase_survives_a_new_leader_and_a_crash_of_all_nodes() {
    let mut cluster = Cluster::grown_from(standalone());
    cluster.join(0, 1);
    cluster.join(0, 1);
    cluster.advance(10_000);
    let start = Change::Ca(CaChange::Start { generation: 0, authority: b"new".to_vec() });
    assert_eq!(cluster.change(1, start), ":1\r\n");
    for phase in [Phase::Trust, Phase::Reissue, Phase::Retire] {
        let step = Step { generation: 1, phase };
        let leader = cluster.leader(META).unwrap();
        cluster.crash(leader);
        cluster.advance(2_000);
        (0..3).filter(|at| *at != leader).for_each(|at| confirm(&mut cluster, at, step));
        (0..3).for_each(|at| cluster.crash(at));
        (0..3).for_each(|at| cluster.restart(at));
        cluster.advance(2_000);
        for node in &cluster.nodes {
            let ca = &node.map().unwrap().ca;
            let missing: Vec<_> = (1..=3).filter(|node| ca.waits_for(*node)).collect();
            assert_eq!((ca.step(), missing), (Some(step), vec![leader as NodeId + 1]));
        }
        confirm(&mut cluster, leader, step);
    }
    for node in &cluster.nodes {
        let map = node.map().unwrap();
        assert_eq!(map.ca, CaState { generation: 1, rotation: None });
        assert_eq!(map.secrets, b"new");
    }
}

#[test]
fn only_a_cluster_with_its_own_authority_starts_a_rotation() {
    let (mut fixed, mut alone) = (Cluster::new(3, 1, 1), standalone());
    for (node, error) in [(&mut fixed.nodes[0], "--peers"), (&mut alone, "A standalone node")] {
        let client = node.client();
        let reply = node.run(client, ROTATE);
        assert!(reply.starts_with("-ERR") && reply.contains(error), "{reply}");
        assert!(node.controls.is_empty());
    }
}

#[test]
fn only_an_administrator_starts_a_rotation() {
    let mut cluster = Cluster::grown_from(standalone());
    let (admin, app) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    let user = "ACL SETUSER app on >secret ~* +@all -@dangerous";
    assert_eq!(cluster.wait(0, admin, user, 1_000), "+OK|");
    assert_eq!(cluster.wait(0, app, "AUTH app secret", 1_000), "+OK|");
    for line in [ROTATE, &format!("{ROTATE} STATUS")] {
        assert!(cluster.run(0, app, line).starts_with("-NOPERM"));
    }
    assert!(cluster.run(0, admin, &format!("{ROTATE} NOW")).starts_with("-ERR Expected"));
    cluster.run(0, admin, ROTATE);
    assert!(matches!(cluster.nodes[0].controls[..], [(_, _, Control::RotateCa)]));
}
