//! Tracks the eventual shards that a connection uses beyond its initial routing: a request may be
//! forwarded after a migration, split again, or sent to every shard.
//!
//! A shard that is missed here is missing from the connection's tokens, and the connection stays open
//! when that shard fails over to a replica that is behind.

use crate::host::RouterHost;
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_node_context::stack::Stack;
use quorate_protocol::message::Message;
use quorate_protocol::request::{InternalRequest, Origin};

/// A request goes to `shard`. Notifies the worker of its client, if it has one.
pub fn note_session_request(worker: &mut Stack<impl RouterHost>, origin: Origin, shard: ShardId) {
    if worker.cx.topology.kind(shard) != SpaceKind::Eventual {
        return;
    }
    match origin {
        Origin::InternalRequest {
            worker: owner,
            internal:
                InternalRequest::Part { transaction, .. }
                | InternalRequest::ReadFromNow { transaction, .. },
        } => {
            if owner == worker.cx.id {
                note_session_part(worker, transaction, shard);
            } else {
                worker.cx.turn.send(owner, Message::PartForwarded { transaction, shard });
            }
        }
        _ => note_session_client(worker, origin, shard),
    }
}

/// A part of a transaction that this worker drives goes to the eventual shard `shard`.
pub fn note_session_part(worker: &mut Stack<impl RouterHost>, transaction: u64, shard: ShardId) {
    if let Some(running) = worker.router.transactions.running.get(&transaction) {
        let origin = running.what.origin;
        note_session_client(worker, origin, shard);
    }
}

fn note_session_client<H: RouterHost>(worker: &mut Stack<H>, origin: Origin, shard: ShardId) {
    match origin {
        Origin::Remote { worker: owner, conn, .. } if owner != worker.cx.id => {
            worker.cx.turn.send(owner, Message::ShardUsed { conn, shard });
        }
        _ => origin.client().into_iter().for_each(|conn| H::on_shard_used(worker, conn, shard)),
    }
}
