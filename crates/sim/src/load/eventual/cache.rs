//! An eventual space with a size limit: it shrinks to the limit, not far below, and only by keys that
//! its policy may evict. `world/cache.rs` checks the limit during the run.

use super::PREFIX;
use super::common::{LONG_TTL_MS, classify, draw_recent, exists, final_strings, read_strings};
use crate::chance::ppm;
use crate::check::merged::Fate;
use crate::load::players::{Play, Requests};
use crate::load::wire::command;
use crate::load::{FinalView, Tally, Violation};
use quorate_base::Prng;
use quorate_data::eviction::Eviction;
use quorate_resp::Value as Reply;

/// A key's overhead is less than this, so it takes between one and two times as much.
const VALUE_BYTES: usize = 300;

/// The values of this many keys alone fill the space.
pub(crate) const CAPACITY_KEYS: usize = 80;
pub(crate) const LIMIT_BYTES: u64 = (CAPACITY_KEYS * VALUE_BYTES) as u64;

/// Replicas that evict different keys at the same time undershoot the limit, but must leave this many.
const KEPT_KEYS_MIN: usize = CAPACITY_KEYS / 8;

/// Keys without a TTL under a volatile policy; more could fill a shard's part of the space.
const PINNED_KEYS_MAX: usize = 6;

pub(in crate::load) enum Tag {
    Set(usize),
    Get(usize),
}

/// The keys, each written once.
pub(in crate::load) struct Cache {
    is_volatile: bool,
    writes: Vec<Fate>,
    pinned: Vec<usize>,
    /// The keys that each connection has written.
    sessions: Vec<Vec<usize>>,
    tally: Tally,
}

impl Cache {
    pub(in crate::load) fn new(clients: usize, policy: Eviction) -> Self {
        let (writes, pinned, tally) = Default::default();
        let is_volatile = policy.name().starts_with("volatile");
        Self { is_volatile, writes, pinned, sessions: vec![Vec::new(); clients], tally }
    }

    /// Whether the key exists. `is_owed`: the reader's replica has received its write.
    fn check(&self, n: usize, found: &Reply, is_owed: bool) -> Result<bool, String> {
        let why = match exists(found, &value(n), self.writes[n]) {
            Ok(false) if is_owed && self.pinned.contains(&n) => {
                "it was evicted without a TTL".into()
            }
            Ok(false) if is_owed && self.writes.len() < CAPACITY_KEYS / 2 => {
                "it was evicted before the space was full".into()
            }
            Ok(exists) => return Ok(exists),
            Err(why) => why,
        };
        Err(format!("{}: {why}", key(n)))
    }
}

impl Play for Cache {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "cache"
    }

    fn ask(&mut self, _: usize, _: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        let n = self.writes.len();
        if n > 0 && ppm(prng, 300_000) {
            let n = draw_recent(prng, n);
            return requests.send(&command!["GET", key(n)], Tag::Get(n));
        }
        let mut set = command!["SET", key(n), value(n)];
        if self.is_volatile && self.pinned.len() < PINNED_KEYS_MAX && ppm(prng, 20_000) {
            self.pinned.push(n);
        } else if self.is_volatile {
            set.extend(command!["PX", LONG_TTL_MS]);
        }
        self.writes.push(Fate::Unknown);
        requests.send(&set, Tag::Set(n));
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        match (tag, classify(reply, now_us, &mut self.tally)?) {
            (Tag::Set(n), (fate, result)) => {
                self.writes[n] = fate;
                self.sessions[client].extend(result.map(|_| n));
            }
            (Tag::Get(n), (_, Some(found))) => {
                self.check(n, &found, self.sessions[client].contains(&n))?;
            }
            (Tag::Get(_), _) => {}
        }
        Ok(())
    }

    fn lose(&mut self, client: usize, _: Vec<Tag>) {
        self.sessions[client].clear();
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        read_strings((0..self.writes.len()).map(key))
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        let wrong = |why| Violation::new(format!("cache: final check: {why}"));
        let (mut written, mut kept) = (0, 0);
        for (n, found) in final_strings(view, &self.final_requests())?.iter().enumerate() {
            let is_written = matches!(self.writes[n], Fate::Acknowledged { .. });
            written += usize::from(is_written);
            kept += usize::from(self.check(n, found, is_written).map_err(wrong)?);
        }
        self.tally.keys = self.writes.len() as u64;
        let expected = KEPT_KEYS_MIN.min(written)..=CAPACITY_KEYS;
        if !expected.contains(&kept) {
            return Err(wrong(format!("{kept} of {written} keys are left, not {expected:?}")));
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

fn value(n: usize) -> String {
    format!("{n:0VALUE_BYTES$}")
}
