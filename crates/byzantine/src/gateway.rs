//! The gateway: signs its clients' requests, and replies once f+1 replicas give the same answer.
//!
//! One batch is in flight at a time, so requests execute in order and a replica remembers only one
//! number and one answer per gateway. A gateway stores nothing: it starts with an empty batch, and
//! learns its sequence number from the answers.

use crate::bug::{self, Bug};
use crate::charter::{Charter, MemberId};
use crate::crypto::{Digest, SecretKey};
use crate::outbox::{Effect, Notice, Outbox};
use crate::receipt;
use crate::wire::{Answer, BATCH_BYTES_MAX, Batch, BatchId, Message, Seal, strings};
use quorate_base::Millis;
use quorate_resp::{Proto, Reply};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The most overhead of a batch, and of each request in it.
const BATCH_HEAD_BYTES: usize = 96;
const REQUEST_HEAD_BYTES: usize = 3;

/// Requests that wait at a byzantine gateway.
/// At the bound: `TRYAGAIN`.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// Charter timeouts that a request waits while no batch is answered.
/// At the bound: `UNKNOWN` if it was sent, otherwise `NOQUORUM`.
const REQUEST_TIMEOUTS: u64 = 10;

/// Charter timeouts by which long messages in transit may postpone that deadline.
/// At the bound: it applies.
const TRANSIT_TIMEOUTS: u64 = 100;

const TOO_LONG: &str =
    "BYZANTINE Commands and transactions are limited to 1 MiB in a byzantine space";
const BUSY: &str = "TRYAGAIN Too many requests are waiting for the byzantine space";
const NOT_EXECUTED: &str =
    "NOQUORUM Too few replicas of the byzantine space answer; the command was not executed";
const UNKNOWN: &str =
    "UNKNOWN Too few replicas of the byzantine space answer; the command may still be executed";
const KEY_IN_USE: &str = "UNKNOWN Another process uses this gateway's key";
const NOT_RESP: &str = "UNKNOWN Too many replicas of the byzantine space are faulty";

pub(crate) struct Gateway {
    me: MemberId,
    key: SecretKey,
    charter: Arc<Charter>,
    /// Distinguishes its batches from those of earlier processes.
    nonce: u64,
    number: u64,
    /// A batch of this process has executed, so no batch of an earlier one can.
    is_open: bool,
    queue: VecDeque<Pending>,
    queue_bytes: usize,
    flight: Option<Flight>,
    /// When the latest batch was first sent.
    sealed_at: Millis,
    /// When a long message last made progress.
    chunk_at: Millis,
    /// The latest agreed answer, against which late ones are checked.
    agreed: Vec<u8>,
    out: Outbox,
}

struct Pending {
    /// `None` once the client has been sent an error.
    ticket: Option<u64>,
    request: Vec<u8>,
    wants_receipt: bool,
    since: Millis,
}

struct Flight {
    batch: Arc<Batch>,
    requests: Vec<Pending>,
    sends_at: Millis,
    answers: BTreeMap<MemberId, (Vec<u8>, Option<Seal>)>,
}

impl Gateway {
    /// `nonce` must be random. Returns `None` if the key is not in the charter.
    pub(crate) fn new(charter: Arc<Charter>, key: SecretKey, nonce: u64) -> Option<Self> {
        Some(Self {
            me: charter.member_with(&key.public())?,
            key,
            charter,
            nonce,
            number: 1,
            is_open: false,
            queue: VecDeque::new(),
            queue_bytes: 0,
            flight: None,
            sealed_at: 0,
            chunk_at: 0,
            agreed: Vec::new(),
            out: Outbox::default(),
        })
    }

    pub(crate) fn set_charter(&mut self, charter: Arc<Charter>) {
        self.charter = charter;
    }

    /// Queues an encoded request, which gets exactly one [`Effect::Reply`].
    pub(crate) fn submit(
        &mut self,
        now: Millis,
        ticket: u64,
        request: Vec<u8>,
        wants_receipt: bool,
    ) {
        if BATCH_HEAD_BYTES + REQUEST_HEAD_BYTES + request.len() > BATCH_BYTES_MAX {
            return fail(&mut self.out, Some(ticket), TOO_LONG);
        } else if self.queue_bytes + self.queue.len() * size_of::<Pending>() > QUEUE_BYTES_MAX {
            return fail(&mut self.out, Some(ticket), BUSY);
        }
        self.queue_bytes += request.len();
        self.queue.push_back(Pending { ticket: Some(ticket), request, wants_receipt, since: now });
    }

    pub(crate) fn on_chunk(&mut self, now: Millis) {
        self.chunk_at = now;
    }

    pub(crate) fn on_link_up(&mut self, peer: MemberId) {
        if let Some(flight) =
            self.flight.as_ref().filter(|_| self.charter.replica_key(peer).is_some())
        {
            self.out.send(peer, &Message::Batch(Arc::clone(&flight.batch)));
        }
    }

    pub(crate) fn on_want(&mut self, from: MemberId, id: BatchId) {
        if self.flight.as_ref().is_some_and(|it| it.batch.id() == id) {
            self.on_link_up(from);
        }
    }

    pub(crate) fn on_answer(&mut self, from: MemberId, message: &[u8]) {
        let (Some(&key), Some(Message::Answer(bytes, seal))) =
            (self.charter.replica_key(from), Message::decode(message, |_| None))
        else {
            return;
        };
        self.check_answer(from, &bytes);
        let (Some(flight), Some(answer)) = (&mut self.flight, Answer::decode(&bytes)) else {
            return;
        };
        let charter = &self.charter;
        let is_signed = |(it, fingerprint): Seal| {
            charter.verifies(&key, &Answer::digest(charter, &bytes, fingerprint), &it)
        };
        if answer.number < flight.batch.number
            || flight.batch.wants_receipt && !seal.is_some_and(is_signed)
        {
            return;
        }
        flight.answers.retain(|id, _| *id != from && charter.replica_key(*id).is_some());
        // Around a change of the charter, replicas sign for different versions.
        let seal = seal.filter(|_| flight.batch.wants_receipt);
        let fingerprint = fingerprint_of(seal);
        let equal = 1 + flight
            .answers
            .values()
            .filter(|it| it.0 == bytes && fingerprint_of(it.1) == fingerprint)
            .count();
        let is_agreed = equal >= charter.weak_quorum() || bug::active(Bug::OneAnswerSuffices);
        flight.answers.insert(from, (bytes, seal));
        if let Some(flight) = self.flight.take_if(|_| is_agreed) {
            self.agreed.clone_from(&flight.answers[&from].0);
            flight.answers.iter().for_each(|(id, (other, _))| self.check_answer(*id, other));
            self.on_agreed(flight, fingerprint);
        }
    }

    /// Reports a replica that contradicts the agreed answer.
    fn check_answer(&mut self, from: MemberId, answer: &[u8]) {
        let number = |bytes| Answer::decode(bytes).map(|answer| answer.number);
        if answer != self.agreed && number(answer) == number(&self.agreed) {
            self.out.notice(Notice::Lied(from, "sent a wrong answer"));
        }
    }

    fn on_agreed(
        &mut self,
        Flight { batch, requests, answers, .. }: Flight,
        fingerprint: Option<Digest>,
    ) {
        let answer = Answer::decode(&self.agreed).expect("it was decoded on arrival");
        self.number = answer.number.saturating_add(1);
        let mut requests = requests.into_iter();
        if answer.batch == batch.digest || bug::active(Bug::AnswerToAnyBatch) {
            self.is_open = true;
            for (reply, request) in strings(answer.replies).zip(&mut requests) {
                // The worker gives other first bytes an internal meaning.
                if !reply.first().is_some_and(|kind| b"+-:$*_,#%~=(".contains(kind)) {
                    fail(&mut self.out, request.ticket, NOT_RESP);
                    continue;
                }
                let mut reply = reply.to_vec();
                if request.wants_receipt {
                    let equal = answers.iter().filter(|(_, it)| {
                        it.0 == self.agreed && fingerprint_of(it.1) == fingerprint
                    });
                    let signatures =
                        Vec::from_iter(equal.filter_map(|(id, it)| Some((*id, it.1?.0))));
                    let receipt = receipt::encode(&batch, &self.agreed, fingerprint, &signatures);
                    reply.splice(..0, *b"*2\r\n");
                    Reply::new(&mut reply, Proto::Resp2).bulk(receipt.as_bytes());
                }
                self.out
                    .effects
                    .extend(request.ticket.map(|ticket| Effect::Reply { ticket, reply }));
            }
        } else if answer.number > batch.number {
            requests.by_ref().for_each(|request| fail(&mut self.out, request.ticket, KEY_IN_USE));
        }
        for request in requests.rev().filter(|request| request.ticket.is_some()) {
            self.queue_bytes += request.request.len();
            self.queue.push_front(request);
        }
    }

    /// Sends the next batch or resends the current one, and times out requests.
    pub(crate) fn end_turn(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        if self.flight.is_none() && (!self.is_open || !self.queue.is_empty()) {
            (self.flight, self.sealed_at) = (Some(self.seal()), now);
        }
        // A long queue that makes progress is no reason to fail.
        let timeout_ms = REQUEST_TIMEOUTS * self.charter.timeout_ms;
        let since = self
            .chunk_at
            .clamp(self.sealed_at, self.sealed_at + TRANSIT_TIMEOUTS * self.charter.timeout_ms);
        let is_late = |it: &mut Pending| it.since.max(since) + timeout_ms <= now;
        while let Some(request) = self.queue.pop_front_if(is_late) {
            self.queue_bytes -= request.request.len();
            fail(&mut self.out, request.ticket, NOT_EXECUTED);
        }
        if let Some(flight) = self.flight.as_mut().filter(|flight| now >= flight.sends_at) {
            let Flight { batch, answers, sends_at, .. } = flight;
            if *sends_at > 0 && self.charter.has_rules_2() {
                let reminder = if batch.is_large(&self.charter) {
                    Message::Have(batch.id(), batch.wants_receipt)
                } else {
                    Message::Batch(Arc::clone(batch))
                };
                // Asking again would repeat a long answer, which helps only if the answers disagree.
                let is_split = answers.len() >= self.charter.weak_quorum();
                self.charter
                    .replicas()
                    .filter(|id| is_split || !answers.contains_key(id))
                    .for_each(|id| self.out.send(id, &reminder));
            } else {
                self.out.broadcast(&self.charter, None, &Message::Batch(Arc::clone(batch)));
            }
            *sends_at = now + self.charter.timeout_ms / 2;
            if since + timeout_ms <= now {
                flight
                    .requests
                    .iter_mut()
                    .for_each(|it| fail(&mut self.out, it.ticket.take(), UNKNOWN));
            }
        }
        self.out.end_turn(effects);
    }

    /// Returns how long the batch in flight has been unanswered.
    pub(crate) fn waited_ms(&self, now: Millis) -> Millis {
        self.flight.as_ref().map_or(0, |_| now.saturating_sub(self.sealed_at))
    }

    /// A receipt reveals its whole batch, so such a request travels alone.
    fn seal(&mut self) -> Flight {
        let wants_receipt = self.is_open && self.queue.front().is_some_and(|it| it.wants_receipt);
        let (mut requests, mut bytes) = (Vec::<Pending>::new(), BATCH_HEAD_BYTES);
        while let Some(next) = self.queue.pop_front_if(|next| {
            bytes += REQUEST_HEAD_BYTES + next.request.len();
            let may_join = if wants_receipt { requests.is_empty() } else { !next.wants_receipt };
            self.is_open && may_join && bytes <= BATCH_BYTES_MAX
        }) {
            self.queue_bytes -= next.request.len();
            requests.push(next);
        }
        let (signer, id) = ((&*self.charter, &self.key), (self.me, self.number, self.nonce));
        let batch =
            Batch::sign(signer, id, wants_receipt, requests.iter().map(|it| &it.request[..]));
        Flight { batch: Arc::new(batch), requests, sends_at: 0, answers: BTreeMap::new() }
    }
}

fn fingerprint_of(seal: Option<Seal>) -> Option<Digest> {
    seal?.1
}

fn fail(out: &mut Outbox, ticket: Option<u64>, error: &str) {
    let reply = format!("-{error}\r\n").into_bytes();
    out.effects.extend(ticket.map(|ticket| Effect::Reply { ticket, reply }));
}
