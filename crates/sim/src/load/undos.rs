//! Clients write under prefixes whose moves into eventual spaces are undone (`world/undos.rs`). A
//! stream or a hash with field TTLs blocks one range of each move.
//!
//! Every element is unique, so the same outcome is due in both kinds of space: an acknowledged addition
//! or removal holds, and a rejected one has no effect.

use super::players::{Play, Requests};
use super::wire::{Answer, Command, command};
use super::{FinalView, Tally, Violation};
use crate::chance::{one, ppm};
use quorate_base::prng::Prng;
use quorate_resp::{Value as Reply, write_request};
use std::collections::{BTreeMap, BTreeSet};

/// The prefix over which an eventual space is created.
pub(crate) const CREATED: &str = "m:";

/// The prefix of a strong space that is dropped into an eventual one.
pub(crate) const DROPPED: &str = "e:s:";

/// Enough for every range of slots to have some.
const SETS: u64 = 12;

/// Longer than any run, with all its clock jumps.
const FIELD_TTL_S: u64 = 1_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Collection {
    Set(u64),
    Stream,
    Hash,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    prefix: &'static str,
    collection: Collection,
}

/// Whether an element must be there in the end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Present,
    Absent,
    Unknown,
}

/// Each has the index of its element.
pub(super) enum Tag {
    Add(usize),
    Remove(usize),
}

#[derive(Default)]
pub(super) struct Undos {
    /// The type of the key that blocks each prefix.
    blockers: BTreeMap<&'static str, Collection>,
    /// An element's value is its index.
    elements: Vec<(Key, Presence)>,
    tally: Tally,
}

impl Key {
    fn name(self) -> String {
        match self.collection {
            Collection::Set(number) => format!("{}{number}", self.prefix),
            Collection::Stream | Collection::Hash => format!("{}blocker", self.prefix),
        }
    }

    fn add(self, element: usize) -> Command {
        match self.collection {
            Collection::Set(_) => command!["SADD", self.name(), element],
            Collection::Stream => command!["XADD", self.name(), "*", "element", element],
            Collection::Hash => {
                command!["HSETEX", self.name(), "EX", FIELD_TTL_S, "FIELDS", 1, element, "v"]
            }
        }
    }

    fn read(self) -> Vec<u8> {
        let command = match self.collection {
            Collection::Set(_) => command!["SMEMBERS", self.name()],
            Collection::Stream => command!["XRANGE", self.name(), "-", "+"],
            Collection::Hash => command!["HKEYS", self.name()],
        };
        let mut request = Vec::new();
        write_request(&mut request, &command);
        request
    }
}

impl Undos {
    /// Returns the keys to read in the end. A stream that may not exist may be in an eventual space,
    /// which would reject the read.
    fn keys(&self) -> BTreeSet<Key> {
        let is_readable = |(key, presence): &&(Key, Presence)| {
            key.collection != Collection::Stream || *presence == Presence::Present
        };
        self.elements.iter().filter(is_readable).map(|(key, _)| *key).collect()
    }
}

impl Play for Undos {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "undos"
    }

    fn ask(&mut self, _: usize, _: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        let old = prng.below(self.elements.len().max(1) as u64) as usize;
        if let Some((key, presence @ Presence::Present)) = self.elements.get_mut(old)
            && matches!(key.collection, Collection::Set(_))
            && ppm(prng, 500_000)
        {
            *presence = Presence::Unknown;
            return requests.send(&command!["SREM", key.name(), old], Tag::Remove(old));
        }
        let prefix = one(prng, &[CREATED, DROPPED]);
        let collection = if ppm(prng, 200_000) {
            let draw = || one(prng, &[Collection::Stream, Collection::Hash]);
            *self.blockers.entry(prefix).or_insert_with(draw)
        } else {
            Collection::Set(prng.below(SETS))
        };
        let (key, element) = (Key { prefix, collection }, self.elements.len());
        self.elements.push((key, Presence::Unknown));
        requests.send(&key.add(element), Tag::Add(element));
    }

    fn hear(&mut self, _: usize, tag: Tag, reply: Reply, _: u64) -> Result<(), String> {
        let (element, before, after) = match tag {
            Tag::Add(element) => (element, Presence::Absent, Presence::Present),
            Tag::Remove(element) => (element, Presence::Present, Presence::Absent),
        };
        let (key, presence) = &mut self.elements[element];
        let is_blocker = !matches!(key.collection, Collection::Set(_));
        let (counter, outcome) = match Answer::from(reply) {
            // An eventual replica that has not received the addition removes nothing.
            Answer::Executed(Reply::Int(0)) if matches!(tag, Tag::Remove(_)) => {
                (&mut self.tally.acknowledged, before)
            }
            Answer::Executed(_) => (&mut self.tally.acknowledged, after),
            Answer::Wrong(text) if !(is_blocker && text.starts_with("EVENTUAL")) => {
                return Err(format!("-{text}"));
            }
            Answer::Wrong(_) | Answer::Refused => (&mut self.tally.refused, before),
            Answer::Unknown(_) => (&mut self.tally.unknown, Presence::Unknown),
        };
        *counter += 1;
        *presence = outcome;
        Ok(())
    }

    fn lose(&mut self, _: usize, lost: Vec<Tag>) {
        self.tally.unknown += lost.len() as u64;
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        self.keys().into_iter().map(Key::read).collect()
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        for (at, key) in self.keys().into_iter().enumerate() {
            let mut found = elements_of(&view.answer(at, &key.read())?);
            let wrong = |what| Violation::new(format!("undos: {} {what}", key.name()));
            for (element, (_, presence)) in
                self.elements.iter().enumerate().filter(|(_, (of, _))| *of == key)
            {
                match (presence, found.remove(&element)) {
                    (Presence::Present, false) => Err(wrong(format!("has lost {element}"))),
                    (Presence::Absent, true) => {
                        Err(wrong(format!("has {element}, which was rejected or removed")))
                    }
                    _ => Ok(()),
                }?;
            }
            if !found.is_empty() {
                return Err(wrong(format!("has {found:?}, which were never added to it")));
            }
            self.tally.keys += 1;
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}

/// Returns the numbers in a reply, at any depth. The ids of stream entries are not numbers.
fn elements_of(reply: &Reply) -> BTreeSet<usize> {
    match reply {
        Reply::Array(items) => items.iter().flat_map(elements_of).collect(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).parse().into_iter().collect(),
        _ => BTreeSet::new(),
    }
}
