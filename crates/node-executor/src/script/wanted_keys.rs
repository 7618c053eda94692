//! At a shard's leader: passes on a script that needs the keys of other shards.

use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::blocked::wake_waiters;
use crate::locks::admission::refuse_part;
use quorate_cluster::Feature;
use quorate_data::command::flag;
use quorate_node_context::context::Context;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::answer::more_keys;
use quorate_protocol::peer::message::Body;
use quorate_protocol::replies;
use quorate_protocol::request::{PendingRequest, ReplyTo};
use quorate_resp::Proto;
use std::collections::BTreeSet;

/// The error for a script whose gateway may be too old to retry it on a read set.
pub(crate) const NOT_INTRODUCED: &str = "TRYAGAIN The script was not executed: it needs undeclared keys in \
     other shards, and the nodes are still connecting";

// --- at the leader -----------------------------------------------------------------------

/// Decides, before a request executes, whether its scripts may be returned to the gateway.
pub(crate) fn expect_wanted<'a>(
    worker: &mut Stack<impl HasExecutor>,
    request: &PendingRequest,
    mut commands: impl Iterator<Item = &'a [u8]>,
) {
    let is_script =
        |name| matches!(worker.cx.commands.get(name), Some(command) if command.is(flag::SCRIPT));
    let may_give_back =
        commands.any(is_script) && takes_scripts_back(&worker.cx, request) != Some(false);
    worker.executor.scripts.wanted = may_give_back.then(BTreeSet::new);
}

/// Passes on a script that was rolled back because it needs the keys `wanted`.
pub(crate) fn widen_script<H: ExecutorHost>(
    worker: &mut Stack<H>,
    request: PendingRequest,
    proto: Proto,
    body: Body,
    wanted: BTreeSet<Vec<u8>>,
) {
    match request.sequence {
        Some(_) => H::coordinate(worker, request, proto, body, wanted),
        None => give_script_back(worker, request, &wanted),
    }
    wake_waiters(worker, request.shard);
}

/// Returns a script to its gateway with the additional keys that it needs.
pub(crate) fn give_script_back(
    worker: &mut Stack<impl ExecutorHost>,
    request: PendingRequest,
    wanted: &BTreeSet<Vec<u8>>,
) {
    let mut reply = more_keys(wanted);
    if takes_scripts_back(&worker.cx, &request).is_none() {
        reply = replies::error(NOT_INTRODUCED);
    } else if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands)
        && let ReplyTo::Peer { node, .. } = request.reply_to
        && let Some(text) = wanted.iter().find_map(|key| rules.of_peer(node).check_key(key).err())
    {
        reply = replies::error(&text);
    }
    refuse_part(worker, request, reply);
}

/// Whether the gateway of a request understands `ShardAnswer::MoreKeys`, if that is known yet.
pub(crate) fn takes_scripts_back(cx: &Context, request: &PendingRequest) -> Option<bool> {
    match request.reply_to {
        ReplyTo::Here(_) => Some(true),
        ReplyTo::Peer { node, .. } => {
            cx.links.supports(node, Feature::UndeclaredScriptKeys, cx.topology.cluster_map())
        }
    }
}
