//! Keys with short TTLs that clients prolong while replicas are partitioned and retired. A key that was
//! prolonged in time keeps its value, and one that nobody prolonged expires.

use super::common::{LONG_TTL_MS, classify, draw_recent, exists};
use super::{PREFIX, request};
use crate::chance::{between, ppm};
use crate::check::merged::Fate;
use crate::load::players::{Play, Requests};
use crate::load::wire::{Command, command};
use crate::load::{FinalView, Tally, Violation};
use quorate_base::Prng;
use quorate_resp::Value as Reply;

/// A number, so that it can also be a counter or a score.
const VALUE: &str = "7";

/// Shorter than most partitions, so that the other side sees the key expire.
const TTL_MS_MAX: u64 = 2_500;

pub(in crate::load) enum Tag {
    Queued,
    Create(usize),
    Prolong(usize),
}

#[derive(Debug)]
struct Key {
    created: Fate,
    ttl_ms: u64,
    /// Attempts to prolong it that are not known to have failed.
    attempts: usize,
    prolonged_at_us: Option<u64>,
}

/// The keys, each created once.
#[derive(Default)]
pub(in crate::load) struct Prolonged {
    keys: Vec<Key>,
    tally: Tally,
}

impl Key {
    fn check(&self, found: &Reply, now_us: u64) -> Result<(), String> {
        let is_due = matches!(self.created, Fate::Acknowledged { at_us } if at_us + 1_000 * (self.ttl_ms + 1) < now_us);
        match exists(found, VALUE, self.created)? {
            false if self.prolonged_at_us.is_some() => {
                Err("it is missing although its TTL was extended".into())
            }
            true if is_due && self.attempts == 0 => Err("it has not expired".into()),
            _ => Ok(()),
        }
    }
}

impl Play for Prolonged {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "prolonged"
    }

    fn ask(&mut self, _: usize, _: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        let n = self.keys.len();
        if n > 0 && ppm(prng, 550_000) {
            let n = draw_recent(prng, n);
            self.keys[n].attempts += 1;
            let prolong = if ppm(prng, 300_000) {
                command!["PERSIST", key(n)]
            } else {
                command!["PEXPIRE", key(n), LONG_TTL_MS]
            };
            return requests.send(&prolong, Tag::Prolong(n));
        }
        let ttl_ms = between(prng, 200, TTL_MS_MAX);
        self.keys.push(Key { created: Fate::Unknown, ttl_ms, attempts: 0, prolonged_at_us: None });
        for command in [command!["MULTI"], write_and_read(n).0, command!["PEXPIRE", key(n), ttl_ms]]
        {
            requests.send(&command, Tag::Queued);
        }
        requests.send(&command!["EXEC"], Tag::Create(n));
    }

    fn hear(&mut self, _: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        match tag {
            Tag::Queued => {}
            Tag::Create(n) => self.keys[n].created = classify(reply, now_us, &mut self.tally)?.0,
            Tag::Prolong(n) => match classify(reply, now_us, &mut self.tally)? {
                (_, Some(Reply::Int(1))) => self.keys[n].prolonged_at_us = Some(now_us),
                (Fate::Refused, _) | (_, Some(Reply::Int(0))) => self.keys[n].attempts -= 1,
                (_, None) => {}
                (_, Some(result)) => return Err(format!("unexpected reply {result:?}")),
            },
        }
        Ok(())
    }

    fn lose(&mut self, _: usize, _: Vec<Tag>) {}

    fn final_requests(&self) -> Vec<Vec<u8>> {
        (0..self.keys.len()).map(|n| request(&write_and_read(n).1)).collect()
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        self.tally.keys = self.keys.len() as u64;
        for (n, request) in self.final_requests().iter().enumerate() {
            self.keys[n].check(&view.answer(n, request)?, view.began_us).map_err(|why| {
                Violation::new(format!("prolonged: {}: {why}; {:?}", key(n), self.keys[n]))
            })?;
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}

fn key(n: usize) -> String {
    format!("{PREFIX}{n}")
}

/// The keys take turns among the types.
fn write_and_read(n: usize) -> (Command, Command) {
    let key = key(n);
    match n % 6 {
        0 => (command!["SET", key, VALUE], command!["GET", key]),
        1 => (command!["INCRBY", key, VALUE], command!["GET", key]),
        2 => (command!["HINCRBY", key, "f", VALUE], command!["HGET", key, "f"]),
        3 => (command!["SADD", key, VALUE], command!["SRANDMEMBER", key]),
        4 => (command!["ZINCRBY", key, VALUE, "m"], command!["ZSCORE", key, "m"]),
        _ => (command!["RPUSH", key, VALUE], command!["LINDEX", key, 0]),
    }
}
