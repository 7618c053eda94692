//! Admits the requests of gateways at a shard's leader, and sends the answers back.

use crate::forwarding::answered;
use crate::forwarding::awaits_time;
use crate::handlers::stale_reader;
use crate::host::{HasRouter, RouterHost};
use crate::{coordinator, gateway, script_digests};
use quorate_base::ids::NodeId;
use quorate_base::mutation::Mutation;
use quorate_base::rare::RarePath;
use quorate_base::{ShardId, mutation};
use quorate_cluster::SpaceKind;
use quorate_data::requests::{Outcome, RequestId, RequestState};
use quorate_node_context::command::{Command, Commands};
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_executor::databases::key_names::RESERVED;
use quorate_node_executor::databases::number_events;
use quorate_node_executor::gateways::{cancel_requests, drop_requests_of, forget_gateway};
use quorate_node_executor::leader::{
    answer_ended_wait, answer_repeated, carry_out_request, forget_waiting, hold_answer,
    hold_behind_all, refuse_discarded,
};
use quorate_node_executor::locks::admission::{AWAIT, cancel_waiters, pass_locks};
use quorate_node_executor::locks::presence;
use quorate_node_executor::migration::target::{give_back, serve_or_redirect};
use quorate_node_executor::participant::definitions;
use quorate_node_executor::script::calls::lags_behind;
use quorate_node_executor::shard_list::{ShardList, has_key_patterns, shards_of};
use quorate_node_executor::space_rules::eventual_rejection;
use quorate_node_executor::writable::READ_ONLY;
use quorate_node_replica::handlers::replicator;
use quorate_node_replica::log_outputs::bound_turn;
use quorate_node_replica::meter::origins;
use quorate_node_replica::repair::refuse_unserved;
use quorate_node_replica::shards::Shards;
use quorate_protocol::calls::Caller;
use quorate_protocol::ids::NO_CONN;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::message::{
    Body, Cancel, PeerMessage, Place, Refusal, Request, Sequence,
};
use quorate_protocol::replies;
use quorate_protocol::request::{Args, PendingRequest, ReplyTo};
use quorate_resp::Proto;
use std::collections::BTreeSet;

/// Handles a request from another node's gateway.
pub fn on_request_of(
    worker: &mut Stack<impl RouterHost>,
    node: NodeId,
    shard: ShardId,
    mut request: Request,
) {
    let Some(link) = worker.cx.links.session(node) else { return };
    presence::on_heard(worker, shard, node);
    let (ticket, round) = (request.ticket, request.round);
    if !worker.executor.gateways_mut(shard).accept_round((node, link), round) {
        worker.cx.turn.mark(RarePath::RoundDropped);
        // Repeat the rejection: the gateway ignores one that arrives before its round begins.
        let message = PeerMessage::Refused { round, ticket, why: Refusal::NotLeader };
        return worker.cx.links.post_in_order(node, Address::Shard(shard), message);
    }

    let is_confirmed = worker
        .replicas
        .shards
        .get(shard)
        .is_some_and(|it| it.log.is_confirmed_by(node, request.term));
    let reply_to = ReplyTo::Peer { node, link, ticket };
    let pending =
        PendingRequest { is_confirmed, ..PendingRequest::new(shard, reply_to, node, &request) };
    let served = match script_digests::expand(worker, &mut request) {
        true => serve_sent(worker, pending, request),
        // The next round brings the text.
        false => Err(Refusal::NotLeader),
    };
    let Err(why) = served else { return };
    worker.executor.gateways_mut(shard).refuse_round((node, link), round);
    let message = PeerMessage::Refused { round, ticket, why };
    worker.cx.links.post_in_order(node, Address::Shard(shard), message);
}

/// Serves a request from a gateway. A retry is followed by retries of all later requests, so
/// their queued duplicates are dropped lest they overtake it.
pub(crate) fn serve_sent(
    worker: &mut Stack<impl RouterHost>,
    request: PendingRequest,
    Request { proto, body, later_writes, .. }: Request,
) -> Result<(), Refusal> {
    origins::note(
        &mut worker.replicas.shards,
        &worker.cx.topology,
        worker.cx.turn.now.mono,
        &request,
        &body,
    );
    let comes_again = |other: &ReplyTo| other.is_at_or_after(request.reply_to);
    cancel_waiters(worker, request.shard, comes_again, Cancel::Gone);
    if let (Some(sender), Some(Sequence { place: Place::First, .. })) =
        (request.sender(), request.sequence)
    {
        worker.executor.gateways_mut(request.shard).end_recall(sender);
    }
    if worker.router.shards[request.shard].coordinator.may_have(request.reply_to) {
        coordinator::cancel(worker, request.shard, comes_again, Cancel::Gone);
    }
    if !later_writes.is_empty()
        && may_have_executed(&mut worker.replicas.shards, request.shard, &later_writes)
    {
        worker.cx.turn.mark(RarePath::ReadOvertaken);
        hold_behind_all(worker, request, gateway::overtaken());
        return Ok(());
    }
    serve(worker, request, proto, body)
}

/// Returns false at a replica that does not lead, which refuses the request anyway.
pub(crate) fn may_have_executed(shards: &mut Shards, shard: ShardId, ids: &[RequestId]) -> bool {
    shards.may_execute(shard)
        && ids.iter().any(|id| {
            let state = shards.db.shard(shard).request_state(*id);
            !matches!(state, RequestState::New | RequestState::Executed(_, Outcome::Void))
        })
}

/// Executes a request, or refuses it.
pub fn serve(
    worker: &mut Stack<impl RouterHost>,
    request: PendingRequest,
    proto: Proto,
    body: Body,
) -> Result<(), Refusal> {
    let shard = request.shard;
    if let Some(refusal) = refuse_unserved(worker, &[shard]) {
        hold_answer(worker, request, 0, 0, refusal);
        return Ok(());
    }
    let kind = worker.replicas.shards.kind(shard);
    let executes = match kind {
        SpaceKind::Strong => {
            worker.replicas.shards.may_execute(shard) && !awaits_time(worker, shard)
        }
        SpaceKind::Eventual => worker.replicas.shards.is_open(shard),
    };
    if !executes || worker.cx.stopping || lags_behind(&worker.cx, &body) {
        return Err(Refusal::NotLeader);
    }
    bound_turn(worker);
    if let Some((id, _)) = request.name {
        // An earlier attempt may still be waiting here, and must not execute too.
        forget_waiting(worker, shard, id);
        if answer_repeated(worker, request, id, &body)? {
            return Ok(());
        }
    }
    if is_recalled(worker, &request) {
        give_back(worker, request, ShardAnswer::Moved.encode());
        return Ok(());
    }
    if request.authority != worker.cx.redis_sync.authority().number
        && (worker.cx.commands.changes_data(&body) || changes_followed(&body))
    {
        if request.authority > worker.cx.redis_sync.authority().number {
            // This node is behind the gateway and will catch up.
            return Err(Refusal::NotLeader);
        }
        hold_answer(worker, request, 0, 0, replies::error(READ_ONLY));
        return Ok(());
    }
    if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands)
        && let ReplyTo::Peer { node, .. } = request.reply_to
        && let Err(text) = rules.of_peer(node).check_request(shard, &body)
    {
        hold_answer(worker, request, 0, 0, replies::error(&text));
        return Ok(());
    }
    let number = || {
        worker.cx.databases.numbers.number_of(worker.replicas.shards.db.map().database_of(shard))
    };
    if worker.cx.swapping.is_behind(request.swaps_known, number)
        && is_about_keys(&worker.cx.commands, &body)
    {
        number_events(worker, None);
    }
    let map = worker.replicas.shards.db.map();
    let fence = worker.cx.swapping.fence(map.database_of(shard), request.swaps_known);
    if fence.is_some() && may_block(&worker.cx.commands, &body) {
        answer_ended_wait(worker, request, replies::error(replies::RESTART));
        return Ok(());
    }
    let refusal = match map.meta() {
        Some(meta) if meta == shard && !mutation::active(Mutation::SortReadsReserved) => {
            Some(RESERVED)
        }
        _ => fence,
    };
    if let Some(text) = refusal.filter(|_| is_about_keys(&worker.cx.commands, &body)) {
        hold_answer(worker, request, 0, 0, replies::error(text));
        return Ok(());
    }
    let refusal = match kind {
        SpaceKind::Strong => None,
        SpaceKind::Eventual => eventual_rejection(worker, shard, &body),
    };
    if let Some(refusal) = refusal {
        hold_answer(worker, request, 0, 0, replies::error(refusal));
        return Ok(());
    }
    // The keys of a request that waits behind its connection are checked when its turn comes.
    if !request.sender().is_some_and(|it| worker.executor.waiting(shard).has_sender(it)) {
        if needs_coordinator(worker, &request, &body) {
            coordinator::enqueue(worker, request, proto, body, BTreeSet::new());
            return Ok(());
        } else if !serve_or_redirect(worker, request, proto, &body)?
            || refuse_discarded(worker, request, &body)
        {
            return Ok(());
        }
    }
    if matches!(&body, Body::Change(change) if definitions::may_overtake(worker, shard, change)) {
        carry_out_request(worker, request, proto, body);
    } else if let Some(body) = pass_locks(worker, request, proto, body) {
        carry_out_request(worker, request, proto, body);
    }
    Ok(())
}

fn may_block(commands: &Commands, body: &Body) -> bool {
    matches!(body, Body::Command(args) if args.first() == AWAIT || commands.timeout_of(args).is_some())
}

/// Whether an earlier request of the same connection was returned, so that this one must not execute.
#[inline]
pub fn is_recalled(worker: &Stack<impl HasRouter>, request: &PendingRequest) -> bool {
    let Some(Sequence { client, place, .. }) = request.sequence else { return false };
    let peer = request.reply_to.peer();
    place == Place::Recalled
        || worker.executor.gateways(request.shard).is_recalled((peer, client))
        || peer.is_none() && worker.router.shards[request.shard].gateway.is_recalled(client)
}

/// Whether a request needs other shards, or follows one of its connection that does.
#[inline]
pub fn needs_coordinator(
    worker: &mut Stack<impl HasRouter>,
    request: &PendingRequest,
    body: &Body,
) -> bool {
    let Some(sender) = request.sender() else { return matches!(body, Body::Transact { .. }) };
    match body {
        Body::Transact { .. } => true,
        _ if worker.router.shards[request.shard].coordinator.has_sender(sender) => true,
        Body::Command(args)
            if !worker.cx.commands.get(args.first()).is_some_and(Command::may_use_any_key) =>
        {
            false
        }
        _ => !body.commands().iter().all(|args| has_all_keys_for(worker, request.shard, args)),
    }
}

/// Whether a shard has every key that a command may use beyond those that it names.
pub(crate) fn has_all_keys_for(
    worker: &mut Stack<impl HasRouter>,
    shard: ShardId,
    args: &Args,
) -> bool {
    let Some(Command::Data(spec)) = worker.cx.commands.get(args.first()) else {
        return !definitions::is_stage(args);
    };
    if !has_key_patterns(&worker.cx.commands, args) {
        return true;
    }
    let mut shards = ShardList::new();
    shards_of(worker, spec, &args.slices(), &mut shards);
    shards[..] == [shard] && worker.replicas.shards.db.shard(shard).ownership().is_settled()
}

/// Returns the requesting client.
pub fn caller_of(worker: &Stack<impl HasRouter>, request: &PendingRequest) -> Option<Caller> {
    // A batch names the node of its first member, which may not be allowed to see the others' commands.
    if request.on_behalf_of.is_some()
        && worker.cx.topology.cluster_map().is_some_and(|map| map.rule_index.has_rules)
    {
        return None;
    }
    if let Some(node) = request.on_behalf_of.or(request.reply_to.peer()) {
        let client = request.sequence.map_or(NO_CONN, |it| it.client);
        let ticket =
            request.on_behalf_of.is_none().then(|| (request.shard, request.reply_to.ticket()));
        return (node != worker.cx.links.node).then_some(Caller::Node(node, client, ticket));
    }
    local_caller(worker, request.shard, request.reply_to.ticket())
}

/// Returns the client of an unanswered request of this worker's gateway.
pub fn local_caller(worker: &Stack<impl HasRouter>, shard: ShardId, ticket: u64) -> Option<Caller> {
    worker.replicas.shards.get(shard)?;
    crate::forwarding::caller(worker.cx.id, worker.router.shards[shard].gateway.origin(ticket)?)
}

pub fn answer_gateway(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    reply_to: ReplyTo,
    reply: Vec<u8>,
) {
    match reply_to {
        ReplyTo::Here(ticket) => {
            match worker.replicas.shards.kind(shard) {
                SpaceKind::Strong if worker.router.shards[shard].stale.is_active() => {
                    let position = stale_reader(worker).position(shard);
                    stale_reader(worker).on_answer(shard, (ticket, &reply), Some(position));
                }
                SpaceKind::Strong => {}
                SpaceKind::Eventual => {
                    worker
                        .replicas
                        .shards
                        .eventual_mut(shard)
                        .note_local_answer(worker.cx.links.node);
                }
            }
            answered(worker, shard, ticket, reply);
        }
        ReplyTo::Peer { node, link, ticket } => {
            if worker.cx.links.session(node) == Some(link) {
                replicator(worker).send_seen(shard, node, link);
                worker.cx.message_order.send_before_answer(&mut worker.cx.links, node, shard);
                let fits = reply.len() < worker.cx.config.limits.peer_reply_bytes;
                let reply = if fits { reply } else { replies::error(replies::TOO_LONG) };
                let message =
                    stale_reader(worker).answer_message(shard, (node, link), ticket, reply);
                worker.cx.links.post_in_order(node, Address::Shard(shard), message);
            }
        }
    }
}

/// Drops the waiting requests of a disconnected node.
pub fn stop_requests_of(worker: &mut Stack<impl RouterHost>, shard: ShardId, gone: NodeId) {
    drop_requests_of(worker, shard, gone);
    coordinator::cancel(worker, shard, |it| it.peer() == Some(gone), Cancel::Gone);
    forget_gateway(worker, shard, gone);
}

/// Cancels a waiting request on behalf of its gateway.
pub fn on_cancel(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    from: NodeId,
    of: u64,
    how: Cancel,
) {
    let here = from == worker.cx.links.node;
    let by = |reply_to: &ReplyTo| match *reply_to {
        ReplyTo::Here(ticket) => here && ticket == of,
        ReplyTo::Peer { node, ticket, .. } => node == from && ticket == of,
    };
    if worker.executor.gateways_mut(shard).end_recall_at((!here).then_some(from), of) {
        return;
    }
    worker.replicas.shards.mark_ready(shard);
    coordinator::cancel(worker, shard, by, how);
    cancel_requests(worker, shard, by, how);
}

/// Whether a request reads or writes keys on behalf of a client.
pub(crate) fn is_about_keys(commands: &Commands, body: &Body) -> bool {
    match body {
        Body::Command(args) | Body::Part { args, .. } => {
            matches!(commands.get(args.first()), Some(Command::Data(_)))
        }
        Body::Prepare { part, .. } => {
            !matches!(&part.commands[..], [only] if definitions::is_lock(only))
                || !part.watched.is_empty()
        }
        Body::Exec { .. }
        | Body::Watch(_)
        | Body::Stale(_)
        | Body::Probe
        | Body::Look { .. }
        | Body::Transact { .. }
        | Body::Fetch { .. }
        | Body::Decide { .. } => true,
        Body::Open(_)
        | Body::Outcome(_)
        | Body::Explain(_)
        | Body::Change(_)
        | Body::Deliver(_)
        | Body::Settle { .. }
        | Body::Release { .. }
        | Body::RequestState(_) => false,
    }
}

/// Whether a request to the meta group may alter the databases or libraries of a followed server.
fn changes_followed(body: &Body) -> bool {
    use quorate_cluster::definitions::Change;
    let Body::Change(change) = body else { return false };
    let quorate_cluster::Change::Functions(bytes) = &**change else { return false };
    matches!(
        Change::decode(bytes),
        Some(
            Change::Libraries(_)
                | Change::NumberedLibraries(_)
                | Change::SwapDatabases(..)
                | Change::BeginSwap(..)
                | Change::CheckedSwap { .. }
        )
    )
}
