//! Records who subscribes to keyspace events, and announces it to other workers and nodes.

use crate::notify::Notifier;
use crate::notify::listeners::{ADDRESSES_MAX, EVENT_CHANNELS};
use quorate_base::ids::NodeId;
use quorate_cluster::Feature;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{Kind, Listening, Message};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use std::collections::BTreeSet;

impl Notifier<'_> {
    /// Records a subscription or its end, if it concerns keyspace events.
    pub(crate) fn note_listener(&mut self, peer: &str, kind: Kind, name: &[u8], on: bool) {
        if !self.topology.in_cluster() || !name.starts_with(EVENT_CHANNELS) {
            return;
        }
        let all = &mut self.notifications.listeners.own.subscriptions;
        let address = address_of(peer);
        if on && all.len() >= ADDRESSES_MAX && !all.contains_key(address) {
            return;
        }
        let names = all.entry(address.to_vec()).or_default();
        let count = names.entry(subscription(kind, name)).or_default();
        *count = if on { *count + 1 } else { count.saturating_sub(1) };
        names.retain(|_, count| *count > 0);
        if names.is_empty() {
            all.remove(address);
        }
        self.announce_listeners();
    }

    /// Records that a client has fetched the slot map.
    pub fn note_map_reader(&mut self, peer: &str) {
        self.notifications.listeners.seeds.note(address_of(peer), None);
        let readers = &mut self.notifications.listeners.own.readers;
        if readers.len() < ADDRESSES_MAX && readers.insert(address_of(peer).to_vec()) {
            self.announce_listeners();
        }
    }

    fn announce_listeners(&mut self) {
        let (from, worker) = (self.links.node, self.id);
        let listening = self.notifications.listeners.own.clone();
        self.turn.broadcast(self.topology, &|| Message::Listening {
            from,
            worker,
            listening: listening.clone(),
        });
        for node in self.links.reachable().collect::<Vec<_>>() {
            self.announce_listeners_to(node);
        }
    }

    /// Sends this worker's complete subscription state to `node`.
    pub fn announce_listeners_to(&mut self, node: NodeId) {
        if self.topology.has(Feature::KeyspaceEvents) {
            let (worker, mut listening) = (self.id, self.notifications.listeners.own.clone());
            let (pubsub, fence) = (&self.notifications.pubsub, &self.links.fence);
            for names in listening.subscriptions.values_mut() {
                names.retain(|name, _| {
                    let mut databases = [Kind::Channel, Kind::Pattern, Kind::Sharded]
                        .into_iter()
                        .flat_map(|kind| pubsub.databases(kind, &name[1..]));
                    databases.all(|it| fence.admits_database(node, it))
                });
            }
            let message = PeerMessage::Listening { worker, listening };
            self.links.post_in_order(node, Address::Worker(0), message);
        }
    }

    /// Stores another worker's subscription state.
    pub fn on_listening(&mut self, from: NodeId, worker: WorkerId, listening: Listening) {
        if self.id == 0 && from != self.links.node {
            self.turn.broadcast(self.topology, &|| Message::Listening {
                from,
                worker,
                listening: listening.clone(),
            });
        }
        let listeners = &mut self.notifications.listeners;
        let shows_this = self
            .topology
            .cluster_map()
            .is_some_and(|map| map.rule_index.are_alike(from, self.links.node));
        // The first announcement on a link lists earlier readers, which may have started anywhere.
        let is_news = listeners.others.contains_key(&(from, worker));
        for address in &listening.readers {
            listeners.seeds.note(address, (is_news && shows_this).then_some(from));
        }
        listeners.others.insert((from, worker), listening);
    }

    /// Drops the subscription state of a disconnected node.
    pub fn forget_listeners(&mut self, gone: NodeId) {
        self.notifications.listeners.others.retain(|(node, _), _| *node != gone);
    }

    /// Whether a client gets the events of other nodes' keys from these nodes.
    pub(crate) fn hears_elsewhere(&self, peer: &str, kind: Kind, name: &[u8]) -> bool {
        let address = address_of(peer);
        if !self.notifications.listeners.by_address
            || !self.notifications.listeners.own.subscriptions.contains_key(address)
        {
            return false;
        }
        let shards = self.shards.db.map().user_shards();
        let leader = |shard| self.routes.get(&shard)?.leader;
        let leaders: BTreeSet<NodeId> = shards.filter_map(leader).collect();
        let nodes = (self.links.node, &leaders);
        self.notifications.listeners.are_everywhere(address, &subscription(kind, name), nodes)
    }
}

/// The address of a peer without its port.
pub(crate) fn address_of(peer: &str) -> &[u8] {
    peer.rsplit_once(':').map_or(peer, |(address, _)| address).as_bytes()
}

/// Encodes a channel or pattern subscription as a map key.
fn subscription(kind: Kind, name: &[u8]) -> Vec<u8> {
    [&[kind as u8], name].concat()
}
