//! Tells each publishing worker which earlier messages its next one must follow.
//!
//! A connection's `PUBLISH` leaves in its own worker's feed, and the messages of its scripts and transactions
//! in the feeds of their leaders. So feed positions travel ahead of requests and answers, on the same paths,
//! and the publisher puts them into its feed. Receivers then restore the order
//! (`node-session/src/notify/feed/holding.rs`), and no publisher waits.
//!
//! Positions are kept per worker, not per connection. A message may thus follow more than it has to, but
//! only messages that were published before it.

use crate::links::Links;
use crate::topology::Topology;
use crate::turn::Turn;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_protocol::message::Message;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::feed::order::{FeedId, OrderKind, OrderMessage, Position, Positions};
use quorate_protocol::peer::message::PeerMessage;
use std::collections::{BTreeMap, BTreeSet};

/// The pairs of link and shard for which a worker remembers the positions that it has sent.
/// At the bound: it forgets them, and sends all positions again.
const PATHS_MAX: usize = 1 << 16;

/// A link's session and a shard. Messages on one path stay in order.
type Path = (u64, ShardId);

/// What has called `PUBLISH`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Publisher {
    /// A connection of this worker.
    Client,
    /// A script or transaction that has executed here.
    Request,
}

#[derive(Debug, Default)]
pub struct MessageOrder {
    /// How far this node's clients have published, with the `version` of each feed's last change.
    published: Positions,
    changed_at: BTreeMap<FeedId, u64>,
    version: u64,
    /// The `version` that has preceded the requests on each path.
    sent_versions: BTreeMap<Path, u64>,
    /// What every later message must follow, and what only those of requests must.
    answered: Positions,
    requested: Positions,
    /// The last own message of each publisher, until the other workers are told.
    unshared_of_clients: Option<Position>,
    unshared_of_requests: Option<Position>,
    /// The last own message of a request, and the paths on which it has preceded the answers.
    last_of_requests: Option<Position>,
    answered_paths: BTreeSet<Path>,
}

impl MessageOrder {
    /// Takes the positions that the next message in the `own` feed must follow.
    #[inline]
    pub fn take_predecessors(&mut self, own: FeedId, publisher: Publisher) -> Vec<Position> {
        let mut all = std::mem::take(&mut self.answered);
        if publisher == Publisher::Request {
            all.extend(std::mem::take(&mut self.requested).iter());
        }
        all.iter().filter(|it| it.feed != own).collect()
    }

    #[inline]
    pub fn on_published(&mut self, position: Position, publisher: Publisher) {
        match publisher {
            Publisher::Client => self.unshared_of_clients = Some(position),
            Publisher::Request => {
                (self.unshared_of_requests, self.last_of_requests) =
                    (Some(position), Some(position));
                self.answered_paths.clear();
            }
        }
    }

    /// Whether a request has published here, and was answered without [`Self::share_before_replies`].
    #[inline]
    pub fn has_unshared_request(&self) -> bool {
        self.unshared_of_requests.is_some()
    }

    /// Precedes a script or transaction of a client that has published. Any worker may forward or execute it.
    pub fn share_before_request(&mut self, turn: &mut Turn, topology: &Topology) {
        self.share_before_replies(turn, topology);
        if let Some(position) = self.unshared_of_clients.take() {
            self.note_published(position);
            broadcast(turn, topology, &OrderMessage::one(OrderKind::Follows, position));
        }
    }

    /// Precedes the replies to this node's clients.
    #[inline]
    pub fn share_before_replies(&mut self, turn: &mut Turn, topology: &Topology) {
        if let Some(position) = self.unshared_of_requests.take() {
            self.note_published(position);
            broadcast(turn, topology, &OrderMessage::one(OrderKind::Published, position));
        }
    }

    /// Precedes a request to another node.
    #[inline]
    pub fn send_before_request(&mut self, links: &mut Links, node: NodeId, shard: ShardId) {
        if self.version == 0 {
            return;
        } else if self.sent_versions.len() >= PATHS_MAX {
            self.sent_versions.clear();
        }
        let Some(link) = links.session(node) else { return };
        let sent = self.sent_versions.insert((link, shard), self.version).unwrap_or(0);
        if sent < self.version {
            let is_new = |it: &Position| self.changed_at[&it.feed] > sent;
            let positions = self.published.iter().filter(is_new).collect();
            let message = OrderMessage { kind: OrderKind::Follows, positions };
            links.post_in_order(node, Address::Shard(shard), PeerMessage::FeedOrder(message));
        }
    }

    /// Precedes an answer to another node.
    #[inline]
    pub fn send_before_answer(&mut self, links: &mut Links, node: NodeId, shard: ShardId) {
        let Some(position) = self.last_of_requests else { return };
        if self.answered_paths.len() >= PATHS_MAX {
            self.answered_paths.clear();
        }
        if links.session(node).is_some_and(|link| self.answered_paths.insert((link, shard))) {
            let message = OrderMessage::one(OrderKind::Published, position);
            links.post_in_order(node, Address::Shard(shard), PeerMessage::FeedOrder(message));
        }
    }

    /// Handles [`OrderKind::Follows`] from a gateway.
    pub fn on_peer_requests(&mut self, positions: Vec<Position>) {
        self.requested.extend(positions);
    }

    /// Handles [`OrderKind::Published`] from a leader. The client may be at any worker.
    pub fn on_peer_answers(
        &mut self,
        turn: &mut Turn,
        topology: &Topology,
        message: &OrderMessage,
    ) {
        self.on_shared(message);
        broadcast(turn, topology, message);
    }

    /// Handles either kind from another worker of this node.
    pub fn on_shared(&mut self, message: &OrderMessage) {
        message.positions.iter().for_each(|position| self.note_published(*position));
        let is_answered = message.kind == OrderKind::Published;
        let predecessors = if is_answered { &mut self.answered } else { &mut self.requested };
        predecessors.extend(message.positions.iter().copied());
    }

    fn note_published(&mut self, position: Position) {
        if self.published.note(position) {
            self.version += 1;
            if self.changed_at.insert(position.feed, self.version).is_none() {
                self.changed_at.retain(|feed, _| self.published.number_of(*feed) > 0);
            }
        }
    }
}

fn broadcast(turn: &mut Turn, topology: &Topology, message: &OrderMessage) {
    turn.broadcast(topology, &|| Message::FeedOrder(message.clone()));
}
