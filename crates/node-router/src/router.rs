//! The state of the router layer.

use crate::coordinator::Scouts;
use crate::coordinator::hot_keys::HotKeys;
use crate::coordinator::known_commits::KnownCommits;
use crate::coordinator::queue::Coordinator;
use crate::departures::Departures;
use crate::fanout::Gathers;
use crate::gateway::Gateway;
use crate::gateway::sent_scripts::SentScripts;
use crate::script_reach::{Reach, Reaches};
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
    pub(crate) departures: Departures,
    /// Messages about shards that this worker has not heard of yet.
    pub(crate) early: Vec<Message>,
    /// Redirected requests for shards that this node does not know yet, with their deadlines.
    pub(crate) unroutable: Vec<(Millis, ShardId, (Origin, Proto, Body))>,
    pub(crate) transactions: Transactions,
    pub(crate) scouts: Scouts,
    pub(crate) hot_keys: HotKeys,
    pub(crate) known_commits: KnownCommits,
    pub(crate) relay: Relay,
    pub(crate) reaches: Reaches,
    /// The route of every shard, including those of other workers.
    pub(crate) routes: BTreeMap<ShardId, Route>,
}

impl Router {
    /// Returns when a transaction next needs a tick.
    #[inline]
    pub fn deadline(&self) -> Option<Millis> {
        let limit = self.transactions.due.first().map(|&(at, _)| at);
        limit.into_iter().chain(self.transactions.replan_deadline()).min()
    }

    /// Returns when the requests for a shard next need a tick.
    #[inline]
    pub fn shard_deadline(&self, shard: ShardId, now: Millis) -> Option<Millis> {
        let route = &self.shards[shard];
        // Bounded reads are handled at the end of a turn, so another tick within it would spin.
        let stale = route.stale.deadline(&route.gateway).map(|at| at.max(now + 1));
        [route.gateway.deadline(), route.coordinator.deadline(), stale].into_iter().flatten().min()
    }

    /// Whether this node has unanswered requests for a shard.
    #[inline]
    pub fn has_requests(&self, shard: ShardId) -> bool {
        self.shards[shard].gateway.has_requests()
    }

    /// Whether a bounded read has waited for the entries up to `applied`.
    #[inline]
    pub fn has_reads_up_to(&self, shard: ShardId, applied: Index) -> bool {
        self.shards[shard].stale.may_resume(applied)
    }

    /// Whether a shard's coordinator has requests for a new batch.
    #[inline]
    pub fn has_batch_to_start(&self, shard: ShardId) -> bool {
        self.shards[shard].coordinator.is_due()
    }

    /// Whether a shard's requests go to this node.
    pub fn sends_to(&self, shard: ShardId, node: NodeId) -> bool {
        self.shards[shard].gateway.is_aimed_at(node)
    }

    /// Extends the timeouts of a shard's requests, because its leader is making progress.
    pub fn on_progress(&mut self, shard: ShardId, now: Millis) {
        self.shards[shard].gateway.goes_on(now);
    }

    /// Counts this node's clients that are blocked on one of this worker's shards.
    pub fn blocked_clients(&self) -> usize {
        self.shards.values().map(|shard| shard.gateway.blocked_clients()).sum()
    }

    /// Returns the routes of all shards, including those of other workers.
    pub fn routes(&self) -> &BTreeMap<ShardId, Route> {
        &self.routes
    }

    pub fn on_route(&mut self, shard: ShardId, route: Route) {
        self.routes.insert(shard, route);
    }

    /// Whether some key is contended, so that its transactions should meet at one coordinator.
    pub fn has_hot_keys(&self, now: Millis) -> bool {
        !self.hot_keys.is_empty(now)
    }

    /// Returns which keys a script has used so far, if it has run.
    pub fn reach_of(&self, script: u64) -> Option<Reach> {
        self.reaches.0.get(&script).copied()
    }

    pub fn note_reach(&mut self, script: u64, reach: Reach) {
        self.reaches.note(script, reach);
    }

    /// Drops the state of a shard that no longer exists.
    pub fn forget_shard(&mut self, shard: ShardId) {
        self.shards.reset(shard);
    }

    /// Panics unless the state is consistent. Call it between turns.
    pub fn check_invariants(&self) {
        self.transactions.check_invariants();
        self.shards.values().for_each(|shard| shard.gateway.check_invariants());
    }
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
    pub(crate) last_leader: (Option<NodeId>, bool),
    pub coordinator: Coordinator,
    /// The last long entry announced to gateways.
    pub(crate) long_entry: LongEntry,
}

/// The inputs of a `Route`, which is rebuilt when they change.
pub(crate) type Routed = (Option<NodeId>, Index);

/// The progress of a long entry, as last announced to gateways.
#[derive(Debug, Default)]
pub struct LongEntry {
    pub(crate) index: Index,
    pub(crate) at: Millis,
}
