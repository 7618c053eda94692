//! A cluster whose map was overwritten in the meta group repairs it from the nodes' own maps.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_base::ShardId;
use quorate_cluster::change::BEING_REPAIRED;
use quorate_cluster::config::Durability;
use quorate_cluster::{Change, ClusterMap, MAP_KEY, config};
use quorate_data::value::entry::Kind;
use quorate_protocol::event::Event;

const META: ShardId = 1;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Deleted,
    WrongType,
}

const DAMAGES: [Damage; 2] = [Damage::Deleted, Damage::WrongType];

/// Three stopped nodes whose meta group has committed the damage.
fn damaged(damage: Damage) -> Cluster {
    let mut cluster = Cluster::grown_from(Node::with_durability(1, META, Durability::Sync));
    cluster.join(0, 1);
    cluster.join(0, 1);
    cluster.advance(10_000);
    assert_eq!(cluster.holders(META), [1, 2, 3]);
    let leader = cluster.leader(META).expect("the meta group has a leader");
    let node = &mut cluster.nodes[leader];
    let (worker, mut effects) = (&mut node.workers[0], Vec::new());
    worker.step(node.now, Event::Tick, &mut effects);
    worker.state.replicas.shards.touch(&mut worker.state.cx.turn, META);
    assert!(worker.state.replicas.shards.db.delete(MAP_KEY).expect("the table is readable"));
    if let Damage::WrongType = damage {
        worker
            .state
            .replicas
            .shards
            .db
            .open(MAP_KEY, Kind::Hash)
            .expect("the key is free")
            .put(b"field", b"value");
    }
    node.end_turn(0, effects);
    cluster.advance(100);
    assert_eq!(stored(&mut cluster), None);
    (0..3).for_each(|at| cluster.crash(at));
    cluster
}

/// The map in the key of the meta group, at its leader.
fn stored(cluster: &mut Cluster) -> Option<ClusterMap> {
    let leader = cluster.leader(META).expect("the meta group has a leader");
    ClusterMap::decode(
        cluster.nodes[leader].workers[0].state.replicas.shards.db.string(MAP_KEY).ok()??,
    )
}

fn on_disk(cluster: &Cluster, at: usize) -> ClusterMap {
    cluster.nodes[at].map().expect("the node is a member").clone()
}

#[test]
#[ignore = "long"]
fn the_map_is_written_back_without_any_request() {
    for damage in DAMAGES {
        let mut cluster = damaged(damage);
        let before = on_disk(&cluster, 0);
        (0..3).for_each(|at| cluster.restart(at));
        cluster.advance(5_000);
        assert_eq!(stored(&mut cluster), Some(before), "{damage:?}");
        assert_eq!(cluster.change(1, Change::SetRepairAfter(7_000)), ":0\r\n");
    }
}

#[test]
#[ignore = "long"]
fn the_repair_waits_for_a_stopped_node_and_takes_its_newer_map() {
    for damage in DAMAGES {
        let mut cluster = damaged(damage);
        let known = on_disk(&cluster, 2);
        let newest = ClusterMap { version: known.version + 1, shard_load_max: 777, ..known };
        cluster.nodes[2].set_cluster(config::Cluster::with_map(3, newest.clone()));
        (0..2).for_each(|at| cluster.restart(at));
        cluster.advance(3_000);
        let refused = cluster.change(0, Change::SetRepairAfter(7_000));
        assert!(refused.contains(BEING_REPAIRED) && refused.contains(": 'n3'."), "{refused}");
        assert_eq!(stored(&mut cluster), None, "{damage:?}");

        cluster.restart(2);
        cluster.advance(1_000);
        assert_eq!(stored(&mut cluster).as_ref(), Some(&newest), "{damage:?}");
        assert_eq!(cluster.change(0, Change::SetRepairAfter(7_000)), ":0\r\n");
        let next = ClusterMap { version: newest.version + 1, repair_after_ms: 7_000, ..newest };
        (0..3).for_each(|at| assert_eq!(on_disk(&cluster, at), next));
    }
}

#[test]
fn forgetting_a_dead_node_ends_the_wait() {
    let mut cluster = damaged(Damage::WrongType);
    (0..2).for_each(|at| cluster.restart(at));
    cluster.advance(3_000);
    assert_eq!(cluster.change(0, Change::Forget { node: "n3".into() }), ":0\r\n");
    assert_eq!(stored(&mut cluster).unwrap().nodes.len(), 2);
    assert_eq!(cluster.change(1, Change::SetRepairAfter(7_000)), ":0\r\n");
}
