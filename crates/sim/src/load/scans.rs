//! Writers create and delete keys while other clients run full SCAN iterations (*walks*).
//!
//! A walk must return every key that exists throughout it, however shards and spaces change, and no
//! key that is absent throughout. Keys whose last write has an unknown outcome are ignored.

use super::players::{Play, Requests};
use super::wire::{Answer, command};
use super::{FinalView, Options, Tally, Violation};
use quorate_base::prng::Prng;
use quorate_resp::{Value as Reply, write_request};
use std::collections::BTreeSet;

/// Keys at a time for each of [`Options::keys`].
const KEYS: usize = 50;
/// Far more pages than a walk through so few keys takes.
const PAGES_MAX: usize = 20_000;

/// Key prefixes. Some match the spaces that reshaping creates and drops.
const PREFIXES: [&str; 8] =
    ["register:", "counter:1", "list", "set:", "mixed:1", "{transfer:1}", "outcome", "scan:"];

/// Whether a key exists, and since when that is certain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    There(u64),
    Gone(u64),
    /// A write is in flight.
    Changing,
}

struct Key {
    name: String,
    state: State,
}

/// What a client waits for.
pub(super) enum Tag {
    /// A key, its previous state, and whether it exists after the write.
    Change(usize, State, bool),
    Page,
}

#[derive(Clone, Default)]
struct Walk {
    began_us: u64,
    /// 0 before the walk starts.
    cursor: u64,
    pages: usize,
    seen: BTreeSet<Vec<u8>>,
}

/// The load of writers (even clients) and walkers (odd ones).
pub(super) struct Scans {
    options: Options,
    /// The walk of each client.
    walks: Vec<Walk>,
    keys: Vec<Key>,
    names: usize,
    tally: Tally,
}

impl Scans {
    pub(super) fn new(options: Options) -> Self {
        let mut load = Self {
            walks: vec![Walk::default(); options.clients],
            keys: Vec::new(),
            names: 0,
            tally: Tally::default(),
            options,
        };
        load.keys = (0..KEYS * options.keys).map(|_| load.fresh_key()).collect();
        load
    }

    fn fresh_key(&mut self) -> Key {
        self.names += 1;
        let name = format!("{}{}", PREFIXES[self.names % PREFIXES.len()], self.names);
        Key { name, state: State::Gone(0) }
    }

    fn change(&mut self, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        let at = prng.below(self.keys.len() as u64) as usize;
        let Key { name, state } = &mut self.keys[at];
        let old = std::mem::replace(state, State::Changing);
        let stays = match old {
            State::Changing => return,
            State::Gone(_) => true,
            State::There(_) => prng.below(4) > 0,
        };
        let command = if stays {
            command!["SET", name, "x".repeat(prng.below(200) as usize)]
        } else {
            command!["DEL", name]
        };
        requests.send(&command, Tag::Change(at, old, stays));
    }

    fn walk(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) {
        let walk = &mut self.walks[client];
        if walk.cursor == 0 {
            *walk = Walk { began_us: now_us, ..Walk::default() };
        }
        let count = 1 + prng.below(60);
        requests.send(&command!["SCAN", walk.cursor, "COUNT", count], Tag::Page);
    }

    /// Replaces a key whose last write has an unknown outcome.
    fn leave(&mut self, at: usize) {
        self.keys[at] = self.fresh_key();
    }

    fn on_page(&mut self, client: usize, page: &[Reply]) -> Result<(), String> {
        let [Reply::Bulk(cursor), Reply::Array(names)] = page else {
            return Err(format!("malformed SCAN reply {page:?}"));
        };
        let cursor = std::str::from_utf8(cursor).ok().and_then(|cursor| cursor.parse().ok());
        let cursor: u64 = cursor.ok_or("the cursor is not a number")?;
        let walk = &mut self.walks[client];
        for name in names {
            let Reply::Bulk(name) = name else {
                return Err(format!("expected a key, got {name:?}"));
            };
            walk.seen.insert(name.clone());
        }
        walk.pages += 1;
        if walk.pages > PAGES_MAX {
            return Err("a scan does not terminate".into());
        }
        walk.cursor = cursor;
        if cursor != 0 {
            return Ok(());
        }
        self.tally.keys += 1;
        let walk = std::mem::take(walk);
        for Key { name, state } in &self.keys {
            let is_seen = walk.seen.contains(name.as_bytes());
            match *state {
                State::There(since) if since <= walk.began_us && !is_seen => {
                    return Err(format!(
                        "the scan that started at {} µs ({} pages) missed {name}, which has \
                         existed since {since} µs",
                        walk.began_us, walk.pages
                    ));
                }
                State::Gone(since) if since <= walk.began_us && is_seen => {
                    return Err(format!(
                        "the scan that started at {} µs returned {name}, which has been absent \
                         since {since} µs",
                        walk.began_us
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl Play for Scans {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "scans"
    }

    fn ask(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) {
        if client.is_multiple_of(2) {
            (0..1 + prng.below(self.options.pipeline_max))
                .for_each(|_| self.change(prng, requests));
        } else {
            self.walk(client, now_us, prng, requests);
        }
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        let answer = Answer::from(reply);
        match (&answer, &tag) {
            (Answer::Executed(_), _) => self.tally.acknowledged += 1,
            (Answer::Refused, _) => self.tally.refused += 1,
            (Answer::Unknown(_), _) => self.tally.unknown += 1,
            (Answer::Wrong(text), _) => return Err(format!("-{text}")),
        }
        match (answer, tag) {
            (Answer::Executed(Reply::Array(page)), Tag::Page) => self.on_page(client, &page),
            (Answer::Executed(reply), Tag::Page) => Err(format!("malformed SCAN reply {reply:?}")),
            // Retry with the same cursor.
            (_, Tag::Page) => Ok(()),
            (Answer::Executed(_), Tag::Change(at, old, stays)) => {
                self.keys[at].state = match (old, stays) {
                    (State::There(_), true) => old,
                    (_, true) => State::There(now_us),
                    (_, false) => State::Gone(now_us),
                };
                Ok(())
            }
            (Answer::Refused, Tag::Change(at, old, _)) => {
                self.keys[at].state = old;
                Ok(())
            }
            (_, Tag::Change(at, ..)) => {
                self.leave(at);
                Ok(())
            }
        }
    }

    fn lose(&mut self, _: usize, lost: Vec<Tag>) {
        for tag in lost {
            if let Tag::Change(at, ..) = tag {
                self.tally.unknown += 1;
                self.leave(at);
            }
        }
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        let read = |key: &Key| {
            let mut out = Vec::new();
            write_request(&mut out, &["GET", key.name.as_str()]);
            out
        };
        self.keys.iter().map(read).collect()
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        for ((at, request), key) in self.final_requests().iter().enumerate().zip(&self.keys) {
            let is_there = view.answer(at, request)? != Reply::Null;
            match key.state {
                State::There(_) if !is_there => {
                    return Err(Violation::new(format!("{} is missing at the end", key.name)));
                }
                State::Gone(_) if is_there => {
                    return Err(Violation::new(format!(
                        "{} should not exist at the end",
                        key.name
                    )));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}
