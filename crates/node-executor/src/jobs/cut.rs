//! Takes the consistent cut of all shards that an RDB file shows.

use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::Job;
use crate::jobs::acquire::{release_shards_of, set_aside};
use quorate_cluster::definitions::Definitions;
use quorate_data::Keyspace;
use quorate_node_context::functions::KEY;
use quorate_node_context::stack::Stack;
use quorate_node_replica::handlers::maintainer;
use quorate_node_replica::maintenance::hand_out_table;
use quorate_node_replica::repair::refuse_unserved;
use quorate_node_replica::standalone::propose_changes;
use quorate_protocol::event::Effect;
use quorate_protocol::redis_sync::Cut;
use std::sync::Arc;

/// Begins a flush of every shard in one turn, if none is under way. `job` holds them all.
pub(crate) fn cut_tables(worker: &mut Stack<impl ExecutorHost>, job: Job, number: u64) {
    if let Some(refusal) = refuse_unserved(worker, &job.shards) {
        let why = String::from_utf8_lossy(&refusal).trim().trim_start_matches("-ERR ").to_owned();
        worker.cx.turn.effects.push(Effect::NoCut(number, why));
        return release_shards_of(worker, &job.shards, job.id);
    }
    // The cut includes everything executed so far, and nothing later.
    propose_changes(worker);
    worker.cx.turn.number += 1;
    if job
        .shards
        .iter()
        .any(|&s| worker.replicas.shards.db.get(s).is_some_and(Keyspace::is_flushing))
    {
        release_shards_of(worker, &job.shards, job.id);
        return set_aside(worker, job);
    }
    let cut = Arc::new(Cut { number, definitions: stored_definitions(worker) });
    for &shard in &job.shards {
        let local = &mut worker.replicas.shards.logs[shard];
        let (index, term) = local.applied();
        let keyspace = worker.replicas.shards.db.shard(shard);
        if keyspace.durable().applied == index {
            hand_out_table(worker, shard, Arc::clone(&cut));
            continue;
        }
        local.cut = Some(Arc::clone(&cut));
        keyspace.begin_flush(index, term);
        if worker.replicas.shards.is_home(shard) {
            maintainer(worker).resume_flush(shard);
        }
    }
    release_shards_of(worker, &job.shards, job.id);
}

/// A standalone node stores them with a shard, whose changes reach the workers later.
fn stored_definitions(worker: &Stack<impl HasExecutor>) -> Definitions {
    let db = &worker.replicas.shards.db;
    let holder = db.get(db.map().place(KEY).shard).filter(|_| !worker.cx.topology.in_cluster());
    let stored = holder.and_then(|keyspace| Definitions::decode(keyspace.metadata().1));
    stored.unwrap_or_else(|| worker.cx.functions.known.definitions.clone())
}
