//! What limits the life of a blocking command: its timeout and its client.
//!
//! The *deadline* ends all waiting, for an element or for a lock, but not the first attempt. It is
//! the timeout, or [`CONTENTION_MS`] if that is later and the keys were never found empty. The
//! *cutoff* is set when the client leaves. From then on nothing is consumed for it.

use crate::peer::message::Cancel;
use crate::request::Args;
use quorate_base::Millis;
use quorate_data::{Spec, timeout};

/// Attempts of a cross-shard blocking command that its timeout does not prevent. There are two
/// because a failover looks like a conflict.
/// At the bound: once the timeout has passed, the reply is nil.
const ATTEMPTS_MIN: u8 = 2;

/// How long a cross-shard blocking command with a shorter timeout competes for its keys. Clients take
/// nil for an empty queue, but their read timeouts are only a few seconds longer than the command's.
/// At the bound: the reply is nil, although the keys may have elements.
pub const CONTENTION_MS: Millis = 3_000;

/// The limits of a blocking command that runs as a transaction.
#[derive(Clone, Copy, Debug)]
pub struct WaitLimits {
    timeout_at: Millis,
    deadline: Millis,
    cutoff: Millis,
    /// Until then the client may still read the reply of an attempt that has begun.
    listens_until: Millis,
    attempts_left: u8,
    has_blocked: bool,
}

impl WaitLimits {
    /// A timeout of 0 never passes.
    pub fn new(now: Millis, timeout_ms: Millis) -> Self {
        let timeout_at = if timeout_ms == 0 { Millis::MAX } else { now.saturating_add(timeout_ms) };
        let deadline = timeout_at.max(now + CONTENTION_MS);
        Self {
            timeout_at,
            deadline,
            cutoff: Millis::MAX,
            listens_until: Millis::MAX,
            attempts_left: ATTEMPTS_MIN,
            has_blocked: false,
        }
    }

    /// Records that the command has found nothing.
    pub fn on_blocked(&mut self) {
        (self.has_blocked, self.attempts_left) = (true, 0);
        self.deadline = self.deadline.min(self.timeout_at);
    }

    /// Records an attempt that lost a conflict.
    pub fn on_conflict(&mut self) {
        self.attempts_left = self.attempts_left.saturating_sub(1);
    }

    /// Records that a wait for a lock was cut short.
    pub fn end_attempts(&mut self) {
        self.attempts_left = 0;
    }

    /// Records that the client has left. Only a first attempt may continue until `cutoff`.
    pub fn on_departure(&mut self, cutoff: Millis) {
        self.deadline = 0;
        self.listens_until = self.listens_until.min(cutoff);
        self.cutoff = if self.has_blocked { 0 } else { self.cutoff.min(cutoff) };
    }

    /// Ends the command as if it had timed out after its attempts.
    pub fn expire(&mut self) {
        (self.deadline, self.attempts_left) = (0, 0);
    }

    pub fn has_blocked(&self) -> bool {
        self.has_blocked
    }

    pub fn has_attempts(&self) -> bool {
        self.attempts_left > 0
    }

    pub fn may_wait(&self, now: Millis) -> bool {
        now < self.deadline
    }

    pub fn is_cut_off(&self, now: Millis) -> bool {
        now >= self.cutoff
    }

    /// Whether no further attempt may begin.
    pub fn is_over(&self, now: Millis) -> bool {
        self.is_cut_off(now) || !self.may_wait(now) && !self.has_attempts()
    }

    /// Returns the next limit after `now`.
    pub fn next_limit(&self, now: Millis) -> Option<Millis> {
        [self.deadline, self.cutoff].into_iter().filter(|at| now < *at && *at < Millis::MAX).min()
    }

    /// Returns how to cancel the requests of the current attempt.
    pub fn cancellation(&self, now: Millis) -> Cancellation {
        Cancellation {
            how: Cancel::Error,
            keeps_attempt: !self.is_over(now),
            cutoff: self.listens_until,
        }
    }
}

/// Tells a gateway that a request must not wait at its leader. The request is still answered: with
/// its own reply if it has executed, or else as `how` says.
#[derive(Clone, Copy, Debug)]
pub struct Cancellation {
    pub how: Cancel,
    /// The request is sent even if no leader has received it yet.
    pub keeps_attempt: bool,
    /// From this time on it is not sent at all, not even to learn its outcome.
    pub cutoff: Millis,
}

impl Cancellation {
    /// For a client that still waits for the reply.
    pub fn unblock(how: Cancel) -> Self {
        Self { how, keeps_attempt: false, cutoff: Millis::MAX }
    }

    /// For a client that has left.
    pub fn departure(cutoff: Millis) -> Self {
        Self { how: Cancel::TimeOut, keeps_attempt: true, cutoff }
    }
}

/// Subtracts `waited_ms` from a command's timeout. Returns `None` if that changes nothing.
pub fn shorten_timeout(spec: &Spec, args: &[&[u8]], waited_ms: Millis) -> Option<Args> {
    if waited_ms == 0 {
        return None;
    }
    let (at, left) = timeout::left(spec, args, waited_ms)?;
    let mut args = args.to_vec();
    args[at] = &left;
    Some(Args::new(&args))
}

/// Returns an `XREAD` with the ids of a [`ShardAnswer::Position`](crate::peer::answer::ShardAnswer).
pub fn with_position(command: &Args, ids: &[u8]) -> Args {
    let mut args = command.slices();
    args.iter_mut().rev().zip(ids.rsplit(|byte| *byte == b' ')).for_each(|(arg, id)| *arg = id);
    Args::new(&args)
}
