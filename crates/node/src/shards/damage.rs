//! A copy of a shard whose stored bytes are of no use: the log does not fit the table, or one of
//! them makes no sense or cannot be read.
//!
//! Where other nodes have the shard, this copy is given up and comes anew from them
//! (`replication/snapshot.rs`). Where nobody has, a copy that replayed goes on with what can be read of
//! it. One that did not is *unserved*: commands for its keys get an error that says what to do,
//! nothing of it is changed, and the other shards of the node are served.
//!
//! Reading fails in many places. None of them has to see to this: the keyspace remembers it
//! ([`Keyspace::take_damage`](quorate_data::Keyspace::take_damage)), and the
//! worker asks whenever a shard was used.

use crate::protocol::event::Effect;
use quorate_base::ShardId;
use quorate_data::keyspace::effects::ReplayError;

/// What is known of a shard's damage.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// The node's log has it.
    pub(crate) told: bool,
    /// Why its keys are not served.
    pub(crate) unserved: Option<String>,
}

impl Damage {
    /// Of a shard that is not served for this reason, which the node's log has.
    pub(crate) fn unserved(why: String) -> Self {
        Self { told: true, unserved: Some(why) }
    }

    #[inline]
    pub(crate) fn is_unserved(&self) -> bool {
        self.unserved.is_some()
    }
}

/// What the log of a node says of a shard that it cannot replay when it starts.
pub(crate) fn at_start(shard: ShardId, error: &ReplayError, has_peers: bool) -> Effect {
    let then = if has_peers {
        "This node lost its part in that shard and gets it back from the other nodes"
    } else {
        "No other node has it: its keys are refused, all others are served, and nothing of it is \
         changed. Keep a copy of the data directory, and restore a backup"
    };
    Effect::Damage(format!("shard {shard} is damaged: {error}. {then}. Look after the disk"))
}
