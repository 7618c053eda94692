//! Replays the batches of a shard's sole replica over a salvaged table (`keyspace/salvage.rs`).

use super::batch::{Batch, Operation};
use crate::keyspace::Keyspace;
use crate::keyspace::effects::ReplayError;
use crate::keyspace::salvage::Loss;
use quorate_base::Index;
use std::collections::BTreeSet;

impl Keyspace {
    /// Returns the keys of the batches in `log` whose authors had not seen all earlier writes. A
    /// salvage has no histories to merge them by. The keyspace must be new, over the damaged table.
    pub fn concurrent_keys<'a>(&self, log: impl Iterator<Item = &'a [u8]>) -> BTreeSet<Vec<u8>> {
        let mut seen = self.stored_eventual().ok().map(|it| it.unwrap_or_default().seen);
        let mut keys = BTreeSet::new();
        for batch in log.filter_map(|payload| Batch::parse(payload).ok()) {
            let known = batch.seen();
            if !seen.as_ref().is_some_and(|seen| known.covers(seen)) {
                keys.extend(batch.operations().filter_map(|it| it.key().map(<[u8]>::to_vec)));
            }
            seen.iter_mut().for_each(|seen| seen.join(&known));
        }
        keys
    }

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
