//! Deduplicates requests, so that a retry gets the original reply and is not executed again.
//!
//! When a leader fails, the outcome of a write is unknown, and the gateway retries at the next
//! leader. So each write carries a request id: a *session*, opened by a log entry, and a sequence
//! number. The id and reply are logged in the same entry as the effects, and are replayed, flushed
//! and included in snapshots.
//!
//! The state is bounded. Each request acknowledges the session's replies up to a floor, and those
//! are dropped. A whole session is dropped after [`IDLE_MS`] of logged time without use, or in LRU
//! order when there are too many. A request of an unknown session is rejected. Every bound depends
//! only on the log, so all replicas drop the same state.
//!
//! ```text
//! table record   format u8 = 1 │ count │ count × ( id u64 │ used u64, ms │ order │ floor │ count ×
//!                ( number │ index │ tag u8: 0 reply, 1 not kept, 2 void │ [reply] ) )
//!                format u8 = 2 │ purge id u64 │ its index │ the same: after a purge
//! ```
//!
//! Numbers without a type are varints, the reply is a byte string with a varint length.

use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Index, Millis};
use std::collections::BTreeMap;

const FORMAT: u8 = 1;
const PURGED_FORMAT: u8 = 2;

/// A session is dropped after being idle this long.
pub const IDLE_MS: Millis = 10 * 60 * 1000;
/// Request sessions per shard.
/// At the bound: the least recently used is dropped, and its requests are rejected.
pub const SESSIONS_MAX: usize = 1024;
/// Request outcomes stored per session.
/// At the bound: the oldest is dropped, and its retries are rejected.
pub const REMEMBERED_MAX: usize = 8192;
/// Bytes of a reply stored for retries.
/// At the bound: only the fact of execution is stored.
pub const REPLY_BYTES_MAX: usize = 4096;
/// Bytes of request outcomes per shard.
/// At the bound: the least recently used session is dropped, and its requests are rejected.
pub const BYTES_MAX: usize = 16 << 20;

/// Bytes accounted per outcome in addition to the reply.
const OVERHEAD_BYTES: usize = 48;

/// Replies that a purge keeps: they say only whether a write took place.
const BARE_REPLIES: [&[u8]; 5] = [b"+OK\r\n", b":0\r\n", b"$-1\r\n", b"*-1\r\n", b"_\r\n"];

/// Identifies a request within its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// A random id chosen by the gateway.
    pub session: u64,
    /// The sequence number, starting at 1.
    pub number: u64,
}

/// A shard's knowledge of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestState {
    /// Not executed so far.
    New,
    /// Executed in the entry at this index, with this reply.
    Executed(Index, Outcome),
    /// Its session is not known: it was never opened, or dropped.
    NoSession,
    /// The request is at or below its session's floor, so the outcome is no longer known.
    Forgotten,
}

/// How an executed request ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was answered with this reply.
    Reply(Vec<u8>),
    /// It was executed; its reply was too long to keep, or was purged.
    NotKept,
    /// It was not executed, and never will be.
    Void,
}

/// The sessions of a shard.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Requests {
    sessions: BTreeMap<u64, Session>,
    /// Session ids in LRU order, keyed by a use counter.
    by_use: BTreeMap<u64, u64>,
    bytes: usize,
    /// The id and log index of the last purge (`purge.rs`).
    pub(crate) purged: Option<(u64, Index)>,
    /// Something changed since the last record was written.
    changed: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Session {
    used: Millis,
    order: u64,
    floor: u64,
    executed: BTreeMap<u64, (Index, Outcome)>,
}

impl Requests {
    pub(crate) fn request_state(&self, id: RequestId) -> RequestState {
        match self.sessions.get(&id.session) {
            None => RequestState::NoSession,
            Some(session) => match session.executed.get(&id.number) {
                Some((index, outcome)) => RequestState::Executed(*index, outcome.clone()),
                None if id.number <= session.floor => RequestState::Forgotten,
                None => RequestState::New,
            },
        }
    }

    pub(crate) fn open(&mut self, session: u64, now: Millis) {
        self.changed = true;
        self.touch(session, now);
        let idle = |s: &Session| s.used.saturating_add(IDLE_MS) < now;
        while let Some((_, &oldest)) = self.by_use.first_key_value()
            && (idle(&self.sessions[&oldest]) || self.sessions.len() > SESSIONS_MAX)
        {
            self.drop_session(oldest);
        }
    }

    /// Records the outcome of `id` at `index` and drops outcomes up to `floor`. Ignores unknown
    /// sessions.
    pub(crate) fn done(
        &mut self,
        id: RequestId,
        floor: u64,
        index: Index,
        outcome: Outcome,
        now: Millis,
    ) {
        if !self.sessions.contains_key(&id.session) {
            return;
        }
        self.changed = true;
        let session = self.touch(id.session, now);
        let added = weight(&outcome);
        session.executed.insert(id.number, (index, outcome));
        let mut freed = 0;
        // The gateway never retries a request whose reply it has acknowledged.
        session.floor = session.floor.max(floor);
        while let Some(entry) = session.executed.first_entry()
            && (*entry.key() <= session.floor || session.executed.len() > REMEMBERED_MAX)
        {
            let (number, (_, outcome)) = session.executed.pop_first().expect("it was just seen");
            session.floor = session.floor.max(number);
            freed += weight(&outcome);
        }
        self.bytes = self.bytes + added - freed;
        while self.bytes > BYTES_MAX
            && let Some((_, &oldest)) = self.by_use.first_key_value()
        {
            self.drop_session(oldest);
        }
    }

    /// Drops all sessions, so that retries of their requests are rejected.
    pub(crate) fn forget_sessions(&mut self) {
        *self = Self { purged: self.purged, changed: true, ..Self::default() };
    }

    /// Drops the replies that may quote data. Their requests still count as executed.
    pub(crate) fn drop_replies(&mut self) {
        self.changed = true;
        for (_, outcome) in self.sessions.values_mut().flat_map(|it| it.executed.values_mut()) {
            // A single byte is a signal between nodes, which may mean "not executed".
            if let Outcome::Reply(reply) = outcome
                && reply.len() > 1
                && !BARE_REPLIES.contains(&&reply[..])
            {
                self.bytes -= reply.len();
                *outcome = Outcome::NotKept;
            }
        }
    }

    fn touch(&mut self, id: u64, now: Millis) -> &mut Session {
        let order = self.by_use.last_key_value().map_or(0, |(order, _)| *order) + 1;
        let session = self.sessions.entry(id).or_default();
        self.by_use.remove(&session.order);
        (session.order, session.used) = (order, session.used.max(now));
        self.by_use.insert(order, id);
        session
    }

    fn drop_session(&mut self, id: u64) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.by_use.remove(&session.order);
        self.bytes -= session.executed.values().map(|(_, outcome)| weight(outcome)).sum::<usize>();
    }

    /// Returns the table record if it must be rewritten.
    pub(crate) fn record(&mut self, cleared: bool) -> Option<Vec<u8>> {
        let wanted =
            self.changed || cleared && (!self.sessions.is_empty() || self.purged.is_some());
        self.changed = false;
        wanted.then(|| self.encode())
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        if let Some((id, index)) = self.purged {
            out[0] = PURGED_FORMAT;
            out.extend_from_slice(&id.to_le_bytes());
            put_varint(&mut out, index);
        }
        put_varint(&mut out, self.sessions.len() as u64);
        for (id, session) in &self.sessions {
            out.extend_from_slice(&id.to_le_bytes());
            out.extend_from_slice(&session.used.to_le_bytes());
            put_varint(&mut out, session.order);
            put_varint(&mut out, session.floor);
            put_varint(&mut out, session.executed.len() as u64);
            for (number, (index, outcome)) in &session.executed {
                put_varint(&mut out, *number);
                put_varint(&mut out, *index);
                put_outcome(&mut out, outcome);
            }
        }
        out
    }

    /// Decodes a table record, or returns `None` if it is malformed.
    pub(crate) fn decode(record: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(record);
        let purged = match reader.u8()? {
            FORMAT => None,
            PURGED_FORMAT => Some((reader.u64()?, reader.varint()?)),
            _ => return None,
        };
        let mut requests = Self { purged, ..Self::default() };
        for _ in 0..reader.varint()? {
            let id = reader.u64()?;
            let mut session = Session {
                used: reader.u64()?,
                order: reader.varint()?,
                floor: reader.varint()?,
                executed: BTreeMap::new(),
            };
            for _ in 0..reader.varint()? {
                let (number, index) = (reader.varint()?, reader.varint()?);
                let outcome = read_outcome(&mut reader)?;
                requests.bytes += weight(&outcome);
                session.executed.insert(number, (index, outcome));
            }
            let is_used = requests.by_use.insert(session.order, id).is_some();
            if requests.sessions.insert(id, session).is_some() || is_used {
                return None;
            }
        }
        reader.is_empty().then_some(requests)
    }
}

fn weight(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Reply(reply) => OVERHEAD_BYTES + reply.len(),
        Outcome::NotKept | Outcome::Void => OVERHEAD_BYTES,
    }
}

pub(crate) fn outcome_of(reply: &[u8]) -> Outcome {
    if reply.len() > REPLY_BYTES_MAX { Outcome::NotKept } else { Outcome::Reply(reply.to_vec()) }
}

pub(crate) fn put_outcome(out: &mut Vec<u8>, outcome: &Outcome) {
    match outcome {
        Outcome::Reply(reply) => {
            out.push(0);
            put_bytes(out, reply);
        }
        Outcome::NotKept => out.push(1),
        Outcome::Void => out.push(2),
    }
}

pub(crate) fn read_outcome(reader: &mut Reader<'_>) -> Option<Outcome> {
    Some(match reader.u8()? {
        0 => Outcome::Reply(reader.bytes()?.to_vec()),
        1 => Outcome::NotKept,
        2 => Outcome::Void,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(session: u64, number: u64) -> RequestId {
        RequestId { session, number }
    }

    fn reply(text: &str) -> Outcome {
        Outcome::Reply(text.as_bytes().to_vec())
    }

    #[test]
    fn a_request_is_remembered_until_it_was_answered_and_refused_without_its_session() {
        let mut requests = Requests::default();
        assert_eq!(requests.request_state(id(9, 1)), RequestState::NoSession);
        requests.open(9, 1_000);
        assert_eq!(requests.request_state(id(9, 1)), RequestState::New);
        requests.done(id(9, 1), 0, 5, reply("+OK"), 1_000);
        requests.done(id(9, 3), 0, 6, Outcome::Void, 1_000);
        assert_eq!(requests.request_state(id(9, 1)), RequestState::Executed(5, reply("+OK")));
        assert_eq!(requests.request_state(id(9, 2)), RequestState::New);
        assert_eq!(requests.request_state(id(9, 3)), RequestState::Executed(6, Outcome::Void));
        requests.done(id(9, 4), 2, 7, reply(":1"), 1_000);
        assert_eq!(requests.request_state(id(9, 1)), RequestState::Forgotten);
        assert_eq!(requests.request_state(id(9, 2)), RequestState::Forgotten);
        assert_eq!(requests.request_state(id(9, 3)), RequestState::Executed(6, Outcome::Void));
        requests.open(10, 1_001 + IDLE_MS);
        assert_eq!(requests.request_state(id(9, 4)), RequestState::NoSession);
        assert_eq!(requests.bytes, 0);
    }

    #[test]
    fn the_bounds_drop_what_was_used_least_recently() {
        let mut requests = Requests::default();
        for session in 0..SESSIONS_MAX as u64 + 1 {
            requests.open(session + 1, 0);
        }
        assert_eq!(requests.request_state(id(1, 1)), RequestState::NoSession);
        assert_eq!(requests.request_state(id(2, 1)), RequestState::New);
        for number in 1..=REMEMBERED_MAX as u64 + 1 {
            requests.done(id(2, number), 0, number, reply("x"), 0);
        }
        assert_eq!(requests.request_state(id(2, 1)), RequestState::Forgotten);
        assert_eq!(requests.request_state(id(2, 2)), RequestState::Executed(2, reply("x")));
    }

    #[test]
    fn a_record_is_written_when_something_changed_and_reads_back_the_same() {
        let mut requests = Requests::default();
        assert_eq!(requests.record(true), None);
        requests.open(7, 1);
        requests.done(id(7, 1), 0, 5, reply("+OK\r\n"), 2);
        requests.done(id(7, 2), 1, 6, outcome_of(&vec![0; REPLY_BYTES_MAX + 1]), 2);
        let record = requests.record(false).unwrap();
        assert_eq!(requests.record(false), None);
        assert!(requests.record(true).is_some());
        assert_eq!(Requests::decode(&record), Some(requests));
        for len in 0..record.len() {
            assert_eq!(Requests::decode(&record[..len]), None);
        }
    }
}
