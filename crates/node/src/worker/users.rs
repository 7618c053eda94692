//! Keeps the users current across nodes: drives `users/fetch.rs` and `users/confirmations.rs`.

use super::Worker;
use crate::script::functions::read_answer;
use crate::users::confirmations::Confirmations;
use crate::users::fetch::Step;
use quorate_base::ids::NodeId;
use quorate_cluster::definitions::{self, Version};
use quorate_cluster::users::{self, DEFAULT};
use quorate_cluster::{Change, Feature};
use quorate_protocol::event::Effect;
use quorate_protocol::ids::home;
use quorate_protocol::message::Message;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::{Body, PeerMessage};
use quorate_protocol::request::InternalRequest;

/// Runs periodically in a dynamic cluster.
pub(crate) fn tick(worker: &mut Worker) {
    if worker.cluster.user_fetch.is_pending() {
        tick_fetch(worker);
    }
    request_confirmations(worker);
}

/// Starts collecting confirmations of a change of the users. A node that is still catching up after
/// its start does not, because the others may have confirmed that change long ago.
pub(crate) fn on_changed(worker: &mut Worker, version: Version) {
    let (links, Some(map)) = (&worker.links, worker.topology.cluster_map()) else { return };
    if worker.id != 0 || worker.cluster.user_fetch.is_pending() {
        return;
    }
    let can_confirm = |node: &NodeId| {
        *node != links.node && links.supports(*node, Feature::Rollouts, Some(map)) == Some(true)
    };
    let peers = map.nodes.keys().copied().filter(can_confirm);
    worker.cluster.user_change = Some(Confirmations::new(version, peers, worker.turn.now.mono));
}

fn request_confirmations(worker: &mut Worker) {
    let Some(change) = &mut worker.cluster.user_change else { return };
    let (nodes, version) = change.take_due_requests(worker.turn.now.mono);
    for node in nodes {
        let message = PeerMessage::AwaitVersion { worker: worker.id, version };
        worker.links.post_in_order(node, Address::Worker(0), message);
    }
}

fn tick_fetch(worker: &mut Worker) {
    let (map, fetch) = (worker.topology.dynamic_map(), &mut worker.cluster.user_fetch);
    let (meta, fetcher) = (map.meta, home(map.meta, worker.config.workers));
    if fetch.take_start_report() {
        worker.turn.send(fetcher, Message::Started);
    }
    if worker.id != fetcher {
        return;
    }
    match fetch.step(worker.turn.now.mono, map.has(Feature::Users), map.nodes.len() == 1) {
        Step::Wait => {}
        Step::Request => {
            let nothing = definitions::Change::Users(users::Change::Set(DEFAULT.to_vec(), vec![]));
            let body = Body::Change(Box::new(Change::Functions(nothing.encode())));
            worker.send_internal_request(meta, InternalRequest::FetchUsers, body);
        }
        Step::Serve(warning) => {
            worker.turn.effects.extend(warning.map(|text| Effect::Warning(text.into())));
            finish_fetch(worker);
        }
    }
}

/// Handles the meta group's answer to the fetch. After an error the next tick retries.
pub(crate) fn on_fetch_answer(worker: &mut Worker, answer: &[u8]) {
    match read_answer(answer) {
        Some((known, _)) => {
            worker.broadcast_definitions(&known);
            finish_fetch(worker);
        }
        None => worker.cluster.user_fetch.on_request_failed(),
    }
}

/// Lets all workers serve. Each has been sent the newest users before.
fn finish_fetch(worker: &mut Worker) {
    worker.turn.broadcast(&worker.topology, &|| Message::UsersFetched);
    on_fetched(worker);
}

pub(super) fn on_fetched(worker: &mut Worker) {
    worker.cluster.user_fetch.finish();
    worker.clients.release_held();
}
