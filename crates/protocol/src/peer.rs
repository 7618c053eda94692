//! The wire format between nodes.
//!
//! A worker's messages to one node in one turn form a *message batch*. Each message carries the
//! address of its receiver within that node.
//!
//! ```text
//! batch    message …
//! message  shard varint + 1, or 0 │ [worker varint, when 0] │ body: varint length, bytes
//! ```
//!
//! Nodes may have different numbers of workers, so most messages are addressed to a shard, which
//! the receiving node maps to its home; answers are addressed to the worker that asked. [`split`]
//! divides a batch among the workers, and gives backup markers (`node-replica/src/archive.rs`) to all of them. The
//! runtime frames, checksums and transports batches, and preserves their order while a link lasts;
//! only urgent messages ([`split_urgent`]) may overtake others.

pub mod answer;
pub mod comparison;
pub mod delegation;
pub mod delivery;
pub mod eventual;
pub mod feed;
mod gist;
pub mod inquiry;
pub mod message;
pub mod placement;
pub mod proof;
pub mod repair;
pub mod scope;
pub mod stale;
mod tag;
pub mod topics;

pub use gist::{MessageKind, MessageSummary, gists};
pub use tag::Tag;

use std::borrow::Cow;

use crate::ids::{WorkerId, home};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};

/// The initial capacity of a message batch, enough for a few short messages.
const MESSAGE_BATCH_BYTES_USUAL: usize = 512;

const LOG: u8 = Tag::Log as u8;
/// The whole of a `PeerMessage::Busy`.
const BUSY_MESSAGE: [u8; 1] = [Tag::Busy as u8];
const ABOUT: u8 = Tag::About as u8;
const TOPICS: u8 = Tag::Topics as u8;
const FEED_CLOCK: u8 = Tag::FeedClock as u8;
const MARKER: u8 = Tag::Marker as u8;
const WORKING: u8 = Tag::Working as u8;

/// The receiver of a message within a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Address {
    /// The home of this shard.
    Shard(ShardId),
    /// This worker.
    Worker(WorkerId),
}

/// Worker numbers from this one on wrap around, for a sender that does not know how many there are.
const WRAPPING: WorkerId = 1 << 15;

impl Address {
    /// Returns the receiver of a node's feeds. There is one, so that the node's messages stay in order.
    pub fn of_feeds(sender: NodeId) -> Self {
        Self::wrapping(sender as WorkerId)
    }

    /// Addresses a worker, or another if the receiver has too few.
    pub fn wrapping(worker: WorkerId) -> Self {
        Self::Worker(WRAPPING | worker)
    }

    /// Returns the receiver in a node with this many workers, if it exists.
    pub fn worker(self, workers: WorkerId) -> Option<WorkerId> {
        match self {
            Self::Shard(shard) => Some(home(shard, workers)),
            Self::Worker(worker @ WRAPPING..) => Some((worker - WRAPPING) % workers),
            Self::Worker(worker) => (worker < workers).then_some(worker),
        }
    }
}

/// Appends a message to a message batch.
pub fn put(message_batch: &mut Vec<u8>, address: Address, body: &[u8]) {
    put_address(message_batch, address);
    put_bytes(message_batch, body);
}

/// Encodes a message directly into a message batch.
pub fn put_message(message_batch: &mut Vec<u8>, address: Address, message: &message::PeerMessage) {
    if message_batch.is_empty() {
        message_batch.reserve(MESSAGE_BATCH_BYTES_USUAL);
    }
    put_address(message_batch, address);
    let start = message_batch.len();
    message.encode_into(message_batch);
    // The length is known only now, so rotate it in front of the body.
    let end = message_batch.len();
    put_varint(message_batch, (end - start) as u64);
    let length_bytes = message_batch.len() - end;
    message_batch[start..].rotate_right(length_bytes);
}

fn put_address(message_batch: &mut Vec<u8>, address: Address) {
    match address {
        Address::Shard(shard) => put_varint(message_batch, u64::from(shard) + 1),
        Address::Worker(worker) => {
            message_batch.push(0);
            put_varint(message_batch, u64::from(worker));
        }
    }
}

/// Returns a ping batch. The peer's reply produces an [`crate::Effect::RoundTrip`] on this node.
pub fn ping(stamp: u64) -> Vec<u8> {
    let mut message_batch = Vec::new();
    put_message(&mut message_batch, Address::Worker(0), &message::PeerMessage::Ping { stamp });
    message_batch
}

/// Returns the batch with which a worker says that it is alive, but in a long turn.
pub fn sign_of_life(worker: WorkerId, workers: WorkerId) -> Vec<u8> {
    let mut message_batch = Vec::new();
    let running = message::PeerMessage::Working { worker, workers };
    for message in [message::PeerMessage::Busy, running] {
        put_message(&mut message_batch, Address::Worker(0), &message);
    }
    message_batch
}

/// Whether the sender of a message batch says that it may be silent for [`BUSY_MS`].
pub fn says_busy(message_batch: &[u8]) -> bool {
    let mut reader = Reader::new(message_batch);
    std::iter::from_fn(|| next(&mut reader)).any(|(_, body)| body == BUSY_MESSAGE)
}

/// Splits a message batch into the messages that may overtake earlier ones, and the rest.
pub(crate) fn split_urgent(message_batch: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let (mut urgent, mut bulk) = (Vec::new(), Vec::with_capacity(message_batch.len()));
    let (mut reader, mut rest) = (Reader::new(message_batch), message_batch);
    while let Some((_, body)) = next(&mut reader) {
        let is_urgent = match body {
            [LOG, bytes @ ..] => quorate_log::raft::is_urgent(bytes),
            [WORKING, ..] => true,
            _ => body == BUSY_MESSAGE,
        };
        let (message, after) = rest.split_at(rest.len() - reader.rest().len());
        if is_urgent { &mut urgent } else { &mut bulk }.extend_from_slice(message);
        rest = after;
    }
    bulk.extend_from_slice(rest);
    (urgent, bulk)
}

/// Reads the next message of a batch. Returns `None` at the end or on malformed input.
pub fn next<'a>(reader: &mut Reader<'a>) -> Option<(Address, &'a [u8])> {
    let address = match reader.varint()? {
        0 => Address::Worker(WorkerId::try_from(reader.varint()?).ok()?),
        shard => Address::Shard(ShardId::try_from(shard - 1).ok()?),
    };
    Some((address, reader.bytes()?))
}

/// Splits a message batch by receiving worker, preserving order and omitting workers without
/// messages. Returns `None` if the batch is malformed.
pub fn split<'a>(
    message_batch: impl Into<Cow<'a, [u8]>>,
    workers: WorkerId,
) -> Option<Vec<(WorkerId, Vec<u8>)>> {
    let message_batch = message_batch.into();
    // Measuring first lets each byte be copied at most once.
    let mut sizes: Vec<(WorkerId, usize)> = Vec::new();
    route(&message_batch, workers, |worker, message| {
        match sizes.iter_mut().find(|it| it.0 == worker) {
            Some((_, size)) => *size += message.len(),
            None => sizes.push((worker, message.len())),
        }
    })?;
    if let [(worker, _)] = sizes[..] {
        return Some(vec![(worker, message_batch.into_owned())]);
    }
    let mut parts =
        Vec::from_iter(sizes.into_iter().map(|(worker, size)| (worker, Vec::with_capacity(size))));
    route(&message_batch, workers, |worker, message| {
        let (_, part) = parts.iter_mut().find(|it| it.0 == worker).expect("it was measured");
        part.extend_from_slice(message);
    })?;
    Some(parts)
}

/// Passes each message to `deliver`, once for each of its receivers.
fn route(
    message_batch: &[u8],
    workers: WorkerId,
    mut deliver: impl FnMut(WorkerId, &[u8]),
) -> Option<()> {
    let mut reader = Reader::new(message_batch);
    while !reader.is_empty() {
        let before = reader.rest();
        let (address, body) = next(&mut reader)?;
        let message = &before[..before.len() - reader.rest().len()];
        if matches!(body, [MARKER | WORKING | TOPICS | FEED_CLOCK | ABOUT, ..]) {
            // Every worker must see these, and a marker before any later message.
            (0..workers).for_each(|worker| deliver(worker, message));
        } else {
            deliver(address.worker(workers)?, message);
        }
    }
    Some(())
}

/// How long a node may stay silent after warning that it is busy.
/// At the bound: it is considered down.
pub const BUSY_MS: Millis = 2_000;

pub use quorate_base::limits::MESSAGE_BATCH_BYTES_MAX;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::marker::Marker;

    #[test]
    fn a_message_that_is_encoded_in_place_is_the_same_whatever_its_length() {
        let (mut in_place, mut copied) = (Vec::new(), Vec::new());
        for len in [0, 126, 127, 16_382, 16_383] {
            let message = message::PeerMessage::Log((0..len).map(|n| n as u8).collect());
            put_message(&mut in_place, Address::Shard(200), &message);
            put(&mut copied, Address::Shard(200), &message.encode());
        }
        assert_eq!(in_place, copied);
    }

    #[test]
    fn a_message_batch_is_split_by_worker_in_order() {
        let mut message_batch = Vec::new();
        put(&mut message_batch, Address::Shard(0), b"a");
        put(&mut message_batch, Address::Worker(1), b"b");
        put(&mut message_batch, Address::Shard(2), b"c");
        let parts = split(&message_batch, 2).unwrap();
        assert_eq!(parts.iter().map(|(worker, _)| *worker).collect::<Vec<_>>(), [0, 1]);
        let mut reader = Reader::new(&parts[0].1);
        assert_eq!(next(&mut reader), Some((Address::Shard(0), &b"a"[..])));
        assert_eq!(next(&mut reader), Some((Address::Shard(2), &b"c"[..])));
        assert!(reader.is_empty());
        let marker = message::PeerMessage::Marker(Marker { time: 7, ..Marker::default() }).encode();
        let mut news = Vec::new();
        put(&mut news, Address::Worker(0), &marker);
        news.extend_from_slice(&message_batch);
        for (worker, part) in split(&news, 3).unwrap() {
            let first = next(&mut Reader::new(&part));
            assert_eq!(first, Some((Address::Worker(0), &marker[..])), "worker {worker}");
        }
        assert_eq!(split(&message_batch, 1), None, "worker 1 does not exist there");
        assert_eq!(split(&message_batch[..message_batch.len() - 1], 2), None);
    }
}
