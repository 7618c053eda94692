//! Which eventual shards a connection has used, where routing cannot tell: a request may be forwarded
//! after a migration, divided again, or sent to every shard.
//!
//! A shard that is missed here is missing from the connection's tokens, and the connection stays open
//! when that shard fails over to a replica that is behind.

use crate::protocol::ids::ConnId;
use crate::protocol::message::Message;
use crate::protocol::request::{InternalRequest, Origin};
use crate::worker::Worker;
use quorate_base::ShardId;

/// A request goes to `shard`. Notifies the worker of its client, if it has one.
pub(crate) fn note_request(worker: &mut Worker, origin: Origin, shard: ShardId) {
    if !worker.is_eventual(shard) {
        return;
    }
    match origin {
        Origin::InternalRequest {
            worker: owner,
            internal: InternalRequest::Part { transaction, .. },
        } => {
            if owner == worker.id {
                note_part(worker, transaction, shard);
            } else {
                worker.tell(owner, Message::PartForwarded { transaction, shard });
            }
        }
        _ => note_client(worker, origin, shard),
    }
}

/// A part of a transaction that this worker drives goes to the eventual shard `shard`.
pub(crate) fn note_part(worker: &mut Worker, transaction: u64, shard: ShardId) {
    if let Some(running) = worker.cluster.transactions.running.get(&transaction) {
        let origin = running.what.origin;
        note_client(worker, origin, shard);
    }
}

fn note_client(worker: &mut Worker, origin: Origin, shard: ShardId) {
    match origin {
        Origin::Remote { worker: owner, conn, .. } if owner != worker.id => {
            worker.tell(owner, Message::ShardUsed { conn, shard });
        }
        _ => origin.client().into_iter().for_each(|conn| note_used(worker, conn, shard)),
    }
}

/// A client of this worker uses the eventual shard `shard`.
pub(crate) fn note_used(worker: &mut Worker, conn: ConnId, shard: ShardId) {
    if let Some(client) = worker.clients.get_mut(&conn) {
        client.conn.used_shards.note(shard);
    }
}
