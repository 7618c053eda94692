//! A faulty replica, for tests and the simulator: the real code behind a filter that has its key.
//! `quorate serve` has no way to enable it.

use crate::charter::{Access, Charter, MemberId};
use crate::crypto::{SecretKey, Signature};
use crate::history::succession;
use crate::outbox::Effect;
use crate::replica::Event;
use crate::request::Request;
use crate::wire::{
    Answer, Batch, Block, Certificate, Certified, Heartbeat, Message, Phase, Round, Vote, VoteData,
};
use quorate_base::codec::put_bytes;
use quorate_base::{Index, Millis, Prng};
use quorate_resp::Proto;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Messages and batches that a liar remembers.
const REMEMBERED_MAX: usize = 256;

/// A way in which a replica misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    /// It sends only heartbeats.
    Mute,
    /// It drops half of its messages.
    Withhold,
    /// It proposes different blocks to different replicas.
    Equivocate,
    /// It prevotes and precommits every block that it hears of.
    VoteForAll,
    /// Its votes have invalid signatures.
    BadSignatures,
    /// It sends blocks and locks that no quorum has voted for.
    ForgeCertificates,
    /// It proposes a batch that no gateway has signed.
    ForgeBatch,
    /// It proposes executed batches, and resends old messages.
    Replay,
    /// It sends wrong answers, before anyone else answers.
    WrongAnswers,
    /// It ignores one gateway.
    Censor,
    /// It proposes as late as it can without being replaced.
    Delay,
    /// Its blocks are an hour ahead or behind.
    WrongTime,
    /// It alters the snapshots that it sends.
    WrongPieces,
    /// It votes in distant indexes and rounds, and claims to be far ahead.
    Flood,
    /// It approves a charter that lets it write.
    ForgeCharter,
    /// As a gateway it exceeds its rights, and sends each replica different batches.
    RogueGateway,
    /// It corrupts random bytes of its messages.
    Corrupt,
    /// It also proposes when another replica does.
    OutOfTurn,
    /// It sends its votes to only one replica per round.
    HideVotes,
}

impl Lie {
    /// Every kind of lie.
    pub const ALL: [Self; 19] = [
        Self::Mute,
        Self::Withhold,
        Self::Equivocate,
        Self::VoteForAll,
        Self::BadSignatures,
        Self::ForgeCertificates,
        Self::ForgeBatch,
        Self::Replay,
        Self::WrongAnswers,
        Self::Censor,
        Self::Delay,
        Self::WrongTime,
        Self::WrongPieces,
        Self::Flood,
        Self::ForgeCharter,
        Self::RogueGateway,
        Self::Corrupt,
        Self::OutOfTurn,
        Self::HideVotes,
    ];
}

pub(crate) struct Liar {
    id: MemberId,
    key: SecretKey,
    charter: Charter,
    lies: Vec<Lie>,
    prng: Prng,
    /// Messages with their send time and receiver.
    outgoing: Vec<(Millis, MemberId, Vec<u8>)>,
    sent: VecDeque<(MemberId, Vec<u8>)>,
    batches: VecDeque<Arc<Batch>>,
    /// With `proposed`, keeps two liars from echoing each other forever.
    echoed: BTreeSet<(VoteData, MemberId)>,
    proposed: (Index, Round),
    /// Each gateway's last batch number, and the last block seen.
    numbers: BTreeMap<MemberId, u64>,
    block: Option<Arc<Block>>,
}

impl Liar {
    pub(crate) fn new(
        id: MemberId,
        key: SecretKey,
        charter: &Charter,
        lies: &[Lie],
        seed: u64,
    ) -> Self {
        let (charter, lies, prng) = (charter.clone(), lies.to_vec(), Prng::new(seed));
        let (outgoing, sent, batches, echoed, proposed, numbers, block) = Default::default();
        Self {
            id,
            key,
            charter,
            lies,
            prng,
            outgoing,
            sent,
            batches,
            echoed,
            proposed,
            numbers,
            block,
        }
    }

    /// Reacts to an event, and returns whether the real replica gets it.
    pub(crate) fn admits(&mut self, event: Event<'_>) -> bool {
        let Event::Message(from, bytes) = event else { return true };
        match self.decode(bytes) {
            Some(Message::Batch(batch)) if self.censors(batch.member) => return false,
            Some(Message::Batch(batch)) if self.does(Lie::WrongAnswers) => {
                let mut replies = Vec::new();
                batch.requests().for_each(|_| put_bytes(&mut replies, b":-7\r\n"));
                let (number, batch, replies) = (batch.number, batch.digest, &replies[..]);
                let answer =
                    Answer { number, batch, index: 1, time: 1, charter_version: 1, replies };
                self.outgoing.push((0, from, Message::Answer(answer.encode(), None).encode()));
            }
            Some(Message::Propose(round, block, _)) => {
                self.remember(&block);
                if self.does(Lie::OutOfTurn)
                    && !block.batches.is_empty()
                    && (block.index, round) > self.proposed
                {
                    self.propose_out_of_turn(round, &block);
                }
            }
            Some(Message::Vote(data, _))
                if self.does(Lie::VoteForAll)
                    && data.phase == Phase::Prevote
                    && self.proposed != (data.index, data.round)
                    && self
                        .block
                        .as_ref()
                        .is_some_and(|block| data.index.abs_diff(block.index) < 2)
                    && self.echoed.insert((data, from)) =>
            {
                self.outgoing.extend(self.votes(data).map(|vote| (0, from, vote.encode())));
            }
            _ => {}
        }
        true
    }

    /// Replaces the real replica's messages in `effects`.
    pub(crate) fn rewrite(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        for effect in std::mem::take(effects) {
            match effect {
                Effect::Send { to, bytes } if to != self.id => self.on_send(now, to, &bytes),
                effect => effects.push(effect),
            }
        }
        let due = self.outgoing.extract_if(.., |(at, ..)| *at <= now);
        effects.extend(due.map(|(_, to, bytes)| Effect::Send { to, bytes: Arc::new(bytes) }));
    }

    fn on_send(&mut self, now: Millis, to: MemberId, bytes: &[u8]) {
        let message = self.decode(bytes).expect("the real replica's messages are valid");
        let is_late =
            self.does(Lie::Delay) && matches!(message, Message::Propose(..) | Message::Outline(_));
        let at = if is_late { now + self.charter.timeout_ms / 3 } else { 0 };
        for mut bytes in self.replace(to, message).iter().map(Message::encode) {
            while self.sometimes(Lie::Corrupt, 3) {
                let values = [0, 1, 0x7f, 0xff, self.prng.below(12) as u8];
                let position = self.prng.below(bytes.len() as u64) as usize;
                bytes[position] = values[self.prng.below(5) as usize];
            }
            if !self.sometimes(Lie::Withhold, 2) {
                self.outgoing.push((at, to, bytes));
            }
        }
        if self.sometimes(Lie::Replay, 3) {
            self.sent.truncate(REMEMBERED_MAX);
            self.sent.push_front((to, bytes.to_vec()));
            let (to, bytes) = self.sent[self.prng.below(self.sent.len() as u64) as usize].clone();
            self.outgoing.push((0, to, bytes));
        }
    }

    fn replace(&mut self, to: MemberId, message: Message) -> Vec<Message> {
        match message {
            Message::Heartbeat(heartbeat) if self.charter.replica_key(to).is_some() => {
                self.with_heartbeat(heartbeat)
            }
            Message::Heartbeat(_) => vec![message],
            _ if self.does(Lie::Mute) => Vec::new(),
            Message::Outline(mut outline) if self.does(Lie::Equivocate) => {
                outline.named[0].1[0] ^= to as u8 % 2;
                vec![Message::Outline(outline)]
            }
            Message::Propose(round, block, lock) => {
                self.proposed = (block.index, round);
                self.remember(&block);
                let Some(other) = self.alter_block(to, &block) else {
                    return vec![Message::Propose(round, block, lock)];
                };
                let (phase, index) = (Phase::Prevote, other.index);
                let votes = self.votes(VoteData { phase, round, index, block: other.digest });
                [Message::Propose(round, other, lock)].into_iter().chain(votes).collect()
            }
            Message::Vote(data, _) if self.does(Lie::HideVotes) => {
                let nth =
                    (data.index + u64::from(data.round)) as usize % self.charter.replicas().count();
                Vec::from_iter((self.charter.replicas().nth(nth) == Some(to)).then_some(message))
            }
            Message::Locked(_) | Message::RoundVotes(_) if self.does(Lie::HideVotes) => Vec::new(),
            Message::Vote(data, _) if self.does(Lie::BadSignatures) => {
                vec![Message::Vote(data, [9; 64])]
            }
            Message::Vote(data, _)
                if self.does(Lie::Equivocate) && self.proposed == (data.index, data.round) =>
            {
                Vec::new()
            }
            Message::Answer(mut answer, signature) if self.does(Lie::WrongAnswers) => {
                let at = answer.len() - 3;
                answer[at] ^= 1;
                vec![Message::Answer(answer, signature)]
            }
            Message::Piece(mut piece) if self.does(Lie::WrongPieces) => {
                piece.last_mut().into_iter().for_each(|byte| *byte ^= 1);
                vec![Message::Piece(piece)]
            }
            message => vec![message],
        }
    }

    fn alter_block(&self, to: MemberId, block: &Block) -> Option<Arc<Block>> {
        let (mut time, mut batches) = (block.time, block.batches.clone());
        if self.does(Lie::Equivocate) {
            time += self.charter.replicas().take_while(|id| *id != to).count() as u64 % 2;
        }
        if self.does(Lie::WrongTime) {
            time = if block.index.is_multiple_of(4) { time - 3_600_000 } else { time + 3_600_000 };
        }
        if self.does(Lie::ForgeBatch) && block.index.is_multiple_of(3) {
            batches[0] = self.batch((batches[0].member, batches[0].number, 0), &self.deletion());
        }
        if self.does(Lie::Replay) && block.index % 3 == 1 {
            batches = vec![Arc::clone(&self.batches[self.batches.len() / 2])];
        }
        let other = Block::new((block.index, block.author), time, block.state_hash, batches);
        (other.digest != block.digest || self.does(Lie::Equivocate)).then(|| Arc::new(other))
    }

    fn propose_out_of_turn(&mut self, round: Round, real: &Block) {
        self.proposed = (real.index, round);
        for (index, batches) in [(real.index, real.batches.clone()), (real.index + 1, Vec::new())] {
            let block = Block::new((index, self.id), real.time, real.state_hash, batches);
            let bytes = Message::Propose(round, Arc::new(block), None).encode();
            let others = self.charter.replicas().filter(|to| *to != self.id);
            self.outgoing.extend(others.map(|to| (0, to, bytes.clone())));
        }
    }

    /// Returns a heartbeat with the messages that the liar sends unprompted.
    fn with_heartbeat(&mut self, mut heartbeat: Heartbeat) -> Vec<Message> {
        let mut messages = Vec::new();
        if self.does(Lie::Flood) {
            messages.extend((0..8).flat_map(|_| self.distant_votes(heartbeat.executed)));
            messages.extend([Message::Fetch(u64::MAX), Message::FetchPiece(None, Vec::new())]);
            (heartbeat.executed, heartbeat.keeps_after) = (u64::MAX, u64::MAX * self.prng.below(2));
        }
        if let Some(real) = self.block.clone().filter(|_| self.does(Lie::ForgeCertificates)) {
            messages.push(Message::Locked(self.forge(Phase::Prevote, &real)));
            messages.push(Message::Blocks(vec![self.forge(Phase::Precommit, &real)]));
        }
        let (next, nonce) = (self.numbers.get(&self.id).unwrap_or(&0) + 1, self.prng.next_u64());
        if self.sometimes(Lie::ForgeCharter, 4) {
            let mut own = Charter { version: self.charter.version + 1, ..self.charter.clone() };
            let right = (Access::Write, own.prefix.clone());
            own.members.entry(self.id).and_modify(|member| member.rights.push(right));
            let forged =
                Vec::from_iter(self.charter.replicas().map(|id| {
                    (id, self.charter.sign(&self.key, &succession(&self.charter, &own)))
                }));
            let request =
                if own.has_rules_2() { Request::Enact(own, forged) } else { Request::Approve(own) }
                    .encode(Proto::Resp2);
            messages.push(Message::Batch(self.batch((self.id, next, nonce), &request)));
        }
        if self.sometimes(Lie::RogueGateway, 4) {
            for number in [next + 1 + self.prng.below(3), next] {
                messages
                    .push(Message::Batch(self.batch((self.id, number, nonce), &self.deletion())));
            }
        }
        messages.push(Message::Heartbeat(heartbeat));
        messages
    }

    fn distant_votes(&mut self, executed: Index) -> [Message; 2] {
        let round = self.prng.next_u64() as Round >> self.prng.below(32);
        let ahead = [2, 1000][self.prng.below(2) as usize];
        let index = executed + 1 + self.prng.below(ahead);
        let data = VoteData { phase: Phase::Prevote, round, index, block: [1; 32] };
        let vote = Vote { by: self.id, data, signature: self.sign(data) };
        [
            Message::Vote(data, vote.signature),
            Message::RoundVotes(vec![vote; 1 + round as usize % 3]),
        ]
    }

    fn forge(&mut self, phase: Phase, real: &Block) -> Certified {
        let (id, time) = ((real.index, real.author), real.time.wrapping_add(1));
        let block = Arc::new(Block::new(id, time, real.state_hash, real.batches.clone()));
        let round = self.prng.below(3) as Round;
        let data = VoteData { phase, round, index: block.index, block: block.digest };
        let repeats_itself = self.prng.below(2) == 0;
        let signers = self.charter.replicas().take(self.charter.quorum());
        let signatures =
            signers.map(|id| (if repeats_itself { self.id } else { id }, self.sign(data)));
        Certified { certificate: Certificate { data, signatures: signatures.collect() }, block }
    }

    fn remember(&mut self, block: &Arc<Block>) {
        self.numbers.extend(block.batches.iter().map(|batch| (batch.member, batch.number)));
        self.batches.truncate(REMEMBERED_MAX);
        block.batches.iter().for_each(|batch| self.batches.push_front(Arc::clone(batch)));
        self.echoed.retain(|(data, _)| data.index.abs_diff(block.index) < 4);
        self.block = Some(Arc::clone(block));
    }

    fn censors(&self, member: MemberId) -> bool {
        let victim = self.charter.members.iter().find(|(_, member)| !member.rights.is_empty());
        self.does(Lie::Censor) && victim.is_some_and(|(id, _)| *id == member)
    }

    /// Returns a request that deletes the key `funds` under the space's prefix.
    fn deletion(&self) -> Vec<u8> {
        let key = [&self.charter.prefix[..], b"funds"].concat();
        Request::Command(vec![b"DEL", &key]).encode(Proto::Resp2)
    }

    fn batch(&self, id: (MemberId, u64, u64), request: &[u8]) -> Arc<Batch> {
        Arc::new(Batch::sign((&self.charter, &self.key), id, false, [request].into_iter()))
    }

    fn votes(&self, data: VoteData) -> [Message; 2] {
        let both = [Phase::Prevote, Phase::Precommit].map(|phase| VoteData { phase, ..data });
        both.map(|data| Message::Vote(data, self.sign(data)))
    }

    fn sign(&self, data: VoteData) -> Signature {
        self.charter.sign(&self.key, &data.digest(&self.charter))
    }

    fn decode(&self, bytes: &[u8]) -> Option<Message> {
        Message::decode(bytes, |bytes| Batch::decode(&self.charter.space, bytes).map(Arc::new))
    }

    fn does(&self, lie: Lie) -> bool {
        self.lies.contains(&lie)
    }

    fn sometimes(&mut self, lie: Lie, one_in: u64) -> bool {
        self.does(lie) && self.prng.below(one_in) == 0
    }
}
