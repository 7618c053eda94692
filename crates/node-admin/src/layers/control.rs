//! Passes the control layer's events to the layers above it.

use crate::commands::{byzantine, sentinel};
use crate::layers::{AllLayers, WorkerState};
use quorate_cluster::ClusterMap;
use quorate_data::watchers::Changes;
use quorate_node_control::host::ControlHost;
use quorate_node_control::rollout::Sequel;
use quorate_node_router::transactions::recovery::settle_after_definitions;
use quorate_node_session::byzantine::search::on_swapped;
use quorate_node_session::clients::outage;
use quorate_node_session::databases::handler::tick_databases;
use quorate_node_session::definitions::{follow_map_functions, reply_to_change};
use quorate_node_session::notify::pubsub::end_forbidden_subscriptions;
use quorate_node_session::notify::tracking::handler::on_changes;
use quorate_node_session::routing::staleness;
use quorate_node_session::users::handler;
use quorate_node_session::watched_links;

impl ControlHost for AllLayers {
    fn on_cluster_check(worker: &mut WorkerState) {
        tick_databases(worker);
        byzantine::tick(worker);
        staleness::tick(worker);
        handler::tick(worker);
        // A quorum can come or go without news from any peer.
        sentinel::announce(worker);
        watched_links::review(worker, worker.admin.masters.values().next().copied());
    }

    fn on_map_received(worker: &mut WorkerState, map: &ClusterMap) {
        quorate_node_session::byzantine::spaces::follow_map(worker, map);
        follow_map_functions(worker, &map.functions);
    }

    fn on_keys_moved(worker: &mut WorkerState) {
        // The next command must not overtake one that took the old route.
        worker.sessions.clients.wait_for_all();
    }

    fn on_map_applied(worker: &mut WorkerState) {
        tick_databases(worker);
        // A new member may never be linked.
        outage::watch_missing_links(worker);
    }

    fn on_space_restricted(worker: &mut WorkerState) {
        worker.cx.functions.reset_variables();
        if !worker.cx.topology.dynamic_map().rule_index.restricts(worker.cx.links.node) {
            return;
        }
        worker.cx.metrics.slow_log.clear();
        worker.sessions.clients.denials.clear();
        end_forbidden_subscriptions(worker);
        // Client-side caches get no further invalidations of the space's keys here.
        on_changes(worker, Changes { all: true, ..Changes::default() });
    }

    fn on_rolled_out(worker: &mut WorkerState, sequel: Sequel) {
        match sequel {
            Sequel::Change(conn, reply_id, answer) => {
                reply_to_change(worker, conn, reply_id, &answer);
            }
            Sequel::Swapped(conn, reply_id) => on_swapped(worker, conn, reply_id),
            Sequel::Settle(id) => settle_after_definitions(worker, id),
        }
    }
}
