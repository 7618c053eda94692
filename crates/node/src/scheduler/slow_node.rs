//! Gray failures: a node whose disk or event loop is slow still answers, slowly, and would slow
//! down everything it leads. It notices by itself and hands over what it leads. So does one whose
//! disk is full: it would refuse writes for which others have room.

use crate::protocol::shard_event::ShardEventKind;
use crate::scheduler::Scheduler;
use crate::worker::Worker;
use quorate_base::Millis;
use quorate_base::rare::RarePath;

/// A short frame that waits for the journal this long shows a slow disk.
const SLOW_SYNC_MS: Millis = 500;
/// A tick that comes so much later than it was wanted shows a slow event loop.
const LATE_TICK_MS: Millis = 200;
/// So many late ticks within [`FORGET_MS`] are not chance.
const LATE_TICKS: u32 = 3;
/// Lateness is forgotten after this time.
const FORGET_MS: Millis = 10_000;
/// How often a slow node looks for somebody to hand over to.
const RETRY_MS: Millis = 500;

/// A worker that has just started, or stood still so long that others took it for dead, waits this
/// long for its links before it says that there is no majority.
const WAKING_MS: Millis = 1_000;

/// What a worker knows of its own slowness.
#[derive(Debug, Default)]
pub(crate) struct Slowness {
    /// When the last tick was wanted.
    wanted: Option<Millis>,
    late: u32,
    /// It has no links yet, or lost them because it stood still: they are about to come.
    wakes_until: Option<Millis>,
    late_since: Millis,
    /// It is slow, and tries again to hand over at this time.
    next: Option<Millis>,
    until: Millis,
}

impl Slowness {
    pub(crate) fn is_slow(&self) -> bool {
        self.next.is_some()
    }

    pub(crate) fn is_waking(&self, now: Millis) -> bool {
        self.wakes_until.is_some_and(|until| now < until)
    }
}

impl Worker {
    pub(crate) fn slowness_deadline(&self) -> Option<Millis> {
        let slow = self.journal.late_at(SLOW_SYNC_MS);
        // A frame that is late already is looked after by the retries.
        let slow = slow.filter(|at| *at > self.turn.now.mono);
        [slow, self.cluster.slowness.next, self.cluster.slowness.wakes_until]
            .into_iter()
            .flatten()
            .min()
    }

    pub(crate) fn check_slowness(&mut self) {
        // Others would be no quicker with something long, and would have to begin it anew.
        let (now, has_long_work) =
            (self.turn.now.mono, self.links.has_long_work(self.turn.now.mono));
        if self.cluster.slowness.wakes_until.take_if(|until| *until <= now).is_some() {
            self.shards.ids().for_each(|shard| self.refuse_without_quorum(shard));
        }
        let slowness = &mut self.cluster.slowness;
        if now.saturating_sub(slowness.late_since) > FORGET_MS {
            (slowness.late, slowness.late_since) = (0, now);
        }
        let stalled = self.journal.late_at(SLOW_SYNC_MS).is_some_and(|at| now >= at);
        if stalled && !has_long_work || slowness.late >= LATE_TICKS {
            self.scheduler().lead_nothing();
        }
        let slowness = &mut self.cluster.slowness;
        if slowness.next.is_none_or(|at| at > now) {
            return;
        }
        slowness.next = (now < slowness.until).then_some(now + RETRY_MS);
        if self.hand_over(RarePath::TransferBySlowNode) {
            self.scheduler().balance_after_slowness();
        }
    }

    /// Hands over every shard that this worker leads and somebody else can; false if there was
    /// none.
    pub(crate) fn hand_over(&mut self, why: RarePath) -> bool {
        let mut found = false;
        for shard in self.shards.ids() {
            if !self.shards.is_primary(shard) {
                continue;
            }
            self.proposer().propose_one(shard);
            let slot = &mut self.shards[shard];
            if let Some(to) = slot.log.successor() {
                slot.log.transfer(to);
                self.turn.mark(why);
                self.turn.tell(shard, ShardEventKind::LeadershipHandedOver, Some(to));
                self.drain(shard);
                found = true;
            }
        }
        found
    }
}

impl Scheduler<'_> {
    /// Notes when the outside is to tick next, to see later whether it did.
    pub(crate) fn expect_tick(&mut self, at: Option<Millis>) {
        self.slowness.wanted = at.map(|at| at.max(self.turn.now.mono));
    }

    /// Notes whether the turn that begins comes later than it should.
    pub(crate) fn note_lateness(&mut self) {
        let has_long_work = self.links.has_long_work(self.turn.now.mono);
        let (now, slowness) = (self.turn.now.mono, &mut *self.slowness);
        if slowness.wanted.take().is_some_and(|at| now > at + LATE_TICK_MS) {
            slowness.late += u32::from(!has_long_work);
            self.await_links(now);
        }
    }

    /// From `now` on links are about to come.
    pub(crate) fn await_links(&mut self, now: Millis) {
        self.slowness.wakes_until = Some(now + WAKING_MS);
    }

    /// Notes how long the turn took that ends now: a script may have.
    pub(crate) fn note_duration(&mut self, now: Millis) {
        if now > self.turn.now.mono + LATE_TICK_MS {
            self.await_links(now);
        }
    }

    /// Has this worker look for others that can lead its shards, for a while.
    pub(crate) fn lead_nothing(&mut self) {
        let now = self.turn.now.mono;
        self.slowness.until = now + FORGET_MS;
        self.slowness.next.get_or_insert(now);
    }
}
