//! The running *atomic unit*: a transaction, a script, or one shard's part of a distributed command.
//!
//! A command's own error, such as `WRONGTYPE`, is merely its reply, as in Redis. A failure of the
//! server ([`Error::is_failure`]) aborts the unit: every shard returns to its savepoint, and no
//! message is published. Units do not nest. A script within a transaction joins it, so the script's
//! abort is the transaction's.

use crate::execute::execute_detached;
use crate::host::ExecutorHost;
use crate::read_set::publish_later;
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_data::command::Keys;
use quorate_data::{Db, Error};
use quorate_node_context::command::{Command, ServerEntry};
use quorate_node_context::stack::Stack;
use quorate_protocol::request::Args;
use quorate_resp::Proto;

/// A worker's atomic unit.
#[derive(Debug, Default)]
pub struct AtomicUnit {
    is_open: bool,
    /// It has executed a command.
    is_under_way: bool,
    /// The shards with a savepoint.
    shards: Vec<ShardId>,
    /// The `PUBLISH` commands that wait for the end.
    messages: Vec<Args>,
    /// The Lua code that has run in it.
    lua: LuaRuns,
    /// That of the units that were rolled back since Lua code last ran.
    undone: LuaRuns,
}

/// The kinds of Lua code that have run, and may have left state in the engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LuaRuns {
    #[default]
    None,
    Scripts,
    /// Possibly scripts too.
    Functions,
}

impl AtomicUnit {
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    pub fn shards(&self) -> &[ShardId] {
        &self.shards
    }

    /// Opens the unit, which `commit_unit` or [`AtomicUnit::roll_back`] must close within
    /// the same step.
    pub fn begin(&mut self) {
        assert!(!self.is_open, "an atomic unit is open already");
        (self.is_open, self.is_under_way) = (true, false);
    }

    /// Whether the next command is the first of its request.
    #[inline]
    pub(crate) fn begins_request(&mut self) -> bool {
        !self.is_open || !std::mem::replace(&mut self.is_under_way, true)
    }

    /// Includes a shard, before the unit changes it.
    #[inline]
    pub(crate) fn enlist(&mut self, db: &mut Db, shard: ShardId) {
        assert!(self.is_open, "shard {shard} was enlisted outside an atomic unit");
        let keyspace = db.shard(shard);
        if !keyspace.has_savepoint() {
            keyspace.begin_savepoint();
            self.shards.push(shard);
        }
    }

    /// Notes that Lua code is about to run. Returns whether it is the unit's first, and what has been
    /// rolled back since the last.
    pub(crate) fn begin_lua(&mut self, runs: LuaRuns) -> (bool, LuaRuns) {
        let is_first = self.lua == LuaRuns::None;
        self.lua = self.lua.max(runs);
        (is_first, std::mem::take(&mut self.undone))
    }

    /// Notes that Lua code is undone in another way than by a rollback of its unit.
    pub(crate) fn undo_lua(&mut self, runs: LuaRuns) {
        self.undone = self.undone.max(runs);
    }

    pub fn messages(&self) -> &[Args] {
        &self.messages
    }

    pub fn take_messages(&mut self) -> Vec<Args> {
        std::mem::take(&mut self.messages)
    }

    /// Closes the unit without effect.
    pub fn roll_back(&mut self, db: &mut Db) {
        self.undone = self.undone.max(std::mem::take(&mut self.lua));
        self.is_open = false;
        self.shards.drain(..).for_each(|shard| db.shard(shard).roll_back());
        self.messages = Vec::new();
    }
}

/// Closes the unit, keeps its changes and publishes its messages, at a leader once they commit.
pub fn commit_unit(worker: &mut Stack<impl ExecutorHost>) {
    let (unit, cx) = (&mut worker.executor.unit, &mut worker.cx);
    if let (&[shard], [_, ..]) = (&unit.shards[..], &unit.messages[..])
        && cx.topology.in_cluster()
    {
        match cx.topology.kind(shard) {
            SpaceKind::Strong => {
                unit.messages.drain(..).for_each(|it| cx.events.hold_message(shard, it));
            }
            SpaceKind::Eventual => {}
        }
    }
    (worker.executor.unit.is_open, worker.executor.unit.lua) = (false, LuaRuns::None);
    worker
        .executor
        .unit
        .shards
        .drain(..)
        .for_each(|shard| worker.replicas.shards.db.shard(shard).keep());
    publish_deferred(worker);
}

/// Publishes the closed unit's messages. Staged definitions may revoke a subscriber, so these go first.
pub fn publish_deferred(worker: &mut Stack<impl ExecutorHost>) {
    if !worker.executor.unit.messages.is_empty() && !worker.cx.functions.is_staging() {
        let messages = worker.executor.unit.take_messages();
        publish_all(worker, messages);
    }
}

/// Publishes a shard's committed messages, ahead of their replies. Returns the entry that the messages of
/// the current request wait for, or 0.
#[inline]
pub fn publish_committed(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
) -> quorate_base::Index {
    if !worker.cx.events.has_messages() {
        return 0;
    }
    let (shards, events) = (&worker.replicas.shards, &mut worker.cx.events);
    let latest = shards.get(shard).map_or(0, |_| shards.latest_index(shard));
    let has_new = events.assign_messages(shard, latest);
    let due = events.release_messages(shard, shards.commit_index(shard));
    publish_all(worker, due);
    if has_new { latest } else { 0 }
}

pub fn publish_all(worker: &mut Stack<impl ExecutorHost>, messages: Vec<Args>) {
    for args in messages {
        let Some(Command::Server(spec)) = worker.cx.commands.get(args.first()) else {
            unreachable!("it is PUBLISH or SPUBLISH")
        };
        execute_detached(worker, spec, &args.slices(), Proto::Resp2);
    }
}

/// Defers a `PUBLISH` or `SPUBLISH` until the unit commits. Returns the number of receivers.
pub fn publish_at_commit<H: ExecutorHost>(
    worker: &mut Stack<H>,
    spec: &'static ServerEntry,
    args: &[&[u8]],
) -> i64 {
    if !publish_later(&mut worker.executor, args) {
        worker.executor.unit.messages.push(Args::new(args));
    }
    let sharded = matches!(spec.keys, Keys::Range { .. });
    H::count_receivers(worker, sharded, args)
}

/// Returns the error text for a unit that `failure` has aborted.
pub fn abort_text(is_exec: bool, failure: &Error) -> String {
    match is_exec {
        true => format!("EXECABORT Transaction discarded because of: {failure}"),
        false => failure.to_string(),
    }
}
