//! Shards that several nodes have.
//!
//! ```text
//! held.rs       answers until they may leave, and read barriers
//! replica.rs    the log's outputs, gaining and losing leadership, time
//! snapshot.rs   the state for a replica that is too far behind
//! scheduler/slow_node.rs  a node that is slow hands over what it leads
//! scheduler/leader_balance.rs    each node leads its share of the shards, where nodes are fixed
//! ```

pub(crate) mod held;
pub(crate) mod proposer;
pub(crate) mod replica;
pub(crate) mod snapshot;
