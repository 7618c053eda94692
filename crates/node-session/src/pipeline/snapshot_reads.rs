//! Answers a bounded `MGET` or `EXISTS` over several shards from the local replicas, if they show one moment
//! (`node-router/src/stale_reads/snapshot.rs`).
//!
//! The read stays the first unsent request of its pipeline meanwhile. If it fails, or a write arrives behind it,
//! it goes to the leaders together with the reads that follow it.

use crate::conn::Conn;
use crate::host::SessionHost;
use crate::pipeline::ordered;
use quorate_base::ShardId;
use quorate_base::mutation::StaleBug;
use quorate_cluster::staleness::Fallback;
use quorate_cluster::stats::stale::Route;
use quorate_node_context::stack::Stack;
use quorate_node_router::handlers::stale_reader;
use quorate_node_router::rerouting::request_from_shard;
use quorate_node_router::stale_reads::execution::relay_shown;
use quorate_node_router::stale_reads::snapshot::ServedPart;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::parts::{members_of, number_of};
use quorate_protocol::peer::message::Body;
use quorate_protocol::peer::stale::StaleRead;
use quorate_protocol::request::{Args, InternalRequest, Origin};
use quorate_resp::{Proto, Reply, take_value};
use std::collections::BTreeMap;

/// A read whose parts are with the replicas.
#[derive(Debug)]
pub(super) struct Attempt {
    reply_id: ReplyId,
    is_retry: bool,
    /// The shard of each key.
    shards: Vec<ShardId>,
    missing: usize,
    parts: Result<BTreeMap<ShardId, ServedPart>, Fallback>,
}

impl Attempt {
    fn reply(&self) -> Result<Vec<u8>, Fallback> {
        let parts = self.parts.as_ref().map_err(|reason| *reason)?;
        let periods = || parts.values().map(|it| &it.valid_us);
        if periods().map(|it| it.start).max() >= periods().map(|it| it.end).min()
            && !StaleBug::NoSnapshot.is_active()
        {
            return Err(Fallback::Changing);
        }
        self.join(parts).ok_or(Fallback::Ineligible)
    }

    /// Returns `None` if a part is an error.
    fn join(&self, parts: &BTreeMap<ShardId, ServedPart>) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Proto::Resp2);
        if let Some(sum) = parts.values().map(|it| number_of(&it.reply)).sum() {
            reply.int(sum);
        } else {
            let mut values: BTreeMap<_, _> = parts
                .iter()
                .map(|(shard, it)| Some((shard, members_of(&it.reply)?.1)))
                .collect::<Option<_>>()?;
            reply.array(self.shards.len());
            for shard in &self.shards {
                reply.raw(take_value(values.get_mut(shard)?).ok()??);
            }
        }
        Some(out)
    }

    fn is_worth_retrying(&self) -> bool {
        !self.is_retry && self.parts.iter().flat_map(BTreeMap::values).all(|it| it.is_leader_near)
    }
}

/// Asks the replicas for the pipeline's first unsent request, if that is such a read and its turn has come.
pub(super) fn begin(worker: &mut Stack<impl SessionHost>, conn: &mut Conn, is_retry: bool) {
    let Some((&reply_id, request)) = conn.pipeline.unsent.first_key_value() else { return };
    let Body::Stale(read) = &request.body else { return };
    if !matches!(request.route, super::Route::Snapshot(_))
        || conn.pipeline.attempt.is_some()
        || conn.output.first_owed_after(conn.pipeline.published()) != Some(reply_id)
    {
        return;
    }
    let args = read.args.slices();
    let shards = Vec::from_iter(
        args[1..].iter().map(|key| worker.replicas.shards.db.map().place(key).shard),
    );
    let mut parts = BTreeMap::new();
    for (shard, key) in shards.iter().zip(&args[1..]) {
        parts.entry(*shard).or_insert_with(|| vec![args[0]]).push(key);
    }
    conn.pipeline.attempt = Some(Box::new(Attempt {
        reply_id,
        is_retry,
        shards,
        missing: parts.len(),
        parts: Ok(BTreeMap::new()),
    }));
    for (shard, args) in parts {
        let internal = InternalRequest::SnapshotPart { client: conn.id, reply_id, shard, is_retry };
        let origin = Origin::InternalRequest { worker: worker.cx.id, internal };
        relay_shown(worker, shard);
        request_from_shard(
            worker,
            shard,
            origin,
            request.proto,
            Body::Stale(StaleRead { args: Args::new(&args), ..*read }),
        );
    }
}

/// Handles a replica's answer.
pub fn on_part(
    worker: &mut Stack<impl SessionHost>,
    (id, reply_id): (ConnId, ReplyId),
    shard: ShardId,
    answer: &[u8],
) {
    let Some(client) = worker.sessions.clients.connected.get_mut(&id) else { return };
    let running = &mut client.conn.pipeline.attempt;
    let Some(attempt) = running.as_mut().filter(|it| it.reply_id == reply_id) else { return };
    match (ServedPart::decode(answer), &mut attempt.parts) {
        (Ok(part), Ok(parts)) => _ = parts.insert(shard, part),
        (Err(reason), parts) => *parts = Err(reason),
        (Ok(_), Err(_)) => {}
    }
    attempt.missing -= 1;
    let Some(attempt) = running.take_if(|it| it.missing == 0) else { return };
    let mut client = worker.sessions.clients.connected.remove(&id).expect("it was just here");
    finish(worker, &mut client.conn, &attempt);
    worker.sessions.clients.connected.insert(id, client);
    ordered::advance(worker, id);
}

fn finish(worker: &mut Stack<impl SessionHost>, conn: &mut Conn, attempt: &Attempt) {
    let (reply_id, shard) = (attempt.reply_id, attempt.shards[0]);
    let Some(request) =
        conn.pipeline.unsent.get_mut(&reply_id).filter(|it| matches!(it.body, Body::Stale(_)))
    else {
        return;
    };
    match attempt.reply() {
        Ok(reply) => {
            conn.pipeline.pop_unsent();
            stale_reader(worker).count(shard, Route::Local, 1);
            let space = worker.replicas.shards.db.map().space_of_shard(shard);
            space.into_iter().for_each(|it| worker.cx.turn.traffic.count(it.id, &reply, None));
            worker.cx.turn.replies.push((Origin::Reply { conn: conn.id, reply_id }, reply));
        }
        Err(Fallback::Changing) if attempt.is_worth_retrying() => begin(worker, conn, true),
        Err(reason) => {
            request.promote();
            stale_reader(worker).count(shard, Route::Leader(reason), 1);
            conn.pipeline.promote_reads(|shard| stale_reader(worker).count_pipelined(shard));
        }
    }
}
