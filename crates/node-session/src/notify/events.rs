//! Collects events from changed shards and publishes them after the commit.

use crate::host::SessionHost;
use crate::notify::Notifier;
use crate::notify::feed;
use crate::notify::pubsub::publish_here;
use crate::notify::tracking::handler::send_changes;
use crate::routing::discovery;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_base::slot::slot_of;
use quorate_cluster::ports::Port;
use quorate_data::database;
use quorate_data::events::{Classes, Event, Tags, Wanted};
use quorate_node_context::events::KeyNotifications;
use quorate_node_context::stack::Stack;
use quorate_protocol::message::Audience;
use quorate_protocol::peer::feed::Gap;

/// Publishes the events and invalidations whose changes have committed.
#[inline]
pub fn publish_events(worker: &mut Stack<impl SessionHost>) {
    if !worker.cx.events.is_empty() {
        publish_committed_events(worker);
    }
    if worker.cx.config.about.ports.number(Port::Cluster).is_some() {
        follow_slots(worker);
    }
    if !worker.sessions.notifications.early_events.is_empty()
        && worker.cx.events.default_channel().is_some()
    {
        show_early_events(worker);
    }
    let awaited = &mut worker.sessions.notifications.awaited_commits;
    awaited.announce(&worker.replicas.shards, &mut worker.cx.turn);
    feed::flush(worker);
}

/// On the cluster port a master sends only the events of its slots. Nodes learn of a new leader at different
/// times, so subscribers may miss events when that changes.
fn follow_slots(worker: &mut Stack<impl SessionHost>) {
    let is_used = !worker.cx.events.classes.is_empty()
        && worker.sessions.notifications.pubsub.has_listeners();
    let shards = worker.replicas.shards.default_space().shards();
    let new = is_used.then(|| Vec::from_iter(shards.map(|shard| leads(worker, shard))));
    let known = &mut worker.sessions.notifications.led_shards;
    let has_changed = known.as_ref().zip(new.as_ref()).is_some_and(|(old, new)| old != new);
    *known = new;
    if has_changed {
        feed::disconnect(worker, Gap::Events, |conn| conn.port == Port::Cluster);
    }
}

fn master(worker: &Stack<impl SessionHost>, shard: ShardId) -> Option<NodeId> {
    discovery::master(
        &worker.cx,
        worker.cx.links.node,
        shard,
        worker.router.routes().get(&shard).and_then(|it| it.leader),
    )
}

fn leads(worker: &Stack<impl SessionHost>, shard: ShardId) -> bool {
    master(worker, shard) == Some(worker.cx.links.node)
}

/// Whether another node is the master of a key's slot, and gets the key's events.
fn has_other_master(worker: &Stack<impl SessionHost>, key: &[u8]) -> bool {
    let shard = worker.replicas.shards.default_space().shard_at(slot_of(database::split(key).1));
    let is_excluded = || {
        let (map, master) = (worker.cx.topology.cluster_map()?, master(worker, shard));
        let rule = map.strict_space_of_key(key)?;
        Some(master.is_none_or(|it| !map.is_inside(&rule.regions, it)))
    };
    !leads(worker, shard) && is_excluded() != Some(true)
}

#[cold]
fn publish_committed_events(worker: &mut Stack<impl SessionHost>) {
    for shard in worker.cx.events.shards_with_messages() {
        quorate_node_executor::atomic_unit::publish_committed(worker, shard);
    }
    let shards = &worker.replicas.shards;
    let KeyNotifications { events, changes } = worker.cx.events.release(|shard, index| {
        // The commit index of an unserved shard no longer advances.
        let is_lost = shards.get(shard).is_some_and(|local| local.damage.is_unserved());
        index <= shards.commit_index(shard) || is_lost
    });
    if !changes.is_empty() {
        send_changes(worker, changes);
    }
    if events.is_empty() {
        return;
    }
    let events: Vec<(Vec<u8>, Vec<u8>)> =
        events.into_iter().map(|event| (event.tagged_name(), event.key)).collect();
    feed::publish_events(worker, &events);
}

#[cold]
fn show_early_events(worker: &mut Stack<impl SessionHost>) {
    for (events, audience) in worker.sessions.notifications.early_events.take() {
        show_events(worker, &events, audience);
    }
}

/// Publishes events to this node's subscribers.
pub fn show_events(
    worker: &mut Stack<impl SessionHost>,
    events: &[(Vec<u8>, Vec<u8>)],
    mut audience: Audience,
) {
    if !worker.sessions.notifications.pubsub.has_listeners() {
        return;
    }
    let default_channel = worker.cx.events.default_channel();
    let needs_default = events.iter().any(|(name, _)| Event::untag(name).0.channel.is_none());
    let has_earlier = !worker.sessions.notifications.early_events.is_empty();
    if default_channel.is_none() && (needs_default || has_earlier) {
        let now = worker.cx.turn.now.mono;
        let bytes_max = worker.cx.config.limits.feed_bytes;
        if !worker.sessions.notifications.early_events.keep(now, events, audience, bytes_max) {
            feed::report_gap(worker, Gap::Events, now);
        }
        return;
    } else if has_earlier {
        show_early_events(worker);
    }
    if needs_default {
        worker.cx.events.note_use();
    }
    let is_master = worker.sessions.notifications.led_shards.iter().flatten().any(|leads| *leads);
    for (event, key) in events {
        let (Tags { channel: tag, database }, event) = Event::untag(event);
        let tag = tag.or(default_channel);
        audience.skips_cluster_port = is_master && has_other_master(worker, key);
        let (inside, key) = database::split(key);
        let database =
            database.unwrap_or_else(|| worker.cx.databases.database_inside(inside).number);
        if tag != Some(b'E') {
            publish_here(
                worker,
                (false, &channel("keyspace", database, key), event),
                audience,
                &[],
            );
        }
        if tag != Some(b'K') {
            publish_here(
                worker,
                (false, &channel("keyevent", database, event), key),
                audience,
                &[],
            );
        }
    }
}

impl Notifier<'_> {
    /// Applies the value of `notify-keyspace-events` with this serial number.
    pub fn set_events(&mut self, classes: Classes, number: u64) {
        let channel = classes.channel_tag();
        self.events.set_classes(classes, number, self.turn.latest.mono);
        let wanted = Wanted { classes: classes.noted(), channel, ..self.shards.db.wanted_events() };
        self.shards.db.want_events(wanted);
    }
}

/// The channel of a key or of an event.
pub(crate) fn channel(kind: &str, database: u8, name: &[u8]) -> Vec<u8> {
    [format!("__{kind}@{database}__:").as_bytes(), name].concat()
}
