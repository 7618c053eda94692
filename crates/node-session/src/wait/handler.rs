//! Both sides of the polling behind WAIT.

use crate::clients::replies::on_reply;
use crate::conn::{Conn, Parked};
use crate::host::SessionHost;
use crate::wait::{AGAIN_MS, AGAIN_MS_MAX, Answer, FIRST, ReplicaWait, write};
use quorate_base::{Index, Millis, ShardId};
use quorate_data::parse::integer;
use quorate_node_context::stack::Stack;
use quorate_node_replica::meter::origins::COPIES;
use quorate_node_router::rerouting::request_from_shard;
use quorate_protocol::ids::ConnId;
use quorate_protocol::parts::{bulks, members_of};
use quorate_protocol::peer::message::{Body, Cancel};
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::{Proto, Reply};

/// Replies once `wanted` other nodes have the client's writes, or after `timeout_ms` (0:
/// never). All earlier commands have been answered.
pub fn wait_for_replicas(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    wanted: u64,
    timeout_ms: Millis,
    answer: Answer,
) {
    conn.written.waited = true;
    if !worker.cx.topology.in_cluster() || conn.in_exec || conn.written.shards.is_empty() {
        // Without writes, every reachable node is up to date.
        let others = if conn.in_exec { 0 } else { worker.cx.links.reachable().count() };
        return write(conn.reply(), answer, others as u64);
    }
    let reply_id = conn.output.reserve(0);
    conn.parked = Some(Parked::Reply(reply_id));
    let waits = &mut worker.sessions.waits;
    let number = FIRST + waits.count;
    waits.count += 1;
    let now = worker.cx.turn.now.mono;
    let wait = ReplicaWait {
        conn: conn.id,
        reply_id,
        proto: conn.proto,
        answer,
        wanted,
        until: (timeout_ms > 0).then(|| now.saturating_add(timeout_ms)),
        shards: conn.written.shards.iter().map(|&shard| (shard, (0, 0))).collect(),
        missing: 0,
        again: now,
        pause_ms: AGAIN_MS,
    };
    waits.running.insert(number, wait);
    poll_replica_counts(worker, number);
}

fn poll_replica_counts(worker: &mut Stack<impl SessionHost>, number: u64) {
    let Some(wait) = worker.sessions.waits.running.get_mut(&number) else { return };
    let wanted = wait.wanted;
    let is_short = |(_, (index, nodes)): &(&ShardId, &(Index, u64))| *index == 0 || *nodes < wanted;
    let short = wait.shards.iter().filter(is_short);
    let polled: Vec<_> = short.map(|(&shard, &(index, _))| (shard, index)).collect();
    wait.missing = polled.len();
    for (shard, index) in polled {
        let origin = Origin::Gather { worker: worker.cx.id, gather: number, shard };
        let args = Args::new(&[COPIES, index.to_string().as_bytes()]);
        request_from_shard(worker, shard, origin, Proto::Resp2, Body::Command(args));
    }
    settle_wait(worker, number);
}

/// Handles a leader's reply to a poll.
pub(crate) fn on_replica_count(
    worker: &mut Stack<impl SessionHost>,
    number: u64,
    shard: ShardId,
    reply: &[u8],
) {
    let now = worker.cx.turn.now.mono;
    let Some(wait) = worker.sessions.waits.running.get_mut(&number) else { return };
    let counts = members_of(reply).map_or(Vec::new(), |(_, members)| bulks(members));
    let counts: Vec<u64> =
        counts.into_iter().filter_map(|text| Some(integer(text)? as u64)).collect();
    if let [index, nodes] = counts[..] {
        wait.shards.insert(shard, (index, nodes));
    }
    wait.missing = wait.missing.saturating_sub(1);
    wait.again = now + wait.pause_ms;
    if wait.missing == 0 {
        wait.pause_ms = (2 * wait.pause_ms).min(AGAIN_MS_MAX);
    }
    settle_wait(worker, number);
}

/// Replies if there is nothing more to wait for.
fn settle_wait(worker: &mut Stack<impl SessionHost>, number: u64) {
    let now = worker.cx.turn.now.mono;
    let Some(wait) = worker.sessions.waits.running.get(&number) else { return };
    let is_over = wait.until.is_some_and(|until| until <= now);
    if !is_over && (wait.missing > 0 || wait.nodes() < wait.wanted) {
        return;
    }
    let mut out = Vec::new();
    write(Reply::new(&mut out, wait.proto), wait.answer, wait.nodes());
    let (conn, reply_id) = (wait.conn, wait.reply_id);
    worker.sessions.waits.running.remove(&number);
    on_reply(worker, conn, reply_id, out);
}

/// Ends a client's wait for `CLIENT UNBLOCK`. Returns whether it had one.
pub(crate) fn end_wait(worker: &mut Stack<impl SessionHost>, id: ConnId, how: Cancel) -> bool {
    let waits = &mut worker.sessions.waits.running;
    let Some((&number, wait)) = waits.iter_mut().find(|(_, wait)| wait.conn == id) else {
        return false;
    };
    if how == Cancel::Error {
        let reply_id = wait.reply_id;
        waits.remove(&number);
        on_reply(worker, id, reply_id, replies::error(replies::UNBLOCKED));
    } else {
        wait.until = Some(0);
        settle_wait(worker, number);
    }
    true
}

pub fn tick_waits(worker: &mut Stack<impl SessionHost>) {
    let now = worker.cx.turn.now.mono;
    let (waits, clients) = (&mut worker.sessions.waits.running, &worker.sessions.clients.connected);
    waits.retain(|_, wait| clients.contains_key(&wait.conn));
    let is_due = |wait: &ReplicaWait| wait.deadline().is_some_and(|at| at <= now);
    let due: Vec<(u64, bool)> = waits
        .iter()
        .filter(|(_, wait)| is_due(wait))
        .map(|(&number, wait)| (number, wait.until.is_some_and(|until| until <= now)))
        .collect();
    for (number, is_over) in due {
        if is_over {
            settle_wait(worker, number);
        } else {
            poll_replica_counts(worker, number);
        }
    }
}
