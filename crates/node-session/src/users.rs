//! How a worker enforces the rights of users (`quorate_cluster::users`), and learns of changes to them.

pub mod confirmations;
pub mod denials;
pub mod fetch;
pub mod handler;
pub mod pending_reads;
pub mod rights;
