//! Commands and transactions over several shards.
//!
//! ```text
//! driver.rs             at the client's node: the state machine of a transaction
//! read_set.rs           indivisible commands, executed on a fetched read set
//! read_set/answered.rs  decoding the shards' replies into a read set
//! remote_key.rs         keys too big to fetch
//! script_batches.rs     batching of concurrent scripts on the same keys
//! one_by_one.rs         writes to eventual shards, which execute their parts independently
//! order.rs              pipeline order among one client's transactions
//! resharded.rs          single-shard commands whose keys a migration separates
//! multi_pop.rs          commands that pop from the first non-empty key
//! waiting.rs            blocking commands
//! participant.rs        at the leaders: read, prepare, decide, settle
//! locks.rs              at the leaders: wait queues for locked keys
//! recovery.rs           at the leaders: resolving in-doubt transactions
//! ```
//!
//! A plan (`protocol/plan.rs`) assigns work to shards and combines their replies.
//!
//! **Writes** commit in two phases over the shards' logs. The shard with the highest number, or
//! that of a script's first key, is the *coordinator*; the others *prepare*.
//!
//! ```text
//!  gateway                      other shards                     coordinator
//!     ├── prepare (request id) ────▶│ lock the keys, keep the      │
//!     │                             │ effects: an entry            │
//!     │◀── replies ─────────────────┤ committed                    │
//!     ├── decide (the same id, all replies) ──────────────────────▶│ execute its own part; the
//!     │                             │                              │ same entry says: committed
//!     │◀── the client's reply ──────┼──────────────────────────────┤ committed
//!     │                             │◀── settle ───────────────────┤
//!     │                             │ apply, unlock: an entry      │
//! ```
//!
//! - *Atomic*: a single entry in the coordinator's log is the commit record. Every prepared shard
//!   follows it, and keeps its keys locked until then.
//! - *Strictly serializable*: when the coordinator decides and changes its keys, all other keys are
//!   locked. That is the serialization point, between request and reply. Later commands see the
//!   change or wait for a lock.
//! - *At most once*: a transaction has the id of its deciding request (`quorate_data::requests`).
//!   Retries and `QUORATE OUTCOME` are answered from the coordinator's record. The coordinator
//!   voids an id before reporting it as not committed, so it cannot commit later.
//! - *No deadlock*: the first attempt prepares all shards in parallel and aborts on any lock
//!   conflict. The retry has a new id and waits for locks, in ascending shard order with the
//!   coordinator last.
//! - *No orphaned locks*: a shard that stays prepared for
//!   [`crate::distributed_txn::recovery::PATIENCE_MS`] queries the coordinator, and the coordinator
//!   resends its decision until all participants have it.
//!
//! - *Keys may migrate*: a shard that no longer serves all keys of its part rejects it. The
//!   transaction aborts and is replanned with the next cluster map.
//!
//! **Reads** are optimistic. Each shard returns values and versions, and a second round validates
//! the versions. If none has changed, all values coexisted between the rounds. After repeated
//! conflicts the keys are locked as for a write.

pub(crate) mod driver;
pub(crate) mod locks;
pub(crate) mod multi_pop;
mod one_by_one;
mod order;
pub(crate) mod participant;
pub(crate) mod read_set;
pub(crate) mod recovery;
pub(crate) mod remote_key;
mod resharded;
pub(crate) mod script_batches;
pub(crate) mod waiting;
