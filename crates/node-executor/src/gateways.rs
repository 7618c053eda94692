//! What a shard's leader keeps about the gateways that send it requests, and how it ends their requests.

use crate::handlers::participant;
use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::Job;
use crate::jobs::blocked::{cancel, give_up};
use crate::locks::Waiting;
use crate::locks::admission::{cancel_waiters, withdraw_offers};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_base::mutation::NodeGuard;
use quorate_base::rare::RarePath;
use quorate_node_context::stack::Stack;
use quorate_node_replica::replication::holds::Holds;
use quorate_node_replica::replication::recovery_tasks::RecoveryTasks;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::feed::Gap;
use quorate_protocol::peer::message::{Cancel, PeerMessage, Refusal, STEPPED_DOWN};
use quorate_protocol::replies;
use quorate_protocol::request::{Origin, PendingRequest, ReplyTo, Sender};
use std::collections::BTreeMap;

/// The state of a shard's gateways at its leader.
#[derive(Debug, Default)]
pub struct Gateways {
    /// For each node, its link and the first round of requests that is accepted.
    rounds: BTreeMap<NodeId, (u64, u64)>,
    /// The connections whose ordered requests are returned, each with the ticket of the last one.
    recalled: BTreeMap<Sender, u64>,
}

impl Gateways {
    /// Returns the nodes that have sent requests.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.rounds.keys().copied()
    }

    /// Returns false if the round of a node's request has been refused before.
    pub fn accept_round(&mut self, (node, link): (NodeId, u64), round: u64) -> bool {
        let (known_link, least) = self.rounds.entry(node).or_insert((link, round));
        let is_accepted =
            *known_link != link || round >= *least || !NodeGuard::DropRefusedRound.is_on();
        if is_accepted {
            (*known_link, *least) = (link, round);
        }
        is_accepted
    }

    /// Refuses the rest of a node's round.
    pub fn refuse_round(&mut self, (node, link): (NodeId, u64), round: u64) {
        self.rounds.insert(node, (link, round + 1));
    }

    /// Whether any connection's ordered requests are returned.
    pub fn has_recalls(&self) -> bool {
        !self.recalled.is_empty()
    }

    /// Whether a connection's ordered requests are returned.
    pub fn is_recalled(&self, sender: Sender) -> bool {
        self.recalled.contains_key(&sender)
    }

    /// Returns a connection's ordered requests from now on. The last one so far has `ticket`.
    pub(crate) fn recall(&mut self, sender: Sender, ticket: u64) {
        self.recalled.insert(sender, ticket);
    }

    pub fn end_recall(&mut self, sender: Sender) {
        self.recalled.remove(&sender);
    }

    /// Ends the recall whose last request has this gateway and ticket. Returns false if there is none.
    pub fn end_recall_at(&mut self, peer: Option<NodeId>, ticket: u64) -> bool {
        let before = self.recalled.len();
        self.recalled.retain(|sender, last| (sender.0, *last) != (peer, ticket));
        self.recalled.len() < before
    }
}

/// Drops the blocked and waiting requests of a disconnected node.
pub fn drop_requests_of(worker: &mut Stack<impl HasExecutor>, shard: ShardId, gone: NodeId) {
    let by = |request: &PendingRequest| request.reply_to.peer() == Some(gone);
    for job in worker.executor.jobs.jobs_of_requests(shard, by) {
        cancel(worker, job);
    }
    participant(worker).drop_waiters(shard, by);
}

/// Forgets a disconnected node, and releases the keys that its transactions hold.
pub fn forget_gateway(worker: &mut Stack<impl HasExecutor>, shard: ShardId, gone: NodeId) {
    let work = &mut worker.executor.shards[shard];
    work.gateways.rounds.remove(&gone);
    work.gateways.recalled.retain(|(peer, _), _| *peer != Some(gone));
    if worker.replicas.shards.replica(shard).holds.release_node(gone) {
        work.waiting.wake();
    }
}

/// Cancels the waiting and blocked requests whose destination `is_meant`.
pub fn cancel_requests(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    is_meant: impl Fn(&ReplyTo) -> bool + Copy,
    how: Cancel,
) {
    cancel_waiters(worker, shard, is_meant, how);
    withdraw_offers(worker, shard, is_meant);
    for job in worker.executor.jobs.jobs_of_requests(shard, |request| is_meant(&request.reply_to)) {
        if let Some(Job { origin: Origin::PendingRequest(request), .. }) =
            worker.executor.jobs.by_id.get_mut(&job)
        {
            request.cancelled = Some(how);
        }
        match how {
            Cancel::Gone => cancel(worker, job),
            Cancel::TimeOut => give_up(worker, job, None),
            Cancel::Error => give_up(worker, job, Some(replies::UNBLOCKED)),
            Cancel::Restart => give_up(worker, job, Some(replies::RESTART)),
        }
    }
}

/// Drops all requests of a replica that no longer executes, and tells their gateways to retry elsewhere.
pub fn drop_all_requests(worker: &mut Stack<impl HasExecutor>, shard: ShardId) {
    for job in worker.executor.jobs.jobs_of_requests(shard, |_| true) {
        worker.cx.turn.mark(RarePath::WaitersSent);
        cancel(worker, job);
    }
    let replica = worker.replicas.shards.replica(shard);
    if replica.duties.messages.values().any(|it| !it.is_empty()) {
        worker.cx.events.note_gap(Gap::Anything);
    }
    (replica.holds, replica.duties) = (Holds::default(), RecoveryTasks::default());
    let work = &mut worker.executor.shards[shard];
    work.waiting = Waiting::default();
    work.offers.clear();
    for (node, (link, round)) in std::mem::take(&mut work.gateways).rounds {
        if worker.cx.links.session(node) == Some(link) {
            let message =
                PeerMessage::Refused { round, ticket: STEPPED_DOWN, why: Refusal::NotLeader };
            worker.cx.links.post_in_order(node, Address::Shard(shard), message);
            work.gateways.refuse_round((node, link), round);
        }
    }
}
