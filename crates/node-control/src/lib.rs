//! TODO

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
