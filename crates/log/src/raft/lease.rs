//! Leader leases, which let a leader answer reads without a round trip.
//!
//! A follower that hears from a leader promises not to vote for [`ELECTION_MS`], except in a
//! transfer by that leader. If a quorum answers a round that the leader started at time T, each
//! member received it at T or later. So no other leader is elected before T + [`ELECTION_MS`], and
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
//! merely keeps its promise longer. A pause of both clocks is undetectable; where that can happen,
//! use [`Proof::Majority`](crate::Proof::Majority).
//!
//! A leadership transfer overrides the promise, possibly much later, so a leader that starts one
//! has no lease for the rest of its term. A restarted replica cannot know its last promise, so it
//! makes one at its first tick, unless it has never been in any term. The engine keeps the promise
//! too, but drops it when asked to campaign.
//!
//! Only reads depend on clocks. Commits never do.

use super::{ELECTION_MS, TICK_MS};
use quorate_base::mutation::{Mutation, active};
use quorate_base::{Millis, Time};

/// How much faster or slower than real time the clock of a node may run, in percent.
pub const CLOCK_DRIFT_MAX_PERCENT: Millis = 5;
/// How long after the start of a confirmed round a leader answers reads by itself.
pub const LEASE_MS: Millis = ELECTION_MS * (100 - 2 * CLOCK_DRIFT_MAX_PERCENT) / 100 - 2 * TICK_MS;

/// A leader's lease in its current term.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// The start of the latest round that a quorum answered.
    begun: Option<Time>,
    revoked: bool,
}

impl Lease {
    /// Resets the lease after a change of term or role.
    pub(super) fn restart(&mut self) {
        *self = Self::default();
    }

    /// Disables the lease for the rest of this term.
    pub(super) fn revoke(&mut self) {
        *self = Self { begun: None, revoked: true };
    }

    /// Renews the lease: a quorum answered a round of this term that started at or after `begun`.
    pub(super) fn confirm(&mut self, begun: Time) {
        if !self.revoked {
            self.begun = Some(begun);
        }
    }

    /// Whether no other leader can have been elected before `now`.
    pub(super) fn covers(&self, now: Time) -> bool {
        self.lasts(now) && (!self.hides_a_pause(now) || active(Mutation::IgnoreSleep))
            || active(Mutation::LeaseWithoutBound)
    }

    /// Whether the lease holds by the monotonic clock but not by the wall clock.
    pub(super) fn hides_a_pause(&self, now: Time) -> bool {
        let is_over = |begun: Time| !(begun.wall..begun.wall + LEASE_MS).contains(&now.wall);
        self.lasts(now) && self.begun.is_some_and(is_over)
    }

    /// Whether less than a third of a lease is left.
    pub(super) fn is_short(&self, now: Time) -> bool {
        self.begun.is_some_and(|begun| begun.mono + LEASE_MS * 2 / 3 < now.mono)
    }

    fn lasts(&self, now: Time) -> bool {
        self.begun.is_some_and(|begun| now.mono < begun.mono + LEASE_MS)
    }
}

/// A follower's promise not to vote.
#[derive(Debug)]
pub(super) struct Promise {
    /// `None` until the first tick, for a restarted replica that may have made a promise.
    until: Option<Millis>,
}

impl Promise {
    /// `fresh`: the replica has never been part of any term.
    pub(super) fn new(fresh: bool) -> Self {
        Self { until: fresh.then_some(0) }
    }

    /// Starts a restarted replica's promise at its first tick.
    pub(super) fn begin(&mut self, now: Millis) {
        self.until.get_or_insert(now + ELECTION_MS);
    }

    /// Extends the promise after a message from a leader.
    pub(super) fn renew(&mut self, now: Millis) {
        self.until = self.until.max(Some(now + ELECTION_MS));
    }

    pub(super) fn holds(&self, now: Millis) -> bool {
        self.until.is_none_or(|until| now < until)
    }
}
