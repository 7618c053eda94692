//! A command whose keys a handover parts keeps its place in its pipeline: at the client's worker.
//!
//! It was sent to one shard and has to become a transaction over several. Meanwhile that shard would
//! execute later commands of the pipeline whose keys it still has.
//!
//! - *Usually* the node knows of the handover, which seals no keys in its first moments, and the
//!   client's next command waits for the reply.
//! - *If it did not*, the shard gives the command back. It is kept until all that its client has sent is
//!   answered or given back as well; then these go on, one at a time. One that a later command has
//!   overtaken is not executed, and answered `TRYAGAIN`.

mod handler;

use crate::protocol::ids::ConnId;
use crate::protocol::message::TransactionRequest;
use std::collections::BTreeMap;

/// What shards have given back, by client and by the slot of its reply. No more is kept of a client than
/// it may have unanswered.
pub(crate) type Parted = BTreeMap<ConnId, BTreeMap<u64, TransactionRequest>>;
