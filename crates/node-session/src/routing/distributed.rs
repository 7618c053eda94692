//! A client's side of its distributed transactions: their place in its pipeline.

use crate::conn::{Conn, Parked};
use crate::host::{HasSessions, SessionHost};
use crate::sessions::Sessions;
use quorate_data::command::flag;
use quorate_node_context::call::keys_of;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_node_router::coordinator::choice;
use quorate_node_router::division::forget_client;
use quorate_node_router::handlers::driver;
use quorate_node_router::transactions::driver::submit_transaction;
use quorate_node_router::transactions::waiting::{fence, fence_transactions};
use quorate_protocol::ids::{ConnId, ReplyId, WorkerId, home};
use quorate_protocol::message::Message;
use quorate_protocol::plan::Division;
use quorate_protocol::request::{Args, Origin};

/// Starts a distributed transaction after the client's earlier commands, and parks the client
/// until it ends.
pub(crate) fn transaction(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    division: Division,
) {
    let kept = division.whole.iter().flat_map(|whole| &whole.commands);
    let reply_id = conn.output.reserve(kept.map(Args::memory_bytes).sum());
    conn.parked = Some(Parked::Soon(reply_id));
    let worker_id = home(division.coordinator(), worker.cx.config.workers);
    if !conn.forwarded.contains(&worker_id) {
        conn.forwarded.push(worker_id);
    }
    begin_after_earlier(worker, conn, reply_id, division);
}

// --- at the client's worker --------------------------------------------------------------

/// Begins a client's transaction, or defers it while earlier commands are not answered.
pub(crate) fn begin_after_earlier(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    reply_id: ReplyId,
    division: Division,
) {
    let follows_in_line = conn.unsettled && conn.line.is_some();
    let origin = Origin::Reply { conn: conn.id, reply_id };
    let what = driver(worker).new_request(origin, conn.proto, division);
    if conn.output.owed() > 1 && !follows_in_line {
        conn.deferred = Some(Box::new(what));
    } else {
        submit_transaction(worker, what);
    }
}

/// Fences the writes that this worker has accepted but not sent, when it begins to follow Redis.
pub fn fence_pending(worker: &mut Stack<impl SessionHost>) {
    fence_transactions(worker);
    for client in worker.sessions.clients.connected.values_mut() {
        let conn = &mut client.conn;
        conn.last_before_following = conn.output.awaits();
        conn.deferred.as_deref_mut().into_iter().for_each(fence);
    }
}

/// Begins a client's deferred transaction once all earlier replies have arrived.
pub(crate) fn begin_deferred(worker: &mut Stack<impl SessionHost>, client: ConnId) {
    let conn = worker.sessions.clients.connected.get_mut(&client).map(|client| &mut client.conn);
    let ready = conn.and_then(|conn| conn.deferred.take_if(|_| conn.output.owed() == 1));
    let Some(mut what) = ready else { return };
    what.until = worker.cx.turn.now.mono + REQUEST_MS;
    if let (Some(limits), Some(cutoff)) =
        (&mut what.limits, worker.sessions.clients.connected[&client].conn.cutoff)
    {
        limits.on_departure(cutoff);
    }
    submit_transaction(worker, *what);
}

// --- at the client's worker --------------------------------------------------------------

/// Starts a script. The client may pipeline further scripts for the same queue.
pub(crate) fn transaction_in_line(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    division: Division,
) {
    let line = division.coordinator();
    let is_coordinated =
        choice::may_coordinate(&worker.cx, &Vec::from_iter(division.parts.keys().copied()));
    transaction(worker, conn, division);
    let has_begun = conn.deferred.is_none() && !is_coordinated;
    if conn.parked.take_if(|parked| has_begun && matches!(parked, Parked::Soon(_))).is_some() {
        (conn.unsettled, conn.line) = (true, Some(line));
    }
}

// --- at the client's worker --------------------------------------------------------------

/// Whether this is a script for the same queue as the client's pending ones.
pub(crate) fn follows_in_line(
    worker: &Stack<impl HasSessions>,
    conn: &Conn,
    command: Command,
    args: &[&[u8]],
) -> bool {
    let (Some(line), Command::Data(spec)) = (conn.line, command) else { return false };
    if !command.is(flag::SCRIPT) || conn.multi.is_some() {
        return false;
    }
    let map = worker.replicas.shards.db.map();
    let keys = keys_of(spec, args);
    let mut shards = keys.iter().map(|key| map.place(key).shard);
    shards.next() == Some(line) && shards.any(|shard| shard != line)
}

/// Marks a local client as blocked in a transaction that worker `from` drives.
pub fn on_waits(
    worker: &mut Stack<impl SessionHost>,
    from: WorkerId,
    id: ConnId,
    reply_id: ReplyId,
) {
    match worker.sessions.clients.connected.get_mut(&id) {
        Some(client) if client.conn.parked == Some(Parked::Soon(reply_id)) => {
            client.conn.parked = Some(Parked::Reply(reply_id));
        }
        Some(_) => {}
        // The client disconnected while its command was in transit.
        None if from == worker.cx.id => forget_client(worker, from, id),
        None => worker.cx.turn.send(from, Message::Gone { conn: id }),
    }
}

/// Makes a client's next command wait for all its replies. Returns how many of those are in flight,
/// apart from the commands that are held behind `first`.
pub fn hold_next_command(
    sessions: &mut Sessions,
    id: ConnId,
    first: Option<ReplyId>,
) -> Option<usize> {
    let conn = &mut sessions.clients.connected.get_mut(&id)?.conn;
    conn.wait_for_all();
    let held = first.map_or(0, |first| conn.pipeline.held_after(first));
    conn.output.owed().checked_sub(held + usize::from(conn.deferred.is_some()))
}
