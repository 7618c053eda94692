//! The events and messages exchanged within and between nodes.
//!
//! ```text
//! event.rs        a worker's inputs and outputs
//! message.rs      messages between the workers of one node
//! peer.rs         the wire format between nodes
//! request.rs      the arguments, origin and reply address of a request
//! plan.rs         a command or transaction split among shards
//! blocking.rs     the limits of a blocking command
//! parts.rs        parsing the shards' partial replies
//! replies.rs      replies that replace a command's own
//! shard_event.rs  replication events for the node's log
//! catch_up.rs     requests to the journal for lagging followers
//! peer_session.rs one connection between two nodes
//! process_identity.rs  which process may act as a node
//! ids.rs          ids of connections, workers and jobs
//! ```

#![expect(missing_docs, reason = "only crates of this workspace use it")]

pub mod blocking;
pub mod byzantine;
pub mod calls;
pub mod catch_up;
pub mod event;
pub mod fuzz;
pub mod ids;
pub mod marker;
pub mod message;
pub mod parts;
pub mod peer;
pub mod peer_session;
pub mod plan;
pub mod process_identity;
pub mod redis_sync;
pub mod replies;
pub mod request;
pub mod request_ids;
pub mod shard_event;
pub mod status_query;
