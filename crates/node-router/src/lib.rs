//! TODO

#![expect(missing_docs, reason = "only the node's crates use it")]

pub mod admission;
pub mod coordinator;
pub mod departures;
pub mod division;
pub mod eventual;
pub mod fanout;
pub mod forwarding;
pub mod gateway;
pub mod handlers;
pub mod host;
pub mod long_entries;
pub mod rerouting;
pub mod router;
pub mod routes;
pub mod script_digests;
pub mod script_reach;
pub mod stale_reads;
pub mod transactions;
