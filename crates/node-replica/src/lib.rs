//! The replica layer of a node: a worker's shards, and what keeps them durable, replicated and within
//! the memory budget. It executes no command and knows no client. It reports to the layers above through
//! [`ReplicaHost`](host::ReplicaHost).
//!
//! ```text
//! replicas.rs     the layer's state, and its recovery at startup
//! shards/         the logs and data of the shards, their damage, lending between workers
//! journal.rs      one frame per turn, and the logs that wait for it
//! standalone.rs   propose, persist and commit on a standalone node
//! log_outputs.rs  the same in a cluster, with elections; replay.rs applies entries
//! replication/    a replica's state, snapshots, replies that wait for a commit
//! eventual/       shards whose replicas all accept writes
//! hosting/        opens and drops replicas
//! maintenance/    expiry, flushes, eviction, loading
//! repair/         fetches unreadable ranges from peers; comparison.rs finds diverged replicas
//! archive/        serves logs and tables to backups
//! meter/          the load of a shard, and where to split it
//! handlers.rs     views that borrow what one of these subsystems needs
//! ```

#![expect(missing_docs, reason = "only the node's crates use it")]

pub mod archive;
pub mod comparison;
pub mod eventual;
pub mod handlers;
pub mod host;
pub mod hosting;
pub mod journal;
pub mod log_outputs;
pub mod maintenance;
pub mod meter;
pub mod repair;
pub mod replay;
pub mod replicas;
pub mod replication;
pub mod shards;
pub mod standalone;
pub mod testing;
#[cfg(test)]
mod tests;
