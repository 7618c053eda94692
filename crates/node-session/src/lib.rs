//! TODO

#![expect(missing_docs, reason = "only the node's crates use it")]

pub mod byzantine;
pub mod clients;
pub mod conn;
pub mod databases;
pub mod definitions;
pub mod dispatch;
pub mod handlers;
pub mod host;
pub mod notify;
pub mod pipeline;
pub mod routing;
pub mod sessions;
pub mod tokens;
pub mod transaction;
pub mod users;
pub mod wait;
