//! The state of the router layer.

use crate::coordinator::Scouts;
use crate::coordinator::hot_keys::HotKeys;
use crate::coordinator::known_commits::KnownCommits;
use crate::coordinator::queue::Coordinator;
use crate::departures::Departures;
use crate::fanout::Gathers;
use crate::gateway::Gateway;
use crate::gateway::sent_scripts::SentScripts;
use crate::script_reach::Reaches;
use crate::stale_reads::StaleReads;
use crate::stale_reads::execution::Relay;
use crate::transactions::driver::Transactions;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};
use quorate_node_context::per_shard::PerShard;
use quorate_protocol::message::{Message, Route};
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::Origin;
use quorate_resp::Proto;
use std::collections::BTreeMap;

/// The requests of a worker's clients that are on their way to shards.
#[derive(Default)]
pub struct Router {
    pub shards: PerShard<ShardRoute>,
    pub(crate) gathers: Gathers,
    pub departures: Departures,
    /// Messages about shards that this worker has not heard of yet.
    pub(crate) early: Vec<Message>,
    /// Redirected requests for shards that this node does not know yet, with their deadlines.
    pub(crate) unroutable: Vec<(Millis, ShardId, (Origin, Proto, Body))>,
    pub transactions: Transactions,
    pub(crate) scouts: Scouts,
    pub hot_keys: HotKeys,
    pub(crate) known_commits: KnownCommits,
    pub(crate) relay: Relay,
    pub reaches: Reaches,
    /// The route of every shard, including those of other workers.
    pub routes: BTreeMap<ShardId, Route>,
}

/// This node's requests for a shard of this worker.
#[derive(Debug, Default)]
pub struct ShardRoute {
    pub gateway: Gateway,
    pub stale: StaleReads,
    pub(crate) sent_scripts: SentScripts,
    /// The route last sent to the other workers.
    pub(crate) routed: Routed,
    /// The last observed leader, and whether commands executed here then.
    pub last_leader: (Option<NodeId>, bool),
    pub coordinator: Coordinator,
    /// The last long entry announced to gateways.
    pub long_entry: LongEntry,
}

/// The inputs of a `Route`, which is rebuilt when they change.
pub(crate) type Routed = (Option<NodeId>, Index);

/// The progress of a long entry, as last announced to gateways.
#[derive(Debug, Default)]
pub struct LongEntry {
    pub index: Index,
    pub at: Millis,
}
