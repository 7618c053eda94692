//! Damaged replicas: the log does not match the table, or either is corrupt or unreadable.
//!
//! If other nodes have the shard, the replica is discarded and restored from a snapshot
//! (`replication/snapshot.rs`). Otherwise, a replica whose replay succeeded serves what it can
//! read. One whose replay failed is *unserved*: its data is left untouched and commands on it get
//! an error, while the node's other shards keep working.
//!
//! Individual reads need not handle this. The keyspace records the failure
//! ([`Keyspace::take_damage`](quorate_data::Keyspace::take_damage)), and the worker checks after
//! each use of the shard.

use crate::protocol::event::Effect;
use quorate_base::ShardId;
use quorate_data::keyspace::effects::ReplayError;

/// What is known of a shard's damage.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// The damage has been logged.
    pub(crate) told: bool,
    /// Why its keys are not served.
    pub(crate) unserved: Option<String>,
}

impl Damage {
    /// Marks a shard as unserved, for a reason that has been logged.
    pub(crate) fn unserved(why: String) -> Self {
        Self { told: true, unserved: Some(why) }
    }

    #[inline]
    pub(crate) fn is_unserved(&self) -> bool {
        self.unserved.is_some()
    }
}

/// Builds the log message for a shard that fails to replay at startup.
pub(crate) fn at_start(shard: ShardId, error: &ReplayError, has_peers: bool) -> Effect {
    let then = if has_peers {
        "This node lost its replica and will rebuild it from the other nodes"
    } else {
        "There is no other replica: the shard is left untouched and commands on its keys are \
         rejected, while other keys are served. Keep a copy of the data directory, and restore a \
         backup"
    };
    Effect::Damage(format!("shard {shard} is damaged: {error}. {then}. Check the disk"))
}
