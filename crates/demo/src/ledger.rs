//! What the demo's clients were promised by a space, held against what its nodes have.
//!
//! Each write also adds 1 to a field of a hash, the one of the node that it was sent to. So a field
//! must count every write that was acknowledged, and none that was refused; one without an answer
//! may count or not. A strong space must show that at once and everywhere. An eventual one must
//! show it at once at the node that took the write, and at the others after they have met.

use crate::cluster::NODES;
use quorate_sim::{Micros, SECOND};

/// While nothing is wrong, every copy of an eventual space has a write after this time.
/// At the bound: it counts as lost, within twice as long.
const SPREAD_US_MAX: Micros = 15 * SECOND;

/// A number for each node.
pub(crate) type Fields = [u64; NODES.len()];

/// How a write ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// After so long.
    Acknowledged(Micros),
    Refused,
    /// It may have been executed or not.
    Unknown,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    is_eventual: bool,
    /// What each field holds at least, and at most.
    least: Fields,
    most: Fields,
    /// Writes that await their answers.
    pending: Fields,
    /// By node: what it showed last, what that lacked, and what it had too much.
    seen: [Fields; NODES.len()],
    lacks: [Fields; NODES.len()],
    surplus: Fields,
    /// What all copies must have by now, what they must have next, and when that was noted.
    due: Fields,
    due_next: Fields,
    due_noted_at: Micros,
    /// Writes made during a split that are not everywhere yet, and what their field held after them.
    apart: Fields,
    apart_until: Fields,
}

impl Ledger {
    pub(crate) fn new(is_eventual: bool) -> Self {
        Self { is_eventual, ..Self::default() }
    }

    /// A write is sent to a node.
    pub(crate) fn on_sent(&mut self, node: usize) {
        self.most[node] += 1;
        self.pending[node] += 1;
    }

    /// It has ended.
    pub(crate) fn on_outcome(&mut self, node: usize, outcome: Outcome, is_split: bool) {
        self.pending[node] -= 1;
        match outcome {
            Outcome::Acknowledged(_) => {
                self.least[node] += 1;
                if is_split && self.is_eventual {
                    self.apart[node] += 1;
                    self.apart_until[node] = self.least[node];
                }
            }
            Outcome::Refused => self.most[node] -= 1,
            Outcome::Unknown => {}
        }
    }

    /// What a read that is sent to this node now must find.
    pub(crate) fn owed_by(&self, node: usize) -> Fields {
        let is_at_once = |field| !self.is_eventual || field == node;
        std::array::from_fn(|f| if is_at_once(f) { self.least[f] } else { self.due[f] })
    }

    /// What it has found.
    pub(crate) fn on_read(&mut self, node: usize, owed: Fields, found: Fields) {
        self.seen[node] = found;
        for (field, found) in found.into_iter().enumerate() {
            self.lacks[node][field] = owed[field].saturating_sub(found);
            self.surplus[field] = self.surplus[field].max(found.saturating_sub(self.most[field]));
            // Writes without an answer that were executed must not make up for one that is lost.
            let answered = found.min(self.most[field]).saturating_sub(self.pending[field]);
            self.least[field] = self.least[field].max(answered);
        }
    }

    /// Time has passed, in which nothing was wrong, or something was.
    pub(crate) fn on_time(&mut self, now: Micros, is_well: bool) {
        if !is_well {
            (self.due_next, self.due_noted_at) = (self.due, now);
        } else if now >= self.due_noted_at + SPREAD_US_MAX {
            (self.due, self.due_next, self.due_noted_at) = (self.due_next, self.least, now);
        }
    }

    /// How many writes that were made apart all these nodes have now; they are told only once.
    pub(crate) fn take_merged(&mut self, nodes: &[usize]) -> u64 {
        let mut merged = 0;
        for (field, apart) in self.apart.iter_mut().enumerate() {
            let has_them = |node: &usize| self.seen[*node][field] >= self.apart_until[field];
            if !nodes.is_empty() && nodes.iter().all(has_them) {
                merged += std::mem::take(apart);
            }
        }
        merged
    }

    /// Writes that were made apart and are not merged yet.
    pub(crate) fn apart(&self) -> u64 {
        self.apart.iter().sum()
    }

    /// Writes that a node should have and has not.
    pub(crate) fn lost(&self) -> u64 {
        let worst = |field: usize| self.lacks.iter().map(|lacks| lacks[field]).max();
        (0..NODES.len()).filter_map(worst).sum()
    }

    /// Writes that were executed twice, or although they were refused.
    pub(crate) fn surplus(&self) -> u64 {
        self.surplus.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(ledger: &mut Ledger, node: usize, outcome: Outcome, is_split: bool) {
        ledger.on_sent(node);
        ledger.on_outcome(node, outcome, is_split);
    }

    fn read(ledger: &mut Ledger, node: usize, first_field: u64) {
        ledger.on_read(node, ledger.owed_by(node), [first_field, 0, 0, 0, 0]);
    }

    #[test]
    fn an_acknowledged_write_that_is_missing_is_lost() {
        let mut ledger = Ledger::new(false);
        write(&mut ledger, 0, Outcome::Acknowledged(1), false);
        write(&mut ledger, 0, Outcome::Unknown, false);
        read(&mut ledger, 3, 1);
        assert_eq!(ledger.lost(), 0);
        // The second one has shown, so it must stay.
        read(&mut ledger, 3, 2);
        write(&mut ledger, 0, Outcome::Acknowledged(1), false);
        read(&mut ledger, 3, 2);
        assert_eq!((ledger.lost(), ledger.surplus()), (1, 0));
    }

    #[test]
    fn a_refused_write_that_is_there_is_too_much() {
        let mut ledger = Ledger::new(false);
        write(&mut ledger, 0, Outcome::Refused, false);
        read(&mut ledger, 0, 1);
        assert_eq!((ledger.lost(), ledger.surplus()), (0, 1));
    }

    #[test]
    fn other_copies_owe_a_write_only_after_they_have_met() {
        let mut ledger = Ledger::new(true);
        write(&mut ledger, 0, Outcome::Acknowledged(1), true);
        ledger.on_time(100 * SECOND, false);
        read(&mut ledger, 0, 1);
        read(&mut ledger, 1, 0);
        assert_eq!((ledger.lost(), ledger.take_merged(&[0, 1])), (0, 0));
        for periods in 1..=2 {
            ledger.on_time(100 * SECOND + periods * SPREAD_US_MAX, true);
        }
        read(&mut ledger, 1, 0);
        assert_eq!(ledger.lost(), 1);
        read(&mut ledger, 1, 1);
        assert_eq!((ledger.lost(), ledger.take_merged(&[0, 1]), ledger.apart()), (0, 1, 0));
    }
}
