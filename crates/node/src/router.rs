//! The state of the router layer.

use crate::clients::fanout::Gathers;
use crate::clients::wait::ReplicaWaits;
use crate::distributed_txn::coordinator::Coordinator;
use crate::distributed_txn::driver::Transactions;
use crate::distributed_txn::hot_keys::HotKeys;
use crate::distributed_txn::known_commits::KnownCommits;
use crate::eventual_requests::tokens::TokenWaits;
use crate::gateway::Gateway;
use crate::gateway::sent_scripts::SentScripts;
use crate::stale_reads::StaleReads;
use crate::worker::coordinator::Scouts;
use crate::worker::script_routing::Reaches;
use crate::worker::stale_reads::Relay;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};
use quorate_node_context::per_shard::PerShard;
use quorate_protocol::message::Route;
use std::collections::BTreeMap;

/// The requests of a worker's clients that are on their way to shards.
#[derive(Default)]
pub(crate) struct Router {
    pub(crate) shards: PerShard<ShardRoute>,
    pub(crate) gathers: Gathers,
    pub(crate) waits: ReplicaWaits,
    pub(crate) tokens: TokenWaits,
    pub(crate) transactions: Transactions,
    pub(crate) scouts: Scouts,
    pub(crate) hot_keys: HotKeys,
    pub(crate) known_commits: KnownCommits,
    pub(crate) relay: Relay,
    pub(crate) reaches: Reaches,
    /// The route of every shard, including those of other workers.
    pub(crate) routes: BTreeMap<ShardId, Route>,
}

/// This node's requests for a shard of this worker.
#[derive(Debug, Default)]
pub(crate) struct ShardRoute {
    pub(crate) gateway: Gateway,
    pub(crate) stale: StaleReads,
    pub(crate) sent_scripts: SentScripts,
    /// The route last sent to the other workers.
    pub(crate) routed: Routed,
    /// The last observed leader, and whether commands executed here then.
    pub(crate) last_leader: (Option<NodeId>, bool),
    pub(crate) coordinator: Coordinator,
    /// The last long entry announced to gateways.
    pub(crate) long_entry: LongEntry,
}

/// The inputs of a `Route`, which is rebuilt when they change.
pub(crate) type Routed = (Option<NodeId>, Index);

/// The progress of a long entry, as last announced to gateways.
#[derive(Debug, Default)]
pub(crate) struct LongEntry {
    pub(crate) index: Index,
    pub(crate) at: Millis,
}
