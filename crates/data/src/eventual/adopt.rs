//! Adoption: the primary repeats the writes that only a former replica has.
//!
//! The others have stopped waiting for that replica and have compacted their histories, so its batches
//! cannot be merged. The primary turns each into a batch of its own, which replaces what the primary has
//! seen. `rebase.rs` therefore leaves out the writes that lose to what is there.
//!
//! The new batch names the old one, which every replica then counts as seen. So each batch is adopted
//! once, whichever replica is the primary and however often it is offered.
//!
//! A damaged replica may have lost a batch. Unless it can rebuild that (`rebuild.rs`), adoption ends before
//! the first one that had seen it.

use super::batch::{Batch, Operation};
use super::conflicts::Conflict;
use super::dot::{ReplicaId, VersionVector};
use super::rebase::rebase;
use super::{Eventual, IS_EVENTUAL};
use crate::keyspace::Keyspace;
use crate::keyspace::effects::{
    ReplayError, {ADOPTED, CONFLICT},
};
use crate::place::place_hash;
use crate::table::TableError;
use crate::value::entry::Entry;
use crate::value::entry::Kind;
use quorate_base::{Index, Millis};
use std::sync::Arc;

/// Counts the first `batches` that a primary with the version vector `seen` can adopt in causal order.
/// Members send their own batches, so only those of authors that are `is_former` can be missing.
pub fn causal_prefix(
    batches: &[Arc<Vec<u8>>],
    seen: &VersionVector,
    is_former: impl Fn(ReplicaId) -> bool,
) -> usize {
    let mut seen = seen.clone();
    let is_next = |batch: &Batch<'_>| {
        let mut past = batch.context().clone();
        past.retain(&is_former);
        let is_next = seen.covers(&past);
        seen.add(batch.dot);
        for operation in batch.operations() {
            if let Operation::Adopted(dot) = operation {
                seen.add(dot);
            }
        }
        is_next
    };
    batches.iter().map(|payload| Batch::own(payload)).take_while(is_next).count()
}

impl Keyspace {
    /// Repeats a former replica's batch at the time `now`. Returns the payload to log at `index`,
    /// or `None` if there is nothing to do.
    pub fn adopt_batch(
        &mut self,
        index: Index,
        now: Millis,
        payload: &[u8],
    ) -> Result<Option<Vec<u8>>, ReplayError> {
        let old = Batch::parse(payload).map_err(ReplayError::Malformed)?;
        let eventual = self.eventual().expect(IS_EVENTUAL);
        // A current member sends its own batches.
        if eventual.seen.has(old.dot) || eventual.roster.has(old.dot.replica) {
            return Ok(None);
        }
        // The author may have been the primary, and adopted a batch that a later primary has
        // adopted too.
        let is_done = old.operations().any(|operation| match operation {
            Operation::Adopted(first) => {
                eventual.seen.has(first) || eventual.roster.has(first.replica)
            }
            _ => false,
        });
        self.begin_batch(index, now);
        self.acknowledge();
        let mut new = self.recorder.take();
        new.push(ADOPTED);
        old.dot.encode(&mut new);
        let operations = old.operations_with_bytes().filter(|_| !is_done);
        let (origins, writes): (Vec<_>, Vec<_>) =
            operations.partition(|(it, _)| matches!(it, Operation::Adopted(_)));
        origins.iter().for_each(|(_, bytes)| new.extend_from_slice(bytes));
        self.record_timestamps(Index::MAX, usize::MAX).map_err(ReplayError::Table)?;
        let mut eventual = self.eventual.take().expect(IS_EVENTUAL);
        let result = self.adopt_writes(index, &mut eventual, (&old, &writes), &mut new);
        self.eventual = Some(eventual);
        self.begin_eventual_batch(self.now());
        result.map(|()| Some(new))
    }

    /// Appends the writes of `old` to the batch `new`. Each is merged before the next is rebased, since
    /// that depends on the result.
    fn adopt_writes(
        &mut self,
        index: Index,
        eventual: &mut Eventual,
        (old, writes): (&Batch<'_>, &[(Operation<'_>, &[u8])]),
        new: &mut Vec<u8>,
    ) -> Result<(), ReplayError> {
        let head = new.clone();
        for (operation, _) in writes {
            if let Some(conflict) = as_conflict(operation, old) {
                new.push(CONFLICT);
                conflict.encode(new);
                eventual.conflicts.note(conflict);
            }
            if !self.still_counts(operation, old.now).map_err(ReplayError::Table)? {
                continue;
            }
            let step = rebase(self, eventual, (old, operation), &head, new.len());
            let step = step.map_err(ReplayError::Table)?;
            let batch = Batch::own(&step);
            self.merge_operations(index, eventual, &batch)?;
            if eventual.roster.last_retirement().is_some() {
                let recorded = eventual.timestamps.record(&self.table, self.index.seed(), &batch);
                recorded.map_err(ReplayError::Table)?;
                eventual.timestamps.upto = index;
            }
            new.extend_from_slice(&step[head.len()..]);
        }
        eventual.applied(index, &Batch::own(new));
        Ok(())
    }

    /// Whether an operation that was made at the time `then` is to be repeated.
    fn still_counts(
        &mut self,
        operation: &Operation<'_>,
        then: Millis,
    ) -> Result<bool, TableError> {
        Ok(match *operation {
            // The key may have been rewritten since.
            Operation::Delete { key, because_expired: true } => {
                let place = place_hash(self.index.seed(), key);
                self.load_head(place, key)?;
                let expiry = self.index.get(place, key).and_then(Entry::expiry);
                expiry.is_some_and(|at| at <= then.max(self.now()))
            }
            // It would drop all that was written since, which no list of conflicts could hold.
            Operation::Clear => false,
            Operation::Adopted(_) => true,
            _ => operation.changes_keys(),
        })
    }
}

/// Returns the record of an operation that is not repeated.
fn as_conflict(operation: &Operation<'_>, old: &Batch<'_>) -> Option<Conflict> {
    match operation {
        Operation::Clear => {
            Some(Conflict::unmerged(b"", Kind::String, b"", ("FLUSHDB".into(), old.origin)))
        }
        Operation::Conflict(conflict) => Some(Conflict::clone(conflict)),
        _ => None,
    }
}
