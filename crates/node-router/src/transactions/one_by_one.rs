//! Writes over several shards, of which one is eventual: MSET, DEL, and transactions in spaces that allow
//! splitting them. An eventual shard takes no part in a two-phase commit, so each shard executes its part
//! independently, and the whole is not atomic.
//!
//! Strong shards go first: without a majority they refuse, and then nothing has changed. The client gets
//! a shard's refusal only if no part may have been executed, and `UNKNOWN PARTIAL` otherwise.

pub mod handler;

use quorate_base::ShardId;
use quorate_protocol::parts::members_of;
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::{Division, Plan, Replies};
use quorate_protocol::replies;
use quorate_resp::{ErrorCode, Proto, take_value};
use std::collections::BTreeMap;

/// The progress of one command or transaction.
#[derive(Debug, Default)]
pub(crate) struct OneByOne {
    /// Eventual shards that wait for the strong ones.
    deferred: Vec<ShardId>,
    /// Unanswered requests by number.
    pending: BTreeMap<u32, Target>,
    last_request: u32,
    replies: Replies,
    /// Parts that were divided again because a migration separated their keys; replies by group.
    regrouped: BTreeMap<ShardId, (Plan, Replies)>,
    /// The first error.
    error: Option<Vec<u8>>,
    may_have_executed: bool,
}

/// The part of a shard, or one group of its keys.
#[derive(Clone, Copy, Debug)]
struct Target {
    shard: ShardId,
    group: Option<u32>,
}

impl OneByOne {
    /// Registers the request for a part of `division`; returns its number and body.
    fn request(&mut self, division: &Division, target: Target) -> (u32, Body) {
        self.last_request += 1;
        self.pending.insert(self.last_request, target);
        let commands = &division.parts[&target.group.unwrap_or(target.shard)].commands;
        let body = if division.plan.exec {
            Body::Exec { watched: Vec::new(), commands: commands.clone() }
        } else {
            Body::Command(commands[0].clone())
        };
        (self.last_request, body)
    }

    fn record(&mut self, plan: &Plan, Target { shard, group }: Target, reply: Vec<u8>) {
        if reply.starts_with(b"-") {
            self.may_have_executed |=
                ErrorCode::Unknown.matches(&reply) || reply == replies::error(replies::TOO_LONG);
            self.error.get_or_insert(reply);
            self.deferred.clear();
            return;
        }
        self.may_have_executed = true;
        let replies = self.regrouped.get_mut(&shard).map_or(&mut self.replies, |it| &mut it.1);
        replies.insert(group.unwrap_or(shard), by_command(plan, reply));
    }

    /// The client's reply, once all requests are answered.
    fn conclude(&mut self, plan: &Plan, proto: Proto) -> Vec<u8> {
        match self.error.take() {
            Some(error) if self.may_have_executed => replies::error(&format!(
                "UNKNOWN PARTIAL the command may have been executed in only some shards, because one \
                 answered {}",
                replies::code_of(&error)
            )),
            Some(error) => error,
            None => {
                for (shard, (plan, replies)) in &self.regrouped {
                    self.replies.insert(*shard, by_command(plan, plan.compose(replies, proto)));
                }
                plan.compose(&self.replies, proto)
            }
        }
    }
}

/// Splits the reply to a part into those of its commands.
fn by_command(plan: &Plan, reply: Vec<u8>) -> Vec<Vec<u8>> {
    if !plan.exec {
        return vec![reply];
    }
    let (count, mut rest) = members_of(&reply).unwrap_or_default();
    (0..count).map_while(|_| Some(take_value(&mut rest).ok()??.to_vec())).collect()
}
