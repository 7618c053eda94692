//! The events and messages exchanged within and between nodes. This module depends on no subsystem;
//! from this crate it imports only value types, such as the cluster map.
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
//! ids.rs          ids of connections, workers and jobs
//! ```

pub(crate) mod blocking;
pub(crate) mod byzantine;
pub(crate) mod catch_up;
pub(crate) mod event;
pub(crate) mod ids;
pub(crate) mod redis_sync;

pub(crate) mod marker;
pub(crate) mod message;
pub(crate) mod parts;
pub mod peer;
pub(crate) mod plan;
pub(crate) mod replies;
pub(crate) mod request;
pub(crate) mod request_ids;
pub(crate) mod shard_event;
