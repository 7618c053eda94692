//! What the parts of a node tell each other, and what nodes do. It knows no part: of the crate it
//! imports only what is a value as well, such as the cluster map.
//!
//! ```text
//! event.rs    what enters a worker and what leaves it
//! message.rs  between the workers of one node
//! peer.rs     between nodes, as bytes
//! request.rs  what is asked for, for whom, and who gets the answer
//! plan.rs     a command or transaction divided among shards
//! parts.rs    what shards reply to parts of a command
//! replies.rs  replies in place of a command's own
//! shard_event.rs  what replication does with shards, for the node's log
//! ids.rs      connections, workers, jobs
//! ```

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
