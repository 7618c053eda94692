//! Lists eventual shards through the client's node, since another replica may lack the client's writes.

use super::{FanOutCommand, Gather};
use crate::host::{HasRouter, RouterHost};
use crate::rerouting::request_from_shard;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::SpaceKind;
use quorate_node_context::context::Context;
use quorate_protocol::peer::answer::ShardAnswer;

use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::delegation::GatherId;
use quorate_protocol::peer::message::{Body, PeerMessage};
use quorate_protocol::replies;
use quorate_protocol::request::{InternalRequest, Origin};
use quorate_resp::Proto;

const SILENT: &str =
    "TRYAGAIN the client's node did not list an eventual space; nothing was changed";

/// The client's node, and the session of the link to it when the listing began.
pub(super) type Delegate = (NodeId, Option<u64>);

/// Returns the node through which `shard` is listed, if it is another.
pub(super) fn node_for(cx: &Context, whole: &FanOutCommand, shard: ShardId) -> Option<NodeId> {
    let (node, _) = whole.delegate.filter(|_| cx.topology.kind(shard) == SpaceKind::Eventual)?;
    let rules = RuleCheck::local(&cx.topology, &cx.commands);
    rules.is_none_or(|it| it.of_client(Some(node)).may_read(shard)).then_some(node)
}

/// At the client's node: asks the replica that its clients use.
pub fn on_request(
    worker: &mut Stack<impl RouterHost>,
    node: NodeId,
    shard: ShardId,
    id: GatherId,
    body: Body,
) {
    let Some(link) = worker.cx.links.session(node) else { return };
    if worker.cx.stopping {
        // No replica would answer, and the coordinator holds its shards meanwhile.
        return answer(&mut worker.cx, (node, link), shard, id, replies::error(SILENT));
    }
    let internal = InternalRequest::Delegated { node, link, id, shard };
    let origin = Origin::InternalRequest { worker: worker.cx.id, internal };
    request_from_shard(worker, shard, origin, Proto::Resp2, body);
}

/// At the client's node: passes the replica's reply on.
pub fn answer(
    cx: &mut Context,
    (node, link): (NodeId, u64),
    shard: ShardId,
    id: GatherId,
    reply: Vec<u8>,
) {
    if cx.links.session(node) != Some(link) {
        return;
    }
    let rules = RuleCheck::local(&cx.topology, &cx.commands);
    // Any node may count keys.
    let rules = rules.filter(|_| {
        !matches!(reply[..], [b':' | b'-', ..])
            && ShardAnswer::decode(&reply) != ShardAnswer::Restart
    });
    let reply = match rules.map(|it| it.of_client(Some(node)).check_listed(shard, &reply)) {
        Some(Err(text)) => replies::error(&text),
        _ if reply.len() >= cx.config.limits.peer_reply_bytes => replies::error(replies::TOO_LONG),
        _ => reply,
    };
    cx.links.post_in_order(node, Address::Shard(shard), PeerMessage::DelegatedReply(id, reply));
}

/// At the coordinator's node.
pub fn on_reply(
    cx: &mut Context,
    shard: ShardId,
    GatherId { worker, gather }: GatherId,
    reply: Vec<u8>,
) {
    if worker < cx.config.workers {
        cx.turn.replies.push((Origin::Gather { worker, gather, shard }, reply));
    }
}

/// Fails the listings whose delegate is gone, so that their shards are released.
pub(super) fn end_abandoned(worker: &mut Stack<impl HasRouter>) {
    let (links, now) = (&worker.cx.links, worker.cx.turn.now.mono);
    let is_abandoned = |_: &u64, Gather { whole, .. }: &mut Gather| {
        whole.delegate.is_some_and(|(node, link)| {
            link.is_none() || links.session(node) != link || now >= whole.until + REQUEST_MS
        })
    };
    let abandoned = worker.router.gathers.running.extract_if(.., is_abandoned);
    worker
        .cx
        .turn
        .replies
        .extend(abandoned.map(|(_, it)| (it.whole.origin, replies::error(SILENT))));
}
