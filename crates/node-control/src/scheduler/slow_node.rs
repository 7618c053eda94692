//! Gray failures: a node with a slow disk or event loop still responds, but slows down every shard
//! that it leads. It detects this itself and transfers its leaderships. So does a node with a full
//! disk, which would reject writes that others could accept.

use crate::handlers::scheduler;
use crate::host::{ControlHost, HasControl};
use crate::scheduler::Scheduler;
use quorate_base::Millis;
use quorate_base::rare::RarePath;
use quorate_node_context::stack::Stack;
use quorate_node_replica::handlers::proposer;
use quorate_node_replica::log_outputs::drain;
use quorate_node_router::long_entries::is_within_long_entry;
use quorate_protocol::shard_event::ShardEventKind;

/// A short frame that waits for the journal this long shows a slow disk.
const SLOW_SYNC_MS: Millis = 500;
/// A tick that is this late indicates a slow event loop.
const LATE_TICK_MS: Millis = 200;
/// This many late ticks within [`FORGET_MS`] mark the node as slow.
const LATE_TICKS: u32 = 3;
/// Lateness is forgotten after this time.
const FORGET_MS: Millis = 10_000;
/// The interval at which a slow node retries leadership transfers.
pub const RETRY_MS: Millis = 500;

/// Leaderships that a slow worker transfers at once. Thousands would overload the other nodes, which
/// would then send them back.
/// At the bound: the next retry continues.
pub const TRANSFERS_MAX: usize = 128;

/// A worker's slowness detector.
#[derive(Debug, Default)]
pub struct Slowness {
    /// When the next tick is due.
    wanted: Option<Millis>,
    late: u32,
    late_since: Millis,
    /// The time of the next transfer attempt, while the worker is slow.
    next: Option<Millis>,
    until: Millis,
}

impl Slowness {
    pub(crate) fn is_slow(&self) -> bool {
        self.next.is_some()
    }
}

pub(crate) fn slowness_deadline(worker: &Stack<impl HasControl>) -> Option<Millis> {
    let slow = worker.replicas.journal().late_at(SLOW_SYNC_MS);
    // The retries already cover a frame that is overdue.
    let slow = slow.filter(|at| *at > worker.cx.turn.now.mono);
    slow.into_iter().chain(worker.control.slowness.next).min()
}

pub fn check_slowness(worker: &mut Stack<impl ControlHost>) {
    // Long work is not slowness: another leader would be no faster, and would have to restart
    // it.
    let (now, has_long_work) =
        (worker.cx.turn.now.mono, worker.cx.links.has_long_work(worker.cx.turn.now.mono));
    let slowness = &mut worker.control.slowness;
    if now.saturating_sub(slowness.late_since) > FORGET_MS {
        (slowness.late, slowness.late_since) = (0, now);
    }
    let stalled = worker.replicas.journal().late_at(SLOW_SYNC_MS).is_some_and(|at| now >= at);
    if stalled && !has_long_work || slowness.late >= LATE_TICKS {
        scheduler(worker).lead_nothing();
    }
    let slowness = &mut worker.control.slowness;
    if slowness.next.is_none_or(|at| at > now) {
        return;
    }
    slowness.next = (now < slowness.until).then_some(now + RETRY_MS);
    if (!has_long_work || worker.cx.disk.is_full)
        && transfer_leaderships(worker, RarePath::TransferBySlowNode)
    {
        scheduler(worker).balance_after_slowness();
    }
}

/// Transfers the leaderships of shards that have a successor. Returns false if none has.
pub fn transfer_leaderships(worker: &mut Stack<impl ControlHost>, why: RarePath) -> bool {
    let mut transfers = 0;
    for shard in worker.replicas.shards.ids() {
        if transfers == TRANSFERS_MAX && why == RarePath::TransferBySlowNode {
            break;
        } else if !worker.replicas.shards.is_primary(shard)
            || why == RarePath::TransferBySlowNode && is_within_long_entry(worker, shard)
        {
            continue;
        }
        proposer(worker).propose_one(shard);
        let local = &mut worker.replicas.shards[shard];
        if let Some(to) = local.log.successor() {
            local.log.transfer(to);
            worker.cx.turn.mark(why);
            worker.cx.turn.report_shard_event(
                shard,
                ShardEventKind::LeadershipTransferred,
                Some(to),
            );
            drain(worker, shard);
            transfers += 1;
        }
    }
    transfers > 0
}

impl Scheduler<'_> {
    /// Records when the runtime should tick next, to detect lateness.
    pub fn expect_tick(&mut self, at: Option<Millis>) {
        self.slowness.wanted = at.map(|at| at.max(self.turn.now.mono));
    }

    /// Records whether this turn started late.
    pub fn note_lateness(&mut self) {
        let has_long_work = self.links.has_long_work(self.turn.now.mono);
        let (now, slowness) = (self.turn.now.mono, &mut *self.slowness);
        if slowness.wanted.take().is_some_and(|at| now > at + LATE_TICK_MS) {
            slowness.late += u32::from(!has_long_work);
        }
    }

    /// Makes this worker give up its leaderships for the next [`FORGET_MS`].
    pub fn lead_nothing(&mut self) {
        let now = self.turn.now.mono;
        self.slowness.until = now + FORGET_MS;
        self.slowness.next.get_or_insert(now);
    }
}
