//! What a command executes in, and how it waits.

use super::{KeyUse, Spec};
use crate::db::Db;
use crate::keyspace::events::Classes;
use crate::settings::Settings;
use quorate_base::{Millis, Prng};
use quorate_resp::Reply;

/// What a command executes in.
pub struct Ctx<'a> {
    /// The data.
    pub db: &'a mut Db,
    /// Randomness, seeded by the node.
    pub prng: &'a mut Prng,
    /// Where the reply goes.
    pub reply: Reply<'a>,
    /// Settings that commands look at.
    pub settings: &'a Settings,
    /// The time that everything in this step sees.
    pub now: Millis,
    /// Inside MULTI: nothing may block.
    pub in_transaction: bool,
    /// This is a blocked command that is tried again because one of its keys changed.
    pub retried: bool,
    /// Set by [`Ctx::block`].
    pub blocked: Option<Block>,
}

/// How a command waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// When to give up, milliseconds from now; 0 waits for ever.
    pub timeout_ms: u64,
    /// What to reply then.
    pub on_timeout: OnTimeout,
    /// The arguments to execute when a key changes, where they differ from those received.
    pub rewritten: Option<Vec<Vec<u8>>>,
    /// What it waits for.
    pub wanted: Wanted,
}

/// What a blocked command waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wanted {
    /// An element of a list, which it takes.
    ListElement,
    /// A member of a sorted set, which it takes.
    SortedSetMember,
    /// An entry of a stream that this group has not delivered, which it takes.
    GroupEntry(Vec<u8>),
    /// An entry of a stream, which stays there for other readers.
    StreamEntry,
    /// Any change: another shard decides what it takes.
    Change,
}

/// The reply of a command that waited in vain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnTimeout {
    /// The null reply.
    Null,
    /// The null reply of commands that return arrays.
    NullArray,
}

impl Ctx<'_> {
    /// Blocks the client until one of the command's keys changes, then executes the command again.
    /// `timeout_ms` 0 waits for ever. Inside a transaction replies at once as if it had timed out.
    pub fn block(
        &mut self,
        timeout_ms: u64,
        on_timeout: OnTimeout,
        wanted: Wanted,
        rewritten: Option<Vec<Vec<u8>>>,
    ) {
        if self.in_transaction {
            match on_timeout {
                OnTimeout::Null => self.reply.null(),
                OnTimeout::NullArray => self.reply.null_array(),
            }
            return;
        }
        self.blocked = Some(Block { timeout_ms, on_timeout, rewritten, wanted });
    }
}

impl Db {
    /// A command that only reads begins: what it misses is noted, until it ends.
    pub fn begin_reading(&mut self, spec: &Spec, args: &[&[u8]]) {
        // What only tells how a value is stored misses nothing.
        let sub = args.get(1).and_then(|name| spec.sub_named(name));
        let misses = sub.is_none_or(|sub| sub.key_uses(args).0 != KeyUse::LOOK);
        self.set_reading(misses && self.wanted_events.has(Classes::MISS));
    }
}
