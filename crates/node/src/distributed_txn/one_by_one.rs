//! MSET, DEL and their like over several shards, of which one is eventual. Such a shard takes part in no
//! transaction, so each shard executes its part by itself: the command is not atomic.

use crate::protocol::parts::number_of;
use crate::protocol::plan::{Division, Step};
use crate::protocol::request::Args;
use quorate_base::ShardId;
use quorate_resp::{Proto, Reply};

/// The parts of a command that were sent, and what they have answered.
#[derive(Debug)]
pub(crate) struct OneByOne {
    pub(crate) missing: usize,
    /// The sum of the answers, if they are numbers.
    sum: Option<i64>,
    /// The first error, or else any answer.
    reply: Vec<u8>,
}

impl OneByOne {
    /// For a command that can be executed so, with the part of each shard.
    pub(crate) fn of(division: &Division) -> Option<(Self, Vec<(ShardId, Args)>)> {
        let is_plain = !division.is_exec() && !division.all_or_none && division.whole.is_none();
        let sum = match division.plan.steps[..] {
            [Step::Sum(_)] if is_plain => Some(0),
            [Step::Same(_) | Step::Whole(_)] if is_plain => None,
            _ => return None,
        };
        let parts = division.parts.iter().map(|(shard, part)| (*shard, part.commands[0].clone()));
        Some((Self { missing: division.parts.len(), sum, reply: Vec::new() }, parts.collect()))
    }

    /// Takes in an answer; the client's reply if it was the last one.
    pub(crate) fn on_answer(&mut self, reply: Vec<u8>) -> Option<Vec<u8>> {
        self.missing -= 1;
        self.sum = self.sum.zip(number_of(&reply)).map(|(sum, part)| sum + part);
        if !self.reply.starts_with(b"-") {
            self.reply = reply;
        }
        if self.missing > 0 {
            return None;
        }
        let Some(sum) = self.sum else { return Some(std::mem::take(&mut self.reply)) };
        let mut out = Vec::new();
        Reply::new(&mut out, Proto::Resp2).int(sum);
        Some(out)
    }
}
