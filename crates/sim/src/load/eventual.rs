//! Clients of an eventual space. They write and read groups of keys so that every reply reveals
//! which writes its replica had; `check/merged.rs` checks the values against that.
//!
//! ```text
//! MULTI   RPUSH list number; INCRBY sum bit; one or two changes; reads of all keys   EXEC
//! ```
//!
//! Mixed in are read-only transactions, single pushes and reads, and causality tokens passed
//! between clients. Most requests go to a few young groups, some to older ones whose changes have
//! been compacted.

pub(crate) mod cache;
pub(super) mod clocks;
pub(super) mod collections;
mod common;
pub(super) mod multikey;
pub(super) mod prolonged;

use super::players::{Play, Requests};
use super::wire::{Answer, Command, command};
use super::{FinalView, Options, Tally, Violation};
use crate::chance::{between, magnitude, one, ppm};
use crate::check::merged::{
    Act, CELLS, Fate, Group, Values, View, WRITES_MAX, Write, Writes, put_value, score, write_id,
};
use quorate_base::prng::Prng;
use quorate_resp::{Value as Reply, write_request};
use std::collections::BTreeMap;

/// The key prefix of the eventual space.
pub(crate) const PREFIX: &str = "e:";

/// Delimits the id of a write.
const MARK: &str = "~w~";

/// A group is young until it has this many writes.
const YOUNG_WRITES: usize = 24;

/// How long a client waits for a token at most.
pub(crate) const TOKEN_MS_MAX: u64 = 300;

/// What a session has written or seen, by group.
type Floor = BTreeMap<usize, Writes>;

/// What a reply is for.
pub(super) enum Tag {
    Queued,
    Exec { group: usize, write: Option<usize>, asked_us: u64 },
    Push { group: usize, write: usize },
    List { group: usize, asked_us: u64 },
    Seen,
    After(Floor),
}

/// The `merges` load.
pub(super) struct Eventual {
    options: Options,
    groups: Vec<Group>,
    young: Vec<usize>,
    floors: Vec<Floor>,
    /// The latest token, and the writes that it covers.
    token: Option<(String, Floor)>,
    tally: Tally,
}

impl Eventual {
    pub(super) fn new(options: Options) -> Self {
        let floors = vec![Floor::new(); options.clients];
        let (groups, young) = (Vec::new(), Vec::new());
        Self { options, groups, young, floors, token: None, tally: Tally::default() }
    }

    /// Picks a group that can take another write.
    fn draw_group(&mut self, prng: &mut Prng) -> usize {
        if !self.groups.is_empty() && ppm(prng, 300_000) {
            let old = self.groups.len() - magnitude(prng, 1, self.groups.len() as u64) as usize;
            if self.groups[old].writes.len() < WRITES_MAX {
                return old;
            }
        }
        self.young.retain(|group| self.groups[*group].writes.len() < YOUNG_WRITES);
        if self.young.len() < self.options.keys {
            self.young.push(self.groups.len());
            self.groups.push(Group { lease_ms: between(prng, 100, 2_000), ..Group::default() });
            return self.groups.len() - 1;
        }
        one(prng, &self.young)
    }

    /// Notes a write, and returns its number and the command that appends that to the list.
    fn begin_write(&mut self, group: usize, now_us: u64, is_transaction: bool) -> (usize, Command) {
        let writes = &mut self.groups[group].writes;
        let (fate, acts, write) = (Fate::Unknown, Vec::new(), writes.len());
        writes.push(Write {
            sent_us: now_us,
            fate,
            is_transaction,
            acts,
            persists: None,
            saw: None,
        });
        let element = format!("{MARK}{}{MARK}", write_id(group, write));
        (write, command!["RPUSH", key(group, "list"), element])
    }

    /// Draws a write transaction. PERSIST, if present, comes first.
    fn draw_write(&mut self, group: usize, now_us: u64, prng: &mut Prng) -> (usize, Vec<Command>) {
        let (write, push) = self.begin_write(group, now_us, true);
        let Group { writes, lease_ms, .. } = &mut self.groups[group];
        let mut commands = Vec::new();
        if write == 0 {
            commands.push(command!["SET", key(group, "lease"), 1, "PX", lease_ms]);
        } else if ppm(prng, 80_000) {
            commands.push(command!["PERSIST", key(group, "lease")]);
            writes[write].persists = Some(false);
        }
        commands.extend([push, command!["INCRBY", key(group, "sum"), 1_u64 << write]]);
        commands.push(command!["ZADD", key(group, "scores"), "GT", score(write), "high"]);
        let mut names = vec![one(prng, &CHANGED), one(prng, &CHANGED)];
        names.dedup();
        for name in names {
            commands.push(draw_change(prng, (group, write), name, &mut writes[write].acts));
        }
        (write, commands)
    }

    /// Notes what a client has seen of a group.
    fn note_view(&mut self, client: usize, group: usize, mut view: View) {
        let floor = self.floors[client].entry(group).or_default();
        (view.client, view.floor) = (Some(client), *floor);
        *floor |= view.has();
        self.groups[group].views.push(view);
    }

    fn end_write(&mut self, client: usize, (group, write): (usize, usize), fate: Fate) {
        self.groups[group].writes[write].fate = fate;
        match fate {
            Fate::Unknown => self.tally.unknown += 1,
            Fate::Refused => self.tally.refused += 1,
            Fate::Acknowledged { .. } => {
                self.tally.acknowledged += 1;
                *self.floors[client].entry(group).or_default() |= 1 << write;
            }
        }
    }

    /// Parses the replies to [`reads`], or to the first of them.
    fn view(&self, group: usize, asked_us: u64, replies: &[Reply]) -> Result<View, String> {
        let wrong = || format!("malformed read of group {group}: {replies:?}");
        let write = |element: &Reply| {
            let Reply::Bulk(bytes) = element else { return None };
            let write = writes_in(bytes).next()?.checked_sub(write_id(group, 0))? as usize;
            (write < self.groups[group].writes.len()).then_some(write)
        };
        let [Reply::Array(list), others @ ..] = replies else { return Err(wrong()) };
        let list = list.iter().map(write).collect::<Option<_>>().ok_or_else(wrong)?;
        let values = if others.is_empty() { None } else { Some(values(others).ok_or_else(wrong)?) };
        Ok(View { client: None, asked_us, floor: 0, list, values })
    }
}

impl Play for Eventual {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "eventual"
    }

    fn ask(&mut self, _: usize, now_us: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        if let Some((token, floor)) = self.token.as_ref().filter(|_| ppm(prng, 50_000)) {
            let after = command!["QUORATE", "AFTER", token, between(prng, 1, TOKEN_MS_MAX)];
            requests.send(&after, Tag::After(floor.clone()));
        }
        for _ in 0..between(prng, 1, self.options.pipeline_max) {
            let (group, asked_us) = (self.draw_group(prng), now_us);
            let choice = if self.groups[group].writes.is_empty() { 0 } else { prng.below(10) };
            let (write, commands) = match choice {
                0..=6 => {
                    let (write, commands) = self.draw_write(group, now_us, prng);
                    (Some(write), commands)
                }
                7 => (None, Vec::new()),
                8 => {
                    let (write, push) = self.begin_write(group, now_us, false);
                    requests.send(&push, Tag::Push { group, write });
                    continue;
                }
                _ => {
                    requests.send(&reads(group)[0], Tag::List { group, asked_us });
                    continue;
                }
            };
            for command in [command!["MULTI"]].into_iter().chain(commands).chain(reads(group)) {
                requests.send(&command, Tag::Queued);
            }
            requests.send(&command!["EXEC"], Tag::Exec { group, write, asked_us });
        }
        if ppm(prng, 100_000) {
            requests.send(&command!["QUORATE", "SEEN"], Tag::Seen);
        }
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        let (fate, reply) = match Answer::from(reply) {
            Answer::Executed(reply) => (Fate::Acknowledged { at_us: now_us }, Some(reply)),
            Answer::Refused => (Fate::Refused, None),
            Answer::Unknown(_) => (Fate::Unknown, None),
            Answer::Wrong(text) => return Err(text),
        };
        if let Tag::Exec { group, write: Some(write), .. } | Tag::Push { group, write } = tag {
            self.end_write(client, (group, write), fate);
        }
        match (tag, reply) {
            (_, None) | (Tag::Queued, _) | (Tag::Push { .. }, Some(Reply::Int(_))) => {}
            (Tag::Exec { group, write, asked_us }, Some(Reply::Array(replies))) => {
                let (changes, read) = replies.split_at(replies.len().saturating_sub(READS));
                if let Some(error) = changes.iter().find(|it| matches!(it, Reply::Error(_))) {
                    return Err(format!("a write to group {group} failed: {error:?}"));
                }
                let view = self.view(group, asked_us, read)?;
                if let Some(number) = write {
                    let write = &mut self.groups[group].writes[number];
                    write.saw = Some(view.has() & !(1 << number));
                    write.persists = write.persists.map(|_| replies[0] == Reply::Int(1));
                }
                self.note_view(client, group, view);
            }
            (Tag::List { group, asked_us }, Some(list)) => {
                let view = self.view(group, asked_us, &[list])?;
                self.note_view(client, group, view);
            }
            (Tag::Seen, Some(Reply::Bulk(token))) => {
                let token = String::from_utf8_lossy(&token).into_owned();
                self.token = Some((token, self.floors[client].clone()));
            }
            (Tag::After(floor), Some(reply)) if reply.is_simple("OK") => {
                for (group, writes) in floor {
                    *self.floors[client].entry(group).or_default() |= writes;
                }
            }
            (_, Some(reply)) => return Err(format!("unexpected reply {reply:?}")),
        }
        Ok(())
    }

    fn lose(&mut self, client: usize, lost: Vec<Tag>) {
        let writes =
            |tag: &&Tag| matches!(tag, Tag::Exec { write: Some(_), .. } | Tag::Push { .. });
        self.tally.unknown += lost.iter().filter(writes).count() as u64;
        self.floors[client].clear();
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        (0..self.groups.len()).flat_map(reads).map(|read| request(&read)).collect()
    }

    fn finish(&mut self, last: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        for group in 0..self.groups.len() {
            let answer = |(nth, read)| last.answer(group * READS + nth, &request(read));
            let replies: Vec<_> =
                reads(group).iter().enumerate().map(answer).collect::<Result<_, _>>()?;
            let view = self.view(group, last.began_us, &replies).map_err(Violation::new)?;
            self.groups[group].views.push(view);
            let judged = self.groups[group].check(group, &last.mishaps);
            judged.map_err(|why| Violation::new(format!("eventual: group {group}: {why}")))?;
            self.tally.keys += CHANGED.len() as u64 + 4;
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}

/// Extracts the write ids from raw bytes, such as a log entry.
pub(crate) fn writes_in(bytes: &[u8]) -> impl Iterator<Item = u64> {
    let starts = bytes.iter().enumerate().filter(|(_, byte)| **byte == MARK.as_bytes()[0]);
    starts.filter_map(|(at, _)| {
        let rest = bytes[at..].strip_prefix(MARK.as_bytes())?;
        let (digits, rest) =
            rest.split_at(rest.iter().take_while(|it| it.is_ascii_digit()).count());
        rest.strip_prefix(MARK.as_bytes())?;
        std::str::from_utf8(digits).ok()?.parse().ok()
    })
}

/// Whether a request reads a group's expiring key.
pub(crate) fn reads_lease(request: &[u8]) -> bool {
    request.windows(6).any(|bytes| bytes == b"}lease")
}

/// The keys that have the cells.
const CHANGED: [&str; 5] = ["register", "counter", "hash", "set", "zset"];

fn key(group: usize, name: &str) -> String {
    format!("{PREFIX}{{{group}}}{name}")
}

/// Draws a write to the key `name`, and records its effects in `acts`.
fn draw_change(
    prng: &mut Prng,
    (group, write): (usize, usize),
    name: &str,
    acts: &mut Vec<(usize, Act)>,
) -> Command {
    let (cells, choices): (_, &[Act]) = match name {
        "register" => (0..1, &[Act::Put]),
        "counter" => (1..2, &[Act::Put, Act::Add, Act::Add, Act::Add]),
        "hash" => (2..4, &[Act::Put, Act::Add, Act::Remove]),
        "set" => (4..6, &[Act::Put, Act::Remove]),
        _ => (6..8, &[Act::Put, Act::Add, Act::Remove]),
    };
    let key = key(group, name);
    if ppm(prng, 150_000) {
        acts.extend(cells.map(|cell| (cell, Act::Remove)));
        return command!["DEL", key];
    }
    let (element, act) = (prng.below(cells.len() as u64) as usize, one(prng, choices));
    acts.push((cells.start + element, act));
    let (value, bit) = (put_value(write), 1_u64 << write);
    match (name, act) {
        ("hash", Act::Put) => command!["HSET", key, element, value],
        ("hash", Act::Add) => command!["HINCRBY", key, element, bit],
        ("hash", Act::Remove) => command!["HDEL", key, element],
        ("set", Act::Put) => command!["SADD", key, element],
        ("set", _) => command!["SREM", key, element],
        ("zset", Act::Put) => command!["ZADD", key, value, element],
        ("zset", Act::Add) => command!["ZINCRBY", key, bit, element],
        ("zset", Act::Remove) => command!["ZREM", key, element],
        (_, Act::Put) => command!["SET", key, value],
        _ => command!["INCRBY", key, bit],
    }
}

const READS: usize = 6;

/// Returns the reads of a whole group: list, sum, lease, cells and high score.
fn reads(group: usize) -> [Command; READS] {
    let key = |name| key(group, name);
    [
        command!["LRANGE", key("list"), 0, -1],
        command!["MGET", key("sum"), key("lease"), key("register"), key("counter")],
        command!["HMGET", key("hash"), 0, 1],
        command!["SMISMEMBER", key("set"), 0, 1],
        command!["ZMSCORE", key("zset"), 0, 1],
        command!["ZMSCORE", key("scores"), "high"],
    ]
}

/// Parses the replies to all [`reads`] but the first.
fn values(replies: &[Reply]) -> Option<Values> {
    let mut numbers = Vec::new();
    for reply in replies {
        let Reply::Array(elements) = reply else { return None };
        for element in elements {
            numbers.push(match element {
                Reply::Null | Reply::Int(0) => None,
                Reply::Int(1) => Some(1),
                // Scores may have an exponent.
                Reply::Bulk(text) => Some(str::from_utf8(text).ok()?.parse::<f64>().ok()? as u64),
                _ => return None,
            });
        }
    }
    let [sum, lease, cells @ .., high_score]: [_; 3 + CELLS.len()] = numbers.try_into().ok()?;
    Some(Values { sum: sum.unwrap_or(0), cells, has_lease: lease.is_some(), high_score })
}

fn request(command: &Command) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_request(&mut bytes, command);
    bytes
}
