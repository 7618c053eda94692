//! A scenario for each [`NodeGuard`]. Every test runs its scenario twice and asserts what clients
//! see: the correct result with the guard, and the specific harm without it. A scenario that stops
//! reaching its guard therefore fails.
//!
//! ```text
//! network.rs       a cluster whose messages the scenario delays
//! replication.rs   reads, pipelines, links and snapshots
//! pops.rs          blocked clients of a node that stops responding
//! transactions.rs  transactions over several shards
//! migration.rs     keys that move to another shard
//! swaps.rs         keyspace events around `SWAPDB`
//! ```

mod migration;
mod network;
mod pops;
mod replication;
mod swaps;
mod transactions;
mod watches;

use quorate_base::mutation::{Mutation, NodeGuard, set};

/// Runs a scenario with a guard switched off.
fn without<T>(guard: NodeGuard, scenario: impl FnOnce() -> T) -> T {
    set(Some(Mutation::Without(guard)));
    let result = scenario();
    set(None);
    result
}
