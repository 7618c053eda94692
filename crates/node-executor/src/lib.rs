//! The executor layer of a node: it runs commands, scripts and transactions on a worker's shards, and holds
//! each reply until its writes commit. It reports to the layers above through [`ExecutorHost`](host::ExecutorHost).
//!
//! ```text
//! executor.rs     the layer's state
//! execute.rs      one command; atomic_unit.rs rolls back a script or transaction
//! output.rs       a client's replies in order, held until they are committed
//! jobs/           commands that wait for shards of other workers, for keys, or for the disk
//! leader.rs       a request at the leader of its shard; gateways.rs: what that keeps about the senders
//! locks/          requests that wait for locked keys
//! participant/    a shard's part in two-phase commit
//! read_set/       executes commands on copies of the keys of several shards
//! script/         Lua scripts and functions
//! migration/      moves keys to another shard
//! timeouts.rs     how long a request may take
//! databases.rs, shard_list.rs, space_rules.rs, writable.rs   checks before a command
//! ```
//!
//! This layer, like the router and the control layer, cannot name a client's connection:
//!
//! ```compile_fail,E0433
//! fn close(_: &mut quorate_node_session::conn::Conn) {}
//! ```

#![expect(missing_docs, reason = "only the node's crates use it")]

pub mod atomic_unit;
pub mod databases;
pub mod execute;
pub mod executor;
pub mod gateways;
pub mod handlers;
pub mod host;
pub mod jobs;
pub mod leader;
pub mod locks;
pub mod migration;
pub mod output;
pub mod participant;
pub mod proto_switch;
pub mod read_set;
pub mod script;
pub mod shard_list;
pub mod space_rules;
mod testing;
#[cfg(test)]
mod tests;
pub mod timeouts;
pub mod writable;
