//! Tracks migration pieces sent to the primary of an eventual shard, and its replies.
//!
//! Pieces bypass the gateway, which would route them to the nearest replica. They are never resent:
//! after any error the source starts a new attempt.

use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};
use quorate_protocol::peer::delivery::Delivery;
use quorate_protocol::request::Origin;
use std::collections::BTreeMap;

/// How long the primary waits for all replicas to have a piece.
/// At the bound: the migration restarts.
const PIECE_MS_MAX: Millis = 30_000;

/// The sender of a piece.
#[derive(Clone, Copy, Debug)]
pub enum PieceSender {
    /// A worker of this node.
    Here(Origin),
    /// Another node, over this link.
    Peer { node: NodeId, link: u64, ticket: u64 },
}

/// The migration pieces of one eventual shard that await a reply.
#[derive(Debug, Default)]
pub struct Deliveries {
    last_ticket: u64,
    /// Pieces sent to another node, by ticket: origin, node, link and deadline.
    sent: BTreeMap<u64, (Origin, NodeId, u64, Millis)>,
    /// Replies held until all replicas have an entry, with their deadlines.
    held: Vec<(Index, PieceSender, Vec<u8>, Millis)>,
    /// The piece of each source shard that waits for the disk.
    pub loading: BTreeMap<ShardId, (PieceSender, Box<Delivery>)>,
    /// For each source shard, the current attempt and the epoch in which it began. A new space
    /// receives keys from many shards at once.
    pub(crate) attempts: BTreeMap<ShardId, (u64, u64)>,
    /// The earliest time for the next report of a stalled migration.
    pub(crate) warns_at: Millis,
}

impl Deliveries {
    /// Records a piece sent to `node` and returns its ticket.
    pub fn send(&mut self, now: Millis, origin: Origin, node: NodeId, link: u64) -> u64 {
        self.last_ticket += 1;
        self.sent.insert(self.last_ticket, (origin, node, link, now + 2 * PIECE_MS_MAX));
        self.last_ticket
    }

    /// Returns the origin that waits for the reply to `ticket`.
    pub fn on_answer(&mut self, ticket: u64) -> Option<Origin> {
        self.sent.remove(&ticket).map(|(origin, ..)| origin)
    }

    /// Holds a reply until all replicas have the entry at `index`.
    pub fn hold(&mut self, now: Millis, index: Index, piece_sender: PieceSender, reply: Vec<u8>) {
        self.held.push((index, piece_sender, reply, now + PIECE_MS_MAX));
    }

    /// Removes and returns the replies whose entries all replicas have.
    pub(crate) fn release(
        &mut self,
        all_have: impl Fn(Index) -> bool,
    ) -> Vec<(PieceSender, Vec<u8>)> {
        let free = self.held.extract_if(.., |(index, ..)| all_have(*index));
        free.map(|(_, piece_sender, reply, _)| (piece_sender, reply)).collect()
    }

    /// Removes the pieces that timed out or lost their link, and returns their senders.
    pub(crate) fn give_up(
        &mut self,
        now: Millis,
        link_of: impl Fn(NodeId) -> Option<u64>,
    ) -> Vec<PieceSender> {
        let late = self.held.extract_if(.., |(.., until)| *until <= now);
        let mut lost: Vec<PieceSender> = late.map(|(_, piece_sender, ..)| piece_sender).collect();
        self.sent.retain(|_, (origin, node, link, until)| {
            let is_awaited = now < *until && link_of(*node) == Some(*link);
            lost.extend((!is_awaited).then_some(PieceSender::Here(*origin)));
            is_awaited
        });
        lost
    }

    /// Drops all held replies when the local replica is removed. Returns the waiting senders.
    pub(crate) fn drop_held(&mut self) -> Vec<PieceSender> {
        self.attempts.clear();
        let loading = std::mem::take(&mut self.loading).into_values().map(|it| it.0);
        self.held.drain(..).map(|(_, piece_sender, ..)| piece_sender).chain(loading).collect()
    }
}
