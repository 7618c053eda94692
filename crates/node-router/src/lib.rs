//! The router layer of a node: it takes requests to the leaders of their shards, retries them, and
//! drives transactions over several shards. It reports to the layers above through [`RouterHost`](host::RouterHost).
//!
//! ```text
//! router.rs       the layer's state
//! gateway/        this node's requests for one shard, until they are answered; forwarding.rs sends them
//! admission.rs    the checks of a request at the leader, and the way back of its answer
//! routes.rs       the leader of each shard, which all workers share
//! rerouting.rs    requests whose keys have migrated
//! division.rs     splits a command over several shards; fanout.rs: commands over all of them
//! coordinator/    at a leader: executes the requests that need other shards, in batches
//! transactions/   at a client's node: two-phase commit where no coordinator does it
//! stale_reads/    reads with bounded staleness from the nearest replica
//! eventual/       the choice of an eventual replica
//! script_reach.rs scripts with undeclared keys; script_digests.rs sends a long text only once
//! departures.rs   clients that left during a blocking command
//! long_entries.rs extends timeouts while a long entry makes progress
//! ```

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
mod testing;
#[cfg(test)]
mod tests;
pub mod transactions;
