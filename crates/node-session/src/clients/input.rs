//! Decodes a client's input, and dispatches its commands until it must wait.

use crate::clients::lifecycle::put_back;
use crate::clients::{departure, unblocking};
use crate::conn::{BACKLOG_BYTES_MAX, Client, Parked};
use crate::dispatch::prefetch::warm;
use crate::dispatch::{on_request, prefetch, silence};
use crate::host::{HasSessions, SessionHost};
use crate::pipeline::ordered;
use quorate_cluster::ports::Port;
use quorate_data::command::{Trait, flag};
use quorate_node_context::command;
use quorate_node_context::rights::Access;
use quorate_node_context::stack::Stack;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::ConnId;
use quorate_resp::Limits;
use std::ops::ControlFlow;

/// The minimum input length at which a pipeline's keys are prefetched.
pub(crate) const PIPELINE_BYTES_MIN: usize = 200;

/// Longer commands are not read on while the journal is behind.
const LONG_COMMAND_BYTES: usize = 8 << 20;

pub fn on_received(worker: &mut Stack<impl SessionHost>, id: ConnId, bytes: &[u8]) {
    let Some(mut client) = worker.sessions.clients.connected.remove(&id) else { return };
    worker.cx.metrics.stats.input_bytes += bytes.len() as u64;
    (client.conn.used, client.conn.arrival) = (worker.cx.turn.now.mono, worker.cx.turn.now.mono);
    let conn = &mut client.conn;
    conn.timed.on_input(&mut conn.output, conn.commands, worker.cx.turn.now.mono_us);
    if client.conn.parked.is_some() || !client.conn.backlog.is_empty() {
        client.conn.backlog.push(bytes);
    } else {
        feed(worker, &mut client, bytes);
    }
    put_back(worker, client);
}

/// Decodes and executes until the input is used up or the client is parked.
pub(crate) fn feed(worker: &mut Stack<impl SessionHost>, client: &mut Client, mut bytes: &[u8]) {
    let Client { decoder, conn } = client;
    ordered::begin_gathering(&worker.cx, conn, bytes);
    loop {
        let authenticated = !matches!(conn.access, Access::LoggedOut);
        let bulk_bytes_max = worker.cx.settings.proto_max_bulk_len;
        let limits = decoder.limits();
        // Anybody may use the Sentinel port, so it takes only short commands.
        let takes_all = authenticated && conn.port != Port::Sentinel;
        if (limits.bulk_bytes_max, limits.authenticated) != (bulk_bytes_max, takes_all) {
            decoder.set_limits(Limits { bulk_bytes_max, authenticated: takes_all, ..limits });
        }
        let mut len = bytes.len();
        // What is not warmed returns to the backlog, and a long one must not be copied often.
        let is_worth_warming = (PIPELINE_BYTES_MIN..=2 * BACKLOG_BYTES_MAX).contains(&len);
        if is_worth_warming && decoder.pending_bytes() == 0 {
            len = warm(worker, conn.selected.inside, bytes).unwrap_or(len);
        }
        let (now, later) = bytes.split_at(len);
        let on_command = |args: &[&[u8]]| {
            let flow = on_request(worker, conn, args);
            if flow.is_break() {
                conn.buffers.parked = args.iter().map(|it| it.len()).sum();
                return flow;
            } else if !conn.is_full() {
                return flow;
            }
            conn.parked = Some(Parked::Full);
            ControlFlow::Break(())
        };
        if let Err(error) = decoder.feed(now, on_command) {
            conn.reply().error(&error.reply_text());
            conn.parked = Some(Parked::Closing);
        }
        let is_in = !authenticated && !matches!(conn.access, Access::LoggedOut);
        if later.is_empty() && !is_in || conn.parked.is_some() {
            conn.backlog.put_back(later);
            break;
        }
        bytes = later;
    }
    ordered::end_gathering(worker, conn);
    if matches!(conn.parked, Some(Parked::Job(job)) if worker.replicas.maintenance.loading.is_parked(job))
    {
        prefetch::from_disk(worker, conn, decoder.pending());
    }
    if decoder.query_bytes() > worker.cx.config.query_buffer_bytes_max {
        conn.parked = Some(Parked::Closing);
        let text = format!(
            "the client {} was closed: its command is longer than client-query-buffer-limit",
            conn.peer
        );
        worker.cx.turn.effects.push(Effect::Notice(text));
    }
    conn.buffers.unfinished = decoder.query_bytes();
}

/// Executes the input that a client sent while it was parked.
pub fn resume(worker: &mut Stack<impl SessionHost>, id: ConnId) {
    let Some(mut client) = worker.sessions.clients.connected.remove(&id) else { return };
    unblocking::answer_held(
        &mut client.conn,
        &mut worker.sessions.clients.unblocked,
        worker.cx.turn.now.mono,
    );
    let answered = client.conn.parked.is_none() && client.conn.held.is_none();
    let blocks = |it: command::Command| it.is(flag::BLOCKING) || it.has(Trait::Waits);
    if answered && client.conn.last.is_some_and(blocks) {
        client.conn.arrival = worker.cx.turn.now.mono;
    }
    if client.conn.output.is_muted() && answered {
        silence(&mut client.conn);
    }
    if client.conn.is_killed {
        client.conn.parked.get_or_insert(Parked::Closing);
    }
    while client.conn.parked.is_none() {
        if let Some(held) = client.conn.held.take() {
            client.conn.commands -= 1;
            // `CONFIG RESETSTAT` may have come in between.
            worker.cx.metrics.stats.commands = worker.cx.metrics.stats.commands.saturating_sub(1);
            let _ = on_request(worker, &mut client.conn, &held.slices());
            continue;
        }
        if client.conn.backlog.len() > 2 * BACKLOG_BYTES_MAX {
            feed_one_chunk(worker, &mut client);
            break;
        }
        let backlog = client.conn.backlog.take_first();
        let before = client.decoder.pending_bytes();
        if backlog.is_empty() && before == 0 {
            break;
        }
        feed(worker, &mut client, &backlog);
        if backlog.is_empty() && client.decoder.pending_bytes() == before {
            break;
        }
    }
    put_back(worker, client);
    departure::close_if_ended(worker, id);
}

/// Executes a part of a long backlog, and leaves the client parked.
fn feed_one_chunk(worker: &mut Stack<impl SessionHost>, client: &mut Client) {
    // Otherwise the chunks would collect in the decoder.
    feed(worker, client, &[]);
    if client.conn.parked.is_none() {
        let chunk = client.conn.backlog.take_first();
        feed(worker, client, &chunk);
    }
    if client.conn.parked.is_none() {
        client.conn.parked = Some(Parked::Yielded);
        worker.sessions.clients.yielded.push(client.conn.id);
    }
}

/// Continues with one client whose next command may execute. Returns false if there is none.
#[inline]
pub fn resume_next(worker: &mut Stack<impl SessionHost>) -> bool {
    worker.sessions.clients.resumed.pop().map(|conn| resume(worker, conn)).is_some()
}

/// Whether more should be read from a client now.
pub fn wants_input(worker: &Stack<impl HasSessions>, conn: ConnId) -> bool {
    let clients = &worker.sessions.clients;
    let is_behind = worker.replicas.journal().is_behind() && !worker.cx.disk.is_full;
    clients.conn(conn).is_some_and(|conn| {
        let waits = is_behind && conn.buffers.unfinished > LONG_COMMAND_BYTES;
        !conn.paused && !waits && clients.buffers.admits(&worker.cx.settings.memory, conn)
    })
}
