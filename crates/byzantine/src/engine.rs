//! Tendermint (Buchman, Kwon and Milosevic, 2018, algorithm 1) for one index, run by Malachite's
//! driver, which alone votes, locks and decides. A *polka* is a quorum of prevotes for one block.
//!
//! The driver trusts every input and panics on some invalid ones, so callers must first check the
//! index, sender, signatures and round. No Malachite type leaves this module.

mod context;

use crate::bug::{self, Bug};
use crate::charter::{Charter, MemberId};
use crate::crypto::{Digest, Signature};
use crate::vote_state::VoteState;
use crate::wire::{Certificate, NIL, Phase, Round, Vote, VoteData};
use context::{Context, Height, Value, Voter, Voters};
use malachite_driver::{self as driver, Driver, Input, Step, ThresholdParams};
use malachite_types::{
    self as types, Context as _, NilOrVal, PolkaCertificate, PolkaSignature, Proposal as _,
    SignedMessage, Threshold, ThresholdParam, Timeout, TimeoutKind, Validity, VoteType,
};
use quorate_base::Index;
use std::collections::VecDeque;

/// An action that the driver requests.
pub(crate) enum Output {
    /// A round has begun because of these votes.
    Round(Round, Vec<Vote>),
    /// Propose this block, with the prevotes of a quorum if it is not new.
    Propose(Round, Digest, Option<Certificate>),
    /// Cast a vote. A precommit comes with the polka that locks its block.
    Vote(VoteData, Option<Certificate>),
    /// A quorum has voted without agreeing: start a timer for [`Engine::on_timeout`].
    Wait(Phase),
    Decide(Certificate),
}

pub(crate) struct Engine {
    driver: Driver<Context>,
    quorum: usize,
    /// The prevotes for the driver's valid value, which outlive their round.
    valid: Option<Certificate>,
    outputs: VecDeque<Output>,
}

impl Engine {
    /// Starts in round 0, which `leader` proposes, or at the replica's last vote for this index.
    pub(crate) fn new(
        (charter, leader): (&Charter, MemberId),
        (me, index): (MemberId, Index),
        vote_state: &VoteState,
    ) -> Self {
        let voters = Voters(charter.replicas_from(leader).map(Voter).collect());
        let at_least = |count: usize| ThresholdParam::new(count as u64 - 1, voters.0.len() as u64);
        let quorum = charter.quorum();
        let params =
            ThresholdParams { quorum: at_least(quorum), honest: at_least(charter.weak_quorum()) };
        let driver = Driver::new(Context, Height(index), voters, Voter(me), params);
        let mut engine = Self { driver, quorum, valid: None, outputs: VecDeque::new() };
        match vote_state.last().filter(|last| last.index == index) {
            Some(last) => engine.resume(last, vote_state.lock()),
            None => engine.begin(0),
        }
        engine
    }

    /// The driver cannot load a state, so this replays the lock and then fires timeouts up to the
    /// last vote. The resulting outputs are discarded.
    fn resume(&mut self, last: &VoteData, lock: Option<&Certificate>) {
        let lock = lock.filter(|_| !bug::active(Bug::ForgetLock));
        self.begin(lock.map_or(last.round, |lock| lock.data.round));
        if let Some(lock) = lock {
            self.on_lock(lock);
            let locked = self.driver.round_state().locked.as_ref();
            let locked = locked.map(|it| (number(it.round), it.value.0));
            assert_eq!(locked, Some((lock.data.round, lock.data.block)), "the lock is restored");
        }
        if self.round() < last.round {
            self.process(Input::TimeoutElapsed(Timeout::precommit(self.driver.round())));
            self.begin(last.round);
        }
        self.on_timeout(None);
        if last.phase == Phase::Precommit {
            self.on_timeout(Some(Phase::Prevote));
        }
        self.outputs.clear();
    }

    pub(crate) fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Supplies the new block that this replica proposes.
    pub(crate) fn on_value(&mut self, block: Digest) {
        self.feed(Input::ProposeValue(self.driver.round(), Value(block)));
    }

    /// Handles a proposal. `polka` is from an earlier round.
    pub(crate) fn on_proposal(
        &mut self,
        (by, round, block): (MemberId, Round, Digest),
        polka: Option<&Certificate>,
        is_valid: bool,
    ) {
        polka.inspect(|polka| self.on_polka(polka));
        let valid_round = polka.map_or(types::Round::Nil, |polka| polka.data.round.into());
        let (height, value) = (self.driver.height(), Value(block));
        let proposal = Context.new_proposal(height, round.into(), value, valid_round, Voter(by));
        let validity = if is_valid { Validity::Valid } else { Validity::Invalid };
        // Proposals need no signature: links are authenticated, and nobody relays them.
        self.feed(Input::Proposal(SignedMessage::new(proposal, [0; 64]), validity));
    }

    /// Handles a polka, which proves that its block was proposed in its round and is valid.
    pub(crate) fn on_lock(&mut self, polka: &Certificate) {
        let VoteData { round, block, .. } = polka.data;
        self.on_polka(polka);
        self.on_proposal((self.proposer(round), round, block), None, true);
    }

    fn on_polka(&mut self, Certificate { data, signatures }: &Certificate) {
        let signatures = signatures.iter().map(|(id, it)| PolkaSignature::new(Voter(*id), *it));
        self.feed(Input::PolkaCertificate(PolkaCertificate {
            height: Height(data.index),
            round: data.round.into(),
            value_id: Value(data.block),
            polka_signatures: signatures.collect(),
        }));
    }

    pub(crate) fn on_vote(&mut self, Vote { by, data, signature }: Vote) {
        let vote = context::Vote {
            kind: kind_of(data.phase),
            height: Height(data.index),
            round: data.round.into(),
            value: if data.block == NIL { NilOrVal::Nil } else { NilOrVal::Val(Value(data.block)) },
            by: Voter(by),
        };
        self.feed(Input::Vote(SignedMessage::new(vote, signature)));
    }

    /// Fires the timeout of a phase, or (`None`) of the proposal.
    pub(crate) fn on_timeout(&mut self, phase: Option<Phase>) {
        let kind = match phase {
            None => TimeoutKind::Propose,
            Some(Phase::Prevote) => TimeoutKind::Prevote,
            Some(Phase::Precommit) => TimeoutKind::Precommit,
        };
        self.feed(Input::TimeoutElapsed(Timeout::new(self.driver.round(), kind)));
    }

    pub(crate) fn index(&self) -> Index {
        self.driver.height().0
    }

    pub(crate) fn round(&self) -> Round {
        number(self.driver.round())
    }

    pub(crate) fn proposer(&self, round: Round) -> MemberId {
        Context.select_proposer(self.driver.validator_set(), self.driver.height(), round.into()).0
    }

    pub(crate) fn awaits_proposal(&self) -> bool {
        self.driver.step() == Step::Propose
    }

    pub(crate) fn has_proposal(&self, round: Round) -> bool {
        !self.driver.proposals_and_validities_for_round(round.into()).is_empty()
    }

    /// Returns the latest polka that was seen during its own round.
    pub(crate) fn valid(&self) -> Option<&Certificate> {
        self.valid.as_ref()
    }

    /// Whether a vote could change anything, and is therefore worth verifying.
    pub(crate) fn needs(&self, by: MemberId, data: &VoteData) -> bool {
        let votes = self.driver.votes().per_round(data.round.into());
        let is_late = data.phase == Phase::Prevote
            && self.valid.as_ref().is_some_and(|valid| valid.data.round >= data.round);
        !is_late
            && data.round >= self.round().saturating_sub(1)
            && votes.is_none_or(|votes| votes.get_vote(kind_of(data.phase), &Voter(by)).is_none())
    }

    /// How many replicas have voted in this round.
    pub(crate) fn voted(&self) -> usize {
        let votes = self.driver.votes().per_round(self.driver.round());
        votes.map_or(0, |votes| votes.addresses_weights().sum() as usize)
    }

    /// How many replicas have prevoted for a block in a recent round.
    pub(crate) fn prevotes_for(&self, round: Round, block: Digest) -> usize {
        let Some(votes) = self.driver.votes().per_round(round.into()) else { return 0 };
        let voters = self.driver.validator_set().0.iter();
        let prevotes = voters.filter_map(|voter| votes.get_vote(VoteType::Prevote, voter));
        prevotes.filter(|vote| vote.value == NilOrVal::Val(Value(block))).count()
    }

    /// Whether a quorum has prevoted nil, so that nobody locks in this round.
    pub(crate) fn is_round_void(&self) -> bool {
        self.driver.votes().is_threshold_met(
            &self.driver.round(),
            VoteType::Prevote,
            Threshold::Nil,
        )
    }

    #[cfg(test)]
    pub(crate) fn rounds_held(&self) -> usize {
        self.driver.votes().rounds()
    }

    fn begin(&mut self, round: Round) {
        self.driver.prune_votes_and_certificates(round.saturating_sub(1).into());
        let proposer = Voter(self.proposer(round));
        self.feed(Input::NewRound(self.driver.height(), round.into(), proposer));
    }

    fn process(&mut self, input: Input<Context>) -> Vec<driver::Output<Context>> {
        let outputs = self.driver.process(input).expect("index and sender were checked");
        if let Some(valid) = self.driver.valid_value()
            && self.valid.as_ref().is_none_or(|known| known.data.round < number(valid.round))
        {
            let polka = self.driver.polka_certificate(valid.round, &valid.value);
            let signatures = &polka.expect("a value is valid by its prevotes").polka_signatures;
            let signatures = signatures.iter().map(|it| (it.address.0, it.signature));
            self.valid =
                Some(self.certificate((Phase::Prevote, valid.round, valid.value), signatures));
        }
        outputs
    }

    fn feed(&mut self, input: Input<Context>) {
        for output in self.process(input) {
            let output = match output {
                driver::Output::NewRound(_, round) => {
                    self.outputs.push_back(Output::Round(number(round), self.round_votes()));
                    self.begin(number(round));
                    continue;
                }
                driver::Output::Propose(it) => {
                    let polka = self.valid.clone().filter(|_| it.pol_round().is_defined());
                    Output::Propose(number(it.round()), it.value().0, polka)
                }
                driver::Output::Vote(vote) => {
                    let data = self.data(vote.kind, vote.round, &vote.value);
                    let locks = data.phase == Phase::Precommit && data.block != NIL;
                    Output::Vote(data, self.valid.clone().filter(|_| locks))
                }
                driver::Output::Decide(_, it) => {
                    let votes = self.driver.restore_precommits(it.round(), it.value());
                    let signatures = votes.iter().map(|vote| (vote.by.0, vote.signature));
                    Output::Decide(
                        self.certificate((Phase::Precommit, it.round(), *it.value()), signatures),
                    )
                }
                driver::Output::ScheduleTimeout(timeout) => match timeout.kind {
                    TimeoutKind::Prevote => Output::Wait(Phase::Prevote),
                    TimeoutKind::Precommit => Output::Wait(Phase::Precommit),
                    // See `awaits_proposal`: that timer runs only while there is work.
                    _ => continue,
                },
                driver::Output::GetValue(..) => continue,
            };
            self.outputs.push_back(output);
        }
    }

    /// Returns the votes that ended the previous round.
    fn round_votes(&self) -> Vec<Vote> {
        let Some(entered) = self.driver.round_certificate() else { return Vec::new() };
        let vote = |it: &types::RoundSignature<Context>| Vote {
            by: it.address.0,
            data: self.data(it.vote_type, entered.certificate.round, &it.value_id),
            signature: it.signature,
        };
        let mut votes: Vec<_> = entered.certificate.round_signatures.iter().map(vote).collect();
        votes.sort_by_key(|vote| vote.by);
        votes.dedup_by_key(|vote| vote.by);
        votes
    }

    fn data(&self, kind: VoteType, round: types::Round, value: &NilOrVal<Value>) -> VoteData {
        let phase = if kind == VoteType::Prevote { Phase::Prevote } else { Phase::Precommit };
        let block = if let NilOrVal::Val(value) = value { value.0 } else { NIL };
        VoteData { index: self.index(), round: number(round), phase, block }
    }

    fn certificate(
        &self,
        (phase, round, value): (Phase, types::Round, Value),
        signatures: impl Iterator<Item = (MemberId, Signature)>,
    ) -> Certificate {
        let mut signatures: Vec<_> = signatures.take(self.quorum).collect();
        signatures.sort_unstable();
        let data = VoteData { index: self.index(), round: number(round), phase, block: value.0 };
        Certificate { data, signatures }
    }
}

fn number(round: types::Round) -> Round {
    round.as_u32().expect("a round has begun")
}

fn kind_of(phase: Phase) -> VoteType {
    match phase {
        Phase::Prevote => VoteType::Prevote,
        Phase::Precommit => VoteType::Precommit,
    }
}
