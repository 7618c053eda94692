//! Catches up followers from the journal, once their entries have left the leader's memory.
//!
//! ```text
//! on_lagging ──read──▶ on_read ──append──▶ the follower's reply ──▶ on_lagging …
//! ```
//!
//! A follower has one read or append in flight per shard, and gets a snapshot if either fails. Every
//! replica tells its journal what to retain, because any of them may lead when the follower returns.

use crate::replication::replica::Retained;
use crate::shards::Shards;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, Millis, ShardId, Term};
use quorate_log::Entry;
use quorate_node_context::links::Links;
use quorate_node_context::turn::Turn;
use quorate_protocol::catch_up::{CatchUpRequest, JournalRead};
use quorate_protocol::event::Effect;
use quorate_protocol::ids::WorkerId;
use std::collections::BTreeMap;

/// A worker's journal reads and unacknowledged appends for one node, of about 1 MiB each.
/// At the bound: other shards try again at their next heartbeat.
const TRANSFERS_MAX: usize = 8;

/// How long a follower may take to acknowledge entries from the journal.
/// At the bound: it gets a snapshot.
const REPLY_MS_MAX: Millis = 5_000;

/// The interval at which a busy shard updates what the journal retains.
const RETAIN_INTERVAL_MS: Millis = 250;

/// A worker's journal reads and appends in flight, by shard and follower.
#[derive(Debug, Default)]
pub(crate) struct Transfers(BTreeMap<(ShardId, NodeId), Transfer>);

#[derive(Clone, Copy, Debug)]
enum Transfer {
    Reading,
    Sent { to: Position, at: Millis },
}

impl Transfer {
    fn is_stalled(self, now: Millis) -> bool {
        matches!(self, Self::Sent { at, .. } if now >= at + REPLY_MS_MAX)
    }
}

/// Where a follower stands. When any field changes, an earlier append is answered or lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    after: Index,
    term: Term,
    session: u64,
}

/// Retains, reads and sends journal entries for lagging followers.
pub struct CatchUp<'a> {
    pub(crate) id: WorkerId,
    pub(crate) links: &'a Links,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) transfers: &'a mut Transfers,
}

impl CatchUp<'_> {
    /// Tells the journal which entries of `shard` other replicas lack. The first report is immediate, so
    /// it precedes their flush. Later ones only free space, and can wait unless the log falls asleep.
    pub(crate) fn update_retention(&mut self, shard: ShardId) {
        let (now, local) = (self.turn.now.mono, &mut self.shards[shard]);
        let Some(retained) = local.replica.as_mut().map(|it| &mut it.retained) else { return };
        let after = local.log.needed_after();
        let is_due = retained.after.is_none() || now >= retained.at + RETAIN_INTERVAL_MS;
        if after != retained.after && (is_due || local.log.next_deadline().is_none()) {
            *retained = Retained { after, at: now };
            self.turn.effects.push(Effect::CatchUp(CatchUpRequest::Retain { shard, after }));
        }
    }

    /// Handles a follower whose next entries are not in memory. The log repeats this at every
    /// heartbeat. Returns whether the follower needs a snapshot.
    pub(crate) fn on_lagging(&mut self, shard: ShardId, peer: NodeId) -> bool {
        let Some(Position { after, .. }) = self.position(shard, peer) else {
            return true;
        };
        self.forget_finished();
        let (now, transfers) = (self.turn.now.mono, &mut self.transfers.0);
        if let Some(transfer) = transfers.get(&(shard, peer)) {
            if transfer.is_stalled(now) {
                transfers.remove(&(shard, peer));
                self.turn.mark(RarePath::JournalFellShort);
                return true;
            }
            return false;
        }
        let running = transfers.iter().filter(|((_, to), it)| *to == peer && !it.is_stalled(now));
        if running.count() < TRANSFERS_MAX {
            transfers.insert((shard, peer), Transfer::Reading);
            let read = JournalRead { worker: self.id, shard, peer: Some(peer), after };
            self.turn.effects.push(Effect::CatchUp(CatchUpRequest::Read(read)));
        }
        false
    }

    /// Sends the entries that were read, if the follower still needs them. Returns whether it needs
    /// a snapshot instead.
    pub fn on_read(&mut self, peer: NodeId, read: JournalRead, entries: &[Entry]) -> bool {
        let JournalRead { shard, after, .. } = read;
        self.transfers.0.remove(&(shard, peer));
        let Some(to) = self.position(shard, peer).filter(|to| to.after == after) else {
            return false;
        };
        self.shards.mark_ready(shard);
        if self.shards[shard].log.send_evicted(peer, entries) {
            let sent = Transfer::Sent { to, at: self.turn.now.mono };
            self.transfers.0.insert((shard, peer), sent);
        } else {
            self.turn.mark(RarePath::JournalFellShort);
            return true;
        }
        false
    }

    fn forget_finished(&mut self) {
        let mut transfers = std::mem::take(&mut self.transfers.0);
        transfers.retain(|&(shard, peer), transfer| match *transfer {
            Transfer::Reading => true,
            Transfer::Sent { to, .. } => self.position(shard, peer) == Some(to),
        });
        self.transfers.0 = transfers;
    }

    /// Returns `None` unless the follower is reachable, lacks evicted entries and is getting no snapshot.
    fn position(&self, shard: ShardId, peer: NodeId) -> Option<Position> {
        let local = self.shards.get(shard)?;
        local.replica.as_ref().filter(|it| it.is_here() && !it.sending.contains_key(&peer))?;
        let (after, session) = (local.log.lacks_evicted(peer)?, self.links.session(peer)?);
        Some(Position { after, term: local.log.term(), session })
    }
}
