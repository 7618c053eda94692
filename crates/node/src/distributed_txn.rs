//! Commands and transactions over several shards.
//!
//! ```text
//! driver.rs           at the client's node: a transaction's way through its shards
//! read_set.rs           commands that cannot be divided, on copies of their keys
//! read_set/answered.rs  what the shards answer when they are asked for copies
//! remote_key.rs            keys that are too big to copy
//! script_batches.rs            scripts on the same keys, called at once
//! one_by_one.rs       writes to eventual shards, which execute their parts independently
//! order.rs            those of one client execute in the order of its pipeline
//! resharded.rs           commands for one shard whose keys a handover parts
//! multi_pop.rs          commands that take from the first key that has something
//! waiting.rs          commands that wait for keys
//! participant.rs      at the leaders: looking, preparing, deciding, settling
//! locks.rs            at the leaders: who waits for a locked key
//! recovery.rs         at the leaders: nothing stays prepared, or decided, for ever
//! ```
//!
//! Which shard does what, and how the replies become one, is a plan: `protocol/plan.rs`.
//!
//! **Writes** commit in two phases over the shards' logs. The shard with the highest number, or
//! that of a script's first key, is the *coordinator*; the others *prepare*.
//!
//! ```text
//!  gateway                      other shards                     coordinator
//!     ├── prepare (a name) ────────▶│ lock the keys, keep the      │
//!     │                             │ effects: an entry            │
//!     │◀── replies ─────────────────┤ committed                    │
//!     ├── decide (the same name, all replies) ────────────────────▶│ execute its own part; the
//!     │                             │                              │ same entry says: committed
//!     │◀── the client's reply ──────┼──────────────────────────────┤ committed
//!     │                             │◀── settle ───────────────────┤
//!     │                             │ make it true, unlock: entry  │
//! ```
//!
//! - *Atomic*: the coordinator's one entry decides. It exists or it does not, whoever crashes;
//!   every shard that prepared does what it says, and until then lets nobody see the keys.
//! - *Strictly serializable*: at the moment of the decision all keys of the other shards are
//!   locked, and those of the coordinator change. So the transaction happens at that moment,
//!   between its request and its reply. Whoever comes later finds the change, or a lock to wait
//!   for.
//! - *Once*: its name is that of the deciding request (`quorate_data::requests`). A repeated one is
//!   answered from the coordinator's record; `QUORATE OUTCOME` asks there. A name that the
//!   coordinator does not find committed is made void before anybody is told so, thus it never will
//!   be.
//! - *No deadlock*: first all shards are asked at once, and whoever would have to wait refuses.
//!   Then, under another name, one after the other in ascending order, the coordinator last: now
//!   they wait, and whoever is waited for waits only for shards with higher numbers.
//! - *Nothing is locked for ever*: a shard that has had a transaction prepared for
//!   [`crate::distributed_txn::recovery::PATIENCE_MS`] asks the coordinator, and the coordinator
//!   tells its decision until all have it.
//!
//! - *Keys may move*: a shard that does not serve all keys of its part any more says so, nothing is
//!   committed, and the transaction is divided anew by the next cluster map.
//!
//! **Reads** lock nothing. Each shard answers with the versions of the keys; then each is asked for
//! the versions again. If none has changed, everything that was read was there at the moment
//! between the two. If somebody writes all the time, the keys are locked as for a write.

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
