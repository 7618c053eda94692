//! The jobs of this worker's clients: parks a client, and executes its command once the shards are there.

use crate::clients::lifecycle::put_back;
use crate::clients::sweep;
use crate::conn::{Conn, NEVER, Parked};
use crate::host::{HasSessions, SessionHost};
use crate::pipeline::{barriers, ordered};
use crate::sessions::Sessions;
use crate::transaction::{execute_queued, unwatch_all, watch_here};
use quorate_base::ShardId;
use quorate_data::Spec;
use quorate_data::commands::demand::Execution;
use quorate_data::keyspace::fetching::Wait;
use quorate_node_context::call::{Mode, keys_of, owned};
use quorate_node_context::command::{Command, ServerEntry};
use quorate_node_context::rights::{check_access_inside, refusal};
use quorate_node_context::stack::Stack;
use quorate_node_executor::databases::shards_wanted;
use quorate_node_executor::execute::{execute, note_server_call};
use quorate_node_executor::jobs::acquire::{execute_command, is_on_loan, set_aside, start};
use quorate_node_executor::jobs::blocked::{block_on_keys, take_all};
use quorate_node_executor::jobs::{Blocked, Job, Jobs, Work};
use quorate_node_executor::script::cache::Retry;
use quorate_node_executor::shard_list::ShardList;
use quorate_node_replica::handlers::loader;
use quorate_node_replica::repair::refuse_unserved;
use quorate_protocol::ids::{ConnId, JobId};
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};

/// Parks a client until `work` is done with all `shards`. They must not all be free: the job
/// would run at once, while the caller still holds its client.
pub(crate) fn park(
    worker: &mut Stack<impl HasSessions>,
    conn: &mut Conn,
    work: Work,
    shards: &[ShardId],
) {
    if let Some(refusal) = refuse_unserved(worker, shards) {
        return refuse_work(worker, conn, &work, &refusal);
    }
    let is_pipelined = matches!(work, Work::Command { .. }) && !conn.output.is_empty();
    let ahead =
        (is_pipelined && ordered::orders_all(&worker.sessions)).then_some(conn.selected.inside);
    let job = worker
        .executor
        .jobs
        .new_job(Origin::Local(conn.id), conn.proto, work, shards)
        .in_database(conn.selected)
        .with_database_ahead(ahead);
    conn.parked = Some(Parked::Job(job.id()));
    if barriers::raise_barrier(&mut worker.cx, conn) {
        // A borrowed shard could otherwise overtake a command that waits at its home.
        worker.executor.jobs.hold(job);
    } else {
        start(worker, job);
    }
}

/// Parks a client until the values that `work` needs are loaded.
pub(crate) fn park_aside(
    worker: &mut Stack<impl HasSessions>,
    conn: &mut Conn,
    work: Work,
    shards: &[ShardId],
) {
    let job = worker.executor.jobs.new_job(Origin::Local(conn.id), conn.proto, work, shards);
    conn.parked = Some(Parked::Job(job.id()));
    set_aside(worker, job.in_database(conn.selected));
}

/// Whether a client's command may use these shards at once.
#[inline]
pub(crate) fn may_use(worker: &Stack<impl HasSessions>, conn: &Conn, shards: &[ShardId]) -> bool {
    // The client's forwarded commands may be waiting for the shards of the loan.
    let may_borrow = || conn.in_flight.workers(conn.output.owed()).is_empty();
    shards.iter().all(|&shard| {
        worker.replicas.shards.is_free(shard) || is_on_loan(worker, shard) && may_borrow()
    })
}

/// Replies with an error instead of doing `work`.
pub(crate) fn refuse_work(
    worker: &mut Stack<impl HasSessions>,
    conn: &mut Conn,
    work: &Work,
    refusal: &[u8],
) {
    worker.cx.metrics.count_error(refusal.strip_prefix(b"-").unwrap_or(refusal));
    if matches!(work, Work::Exec) {
        conn.end_multi();
        unwatch_all(worker, conn);
    }
    conn.reply().raw(refusal);
}

/// Executes a command all of whose shards are free.
#[inline]
pub(crate) fn execute_now(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    spec: &'static Spec,
    args: &[&[u8]],
    shards: &ShardList,
) {
    let proto = conn.proto;
    let mode = Mode { may_miss: true, ..Mode::default() };
    let outcome = execute(worker, &mut conn.output, proto, spec, args, shards, mode);
    if let Some(retry) = worker.executor.scripts.take_retry() {
        let work = Work::Command { command: Command::Data(spec), args: Args::new(args) };
        return match retry {
            Retry::WhenLoaded => park_aside(worker, conn, work, shards),
            Retry::WithAllShards => {
                let all = shards_wanted(worker, args);
                park(worker, conn, work, &all);
            }
        };
    }
    if let Some(block) = outcome {
        let keys = keys_of(spec, args);
        let work = Work::Command { command: Command::Data(spec), args: owned(args, &block) };
        let job = worker.executor.jobs.new_job(Origin::Local(conn.id), conn.proto, work, shards);
        conn.parked = Some(Parked::Job(job.id()));
        block_on_keys(worker, job, keys, &block);
    }
}

/// Returns whether a transaction has its data in memory, and otherwise requests it.
pub(crate) fn is_exec_loaded(
    worker: &mut Stack<impl HasSessions>,
    conn: &Conn,
    shards: &[ShardId],
) -> bool {
    if worker.replicas.shards.are_resident(shards)
        && !worker.replicas.maintenance.loading.awaits_memory()
    {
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

/// Whether a client waits for something else than a free shard or the disk.
pub fn is_blocked(jobs: &Jobs, conn: &Conn) -> bool {
    match conn.parked {
        Some(Parked::Job(job)) => jobs.is_blocked(job),
        Some(Parked::Reply(_) | Parked::Soon(_) | Parked::Paused) => true,
        Some(Parked::Full | Parked::Yielded | Parked::Closing) | None => false,
    }
}

/// Executes a client's job, which holds its shards. Returns what it waits for if it blocks.
pub fn execute_job(worker: &mut Stack<impl SessionHost>, id: ConnId, job: &Job) -> Option<Blocked> {
    let mut client = worker.sessions.clients.connected.remove(&id)?;
    let (conn, mut blocked) = (&mut client.conn, None);
    match job.work() {
        // The rules may have changed while the command waited for its shards.
        Work::Command { command, args }
            if let Err(denied) = check_access_inside(&conn.access, *command, args) =>
        {
            conn.error(&refusal(&conn.user, &denied));
        }
        Work::Exec => execute_queued(worker, conn, job.shards()),
        Work::Watch(keys) => watch_here(worker, conn, &keys.slices()),
        _ => blocked = execute_command(worker, job, &mut conn.output),
    }
    if blocked.is_none() && !worker.executor.scripts.needs_retry() {
        worker.sessions.clients.unpark(conn, job.id());
    }
    put_back(worker, client);
    blocked
}

/// Ends a client's job with an error reply.
pub fn refuse_job(worker: &mut Stack<impl HasSessions>, id: ConnId, job: &Job, refusal: &[u8]) {
    let Some(mut client) = worker.sessions.clients.connected.remove(&id) else { return };
    refuse_work(worker, &mut client.conn, job.work(), refusal);
    worker.sessions.clients.unpark(&mut client.conn, job.id());
    put_back(worker, client);
}

/// Ends a client's blocked job with `reply`, unless the client has left.
pub fn end_blocked_job(sessions: &mut Sessions, id: ConnId, job: JobId, reply: &[u8]) {
    let clients = &mut sessions.clients;
    let Some(client) = clients.connected.get_mut(&id) else { return };
    if client.conn.cutoff.is_some() {
        client.conn.parked = Some(Parked::Closing);
    } else {
        client.conn.reply().raw(reply);
    }
    clients.resumed.extend(client.conn.end_job(job).then_some(id));
    clients.activate(id);
}

/// Like [`is_exec_loaded`], for a client that is parked.
pub fn is_parked_exec_loaded(
    worker: &mut Stack<impl HasSessions>,
    id: ConnId,
    shards: &[ShardId],
) -> bool {
    let Some(client) = worker.sessions.clients.connected.remove(&id) else { return true };
    let is_loaded = is_exec_loaded(worker, &client.conn, shards);
    put_back(worker, client);
    is_loaded
}

/// Executes a server command and records it in the statistics.
pub(crate) fn run_server_command<H: SessionHost>(
    worker: &mut Stack<H>,
    conn: &mut Conn,
    spec: &'static ServerEntry,
    args: &[&[u8]],
) {
    let start = conn.output.mark();
    H::run_command(worker, conn, spec, args);
    let reply = conn.output.buffer().get(start..).unwrap_or_default();
    note_server_call(&mut worker.cx, conn.id, spec, args, reply);
}

/// Has each blocked command restarted by its client's worker. Watched keys count as changed.
pub fn restart_waits(worker: &mut Stack<impl HasSessions>) {
    // The last one resumes first.
    for (job, origin) in take_all(worker).into_iter().rev() {
        match origin {
            Origin::Local(id) => {
                if let Some(client) = worker.sessions.clients.connected.get_mut(&id)
                    && client.conn.end_job(job)
                {
                    sweep::restart(&mut client.conn);
                    worker.sessions.clients.resumed.push(id);
                }
            }
            Origin::Remote { .. } => {
                worker.cx.turn.replies.push((origin, replies::error(replies::RESTART)));
            }
            _ => {}
        }
    }
    for client in worker.sessions.clients.connected.values_mut() {
        client.conn.watched.iter_mut().for_each(|watched| watched.token = NEVER);
    }
}
