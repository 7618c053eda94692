//! Commands of all types on keys that only one client touches, compared with a model reply by reply.
//!
//! An operation of unknown outcome may execute at any later time, so a key is tracked in several
//! possible *worlds*, each of which has executed some of those operations. A reply eliminates the
//! worlds that contradict it; if none is left, the reply is wrong. After a few unknown operations
//! the key is set aside until the final read.

use super::model::{Slot, execute, normalize};
use super::players::{Play, Requests};
use super::wire::{Answer, Command, command};
use super::{FinalView, Options, Tally, Violation};
use quorate_base::prng::Prng;
use quorate_resp::{Value as Reply, write_request};
use std::collections::BTreeSet;

/// Limits per key on unknown operations, and on unknown plus in-flight ones. The number of worlds
/// is exponential in the latter.
const UNKNOWN_MAX: usize = 3;
const OPEN_MAX: usize = 5;

/// One possible state of a key: its value, and which unknown operations were executed (a mask).
type World = (Slot, u64);

struct Key {
    name: String,
    kind: TypeOf,
    worlds: BTreeSet<World>,
    unknown: Vec<Command>,
    in_flight: usize,
    operations: u64,
}

impl Key {
    /// Adds the worlds in which further unknown operations were executed.
    fn branch(&mut self) {
        let mut open: Vec<World> = self.worlds.iter().cloned().collect();
        while let Some((slot, done)) = open.pop() {
            for (i, command) in self.unknown.iter().enumerate().filter(|(i, _)| done >> i & 1 == 0)
            {
                let mut slot = slot.clone();
                execute(&mut slot, command).expect("the model knows what the load sends");
                let world = (slot, done | 1 << i);
                if self.worlds.insert(world.clone()) {
                    open.push(world);
                }
            }
        }
    }

    /// Keeps the worlds that answer `command` like this.
    fn observe(&mut self, command: &Command, mut reply: Reply) -> Result<(), String> {
        normalize(command, &mut reply);
        self.branch();
        let mut expected = Vec::new();
        let mut next = BTreeSet::new();
        for (slot, done) in &self.worlds {
            let mut slot = slot.clone();
            let mut answer =
                execute(&mut slot, command).expect("the model knows what the load sends");
            normalize(command, &mut answer);
            if answer == reply {
                next.insert((slot, *done));
            } else if !expected.contains(&answer) {
                expected.push(answer);
            }
        }
        if next.is_empty() {
            let words: Vec<_> =
                command.iter().map(|word| word.escape_ascii().to_string()).collect();
            let asked = words.join(" ");
            return Err(format!(
                "{asked} returned {reply:?}, expected one of {expected:?} ({} unknown operations)",
                self.unknown.len()
            ));
        }
        self.worlds = next;
        Ok(())
    }
}

/// The types of keys; numbers are strings on which only arithmetic is done.
#[derive(Clone, Copy, Debug)]
enum TypeOf {
    String,
    Number,
    Hash,
    List,
    Set,
    Sorted,
}

const TYPES: [TypeOf; 6] =
    [TypeOf::String, TypeOf::Number, TypeOf::Hash, TypeOf::List, TypeOf::Set, TypeOf::Sorted];

/// A key's index and the command sent.
type Tag = (usize, Command);

/// The `mixed` load. It ignores [`Options::keys`].
pub(super) struct Mixed {
    options: Options,
    /// The indexes of each client's keys, one per type.
    current: Vec<[usize; TYPES.len()]>,
    keys: Vec<Key>,
    values: u64,
    tally: Tally,
}

impl Mixed {
    /// A load in which each client has a key of each type.
    pub(super) fn new(options: Options) -> Self {
        let mut load = Self {
            current: Vec::new(),
            keys: Vec::new(),
            values: 0,
            tally: Tally::default(),
            options,
        };
        for _ in 0..options.clients {
            let keys = TYPES.map(|kind| load.fresh_key(kind));
            load.current.push(keys);
        }
        load
    }

    fn fresh_key(&mut self, kind: TypeOf) -> usize {
        self.keys.push(Key {
            name: format!("mixed:{}", self.keys.len()),
            kind,
            worlds: BTreeSet::from([(None, 0)]),
            unknown: Vec::new(),
            in_flight: 0,
            operations: 0,
        });
        self.keys.len() - 1
    }

    fn draw_key(&mut self, client: usize, prng: &mut Prng) -> usize {
        let kind = prng.below(TYPES.len() as u64) as usize;
        let at = self.current[client][kind];
        let key = &mut self.keys[at];
        key.operations += 1;
        let is_usable = key.operations <= self.options.operations_per_key
            && key.unknown.len() < UNKNOWN_MAX
            && key.unknown.len() + key.in_flight < OPEN_MAX;
        if !is_usable {
            let fresh = self.fresh_key(TYPES[kind]);
            self.current[client][kind] = fresh;
        }
        let at = self.current[client][kind];
        self.keys[at].in_flight += 1;
        at
    }

    fn draw_command(&mut self, at: usize, prng: &mut Prng) -> Command {
        self.values += 1;
        let key = &self.keys[at];
        draw(key.kind, &key.name, self.values, prng)
    }

    fn on_reply(&mut self, at: usize, command: Command, reply: Reply) -> Result<(), String> {
        self.keys[at].in_flight -= 1;
        match Answer::from(reply) {
            Answer::Executed(reply) => {
                self.tally.acknowledged += 1;
                self.keys[at].observe(&command, reply)?;
            }
            Answer::Refused => self.tally.refused += 1,
            Answer::Unknown(_) => self.on_unknown(at, command),
            Answer::Wrong(text) => {
                return Err(format!("{} failed: -{text}", command[0].escape_ascii()));
            }
        }
        Ok(())
    }

    fn on_unknown(&mut self, at: usize, command: Command) {
        self.tally.unknown += 1;
        // Reads change no world, so they need no tracking.
        if !is_read(&command) {
            self.keys[at].unknown.push(command);
        }
    }
}

fn is_read(command: &Command) -> bool {
    const READS: [&str; 20] = [
        "GET",
        "STRLEN",
        "GETRANGE",
        "EXISTS",
        "TYPE",
        "HGET",
        "HEXISTS",
        "HLEN",
        "HGETALL",
        "HKEYS",
        "LLEN",
        "LINDEX",
        "LRANGE",
        "SISMEMBER",
        "SCARD",
        "SMEMBERS",
        "ZSCORE",
        "ZCARD",
        "ZRANK",
        "ZRANGE",
    ];
    READS.iter().any(|read| read.as_bytes() == command[0])
}

/// A command on a key of this type; `n` is a number that no other command has.
fn draw(kind: TypeOf, key: &str, n: u64, prng: &mut Prng) -> Command {
    let value = format!("v{n}");
    let few = prng.below(5);
    let near = prng.below(9) as i64 - 4;
    let far = near + prng.below(4) as i64;
    let pick = prng.below(20);
    match (kind, pick) {
        (_, 0) => command!["DEL", key],
        (_, 1) => command!["EXISTS", key],
        (_, 2) => command!["TYPE", key],
        (TypeOf::String, 3..6) => command!["SET", key, value],
        (TypeOf::String, 6..9) => command!["APPEND", key, value],
        (TypeOf::String, 9) => command!["SETNX", key, value],
        (TypeOf::String, 10) => command!["GETSET", key, value],
        (TypeOf::String, 11) => command!["SETRANGE", key, few, value],
        (TypeOf::String, 12..14) => command!["GETRANGE", key, near, far],
        (TypeOf::String, 14) => command!["STRLEN", key],
        (TypeOf::Number, 3..10) => command!["INCR", key],
        (TypeOf::Number, 10..12) => command!["DECR", key],
        (TypeOf::Number, 12..15) => command!["INCRBY", key, near],
        (TypeOf::Number, 15) => command!["SET", key, n],
        (TypeOf::String | TypeOf::Number, _) => command!["GET", key],
        (TypeOf::Hash, 3..8) => command!["HSET", key, few, value],
        (TypeOf::Hash, 8) => command!["HINCRBY", key, format!("n{few}"), near],
        (TypeOf::Hash, 9..11) => command!["HDEL", key, few],
        (TypeOf::Hash, 11) => command!["HEXISTS", key, few],
        (TypeOf::Hash, 12..14) => command!["HGET", key, few],
        (TypeOf::Hash, 14) => command!["HLEN", key],
        (TypeOf::Hash, 15) => command!["HKEYS", key],
        (TypeOf::Hash, _) => command!["HGETALL", key],
        (TypeOf::List, 3..6) => command!["RPUSH", key, value],
        (TypeOf::List, 6..8) => command!["LPUSH", key, value, format!("w{n}")],
        (TypeOf::List, 8..10) => command!["LPOP", key],
        (TypeOf::List, 10..12) => command!["RPOP", key],
        (TypeOf::List, 12) => command!["LLEN", key],
        (TypeOf::List, 13) => command!["LINDEX", key, near],
        (TypeOf::List, 14) => command!["LTRIM", key, 0, 6 + near],
        (TypeOf::List, 15) => command!["LRANGE", key, near, far],
        (TypeOf::List, _) => command!["LRANGE", key, 0, -1],
        (TypeOf::Set, 3..7) => command!["SADD", key, few],
        (TypeOf::Set, 7) => command!["SADD", key, few, few + 1, few + 2],
        (TypeOf::Set, 8..11) => command!["SREM", key, few],
        (TypeOf::Set, 11..14) => command!["SISMEMBER", key, few],
        (TypeOf::Set, 14) => command!["SCARD", key],
        (TypeOf::Set, _) => command!["SMEMBERS", key],
        (TypeOf::Sorted, 3..7) => command!["ZADD", key, near, few],
        (TypeOf::Sorted, 7..9) => command!["ZINCRBY", key, near, few],
        (TypeOf::Sorted, 9) => command!["ZREM", key, few],
        (TypeOf::Sorted, 10) => command!["ZPOPMIN", key],
        (TypeOf::Sorted, 11) => command!["ZSCORE", key, few],
        (TypeOf::Sorted, 12) => command!["ZRANK", key, few],
        (TypeOf::Sorted, 13) => command!["ZCARD", key],
        (TypeOf::Sorted, 14) => command!["ZRANGE", key, near, far, "WITHSCORES"],
        (TypeOf::Sorted, _) => command!["ZRANGE", key, 0, -1, "WITHSCORES"],
    }
}

/// The command that reads all of a key.
fn read(key: &Key) -> Command {
    match key.kind {
        TypeOf::String | TypeOf::Number => command!["GET", key.name],
        TypeOf::Hash => command!["HGETALL", key.name],
        TypeOf::List => command!["LRANGE", key.name, 0, -1],
        TypeOf::Set => command!["SMEMBERS", key.name],
        TypeOf::Sorted => command!["ZRANGE", key.name, 0, -1, "WITHSCORES"],
    }
}

fn read_request(key: &Key) -> Vec<u8> {
    let mut out = Vec::new();
    write_request(&mut out, &read(key));
    out
}

impl Play for Mixed {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "mixed"
    }

    fn ask(&mut self, client: usize, _: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        for _ in 0..1 + prng.below(self.options.pipeline_max) {
            let at = self.draw_key(client, prng);
            let command = self.draw_command(at, prng);
            requests.send(&command, (at, command.clone()));
        }
    }

    fn hear(&mut self, _: usize, (at, command): Tag, reply: Reply, _: u64) -> Result<(), String> {
        self.on_reply(at, command, reply)
            .map_err(|why| format!("key {}: {why}", self.keys[at].name))
    }

    fn lose(&mut self, _: usize, lost: Vec<Tag>) {
        for (at, command) in lost {
            self.keys[at].in_flight -= 1;
            self.on_unknown(at, command);
        }
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        self.keys.iter().map(read_request).collect()
    }

    fn finish(&mut self, view: &FinalView, open: Vec<Tag>) -> Result<(), Violation> {
        self.lose(usize::MAX, open);
        self.tally.keys = self.keys.len() as u64;
        for (at, key) in self.keys.iter_mut().enumerate() {
            let reply = view.answer(at, &read_request(key))?;
            let command = read(key);
            key.observe(&command, reply).map_err(|why| {
                Violation::new(format!("mixed: key {} at the end: {why}", key.name))
            })?;
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}
