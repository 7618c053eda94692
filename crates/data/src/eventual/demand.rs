//! The stored data that a merge uses, so that an unloaded collection is not read for one element.
//!
//! An operation uses the elements that it names, and the length, which tells when a collection becomes
//! empty. One that replaces a key also uses the concurrent writes, since those survive. The history names
//! them, and is always in memory.

use super::batch::{Batch, Format, Operation};
use super::cell::Cell;
use super::history::History;
use crate::keyspace::Keyspace;
use crate::keyspace::fetching::Wait;
use crate::keyspace::loading::STEP_PAIRS;
use crate::place::place_hash;
use crate::table::TableError;
use crate::value::entry::{Entry, Kind};
use crate::value::gap::{Depth, Gap};

/// The histories of a shard that are searched, at every retry, for the reads of a remote `FLUSHALL`.
/// At the bound: the worker reads the surviving values itself.
const CLEARED_HISTORIES_MAX: usize = 10_000;

/// What is used of one key.
pub(super) struct Demand<'a> {
    depth: Depth,
    /// The type of the collection whose elements change.
    changed: Option<Kind>,
    elements: Vec<(Kind, &'a [u8])>,
}

impl<'a> Demand<'a> {
    /// For an operation of `batch` on a key with this history.
    pub(super) fn of(
        operation: &Operation<'a>,
        batch: &Batch<'_>,
        history: Option<&'a History>,
    ) -> Self {
        let mut demand = Self::named_by(operation);
        // An adoption of format 2 lists the replaced string as a conflict.
        if batch.format == Format::V3
            && matches!(
                operation,
                Operation::Set { sum: None, .. } | Operation::Delete { .. } | Operation::Clear
            )
        {
            demand.depth = Depth::Head;
        }
        let is_rebuilt = |history: &&History| match operation {
            Operation::Open { kind, .. } => history.has_other_than(*kind),
            Operation::Expire { .. } => false,
            _ => true,
        };
        for (kind, sub, cell) in history.filter(is_rebuilt).into_iter().flat_map(History::values) {
            if matches!(cell, Cell::Shown(dot) if !batch.saw(*dot) || demand.changed == Some(kind))
            {
                demand.depth = Depth::Value;
                demand.elements.push((kind, sub));
            }
        }
        demand
    }

    /// The string or the elements that an operation names.
    pub(super) fn named_by(operation: &Operation<'a>) -> Self {
        let (changed, elements) = match operation {
            Operation::Open { kind, changes, .. } => {
                (Some(*kind), changes.merged(*kind).map(|it| (*kind, it.sub())).collect())
            }
            _ => (None, Vec::new()),
        };
        Self { depth: Depth::Value, changed, elements }
    }

    /// The sums that reordering may correct.
    pub(super) fn of_reorder(history: &'a History) -> Self {
        let unordered = history.values().filter(|(.., cell)| cell.is_unordered());
        let elements = unordered.map(|(kind, sub, _)| (kind, sub)).collect();
        Self { depth: Depth::Value, changed: None, elements }
    }

    /// Returns the next read. Once there is none, a named element that is not in memory does not exist.
    pub(super) fn gap(&self, keyspace: &Keyspace, place: u64, key: &[u8]) -> Option<Gap> {
        let Some(coll) = keyspace.index.get(place, key).and_then(Entry::coll) else {
            return keyspace.gap(place, key, self.depth);
        };
        coll.length().err().filter(|_| self.changed == Some(coll.kind)).or_else(|| {
            let own = self.elements.iter().filter(|(kind, _)| *kind == coll.kind);
            keyspace.gap_to_names(place, coll, own.map(|it| it.1))
        })
    }

    /// Reads what is missing on this thread.
    pub(super) fn load(
        &self,
        keyspace: &mut Keyspace,
        place: u64,
        key: &[u8],
    ) -> Result<(), TableError> {
        while let Some(gap) = self.gap(keyspace, place, key)
            && keyspace.fill(place, key, gap, &mut { STEP_PAIRS })?
        {}
        Ok(())
    }

    /// Whether it names no value. A clear then needs nothing of the key.
    pub(super) fn is_empty(&self) -> bool {
        self.elements.is_empty()
    }
}

impl Keyspace {
    /// Queues reads of what merging a batch lacks. The merge reports a malformed batch.
    pub(crate) fn request_for_merge(&mut self, payload: &[u8]) -> Wait {
        let Ok(batch) = Batch::parse(payload) else { return Wait::No };
        let Some(eventual) = self.eventual.take() else { return Wait::No };
        let (histories, seed) = (&eventual.histories, self.index.seed());
        let (mut wait, mut used) = (Wait::No, Vec::new());
        for operation in batch.operations() {
            let clears =
                matches!(operation, Operation::Clear) && histories.len() <= CLEARED_HISTORIES_MAX;
            for key in operation
                .key()
                .into_iter()
                .chain(clears.then(|| histories.keys()).into_iter().flatten())
            {
                let place = place_hash(seed, key);
                let demand = Demand::of(&operation, &batch, histories.get(place, key));
                if clears && demand.is_empty() {
                    continue;
                } else if let Some(gap) = demand.gap(self, place, key) {
                    wait = wait.max(self.request_in_background(place, key, gap));
                }
                used.push((place, key));
            }
        }
        for (place, key) in used {
            self.fetching.set_pinned(place, key, wait != Wait::No);
        }
        self.eventual = Some(eventual);
        wait
    }
}
