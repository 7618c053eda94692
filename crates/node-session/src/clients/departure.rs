//! Ends the blocking command of a client that leaves.
//!
//! A closed socket cannot be told from a half-closed one whose client still reads. So at the end of
//! the input the earlier commands execute and are answered, and the blocking command is cancelled.
//! If it has executed already, its reply is sent and the pipeline continues. Otherwise the
//! connection closes without executing the commands behind it, as in Redis.
//!
//! A client that closes its side right after sending, as `nc` does, has not given up waiting. Redis
//! executes its command, so here it gets its first attempt.

use crate::clients::monitors::end_monitor;
use crate::conn::{Conn, Parked};
use crate::handlers::notifier;
use crate::host::{HasSessions, SessionHost};
use quorate_base::mutation::Mutation;
use quorate_base::{Millis, mutation};
use quorate_node_context::stack::Stack;
use quorate_node_executor::jobs::blocked::cut_off_jobs;
use quorate_node_replica::maintenance::STOP_TIMEOUT;
use quorate_node_router::departures::cut_off_requests;
use quorate_node_router::forwarding::refuse_ended;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::message::Message;
use quorate_protocol::replies;
use quorate_resp::ErrorKind;

/// The delay between a client's last command and the end of its input, if it sent both together.
/// At the bound: the client has given up, and its blocking command gets no attempt.
const HALF_CLOSE_MS: Millis = 100;

/// Time for the first attempts of blocking commands that arrived with the end of the input.
/// At the bound: they are cancelled.
const LAST_ATTEMPT_MS: Millis = 2_000;

/// Handles the end of a client's input.
pub fn on_ended(worker: &mut Stack<impl SessionHost>, id: ConnId) {
    let now = worker.cx.turn.now.mono;
    let Some(conn) = worker.sessions.clients.connected.get_mut(&id).map(|it| &mut it.conn) else {
        return;
    };
    let has_given_up = now >= conn.arrival + HALF_CLOSE_MS;
    conn.cutoff = Some(if has_given_up { 0 } else { now + LAST_ATTEMPT_MS });
    let is_owed = worker.cx.topology.in_cluster() && conn.output.awaits().is_some();
    let forwarded = if is_owed { conn.forwarded.clone() } else { Vec::new() };
    close_if_ended(worker, id);
    for other in forwarded {
        if other == worker.cx.id {
            refuse_ended(worker, other, id);
        } else {
            worker.cx.turn.send(other, Message::Ended { conn: id });
        }
    }
}

/// Closes a half-closed client after its remaining commands, or at the first that would wait
/// indefinitely.
pub(crate) fn close_if_ended(worker: &mut Stack<impl SessionHost>, id: ConnId) {
    let Some(conn) = worker.sessions.clients.connected.get_mut(&id).map(|it| &mut it.conn) else {
        return;
    };
    let Some(cutoff) = conn.cutoff else { return };
    match conn.parked {
        _ if conn.is_blocking() => return announce(worker, id, cutoff),
        None if conn.backlog.is_empty() && conn.held.is_none() => {}
        Some(Parked::Reply(reply_id)) if worker.sessions.waits.has_client(id) => {
            conn.output.fill(reply_id, Vec::new());
        }
        // Backpressure from the disk or from unread replies ends by itself.
        Some(Parked::Paused) if worker.sessions.clients.pause.is_some() => {}
        _ => return,
    }
    conn.parked = Some(Parked::Closing);
    worker.sessions.clients.activate(id);
}

/// Disconnects a client after the replies that are under way, which may carry popped elements.
pub fn kill(worker: &mut Stack<impl SessionHost>, id: ConnId) {
    if close_after_replies(worker, id) {
        worker.sessions.clients.interruptions.on_killed(worker.cx.turn.now.mono, id);
    }
}

/// Like [`kill`], but waits for as long as the replies take. Returns whether any are under way.
pub(crate) fn close_after_replies(worker: &mut Stack<impl SessionHost>, id: ConnId) -> bool {
    let Some(mut client) = worker.sessions.clients.connected.remove(&id) else { return false };
    // It must get no further message.
    notifier(worker).unsubscribe_all(&mut client.conn);
    end_monitor(worker, &mut client.conn);
    let conn = &mut worker.sessions.clients.connected.entry(id).or_insert(client).conn;
    let is_executing = match conn.parked {
        Some(Parked::Job(job)) => {
            worker.executor.jobs.origin_of(job).is_some() && !worker.executor.jobs.is_blocked(job)
        }
        Some(Parked::Reply(_) | Parked::Soon(_)) => true,
        _ => false,
    };
    if !is_executing && conn.output.is_empty() {
        disconnect(worker, id);
        return false;
    }
    (conn.is_killed, conn.cutoff) = (true, Some(0));
    if is_executing || conn.is_blocking() {
        close_if_ended(worker, id);
    } else {
        conn.parked = Some(Parked::Closing);
        worker.sessions.clients.activate(id);
    }
    true
}

/// Disconnects a client at once, if it is still connected.
pub fn disconnect(worker: &mut Stack<impl SessionHost>, id: ConnId) {
    if worker.sessions.clients.connected.contains_key(&id) {
        worker.cx.turn.effects.push(Effect::Close { conn: id });
        crate::clients::lifecycle::on_disconnected(worker, id);
    }
}

/// Ends the blocking commands at a cluster node that stops. Their leaders keep running, and would
/// otherwise take elements that reach nobody.
pub fn on_shutdown(worker: &mut Stack<impl SessionHost>) {
    let cutoff = worker.cx.turn.now.mono + STOP_TIMEOUT;
    let conns = worker.sessions.clients.connected.values_mut().map(|client| &mut client.conn);
    let blocked = conns.filter(|conn| conn.is_blocking()).map(|conn| {
        conn.cutoff.get_or_insert(cutoff);
        conn.id
    });
    let mut blocked = Vec::from_iter(blocked);
    blocked.sort_unstable();
    blocked.into_iter().for_each(|id| close_if_ended(worker, id));
}

/// Whether a leader may still answer a client, for example with an element that it has popped.
pub fn owes_replies(worker: &Stack<impl HasSessions>) -> bool {
    let is_owed = |conn: &Conn| {
        conn.is_blocking() || conn.output.owed() > 0 && !worker.sessions.waits.has_client(conn.id)
    };
    worker.cx.topology.in_cluster()
        && worker.sessions.clients.connected.values().any(|it| is_owed(&it.conn))
}

/// Cancels the blocking command of a client whose connection is gone.
pub(crate) fn on_disconnected(worker: &mut Stack<impl SessionHost>, conn: &Conn) {
    if worker.cx.topology.in_cluster() && conn.is_blocking() {
        announce(worker, conn.id, 0);
    }
}

/// Whether `reply` says that the blocking command of a client that has left, or whose node stops, did
/// not execute.
#[inline]
pub(crate) fn is_cancelled(conn: &Conn, reply_id: ReplyId, reply: &[u8]) -> bool {
    let is_stopping =
        || reply.strip_prefix(b"-").and_then(ErrorKind::of) == Some(ErrorKind::ShuttingDown);
    conn.is_parked_on(reply_id)
        && conn.is_blocking()
        && (conn.cutoff.is_some() && replies::is_nil(reply)
            || conn.is_killed && reply.starts_with(b"-")
            || is_stopping())
}

/// Tells all workers, since any of them may run a part of the command.
fn announce(worker: &mut Stack<impl SessionHost>, conn: ConnId, cutoff: Millis) {
    worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::Departed { conn, cutoff });
    on_departed(worker, conn, cutoff);
}

/// Cancels this worker's share of a client's blocking command.
pub fn on_departed(worker: &mut Stack<impl SessionHost>, client: ConnId, cutoff: Millis) {
    if mutation::active(Mutation::PopOutlivesClient) {
        return;
    }
    cut_off_requests(worker, client, cutoff);
    cut_off_jobs(worker, client, cutoff);
}
