//! Nodes, replicas and shards that come and go while the cluster runs.
//!
//! ```text
//! members.rs   the cluster map, and a node that becomes part of a cluster
//! hosting.rs   which nodes have replicas of a shard     absent.rs   a shard that this node has none of
//! scheduler.rs   replicas and leaderships move            recovery.rs a majority is gone for good
//! founding.rs  new shards                               map_repair.rs  the meta group has lost the map
//! scheduler/sizing.rs    when shards are split and merged         scheduler/split_point.rs  where to cut one
//! ```

pub(crate) mod absent;
pub(crate) mod founding;
pub(crate) mod hosting;
pub(crate) mod map_repair;
pub(crate) mod members;
pub(crate) mod recovery;

use crate::config::Config;
use crate::links::Links;
use crate::membership::members::Dynamic;
use crate::protocol::ids::WorkerId;
use crate::shards::Shards;
use crate::topology::Topology;
use crate::turn::Turn;

/// Reads and changes the cluster map, creates replicas and announces their leaders.
pub(crate) struct Membership<'a> {
    pub(crate) id: WorkerId,
    pub(crate) config: &'a Config,
    pub(crate) topology: &'a Topology,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) links: &'a mut Links,
    pub(crate) dynamic: &'a mut Option<Box<Dynamic>>,
}
