//! Keeps a pipeline's commands on different keys in order, as far as `pipeline-order` asks.
//!
//! In a cluster, `ordered.rs` does that for strong spaces. Another command waits for the earlier
//! replies, since a write may be retried until then. On a standalone node it waits only at a *barrier*,
//! which each other worker passes once it has executed the client's commands. So these still share a
//! sync.

use crate::clients::settings::PipelineOrder;
use crate::conn::{Conn, Parked};
use crate::host::HasSessions;
use crate::pipeline::in_flight::Writes;
use crate::pipeline::ordered;
use crate::pipeline::ordered::Admission;
use quorate_base::mutation;
use quorate_base::mutation::Mutation;
use quorate_data::command::{Channels, Trait, flag};
use quorate_data::database;
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_executor::jobs::acquire::start_again;
use quorate_protocol::ids::{ConnId, ReplyId, home};
use quorate_protocol::message::Message;
use quorate_protocol::request::Args;

/// No reply has the id 0.
const AT_BARRIER: Parked = Parked::Soon(ReplyId(0));

/// Holds a command that must not overtake the client's unanswered ones. Returns whether it did.
pub(crate) fn holds(
    worker: &mut Stack<impl HasSessions>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> bool {
    if conn.is_trusted || conn.multi.is_some() && !command.is(flag::EXECUTES_QUEUED) {
        return false;
    }
    if worker.cx.topology.has_coordinators() || conn.pipeline.is_busy() {
        match ordered::admission(worker, conn, command, args) {
            Admission::Proceed => return false,
            Admission::Wait => return waits_for_answers(conn, args),
            Admission::Unordered => {}
        }
    }
    let is_ordered_here = !worker.cx.topology.in_cluster() && ordered::orders_all(&worker.sessions);
    if is_ordered_here && (matches!(command, Command::Data(_)) || command.has(Trait::Independent)) {
        // Routing knows its shards.
        return false;
    }
    let signals = match &conn.multi {
        Some(multi) => multi.queued.iter().any(|it| is_signal(it.0)),
        None => is_signal(command),
    };
    let is_full = match worker.sessions.clients.settings.order {
        PipelineOrder::Full => true,
        _ if is_ordered_here => true,
        PipelineOrder::Signals | PipelineOrder::Strong if signals => false,
        _ => return false,
    };
    let map = worker.replicas.shards.db.map();
    let place = (!is_full && matches!(command, Command::Data(_)))
        .then(|| map.place(&database::key(conn.selected.inside, args[1])));
    if worker.cx.topology.in_cluster() {
        // One shard is not enough, since a migration can separate its keys at any time.
        let writes = conn.in_flight.writes;
        if !is_full
            && (writes == Writes::None || place.map(|it| Writes::Key(it.hash)) == Some(writes))
        {
            return false;
        }
        (conn.in_flight.writes, conn.line) = (Writes::None, None);
        return waits_for_answers(conn, args);
    }
    let follows = place
        .is_some_and(|it| conn.in_flight.workers[..] == [home(it.shard, worker.cx.config.workers)]);
    let is_held = !follows && raise_barrier(&mut worker.cx, conn);
    if is_held {
        (conn.held, conn.parked) = (Some(Args::new(args)), Some(AT_BARRIER));
    }
    is_held
}

fn is_signal(command: Command) -> bool {
    match command {
        Command::Data(spec) => spec.is_signal && !mutation::active(Mutation::PipelineUnordered),
        Command::Server(spec) => spec.channels == Channels::Published,
    }
}

/// Returns false if no other worker may still have to execute a command of the client.
pub(crate) fn raise_barrier(cx: &mut Context, conn: &mut Conn) -> bool {
    for other in conn.in_flight.workers.drain(..).filter(|_| conn.output.owed() > 0) {
        conn.in_flight.awaited += 1;
        cx.turn.send(other, Message::Barrier(conn.id));
    }
    conn.in_flight.awaited > 0
}

pub fn on_passed(worker: &mut Stack<impl HasSessions>, id: ConnId) {
    let Some(conn) = worker.sessions.clients.connected.get_mut(&id).map(|it| &mut it.conn) else {
        return;
    };
    conn.in_flight.awaited -= 1;
    match conn.parked {
        _ if conn.in_flight.awaited > 0 => {}
        Some(Parked::Job(job)) => start_again(worker, vec![job]),
        Some(AT_BARRIER) => {
            conn.parked = None;
            worker.sessions.clients.resumed.push(id);
        }
        _ => {}
    }
}

/// Holds a command until the client's earlier ones are answered, as when a new map may have
/// changed routes. Returns false if all are answered.
pub fn waits_for_answers(conn: &mut Conn, args: &[&[u8]]) -> bool {
    let awaits = conn.output.awaits();
    conn.unsettled = awaits.is_some();
    let Some(reply_id) = awaits else { return false };
    conn.held = Some(Args::new(args));
    conn.parked = Some(Parked::Soon(reply_id));
    true
}
