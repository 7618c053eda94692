//! Rebuilds a checkpoint of which no f+1 replicas have equal copies.
//!
//! An attempt reads what it can from the replica's own table, and takes the rest from any peer. It
//! succeeds if the result has the MAC that the replica once computed. Each attempt leaves out f other
//! peers, since a wrong MAC does not tell who has lied.

use crate::charter::{Charter, MemberId};
use crate::mac::{CheckpointMac, Mac, MacKey};
use crate::outbox::Outbox;
use crate::piece::Piece;
use crate::wire::Message;
use quorate_base::{Index, Millis};
use quorate_data::table::{Flush, TableOp};

/// Pieces of a peer that end early, in one attempt to rebuild a byzantine table.
/// At the bound: the next attempt begins, so that a liar cannot prolong one forever.
const SHORT_PIECES_MAX: usize = 256;

pub(crate) struct MacDownload {
    key: MacKey,
    /// How long a peer may take to send a piece.
    timeout_ms: Millis,
    /// The last one is in progress.
    attempts: Vec<Attempt>,
}

struct Attempt {
    expected: CheckpointMac,
    /// The peer that is asked next comes first.
    peers: Vec<MemberId>,
    /// The key at which the next piece starts.
    from: Vec<u8>,
    /// One for each piece. The expected size bounds them.
    ops: Vec<TableOp>,
    mac: Mac,
    short_pieces: usize,
    /// The peers that were asked for this piece, and the deadline of the last one.
    asked: usize,
    deadline: Millis,
    received: Option<Piece>,
}

enum Outcome {
    Pending,
    Failed,
    Verified,
}

impl MacDownload {
    /// Tries the last of `checkpoints` first.
    pub(crate) fn new(
        (charter, me): (&Charter, MemberId),
        key: MacKey,
        checkpoints: &[CheckpointMac],
        timeout_ms: Millis,
    ) -> Self {
        let peers = Vec::from_iter(charter.replicas().filter(|peer| *peer != me));
        let count = peers.len().saturating_sub(charter.weak_quorum() - 1);
        let mut attempts = Vec::new();
        for expected in checkpoints {
            for first in 0..peers.len() {
                let peers = peers.iter().cycle().skip(first).take(count);
                attempts.push(Attempt::new(*expected, peers.copied().collect()));
            }
        }
        Self { key, timeout_ms, attempts }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.attempts.is_empty()
    }

    pub(crate) fn on_piece(&mut self, sender: MemberId, piece: Piece) {
        if let Some(attempt) = self.attempts.last_mut()
            && attempt.peers.contains(&sender)
            && piece.mark == attempt.expected.mark
            && piece.from == attempt.from
            && piece.is_ordered()
        {
            attempt.received.get_or_insert(piece);
        }
    }

    /// Adds at most one piece. Returns the flush that installs a verified checkpoint.
    pub(crate) fn advance(
        &mut self,
        now: Millis,
        charter: &Charter,
        read_own: impl Fn(Index, &[u8]) -> Option<Piece>,
        out: &mut Outbox,
    ) -> Option<Flush> {
        let attempt = self.attempts.last_mut()?;
        let checkpoint = attempt.expected.mark.applied;
        let outcome = if let Some(piece) = attempt.received.take() {
            attempt.short_pieces += usize::from(piece.is_short(charter));
            attempt.add(self.key, &piece)
        } else if attempt.asked == 0
            && let Some(piece) = read_own(checkpoint, &attempt.from)
        {
            attempt.add(self.key, &piece)
        } else {
            attempt.ask(now, self.timeout_ms, out)
        };
        match outcome {
            Outcome::Pending => None,
            Outcome::Failed => self.attempts.pop().and(None),
            Outcome::Verified => {
                let Attempt { expected, ops, .. } = self.attempts.pop()?;
                Some(Flush { shard: 0, mark: expected.mark, clear: true, durable: true, ops })
            }
        }
    }
}

impl Attempt {
    fn new(expected: CheckpointMac, peers: Vec<MemberId>) -> Self {
        Self {
            expected,
            peers,
            from: Vec::new(),
            ops: Vec::new(),
            mac: Mac::default(),
            short_pieces: 0,
            asked: 0,
            deadline: 0,
            received: None,
        }
    }

    fn add(&mut self, key: MacKey, piece: &Piece) -> Outcome {
        piece.pairs().for_each(|(name, value)| self.mac.add(key.of_pair(name, value)));
        self.ops.extend(piece.to_op());
        (self.from, self.asked, self.deadline) = (piece.next.clone(), 0, 0);
        if piece.next.is_empty() && self.mac == self.expected.mac {
            Outcome::Verified
        } else if piece.next.is_empty()
            || self.mac.bytes() > self.expected.mac.bytes()
            || self.short_pieces > SHORT_PIECES_MAX
        {
            Outcome::Failed
        } else {
            Outcome::Pending
        }
    }

    fn ask(&mut self, now: Millis, timeout_ms: Millis, out: &mut Outbox) -> Outcome {
        if now < self.deadline {
            return Outcome::Pending;
        } else if self.asked == self.peers.len() {
            return Outcome::Failed;
        } else if self.asked > 0 {
            self.peers.rotate_left(1);
        }
        (self.asked, self.deadline) = (self.asked + 1, now + timeout_ms);
        let request = Message::FetchPiece(Some(self.expected.mark.applied), self.from.clone());
        out.send(self.peers[0], &request);
        Outcome::Pending
    }
}
