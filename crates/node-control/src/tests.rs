//! The layer and those below it, under a host that only records its calls.

use crate::control::Control;
use crate::handlers::membership;
use crate::membership::members::check_map;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::config::Cluster;
use quorate_cluster::{Change, ClusterMap, LEVEL, Member, Space};
use quorate_node_context::stack::Stack;
use quorate_node_context::testing::{Calls, Recorder};
use quorate_node_executor::executor::Executor;
use quorate_node_replica::replicas::Replicas;
use quorate_node_replica::testing::{data_commands, elect, end_turn, start, sync};
use quorate_node_router::router::Router;

type Worker = Stack<Recorder<Replicas, Executor, Router, Control>>;

const META: ShardId = 1;

fn member(node: NodeId) -> Member {
    let (name, peer_address) = (format!("n{node}"), format!("host{node}:1"));
    Member { name, peer_address, directory: node, weight: 1, ..Member::default() }
}

/// Proposes a change as the meta group's leader, and returns its reply.
fn propose(worker: &mut Worker, change: &Change) -> String {
    let done = membership(worker).change_map(META, change);
    end_turn(worker);
    check_map(worker, META);
    String::from_utf8(done.reply).unwrap()
}

fn commit(worker: &mut Worker) {
    sync(worker);
    check_map(worker, META);
    worker.control.check_invariants(&worker.cx);
}

#[test]
fn a_node_with_a_token_enters_the_map_once_its_admission_has_committed() {
    let space = Space { shards: 1, replicas: 1, ..Space::default() };
    let nodes = [(1, member(1))].into();
    let map = ClusterMap {
        meta: META,
        nodes,
        last_node: 1,
        level: LEVEL,
        spaces: vec![space],
        ..ClusterMap::default()
    };
    let (cx, replicas) =
        start(Some(Cluster::with_map(1, map.clone())), &[0, META], data_commands());
    let worker = &mut Stack {
        replicas,
        executor: Executor::default(),
        router: Router::default(),
        control: Control::new(&cx),
        sessions: (),
        admin: Calls::default(),
        cx,
    };
    elect(worker);
    propose(worker, &Change::Found(Box::new(map)));
    propose(
        worker,
        &Change::AddToken { hash: b"token".to_vec(), lasts: 60_000, region: Default::default() },
    );
    commit(worker);
    worker.admin.take();

    let admit = |hash: &[u8]| Change::Admit {
        hash: hash.to_vec(),
        candidate: Box::new(member(2)),
        newer_than: u64::MAX,
    };
    assert!(propose(worker, &admit(b"guess")).starts_with('-'));
    assert_eq!(propose(worker, &admit(b"token")), ":2\r\n");
    assert_eq!(worker.cx.links.nodes, [1]);
    assert!(!worker.admin.take().contains(&"on_map_applied"));
    commit(worker);
    assert_eq!(worker.cx.links.nodes, [1, 2]);
    assert!(worker.admin.take().contains(&"on_map_applied"));
}
