//! Commands and transactions over several shards.
//!
//! ```text
//! driver.rs           at the client's node: transactions without a coordinator, with
//!                     script_batches.rs, one_by_one.rs, order.rs and resharded.rs
//! read_set_rounds.rs  indivisible commands, executed on a fetched read set
//! multi_pop.rs        commands that pop from the first non-empty key
//! waiting.rs          blocking commands
//! recovery.rs         at the leaders: resolving in-doubt transactions
//! ```
//!
//! The participants' side is `node-executor/src/participant.rs`.
//!
//! A request goes to the leader of one shard, its *coordinator*. Requests that wait there for the same
//! key or connection form a *batch*, which commits as one transaction (`coordinator.rs`).
//!
//! ```text
//!  gateway               coordinator                       participants
//!     ├── requests ─────────▶│ queue, form a batch              │
//!     │                      ├── fetch, if it reads ───────────▶│ hold the keys
//!     │                      ├── prepare what it writes ───────▶│ lock, keep the effects: an entry
//!     │                      ├── release what it only read ────▶│ return the versions
//!     │                      │ decide: one entry, with each     │
//!     │◀── replies ──────────┤ request's id and reply           │
//!     │                      ├── settle ───────────────────────▶│ apply, unlock: an entry
//! ```
//!
//! # Safety
//!
//! - *Atomic*: the decision is a single entry in the coordinator's log. Every participant follows it,
//!   and keeps its keys locked until then, across failovers.
//! - *Strictly serializable*: consider the moment at which the last participant has prepared. Every
//!   written key is locked from then until it shows the effects. Every key that was only read has the
//!   same version before that moment, at the fetch, and after it, at the release. So the members can be
//!   taken to execute at that moment, in their order in the batch, and it lies between the arrival and
//!   the reply of each. A hold can vanish with its leader; the batch then fails this validation. So a fetch
//!   that takes a hold needs no read barrier.
//! - *In order*: a connection's undecided requests are all at one coordinator (`node-session/src/pipeline/ordered.rs`),
//!   which never starts one before an earlier one is decided, except later in the same batch.
//! - *At most once*: a batch commits only if the ids of all its members are still new, and its decision
//!   records them. Retries and `QUORATE OUTCOME` are answered from those records.
//! - *No orphaned locks*: a participant that keeps a lock, hold or waiting request for a second asks the
//!   coordinator's leader. A batch that it neither runs nor has decided is aborted: its id is never
//!   reused, and an earlier leader can no longer commit. Decisions are resent until all have settled.
//! - *Keys may migrate*: a shard that no longer serves all keys of its part rejects it, and the batch
//!   is planned again. Locked keys do not migrate.
//!
//! # Progress
//!
//! - *No deadlock*: batches have a total order, their rank (`node-executor/src/locks.rs`). One waits only for batches of a
//!   higher rank, also when it waits behind other requests, and aborts otherwise. A request on one
//!   shard holds nothing while it waits. So waiting has no cycle.
//! - *No livelock*: rank is by coordinator first. The members of a batch that aborts for another
//!   coordinator move to that one, where they queue instead of conflicting. Coordinators descend, so
//!   this ends. Blind writes have no versions to validate, so only this rule restarts them.
//! - *No shared fate*: after an error, the suspected members run alone, and only that result is final.
//!
//! A read without writes is optimistic at first: it takes no holds, and succeeds if no version changes
//! between its two rounds. It skips the second if its keys were last changed before it began.
//!
//! # Without a coordinator
//!
//! In eventual spaces, and for a request that a pipeline gives back, the client's node drives each transaction (`driver.rs`). The
//! shard with the highest number, or that of a script's first key, executes its part in the entry that
//! decides. The transaction has the id of that request, which the shard voids before it reports an
//! abort. The first attempt aborts on any lock conflict; the next waits, in ascending order of shards.
//! Beside batches, which wait by rank, it starts over after a few seconds, which ends a cycle between the two.

pub mod driver;
pub mod listings;
pub mod multi_pop;
pub mod one_by_one;
pub mod order;
pub mod read_set_rounds;
pub mod recovery;
pub mod resharded;
pub mod script_batches;
pub mod waiting;
