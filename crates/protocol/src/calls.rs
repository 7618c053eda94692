//! What a worker reports of its commands, for `INFO commandstats` and `SLOWLOG`.

use crate::ids::{ConnId, Owner, WorkerId};
use quorate_cluster::histogram::Histogram;
use std::collections::BTreeMap;

/// The counters of all commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallCounts {
    /// One row per command that has been called.
    pub commands: Vec<CommandCalls>,
    /// Error replies by their first word.
    pub errors: BTreeMap<String, u64>,
}

/// The counters of one command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandCalls {
    /// Its name.
    pub name: &'static str,
    /// The subcommand's name; empty if there is none.
    pub sub: &'static str,
    /// How often it executed.
    pub calls: u64,
    /// Calls rejected before execution.
    pub rejected: u64,
    /// Calls that returned an error.
    pub failed: u64,
    /// How long it took.
    pub took: Histogram,
}

impl CallCounts {
    /// Adds what another worker counted.
    pub fn add(&mut self, other: &Self) {
        for theirs in &other.commands {
            let row = self.row(theirs.name, theirs.sub);
            let ours = &mut self.commands[row];
            ours.calls += theirs.calls;
            ours.rejected += theirs.rejected;
            ours.failed += theirs.failed;
            ours.took.add(&theirs.took);
        }
        for (kind, count) in &other.errors {
            *self.errors.entry(kind.clone()).or_default() += count;
        }
    }

    pub fn row(&mut self, name: &'static str, sub: &'static str) -> usize {
        let is_it = |row: &CommandCalls| (row.name, row.sub) == (name, sub);
        self.commands.iter().position(is_it).unwrap_or_else(|| {
            self.commands.push(CommandCalls { name, sub, ..CommandCalls::default() });
            self.commands.len() - 1
        })
    }
}

impl CommandCalls {
    /// Returns the name as in INFO, such as `config|get`.
    pub fn full_name(&self) -> String {
        if self.sub.is_empty() { self.name.into() } else { format!("{}|{}", self.name, self.sub) }
    }
}

/// A slow log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlowCommand {
    /// Unique within the node, and increasing on each worker.
    pub id: u64,
    /// When it ended, in seconds since the Unix epoch.
    pub at: u64,
    /// The duration in microseconds.
    pub us: u64,
    /// The arguments, possibly truncated.
    pub args: Vec<Vec<u8>>,
    /// The address of its client.
    pub peer: String,
    /// The client's name.
    pub name: Vec<u8>,
}

/// The origin of a command.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Caller {
    /// The recipient of its reply.
    Owner(Owner),
    /// A client of the given worker.
    Client(WorkerId, ConnId),
    /// A client of another node; `NO_CONN` if the request does not name it. Its shard and ticket then
    /// lead to the client.
    Node(quorate_base::ids::NodeId, ConnId, Option<(quorate_base::ShardId, u64)>),
}
