//! Resumes the requests that wait for the disk (`maintenance/loading.rs`).

use super::Worker;
use super::command::Command;
use crate::clients::conn::Conn;
use crate::maintenance::loading::Awaited;
use crate::shards::Shards;
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_data::command::Spec;
use quorate_data::commands::demand::Execution;
use quorate_data::keyspace::fetching::Wait;
use quorate_protocol::message::Message;
use quorate_protocol::request::{Args, Origin};
use std::collections::BTreeSet;

/// Returns whether a transaction has its data in memory, and otherwise requests it.
pub(crate) fn is_exec_loaded(worker: &mut Worker, conn: &Conn, shards: &[ShardId]) -> bool {
    if worker.shards.are_resident(shards) {
        return true;
    }
    let queued = conn.multi.iter().flat_map(|multi| &multi.queued);
    let calls = Vec::from_iter(queued.filter_map(|(command, args)| match command {
        Command::Data(spec) => Some((*spec, args.slices())),
        Command::Server(_) => None,
    }));
    let watched = Vec::from_iter(conn.watched.iter().map(|it| &it.key[..]));
    worker.loader().request(Execution::Final, shards, &calls, &watched) == Wait::No
}

/// Returns the valid data commands among `commands`.
pub(crate) fn data_calls<'a>(
    worker: &Worker,
    commands: impl Iterator<Item = &'a Args>,
) -> Vec<(&'static Spec, Vec<&'a [u8]>)> {
    let calls = commands.map(|args| args.slices().to_vec()).filter_map(|args| {
        match worker.commands.get(args.first()?)? {
            Command::Data(spec) if spec.accepts(args.len()) => Some((spec, args)),
            _ => None,
        }
    });
    calls.collect()
}

/// Retries those who wait for shards with new results.
pub(crate) fn wake(worker: &mut Worker) {
    let loading = &mut worker.maintenance.loading;
    if loading.arrived.is_empty() {
        return;
    }
    let arrived = std::mem::take(&mut loading.arrived);
    for (shard, borrower) in loading.borrowers.extract_if(.., |it| arrived.contains(&it.0)) {
        worker.turn.send(borrower, Message::Fetched(shard));
    }
    arrived.iter().for_each(|shard| retry_shard(worker, *shard, false));
    retry_jobs(worker, |shards, (shard, place)| match shards.db.get(shard) {
        Some(keyspace) => !keyspace.is_reading(place),
        None => arrived.contains(&shard),
    });
}

/// Another worker's shard has new results.
pub(crate) fn on_fetched_elsewhere(worker: &mut Worker, shard: ShardId) {
    worker.maintenance.loading.arrived.insert(shard);
}

/// Ages the pins and retries all waiters.
pub(crate) fn tick(worker: &mut Worker) {
    worker.maintenance.loading.scripts.age();
    for shard in std::mem::take(&mut worker.maintenance.loading.active) {
        if worker.shards.db.get(shard).is_some() && worker.shards.db.shard(shard).age_pins() {
            worker.maintenance.loading.active.insert(shard);
        }
        if worker.topology.in_cluster() && worker.shards.may_execute(shard) {
            worker.refuse_late(shard);
        }
        retry_shard(worker, shard, true);
    }
    retry_jobs(worker, |_, _| true);
}

fn retry_shard(worker: &mut Worker, shard: ShardId, renews_pins: bool) {
    if !worker.topology.in_cluster() || !worker.shards.hosts(shard) || worker.check_damage(shard) {
        return;
    }
    // That resumes replay and bounded reads.
    worker.shards.mark_ready(shard);
    let has_waiters = worker.shards.replica(shard).waiting.awaits_load();
    if has_waiters && worker.shards.may_execute(shard) {
        let replica = worker.shards[shard].replica.as_ref().zip(worker.shards.db.get(shard));
        if renews_pins || !replica.is_some_and(|(it, keyspace)| it.waiting.is_held_up(keyspace)) {
            worker.admit_waiters(shard);
        }
    } else if has_waiters {
        // A leadership transfer may yet fail.
        worker.maintenance.loading.active.insert(shard);
    }
    let is_migrating = worker.shards.db.shard(shard).interest().tracker().is_some();
    if is_migrating || worker.shards.kind(shard) == SpaceKind::Eventual {
        worker.migrator().hurry(shard);
    }
}

/// Restarts the jobs whose key may have arrived, but none ahead of an earlier one of its client.
fn retry_jobs(worker: &mut Worker, has_arrived: impl Fn(&Shards, Awaited) -> bool) {
    let mut stalled = BTreeSet::new();
    let due = worker.maintenance.loading.jobs.extract_if(.., |id, awaited| {
        let client = match worker.jobs.by_id.get(id).map(|job| job.origin) {
            Some(Origin::Remote { worker, conn, .. }) => Some((worker, conn)),
            _ => None,
        };
        let is_due = client.is_none_or(|it| !stalled.contains(&it))
            && awaited.is_none_or(|it| has_arrived(&worker.shards, it));
        stalled.extend(client.filter(|_| !is_due));
        is_due
    });
    let due = due.map(|(id, _)| id).collect();
    worker.start_again(due);
}
