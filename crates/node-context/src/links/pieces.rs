//! Sends long messages in pieces, so that they do not delay short ones, above all replication
//! traffic.
//!
//! ```text
//! message ──▶ waiting ──▶ leaving ── PIECE ──▶ coming ──▶ handled as if it had come at once
//!                            ▲                    │
//!                            └────── TAKEN ───────┘
//! ```
//!
//! A worker sends one long message at a time to each node, with up to [`UNDER_WAY_MAX`] pieces in
//! flight. Later ordered messages to the same receiver queue behind it.
//!
//! Requests do not time out merely because their shard is processing something long: each
//! acknowledged piece counts as progress, and so does GOES-ON from a leader with a long entry.

use crate::links::{Link, Links};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::peer;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::{Address, Tag};
use std::collections::{BTreeMap, VecDeque};

/// Unacknowledged pieces of long messages.
/// At the bound: further pieces wait.
const UNDER_WAY_MAX: usize = 16;

/// One worker's long messages on one link, in both directions.
#[derive(Debug, Default)]
pub struct LongMessages {
    waiting: VecDeque<(Address, PeerMessage)>,
    waiting_bytes: usize,
    leaving: Option<Leaving>,
    under_way: usize,
    /// Partly received messages, by sending worker.
    coming: BTreeMap<WorkerId, Vec<u8>>,
}

#[derive(Debug)]
struct Leaving {
    to: Address,
    bytes: Vec<u8>,
    sent: usize,
}

impl LongMessages {
    /// Whether a message to `to` is in flight or queued, and so must not be overtaken.
    fn is_before(&self, to: Address) -> bool {
        self.leaving.as_ref().is_some_and(|leaving| leaving.to == to)
            || self.waiting.iter().any(|(other, _)| *other == to)
    }
}

impl Links {
    /// Handles a received piece. Returns the message after its last one, unless the link is gone.
    pub fn on_piece(
        &mut self,
        from: NodeId,
        shard: Option<ShardId>,
        (worker, left): (WorkerId, usize),
        bytes: &[u8],
    ) -> Option<Vec<u8>> {
        self.post(from, Address::Worker(worker), &PeerMessage::Taken { shard });
        let coming = &mut self.links.get_mut(&from)?.long.coming;
        let message = coming.entry(worker).or_default();
        if message.is_empty() {
            message.reserve_exact(bytes.len() + left);
        }
        message.extend_from_slice(bytes);
        if left == 0 { coming.remove(&worker) } else { None }
    }

    /// Returns the memory of the long messages in both directions.
    pub fn long_message_bytes(&self) -> usize {
        let of_link = |Link { long, .. }: &Link| {
            let leaving = long.leaving.iter().map(|it| &it.bytes);
            long.waiting_bytes + leaving.chain(long.coming.values()).map(Vec::len).sum::<usize>()
        };
        self.links.values().map(of_link).sum()
    }

    /// Whether a chunk of the shard's snapshot is the long message to `to`, or waits behind it.
    pub fn has_queued_chunk(&self, to: NodeId, shard: ShardId) -> bool {
        let Some(Link { long, .. }) = self.links.get(&to) else { return false };
        let leaving =
            long.leaving.iter().filter(|it| it.bytes[0] == Tag::Chunk as u8).map(|it| it.to);
        let waiting = long.waiting.iter().filter(|it| matches!(it.1, PeerMessage::Chunk(_)));
        leaving.chain(waiting.map(|it| it.0)).any(|address| address == Address::Shard(shard))
    }

    /// Whether the long message that `worker` of node `from` is sending is a snapshot chunk.
    pub fn is_receiving_chunk(&self, from: NodeId, worker: WorkerId) -> bool {
        let coming = self.links.get(&from).and_then(|link| link.long.coming.get(&worker));
        coming.is_some_and(|bytes| bytes.first() == Some(&(Tag::Chunk as u8)))
    }

    /// Handles the acknowledgement of a piece.
    pub fn on_piece_taken(&mut self, from: NodeId) {
        let Some(link) = self.links.get_mut(&from) else { return };
        link.long.under_way = link.long.under_way.saturating_sub(1);
        link.send_pieces(self.worker, self.long_bytes);
    }
}

impl Link {
    pub(super) fn post_in_order(
        &mut self,
        worker: WorkerId,
        long_bytes: usize,
        address: Address,
        message: PeerMessage,
    ) {
        let bytes = message.content_bytes();
        if bytes > long_bytes || self.long.is_before(address) {
            self.long.waiting_bytes += bytes;
            self.long.waiting.push_back((address, message));
            self.send_pieces(worker, long_bytes);
        } else {
            peer::put_message(&mut self.message_batch, address, &message);
        }
    }

    fn send_pieces(&mut self, worker: WorkerId, piece_bytes: usize) {
        let long = &mut self.long;
        while long.under_way < UNDER_WAY_MAX {
            let Some(leaving) = &mut long.leaving else {
                let Some((to, message)) = long.waiting.pop_front() else { return };
                long.waiting_bytes -= message.content_bytes();
                let bytes = message.encode();
                if bytes.len() > piece_bytes {
                    long.leaving = Some(Leaving { to, bytes, sent: 0 });
                } else {
                    peer::put(&mut self.message_batch, to, &bytes);
                }
                continue;
            };
            let rest = &leaving.bytes[leaving.sent..];
            let (bytes, rest) = rest.split_at(rest.len().min(piece_bytes));
            let piece = PeerMessage::Piece { worker, left: rest.len(), bytes: bytes.to_vec() };
            peer::put_message(&mut self.message_batch, leaving.to, &piece);
            leaving.sent += bytes.len();
            long.under_way += 1;
            if rest.is_empty() {
                long.leaving = None;
            }
        }
    }
}
