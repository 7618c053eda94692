//! Keeps a pipeline's commands on different keys in order, as far as `pipeline-order` asks.
//!
//! In a cluster a command waits for the earlier replies, since a write may be retried until then. On a
//! standalone node it waits only at a *barrier*, which each other worker passes once it has executed
//! the client's commands. So these still share a sync.

use super::Worker;
use super::command::Command;
use crate::clients::conn::{Conn, Parked};
use crate::clients::in_flight::Writes;
use crate::clients::shared_settings::PipelineOrder;
use crate::home;
use crate::protocol::ids::{ConnId, JobId};
use crate::protocol::message::Message;
use crate::protocol::request::Args;
use quorate_base::mutation::{self, Mutation};
use quorate_data::command::{Channels, flag};
use quorate_data::database;

/// No reply has the id 0.
const AT_BARRIER: Parked = Parked::Soon(0);

/// Holds a command that must not overtake the client's unanswered ones. Returns whether it did.
pub(crate) fn holds(
    worker: &mut Worker,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> bool {
    let is_full = match (worker.clients.settings.order, &conn.multi) {
        _ if conn.is_trusted => return false,
        (_, Some(_)) if !command.is(flag::EXECUTES_QUEUED) => return false,
        (PipelineOrder::Full, _) => true,
        (PipelineOrder::Signals, None) if is_signal(command) => false,
        (PipelineOrder::Signals, Some(multi)) if multi.queued.iter().any(|it| is_signal(it.0)) => {
            false
        }
        _ => return false,
    };
    let map = worker.shards.db.map();
    let place = (!is_full && matches!(command, Command::Data(_)))
        .then(|| map.place(&database::key(conn.selected.inside, args[1])));
    if worker.topology.in_cluster() {
        // One shard is not enough, since a migration can separate its keys at any time.
        let writes = conn.in_flight.writes;
        if !is_full
            && (writes == Writes::None || place.map(|it| Writes::Key(it.hash)) == Some(writes))
        {
            return false;
        }
        (conn.in_flight.writes, conn.line) = (Writes::None, None);
        return worker.waits_for_answers(conn, args);
    }
    let follows = place
        .is_some_and(|it| conn.in_flight.workers[..] == [home(it.shard, worker.config.workers)]);
    let is_held = !follows && raise_barrier(worker, conn);
    if is_held {
        (conn.held, conn.parked) = (Some(Args::new(args)), Some(AT_BARRIER));
    }
    is_held
}

fn is_signal(command: Command) -> bool {
    match command {
        Command::Data(spec) => spec.is_signal && !mutation::active(Mutation::SignalEarly),
        Command::Server(spec) => spec.channels == Channels::Published,
    }
}

/// Returns false if no other worker may still have to execute a command of the client.
pub(crate) fn raise_barrier(worker: &mut Worker, conn: &mut Conn) -> bool {
    for other in conn.in_flight.workers.drain(..).filter(|_| conn.output.owed() > 0) {
        conn.in_flight.awaited += 1;
        worker.turn.send(other, Message::Barrier(conn.id));
    }
    conn.in_flight.awaited > 0
}

/// Passes the barriers of clients that have no delayed jobs here.
#[inline]
pub(crate) fn pass_barriers(worker: &mut Worker) {
    let barriers = &mut worker.jobs.barriers;
    barriers.waiting.retain(|&(from, conn)| {
        let waits = barriers.delayed.range((conn, 0)..=(conn, JobId::MAX)).next().is_some();
        if !waits {
            worker.turn.send(from, Message::BarrierPassed(conn));
        }
        waits
    });
}

pub(crate) fn on_passed(worker: &mut Worker, id: ConnId) {
    let Some(conn) = worker.clients.connected.get_mut(&id).map(|it| &mut it.conn) else { return };
    conn.in_flight.awaited -= 1;
    match conn.parked {
        _ if conn.in_flight.awaited > 0 => {}
        Some(Parked::Job(job)) => worker.start_again(vec![job]),
        Some(AT_BARRIER) => {
            conn.parked = None;
            worker.clients.resumed.push(id);
        }
        _ => {}
    }
}
