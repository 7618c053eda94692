//! The sending end of a worker's feed.

use super::filter::{Filter, Forgotten};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_base::mutation::{self, Mutation};
use quorate_node_context::context::Context;
use quorate_node_context::links::Links;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::feed::{Gap, Item, Numbered, SKIPPED};
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::topics::{Topic, Topics};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// How long they are kept.
/// At the bound: they are dropped, and the subscribers that lack them are disconnected.
const KEPT_MS: Millis = 30_000;

/// Unacknowledged bytes of a worker's messages and events on one link.
/// At the bound: further ones wait.
pub(super) const WINDOW_BYTES: u64 = 16 << 20;

/// How long publishers wait for a node that acknowledges nothing.
/// At the bound: they continue.
const STALL_MS: Millis = 3_000;

/// A peer is told of the items that its filter has skipped after this time or these bytes. For as long,
/// they are kept for subscriptions that the peer has yet to announce.
const SKIPPED_MS: Millis = 2_000;
const SKIPPED_BYTES: u64 = WINDOW_BYTES / 4;

/// How often a peer is told the time while its items are skipped.
const CLOCK_MS: Millis = 200;

/// How far an announcement reaches back, since it can overtake another worker's, and only the first is
/// answered with skipped items.
const OVERTAKING_MS: Millis = 100;

/// An item's number, and when it was published.
#[derive(Clone, Copy, Default)]
struct Place {
    number: u64,
    at: Millis,
}

/// How far a peer has the feed.
struct Cursor {
    sent: u64,
    /// The last item that the peer was told of. Those up to `sent` were skipped.
    announced: u64,
    /// The latest skipped items.
    skipped: VecDeque<(Place, Arc<Item>)>,
    forgotten: Forgotten,
    clock_due_at: Millis,
    received: u64,
    /// The last item that is older than the link.
    before_link: u64,
    /// When it last acknowledged something, or had everything.
    progress_at: Millis,
}

#[derive(Default)]
pub(crate) struct Outgoing {
    kept: VecDeque<(Place, Arc<Item>)>,
    /// The last item that is no longer kept.
    dropped: Place,
    last: u64,
    /// The last number when the turn began.
    flushed: u64,
    cursors: BTreeMap<NodeId, Cursor>,
    filters: BTreeMap<NodeId, Filter>,
    /// When the peers are told of skipped items.
    tell_at: Option<Millis>,
    /// A reachable peer may have more to be sent, or acknowledged items may be dropped.
    has_work: bool,
    has_ended: bool,
    /// Until when publishers wait for a slow peer.
    congested_until: Option<Millis>,
    was_congested: bool,
}

impl Outgoing {
    pub(super) fn push(&mut self, cx: &mut Context, item: Item) {
        let idle = self.cursors.values_mut().filter(|it| it.received == self.last);
        idle.for_each(|it| it.progress_at = cx.turn.now.mono);
        self.last += item.bytes() as u64;
        self.has_ended = matches!(item, Item::End(_));
        self.kept.push_back((Place { number: self.last, at: cx.turn.latest.mono }, Arc::new(item)));
        self.send(cx);
    }

    /// Ends a turn. Returns whether waiting publishers may continue.
    #[inline]
    pub(super) fn flush(&mut self, cx: &mut Context) -> bool {
        // Commands read no clock, so only now is it known how late they have published.
        let flushed = std::mem::replace(&mut self.flushed, self.last);
        let new = self.kept.iter_mut().rev().take_while(|it| it.0.number > flushed);
        new.for_each(|it| it.0.at = cx.turn.latest.mono);
        if flushed < self.last {
            for cursor in self.cursors.values_mut() {
                let new = cursor.skipped.iter_mut().rev().take_while(|it| it.0.number > flushed);
                new.for_each(|it| it.0.at = cx.turn.latest.mono);
            }
        }
        if self.has_work || self.deadline().is_some_and(|at| at <= cx.turn.now.mono) {
            self.send(cx);
        }
        !self.is_congested() && std::mem::take(&mut self.was_congested)
    }

    pub(crate) fn is_congested(&self) -> bool {
        self.congested_until.is_some()
    }

    pub(crate) fn deadline(&self) -> Option<Millis> {
        let expiry = self.kept.front().map(|it| (it.0.at + KEPT_MS).next_multiple_of(1_000));
        self.congested_until.or(expiry).into_iter().chain(self.tell_at).min()
    }

    /// Sends the unacknowledged items again, on a new link.
    pub(super) fn rewind(&mut self, node: NodeId) {
        if let Some(cursor) = self.cursors.get_mut(&node)
            && !mutation::active(Mutation::ForgetPublished)
        {
            (cursor.sent, cursor.announced, cursor.before_link) =
                (cursor.received, cursor.received, self.last);
            cursor.skipped.clear();
            (cursor.forgotten, cursor.clock_due_at) = (Forgotten::default(), 0);
        }
        self.filters.remove(&node);
        self.has_work = true;
    }

    /// Applies a peer's topics, and sends the skipped items that it turns out to want. Returns whether
    /// some of those are gone.
    pub(super) fn on_topics(&mut self, cx: &mut Context, node: NodeId, topics: &Topics) -> bool {
        let filter = self.filters.entry(node).or_default();
        filter.apply(topics);
        let Some(cursor) = self.cursors.get_mut(&node) else { return false };
        // Otherwise a new link could bring a new subscriber what was skipped before it came.
        cursor.tell_skipped(cx, node);
        cursor.skipped.retain(|(place, item)| {
            let is_wanted = item.topics().is_some_and(|it| filter.passes(it));
            if is_wanted && place.at + OVERTAKING_MS >= topics.since {
                post(cx, node, SKIPPED, cx.turn.latest.mono.saturating_sub(place.at), item.clone());
            } else if is_wanted {
                cursor.forgotten.note(item, place.at);
            }
            !is_wanted
        });
        cursor.forgotten.concerns(topics)
    }

    /// Confirms all future subscriptions, which an ended feed has nothing for.
    pub(super) fn end_filters(&self, cx: &mut Context) {
        let known = PeerMessage::KnowsTopics {
            ticket: u64::MAX,
            has_gap: false,
            by: cx.id,
            of: cx.config.workers,
        };
        for (node, filter) in &self.filters {
            filter.workers().for_each(|to| {
                cx.links.post(*node, Address::Worker(to), &known);
            });
        }
    }

    pub(super) fn may_want(&self, node: NodeId, topics: [Topic; 3]) -> bool {
        self.filters.get(&node).is_none_or(|it| it.passes(topics))
    }

    pub(super) fn on_received(&mut self, now: Millis, node: NodeId, number: u64) {
        self.cursors.entry(node).and_modify(|it| {
            (it.received, it.progress_at) = (number.clamp(it.received, it.sent), now);
        });
        self.has_work = true;
    }

    /// Returns the number of the last item.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Returns up to which number the items were sent to a node, or skipped.
    pub(super) fn sent_to(&self, node: NodeId) -> u64 {
        self.cursors.get(&node).map_or(0, |cursor| cursor.sent)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(super) fn is_delivered(&self, links: &Links) -> bool {
        self.cursors.iter().all(|(node, it)| it.received == self.last || !links.is_up(*node))
    }

    pub(super) fn is_complete_everywhere(&self) -> bool {
        self.has_ended && self.cursors.values().all(|it| it.received == self.last)
    }

    fn send(&mut self, cx: &mut Context) {
        self.has_work = false;
        self.cursors.retain(|node, _| cx.links.nodes.binary_search(node).is_ok());
        for at in 0..cx.links.nodes.len() {
            let node = cx.links.nodes[at];
            if node != cx.links.node {
                self.send_to(cx, node);
            }
        }
        if self.tell_at.take_if(|at| *at <= cx.turn.now.mono).is_some() {
            for (node, cursor) in &mut self.cursors {
                cursor.tell_skipped(cx, *node);
                cursor.forget_skipped(cx.turn.now.mono);
                cursor.skipped.shrink_to(2 * cursor.skipped.len());
                if !cursor.skipped.is_empty() {
                    self.tell_at = Some(cx.turn.now.mono + SKIPPED_MS);
                }
            }
            self.filters.retain(|node, _| cx.links.is_up(*node));
        }
        let kept_bytes_max = cx.config.limits.feed_bytes as u64;
        let slow = self.cursors.values().filter(|it| {
            self.last - it.received > kept_bytes_max / 2 && it.received >= self.dropped.number
        });
        self.congested_until =
            slow.map(|it| it.progress_at + STALL_MS).max().filter(|at| *at > cx.turn.now.mono);
        self.was_congested |= self.is_congested();
        let received = self.cursors.values().map(|it| it.received).min().unwrap_or(self.last);
        let is_over = |(it, _): &mut (Place, _)| {
            it.number <= received
                || self.last - it.number > kept_bytes_max
                || it.at + KEPT_MS <= cx.turn.now.mono
        };
        while let Some((place, _)) = self.kept.pop_front_if(is_over) {
            self.dropped = place;
        }
        self.kept.shrink_to(4 * self.kept.len().max(256));
    }

    fn send_to(&mut self, cx: &mut Context, node: NodeId) {
        let cursor = self.cursors.entry(node).or_insert(Cursor {
            sent: 0,
            announced: 0,
            skipped: VecDeque::new(),
            forgotten: Forgotten::default(),
            clock_due_at: 0,
            received: 0,
            before_link: self.flushed,
            progress_at: cx.turn.now.mono,
        });
        if !cx.links.is_up(node) || cursor.sent == self.last {
            return;
        }
        let gap = (cursor.sent < self.dropped.number)
            .then(|| (self.dropped, Arc::new(Item::Gap(Gap::Anything))));
        let first = self.kept.partition_point(|it| it.0.number <= cursor.sent);
        for (Place { number, at }, item) in gap.iter().chain(self.kept.range(first..)).cloned() {
            if cursor.sent - cursor.received >= WINDOW_BYTES {
                return;
            }
            cursor.sent = number;
            if self
                .filters
                .get(&node)
                .is_some_and(|filter| item.topics().is_some_and(|it| !filter.passes(it)))
            {
                self.tell_at.get_or_insert(cx.turn.now.mono + SKIPPED_MS);
                if cx.turn.now.mono >= cursor.clock_due_at {
                    cursor.clock_due_at = cx.turn.now.mono + CLOCK_MS;
                    cx.links.post(
                        node,
                        Address::Worker(0),
                        &PeerMessage::FeedClock(cx.turn.now.mono),
                    );
                }
                cursor.skipped.push_back((Place { number, at }, item));
                cursor.forget_skipped(cx.turn.now.mono);
                if number - cursor.announced >= SKIPPED_BYTES {
                    cursor.tell_skipped(cx, node);
                }
                continue;
            }
            cursor.announced = number;
            let is_new = number > self.flushed;
            let age_ms = if is_new || number > cursor.before_link {
                0
            } else {
                cx.turn.latest.mono.saturating_sub(at)
            };
            post(cx, node, number, age_ms, item);
        }
    }
}

impl Cursor {
    fn forget_skipped(&mut self, now: Millis) {
        let is_over = |(it, _): &mut (Place, _)| {
            self.sent - it.number > SKIPPED_BYTES || it.at + SKIPPED_MS <= now
        };
        while let Some((place, item)) = self.skipped.pop_front_if(is_over) {
            self.forgotten.note(&item, place.at);
        }
    }

    fn tell_skipped(&mut self, cx: &mut Context, node: NodeId) {
        if std::mem::replace(&mut self.announced, self.sent) < self.sent {
            post(cx, node, self.sent, 0, Arc::new(Item::Withheld));
        }
    }
}

fn post(cx: &mut Context, node: NodeId, number: u64, age_ms: Millis, item: Arc<Item>) {
    let numbered =
        Numbered { worker: cx.id, feed: super::own_feed(cx).process, number, age_ms, item };
    cx.links.post_in_order(node, Address::of_feeds(cx.links.node), PeerMessage::Feed(numbered));
}
