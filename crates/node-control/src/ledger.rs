//! Keeps the residency ledger, whose records and verification are in [`quorate_ledger`].
//!
//! | where | job |
//! |---|---|
//! | `cluster/src/ledger.rs` | the ledger's head in the cluster map, and what is recorded of the map |
//! | `store.rs` | appends and reads records, at the meta group's leader |
//! | `statements.rs` | signs this node's statements |
//!
//! A client passes the items of `QUORATE RESIDENCY READ` to `Report::from_records` to verify them.

pub mod recoveries;
pub mod statements;
pub mod store;
