//! The part of a status report on unfinished work.

use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use serde::{Deserialize, Serialize};

/// Unfinished work, and its age.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Wait {
    /// The shard; of a migration, the target.
    pub shard: ShardId,
    /// What is unfinished.
    pub work: Work,
    /// The node that has to do it.
    pub node: NodeId,
    /// The age of the oldest entry that waits or, for a migration, the time since any has progressed.
    pub for_ms: Millis,
}

/// The kinds of [`Wait`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Work {
    /// A follower has not stored its leader's entries durably.
    Replication,
    /// A leader's entries are not committed.
    Commit,
    /// A replica has not applied committed entries.
    Apply,
    /// Keys are moving to the shard.
    Migration,
    /// A value from a newer release.
    #[default]
    #[serde(other)]
    Unknown,
}
