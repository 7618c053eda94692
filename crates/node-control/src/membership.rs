//! Adding and removing nodes, replicas and shards at run time.
//!
//! ```text
//! members.rs     the cluster map
//! founding.rs    creating shards; ended_shards.rs removes them
//! recovery.rs    recovering from the permanent loss of a majority
//! map_repair.rs  restoring a map that the meta group has lost
//! ```

pub mod ended_shards;
pub mod founding;
pub mod map_repair;
pub mod members;
pub mod recovery;
mod stalled_seals;

use crate::membership::members::MembershipState;
use quorate_base::ids::NodeId;
use quorate_node_context::links::Links;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;
use quorate_node_replica::shards::Shards;

/// Reads and changes the cluster map, creates replicas and announces their leaders.
pub struct Membership<'a> {
    pub(crate) topology: &'a Topology,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) meta_leader: &'a mut Option<NodeId>,
    pub(crate) links: &'a mut Links,
    pub(crate) dynamic: &'a mut Option<Box<MembershipState>>,
}
