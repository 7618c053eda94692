//! Eventual shards in a cluster: each replica executes requests independently and merges the writes
//! of the others.
//!
//! ```text
//!  client     its node, with a replica                       another replica
//!    │ INCR n    │ executes, logs, syncs                        │
//!    ├──────────▶│                                              │
//!    │◀─ :1 ─────┼── the batch ────────────────────────────────▶│ merges, logs, syncs
//!    │           │◀── has ──────────────────────────────────────┤
//!    │           │◀── a batch that has seen it ─────────────────┤ its next write, or a statement
//!    │           │ once all have: the change is stable          │
//! ```
//!
//! Each replica has a local log without consensus (`quorate_log::LocalLog`), so requests, the
//! journal and flushes work as in any other shard. `quorate_data::eventual` has the CRDT merge
//! rules, and `cluster/src/replica_sets.rs` the membership.
//!
//! | state | handler, in `eventual/handler/` | topic |
//! |---|---|---|
//! | `streams.rs` | `streams.rs` | batch streams between replicas |
//! | `progress.rs` | `streams.rs` | whether another replica has stalled |
//! | `stranded.rs` | `streams.rs` | whether it lacks batches that no backlog has |
//! | | `hosting.rs` | the lifecycle of the local replica |
//! | `nearest.rs` | `nearest.rs` | the replica that gets this node's requests, and what it must have seen |
//! | `delivery.rs` | `migration.rs` | migration of keys between shards |
//! | `scrub.rs` | `scrub.rs` | detecting divergence between replicas |
//! | `cache.rs` | `cache.rs` | which replica evicts, and the reads of the others |
//! | | `memory.rs` | the memory limit for unstable changes |
//! | | `report.rs` | lag, conflicts, WAIT |

pub mod access;
pub mod cache;
pub mod delivery;
pub mod handler;
pub mod loss;
pub mod nearest;
pub mod progress;
pub mod scrub;
pub mod stranded;
pub mod streams;

use crate::eventual::cache::CacheRole;
use crate::eventual::delivery::Deliveries;
use crate::eventual::loss::Loss;
use crate::eventual::nearest::Nearest;
use crate::eventual::scrub::Scrub;
use crate::eventual::stranded::Stranded;
use crate::eventual::streams::Streams;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis};
use quorate_cluster::replica_sets::ReplicaSet;
use quorate_data::eventual::{ReplicaId, VersionVector};
use quorate_protocol::peer::eventual::Batch;
use std::collections::{BTreeMap, VecDeque};

/// A node's state for an eventual shard, whether or not it hosts a replica.
#[derive(Debug, Default)]
pub struct EventualShard {
    /// The last replica set seen in the cluster map, which omits shards that are over.
    pub copies: ReplicaSet,
    pub nearest: Nearest,
    pub deliveries: Deliveries,
    /// The local replica, once it has data.
    pub(crate) own: Option<LocalReplica>,
    /// The streams of a replica that is suspended. Its peers cannot tell, and keep their ends.
    pub(crate) suspended: Option<(ReplicaId, Streams)>,
    /// What the local replica knows of its peers while it cannot serve.
    pub(crate) loss: Loss,
    /// The epoch and time of the last change requested from the meta group.
    pub(crate) last_request: Option<(u64, Millis)>,
}

/// The state of the local replica, other than its log and data.
#[derive(Debug, Default)]
pub struct LocalReplica {
    pub(crate) id: ReplicaId,
    /// Whether it executes requests.
    pub(crate) is_open: bool,
    /// The version vector that is on disk, as of entry `durable_index`.
    pub durable: VersionVector,
    pub(crate) durable_index: Index,
    /// Version vectors that become durable when the log commits their index.
    unsynced: VecDeque<(Index, VersionVector)>,
    pub(crate) streams: Streams,
    pub(crate) stranded: Stranded,
    pub scrub: Scrub,
    pub(crate) cache: CacheRole,
    /// The last observed epoch of its roster.
    pub(crate) epoch: u64,
    /// How many unstable changes fit in memory; set only once there are many.
    pub(crate) changes_max: Option<u64>,
    /// When stable changes were last compacted.
    pub(crate) compacted_at: Millis,
    /// When it may ask the others for statements again.
    pub(crate) asks_at: Millis,
    pub(crate) leaving: Option<Leaving>,
    /// When it last offered its writes, after it ceased to be a member.
    pub(crate) offered_at: Option<Millis>,
    /// When this retired replica last saw a reason to keep the shard's second copy.
    awaited_successor_at: Option<Millis>,
    /// Former members whose offers are answered once the log commits this index.
    pub(crate) offers: BTreeMap<NodeId, Index>,
    /// The sender, epoch and batches of an offer that waits for the disk.
    pub(crate) waiting_offer: Option<(NodeId, u64, Vec<Batch>)>,
    /// The version vectors that gateways on other nodes wait for.
    pub(crate) awaited: BTreeMap<NodeId, VersionVector>,
    /// The link and log index of the last version vector sent to each gateway.
    pub(crate) announced: BTreeMap<NodeId, (u64, Index)>,
}

/// The phase of a leaving replica.
#[derive(Debug)]
pub(crate) enum Leaving {
    /// It serves until this time, so that gateways can switch replicas without losing a reply.
    Open(Millis),
    /// It has logged its last write at this index, and waits until this time for all others to have it.
    Closed(Index, Millis),
}

impl EventualShard {
    /// The replica on this node answers one of this node's requests, which may show all that it has on disk.
    pub fn note_local_answer(&mut self, node: NodeId) {
        if let Some(own) = &self.own {
            self.nearest.on_seen(node, &own.durable);
        }
    }
}

impl LocalReplica {
    /// Creates a replica whose log is committed up to `index`, with version vector `seen`.
    pub(crate) fn new(id: ReplicaId, index: Index, seen: &VersionVector) -> Self {
        Self { id, durable: seen.clone(), durable_index: index, ..Self::default() }
    }

    /// Records that the version vector at log index `last` is `seen`.
    pub(crate) fn note_logged(&mut self, last: Index, seen: &VersionVector) {
        if last > self.unsynced.back().map_or(self.durable_index, |(index, _)| *index) {
            self.unsynced.push_back((last, seen.clone()));
        }
    }

    /// Records the commit index. Returns true if the durable index advanced.
    pub(crate) fn note_commit(&mut self, commit: Index) -> bool {
        let before = self.durable_index;
        while let Some(synced) = self.unsynced.pop_front_if(|(index, _)| *index <= commit) {
            (self.durable_index, self.durable) = synced;
        }
        self.durable_index > before
    }
}
