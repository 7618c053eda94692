//! Subscribers, which must get every acknowledged message and keyspace event, or be disconnected.
//!
//! Each has a number of its own. A subscriber that is still connected at the end must have all that were
//! sent after its subscription. Any other must have a publishing connection's messages without a hole.

use super::wire::{Answer, command};
use super::{FinalView, Load, Tally, Violation};
use quorate_base::prng::Prng;
use quorate_resp::{ReplyDecoder, Value as Reply, write_request};
use std::collections::{BTreeMap, BTreeSet};

/// The first clients subscribe, the odd ones also to events. The others publish.
const SUBSCRIBERS: usize = 8;
const CLIENTS: usize = 11;

const PAUSE_US: u64 = 40_000;
const SCRIPT: &str = "return redis.call('PUBLISH', 'news', KEYS[1])";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// `PUBLISH` on the connection with this number.
    Connection(u64),
    Script,
    Event,
}

#[derive(Debug)]
struct Sent {
    source: Source,
    at_us: u64,
    is_acknowledged: bool,
}

#[derive(Default)]
struct Connection {
    number: u64,
    replies: ReplyDecoder,
    next_us: u64,
    is_waiting: bool,
    /// The message whose acknowledgement is awaited.
    pending: Option<usize>,
    /// When it was subscribed, or found keyspace events enabled.
    ready_us: Option<u64>,
    received: BTreeSet<usize>,
    /// The last message from each publishing connection.
    last: BTreeMap<u64, usize>,
}

#[derive(Default)]
pub(super) struct Subscribers {
    connections: [Connection; CLIENTS],
    last_connection: u64,
    sent: Vec<Sent>,
    violation: Option<Violation>,
    tally: Tally,
}

impl Subscribers {
    fn on_reply(&mut self, client: usize, now_us: u64, reply: Reply) -> Result<(), String> {
        if let Reply::Array(parts) = &reply
            && let [kind, _, Reply::Bulk(payload)] = &parts[..]
            && *kind == Reply::bulk("message")
        {
            // The world writes other keys.
            let number = str::from_utf8(payload).ok().and_then(|it| it.parse().ok());
            return number.map_or(Ok(()), |number| self.on_message(client, number));
        }
        let connection = &mut self.connections[client];
        connection.is_waiting = false;
        match (Answer::from(reply), connection.pending.take()) {
            (Answer::Wrong(text), _) => return Err(text),
            (Answer::Refused, _) => self.tally.refused += 1,
            (Answer::Unknown(_), _) => self.tally.unknown += 1,
            (Answer::Executed(_), None) => _ = connection.ready_us.get_or_insert(now_us),
            (Answer::Executed(_), Some(number)) => {
                self.sent[number].is_acknowledged = true;
                self.tally.acknowledged += 1;
            }
        }
        Ok(())
    }

    fn on_message(&mut self, client: usize, number: usize) -> Result<(), String> {
        let (connection, source) = (&mut self.connections[client], self.sent[number].source);
        if !connection.received.insert(number) {
            return Err(format!("got message {number} twice"));
        }
        let Source::Connection(publisher) = source else { return Ok(()) };
        match connection.last.insert(publisher, number).unwrap_or(0) {
            last if last > number => Err(format!("got message {number} after {last}")),
            last => self.check(client, (last..number).filter(|it| self.sent[*it].source == source)),
        }
    }

    /// Fails if a subscriber lacks one of these messages that it is owed.
    fn check(&self, client: usize, mut numbers: impl Iterator<Item = usize>) -> Result<(), String> {
        let Connection { ready_us: Some(since), received, .. } = &self.connections[client] else {
            return Ok(());
        };
        let is_owed = |it: &Sent| {
            it.is_acknowledged
                && it.at_us > *since
                && (it.source != Source::Event || client % 2 == 1)
        };
        match numbers.find(|it| is_owed(&self.sent[*it]) && !received.contains(it)) {
            Some(number) => Err(format!(
                "has been subscribed since {since} µs, and lacks message {number}: {:?}",
                self.sent[number]
            )),
            None => Ok(()),
        }
    }

    fn note(&mut self, client: usize, result: Result<(), String>) {
        if let Err(what) = result {
            self.violation
                .get_or_insert(Violation::new(format!("subscribers: client {client} {what}")));
        }
    }
}

impl Load for Subscribers {
    fn clients(&self) -> usize {
        CLIENTS
    }

    fn next(&mut self, client: usize, now_us: u64, prng: &mut Prng) -> Option<Vec<u8>> {
        let (connection, number) = (&mut self.connections[client], self.sent.len());
        // A subscriber keeps sending, since only that shows that its node has lost power.
        if now_us < connection.next_us || connection.is_waiting && client >= SUBSCRIBERS {
            return None;
        }
        let is_new = connection.next_us == 0;
        if is_new {
            self.last_connection += 1;
            connection.number = self.last_connection;
        }
        (connection.is_waiting, connection.next_us) = (true, now_us + 1 + prng.below(PAUSE_US));
        let (command, source) = match (client, prng.below(4)) {
            (..SUBSCRIBERS, _) if !is_new => (command!["PING"], None),
            (..SUBSCRIBERS, _) if client % 2 == 1 => {
                (command!["SUBSCRIBE", "news", "__keyevent@0__:set"], None)
            }
            (..SUBSCRIBERS, _) => (command!["SUBSCRIBE", "news"], None),
            (_, 0) => (command!["EVAL", SCRIPT, 1, number], Some(Source::Script)),
            (_, 1) if connection.ready_us.is_none() => {
                (command!["CONFIG", "SET", "notify-keyspace-events", "E$"], None)
            }
            (_, 1) => (command!["SET", number, ""], Some(Source::Event)),
            _ => (command!["PUBLISH", "news", number], Some(Source::Connection(connection.number))),
        };
        connection.pending = source.and(Some(number));
        self.sent.extend(source.map(|source| Sent {
            source,
            at_us: now_us,
            is_acknowledged: false,
        }));
        let mut out = Vec::new();
        write_request(&mut out, &command);
        Some(out)
    }

    fn reply(&mut self, client: usize, now_us: u64, bytes: &[u8]) {
        self.connections[client].replies.feed(bytes);
        while self.violation.is_none()
            && let Some(reply) = self.connections[client].replies.next_value().transpose()
        {
            let result =
                reply.map_err(|it| it.to_string()).and_then(|it| self.on_reply(client, now_us, it));
            self.note(client, result);
        }
    }

    fn disconnected(&mut self, client: usize, _: u64) {
        self.connections[client] = Connection::default();
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    fn finish(&mut self, _: &FinalView) -> Result<(), Violation> {
        for client in 0..SUBSCRIBERS {
            self.tally.keys += self.connections[client].received.len() as u64;
            self.note(client, self.check(client, 0..self.sent.len()));
        }
        self.violation.clone().map_or(Ok(()), Err)
    }

    fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}
