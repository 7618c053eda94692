//! Creates session tokens and waits for them (`crate::eventual::tokens`).

use crate::clients::conn::{Conn, Parked};
use crate::eventual_requests::routing::note_used;
use crate::eventual_requests::tokens::Token;
use crate::membership::members::waits_for_answers;
use crate::worker::rerouting::request_from_shard;
use crate::worker::{WorkerState, on_reply};
use quorate_base::{Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_data::eventual::VersionVector;
use quorate_node_executor::leader::queries::{Applied, SEEN};
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_node_replica::handlers::eventual_view;
use quorate_protocol::parts::bulks;
use quorate_protocol::peer::message::Body;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::{Proto, Reply};

const NOT_YET: &str =
    "TRYAGAIN the copies that serve this node have not caught up with the token yet";
const NO_REPLICA: &str = "TRYAGAIN a shard that this connection has used has no responding replica";

/// `QUORATE SEEN`.
pub(crate) fn make_token(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    // An earlier command of the pipeline may yet be forwarded to another shard.
    if waits_for_answers(conn, args) {
        return;
    }
    let used = conn.used_shards.all().iter().map(|shard| (*shard, VersionVector::default()));
    begin_token_wait(worker, conn, Token(used.collect()), true, REQUEST_MS);
}

/// `QUORATE AFTER`.
pub(crate) fn wait_for_token(
    worker: &mut WorkerState,
    conn: &mut Conn,
    token: Token,
    timeout_ms: Millis,
) {
    // This connection continues the token's session.
    note_used(&worker.cx.topology, conn, &Vec::from_iter(token.0.keys().copied()));
    begin_token_wait(worker, conn, token, false, timeout_ms);
}

fn begin_token_wait(
    worker: &mut WorkerState,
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
    let number = worker.router.tokens.begin((conn.id, reply_id), wanted, makes, until);
    ask_for_token(worker, number);
}

fn ask_for_token(worker: &mut WorkerState, number: u64) {
    let Some(mut wait) = worker.router.tokens.running.remove(&number) else { return };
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
    worker.router.tokens.running.insert(number, wait);
    for shard in queried {
        let origin = Origin::Gather { worker: worker.cx.id, gather: number, shard };
        request_from_shard(worker, shard, origin, Proto::Resp2, Body::Command(Args::new(&[SEEN])));
    }
}

/// Handles a replica's reply to `SEEN`.
pub(crate) fn on_seen(worker: &mut WorkerState, number: u64, shard: ShardId, reply: &[u8]) {
    let Some(wait) = worker.router.tokens.running.get_mut(&number) else { return };
    let seen = bulks(reply).first().and_then(|bytes| Applied::decode(bytes));
    wait.on_answer(shard, seen);
    if wait.wanted.0.is_empty() {
        end_token_wait(worker, number);
    }
}

fn end_token_wait(worker: &mut WorkerState, number: u64) {
    let Some(wait) = worker.router.tokens.running.remove(&number) else { return };
    let reply = match wait.made {
        made if wait.wanted.0.is_empty() => done(made),
        Some(_) => replies::error(NO_REPLICA),
        None => replies::error(NOT_YET),
    };
    on_reply(worker, wait.conn, wait.reply_id, reply);
}

pub(crate) fn tick_tokens(worker: &mut WorkerState) {
    let now = worker.cx.turn.now.mono;
    let (waits, clients) = (&mut worker.router.tokens.running, &worker.sessions.clients.connected);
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
