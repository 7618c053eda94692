//! The layer and those below it, under a host that only records its calls.

use crate::forwarding::{on_client_request, on_peer_answer};
use crate::router::Router;
use crate::routes::follow_leader;
use quorate_base::ids::NodeId;
use quorate_cluster::config::Cluster;
use quorate_cluster::{ClusterMap, Member, Space};
use quorate_log::Members;
use quorate_node_context::stack::Stack;
use quorate_node_context::testing::{Calls, Recorder};
use quorate_node_executor::executor::Executor;
use quorate_node_replica::hosting::lifecycle::{hosting, on_leads};
use quorate_node_replica::replicas::Replicas;
use quorate_node_replica::testing::{data_commands, start};
use quorate_protocol::event::Effect;
use quorate_protocol::peer;
use quorate_protocol::peer::message::{Body, PeerMessage, Request};
use quorate_protocol::request::{Args, Origin};
use quorate_resp::Proto;

type Worker = Stack<Recorder<Replicas, Executor, Router>>;

/// Returns the worker of node 1, which has no replicas, and links to nodes 2 and 3.
fn start_gateway() -> Worker {
    let member = |node| (node, Member { name: format!("n{node}"), weight: 1, ..Member::default() });
    let space = Space { shards: 1, replicas: 2, ..Space::default() };
    let nodes = [1, 2, 3].map(member).into();
    let map =
        ClusterMap { version: 1, meta: 1, nodes, spaces: vec![space], ..ClusterMap::default() };
    let (cx, replicas) = start(Some(Cluster::with_map(1, map)), &[], data_commands());
    let mut worker = Stack {
        replicas,
        executor: Executor::default(),
        router: Router::default(),
        control: (),
        sessions: (),
        admin: Calls::default(),
        cx,
    };
    hosting(&mut worker).fill_absent(0);
    for node in [2, 3] {
        worker.cx.links.on_up(node, 0);
    }
    worker
}

fn announce_leader(worker: &mut Worker, leader: NodeId, term: u64) {
    let members = Members { voters: vec![2, 3], ..Members::default() };
    on_leads(worker, leader, 0, (term, 1), members);
    follow_leader(worker, 0);
}

/// Returns the only request that has been sent since the last call, with its receiver.
fn sent(worker: &mut Worker) -> (NodeId, Request) {
    worker.router.check_invariants();
    worker.cx.links.flush(&mut worker.cx.turn);
    let mut requests = Vec::new();
    for effect in std::mem::take(&mut worker.cx.turn.effects) {
        let Effect::Peer { to, bytes } = effect else { continue };
        let mut reader = quorate_base::codec::Reader::new(&bytes);
        while let Some((_, message)) = peer::next(&mut reader) {
            if let Some(PeerMessage::Request(request)) = PeerMessage::decode(message) {
                requests.push((to, request));
            }
        }
    }
    assert_eq!(requests.len(), 1, "{requests:?}");
    requests.remove(0)
}

#[test]
fn an_unanswered_write_goes_to_the_new_leader_under_the_same_id() {
    let worker = &mut start_gateway();
    announce_leader(worker, 2, 1);
    let (origin, write) = (Origin::Runtime(9), Body::Command(Args::new(&[b"INCR", b"n"])));
    on_client_request(worker, 0, origin, Proto::Resp2, write.clone());
    let (_, open) = sent(worker);
    assert!(matches!(open.body, Body::Open(_)));
    on_peer_answer(worker, 0, open.ticket, b"+OK\r\n".to_vec());
    let (to, first) = sent(worker);
    assert_eq!((to, &first.body), (2, &write));

    announce_leader(worker, 3, 2);
    let (to, retry) = sent(worker);
    assert_eq!((to, &retry.body), (3, &write));
    assert_eq!(retry.name.unwrap().0, first.name.unwrap().0);
    assert!(worker.cx.turn.replies.is_empty());
    on_peer_answer(worker, 0, retry.ticket, b":1\r\n".to_vec());
    assert_eq!(worker.cx.turn.replies, [(origin, b":1\r\n".to_vec())]);
    assert!(!worker.router.has_requests(0));
}
