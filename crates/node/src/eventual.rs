//! Eventual shards in a cluster: each copy executes what comes to it, and copies merge what they did.
//!
//! ```text
//!  client     its node, with a copy                          another copy
//!    │ INCR n    │ executes, logs, syncs                        │
//!    ├──────────▶│                                              │
//!    │◀─ :1 ─────┼── the batch ────────────────────────────────▶│ merges, logs, syncs
//!    │           │◀── has ──────────────────────────────────────┤
//!    │           │◀── a batch that has seen it ─────────────────┤ its next write, or a statement
//!    │           │ once all have said so: the change settles    │
//! ```
//!
//! A copy is a replica whose log agrees with nobody (`quorate_log::LocalLog`), so requests, the journal and
//! flushes go as in any other shard. How batches merge is in `quorate_data::eventual`, and which copies there
//! are in `cluster/replica_sets.rs`.
//!
//! | part | the worker's side, in `worker/eventual/` | what it is about |
//! |---|---|---|
//! | `streams.rs` | `streams.rs` | batches on their way between copies |
//! | `progress.rs` | `streams.rs` | whether another replica has stalled |
//! | | `hosting.rs` | a copy begins, serves, leaves, or is retired |
//! | `nearest.rs` | `nearest.rs` | which copy gets this node's requests, so that no client goes back in time |
//! | | `sessions.rs` | which shards a connection has used |
//! | `tokens.rs` | `tokens.rs` | the same from node to node: `QUORATE SEEN` and `AFTER` |
//! | `delivery.rs` | `eventual/handler/migration.rs` | keys that go from shard to shard |
//! | `scrub.rs` | `scrub.rs` | whether copies hold the same |
//! | `cache.rs` | `cache.rs` | which replica evicts, and the reads of the others |
//! | | `memory.rs` | how much a copy may keep for others |
//! | | `eventual/handler/refusals.rs` | commands that need agreement |
//! | | `report.rs` | lag, conflicts, WAIT |

mod access;
pub(crate) mod cache;
pub(crate) mod delivery;
pub(crate) mod handler;
pub(crate) mod nearest;
pub(crate) mod progress;
pub(crate) mod scrub;
pub(crate) mod streams;
pub(crate) mod tokens;

use crate::cluster::replica_sets::Copies;
use cache::CacheRole;
use delivery::Courier;
use nearest::Nearest;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis};
use quorate_data::eventual::{ReplicaId, VersionVector};
use scrub::Scrub;
use std::collections::{BTreeMap, VecDeque};
use streams::Streams;

/// What a node has for an eventual shard, with a copy of it or without.
#[derive(Debug, Default)]
pub(crate) struct EventualShard {
    /// As the cluster map listed them last: it does not list those of a shard that is over.
    pub(crate) copies: Copies,
    pub(crate) nearest: Nearest,
    pub(crate) courier: Courier,
    /// The copy here, once it has data.
    pub(crate) own: Option<LocalReplica>,
    /// In which epoch the meta group was last asked for a change, and when.
    pub(crate) asked: Option<(u64, Millis)>,
}

/// A copy at this node, beside its log and its data.
#[derive(Debug, Default)]
pub(crate) struct LocalReplica {
    pub(crate) id: ReplicaId,
    /// It executes requests.
    pub(crate) is_open: bool,
    /// What it has on disk, and up to which entry that is.
    pub(crate) durable: VersionVector,
    pub(crate) durable_index: Index,
    /// What it will have there once its log is committed so far.
    unsynced: VecDeque<(Index, VersionVector)>,
    pub(crate) streams: Streams,
    pub(crate) scrub: Scrub,
    pub(crate) cache: CacheRole,
    /// The epoch of its roster, as last looked at.
    pub(crate) epoch: u64,
    /// How many changes it has memory for, once it keeps many.
    pub(crate) changes_max: Option<u64>,
    /// When changes last settled.
    pub(crate) settled_at: Millis,
    /// When it may ask the others for statements again.
    pub(crate) asks_at: Millis,
    pub(crate) leaving: Option<Leaving>,
    /// While it is no copy any more: when it last offered what it has.
    pub(crate) offered_at: Option<Millis>,
    /// Former copies that are answered once the log is committed so far.
    pub(crate) offers: BTreeMap<NodeId, Index>,
    /// What the gateways of other nodes wait for.
    pub(crate) awaited: BTreeMap<NodeId, VersionVector>,
    /// What they were told last: over which link, and up to which entry.
    pub(crate) told: BTreeMap<NodeId, (u64, Index)>,
}

/// A copy on its way out.
#[derive(Debug)]
pub(crate) enum Leaving {
    /// It serves until then, so that gateways can turn to others without losing an answer.
    Open(Millis),
    /// It has logged its last write at this index.
    Closed(Index),
}

impl EventualShard {
    /// The replica on this node answers one of this node's requests, which may show all that it has on disk.
    pub(crate) fn note_local_answer(&mut self, node: NodeId) {
        if let Some(own) = &self.own {
            self.nearest.on_seen(node, &own.durable);
        }
    }
}

impl LocalReplica {
    /// One whose log is committed up to `index`, where it has applied `seen`.
    pub(crate) fn new(id: ReplicaId, index: Index, seen: &VersionVector) -> Self {
        Self { id, durable: seen.clone(), durable_index: index, ..Self::default() }
    }

    /// The log has come to `last`, with which `seen` is applied.
    pub(crate) fn note_logged(&mut self, last: Index, seen: &VersionVector) {
        if last > self.unsynced.back().map_or(self.durable_index, |(index, _)| *index) {
            self.unsynced.push_back((last, seen.clone()));
        }
    }

    /// The log is committed so far; true if more is on disk than before.
    pub(crate) fn note_commit(&mut self, commit: Index) -> bool {
        let before = self.durable_index;
        while let Some(synced) = self.unsynced.pop_front_if(|(index, _)| *index <= commit) {
            (self.durable_index, self.durable) = synced;
        }
        self.durable_index > before
    }
}
