//! Carries messages and keyspace events to other nodes. A subscriber gets all of them, or is disconnected.
//!
//! Each worker numbers what it publishes, and keeps it until every peer has acknowledged it
//! (`outgoing.rs`). One worker of each peer drops duplicates, and notices when a feed breaks off
//! (`incoming.rs`). A message that follows one in another feed waits for it (`holding.rs`).
//!
//! | a gap arises when | it is noticed by |
//! |---|---|
//! | the sender drops an item that a peer lacks | the sender, which sends [`Item::Gap`] in its place |
//! | a leader steps down with uncommitted events | the same |
//! | a node learns too late that events are enabled | the one that answered the change (`node-control/src/rollout/late_nodes.rs`), or else that node itself |
//! | a process ends without [`Item::End`] | its peers, when it stays away, restarts or is removed |
//! | a removed node accepts messages until it learns of its removal | that node, which tells a member before it exits (`server/src/membership/removal.rs`) |

mod filter;
pub mod holding;
pub(crate) mod incoming;
pub(crate) mod outgoing;

use crate::clients::departure;
use crate::conn::Conn;
use crate::handlers::notifier;
use crate::host::{HasSessions, SessionHost};
use crate::notify::events::show_events;
use crate::notify::pubsub::publish_here;
use crate::notify::sentinel_events;
use crate::notify::tracking::handler::on_redirected;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::ports::Port;
use quorate_cluster::status::ProcessAbout;
use quorate_node_context::context::Context;
use quorate_node_context::message_order::Publisher;
use quorate_node_context::stack::Stack;
use quorate_protocol::event::Effect;
use quorate_protocol::message::{Audience, Message};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::feed::order::{FeedId, Position};
use quorate_protocol::peer::feed::{Gap, Item, Numbered, SKIPPED, no_earlier_than};
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::topics::{self, Topics};
use std::sync::Arc;

/// What a client may publish while a peer is far behind, so that heavy publishers do not starve it.
/// At the bound: its `PUBLISH` waits.
const ALLOWANCE_BYTES: usize = 64 << 10;

/// Counts a client's message against its allowance.
pub fn charge(worker: &Stack<impl HasSessions>, conn: &mut Conn, bytes: usize) {
    let is_congested = worker.sessions.notifications.outgoing.is_congested();
    conn.congested_bytes = if is_congested { conn.congested_bytes + bytes } else { 0 };
}

pub(crate) fn exceeds_allowance(conn: &Conn, args: &[&[u8]]) -> bool {
    conn.congested_bytes + args.iter().map(|it| it.len()).sum::<usize>() > ALLOWANCE_BYTES
}

/// Publishes a message on all nodes. `sources` returns the prefixes of the spaces from which it derives.
pub fn publish_message(
    worker: &mut Stack<impl SessionHost>,
    publisher: Publisher,
    (sharded, channel, payload): (bool, &[u8], &[u8]),
    sources: impl Fn() -> Vec<Vec<u8>>,
    after: &[(ShardId, Index)],
) {
    let item = || Item::Message {
        sharded,
        channel: channel.to_vec(),
        payload: payload.to_vec(),
        sources: sources(),
    };
    let (feed, is_ordered) = (own_feed(&worker.cx), worker.cx.topology.in_cluster());
    let predecessors = worker.cx.message_order.take_predecessors(feed, publisher);
    if !predecessors.is_empty() {
        worker.sessions.notifications.holding.require(feed, &predecessors);
        publish(worker, || Item::After(predecessors));
    }
    publish(worker, item);
    let position = Position { feed, number: worker.sessions.notifications.outgoing.last() };
    if is_ordered {
        worker.cx.message_order.on_published(position, publisher);
    }
    // A client that subscribes while the message is held must not get it.
    let audience =
        Audience { subscribed_by: worker.cx.turn.now.mono, was_skipped: true, ..Audience::ALL };
    if worker.sessions.notifications.pubsub.concerned(sharded, channel).next().is_some()
        && !holding::hold(worker, position, true, || (Arc::new(item()), audience))
    {
        publish_here(worker, (sharded, channel, payload), Audience::ALL, after);
    }
}

/// Publishes committed keyspace events on all nodes.
pub(crate) fn publish_events(worker: &mut Stack<impl SessionHost>, events: &[(Vec<u8>, Vec<u8>)]) {
    publish(worker, || Item::Events(events.to_vec()));
    let position = Position {
        feed: own_feed(&worker.cx),
        number: worker.sessions.notifications.outgoing.last(),
    };
    if !holding::hold(worker, position, false, || {
        (Arc::new(Item::Events(events.to_vec())), Audience::ALL)
    }) {
        show_events(worker, events, Audience::ALL);
    }
}

fn own_feed(cx: &Context) -> FeedId {
    FeedId { process: cx.metrics.started.wall_us, node: cx.links.node, worker: cx.id }
}

/// Sends an item to the other nodes that may want it.
pub(crate) fn publish(worker: &mut Stack<impl HasSessions>, item: impl FnOnce() -> Item) {
    if worker.cx.topology.in_cluster() {
        worker.sessions.notifications.outgoing.push(&mut worker.cx, item());
    }
}

/// Sends what is due at the end of a turn.
#[inline]
pub fn flush(worker: &mut Stack<impl SessionHost>) {
    if let Some(gap) = worker.cx.events.take_gap() {
        report_gap_everywhere(worker, gap);
    }
    holding::release(worker);
    let notifications = &mut worker.sessions.notifications;
    if notifications.outgoing.flush(&mut worker.cx) {
        worker.sessions.clients.release_held();
    }
    for ((node, to), number) in notifications.incoming.take_receipts(worker.cx.turn.now.mono) {
        worker.cx.links.post(node, Address::Worker(to), &PeerMessage::FeedReceived(number));
    }
}

/// Ends the feed of a stopping worker that has nothing left to publish.
pub fn end(worker: &mut Stack<impl HasSessions>) {
    if worker.cx.events.is_empty() && !worker.sessions.notifications.outgoing.has_ended() {
        let workers = worker.cx.config.workers;
        worker.sessions.notifications.outgoing.end_filters(&mut worker.cx);
        publish(worker, || Item::End(workers));
    }
}

/// Whether all reachable peers have the whole feed.
pub fn is_delivered(worker: &Stack<impl HasSessions>) -> bool {
    worker.sessions.notifications.outgoing.is_delivered(&worker.cx.links)
}

/// Whether all members, reachable or not, have acknowledged the end of the feed.
pub fn is_complete_everywhere(worker: &Stack<impl HasSessions>) -> bool {
    worker.sessions.notifications.outgoing.is_complete_everywhere()
}

pub fn on_received(worker: &mut Stack<impl HasSessions>, from: NodeId, number: u64) {
    worker.sessions.notifications.outgoing.on_received(worker.cx.turn.now.mono, from, number);
}

/// Applies and confirms the topics of a peer's worker.
pub fn on_topics(worker: &mut Stack<impl HasSessions>, from: NodeId, topics: &Topics) {
    let cx = &mut worker.cx;
    let has_gap = worker.sessions.notifications.outgoing.on_topics(cx, from, topics);
    let known = PeerMessage::KnowsTopics {
        ticket: topics.ticket,
        has_gap,
        by: cx.id,
        of: cx.config.workers,
    };
    cx.links.post(from, Address::Worker(topics.worker), &known);
}

/// Whether `node` may have subscribers for a message.
pub fn may_want(worker: &Stack<impl HasSessions>, node: NodeId, channel: &[u8]) -> bool {
    worker.sessions.notifications.outgoing.may_want(node, topics::of_message(channel))
}

pub fn on_item(worker: &mut Stack<impl SessionHost>, from: NodeId, numbered: &Numbered) {
    let now = worker.cx.turn.latest.mono;
    let was_skipped = numbered.number == SKIPPED;
    if !was_skipped && !worker.sessions.notifications.incoming.accept(now, from, numbered) {
        return;
    }
    let subscribed_by = match numbered.age_ms {
        0 => Millis::MAX,
        // When it would have arrived, rounded up.
        age_ms if was_skipped => (now + 1).saturating_sub(age_ms),
        age_ms => no_earlier_than(now, age_ms),
    };
    let audience = Audience { subscribed_by, was_skipped, ..Audience::ALL };
    let feed = FeedId { process: numbered.feed, node: from, worker: numbered.worker };
    let accept = |worker: &mut Stack<_>, is_message, audience| {
        let position = Position { feed, number: numbered.number };
        if !holding::hold(worker, position, is_message, || (numbered.item.clone(), audience)) {
            deliver(worker, &numbered.item, audience);
        }
    };
    match &*numbered.item {
        Item::Message { sharded, channel, .. } => {
            if worker.sessions.notifications.pubsub.concerned(*sharded, channel).next().is_none() {
                return notifier(worker).on_unwanted(from, numbered.item.bytes());
            }
            accept(worker, true, audience);
        }
        Item::Events(_) => {
            // All events have one topic, so the filter can tell whether they are wanted.
            notifier(worker).on_unwanted(from, numbered.item.bytes());
            accept(worker, false, audience);
        }
        Item::After(positions) => worker.sessions.notifications.holding.require(feed, positions),
        Item::Gap(gap) => on_remote_gap(worker, from, *gap, numbered.age_ms),
        Item::Invalidation(client, what) => {
            worker
                .cx
                .turn
                .broadcast(&worker.cx.topology, &|| Message::Redirected(*client, what.clone()));
            on_redirected(worker, *client, what);
        }
        Item::End(_) | Item::Withheld => {}
    }
}

/// Gives a message or events to this node's subscribers.
fn deliver(worker: &mut Stack<impl SessionHost>, item: &Item, audience: Audience) {
    match item {
        Item::Message { sharded, channel, payload, .. } => {
            publish_here(worker, (*sharded, channel, payload), audience, &[]);
        }
        Item::Events(events) => show_events(worker, events, audience),
        other => unreachable!("{other:?} is not for subscribers"),
    }
}

fn delivers_feeds_of(cx: &Context, node: NodeId) -> bool {
    Address::of_feeds(node).worker(cx.config.workers) == Some(cx.id)
}

/// Handles a peer's description of itself.
pub fn on_process(worker: &mut Stack<impl SessionHost>, node: NodeId, process: &ProcessAbout) {
    let cx = &worker.cx;
    if !delivers_feeds_of(cx, node) {
        return;
    }
    if worker.sessions.notifications.incoming.on_process(node, process) {
        let is_older = process.started_us < cx.metrics.started.wall_us;
        on_remote_gap(worker, node, Gap::Anything, if is_older { process.uptime_ms } else { 0 });
    }
}

pub fn on_peer_up(worker: &mut Stack<impl HasSessions>, node: NodeId) {
    worker.sessions.notifications.outgoing.rewind(node);
}

pub fn on_peer_down(worker: &mut Stack<impl HasSessions>, node: NodeId) {
    worker.sessions.notifications.incoming.on_down(worker.cx.turn.latest.mono, node);
}

/// Gives up on the feeds of nodes that stay away.
pub(crate) fn check_absent(worker: &mut Stack<impl SessionHost>) {
    let (cx, incoming) = (&worker.cx, &mut worker.sessions.notifications.incoming);
    let peers = cx.links.nodes.iter().filter(|node| **node != cx.links.node);
    peers.filter(|node| delivers_feeds_of(cx, **node)).for_each(|node| incoming.expect(*node));
    if let Some(subscribed_by) = incoming.give_up(cx.turn.now.mono, &cx.links.nodes) {
        report_gap(worker, Gap::Anything, subscribed_by);
    }
}

/// Reports a gap in another node's feed, unless it ended before this process started.
fn on_remote_gap(worker: &mut Stack<impl SessionHost>, node: NodeId, gap: Gap, age_ms: Millis) {
    if worker.sessions.notifications.incoming.was_down(node)
        || no_earlier_than(worker.cx.turn.latest.mono, age_ms) > worker.cx.metrics.started.mono
    {
        report_gap(worker, gap, Millis::MAX);
    }
}

/// Disconnects the subscribers that a gap concerns, on all nodes.
pub fn report_gap_everywhere(worker: &mut Stack<impl SessionHost>, gap: Gap) {
    publish(worker, || Item::Gap(gap));
    report_gap(worker, gap, Millis::MAX);
}

pub(crate) fn report_gap(worker: &mut Stack<impl SessionHost>, gap: Gap, subscribed_by: Millis) {
    worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::Gap(gap, subscribed_by));
    on_gap(worker, gap, subscribed_by);
}

/// Disconnects this worker's subscribers that a gap concerns.
pub fn on_gap(worker: &mut Stack<impl SessionHost>, gap: Gap, subscribed_by: Millis) {
    disconnect(worker, gap, |conn| conn.subscribed_at <= subscribed_by);
}

pub(crate) fn disconnect(
    worker: &mut Stack<impl SessionHost>,
    gap: Gap,
    which: impl Fn(&Conn) -> bool,
) {
    let clients = &worker.sessions.clients;
    let ids = clients.ids(|it| !clients.settings.ignores_gaps && which(it) && may_miss(it, gap));
    if !ids.is_empty() {
        let text =
            format!("subscribers that may have missed messages were disconnected: {}", ids.len());
        worker.cx.turn.effects.push(Effect::Notice(text));
    }
    ids.into_iter().for_each(|id| _ = departure::close_after_replies(worker, id));
}

pub(crate) fn may_miss(conn: &Conn, gap: Gap) -> bool {
    const EVENTS: &[u8] = b"__key";
    let [channels, patterns, sharded] = &conn.subscriptions;
    let may_match_events = |pattern: &Vec<u8>| {
        let literal = pattern.iter().take_while(|byte| !b"*?[\\".contains(byte));
        literal.zip(EVENTS).all(|(one, other)| one == other)
    };
    match gap {
        _ if conn.port == Port::Sentinel => false,
        Gap::Events => {
            channels.iter().any(|it| it.starts_with(EVENTS))
                || patterns.iter().any(may_match_events)
        }
        Gap::Anything => {
            !sharded.is_empty()
                || channels.iter().chain(patterns).any(|it| it != sentinel_events::SWITCH_MASTER)
        }
    }
}
