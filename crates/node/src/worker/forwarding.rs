//! Drives the gateways (`gateway.rs`): chooses each shard's target, sends requests to it, and
//! delivers the replies.

use crate::gateway::{NewRequest, REQUEST_MS, Target, Unwanted};
use crate::residency::admission::RuleCheck;
use crate::residency::worker::explain_unblocking;
use crate::worker::command::Command;
use crate::worker::{Worker, departure, ordered, script_digests, stale_reads};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_cluster::{Feature, SpaceKind};
use quorate_data::Spec;
use quorate_data::command::flag;
use quorate_data::requests::RequestId;
use quorate_protocol::blocking::Cancellation;
use quorate_protocol::calls::Caller;
use quorate_protocol::ids::{ConnId, WorkerId};
use quorate_protocol::message::{Answered, Message, Ordering, Requested, Withdrawal};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::message::{Body, Cancel, PeerMessage, Refusal, Request};
use quorate_protocol::replies::{forgotten, no_quorum};
use quorate_protocol::request::{Args, InternalRequest, Origin, PendingRequest, ReplyTo};
use quorate_resp::Proto;

/// An active log ticks within this time, well before a new request can time out.
const TICK_SOON_MS: Millis = 500;
const _: () = assert!(TICK_SOON_MS < REQUEST_MS);

impl Worker {
    /// Accepts a request for a shard whose home is this worker.
    pub(crate) fn on_client_request(
        &mut self,
        shard: ShardId,
        origin: Origin,
        proto: Proto,
        body: Body,
    ) {
        if (shard as usize) < self.shards.len() {
            return self.on_named_request(shard, origin, proto, body, None, None);
        }
        let requested = Requested { shard, origin, proto, body };
        self.membership().keep_early(Message::Request(Box::new(requested)));
    }

    /// Like [`Self::on_client_request`], for a request that keeps the order of its connection.
    #[inline]
    pub(crate) fn on_ordered_request(&mut self, requested: Requested, ordering: Ordering) {
        if (requested.shard as usize) >= self.shards.len() {
            return self.membership().keep_early(Message::Ordered(Box::new(requested), ordering));
        }
        let Requested { shard, origin, proto, body } = requested;
        self.on_named_request(shard, origin, proto, body, None, Some(ordering));
    }

    /// Queues a request at its shard's gateway. `id` is a preallocated request id, if any.
    pub(crate) fn on_named_request(
        &mut self,
        shard: ShardId,
        origin: Origin,
        proto: Proto,
        body: Body,
        id: Option<RequestId>,
        ordering: Option<Ordering>,
    ) {
        if self.shards.get(shard).is_none() {
            let reply = match body {
                Body::Outcome(_) => forgotten(),
                _ => no_quorum("this shard no longer exists after a split or merge"),
            };
            return self.turn.replies.push((origin, reply));
        }
        if let Some(refusal) = self.refuse_unserved(&[shard]) {
            return self.turn.replies.push((origin, refusal));
        }
        if let Some(rules) = RuleCheck::local(&self.topology, &self.commands)
            && let Err(text) = rules.check_request(shard, &body)
        {
            id.into_iter().for_each(|id| self.shards.gateway(shard).drop_name(id));
            return self.turn.replies.push((origin, quorate_protocol::replies::error(&text)));
        }
        let body = match body {
            Body::Deliver(delivery) => match self.shards.kind(shard) {
                SpaceKind::Strong => Body::Deliver(delivery),
                SpaceKind::Eventual => return self.deliver_to_primary(shard, origin, delivery),
            },
            Body::Stale(read) => return self.stale_reader().admit(shard, origin, proto, read),
            body => body,
        };
        if self.shards.replica(shard).stale.has_reads() {
            stale_reads::enqueue_earlier(self, shard, origin, &body);
        }
        if enqueue(self, shard, origin, proto, body, id, ordering) {
            self.pump_requests(shard);
            self.keep_timing_requests(shard);
        }
    }

    /// Returns a request's [`flag::WRITES`] and [`flag::BLOCKING`] flags, and its `Spec` if it is a
    /// single data command.
    fn facts_of(&self, body: &Body) -> (u32, Option<&'static Spec>) {
        let of = |args: &Args| self.commands.get(args.first()).map_or(0, Command::flags);
        match body {
            Body::Command(args) => match self.commands.get(args.first()) {
                Some(Command::Data(spec)) => (spec.flags, Some(spec)),
                other => (other.map_or(0, Command::flags), None),
            },
            Body::Part { args, .. } => (of(args), None),
            Body::Exec { .. } | Body::Transact { .. } => (
                body.commands().iter().map(of).fold(0, |all, flags| all | flags & flag::WRITES),
                None,
            ),
            Body::Stale(_)
            | Body::Probe
            | Body::Watch(_)
            | Body::Explain(_)
            | Body::Look { .. }
            | Body::Fetch { .. }
            | Body::Release { .. } => (0, None),
            Body::Open(_)
            | Body::Outcome(_)
            | Body::Change(_)
            | Body::Prepare { .. }
            | Body::Decide { .. }
            | Body::Settle { .. }
            | Body::RequestState(_)
            | Body::Deliver(_) => (flag::WRITE, None),
        }
    }

    /// Chooses the node that receives this gateway's requests for `shard`: the leader of a strong
    /// shard, or the current replica of an eventual one. Returns `None` if that node is unreachable.
    fn choose_target(&self, shard: ShardId) -> Option<Target> {
        match self.shards.kind(shard) {
            SpaceKind::Strong if self.shards.may_execute(shard) && !self.stopping => {
                // A local leader can commit only while it reaches a majority.
                self.reaches_quorum(shard).then_some(Target::Here)
            }
            SpaceKind::Strong => {
                let node = self.shards.leader_of(shard).filter(|node| *node != self.links.node)?;
                self.links.session(node).map(|link| Target::Peer { node, link })
            }
            SpaceKind::Eventual => self.eventual_view().current_replica_route(shard),
        }
    }

    /// Sends the gateway's unsent requests, if it has a target.
    pub(crate) fn pump_requests(&mut self, shard: ShardId) {
        let leader = self.choose_target(shard);
        let is_switching = match self.shards.kind(shard) {
            SpaceKind::Strong => false,
            SpaceKind::Eventual => self.shards.eventual_ref(shard).nearest.is_switching(),
        };
        if leader.is_some() && is_switching {
            // In-flight requests finish at the old replica, and the rest wait for the new one.
            // Clear the backoff: nothing is sent when it expires, so its timer would keep firing.
            return self.shards.gateway(shard).clear_backoff();
        }
        let gateway = self.shards.gateway(shard);
        let target = gateway.aim(&mut self.turn, leader);
        gateway.end_cancelled(&mut self.turn, shard);
        let Some(target) = target else { return self.refuse_without_quorum(shard) };
        // Local execution can re-enter the gateway, so take one request at a time.
        while let Some(request) = self.shards.gateway(shard).next(&mut self.turn, target) {
            let (ticket, opens) = (request.ticket, matches!(request.body, Body::Open(_)));
            self.send_request(shard, target, request);
            if let Some(how) = self.shards.gateway(shard).cancelled_as(ticket) {
                self.send_cancel(shard, (ticket, Some(target)), how);
            }
            if opens {
                return;
            }
        }
    }

    fn send_request(&mut self, shard: ShardId, target: Target, mut request: Request) {
        let uses_noloop = |client: &ConnId| self.notifications.tracking.uses_noloop(*client);
        request.author =
            request.author.filter(|it| request.on_behalf_of.is_some() || uses_noloop(it));
        if self.swapping.may_renew(request.swaps_known)
            && self.facts_of(&request.body).0 & flag::BLOCKING != 0
        {
            request.swaps_known = self.swapping.swaps_known();
        }
        match target {
            Target::Here => {
                let reply_to = ReplyTo::Here(request.ticket);
                let pending = PendingRequest::new(shard, reply_to, self.links.node, &request);
                let (ticket, round) = (request.ticket, request.round);
                if let Err(why) = self.serve_sent(pending, request) {
                    self.refused(shard, None, round, ticket, why);
                }
            }
            Target::Peer { node, .. } => {
                if self.links.supports(node, Feature::Coordinators, self.topology.cluster_map())
                    == Some(false)
                    && needs_coordinators(&request)
                {
                    let gateway = self.shards.gateway(shard);
                    return gateway.end_unsupported(&mut self.turn, shard, request.ticket);
                }
                request.author =
                    request.author.filter(|_| self.topology.has(Feature::RequestAuthors));
                script_digests::abbreviate(self, shard, &mut request);
                self.links.post_in_order(
                    node,
                    Address::Shard(shard),
                    PeerMessage::Request(request),
                );
            }
        }
    }

    /// Fails requests immediately if no majority is reachable, unless links are still being
    /// established.
    pub(crate) fn refuse_without_quorum(&mut self, shard: ShardId) {
        let has_replica = self.shards.get(shard).is_some_and(|local| local.replica.is_some());
        let may_come =
            self.reaches_quorum(shard) || self.cluster.slowness.is_waking(self.turn.now.mono);
        if has_replica && !may_come {
            let lacks = match self.shards.kind(shard) {
                SpaceKind::Strong => "majority",
                SpaceKind::Eventual => "replica of this shard",
            };
            self.shards.gateway(shard).refuse_unsent(&mut self.turn, lacks);
        }
    }

    /// Handles a leader's reply to a request.
    pub(crate) fn answered(&mut self, shard: ShardId, ticket: u64, reply: Vec<u8>) {
        if self.shards.gateway(shard).on_opened(ticket) {
            return self.pump_requests(shard);
        }
        let answer = ShardAnswer::decode(&reply);
        if answer == ShardAnswer::Pending {
            return self.shards.gateway(shard).extend(self.turn.now.mono, ticket);
        }
        if answer.is_returned() && self.shards.gateway(shard).is_ordered(ticket) {
            let target = self.shards.gateway(shard).target();
            self.shards.gateway(shard).give_back(&mut self.turn, ticket, reply);
            // From now on the client's requests say that they are recalled, so the leader can forget it.
            return self.send_cancel(shard, (ticket, target), Cancel::Gone);
        }
        if self.shards.gateway(shard).is_repeated_write(ticket) {
            stale_reads::on_shown(self, None);
        }
        let is_returned = matches!(answer, ShardAnswer::Moved | ShardAnswer::Elsewhere(_));
        if is_returned && self.shards.gateway(shard).end_if_cancelled(&mut self.turn, ticket) {
            return self.shards.mark_ready(shard);
        }
        // A shard that returns a request but keeps its keys may execute the rest of the pipeline.
        let may_be_overtaken =
            answer == ShardAnswer::Moved || answer == ShardAnswer::Elsewhere(shard);
        let has_unsent = (may_be_overtaken || matches!(answer, ShardAnswer::MoreKeys(_)))
            && stale_reads::enqueue_later(self, shard, ticket);
        if may_be_overtaken && self.driver().divide_request(shard, ticket) {
            // It is planned again once the client has nothing else in flight.
        } else if let ShardAnswer::Elsewhere(to) = answer {
            self.resend(shard, ticket, to);
        } else if let ShardAnswer::MoreKeys(keys) = answer {
            self.widen_request(shard, ticket, keys);
        } else {
            let reply = explain_unblocking(self, shard, ticket, &reply).unwrap_or(reply);
            self.shards.gateway(shard).on_answer(&mut self.turn, shard, ticket, reply);
            if !has_unsent {
                return self.keep_timing_requests(shard);
            }
        }
        if has_unsent {
            self.pump_requests(shard);
        }
        self.shards.mark_ready(shard);
    }

    /// Schedules a drain after a request was added or removed. For a strong replica only a deadline
    /// seconds away changes, so one that ticks soon can skip it.
    fn keep_timing_requests(&mut self, shard: ShardId) {
        let soon = self.turn.now.mono + TICK_SOON_MS;
        let replica = self.shards.replica(shard);
        let ticks_soon = replica.deadline.is_some_and(|at| at <= soon);
        let needs_drain = match replica.kind() {
            SpaceKind::Strong => !ticks_soon || !replica.is_here(),
            SpaceKind::Eventual => true,
        };
        if needs_drain {
            self.shards.mark_ready(shard);
        }
    }

    /// Handles the rejection of an attempt by node `from`, or by this node.
    pub(crate) fn refused(
        &mut self,
        shard: ShardId,
        from: Option<NodeId>,
        round: u64,
        ticket: u64,
        why: Refusal,
    ) {
        if let (Some(node), Refusal::NotLeader) = (from, &why) {
            match self.shards.kind(shard) {
                SpaceKind::Eventual => {
                    self.shards.eventual_mut(shard).nearest.on_refused(node, self.turn.now.mono);
                }
                SpaceKind::Strong => {}
            }
        }
        let gateway = self.shards.gateway(shard);
        if gateway.on_refused(&mut self.turn, from, shard, (round, ticket), why) {
            self.pump_requests(shard);
            self.shards.mark_ready(shard);
        }
    }

    /// Refreshes the session if due, and fails expired requests.
    pub(crate) fn time_out_requests(&mut self, shard: ShardId) {
        if let Some((target, request)) = self.shards.gateway(shard).refresh(self.turn.now.mono) {
            self.send_request(shard, target, request);
        }
        let late = self.shards.gateway(shard).give_up_late(&mut self.turn, shard);
        late.into_iter().for_each(|one| self.send_cancel(shard, one, Cancel::Gone));
    }

    /// Fails a half-closed client's unsent requests to shards without a reachable leader.
    pub(crate) fn refuse_ended(&mut self, from: WorkerId, ended: ConnId) {
        let is_its = self.requested(from, ended);
        for shard in self.shards.ids() {
            let is_here = self.shards.get(shard).is_some_and(|local| local.replica.is_some());
            if is_here && self.choose_target(shard).is_none() {
                self.shards.gateway(shard).refuse_ended(&mut self.turn, &is_its);
            }
        }
    }

    /// Returns a predicate for the requests of `client` at worker `from`.
    pub(crate) fn requested(
        &self,
        from: WorkerId,
        client: ConnId,
    ) -> impl Fn(&Origin) -> bool + use<> {
        let here = from == self.id;
        move |origin| match origin {
            Origin::Reply { conn, .. } => here && *conn == client,
            Origin::Remote { worker, conn, .. } => (*worker, *conn) == (from, client),
            _ => false,
        }
    }

    /// Drops the requests of disconnected clients from all gateways.
    pub(crate) fn forget_requests_of(&mut self, gone: impl Fn(&Origin) -> bool) {
        self.shards.ids().for_each(|shard| self.forget_requests_at(shard, &gone));
    }

    /// Drops the matching requests from one shard's gateway.
    pub(crate) fn forget_requests_at(&mut self, shard: ShardId, gone: impl Fn(&Origin) -> bool) {
        let local = self.shards.get_mut(shard);
        let Some(replica) = local.and_then(|local| local.replica.as_mut()) else { return };
        let unwanted = replica.gateway.forget(gone);
        unwanted.into_iter().for_each(|one| self.send_cancel(shard, one, Cancel::Gone));
    }

    /// Stops a request from waiting, at its leader or for one.
    pub(crate) fn cancel_request(&mut self, shard: ShardId, ticket: u64, how: Cancellation) {
        let gateway = self.shards.gateway(shard);
        let at = gateway.cancel(self.turn.now.mono, ticket, how);
        gateway.end_cancelled(&mut self.turn, shard);
        self.send_cancel(shard, (ticket, at), how.how);
    }

    /// Stops an internal request from waiting.
    pub(crate) fn on_withdrawal(&mut self, withdrawal: &Withdrawal) {
        let &Withdrawal { shard, origin, cancellation } = withdrawal;
        let replica = self.shards.get(shard).and_then(|local| local.replica.as_ref());
        if let Some(ticket) = replica.and_then(|replica| replica.gateway.ticket_of(origin)) {
            self.cancel_request(shard, ticket, cancellation);
        }
    }

    fn send_cancel(&mut self, shard: ShardId, (ticket, at): Unwanted, how: Cancel) {
        match at {
            Some(Target::Here) => self.on_cancel(shard, self.links.node, ticket, how),
            Some(Target::Peer { node, .. }) => {
                let message = PeerMessage::Cancel { ticket, how };
                self.links.post_in_order(node, Address::Shard(shard), message);
            }
            None => {}
        }
        self.shards.mark_ready(shard);
    }

    /// Returns the shard and ticket of each matching blocked request.
    pub(crate) fn blocked_requests(&self, of: impl Fn(&Origin) -> bool) -> Vec<(ShardId, u64)> {
        let replicas =
            self.shards.iter().filter_map(|local| Some((local.id, local.replica.as_ref()?)));
        let blocked = replicas.flat_map(|(shard, replica)| {
            replica.gateway.blocked(&of).into_iter().map(move |ticket| (shard, ticket))
        });
        blocked.collect()
    }

    /// Delivers the turn's replies to their origins.
    pub(crate) fn deliver_answers(&mut self) {
        for returned in std::mem::take(&mut self.turn.returned) {
            ordered::on_returned(self, returned);
        }
        for (origin, reply) in std::mem::take(&mut self.turn.replies) {
            match origin {
                Origin::Reply { conn, reply_id } => self.on_reply(conn, reply_id, reply),
                Origin::Remote { worker, conn, reply_id } => {
                    self.turn.send(worker, Message::Reply { conn, reply_id, bytes: reply });
                }
                Origin::Gather { worker, gather, shard } if worker == self.id => {
                    self.on_part(gather, shard, reply);
                }
                Origin::Gather { worker, gather, shard } => {
                    self.turn.send(worker, Message::Part { gather, shard, reply });
                }
                Origin::Runtime(ticket) => self.membership().on_changed(ticket, reply),
                Origin::InternalRequest { worker, internal } if worker == self.id => {
                    self.on_internal_request(internal, reply);
                }
                Origin::InternalRequest { worker, internal } => {
                    self.turn.send(
                        worker,
                        Message::InternalRequest(Box::new(Answered { internal, reply })),
                    );
                }
                Origin::Local(_) | Origin::PendingRequest(_) => {
                    unreachable!("{origin:?} asks no gateway")
                }
            }
        }
    }
}

/// Adds a request to its shard's gateway without sending it. Returns false if it was rejected.
#[inline]
pub(super) fn enqueue(
    worker: &mut Worker,
    shard: ShardId,
    origin: Origin,
    proto: Proto,
    body: Body,
    id: Option<RequestId>,
    ordering: Option<Ordering>,
) -> bool {
    let (flags, spec) = worker.facts_of(&body);
    let (writes, blocks) = (flags & flag::WRITES != 0, flags & flag::BLOCKING != 0);
    let (authority, swaps_known) = match origin {
        Origin::InternalRequest { internal: InternalRequest::Batch { clients, .. }, .. } => {
            (clients.authority, clients.swaps_known)
        }
        _ => (worker.redis_sync.authority().number, worker.swapping.swaps_known()),
    };
    let space = origin.client().and_then(|_| worker.shards.db.map().space_of_shard(shard));
    let space = space.map(|space| space.id);
    let cancellation = departure::cancellation(worker, origin, &body);
    let new = NewRequest {
        origin,
        proto,
        body,
        id,
        authority,
        swaps_known,
        writes,
        blocks,
        spec,
        space,
        ordering,
    };
    let gateway = worker.shards.gateway(shard);
    gateway.set_distance(worker.links.farthest_ms());
    let ticket = gateway.next_ticket();
    let is_admitted = gateway.admit(&mut worker.turn, new);
    if let Some(cancellation) = cancellation {
        gateway.cancel(worker.turn.now.mono, ticket, cancellation);
    }
    is_admitted
}

/// Whether a leader below [`quorate_cluster::Feature::Coordinators`] could not decode a request.
fn needs_coordinators(request: &Request) -> bool {
    request.sequence.is_some()
        || request.on_behalf_of.is_some()
        || matches!(request.body, Body::Transact { .. } | Body::Release { .. })
}

/// Returns the client behind a request at worker `here`, for the slow log.
pub(super) fn caller(here: WorkerId, origin: Origin) -> Option<Caller> {
    match origin {
        Origin::Reply { conn, .. } => Some(Caller::Client(here, conn)),
        Origin::Remote { worker, conn, .. } => Some(Caller::Client(worker, conn)),
        _ => None,
    }
}
