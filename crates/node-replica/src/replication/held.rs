//! Holds replies until their entries commit and their read barriers pass.
//!
//! A write waits for its entry to commit. A read waits for the entries that it observed to commit,
//! and for a *read barrier*: a confirmation, shared by all reads of a turn, that the replica is
//! still the leader.
//!
//! ```text
//!           read ──▶ behind a barrier ──pass──┐
//!  hold ────┤                                 ▼
//!           └─ write ──────────▶ behind an index ──committed──▶ release
//! ```
//!
//! Other output that must reflect only committed state, such as keyspace events, also waits for an
//! index.
//!
//! This module knows neither how leadership is confirmed nor how replies are delivered.

use quorate_base::Index;
use quorate_base::budget::Charge;
use quorate_protocol::peer::message::{Place, Sequence};
use quorate_protocol::request::ReplyTo;
use std::collections::{BTreeMap, VecDeque};

const CONNECTION_CELLS: usize = 256;

/// A reply, its destination, and its memory if it is long.
pub(crate) type Answer = (ReplyTo, Vec<u8>, Option<Charge>);

/// The held replies of one replica.
#[derive(Debug, Default)]
pub struct Held {
    /// Ordered by index, then by arrival.
    by_index: BTreeMap<(Index, u64), Answer>,
    by_barrier: VecDeque<(u64, Index, Answer)>,
    count: u64,
    /// The latest barrier, which is submitted to the log at the end of the turn.
    barrier: u64,
    /// The latest barrier is not submitted yet, so reads may join it.
    is_open: bool,
    /// The latest barrier that has passed.
    passed: u64,
    /// By a hash of the connection, the highest index that its answers have waited for. A collision only
    /// delays an answer.
    awaited: Vec<Index>,
}

impl Held {
    /// Returns the barrier for a read that executes now, and whether it is new.
    pub(crate) fn join_barrier(&mut self) -> (u64, bool) {
        let is_new = !std::mem::replace(&mut self.is_open, true);
        self.barrier += u64::from(is_new);
        (self.barrier, is_new)
    }

    /// Closes this turn's barrier to further reads and returns it, if there is one.
    pub(crate) fn close_barrier(&mut self) -> Option<u64> {
        std::mem::take(&mut self.is_open).then_some(self.barrier)
    }

    /// Records that this replica was the leader when `barrier` was submitted.
    pub(crate) fn pass(&mut self, barrier: u64) {
        self.passed = self.passed.max(barrier);
    }

    /// Holds an answer until a barrier is passed and an index committed. Returns it if it has
    /// nothing to wait for.
    pub fn hold(
        &mut self,
        committed: Index,
        (barrier, index): (u64, Index),
        answer: Answer,
    ) -> Option<Answer> {
        if barrier > self.passed {
            self.by_barrier.push_back((barrier, index, answer));
        } else if index > committed {
            self.hold_by_index(index, answer);
        } else {
            return Some(answer);
        }
        None
    }

    /// Returns the index that an ordered answer waits for. If it left before an earlier one of its
    /// connection, a failover could repeat that earlier request after it.
    #[inline]
    pub fn keep_order(&mut self, sequence: Sequence, index: Index) -> Index {
        self.awaited.resize(CONNECTION_CELLS, 0);
        let cell = &mut self.awaited[sequence.client.0 as usize % CONNECTION_CELLS];
        *cell = index.max(*cell);
        if sequence.place == Place::First { index } else { *cell }
    }

    /// Removes and returns the replies that can be sent.
    pub fn release(&mut self, committed: Index) -> Vec<Answer> {
        let (mut free, passed) = (Vec::new(), self.passed);
        while let Some((_, index, answer)) =
            self.by_barrier.pop_front_if(|(barrier, ..)| *barrier <= passed)
        {
            if index <= committed {
                free.push(answer);
            } else {
                self.hold_by_index(index, answer);
            }
        }
        while let Some(entry) = self.by_index.first_entry()
            && entry.key().0 <= committed
        {
            free.push(entry.remove());
        }
        free
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_index.is_empty() && self.by_barrier.is_empty()
    }

    /// Whether [`Held::release`] has anything to do.
    pub(crate) fn has_due(&self, committed: Index) -> bool {
        self.by_barrier.front().is_some_and(|(barrier, ..)| *barrier <= self.passed)
            || self.by_index.keys().next().is_some_and(|(index, _)| *index <= committed)
    }

    /// Drops all held replies. Their gateways retry on another replica.
    pub(crate) fn forget(&mut self) {
        self.awaited.clear();
        self.by_index.clear();
        self.by_barrier.clear();
    }

    fn hold_by_index(&mut self, index: Index, answer: Answer) {
        self.count += 1;
        self.by_index.insert((index, self.count), answer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(ticket: u64) -> Answer {
        (ReplyTo::Here(ticket), Vec::new(), None)
    }

    fn tickets(answers: impl IntoIterator<Item = Answer>) -> Vec<u64> {
        answers.into_iter().map(|it| it.0.ticket()).collect()
    }

    #[test]
    fn a_write_waits_for_its_entry_and_a_read_for_its_barrier_and_what_it_saw() {
        let mut held = Held::default();
        assert_eq!(tickets(held.hold(5, (0, 5), answer(1))), [1], "nothing to wait for");
        assert_eq!(tickets(held.hold(5, (0, 6), answer(2))), [0; 0]);
        let (barrier, is_new) = held.join_barrier();
        assert!(is_new && held.join_barrier() == (barrier, false), "reads of a turn share one");
        assert_eq!(tickets(held.hold(5, (barrier, 3), answer(3))), [0; 0]);
        assert_eq!(tickets(held.hold(5, (barrier, 7), answer(4))), [0; 0]);
        assert_eq!(held.close_barrier(), Some(barrier));
        assert_eq!(held.close_barrier(), None);
        assert!(held.join_barrier().0 > barrier, "a later read needs a new barrier");

        assert_eq!(tickets(held.release(6)), [2]);
        held.pass(barrier);
        assert_eq!(tickets(held.release(6)), [3]);
        assert_eq!(tickets(held.release(7)), [4]);
    }

    #[test]
    fn a_deposed_leader_releases_no_replies() {
        let mut held = Held::default();
        let (barrier, _) = held.join_barrier();
        held.hold(1, (barrier, 0), answer(1));
        held.hold(1, (0, 2), answer(2));
        held.forget();
        held.pass(barrier);
        assert_eq!(tickets(held.release(9)), [0; 0]);
    }
}
