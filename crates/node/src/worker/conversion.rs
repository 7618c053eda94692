//! Turns a standalone node into the first of a cluster, once nothing is in flight.

use crate::worker::messages::on_message;
use quorate_cluster::config::Cluster;
use quorate_node_admin::layers::WorkerState;
use quorate_node_context::links::Links;
use quorate_node_context::topology::Topology;
use quorate_node_replica::eventual::handler::follow_replica_sets;
use quorate_node_replica::hosting::lifecycle::{hosting, leave};
use quorate_node_session::dispatch::jobs::restart_waits;
use std::sync::Arc;

/// Makes this node the first of a cluster. All its workers must be quiescent.
pub(crate) fn on_convert(worker: &mut WorkerState, cluster: Cluster) {
    let Some(map) = &cluster.map else { return };
    assert!(!worker.cx.topology.in_cluster(), "only a standalone node is converted");
    let places = map.places();
    restart_waits(worker);
    let mut config = (*worker.cx.config).clone();
    (config.map, config.spaces) = (places.clone(), map.space_settings());
    config.cluster = Some(cluster);

    worker.cx.topology = Topology::new(worker.cx.id, &config);
    worker.cx.links = Links::new(worker.cx.id, &config);
    worker.cx.config = Arc::new(config);
    let early = worker.control.on_converted();
    worker.replicas.become_replicated();
    worker.replicas.shards.db.set_map(places);
    let first_new = worker.replicas.shards.id_count();
    hosting(worker).fill_absent(first_new);
    follow_replica_sets(worker);
    for shard in worker.replicas.shards.ids() {
        if worker.replicas.shards.get(shard).is_none() || !worker.replicas.shards.hosts(shard) {
            continue;
        }
        if worker.cx.topology.cluster_map().is_none_or(|map| map.is_in_use(shard)) {
            worker.replicas.shards.mark_ready(shard);
        } else {
            // The shard belongs to an unused database.
            leave(worker, shard);
        }
    }
    if let Some(meta) = worker.replicas.shards.meta_here() {
        hosting(worker).found_shard(meta, None);
    }
    worker.sessions.on_converted(&worker.cx.config);
    for (from, message) in early {
        on_message(worker, from, message);
    }
}
