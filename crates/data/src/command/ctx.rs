//! The execution context of a command, and blocking.

use super::{KeyUse, Spec};
use crate::Error;
use crate::db::Db;
use crate::keyspace::events::Classes;
use crate::settings::Settings;
use crate::value::entry::Entry;
use quorate_base::budget::{SMALL_BYTES, Shortage};
use quorate_base::{Millis, Prng};
use quorate_resp::Reply;

/// The execution context of a command.
pub struct Ctx<'a> {
    /// The data.
    pub db: &'a mut Db,
    /// Randomness, seeded by the node.
    pub prng: &'a mut Prng,
    /// Where the reply goes.
    pub reply: Reply<'a>,
    /// The settings that affect commands.
    pub settings: &'a Settings,
    /// The time that everything in this step sees.
    pub now: Millis,
    /// Inside MULTI: nothing may block.
    pub in_transaction: bool,
    /// Whether this is the retry of a blocked command after one of its keys changed.
    pub retried: bool,
    /// Set by [`Ctx::block`].
    pub blocked: Option<Block>,
}

/// A request to block the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The timeout; 0 blocks indefinitely.
    pub timeout_ms: u64,
    /// The reply on timeout.
    pub on_timeout: OnTimeout,
    /// The arguments for the retry, if they differ from the original ones.
    pub rewritten: Option<Vec<Vec<u8>>>,
    /// What it waits for.
    pub wanted: Wanted,
    /// When time alone may let it find something.
    pub retry_ms: Option<u64>,
}

/// What a blocked command waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wanted {
    /// A list element to pop.
    ListElement,
    /// A sorted set member to pop.
    SortedSetMember,
    /// A stream entry not yet delivered to this group, or else one that has been idle for this long.
    GroupEntry(Vec<u8>, Option<i64>),
    /// An entry of a stream, which stays there for other readers.
    StreamEntry,
    /// Any change; another shard decides what to consume.
    Change,
}

/// The reply of a blocked command that times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnTimeout {
    /// The null reply.
    Null,
    /// The null reply of commands that return arrays.
    NullArray,
}

impl Ctx<'_> {
    /// Fails if there is no memory for extending a string, which the caller has looked up, to `len` bytes.
    pub(crate) fn check_growth(&self, key: &[u8], len: usize) -> Result<(), Error> {
        if len <= SMALL_BYTES {
            return Ok(());
        }
        let old = self.db.loaded(key).and_then(Entry::string_len);
        let growth = len.saturating_sub(old.unwrap_or(0));
        // Reads, backups and new replicas use the whole string.
        if growth > 0 && len > self.settings.memory.budget().read_bytes_max() {
            return Err(Shortage::Never.into());
        }
        Ok(self.settings.memory.charge_write(growth)?)
    }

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
        self.blocked = Some(Block { timeout_ms, on_timeout, rewritten, wanted, retry_ms: None });
    }
}

impl Db {
    /// Starts recording the key misses of a read-only command.
    pub fn begin_reading(&mut self, spec: &Spec, args: &[&[u8]]) {
        // Subcommands that only inspect a value's storage cause no miss.
        let sub = args.get(1).and_then(|name| spec.sub_named(name));
        let misses = sub.is_none_or(|sub| sub.key_uses(args).0 != KeyUse::LOOK);
        self.set_reading(misses && self.wanted_events.classes.has(Classes::MISS));
    }
}
