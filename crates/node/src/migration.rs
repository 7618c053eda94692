//! A shard hands keys over to another while both serve.
//!
//! ```text
//! source.rs  the shard that has the keys, and how a handover goes
//! target.rs  the shard that is to have them, and whether a shard serves what it is asked for
//! ```

pub(crate) mod source;
pub(crate) mod target;

use crate::config::Config;
use crate::disk::Disk;
use crate::links::Links;
use crate::membership::members::Dynamic;
use crate::notify::events::Events;
use crate::shards::Shards;
use crate::topology::Topology;
use crate::turn::Turn;
use crate::worker::command::Commands;

/// Changes which keys a shard owns, and applies the deliveries of a migration at its target.
pub(crate) struct Migrator<'a> {
    pub(crate) config: &'a Config,
    pub(crate) commands: &'a Commands,
    pub(crate) topology: &'a Topology,
    pub(crate) disk: &'a Disk,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) links: &'a Links,
    pub(crate) events: &'a mut Events,
    pub(crate) dynamic: &'a mut Option<Box<Dynamic>>,
}
