//! Commands that need several shards at once, or one that is not free.
//!
//! A job whose shards are all at home here claims them. The others share the worker's next loan
//! (`loan.rs`), which acquires its shards home by home, in ascending order of workers and all shards of
//! one home at the same moment (`shards/lending.rs`). So no two loans can wait for each other.

use crate::archive_requests::{on_archive_forward, run_archive};
use crate::clients::blocked::{block_on_keys, cancel, give_up, release_waiter, unregister};
use crate::clients::conn::{Client, Conn, Parked};
use crate::clients::databases::worker::shards_wanted;
use crate::clients::job::{Job, State, Work};
use crate::clients::transaction::{execute_queued, unwatch_all, watch_here};
use crate::redis_sync::cut_tables;
use crate::server_commands::acl::refusal;
use crate::users::rights::refusal_for;
use crate::worker::dispatch::{ShardList, shards_of};
use crate::worker::execute::execute;
use crate::worker::leader::run_request;
use crate::worker::loading::is_exec_loaded;
use crate::worker::routing::forget_client;
use crate::worker::{WorkerState, ordered, pipelines, put_back};
use quorate_base::ShardId;
use quorate_data::command::Block;
use quorate_node_context::call::{Mode, keys_of, owned};
use quorate_node_context::command::Command;
use quorate_node_context::rights::check_access_inside;
use quorate_node_replica::archive::ARCHIVE;
use quorate_node_replica::archive::answers::note_marker;
use quorate_node_replica::handlers::{loader, maintainer};
use quorate_node_replica::maintenance::note_late_flushes;
use quorate_node_replica::repair::refuse_unserved;
use quorate_node_replica::shards::lending::Claim;
use quorate_node_replica::standalone::await_earlier_frames;
use quorate_protocol::ids::{ConnId, JobId, WorkerId, home};
use quorate_protocol::message::{Forwarded, LentShard, Message};
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::Proto;
use std::collections::BTreeMap;

/// Parks a client until `work` is done with all `shards`. They must not all be free: the job
/// would run at once, while the caller still holds its client.
pub(crate) fn park(worker: &mut WorkerState, conn: &mut Conn, work: Work, shards: &[ShardId]) {
    if let Some(refusal) = refuse_unserved(worker, shards) {
        return refuse_work(worker, conn, &work, &refusal);
    }
    let is_pipelined = matches!(work, Work::Command { .. }) && !conn.output.is_empty();
    let mut job = worker.executor.jobs.new_job(Origin::Local(conn.id), conn.proto, work, shards);
    job.database_ahead =
        (is_pipelined && ordered::orders_all(worker)).then_some(conn.selected.inside);
    conn.parked = Some(Parked::Job(job.id));
    if pipelines::raise_barrier(worker, conn) {
        // A borrowed shard could otherwise overtake a command that waits at its home.
        worker.executor.jobs.by_id.insert(job.id, Job { state: State::Loading, ..job });
    } else {
        start(worker, job);
    }
}

/// Parks a client until the values that `work` needs are loaded.
pub(crate) fn park_aside(
    worker: &mut WorkerState,
    conn: &mut Conn,
    work: Work,
    shards: &[ShardId],
) {
    let job = worker.executor.jobs.new_job(Origin::Local(conn.id), conn.proto, work, shards);
    conn.parked = Some(Parked::Job(job.id));
    set_aside(worker, job);
}

/// Whether a client's command may use these shards at once.
#[inline]
pub(crate) fn may_use(worker: &WorkerState, conn: &Conn, shards: &[ShardId]) -> bool {
    // The client's forwarded commands may be waiting for the shards of the loan.
    let may_borrow = || conn.in_flight.workers(conn.output.owed()).is_empty();
    shards.iter().all(|&shard| {
        worker.replicas.shards.is_free(shard) || is_on_loan(worker, shard) && may_borrow()
    })
}

#[inline]
pub(crate) fn is_on_loan(worker: &WorkerState, shard: ShardId) -> bool {
    worker.executor.jobs.loan.has(shard) && worker.replicas.shards.is_serving(shard)
}

/// Starts acquiring a job's shards.
pub(crate) fn start(worker: &mut WorkerState, mut job: Job) {
    job.since.get_or_insert(worker.cx.turn.now.mono);
    worker.executor.jobs.set_delayed(&job, true);
    let ahead =
        job.database_ahead.into_iter().flat_map(|it| worker.replicas.shards.db.map().shards_of(it));
    let wanted = ShardList::from_iter(job.shards.iter().copied().chain(ahead));
    (job.state, job.claimed) = (State::Acquiring, false);
    job.need.clear();
    if job.shards.iter().all(|&shard| worker.executor.jobs.loan.has(shard)) {
        worker.executor.jobs.runnable.push_back(job.id);
    } else if wanted.iter().all(|&shard| worker.replicas.shards.is_home(shard)) {
        job.need.push_back((worker.cx.id, job.shards.clone()));
        worker.executor.jobs.runnable.push_back(job.id);
    } else {
        job.state = State::Riding;
        worker.executor.jobs.loan.add_member(job.id, &wanted);
    }
    worker.executor.jobs.by_id.insert(job.id, job);
}

/// Starts the forwarded job whose turn has come in its client's order.
pub(crate) fn start_next_of(worker: &mut WorkerState, conn: ConnId) {
    let first = worker.executor.jobs.barriers.first_delayed(conn);
    if let Some(id) = first.filter(|id| {
        worker.executor.jobs.by_id.get(id).is_some_and(|job| job.state == State::Behind)
    }) {
        start_again(worker, vec![id]);
    }
}

/// Returns the shards of this turn's loan, and requests the next. The turn's frame is submitted by
/// now, so it precedes those of the next holder in the journal.
pub(crate) fn renew_loan(worker: &mut WorkerState) {
    if let Some((id, shards)) = worker.executor.jobs.loan.close() {
        worker.replicas.shards.end_borrowing(&shards);
        release_shards_of(worker, &shards, id);
    }
    if !worker.replicas.shards.has_returned_all() {
        for (worker_id, shards) in worker.replicas.shards.give_back() {
            worker.cx.turn.send(worker_id, Message::Return { shards });
        }
    }
    let Some(shards) = worker.executor.jobs.loan.take_wanted() else { return };
    let mut by_home = BTreeMap::<WorkerId, Vec<ShardId>>::new();
    for &shard in &shards {
        by_home.entry(home(shard, worker.cx.config.workers)).or_default().push(shard);
    }
    let mut job =
        worker.executor.jobs.new_job(Origin::Runtime(0), Proto::Resp2, Work::Loan, &shards);
    let id = job.id;
    job.need = by_home.into_iter().collect();
    worker.executor.jobs.loan.on_requested(id, shards);
    worker.executor.jobs.by_id.insert(id, job);
    // It needs another worker, so it cannot open before a later turn.
    advance(worker, id);
}

/// Acquires a job's next shards, or executes the job if it has them all.
pub(crate) fn advance(worker: &mut WorkerState, id: JobId) {
    let Some(job) = worker.executor.jobs.by_id.get_mut(&id) else { return };
    if job.state != State::Acquiring {
        return;
    }
    match job.need.front() {
        None => {}
        Some((worker_id, shards)) if *worker_id == worker.cx.id => {
            let shards = shards.clone();
            if !std::mem::replace(&mut job.claimed, true) {
                worker.replicas.shards.claim(&shards, &Claim::Local(id));
            }
            if !worker.replicas.shards.are_held_by(id, &shards) {
                return;
            }
            let job = worker.executor.jobs.by_id.get_mut(&id).expect("it was just here");
            job.need.pop_front();
            job.claimed = false;
            return advance(worker, id);
        }
        Some((worker_id, shards)) => {
            let (worker_id, shards) = (*worker_id, shards.clone());
            if !std::mem::replace(&mut job.claimed, true) {
                worker.cx.turn.send(worker_id, Message::Borrow { job: id, shards });
            }
            return;
        }
    }
    let job = worker.executor.jobs.by_id.remove(&id).expect("it was just here");
    run(worker, job);
}

/// Executes a job that holds all its shards.
pub(crate) fn run(worker: &mut WorkerState, mut job: Job) {
    if matches!(job.work, Work::Loan) {
        let members = worker.executor.jobs.loan.open();
        return start_again(worker, members);
    }
    worker.executor.jobs.set_delayed(&job, false);
    if job.cancelled {
        unregister(worker, &mut job);
        release_shards(worker, &job);
        return;
    }
    if let Origin::PendingRequest(request) = job.origin {
        return run_request(worker, job, request);
    }
    if matches!(job.work, Work::Cut) {
        return cut_tables(worker, job);
    }
    if let Work::Archive(question) = &job.work {
        run_archive(worker, job.origin, job.shards[0], question);
        return release_shards(worker, &job);
    }
    if let Some(refusal) = refuse_unserved(worker, &job.shards) {
        return refuse_job(worker, job, &refusal);
    }
    if !has_values(worker, &job) {
        release_shards(worker, &job);
        return set_aside(worker, job);
    }
    if worker.cx.turn.now.mono >= job.cutoff {
        let id = job.id;
        release_shards(worker, &job);
        worker.executor.jobs.by_id.insert(id, job);
        return give_up(worker, id, None);
    }
    if let (Some(user), Work::Command { command, args }, true) = (&job.user, &job.work, job.retried)
        && let Some(text) = refusal_for(worker, user, *command, args)
    {
        return refuse_job(worker, job, &replies::error(&text));
    }
    let mut taken = match job.origin {
        Origin::Local(conn) => match worker.sessions.clients.connected.remove(&conn) {
            Some(client) => Some(client),
            None => {
                unregister(worker, &mut job);
                return release_shards(worker, &job);
            }
        },
        _ => None,
    };
    let blocked = execute_work(worker, &mut job, taken.as_deref_mut());
    let wants_data = std::mem::take(&mut worker.executor.scripts.wants_data);
    if wants_data || std::mem::take(&mut worker.executor.scripts.wants_all) {
        if let Some(client) = taken {
            put_back(worker, client);
        }
        release_shards(worker, &job);
        if wants_data {
            return set_aside(worker, job);
        } else if let Work::Command { args, .. } = &job.work {
            job.shards = shards_wanted(worker, &args.slices());
        }
        return start(worker, job);
    }
    if let Some((keys, args, block)) = blocked {
        if let Some(client) = taken {
            put_back(worker, client);
        }
        if let Work::Command { args: kept, .. } = &mut job.work {
            *kept = args;
        }
        let (shards, id) = (job.shards.clone(), job.id);
        block_on_keys(worker, job, keys, &block);
        return release_shards_of(worker, &shards, id);
    }
    end_job(worker, job, taken);
}

/// Executes a job's command or transaction, and returns what it waits for if it blocks.
fn execute_work(
    worker: &mut WorkerState,
    job: &mut Job,
    client: Option<&mut Client>,
) -> Option<(Vec<Vec<u8>>, Args, Block)> {
    let mut blocked = None;
    match (&job.work, client) {
        // The rules may have changed while the command waited for its shards.
        (Work::Command { command, args }, Some(client))
            if let Err(denied) = check_access_inside(&client.conn.access, *command, args) =>
        {
            let text = refusal(&client.conn.user, &denied);
            client.conn.error(&text);
        }
        (Work::Command { command: Command::Data(spec), args }, client) => {
            let (spec, args) = (*spec, args.slices());
            let mode = Mode { in_transaction: false, retried: job.retried, may_miss: true };
            let output = match (client, &mut job.output) {
                (Some(client), _) => &mut client.conn.output,
                (None, Some(output)) => output,
                (None, None) => unreachable!("a remote job has an output of its own"),
            };
            let block = execute(worker, output, job.proto, spec, &args, &job.shards, mode);
            blocked = block.map(|b| (keys_of(spec, &args), owned(&args, &b), b));
        }
        (Work::Exec, Some(client)) => execute_queued(worker, &mut client.conn, &job.shards),
        (Work::Watch(keys), Some(client)) => {
            let keys = keys.slices();
            watch_here(worker, &mut client.conn, &keys);
        }
        (work, _) => unreachable!("{work:?} needs no shards"),
    }
    blocked
}

/// Replies with an error instead of doing `work`.
fn refuse_work(worker: &mut WorkerState, conn: &mut Conn, work: &Work, refusal: &[u8]) {
    worker.cx.metrics.count_error(refusal.strip_prefix(b"-").unwrap_or(refusal));
    if matches!(work, Work::Exec) {
        conn.end_multi();
        unwatch_all(worker, conn);
    }
    conn.reply().raw(refusal);
}

/// Ends a job that holds its shards with an error reply.
fn refuse_job(worker: &mut WorkerState, mut job: Job, refusal: &[u8]) {
    let mut taken = None;
    if let Origin::Local(conn) = job.origin {
        taken = worker.sessions.clients.connected.remove(&conn);
    }
    if let Some(client) = &mut taken {
        refuse_work(worker, &mut client.conn, &job.work, refusal);
    } else if let Some(output) = &mut job.output {
        output.buffer().extend_from_slice(refusal);
    }
    end_job(worker, job, taken);
}

/// Releases the resources of a job whose reply is written. `taken` is its client, if local.
fn end_job(worker: &mut WorkerState, mut job: Job, taken: Option<Box<Client>>) {
    unregister(worker, &mut job);
    release_shards(worker, &job);
    match (job.origin, taken) {
        (Origin::Local(_), None) => {}
        (Origin::Local(conn), Some(mut client)) => {
            if client.conn.parked == Some(Parked::Job(job.id)) {
                client.conn.parked = None;
                worker.sessions.clients.resumed.push(conn);
            }
            put_back(worker, client);
        }
        _ => {
            job.state = State::Replying;
            worker.executor.jobs.replying.push(job.id);
            worker.executor.jobs.by_id.insert(job.id, job);
        }
    }
}

/// Whether the values that a job needs are in memory. Requests them otherwise.
fn has_values(worker: &mut WorkerState, job: &Job) -> bool {
    match (&job.work, job.origin) {
        (Work::Command { command: Command::Data(spec), args }, _) => {
            loader(worker).is_loaded(&job.shards, spec, &args.slices())
        }
        (Work::Exec, Origin::Local(conn)) => {
            let Some(client) = worker.sessions.clients.connected.remove(&conn) else { return true };
            let is_loaded = is_exec_loaded(worker, &client.conn, &job.shards);
            put_back(worker, client);
            is_loaded
        }
        (Work::Watch(keys), _) => loader(worker).are_heads_loaded(&job.shards, &keys.slices()),
        _ => true,
    }
}

/// Lets others use a job's shards while its values are loaded.
pub(crate) fn set_aside(worker: &mut WorkerState, mut job: Job) {
    job.state = State::Loading;
    job.since.get_or_insert(worker.cx.turn.now.mono);
    worker.replicas.maintenance.loading.park(job.id);
    worker.executor.jobs.set_delayed(&job, true);
    worker.executor.jobs.by_id.insert(job.id, job);
}

/// Restarts jobs that waited for values.
pub(crate) fn start_again(worker: &mut WorkerState, jobs: Vec<JobId>) {
    for id in jobs {
        if let Some(job) = worker.executor.jobs.by_id.remove(&id) {
            start(worker, job);
        }
    }
}

fn release_shards(worker: &mut WorkerState, job: &Job) {
    release_shards_of(worker, &job.shards, job.id);
}

pub(crate) fn release_shards_of(worker: &mut WorkerState, shards: &[ShardId], id: JobId) {
    worker.replicas.shards.release(shards, id);
    shards.iter().for_each(|&shard| pump(worker, shard));
}

/// Serves the first claim on a shard of this home, if that is possible now.
pub(crate) fn pump(worker: &mut WorkerState, shard: ShardId) {
    match worker.replicas.shards.first_claim(shard) {
        None => {}
        Some(Claim::Local(job)) => worker.executor.jobs.runnable.push_back(*job),
        Some(Claim::Remote { worker: worker_id, job, shards }) => {
            let (worker_id, job, shards) = (*worker_id, *job, shards.clone());
            lend(worker, worker_id, job, &shards);
        }
    }
}

pub(crate) fn on_borrow(
    worker: &mut WorkerState,
    worker_id: WorkerId,
    job: JobId,
    shards: &[ShardId],
) {
    let claim = Claim::Remote { worker: worker_id, job, shards: shards.to_vec() };
    worker.replicas.shards.claim(shards, &claim);
    lend(worker, worker_id, job, shards);
}

/// Lends shards if all of them can leave now.
fn lend(worker: &mut WorkerState, worker_id: WorkerId, job: JobId, shards: &[ShardId]) {
    if let Some(shards) = worker.replicas.shards.lend(worker_id, job, shards) {
        worker.cx.turn.send(worker_id, Message::Lend { job, shards });
    }
}

pub(crate) fn on_lend(worker: &mut WorkerState, id: JobId, shards: Vec<LentShard>) {
    let ids = ShardList::from_iter(shards.iter().map(|it| it.keyspace.shard()));
    worker.replicas.shards.borrow(shards);
    ids.into_iter().for_each(|shard| await_earlier_frames(worker, shard));
    note_marker(worker);
    let job =
        worker.executor.jobs.by_id.get_mut(&id).expect("a job that borrows stays until it has run");
    job.need.pop_front();
    job.claimed = false;
    worker.executor.jobs.runnable.push_back(id);
}

pub(crate) fn on_return(worker: &mut WorkerState, from: WorkerId, shards: Vec<LentShard>) {
    let ids: Vec<ShardId> = shards.iter().map(|t| t.keyspace.shard()).collect();
    for release in worker.replicas.shards.take_back(shards) {
        release_waiter(worker, release);
    }
    note_marker(worker);
    note_late_flushes(worker);
    for &shard in &ids {
        await_earlier_frames(worker, shard);
        loader(worker).on_returned(shard, from);
        maintainer(worker).take_over_flush(shard);
        maintainer(worker).flush_if_due(shard);
    }
    ids.into_iter().for_each(|shard| pump(worker, shard));
}

/// The other worker that is home to all of `shards`, if there is one.
pub(crate) fn one_other_home(worker: &WorkerState, shards: &ShardList) -> Option<WorkerId> {
    let first = home(*shards.first()?, worker.cx.config.workers);
    let all = shards.iter().all(|&s| home(s, worker.cx.config.workers) == first);
    (all && first != worker.cx.id).then_some(first)
}

pub(crate) fn on_forward(worker: &mut WorkerState, worker_id: WorkerId, forwarded: Forwarded) {
    if forwarded.args.first() == ARCHIVE {
        return on_archive_forward(worker, worker_id, forwarded);
    }
    let Forwarded { conn, reply_id, args, proto, user } = forwarded;
    let slices = args.slices();
    let Some(command @ Command::Data(spec)) = worker.cx.commands.get(slices[0]) else { return };
    let mut shards = ShardList::new();
    shards_of(worker, spec, &slices, &mut shards);
    drop(slices);
    let origin = Origin::Remote { worker: worker_id, conn, reply_id };
    let job = Job {
        user,
        ..worker.executor.jobs.new_job(origin, proto, Work::Command { command, args }, &shards)
    };
    let is_free = shards.iter().all(|&shard| worker.replicas.shards.is_free(shard));
    if worker.executor.jobs.barriers.first_delayed(conn).is_some() {
        // Its values are loaded meanwhile.
        let _ = is_free && has_values(worker, &job);
        worker.executor.jobs.set_delayed(&job, true);
        worker.executor.jobs.by_id.insert(job.id, Job { state: State::Behind, ..job });
    } else if is_free {
        run(worker, job);
    } else {
        start(worker, job);
    }
}

/// A client of another worker left: its commands that still wait are dropped.
pub(crate) fn on_gone(worker: &mut WorkerState, from: WorkerId, gone: ConnId) {
    if worker.cx.topology.in_cluster() {
        forget_client(worker, from, gone);
    }
    let theirs: Vec<JobId> = worker
        .executor
        .jobs
        .by_id
        .values()
        .filter(|job| {
            matches!(job.origin, Origin::Remote { worker: worker_id, conn, .. }
                if (worker_id, conn) == (from, gone))
        })
        .map(|job| job.id)
        .collect();
    for job in theirs {
        cancel(worker, job);
    }
}
