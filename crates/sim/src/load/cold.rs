//! Scripts update groups of undeclared keys that keep leaving memory, while `KEYS` lists them.
//!
//! An update increments a group's counter and all its members, and renames its token after the new count.
//! So a rollback that leaves a trace makes the members differ, a repeated update makes the count too high,
//! and a listing that misses a change has no token, two, or an old one. The update also extends a long
//! string and a sorted set, which are loaded in part.
//!
//! Some requests would wreck a group, but then exceed a limit of the server, which must abort them whole.

use super::players::{Play, Requests};
use super::wire::{Answer, command};
use super::{FinalView, Tally, Violation};
use quorate_base::prng::Prng;
use quorate_resp::Value as Reply;

const GROUPS: usize = 12;

const UPDATE: &str = "\
    local count = redis.call('INCR', KEYS[1]) \
    local log, ranks = KEYS[1] .. ':log', KEYS[1] .. ':ranks' \
    if count == 1 then redis.call('SETRANGE', log, 999, '0') end \
    if redis.call('APPEND', log, count % 10) ~= 1000 + count \
        or redis.call('GETRANGE', log, -2, -2) ~= tostring((count - 1) % 10) then count = 0 end \
    if count % 3 == 0 then redis.call('PERSIST', log) else redis.call('EXPIRE', log, 99999999) end \
    redis.call('ZADD', ranks, count, count) \
    if redis.call('ZRANK', ranks, count) ~= count - 1 then count = 0 end \
    for i = 1, 6 do \
        local member = KEYS[1] .. ':member:' .. i \
        redis.call('HSETNX', member, 'padding', string.rep('x', 600)) \
        if redis.call('HINCRBY', member, 'count', 1) ~= count then count = 0 end \
    end \
    redis.call('DEL', KEYS[1] .. ':token:' .. (count - 1)) \
    redis.call('SET', KEYS[1] .. ':token:' .. count, 1) \
    return count";

const WRECK: &str = "\
    redis.call('INCRBY', KEYS[1], 1000000) \
    redis.call('SET', KEYS[1] .. ':token:wrecked', 1) \
    redis.call('APPEND', KEYS[1] .. ':log', 'wrecked') \
    redis.call('ZREMRANGEBYSCORE', KEYS[1] .. ':ranks', 2, 3) \
    redis.call('DEL', KEYS[1] .. ':member:1') \
    redis.call('HDEL', KEYS[1] .. ':member:2', 'count') \
    redis.pcall('RENAME', KEYS[1] .. ':member:3', KEYS[1] .. ':member:4') ";

/// Exceeds a script's memory limit without allocating anything.
const EXHAUST: &str = "pcall(struct.pack, 'c100000000', '')";

/// One write in this many is aborted.
const ABORT_EVERY: u64 = 8;

pub(super) enum Tag {
    /// A request's group, and the least count that its reply may show.
    Count(usize, u64),
    /// `MULTI` or a queued command.
    Queued,
    Aborted,
}

#[derive(Default)]
pub(super) struct Cold {
    /// By group: the highest count in a reply, and the updates that were sent.
    counts: [(u64, u64); GROUPS],
    writes: u64,
    tally: Tally,
}

impl Play for Cold {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "cold"
    }

    fn ask(&mut self, _: usize, _: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        let group = prng.below(GROUPS as u64) as usize;
        let (seen, sent) = &mut self.counts[group];
        let key = format!("{{cold:{group}}}");
        if prng.below(4) == 0 {
            let pattern = format!("{key}:token:*");
            return requests.send(&command!["KEYS", pattern], Tag::Count(group, *seen));
        }
        self.writes += 1;
        if self.writes.is_multiple_of(ABORT_EVERY) {
            send_aborted(self.writes / ABORT_EVERY, &key, requests);
        } else {
            *sent += 1;
            requests.send(&command!["EVAL", UPDATE, 1, key], Tag::Count(group, *seen + 1));
        }
    }

    fn hear(&mut self, _: usize, tag: Tag, reply: Reply, _: u64) -> Result<(), String> {
        let (group, least) = match (tag, &reply) {
            (Tag::Count(group, least), _) => (group, least),
            (Tag::Queued, _) | (Tag::Aborted, Reply::Error(_)) => return Ok(()),
            (Tag::Aborted, _) => return Err(format!("a failure aborted nothing: {reply:?}")),
        };
        match Answer::from(reply) {
            Answer::Refused => self.tally.refused += 1,
            Answer::Unknown(_) => self.tally.unknown += 1,
            Answer::Wrong(text) => return Err(format!("-{text}")),
            Answer::Executed(reply) => {
                let (seen, sent) = &mut self.counts[group];
                let Some(count) = count_in(&reply).filter(|it| (least..=*sent).contains(it)) else {
                    return Err(format!(
                        "group {group} has had {least} to {sent} updates, but shows {reply:?}"
                    ));
                };
                *seen = count.max(*seen);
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

/// Sends, in turn, a script, a transaction on one group, and one that may span shards.
fn send_aborted(turn: u64, key: &str, requests: &mut Requests<'_, Tag>) {
    let other = match turn % 3 {
        0 => {
            let script = format!("{WRECK}{EXHAUST}");
            return requests.send(&command!["EVAL", script, 1, key], Tag::Aborted);
        }
        1 => key,
        _ => "{cold:0}",
    };
    requests.send(&command!["MULTI"], Tag::Queued);
    requests.send(&command!["DEL", other], Tag::Queued);
    requests.send(&command!["EVAL", WRECK, 1, key], Tag::Queued);
    requests.send(&command!["EVAL", EXHAUST, 1, key], Tag::Queued);
    requests.send(&command!["EXEC"], Tag::Aborted);
}

fn count_in(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Int(count) => u64::try_from(*count).ok(),
        Reply::Array(tokens) => match &tokens[..] {
            [] => Some(0),
            [Reply::Bulk(name)] => str::from_utf8(name).ok()?.rsplit(':').next()?.parse().ok(),
            _ => None,
        },
        _ => None,
    }
}
