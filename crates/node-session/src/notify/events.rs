//! Collects events from changed shards and publishes them after the commit.

use crate::host::SessionHost;
use crate::notify::Notifier;
use crate::notify::pubsub::publish_here;
use crate::notify::tracking::handler::send_changes;
use quorate_data::database;
use quorate_data::events::{Classes, Event, Tags, Wanted};
use quorate_node_context::events::KeyNotifications;
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;

/// Publishes the events and invalidations whose changes have committed.
#[inline]
pub fn publish_events(worker: &mut Stack<impl SessionHost>) {
    if !worker.cx.events.is_empty() {
        publish_committed_events(worker);
    }
}

#[cold]
fn publish_committed_events(worker: &mut Stack<impl SessionHost>) {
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
    let this = worker.cx.links.node;
    for node in worker.cx.links.nodes.clone().into_iter().filter(|node| *node != this) {
        let message = PeerMessage::Events(events.clone());
        worker.cx.links.post_in_order(node, Address::Worker(0), message);
    }
    show_events(worker, &events, false);
}

/// Publishes events to this node's subscribers. `foreign` events come from another node.
pub fn show_events(
    worker: &mut Stack<impl SessionHost>,
    events: &[(Vec<u8>, Vec<u8>)],
    foreign: bool,
) {
    let classes = worker.cx.events.classes;
    if !worker.sessions.notifications.pubsub.has_listeners() {
        return;
    }
    for (event, key) in events {
        let (Tags { channel: only, database }, event) = Event::untag(event);
        let (inside, key) = database::split(key);
        let database =
            database.unwrap_or_else(|| worker.cx.databases.database_inside(inside).number);
        if classes.has(Classes::KEYSPACE) && only != Some(b'E') {
            publish_here(worker, false, &channel("keyspace", database, key), event, foreign);
        }
        if classes.has(Classes::KEYEVENT) && only != Some(b'K') {
            publish_here(worker, false, &channel("keyevent", database, event), key, foreign);
        }
    }
}

impl Notifier<'_> {
    /// Applies a new value of `notify-keyspace-events`. `tags` says that all nodes read tagged names.
    pub fn set_events(&mut self, classes: Classes, tags: bool) {
        self.events.classes = classes;
        let classes = if tags { classes.noted_with_channels() } else { classes.noted() };
        self.shards.db.want_events(Wanted { classes, ..self.shards.db.wanted_events() });
    }
}

/// The channel of a key or of an event.
pub(crate) fn channel(kind: &str, database: u8, name: &[u8]) -> Vec<u8> {
    [format!("__{kind}@{database}__:").as_bytes(), name].concat()
}
