//! Takes the replies to a client's commands, and sends those that may leave.

use crate::clients::lifecycle::on_disconnected;
use crate::clients::lifecycle::put_back;
use crate::clients::{departure, sweep};
use crate::conn::Parked;
use crate::definitions::on_functions_changed;
use crate::host::{HasSessions, SessionHost};
use crate::pipeline::ordered;
use crate::routing::distributed::begin_deferred;
use crate::routing::take_tokens;
use crate::tokens::handler::on_seen;
use crate::transaction::definition_changes;
use crate::transaction::local_commands::run_local_commands;
use crate::transaction::questions;
use crate::wait::handler::on_replica_count;
use quorate_base::ShardId;
use quorate_base::budget::{Level, SMALL_BYTES};
use quorate_node_context::stack::Stack;
use quorate_node_router::fanout::on_part;
use quorate_node_router::handlers::driver;
use quorate_node_router::transactions::resharded::handler::resume_resharded_after;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::peer::answer::{NewDefinitions, ShardAnswer};
use quorate_protocol::replies;

/// The size of another node's reply is not known until it arrives.
const NO_ROOM: &str = "OOM the command was executed, but its reply was dropped, because the replies that \
                       clients have not read fill the memory of this node";

pub fn on_backlog(worker: &mut Stack<impl HasSessions>, id: ConnId, bytes: usize, shared: usize) {
    let Some(client) = worker.sessions.clients.connected.get_mut(&id) else { return };
    let (conn, now) = (&mut client.conn, worker.cx.turn.now.mono);
    if conn.unsent == 0 || bytes < conn.unsent {
        conn.took = now;
    }
    (conn.unsent, conn.buffers.unsent_shared) = (bytes, shared);
    worker.sessions.clients.buffers.note(
        &worker.cx.settings.memory,
        conn,
        now,
        &mut worker.sessions.clients.resumed,
    );
}

pub fn send_replies(worker: &mut Stack<impl SessionHost>, now_us: u64) {
    let mut active = std::mem::take(&mut worker.sessions.clients.active);
    for id in active.drain(..) {
        let Some(client) = worker.sessions.clients.connected.get_mut(&id) else { continue };
        let conn = &mut client.conn;
        conn.active = false;
        let (effects, held) = (&mut worker.cx.turn.effects, conn.output.len());
        loop {
            let bytes = conn.output.take(|shard| worker.replicas.shards.commit_index(shard));
            if !bytes.is_empty() {
                effects.push(Effect::Send { conn: id, bytes });
            }
            let Some(bytes) = conn.output.take_shared() else { break };
            effects.push(Effect::SendShared { conn: id, bytes });
        }
        conn.timed.on_taken(
            &conn.output,
            conn.commands,
            now_us,
            &mut worker.cx.metrics.stats.latency,
        );
        if conn.output.len() < held {
            worker.cx.metrics.stats.output_bytes += (held - conn.output.len()) as u64;
            let (now, resumed) = (worker.cx.turn.now.mono, &mut worker.sessions.clients.resumed);
            worker.sessions.clients.buffers.note(&worker.cx.settings.memory, conn, now, resumed);
        }
        if conn.parked == Some(Parked::Closing) && conn.output.is_empty() {
            worker.cx.turn.effects.push(Effect::Close { conn: id });
            on_disconnected(worker, id);
        }
    }
    active.append(&mut worker.sessions.clients.active);
    worker.sessions.clients.active = active;
}

pub fn on_reply(
    worker: &mut Stack<impl SessionHost>,
    id: ConnId,
    reply_id: ReplyId,
    bytes: Vec<u8>,
) {
    if let ShardAnswer::Position(ids) = ShardAnswer::decode(&bytes) {
        return sweep::on_position(&mut worker.sessions.clients, id, ids);
    }
    if NewDefinitions::is_tagged(&bytes) {
        return on_functions_changed(worker, id, reply_id, &bytes);
    }
    let bytes = run_local_commands(worker, id, reply_id, bytes);
    let Some(client) = worker.sessions.clients.connected.get_mut(&id) else { return };
    let conn = &mut client.conn;
    if let Some(search) = conn.byzantine.take_search(reply_id) {
        return crate::byzantine::search::on_page(worker, id, search, &bytes);
    }
    let bytes = match ShardAnswer::decode(&bytes) {
        ShardAnswer::Tokens(tokens) => take_tokens(conn, tokens),
        _ => definition_changes::on_reply(conn, reply_id, bytes, worker.cx.topology.in_cluster()),
    };
    conn.pipeline.on_reply(reply_id, &bytes);
    let bytes = conn.pending_reads.on_reply(reply_id, bytes);
    let has_failed = bytes.starts_with(b"-");
    let was_executed = bytes.starts_with(b"*") && !bytes.starts_with(b"*-1");
    let bytes = sweep::on_reply(conn, reply_id, bytes);
    if conn.stops_node && conn.is_parked_on(reply_id) {
        conn.output.fill(reply_id, if has_failed { bytes } else { Vec::new() });
        conn.parked = None;
        conn.stop_node(&mut worker.cx.turn);
    } else if departure::is_cancelled(conn, reply_id, &bytes) {
        conn.parked = Some(Parked::Closing);
        conn.output.fill(reply_id, Vec::new());
    } else {
        let is_dropped =
            bytes.len() > SMALL_BYTES && worker.cx.settings.memory.level() == Level::Exhausted;
        let bytes =
            if is_dropped { replies::error(NO_ROOM) } else { crate::ports::translate(conn, bytes) };
        conn.output.fill(reply_id, bytes);
    }
    worker.sessions.clients.buffers.note(
        &worker.cx.settings.memory,
        conn,
        worker.cx.turn.now.mono,
        &mut worker.sessions.clients.resumed,
    );
    if conn.is_parked_on(reply_id) {
        conn.parked = None;
        if let Some(selected) = conn.selecting.take().filter(|_| was_executed) {
            conn.selected = selected;
        }
        worker.sessions.clients.resumed.push(id);
    }
    let (is_deferring, has_unsent) = (conn.deferred.is_some(), conn.pipeline.has_unsent());
    if conn.parked.is_none()
        && conn.questions.are_due()
        && let Some(mut client) = worker.sessions.clients.connected.remove(&id)
    {
        questions::begin(worker, &mut client.conn, reply_id);
        put_back(worker, client);
    }
    worker.sessions.clients.activate(id);
    if has_unsent {
        ordered::advance(worker, id);
    }
    if is_deferring {
        begin_deferred(worker, id);
    }
    driver(worker).report_replied(id, Some(reply_id));
    resume_resharded_after(worker, id, reply_id);
    if has_failed {
        super::outage::on_error(worker, id);
    }
}

/// Passes one shard's reply to the fan-out or the wait with this number.
pub fn on_shard_reply(
    worker: &mut Stack<impl SessionHost>,
    number: u64,
    shard: ShardId,
    reply: Vec<u8>,
) {
    if worker.sessions.waits.has(number) {
        on_replica_count(worker, number, shard, &reply);
    } else if worker.sessions.tokens.has(number) {
        on_seen(worker, number, shard, &reply);
    } else {
        on_part(worker, number, shard, reply);
    }
}
