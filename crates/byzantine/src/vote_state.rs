//! A replica's latest votes and its lock, which are durable before a vote or proposal is sent.
//!
//! Votes ascend by index, round and phase, so a replica never votes twice, whatever the engine asks
//! for. After reverting to a checkpoint it abstains up to the index of its last vote.

use crate::bug::{self, Bug};
use crate::wire::{Certificate, Round, Vote, VoteData};
use quorate_base::Index;
use quorate_base::codec::{Reader, put_bytes};

#[derive(Clone, Debug, Default)]
pub(crate) struct VoteState {
    /// The prevote, and then the precommit, of the last round in which it voted.
    votes: Vec<VoteData>,
    /// The prevotes for the last block that it has precommitted at that index.
    lock: Option<Certificate>,
    /// The votes that made it enter that round. It may hold the only copy, without which the other
    /// replicas cannot follow.
    round_votes: Vec<Vote>,
}

impl VoteState {
    pub(crate) fn last(&self) -> Option<&VoteData> {
        self.votes.last()
    }

    pub(crate) fn lock(&self) -> Option<&Certificate> {
        self.lock.as_ref()
    }

    /// Whether the votes prove that the replica once had block `next`, which it now lacks.
    pub(crate) fn proves_loss(&self, next: Index, has_locked_block: bool) -> bool {
        self.position().0 > next
            || !has_locked_block && self.lock().is_some_and(|lock| lock.data.index == next)
    }

    pub(crate) fn votes_in(&self, index: Index, round: Round) -> &[VoteData] {
        if self.position() == (index, round) { &self.votes } else { &[] }
    }

    pub(crate) fn round_votes_for(&self, index: Index, round: Round) -> &[Vote] {
        if self.position() == (index, round) { &self.round_votes } else { &[] }
    }

    /// A proposer prevotes in the same turn, so a proposal needs no record of its own.
    pub(crate) fn may_propose(&self, index: Index, round: Round) -> bool {
        (index, round) > self.position()
    }

    /// Records a vote. Returns false if the replica must not cast it.
    pub(crate) fn vote(
        &mut self,
        data: VoteData,
        lock: Option<Certificate>,
        round_votes: &[Vote],
    ) -> bool {
        let order = |data: &VoteData| (data.index, data.round, data.phase);
        if self.last().is_some_and(|last| order(last) >= order(&data))
            && !bug::active(Bug::VoteTwice)
        {
            return false;
        }
        if self.position() != (data.index, data.round) {
            (self.votes, self.round_votes) = (Vec::new(), round_votes.to_vec());
        }
        self.votes.push(data);
        self.lock = lock.or(self.lock.take()).filter(|lock| lock.data.index == data.index);
        true
    }

    fn position(&self) -> (Index, Round) {
        self.last().map_or((0, 0), |last| (last.index, last.round))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, &Vec::from_iter(self.votes.iter().flat_map(VoteData::encode)));
        put_bytes(&mut out, &self.lock.as_ref().map(Certificate::encode).unwrap_or_default());
        self.round_votes.iter().for_each(|vote| vote.put(&mut out));
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let (mut encoded, mut votes) = (Reader::new(reader.bytes()?), Vec::new());
        while !encoded.is_empty() {
            votes.push(VoteData::decode(&mut encoded)?);
        }
        let lock = match reader.bytes()? {
            [] => None,
            bytes => Some(Certificate::decode(bytes)?),
        };
        let round_votes = Vote::decode_all(reader)?;
        let round_votes = if bug::active(Bug::ForgetRoundVotes) { Vec::new() } else { round_votes };
        Some(Self { votes, lock, round_votes })
    }
}
