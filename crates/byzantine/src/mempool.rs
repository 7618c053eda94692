//! The batches that wait for a block.
//!
//! Each gateway has room for two, because a batch may arrive before its predecessor has executed
//! here. The later one must not displace the earlier: a faulty gateway could otherwise make an
//! honest leader drop a batch that the other replicas wait for.
//!
//! A large batch is due once a quorum has it, so its transfer neither delays a block nor runs a timer.
//! After a costly batch its gateway pauses, so that the others keep most of the time.

use crate::charter::{Charter, MemberId};
use crate::crypto::Digest;
use crate::outbox::Outbox;
use crate::state_machine::BATCH_COST_MAX;
use crate::state_machine::StateMachine;
use crate::wire::{BLOCK_BYTES_MAX, Batch, BatchId, Message};
use quorate_base::Millis;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Charter timeouts for which a large batch waits until a quorum has it.
/// At the bound: it is proposed anyway, since the others may hold a rival.
const SPREAD_TIMEOUTS: u64 = 20;

/// A gateway pauses for this many times the nominal duration of a costly batch.
const PAUSE_FACTOR: u64 = 3;
const COST_PER_MS: u64 = 1_000_000;

/// Charter timeouts for which a gateway pauses after a costly batch.
/// At the bound: the pause ends, before its clients would get errors.
const PAUSE_TIMEOUTS_MAX: u64 = 4;

/// A gateway pauses only for others that have had a batch executed within this time.
const ACTIVE_MS: Millis = 10_000;

#[derive(Default)]
pub(crate) struct Mempool {
    /// Batches with verified signatures.
    waiting: BTreeMap<BatchId, Waiting>,
    /// The members that claim to have each large batch.
    holders: BTreeMap<BatchId, BTreeSet<MemberId>>,
    executed_at: BTreeMap<MemberId, Millis>,
    /// The length of each pause, and its start: the first turn after the execution.
    pauses: BTreeMap<MemberId, (Millis, Option<Millis>)>,
}

struct Waiting {
    batch: Arc<Batch>,
    since: Millis,
    is_spread: bool,
    announces_at: Millis,
    forwarded_to: Option<MemberId>,
}

impl Mempool {
    /// Decodes a batch, reusing a known one to avoid hashing it again.
    pub(crate) fn decode(&self, space: &Digest, bytes: &[u8]) -> Option<Arc<Batch>> {
        match self.waiting.values().find(|waiting| waiting.batch.bytes == bytes) {
            Some(waiting) => Some(Arc::clone(&waiting.batch)),
            None => Batch::decode(space, bytes).map(Arc::new),
        }
    }

    pub(crate) fn has(&self, batch: &Arc<Batch>) -> bool {
        self.waiting
            .get(&(batch.member, batch.number))
            .is_some_and(|waiting| waiting.batch.bytes == batch.bytes)
    }

    pub(crate) fn wants(&self, batch: &Batch, machine: &StateMachine) -> bool {
        batch.number <= machine.last_number(batch.member) + 2
            && !self.waiting.contains_key(&(batch.member, batch.number))
    }

    pub(crate) fn insert(&mut self, now: Millis, batch: Arc<Batch>, charter: &Charter) {
        let is_spread = !batch.is_large(charter);
        self.waiting.insert(
            (batch.member, batch.number),
            Waiting { batch, since: now, is_spread, announces_at: now, forwarded_to: None },
        );
    }

    pub(crate) fn batches(&self) -> impl Iterator<Item = &Arc<Batch>> {
        self.waiting.values().map(|it| &it.batch)
    }

    pub(crate) fn note_holder(&mut self, id: BatchId, holder: MemberId, machine: &StateMachine) {
        if machine.charter().members.contains_key(&id.0) && id.1 <= machine.last_number(id.0) + 2 {
            self.holders.entry(id).or_default().insert(holder);
        }
    }

    /// Returns the batches that only others have, and their holders, beginning with the gateway.
    pub(crate) fn lacking(&self) -> impl Iterator<Item = (BatchId, Vec<MemberId>)> {
        let lacking = self.holders.iter().filter(|(id, _)| !self.waiting.contains_key(id));
        lacking
            .map(|(id, all)| (*id, all.range(id.0..).chain(all.range(..id.0)).copied().collect()))
    }

    /// Announces the large batches, and makes due those that have spread.
    pub(crate) fn spread(
        &mut self,
        now: Millis,
        (charter, me): (&Charter, MemberId),
        out: &mut Outbox,
    ) {
        for (id, waiting) in self.waiting.iter_mut().filter(|(_, it)| it.batch.is_large(charter)) {
            if now >= waiting.announces_at {
                waiting.announces_at = now + charter.timeout_ms / 4;
                out.broadcast(charter, Some(me), &Message::Have(*id, waiting.batch.wants_receipt));
            }
            let has_it = |it: &MemberId| {
                *it == me || self.holders.get(id).is_some_and(|all| all.contains(it))
            };
            if !waiting.is_spread
                && (charter.replicas().filter(has_it).count() >= charter.quorum()
                    || now >= waiting.since + SPREAD_TIMEOUTS * charter.timeout_ms)
            {
                (waiting.is_spread, waiting.since) = (true, now);
            }
        }
    }

    /// Pauses the gateways whose batches in the last block were costly.
    pub(crate) fn on_executed(&mut self, now: Millis, machine: &StateMachine) {
        self.executed_at.retain(|_, at| now < *at + ACTIVE_MS);
        self.executed_at.extend(machine.costs().iter().map(|(gateway, _)| (*gateway, now)));
        for &(gateway, cost) in machine.costs() {
            if cost > 2 * BATCH_COST_MAX && self.executed_at.len() > 1 {
                let longest = PAUSE_TIMEOUTS_MAX * machine.charter().timeout_ms;
                self.pauses.insert(gateway, (longest.min(PAUSE_FACTOR * cost / COST_PER_MS), None));
            }
        }
    }

    pub(crate) fn end_pauses(&mut self, now: Millis) {
        for (gateway, _) in
            self.pauses.extract_if(.., |_, (ms, start)| now >= *start.get_or_insert(now) + *ms)
        {
            // The pause does not count against the leader.
            self.waiting
                .range_mut((gateway, 0)..=(gateway, u64::MAX))
                .for_each(|(_, it)| it.since = now);
        }
    }

    pub(crate) fn drop_executed(&mut self, machine: &StateMachine) {
        let is_pending = |(member, number): &BatchId| {
            machine.charter().members.contains_key(member) && *number > machine.last_number(*member)
        };
        self.waiting.retain(|id, _| is_pending(id));
        self.holders.retain(|id, _| is_pending(id));
    }

    fn due(&self, machine: &StateMachine) -> impl Iterator<Item = &Waiting> {
        self.waiting.values().filter(|waiting| {
            waiting.is_spread
                && machine.is_next(&waiting.batch)
                && !self.pauses.contains_key(&waiting.batch.member)
        })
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
        self.waiting.values_mut().filter_map(move |waiting| {
            let is_due =
                waiting.since <= until && waiting.forwarded_to.replace(proposer) != Some(proposer);
            is_due.then(|| Arc::clone(&waiting.batch))
        })
    }
}
