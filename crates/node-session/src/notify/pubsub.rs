//! Publish and subscribe.
//!
//! Every worker knows the other workers' subscriber counts, so PUBLISH counts receivers locally. A
//! subscription is announced before it is confirmed, and workers handle each other's messages
//! before client input. A message published after the confirmation therefore reaches the
//! subscriber.

use crate::clients::buffers::cut_off;
use crate::clients::memory;
use crate::conn::{Conn, Parked};
use crate::host::SessionHost;
use crate::notify::{Notifier, sentinel_events};
use crate::ports::SENTINEL_SUBSCRIPTIONS_MAX;
use crate::sessions::Sessions;
use quorate_base::budget::SharedBytes;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::config::Config;
use quorate_cluster::ports::Port;
use quorate_data::parse::glob;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_replica::shards::Shards;
use quorate_protocol::ids::{ConnId, Owner, WorkerId};
use quorate_protocol::message::Audience;
use quorate_protocol::message::{Kind, Message, Registration};
use quorate_resp::Proto;
use quorate_resp::Reply;
use std::collections::{BTreeMap, BTreeSet};

/// The copies of one message for a worker's subscribers.
/// At the bound: they share it, which costs each a system call.
const COPIED_BYTES_MAX: usize = 256 << 10;

/// A shorter message is no larger than its place in a queue.
const SHARED_BYTES_MIN: usize = 256;

/// The subscriptions of this node.
#[derive(Debug, Default)]
pub struct PubSub {
    names: [BTreeMap<Vec<u8>, Subscribers>; 3],
    /// Messages for a client that is executing a command, delivered after its reply.
    held: Vec<(ConnId, Published)>,
    /// This worker's subscriptions on the Sentinel port, which `names` omits.
    sentinel_subscriptions: usize,
}

/// A message on its way to a subscriber.
#[derive(Debug)]
pub struct Published {
    sharded: bool,
    /// The matching pattern, for a pattern subscription.
    pattern: Option<Vec<u8>>,
    end: End,
    /// The log entries that must commit first.
    after: Vec<(ShardId, Index)>,
}

/// The channel and the payload, with which every form of a message ends.
#[derive(Debug)]
enum End {
    Own(Vec<u8>, Vec<u8>),
    /// Both, as bulk strings.
    Shared(SharedBytes),
}

#[derive(Debug, Default)]
pub struct Subscribers {
    /// This worker's clients, and when they subscribed.
    here: Vec<(ConnId, Millis)>,
    pub elsewhere: BTreeMap<WorkerId, u32>,
    /// One bit for each database that a subscriber has been in. Their residency rules cover the name.
    databases: u16,
}

impl Subscribers {
    fn count(&self) -> usize {
        self.here.len() + self.elsewhere.values().map(|&n| n as usize).sum::<usize>()
    }
}

impl PubSub {
    /// Records another worker's subscriber count.
    pub fn register(&mut self, worker: WorkerId, registration: Registration) {
        let Registration { kind, name, subscribers, database } = registration;
        let names = &mut self.names[kind as usize];
        let entry = names.entry(name.clone()).or_default();
        entry.databases |= 1 << database;
        if subscribers == 0 {
            entry.elsewhere.remove(&worker);
        } else {
            entry.elsewhere.insert(worker, subscribers);
        }
        if entry.count() == 0 {
            names.remove(&name);
        }
    }

    fn change(
        &mut self,
        kind: Kind,
        name: &[u8],
        conn: &Conn,
        subscribed_at: Option<Millis>,
    ) -> Registration {
        let (conn, database) = (conn.id, conn.selected.inside);
        let names = &mut self.names[kind as usize];
        let entry = names.entry(name.to_vec()).or_default();
        entry.databases |= 1 << database;
        if let Some(at) = subscribed_at {
            entry.here.push((conn, at));
        } else {
            entry.here.retain(|it| it.0 != conn);
        }
        let subscribers = entry.here.len() as u32;
        if entry.count() == 0 {
            names.remove(name);
        }
        Registration { kind, name: name.to_vec(), subscribers, database }
    }

    /// The names that this worker's clients subscribe to.
    pub(super) fn own(&self) -> impl Iterator<Item = (Kind, &[u8])> {
        [Kind::Channel, Kind::Pattern, Kind::Sharded].into_iter().flat_map(|kind| {
            self.names[kind as usize]
                .iter()
                .filter(|(_, it)| !it.here.is_empty())
                .map(move |(name, _)| (kind, name.as_slice()))
        })
    }

    pub(crate) fn has_sentinel_subscribers(&self) -> bool {
        self.sentinel_subscriptions > 0
            || self.count(Kind::Channel, sentinel_events::SWITCH_MASTER) > 0
    }

    /// The names of a kind with their numbers of subscribers.
    pub(crate) fn all(&self, kind: Kind) -> impl Iterator<Item = (&[u8], usize)> {
        self.names[kind as usize].iter().map(|(name, s)| (name.as_slice(), s.count()))
    }

    pub(crate) fn count(&self, kind: Kind, name: &[u8]) -> usize {
        self.names[kind as usize].get(name).map_or(0, Subscribers::count)
    }

    /// Returns the databases whose connections have subscribed to a name.
    pub(crate) fn databases(&self, kind: Kind, name: &[u8]) -> impl Iterator<Item = u8> + use<> {
        let bits = self.names[kind as usize].get(name).map_or(0, |it| it.databases);
        (0..quorate_data::database::DATABASES).filter(move |it| bits >> it & 1 == 1)
    }

    /// Whether anybody listens to channels or patterns.
    pub(crate) fn has_listeners(&self) -> bool {
        self.names[Kind::Channel as usize].len() + self.names[Kind::Pattern as usize].len() > 0
    }

    /// How many channels and patterns have subscribers, for INFO.
    pub fn sizes(&self) -> [usize; 3] {
        [self.names[0].len(), self.names[1].len(), self.names[2].len()]
    }

    /// Every subscription that a message to `channel` concerns.
    pub fn concerned(
        &self,
        sharded: bool,
        channel: &[u8],
    ) -> impl Iterator<Item = (Option<&[u8]>, &Subscribers)> {
        let direct = if sharded { Kind::Sharded } else { Kind::Channel };
        let by_name = self.names[direct as usize].get(channel).map(|s| (None, s));
        let patterns = self.names[Kind::Pattern as usize]
            .iter()
            .filter(move |(pattern, _)| !sharded && glob(pattern, channel))
            .map(|(pattern, s)| (Some(pattern.as_slice()), s));
        by_name.into_iter().chain(patterns)
    }

    /// Returns the copies of a message that one of this worker's clients would get.
    pub(crate) fn copies_for(
        &self,
        client: ConnId,
        (sharded, channel, payload): (bool, &[u8], &[u8]),
    ) -> impl Iterator<Item = Published> {
        let subscriptions = self.concerned(sharded, channel);
        let own = subscriptions.filter(move |(_, all)| all.here.iter().any(|it| it.0 == client));
        own.map(move |(pattern, _)| Published {
            sharded,
            pattern: pattern.map(<[u8]>::to_vec),
            end: End::Own(channel.into(), payload.into()),
            after: Vec::new(),
        })
    }

    /// Replaces the messages that an executing client gets after its reply.
    pub(crate) fn replace_held(&mut self, client: ConnId, messages: Vec<Published>) {
        self.held.retain(|(to, _)| *to != client);
        self.held.extend(messages.into_iter().map(|message| (client, message)));
    }

    /// Takes those messages.
    pub(crate) fn take_held(&mut self, client: ConnId) -> Vec<Published> {
        self.held.extract_if(.., |(to, _)| *to == client).map(|(_, message)| message).collect()
    }

    /// How many clients of this node would get a message.
    pub fn receivers(&self, sharded: bool, channel: &[u8]) -> i64 {
        self.concerned(sharded, channel).map(|(_, subscribers)| subscribers.count() as i64).sum()
    }
}

const SUBSCRIBED: [&[u8]; 3] = [b"subscribe", b"psubscribe", b"ssubscribe"];
const UNSUBSCRIBED: [&[u8]; 3] = [b"unsubscribe", b"punsubscribe", b"sunsubscribe"];

/// The connection and every worker keep the name of a subscription.
fn cost(config: &Config, name: &[u8]) -> usize {
    memory::cost(name, usize::from(config.workers) + 1)
}

/// Counts the clients of this node that would get the message of a `PUBLISH` or `SPUBLISH`.
pub fn count_receivers(sessions: &Sessions, sharded: bool, args: &[&[u8]]) -> i64 {
    if is_forged(sessions, sharded, args[1], args[2]) {
        return 0;
    }
    sessions.notifications.pubsub.receivers(sharded, args[1])
}

/// Whether a published message imitates a Sentinel event. Nobody receives such a message.
pub fn is_forged(sessions: &Sessions, sharded: bool, channel: &[u8], payload: &[u8]) -> bool {
    !sharded && sentinel_events::is_event(channel, payload, &sessions.clients.settings.master_name)
}

/// Publishes to the subscribers of this node only, who get the message once the entries in `after` commit.
pub fn publish_here(
    worker: &mut Stack<impl SessionHost>,
    (sharded, channel, payload): (bool, &[u8], &[u8]),
    audience: Audience,
    after: &[(ShardId, Index)],
) {
    let concerned = worker.sessions.notifications.pubsub.concerned(sharded, channel);
    let workers: BTreeSet<WorkerId> =
        concerned.flat_map(|(_, s)| s.elsewhere.keys().copied()).collect();
    deliver(worker, (sharded, channel, payload), audience, after);
    for worker_id in workers {
        worker.sessions.notifications.awaited_commits.add(worker_id, after);
        let (channel, payload, after) = (channel.to_vec(), payload.to_vec(), after.to_vec());
        let message = Message::Publish { sharded, channel, payload, audience, after };
        worker.cx.turn.send(worker_id, message);
    }
}

/// Sends a message to the subscribers of this worker.
pub fn deliver(
    worker: &mut Stack<impl SessionHost>,
    (sharded, channel, payload): (bool, &[u8], &[u8]),
    audience: Audience,
    after: &[(ShardId, Index)],
) {
    let mut receivers = Vec::new();
    for (pattern, subscribers) in worker.sessions.notifications.pubsub.concerned(sharded, channel) {
        let pattern = pattern.map(<[u8]>::to_vec);
        let due = subscribers
            .here
            .iter()
            .filter(|it| !audience.was_skipped || it.1 <= audience.subscribed_by);
        receivers.extend(due.map(|&(conn, _)| (conn, pattern.clone())));
    }
    let bytes = channel.len() + payload.len();
    let is_shared =
        bytes >= SHARED_BYTES_MIN && bytes * (receivers.len().max(1) - 1) > COPIED_BYTES_MAX;
    let shared = is_shared.then(|| {
        let mut end = Vec::with_capacity(bytes + 64);
        write_end(&mut Reply::new(&mut end, Proto::Resp2), channel, payload);
        SharedBytes::new(&worker.cx.config.budget, end)
    });
    for (id, pattern) in receivers {
        let end =
            shared.clone().map_or_else(|| End::Own(channel.into(), payload.into()), End::Shared);
        let message = Published { sharded, pattern, end, after: after.to_vec() };
        // A client is not in the map while it executes.
        let Some(client) = worker.sessions.clients.connected.get_mut(&id) else {
            worker.sessions.notifications.pubsub.held.push((id, message));
            continue;
        };
        let conn = &mut client.conn;
        if audience.skips_cluster_port && conn.port == Port::Cluster {
            continue;
        }
        if conn.subscribed_at > audience.subscribed_by {
            // It only seems to predate the subscription if this machine's clock has stood still.
            if !worker.sessions.clients.settings.ignores_gaps {
                crate::clients::departure::close_after_replies(worker, id);
            }
        } else if conn.is_subscriber_full() {
            cut_off(worker, id, "that exceeds the limit for a subscriber");
        } else {
            push_message(&mut worker.replicas.shards, conn, message);
            let (now, resumed) = (worker.cx.turn.now.mono, &mut worker.sessions.clients.resumed);
            worker.sessions.clients.buffers.note(&worker.cx.settings.memory, conn, now, resumed);
            worker.sessions.clients.activate(id);
        }
    }
}

impl Notifier<'_> {
    /// Sends a Sentinel event to this worker's subscribers at `port`. On the main port, patterns are those of
    /// applications, which expect no such message.
    pub fn send_event(&mut self, port: Port, channel: &[u8], payload: &[u8]) {
        for id in self.clients.ids(|conn| conn.port == port && !conn.is_subscriber_full()) {
            let conn = &mut self.clients.connected.get_mut(&id).expect("it was just listed").conn;
            let [channels, patterns, _] = &conn.subscriptions;
            let patterns = patterns.iter().filter(|it| port == Port::Sentinel && glob(it, channel));
            let exact = channels.contains(channel).then_some(None);
            for pattern in Vec::from_iter(exact.into_iter().chain(patterns.cloned().map(Some))) {
                let end = End::Own(channel.into(), payload.into());
                let message = Published { sharded: false, pattern, end, after: Vec::new() };
                push_message(self.shards, conn, message);
            }
            self.clients.activate(id);
        }
    }

    pub fn subscribe(&mut self, conn: &mut Conn, kind: Kind, names: &[&[u8]]) {
        if conn.port == Port::Sentinel && conn.subscription_count() >= SENTINEL_SUBSCRIPTIONS_MAX {
            return conn.error("ERR This client has too many subscriptions for the Sentinel port");
        }
        if conn.subscription_count() == 0 {
            conn.subscribed_at = self.turn.now.mono;
        }
        let new = names.iter().filter(|name| !conn.subscriptions[kind as usize].contains(**name));
        let bytes = new.map(|name| cost(self.config, name)).sum();
        if let Err(text) = conn.charges().admit(self.memory, bytes) {
            return conn.error(text);
        }
        if conn.port != Port::Sentinel {
            self.announce_subscriptions(conn, kind, names);
        }
        for &name in names {
            if conn.subscriptions[kind as usize].insert(name.to_vec()) {
                conn.memory.subscriptions += cost(self.config, name);
                self.register(conn, kind, name, true);
            }
            confirm(conn, SUBSCRIBED[kind as usize], kind, Some(name));
        }
    }

    pub fn unsubscribe(&mut self, conn: &mut Conn, kind: Kind, names: &[&[u8]]) {
        let all: Vec<Vec<u8>>;
        let mut slices: Vec<&[u8]> = names.to_vec();
        if names.is_empty() {
            all = conn.subscriptions[kind as usize].iter().cloned().collect();
            slices = all.iter().map(Vec::as_slice).collect();
            if slices.is_empty() {
                confirm(conn, UNSUBSCRIBED[kind as usize], kind, None);
            }
        }
        for name in slices {
            if conn.subscriptions[kind as usize].remove(name) {
                conn.memory.subscriptions -= cost(self.config, name);
                self.register(conn, kind, name, false);
            }
            confirm(conn, UNSUBSCRIBED[kind as usize], kind, Some(name));
        }
    }

    /// Ends all subscriptions of a client without sending confirmations.
    pub fn unsubscribe_all(&mut self, conn: &mut Conn) {
        conn.memory.subscriptions = 0;
        for kind in [Kind::Channel, Kind::Pattern, Kind::Sharded] {
            for name in std::mem::take(&mut conn.subscriptions[kind as usize]) {
                self.register(conn, kind, &name, false);
            }
        }
    }

    /// Tells all workers of a subscription or its end. The Sentinel port has channels of its own.
    fn register(&mut self, conn: &Conn, kind: Kind, name: &[u8], subscribes: bool) {
        if conn.port == Port::Sentinel {
            let count = &mut self.notifications.pubsub.sentinel_subscriptions;
            *count = if subscribes { *count + 1 } else { *count - 1 };
        } else {
            if !subscribes {
                self.notifications.interest.refresh_later(self.turn.now.mono);
            }
            let registration = self.notifications.pubsub.change(
                kind,
                name,
                conn,
                subscribes.then_some(self.turn.now.mono),
            );
            self.turn.broadcast(self.topology, &|| Message::Registered(registration.clone()));
        }
    }

    /// Delivers the messages that were held while the client executed a command.
    #[inline]
    pub(crate) fn deliver_held_messages(&mut self, conn: &mut Conn) {
        if !self.notifications.pubsub.held.is_empty() {
            for message in self.notifications.pubsub.take_held(conn.id) {
                push_message(self.shards, conn, message);
            }
        }
    }
}

fn confirm(conn: &mut Conn, what: &[u8], kind: Kind, name: Option<&[u8]>) {
    let count = match kind {
        Kind::Sharded => conn.subscriptions[Kind::Sharded as usize].len(),
        _ => conn.subscriptions[0].len() + conn.subscriptions[1].len(),
    };
    let mut reply = conn.reply();
    reply.push(3);
    reply.bulk(what);
    match name {
        Some(name) => reply.bulk(name),
        None => reply.null(),
    }
    reply.int(count as i64);
}

fn push_message(shards: &mut Shards, conn: &mut Conn, mut message: Published) {
    message.after.retain(|&(shard, index)| index > shards.commit_index(shard));
    for &(shard, index) in &message.after {
        shards.await_commit(shard, index, Owner::Conn(conn.id));
    }
    let proto = conn.proto;
    // Only the end of the output takes shared bytes.
    let is_last =
        !matches!(conn.parked, Some(Parked::Reply(_) | Parked::Soon(_))) && !conn.output.is_muted();
    write_message_to(conn, &message.after, |out| {
        let mut reply = Reply::new(out, proto);
        write_start(&mut reply, &message);
        match &message.end {
            End::Own(channel, payload) => write_end(&mut reply, channel, payload),
            End::Shared(bytes) if !is_last => reply.raw(bytes),
            End::Shared(_) => {}
        }
    });
    if let (End::Shared(bytes), true) = (message.end, is_last) {
        conn.output.push_shared(bytes);
    }
}

/// Writes a push message ahead of a blocked command's reply, as Redis does.
pub(crate) fn write_message_to(
    conn: &mut Conn,
    after: &[(ShardId, Index)],
    write: impl FnOnce(&mut Vec<u8>),
) {
    let blocked = match conn.parked {
        Some(Parked::Reply(reply_id) | Parked::Soon(reply_id)) => Some(reply_id),
        _ => None,
    };
    conn.output.push(blocked, after, write);
}

fn write_start(reply: &mut Reply<'_>, message: &Published) {
    match &message.pattern {
        Some(pattern) => {
            reply.push(4);
            reply.bulk(b"pmessage");
            reply.bulk(pattern);
        }
        None => {
            reply.push(3);
            reply.bulk(if message.sharded { b"smessage" } else { b"message" });
        }
    }
}

fn write_end(reply: &mut Reply<'_>, channel: &[u8], payload: &[u8]) {
    reply.bulk(channel);
    reply.bulk(payload);
}

/// Disconnects the subscribers that a residency rule now keeps from their messages. They get its error when
/// they subscribe again.
pub fn end_forbidden_subscriptions(worker: &mut Stack<impl SessionHost>) {
    let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands) else { return };
    let forbidden = worker.sessions.clients.ids(|conn| {
        conn.port != Port::Sentinel
            && conn
                .subscriptions
                .iter()
                .flatten()
                .any(|name| rules.check_channel(conn.selected.inside, name).is_err())
    });
    forbidden
        .into_iter()
        .for_each(|id| _ = crate::clients::departure::close_after_replies(worker, id));
}
