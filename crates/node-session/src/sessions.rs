//! The state of the session layer.

use crate::clients::Clients;
use crate::clients::outage::Outage;
use crate::databases::DatabaseUse;
use crate::databases::swap::SwapProgress;
use crate::draining::Drains;
use crate::notify::Notifications;
use crate::notify::subscribers::Surveys;
use crate::routing::staleness::Announcements;
use crate::tokens::TokenWaits;
use crate::users::confirmations::Confirmations;
use crate::users::fetch::UserFetch;
use crate::wait::ReplicaWaits;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_cluster::config::Config;
use quorate_node_context::context::Context;
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::SwapReady;
use std::collections::BTreeSet;

/// A worker's clients.
pub struct Sessions {
    pub clients: Clients,
    pub notifications: Notifications,
    pub(crate) databases: DatabaseUse,
    pub(crate) swaps: SwapProgress,
    pub(crate) surveys: Surveys,
    pub(crate) waits: ReplicaWaits,
    pub(crate) tokens: TokenWaits,
    /// When to route the returned requests of clients again.
    pub(crate) pipeline_retries: BTreeSet<(Millis, ConnId)>,
    pub(crate) user_fetch: UserFetch,
    pub(crate) drains: Drains,
    /// The last change of the users that this node has seen; kept by worker 0.
    pub user_change: Option<Confirmations>,
    /// Scratch buffer for key names with their database prefix.
    pub(crate) names: Vec<u8>,
    pub(crate) outage: Outage,
    pub(crate) announcements: Announcements,
}

impl Sessions {
    pub fn new(cx: &Context) -> Self {
        Self {
            clients: Clients::new(&cx.config),
            notifications: Notifications::default(),
            databases: DatabaseUse::default(),
            swaps: SwapProgress::default(),
            surveys: Surveys::default(),
            waits: ReplicaWaits::default(),
            tokens: TokenWaits::default(),
            pipeline_retries: BTreeSet::new(),
            user_fetch: UserFetch::new(&cx.config),
            user_change: None,
            drains: Drains::default(),
            announcements: Announcements::default(),
            outage: Outage::default(),
            names: Vec::new(),
        }
    }

    /// Returns when a wait for other nodes next needs a tick.
    #[inline]
    pub fn cluster_deadline(&self, cx: &Context) -> Option<Millis> {
        [
            self.notifications.tracking.deadline(),
            self.swaps.deadline(&cx.swapping),
            self.pipeline_retries.first().map(|&(at, _)| at),
            self.surveys.deadline(),
            self.drains.deadline(),
            self.waits.deadline(),
            self.tokens.deadline(),
            self.outage.deadline(),
            self.notifications.outgoing.deadline(),
            self.notifications.incoming.deadline(),
            self.notifications.holding.deadline(),
            self.notifications.interest.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    pub fn on_worker_started(&mut self, cx: &Context) {
        self.user_fetch.on_worker_started(cx.config.workers, cx.turn.now.mono);
    }

    /// Notes that a peer has sent its cluster map.
    pub fn on_peer_map(&mut self) {
        self.user_fetch.on_peer_map();
    }

    /// Counts the clients that are blocked in `WAIT`.
    pub fn waiting_clients(&self) -> usize {
        self.waits.clients().filter(|it| self.clients.conn(*it).is_some()).count()
    }

    /// Notes that a node has stopped using the databases of a `SWAPDB`.
    pub fn on_swap_ready(&mut self, cx: &Context, node: NodeId, ready: SwapReady) {
        self.swaps.on_ready(&cx.swapping, node, ready);
    }

    /// Lets the clients continue on a standalone node that has become a cluster.
    pub fn on_converted(&mut self, config: &Config) {
        self.user_fetch = UserFetch::new(config);
        self.clients.end_pause();
    }

    /// Panics unless the state is consistent. Call it between turns.
    pub fn check_invariants(&self) {
        self.clients.check_invariants();
    }
}
