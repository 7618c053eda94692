//! Splits long payloads into several entries, so that they do not block the journal or the links to
//! the followers.
//!
//! ```text
//! 0xC1 │ number varint │ left varint │ bytes     one entry: a piece, and how many are still to follow
//! ```
//!
//! Outside this module a split payload has the index of its first piece and is committed with its
//! last. The other pieces are delivered as empty entries. All indexes are reserved at proposal, but
//! pieces are appended as earlier ones commit, [`UNDER_WAY_MAX`] at a time. Meanwhile later
//! proposals and internal entries queue behind them.
//!
//! If the leader fails before the last piece is committed, the next term's opening entry follows an
//! incomplete payload. All its pieces are then delivered as empty entries.

use super::members::is_change;
use super::wire::Incoming;
use super::{INFLIGHT_MESSAGES_MAX, RaftLog};
use crate::{Admit, Log};
use quorate_base::Index;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::rare::RarePath;
use std::collections::VecDeque;
use std::sync::Arc;

/// The first byte of a piece. No other entry starts with it.
const PIECE_FORMAT: u8 = 0xC1;

/// Uncommitted pieces of a split entry.
/// At the bound: the next wait.
const UNDER_WAY_MAX: u64 = 16;

/// A log with more bytes than this in memory limits each follower to [`INFLIGHT_LONG_MAX`] messages
/// in flight: each may be of maximum size, and other shards share the link.
const LONG_BYTES: usize = 32 << 20;
const INFLIGHT_LONG_MAX: usize = 16;

/// Proposals that have an index and are not appended yet.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    proposals: VecDeque<Proposal>,
    /// The number of entries still to append.
    entries: u64,
    /// The in-flight limit per follower last set in the engine.
    inflight_max: usize,
}

/// A payload being reassembled from its committed pieces.
#[derive(Debug, Default)]
pub(super) struct Assembly {
    first: Index,
    pieces: u64,
    payload: Vec<u8>,
}

#[derive(Debug)]
struct Proposal {
    payload: Vec<u8>,
    /// `None` if the payload is not split.
    piece_bytes: Option<usize>,
    appended: u64,
}

impl Proposal {
    fn entries(&self) -> u64 {
        self.piece_bytes.map_or(1, |bytes| self.payload.len().div_ceil(bytes) as u64)
    }

    fn next_piece(&mut self, piece_bytes: usize) -> Vec<u8> {
        let start = self.appended as usize * piece_bytes;
        let bytes = &self.payload[start..self.payload.len().min(start + piece_bytes)];
        let mut piece = Vec::with_capacity(bytes.len() + 12);
        piece.push(PIECE_FORMAT);
        put_varint(&mut piece, self.appended);
        put_varint(&mut piece, self.entries() - self.appended - 1);
        piece.extend_from_slice(bytes);
        self.appended += 1;
        piece
    }
}

impl Waiting {
    pub(super) fn is_empty(&self) -> bool {
        self.proposals.is_empty()
    }

    pub(super) fn entries(&self) -> u64 {
        self.entries
    }

    /// Whether a membership change is queued.
    pub(super) fn has_change(&self) -> bool {
        self.proposals.iter().any(|it| it.piece_bytes.is_none() && is_change(&it.payload))
    }

    /// Drops the proposals when leadership ends.
    pub(super) fn clear(&mut self) {
        self.proposals.clear();
        self.entries = 0;
    }

    /// Forces the in-flight limit to be set again on the engine's new progress tracker.
    pub(super) fn forget_peers(&mut self) {
        self.inflight_max = 0;
    }
}

/// Returns a piece's number, how many follow, and its bytes; `None` for other entries.
fn piece(payload: &[u8]) -> Option<(u64, u64, &[u8])> {
    let mut reader = Reader::new(payload.strip_prefix(&[PIECE_FORMAT])?);
    Some((reader.varint()?, reader.varint()?, reader.rest()))
}

pub(super) fn is_piece(payload: &[u8]) -> bool {
    payload.first() == Some(&PIECE_FORMAT)
}

/// Whether this is a piece other than the first.
pub(super) fn continues(payload: &[u8]) -> bool {
    matches!(piece(payload), Some((1.., _, _)))
}

/// Whether this is a piece other than the last.
pub(super) fn is_continued(payload: &[u8]) -> bool {
    matches!(piece(payload), Some((_, 1.., _)))
}

/// Returns the whole payload if `payloads` begin with all of its pieces, and nothing otherwise.
pub(super) fn joined<'a>(payloads: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut whole = Vec::new();
    for (expected, (number, left, bytes)) in (0..).zip(payloads.map_while(piece)) {
        if number != expected {
            break;
        }
        whole.extend_from_slice(bytes);
        if left == 0 {
            return whole;
        }
    }
    Vec::new()
}

impl RaftLog {
    /// Appends an entry, or queues it behind a split payload. Returns its index.
    #[inline]
    pub(super) fn submit(&mut self, payload: Vec<u8>) -> Index {
        if self.waiting.is_empty() { self.append(payload) } else { self.enqueue(payload, None) }
    }

    /// Queues a proposal and returns its reserved index.
    pub(super) fn enqueue(&mut self, payload: Vec<u8>, piece_bytes: Option<usize>) -> Index {
        let index = self.next_index();
        let proposal = Proposal { payload, piece_bytes, appended: 0 };
        self.waiting.entries += proposal.entries();
        self.waiting.proposals.push_back(proposal);
        self.append_waiting();
        index
    }

    /// Appends queued proposals up to the in-flight limit. Appends nothing during a leadership
    /// transfer, so that the target can catch up.
    pub(super) fn append_waiting(&mut self) {
        while self.raft.lead_transferee.is_none()
            && let Some(proposal) = self.waiting.proposals.front_mut()
        {
            let Some(piece_bytes) = proposal.piece_bytes else {
                let payload = std::mem::take(&mut proposal.payload);
                self.waiting.proposals.pop_front();
                self.waiting.entries -= 1;
                self.append(payload);
                continue;
            };
            let log = &self.raft.raft_log;
            if log.last_index() >= log.committed.min(log.persisted) + UNDER_WAY_MAX {
                return;
            }
            let piece = proposal.next_piece(piece_bytes);
            if proposal.appended == proposal.entries() {
                self.waiting.proposals.pop_front();
            }
            self.waiting.entries -= 1;
            self.append(piece);
        }
    }

    /// Shortens an append to the rest of the payload under way, unless `admit` takes the new ones.
    #[inline]
    pub(super) fn keep_admitted(&self, incoming: &mut Incoming, admit: &mut Admit<'_>) {
        let (Incoming { message, payloads, .. }, log) = (incoming, &self.raft.raft_log);
        if payloads.is_empty() || !log.match_term(message.index, message.log_term) {
            return;
        }
        let (mut kept, mut last, mut bytes) = (payloads.len(), 0, 0_usize);
        for (nth, (term, payload)) in payloads.iter().enumerate() {
            let index = message.index + 1 + nth as Index;
            if !continues(payload) && !log.match_term(index, *term) {
                let left = piece(payload).map_or(0, |it| it.1.min(u32::MAX.into()));
                (kept, last) = (kept.min(nth), index + left);
                bytes += payload.len() * (left as usize + 1);
            }
        }
        if bytes > 0 && !admit((message.term, last), bytes) {
            message.entries.truncate(kept);
            payloads.truncate(kept);
        }
    }

    /// Returns `index`, or the index before an undelivered split payload that is incomplete at
    /// `index`.
    pub(super) fn whole(&self, index: Index) -> Index {
        let slot = self.raft.store().get(index);
        match slot.and_then(|slot| piece(&slot.payload)) {
            Some((number, 1.., _)) if index - number > self.delivered => index - number - 1,
            _ => index,
        }
    }

    /// Whether the log ends in the middle of a split payload.
    pub(super) fn ends_within_payload(&self) -> bool {
        let store = self.raft.store();
        let last = store.get(store.last()).and_then(|slot| piece(&slot.payload));
        last.is_some_and(|(_, left, _)| left > 0)
    }

    /// Returns the approximate size of the payload that is being appended.
    pub(super) fn coming_bytes(&self) -> usize {
        if let Some(proposal) = self.waiting.proposals.front() {
            return proposal.payload.len();
        }
        let store = self.raft.store();
        let last = store.get(store.last()).and_then(|slot| piece(&slot.payload));
        last.map_or(0, |(number, left, bytes)| {
            bytes.len().saturating_mul(number.saturating_add(left) as usize)
        })
    }

    /// Reassembles an incomplete payload up to the commit index `agreed`, to spread the copying
    /// over time.
    pub(super) fn assemble_ahead(&mut self, agreed: Index) {
        let slot = self.raft.store().get(agreed);
        if let Some((number, 1.., _)) = slot.and_then(|slot| piece(&slot.payload))
            && agreed - number > self.delivered
        {
            self.assemble_upto(agreed - number, agreed);
        }
    }

    /// Like [`joined`], but reuses the part that is already reassembled.
    pub(super) fn assemble(&mut self, index: Index) -> Arc<Vec<u8>> {
        let slot = self.raft.store().get(index);
        let Some((0, left, _)) = slot.and_then(|slot| piece(&slot.payload)) else {
            return Arc::default();
        };
        let is_whole = self.assemble_upto(index, index + left);
        let payload = std::mem::take(&mut self.assembly.payload);
        if is_whole {
            return Arc::new(payload);
        }
        self.reached.mark(RarePath::PiecesBroken);
        Arc::default()
    }

    /// Reassembles the pieces from `first` to `last`. Returns false if another entry interrupts
    /// them.
    fn assemble_upto(&mut self, first: Index, last: Index) -> bool {
        let (store, assembly) = (self.raft.store(), &mut self.assembly);
        if assembly.first != first || assembly.payload.is_empty() {
            *assembly = Assembly { first, ..Assembly::default() };
        }
        for index in first + assembly.pieces..=last {
            let next = store.get(index).and_then(|slot| piece(&slot.payload));
            let Some((number, left, bytes)) = next else { return false };
            if number != index - first {
                return false;
            }
            if number == 0 {
                assembly.payload.reserve_exact(bytes.len() * (left as usize + 1));
            }
            assembly.payload.extend_from_slice(bytes);
            assembly.pieces += 1;
        }
        true
    }

    /// Whether the first entry in memory is a piece and an active follower is still catching up
    /// from memory. Evicting the piece could force a snapshot.
    pub(super) fn is_sending_pieces(&self) -> bool {
        let store = self.raft.store();
        let first = store.first();
        let is_getting = |peer: &raft::Progress| peer.recent_active && peer.matched + 1 >= first;
        let is_behind = |peer: &raft::Progress| peer.matched < store.last();
        self.leading.is_some()
            && store.get(first).is_some_and(|slot| is_piece(&slot.payload))
            && self.raft.prs().iter().any(|(_, peer)| is_getting(peer) && is_behind(peer))
    }

    /// Adjusts the limit on messages in flight to each follower.
    pub(super) fn bound_inflight(&mut self) {
        let is_long = self.raft.store().bytes() > LONG_BYTES;
        let max = if is_long { INFLIGHT_LONG_MAX } else { INFLIGHT_MESSAGES_MAX };
        if std::mem::replace(&mut self.waiting.inflight_max, max) != max {
            let peers: Vec<_> = self.raft.prs().iter().map(|(id, _)| *id).collect();
            peers.into_iter().for_each(|id| self.raft.adjust_max_inflight_msgs(id, max));
            self.pace.throttled.clear();
        }
        self.throttle_lagging_followers(max);
    }
}
