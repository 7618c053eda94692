//! Tells publishing nodes what this worker's clients subscribe to.
//!
//! A link starts out carrying every message. If it carries many that nobody wants, or a publisher waits to
//! count nobody, each worker announces its topics, and the peer filters its feeds.
//!
//! A subscription with a new topic lifts the filter for a while, and is
//! confirmed once all workers of that peer know. Applications that subscribe for each request thus pay no
//! round trips. Many libraries do not await the confirmation, so the peer also sends what it has skipped
//! meanwhile. It reports its clock while it skips, so that an announcement can say since when.
//!
//! A peer may go on filtering after its link has broken here. It keeps what it skips until that is
//! acknowledged, and sends it on the next link (`feed/outgoing.rs`).

use super::Notifier;
use crate::clients::lifecycle::on_disconnected;
use crate::clients::replies::on_reply;
use crate::conn::Conn;
use crate::handlers::notifier;
use crate::host::SessionHost;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_node_context::stack::Stack;
use quorate_node_executor::read_set::listings::literal_prefix;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{ConnId, ReplyId, WorkerId};
use quorate_protocol::message::{Kind, Message};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::feed::Gap;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::topics::{self, Topic, Topics};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

/// Unwanted bytes per [`REPEAT_MS`] from which a peer is asked to filter. A long message always suffices.
const UNWANTED_BYTES: usize = 32 << 10;

/// How long a new topic lifts the filters, and how long a topic may outlast its subscribers.
const LINGER_MS: Millis = 5_000;

/// The pause before an announcement is repeated, or asked for again.
const REPEAT_MS: Millis = 1_000;

/// How long a subscription waits for a linked node to learn of it.
/// At the bound: the client is disconnected.
const CONFIRM_MS: Millis = 30_000;

#[derive(Default)]
pub(crate) struct Interest {
    /// The announced topics, each with the ticket that added it. Outdated while no peer filters.
    topics: BTreeMap<Topic, u64>,
    ticket: u64,
    /// The peers that filter, and the last ticket that each of their workers has confirmed.
    peers: BTreeMap<NodeId, Vec<u64>>,
    /// The last time that each of them has reported, and when that arrived.
    clocks: BTreeMap<NodeId, (Millis, Millis)>,
    /// Ascending by ticket.
    waiting: VecDeque<Waiting>,
    /// When the topics are next derived from the subscriptions, and when that last happened.
    refresh_at: Option<Millis>,
    repeated_at: Millis,
    /// Until when this worker wants every message.
    unfiltered_until: Millis,
    /// For each node, the start of the current period and the unwanted bytes in it.
    unwanted: BTreeMap<NodeId, (Millis, usize)>,
}

struct Waiting {
    ticket: u64,
    conn: ConnId,
    /// An empty reply ahead of the confirmation.
    reply_id: ReplyId,
    since: Millis,
}

impl Interest {
    pub(crate) fn deadline(&self) -> Option<Millis> {
        let repeat_at = self.waiting.front().map(|it| self.repeated_at.max(it.since) + REPEAT_MS);
        self.refresh_at.into_iter().chain(repeat_at).min()
    }

    pub(super) fn refresh_later(&mut self, now: Millis) {
        if !self.peers.is_empty() {
            self.refresh_at.get_or_insert(now + LINGER_MS);
        }
    }

    /// Returns a time on `node`'s clock that is earlier than `now`, allowing for drift.
    fn earlier_time(&self, node: NodeId, now: Millis) -> Millis {
        self.clocks.get(&node).map_or(0, |&(reported, arrived)| {
            reported.saturating_add(now).saturating_sub(arrived + now.abs_diff(arrived) / 8)
        })
    }

    fn confirmed(&self) -> u64 {
        self.peers.values().flatten().copied().fold(self.ticket, u64::min)
    }
}

impl Notifier<'_> {
    /// Announces a client's new subscriptions, and holds back its next reply until they are known.
    pub(super) fn announce_subscriptions(&mut self, conn: &mut Conn, kind: Kind, names: &[&[u8]]) {
        let (interest, now) = (&self.notifications.interest, self.turn.now.mono);
        let (is_filtered, confirmed) = (!interest.peers.is_empty(), interest.confirmed());
        let is_known = |topic| interest.topics.get(&topic).is_some_and(|it| *it <= confirmed);
        if is_filtered
            && names.iter().all(|name| is_known(self.topic(kind, name, [conn.selected.inside])))
        {
            return;
        }
        let must_wait = is_filtered && !is_known(topics::EVERYTHING);
        let interest = &mut self.notifications.interest;
        interest.unfiltered_until = now + LINGER_MS;
        interest.refresh_later(now);
        if !must_wait {
            return;
        }
        interest.ticket += 1;
        let ticket = interest.ticket;
        interest.topics.entry(topics::EVERYTHING).or_insert(ticket);
        // A cluster queues no subscription in a transaction.
        if !conn.in_exec && interest.confirmed() < ticket {
            interest.waiting.push_back(Waiting {
                ticket,
                conn: conn.id,
                reply_id: conn.output.reserve(0),
                since: self.turn.now.mono,
            });
        }
        let new = BTreeSet::from_iter(
            names.iter().map(|name| self.topic(kind, name, [conn.selected.inside])),
        );
        self.announce(None, Some(new.into_iter().collect()));
    }

    /// Has all workers announce their topics to a node that sends much that nobody wants.
    pub(super) fn on_unwanted(&mut self, from: NodeId, bytes: usize) {
        let (since, total) = self.notifications.interest.unwanted.entry(from).or_default();
        if self.turn.now.mono >= *since + REPEAT_MS {
            (*since, *total) = (self.turn.now.mono, 0);
        }
        let before = std::mem::replace(total, *total + bytes);
        if (before..*total).contains(&UNWANTED_BYTES.min(self.config.long_bytes)) {
            self.ask_to_filter(from);
        }
    }

    /// Has all workers announce their topics to `node`, unless they do so already.
    pub fn ask_to_filter(&mut self, node: NodeId) {
        if !self.notifications.interest.peers.contains_key(&node) {
            self.turn.broadcast(self.topology, &|| Message::Unwanted(node));
            self.start_filtering(node);
        }
    }

    pub fn on_feed_clock(&mut self, node: NodeId, time: Millis) {
        self.notifications.interest.clocks.insert(node, (time, self.turn.latest.mono));
    }

    pub fn start_filtering(&mut self, node: NodeId) {
        if self.links.is_up(node) && !self.notifications.interest.peers.contains_key(&node) {
            let has_changed = self.collect_topics();
            let interest = &mut self.notifications.interest;
            interest.peers.insert(node, vec![interest.ticket]);
            self.announce(Some(node).filter(|_| !has_changed), None);
        }
    }

    /// Derives the topics from the current subscriptions and rules. Returns whether they have changed.
    fn collect_topics(&mut self) -> bool {
        let pubsub = &self.notifications.pubsub;
        let mut topics = Vec::from_iter(
            pubsub.own().map(|(kind, name)| self.topic(kind, name, pubsub.databases(kind, name))),
        );
        let interest = &mut self.notifications.interest;
        if self.turn.now.mono < interest.unfiltered_until {
            topics.push(topics::EVERYTHING);
            interest.refresh_at = Some(self.turn.now.mono + LINGER_MS);
        }
        let old = std::mem::take(&mut interest.topics);
        interest.ticket += 1;
        interest.topics =
            topics.into_iter().map(|it| (it, *old.get(&it).unwrap_or(&interest.ticket))).collect();
        interest.topics != old
    }

    /// Not even the hash of a name under a residency rule is announced.
    fn topic(&self, kind: Kind, name: &[u8], databases: impl IntoIterator<Item = u8>) -> Topic {
        let is_strict = self.topology.cluster_map().is_some_and(|map| {
            map.strict_space_of_channel(name).is_some()
                || databases.into_iter().any(|it| map.strict_database(it).is_some())
        });
        match kind {
            _ if is_strict => topics::EVERYTHING,
            Kind::Pattern => topics::of_prefix(&literal_prefix(name)),
            Kind::Channel | Kind::Sharded => topics::of_channel(name),
        }
    }

    /// Sends the `added` topics or else all, to one filtering peer or else all.
    fn announce(&mut self, only: Option<NodeId>, added: Option<Vec<Topic>>) {
        let interest = &self.notifications.interest;
        let topics = Topics {
            worker: self.id,
            workers: self.config.workers,
            ticket: interest.ticket,
            since: 0,
            is_complete: added.is_none(),
            topics: added.unwrap_or_else(|| interest.topics.keys().copied().collect()),
        };
        for &node in interest.peers.keys().filter(|node| only.is_none_or(|it| it == **node)) {
            let since = interest.earlier_time(node, self.turn.now.mono);
            self.links.post(
                node,
                Address::Worker(0),
                &PeerMessage::Topics(Topics { since, ..topics.clone() }),
            );
        }
    }
}

/// Handles the confirmation of worker `by`, one of `of` workers at node `from`.
pub fn on_confirmed(
    worker: &mut Stack<impl SessionHost>,
    from: NodeId,
    (ticket, has_gap): (u64, bool),
    (by, of): (WorkerId, WorkerId),
) {
    if has_gap {
        disconnect_waiting(worker, ticket..=ticket);
    }
    if let Some(tickets) =
        worker.sessions.notifications.interest.peers.get_mut(&from).filter(|_| by < of)
    {
        tickets.resize(of.into(), tickets[0]);
        tickets[usize::from(by)] = ticket.max(tickets[usize::from(by)]);
        release(worker);
    }
}

pub fn on_peer_down(worker: &mut Stack<impl SessionHost>, node: NodeId) {
    let interest = &mut worker.sessions.notifications.interest;
    let confirmed = interest.peers.remove(&node).into_iter().flatten().min();
    interest.clocks.remove(&node);
    interest.unwanted.remove(&node);
    if let Some(confirmed) = confirmed {
        // Skipped messages are sent once, so they may have been lost with the link.
        disconnect_waiting(worker, confirmed.saturating_add(1)..=u64::MAX);
    }
    release(worker);
}

fn disconnect_waiting(worker: &mut Stack<impl SessionHost>, tickets: RangeInclusive<u64>) {
    let waiting = worker.sessions.notifications.interest.waiting.iter();
    let conns =
        BTreeSet::from_iter(waiting.filter(|it| tickets.contains(&it.ticket)).map(|it| it.conn));
    if !conns.is_empty() {
        super::feed::disconnect(worker, Gap::Anything, |conn| conns.contains(&conn.id));
    }
}

pub fn tick(worker: &mut Stack<impl SessionHost>) {
    let (interest, now) = (&mut worker.sessions.notifications.interest, worker.cx.turn.now.mono);
    if interest.deadline().is_none_or(|at| now < at) {
        return;
    }
    (interest.refresh_at, interest.repeated_at) = (None, now);
    let is_awaited = !interest.waiting.is_empty();
    while let Some(late) = worker
        .sessions
        .notifications
        .interest
        .waiting
        .pop_front_if(|it| now >= it.since + CONFIRM_MS)
    {
        if worker.sessions.clients.conn(late.conn).is_some() {
            let text = "a subscriber was disconnected because another node did not confirm its subscription";
            worker
                .cx
                .turn
                .effects
                .extend([Effect::Warning(text.into()), Effect::Close { conn: late.conn }]);
            on_disconnected(worker, late.conn);
        }
    }
    if notifier(worker).collect_topics() || is_awaited {
        notifier(worker).announce(None, None);
    }
}

fn release(worker: &mut Stack<impl SessionHost>) {
    let confirmed = worker.sessions.notifications.interest.confirmed();
    while let Some(known) =
        worker.sessions.notifications.interest.waiting.pop_front_if(|it| it.ticket <= confirmed)
    {
        on_reply(worker, known.conn, known.reply_id, Vec::new());
    }
}
