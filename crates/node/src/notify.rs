//! Messages that clients receive without a request: pub/sub, keyspace events and the invalidations of
//! client-side caching.

pub(crate) mod events;
pub(crate) mod listeners;
pub(crate) mod pubsub;
pub(crate) mod sentinel_events;
pub(crate) mod subscribers;
pub(crate) mod tracking;

use crate::clients::registry::Clients;
use crate::notify::subscribers::Surveys;
use quorate_base::ShardId;
use quorate_cluster::config::Config;
use quorate_node_context::events::Events;
use quorate_node_context::links::Links;
use quorate_node_context::topology::Topology;
use quorate_node_context::turn::Turn;
use quorate_node_replica::shards::Shards;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::Route;
use std::collections::BTreeMap;

/// The subscriptions of a worker's clients, and the notifications that wait to be sent.
#[derive(Default)]
pub(crate) struct Notifications {
    pub(crate) pubsub: pubsub::PubSub,
    pub(crate) tracking: tracking::Tracking,
    pub(crate) listeners: listeners::Listeners,
}

/// Manages subscriptions and key tracking, and announces them to other workers and nodes.
pub(crate) struct Notifier<'a> {
    pub(crate) id: WorkerId,
    pub(crate) config: &'a Config,
    pub(crate) topology: &'a Topology,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) links: &'a mut Links,
    pub(crate) clients: &'a mut Clients,
    pub(crate) notifications: &'a mut Notifications,
    pub(crate) events: &'a mut Events,
    pub(crate) routes: &'a BTreeMap<ShardId, Route>,
    pub(crate) surveys: &'a mut Surveys,
}
