//! Checks the replies that the demo's clients received against the data on each node.
//!
//! Each write also increments a hash field named after the node that received it. A field must
//! count every acknowledged write and no refused one; unanswered writes may go either way. A strong
//! space must show a write everywhere immediately. An eventual space must show it immediately on
//! the receiving node, and elsewhere after replication. A read with a staleness bound may miss the
//! writes that other nodes acknowledged within the bound.

use crate::cluster::NODES;
use quorate_sim::{Micros, SECOND};
use std::collections::VecDeque;

/// Fault-free time for an eventual write to reach every replica.
/// At the bound: it counts as lost, within twice this time.
const SPREAD_US_MAX: Micros = 15 * SECOND;

/// How long past lower bounds are kept.
/// At the bound: the demo's reads use this staleness bound instead of the space's longer one.
pub(crate) const STALE_US_MAX: Micros = 60 * SECOND;

/// One counter per node.
pub(crate) type Fields = [u64; NODES.len()];

/// How a write ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Carries the latency.
    Acknowledged(Micros),
    Refused,
    /// The write may or may not have executed.
    Unknown,
}

/// The expected and observed counters of one space.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    is_eventual: bool,
    /// Lower and upper bounds of each field.
    least: Fields,
    most: Fields,
    /// Writes in flight.
    pending: Fields,
    /// Each node's last read, followed by the shortfall and excess found.
    seen: [Fields; NODES.len()],
    lacks: [Fields; NODES.len()],
    surplus: Fields,
    /// The shortfall of each node's last timed read.
    timed_lacks: [Fields; NODES.len()],
    /// Past values of `least`, oldest first.
    history: VecDeque<(Micros, Fields)>,
    /// What every replica must have by now. `due_next` replaces it one period after `due_noted_at`.
    due: Fields,
    due_next: Fields,
    due_noted_at: Micros,
    /// Unmerged writes made during a partition, and the field values that include them.
    unmerged: Fields,
    unmerged_until: Fields,
}

impl Ledger {
    pub(crate) fn new(is_eventual: bool) -> Self {
        Self { is_eventual, ..Self::default() }
    }

    pub(crate) fn on_sent(&mut self, node: usize) {
        self.most[node] += 1;
        self.pending[node] += 1;
    }

    pub(crate) fn on_outcome(&mut self, node: usize, outcome: Outcome, is_split: bool) {
        self.pending[node] -= 1;
        match outcome {
            Outcome::Acknowledged(_) => {
                self.least[node] += 1;
                if is_split && self.is_eventual {
                    self.unmerged[node] += 1;
                    self.unmerged_until[node] = self.least[node];
                }
            }
            Outcome::Refused => self.most[node] -= 1,
            Outcome::Unknown => {}
        }
    }

    /// Returns the minimum that a read sent to `node` now must find.
    pub(crate) fn owed_by(&self, node: usize) -> Fields {
        let is_at_once = |field| !self.is_eventual || field == node;
        std::array::from_fn(|f| if is_at_once(f) { self.least[f] } else { self.due[f] })
    }

    /// Like [`Self::owed_by`], for a read that may miss other nodes' writes after `at`.
    pub(crate) fn owed_as_of(&self, node: usize, at: Micros) -> Fields {
        let then = self.history.iter().rfind(|(noted_at, _)| *noted_at <= at);
        let mut owed = then.map(|(_, least)| *least).unwrap_or_default();
        owed[node] = self.least[node];
        owed
    }

    /// Checks the result of a timed read, which may be stale.
    pub(crate) fn on_timed_read(&mut self, node: usize, owed: Fields, found: Fields) {
        for (field, found) in found.into_iter().enumerate() {
            self.timed_lacks[node][field] = owed[field].saturating_sub(found);
            self.surplus[field] = self.surplus[field].max(found.saturating_sub(self.most[field]));
        }
    }

    /// Checks the result of a read.
    pub(crate) fn on_read(&mut self, node: usize, owed: Fields, found: Fields) {
        self.seen[node] = found;
        for (field, found) in found.into_iter().enumerate() {
            self.lacks[node][field] = owed[field].saturating_sub(found);
            self.surplus[field] = self.surplus[field].max(found.saturating_sub(self.most[field]));
            // Raise the lower bound, so that an executed but unanswered write cannot mask a lost
            // one.
            let answered = found.min(self.most[field]).saturating_sub(self.pending[field]);
            self.least[field] = self.least[field].max(answered);
        }
    }

    /// Advances the history and the replication deadline. A fault restarts the period.
    pub(crate) fn on_time(&mut self, now: Micros, is_well: bool) {
        self.history.push_back((now, self.least));
        while self.history.get(1).is_some_and(|(at, _)| at + STALE_US_MAX <= now) {
            self.history.pop_front();
        }
        if !is_well {
            (self.due_next, self.due_noted_at) = (self.due, now);
        } else if now >= self.due_noted_at + SPREAD_US_MAX {
            (self.due, self.due_next, self.due_noted_at) = (self.due_next, self.least, now);
        }
    }

    /// Counts and clears the partitioned writes that all `nodes` now have.
    pub(crate) fn take_merged(&mut self, nodes: &[usize]) -> u64 {
        let mut merged = 0;
        for (field, unmerged) in self.unmerged.iter_mut().enumerate() {
            let has_them = |node: &usize| self.seen[*node][field] >= self.unmerged_until[field];
            if !nodes.is_empty() && nodes.iter().all(has_them) {
                merged += std::mem::take(unmerged);
            }
        }
        merged
    }

    /// Counts the partitioned writes that have not merged yet.
    pub(crate) fn unmerged(&self) -> u64 {
        self.unmerged.iter().sum()
    }

    /// Counts the writes missing from a node that must have them.
    pub(crate) fn lost(&self) -> u64 {
        let reads = || self.lacks.iter().chain(&self.timed_lacks);
        let worst = |field: usize| reads().map(|lacks| lacks[field]).max();
        (0..NODES.len()).filter_map(worst).sum()
    }

    /// Counts the writes that executed twice, or despite being refused.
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
        // Once read, the second write must stay.
        read(&mut ledger, 3, 2);
        write(&mut ledger, 0, Outcome::Acknowledged(1), false);
        read(&mut ledger, 3, 2);
        assert_eq!((ledger.lost(), ledger.surplus()), (1, 0));
    }

    #[test]
    fn a_bounded_read_may_miss_only_recent_writes_of_other_nodes() {
        for (node, as_of, lost) in [(3, SECOND - 1, 0), (3, SECOND, 1), (0, SECOND - 1, 1)] {
            let mut ledger = Ledger::new(false);
            write(&mut ledger, 0, Outcome::Acknowledged(1), false);
            ledger.on_time(SECOND, true);
            ledger.on_timed_read(node, ledger.owed_as_of(node, as_of), Fields::default());
            // A read at the leader must not hide the shortfall.
            read(&mut ledger, node, 1);
            assert_eq!(ledger.lost(), lost, "node {node} as of {as_of}");
        }
    }

    #[test]
    fn a_refused_write_that_executed_is_surplus() {
        let mut ledger = Ledger::new(false);
        write(&mut ledger, 0, Outcome::Refused, false);
        read(&mut ledger, 0, 1);
        assert_eq!((ledger.lost(), ledger.surplus()), (0, 1));
    }

    #[test]
    fn a_write_is_due_on_other_replicas_only_after_healing() {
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
        assert_eq!((ledger.lost(), ledger.take_merged(&[0, 1]), ledger.unmerged()), (0, 1, 0));
    }
}
