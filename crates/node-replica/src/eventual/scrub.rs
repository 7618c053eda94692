//! Background comparison of a shard's replicas. The primary sends digests of one key range after
//! another (`quorate_data::eventual::Digests`), and the others reply whether their data matches. The large
//! collections of a range follow it, window by window.
//!
//! A replica that differs from the primary is replaced. The primary itself is replaced if it
//! differs from two or more replicas and matches none. As always, the leaving replica first
//! delivers its unreplicated writes.

use quorate_base::Millis;
use quorate_data::eventual::{Digests, ElementDigest, ReplicaId};
use std::collections::{BTreeMap, VecDeque};

/// Keys that are compared at a time.
/// At the bound: the next ones follow a second later.
pub(crate) const CHECK_KEYS: usize = 256;

const CHECK_MS: Millis = 1_000;

/// The minimum interval between full passes.
const ROUND_MS: Millis = 10_000;

/// What the primary asks the others to compare.
#[derive(Clone, Debug)]
pub enum Question {
    Keys(Box<Digests>),
    Elements(Box<ElementDigest>),
}

/// What follows a check once it has passed.
#[derive(Debug)]
pub enum Sequel {
    /// The large collections among its keys, and then the keys from this place on, if there are more.
    Keys(Vec<Vec<u8>>, Option<u64>),
    /// The window that begins with this element, or else the next collection.
    Elements(Option<Vec<u8>>),
}

/// One replica's scrub state.
#[derive(Debug, Default)]
pub struct Scrub {
    /// The number of full passes completed.
    pub(crate) round: u64,
    round_began: Millis,
    /// The place at which the next keys begin.
    pub(crate) from: u64,
    /// The collections to compare before those, and the element at which the first one resumes.
    large: VecDeque<Vec<u8>>,
    element: Vec<u8>,
    sequel: Option<Sequel>,
    /// The current check's number, to which `verdicts` belong.
    check: u64,
    verdicts: BTreeMap<ReplicaId, Option<bool>>,
    next_at: Millis,
    /// On a non-primary: the primary's last digests, held until this replica has caught up.
    pub(crate) pending_check: Option<(ReplicaId, u64, Question)>,
    /// The comparisons that this replica took part in, of which `differed` found a difference.
    pub compared: u64,
    pub differed: u64,
}

impl Scrub {
    pub(crate) fn is_due(&self, now: Millis) -> bool {
        now >= self.next_at
    }

    /// Ends the current check at primary `me`. Returns the replica to replace, if any; the same
    /// keys are then compared again.
    pub(crate) fn conclude(
        &mut self,
        now: Millis,
        me: ReplicaId,
        copies: usize,
    ) -> Option<ReplicaId> {
        let verdicts = std::mem::take(&mut self.verdicts);
        let count = |same| verdicts.values().filter(|verdict| **verdict == Some(same)).count();
        let first_other = verdicts.iter().find(|(_, verdict)| **verdict == Some(false));
        match (first_other, count(true), count(false)) {
            (Some(_), 0, 2..) => return Some(me),
            // A third replica may show which of the two is wrong.
            (Some(_), 0, _) if copies > 2 => return None,
            (Some((other, _)), ..) => return Some(*other),
            (None, ..) if verdicts.is_empty() => return None,
            (None, ..) => {}
        }
        match self.sequel.take()? {
            Sequel::Elements(Some(element)) => self.element = element,
            Sequel::Elements(None) => self.end_collection(),
            Sequel::Keys(large, until) => {
                (self.large, self.from) = (large.into(), until.unwrap_or(0));
                if until.is_none() {
                    self.round += 1;
                    self.next_at = self.round_began + ROUND_MS;
                    self.round_began = now.max(self.next_at);
                }
            }
        }
        None
    }

    /// Returns the collection and the first element of the next check, unless that is of keys.
    pub(crate) fn window(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        Some((self.large.front()?.clone(), self.element.clone()))
    }

    pub(crate) fn end_collection(&mut self) {
        self.large.pop_front();
        self.element.clear();
    }

    /// Starts a check with the replicas in `pending_check`, and returns its number.
    pub(crate) fn begin(
        &mut self,
        now: Millis,
        sequel: Sequel,
        pending_check: &[ReplicaId],
    ) -> u64 {
        self.sequel = Some(sequel);
        self.verdicts = pending_check.iter().map(|copy| (*copy, None)).collect();
        (self.check, self.next_at) = (self.check + 1, now + CHECK_MS);
        self.check
    }

    pub fn on_verdict(&mut self, copy: ReplicaId, check: u64, same: bool) {
        if let Some(verdict) = self.verdicts.get_mut(&copy).filter(|_| check == self.check) {
            *verdict = Some(same);
            self.count(same);
        }
    }

    pub(crate) fn count(&mut self, same: bool) {
        self.compared += 1;
        self.differed += u64::from(!same);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replica_that_differs_from_the_majority_leaves() {
        for (verdicts, leaves) in [
            (&[Some(true), Some(true)][..], None),
            (&[Some(true), Some(false)], Some(3)),
            (&[Some(false), Some(false)], Some(1)),
            (&[Some(false), None], None),
            (&[Some(false)], Some(2)),
        ] {
            let mut scrub = Scrub::default();
            let check = scrub.begin(0, Sequel::Elements(None), &[2, 3][..verdicts.len()]);
            for (copy, verdict) in (2..).zip(verdicts) {
                scrub.on_verdict(
                    copy,
                    check - u64::from(verdict.is_none()),
                    *verdict == Some(true),
                );
            }
            assert_eq!(scrub.conclude(1, 1, 1 + verdicts.len()), leaves, "{verdicts:?}");
        }
    }
}
