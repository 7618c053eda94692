//! Keeps the users current across nodes: drives `users/fetch.rs` and `users/confirmations.rs`.

use crate::definitions::broadcast_definitions;
use crate::host::{HasSessions, SessionHost};
use crate::sessions::Sessions;
use crate::users::confirmations::Confirmations;
use crate::users::fetch::Step;
use quorate_cluster::definitions::Version;
use quorate_cluster::users::DEFAULT;
use quorate_cluster::{Change, definitions, users};
use quorate_node_context::stack::Stack;
use quorate_node_executor::participant::definitions::read_answer;
use quorate_node_router::rerouting::send_internal_request;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::home;
use quorate_protocol::message::Message;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::{Body, PeerMessage};
use quorate_protocol::request::InternalRequest;

/// Runs periodically in a dynamic cluster.
pub fn tick(worker: &mut Stack<impl SessionHost>) {
    if worker.sessions.user_fetch.is_pending() {
        tick_fetch(worker);
    }
    request_confirmations(worker);
}

/// Starts collecting confirmations of a change of the users. A node that is still catching up after
/// its start does not, because the others may have confirmed that change long ago.
pub(crate) fn on_changed(worker: &mut Stack<impl HasSessions>, version: Version) {
    let (links, Some(map)) = (&worker.cx.links, worker.cx.topology.cluster_map()) else { return };
    if worker.cx.id != 0 || worker.sessions.user_fetch.is_pending() {
        return;
    }
    let peers = map.nodes.keys().copied().filter(|node| *node != links.node);
    worker.sessions.user_change = Some(Confirmations::new(version, peers, worker.cx.turn.now.mono));
}

fn request_confirmations(worker: &mut Stack<impl HasSessions>) {
    let Some(change) = &mut worker.sessions.user_change else { return };
    let (nodes, version) = change.take_due_requests(worker.cx.turn.now.mono);
    for node in nodes {
        let message = PeerMessage::AwaitVersion { worker: worker.cx.id, version };
        worker.cx.links.post_in_order(node, Address::Worker(0), message);
    }
}

fn tick_fetch(worker: &mut Stack<impl SessionHost>) {
    let (map, fetch) = (worker.cx.topology.dynamic_map(), &mut worker.sessions.user_fetch);
    let (meta, fetcher) = (map.meta, home(map.meta, worker.cx.config.workers));
    if fetch.take_start_report() {
        worker.cx.turn.send(fetcher, Message::Started);
    }
    if worker.cx.id != fetcher {
        return;
    }
    match fetch.step(worker.cx.turn.now.mono) {
        Step::Wait => {}
        Step::Request => {
            let nothing = definitions::Change::Users(users::Change::Set(DEFAULT.to_vec(), vec![]));
            let body = Body::Change(Box::new(Change::Functions(nothing.encode())));
            send_internal_request(worker, meta, InternalRequest::FetchUsers, body);
        }
        Step::Serve(warning) => {
            worker.cx.turn.effects.push(Effect::Warning(warning.into()));
            finish_fetch(worker);
        }
    }
}

/// Handles the meta group's answer to the fetch. After an error the next tick retries.
pub fn on_fetch_answer(worker: &mut Stack<impl SessionHost>, answer: &[u8]) {
    match read_answer(answer) {
        Some((known, _)) => {
            broadcast_definitions(worker, &known);
            finish_fetch(worker);
        }
        None => worker.sessions.user_fetch.on_request_failed(),
    }
}

/// Lets all workers serve. Each has been sent the newest users before.
fn finish_fetch(worker: &mut Stack<impl HasSessions>) {
    worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::UsersFetched);
    on_fetched(&mut worker.sessions);
}

pub fn on_fetched(sessions: &mut Sessions) {
    sessions.user_fetch.finish();
    sessions.clients.release_held();
}
