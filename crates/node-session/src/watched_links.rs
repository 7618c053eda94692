//! The peers whose failure a worker must notice quickly (`node-context/src/links/quiet.rs`).

use crate::host::HasSessions;
use quorate_base::ids::NodeId;
use quorate_cluster::replica_sets::ReplicaSet;
use quorate_node_context::stack::Stack;

/// Renews the lasting reasons to watch a link. `master` is the node that Sentinel clients are told.
pub fn review(worker: &mut Stack<impl HasSessions>, master: Option<NodeId>) {
    let Some(map) = worker.cx.topology.cluster_map() else {
        return;
    };
    let (links, shards, notifications) =
        (&mut worker.cx.links, &worker.replicas.shards, &worker.sessions.notifications);
    // An idle group sends no heartbeats, and a blocked client no requests.
    for shard in shards.ids().filter(|it| shards.hosts(*it) || worker.router.has_requests(*it)) {
        let eventual =
            map.copies.get(&shard).into_iter().flat_map(ReplicaSet::members).map(|it| it.node);
        eventual
            .chain(shards.members_of(shard))
            .chain(shards.leader_of(shard))
            .for_each(|node| links.watch(node));
    }
    if notifications.tracking.has_trackers() || worker.cx.swapping.is_pending() {
        links.watch_all();
    }
    if let Some(master) = master.filter(|_| notifications.pubsub.has_sentinel_subscribers()) {
        links.watch(master);
    }
    links.review();
}
