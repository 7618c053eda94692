//! Completes proposals that only name their large batches, and fetches the batches that a replica lacks.
//!
//! What is missing is usually on its way, so a request waits while chunks arrive. A liar can send those
//! forever, so that wait has a limit.

use crate::charter::{Charter, MemberId};
use crate::mempool::Mempool;
use crate::outbox::Outbox;
use crate::wire::{Batch, BatchId, Block, Message, Outline};
use quorate_base::{Index, Millis};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Charter timeouts for which arriving chunks postpone a request.
/// At the bound: the replica asks the next holder.
const PATIENCE_TIMEOUTS: u64 = 6;

/// Something that the replica lacks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Missing {
    Batch(BatchId),
    Block(Index),
}

#[derive(Default)]
pub(crate) struct Fetcher {
    /// Each replica's latest incomplete proposal.
    outlines: BTreeMap<MemberId, Outline>,
    /// When each was noticed or last requested, and how often it has been requested.
    missing: BTreeMap<Missing, (Millis, usize)>,
    chunk_at: Option<Millis>,
}

impl Fetcher {
    pub(crate) fn on_chunk(&mut self, now: Millis) {
        self.chunk_at = Some(now);
    }

    pub(crate) fn on_outline<'a>(
        &mut self,
        from: MemberId,
        mut outline: Outline,
        known: impl Iterator<Item = &'a Arc<Batch>>,
    ) {
        known.for_each(|batch| fill(&mut outline, batch));
        self.outlines.insert(from, outline);
    }

    pub(crate) fn on_batch(&mut self, batch: &Arc<Batch>) {
        self.outlines.values_mut().for_each(|outline| fill(outline, batch));
    }

    /// Takes a complete proposal, with its sender.
    pub(crate) fn take_proposal(&mut self) -> Option<(MemberId, Message)> {
        let (from, it) = self.outlines.extract_if(.., |_, it| it.named.is_empty()).next()?;
        Some((from, Message::Propose(it.round, it.block, it.lock)))
    }

    /// Requests missing batches. Returns whether to request block `next`, if another replica `has_next`.
    pub(crate) fn tick(
        &mut self,
        (now, charter): (Millis, &Charter),
        (next, has_next): (Index, bool),
        pool: &Mempool,
        out: &mut Outbox,
    ) -> bool {
        self.outlines.retain(|_, it| it.block.index >= next);
        let mut holders = BTreeMap::from_iter(pool.lacking());
        for (from, outline) in &self.outlines {
            outline.named.iter().for_each(|(id, _)| holders.entry(*id).or_default().push(*from));
        }
        self.missing.retain(|it, _| match it {
            Missing::Batch(id) => holders.contains_key(id),
            Missing::Block(index) => has_next && *index == next,
        });
        let is_receiving = self.chunk_at.is_some_and(|at| now < at + charter.timeout_ms / 2);
        let wait_ms =
            |least| if is_receiving { PATIENCE_TIMEOUTS * charter.timeout_ms } else { least };
        for (id, holders) in holders {
            if let Some(nth) =
                self.take_turn(now, Missing::Batch(id), wait_ms(charter.timeout_ms / 8))
            {
                out.send(holders[nth % holders.len()], &Message::Want(id));
            }
        }
        has_next && self.take_turn(now, Missing::Block(next), wait_ms(0)).is_some()
    }

    /// Returns the number of earlier requests if another is due.
    fn take_turn(&mut self, now: Millis, what: Missing, wait_ms: Millis) -> Option<usize> {
        let entry = self.missing.entry(what).or_insert((now, 0));
        (now >= entry.0 + wait_ms).then(|| std::mem::replace(entry, (now, entry.1 + 1)).1)
    }
}

/// Moves a batch into the block if the outline names it, and the block has room.
fn fill(outline: &mut Outline, batch: &Arc<Batch>) {
    let block = &outline.block;
    if block.has_room_for(batch)
        && let Some(at) =
            outline.named.iter().position(|it| it.0 == batch.id() && it.1 == batch.signed_digest())
    {
        outline.named.remove(at);
        let mut batches = block.batches.clone();
        batches.insert(batches.partition_point(|it| it.member < batch.member), Arc::clone(batch));
        outline.block = Arc::new(Block::new(
            (block.index, block.author),
            block.time,
            block.state_hash,
            batches,
        ));
    }
}
