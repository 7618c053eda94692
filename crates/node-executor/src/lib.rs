//! TODO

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
pub mod read_set;
pub mod script;
pub mod shard_list;
pub mod space_rules;
pub mod timeouts;
pub mod writable;
