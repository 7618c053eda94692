//! Takes an archiver's requests to the shards that answer them.

use crate::clients::acquire::start;
use crate::clients::conn::Conn;
use crate::clients::job::Work;
use crate::worker::WorkerState;
use crate::worker::handlers::membership;
use crate::worker::routing::ask_shard;
use quorate_archive::{About, STORE_FAILED, SpaceAbout};
use quorate_base::{Index, ShardId};
use quorate_cluster::SpaceKind;
use quorate_node_context::call::Done;
use quorate_node_replica::archive::answers::{
    fail_archiver, is_beyond_repair, log_answer, table_answer, unshared_answer,
};
use quorate_node_replica::archive::{ARCHIVE, number};
use quorate_node_replica::repair::refuse_unserved;
use quorate_node_replica::shards::damage::REMEDY;
use quorate_protocol::ids::{WorkerId, home};
use quorate_protocol::message::{Forwarded, Message};
use quorate_protocol::peer::message::Body;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::{Proto, Reply};

/// Routes an archiver's request to the shard's leader.
pub(crate) fn ask_for_archive(
    worker: &mut WorkerState,
    conn: &mut Conn,
    shard: ShardId,
    args: &[&[u8]],
) {
    let args = Args::new(&[&[ARCHIVE], args].concat());
    if worker.cx.topology.in_cluster() {
        return ask_shard(worker, conn, shard, Body::Command(args), false);
    }
    let worker_id = home(shard, worker.cx.config.workers);
    let reply_id = conn.output.reserve(args.memory_bytes());
    if worker_id == worker.cx.id {
        return start_archive(worker, Origin::Reply { conn: conn.id, reply_id }, shard, args);
    }
    if !conn.forwarded.contains(&worker_id) {
        conn.forwarded.push(worker_id);
    }
    let forwarded = Forwarded { conn: conn.id, reply_id, args, proto: conn.proto, user: None };
    worker.cx.turn.send(worker_id, Message::Forward(forwarded));
}

/// Handles an archiver's request forwarded by another worker of a standalone node.
pub(crate) fn on_archive_forward(
    worker: &mut WorkerState,
    worker_id: WorkerId,
    forwarded: Forwarded,
) {
    let Forwarded { conn, reply_id, args, .. } = forwarded;
    let shard = args.slices().get(2).and_then(|shard| number(shard));
    let shard = shard.expect("the client's worker has read it");
    start_archive(
        worker,
        Origin::Remote { worker: worker_id, conn, reply_id },
        shard as ShardId,
        args,
    );
}

/// Runs the request as a job, which waits if the shard is lent to another worker.
pub(crate) fn start_archive(
    worker: &mut WorkerState,
    origin: Origin,
    shard: ShardId,
    question: Args,
) {
    let job = worker.executor.jobs.new_job(origin, Proto::Resp2, Work::Archive(question), &[shard]);
    start(worker, job);
}

/// Replies to an archiver once the job holds the shard.
pub(crate) fn run_archive(
    worker: &mut WorkerState,
    origin: Origin,
    shard: ShardId,
    question: &Args,
) {
    let reply = match refuse_unserved(worker, &[shard]) {
        Some(refusal) => refusal,
        None => answer_archiver(worker, shard, question).reply,
    };
    worker.cx.turn.replies.push((origin, reply));
}

/// Executes an archiver's request at the shard's leader.
pub(crate) fn answer_archiver(worker: &mut WorkerState, shard: ShardId, args: &Args) -> Done {
    let args = args.slices();
    let numbers: Vec<u64> = args[2..].iter().map_while(|arg| number(arg)).collect();
    let (answer, observed) = match (args[1], &numbers[..]) {
        (b"about", _) => about_cluster(worker, shard),
        (b"log", &[_, archiver]) => (Ok(log_answer(worker, shard, archiver, None).encode()), 0),
        (b"log", &[_, archiver, after, term]) => {
            (Ok(log_answer(worker, shard, archiver, Some((after, term))).encode()), 0)
        }
        (b"table", _) if is_beyond_repair(worker, shard) => {
            let reply = replies::error(&format!(
                "{STORE_FAILED}a part of shard {shard} at {} is damaged, and no other replica \
                     has it. {REMEDY}",
                worker.cx.config.about.client_address
            ));
            return Done { reply, changed: false, observed: 0 };
        }
        (b"table", &[_, archiver, since, ..]) => {
            let from = args.get(5).copied().unwrap_or_default();
            let answer = table_answer(worker, shard, archiver, since, from);
            let answer = answer.map(|answer| answer.encode()).map_err(|error| {
                // A repair does not reach the snapshot.
                worker.replicas.shards[shard].archived.drop_copy_of(archiver);
                fail_archiver(worker, shard, &error)
            });
            let durable = worker.replicas.shards.db.shard(shard).durable().applied;
            if worker.cx.disk.is_full && from.is_empty() && durable < since {
                let at = &worker.cx.config.about.client_address;
                (Err(format!("the disk of {at} is too full to write a table; free space")), 0)
            } else {
                (answer, 0)
            }
        }
        (b"unshared", _) if args.len() == 4 => (unshared_answer(worker, shard, args[3]), 0),
        _ => (Err("the shard's leader does not support this archive request".into()), 0),
    };
    let mut reply = Vec::new();
    match answer {
        Ok(bytes) => Reply::new(&mut reply, Proto::Resp2).bulk(&bytes),
        Err(why) => reply = replies::error(&format!("ERR {why}")),
    }
    Done { reply, changed: false, observed }
}

/// Describes the cluster from the map at the meta group's leader.
pub(crate) fn about_cluster(
    worker: &mut WorkerState,
    meta: ShardId,
) -> (Result<Vec<u8>, String>, Index) {
    worker.replicas.shards.touch(&mut worker.cx.turn, meta);
    let map = membership(worker).read_map();
    let observed = worker.replicas.shards.db.shard(meta).observed();
    let about = map.map_err(String::from).and_then(|map| {
        let map = map.ok_or("the cluster has no map yet")?;
        Ok(About {
            cluster: map.id,
            name: map.name.clone(),
            seed: map.seed,
            version: map.version,
            meta: Some(map.meta),
            release: worker.cx.config.about.version.clone(),
            databases: false,
            spaces: Vec::new(),
            shards: map.shards_in_use().into_iter().collect(),
            map: map.encode(),
            byzantine: map.reserved.keys().cloned().collect(),
        })
    });
    (about.map(|about| about.encode()), observed)
}

/// Describes a standalone node or static cluster from its configuration.
pub(crate) fn about_without_map(worker: &WorkerState) -> About {
    let map = worker.replicas.shards.db.map();
    let spaces = map.spaces().iter().filter(|space| space.database() == 0);
    let spaces = spaces.map(|space| SpaceAbout {
        id: space.id,
        name: worker
            .cx
            .config
            .spaces
            .get(usize::from(space.id))
            .map_or_else(String::new, |s| s.name.clone()),
        prefix: space.prefix.to_vec(),
        first_shard: space.shards().min().unwrap_or(0),
        shards: space.shards().count() as u32,
        eventual: match worker.cx.config.spaces[usize::from(space.id)].kind {
            SpaceKind::Strong => false,
            SpaceKind::Eventual => true,
        },
    });
    About {
        cluster: worker.cx.config.about.origin,
        name: String::new(),
        seed: map.seed(),
        version: 0,
        meta: None,
        release: worker.cx.config.about.version.clone(),
        databases: !map.databases().is_empty(),
        spaces: spaces.collect(),
        shards: (0..map.shards()).collect(),
        map: Vec::new(),
        byzantine: worker.sessions.clients.byzantine.names(),
    }
}
