//! What a node tells its peers about itself, on each new link and after each change.

use crate::host::HasSessions;
use quorate_base::ids::NodeId;
use quorate_cluster::status::{PeerAbout, ProcessAbout};
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;

/// Only worker 0 sends it.
pub fn send(worker: &mut Stack<impl HasSessions>, node: NodeId) {
    if worker.cx.id == 0 {
        let message = PeerMessage::About(describe(worker));
        worker.cx.links.post(node, Address::Worker(0), &message);
    }
}

pub fn send_to_all(worker: &mut Stack<impl HasSessions>) {
    for node in Vec::from_iter(worker.cx.links.reachable()) {
        send(worker, node);
    }
}

/// Returns since when this node has served without interruption. The founders of a cluster all have 0, so
/// that their ids decide.
pub fn rank(cx: &Context) -> u64 {
    let is_founder =
        cx.config.about.earlier_starts[1] == 0 && (cx.links.node <= 1 || !cx.topology.is_dynamic());
    cx.links.rank.unwrap_or(if is_founder { 0 } else { cx.metrics.started.wall })
}

pub fn describe(worker: &Stack<impl HasSessions>) -> PeerAbout {
    let (cx, about) = (&worker.cx, &worker.cx.config.about);
    let spaces = &worker.sessions.clients.byzantine;
    PeerAbout {
        client_address: about.client_address.clone(),
        version: about.version.clone(),
        disk_free_bytes: cx.disk.free_bytes,
        agreed_time: cx.clock.is_agreed().then_some(cx.turn.now.wall),
        listed_spaces: spaces.scannable(b"").map(|it| it.name.clone()).collect(),
        process: ProcessAbout {
            started_us: cx.metrics.started.wall_us,
            uptime_ms: cx.turn.now.mono - cx.metrics.started.mono,
            earlier_starts: about.earlier_starts,
            rank: rank(cx),
            ports: about.ports,
            has_monitors: !worker.sessions.clients.monitors.is_empty(),
            byzantine_access: spaces.access(),
        },
    }
}
