//! What the control layer tells the layers above it.

use crate::control::Control;
use crate::rollout::Sequel;
use quorate_cluster::ClusterMap;
use quorate_node_context::stack::{Layers, Stack};
use quorate_node_router::host::{HasRouter, RouterHost};

/// Gives a function the control layer and those below it. Such a function never calls upward.
pub trait HasControl: HasRouter + Layers<Control = Control> {}

impl<L: HasRouter + Layers<Control = Control>> HasControl for L {}

/// The layers above the control layer. A call may execute commands, and so re-enter this layer.
pub trait ControlHost: HasControl + RouterHost {
    /// The periodic check of a dynamic cluster is due.
    fn on_cluster_check(worker: &mut Stack<Self>);

    /// The worker has a newer cluster map, which its shards do not follow yet.
    fn on_map_received(worker: &mut Stack<Self>, map: &ClusterMap);

    /// That map places some keys in other shards.
    fn on_keys_moved(worker: &mut Stack<Self>);

    /// The shards follow that map.
    fn on_map_applied(worker: &mut Stack<Self>);

    /// A residency rule now keeps a space's keys from this node.
    fn on_space_restricted(worker: &mut Stack<Self>);

    /// All linked nodes know a change of definitions, or the wait for them has timed out.
    fn on_rolled_out(worker: &mut Stack<Self>, sequel: Sequel);
}
