//! Creates session tokens and waits for them (`crate::tokens`).

use crate::clients::lifecycle::on_disconnected;
use crate::clients::replies::on_reply;
use crate::conn::{Conn, Parked};
use crate::host::SessionHost;
use crate::pipeline::barriers::waits_for_answers;
use crate::sessions::Sessions;
use crate::tokens::Token;
use quorate_base::{Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_data::eventual::VersionVector;
use quorate_node_context::stack::Stack;
use quorate_node_context::topology::Topology;
use quorate_node_executor::leader::queries::{Applied, SEEN};
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_node_replica::handlers::eventual_view;
use quorate_node_router::rerouting::request_from_shard;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::ConnId;
use quorate_protocol::parts::bulks;
use quorate_protocol::peer::message::Body;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_protocol::shard_event::ShardEventKind;
use quorate_resp::{Proto, Reply};

const NOT_YET: &str =
    "TRYAGAIN the copies that serve this node have not caught up with the token yet";
const NO_REPLICA: &str = "TRYAGAIN a shard that this connection has used has no responding replica";

/// `QUORATE SEEN`.
pub fn make_token(worker: &mut Stack<impl SessionHost>, conn: &mut Conn, args: &[&[u8]]) {
    // An earlier command of the pipeline may yet be forwarded to another shard.
    if waits_for_answers(conn, args) {
        return;
    }
    let used = conn.used_shards.all().iter().map(|shard| (*shard, VersionVector::default()));
    begin_token_wait(worker, conn, Token(used.collect()), true, REQUEST_MS);
}

/// `QUORATE AFTER`.
pub fn wait_for_token(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    token: Token,
    timeout_ms: Millis,
) {
    // This connection continues the token's session.
    note_used(&worker.cx.topology, conn, &Vec::from_iter(token.0.keys().copied()));
    begin_token_wait(worker, conn, token, false, timeout_ms);
}

fn begin_token_wait(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    mut wanted: Token,
    makes: bool,
    timeout_ms: Millis,
) {
    wanted.0.retain(|shard, _| eventual_view(worker).may_lack(*shard));
    if wanted.0.is_empty() {
        return conn.reply().raw(&done(makes.then(Token::default)));
    }
    let reply_id = conn.output.reserve(0);
    conn.parked = Some(Parked::Reply(reply_id));
    let until = worker.cx.turn.now.mono.saturating_add(timeout_ms);
    let number = worker.sessions.tokens.begin((conn.id, reply_id), wanted, makes, until);
    ask_for_token(worker, number);
}

fn ask_for_token(worker: &mut Stack<impl SessionHost>, number: u64) {
    let Some(mut wait) = worker.sessions.tokens.running.remove(&number) else { return };
    wait.wanted.0.retain(|shard, _| eventual_view(worker).may_lack(*shard));
    // The other shards are in a map that this node has not received yet.
    let known = wait
        .wanted
        .0
        .keys()
        .copied()
        .filter(|shard| worker.cx.topology.kind(*shard) == SpaceKind::Eventual);
    let queried: Vec<ShardId> = known.collect();
    wait.note_query(worker.cx.turn.now.mono, queried.len());
    worker.sessions.tokens.running.insert(number, wait);
    for shard in queried {
        let origin = Origin::Gather { worker: worker.cx.id, gather: number, shard };
        request_from_shard(worker, shard, origin, Proto::Resp2, Body::Command(Args::new(&[SEEN])));
    }
}

/// Handles a replica's reply to `SEEN`.
pub fn on_seen(worker: &mut Stack<impl SessionHost>, number: u64, shard: ShardId, reply: &[u8]) {
    let Some(wait) = worker.sessions.tokens.running.get_mut(&number) else { return };
    let seen = bulks(reply).first().and_then(|bytes| Applied::decode(bytes));
    wait.on_answer(shard, seen);
    if wait.wanted.0.is_empty() {
        end_token_wait(worker, number);
    }
}

fn end_token_wait(worker: &mut Stack<impl SessionHost>, number: u64) {
    let Some(wait) = worker.sessions.tokens.running.remove(&number) else { return };
    let reply = match wait.made {
        made if wait.wanted.0.is_empty() => done(made),
        Some(_) => replies::error(NO_REPLICA),
        None => replies::error(NOT_YET),
    };
    on_reply(worker, wait.conn, wait.reply_id, reply);
}

pub fn tick_tokens(worker: &mut Stack<impl SessionHost>) {
    let now = worker.cx.turn.now.mono;
    let (waits, clients) =
        (&mut worker.sessions.tokens.running, &worker.sessions.clients.connected);
    waits.retain(|_, wait| clients.contains_key(&wait.conn));
    let due = waits.iter().filter(|(_, wait)| wait.deadline() <= now);
    let due = due.map(|(number, wait)| (*number, wait.until <= now || wait.wanted.0.is_empty()));
    for (number, is_over) in due.collect::<Vec<_>>() {
        if is_over {
            end_token_wait(worker, number);
        } else {
            ask_for_token(worker, number);
        }
    }
}

/// Encodes the reply: the new token, or `OK` after a wait.
fn done(made: Option<Token>) -> Vec<u8> {
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Proto::Resp2);
    match made {
        Some(token) => reply.bulk(token.text().as_bytes()),
        None => reply.ok(),
    }
    out
}

/// Closes this worker's clients that have used a shard.
pub fn end_sessions(worker: &mut Stack<impl SessionHost>, shard: ShardId) {
    // A replication stream must not continue on a replica that lacks its earlier writes.
    let follows = worker.cx.redis_sync.source().is_some();
    let has_used =
        |conn: &&Conn| conn.used_shards.all().contains(&shard) && (follows || !conn.is_trusted);
    let conns = worker.sessions.clients.connected.values().map(|client| &client.conn);
    let mut ids: Vec<_> = conns.filter(has_used).map(|conn| conn.id).collect();
    ids.sort_unstable();
    if !ids.is_empty() {
        worker.cx.turn.report_shard_event(shard, ShardEventKind::SessionsLost, None);
    }
    for id in ids {
        worker.cx.turn.effects.push(Effect::Close { conn: id });
        on_disconnected(worker, id);
    }
}

/// Records which eventual shards a client uses.
#[inline]
pub(crate) fn note_used(topology: &Topology, conn: &mut Conn, shards: &[ShardId]) {
    shards.iter().for_each(|shard| conn.routed_shards.note(*shard));
    if topology.has_eventual {
        let eventual = shards.iter().filter(|shard| topology.kind(**shard) == SpaceKind::Eventual);
        eventual.for_each(|shard| conn.used_shards.note(*shard));
    }
}

/// A client of this worker uses the eventual shard `shard`.
pub fn on_shard_used(sessions: &mut Sessions, conn: ConnId, shard: ShardId) {
    if let Some(client) = sessions.clients.connected.get_mut(&conn) {
        client.conn.used_shards.note(shard);
    }
}
