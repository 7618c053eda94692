//! The reads of a client that are under way, in case its rights are revoked before they are answered.

use quorate_node_context::command::Command;
use quorate_protocol::ids::ReplyId;
use quorate_protocol::replies;
use quorate_protocol::request::Args;
use quorate_resp::ErrorReply;
use std::collections::BTreeMap;

/// It is bounded by the client's pending replies.
#[derive(Debug, Default)]
pub struct PendingReads(BTreeMap<u64, Read>);

#[derive(Debug)]
struct Read {
    command: Command,
    args: Args,
    refusal: Option<ErrorReply>,
}

impl PendingReads {
    /// Adds a read. `first` is the client's oldest pending reply.
    pub(crate) fn add(&mut self, [first, reply_id]: [ReplyId; 2], command: Command, args: Args) {
        while self.0.first_key_value().is_some_and(|(id, _)| *id < first.0) {
            self.0.pop_first();
        }
        self.0.insert(reply_id.0, Read { command, args, refusal: None });
    }

    /// Forgets the reads that a former user of the connection was allowed.
    pub(crate) fn forget_allowed(&mut self) {
        self.0.retain(|_, read| read.refusal.is_some());
    }

    pub(crate) fn deny(&mut self, refusal: impl Fn(Command, &Args) -> Option<ErrorReply>) {
        for read in self.0.values_mut().filter(|read| read.refusal.is_none()) {
            read.refusal = refusal(read.command, &read.args);
        }
    }

    /// Returns the reply that the client gets.
    #[inline]
    pub(crate) fn on_reply(&mut self, reply_id: ReplyId, reply: Vec<u8>) -> Vec<u8> {
        let refusal = self.0.remove(&reply_id.0).and_then(|read| read.refusal);
        refusal.map_or(reply, |text| replies::error(&text))
    }
}
