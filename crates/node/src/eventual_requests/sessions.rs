//! Tracks the eventual shards that a connection uses beyond its initial routing: a request may be
//! forwarded after a migration, split again, or sent to every shard.
//!
//! A shard that is missed here is missing from the connection's tokens, and the connection stays open
//! when that shard fails over to a replica that is behind.

use crate::distributed_txn::driver::Driver;
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::Message;
use quorate_protocol::request::{InternalRequest, Origin};

impl Driver<'_> {
    /// A request goes to `shard`. Notifies the worker of its client, if it has one.
    pub(crate) fn note_session_request(&mut self, origin: Origin, shard: ShardId) {
        if self.topology.kind(shard) != SpaceKind::Eventual {
            return;
        }
        match origin {
            Origin::InternalRequest {
                worker: owner,
                internal: InternalRequest::Part { transaction, .. },
            } => {
                if owner == self.id {
                    self.note_session_part(transaction, shard);
                } else {
                    self.turn.send(owner, Message::PartForwarded { transaction, shard });
                }
            }
            _ => self.note_session_client(origin, shard),
        }
    }

    /// A part of a transaction that this worker drives goes to the eventual shard `shard`.
    pub(crate) fn note_session_part(&mut self, transaction: u64, shard: ShardId) {
        if let Some(running) = self.transactions.running.get(&transaction) {
            let origin = running.what.origin;
            self.note_session_client(origin, shard);
        }
    }

    fn note_session_client(&mut self, origin: Origin, shard: ShardId) {
        match origin {
            Origin::Remote { worker: owner, conn, .. } if owner != self.id => {
                self.turn.send(owner, Message::ShardUsed { conn, shard });
            }
            _ => origin.client().into_iter().for_each(|conn| self.on_shard_used(conn, shard)),
        }
    }

    /// A client of this worker uses the eventual shard `shard`.
    pub(crate) fn on_shard_used(&mut self, conn: ConnId, shard: ShardId) {
        if let Some(client) = self.clients.connected.get_mut(&conn) {
            client.conn.used_shards.note(shard);
        }
    }
}
