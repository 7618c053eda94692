//! A backup follows the log of one copy. What others had and that one lacked, as they do while they are cut
//! off, is kept beside it, and merged when the backup is restored.

use super::batch::{Batch, Operation};
use super::{Arrival, Dot, ReplicaId, VersionVector};
use crate::keyspace::Keyspace;
use crate::keyspace::effects::ReplayError;
use quorate_base::{Index, Millis};
use std::collections::{BTreeMap, VecDeque};

/// Batches of other copies, on their way into a shard that is restored.
#[derive(Debug, Default)]
pub struct Unshared {
    /// What the restored log has.
    logged: VersionVector,
    /// Of each copy what it had, in a causal order. Some are there twice.
    waiting: BTreeMap<ReplicaId, VecDeque<(Dot, Vec<u8>)>>,
    /// How many were left when those that are logged were last dropped.
    left: usize,
}

impl VersionVector {
    /// Has the batch in this log entry from now on, if it is one of a copy.
    pub fn add_entry(&mut self, payload: &[u8]) {
        if let Some(dot) = Batch::dot_of(payload) {
            self.add(dot);
        }
    }
}

impl Unshared {
    /// An entry of the shard's own log was replayed.
    pub fn note_logged(&mut self, payload: &[u8]) {
        self.logged.add_entry(payload);
    }

    /// Copy `from` had these.
    pub fn add(&mut self, from: ReplicaId, batches: Vec<Vec<u8>>) {
        let named = batches.into_iter().filter_map(|batch| Some((Batch::dot_of(&batch)?, batch)));
        self.waiting.entry(from).or_default().extend(named);
        // Most were only on their way.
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

    /// Merges the next batch that was made by the time `until`, as the entry at `index`. False if none is
    /// left that can be.
    pub fn merge_next(
        &mut self,
        keyspace: &mut Keyspace,
        index: Index,
        until: Millis,
    ) -> Result<bool, ReplayError> {
        // What a retired copy had is written anew, on top of all else.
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
                        // A later answer of the same copy may begin earlier, and has it again.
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
    /// Whether a batch can be merged; none if it does not belong to the moment `until`. So it is with those
    /// that hand keys over or change the copies: the other shards and the cluster map know nothing of that.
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

    /// Adopts a batch in the name of the first copy, which makes no others any more.
    fn adopt_alone(
        &mut self,
        index: Index,
        now: Millis,
        batch: &[u8],
    ) -> Result<bool, ReplayError> {
        let first = self.eventual().and_then(|eventual| eventual.roster.copies().next());
        let Some(first) = first else { return Ok(false) };
        self.become_eventual(first);
        Ok(self.adopt_batch(index, now.max(self.now()), batch)?.is_some())
    }
}
