//! The control layer of a node: it keeps the cluster map, and makes the shards follow it. It reports to
//! the layers above through [`ControlHost`](host::ControlHost).
//!
//! ```text
//! control.rs      the layer's state
//! membership/     the cluster map; founding, ending and recovering shards
//! conversion.rs   prepares a standalone node for becoming a cluster
//! scheduler/      places replicas and leaders, splits and merges shards
//! rollout/        waits until all nodes know a change of users, functions or settings
//! residency/      takes a residency rule through its stages; ledger/ records them
//! ```

#![expect(missing_docs, reason = "only the node's crates use it")]

pub mod control;
pub mod conversion;
pub mod handlers;
pub mod host;
pub mod ledger;
pub mod membership;
pub mod residency;
pub mod rollout;
pub mod scheduler;
mod testing;
#[cfg(test)]
mod tests;
