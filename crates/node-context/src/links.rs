//! A worker's links to the other nodes: their state and their outgoing messages.
//!
//! All messages to one node in a turn form one message batch, which is sent when the turn ends.
//! Messages posted while a link is down are dropped: a sender that needs a reply retries when the
//! link is back. Long messages are sent in pieces (`pieces.rs`).
//!
//! This module interprets only messages about links, and does not know where shards are.

pub mod fence;
pub mod pieces;
mod quiet;

use crate::links::fence::{Fence, Verdict};
use crate::links::pieces::LongMessages;
use crate::turn::Turn;
use quorate_base::ids::NodeId;
use quorate_base::mutation::ResidencyBug;
use quorate_base::{Millis, ShardId};
use quorate_cluster::config::Config;
use quorate_cluster::known::KnownMap;
use quorate_cluster::status::ProcessAbout;
use quorate_cluster::status::{PeerAbout, PeerFacts};
use quorate_protocol::event::Effect;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::peer;
use quorate_protocol::peer::eventual::EventualMessage;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::{Address, BUSY_MS};
use quorate_protocol::peer_session::keepalive_request;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The minimum interval between `Busy` warnings.
const SAID_MS: Millis = 100;

/// A worker's links to all other nodes.
#[derive(Debug, Default)]
pub struct Links {
    /// This node; 0 if it is standalone.
    pub node: NodeId,
    /// All nodes, ascending.
    pub nodes: Vec<NodeId>,
    /// This worker, to which pieces are acknowledged.
    worker: WorkerId,
    workers: WorkerId,
    /// Messages longer than this are sent in pieces.
    long_bytes: usize,
    links: BTreeMap<NodeId, Link>,
    /// The number of sessions since the process started.
    ever: u64,
    /// Some link has been refused, so that [`Links::is_turned_away`] must look at them.
    was_refused: bool,
    /// When this worker last sent a `Busy` warning.
    said_busy_at: Millis,
    long_work_until: Millis,
    /// The maximum of the links' round trips.
    farthest_ms: Millis,
    pub fence: Fence,
    /// This node's rank as Sentinel master, once it has stepped down.
    pub rank: Option<u64>,
}

/// The link to one node.
#[derive(Debug, Default)]
struct Link {
    /// A new number each time the link comes up; 0 while it is down.
    session: u64,
    /// The messages to send at the end of the turn.
    message_batch: Vec<u8>,
    long: LongMessages,
    watch: quiet::Watch,
    /// When it came up or went down, by the wall clock; 0 if it never did.
    since: Millis,
    /// The peer's description of itself.
    about: Option<PeerAbout>,
    /// The peer has rejected this process since the link was last up.
    is_refused: bool,
    /// `about` was received after the link last went down.
    is_introduced: bool,
    /// The last measured round trip. It outlasts the session, because failover depends on it.
    round_trip_ms: Option<Millis>,
}

impl Links {
    /// Creates a link, initially down, to each node in `config`. A standalone node has none.
    pub fn new(worker: WorkerId, config: &Config) -> Self {
        let mut links = Self {
            worker,
            workers: config.workers,
            long_bytes: config.long_bytes,
            ..Self::default()
        };
        if let Some(cluster) = &config.cluster {
            links.node = cluster.node;
            links.link(cluster.nodes.clone());
            if let Some(map) = &cluster.map {
                links.fence.follow(&Arc::new(KnownMap::new(Arc::new((**map).clone()))));
            }
        }
        links
    }

    /// Sets the list of nodes. Links to removed nodes remain while they are up.
    pub fn link(&mut self, nodes: Vec<NodeId>) {
        self.nodes = nodes;
        if !self.nodes.contains(&self.node) {
            // This node was removed. The runtime sees that too, and stops it.
            self.nodes.push(self.node);
            self.nodes.sort_unstable();
        }
        self.forget_removed();
        for node in self.nodes.iter().filter(|node| **node != self.node) {
            self.links.entry(*node).or_default();
        }
    }

    /// Drops the links of removed nodes, except live links, over which they learn of their removal.
    pub fn forget_removed(&mut self) {
        self.links.retain(|node, link| self.nodes.contains(node) || link.session != 0);
        self.update_farthest();
    }

    // --- link state --------------------------------------------------------------------------

    /// Marks a link as up at wall-clock time `now`. Returns false if the node is unknown.
    pub fn on_up(&mut self, node: NodeId, now: Millis) -> bool {
        let Some(link) = self.links.get_mut(&node) else { return false };
        self.ever += 1;
        link.is_refused = false;
        link.begin(self.ever, now);
        true
    }

    /// A node has refused a link. If it is linked anyway, the refusal came from a clone of it.
    pub fn on_turned_away(&mut self, by: NodeId) {
        if let Some(link) = self.links.get_mut(&by) {
            link.is_refused = link.session == 0;
            self.was_refused = true;
        }
    }

    /// Whether the cluster rejects this process. A majority that accepts it overrules a refusal, so
    /// that a clone of a stopped node cannot disable the others.
    pub fn is_turned_away(&self) -> bool {
        self.was_refused && self.links.values().any(|link| link.is_refused) && !self.has_quorum()
    }

    /// Marks a link as down and drops its queued messages. Returns false if the node is unknown.
    pub fn on_down(&mut self, node: NodeId, now: Millis) -> bool {
        let Some(link) = self.links.get_mut(&node) else { return false };
        link.begin(0, now);
        link.is_introduced = false;
        // This node may be the one that is cut off.
        self.watch_all();
        true
    }

    /// The session of the link to `node`, while it is up.
    pub fn session(&self, node: NodeId) -> Option<u64> {
        self.links.get(&node).map(|link| link.session).filter(|session| *session != 0)
    }

    pub fn is_up(&self, node: NodeId) -> bool {
        self.session(node).is_some()
    }

    /// Whether `node` is this one or has a link with it.
    pub fn reaches(&self, node: NodeId) -> bool {
        node == self.node || self.is_up(node)
    }

    /// Returns a reachable peer's process, once that has described itself.
    pub fn process(&self, node: NodeId) -> Option<&ProcessAbout> {
        let link = self.links.get(&node).filter(|link| link.is_introduced)?;
        Some(&link.about.as_ref()?.process)
    }

    /// Returns the reachable peers.
    pub fn reachable(&self) -> impl Iterator<Item = NodeId> {
        self.links.iter().filter(|(_, link)| link.session != 0).map(|(node, _)| *node)
    }

    /// Whether this node reaches a majority, itself included.
    pub fn has_quorum(&self) -> bool {
        self.reachable().count() + 1 > self.nodes.len() / 2
    }

    // --- peer information --------------------------------------------------------------------

    pub fn on_about(&mut self, node: NodeId, about: PeerAbout) {
        if let Some(link) = self.links.get_mut(&node) {
            (link.about, link.is_introduced) = (Some(about), true);
        }
    }

    pub fn on_round_trip(&mut self, node: NodeId, round_trip_ms: Millis) {
        if let Some(link) = self.links.get_mut(&node) {
            link.round_trip_ms = Some(round_trip_ms);
        }
        self.update_farthest();
    }

    /// Returns the last measured round trip to a node; 0 for this node.
    pub fn round_trip_ms(&self, node: NodeId) -> Option<Millis> {
        if node == self.node { Some(0) } else { self.links.get(&node)?.round_trip_ms }
    }

    /// Returns the longest round trip to any node, reachable or not.
    pub fn farthest_ms(&self) -> Millis {
        self.farthest_ms
    }

    fn update_farthest(&mut self) {
        let round_trips = self.links.values().filter_map(|link| link.round_trip_ms);
        self.farthest_ms = round_trips.max().unwrap_or(0);
    }

    /// Returns a node's latest description of itself.
    pub fn about(&self, node: NodeId) -> Option<&PeerAbout> {
        self.links.get(&node)?.about.as_ref()
    }

    /// Returns the status of each link. `started` is this node's start time.
    pub fn status(&self, started: Millis) -> Vec<PeerFacts> {
        let status = |(&node, link): (&NodeId, &Link)| PeerFacts {
            node,
            up: link.session != 0,
            since: if link.since == 0 { started } else { link.since },
            about: link.about.clone(),
        };
        self.links.iter().map(status).collect()
    }

    /// Returns the free disk space of the nodes that have reported it, with `own` for this node.
    pub fn disks_free(&self, own: Option<u64>) -> BTreeMap<NodeId, u64> {
        let free_at = |link: &Link| link.about.as_ref()?.disk_free_bytes;
        let others = self.links.iter().map(|(&node, link)| (node, free_at(link)));
        let all = others.chain([(self.node, own)]);
        all.filter_map(|(node, bytes)| Some((node, bytes?))).collect()
    }

    // --- sending -----------------------------------------------------------------------------

    /// Returns the part of a received message that residency rules allow this node to have.
    #[inline]
    pub fn accept(&mut self, address: Address, message: PeerMessage) -> Option<PeerMessage> {
        self.fence.filter(self.node, address, message)
    }

    /// Puts a message into this turn's message batch for `to`.
    pub fn post(&mut self, to: NodeId, address: Address, message: &PeerMessage) {
        let Some(link) = self.links.get_mut(&to).filter(|link| link.session != 0) else { return };
        if message.is_awaited() {
            link.watch.renew();
        }
        match self.fence.check(to, address, message) {
            Verdict::Pass => peer::put_message(&mut link.message_batch, address, message),
            Verdict::Replace(part) => peer::put_message(&mut link.message_batch, address, &part),
            Verdict::Drop => {}
        }
    }

    /// Sends a possibly long message, in order with earlier calls for the same receiver.
    pub fn post_in_order(&mut self, to: NodeId, address: Address, message: PeerMessage) {
        let receiver = if ResidencyBug::TrustReceiver.is_active() { self.node } else { to };
        if let Some(link) = self.links.get_mut(&to).filter(|link| link.session != 0)
            && let Some(message) = self.fence.filter(receiver, address, message)
        {
            if message.is_awaited() {
                link.watch.renew();
            }
            link.post_in_order(self.worker, self.long_bytes, address, message);
        }
    }

    /// Emits this turn's message batches.
    pub fn flush(&mut self, turn: &mut Turn) {
        for (&to, link) in &mut self.links {
            if let Some(interval_ms) = link.watch.take_change() {
                turn.effects.push(Effect::Peer {
                    to,
                    bytes: keepalive_request(self.worker, self.workers, interval_ms),
                });
            }
            if !link.message_batch.is_empty() {
                let bytes = std::mem::take(&mut link.message_batch);
                turn.effects.push(Effect::Peer { to, bytes });
            }
        }
    }

    // --- long work ---------------------------------------------------------------------------

    /// Warns the peers that this worker may be silent for a while. `led` are the shards that it leads.
    pub fn warn_of_silence(&mut self, now: Millis, led: impl Iterator<Item = Address>) {
        if now < self.said_busy_at + SAID_MS || self.node == 0 {
            return;
        }
        self.said_busy_at = now;
        // The first is for the link itself.
        let to: Vec<Address> = std::iter::once(Address::Worker(0)).chain(led).collect();
        for link in self.links.values_mut().filter(|link| link.session != 0) {
            for &to in &to {
                peer::put_message(&mut link.message_batch, to, &PeerMessage::Busy);
            }
        }
    }

    pub fn note_long_work(&mut self, now: Millis) {
        self.long_work_until = now + BUSY_MS;
    }

    /// Whether this worker has recently had a very large value or a long turn.
    pub fn has_long_work(&self, now: Millis) -> bool {
        now < self.long_work_until
    }
}

impl Link {
    fn begin(&mut self, session: u64, now: Millis) {
        (self.session, self.since) = (session, now);
        self.message_batch.clear();
        self.long = LongMessages::default();
        self.watch = quiet::Watch::default();
    }
}

impl Links {
    pub fn post_to_replica(&mut self, to: NodeId, shard: ShardId, message: EventualMessage) {
        self.post_in_order(to, Address::Shard(shard), PeerMessage::Eventual(message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links() -> Links {
        let mut links = Links { node: 1, long_bytes: 1 << 20, ..Links::default() };
        links.link(vec![1, 2, 3]);
        links
    }

    #[test]
    fn messages_are_dropped_when_the_link_is_down_or_breaks() {
        let (mut links, mut turn) = (links(), Turn::new(1));
        links.post(2, Address::Worker(0), &PeerMessage::Want);
        assert!(links.on_up(2, 5) && links.has_quorum());
        links.flush(&mut turn);
        assert!(turn.effects.is_empty());
        links.post(2, Address::Worker(0), &PeerMessage::Want);
        links.on_down(2, 6);
        links.on_up(2, 7);
        assert_eq!(links.session(2), Some(2), "each link has a number of its own");
        links.flush(&mut turn);
        assert!(turn.effects.is_empty());
        links.post(2, Address::Worker(0), &PeerMessage::Want);
        links.flush(&mut turn);
        assert!(matches!(&turn.effects[..], [Effect::Peer { to: 2, .. }]));
    }

    #[test]
    fn a_node_that_was_removed_keeps_its_link_until_it_breaks() {
        let mut links = links();
        links.on_up(3, 1);
        links.link(vec![1, 2]);
        assert!(links.is_up(3) && !links.nodes.contains(&3));
        links.on_down(3, 2);
        links.link(vec![1, 2]);
        assert!(!links.on_up(3, 3), "the node is unknown");
        links.link(vec![2]);
        assert_eq!(links.nodes, [1, 2], "a node that was removed still counts itself");
    }
}
