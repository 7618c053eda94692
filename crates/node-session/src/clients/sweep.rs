//! Periodic passes over the clients: closes idle ones, and interrupts blocked ones for `SWAPDB`,
//! `CLIENT UNBLOCK` or `SHUTDOWN SAVE`.

use crate::clients::Clients;
use crate::conn::{Blocking, Conn, Parked};
use crate::host::SessionHost;
use quorate_base::Millis;
use quorate_data::timeout;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_executor::jobs::blocked::cancel;
use quorate_protocol::blocking::with_position;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::replies;
use quorate_protocol::request::Args;

const INTERVAL_MS: Millis = 250;

/// The interval while such a command waits for restarts on a standalone node.
const RESTART_INTERVAL_MS: Millis = 5;

pub fn tick(worker: &mut Stack<impl SessionHost>) {
    let (now, timeout_ms) = (worker.cx.turn.now.mono, worker.cx.settings.idle_timeout_s * 1_000);
    if worker.sessions.clients.sweep_at.take_if(|at| *at <= now).is_none() {
        return;
    }
    let (mut idle, mut interrupted) = (Vec::new(), Vec::new());
    let holds_writes = worker.sessions.clients.holds_writes;
    for conn in worker.sessions.clients.connected.values_mut().map(|client| &mut client.conn) {
        interrupted.extend((is_swapped(conn) || must_end(conn, holds_writes)).then_some(conn.id));
        if timeout_ms == 0 || conn.is_trusted || conn.is_monitor || conn.subscription_count() > 0 {
            continue;
        } else if conn.parked.is_some() || !conn.output.is_empty() || conn.unsent > 0 {
            conn.used = now;
        } else if now > conn.used + timeout_ms + INTERVAL_MS {
            idle.push(conn.id);
        }
    }
    let is_awaited = !interrupted.is_empty() && !worker.cx.topology.in_cluster();
    let interval_ms = if is_awaited { RESTART_INTERVAL_MS } else { INTERVAL_MS };
    worker.sessions.clients.sweep_at =
        (timeout_ms > 0 || !interrupted.is_empty()).then_some(now + interval_ms);
    idle.sort_unstable();
    idle.into_iter().for_each(|conn| crate::clients::departure::disconnect(worker, conn));
    // The last one resumes first.
    interrupted.sort_unstable_by_key(|id| {
        (worker.sessions.clients.connected[id].conn.blocking.as_ref().map(|it| it.since), *id)
    });
    interrupted.into_iter().rev().for_each(|id| interrupt(worker, id));
}

/// Remembers a command that has parked its client and may block.
pub(crate) fn note_blocking(conn: &mut Conn, args: &[&[u8]]) {
    let (args, number, database) = (Args::new(args), conn.commands, conn.selected);
    let since = conn.arrival;
    if let Some(held) = &mut conn.held {
        // Its timeout has been shortened, and its next dispatch would subtract the same time again.
        (*held, conn.blocking) = (args, None);
    } else {
        conn.blocking = Some(Box::new(Blocking { args, number, since, database }));
    }
}

/// Makes a blocked `XREAD` keep its ids when it is restarted, as in Redis.
pub(crate) fn on_position(clients: &mut Clients, id: ConnId, ids: &[u8]) {
    if let Some(conn) = clients.connected.get_mut(&id).map(|it| &mut it.conn)
        && let (Some(blocking), Some(Command::Data(spec))) = (&mut conn.blocking, conn.last)
        && timeout::is_from_now(spec, &blocking.args.slices())
    {
        blocking.args = with_position(&blocking.args, ids);
    }
}

/// Restarts a command that `reply` has interrupted. Returns what the client gets instead.
#[inline]
pub(crate) fn on_reply(conn: &mut Conn, reply_id: ReplyId, reply: Vec<u8>) -> Vec<u8> {
    let is_blocking = || conn.blocking.as_ref().is_some_and(|it| it.number == conn.commands);
    if !(conn.is_parked_on(reply_id) && is_blocking() && replies::is_restart(&reply)) {
        return reply;
    }
    restart(conn);
    Vec::new()
}

/// Whether a client is blocked in a database that no longer has the number that it selected.
pub(crate) fn is_swapped(conn: &Conn) -> bool {
    conn.parked.is_some()
        && conn
            .blocking
            .as_ref()
            .is_some_and(|it| it.number == conn.commands && it.database != conn.selected)
}

/// Whether `CLIENT UNBLOCK` or the last save waits for the end of a client's blocking command.
fn must_end(conn: &Conn, holds_writes: bool) -> bool {
    conn.pending_unblock().is_some() || holds_writes && conn.is_blocking() && conn.is_in_write()
}

/// Interrupts a client's blocking command now, and again soon in case it has not blocked yet.
pub(crate) fn interrupt_soon(worker: &mut Stack<impl SessionHost>, id: ConnId) {
    let soon = worker.cx.turn.now.mono + RESTART_INTERVAL_MS;
    let sweep_at = &mut worker.sessions.clients.sweep_at;
    *sweep_at = Some(sweep_at.map_or(soon, |at| at.min(soon)));
    interrupt(worker, id);
}

/// A command that has not blocked yet is tried again in the next pass.
fn interrupt<H: SessionHost>(worker: &mut Stack<H>, id: ConnId) {
    let holds_writes = worker.sessions.clients.holds_writes;
    let Some(conn) = worker.sessions.clients.connected.get_mut(&id).map(|it| &mut it.conn) else {
        return;
    };
    match conn.parked {
        Some(Parked::Job(job)) if worker.executor.jobs.is_blocked(job) => {
            restart(conn);
            conn.parked = None;
            worker.sessions.clients.resumed.push(id);
            cancel(worker, job);
        }
        Some(Parked::Reply(_) | Parked::Soon(_)) if must_end(conn, holds_writes) => {
            H::restart_blocked(worker, id);
        }
        // After a standalone node's swap, the worker that has the job returns it unasked.
        Some(Parked::Reply(_)) if worker.cx.topology.in_cluster() => H::restart_blocked(worker, id),
        _ => {}
    }
}

/// Makes a blocked client's command its next one, with what is left of its timeout.
pub(crate) fn restart(conn: &mut Conn) {
    let blocking = conn.blocking.take().expect("a blocked client has a blocking command");
    (conn.held, conn.arrival) = (Some(blocking.args), blocking.since);
}
