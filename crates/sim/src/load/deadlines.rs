//! Each client gives keys or hash fields in several shards one expiry, and probes them until it has passed.
//! A transaction or script must find all of them or none.

use super::players::{Play, Requests};
use super::wire::{Answer, Command, command};
use super::{FinalView, Tally, Violation};
use quorate_base::prng::Prng;
use quorate_resp::Value as Reply;
use std::collections::BTreeMap;

const KEYS: usize = 3;

/// Runs the command in `ARGV` on each key, in place of `@`.
const EACH: &str = "local replies = {} for at, key in ipairs(KEYS) do local args = {} \
    for n, arg in ipairs(ARGV) do args[n] = arg == '@' and key or arg end \
    replies[at] = redis.call(unpack(args)) end return replies";

pub(super) enum Tag {
    Queued,
    Create,
    Probe,
    Persist,
}

/// The keys that a client is probing.
struct Group {
    keys: [String; KEYS],
    /// A field expires, rather than the key.
    has_fields: bool,
}

#[derive(Default)]
pub(super) struct Deadlines {
    created: u64,
    groups: BTreeMap<usize, Group>,
    tally: Tally,
}

fn in_script(keys: &[String], each: Command) -> Command {
    let keys = keys.iter().map(|key| key.clone().into_bytes());
    command!["EVAL", EACH, KEYS].into_iter().chain(keys).chain(each).collect()
}

impl Play for Deadlines {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "deadlines"
    }

    fn ask(&mut self, client: usize, _: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        let Some(Group { keys, has_fields }) = self.groups.get(&client) else {
            self.created += 1;
            let keys = std::array::from_fn(|at| format!("deadline:{}:{at}", self.created));
            let (has_fields, ttl_ms) = (prng.below(2) == 0, 1 << prng.below(10));
            let create = match has_fields {
                true => command!["HSETEX", "@", "PX", ttl_ms, "FIELDS", 1, "field", 1],
                false => command!["SET", "@", 1, "PX", ttl_ms],
            };
            requests.send(&in_script(&keys, create), Tag::Create);
            self.groups.insert(client, Group { keys, has_fields });
            return;
        };
        let persists = prng.below(8) == 0;
        let each = |key: &str| match (persists, has_fields) {
            (true, true) => command!["HPERSIST", key, "FIELDS", 1, "field"],
            (true, false) => command!["PERSIST", key],
            (false, true) => command!["HEXISTS", key, "field"],
            (false, false) => command!["EXISTS", key],
        };
        let tag = if persists { Tag::Persist } else { Tag::Probe };
        if prng.below(2) == 0 {
            return requests.send(&in_script(keys, each("@")), tag);
        }
        requests.send(&command!["MULTI"], Tag::Queued);
        keys.iter().for_each(|key| requests.send(&each(key), Tag::Queued));
        requests.send(&command!["EXEC"], tag);
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, _: u64) -> Result<(), String> {
        if matches!(tag, Tag::Queued) {
            return Ok(());
        }
        let group = self.groups.remove(&client).expect("only a group is probed");
        let replies = match Answer::from(reply) {
            Answer::Executed(Reply::Array(replies)) if replies.len() == KEYS => replies,
            Answer::Executed(reply) => return Err(format!("unexpected reply {reply:?}")),
            Answer::Wrong(text) => return Err(format!("-{text}")),
            Answer::Refused => {
                self.tally.refused += 1;
                return Ok(());
            }
            Answer::Unknown(_) => {
                self.tally.unknown += 1;
                return Ok(());
            }
        };
        self.tally.acknowledged += 1;
        let one = Reply::Int(1);
        let is_live = replies[0] == one || replies[0] == Reply::Array(vec![one]);
        if replies.iter().any(|reply| *reply != replies[0]) {
            return Err(format!("{} and its partners expired apart: {replies:?}", group.keys[0]));
        } else if matches!(tag, Tag::Create) || matches!(tag, Tag::Probe) && is_live {
            self.groups.insert(client, group);
        } else {
            self.tally.keys += 1;
        }
        Ok(())
    }

    fn lose(&mut self, client: usize, lost: Vec<Tag>) {
        self.tally.unknown += u64::from(!lost.is_empty());
        self.groups.remove(&client);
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
