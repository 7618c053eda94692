//! Messages that clients receive without a request: pub/sub, keyspace events and the invalidations of
//! client-side caching.

pub mod awaited_commits;
mod early_events;
pub mod events;
pub mod feed;
pub mod interest;
pub mod pubsub;
pub mod sentinel_events;
pub mod subscribers;
pub mod tracking;

use crate::clients::Clients;
use crate::notify::subscribers::Surveys;
use quorate_base::budget::Account;
use quorate_cluster::config::Config;
use quorate_node_context::events::Events;
use quorate_node_context::links::Links;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;
use quorate_node_replica::shards::Shards;
use quorate_protocol::ids::WorkerId;

/// The subscriptions of a worker's clients, and the notifications that wait to be sent.
#[derive(Default)]
pub struct Notifications {
    pub pubsub: pubsub::PubSub,
    pub tracking: tracking::Tracking,
    pub(crate) interest: interest::Interest,
    pub(crate) outgoing: feed::outgoing::Outgoing,
    pub(crate) incoming: feed::incoming::Incoming,
    pub(crate) holding: feed::holding::Holding,
    awaited_commits: awaited_commits::AwaitedCommits,
    early_events: early_events::EarlyEvents,
    /// Which shards of the default space this node led when the cluster port last had subscribers.
    pub(crate) led_shards: Option<Vec<bool>>,
}

/// Manages subscriptions and key tracking, and announces them to other workers and nodes.
pub struct Notifier<'a> {
    pub(crate) id: WorkerId,
    pub(crate) config: &'a Config,
    pub(crate) memory: &'a Account,
    pub(crate) topology: &'a Topology,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) links: &'a mut Links,
    pub(crate) clients: &'a mut Clients,
    pub(crate) notifications: &'a mut Notifications,
    pub(crate) events: &'a mut Events,
    pub(crate) surveys: &'a mut Surveys,
}
