//! Requests that must not wait any longer: blocking commands, and the parts of their transactions.
//!
//! Only the leader knows whether a request that was sent has executed, so its reply is awaited. The
//! cancellation follows every resend, or the request would block again at the next leader.

use crate::gateway::Gateway;
use quorate_base::{Millis, ShardId};
use quorate_node_context::turn::Turn;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_node_replica::eventual::nearest::Target;
use quorate_protocol::blocking::Cancellation;
use quorate_protocol::peer::message::Cancel;
use quorate_protocol::replies;
use quorate_resp::ErrorCode;

impl Gateway {
    /// Records a cancellation. Returns where the request was last sent, which may not be the
    /// current target.
    pub(crate) fn cancel(&mut self, now: Millis, ticket: u64, new: Cancellation) -> Option<Target> {
        let request = self.requests.get_mut(&ticket)?;
        request.deadline.get_or_insert(now + REQUEST_MS);
        let known = self.cancelled.entry(ticket).or_insert(new);
        if known.how == Cancel::Restart {
            known.how = new.how;
        }
        known.keeps_attempt &= new.keeps_attempt;
        known.cutoff = known.cutoff.min(new.cutoff);
        request.at
    }

    /// Returns the cancellation to send after a request.
    #[inline]
    pub(crate) fn cancelled_as(&self, ticket: u64) -> Option<Cancel> {
        self.cancelled.get(&ticket).map(|cancellation| cancellation.how)
    }

    /// Replaces a leader's `UNBLOCKED` by the reply of the cancellation, which it may not have known.
    #[inline]
    pub(crate) fn apply_cancellation(&self, ticket: u64, reply: Vec<u8>) -> Vec<u8> {
        match self.cancelled_as(ticket) {
            Some(how) if ErrorCode::Unblocked.matches(&reply) => {
                replies::cancelled(how, self.requests[&ticket].proto)
            }
            _ => reply,
        }
    }

    /// Answers the cancelled requests that must not be sent in this round.
    #[inline]
    pub(crate) fn end_cancelled(&mut self, turn: &mut Turn, shard: ShardId) {
        let mut from = self.unsent;
        while let Some((&ticket, cancellation)) = self.cancelled.range(from..).next() {
            from = ticket + 1;
            let request = &self.requests[&ticket];
            let may_have_executed = request.writes && request.under_way > 0;
            let is_cut_off = turn.now.mono >= cancellation.cutoff;
            if is_cut_off && may_have_executed {
                self.give_up(turn, shard, ticket);
            } else if !may_have_executed && (is_cut_off || !cancellation.keeps_attempt) {
                self.end_if_cancelled(turn, ticket);
            }
        }
    }

    /// Answers a request that cannot execute, if it was cancelled. Returns whether it was.
    pub(crate) fn end_if_cancelled(&mut self, turn: &mut Turn, ticket: u64) -> bool {
        let Some(how) = self.cancelled_as(ticket) else { return false };
        let reply = replies::cancelled(how, self.requests[&ticket].proto);
        self.conclude(turn, ticket, reply);
        true
    }
}
