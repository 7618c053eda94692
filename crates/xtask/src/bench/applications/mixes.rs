//! The command mixes: which clients each has, and the bytes that they send. No I/O.

use quorate_resp::{Token, write_request};

use crate::bench::client::{VALUE_BYTES, mix};

/// Preloaded keys, named as by [`crate::bench::client::key`].
pub(super) const KEYS: u64 = 100_000;
/// Sessions, rate-limited users and accounts.
const USERS: u64 = 10_000;
/// Clients of a mix, unless it says otherwise.
pub(super) const CLIENTS: usize = 48;
pub(super) const STREAM: &str = "events";
pub(super) const GROUP: &str = "readers";
pub(super) const CHANNEL: &str = "news";
const VALUE: &[u8] = &[b'v'; VALUE_BYTES];
const CART: &[u8] = &[b'c'; 4 * VALUE_BYTES];

/// A script, and its SHA-1.
type Script = (&'static str, &'static str);
const FIXED_WINDOW: Script = (
    "local used = redis.call('INCR', KEYS[1]) \
     if used == 1 then redis.call('EXPIRE', KEYS[1], 600) end return used",
    "88a0de08424735d8d2a65bbaceb4d24235b9c6a7",
);
const SLIDING_WINDOW: Script = (
    "local past = redis.call('GET', KEYS[2]) or 0 local used = redis.call('INCR', KEYS[1]) \
     if used == 1 then redis.call('EXPIRE', KEYS[1], 600) end return used + past / 2",
    "1dff6fe59f6524200c3f01185f950ffb522b90e3",
);
const SHARED_LIMIT: Script = (
    "local own = redis.call('INCR', KEYS[1]) return math.max(own, redis.call('INCR', KEYS[2]))",
    "5e99af689c65e3e01b15ef8207ea27b3ad7a8634",
);
pub(super) const SCRIPTS: [Script; 3] = [FIXED_WINDOW, SLIDING_WINDOW, SHARED_LIMIT];

/// A row of the table: clients that repeat one operation.
#[derive(Clone, Copy)]
pub(super) struct Mix {
    pub(super) name: &'static str,
    pub(super) operation: Operation,
    pub(super) clients: usize,
    pub(super) beside: Option<Beside>,
}

/// Further clients, whose work is not counted.
#[derive(Clone, Copy)]
pub(super) enum Beside {
    Clients(Operation, usize),
    /// Subscribers of [`CHANNEL`].
    Subscribers(usize),
}

/// What a client does in one or more round trips. `among` is the number of keys to draw from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Set { among: u64 },
    Session,
    Limit,
    LimitSliding,
    LimitShared,
    Mget { keys: usize, among: u64 },
    Mset { keys: usize },
    Multi,
    MultiHot,
    Transfer,
    TransferHot,
    Enqueue,
    Pipeline,
    PipelineOfMsets,
    Stream,
    Publish,
}

pub(super) const MIXES: [Mix; 19] = {
    use Operation::*;
    const fn of(name: &'static str, operation: Operation, clients: usize) -> Mix {
        Mix { name, operation, clients, beside: None }
    }
    [
        of("set", Set { among: KEYS }, CLIENTS),
        of("session", Session, CLIENTS),
        of("limiter", Limit, CLIENTS),
        of("limiter2", LimitSliding, CLIENTS),
        of("limiter-hot", LimitShared, CLIENTS),
        of("mget10", Mget { keys: 10, among: KEYS }, CLIENTS),
        of("mget100", Mget { keys: 100, among: KEYS }, CLIENTS),
        Mix {
            beside: Some(Beside::Clients(Set { among: 1000 }, 12)),
            ..of("mget-written", Mget { keys: 100, among: 1000 }, 12)
        },
        of("mset10", Mset { keys: 10 }, CLIENTS),
        of("mset100", Mset { keys: 100 }, CLIENTS),
        of("multi", Multi, CLIENTS),
        of("multi-hot", MultiHot, CLIENTS),
        of("watch", Transfer, CLIENTS),
        of("watch-hot", TransferHot, 12),
        of("enqueue", Enqueue, CLIENTS),
        of("pipeline", Pipeline, 3),
        of("pipeline-multi", PipelineOfMsets, 3),
        of("stream", Stream, CLIENTS),
        Mix { beside: Some(Beside::Subscribers(60)), ..of("pubsub", Publish, 6) },
    ]
};

impl Operation {
    pub(super) fn round_trips(self) -> usize {
        match self {
            Self::Session => 2,
            Self::Transfer | Self::TransferHot | Self::Stream => 3,
            _ => 1,
        }
    }
}

/// One round trip of an operation.
#[derive(Clone, Copy)]
pub(super) struct Trip<'a> {
    pub(super) operation: Operation,
    /// Counts from 0, up to [`Operation::round_trips`].
    pub(super) index: usize,
    /// Determines the keys, so that all round trips and retries of an operation use the same.
    pub(super) seed: u64,
    /// The first reply of the round trip before.
    pub(super) previous: &'a [u8],
}

/// Encodes the round trips of one client.
pub(super) struct Encoder {
    consumer: Name,
    /// No more keys than this are drawn from.
    loaded: u64,
    /// Whether a round trip that writes ends by waiting for a replica's disk.
    waits: bool,
    bytes: Vec<u8>,
    commands: usize,
    random: u64,
}

impl Encoder {
    pub(super) fn new(client: usize, loaded: u64, waits: bool) -> Self {
        let consumer = Name::new(b"con:", client as u64);
        Self { consumer, loaded, waits, bytes: Vec::new(), commands: 0, random: 0 }
    }

    /// Returns the pipelined commands, and their number.
    pub(super) fn encode(&mut self, trip: Trip<'_>) -> (&[u8], usize) {
        self.bytes.clear();
        (self.commands, self.random) = (0, trip.seed);
        self.operation(trip);
        let only_reads = matches!(
            (trip.operation, trip.index),
            (Operation::Mget { .. } | Operation::Publish, _)
                | (Operation::Session, 0)
                | (Operation::Transfer | Operation::TransferHot, 0 | 1)
        );
        if self.waits && !only_reads {
            // A replica answers the first request for its offset before it has synced, so WAITAOF
            // alone may wait a second for the next report.
            self.command(&[b"WAIT", b"1", b"0"]);
            self.command(&[b"WAITAOF", b"1", b"1", b"0"]);
        }
        (&self.bytes, self.commands)
    }

    fn operation(&mut self, trip: Trip<'_>) {
        match trip.operation {
            Operation::Set { among } => _ = self.set(among),
            Operation::Session => self.session(trip.index),
            Operation::Limit => {
                let user = self.user(b"lim:");
                self.command(&[b"EVALSHA", FIXED_WINDOW.1.as_bytes(), b"1", &user.0]);
            }
            Operation::LimitSliding => {
                let user = self.draw(USERS);
                let [now, past] = [b"now:", b"old:"].map(|prefix| Name::new(prefix, user));
                self.command(&[b"EVALSHA", SLIDING_WINDOW.1.as_bytes(), b"2", &now.0, &past.0]);
            }
            Operation::LimitShared => {
                let user = self.user(b"lim:");
                self.command(&[b"EVALSHA", SHARED_LIMIT.1.as_bytes(), b"2", &user.0, b"lim:all"]);
            }
            Operation::Mget { keys, among } => self.on_keys(b"MGET", keys, among, None),
            Operation::Mset { keys } => self.on_keys(b"MSET", keys, KEYS, Some(VALUE)),
            Operation::Multi => self.multi(|this| {
                this.set(KEYS);
                this.set(KEYS);
            }),
            Operation::MultiHot => self.multi(|this| {
                this.set(KEYS);
                this.command(&[b"INCR", b"orders"]);
            }),
            Operation::Transfer => {
                let (from, to) = (self.user(b"acc:"), self.user(b"acc:"));
                self.transfer(trip.index, &from.0, &to.0);
            }
            Operation::TransferHot => {
                let from = self.user(b"acc:");
                self.transfer(trip.index, &from.0, b"acc:shop");
            }
            Operation::Enqueue => self.multi(|this| {
                this.command(&[b"SADD", b"queues", b"default"]);
                this.command(&[b"LPUSH", b"queue:default", VALUE]);
            }),
            Operation::Pipeline => (0..8).for_each(|_| {
                let key = self.set(KEYS);
                self.command(&[b"LPUSH", b"todo", &key.0]);
            }),
            Operation::PipelineOfMsets => {
                (0..16).for_each(|_| self.on_keys(b"MSET", 2, KEYS, Some(VALUE)));
            }
            Operation::Stream => self.stream(trip),
            Operation::Publish => self.command(&[b"PUBLISH", CHANNEL.as_bytes(), VALUE]),
        }
    }

    fn set(&mut self, among: u64) -> Name {
        let key = self.key(among);
        self.command(&[b"SET", &key.0, VALUE]);
        key
    }

    fn session(&mut self, index: usize) {
        let session = self.user(b"ses:");
        if index == 0 {
            return self.command(&[b"HGETALL", &session.0]);
        }
        self.multi(|this| {
            this.command(&[b"HSET", &session.0, b"user", &session.0, b"cart", CART]);
            this.command(&[b"EXPIRE", &session.0, b"1800"]);
        });
    }

    fn on_keys(&mut self, command: &[u8], count: usize, among: u64, value: Option<&[u8]>) {
        let keys: Vec<_> = (0..count).map(|_| self.key(among)).collect();
        let mut words = Vec::with_capacity(1 + 2 * count);
        words.push(command);
        for key in &keys {
            words.push(&key.0);
            words.extend(value);
        }
        self.command(&words);
    }

    fn transfer(&mut self, index: usize, from: &[u8], to: &[u8]) {
        match index {
            0 => self.command(&[b"WATCH", from, to]),
            1 => [from, to].into_iter().for_each(|account| self.command(&[b"GET", account])),
            _ => self.multi(|this| {
                this.command(&[b"DECR", from]);
                this.command(&[b"INCR", to]);
            }),
        }
    }

    fn stream(&mut self, trip: Trip<'_>) {
        let (stream, group, consumer) = (STREAM.as_bytes(), GROUP.as_bytes(), self.consumer);
        match trip.index {
            0 => self.command(&[b"XADD", stream, b"MAXLEN", b"~", b"10000", b"*", b"body", VALUE]),
            1 => {
                let head: [&[u8]; 4] = [b"XREADGROUP", b"GROUP", group, &consumer.0];
                self.command(&[&head[..], &[b"COUNT", b"1", b"STREAMS", stream, b">"]].concat());
            }
            _ => {
                // The entry's id follows the stream's name. The server rejects an empty one.
                let mut strings = tokens(trip.previous).filter_map(|token| match token {
                    Token::Bulk(string) => Some(string),
                    _ => None,
                });
                self.command(&[b"XACK", stream, group, strings.nth(1).unwrap_or_default()]);
            }
        }
    }

    fn multi(&mut self, queue: impl FnOnce(&mut Self)) {
        self.command(&[b"MULTI"]);
        queue(self);
        self.command(&[b"EXEC"]);
    }

    fn command(&mut self, words: &[&[u8]]) {
        write_request(&mut self.bytes, words);
        self.commands += 1;
    }

    fn key(&mut self, among: u64) -> Name {
        Name::new(b"key:", self.draw(among.min(self.loaded)))
    }

    fn user(&mut self, prefix: &[u8; 4]) -> Name {
        Name::new(prefix, self.draw(USERS))
    }

    fn draw(&mut self, among: u64) -> u64 {
        self.random = mix(self.random);
        self.random % among
    }
}

/// A prefix and twelve digits. It avoids `format!`, which would dominate an MGET of 100 keys.
#[derive(Clone, Copy)]
struct Name([u8; 16]);

impl Name {
    fn new(prefix: &[u8; 4], mut number: u64) -> Self {
        let mut name = [b'0'; 16];
        name[..4].copy_from_slice(prefix);
        for digit in name[4..].iter_mut().rev() {
            if number == 0 {
                break;
            }
            *digit += (number % 10) as u8;
            number /= 10;
        }
        Self(name)
    }
}

/// Why an attempt at an operation does not count.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Setback {
    /// A watched key changed, or there was no stream entry to read.
    Retry,
    Error(String),
}

/// Checks a complete reply, including the replies inside that of `EXEC`.
pub(super) fn setback(reply: &[u8]) -> Option<Setback> {
    tokens(reply).find_map(|token| match token {
        Token::Error(text) => Some(Setback::Error(String::from_utf8_lossy(text).into_owned())),
        Token::NullArray => Some(Setback::Retry),
        _ => None,
    })
}

fn tokens(mut reply: &[u8]) -> impl Iterator<Item = Token<'_>> {
    std::iter::from_fn(move || Token::take(&mut reply).ok().flatten())
}

#[cfg(test)]
mod tests;
