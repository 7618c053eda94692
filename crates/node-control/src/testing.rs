//! The recording host of this layer, for its tests and those of the layers above.

use crate::control::Control;
use crate::host::ControlHost;
use crate::rollout::Sequel;
use quorate_cluster::ClusterMap;
use quorate_node_context::record_calls;
use quorate_node_context::testing::Recorder;
use quorate_node_executor::executor::Executor;
use quorate_node_replica::replicas::Replicas;
use quorate_node_router::router::Router;

impl<S> ControlHost for Recorder<Replicas, Executor, Router, Control, S> {
    record_calls! {
        questions {}
        events {
            on_cluster_check();
            on_map_received(&ClusterMap);
            on_keys_moved();
            on_map_applied();
            on_space_restricted();
            on_rolled_out(Sequel);
        }
    }
}
