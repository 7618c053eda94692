//! History checkers: decide whether a correct database could have given the replies that clients
//! saw.
//!
//! - [`History`] records operations as they are called and answered, by key.
//! - [`Search`] decides whether the operations on one key are linearizable with respect to a
//!   [`Model`]. Linearizability is local (Herlihy and Wing 1990, theorem 1), so keys are checked
//!   one by one. The search is bounded; a history that needs more steps is
//!   [`Verdict::Undecided`], which the caller counts and shows.
//! - [`exact`] has linear-time checks that always reach a verdict: acknowledged operations count
//!   once, unanswered ones at most once, and no acknowledged write is missing at the end.
//!
//! How an operation ends ([`Fate`]):
//!
//! ```text
//! answered, result known     took effect once, between call and return
//! answered, result unknown   likewise, with any result (the outcome was queried later)
//! refused                    never takes effect; any sign of it is a violation
//! neither (lost, UNKNOWN)    takes effect once at any moment after its call, or never
//! ```
//!
//! # Why not an existing tester
//!
//! `LinearizabilityTester` of stateright 0.31 is meant for tiny histories. Its search is recursive,
//! clones the remaining history at every step and memoizes nothing, so it takes exponential time on
//! a few hundred concurrent operations. It allows one operation in flight per thread, which
//! excludes pipelines and clients that continue after a lost reply. Its specifications see neither
//! time (expiry) nor operations without a result.

pub mod exact;
mod history;
pub(crate) mod merged;
mod models;
mod search;
pub(crate) mod serial;
#[cfg(test)]
mod tests;

pub use history::{Fate, History, Operation, OperationId};
pub use models::{
    Adds, Appends, Counter, ElementSet, Expiring, Expiry, List, ListState, MEMBERS_MAX, Members,
    Register, Registers, Seen,
};
pub use search::{Failure, Model, Search, Verdict};
