//! Asks the other nodes to confirm a version of the definitions, and confirms theirs.

use crate::host::{ControlHost, HasControl};
use crate::rollout::{CONFIRM_MS, HeldReply, Sequel};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_cluster::definitions::Version;
use quorate_node_context::stack::Stack;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{Asker, Message};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use std::collections::{BTreeMap, BTreeSet};

/// Goes on with `sequel` when all linked nodes know `version`.
pub fn begin(worker: &mut Stack<impl ControlHost>, sequel: Sequel, version: Version) {
    let nodes = worker.cx.links.reachable();
    let missing: BTreeMap<_, _> = nodes.map(|node| (node, BTreeSet::new())).collect();
    for node in missing.keys() {
        let message = PeerMessage::AwaitVersion { worker: worker.cx.id, version };
        worker.cx.links.post_in_order(*node, Address::Worker(0), message);
    }
    if worker.cx.links.nodes.len() > 1 {
        let asker = Asker { node: worker.cx.links.node, worker: worker.cx.id, version };
        worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::AwaitVersion(asker));
        on_confirmation_request(worker, asker);
    }
    let links = &worker.cx.links;
    let is_skipped = |node: &NodeId| *node != links.node && !missing.contains_key(node);
    let skipped = links.nodes.iter().copied().filter(is_skipped).collect();
    let until = worker.cx.turn.now.mono + CONFIRM_MS;
    worker.control.rollouts.replies.push(HeldReply { sequel, version, missing, skipped, until });
    release_replies(worker);
}

/// Handles a request to confirm a version. Worker 0 receives and broadcasts those of other nodes.
pub fn on_confirmation_request(worker: &mut Stack<impl HasControl>, asker: Asker) {
    worker.control.rollouts.unconfirmed_events.on_request(asker.version);
    if asker.node == worker.cx.links.node {
        // The reply itself waits for this node's workers.
        return;
    }
    if worker.cx.id == 0 {
        worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::AwaitVersion(asker));
    }
    worker.control.rollouts.askers.push((asker, worker.cx.turn.now.mono + CONFIRM_MS));
    confirm_known(worker);
}

/// Confirms the known versions, but none after `draining`.
pub fn confirm_through(worker: &mut Stack<impl HasControl>, draining: Option<Version>) {
    worker.control.rollouts.draining = draining;
    worker.control.rollouts.unconfirmed_events.update(&mut worker.cx);
    confirm_known(worker);
}

fn confirm_known(worker: &mut Stack<impl HasControl>) {
    let known = worker.control.rollouts.draining.unwrap_or(worker.cx.functions.known.version);
    let now = worker.cx.turn.now.mono;
    let (by, of) = (worker.cx.id, worker.cx.config.workers);
    worker.control.rollouts.askers.retain(|(asker, until)| {
        if asker.version <= known {
            let (links, address) = (&mut worker.cx.links, Address::Worker(asker.worker));
            if let Some(omitted_until) = worker.cx.events.omitted_until() {
                let age_ms = worker.cx.turn.latest.mono - omitted_until;
                links.post_in_order(asker.node, address, PeerMessage::EventsEnabled { by, age_ms });
            }
            let message = PeerMessage::KnowsVersion { version: known, by, of };
            links.post_in_order(asker.node, address, message);
        }
        asker.version > known && now < *until
    });
}

/// Another node's worker omitted keyspace events that it enabled `age_ms` ago.
pub fn on_events_enabled(
    worker: &mut Stack<impl HasControl>,
    sender: (NodeId, WorkerId),
    age_ms: Millis,
) {
    worker.control.rollouts.late_nodes.on_events_enabled(&mut worker.cx, sender, age_ms);
}

pub fn on_peer_up(worker: &mut Stack<impl HasControl>, node: NodeId) {
    worker.control.rollouts.late_nodes.on_peer_up(&worker.cx, node);
}

/// Worker `by` of the `of` workers of a node knows `version`.
pub fn on_confirmed(
    worker: &mut Stack<impl ControlHost>,
    node: NodeId,
    version: Version,
    (by, of): (WorkerId, WorkerId),
) {
    worker.control.rollouts.late_nodes.on_confirmed(&mut worker.cx, node, version, (by, of));
    for reply in worker.control.rollouts.replies.iter_mut().filter(|it| it.version <= version) {
        let Some(confirmed) = reply.missing.get_mut(&node) else { continue };
        confirmed.insert(by);
        if confirmed.len() >= usize::from(of) {
            reply.missing.remove(&node);
        }
    }
    release_replies(worker);
}

pub fn tick(worker: &mut Stack<impl ControlHost>) {
    release_replies(worker);
    worker.control.rollouts.late_nodes.tick(&mut worker.cx);
}

/// Runs before the feed of a stopping worker ends.
pub fn on_stopping(worker: &mut Stack<impl HasControl>) {
    worker.control.rollouts.late_nodes.on_stopping(&mut worker.cx);
    worker.control.rollouts.unconfirmed_events.update(&mut worker.cx);
}

/// Answers the clients that need not wait any longer.
pub fn release_replies<H: ControlHost>(worker: &mut Stack<H>) {
    let (links, now) = (&worker.cx.links, worker.cx.turn.now.mono);
    let is_due = |reply: &mut HeldReply| {
        now >= reply.until || reply.missing.keys().all(|node| links.session(*node).is_none())
    };
    let due: Vec<_> = worker.control.rollouts.replies.extract_if(.., is_due).collect();
    for HeldReply { sequel, version, missing, skipped, .. } in due {
        let skipped = skipped.into_iter().map(|node| (node, BTreeSet::new()));
        for (node, confirmed) in missing.into_iter().chain(skipped) {
            worker.control.rollouts.late_nodes.add(&worker.cx, node, version, confirmed);
        }
        H::on_rolled_out(worker, sequel);
    }
}
