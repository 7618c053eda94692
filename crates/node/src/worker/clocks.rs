//! Whose clocks make the cluster's time. Gateways come and go, so theirs do not.

use quorate_base::ids::NodeId;
use quorate_base::{Millis, Time};
use quorate_node_admin::layers::WorkerState;
use quorate_protocol::peer_session::ClockReading;

/// Returns a reading of this node's clocks with the agreed wall time.
#[inline]
pub(super) fn read(worker: &mut WorkerState, now: Time) -> Time {
    let own = worker.cx.links.node;
    let nodes = worker.cx.topology.cluster_map().map_or(worker.cx.links.nodes.len(), |map| {
        let others = map.nodes.iter().filter(|(id, member)| **id != own && member.weight > 0);
        // A founder's clock is one of those on its list, although it is the only member so far.
        (1 + others.count()).max(map.founding_nodes as usize)
    });
    if !worker.cx.clock.is_agreed() {
        let voters = match worker.cx.topology.cluster_map() {
            Some(map) if map.is_founding() => Vec::new(),
            Some(map) => quorate_node_router::routes::voters_of(worker, map.meta).to_vec(),
            None => worker.cx.links.nodes.clone(),
        };
        worker.cx.clock.set_voters(own, voters);
    }
    worker.cx.clock.read(now, nodes)
}

pub(super) fn on_reading(worker: &mut WorkerState, node: NodeId, reading: ClockReading) {
    if is_gateway(worker, node) {
        worker.cx.clock.on_peer_down(node);
    } else {
        worker.cx.clock.on_reading(node, reading);
    }
}

pub(super) fn on_agreed_time(worker: &mut WorkerState, node: NodeId, wall: Millis) {
    // A gateway counts its own clock.
    if !is_gateway(worker, node) {
        worker.cx.clock.on_agreed_time(wall, worker.cx.turn.latest.mono);
    }
}

fn is_gateway(worker: &WorkerState, node: NodeId) -> bool {
    let member = worker.cx.topology.cluster_map().and_then(|map| map.nodes.get(&node));
    member.is_some_and(|it| it.weight == 0)
}
