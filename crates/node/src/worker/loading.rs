//! Resumes the requests that wait for the disk (`maintenance/loading.rs`).

use crate::clients::acquire::start_again;
use crate::clients::conn::Conn;
use crate::distributed_txn::locks::worker::{admit_waiters, refuse_late};
use crate::worker::WorkerState;
use crate::worker::handlers::migrator;
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_data::command::Spec;
use quorate_data::commands::demand::Execution;
use quorate_data::keyspace::fetching::Wait;
use quorate_node_context::command::Command;
use quorate_node_replica::handlers::loader;
use quorate_node_replica::maintenance::loading::Awaited;
use quorate_node_replica::repair::check_damage;
use quorate_node_replica::shards::Shards;
use quorate_protocol::message::Message;
use quorate_protocol::request::{Args, Origin};
use std::collections::BTreeSet;

/// Returns whether a transaction has its data in memory, and otherwise requests it.
pub(crate) fn is_exec_loaded(worker: &mut WorkerState, conn: &Conn, shards: &[ShardId]) -> bool {
    if worker.replicas.shards.are_resident(shards) {
        return true;
    }
    let queued = conn.multi.iter().flat_map(|multi| &multi.queued);
    let calls = Vec::from_iter(queued.filter_map(|(command, args)| match command {
        Command::Data(spec) => Some((*spec, args.slices())),
        Command::Server(_) => None,
    }));
    let watched = Vec::from_iter(conn.watched.iter().map(|it| &it.key[..]));
    loader(worker).request(Execution::Final, shards, &calls, &watched) == Wait::No
}

/// Returns the valid data commands among `commands`.
pub(crate) fn data_calls<'a>(
    worker: &WorkerState,
    commands: impl Iterator<Item = &'a Args>,
) -> Vec<(&'static Spec, Vec<&'a [u8]>)> {
    let calls = commands.map(|args| args.slices().to_vec()).filter_map(|args| {
        match worker.cx.commands.get(args.first()?)? {
            Command::Data(spec) if spec.accepts(args.len()) => Some((spec, args)),
            _ => None,
        }
    });
    calls.collect()
}

/// Retries those who wait for shards with new results.
pub(crate) fn wake(worker: &mut WorkerState) {
    let loading = &mut worker.replicas.maintenance.loading;
    if loading.arrived.is_empty() {
        return;
    }
    let arrived = std::mem::take(&mut loading.arrived);
    for (shard, borrower) in loading.borrowers.extract_if(.., |it| arrived.contains(&it.0)) {
        worker.cx.turn.send(borrower, Message::Fetched(shard));
    }
    arrived.iter().for_each(|shard| retry_shard(worker, *shard, false));
    retry_jobs(worker, |shards, (shard, place)| match shards.db.get(shard) {
        Some(keyspace) => !keyspace.is_reading(place),
        None => arrived.contains(&shard),
    });
}

/// Another worker's shard has new results.
pub(crate) fn on_fetched_elsewhere(worker: &mut WorkerState, shard: ShardId) {
    worker.replicas.maintenance.loading.arrived.insert(shard);
}

/// Ages the pins and retries all waiters.
pub(crate) fn tick(worker: &mut WorkerState) {
    worker.replicas.maintenance.loading.scripts.age();
    for shard in std::mem::take(&mut worker.replicas.maintenance.loading.active) {
        if worker.replicas.shards.db.get(shard).is_some()
            && worker.replicas.shards.db.shard(shard).age_pins()
        {
            worker.replicas.maintenance.loading.active.insert(shard);
        }
        if worker.cx.topology.in_cluster() && worker.replicas.shards.may_execute(shard) {
            refuse_late(worker, shard);
        }
        retry_shard(worker, shard, true);
    }
    retry_jobs(worker, |_, _| true);
}

fn retry_shard(worker: &mut WorkerState, shard: ShardId, renews_pins: bool) {
    if !worker.cx.topology.in_cluster()
        || !worker.replicas.shards.hosts(shard)
        || check_damage(worker, shard)
    {
        return;
    }
    // That resumes replay and bounded reads.
    worker.replicas.shards.mark_ready(shard);
    let has_waiters = worker.executor.shards[shard].waiting.awaits_load();
    if has_waiters && worker.replicas.shards.may_execute(shard) {
        let keyspace = worker.replicas.shards.db.get(shard);
        if renews_pins
            || !keyspace.is_some_and(|it| worker.executor.shards[shard].waiting.is_held_up(it))
        {
            admit_waiters(worker, shard);
        }
    } else if has_waiters {
        // A leadership transfer may yet fail.
        worker.replicas.maintenance.loading.active.insert(shard);
    }
    let is_migrating = worker.replicas.shards.db.shard(shard).interest().tracker().is_some();
    if is_migrating || worker.replicas.shards.kind(shard) == SpaceKind::Eventual {
        migrator(worker).hurry(shard);
    }
}

/// Restarts the jobs whose key may have arrived, but none ahead of an earlier one of its client.
fn retry_jobs(worker: &mut WorkerState, has_arrived: impl Fn(&Shards, Awaited) -> bool) {
    let mut stalled = BTreeSet::new();
    let due = worker.replicas.maintenance.loading.jobs.extract_if(.., |id, awaited| {
        let client = match worker.executor.jobs.by_id.get(id).map(|job| job.origin) {
            Some(Origin::Remote { worker, conn, .. }) => Some((worker, conn)),
            _ => None,
        };
        let is_due = client.is_none_or(|it| !stalled.contains(&it))
            && awaited.is_none_or(|it| has_arrived(&worker.replicas.shards, it));
        stalled.extend(client.filter(|_| !is_due));
        is_due
    });
    let due = due.map(|(id, _)| id).collect();
    start_again(worker, due);
}
