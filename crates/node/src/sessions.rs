//! The state of the session layer.

use crate::clients::databases::DatabaseUse;
use crate::clients::registry::Clients;
use crate::clients::swap::SwapProgress;
use crate::clients::tokens::TokenWaits;
use crate::clients::wait::ReplicaWaits;
use crate::notify::Notifications;
use crate::notify::subscribers::Surveys;
use crate::users::confirmations::Confirmations;
use crate::users::fetch::UserFetch;
use quorate_base::Millis;
use quorate_node_context::context::Context;
use quorate_protocol::ids::ConnId;
use std::collections::BTreeSet;

/// A worker's clients.
pub(crate) struct Sessions {
    pub(crate) clients: Clients,
    pub(crate) notifications: Notifications,
    pub(crate) databases: DatabaseUse,
    pub(crate) swaps: SwapProgress,
    pub(crate) surveys: Surveys,
    pub(crate) waits: ReplicaWaits,
    pub(crate) tokens: TokenWaits,
    /// When to route the returned requests of clients again.
    pub(crate) pipeline_retries: BTreeSet<(Millis, ConnId)>,
    pub(crate) user_fetch: UserFetch,
    /// The last change of the users that this node has seen; kept by worker 0.
    pub(crate) user_change: Option<Confirmations>,
    /// Scratch buffer for key names with their database prefix.
    pub(crate) names: Vec<u8>,
}

impl Sessions {
    pub(crate) fn new(cx: &Context) -> Self {
        Self {
            clients: Clients::new(cx.id, &cx.config),
            notifications: Notifications::default(),
            databases: DatabaseUse::default(),
            swaps: SwapProgress::default(),
            surveys: Surveys::default(),
            waits: ReplicaWaits::default(),
            tokens: TokenWaits::default(),
            pipeline_retries: BTreeSet::new(),
            user_fetch: UserFetch::new(&cx.config),
            user_change: None,
            names: Vec::new(),
        }
    }
}
