//! Wraps the engine: validates its inputs, makes its votes durable, and resends them.
//!
//! The inbox has one slot per sender, kind of message and index, so a liar's messages take bounded
//! memory and displace only its own.
//!
//! Tendermint assumes gossip: whatever one honest replica receives, all do. Instead:
//!
//! - while an index is slow, a replica resends its votes and those that began its round;
//! - when a round ends undecided, a replica with a quorum of prevotes shares them and their block;
//! - a block that is proposed again carries those prevotes;
//! - decided blocks are fetched (`catch_up.rs`).

use crate::bug::{self, Bug};
use crate::charter::{Charter, MemberId};
use crate::crypto::Digest;
use crate::engine::{Engine, Output};
use crate::mempool::Mempool;
use crate::outbox::{Held, Notice, Outbox};
use crate::state_machine::StateMachine;
use crate::timers::{Timers, round_timeout_ms};
use crate::vote_state::VoteState;
use crate::wire::{Batch, Block, Certificate, Certified, Message, Phase, Round, Vote, VoteData};
use quorate_base::{Index, Millis, Time};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Indexes for which a byzantine replica buffers votes and proposals.
/// At the bound: they are dropped, and the replica fetches the decided blocks.
const WINDOW: Index = 4;

/// How far the time of a new block may be from this replica's clock, in either direction.
pub(crate) const CLOCK_SKEW_MS_MAX: Millis = 5_000;

pub(crate) struct Agreement {
    me: MemberId,
    vote_state: VoteState,
    /// The frame that makes the vote state durable.
    ticket: u64,
    pub(crate) timers: Timers,
    /// `None` until the next index has begun.
    engine: Option<Engine>,
    /// Unverified messages that the engine has not seen yet.
    inbox: BTreeMap<(Index, Kind, MemberId), Message>,
    /// The blocks that the engine may name, and the latest round of each.
    blocks: BTreeMap<Digest, (Round, Arc<Block>)>,
    /// The votes that began the current round.
    round_votes: Vec<Vote>,
    has_shared_lock: bool,
    /// A state hash that this replica accepts besides its own, because f+1 replicas have it.
    vouched_hash: Option<Digest>,
}

/// The kinds of messages, in processing order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Proposal,
    Vote(Phase),
    Lock,
    RoundVotes,
}

impl Kind {
    fn offence(self) -> &'static str {
        match self {
            Self::Proposal => "sent an invalid proposal",
            Self::Vote(_) => "sent a vote with an invalid signature",
            Self::Lock | Self::RoundVotes => "relayed invalid votes",
        }
    }
}

/// The inputs and the outbox of one turn.
pub(crate) struct Turn<'a> {
    pub(crate) now: Time,
    pub(crate) machine: &'a StateMachine,
    pub(crate) pool: &'a Mempool,
    pub(crate) out: &'a mut Outbox,
}

impl Agreement {
    /// `locked` is the block of the restored lock.
    pub(crate) fn new(
        (me, now): (MemberId, Millis),
        vote_state: VoteState,
        locked: Option<Arc<Block>>,
        out: &mut Outbox,
    ) -> Self {
        Self {
            me,
            ticket: out.write_vote_state(&vote_state),
            vote_state,
            timers: Timers::new(me, now),
            engine: None,
            inbox: BTreeMap::new(),
            blocks: locked.map(|block| (block.digest, (0, block))).into_iter().collect(),
            round_votes: Vec::new(),
            has_shared_lock: false,
            vouched_hash: None,
        }
    }

    /// Buffers a replica's message. `next` is the index being decided.
    pub(crate) fn on_message(&mut self, next: Index, from: MemberId, message: Message) {
        let (index, kind) = match &message {
            Message::Propose(_, block, _) => (block.index, Kind::Proposal),
            Message::Vote(data, _) => (data.index, Kind::Vote(data.phase)),
            Message::Locked(lock) => (lock.block.index, Kind::Lock),
            Message::RoundVotes(votes) if !votes.is_empty() => {
                (votes[0].data.index, Kind::RoundVotes)
            }
            _ => return,
        };
        if (next..next + WINDOW).contains(&index) {
            self.inbox.insert((index, kind, from), message);
        }
    }

    /// Drops the state of earlier indexes.
    pub(crate) fn move_to(&mut self, next: Index) {
        (self.engine, self.vouched_hash) = (None, None);
        self.inbox.retain(|(index, ..), _| (next..next + WINDOW).contains(index));
        let locked = self.vote_state.lock().map(|lock| lock.data.block);
        self.blocks.retain(|digest, (_, block)| block.index >= next && Some(*digest) == locked);
    }

    /// Whether this replica once had block `next`, and now lacks it.
    pub(crate) fn has_lost(&self, next: Index) -> bool {
        let locked = self.vote_state.lock().and_then(|lock| self.block(&lock.data.block));
        self.vote_state.proves_loss(next, locked.is_some())
    }

    /// Whether this replica has seen a quorum vote on the state after block `index`, or on a later one.
    pub(crate) fn proves_quorum_after(&self, index: Index) -> bool {
        self.vote_state.proves_loss(index + 1, false)
    }

    /// Returns the batches of the undecided blocks, those of the latest round first.
    pub(crate) fn batches(&self) -> impl Iterator<Item = &Arc<Batch>> {
        let mut blocks = Vec::from_iter(self.blocks.values());
        blocks.sort_by_key(|(round, _)| *round);
        blocks.into_iter().rev().flat_map(|(_, block)| &block.batches)
    }

    /// Returns the proposer of the current round.
    pub(crate) fn proposer(&self) -> Option<MemberId> {
        self.engine.as_ref().map(|engine| engine.proposer(engine.round()))
    }

    /// Makes all possible progress, and returns the next block once it is decided.
    pub(crate) fn advance(&mut self, turn: &mut Turn<'_>) -> Option<Certified> {
        let mut engine = self.engine.take().unwrap_or_else(|| self.begin(turn));
        let (charter, oldest) = (turn.machine.charter(), turn.pool.oldest(turn.machine));
        let now = turn.now.mono;
        if engine.round() == 0
            && engine.awaits_proposal()
            && self.timers.is_starved(now, charter, oldest)
        {
            engine.on_timeout(None);
        }
        loop {
            while let Some(output) = engine.next_output() {
                if let Some(decided) = self.perform(&mut engine, output, turn) {
                    return Some(decided);
                }
            }
            if self.feed_message(&mut engine, turn) || self.feed_block(&mut engine, turn) {
                continue;
            }
            self.share_lock(&engine, turn);
            // An idle space runs no timer. Among f+1 voters, an honest one has work.
            if engine.awaits_proposal()
                && (oldest.is_some() || engine.voted() >= charter.weak_quorum())
            {
                self.timers.wait(now, None);
            }
            let Some(phase) = self.timers.take_due(now, charter, &engine) else { break };
            engine.on_timeout(phase);
        }
        self.engine = Some(engine);
        None
    }

    pub(crate) fn tick(&self, now: Millis, charter: &Charter, out: &mut Outbox) {
        let Some(engine) = self.engine.as_ref().filter(|_| self.timers.is_slow(now, charter))
        else {
            return;
        };
        if !bug::active(Bug::VoteOnce) {
            self.repeat_votes(engine, out);
        }
        if !self.round_votes.is_empty() && !bug::active(Bug::HideRoundVotes) {
            out.broadcast(charter, Some(self.me), &Message::RoundVotes(self.round_votes.clone()));
        }
    }

    fn begin(&mut self, turn: &mut Turn<'_>) -> Engine {
        let (index, leader) = (turn.machine.next(), turn.machine.leader());
        let engine =
            Engine::new((turn.machine.charter(), leader), (self.me, index), &self.vote_state);
        if self.timers.on_index(turn.now.mono, leader) {
            turn.out.notice(Notice::Leader(leader));
        }
        self.round_votes = self.vote_state.round_votes_for(index, engine.round()).to_vec();
        self.has_shared_lock = false;
        self.repeat_votes(&engine, turn.out);
        engine
    }

    fn repeat_votes(&self, engine: &Engine, out: &mut Outbox) {
        for data in self.vote_state.votes_in(engine.index(), engine.round()) {
            out.hold(self.ticket, Held::Vote(*data));
        }
    }

    fn perform(
        &mut self,
        engine: &mut Engine,
        output: Output,
        turn: &mut Turn<'_>,
    ) -> Option<Certified> {
        let is_voter = turn.machine.charter().replica_key(self.me).is_some();
        match output {
            Output::Round(round, round_votes) => {
                (self.round_votes, self.has_shared_lock) = (round_votes, false);
                self.timers.on_round();
                self.vouched_hash =
                    self.vouched_hash.or(self.find_vouched_hash(engine, turn.machine));
                let valid = engine.valid().map(|valid| valid.data.block);
                let locked = self.vote_state.lock().map(|lock| lock.data.block);
                self.blocks.retain(|it, (came, _)| {
                    *came + 1 >= round || [valid, locked].contains(&Some(*it))
                });
                turn.out.notice(Notice::Round(engine.index(), round));
            }
            Output::Propose(round, digest, polka)
                if self.vote_state.may_propose(engine.index(), round) =>
            {
                let block = self.block(&digest)?;
                // Requests for its batches must not get their rivals from later blocks.
                self.keep(round, Arc::clone(&block));
                engine.on_proposal((self.me, round, digest), polka.as_ref(), true);
                let ticket = if bug::active(Bug::ProposeBeforeSync) { 0 } else { turn.out.sync() };
                turn.out.hold(
                    ticket,
                    Held::Proposal(Message::proposal(turn.machine.charter(), round, block, polka)),
                );
            }
            Output::Vote(data, lock) if is_voter => self.vote(data, lock, turn.out),
            Output::Wait(phase) => self.timers.wait(turn.now.mono, Some(phase)),
            Output::Decide(certificate) => {
                return Some(Certified {
                    block: self.block(&certificate.data.block)?,
                    certificate,
                });
            }
            Output::Propose(..) | Output::Vote(..) => {}
        }
        None
    }

    /// After a `SCAN`, replicas of two releases may be split between two state hashes, neither of
    /// which has a quorum. Among f+1 prevotes, one is from a correct replica.
    fn find_vouched_hash(&self, engine: &Engine, machine: &StateMachine) -> Option<Digest> {
        let is_vouched = |(round, block): &&(Round, Arc<Block>)| {
            machine.may_adopt_hash()
                && !machine.has_state_hash_of(block)
                && engine.prevotes_for(*round, block.digest) >= machine.charter().weak_quorum()
        };
        self.blocks.values().find(is_vouched).map(|(_, block)| block.state_hash)
    }

    /// The engine sees its own vote only once that is durable, so no certificate includes it
    /// earlier.
    fn vote(&mut self, data: VoteData, lock: Option<Certificate>, out: &mut Outbox) {
        let locked = lock.as_ref().and_then(|lock| self.block(&lock.data.block));
        if !self.vote_state.vote(data, lock, &self.round_votes) {
            return;
        }
        locked.inspect(|block| out.write_block(block));
        self.ticket = out.write_vote_state(&self.vote_state);
        let at_once = bug::active(match data.phase {
            Phase::Prevote => Bug::PrevoteBeforeSync,
            Phase::Precommit => Bug::PrecommitBeforeSync,
        });
        out.hold(if at_once { 0 } else { self.ticket }, Held::Vote(data));
    }

    /// Gives the engine a new block if this replica proposes and has batches.
    fn feed_block(&mut self, engine: &mut Engine, turn: &Turn<'_>) -> bool {
        let round = engine.round();
        if !engine.awaits_proposal()
            || engine.proposer(round) != self.me
            || engine.valid().is_some()
            || !self.vote_state.may_propose(engine.index(), round)
        {
            return false;
        }
        let batches = turn.pool.fill(turn.machine);
        if batches.is_empty() {
            return false;
        }
        let mut block = turn.machine.block_of(self.me, turn.now.wall, batches);
        if let Some(state_hash) = self.vouched_hash {
            block = Block::new((block.index, self.me), block.time, state_hash, block.batches);
        }
        let block = Arc::new(block);
        engine.on_value(block.digest);
        self.keep(round, block);
        true
    }

    /// Processes one buffered message, or returns false. Skipping a round takes f+1 votes in one
    /// message, so a liar cannot fill the engine with rounds.
    fn feed_message(&mut self, engine: &mut Engine, turn: &mut Turn<'_>) -> bool {
        let (index, round) = (engine.index(), engine.round());
        let is_due = |message: &Message| match message {
            Message::Propose(its, ..) => *its <= round,
            Message::Vote(data, _) => data.round <= round + 1 || bug::active(Bug::RoundUnchecked),
            _ => true,
        };
        let mut here = self.inbox.iter().take_while(|((its, ..), _)| *its == index);
        let Some((&place, _)) = here.find(|(_, message)| is_due(message)) else { return false };
        let (from, charter) = (place.2, turn.machine.charter());
        let is_honest = match self.inbox.remove(&place) {
            Some(Message::Propose(round, block, polka)) => {
                self.feed_proposal(engine, (from, round), (block, polka), turn)
            }
            Some(Message::Vote(data, signature))
                if charter.replica_key(from).is_some() && engine.needs(from, &data) =>
            {
                let vote = Vote { by: from, data, signature };
                (from == self.me || vote.is_signed(charter)).then(|| engine.on_vote(vote)).is_some()
            }
            Some(Message::Locked(lock)) => self.feed_lock(engine, lock, charter),
            Some(Message::RoundVotes(votes)) => feed_round_votes(engine, &votes, charter),
            _ => true,
        };
        if !is_honest {
            turn.out.notice(Notice::Lied(from, place.1.offence()));
        }
        true
    }

    /// Passes on the first proposal of a round. Returns false if no honest replica would send it.
    fn feed_proposal(
        &mut self,
        engine: &mut Engine,
        (from, round): (MemberId, Round),
        (block, polka): (Arc<Block>, Option<Certificate>),
        turn: &Turn<'_>,
    ) -> bool {
        if from != engine.proposer(round) && !bug::active(Bug::ProposerUnchecked) {
            return false;
        } else if engine.has_proposal(round) || round + 1 < engine.round() {
            return true;
        }
        let is_genuine = polka.is_some() || block.author == from && has_valid_batches(&block, turn);
        let is_valid = match &polka {
            None => is_genuine && fits_state((&block, round), self.vouched_hash, turn),
            // A quorum found the block valid earlier, though its time may be long past now.
            Some(polka)
                if polka.data.round < round
                    && polka.certifies(Phase::Prevote, &block, turn.machine.charter()) =>
            {
                true
            }
            Some(_) => return false,
        };
        engine.on_proposal((from, round, block.digest), polka.as_ref(), is_valid);
        self.keep(round, block);
        is_genuine
    }

    fn feed_lock(&mut self, engine: &mut Engine, lock: Certified, charter: &Charter) -> bool {
        let Certified { certificate, block } = lock;
        let round = certificate.data.round;
        if round < engine.round() || engine.valid().is_some_and(|valid| valid.data.round >= round) {
            return true;
        } else if !certificate.certifies(Phase::Prevote, &block, charter) {
            return false;
        }
        self.keep(round, block);
        engine.on_lock(&certificate);
        true
    }

    /// Otherwise a liar could, in every round, make one replica lock unnoticed and reject the next
    /// proposal.
    fn share_lock(&mut self, engine: &Engine, turn: &mut Turn<'_>) {
        if self.timers.is_round_ending()
            && let Some(valid) = engine.valid().filter(|it| it.data.round == engine.round())
            && let Some(block) = self.block(&valid.data.block)
            && !std::mem::replace(&mut self.has_shared_lock, true)
            && !bug::active(Bug::HideLock)
        {
            let lock = Message::Locked(Certified { certificate: valid.clone(), block });
            turn.out.broadcast(turn.machine.charter(), Some(self.me), &lock);
        }
    }

    fn keep(&mut self, round: Round, block: Arc<Block>) {
        let (latest, _) = self.blocks.entry(block.digest).or_insert((round, block));
        *latest = round.max(*latest);
    }

    /// Only a block that was locked before reverting to a checkpoint can be missing.
    fn block(&self, digest: &Digest) -> Option<Arc<Block>> {
        self.blocks.get(digest).map(|(_, block)| Arc::clone(block))
    }

    /// Counts the buffered messages, blocks and rounds.
    #[cfg(test)]
    pub(crate) fn held(&self) -> (usize, usize, usize) {
        (self.inbox.len(), self.blocks.len(), self.engine.as_ref().map_or(0, Engine::rounds_held))
    }
}

/// Passes on the votes of at least f+1 replicas in one round. Returns false if they are invalid.
fn feed_round_votes(engine: &mut Engine, votes: &[Vote], charter: &Charter) -> bool {
    let place = |vote: &Vote| (vote.data.index, vote.data.round);
    if votes.len() < charter.weak_quorum()
        || !votes.is_sorted_by(|a, b| a.by < b.by && place(a) == place(b))
    {
        return false;
    } else if votes[0].data.round < engine.round() {
        return true;
    }
    let new: Vec<_> = votes.iter().filter(|vote| engine.needs(vote.by, &vote.data)).collect();
    let are_signed = new.iter().all(|vote| vote.is_signed(charter));
    new.into_iter().filter(|_| are_signed).for_each(|vote| engine.on_vote(*vote));
    are_signed
}

/// Whether a block agrees with the local state and clock. If not, either side may be wrong.
fn fits_state(
    (block, round): (&Block, Round),
    vouched_hash: Option<Digest>,
    &Turn { now, machine, .. }: &Turn<'_>,
) -> bool {
    let charter = machine.charter();
    let transit_ms = if charter.has_rules_2() { round_timeout_ms(charter, round) } else { 0 };
    let [least, most] =
        [now.wall.saturating_sub(CLOCK_SKEW_MS_MAX + transit_ms), now.wall + CLOCK_SKEW_MS_MAX];
    let is_timely = (least.max(machine.time())..=most.max(machine.time())).contains(&block.time);
    (machine.has_state_hash_of(block) || vouched_hash == Some(block.state_hash))
        && (is_timely || bug::active(Bug::TimeUnchecked))
}

fn has_valid_batches(block: &Block, &Turn { machine, pool, .. }: &Turn<'_>) -> bool {
    !block.batches.is_empty()
        && block.batches.is_sorted_by(|a, b| a.member < b.member)
        && block.batches.iter().all(|batch| {
            (machine.is_next(batch) || bug::active(Bug::NumberUnchecked))
                && (pool.has(batch) || batch.is_signed(machine.charter()))
        })
}
