//! Leader leases, which let a leader answer reads without a round trip.
//!
//! A follower that hears from a leader promises not to vote for `ELECTION_MS`, except in a
//! transfer by that leader. If a quorum answers a round that the leader started at time T, each
//! member received it at T or later. So no other leader is elected before T + `ELECTION_MS`, and
//! this leader knows every commit. The lease is shorter than that, because
//!
//! - clocks may run fast or slow by [`CLOCK_DRIFT_MAX_PERCENT`], at both ends, and
//! - time is measured in ticks, at both ends.
//!
//! ```text
//! LEASE_MS = ELECTION_MS × (1 − 2 × drift) − 2 × TICK_MS
//! ```
//!
//! # Clocks
//!
//! This argument is about real time, but a process or machine may pause at any moment. So each
//! clock reading errs on the safe side, however late it is used:
//!
//! - T is read before the round is sent, so the lease ends early.
//! - The promise starts at a reading taken after the leader's message arrived, so it ends late.
//! - A read is checked against a reading taken after the request arrived. If the lease held then,
//!   no other leader had acknowledged a write before the request. (The node takes one reading at
//!   the end of each turn for all its reads.)
//!
//! The clock must also count time spent suspended. `Time::mono` does, except in a virtual machine
//! paused by its host. The wall clock is often corrected on resume, so a lease must hold by *both*
//! clocks. A step of the wall clock costs only one round of messages. A follower that undercounts
//! merely keeps its promise longer. A pause of both clocks is undetectable, which is why leases are
//! not the default.
//!
//! A leadership transfer overrides the promise, possibly much later, so a leader that starts one
//! has no lease for the rest of its term. A restarted replica cannot know its last promise, so it
//! makes one at its first tick, unless it has never been in any term. The engine keeps the promise
//! too, but drops it when asked to campaign.
//!
//! Only reads depend on clocks. Commits never do.
//!
//! # Pace
//!
//! Between far voters all these times grow with the tick (`pace`), which replicas measure differently.
//! So the leader's tick alone determines promise and lease. Its messages carry it, and its lease ends
//! when it changes. A follower records a longer promise durably before it answers, and makes one of that
//! length after a restart. If it loses the record, it does not vote before it has heard a leader again.

use super::{ELECTION_TICKS, TICK_MS};
use quorate_base::mutation::{Mutation, PaceBug, active};
use quorate_base::{Millis, Time};

/// How much faster or slower than real time the clock of a node may run, in percent.
pub const CLOCK_DRIFT_MAX_PERCENT: Millis = 5;
/// How long after the start of a confirmed round a leader of near voters answers reads by itself.
pub const LEASE_MS: Millis = LEASE_TICKS * TICK_MS;

const LEASE_TICKS: u64 = ELECTION_TICKS * (100 - 2 * CLOCK_DRIFT_MAX_PERCENT) / 100 - 2;

/// How long after the last read a leader of far voters renews its lease.
/// At the bound: the group may sleep, and the next read waits for a round trip.
const RENEW_MS: Millis = 60_000;

/// A leader's lease in its current term.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// The start of the latest round that a quorum answered.
    begun: Option<Time>,
    length_ms: Millis,
    revoked: bool,
    /// The lease is renewed until then, even without reads.
    kept_until: Millis,
}

impl Lease {
    /// Resets the lease after a change of term or role.
    pub(super) fn restart(&mut self) {
        *self = Self::default();
    }

    /// Ends the lease until the next round is confirmed.
    pub(super) fn expire(&mut self) {
        self.begun = None;
    }

    /// Disables the lease for the rest of this term.
    pub(super) fn revoke(&mut self) {
        *self = Self { revoked: true, ..Self::default() };
    }

    /// Renews the lease: a quorum answered a round of this term and pace that started at or after `begun`.
    pub(super) fn confirm(&mut self, begun: Time, tick_ms: Millis) {
        if !self.revoked {
            (self.begun, self.length_ms) = (Some(begun), LEASE_TICKS * tick_ms);
        }
    }

    /// Has the lease renewed in the background for [`RENEW_MS`].
    pub(super) fn keep_renewing(&mut self, now: Time) {
        self.kept_until = now.mono + RENEW_MS;
    }

    pub(super) fn is_kept(&self, now: Time) -> bool {
        !self.revoked && now.mono < self.kept_until
    }

    /// Whether no other leader can have been elected before `now`.
    pub(super) fn covers(&self, now: Time) -> bool {
        self.lasts(now) && (!self.hides_a_pause(now) || active(Mutation::IgnoreSleep))
            || active(Mutation::LeaseWithoutBound)
    }

    /// Whether the lease holds by the monotonic clock but not by the wall clock.
    pub(super) fn hides_a_pause(&self, now: Time) -> bool {
        let is_over = |begun: Time| !(begun.wall..begun.wall + self.length_ms).contains(&now.wall);
        self.lasts(now) && self.begun.is_some_and(is_over)
    }

    /// Whether it is time to renew the lease. A round to far voters takes up to a third of it.
    pub(super) fn is_short(&self, now: Time) -> bool {
        let thirds = if self.is_kept(now) { 1 } else { 2 };
        self.begun.is_none_or(|begun| begun.mono + self.length_ms * thirds / 3 < now.mono)
    }

    fn lasts(&self, now: Time) -> bool {
        self.begun.is_some_and(|begun| now.mono < begun.mono + self.length_ms)
    }
}

/// A follower's promise not to vote.
#[derive(Debug)]
pub(super) struct Promise {
    /// `None` until the first tick, for a restarted replica that may have made a promise.
    until: Option<Millis>,
    /// The pace in the state record. What is left of the promise is never longer than a new one at this pace.
    tick_ms: Millis,
}

impl Promise {
    /// `fresh`: the replica has never been part of any term.
    pub(super) fn new(fresh: bool, recorded_tick_ms: Option<Millis>) -> Self {
        let tick_ms = recorded_tick_ms.filter(|_| !active(Mutation::Pace(PaceBug::ForgetPromise)));
        Self { until: fresh.then_some(0), tick_ms: tick_ms.unwrap_or(TICK_MS) }
    }

    /// Starts a restarted replica's promise at its first tick.
    pub(super) fn begin(&mut self, now: Millis) {
        self.until.get_or_insert(now + ELECTION_TICKS * self.tick_ms);
    }

    /// Extends the promise after a message from a leader with this pace. Returns whether the state record
    /// must be rewritten.
    pub(super) fn renew(&mut self, now: Millis, tick_ms: Millis) -> bool {
        let until = Some(now + ELECTION_TICKS * tick_ms);
        if until < self.until {
            return false;
        }
        self.until = until;
        std::mem::replace(&mut self.tick_ms, tick_ms) != tick_ms
    }

    pub(super) fn holds(&self, now: Millis) -> bool {
        self.until.is_none_or(|until| now < until)
    }

    /// Returns the ticks since the last message from a leader.
    pub(super) fn age_ticks(&self, now: Millis) -> u64 {
        let left_ms = self.until.map_or(Millis::MAX, |until| until.saturating_sub(now));
        ELECTION_TICKS.saturating_sub(left_ms.div_ceil(self.tick_ms))
    }

    /// Returns the pace to record, unless it is the default.
    pub(super) fn recorded_tick_ms(&self) -> Option<Millis> {
        Some(self.tick_ms).filter(|tick_ms| *tick_ms != TICK_MS)
    }
}
