//! The state of the executor layer.

use crate::atomic_unit::AtomicUnit;
use crate::jobs::Jobs;
use crate::locks::{Offer, Waiting};
use crate::read_set::ActiveReadSet;
use crate::script::cache::Scripts;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_node_context::per_shard::PerShard;
use quorate_protocol::request::Sender;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The commands that a worker is executing, or that wait for shards, keys or data.
#[derive(Default)]
pub struct Executor {
    pub shards: PerShard<ShardWork>,
    pub jobs: Jobs,
    pub scripts: Scripts,
    pub unit: AtomicUnit,
    /// Set while commands execute on a read set.
    pub(crate) read_set: Option<ActiveReadSet>,
    /// The shards whose migrations are checked in the next turn, ahead of the periodic check.
    pub hurried: BTreeSet<ShardId>,
    /// The runtime knows that this standalone node uses other databases than 0.
    pub(crate) has_reported_databases: bool,
}

/// What waits at, or is owed by, the replica of a shard that executes commands.
#[derive(Debug, Default)]
pub struct ShardWork {
    /// Requests for locked keys.
    pub waiting: Waiting,
    /// The connections whose ordered requests are returned, each with the ticket of the last one.
    pub recalled: BTreeMap<Sender, u64>,
    /// Elements reserved for unblocked clients.
    pub offers: VecDeque<Offer>,
    /// For each gateway, its link and the first round of requests that is accepted.
    pub rounds: BTreeMap<NodeId, (u64, u64)>,
    pub moves: crate::migration::source::Moves,
    /// When the shard was merged away or its space dropped.
    pub over_since: Option<Millis>,
}
