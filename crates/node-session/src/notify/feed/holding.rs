//! Holds a feed's messages until those that they follow in other feeds are delivered.
//!
//! [`Item::After`] names those (`node-context/src/message_order.rs`). Each feed is delivered by one worker of
//! this node, which the others ask about its progress. That worker in turn asks the sender, whose filter may
//! have skipped the awaited message. The feed of a node that has stopped or was given up is not awaited.

use super::{deliver, own_feed, report_gap};
use crate::host::{HasSessions, SessionHost};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{Audience, Message};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::feed::order::{FeedId, OrderKind, OrderMessage, Position, Positions};
use quorate_protocol::peer::feed::{Gap, Item, SKIPPED};
use quorate_protocol::peer::message::PeerMessage;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// How long it holds one.
/// At the bound: subscribers are disconnected, and all is delivered.
const HELD_MS: Millis = 30_000;

/// How often a question about a feed's progress is repeated.
const ASK_AGAIN_MS: Millis = 100;

#[derive(Default)]
pub(crate) struct Holding {
    /// What the next wanted message of each sending worker must follow.
    predecessors: BTreeMap<(NodeId, WorkerId), Positions>,
    /// No queue is empty.
    queues: BTreeMap<(NodeId, WorkerId), VecDeque<Held>>,
    bytes: usize,
    /// The answers of other workers and of senders.
    reported: Positions,
    /// The awaited positions, and when to ask for them again.
    retry_at: BTreeMap<Position, Millis>,
    askers: BTreeSet<(WorkerId, Position)>,
}

struct Held {
    position: Position,
    predecessors: Positions,
    item: Arc<Item>,
    audience: Audience,
    since: Millis,
}

impl Holding {
    pub(crate) fn deadline(&self) -> Option<Millis> {
        self.retry_at.values().copied().min()
    }

    /// Handles [`Item::After`].
    pub(super) fn require(&mut self, feed: FeedId, positions: &[Position]) {
        let known = self.predecessors.entry((feed.node, feed.worker)).or_default();
        known.extend(positions.iter().copied());
    }

    /// Returns the number of a feed's first held item.
    fn first_held(&self, feed: FeedId) -> Option<u64> {
        let mut held = self.queues.get(&(feed.node, feed.worker))?.iter().map(|it| it.position);
        Some(held.find(|it| it.feed == feed && it.number != SKIPPED)?.number)
    }
}

/// Holds an item unless it may be delivered now. Returns whether it did. Only a message has predecessors.
#[inline]
pub(super) fn hold(
    worker: &mut Stack<impl HasSessions>,
    position: Position,
    is_message: bool,
    item: impl FnOnce() -> (Arc<Item>, Audience),
) -> bool {
    let (sender, mut predecessors) =
        ((position.feed.node, position.feed.worker), Positions::default());
    let holding = &mut worker.sessions.notifications.holding;
    if is_message && let Some(all) = holding.predecessors.remove(&sender) {
        predecessors.extend(all.iter().filter(|it| delivered(worker, *it) < it.number));
    }
    let holding = &mut worker.sessions.notifications.holding;
    if predecessors.is_empty() && !holding.queues.contains_key(&sender) {
        return false;
    }
    let ((item, audience), since) = (item(), worker.cx.turn.now.mono);
    holding.bytes += item.bytes();
    let held = Held { position, predecessors, item, audience, since };
    holding.queues.entry(sender).or_default().push_back(held);
    true
}

/// Delivers what has become due, at the end of a turn, and asks for the rest.
#[inline]
pub(super) fn release(worker: &mut Stack<impl SessionHost>) {
    let (holding, now) = (&worker.sessions.notifications.holding, worker.cx.turn.now.mono);
    if holding.queues.is_empty() && holding.askers.is_empty() {
        return;
    }
    let is_late = |queue: &VecDeque<Held>| queue[0].since + HELD_MS <= now;
    let gives_up =
        holding.bytes > worker.cx.config.limits.feed_bytes || holding.queues.values().any(is_late);
    if gives_up {
        report_gap(worker, Gap::Anything, Millis::MAX);
    }
    while let Some(held) = pop_due(worker, gives_up) {
        deliver(worker, &held.item, held.audience);
    }
    for (asker, position) in std::mem::take(&mut worker.sessions.notifications.holding.askers) {
        let number = delivered(worker, position);
        if number < position.number {
            worker.sessions.notifications.holding.askers.insert((asker, position));
        } else {
            let reached = OrderMessage::one(OrderKind::Reached, Position { number, ..position });
            worker.cx.turn.send(asker, Message::FeedOrder(reached));
        }
    }
    ask(worker);
}

fn pop_due(worker: &mut Stack<impl HasSessions>, gives_up: bool) -> Option<Held> {
    let is_due =
        |held: &Held| held.predecessors.iter().all(|it| delivered(worker, it) >= it.number);
    let mut queues = worker.sessions.notifications.holding.queues.iter();
    let sender = *queues.find(|(_, queue)| gives_up || is_due(&queue[0]))?.0;
    let holding = &mut worker.sessions.notifications.holding;
    let queue = holding.queues.get_mut(&sender)?;
    let held = queue.pop_front()?;
    if queue.is_empty() {
        holding.queues.remove(&sender);
    }
    holding.bytes -= held.item.bytes();
    Some(held)
}

fn ask(worker: &mut Stack<impl HasSessions>) {
    let (holding, now) = (&worker.sessions.notifications.holding, worker.cx.turn.now.mono);
    let awaited = holding.queues.values().flat_map(|queue| queue[0].predecessors.iter());
    let awaited = awaited.chain(holding.askers.iter().map(|(_, position)| *position));
    let awaited = BTreeSet::from_iter(awaited.filter(|it| delivered(worker, *it) < it.number));
    let (cx, retry_at) = (&mut worker.cx, &mut worker.sessions.notifications.holding.retry_at);
    retry_at.retain(|position, again_at| now < *again_at && awaited.contains(position));
    for position in awaited {
        if retry_at.contains_key(&position) {
            continue;
        }
        retry_at.insert(position, now + ASK_AGAIN_MS);
        let (feed, question) = (position.feed, OrderMessage::one(OrderKind::Await, position));
        match deliverer(cx, feed) {
            other if other != cx.id => cx.turn.send(other, Message::FeedOrder(question)),
            // A node has no link to itself, and needs none: its own feed is merely held.
            _ => cx.links.post(
                feed.node,
                Address::wrapping(feed.worker),
                &PeerMessage::FeedOrder(question),
            ),
        }
    }
}

/// Returns the worker of this node that delivers a feed.
fn deliverer(cx: &Context, feed: FeedId) -> WorkerId {
    let is_own = feed.node == cx.links.node;
    let address =
        if is_own { Address::wrapping(feed.worker) } else { Address::of_feeds(feed.node) };
    address.worker(cx.config.workers).expect("these addresses wrap around")
}

/// Returns how far the feed of an `awaited` position is known to be delivered.
fn delivered(worker: &Stack<impl HasSessions>, awaited: Position) -> u64 {
    let (cx, notifications, feed) = (&worker.cx, &worker.sessions.notifications, awaited.feed);
    let reported = notifications.holding.reported.number_of(feed);
    let arrived = if deliverer(cx, feed) != cx.id {
        return reported;
    } else if feed == own_feed(cx) {
        notifications.outgoing.last()
    } else if cx.links.is_up(feed.node) || notifications.incoming.is_awaited(feed.node) {
        notifications.incoming.last_of(feed).max(reported)
    } else {
        awaited.number
    };
    notifications.holding.first_held(feed).map_or(arrived, |number| arrived.min(number - 1))
}

/// Handles a message from another node.
pub fn on_peer_message(worker: &mut Stack<impl HasSessions>, from: NodeId, message: OrderMessage) {
    let (cx, notifications) = (&mut worker.cx, &mut worker.sessions.notifications);
    match message.kind {
        OrderKind::Follows => cx.message_order.on_peer_requests(message.positions),
        OrderKind::Published => {
            cx.message_order.on_peer_answers(&mut cx.turn, &cx.topology, &message);
        }
        OrderKind::Reached => notifications.holding.reported.extend(message.positions),
        OrderKind::Await => {
            for Position { feed, .. } in message.positions {
                // An earlier process sends nothing more.
                let number = if feed == own_feed(cx) {
                    notifications.outgoing.sent_to(from)
                } else {
                    u64::MAX
                };
                let reached = OrderMessage::one(OrderKind::Reached, Position { feed, number });
                let address = Address::of_feeds(cx.links.node);
                cx.links.post_in_order(from, address, PeerMessage::FeedOrder(reached));
            }
        }
    }
}

/// Handles a message from another worker.
pub fn on_message(worker: &mut Stack<impl HasSessions>, from: WorkerId, message: OrderMessage) {
    let holding = &mut worker.sessions.notifications.holding;
    match message.kind {
        OrderKind::Follows | OrderKind::Published => worker.cx.message_order.on_shared(&message),
        OrderKind::Reached => holding.reported.extend(message.positions),
        OrderKind::Await => {
            holding.askers.extend(message.positions.into_iter().map(|it| (from, it)));
        }
    }
}
