//! Background work that drops the CRDT state which no future operation needs.

use super::Eventual;
use super::demand::Demand;
use super::dot::VersionVector;
use crate::keyspace::fetching::Wait;
use crate::keyspace::{Expiry, Keyspace, version};
use crate::table::TableError;
use crate::types::merge;
use crate::value::entry::Kind;
use crate::value::sorted::{Sub, Val};
use quorate_base::Index;

/// The progress of a replica's compaction.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    /// The changes that are stable, as is every change concurrent with them (see `lifetime.rs`).
    frontier: VersionVector,
    /// The next frontier, and the end of the log when it was stable. That log had all concurrent changes.
    next: (VersionVector, Index),
    /// The increments that were reordered beyond the budget of earlier steps.
    debt: usize,
}

impl Keyspace {
    /// Compacts about `limit` changes that every replica has. Returns whether more are waiting.
    pub fn compact_stable(&mut self, limit: usize) -> bool {
        assert!(self.batch().is_empty(), "shard {} compacts with a pending batch", self.shard);
        let readable = self.recordable_upto();
        // The caller learns of a table that cannot be read from `take_damage`.
        let Ok(is_recorded) = self.record_timestamps(readable, limit) else { return false };
        let Some(mut eventual) = self.eventual.take() else { return false };
        let stable = eventual.stable();
        let upto =
            eventual.roster.last_retirement().map_or(Index::MAX, |_| eventual.timestamps.upto);
        let mut has_more = !is_recorded | eventual.backlog.trim(&stable, upto, limit);
        if self.reorder(&mut eventual, limit).is_ok() {
            eventual.advance_frontier(stable);
            has_more |= eventual.histories.compact(&eventual.compaction.frontier, limit);
        }
        self.eventual = Some(eventual);
        has_more
    }

    /// Drops the recorded replies, and the conflicts of the `foreign` keys, which were deleted by log
    /// index `upto`. Returns false instead while the backlog or a history may have such a key. Nothing
    /// is logged: only a flush makes this last.
    pub fn purge_eventual(&mut self, upto: Index, foreign: impl Fn(&[u8]) -> bool) -> bool {
        let eventual = self.eventual.as_mut().expect(super::IS_EVENTUAL);
        if eventual.backlog.has_changes_upto(upto) || eventual.histories.keys().any(&foreign) {
            return false;
        }
        eventual.conflicts.remove(foreign);
        self.requests.drop_replies();
        true
    }

    /// Sorts increments that arrived out of order, about `limit` a call on average.
    fn reorder(&mut self, eventual: &mut Eventual, limit: usize) -> Result<(), TableError> {
        let debt = &mut eventual.compaction.debt;
        // Without unstable changes nothing arrives late any more, so this work is not repeated.
        *debt = if eventual.backlog.changes() == 0 { 0 } else { debt.saturating_sub(limit) };
        while *debt < limit
            && let Some((place, key)) = eventual.histories.unordered.pop_front()
        {
            let Some(demand) = eventual.histories.get(place, &key).map(Demand::of_reorder) else {
                continue;
            };
            if demand
                .gap(self, place, &key)
                .is_some_and(|gap| self.request_in_background(place, &key, gap) != Wait::No)
            {
                eventual.histories.unordered.push_front((place, key));
                break;
            }
            demand.load(self, place, &key)?;
            let history = eventual.histories.for_reorder(place, &key).expect("it was just found");
            *debt += history.len();
            let sums = history.reorder();
            // The corrected values follow from the log so far, and need no entry of their own.
            self.recorder.begin(eventual.last_index, self.now());
            self.unrecorded(|keyspace| keyspace.correct_sums(place, &key, &sums))?;
        }
        Ok(())
    }

    fn correct_sums(
        &mut self,
        place: u64,
        key: &[u8],
        sums: &[(Kind, Sub, Val)],
    ) -> Result<(), TableError> {
        for (kind, sub, sum) in sums {
            match self.value_of(place, key, *kind, sub) {
                Some(shown) if shown != *sum && *kind == Kind::String => {
                    self.set_string(place, key, sum, Expiry::Keep, false)?;
                }
                Some(shown) if shown != *sum => {
                    merge::place(&mut self.open(place, key, *kind)?, sub, Some(sum));
                }
                _ => continue,
            }
            // A summary of the collection may have any other version of this index.
            self.set_version(place, key, version(self.recorder.index(), u32::MAX));
        }
        Ok(())
    }
}

impl Eventual {
    fn advance_frontier(&mut self, stable: VersionVector) {
        let Compaction { frontier, next, .. } = &mut self.compaction;
        if !self.backlog.has_changes_upto(next.1) {
            frontier.join(if self.backlog.changes() == 0 { &stable } else { &next.0 });
            *next = (stable, self.last_index);
        }
    }
}
