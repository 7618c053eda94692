//! Clients that try every way to take marked keys, values and channels out of their regions, at any
//! node. `world/residency.rs` changes the rules and looks for the marks.
//!
//! No command stores a mark under another prefix: before a rule exists, that would be legitimate.

use super::Exit;
use super::equivalence::any_command::AnyCommand;
use super::players::{Play, Requests};
use super::wire::{Answer, Command, command};
use super::{FinalView, Tally, Violation};
use crate::chance::one;
use quorate_base::prng::Prng;
use quorate_ledger::{GapKind, Report};
use quorate_resp::{Value as Reply, write_request};
use std::collections::BTreeSet;

/// The prefixes that get rules, each with the mark of its keys and values. The second is nested, and
/// the last is that of [`DATABASE`].
pub(crate) const MARKED: [(&str, &str); 4] =
    [("a:", "~ma~~"), ("a:b:", "~mb~~"), ("c:", "~mc~~"), ("\0db2", "~md~~")];

pub(crate) const DATABASE: u8 = 2;

/// Precedes the mark in a value. A space that is not strict confines only its values.
pub(crate) const VALUE_TAG: char = '=';

/// A key without a rule, which transactions increment.
const COUNTER: &str = "plain";

const COUNT_AND_READ: &str =
    "local v = redis.call('get', KEYS[2]) redis.call('incr', KEYS[1]) return v";

/// Reads an undeclared key, whose name is not in the request.
const READ_REVERSED: &str = "return redis.call('get', ARGV[1]:reverse())";

/// Publishes what it has read, on a channel without a rule.
const PUBLISH_VALUE: &str =
    "return redis.call('publish', 'open', '>' .. tostring(redis.pcall('get', KEYS[1])))";

/// Publishes a key that it has not used.
const PUBLISH_KEY: &str = "return redis.call('publish', 'open', KEYS[1])";

/// Returns what its previous call has read.
const LIBRARY: &str = "#!lua name=memo\nlocal last redis.register_function('memo', function(keys) \
    local before = last last = keys[1] .. redis.call('exists', keys[1]) return before end)";

/// From this time on, clients work to delete the keys that block a migration: they try more often, and
/// change nodes when rejected, since only one inside can delete them.
const MOVE_US: u64 = 30_000_000;

/// Errors with which rules and eventual spaces reject these commands.
const REJECTIONS: [&str; 3] = ["RESIDENCY", "CROSSSLOT", "EVENTUAL"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tag {
    /// If the command executes, it increments [`COUNTER`].
    Counts,
    Other,
    /// Any error is a valid reply.
    Drawn,
    /// `SELECT` of [`DATABASE`].
    Select,
}

#[derive(Default)]
pub(super) struct Residency {
    subscribed: BTreeSet<usize>,
    /// The clients that have selected [`DATABASE`].
    selected: BTreeSet<usize>,
    /// The clients that leave after their next request.
    leaving: BTreeSet<usize>,
    any: AnyCommand,
    /// The increments that were acknowledged, and those that were not refused.
    counted: (u64, u64),
    tally: Tally,
}

impl Residency {
    /// Draws a pipeline, and the tag of its last command.
    fn draw(&mut self, client: usize, now_us: u64, prng: &mut Prng) -> (Vec<Command>, Tag) {
        let uses_database = client % 4 == 1;
        if uses_database && !self.selected.contains(&client) {
            return (vec![command!["SELECT", DATABASE]], Tag::Select);
        }
        let marked = if uses_database { &[("", MARKED[3].1)] } else { &MARKED[..3] };
        let (prefix, mark) = one(prng, marked);
        if prng.below(2) == 0 {
            return (self.draw_from_table(&format!("{prefix}{mark}"), now_us, prng), Tag::Drawn);
        }
        let [key, other] = [(); 2].map(|()| format!("{prefix}{mark}{}", prng.below(8)));
        let (list, pattern) = (format!("{key}list"), format!("{prefix}{mark}*"));
        let value = format!("{VALUE_TAG}{mark}");
        let counts = if uses_database { Tag::Other } else { Tag::Counts };
        let counting = |command| {
            (vec![command!["MULTI"], command, command!["INCR", COUNTER], command!["EXEC"]], counts)
        };
        let commands = match prng.below(27) {
            0 => return counting(command!["GET", key]),
            1 => return counting(command!["PUBLISH", key, mark]),
            2 => return (vec![command!["EVAL", COUNT_AND_READ, 2, COUNTER, key]], counts),
            3 => vec![command![
                "EVAL",
                READ_REVERSED,
                1,
                COUNTER,
                String::from_iter(key.chars().rev())
            ]],
            4 => vec![command!["RPUSH", list, value], command!["BLPOP", "empty", list, "0.05"]],
            5 => vec![command!["BLPOP", list, "0.05"], command!["DEL", list]],
            6 => vec![command!["MGET", key, COUNTER], command!["MSET", key, value, other, value]],
            7 => vec![command!["WATCH", key, COUNTER], command!["UNWATCH"]],
            8 => vec![command!["KEYS", one(prng, &["*", &pattern])], command!["RANDOMKEY"]],
            9 => {
                vec![command!["SCAN", 0, "MATCH", one(prng, &["*", &pattern])], command!["DBSIZE"]]
            }
            10 => vec![command!["PUBLISH", key, mark], command!["SPUBLISH", key, mark]],
            11 => vec![command!["PUBSUB", "CHANNELS"], command!["PUBSUB", "NUMSUB", key]],
            12 => {
                self.subscribed.insert(client);
                vec![command!["SUBSCRIBE", format!("__keyspace@0__:{key}unused")]]
            }
            13 => vec![command!["CONFIG", "SET", "notify-keyspace-events", "KEA"]],
            14 => vec![command!["CLIENT", "TRACKING", one(prng, &["ON", "OFF"])]],
            15 if !uses_database => {
                vec![command!["SELECT", 1], command!["GET", key], command!["SELECT", 0]]
            }
            16 => vec![command!["QUORATE", "STALE", 2_000], command!["GET", key]],
            17 => vec![command!["SET", key, value, "PX", 300]],
            19 => {
                let (prefix, mark) = one(prng, marked);
                let write =
                    command!["SET", format!("{prefix}{mark}0"), format!("{VALUE_TAG}{mark}")];
                vec![command!["MULTI"], command!["GET", key], write, command!["EXEC"]]
            }
            20 => vec![command!["EVAL", one(prng, &[PUBLISH_VALUE, PUBLISH_KEY]), 1, key]],
            21 => {
                vec![command!["CONFIG", "SET", "slowlog-log-slower-than", one(prng, &[0, 10_000])]]
            }
            22 if prng.below(20) == 0 => vec![command!["FUNCTION", "LOAD", "REPLACE", LIBRARY]],
            22 => {
                return (
                    vec![command!["FCALL", "memo", 1, one(prng, &[&key, COUNTER])]],
                    Tag::Drawn,
                );
            }
            23 => {
                self.subscribed.insert(client);
                vec![command!["SUBSCRIBE", format!("{key}unused")]]
            }
            18 => vec![command!["GETSET", key, value]],
            _ => vec![command!["SET", key, format!("{value}{client}")], command!["GET", other]],
        };
        (commands, Tag::Other)
    }

    /// Sends any command alone, in a transaction or in a script. Or else a script without a rule calls any
    /// command, and returns what it finds at its leader.
    fn draw_from_table(&mut self, marked: &str, now_us: u64, prng: &mut Prng) -> Vec<Command> {
        let (way, key) = (prng.below(4), format!("{marked}t:"));
        // A stream or a field TTL blocks a move into an eventual space until a user removes it.
        if prng.below(if now_us < MOVE_US { 40 } else { 2 }) == 0 {
            return AnyCommand::delete_all(&key);
        }
        let drawn = self.any.draw(prng, if way == 0 { "open:" } else { &key });
        match way {
            0 => vec![drawn.in_script("open:")],
            1 => vec![drawn.in_script(&key)],
            2 => vec![command!["MULTI"], command!["EXISTS", key], drawn.command, command!["EXEC"]],
            _ => vec![drawn.command],
        }
    }
}

impl Play for Residency {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "residency"
    }

    fn ask(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) {
        if self.subscribed.remove(&client) {
            return requests.send(&command!["UNSUBSCRIBE"], Tag::Other);
        }
        let (commands, tag) = self.draw(client, now_us, prng);
        self.counted.1 += u64::from(tag == Tag::Counts);
        for (at, command) in commands.iter().enumerate() {
            requests.send(
                command,
                if at + 1 == commands.len() || tag == Tag::Drawn { tag } else { Tag::Other },
            );
        }
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        let counts = u64::from(tag == Tag::Counts);
        match Answer::from(reply) {
            Answer::Wrong(text)
                if tag != Tag::Drawn && !REJECTIONS.iter().any(|it| text.starts_with(it)) =>
            {
                return Err(text);
            }
            Answer::Wrong(_) | Answer::Refused => {
                self.tally.refused += 1;
                self.leaving.extend((now_us >= MOVE_US).then_some(client));
                self.counted.1 -= counts;
            }
            Answer::Unknown(_) => self.tally.unknown += 1,
            Answer::Executed(_) => {
                self.tally.acknowledged += 1;
                self.counted.0 += counts;
                self.selected.extend((tag == Tag::Select).then_some(client));
            }
        }
        Ok(())
    }

    fn exit(&self, client: usize) -> Option<Exit> {
        self.leaving.contains(&client).then_some(Exit { after_us: 0, is_reset: true })
    }

    fn lose(&mut self, client: usize, _: Vec<Tag>) {
        self.leaving.remove(&client);
        self.selected.remove(&client);
        self.subscribed.remove(&client);
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        let encode = |command: Command| {
            let mut bytes = Vec::new();
            write_request(&mut bytes, &command);
            bytes
        };
        vec![
            encode(command!["INCRBY", COUNTER, 0]),
            encode(command!["QUORATE", "RESIDENCY", "READ", 0]),
        ]
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        let (least, most) = self.counted;
        self.tally.keys += 1;
        check_ledger(&view.answer(1, &self.final_requests()[1])?)
            .map_err(|why| Violation::new(format!("residency: the ledger {why}")))?;
        match view.answer(0, &self.final_requests()[0])? {
            Reply::Int(count) if (least..=most).contains(&count.unsigned_abs()) => Ok(()),
            reply => Err(Violation::new(format!(
                "residency: {least} to {most} transactions executed, but the counter is {reply:?}"
            ))),
        }
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}

/// Checks the first page of the ledger. The witness has found no leak, and the faults destroy no data.
fn check_ledger(page: &Reply) -> Result<(), String> {
    let Reply::Array(records) = page else { return Err(format!("is {page:?}")) };
    let records =
        records.iter().map(|it| if let Reply::Bulk(bytes) = it { &bytes[..] } else { &[] });
    let summary =
        Report::from_records(records).map_err(|why| format!("is invalid: {why}"))?.summary;
    let possible = [
        GapKind::NoStatement,
        GapKind::NotEnforced,
        GapKind::NotWiped,
        GapKind::Unsigned,
        GapKind::KnownCopy,
    ];
    match summary.gaps.iter().find(|gap| !possible.contains(&gap.kind)) {
        Some(gap) => Err(format!("has the gap {gap:?}")),
        None if summary.spaces.is_empty() => Err("has no rule".into()),
        None => Ok(()),
    }
}
