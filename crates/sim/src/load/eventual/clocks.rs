//! Keys with TTLs while one node's clock is hours ahead or behind for a moment. The wrong clock deletes
//! no key, hides none, and distorts no TTL.

use super::PREFIX;
use super::common::{classify, draw_recent, exists, final_strings, read_strings};
use crate::chance::ppm;
use crate::check::merged::Fate;
use crate::clock::EPOCH;
use crate::load::players::{Play, Requests};
use crate::load::wire::command;
use crate::load::{FinalView, Tally, Violation};
use quorate_base::Prng;
use quorate_resp::Value as Reply;
use std::ops::RangeInclusive;

const VALUE: &str = "value";

/// Longer than a run and shorter than any clock step.
const TTL_MS: u64 = 30 * 60_000;

/// How well a node reads the clocks of the others, on the slowest links.
const ERROR_MS: u64 = 2_000;

pub(in crate::load) enum Tag {
    Set { n: usize, sent_us: u64 },
    Expiry { n: usize },
    Touch,
}

struct Key {
    written: Fate,
    /// When it must expire, if its write was acknowledged.
    expiry_ms: Option<RangeInclusive<u64>>,
}

/// The keys, each written once.
pub(in crate::load) struct Clocks {
    keys: Vec<Key>,
    /// The keys that each connection has written or read.
    sessions: Vec<Vec<usize>>,
    tally: Tally,
}

impl Clocks {
    pub(in crate::load) fn new(clients: usize) -> Self {
        let (keys, tally) = Default::default();
        Self { keys, sessions: vec![Vec::new(); clients], tally }
    }

    fn check_expiry(&mut self, client: usize, n: usize, found: &Reply) -> Result<(), String> {
        let Some(expected) = &self.keys[n].expiry_ms else { return Ok(()) };
        match *found {
            Reply::Int(-2) if !self.sessions[client].contains(&n) => {}
            Reply::Int(at) if expected.contains(&(at as u64)) => self.sessions[client].push(n),
            _ => return Err(format!("PEXPIRETIME {} is {found:?}, not {expected:?}", key(n))),
        }
        Ok(())
    }
}

impl Play for Clocks {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "clocks"
    }

    fn ask(&mut self, _: usize, sent_us: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        let n = self.keys.len();
        if n > 0 && ppm(prng, 600_000) {
            let n = draw_recent(prng, n);
            if ppm(prng, 300_000) {
                // Changes nothing, but would remove a key that its node takes for expired.
                return requests.send(&command!["PEXPIRE", key(n), 1, "NX"], Tag::Touch);
            }
            return requests.send(&command!["PEXPIRETIME", key(n)], Tag::Expiry { n });
        }
        self.keys.push(Key { written: Fate::Unknown, expiry_ms: None });
        requests.send(&command!["SET", key(n), VALUE, "PX", TTL_MS], Tag::Set { n, sent_us });
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        let (fate, result) = classify(reply, now_us, &mut self.tally)?;
        match (tag, result) {
            (Tag::Set { n, sent_us }, Some(_)) => {
                let expiry = |at_us| (EPOCH + at_us) / 1_000 + TTL_MS;
                self.keys[n] = Key {
                    written: fate,
                    expiry_ms: Some(expiry(sent_us) - ERROR_MS..=expiry(now_us) + ERROR_MS),
                };
                self.sessions[client].push(n);
            }
            (Tag::Set { n, .. }, _) => self.keys[n].written = fate,
            (Tag::Expiry { n }, Some(found)) => self.check_expiry(client, n, &found)?,
            (Tag::Expiry { .. } | Tag::Touch, _) => {}
        }
        Ok(())
    }

    fn lose(&mut self, client: usize, _: Vec<Tag>) {
        self.sessions[client].clear();
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        read_strings((0..self.keys.len()).map(key))
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        self.tally.keys = self.keys.len() as u64;
        for (n, found) in final_strings(view, &self.final_requests())?.iter().enumerate() {
            let wrong = |why| Violation::new(format!("clocks: final check: {}: {why}", key(n)));
            let Key { written, expiry_ms } = &self.keys[n];
            if !exists(found, VALUE, *written).map_err(wrong)? && expiry_ms.is_some() {
                return Err(wrong(format!("it expired early; {written:?}")));
            }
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
