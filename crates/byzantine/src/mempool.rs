//! The batches that wait for a block.
//!
//! Each gateway has room for two, because a batch may arrive before its predecessor has executed
//! here. The later one must not displace the earlier: a faulty gateway could otherwise make an
//! honest leader drop a batch that the other replicas wait for.

use crate::charter::MemberId;
use crate::crypto::Digest;
use crate::state_machine::StateMachine;
use crate::wire::{BLOCK_BYTES_MAX, Batch};
use quorate_base::Millis;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Batches with verified signatures, by gateway and number.
#[derive(Default)]
pub(crate) struct Mempool(BTreeMap<(MemberId, u64), Waiting>);

struct Waiting {
    batch: Arc<Batch>,
    since: Millis,
    forwarded_to: Option<MemberId>,
}

impl Mempool {
    /// Decodes a batch, reusing a known one to avoid hashing it again.
    pub(crate) fn decode(&self, space: &Digest, bytes: &[u8]) -> Option<Arc<Batch>> {
        match self.0.values().find(|waiting| waiting.batch.bytes == bytes) {
            Some(waiting) => Some(Arc::clone(&waiting.batch)),
            None => Batch::decode(space, bytes).map(Arc::new),
        }
    }

    pub(crate) fn has(&self, batch: &Arc<Batch>) -> bool {
        self.0
            .get(&(batch.member, batch.number))
            .is_some_and(|waiting| waiting.batch.bytes == batch.bytes)
    }

    pub(crate) fn wants(&self, batch: &Batch, machine: &StateMachine) -> bool {
        batch.number <= machine.last_number(batch.member) + 2
            && !self.0.contains_key(&(batch.member, batch.number))
    }

    pub(crate) fn insert(&mut self, now: Millis, batch: Arc<Batch>) {
        self.0.insert(
            (batch.member, batch.number),
            Waiting { batch, since: now, forwarded_to: None },
        );
    }

    pub(crate) fn drop_executed(&mut self, machine: &StateMachine) {
        self.0.retain(|(member, number), _| {
            machine.charter().members.contains_key(member) && *number > machine.last_number(*member)
        });
    }

    fn due(&self, machine: &StateMachine) -> impl Iterator<Item = &Waiting> {
        self.0.values().filter(|waiting| machine.is_next(&waiting.batch))
    }

    /// Returns the arrival time of the oldest executable batch.
    pub(crate) fn oldest(&self, machine: &StateMachine) -> Option<Millis> {
        self.due(machine).map(|waiting| waiting.since).min()
    }

    /// Selects the batches of the next block.
    pub(crate) fn fill(&self, machine: &StateMachine) -> Vec<Arc<Batch>> {
        let mut due: Vec<_> = self.due(machine).collect();
        due.sort_by_key(|waiting| waiting.since);
        let mut bytes = 0;
        let fitting = due.into_iter().map(|waiting| &waiting.batch).take_while(|batch| {
            bytes += batch.bytes.len();
            bytes <= BLOCK_BYTES_MAX
        });
        let mut batches: Vec<_> = fitting.cloned().collect();
        batches.sort_by_key(|batch| batch.member);
        batches
    }

    /// Returns the batches from before `until` that have not been forwarded to this proposer. Their
    /// gateway may have skipped it, which must not count against the proposer.
    pub(crate) fn overdue(
        &mut self,
        until: Millis,
        proposer: MemberId,
    ) -> impl Iterator<Item = Arc<Batch>> {
        self.0.values_mut().filter_map(move |waiting| {
            let is_due =
                waiting.since <= until && waiting.forwarded_to.replace(proposer) != Some(proposer);
            is_due.then(|| Arc::clone(&waiting.batch))
        })
    }
}
