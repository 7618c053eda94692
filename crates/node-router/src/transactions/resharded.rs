//! Preserves pipeline order for an unordered request whose keys a migration separates. Runs at the
//! client's worker. For ordered requests, see `node-session/src/pipeline/ordered.rs`.
//!
//! It was sent to one shard and has to become a transaction over several. Meanwhile that shard would
//! execute later commands of the pipeline whose keys it still has.
//!
//! - Usually the node learns of the migration before any key is sealed, and the client's next
//!   command waits for the reply.
//! - Otherwise the shard returns the command. It is held until all of the client's other commands
//!   are answered or returned, and the returned ones then resume one at a time. One that a later
//!   command has overtaken gets `TRYAGAIN` and is not executed.
//!
//! The second rule also covers a command that its shard returns without having given up the keys, for
//! example because the command's session expired while they were sealed.

pub mod handler;

use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::message::TransactionRequest;
use std::collections::BTreeMap;

/// Returned requests by client and reply id, bounded by each client's in-flight limit.
pub(crate) type Parted = BTreeMap<ConnId, BTreeMap<ReplyId, TransactionRequest>>;
