//! Answers an archiver's requests at a shard.

use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::Work;
use crate::jobs::acquire::start;
use quorate_archive::{About, STORE_FAILED};
use quorate_base::{Index, ShardId};
use quorate_cluster::change::BEING_FOUNDED;
use quorate_cluster::definitions::Definitions;
use quorate_cluster::source_record::SourceRecord;
use quorate_node_context::call::Done;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_replica::archive::answers::{
    fail_archiver, is_beyond_repair, log_answer, table_answer, unshared_answer,
};
use quorate_node_replica::archive::number;
use quorate_node_replica::repair::refuse_unserved;
use quorate_node_replica::shards::damage::REMEDY;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::Forwarded;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::{Proto, Reply};

/// Handles an archiver's request forwarded by another worker of a standalone node.
pub(crate) fn on_archive_forward(
    worker: &mut Stack<impl HasExecutor>,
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
pub fn start_archive(
    worker: &mut Stack<impl HasExecutor>,
    origin: Origin,
    shard: ShardId,
    question: Args,
) {
    let job = worker.executor.jobs.new_job(origin, Proto::Resp2, Work::Archive(question), &[shard]);
    start(worker, job);
}

/// Replies to an archiver once the job holds the shard.
pub(crate) fn run_archive(
    worker: &mut Stack<impl ExecutorHost>,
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
pub(crate) fn answer_archiver(
    worker: &mut Stack<impl ExecutorHost>,
    shard: ShardId,
    args: &Args,
) -> Done {
    let args = args.slices();
    let numbers: Vec<u64> = args[2..].iter().map_while(|arg| number(arg)).collect();
    let (answer, observed) = match (args[1], &numbers[..]) {
        (b"about", _) => match about_cluster(worker, shard) {
            (Some(about), observed) => (about, observed),
            (None, observed) => {
                return Done { reply: replies::error(BEING_FOUNDED), changed: false, observed };
            }
        },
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

/// Describes the cluster from the map at the meta group's leader, or returns `None` before the first map.
fn about_cluster<H: ExecutorHost>(
    worker: &mut Stack<H>,
    meta: ShardId,
) -> (Option<Result<Vec<u8>, String>>, Index) {
    worker.replicas.shards.touch(&mut worker.cx.turn, meta);
    let map = H::read_map(worker);
    let observed = worker.replicas.shards.db.shard(meta).observed();
    let about = map.transpose().map(|map| {
        let map = map?;
        let about = About {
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
            ..about_source(&worker.cx, &Definitions::decode(&map.functions.1).unwrap_or_default())
        };
        Ok(about.encode())
    });
    (about, observed)
}

/// Returns the stored record. A cluster that cannot store one yet relies on the holder's last report.
pub fn source_record(cx: &Context, definitions: &Definitions) -> SourceRecord {
    definitions.source_record().unwrap_or_else(|| SourceRecord {
        is_partial: cx.redis_sync.source().is_some_and(|it| it.is_syncing),
        ..SourceRecord::default()
    })
}

/// Returns the part of a description that concerns replication from Redis.
pub fn about_source(cx: &Context, definitions: &Definitions) -> About {
    let record = source_record(cx, definitions);
    About {
        shortfalls: Vec::from_iter(record.unfinished_sync()),
        sync_began: record.sync_began,
        ..About::default()
    }
}
