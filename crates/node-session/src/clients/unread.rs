//! Output buffer limits.
//!
//! Some clients send a whole pipeline before reading any reply, so replies must be buffered. A
//! client that does read gets backpressure instead.
//!
//! ```text
//! unread bytes                     client reads    client has read nothing for GRACE_MS
//! up to UNREAD_BYTES_MAX           continues       continues
//! up to Config::unread_bytes_max   waits           continues
//! more                             waits           waits; closed after PATIENCE_MS
//! ```
//!
//! The node's total is bounded too (`Config::unread_bytes_total`). Above it, clients with more than
//! an equal share wait, and stalled clients are closed, largest first, until the total fits. At 1.5
//! times the bound all data commands wait.
//!
//! Each worker counts its own clients and broadcasts significant changes.

use crate::clients::CLIENTS_MAX;
use crate::clients::lifecycle::on_disconnected;
use crate::conn::{BACKLOG_BYTES_MAX, BLOCKED_BACKLOG_BYTES_MAX, Conn, Parked};
use crate::host::{HasSessions, SessionHost};
use crate::sessions::Sessions;
use quorate_base::Millis;
use quorate_cluster::config::Config;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{ConnId, WorkerId};
use quorate_protocol::message::Message;
use std::collections::BTreeSet;

/// Unread replies of a client that is reading.
/// At the bound: its next command waits.
pub(crate) const UNREAD_BYTES_MAX: usize = 8 << 20;

/// A client that reads nothing for this long is assumed to send its whole pipeline first.
const GRACE_MS: Millis = 100;

/// How long a client over its limit may stall before it is closed.
const TIMEOUT_MS: Millis = 2_000;

/// How often clients over their limit are checked.
const INTERVAL_MS: Millis = 20;

/// The worker's total is broadcast when it changes by this fraction of the node's limit.
const REPORTED_FRACTION: usize = 32;

/// A worker's accounting of unread replies.
#[derive(Debug)]
pub struct Unread {
    client_max: usize,
    total_max: usize,
    here: usize,
    /// The totals of the other workers, as last reported.
    elsewhere: Vec<usize>,
    elsewhere_sum: usize,
    /// This worker's last reported total.
    reported: usize,
    /// Clients over their limit.
    full: BTreeSet<ConnId>,
    looked: Millis,
    /// Some command is held by the node-wide limit.
    stopped: bool,
}

impl Unread {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            client_max: config.unread_bytes_max,
            total_max: config.unread_bytes_total,
            here: 0,
            elsewhere: vec![0; usize::from(config.workers)],
            elsewhere_sum: 0,
            reported: 0,
            full: BTreeSet::new(),
            looked: 0,
            stopped: false,
        }
    }

    fn total(&self) -> usize {
        self.here + self.elsewhere_sum
    }

    /// Whether the node-wide limit holds all data commands.
    #[inline]
    pub(crate) fn stops_all(&self) -> bool {
        self.total() > self.total_max / 2 * 3
    }

    /// Updates a client's unread bytes, and applies or lifts backpressure.
    #[inline]
    pub(crate) fn note(&mut self, conn: &mut Conn, now: Millis, resumed: &mut Vec<ConnId>) {
        let bytes = conn.unsent + conn.output.len();
        self.here = self.here + bytes - std::mem::replace(&mut conn.unread, bytes);
        conn.unread_max = if self.total() > self.total_max {
            self.total_max / CLIENTS_MAX
        } else if conn.unsent > 0 && now >= conn.took + GRACE_MS {
            self.client_max
        } else {
            UNREAD_BYTES_MAX.min(self.client_max)
        };
        let full = conn.is_full();
        let backlog = conn.backlog.len();
        conn.paused = full
            || backlog > BACKLOG_BYTES_MAX
                && (backlog > BLOCKED_BACKLOG_BYTES_MAX || !conn.is_blocking());
        if bytes > conn.unread_max {
            self.full.insert(conn.id);
        } else if !self.full.is_empty() {
            self.full.remove(&conn.id);
        }
        if !full && conn.parked == Some(Parked::Full) {
            conn.parked = None;
            resumed.push(conn.id);
        }
    }

    /// Removes a disconnected client.
    pub(crate) fn forget(&mut self, conn: &Conn) {
        self.here -= conn.unread;
        self.full.remove(&conn.id);
    }

    /// When the next check is due.
    pub fn deadline(&self) -> Option<Millis> {
        (self.stopped || !self.full.is_empty()).then_some(self.looked + INTERVAL_MS)
    }

    /// Records another worker's total.
    pub fn heard(&mut self, worker: WorkerId, bytes: usize) {
        let before = std::mem::replace(&mut self.elsewhere[usize::from(worker)], bytes);
        self.elsewhere_sum = self.elsewhere_sum + bytes - before;
    }
}

/// Broadcasts this worker's unread bytes if they have changed significantly.
pub fn report_unread(worker: &mut Stack<impl HasSessions>) {
    let unread = &mut worker.sessions.clients.unread;
    if unread.here.abs_diff(unread.reported) <= unread.total_max / REPORTED_FRACTION {
        return;
    }
    unread.reported = unread.here;
    let here = unread.here;
    for worker_id in 0..worker.cx.config.workers {
        if worker_id != worker.cx.id {
            worker.cx.turn.send(worker_id, Message::Unread(here));
        }
    }
}

/// Re-evaluates clients over their limit, resuming or closing them.
pub fn check_unread(worker: &mut Stack<impl SessionHost>) {
    let now = worker.cx.turn.now.mono;
    if worker.sessions.clients.unread.deadline().is_none_or(|at| now < at) {
        return;
    }
    worker.sessions.clients.unread.looked = now;
    let mut silent = Vec::new();
    for id in worker.sessions.clients.unread.full.clone() {
        let Some(client) = worker.sessions.clients.connected.get_mut(&id) else { continue };
        let conn = &mut client.conn;
        worker.sessions.clients.unread.note(conn, now, &mut worker.sessions.clients.resumed);
        if conn.unsent > 0 && now >= conn.took + TIMEOUT_MS {
            silent.push((conn.unread, id));
        }
    }
    silent.sort_unstable();
    while let Some((bytes, id)) = silent.pop() {
        if bytes > worker.sessions.clients.unread.client_max {
            cut_off(worker, id, "that exceeds the limit per client (client-output-buffer-limit)");
        } else if worker.sessions.clients.unread.total() > worker.sessions.clients.unread.total_max
        {
            cut_off(worker, id, "that exceeds the limit for all clients (maxmemory-clients)");
        } else {
            break;
        }
    }
    if worker.sessions.clients.unread.stopped && !worker.sessions.clients.unread.stops_all() {
        worker.sessions.clients.unread.stopped = false;
        worker.sessions.clients.release_held();
    }
}

/// Whether the node-wide limit holds this command.
pub(crate) fn waits_for_readers(sessions: &mut Sessions, command: Command) -> bool {
    let waits = sessions.clients.unread.stops_all() && command.needs_shards();
    sessions.clients.unread.stopped |= waits;
    waits
}

/// Closes a stalled client immediately, discarding its output.
pub(crate) fn cut_off(worker: &mut Stack<impl SessionHost>, id: ConnId, why: &str) {
    let Some(client) = worker.sessions.clients.connected.get(&id) else { return };
    let (peer, mib) = (&client.conn.peer, (client.conn.unsent + client.conn.output.len()) >> 20);
    let text = format!(
        "the client {peer} was closed: it left {mib} MiB of replies unread, \
                 and {why}"
    );
    worker.cx.turn.effects.push(Effect::Notice(text));
    worker.cx.turn.effects.push(Effect::CutOff { conn: id });
    on_disconnected(worker, id);
}
