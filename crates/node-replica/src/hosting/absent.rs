//! The placeholder log for a shard without a local replica.

use quorate_base::ids::NodeId;
use quorate_base::rare::Reached;
use quorate_base::{Index, Millis, Term, Time};
use quorate_log::{Committed, ElectionRule, Follower, Log, Members, NotLeader, Outputs, Proof};

/// An empty log that never leads and produces no output.
#[derive(Debug, Default)]
pub(crate) struct NoLog {
    reached: Reached,
    members: Members,
}

impl Log for NoLog {
    fn accepts(&self) -> bool {
        false
    }

    fn next_index(&self) -> Index {
        1
    }

    fn propose(&mut self, _: Vec<u8>) -> Result<Index, NotLeader> {
        Err(NotLeader { leader: None })
    }

    fn propose_in_pieces(&mut self, _: Vec<u8>, _: usize) -> Result<Index, NotLeader> {
        Err(NotLeader { leader: None })
    }

    fn long_entry(&self) -> Option<(Index, usize)> {
        None
    }

    fn wait_for(&mut self, _: NodeId, _: Millis) {}

    fn read(&mut self, _: Time, _: Proof, _: u64) {}

    fn forget_reads(&mut self) {}

    fn step(&mut self, _: Time, _: NodeId, _: &[u8]) {}

    fn link_reset(&mut self, _: NodeId) {}

    fn peer_gone(&mut self, _: Time, _: NodeId) {}

    fn tick(&mut self, _: Time) {}

    fn next_deadline(&self) -> Option<Millis> {
        None
    }

    fn persisted(&mut self, _: u64) {}

    fn applied(&mut self, _: Index) {}

    fn compact(&mut self, _: Index) {}

    fn bytes(&self) -> usize {
        0
    }

    fn journal_from(&self) -> Index {
        Index::MAX
    }

    fn retain(&mut self, _: usize, _: usize) {}

    fn keep_for_archive(&mut self, _: Option<Index>) {}

    fn committed_after(&self, _: Index, _: Term, _: usize) -> Committed {
        Committed::Gone
    }

    fn set_election_rule(&mut self, _: ElectionRule) {}

    fn write_again(&mut self, _: Index) {}

    fn replay_after(&mut self, _: Index) {}

    fn begin_install(&mut self) {}

    fn install(&mut self, _: Index, _: Term) {}

    fn is_lost(&self) -> bool {
        false
    }

    fn members(&self) -> Members {
        self.members.clone()
    }

    fn members_index(&self) -> Index {
        0
    }

    fn reconfigure(&mut self, _: &Members) -> Result<Option<Index>, NotLeader> {
        Err(NotLeader { leader: None })
    }

    fn force_sole_voter(&mut self) -> Option<Index> {
        None
    }

    fn successor(&self) -> Option<NodeId> {
        None
    }

    fn campaign(&mut self) {}

    fn transfer(&mut self, _: NodeId) {}

    fn leader(&self) -> Option<NodeId> {
        None
    }

    fn is_leader(&self) -> bool {
        false
    }

    fn followers(&self) -> Vec<Follower> {
        Vec::new()
    }

    fn term(&self) -> Term {
        0
    }

    fn commit(&self) -> Index {
        0
    }

    fn last_index(&self) -> Index {
        0
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        (index == 0).then_some(0)
    }

    fn rejected_messages(&self) -> u64 {
        0
    }

    fn reached(&self) -> &Reached {
        &self.reached
    }

    fn take(&mut self, _: &mut Outputs) {}
}
