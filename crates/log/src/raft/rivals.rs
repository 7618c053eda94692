//! Keeps far candidates from splitting the vote.
//!
//! Random timeouts separate candidates only if they vary by much more than a round trip, which would
//! make far groups slow to fail over. Three rules let just one of two rivals pass its pre-vote instead.
//! They only delay elections, so safety does not depend on them.

use super::RaftLog;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, Term};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

/// Somewhat more than a round trip to the farthest voter, which takes up to 7.5 ticks.
const RIVAL_TICKS: u64 = 10;

/// A pre-vote that this replica has granted, and for which it holds back.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Grant {
    to: NodeId,
    term: Term,
    until: Millis,
}

impl Grant {
    pub(super) fn holds(self, now: Millis) -> bool {
        now < self.until
    }

    /// Whether a pre-vote request is a rival's for another term. If both passed, both could win or one
    /// could be left with the higher term, and either would depose the new leader.
    pub(super) fn excludes(self, now: Millis, request: &Message) -> bool {
        request.get_msg_type() == MessageType::MsgRequestPreVote
            && self.holds(now)
            && request.from != self.to
            && request.term != self.term
    }
}

impl RaftLog {
    /// Whether a pre-vote request crossed this replica's own, and loses by its log or else its id.
    pub(super) fn outranks(&self, request: &Message) -> bool {
        let log = &self.raft.raft_log;
        self.pace.is_far
            && request.get_msg_type() == MessageType::MsgRequestPreVote
            && request.term == self.raft.term + 1
            && self.raft.state == StateRole::PreCandidate
            && (self.raft.election_elapsed as u64) < RIVAL_TICKS
            && (log.last_term(), log.last_index(), self.id)
                > (request.log_term, request.index, request.from)
    }

    /// After a pre-vote request: if it was granted, delays this replica's campaign until the vote request
    /// can have arrived. Delays do not follow each other, so rivals that cannot win starve nobody.
    pub(super) fn yield_if_granted(&mut self, now: Millis) {
        let is_grant = |it: &&Message| {
            it.get_msg_type() == MessageType::MsgRequestPreVoteResponse && !it.reject
        };
        // A learner has no campaign to delay. Winding back its timer could make it ignore the vote request.
        if self.pace.is_far
            && self.raft.promotable()
            && let Some(&Message { to, term, .. }) = self.raft.msgs.last().filter(is_grant)
            && now >= self.grant.until + 3 * self.tick_ms()
        {
            self.grant = Grant { to, term, until: now + RIVAL_TICKS * self.tick_ms() };
        }
    }
}
