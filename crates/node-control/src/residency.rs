//! Keeps the data of strict spaces inside their regions, and that of any space with regions off other disks.
//!
//! | where | job |
//! |---|---|
//! | `cluster/src/residency.rs` | the rules and their stages, in the cluster map |
//! | `node-context/src/links/fence.rs` | filters every message between nodes |
//! | `node-context/src/residency.rs` | rejects requests that would break a rule |
//! | `node-context/src/residency/exports.rs` | does the same for backups, RDB files and `REPLICAOF` |
//! | `node-executor/src/participant/records.rs` | keeps replies out of the logs of other spaces |
//! | `stages.rs` | does this node's part of each stage, and confirms it |
//! | `purge.rs` | removes a space's residue from replicas |
//! | `wipe.rs` | has the runtime remove it from files |

pub mod purge;
pub mod stages;
pub mod wipe;

use quorate_base::{Millis, ShardId};
use quorate_cluster::residency::Stage;
use quorate_protocol::ids::WorkerId;
use std::collections::{BTreeMap, BTreeSet};

/// A stage, and the map version at which it began. Rules that changed together share their rounds.
pub(crate) type Round = (Stage, u64);

/// A worker's progress with the rules that are not enforced yet.
#[derive(Debug, Default)]
pub(crate) struct Residency {
    /// The rounds that this node has not confirmed.
    rounds: BTreeMap<Round, Progress>,
    purge: purge::Purge,
    /// The round whose wipe the runtime is performing.
    wiping: Option<Round>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The workers that have done their part. Only the first worker hears of the others.
    done: BTreeSet<WorkerId>,
    /// The runtime has completed the round's wipe.
    is_wiped: bool,
    /// When the confirmation may be sent again.
    retry_at: Millis,
    search: Search,
    has_warned: bool,
}

/// The search of other databases for a rule's prefix.
#[derive(Clone, Copy, Debug, Default)]
enum Search {
    #[default]
    Due,
    Running,
    RetryAt(Millis),
    Clean,
}

impl Residency {
    /// Whether the local leader may add a replica. The new one's node may have confirmed its wipe already.
    pub(crate) fn may_seed(&self, shard: ShardId) -> bool {
        !self.purge.is_pending(shard)
    }
}
