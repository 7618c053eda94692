//! Selects the journal entries that can be applied to a table outside a running node.

use quorate_base::{Index, ShardId, Term};
use quorate_cluster::SpaceKind;
use quorate_log::raft::is_membership_change;
use quorate_log::{ElectionRule, Engine, Entry, Opening, Outputs, RestoreError, Restored};

/// Turns in which a sole voter elects itself and commits its log.
const IDLE_TURNS_MAX: usize = 8;

/// The consecutive entries that continue a table.
pub struct Continuation {
    entries: Vec<Entry>,
    gap: Option<Index>,
}

impl Continuation {
    /// Selects from a shard's `entries` for a table at index `applied`. Entries after a gap suit only
    /// an empty table, which has no outdated key for them to change.
    pub fn new(mut entries: Vec<Entry>, applied: Index) -> Self {
        entries.retain(|entry| entry.index > applied);
        let count_from = |first: Index| {
            entries.iter().zip(first..).take_while(|(entry, index)| entry.index == *index).count()
        };
        let present = count_from(applied + 1);
        let gap = (present < entries.len()).then_some(applied + 1 + present as Index);
        let first = entries.first().filter(|_| applied == 0);
        entries.truncate(first.map_or(present, |first| count_from(first.index)));
        Self { entries, gap }
    }

    /// Returns the first index that neither the table nor the journal has, if later ones exist.
    pub fn gap(&self) -> Option<Index> {
        self.gap
    }

    /// Returns the position of the last entry.
    pub fn end(&self) -> Option<(Index, Term)> {
        self.entries.last().map(|last| (last.index, last.term))
    }

    /// Returns the entries as the log of a shard's only voter delivers them: long payloads whole, and
    /// none of the log's own. Such a voter commits every entry in its journal.
    pub fn committed(self, shard: ShardId, kind: SpaceKind) -> Result<Vec<Entry>, RestoreError> {
        let mut entries = self.entries;
        // They name other nodes than the voter below.
        for entry in entries.iter_mut().filter(|entry| is_membership_change(&entry.payload)) {
            entry.payload = Default::default();
        }
        let first = match (kind, entries.first()) {
            (SpaceKind::Strong, Some(first)) => first,
            (SpaceKind::Strong, None) | (SpaceKind::Eventual, _) => return Ok(entries),
        };
        let (applied, count) = (first.index - 1, entries.len());
        let applied_term = if applied == 0 { 0 } else { first.term };
        let restored = Restored { entries, applied, applied_term, ..Restored::default() };
        let (engine, elections) = (Engine::Raft, ElectionRule::default());
        let opening =
            Opening { engine, elections, shard, node: 1, voters: &[1], may_join: false, seed: 0 };
        let (mut log, mut committed, mut idle_turns) = (opening.open(restored)?, Vec::new(), 0);
        while committed.len() < count {
            let mut outputs = Outputs::default();
            log.take(&mut outputs);
            if !outputs.persist.is_empty() {
                log.persisted(outputs.seq);
            }
            idle_turns = if outputs.committed.is_empty() { idle_turns + 1 } else { 0 };
            assert!(idle_turns < IDLE_TURNS_MAX, "the only voter of shard {shard} commits nothing");
            committed.append(&mut outputs.committed);
        }
        committed.truncate(count);
        Ok(committed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_end_at_a_gap_unless_the_table_is_empty() {
        let select = |applied| {
            let entries =
                [3, 4, 5, 7].map(|index| Entry { term: 2, index, payload: vec![1].into() });
            let continuation = Continuation::new(entries.into(), applied);
            let gap = continuation.gap();
            let committed = continuation.committed(0, SpaceKind::Strong).unwrap();
            (Vec::from_iter(committed.iter().map(|entry| entry.index)), gap)
        };
        assert_eq!(select(6), (vec![7], None));
        assert_eq!(select(3), (vec![4, 5], Some(6)));
        assert_eq!(select(1), (vec![], Some(2)));
        assert_eq!(select(0), (vec![3, 4, 5], Some(1)));
    }
}
