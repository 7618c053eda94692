//! A backup follows the log of one replica. Batches that only other replicas had, as during a
//! partition, are archived separately and merged on restore.

use super::batch::{Batch, Operation};
use super::{Arrival, Dot, ReplicaId, VersionVector};
use crate::keyspace::Keyspace;
use crate::keyspace::effects::ReplayError;
use quorate_base::{Index, Millis};
use std::collections::{BTreeMap, VecDeque};

/// Batches of other replicas that wait to be merged into a restored shard.
#[derive(Debug, Default)]
pub struct Unshared {
    /// The batches in the restored log.
    logged: VersionVector,
    /// Each replica's batches in causal order; may contain duplicates.
    waiting: BTreeMap<ReplicaId, VecDeque<(Dot, Vec<u8>)>>,
    /// The number of batches after the last pruning.
    left: usize,
}

impl VersionVector {
    /// Adds the batch in a log entry, if it is an eventual batch.
    pub fn add_entry(&mut self, payload: &[u8]) {
        if let Some(dot) = Batch::dot_of(payload) {
            self.add(dot);
        }
    }
}

impl Unshared {
    /// Records a replayed entry of the shard's own log.
    pub fn note_logged(&mut self, payload: &[u8]) {
        self.logged.add_entry(payload);
    }

    /// Adds batches archived from replica `from`.
    pub fn add(&mut self, from: ReplicaId, batches: Vec<Vec<u8>>) {
        let named = batches.into_iter().filter_map(|batch| Some((Batch::dot_of(&batch)?, batch)));
        self.waiting.entry(from).or_default().extend(named);
        // Most were merely in flight and have reached the log since.
        if self.len() > 2 * self.left {
            self.waiting.values_mut().for_each(|it| it.retain(|(dot, _)| !self.logged.has(*dot)));
            self.left = self.len();
        }
    }

    fn len(&self) -> usize {
        self.waiting.values().map(VecDeque::len).sum()
    }

    /// Whether there is nothing to merge.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Merges the next batch made no later than `until`, as the entry at `index`. Returns false if
    /// no mergeable batch remains.
    pub fn merge_next(
        &mut self,
        keyspace: &mut Keyspace,
        index: Index,
        until: Millis,
    ) -> Result<bool, ReplayError> {
        // Batches of retired replicas are adopted last.
        for is_member in [true, false] {
            for (from, batches) in &mut self.waiting {
                let roster = keyspace.eventual().map(|eventual| &eventual.roster);
                if roster.is_none_or(|roster| roster.has(*from) != is_member) {
                    continue;
                }
                while let Some((_, payload)) = batches.pop_front() {
                    let is_merged = match keyspace.arrival_by(&payload, until)? {
                        Some(Arrival::Next) if is_member => {
                            keyspace.replay(index, &payload)?;
                            true
                        }
                        Some(Arrival::Known) => false,
                        Some(_) if !is_member => keyspace.adopt_alone(index, until, &payload)?,
                        // A later reply from that replica may start earlier and repeat this batch.
                        _ => false,
                    };
                    if is_merged {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }
}

impl Keyspace {
    /// Checks whether a batch can be merged. Returns `None` if it lies beyond the restore point: it
    /// is newer than `until`, or changes ownership or membership in a way that the other shards and
    /// the cluster map do not reflect.
    fn arrival_by(&self, payload: &[u8], until: Millis) -> Result<Option<Arrival>, ReplayError> {
        let batch = Batch::parse(payload).map_err(ReplayError::Malformed)?;
        let Some(eventual) = self.eventual() else { return Ok(None) };
        let is_ahead = |operation| match operation {
            Operation::Ownership(_) => true,
            Operation::Roster { epoch, .. } => epoch > eventual.roster.epoch(),
            _ => false,
        };
        let belongs = batch.now <= until && !batch.operations().any(is_ahead);
        Ok(belongs.then(|| eventual.arrival(&batch)))
    }

    /// Adopts a batch under the id of the first replica, which writes no further batches of its
    /// own.
    fn adopt_alone(
        &mut self,
        index: Index,
        now: Millis,
        batch: &[u8],
    ) -> Result<bool, ReplayError> {
        let first = self.eventual().and_then(|eventual| eventual.roster.replicas().next());
        let Some(first) = first else { return Ok(false) };
        self.become_eventual(first);
        Ok(self.adopt_batch(index, now.max(self.now()), batch)?.is_some())
    }
}
