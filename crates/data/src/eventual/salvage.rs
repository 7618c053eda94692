//! Replays the batches of a shard's sole replica over a salvaged table (`keyspace/salvage.rs`).

use super::batch::{Batch, Operation};
use crate::keyspace::Keyspace;
use crate::keyspace::effects::ReplayError;
use crate::keyspace::salvage::Loss;
use quorate_base::Index;
use std::collections::BTreeSet;

impl Keyspace {
    pub(crate) fn salvage_batch(
        &mut self,
        index: Index,
        payload: &[u8],
        loss: &mut Loss,
    ) -> Result<(), ReplayError> {
        let batch = Batch::parse(payload).map_err(ReplayError::Malformed)?;
        // Its author had seen all that the table holds.
        self.eventual.get_or_insert_default().seen = batch.context().clone();
        let (mut written, mut failure) = (BTreeSet::new(), None);
        let usable = batch.rewritten(|operation| {
            if matches!(operation, Operation::Clear) {
                loss.clear_keys();
            }
            let Some(key) = operation.key() else { return true };
            let is_usable = !needs_key(operation)
                || written.contains(key)
                || self.has_stored(key).map_err(|error| failure = Some(error)) == Ok(true);
            if is_usable {
                written.insert(key);
                loss.keys.remove(key);
            } else {
                loss.keys.insert(key.to_vec());
            }
            is_usable
        });
        failure.map_or_else(|| self.replay(index, &usable), |error| Err(ReplayError::Table(error)))
    }
}

/// Whether the result of an operation depends on what its key held.
fn needs_key(operation: &Operation<'_>) -> bool {
    match operation {
        Operation::Set { created, sum, keeps_expiry, .. } => {
            !created && (sum.is_some() || *keeps_expiry)
        }
        Operation::Open { created, .. } => !created,
        operation => matches!(operation, Operation::Expire { .. }),
    }
}
