//! Reads of several big streams at once, which lie in different shards and keep leaving memory.
//!
//! Entries have the ids `0-1`, `0-2` and so on. So `XREAD` must go on exactly where its client left off,
//! in every stream that had more, and `XREADGROUP` must never repeat an id.

use super::players::{Play, Requests};
use super::wire::{Answer, command};
use super::{FinalView, Tally, Violation};
use quorate_base::prng::Prng;
use quorate_resp::Value as Reply;
use std::collections::{BTreeMap, BTreeSet};

const KEYS: [&str; 3] = ["feed:a", "feed:b", "feed:c"];
/// A stream of ten entries is too big for a read set.
const ENTRY_BYTES: usize = 3_300;

/// An entry number for each stream.
type Positions = [u64; KEYS.len()];

pub(super) enum Tag {
    Add(usize),
    CreateGroup(usize),
    /// With the entries that had been acknowledged.
    Read(Positions),
    Consume,
}

#[derive(Default)]
pub(super) struct Feeds {
    added: Positions,
    has_group: [bool; KEYS.len()],
    /// By client.
    read: BTreeMap<usize, Positions>,
    consumed: BTreeSet<(usize, u64)>,
    tally: Tally,
}

impl Feeds {
    /// Returns `None` if the reply cannot be correct.
    fn check(&mut self, client: usize, tag: &Tag, reply: &Reply) -> Option<()> {
        match *tag {
            Tag::Add(stream) => self.added[stream] = self.added[stream].max(number(reply)?),
            Tag::CreateGroup(stream) => self.has_group[stream] = true,
            Tag::Consume => {
                entries(reply)?.into_iter().all(|it| self.consumed.insert(it)).then_some(())?;
            }
            Tag::Read(added) => {
                let read = self.read.entry(client).or_default();
                let before = *read;
                for (stream, number) in entries(reply)? {
                    read[stream] = Some(number).filter(|it| *it == read[stream] + 1)?;
                }
                (0..KEYS.len())
                    .all(|it| read[it] > before[it] || before[it] >= added[it])
                    .then_some(())?;
            }
        }
        Some(())
    }
}

impl Play for Feeds {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "feeds"
    }

    fn ask(&mut self, client: usize, _: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        let stream = prng.below(KEYS.len() as u64) as usize;
        let options = command![
            "COUNT",
            3,
            "BLOCK",
            1 + prng.below(300),
            "STREAMS",
            KEYS[0],
            KEYS[1],
            KEYS[2]
        ];
        let (command, tag) = match (self.has_group.iter().position(|has| !has), prng.below(3)) {
            (Some(stream), _) => (
                command!["XGROUP", "CREATE", KEYS[stream], "g", 0, "MKSTREAM"],
                Tag::CreateGroup(stream),
            ),
            (_, 0) => (
                command!["XADD", KEYS[stream], "0-*", "f", "x".repeat(ENTRY_BYTES)],
                Tag::Add(stream),
            ),
            (_, 1) => {
                let ids =
                    self.read.entry(client).or_default().map(|it| format!("0-{it}").into_bytes());
                ([command!["XREAD"], options, ids.to_vec()].concat(), Tag::Read(self.added))
            }
            _ => (
                [command!["XREADGROUP", "GROUP", "g", client], options, command![">", ">", ">"]]
                    .concat(),
                Tag::Consume,
            ),
        };
        requests.send(&command, tag);
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, _: u64) -> Result<(), String> {
        let exists = matches!(&reply, Reply::Error(text) if text.starts_with("BUSYGROUP"));
        match Answer::from(if exists { Reply::ok() } else { reply }) {
            Answer::Refused => self.tally.refused += 1,
            Answer::Unknown(_) => self.tally.unknown += 1,
            Answer::Wrong(text) => return Err(format!("-{text}")),
            Answer::Executed(reply) => {
                self.check(client, &tag, &reply).ok_or_else(|| {
                    format!("entries were repeated or left out in {:?}", entries(&reply))
                })?;
                self.tally.acknowledged += 1;
            }
        }
        Ok(())
    }

    fn lose(&mut self, _: usize, lost: Vec<Tag>) {
        self.tally.unknown += lost.len() as u64;
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    fn finish(&mut self, _: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}

fn members(reply: &Reply) -> Option<&[Reply]> {
    match reply {
        Reply::Array(members) => Some(members),
        Reply::Null => Some(&[]),
        _ => None,
    }
}

fn number(id: &Reply) -> Option<u64> {
    let Reply::Bulk(id) = id else { return None };
    str::from_utf8(id).ok()?.strip_prefix("0-")?.parse().ok()
}

/// Returns the stream and number of each entry in a reply.
fn entries(reply: &Reply) -> Option<Vec<(usize, u64)>> {
    let mut all = Vec::new();
    for served in members(reply)? {
        let [key, entries] = members(served)? else { return None };
        let stream = KEYS.iter().position(|it| *key == Reply::bulk(it))?;
        for entry in members(entries)? {
            all.push((stream, number(members(entry)?.first()?)?));
        }
    }
    Some(all)
}
