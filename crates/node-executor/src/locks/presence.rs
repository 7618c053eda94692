//! Confirms that a blocked client's node still responds, before an element is popped for it.
//!
//! A pop is final, and a link takes hundreds of milliseconds to time out. So a leader pings a node from
//! which it has not just heard, and reserves the client's keys meanwhile: later requests see the pop
//! as if it had been immediate. A node that does not answer gets its request back.

use crate::host::HasExecutor;
use crate::jobs::{Job, Work};
use quorate_base::ids::NodeId;
use quorate_base::mutation::NodeGuard;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_cluster::Feature;
use quorate_data::command::Wait;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::request::PendingRequest;
use std::collections::BTreeMap;

/// How long a node's message shows that it responds, beyond one round trip.
/// At the bound: the leader pings it before a pop.
const PRESENT_MS: Millis = 5;

/// How long keys are reserved for a node that was pinged, beyond two round trips.
/// At the bound: the next waiter is served, and that node sends its commands again.
const PING_MS: Millis = 100;

/// What a shard's leader knows about the nodes that send it requests.
#[derive(Debug, Default)]
pub(crate) struct Contacts(BTreeMap<NodeId, Contact>);

#[derive(Clone, Copy, Debug)]
enum Contact {
    Heard { at: Millis },
    Pinged { until: Millis },
    Silent,
}

/// Whether an element may be popped for a woken client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Confirmed,
    Awaited,
    Silent,
}

impl Contacts {
    pub(crate) fn deadline(&self) -> Option<Millis> {
        let until = |contact: &Contact| match contact {
            Contact::Pinged { until } => Some(*until),
            Contact::Heard { .. } | Contact::Silent => None,
        };
        self.0.values().filter_map(until).min()
    }

    /// Returns whether the node's answer was awaited.
    pub(crate) fn forget(&mut self, node: NodeId) -> bool {
        matches!(self.0.remove(&node), Some(Contact::Pinged { .. }))
    }
}

/// Records a request of another node, or its answer to a ping.
#[inline]
pub fn on_heard(worker: &mut Stack<impl HasExecutor>, shard: ShardId, node: NodeId) {
    let work = &mut worker.executor.shards[shard];
    let before = work.contacts.0.insert(node, Contact::Heard { at: worker.cx.turn.now.mono });
    if matches!(before, Some(Contact::Pinged { .. })) {
        work.waiting.wake();
        worker.replicas.shards.mark_ready(shard);
    }
}

/// Stops waiting for the nodes that have not answered in time.
pub fn expire_pings(worker: &mut Stack<impl HasExecutor>, shard: ShardId) {
    let work = &mut worker.executor.shards[shard];
    for contact in work.contacts.0.values_mut() {
        if matches!(contact, Contact::Pinged { until } if *until <= worker.cx.turn.now.mono) {
            *contact = Contact::Silent;
            work.waiting.wake();
        }
    }
}

/// Checks the node of a woken job, and pings it if necessary.
pub(crate) fn check(
    worker: &mut Stack<impl HasExecutor>,
    job: &Job,
    request: &PendingRequest,
) -> Presence {
    let Some(node) = request.reply_to.peer() else { return Presence::Confirmed };
    let (shard, now, links) = (request.shard, worker.cx.turn.now.mono, &mut worker.cx.links);
    let round_trip_ms = links.round_trip_ms(node).unwrap_or(0);
    let contacts = &mut worker.executor.shards[shard].contacts.0;
    let contact = contacts.get(&node).copied();
    // The other blocking commands leave their element where a client can recover it.
    let is_pop = matches!(&job.work, Work::Command { command: Command::Data(spec), .. }
        if matches!(spec.wait, Some(Wait::ToTake(..))));
    let keyspace = worker.replicas.shards.db.shard(shard);
    if !is_pop
        || matches!(contact, Some(Contact::Heard { at }) if now <= at + PRESENT_MS + round_trip_ms)
        || !job.keys.iter().any(|key| matches!(keyspace.watch_token(key), Ok((true, _))))
        || links.supports(node, Feature::ShardPings, worker.cx.topology.cluster_map()) != Some(true)
        || !NodeGuard::PingBeforePop.is_on()
    {
        return Presence::Confirmed;
    }
    match contact {
        Some(Contact::Pinged { .. }) => Presence::Awaited,
        Some(Contact::Silent) => {
            worker.cx.turn.mark(RarePath::PopReturned);
            Presence::Silent
        }
        Some(Contact::Heard { .. }) | None => {
            contacts.insert(node, Contact::Pinged { until: now + PING_MS + 2 * round_trip_ms });
            links.post(node, Address::Shard(shard), &PeerMessage::Ping { stamp: 0 });
            worker.cx.turn.mark(RarePath::PingBeforePop);
            Presence::Awaited
        }
    }
}
