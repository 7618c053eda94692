//! Determines the log index that a replica must have applied to answer a read.
//!
//! **The bound.** While bounded reads arrive, the gateway sends *probes*: linearizable reads of no key.
//! The leader's commit index in the answer covers all that was acknowledged before the probe was
//! *sent*. Its age is measured on this node alone. A probe is an ordinary request, so it benefits from
//! leases and retries, and fails if this node has missed a `SWAPDB`. It counts only under the cluster
//! map that it was sent under, because a newer one may route keys here that arrived later.
//!
//! **The connection's past.** The *floor* is the highest index that an answer may have shown to any
//! client of this node, so connection pools are covered too. A leader adds its position to the answers
//! for nodes that probe. An answer without a position voids all earlier probes instead. A
//! coordinator reports the positions of the other shards that its answers show.

use crate::gateway::Gateway;
use quorate_base::mutation::StaleBug;
use quorate_base::{Index, Millis, Term, Time};
use quorate_data::clock;
use quorate_log::raft::CLOCK_DRIFT_MAX_PERCENT;
use quorate_protocol::peer::stale::{Needs, Position, Shown};
use std::collections::VecDeque;

/// How long probes continue after the last sign of bounded reads.
/// At the bound: its group may sleep, and the next read goes to the leader.
pub(super) const LINGER_MS: Millis = 60_000;

/// The range of the interval between probes, which is a third of the shortest bound in use.
const PROBE_INTERVAL_MS: (Millis, Millis) = (20, 1_000);

/// Answered probes that are kept, so that a lagging replica can serve longer bounds.
/// At the bound: the oldest is dropped.
const CONFIRMED_MAX: usize = 16;

/// A larger change of the difference between the two clocks is a step or a pause of one of them.
const CLOCK_STEP_MS: Millis = 20;

/// What this node knows about the progress of a shard's log.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    /// The shortest bound of recent reads, and until when it counts.
    wanted: Option<(Millis, Millis)>,
    probe: Option<Probe>,
    probed_at: Option<Millis>,
    /// When each answered probe was sent, and its commit index; oldest first.
    confirmed: VecDeque<(Time, Index)>,
    /// The version of the cluster map that all these probes were sent under.
    map: u64,
    clock_offset_ms: i128,
    floor: Index,
    /// The leader's clock: a client may have seen keys expire up to this time.
    expired_until: Millis,
    /// The last commit that a leader reported.
    commit: (Index, Term),
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    ticket: u64,
    sent: Time,
    /// The floor when it was sent.
    floor: Index,
    is_void: bool,
}

impl Freshness {
    #[inline]
    pub(crate) fn is_wanted(&self) -> bool {
        self.wanted.is_some()
    }

    /// Keeps probes going for reads with this bound.
    pub(crate) fn want(&mut self, now: Millis, bound_ms: Millis) {
        // A longer bound takes over before the shorter one lapses, so that probes do not stop.
        let replaces = |(least, until)| bound_ms <= least || until <= now + LINGER_MS / 2;
        if self.wanted.is_none_or(replaces) {
            self.wanted = Some((bound_ms, now + LINGER_MS));
        }
    }

    pub(crate) fn stop(&mut self) {
        self.wanted = None;
        self.void_probes();
    }

    /// Drops what time, the clocks or a new cluster map have made invalid.
    pub(crate) fn update(&mut self, now: Time, map: u64) {
        let offset_ms = i128::from(now.wall) - i128::from(now.mono);
        let has_stepped = offset_ms.abs_diff(self.clock_offset_ms) > CLOCK_STEP_MS.into();
        if has_stepped || map != self.map && !StaleBug::NewerMap.is_active() {
            self.void_probes();
        }
        (self.map, self.clock_offset_ms) = (map, offset_ms);
        if self.wanted.is_some_and(|(_, until)| until <= now.mono) {
            self.stop();
        }
    }

    pub(crate) fn void_probes(&mut self) {
        self.confirmed.clear();
        if let Some(probe) = &mut self.probe {
            probe.is_void = true;
        }
    }

    /// Returns what a replica needs for a read, or `None` if no probe is recent enough. `now` must
    /// have been read after the read arrived. As for leases, both clocks count.
    pub(crate) fn needs(&self, now: Time, bound_ms: Millis) -> Option<Needs> {
        let age_max_ms = bound_ms * (100 - CLOCK_DRIFT_MAX_PERCENT) / 100;
        let is_recent = |then: Millis, now: Millis| (then..then + age_max_ms).contains(&now);
        let &(_, index) = self.confirmed.iter().find(|(sent, _)| {
            is_recent(sent.mono, now.mono) && is_recent(sent.wall, now.wall)
                || StaleBug::NoBound.is_active()
        })?;
        let index = if StaleBug::NoFloor.is_active() { index } else { index.max(self.floor) };
        Some(Needs { index, map: self.map, expired_until: self.expired_until })
    }

    /// Returns the latest time, in microseconds, at which no entry after `applied` was committed.
    pub(crate) fn complete_until_us(&self, applied: Index) -> u64 {
        self.confirmed
            .iter()
            .rfind(|(_, index)| *index <= applied)
            .map_or(0, |(sent, _)| sent.mono_us)
    }

    /// Makes the next probe due at once, unless one has been sent since `time_us`. Returns whether it did.
    pub(crate) fn probe_after(&mut self, time_us: u64) -> bool {
        let sent = self.probe.map(|it| it.sent).or(self.confirmed.back().map(|it| it.0));
        self.probed_at.take_if(|_| sent.is_some_and(|it| it.mono_us < time_us)).is_some()
    }

    pub(crate) fn last_commit(&self) -> (Index, Term) {
        self.commit
    }

    /// Returns when the next probe is due; `None` while one is in flight.
    pub(crate) fn probe_at(&self, gateway: &Gateway) -> Option<Millis> {
        let ((bound_ms, _), (least_ms, most_ms)) = (self.wanted?, PROBE_INTERVAL_MS);
        let interval_ms = match self.probe {
            Some(probe) if gateway.origin(probe.ticket).is_some() => return None,
            None if self.confirmed.is_empty() => least_ms,
            // After a failure too, so that a partition causes no busy loop.
            _ => (bound_ms / 3).clamp(least_ms, most_ms),
        };
        Some(self.probed_at.map_or(0, |at| at + interval_ms))
    }

    /// `sent` must have been read before the probe leaves.
    pub(crate) fn on_probe(&mut self, ticket: u64, sent: Time) {
        self.probe = Some(Probe { ticket, sent, floor: self.floor, is_void: false });
        self.probed_at = Some(sent.mono);
    }

    pub(crate) fn is_probe(&self, ticket: u64) -> bool {
        self.probe.is_some_and(|probe| probe.ticket == ticket)
    }

    /// Records the position that came with any answer of a leader.
    pub(crate) fn on_position(&mut self, position: Position) {
        self.commit = (position.commit, position.term);
        if !StaleBug::OwnClock.is_active() {
            self.expired_until = clock::advance(self.expired_until, position.time);
        }
    }

    pub(crate) fn on_shown(&mut self, shown: Shown) {
        self.raise_floor(shown.index);
        self.expired_until = clock::advance(self.expired_until, shown.time);
    }

    /// Completes the probe in flight.
    pub(crate) fn confirm(&mut self, position: Position, now: Time) {
        let Some(probe) = self.probe.take().filter(|probe| !probe.is_void) else { return };
        if position.last < probe.floor {
            // Only a forced recovery loses committed entries. The floor might never be reached again.
            self.floor = 0;
            return self.void_probes();
        }
        self.confirmed.retain(|(_, index)| *index < position.commit);
        if self.confirmed.len() == CONFIRMED_MAX {
            self.confirmed.pop_front();
        }
        let sent = if StaleBug::AgeFromAnswer.is_active() { now } else { probe.sent };
        self.confirmed.push_back((sent, position.commit));
    }

    pub(crate) fn raise_floor(&mut self, index: Index) {
        self.floor = self.floor.max(index);
    }
}
