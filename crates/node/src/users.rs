//! How a worker enforces the rights of users (`quorate_cluster::users`), and learns of changes to them.

pub(crate) mod confirmations;
pub(crate) mod fetch;
pub(crate) mod pending_reads;
pub(crate) mod rights;
