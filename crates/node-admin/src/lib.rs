//! The top layer of a node: the commands about the connection, the server and the cluster. Nothing is
//! above it, so it also joins all layers into one type.
//!
//! ```text
//! commands.rs     the families of server commands; commands/ has one file for each
//! inquiries.rs    commands that cover the clients or scripts of all nodes
//! relay.rs        administrative commands for another node
//! status.rs       a worker's part of the status report
//! redis_sync.rs   following a Redis server
//! layers.rs       `WorkerState`; layers/ implements the host trait of each layer
//! ```

#![expect(missing_docs, reason = "only the node's crates use it")]

pub mod admin;
pub mod commands;
mod forwarded_calls;
pub mod inquiries;
pub mod layers;
pub mod redis_sync;
pub mod relay;
pub mod shared_figures;
mod shared_settings;
pub mod status;
#[cfg(test)]
mod tests;
