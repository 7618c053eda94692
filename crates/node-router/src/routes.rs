//! The route of each shard, which all workers of a node share.
//!
//! Any node serves any key by forwarding, so a redirect is only an optimization. It goes only to
//! cluster-aware clients: those that fetched the slot map or sent READONLY, READWRITE or ASKING.
//! `ASK` is never needed, because a moving shard has one leader at any time.
//!
//! A client's map has one leader per hash slot, but each space can have a different one. The map
//! therefore shows the default space, and only its keys are redirected; otherwise the spaces would
//! overwrite each other's routes.
//!
//! # No loops
//!
//! A node redirects only to a node that announced itself as leader of some term. A former leader
//! that redirects knows a later term. Terms thus increase along a chain of redirects, which ends at
//! the newest leader. If the leader is unknown, disconnected or unreachable for clients, the
//! command is forwarded.

use crate::forwarding::pump_requests;
use crate::host::{HasRouter, RouterHost};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::SpaceKind;
use quorate_node_context::stack::Stack;
use quorate_protocol::message::{Message, Route};

/// Broadcasts a home shard's route to the other workers if it has changed.
pub(crate) fn note_route(worker: &mut Stack<impl HasRouter>, shard: ShardId) {
    let leader = worker.replicas.shards.leader_of(shard);
    let replica = worker.replicas.shards.replica(shard);
    let now = (leader, replica.locations.since());
    if worker.router.shards[shard].routed == now {
        return;
    }
    worker.router.shards[shard].routed = now;
    let voters = replica.locations.members.voters.clone();
    let route = Route { leader, replicas: replica.locations.all().collect(), voters };
    worker
        .cx
        .turn
        .broadcast(&worker.cx.topology, &|| Message::Route { shard, route: route.clone() });
    worker.router.routes.insert(shard, route);
}

/// Returns the shard's leader, if reachable.
pub fn route_to(worker: &Stack<impl HasRouter>, shard: ShardId) -> Option<NodeId> {
    let leader = worker.router.routes.get(&shard)?.leader?;
    let here = leader == worker.cx.links.node || worker.cx.links.is_up(leader);
    here.then_some(leader)
}

/// Whether the node is on the serving side of any partition: it reaches a majority of the voters of the
/// cluster map, or of most shards of the default space. Members without such votes do not count.
pub fn is_in_majority(worker: &Stack<impl HasRouter>) -> bool {
    let links = &worker.cx.links;
    let Some(map) = worker.cx.topology.cluster_map().filter(|map| map.nodes.len() > 1) else {
        return !worker.cx.topology.in_cluster() || links.has_quorum();
    };
    let reaches = |shard: &ShardId| reaches_voters(worker, *shard);
    let default = worker.replicas.shards.db.map().space_of(b"");
    !links.is_turned_away()
        && (reaches(&map.meta)
            || 2 * default.shards().filter(reaches).count() > default.count() as usize)
}

/// Whether this node has links with a majority of the voters of the cluster map, or of a static cluster.
pub fn reaches_map_voters(worker: &Stack<impl HasRouter>) -> bool {
    match worker.cx.topology.cluster_map() {
        Some(map) => reaches_voters(worker, map.meta),
        None => worker.cx.links.has_quorum(),
    }
}

/// Whether this node reaches a majority of a strong shard's voters, or a replica of an eventual one.
pub fn can_serve(worker: &Stack<impl HasRouter>, shard: ShardId) -> bool {
    let links = &worker.cx.links;
    let Some(map) = worker.cx.topology.cluster_map() else { return is_in_majority(worker) };
    match worker.cx.topology.kind(shard) {
        SpaceKind::Eventual => map
            .copies
            .get(&shard)
            .into_iter()
            .flat_map(quorate_cluster::replica_sets::ReplicaSet::members)
            .any(|it| it.state.writes() && links.reaches(it.node)),
        SpaceKind::Strong => reaches_voters(worker, shard),
    }
}

fn reaches_voters(worker: &Stack<impl HasRouter>, shard: ShardId) -> bool {
    let voters = voters_of(worker, shard);
    2 * voters.iter().filter(|it| worker.cx.links.reaches(**it)).count() > voters.len()
}

/// Returns the voters of a strong shard, as far as this worker knows them.
pub fn voters_of(worker: &Stack<impl HasRouter>, shard: ShardId) -> &[NodeId] {
    worker.router.routes.get(&shard).map_or(&[], |route| &route.voters)
}

/// Announces a shard's route, and sends its requests on, if its leader has changed.
#[inline]
pub fn follow_leader(worker: &mut Stack<impl RouterHost>, shard: ShardId) {
    note_route(worker, shard);
    let now = (worker.replicas.shards.leader_of(shard), worker.replicas.shards.may_execute(shard));
    let route = &mut worker.router.shards[shard];
    if route.last_leader != now {
        route.last_leader = now;
        route.gateway.clear_backoff();
        pump_requests(worker, shard);
    }
}

/// Sends a shard's unanswered requests again, after the local replica has dropped them.
pub fn resend_requests(worker: &mut Stack<impl RouterHost>, shard: ShardId) {
    worker.router.shards[shard].gateway.rewind(worker.cx.turn.now.mono);
    pump_requests(worker, shard);
}
