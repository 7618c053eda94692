//! Decides when a learner may be promoted to voter.
//!
//! A new replica starts as lost, with unknown votes (`lost`), and until it has recovered it
//! acknowledges only entries that it knows to be committed. If it were promoted earlier, the group
//! could need it to commit the very entry it waits for, and would deadlock.
//!
//! So a leader promotes only a learner that has acknowledged, in this term, an entry beyond its own
//! commit index. In an idle group the leader periodically appends empty entries to find out. In a
//! busy one, a lagging learner may get only committed entries, so the leader understates its commit.
//! Acknowledgements from before the last membership change are ignored: they may come from a
//! replica that has since been removed.

use super::{HEARTBEAT_MS, RaftLog};
use crate::{Log, Members};
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis};
use raft::eraftpb::{Message, MessageType};
use std::collections::BTreeSet;

/// What a leader knows of its learners, in its term.
#[derive(Debug, Default)]
pub(super) struct Vouching {
    /// Peers that have acknowledged uncommitted entries.
    peers: BTreeSet<NodeId>,
    /// When the last probe entry was appended.
    asked_at: Option<Millis>,
}

impl RaftLog {
    /// Records whether an acknowledgement qualifies its sender for promotion.
    pub(super) fn note_vouching(&mut self, message: &Message) {
        if self.leading.is_some()
            && message.get_msg_type() == MessageType::MsgAppendResponse
            && message.term == self.raft.term
            && !message.reject
            && message.index > message.commit
            && message.index >= self.conf_index
        {
            self.vouching.peers.insert(message.from);
        }
    }

    /// Disqualifies a peer that may have lost its votes.
    pub(super) fn doubt(&mut self, peer: NodeId) {
        self.vouching.peers.remove(&peer);
    }

    /// Whether a peer is a voter or may be promoted.
    pub(super) fn may_vote(&self, peer: NodeId) -> bool {
        peer == self.id || self.conf.votes(peer) || self.vouching.peers.contains(&peer)
    }

    /// Whether every learner that `members` promotes is ready.
    pub(super) fn may_all_vote(&self, members: &Members) -> bool {
        let learns = |id: &NodeId| self.conf.contains(*id) && !self.may_vote(*id);
        !members.voters.iter().any(learns)
    }

    /// Whether a reachable learner has yet to qualify for promotion.
    pub(super) fn doubts_learners(&self) -> bool {
        let mut peers = self.raft.prs().iter();
        peers.any(|(id, _)| !self.is_gone(*id) && !self.may_vote(*id))
    }

    /// Keeps the `last` entry of an append uncommitted for a learner that has yet to qualify,
    /// unless the learner needs that commit to recover.
    pub(super) fn understate_commit(&self, append: &mut Message, last: Index) {
        if append.get_msg_type() == MessageType::MsgAppend && !self.may_vote(append.to) {
            let needed = self.marker_for(append.to).unwrap_or(0);
            append.commit = append.commit.min(needed.max(last - 1));
        }
    }

    /// Appends a probe entry if a caught-up learner has yet to qualify.
    pub(super) fn ask_learners(&mut self) {
        let (last, now) = (self.last_index(), self.clock.unwrap_or(0));
        let waits = self.vouching.asked_at.is_some_and(|at| now < at + HEARTBEAT_MS);
        let has_all = |id: &NodeId, matched| matched == last && !self.may_vote(*id);
        if !waits && self.raft.prs().iter().any(|(id, peer)| has_all(id, peer.matched)) {
            self.vouching.asked_at = Some(now);
            self.submit(Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Outputs;
    use crate::Restored;
    use crate::raft::tests::clocks;

    /// Advances 10 ms, delivering all messages and syncing all writes immediately.
    fn pass(logs: &mut [RaftLog; 2], now: &mut Millis) {
        *now += 10;
        (0..2).for_each(|at| turn(logs, at, *now));
    }

    fn turn(logs: &mut [RaftLog; 2], at: usize, now: Millis) {
        logs[at].tick(clocks(now));
        let mut out = Outputs::default();
        logs[at].take(&mut out);
        logs[at].persisted(out.seq);
        logs[at].applied(out.commit);
        for (_, bytes) in out.send_now.iter().chain(&out.send_durable) {
            logs[1 - at].step(clocks(now), at as NodeId + 1, bytes);
        }
    }

    /// Returns a group's only voter, and a new replica to add as a learner.
    fn leader_and_newcomer() -> [RaftLog; 2] {
        let leader = RaftLog::new(0, 1, &[1], Restored::default(), 9).unwrap();
        let lost = Restored { lost: true, ..Restored::default() };
        [leader, RaftLog::joining(0, 2, &[1], lost, 8).unwrap()]
    }

    fn members(voters: &[NodeId], learners: &[NodeId]) -> Members {
        let (voters, learners) = (voters.to_vec(), learners.to_vec());
        Members { voters, learners, ..Members::default() }
    }

    #[test]
    fn an_ack_from_a_removed_replica_does_not_promote_its_successor() {
        let (mut logs, mut now) = (leader_and_newcomer(), 0);
        pass(&mut logs, &mut now);
        assert!(matches!(logs[0].reconfigure(&members(&[1], &[2])), Ok(Some(_))));
        (0..100).for_each(|_| pass(&mut logs, &mut now));
        assert!(logs[0].may_vote(2));
        // A reply is in flight while its node is removed and added again.
        logs[0].propose(vec![9]).unwrap();
        let (mut sent, mut late) = (Outputs::default(), Outputs::default());
        logs[0].take(&mut sent);
        sent.send_now.iter().for_each(|(_, bytes)| logs[1].step(clocks(now), 1, bytes));
        logs[0].persisted(sent.seq);
        logs[1].take(&mut late);
        for next in [members(&[1], &[]), members(&[1], &[2])] {
            assert!(matches!(logs[0].reconfigure(&next), Ok(Some(_))));
            let mut out = Outputs::default();
            logs[0].take(&mut out);
            logs[0].persisted(out.seq);
            assert_eq!(logs[0].members(), next);
        }
        assert!(!logs[0].may_vote(2));
        assert!(!late.send_durable.is_empty());
        late.send_durable.iter().for_each(|(_, bytes)| logs[0].step(clocks(now), 2, bytes));
        assert!(!logs[0].may_vote(2));
    }

    #[test]
    fn a_learner_that_gets_only_committed_entries_is_promoted() {
        let (mut logs, mut now) = (leader_and_newcomer(), 0);
        pass(&mut logs, &mut now);
        assert!(matches!(logs[0].reconfigure(&members(&[1], &[2])), Ok(Some(_))));
        for _ in 0..200 {
            turn(&mut logs, 0, now);
            // Each entry is committed while it waits for the reply to the previous append.
            logs[0].raft.adjust_max_inflight_msgs(2, 1);
            logs[0].propose(vec![9]).unwrap();
            pass(&mut logs, &mut now);
        }
        assert!(!logs[1].is_lost());
        assert!(matches!(logs[0].reconfigure(&members(&[1, 2], &[])), Ok(Some(_))));
    }

    #[test]
    fn a_replica_is_added_and_promoted_while_split_payloads_keep_arriving() {
        let (mut logs, mut now) = (leader_and_newcomer(), 0);
        pass(&mut logs, &mut now);
        for wanted in [members(&[1], &[2]), members(&[1, 2], &[])] {
            for _ in 0..500 {
                while logs[0].waiting.entries() < 100 {
                    logs[0].propose_in_pieces(vec![9; 400], 10).unwrap();
                }
                logs[0].reconfigure(&wanted).unwrap();
                pass(&mut logs, &mut now);
            }
            assert_eq!(logs[0].members(), wanted);
        }
    }

    #[test]
    fn a_learner_that_may_have_forgotten_votes_is_no_voter_yet() {
        let (mut logs, mut now) = (leader_and_newcomer(), 0);
        pass(&mut logs, &mut now);
        assert!(matches!(logs[0].reconfigure(&members(&[1], &[2])), Ok(Some(_))));
        while logs[0].followers().first().is_none_or(|learner| learner.matched == 0) {
            pass(&mut logs, &mut now);
        }
        let both = members(&[1, 2], &[]);
        assert!(logs[1].is_lost());
        assert_eq!(logs[0].reconfigure(&both), Ok(None));
        // The group is idle.
        (0..100).for_each(|_| pass(&mut logs, &mut now));
        assert!(matches!(logs[0].reconfigure(&both), Ok(Some(_))));
        let index = logs[0].propose(vec![9]).unwrap();
        (0..100).for_each(|_| pass(&mut logs, &mut now));
        assert!(logs[0].commit() >= index && logs[0].members() == both);
    }
}
