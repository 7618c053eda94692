//! The state of the session layer.

use crate::clients::Clients;
use crate::databases::DatabaseUse;
use crate::databases::swap::SwapProgress;
use crate::notify::Notifications;
use crate::notify::subscribers::Surveys;
use crate::tokens::TokenWaits;
use crate::users::confirmations::Confirmations;
use crate::users::fetch::UserFetch;
use crate::wait::ReplicaWaits;
use quorate_base::Millis;
use quorate_node_context::context::Context;
use quorate_protocol::ids::ConnId;
use std::collections::BTreeSet;

/// A worker's clients.
pub struct Sessions {
    pub clients: Clients,
    pub notifications: Notifications,
    pub(crate) databases: DatabaseUse,
    pub swaps: SwapProgress,
    pub surveys: Surveys,
    pub waits: ReplicaWaits,
    pub tokens: TokenWaits,
    /// When to route the returned requests of clients again.
    pub pipeline_retries: BTreeSet<(Millis, ConnId)>,
    pub user_fetch: UserFetch,
    /// The last change of the users that this node has seen; kept by worker 0.
    pub user_change: Option<Confirmations>,
    /// Scratch buffer for key names with their database prefix.
    pub(crate) names: Vec<u8>,
}

impl Sessions {
    pub fn new(cx: &Context) -> Self {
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
