//! Online migration of keys between shards.
//!
//! ```text
//! source.rs    the protocol, and the source's side of it
//! driver.rs    advances the migrations of the shards that this worker leads
//! target.rs    the target's side, and the check that a shard owns a request's keys
//! precheck.rs  the search for keys that would block a migration
//! cancel.rs    how both sides cancel one
//! ```

pub mod cancel;
pub mod driver;
pub mod ownership;
pub mod precheck;
pub mod source;
pub mod target;

use crate::executor::ShardWork;
use quorate_base::ShardId;
use quorate_cluster::config::Config;
use quorate_node_context::command::Commands;
use quorate_node_context::disk::Disk;
use quorate_node_context::events::Events;
use quorate_node_context::links::Links;
use quorate_node_context::per_shard::PerShard;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;
use quorate_node_replica::shards::Shards;
use std::collections::BTreeSet;

/// Changes which keys a shard owns, and applies the deliveries of a migration at its target.
pub struct Migrator<'a> {
    pub(crate) config: &'a Config,
    pub(crate) commands: &'a Commands,
    pub(crate) topology: &'a Topology,
    pub(crate) disk: &'a Disk,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) work: &'a mut PerShard<ShardWork>,
    pub(crate) links: &'a Links,
    pub(crate) events: &'a mut Events,
    pub(crate) hurried: &'a mut BTreeSet<ShardId>,
}
