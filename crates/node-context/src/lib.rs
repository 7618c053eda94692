//! The lowest layer of a node: the [`Context`](context::Context) that every other layer receives,
//! and the [`Stack`](stack::Stack) that holds them all. Nothing here knows a shard or a client.
//!
//! ```text
//! turn.rs        time, randomness and the effects of the current turn
//! agreed_clock.rs  the median of the nodes' wall clocks
//! topology.rs    the cluster map,  distances between nodes
//! links.rs       links to other nodes, and their outgoing messages
//! command.rs     the command table; call.rs runs a data command
//! functions.rs   the known users and functions; rights.rs checks permissions
//! residency.rs   checks requests against the rules of strict spaces
//! databases.rs   database numbers; swaps.rs fences requests that missed a change of them
//! redis_sync.rs  the Redis server that the node follows
//! events.rs      keyspace events that wait for a commit; message_order.rs: what published messages follow
//! per_shard.rs   a table for the state that a layer keeps for each shard
//! disk.rs        free space and write throttling
//! metrics.rs     counters, latencies and the slow log
//! ```

#![expect(missing_docs, reason = "only the node's crates use it")]

pub mod agreed_clock;
pub mod call;
pub mod command;
pub mod context;
pub mod databases;
pub mod disk;
pub mod events;
pub mod functions;
pub mod links;
pub mod message_order;
pub mod metrics;
pub mod per_shard;
pub mod redis_sync;
pub mod residency;
pub mod rights;
pub mod stack;
pub mod swaps;
pub mod testing;
pub mod topology;
pub mod turn;
