//! Sends long messages in chunks, so that votes overtake them and a retry repeats nothing in flight.
//!
//! A link carries one long message at a time, within a window that shrinks when the round trip grows. Each
//! chunk is acknowledged. An idle sender polls with an empty chunk, which reveals a lost one.
//!
//! ```text
//! chunk   message id │ attempt │ time sent │ offset │ length of the message │ bytes
//! ack     message id │ attempt │ time sent │ bytes received │ whether the chunk followed a gap
//! ```

use crate::charter::{Charter, MemberId};
use crate::outbox::Effect;
use crate::wire::{ACK, CHUNK, MESSAGE_BYTES_MAX};
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_varint};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Long messages that wait for one member of a byzantine space.
/// At the bound: the oldest is dropped, and sent again if it is still needed.
const QUEUED_MAX: usize = 8;

/// How much longer than twice its minimum a round trip may take before the window shrinks.
const QUEUEING_MS: Millis = 40;

/// The silence after which a sender polls.
const POLL_MS: Millis = 100;

/// Charter timeouts without an acknowledgement.
/// At the bound: the member's long messages are dropped.
const SILENT_TIMEOUTS: u64 = 10;

pub(crate) struct Bulk {
    /// Starts at a random value, so that a receiver does not mix the messages of two processes.
    last_id: u64,
    outgoing: BTreeMap<MemberId, Outgoing>,
    incoming: BTreeMap<MemberId, Incoming>,
    acks: Vec<Effect>,
}

#[derive(Default)]
struct Outgoing {
    queue: VecDeque<(u64, Arc<Vec<u8>>)>,
    /// The progress of the first message.
    sent: usize,
    acked: usize,
    attempt: u64,
    window: usize,
    shortest_trip: Option<Millis>,
    sent_at: Millis,
    heard_at: Millis,
    /// The last complete message, and when it arrived.
    delivered: Option<(Arc<Vec<u8>>, Millis)>,
}

#[derive(Default)]
struct Incoming {
    id: u64,
    /// Empty again once the message is complete.
    bytes: Vec<u8>,
    received: usize,
}

impl Bulk {
    pub(crate) fn new(nonce: u64) -> Self {
        Self {
            last_id: nonce >> 1,
            outgoing: BTreeMap::new(),
            incoming: BTreeMap::new(),
            acks: Vec::new(),
        }
    }

    pub(crate) fn carries(charter: &Charter, message: &[u8]) -> bool {
        charter.has_rules_2() && message.len() > chunk_bytes(charter)
    }

    /// Whether a message of this kind is under way. A retry then need not build it again.
    pub(crate) fn is_sending(&self, to: MemberId, kind: u8) -> bool {
        self.outgoing.get(&to).is_some_and(|link| link.queue.iter().any(|it| it.1[0] == kind))
    }

    /// Queues a message, unless it is under way or has just arrived.
    pub(crate) fn send(&mut self, now: Millis, to: MemberId, message: Arc<Vec<u8>>) {
        let link = self.outgoing.entry(to).or_default();
        if link
            .queue
            .iter()
            .map(|it| &it.1)
            .chain(link.delivered.iter().map(|it| &it.0))
            .any(|it| *it == message)
        {
            return;
        } else if link.queue.is_empty() {
            link.heard_at = now;
        } else if link.queue.len() == QUEUED_MAX {
            link.queue.remove(1);
        }
        self.last_id += 1;
        link.queue.push_back((self.last_id, message));
    }

    /// Returns the message that the chunk completes.
    pub(crate) fn on_chunk(&mut self, from: MemberId, chunk: &[u8]) -> Option<Vec<u8>> {
        let ([id, attempt, time, offset, len], part) = decode(chunk)?;
        if len > MESSAGE_BYTES_MAX as u64 || offset.checked_add(part.len() as u64)? > len {
            return None;
        }
        let link = self.incoming.entry(from).or_default();
        if link.id != id {
            *link = Incoming { id, ..Incoming::default() };
        }
        let known = link.received.checked_sub(offset as usize);
        let new = known.and_then(|known| part.get(known..)).unwrap_or_default();
        link.bytes.extend_from_slice(new);
        link.received += new.len();
        let numbers = [id, attempt, time, link.received as u64, known.is_none().into()];
        self.acks.push(encode(from, ACK, numbers, &[]));
        (!new.is_empty() && link.received as u64 == len).then(|| std::mem::take(&mut link.bytes))
    }

    pub(crate) fn on_ack(&mut self, now: Millis, from: MemberId, ack: &[u8]) {
        let (Some(([id, attempt, time, received, has_gap], _)), Some(link)) =
            (decode(ack), self.outgoing.get_mut(&from))
        else {
            return;
        };
        if link.queue.front().is_none_or(|it| it.0 != id) || attempt != link.attempt {
            return;
        }
        let received = link.sent.min(received as usize);
        link.heard_at = now;
        link.adapt_window(now.saturating_sub(time), received.saturating_sub(link.acked));
        link.acked = link.acked.max(received);
        if let Some((_, message)) = link.queue.pop_front_if(|it| it.1.len() == received) {
            (link.sent, link.acked, link.delivered) = (0, 0, Some((message, now)));
        } else if has_gap == 1 {
            (link.sent, link.acked, link.attempt) = (received, received, attempt + 1);
            link.window /= 2;
        }
    }

    pub(crate) fn on_link_down(&mut self, peer: MemberId) {
        self.outgoing.remove(&peer);
        self.incoming.remove(&peer);
    }

    pub(crate) fn end_turn(&mut self, now: Millis, charter: &Charter, effects: &mut Vec<Effect>) {
        effects.append(&mut self.acks);
        self.outgoing.retain(|_, link| now < link.heard_at + SILENT_TIMEOUTS * charter.timeout_ms);
        for (to, link) in &mut self.outgoing {
            link.delivered.take_if(|(_, at)| now >= *at + charter.timeout_ms / 2);
            link.window = link.window.max(2 * chunk_bytes(charter));
            let Some((id, message)) = link.queue.front() else { continue };
            loop {
                let has_room = link.sent < link.acked + link.window;
                let end =
                    message.len().min(link.sent + if has_room { chunk_bytes(charter) } else { 0 });
                if end == link.sent && now < link.sent_at + POLL_MS {
                    break;
                }
                let numbers = [*id, link.attempt, now, link.sent as u64, message.len() as u64];
                effects.push(encode(*to, CHUNK, numbers, &message[link.sent..end]));
                (link.sent, link.sent_at) = (end, now);
            }
        }
    }
}

impl Outgoing {
    fn adapt_window(&mut self, trip: Millis, acked: usize) {
        let shortest = *self.shortest_trip.insert(trip.min(self.shortest_trip.unwrap_or(trip)));
        if trip > 2 * shortest + QUEUEING_MS {
            self.window = self.window.saturating_sub(acked / 2);
        } else if self.sent >= self.window {
            // Messages that never fill the window say nothing about a larger one.
            self.window += acked;
        }
    }
}

fn chunk_bytes(charter: &Charter) -> usize {
    charter.profile.choose(16 << 10, 4 << 10)
}

fn encode(to: MemberId, kind: u8, numbers: [u64; 5], rest: &[u8]) -> Effect {
    let mut bytes = vec![kind];
    numbers.into_iter().for_each(|number| put_varint(&mut bytes, number));
    bytes.extend_from_slice(rest);
    Effect::Send { to, bytes: Arc::new(bytes) }
}

pub(crate) fn decode(bytes: &[u8]) -> Option<([u64; 5], &[u8])> {
    let (mut reader, mut numbers) = (Reader::new(bytes), [0; 5]);
    for number in &mut numbers {
        *number = reader.varint()?;
    }
    Some((numbers, reader.rest()))
}
