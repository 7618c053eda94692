//! Rebuilds a checkpoint of which no f+1 replicas have equal copies.
//!
//! An attempt reads what it can from the replica's own table, and takes the rest from some of its peers.
//! It succeeds if the result has the MAC that the replica once computed. A wrong MAC does not tell who
//! has lied, so the next attempts leave out other peers.

use crate::charter::{Charter, MemberId};
use crate::mac::{CheckpointMac, Mac, MacKey};
use crate::outbox::Outbox;
use crate::piece::Piece;
use crate::redo::Redo;
use crate::wire::Message;
use quorate_base::{Index, Millis};
use quorate_data::table::{Flush, KeyRange, Table, TableOp};

/// Pieces of a peer that end early, in one attempt to rebuild a byzantine table.
/// At the bound: the next attempt begins, so that a liar cannot prolong one forever.
const SHORT_PIECES_MAX: usize = 256;

/// Groups of peers from which a byzantine replica tries to rebuild a checkpoint.
/// At the bound: it leaves out the others, which matters only with ten or more replicas.
const GROUPS_MAX: usize = 32;

pub(crate) struct MacDownload {
    key: MacKey,
    /// How long a peer may take to send a piece.
    timeout_ms: Millis,
    /// The last one is in progress.
    attempts: Vec<Attempt>,
}

/// The checkpoint that an attempt rebuilds, and the one that it requests.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Goal {
    expected: CheckpointMac,
    /// `None` takes each peer's own, which helps if the lost keys have not changed in between.
    requested: Option<Index>,
}

struct Attempt {
    goal: Goal,
    /// The peer that is asked next comes first.
    peers: Vec<MemberId>,
    /// The key at which the next piece starts, and the end of the unreadable range there.
    missing: KeyRange,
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
    /// No peer of the attempt has sent the next piece.
    Unanswered,
    Wrong,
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
        let groups = groups(&peers, charter.weak_quorum() - 1);
        let mut attempts = Vec::new();
        for is_exact in [false, true] {
            for &expected in checkpoints {
                let goal = Goal { expected, requested: is_exact.then_some(expected.mark.applied) };
                attempts.extend(groups.iter().rev().map(|peers| Attempt::new(goal, peers.clone())));
            }
        }
        Self { key, timeout_ms, attempts }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.attempts.is_empty()
    }

    pub(crate) fn on_piece(&mut self, sender: MemberId, piece: Piece) {
        if let Some(attempt) = self.attempts.last_mut()
            && attempt.asked > 0
            && attempt.peers.contains(&sender)
            && attempt.goal.requested.is_none_or(|it| it == piece.mark.applied)
            && piece.from == attempt.missing.from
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
        own: Option<(&dyn Table, Option<&Redo>)>,
        out: &mut Outbox,
    ) -> Option<Flush> {
        let attempt = self.attempts.last_mut()?;
        let checkpoint = attempt.goal.expected.mark.applied;
        let outcome = if let Some(piece) = attempt.received.take() {
            let is_enough = piece.next.is_empty() || piece.next >= attempt.missing.to;
            attempt.short_pieces += usize::from(!is_enough && piece.is_short(charter));
            let mut piece = piece.cut_at(&attempt.missing.to, charter);
            if let Some(own) = own {
                piece = piece.updated_from(own, checkpoint, charter);
            }
            attempt.add(self.key, &piece)
        } else if attempt.asked > 0 {
            attempt.ask(now, self.timeout_ms, out)
        } else {
            let own = own.ok_or(KeyRange::all().to);
            match own.and_then(|it| Piece::read_at(it, checkpoint, &attempt.missing.from, charter))
            {
                Ok(piece) => attempt.add(self.key, &piece),
                Err(end) => {
                    attempt.missing.to = end;
                    attempt.ask(now, self.timeout_ms, out)
                }
            }
        };
        if matches!(outcome, Outcome::Pending) {
            return None;
        }
        let Attempt { goal, peers, ops, .. } = self.attempts.pop()?;
        if matches!(outcome, Outcome::Unanswered) {
            self.attempts
                .retain(|it| it.goal != goal || it.peers.iter().any(|it| !peers.contains(it)));
        }
        let flush = Flush { shard: 0, mark: goal.expected.mark, clear: true, durable: true, ops };
        matches!(outcome, Outcome::Verified).then_some(flush)
    }
}

/// Returns all peers, then each one if several may lie, and then the groups that lack `liars` of them.
fn groups(peers: &[MemberId], liars: usize) -> Vec<Vec<MemberId>> {
    let mut smaller = vec![peers.to_vec()];
    for _ in 0..liars {
        let without_one = |group: &Vec<MemberId>| {
            Vec::from_iter((0..group.len()).map(|at| [&group[..at], &group[at + 1..]].concat()))
        };
        smaller = smaller.iter().flat_map(without_one).collect();
        smaller.sort_unstable();
        smaller.dedup();
        smaller.truncate(GROUPS_MAX);
    }
    let single = peers.iter().filter(|_| liars > 1).map(|peer| vec![*peer]);
    [peers.to_vec()].into_iter().chain(single).chain(smaller).collect()
}

impl Attempt {
    fn new(goal: Goal, peers: Vec<MemberId>) -> Self {
        Self {
            goal,
            peers,
            missing: KeyRange::all(),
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
        (self.missing.from, self.asked, self.deadline) = (piece.next.clone(), 0, 0);
        let expected = self.goal.expected.mac;
        if piece.next.is_empty() && self.mac == expected {
            Outcome::Verified
        } else if piece.next.is_empty()
            || self.mac.bytes() > expected.bytes()
            || self.short_pieces > SHORT_PIECES_MAX
        {
            Outcome::Wrong
        } else {
            Outcome::Pending
        }
    }

    fn ask(&mut self, now: Millis, timeout_ms: Millis, out: &mut Outbox) -> Outcome {
        if now < self.deadline {
            return Outcome::Pending;
        } else if self.asked == self.peers.len() {
            return Outcome::Unanswered;
        } else if self.asked > 0 {
            self.peers.rotate_left(1);
        }
        (self.asked, self.deadline) = (self.asked + 1, now + timeout_ms);
        out.send(
            self.peers[0],
            &Message::FetchPiece(self.goal.requested, self.missing.from.clone()),
        );
        Outcome::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_group_has_exactly_the_honest_peers() {
        assert_eq!(groups(&[1, 2, 3], 1), [&[1, 2, 3][..], &[1, 2], &[1, 3], &[2, 3]]);
        let groups = groups(&[1, 2, 3, 4, 5, 6], 2);
        assert_eq!(groups.len(), 1 + 6 + 15);
        assert!(groups.contains(&vec![2, 3, 5, 6]));
    }
}
