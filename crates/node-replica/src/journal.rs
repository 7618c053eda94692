//! Batches a worker's journal writes into one frame per turn, and tracks what waits for each.
//!
//! ```text
//! write, send_after ──▶ the frame of this turn ──submit──▶ in flight ──on_persisted──▶ durable
//! ```
//!
//! Frames become durable in submission order. A message that requires earlier writes to be durable
//! waits for the last frame in flight.
//!
//! This module does not interpret records or act on their durability.

use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};
use quorate_log::{Body, Record};
use quorate_node_context::turn::Turn;
use quorate_protocol::event::{Effect, Frame};
use std::collections::VecDeque;

/// A disk that writes less than this is slow.
const WRITTEN_BYTES_PER_MS_MIN: u64 = 10_000;

/// A message from a shard's log to a peer replica.
pub(crate) type LogMessage = (NodeId, ShardId, Vec<u8>);

#[derive(Debug, Default)]
pub struct Journal {
    next: Waiting,
    records: Vec<Record>,
    ticket: u64,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    in_flight_bytes_max: usize,
}

/// The logs and messages that wait for a frame.
#[derive(Debug, Default)]
pub struct Waiting {
    /// Logs, with their records' sequence numbers.
    pub(crate) logs: Vec<(ShardId, u64)>,
    /// On a standalone node, the index that this commits in each of those logs.
    pub(crate) commits: Vec<Index>,
    pub(crate) messages: Vec<LogMessage>,
}

#[derive(Debug)]
pub struct InFlight {
    ticket: u64,
    bytes: usize,
    since: Millis,
    waiting: Waiting,
}

impl Journal {
    pub(crate) fn new(in_flight_bytes_max: usize) -> Self {
        Self { in_flight_bytes_max, ..Self::default() }
    }

    /// Adds records to the frame of this turn.
    pub(crate) fn write(&mut self, records: &mut Vec<Record>) {
        self.records.append(records);
    }

    /// Registers the log of `shard` to be notified when this turn's frame is durable.
    pub(crate) fn notify(&mut self, shard: ShardId, seq: u64) {
        self.next.logs.push((shard, seq));
    }

    /// Like [`Journal::notify`], for a standalone shard, which may be at another worker by then.
    pub(crate) fn notify_commit(&mut self, shard: ShardId, seq: u64, index: Index) {
        self.notify(shard, seq);
        self.next.commits.push(index);
    }

    /// Whether a log waits for this turn's frame.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.next.logs.is_empty()
    }

    /// Holds a message until this turn's frame, or else the last one, is durable.
    pub(crate) fn send_after(&mut self, message: LogMessage) {
        self.next.messages.push(message);
    }

    /// Submits this turn's frame. Returns the messages that can be sent immediately.
    pub(crate) fn submit(&mut self, turn: &mut Turn) -> Vec<LogMessage> {
        let waiting = std::mem::take(&mut self.next);
        let records = std::mem::take(&mut self.records);
        if !records.is_empty() || !waiting.commits.is_empty() {
            self.ticket += 1;
            let bytes = records.iter().map(record_bytes).sum();
            self.in_flight_bytes += bytes;
            let (ticket, since, sync) = (self.ticket, turn.now.mono, !waiting.logs.is_empty());
            self.in_flight.push_back(InFlight { ticket, bytes, since, waiting });
            turn.effects.push(Effect::Persist(Frame { ticket, records, sync }));
        } else if let Some(last) = self.in_flight.back_mut() {
            last.waiting.messages.extend(waiting.messages);
        } else {
            return waiting.messages;
        }
        Vec::new()
    }

    /// Pops the oldest frame if `ticket` covers it, and returns its waiters.
    pub(crate) fn on_persisted(&mut self, ticket: u64) -> Option<Waiting> {
        let frame = self.in_flight.pop_front_if(|frame| frame.ticket <= ticket)?;
        self.in_flight_bytes -= frame.bytes;
        Some(frame.waiting)
    }

    /// The ticket of the last frame.
    pub(crate) fn last_ticket(&self) -> u64 {
        self.ticket
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Whether the bytes in flight exceed the limit.
    pub fn is_behind(&self) -> bool {
        self.in_flight_bytes > self.in_flight_bytes_max
    }

    /// Like [`Journal::is_behind`], but ignores the oldest frame, so that one large write does not
    /// stall all clients.
    pub fn is_far_behind(&self) -> bool {
        let oldest = self.in_flight.front().map_or(0, |frame| frame.bytes);
        self.in_flight_bytes - oldest > self.in_flight_bytes_max
    }

    /// Returns when the oldest frame becomes overdue: after `sync_ms` plus an allowance for its
    /// size.
    pub fn late_at(&self, sync_ms: Millis) -> Option<Millis> {
        let write_ms = |frame: &InFlight| frame.bytes as Millis / WRITTEN_BYTES_PER_MS_MIN;
        self.in_flight.front().map(|frame| frame.since + sync_ms + write_ms(frame))
    }

    /// Returns the frames and bytes in flight.
    pub fn backlog(&self) -> (u64, u64) {
        (self.in_flight.len() as u64, self.in_flight_bytes as u64)
    }

    pub(crate) fn check_invariants(&self) {
        let bytes: usize = self.in_flight.iter().map(|frame| frame.bytes).sum();
        assert_eq!(self.in_flight_bytes, bytes, "the bytes in flight are miscounted");
        assert!(
            self.records.is_empty() && self.next.logs.is_empty() && self.next.messages.is_empty(),
            "a turn has ended without submitting its frame"
        );
    }
}

fn record_bytes(record: &Record) -> usize {
    match &record.body {
        Body::Entry(entry) => entry.payload.len() + 32,
        Body::State(state) => state.len() + 32,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(shard: ShardId) -> Vec<Record> {
        vec![Record { shard, body: Body::State(vec![1]) }]
    }

    #[test]
    fn messages_wait_for_what_was_written_before_them() {
        let (mut journal, mut turn) = (Journal::new(4 << 20), Turn::new(1));
        journal.send_after((2, 0, vec![1]));
        assert_eq!(journal.submit(&mut turn), [(2, 0, vec![1])], "nothing is under way");
        journal.write(&mut state(7));
        journal.notify(7, 3);
        assert_eq!(journal.submit(&mut turn), []);
        journal.send_after((2, 0, vec![2]));
        assert_eq!(journal.submit(&mut turn), [], "the frame before it is under way");
        assert!(matches!(
            &turn.effects[..],
            [Effect::Persist(Frame { ticket: 1, sync: true, .. })]
        ));

        assert!(journal.on_persisted(0).is_none());
        let waiting = journal.on_persisted(1).unwrap();
        assert_eq!((waiting.logs, waiting.messages), (vec![(7, 3)], vec![(2, 0, vec![2])]));
        assert!(journal.is_idle() && journal.backlog() == (0, 0));
    }
}
