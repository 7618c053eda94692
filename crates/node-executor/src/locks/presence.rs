//! Confirms that the nodes of blocked clients still respond, before a write can wake those clients.
//!
//! A pop is final, and a link takes hundreds of milliseconds to time out. So a write to a key with
//! waiting pops first waits for a ping of each node that has pops in the shard and was not just heard
//! from. The write and the pops then execute together, as on one node. A node that does not answer gets
//! its pops back. Far nodes are pinged continuously, so that writes do not wait for their round trips.

use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::blocked::cancel;
use crate::jobs::{Job, Work};
use crate::migration::target::redirect_to_shard;
use crate::shard_list::has_key_patterns;
use quorate_base::ids::NodeId;
use quorate_base::mutation::NodeGuard;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_data::command::Wait;
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_replica::shards::waiters::Waiters;
use quorate_protocol::ids::JobId;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::{Body, PeerMessage};
use quorate_protocol::request::{Origin, PendingRequest};
use std::collections::{BTreeMap, BTreeSet};

/// How long a node's message shows that it responds, beyond one round trip.
/// At the bound: a write that could wake its clients waits for a ping.
const PRESENT_MS: Millis = 5;

/// How long a node has to answer a ping, beyond two round trips.
/// At the bound: after [`GRACE_MS`], it gets its pops back, and sends them again when it responds.
const PING_MS: Millis = 80;

/// The round trip from which a node is pinged continuously.
const CONTINUOUS_FROM_MS: Millis = 20;

/// Time to read an overdue answer, in case it was this worker that stalled. A return of pops that falls
/// into a leadership transfer is retried at this interval.
const GRACE_MS: Millis = 20;

/// The other nodes whose clients wait to pop from one shard.
#[derive(Debug, Default)]
pub(crate) struct Contacts(BTreeMap<NodeId, Contact>);

#[derive(Debug, Default)]
struct Contact {
    pops: BTreeSet<JobId>,
    heard_at: Millis,
    round_trip_ms: Millis,
    pinged_at: Millis,
    /// Set while a ping is unanswered.
    answer_due_at: Option<Millis>,
    is_overdue: bool,
}

impl Contacts {
    pub(crate) fn deadline(&self) -> Option<Millis> {
        self.0.values().filter_map(Contact::deadline).min()
    }
}

impl Contact {
    fn deadline(&self) -> Option<Millis> {
        // At multiples of the interval, the pings of all shards share one turn and one packet.
        let next_ping = || (self.pinged_at + 1).next_multiple_of(self.interval_ms());
        self.answer_due_at.or((self.round_trip_ms >= CONTINUOUS_FROM_MS).then(next_ping))
    }

    /// Returns the time in which a ping is normally answered.
    fn interval_ms(&self) -> Millis {
        self.round_trip_ms + self.round_trip_ms / 4
    }

    fn was_present_at(&self, time: Millis) -> bool {
        time <= self.heard_at + self.interval_ms() + PRESENT_MS
    }

    /// Pings the node unless a ping is under way.
    fn ping(&mut self, cx: &mut Context, node: NodeId, shard: ShardId) {
        if self.answer_due_at.is_none() {
            (self.pinged_at, self.is_overdue) = (cx.turn.now.mono, false);
            // The ping leaves when the turn ends.
            self.answer_due_at = Some(cx.turn.latest.mono + PING_MS + 2 * self.round_trip_ms);
            cx.links.post(node, Address::Shard(shard), &PeerMessage::Ping { stamp: 0 });
        }
    }
}

/// Returns the shard and the node of a job that pops for another node's client. The other blocking
/// commands leave their element where a client can recover it.
fn remote_pop(job: &Job) -> Option<(ShardId, NodeId)> {
    match (job.origin, &job.work) {
        (Origin::PendingRequest(request), Work::Command { command: Command::Data(spec), .. })
            if matches!(spec.wait, Some(Wait::ToTake(..))) =>
        {
            Some((request.shard, request.reply_to.peer()?))
        }
        _ => None,
    }
}

/// Records a job that has begun to wait.
pub(crate) fn on_blocked(worker: &mut Stack<impl HasExecutor>, job: &Job) {
    let Some((shard, node)) = remote_pop(job) else { return };
    worker.executor.shards[shard].contacts.0.entry(node).or_default().pops.insert(job.id);
    on_heard(worker, shard, node);
}

/// Forgets a job that no longer waits.
pub(crate) fn on_unblocked(worker: &mut Stack<impl HasExecutor>, job: &Job) {
    let Some((shard, node)) = remote_pop(job) else { return };
    let work = &mut worker.executor.shards[shard];
    let Some(contact) = work.contacts.0.get_mut(&node) else { return };
    contact.pops.remove(&job.id);
    if contact.pops.is_empty()
        && work.contacts.0.remove(&node).is_some_and(|it| it.answer_due_at.is_some())
    {
        work.waiting.wake();
        worker.replicas.shards.mark_ready(shard);
    }
}

/// Records a request of another node, or its answer to a ping.
#[inline]
pub fn on_heard(worker: &mut Stack<impl HasExecutor>, shard: ShardId, node: NodeId) {
    let work = &mut worker.executor.shards[shard];
    let Some(contact) = work.contacts.0.get_mut(&node) else { return };
    let deadline = contact.deadline();
    contact.heard_at = worker.cx.turn.now.mono;
    contact.round_trip_ms = worker.cx.links.round_trip_ms(node).unwrap_or(0);
    if contact.answer_due_at.take().is_some() {
        work.waiting.wake();
    }
    if contact.deadline() != deadline {
        worker.replicas.shards.mark_ready(shard);
    }
}

/// Whether a request that arrived at `since` must wait for pings. Sends them if so.
#[inline]
pub(crate) fn delays(
    worker: &mut Stack<impl HasExecutor>,
    request: &PendingRequest,
    body: &Body,
    since: Millis,
) -> bool {
    let (shard, cx) = (request.shard, &mut worker.cx);
    let contacts = &mut worker.executor.shards[shard].contacts.0;
    if request.name.is_none() || contacts.values().all(|it| it.was_present_at(since)) {
        return false;
    }
    let blocked = &worker.replicas.shards[shard].blocked;
    let mut may_wake = body.commands().iter().any(|args| has_key_patterns(&cx.commands, args));
    cx.commands
        .for_each_key(body, |key| may_wake |= blocked.get(key).is_some_and(Waiters::has_pops));
    // A blocking command that waits here would be cancelled like one that has found nothing.
    if !may_wake
        || matches!(body, Body::Command(args) if cx.commands.timeout_of(args).is_some())
        || !NodeGuard::PingBeforePop.is_on()
    {
        return false;
    }
    let mut is_awaited = false;
    for (node, contact) in contacts.iter_mut().filter(|(_, it)| !it.was_present_at(since)) {
        contact.ping(cx, *node, shard);
        is_awaited = true;
    }
    if is_awaited {
        cx.turn.mark(RarePath::PingBeforePop);
        worker.replicas.shards.mark_ready(shard);
    }
    is_awaited
}

/// Pings the far nodes, and returns the pops of those that have not answered in time.
pub fn tick(worker: &mut Stack<impl ExecutorHost>, shard: ShardId) {
    let (now, mut silent) = (worker.cx.turn.now.mono, Vec::new());
    for (node, contact) in &mut worker.executor.shards[shard].contacts.0 {
        if contact.deadline().is_none_or(|at| now < at) {
            continue;
        } else if contact.answer_due_at.is_none() {
            contact.ping(&mut worker.cx, *node, shard);
        } else {
            contact.answer_due_at = Some(worker.cx.turn.latest.mono + GRACE_MS);
            if std::mem::replace(&mut contact.is_overdue, true) {
                silent.extend(&contact.pops);
            }
        }
    }
    if silent.is_empty() || !worker.replicas.shards.may_execute(shard) {
        return;
    }
    for id in silent {
        let job = worker.executor.jobs.by_id.get(&id).filter(|job| !job.cancelled);
        if let Some(Origin::PendingRequest(request)) = job.map(|job| job.origin) {
            worker.cx.turn.mark(RarePath::PopReturned);
            cancel(worker, id);
            redirect_to_shard(worker, request, shard);
        }
    }
}
