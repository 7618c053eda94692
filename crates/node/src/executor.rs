//! The state of the executor layer.

use crate::clients::job::Jobs;
use crate::distributed_txn::locks::{Offer, Waiting};
use crate::script::Scripts;
use crate::worker::atomic_unit::AtomicUnit;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_node_context::per_shard::PerShard;
use quorate_protocol::request::Sender;
use std::collections::{BTreeMap, VecDeque};

/// The commands that a worker is executing, or that wait for shards, keys or data.
#[derive(Default)]
pub(crate) struct Executor {
    pub(crate) shards: PerShard<ShardWork>,
    pub(crate) jobs: Jobs,
    pub(crate) scripts: Scripts,
    pub(crate) unit: AtomicUnit,
}

/// What waits at, or is owed by, the replica of a shard that executes commands.
#[derive(Debug, Default)]
pub(crate) struct ShardWork {
    /// Requests for locked keys.
    pub(crate) waiting: Waiting,
    /// The connections whose ordered requests are returned, each with the ticket of the last one.
    pub(crate) recalled: BTreeMap<Sender, u64>,
    /// Elements reserved for unblocked clients.
    pub(crate) offers: VecDeque<Offer>,
    /// For each gateway, its link and the first round of requests that is accepted.
    pub(crate) rounds: BTreeMap<NodeId, (u64, u64)>,
    pub(crate) moves: crate::migration::source::Moves,
    /// When the shard was merged away or its space dropped.
    pub(crate) over_since: Option<Millis>,
}
