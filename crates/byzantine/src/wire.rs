//! The messages between members.
//!
//! ```text
//! batch        member │ number │ nonce u64 │ wants a receipt u8 │ requests … │ signature
//! block        index │ author │ time │ state hash 32 │ batches …
//! outline      round │ certificate │ block without its large batches │ (member │ number │ digest 32) …
//! vote data    phase u8 │ round │ index │ digest of the block, or zeros, 32
//! vote         vote data │ signature
//! round votes  (member │ vote) …
//! certificate  vote data │ (member │ signature) …
//! answer       number │ digest of the batch 32 │ index │ time │ charter version │ replies …
//! ```
//!
//! Numbers are varints; `…` are byte strings with their lengths, up to the end.

use crate::bug::{self, Bug};
use crate::charter::{Charter, MEMBERS_MAX, MemberId};
use crate::crypto::{Digest, Domain, Hasher, SecretKey, Signature, digest};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Index, Millis};
use std::sync::Arc;

/// Counts the attempts at one index, from 0.
pub(crate) type Round = u32;

/// The digest in a vote for no block.
pub(crate) const NIL: Digest = [0; 32];

/// The length of a byzantine gateway's batch.
/// At the bound: further requests wait for the next batch; a longer request is refused.
pub(crate) const BATCH_BYTES_MAX: usize = 1 << 20;

/// The batches of one block.
/// At the bound: the newest wait for the next block.
pub(crate) const BLOCK_BYTES_MAX: usize = 4 * BATCH_BYTES_MAX;

/// The length of a message between the members of a byzantine space. Honest ones are under 7 MiB.
/// At the bound: the link is closed.
pub const MESSAGE_BYTES_MAX: usize = 8 << 20;

/// The first bytes of the messages that gateways receive.
pub(crate) const ANSWER: u8 = 4;
pub(crate) const HEARTBEAT: u8 = 5;
pub(crate) const PIECE: u8 = 10;
pub(crate) const CHUNK: u8 = 12;
pub(crate) const ACK: u8 = 13;
pub(crate) const WANT: u8 = 14;

/// A batch's gateway and number.
pub(crate) type BatchId = (MemberId, u64);

/// Names a message of the normal path, for diagrams.
pub fn message_name(bytes: &[u8]) -> Option<&'static str> {
    Some(match bytes {
        [1, ..] => "batch",
        [2 | 16, ..] => "proposal",
        [3, 0, ..] => "prevote",
        [3, 1, ..] => "precommit",
        [ANSWER, ..] => "answer",
        _ => return None,
    })
}

pub(crate) fn array<const N: usize>(reader: &mut Reader<'_>) -> Option<[u8; N]> {
    reader.take(N)?.try_into().ok()
}

pub(crate) fn member(reader: &mut Reader<'_>) -> Option<MemberId> {
    MemberId::try_from(reader.varint()?).ok()
}

fn batch_id(reader: &mut Reader<'_>) -> Option<BatchId> {
    member(reader).zip(reader.varint())
}

fn put_batch_id(out: &mut Vec<u8>, (member, number): BatchId) {
    put_varint(out, member.into());
    put_varint(out, number);
}

fn round(reader: &mut Reader<'_>) -> Option<Round> {
    Round::try_from(reader.varint()?).ok()
}

/// Iterates over length-prefixed strings, up to the first malformed one.
pub(crate) fn strings(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut reader = Reader::new(bytes);
    std::iter::from_fn(move || reader.bytes())
}

/// The requests that reached a gateway while its previous batch was in flight.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) member: MemberId,
    /// A sequence number per gateway.
    pub(crate) number: u64,
    pub(crate) wants_receipt: bool,
    pub(crate) bytes: Vec<u8>,
    /// Covers everything but the signature.
    pub(crate) digest: Digest,
    requests_from: usize,
}

impl Batch {
    pub(crate) fn sign<'a>(
        (charter, key): (&Charter, &SecretKey),
        (member, number, nonce): (MemberId, u64, u64),
        wants_receipt: bool,
        requests: impl Iterator<Item = &'a [u8]>,
    ) -> Self {
        let mut bytes = Vec::new();
        put_varint(&mut bytes, u64::from(member));
        put_varint(&mut bytes, number);
        bytes.extend_from_slice(&nonce.to_le_bytes());
        bytes.push(u8::from(wants_receipt));
        let requests_from = bytes.len();
        requests.for_each(|request| put_bytes(&mut bytes, request));
        let digest = digest(Domain::Batch, &[&charter.space, &bytes]);
        bytes.extend_from_slice(&charter.sign(key, &digest));
        Self { member, number, wants_receipt, bytes, digest, requests_from }
    }

    pub(crate) fn decode(space: &Digest, bytes: &[u8]) -> Option<Self> {
        let (signed, _) =
            bytes.split_last_chunk::<64>().filter(|_| bytes.len() <= BATCH_BYTES_MAX)?;
        let mut reader = Reader::new(signed);
        let (member, number, _nonce) = (member(&mut reader)?, reader.varint()?, reader.u64()?);
        let wants_receipt = reader.u8()? == 1;
        let requests_from = signed.len() - reader.rest().len();
        let digest = digest(Domain::Batch, &[space, signed]);
        Some(Self { member, number, wants_receipt, bytes: bytes.to_vec(), digest, requests_from })
    }

    pub(crate) fn id(&self) -> BatchId {
        (self.member, self.number)
    }

    /// Whether it is sent once, and otherwise only named.
    pub(crate) fn is_large(&self, charter: &Charter) -> bool {
        charter.has_rules_2() && self.bytes.len() > charter.profile.choose(16 << 10, 128)
    }

    /// A gateway can sign one batch in several ways, each of which makes another block.
    pub(crate) fn signed_digest(&self) -> Digest {
        digest(Domain::Batch, &[&self.digest, self.parts().1])
    }

    fn parts(&self) -> (&[u8], &Signature) {
        self.bytes.split_last_chunk().expect("a batch ends with a signature")
    }

    pub(crate) fn requests(&self) -> impl Iterator<Item = &[u8]> {
        strings(&self.parts().0[self.requests_from..])
    }

    pub(crate) fn is_signed(&self, charter: &Charter) -> bool {
        charter.members.get(&self.member).is_some_and(|member| {
            charter.verifies(&member.key, &self.digest, self.parts().1)
                || bug::active(Bug::BatchUnchecked)
        })
    }
}

/// The value that replicas decide at one index.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) index: Index,
    /// The replica that first proposed it.
    pub(crate) author: MemberId,
    /// The time that its commands see.
    pub(crate) time: Millis,
    /// A hash chain over all earlier blocks, their effects and their answers.
    pub(crate) state_hash: Digest,
    /// Ascending by member.
    pub(crate) batches: Vec<Arc<Batch>>,
    pub(crate) digest: Digest,
}

impl Block {
    pub(crate) fn new(
        (index, author): (Index, MemberId),
        time: Millis,
        state_hash: Digest,
        batches: Vec<Arc<Batch>>,
    ) -> Self {
        let mut hasher = Hasher::new(Domain::Block);
        hasher.add(
            &[&index.to_le_bytes()[..], &author.to_le_bytes(), &time.to_le_bytes(), &state_hash]
                .concat(),
        );
        for batch in &batches {
            hasher.add(&batch.digest);
            hasher.add(batch.parts().1);
        }
        Self { index, author, time, state_hash, batches, digest: hasher.finish() }
    }

    pub(crate) fn has_room_for(&self, batch: &Batch) -> bool {
        self.bytes() + batch.bytes.len() <= BLOCK_BYTES_MAX
    }

    pub(crate) fn bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.bytes.len()).sum()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes() + 64 + 4 * self.batches.len());
        put_varint(&mut out, self.index);
        put_varint(&mut out, u64::from(self.author));
        put_varint(&mut out, self.time);
        out.extend_from_slice(&self.state_hash);
        self.batches.iter().for_each(|batch| put_bytes(&mut out, &batch.bytes));
        out
    }

    /// Decodes a block, using `batch` to decode its batches.
    pub(crate) fn decode(
        bytes: &[u8],
        batch: impl Fn(&[u8]) -> Option<Arc<Batch>>,
    ) -> Option<Arc<Self>> {
        let mut reader = Reader::new(bytes);
        let (index, author) = (reader.varint()?, member(&mut reader)?);
        let (time, state_hash) = (reader.varint()?, array(&mut reader)?);
        let batches = strings(reader.rest()).map(batch).collect::<Option<_>>()?;
        let block = Self::new((index, author), time, state_hash, batches);
        (block.bytes() <= BLOCK_BYTES_MAX).then(|| Arc::new(block))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Phase {
    Prevote,
    Precommit,
}

/// The signed content of a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct VoteData {
    pub(crate) index: Index,
    pub(crate) round: Round,
    pub(crate) phase: Phase,
    pub(crate) block: Digest,
}

impl VoteData {
    pub(crate) fn digest(&self, charter: &Charter) -> Digest {
        digest(Domain::Vote, &[&charter.space, &self.encode()])
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.phase as u8];
        put_varint(&mut out, u64::from(self.round));
        put_varint(&mut out, self.index);
        out.extend_from_slice(&self.block);
        out
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let phase = *[Phase::Prevote, Phase::Precommit].get(usize::from(reader.u8()?))?;
        Some(Self { phase, round: round(reader)?, index: reader.varint()?, block: array(reader)? })
    }
}

/// A signed vote, which can be relayed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Vote {
    pub(crate) by: MemberId,
    pub(crate) data: VoteData,
    pub(crate) signature: Signature,
}

impl Vote {
    pub(crate) fn is_signed(&self, charter: &Charter) -> bool {
        charter.replica_key(self.by).is_some_and(|key| {
            charter.verifies(key, &self.data.digest(charter), &self.signature)
                || bug::active(Bug::VoteUnchecked)
        })
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, u64::from(self.by));
        out.extend(self.data.encode());
        out.extend_from_slice(&self.signature);
    }

    pub(crate) fn decode_all(mut reader: Reader<'_>) -> Option<Vec<Self>> {
        let mut votes = Vec::new();
        while !reader.is_empty() {
            let (by, data) = (member(&mut reader)?, VoteData::decode(&mut reader)?);
            votes.push(Self { by, data, signature: array(&mut reader)? });
        }
        Some(votes)
    }
}

/// Matching votes of a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Certificate {
    pub(crate) data: VoteData,
    /// Ascending by member.
    pub(crate) signatures: Vec<(MemberId, Signature)>,
}

impl Certificate {
    /// Whether it proves that a quorum voted for `block` in this phase.
    pub(crate) fn certifies(&self, phase: Phase, block: &Block, charter: &Charter) -> bool {
        let (data, digest) = (&self.data, self.data.digest(charter));
        (data.phase, data.index, data.block) == (phase, block.index, block.digest)
            && (self.signatures.len() == charter.quorum()
                && charter.verifies_all(&digest, &self.signatures)
                || bug::active(Bug::CertificateUnchecked))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.data.encode();
        put_signatures(&mut out, &self.signatures);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        Some(Self { data: VoteData::decode(&mut reader)?, signatures: signatures(reader)? })
    }
}

pub(crate) fn put_signatures(out: &mut Vec<u8>, signatures: &[(MemberId, Signature)]) {
    for (id, signature) in signatures {
        put_varint(out, u64::from(*id));
        out.extend_from_slice(signature);
    }
}

pub(crate) fn signatures(mut reader: Reader<'_>) -> Option<Vec<(MemberId, Signature)>> {
    let mut signatures = Vec::new();
    while !reader.is_empty() {
        signatures.push((member(&mut reader)?, array(&mut reader)?));
    }
    Some(signatures)
}

/// A block and its certificate.
#[derive(Clone, Debug)]
pub(crate) struct Certified {
    pub(crate) certificate: Certificate,
    pub(crate) block: Arc<Block>,
}

/// A proposal that only names its large batches.
#[derive(Clone, Debug)]
pub(crate) struct Outline {
    pub(crate) round: Round,
    pub(crate) lock: Option<Certificate>,
    /// The block without them.
    pub(crate) block: Arc<Block>,
    pub(crate) named: Vec<(BatchId, Digest)>,
}

/// A replica's signature of an answer and, from `rules = 2`, of this fingerprint of its charter.
pub(crate) type Seal = (Signature, Option<Digest>);

/// The result of a batch. Requests beyond the last reply were not executed.
pub(crate) struct Answer<'a> {
    pub(crate) number: u64,
    pub(crate) batch: Digest,
    pub(crate) index: Index,
    pub(crate) time: Millis,
    pub(crate) charter_version: u64,
    pub(crate) replies: &'a [u8],
}

impl<'a> Answer<'a> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + self.replies.len());
        put_varint(&mut out, self.number);
        out.extend_from_slice(&self.batch);
        put_varint(&mut out, self.index);
        put_varint(&mut out, self.time);
        put_varint(&mut out, self.charter_version);
        out.extend_from_slice(self.replies);
        out
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let (number, batch) = (reader.varint()?, array(&mut reader)?);
        let (index, time) = (reader.varint()?, reader.varint()?);
        Some(Self {
            number,
            batch,
            index,
            time,
            charter_version: reader.varint()?,
            replies: reader.rest(),
        })
    }

    /// Returns the digest of an encoded answer, which replicas sign for a receipt.
    pub(crate) fn digest(charter: &Charter, bytes: &[u8], fingerprint: Option<Digest>) -> Digest {
        match fingerprint {
            Some(it) => digest(Domain::Answer, &[&charter.space, bytes, &it]),
            None => digest(Domain::Answer, &[&charter.space, bytes]),
        }
    }
}

/// What a replica sends to all members periodically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    /// The last block that it has executed.
    pub(crate) executed: Index,
    /// It can serve the blocks after this index.
    pub(crate) keeps_after: Index,
    /// The version of the charter in effect; 0 while it has no state. This field and the following
    /// ones serve only monitoring.
    pub(crate) charter_version: u64,
    pub(crate) wall: Millis,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// How often its process has found its own state corrupt.
    pub(crate) repairs: u64,
    pub(crate) leader: MemberId,
    pub(crate) fingerprint: Digest,
    /// The time of its last block. Release 0.2.0 omits and ignores this field and the following ones.
    pub(crate) time: Millis,
    /// A random id of its process.
    pub(crate) process: u64,
    /// The index of its last durable vote when that started, and now.
    pub(crate) voted: [Index; 2],
    /// Its signature of a [`succession`](crate::history::succession).
    pub(crate) approval: Option<(Digest, Signature)>,
}

impl Heartbeat {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { executed, keeps_after, charter_version, wall, keys, bytes, repairs, .. } = *self;
        for number in [executed, keeps_after, charter_version, wall, keys, bytes, repairs] {
            put_varint(out, number);
        }
        put_varint(out, self.leader.into());
        out.extend_from_slice(&self.fingerprint);
        for number in [self.time, self.process, self.voted[0], self.voted[1]] {
            put_varint(out, number);
        }
        out.extend(
            self.approval.iter().flat_map(|(digest, signature)| digest.iter().chain(signature)),
        );
    }

    fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            executed: reader.varint()?,
            keeps_after: reader.varint()?,
            charter_version: reader.varint()?,
            wall: reader.varint()?,
            keys: reader.varint()?,
            bytes: reader.varint()?,
            repairs: reader.varint()?,
            leader: member(reader)?,
            fingerprint: array(reader)?,
            time: reader.varint().unwrap_or(0),
            process: reader.varint().unwrap_or(0),
            voted: [(); 2].map(|()| reader.varint().unwrap_or(0)),
            approval: array(reader).zip(array(reader)),
        })
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// Sent by its gateway, or forwarded to the leader.
    Batch(Arc<Batch>),
    /// A block that is proposed again carries its prevotes from an earlier round.
    Propose(Round, Arc<Block>, Option<Certificate>),
    Vote(VoteData, Signature),
    /// Signed if the batch wants a receipt.
    Answer(Vec<u8>, Option<Seal>),
    Heartbeat(Heartbeat),
    /// The prevotes of a quorum in a round that ends undecided.
    Locked(Certified),
    /// The votes that made the sender enter its round, ascending by member.
    RoundVotes(Vec<Vote>),
    /// Asks for the blocks from this index on.
    Fetch(Index),
    Blocks(Vec<Certified>),
    /// Requests a piece of the table at a checkpoint (by default the latest), starting at a key.
    FetchPiece(Option<Index>, Vec<u8>),
    Piece(Vec<u8>),
    /// Asks for a large batch.
    Want(BatchId),
    /// The sender has this large batch, which may want a receipt.
    Have(BatchId, bool),
    Outline(Outline),
}

impl Message {
    /// Returns the shortest form of a proposal.
    pub(crate) fn proposal(
        charter: &Charter,
        round: Round,
        block: Arc<Block>,
        lock: Option<Certificate>,
    ) -> Self {
        let (large, small): (Vec<_>, _) =
            block.batches.iter().cloned().partition(|it| it.is_large(charter));
        if large.is_empty() {
            return Self::Propose(round, block, lock);
        }
        let block =
            Arc::new(Block::new((block.index, block.author), block.time, block.state_hash, small));
        Self::Outline(Outline {
            round,
            lock,
            block,
            named: large.iter().map(|it| (it.id(), it.signed_digest())).collect(),
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let put_certified = |out: &mut Vec<u8>, certified: &Certified| {
            put_bytes(out, &certified.certificate.encode());
            put_bytes(out, &certified.block.encode());
        };
        let mut out = vec![0];
        out[0] = match self {
            Self::Batch(batch) => {
                out.extend_from_slice(&batch.bytes);
                1
            }
            Self::Propose(round, block, lock) => {
                put_varint(&mut out, u64::from(*round));
                put_bytes(&mut out, &lock.as_ref().map(Certificate::encode).unwrap_or_default());
                out.extend(block.encode());
                2
            }
            Self::Vote(data, signature) => {
                out.extend(data.encode());
                out.extend_from_slice(signature);
                3
            }
            Self::Answer(answer, seal) => {
                put_bytes(&mut out, answer);
                out.extend(seal.iter().flat_map(|it| it.0.iter().chain(it.1.iter().flatten())));
                ANSWER
            }
            Self::Heartbeat(heartbeat) => {
                heartbeat.put(&mut out);
                HEARTBEAT
            }
            Self::Locked(lock) => {
                put_certified(&mut out, lock);
                6
            }
            Self::Fetch(from) => {
                put_varint(&mut out, *from);
                7
            }
            Self::Blocks(blocks) => {
                blocks.iter().for_each(|decided| put_certified(&mut out, decided));
                8
            }
            Self::FetchPiece(checkpoint, from) => {
                put_varint(&mut out, checkpoint.map_or(0, |index| index + 1));
                out.extend_from_slice(from);
                9
            }
            Self::Piece(piece) => {
                out.extend_from_slice(piece);
                PIECE
            }
            Self::RoundVotes(votes) => {
                votes.iter().for_each(|vote| vote.put(&mut out));
                11
            }
            Self::Want(id) => {
                put_batch_id(&mut out, *id);
                WANT
            }
            Self::Have(id, wants_receipt) => {
                put_batch_id(&mut out, *id);
                out.push(u8::from(*wants_receipt));
                15
            }
            Self::Outline(Outline { round, lock, block, named }) => {
                put_varint(&mut out, u64::from(*round));
                put_bytes(&mut out, &lock.as_ref().map(Certificate::encode).unwrap_or_default());
                put_bytes(&mut out, &block.encode());
                for (id, digest) in named {
                    put_batch_id(&mut out, *id);
                    out.extend_from_slice(digest);
                }
                16
            }
        };
        out
    }

    /// Returns `None` if the message is malformed. For `batch` see [`Block::decode`].
    pub(crate) fn decode(
        bytes: &[u8],
        batch: impl Fn(&[u8]) -> Option<Arc<Batch>>,
    ) -> Option<Self> {
        let certified = |reader: &mut Reader<'_>| {
            let certificate = Certificate::decode(reader.bytes()?)?;
            Some(Certified { certificate, block: Block::decode(reader.bytes()?, &batch)? })
        };
        let mut reader = Reader::new(bytes);
        Some(match reader.u8()? {
            1 => Self::Batch(batch(reader.rest())?),
            2 => {
                let (round, lock) = (round(&mut reader)?, Certificate::decode(reader.bytes()?));
                Self::Propose(round, Block::decode(reader.rest(), &batch)?, lock)
            }
            3 => Self::Vote(VoteData::decode(&mut reader)?, array(&mut reader)?),
            ANSWER => Self::Answer(
                reader.bytes()?.to_vec(),
                array(&mut reader).map(|it| (it, array(&mut reader))),
            ),
            HEARTBEAT => Self::Heartbeat(Heartbeat::decode(&mut reader)?),
            6 => Self::Locked(certified(&mut reader)?),
            7 => Self::Fetch(reader.varint()?),
            8 => {
                let mut blocks = Vec::new();
                while !reader.is_empty() {
                    blocks.push(certified(&mut reader)?);
                }
                Self::Blocks(blocks)
            }
            9 => Self::FetchPiece(reader.varint()?.checked_sub(1), reader.rest().to_vec()),
            PIECE => Self::Piece(reader.rest().to_vec()),
            11 => Self::RoundVotes(Vote::decode_all(reader)?),
            WANT => Self::Want(batch_id(&mut reader)?),
            15 => Self::Have(batch_id(&mut reader)?, reader.u8()? == 1),
            16 => {
                let (round, lock) = (round(&mut reader)?, Certificate::decode(reader.bytes()?));
                let block = Block::decode(reader.bytes()?, &batch)?;
                let named = std::iter::from_fn(|| batch_id(&mut reader).zip(array(&mut reader)));
                Self::Outline(Outline {
                    round,
                    lock,
                    block,
                    named: named.take(MEMBERS_MAX).collect(),
                })
            }
            _ => return None,
        })
    }
}
