//! Long messages go to another node in pieces, so that short ones need not wait for them: above all
//! what the replicas of all shards tell each other.
//!
//! ```text
//! message ──▶ waiting ──▶ leaving ── PIECE ──▶ coming ──▶ handled as if it had come at once
//!                            ▲                    │
//!                            └────── TAKEN ───────┘
//! ```
//!
//! From a worker to a node one long message is on its way at a time, and [`UNDER_WAY_MAX`] pieces
//! of it. What the same receiver must not get before it waits behind it.
//!
//! Whoever handles something very long copies it as a whole now and then, and does nothing else
//! meanwhile. As long as it is coming in, the node tells all others that it may be BUSY soon: for
//! [`BUSY_MS`] from then on they do not take its silence for its end.
//!
//! A request is not given up for the length of what its shard is busy with: each piece that was
//! taken shows that the shard goes on, and so does a leader with a long entry, by the word GOES-ON.

use super::{Link, Links};
use crate::protocol::ids::WorkerId;
use crate::protocol::peer::message::PeerMessage;
use crate::protocol::peer::{self, Address};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use std::collections::{BTreeMap, VecDeque};

/// Pieces that were sent and not taken yet.
/// At the bound: the next wait.
const UNDER_WAY_MAX: usize = 16;

/// Bytes of messages to a node that wait behind a long one, beyond which what clients publish is
/// dropped: nobody waits for its delivery, so nothing else slows them down.
/// At the bound: what clients publish is not passed on to it.
const PUBLISHED_BYTES_MAX: usize = 64 << 20;

/// What is longer than this may keep a worker busy for longer than others wait for it.
pub(crate) const VERY_LONG_BYTES: usize = 8 << 20;

/// The long messages of a link, from and to one worker here.
#[derive(Debug, Default)]
pub(super) struct LongMessages {
    waiting: VecDeque<(Address, PeerMessage)>,
    waiting_bytes: usize,
    leaving: Option<Leaving>,
    under_way: usize,
    /// What has come so far, by the worker there that sends it.
    coming: BTreeMap<WorkerId, Vec<u8>>,
}

#[derive(Debug)]
struct Leaving {
    to: Address,
    bytes: Vec<u8>,
    sent: usize,
}

impl LongMessages {
    /// Whether something is on its way, or waits, that a message to the same receiver must not
    /// overtake.
    fn is_before(&self, to: Address) -> bool {
        self.leaving.as_ref().is_some_and(|leaving| leaving.to == to)
            || self.waiting.iter().any(|(other, _)| *other == to)
    }
}

impl Links {
    /// A piece has come. Returns how many bytes its message has, and the whole message if it was the
    /// last piece; nothing if the link is gone.
    pub(crate) fn on_piece(
        &mut self,
        from: NodeId,
        shard: Option<ShardId>,
        (worker, left): (WorkerId, usize),
        bytes: &[u8],
    ) -> Option<(usize, Option<Vec<u8>>)> {
        self.post(from, Address::Worker(worker), &PeerMessage::Taken { shard });
        let coming = &mut self.links.get_mut(&from)?.long.coming;
        let message = coming.entry(worker).or_default();
        if message.is_empty() {
            message.reserve_exact(bytes.len() + left);
        }
        message.extend_from_slice(bytes);
        let total = message.len() + left;
        Some((total, if left == 0 { coming.remove(&worker) } else { None }))
    }

    /// Whether a chunk of the shard's snapshot waits behind a long message to `to`.
    pub(crate) fn has_queued_chunk(&self, to: NodeId, shard: ShardId) -> bool {
        let mut waiting = self.links.get(&to).into_iter().flat_map(|link| &link.long.waiting);
        waiting.any(|(address, message)| {
            *address == Address::Shard(shard) && matches!(message, PeerMessage::Chunk(_))
        })
    }

    /// A piece that this worker sent was taken. Returns how many bytes its message has, if there is
    /// more of it.
    pub(crate) fn on_piece_taken(&mut self, from: NodeId) -> usize {
        let Some(link) = self.links.get_mut(&from) else { return 0 };
        let leaving_bytes = link.long.leaving.as_ref().map_or(0, |leaving| leaving.bytes.len());
        link.long.under_way = link.long.under_way.saturating_sub(1);
        link.send_pieces(self.worker, self.long_bytes);
        leaving_bytes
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
        if bytes > long_bytes && self.knows_pieces() || self.long.is_before(address) {
            let is_published = matches!(message, PeerMessage::Publish { .. });
            if is_published && self.long.waiting_bytes + bytes > PUBLISHED_BYTES_MAX {
                return;
            }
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
