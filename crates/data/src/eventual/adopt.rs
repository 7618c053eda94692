//! What only a former copy has is written anew by the speaker.
//!
//! The others have stopped waiting for that copy, and have forgotten how their values came about. So its
//! batches cannot be merged: nobody could tell what they had seen. The speaker makes a batch of its own of
//! each, with the same operations. Sums add up and elements join as ever; but a value that is set or
//! removed replaces whatever is there by now, which goes to the conflicts.
//!
//! The new batch names the old one, which everybody then counts as seen: so each is adopted once, whoever
//! speaks, and however often it is offered.

use super::A_COPY;
use super::batch::{Batch, Operation};
use crate::effects::{ADOPTED, ReplayError};
use crate::entry::Entry;
use crate::keyspace::Keyspace;
use crate::place::place_hash;
use crate::table::TableError;
use quorate_base::{Index, Millis};

impl Keyspace {
    /// Does at the time `now` what a batch of a former copy did. Returns what is to be logged at `index`;
    /// none if there is nothing to do.
    pub fn adopt_batch(
        &mut self,
        index: Index,
        now: Millis,
        payload: &[u8],
    ) -> Result<Option<Vec<u8>>, ReplayError> {
        let old = Batch::parse(payload).map_err(ReplayError::Malformed)?;
        let eventual = self.eventual().expect(A_COPY);
        // A copy sends its batches itself.
        if eventual.seen.has(old.dot) || eventual.roster.has(old.dot.copy) {
            return Ok(None);
        }
        // Its author may have spoken, and have adopted what another speaker has adopted since.
        let is_done = old.operations().any(|operation| match operation {
            Operation::Adopted(first) => {
                eventual.seen.has(first) || eventual.roster.has(first.copy)
            }
            _ => false,
        });
        self.begin_batch(index, now);
        self.acknowledge();
        let mut new = self.recorder.take();
        new.push(ADOPTED);
        old.dot.encode(&mut new);
        for (operation, bytes) in old.operations_with_bytes().filter(|_| !is_done) {
            if self.still_counts(&operation, old.now).map_err(ReplayError::Table)? {
                new.extend_from_slice(bytes);
            }
        }
        self.merge_batch(index, &new)?;
        Ok(Some(new))
    }

    /// Whether an operation that was made at the time `then` is to be repeated.
    fn still_counts(
        &mut self,
        operation: &Operation<'_>,
        then: Millis,
    ) -> Result<bool, TableError> {
        Ok(match *operation {
            // The key may have been written anew since.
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
