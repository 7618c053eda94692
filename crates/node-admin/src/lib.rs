//! TODO

#![expect(missing_docs, reason = "only the node's crates use it")]

pub mod admin;
pub mod commands;
pub mod inquiries;
pub mod layers;
pub mod redis_sync;
pub mod status;
