//! Keeps long log entries within the memory budget.
//!
//! An entry is copied several times before it is applied, so it is charged for that when it joins the log.
//! A follower never fails an entry. It leaves one that does not fit to the leader, which sends it again as
//! if it had been lost. So any number of leaders can share a follower, and a majority need not wait for it.

use crate::host::HasReplicas;
use quorate_base::budget::{Budget, Charge, ENTRY_COPIES};
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, Millis, ShardId, Term};
use quorate_node_context::stack::Stack;
use std::collections::VecDeque;
use std::sync::Arc;

/// How long a worker declines entries. Its memory may be held by its own, which other nodes decline.
/// At the bound: it takes one.
const DECLINED_MS: Millis = 1_000;

/// The charges for one log's entries that are not yet committed and applied.
#[derive(Debug, Default)]
pub(crate) struct EntryCharges(VecDeque<(Term, Index, Charge)>);

impl EntryCharges {
    pub(crate) fn add(&mut self, budget: &Arc<Budget>, (term, index): (Term, Index), bytes: usize) {
        self.0.extend(budget.expect(ENTRY_COPIES * bytes).map(|charge| (term, index, charge)));
    }

    /// Entries of earlier terms may have been overwritten.
    #[inline]
    pub(crate) fn release(&mut self, term: impl Fn() -> Term, applied: Index) {
        while self.0.pop_front_if(|it| it.1 <= applied || it.0 < term()).is_some() {}
    }
}

/// The shard whose entries a worker has declined for longest, and since when.
#[derive(Debug, Default)]
pub(crate) struct Intake(Option<(ShardId, Millis)>);

impl Intake {
    fn admits(&mut self, now: Millis, shard: ShardId, fits: bool) -> bool {
        if fits {
            self.0.take_if(|it| it.0 == shard);
            return true;
        }
        let (_, since) = *self.0.get_or_insert((shard, now));
        self.0.take_if(|_| now >= since + DECLINED_MS).is_some()
    }
}

/// Passes a peer's message to the shard's log.
#[inline]
pub fn step(worker: &mut Stack<impl HasReplicas>, shard: ShardId, from: NodeId, message: &[u8]) {
    let (now, budget) = (worker.cx.turn.latest, &worker.cx.config.budget);
    let (local, intake) = (&mut worker.replicas.shards[shard], &mut worker.replicas.intake);
    if message.len() < worker.cx.config.long_bytes.min(quorate_base::budget::SMALL_BYTES) {
        return local.log.step(now, from, message);
    }
    let charges = &mut local.replica.as_mut().expect("shards of a cluster have replicas").charges;
    let mut has_declined = false;
    local.log.step_admitting(now, from, message, &mut |last, bytes| {
        has_declined = !intake.admits(now.mono, shard, budget.has_free(ENTRY_COPIES * bytes));
        if !has_declined {
            charges.add(budget, last, bytes);
        }
        !has_declined
    });
    if has_declined {
        worker.cx.turn.mark(RarePath::EntryDeclined);
        worker.replicas.maintenance.hurry();
    }
}
