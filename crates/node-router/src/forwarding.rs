//! Drives the gateways (`gateway.rs`): chooses each shard's target, sends requests to it, and
//! delivers the replies.

use crate::admission::{on_cancel, serve_sent};
use crate::eventual::migration::deliver_to_primary;
use crate::gateway::{NewRequest, Unwanted};
use crate::handlers::{driver, stale_reader};
use crate::host::{HasRouter, RouterHost};
use crate::rerouting::{keep_early, resend};
use crate::script_reach::widen_request;
use crate::stale_reads::execution;
use crate::transactions::waiting::end_transactions;
use crate::{departures, script_digests};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_cluster::known::KnownMap;
use quorate_data::Spec;
use quorate_data::command::flag;
use quorate_data::requests::RequestId;
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_node_replica::eventual::nearest::Target;
use quorate_node_replica::handlers::eventual_view;
use quorate_node_replica::hosting::lifecycle::reaches_quorum;
use quorate_node_replica::repair::refuse_unserved;
use quorate_protocol::blocking::Cancellation;
use quorate_protocol::calls::Caller;
use quorate_protocol::ids::{ConnId, WorkerId};
use quorate_protocol::message::{Message, Ordering, Requested, Withdrawal};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::message::{Body, Cancel, PeerMessage, Refusal, Request};
use quorate_protocol::replies;
use quorate_protocol::replies::{forgotten, no_quorum};
use quorate_protocol::request::{Args, InternalRequest, Origin, PendingRequest, ReplyTo};
use quorate_resp::{ErrorCode, Proto};

/// An active log ticks within this time, well before a new request can time out.
const TICK_SOON_MS: Millis = 500;
const _: () = assert!(TICK_SOON_MS < REQUEST_MS);

/// Accepts a request for a shard whose home is this worker.
pub fn on_client_request(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    origin: Origin,
    proto: Proto,
    body: Body,
) {
    if (shard as usize) < worker.replicas.shards.id_count() {
        return on_named_request(worker, shard, origin, proto, body, None, None);
    }
    let requested = Requested { shard, origin, proto, body };
    keep_early(worker, Message::Request(Box::new(requested)));
}

/// Like [`on_client_request`], for a request that keeps the order of its connection.
#[inline]
pub fn on_ordered_request(
    worker: &mut Stack<impl RouterHost>,
    requested: Requested,
    ordering: Ordering,
) {
    if (requested.shard as usize) >= worker.replicas.shards.id_count() {
        return keep_early(worker, Message::Ordered(Box::new(requested), ordering));
    }
    let Requested { shard, origin, proto, body } = requested;
    on_named_request(worker, shard, origin, proto, body, None, Some(ordering));
}

/// Queues a request at its shard's gateway. `id` is a preallocated request id, if any.
pub(crate) fn on_named_request(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    origin: Origin,
    proto: Proto,
    body: Body,
    id: Option<RequestId>,
    ordering: Option<Ordering>,
) {
    if worker.replicas.shards.get(shard).is_none() {
        let reply = match body {
            Body::Outcome(_) => forgotten(),
            _ => no_quorum("this shard no longer exists after a split or merge"),
        };
        return worker.cx.turn.replies.push((origin, reply));
    }
    if let Some(refusal) = refuse_unserved(worker, &[shard]) {
        return worker.cx.turn.replies.push((origin, refusal));
    }
    if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands)
        && let Err(text) = rules.check_request(shard, &body)
    {
        id.into_iter().for_each(|id| worker.router.shards[shard].gateway.drop_name(id));
        return worker.cx.turn.replies.push((origin, quorate_protocol::replies::error(&text)));
    }
    let body = match body {
        Body::Deliver(delivery) => match worker.replicas.shards.kind(shard) {
            SpaceKind::Strong => Body::Deliver(delivery),
            SpaceKind::Eventual => return deliver_to_primary(worker, shard, origin, delivery),
        },
        Body::Stale(read) => return stale_reader(worker).admit(shard, origin, proto, read),
        body => body,
    };
    if worker.router.shards[shard].stale.has_reads() {
        execution::enqueue_earlier(worker, shard, origin, &body);
    }
    if enqueue(worker, shard, origin, proto, body, id, ordering) {
        pump_requests(worker, shard);
        keep_timing_requests(worker, shard);
    }
}

/// Returns a request's [`flag::WRITES`] and [`flag::BLOCKING`] flags, and its `Spec` if it is a
/// single data command.
fn facts_of(cx: &Context, body: &Body) -> (u32, Option<&'static Spec>) {
    let of = |args: &Args| cx.commands.get(args.first()).map_or(0, Command::flags);
    match body {
        Body::Command(args) => match cx.commands.get(args.first()) {
            Some(Command::Data(spec)) => (spec.flags, Some(spec)),
            other => (other.map_or(0, Command::flags), None),
        },
        Body::Part { args, .. } => (of(args), None),
        Body::Exec { .. } | Body::Transact { .. } => {
            // A message must be sent only once, which takes the request id of a write. On a full disk,
            // recording those would use up the reserve for deletions.
            let writes = |command: Command| {
                command.flags() & flag::WRITES != 0 || command.publishes() && !cx.disk.is_full
            };
            let mut commands =
                body.commands().iter().filter_map(|args| cx.commands.get(args.first()));
            (if commands.any(writes) { flag::WRITE } else { 0 }, None)
        }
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

/// Whether a shard's requests wait, because this node has no time to expire its keys by.
#[inline]
pub(crate) fn awaits_time(worker: &Stack<impl HasRouter>, shard: ShardId) -> bool {
    !worker.cx.clock.is_trusted()
        && worker.replicas.shards.kind(shard) == SpaceKind::Strong
        && worker.replicas.shards.db.map().meta() != Some(shard)
}

/// Chooses the node that receives this gateway's requests for `shard`: the leader of a strong
/// shard, or the current replica of an eventual one. Returns `None` if that node is unreachable.
fn choose_target(worker: &Stack<impl HasRouter>, shard: ShardId) -> Option<Target> {
    // A quorum needs the voters that a new cluster was promised.
    if worker.cx.topology.is_founding() && worker.replicas.shards.db.map().meta() != Some(shard)
        || awaits_time(worker, shard)
    {
        return None;
    }
    match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong if worker.replicas.shards.may_execute(shard) && !worker.cx.stopping => {
            // A local leader can commit only while it reaches a majority.
            reaches_quorum(worker, shard).then_some(Target::Here)
        }
        SpaceKind::Strong => {
            let node = worker
                .replicas
                .shards
                .leader_of(shard)
                .filter(|node| *node != worker.cx.links.node)?;
            worker.cx.links.session(node).map(|link| Target::Peer { node, link })
        }
        SpaceKind::Eventual => eventual_view(worker).current_replica_route(shard),
    }
}

/// Sends the gateway's unsent requests, if it has a target.
pub fn pump_requests(worker: &mut Stack<impl RouterHost>, shard: ShardId) {
    let leader = choose_target(worker, shard);
    let is_switching = match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong => false,
        SpaceKind::Eventual => worker.replicas.shards.eventual_ref(shard).nearest.is_switching(),
    };
    if leader.is_some() && is_switching {
        // In-flight requests finish at the old replica, and the rest wait for the new one.
        // Clear the backoff: nothing is sent when it expires, so its timer would keep firing.
        return worker.router.shards[shard].gateway.clear_backoff();
    }
    let gateway = &mut worker.router.shards[shard].gateway;
    let target = gateway.aim(&mut worker.cx.turn, leader);
    gateway.end_cancelled(&mut worker.cx.turn, shard);
    let Some(target) = target else { return refuse_if_stopping(worker, shard) };
    // Local execution can re-enter the gateway, so take one request at a time.
    while let Some(request) = worker.router.shards[shard].gateway.next(&mut worker.cx.turn, target)
    {
        let (ticket, opens) = (request.ticket, matches!(request.body, Body::Open(_)));
        send_request(worker, shard, target, request);
        if let Some(how) = worker.router.shards[shard].gateway.cancelled_as(ticket) {
            send_cancel(worker, shard, (ticket, Some(target)), how);
        }
        if opens {
            return;
        }
    }
}

fn send_request<H: RouterHost>(
    worker: &mut Stack<H>,
    shard: ShardId,
    target: Target,
    mut request: Request,
) {
    let uses_noloop = |client: &ConnId| H::uses_noloop(worker, *client);
    request.author = request.author.filter(|it| request.on_behalf_of.is_some() || uses_noloop(it));
    match target {
        Target::Here => {
            let reply_to = ReplyTo::Here(request.ticket);
            let pending = PendingRequest::new(shard, reply_to, worker.cx.links.node, &request);
            let (ticket, round) = (request.ticket, request.round);
            if let Err(why) = serve_sent(worker, pending, request) {
                refused(worker, shard, None, round, ticket, why);
            }
        }
        Target::Peer { node, .. } => {
            let log = &worker.replicas.shards[shard].log;
            if request.name.is_none() && worker.replicas.shards.hosts(shard) && !log.is_lost() {
                request.term = log.term();
            }
            script_digests::abbreviate(worker, shard, &mut request);
            worker.cx.message_order.send_before_request(&mut worker.cx.links, node, shard);
            worker.cx.links.post_in_order(
                node,
                Address::Shard(shard),
                PeerMessage::Request(request),
            );
        }
    }
}

/// Fails the requests for an unreachable shard if the node is stopping, since they would delay that.
pub fn refuse_if_stopping(worker: &mut Stack<impl HasRouter>, shard: ShardId) {
    if worker.cx.stopping
        && worker.replicas.shards.get(shard).is_some_and(|local| local.replica.is_some())
        && !reaches_quorum(worker, shard)
    {
        worker.router.shards[shard].gateway.refuse_unsent(&mut worker.cx.turn);
    }
}

/// Handles the reply of a leader on another node.
pub fn on_peer_answer(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    ticket: u64,
    reply: Vec<u8>,
) {
    if worker.router.shards[shard].stale.is_active() {
        stale_reader(worker).on_answer(shard, (ticket, &reply), None);
    }
    if let Some(error) = reply.strip_prefix(b"-")
        && worker.router.shards[shard]
            .gateway
            .origin(ticket)
            .is_some_and(|it| it.client().is_some())
    {
        worker.cx.metrics.count_error(error);
    }
    answered(worker, shard, ticket, reply);
}

/// Handles a leader's reply to a request.
pub fn answered(worker: &mut Stack<impl RouterHost>, shard: ShardId, ticket: u64, reply: Vec<u8>) {
    if worker.router.shards[shard].gateway.on_opened(ticket) {
        return pump_requests(worker, shard);
    }
    let answer = ShardAnswer::decode(&reply);
    if answer == ShardAnswer::Pending {
        return worker.router.shards[shard].gateway.extend(worker.cx.turn.now.mono, ticket);
    }
    if let ShardAnswer::Position(ids) = answer {
        return worker.router.shards[shard].gateway.on_position(&mut worker.cx.turn, ticket, ids);
    }
    if answer.is_returned() && worker.router.shards[shard].gateway.is_ordered(ticket) {
        let target = worker.router.shards[shard].gateway.target();
        worker.router.shards[shard].gateway.give_back(&mut worker.cx.turn, ticket, reply);
        // From now on the client's requests say that they are recalled, so the leader can forget it.
        return send_cancel(worker, shard, (ticket, target), Cancel::Gone);
    }
    if worker.router.shards[shard].gateway.is_repeated_write(ticket) {
        execution::on_shown(worker, None);
    }
    let is_returned = matches!(answer, ShardAnswer::Moved | ShardAnswer::Elsewhere(_));
    if is_returned
        && worker.router.shards[shard].gateway.end_if_cancelled(&mut worker.cx.turn, ticket)
    {
        return worker.replicas.shards.mark_ready(shard);
    }
    let (gateway, known) =
        (&mut worker.router.shards[shard].gateway, worker.cx.swapping.swaps_known());
    if is_returned && gateway.ends_pipeline(ticket) && gateway.predates_swap(ticket, known) {
        // As a new request, it would pass the fence with the keys of its former database.
        gateway.conclude(&mut worker.cx.turn, ticket, replies::error(replies::RESTART));
        return worker.replicas.shards.mark_ready(shard);
    }
    // A shard that returns a request but keeps its keys may execute the rest of the pipeline.
    let may_be_overtaken = answer == ShardAnswer::Moved
        || answer == ShardAnswer::Elsewhere(shard)
            && !worker.router.shards[shard].gateway.ends_pipeline(ticket);
    let has_unsent = (may_be_overtaken || matches!(answer, ShardAnswer::MoreKeys(_)))
        && execution::enqueue_later(worker, shard, ticket);
    if may_be_overtaken && driver(worker).divide_request(shard, ticket) {
        // It is planned again once the client has nothing else in flight.
    } else if let ShardAnswer::Elsewhere(to) = answer {
        resend(worker, shard, ticket, to);
    } else if let ShardAnswer::MoreKeys(keys) = answer {
        widen_request(worker, shard, ticket, keys);
    } else {
        let reply = explain_unblocking(worker, shard, ticket, &reply).unwrap_or(reply);
        let gateway = &mut worker.router.shards[shard].gateway;
        gateway.on_answer(
            &mut worker.cx.turn,
            shard,
            ticket,
            gateway.apply_cancellation(ticket, reply),
        );
        if !has_unsent {
            return keep_timing_requests(worker, shard);
        }
    }
    if has_unsent {
        pump_requests(worker, shard);
    }
    worker.replicas.shards.mark_ready(shard);
}

/// Schedules a drain after a request was added or removed. For a strong replica only a deadline
/// seconds away changes, so one that ticks soon can skip it.
fn keep_timing_requests(worker: &mut Stack<impl HasRouter>, shard: ShardId) {
    let soon = worker.cx.turn.now.mono + TICK_SOON_MS;
    let replica = worker.replicas.shards.replica(shard);
    let ticks_soon = replica.deadline.is_some_and(|at| at <= soon);
    let needs_drain = match replica.kind() {
        SpaceKind::Strong => !ticks_soon || !replica.is_here(),
        SpaceKind::Eventual => true,
    };
    if needs_drain {
        worker.replicas.shards.mark_ready(shard);
    }
}

/// Handles the rejection of an attempt by node `from`, or by this node.
pub fn refused(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    from: Option<NodeId>,
    round: u64,
    ticket: u64,
    why: Refusal,
) {
    if let (Some(node), Refusal::NotLeader) = (from, &why) {
        match worker.replicas.shards.kind(shard) {
            SpaceKind::Eventual => {
                worker
                    .replicas
                    .shards
                    .eventual_mut(shard)
                    .nearest
                    .on_refused(node, worker.cx.turn.now.mono);
            }
            SpaceKind::Strong => {}
        }
    }
    let gateway = &mut worker.router.shards[shard].gateway;
    if gateway.on_refused(&mut worker.cx.turn, from, shard, (round, ticket), why) {
        pump_requests(worker, shard);
        worker.replicas.shards.mark_ready(shard);
    }
}

/// Refreshes the session if due, and fails expired requests.
pub fn time_out_requests(worker: &mut Stack<impl RouterHost>, shard: ShardId) {
    if let Some((target, request)) =
        worker.router.shards[shard].gateway.refresh(worker.cx.turn.now.mono)
    {
        send_request(worker, shard, target, request);
    }
    let late = worker.router.shards[shard].gateway.give_up_late(&mut worker.cx.turn, shard);
    late.into_iter().for_each(|one| send_cancel(worker, shard, one, Cancel::Gone));
}

/// Fails a half-closed client's unsent requests to shards without a reachable leader.
pub fn refuse_ended(worker: &mut Stack<impl HasRouter>, from: WorkerId, ended: ConnId) {
    let is_its = requested(worker.cx.id, from, ended);
    for shard in worker.replicas.shards.ids() {
        let is_here =
            worker.replicas.shards.get(shard).is_some_and(|local| local.replica.is_some());
        if is_here && choose_target(worker, shard).is_none() {
            worker.router.shards[shard].gateway.refuse_ended(&mut worker.cx.turn, &is_its);
        }
    }
}

/// Returns a predicate for the requests of `client` at worker `from`.
pub fn requested(
    own: WorkerId,
    from: WorkerId,
    client: ConnId,
) -> impl Fn(&Origin) -> bool + use<> {
    let here = from == own;
    move |origin| match origin {
        Origin::Reply { conn, .. } => here && *conn == client,
        Origin::Remote { worker: worker_id, conn, .. } => (*worker_id, *conn) == (from, client),
        _ => false,
    }
}

/// Drops the requests of disconnected clients from all gateways.
pub(crate) fn forget_requests_of(
    worker: &mut Stack<impl RouterHost>,
    gone: impl Fn(&Origin) -> bool,
) {
    worker.replicas.shards.ids().for_each(|shard| forget_requests_at(worker, shard, &gone));
}

/// Drops the matching requests from one shard's gateway.
pub(crate) fn forget_requests_at(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    gone: impl Fn(&Origin) -> bool,
) {
    let unwanted = worker.router.shards[shard].gateway.forget(gone);
    unwanted.into_iter().for_each(|one| send_cancel(worker, shard, one, Cancel::Gone));
}

/// Stops a request from waiting, at its leader or for one.
pub fn cancel_request(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    ticket: u64,
    how: Cancellation,
) {
    let gateway = &mut worker.router.shards[shard].gateway;
    let at = gateway.cancel(worker.cx.turn.now.mono, ticket, how);
    gateway.end_cancelled(&mut worker.cx.turn, shard);
    send_cancel(worker, shard, (ticket, at), how.how);
}

/// Stops an internal request from waiting.
pub fn on_withdrawal(worker: &mut Stack<impl RouterHost>, withdrawal: &Withdrawal) {
    let &Withdrawal { shard, origin, cancellation } = withdrawal;
    if let Some(ticket) = worker.router.shards[shard].gateway.ticket_of(origin) {
        cancel_request(worker, shard, ticket, cancellation);
    }
}

fn send_cancel(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    (ticket, at): Unwanted,
    how: Cancel,
) {
    match at {
        Some(Target::Here) => on_cancel(worker, shard, worker.cx.links.node, ticket, how),
        Some(Target::Peer { node, .. }) => {
            let message = PeerMessage::Cancel { ticket, how };
            worker.cx.links.post_in_order(node, Address::Shard(shard), message);
        }
        None => {}
    }
    worker.replicas.shards.mark_ready(shard);
}

/// Returns the shard and ticket of each matching blocked request.
pub fn blocked_requests(
    worker: &Stack<impl HasRouter>,
    of: impl Fn(&Origin) -> bool,
) -> Vec<(ShardId, u64)> {
    let blocked = worker.replicas.shards.iter().map(|local| local.id).flat_map(|shard| {
        worker.router.shards[shard]
            .gateway
            .blocked(&of)
            .into_iter()
            .map(move |ticket| (shard, ticket))
    });
    blocked.collect()
}

/// Adds a request to its shard's gateway without sending it. Returns false if it was rejected.
#[inline]
pub(crate) fn enqueue(
    worker: &mut Stack<impl HasRouter>,
    shard: ShardId,
    origin: Origin,
    proto: Proto,
    body: Body,
    id: Option<RequestId>,
    ordering: Option<Ordering>,
) -> bool {
    let (flags, spec) = facts_of(&worker.cx, &body);
    let (writes, blocks) = (flags & flag::WRITES != 0, flags & flag::BLOCKING != 0);
    let publishes = !writes
        && matches!(body, Body::Exec { .. } | Body::Transact { .. })
        && worker.cx.commands.any_publishes(body.commands());
    let (authority, swaps_known) = match origin {
        Origin::InternalRequest { internal: InternalRequest::Batch { clients, .. }, .. } => {
            (clients.authority, clients.swaps_known)
        }
        _ => (
            worker.cx.redis_sync.authority_of(origin, worker.cx.id),
            worker.cx.swapping.swaps_known(),
        ),
    };
    let space = origin.client().and_then(|_| worker.replicas.shards.db.map().space_of_shard(shard));
    let space = space.map(|space| space.id);
    let cancellation = departures::cancellation(worker, origin, &body);
    let new = NewRequest {
        origin,
        proto,
        body,
        id,
        authority,
        swaps_known,
        writes,
        blocks,
        publishes,
        spec,
        space,
        ordering,
        committed: worker.replicas.shards.commit_index(shard),
    };
    let gateway = &mut worker.router.shards[shard].gateway;
    gateway.set_distance(worker.cx.links.farthest_ms());
    let ticket = gateway.next_ticket();
    let is_admitted = gateway.admit(&mut worker.cx.turn, new);
    if let Some(cancellation) = cancellation {
        gateway.cancel(worker.cx.turn.now.mono, ticket, cancellation);
    }
    is_admitted
}

/// Returns the client behind a request at worker `here`, for the slow log.
pub(crate) fn caller(here: WorkerId, origin: Origin) -> Option<Caller> {
    match origin {
        Origin::Reply { conn, .. } => Some(Caller::Client(here, conn)),
        Origin::Remote { worker, conn, .. } => Some(Caller::Client(worker, conn)),
        _ => None,
    }
}

/// Returns the rule's error for a blocked request that [`end_forbidden_requests`] has cancelled.
#[inline]
pub(crate) fn explain_unblocking(
    worker: &mut Stack<impl HasRouter>,
    shard: ShardId,
    ticket: u64,
    reply: &[u8],
) -> Option<Vec<u8>> {
    if !ErrorCode::Unblocked.matches(reply) {
        return None;
    }
    let body = worker.router.shards[shard].gateway.client_body(ticket)?;
    let text = RuleCheck::local(&worker.cx.topology, &worker.cx.commands)?
        .check_request(shard, body)
        .err()?;
    Some(replies::error(&text))
}

/// Ends the requests that predate a rule and break it. Returns whether none was left.
pub fn end_forbidden_requests(worker: &mut Stack<impl RouterHost>, map: &KnownMap) -> bool {
    let rules = RuleCheck::new(map, &worker.cx.commands, worker.cx.links.node);
    let mut requests = Vec::new();
    for local in worker.replicas.shards.iter() {
        let pending = worker.router.shards[local.id].gateway.bodies();
        let forbidden = pending.filter(|(_, body)| rules.check_request(local.id, body).is_err());
        requests.extend(forbidden.map(|(ticket, _)| (local.id, ticket)));
    }
    let running = worker.router.transactions.running.values().map(|it| &it.what);
    let transactions: Vec<_> = running
        .filter_map(|what| Some((what.origin, rules.check_transaction(&what.division).err()?)))
        .collect();
    // Requests that are not blocked end by themselves.
    for (shard, ticket) in blocked_requests(worker, |_| true) {
        if requests.contains(&(shard, ticket)) {
            // Only a leader's reply is replaced with the rule's error.
            let how = Cancellation { keeps_attempt: true, ..Cancellation::unblock(Cancel::Error) };
            cancel_request(worker, shard, ticket, how);
        }
    }
    for (origin, text) in &transactions {
        end_transactions(
            worker,
            |what| what.origin == *origin && what.limits.is_some(),
            &replies::error(text),
        );
    }
    requests.is_empty() && transactions.is_empty()
}
