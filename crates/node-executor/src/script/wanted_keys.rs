//! At a shard's leader: passes on a script that needs the keys of other shards.

use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::blocked::wake_waiters;
use crate::locks::admission::refuse_part;
use quorate_data::command::flag;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::answer::more_keys;
use quorate_protocol::peer::message::Body;
use quorate_protocol::replies;
use quorate_protocol::request::{PendingRequest, ReplyTo};
use quorate_resp::Proto;
use std::collections::BTreeSet;

// --- at the leader -----------------------------------------------------------------------

/// Decides, before a request executes, whether it has scripts that may be returned to the gateway.
pub(crate) fn expect_wanted<'a>(
    worker: &mut Stack<impl HasExecutor>,
    mut commands: impl Iterator<Item = &'a [u8]>,
) {
    let is_script =
        |name| matches!(worker.cx.commands.get(name), Some(command) if command.is(flag::SCRIPT));
    worker.executor.scripts.wanted = commands.any(is_script).then(BTreeSet::new);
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
    if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands)
        && let ReplyTo::Peer { node, .. } = request.reply_to
        && let Some(text) = wanted.iter().find_map(|key| rules.of_peer(node).check_key(key).err())
    {
        reply = replies::error(&text);
    }
    refuse_part(worker, request, reply);
}
