//! Resumes the requests that wait for the disk (`node-replica/src/maintenance/loading.rs`).

use crate::handlers::migrator;
use crate::host::{ExecutorHost, HasExecutor};
use crate::jobs::acquire::start_again;
use crate::locks::admission::{admit_waiters, refuse_late};
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_data::command::Spec;
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_replica::maintenance::loading::Awaited;
use quorate_node_replica::repair::check_damage;
use quorate_node_replica::shards::Shards;
use quorate_protocol::message::Message;
use quorate_protocol::request::{Args, Origin};
use std::collections::BTreeSet;

/// Returns the valid data commands among `commands`.
pub fn data_calls<'a>(
    cx: &Context,
    commands: impl Iterator<Item = &'a Args>,
) -> Vec<(&'static Spec, Vec<&'a [u8]>)> {
    let calls = commands.map(|args| args.slices().to_vec()).filter_map(|args| {
        match cx.commands.get(args.first()?)? {
            Command::Data(spec) if spec.accepts(args.len()) => Some((spec, args)),
            _ => None,
        }
    });
    calls.collect()
}

/// Retries those who wait for shards with new results.
pub fn wake(worker: &mut Stack<impl ExecutorHost>) {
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
pub fn on_fetched_elsewhere(worker: &mut Stack<impl HasExecutor>, shard: ShardId) {
    worker.replicas.maintenance.loading.arrived.insert(shard);
}

/// Ages the pins and retries all waiters.
pub fn tick(worker: &mut Stack<impl ExecutorHost>) {
    worker.replicas.maintenance.loading.age(worker.cx.turn.now.mono);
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

fn retry_shard(worker: &mut Stack<impl ExecutorHost>, shard: ShardId, renews_pins: bool) {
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
fn retry_jobs(
    worker: &mut Stack<impl HasExecutor>,
    has_arrived: impl Fn(&Shards, Awaited) -> bool,
) {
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
