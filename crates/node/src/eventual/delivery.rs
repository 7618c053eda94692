//! Pieces of a handover on their way to the primary of an eventual shard, and its answers.
//!
//! They do not go by the gateway, which sends everything to the nearest copy. Nothing is sent again: whoever
//! gives begins another attempt after any error.

use crate::protocol::request::Origin;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};
use std::collections::BTreeMap;

/// How long the primary waits for all copies to have a piece.
/// At the bound: the handover begins anew.
const PIECE_MS_MAX: Millis = 30_000;

/// Who has brought a piece.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bringer {
    /// A worker of this node.
    Here(Origin),
    /// The courier of another node, over this link.
    Peer { node: NodeId, link: u64, ticket: u64 },
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Courier {
    last_ticket: u64,
    /// Pieces that went to another node: for whom, where, over which link, and until when they are waited for.
    sent: BTreeMap<u64, (Origin, NodeId, u64, Millis)>,
    /// Answers that wait until all copies have an entry, and until when.
    held: Vec<(Index, Bringer, Vec<u8>, Millis)>,
    /// For each shard that gives: the attempt whose pieces are taken, and the epoch in which it began. A new
    /// space gets keys from many shards at once.
    pub(crate) attempts: BTreeMap<ShardId, (u64, u64)>,
    /// When an operator may be told again that a handover cannot go on.
    pub(crate) tells_at: Millis,
}

impl Courier {
    /// A piece goes to a node; its ticket.
    pub(crate) fn send(&mut self, now: Millis, origin: Origin, node: NodeId, link: u64) -> u64 {
        self.last_ticket += 1;
        self.sent.insert(self.last_ticket, (origin, node, link, now + 2 * PIECE_MS_MAX));
        self.last_ticket
    }

    /// Who gets the answer that has come.
    pub(crate) fn on_answer(&mut self, ticket: u64) -> Option<Origin> {
        self.sent.remove(&ticket).map(|(origin, ..)| origin)
    }

    /// Holds an answer until all copies have the entry at `index`.
    pub(crate) fn hold(&mut self, now: Millis, index: Index, bringer: Bringer, reply: Vec<u8>) {
        self.held.push((index, bringer, reply, now + PIECE_MS_MAX));
    }

    /// The answers that need not wait any more.
    pub(crate) fn release(&mut self, all_have: impl Fn(Index) -> bool) -> Vec<(Bringer, Vec<u8>)> {
        let free = self.held.extract_if(.., |(index, ..)| all_have(*index));
        free.map(|(_, bringer, reply, _)| (bringer, reply)).collect()
    }

    /// Who waits in vain: too long, or for a link that is another one now.
    pub(crate) fn give_up(
        &mut self,
        now: Millis,
        link_of: impl Fn(NodeId) -> Option<u64>,
    ) -> Vec<Bringer> {
        let late = self.held.extract_if(.., |(.., until)| *until <= now);
        let mut lost: Vec<Bringer> = late.map(|(_, bringer, ..)| bringer).collect();
        self.sent.retain(|_, (origin, node, link, until)| {
            let is_awaited = now < *until && link_of(*node) == Some(*link);
            lost.extend((!is_awaited).then_some(Bringer::Here(*origin)));
            is_awaited
        });
        lost
    }

    /// The copy here ends: who has waited for it.
    pub(crate) fn drop_held(&mut self) -> Vec<Bringer> {
        self.attempts.clear();
        self.held.drain(..).map(|(_, bringer, ..)| bringer).collect()
    }
}
