//! The migration protocol, which moves keys from a source shard to a target while both serve.
//!
//! The cluster map lists the migrations (`cluster/src/layout.rs`), and the source's leader drives each.
//! It sends ordinary requests to the target, so they are routed to its leader, committed there and
//! executed once. Each side records its state in its log (`data/src/keyspace/slot_ownership.rs`).
//!
//! ```text
//!  source                                            target
//!   │ begin: an attempt, a random number                │ Incoming: drops earlier attempts' keys,
//!   ├──────────────────────────────────────────────────▶│ and rejects their pieces from now on
//!   │ once the target has as many replicas:             │
//!   │ the keys in the order of their places; those that │
//!   │ change afterwards are sent again                  │
//!   ├──────────────────────────────────────────────────▶│ stores them, invisible to clients
//!   │ little is left, and the replicas are still there: │
//!   │ Sealed. Requests for these keys wait from now on  │
//!   │ that is committed: the last changes               │
//!   ├──────────────────────────────────────────────────▶│ Opened: it serves
//!   │ Given: waiting requests are redirected            │
//!   ├── the migration is complete ───▶ meta group       │
//!   │ deletes the migrated keys incrementally           │
//! ```
//!
//! # Why exactly one shard serves each key
//!
//! The target opens only its current attempt, and its log orders attempts. The source sends the
//! last piece only after that attempt's seal is committed, and only from the leader that proposed
//! the seal, which has seen every change since the attempt began. A later leader that finds a seal
//! does not know how far the attempt got, so it begins another. If the target replies that the keys
//! are open, they are given. Otherwise the old attempt can never be opened, and the seal is lifted,
//! without waiting for the deletion of the keys that it has sent.
//! A deposed leader may begin attempts too; that costs time, but it cannot commit a seal.
//!
//! A replica that is recovered by force may have missed a seal, so it makes one before it serves.
//!
//! A request that preceded the seal is answered from the request record. A redirected request was
//! not executed here and never will be, because every later leader has the seal.
//!
//! `node-replica/src/eventual/handler/migration.rs` adapts the protocol to eventual shards, which have no leaders.
//!
//! # Big values
//!
//! No piece is much larger than `PIECE_BYTES`, so other requests can interleave on both sides. A
//! larger value is sent in several pieces, and concurrent changes to it follow element by element
//! (`data/src/keyspace/change_tracker.rs`). Only the latest changes remain to be sent after the
//! seal. A value that is repeatedly overwritten is sent once, after the seal. Pieces grow only if a
//! migration would otherwise take long (`source/pace.rs`).

pub mod lock_drain;
pub mod pace;

use crate::migration::cancel::Fence;
use crate::migration::source::lock_drain::LockDrain;
use crate::migration::source::pace::Pace;
use quorate_base::{Index, Millis, ShardId};
use quorate_data::db::migration::Unmergeable;
use quorate_data::place::{Migration, Part};
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::PendingRequest;
use quorate_resp::Proto;
use std::collections::BTreeMap;

/// After this many rounds without a new minimum of pending changes, the source seals regardless.
pub const ROUNDS_MAX: u32 = 8;

/// Migrated keys that the source deletes at a time.
/// At the bound: the rest waits until clients are served.
pub(crate) const DROP_KEYS_MAX: usize = 500;

/// The retry interval for reporting a completed or cancelled migration to the meta group.
pub const REPEAT_MS: Millis = 2_000;

/// The leader seals keys only after it has known of the migration for this long. By then the other
/// nodes know of it too, and keep their pipelines in order (`node-router/src/transactions/resharded.rs`).
pub(crate) const NOTICE_MS: Millis = 500;

/// The delay before a new attempt, after an eventual target has rejected one.
pub(crate) const REST_MS: Millis = 500;

/// The target's reply codes. They fill the two low bits; the other bits hold a key count.
pub(crate) const AGAIN: u64 = 0;
pub(crate) const TAKEN: u64 = 1;
pub(crate) const READY: u64 = 2;
pub(crate) const OPENED: u64 = 3;

/// [`AGAIN`] from a target that has recorded the attempt, and is deleting the keys of earlier ones.
pub(crate) const CLEARING: u64 = AGAIN + 4;

/// A migration attempt that this node drives. A new leader starts its own.
#[derive(Debug)]
pub struct OutgoingMigration {
    pub(crate) migration: Migration,
    pub(crate) attempt: u64,
    /// The target has accepted the attempt.
    pub(crate) begun: bool,
    /// The place from which keys are still to be sent.
    pub(crate) from: Option<u64>,
    pub(crate) pace: Pace,
    pub(crate) draft: Option<Draft>,
    /// The fewest pending changes after any round since all keys were sent and the target was
    /// ready. `rounds` counts the rounds that did not lower it.
    pub(crate) least: usize,
    pub(crate) rounds: u32,
    /// Whether a piece is in flight. `requested_at` is the time of the last one.
    pub(crate) waits: bool,
    pub(crate) requested_at: Millis,
    /// The target has enough replicas.
    pub(crate) ready: bool,
    pub(crate) drain: LockDrain,
    /// The index of the seal, which was proposed at `sealed_at`.
    pub(crate) sealed: Option<Index>,
    pub(crate) sealed_at: Millis,
}

/// A piece that is being gathered. One turn scans a bounded number of keys, or reads one page of a big
/// value. A piece of `factor` times the size takes that many scans, and all pages that fit.
pub struct Draft {
    pub(crate) factor: usize,
    pub(crate) scans: usize,
    pub(crate) items: Vec<u8>,
}

impl Draft {
    pub fn new(factor: usize) -> Self {
        Self { factor, scans: 0, items: Vec::new() }
    }
}

impl std::fmt::Debug for Draft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes after {} of {} scans", self.items.len(), self.scans, self.factor)
    }
}

/// A request that waits for sealed keys.
#[derive(Debug)]
pub struct ParkedRequest {
    pub(crate) request: PendingRequest,
    pub(crate) proto: Proto,
    pub(crate) body: Body,
    /// It also names keys that are not sealed, on which later requests do not wait for it.
    pub(crate) has_other_keys: bool,
}

/// The in-memory migration state of a shard's leader.
#[derive(Debug, Default)]
pub struct Moves {
    pub outgoing: Option<Box<OutgoingMigration>>,
    pub(crate) parked: Vec<ParkedRequest>,
    /// The cursor for deleting migrated keys: migration id and place.
    pub(crate) tidying: (u64, u64),
    /// The last completed migration reported to the meta group, and when.
    pub(crate) announced: (u64, Millis),
    /// By incoming migration, the cursor for deleting an earlier attempt's keys: attempt and place.
    pub(crate) clearing: BTreeMap<u64, (u64, u64)>,
    /// Migrations up to this id may be sealed from this time; see [`NOTICE_MS`].
    pub(crate) notice: (u64, Millis),
    /// The earliest start of the next attempt; see [`REST_MS`].
    pub(crate) rests_until: Millis,
    /// The replica has led since it started or was recovered by force.
    pub has_led: bool,
    /// The key at which attempts fail.
    pub blocker: Option<Blocker>,
    /// By migration id.
    pub(crate) fences: BTreeMap<u64, Fence>,
}

impl Moves {
    /// Whether an attempt of this migration is in progress.
    pub(crate) fn is_sending(&self, id: u64) -> bool {
        self.outgoing.as_ref().is_some_and(|outgoing| outgoing.migration.id == id)
    }

    /// Returns the keys that new transactions may not lock, because a seal waits for their locks.
    pub(crate) fn draining(&self, now: Millis) -> Option<&Part> {
        let outgoing = self.outgoing.as_ref().filter(|it| it.drain.is_active(now))?;
        Some(&outgoing.migration.part)
    }
}

/// A key that the eventual target of a migration rejects.
#[derive(Debug)]
pub struct Blocker {
    pub(crate) migration: u64,
    pub(crate) target: ShardId,
    pub(crate) what: Unmergeable,
    /// The wall-clock time at which this leader first met it.
    pub(crate) since: Millis,
    pub(crate) place: u64,
}
