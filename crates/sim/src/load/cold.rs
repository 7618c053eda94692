//! Scripts update groups of undeclared keys that keep leaving memory, while `KEYS` lists them.
//!
//! An update increments a group's counter and all its members, and renames its token after the new count.
//! So a rollback that leaves a trace makes the members differ, a repeated update makes the count too high,
//! and a listing that misses a change has no token, two, or an old one.

use super::players::{Play, Requests};
use super::wire::{Answer, command};
use super::{FinalView, Tally, Violation};
use quorate_base::prng::Prng;
use quorate_resp::Value as Reply;

const GROUPS: usize = 12;

const UPDATE: &str = "\
    local count = redis.call('INCR', KEYS[1]) \
    for i = 1, 6 do \
        local member = KEYS[1] .. ':member:' .. i \
        redis.call('HSETNX', member, 'padding', string.rep('x', 600)) \
        if redis.call('HINCRBY', member, 'count', 1) ~= count then count = 0 end \
    end \
    redis.call('DEL', KEYS[1] .. ':token:' .. (count - 1)) \
    redis.call('SET', KEYS[1] .. ':token:' .. count, 1) \
    return count";

/// A request's group, and the least count that its reply may show.
pub(super) struct Tag(usize, u64);

#[derive(Default)]
pub(super) struct Cold {
    /// By group: the highest count in a reply, and the updates that were sent.
    counts: [(u64, u64); GROUPS],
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
        if prng.below(4) == 0 {
            requests
                .send(&command!["KEYS", format!("{{cold:{group}}}:token:*")], Tag(group, *seen));
        } else {
            *sent += 1;
            requests.send(
                &command!["EVAL", UPDATE, 1, format!("{{cold:{group}}}")],
                Tag(group, *seen + 1),
            );
        }
    }

    fn hear(
        &mut self,
        _: usize,
        Tag(group, least): Tag,
        reply: Reply,
        _: u64,
    ) -> Result<(), String> {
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
