//! Registers a client, returns it after its commands, and cleans up when it has left.

use crate::clients::departure;
use crate::clients::memory::CONNECTION_BYTES;
use crate::clients::monitors::end_monitor;
use crate::clients::outage;
use crate::conn::Redirects;
use crate::conn::{Client, Conn, Parked};
use crate::handlers::{authenticator, notifier};
use crate::host::{HasSessions, SessionHost};
use crate::routing::discovery::{Correction, inside_seed};
use crate::transaction::unwatch_all;
use quorate_base::budget::Use;
use quorate_node_context::stack::Stack;
use quorate_node_executor::jobs::blocked::cancel;
use quorate_node_router::division::forget_client;
use quorate_node_router::handlers::driver;
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::Message;
use quorate_resp::{Decoder, Limits};

// --- clients -----------------------------------------------------------------------------

pub fn on_connected(
    worker: &mut Stack<impl HasSessions>,
    conn: ConnId,
    peer: String,
    local: String,
) {
    worker.cx.metrics.stats.connections += 1;
    worker.cx.settings.memory.change(Use::State, 0, CONNECTION_BYTES);
    let mut conn = Conn::new(conn, peer, local, worker.cx.turn.now.mono);
    conn.port = worker.cx.config.about.ports.of(&conn.local);
    conn.redirects = Redirects::of(conn.port);
    if conn.redirects == Redirects::Never && inside_seed(worker, &conn).is_some() {
        conn.correction = Correction::Never;
    }
    outage::watch_missing_links(worker);
    authenticator(&mut worker.cx).log_out(&mut conn);
    conn.selected = worker.cx.databases.database(0);
    let mut decoder = Decoder::new();
    let command_bytes_max = worker.cx.config.budget.write_bytes_max();
    decoder.set_limits(Limits { command_bytes_max, ..Limits::default() });
    let client = Client { decoder, conn };
    worker.sessions.clients.connected.insert(client.conn.id, Box::new(client));
}

/// Returns a client to the map after executing its commands, and updates its accounting.
pub fn put_back(worker: &mut Stack<impl HasSessions>, mut client: Box<Client>) {
    let conn = &mut client.conn;
    notifier(worker).deliver_held_messages(conn);
    if conn.parked.is_none() {
        conn.memory.blocked = 0;
    }
    conn.charges().note(&worker.cx.settings.memory);
    worker.sessions.clients.buffers.note(
        &worker.cx.settings.memory,
        conn,
        worker.cx.turn.now.mono,
        &mut worker.sessions.clients.resumed,
    );
    if !conn.active && (!conn.output.is_empty() || conn.parked == Some(Parked::Closing)) {
        conn.active = true;
        worker.sessions.clients.active.push(conn.id);
    }
    conn.timed.on_handled(&conn.output, conn.parked.is_some(), conn.last, conn.commands);
    worker.sessions.clients.connected.insert(client.conn.id, client);
}

pub fn on_disconnected(worker: &mut Stack<impl SessionHost>, id: ConnId) {
    let Some(mut client) = worker.sessions.clients.connected.remove(&id) else { return };
    let conn = &mut client.conn;
    worker.sessions.clients.buffers.forget(&worker.cx.settings.memory, conn);
    conn.memory.forget(&worker.cx.settings.memory);
    unwatch_all(worker, conn);
    notifier(worker).unsubscribe_all(conn);
    end_monitor(worker, conn);
    notifier(worker).end_tracking(conn);
    if conn.is_remote_target {
        notifier(worker).announce_departure(id);
    }
    if let Some(Parked::Job(job)) = conn.parked {
        cancel(worker, job);
    }
    departure::on_disconnected(worker, conn);
    if worker.cx.topology.is_dynamic() {
        // A migration may have rerouted its requests to any worker.
        conn.forwarded = (0..worker.cx.config.workers).collect();
    }
    for worker_id in std::mem::take(&mut conn.forwarded) {
        if worker_id == worker.cx.id {
            forget_client(worker, worker_id, id);
        } else {
            worker.cx.turn.send(worker_id, Message::Gone { conn: id });
        }
    }
    driver(worker).report_replied(id, None);
}
