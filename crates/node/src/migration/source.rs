//! A shard hands keys over to another while both serve.
//!
//! The cluster map lists what is to be handed over (`cluster/layout.rs`). The leader of the shard
//! that gives drives it; what it sends are requests to the other shard like those of clients, so
//! they find its leader, are committed there, and execute once. Each side's log says how it stands
//! (`data/src/keyspace/slot_ownership.rs`).
//!
//! ```text
//!  who gives                                         who gets
//!   │ begin: an attempt, a random number                │ Incoming: copies of earlier attempts go,
//!   ├──────────────────────────────────────────────────▶│ what belongs to them is refused from now on
//!   │ once there are as many replicas there as here:    │
//!   │ the keys in the order of their places; those that │
//!   │ change behind that are sent again                 │
//!   ├──────────────────────────────────────────────────▶│ copies, which nobody sees
//!   │ little is left, and the replicas are still there: │
//!   │ Sealed. Requests for these keys wait from now on  │
//!   │ that is committed: the last changes               │
//!   ├──────────────────────────────────────────────────▶│ Opened: it serves
//!   │ Given: those who wait are told to go there        │
//!   ├── the cluster map may say so ──▶ meta group       │
//!   │ what is left goes, little by little               │
//! ```
//!
//! # Why no key is served by two, or by none
//!
//! *Who gets* opens only what comes of its present attempt, and its log orders attempts. *Who
//! gives* sends the last piece of an attempt only after a seal of that attempt was committed, by
//! the leader that proposed it, which has seen every change since the attempt began. A leader that
//! comes later and finds a seal does not know how far it went, so it begins another attempt. If the
//! answer is that the keys were opened, they are given. Else the old attempt never will be opened,
//! and the seal is lifted. A former leader that does not know it yet may begin attempts as well:
//! that costs time, but it gets no seal committed.
//!
//! A request that came before the seal is in the record of requests and is answered from there. One
//! that is sent on was not executed here, and will not be: whoever leads this shard has the seal.
//!
//! `eventual/handler/migration.rs` says how the same goes with eventual shards, which have no leaders.
//!
//! # Big values
//!
//! No piece has much more than [`PIECE_BYTES`], so that neither side works on one for long, and
//! other requests go between. A value with more goes over in several, and what changes of it
//! meanwhile follows element by element (`data/src/keyspace/change_tracker.rs`). What is left for the time behind the
//! seal is what changed last. A value that is replaced as a whole again and again goes once behind
//! the seal. Pieces grow only where a handover would not end otherwise (`source/pace.rs`).

mod pace;
mod worker;

use crate::protocol::peer::message::Body;
use crate::protocol::request::PendingRequest;
use pace::Pace;
use quorate_base::{Index, Millis};
use quorate_data::place::Migration;
use quorate_resp::Proto;

/// After so many rounds that have not left fewer changes than any before, the rest follows behind
/// the seal, however much it is.
const ROUNDS_MAX: u32 = 8;

/// Keys of a handover that has ended which are dropped in one go.
/// At the bound: clients first, then the rest.
const DROP_KEYS_MAX: usize = 500;

/// What the meta group was told and has not told everybody is told again after so long.
const TELL_MS: Millis = 2_000;

/// Keys are not sealed until their leader has known of the handover for so long. By then the other nodes
/// know of it as well, and keep their pipelines in order (`distributed_txn/resharded.rs`).
const NOTICE_MS: Millis = 500;

/// How long after an attempt that eventual copies have refused the next one begins.
const REST_MS: Millis = 500;

/// How the shard that gets keys answers: the last two bits say what, the others how many keys.
pub(crate) const AGAIN: u64 = 0;
pub(crate) const TAKEN: u64 = 1;
pub(crate) const READY: u64 = 2;
pub(crate) const OPENED: u64 = 3;

/// A handover that this node drives; another leader begins anew.
#[derive(Debug)]
pub(crate) struct Giving {
    migration: Migration,
    attempt: u64,
    /// The other side has begun.
    begun: bool,
    /// The place from which keys are still to be sent.
    from: Option<u64>,
    pace: Pace,
    /// Since all keys were sent and the other side has enough replicas: the fewest changes that a
    /// round has left, and the rounds that have left no fewer.
    least: usize,
    rounds: u32,
    /// A piece is on its way, or when one was sent last.
    waits: bool,
    asked: Millis,
    /// The other side has enough replicas.
    ready: bool,
    /// The entry that seals it, and when that was made.
    sealed: Option<Index>,
    sealed_at: Millis,
}

/// A request that waits for sealed keys.
#[derive(Debug)]
pub(crate) struct ParkedRequest {
    pub(crate) asked: PendingRequest,
    pub(crate) proto: Proto,
    pub(crate) body: Body,
    /// It also names keys that are not sealed, on which later requests do not wait for it.
    pub(crate) has_other_keys: bool,
}

/// What a shard's leader knows of handovers besides.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    pub(crate) giving: Option<Box<Giving>>,
    pub(crate) parked: Vec<ParkedRequest>,
    /// Where dropping what was given away goes on: the handover and the place.
    tidying: (u64, u64),
    /// When the meta group was told of a handover that has ended.
    told: (u64, Millis),
    /// Where dropping what an earlier attempt left goes on: the attempt and the place.
    pub(crate) clearing: (u64, u64),
    /// The last handover of the cluster when one of this shard began, and from when those up to it
    /// may be sealed.
    notice: (u64, Millis),
    /// No attempt begins before: copies of an eventual shard have refused the last one.
    rests_until: Millis,
    /// The answer whether this node may found the shard is under way.
    pub(crate) asks: bool,
}
