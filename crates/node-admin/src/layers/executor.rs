//! Passes the executor's events and questions to the layers above it.

use crate::commands::table;
use crate::layers::{AllLayers, WorkerState};
use quorate_base::{Index, ShardId};
use quorate_cluster::{Change, ClusterMap};
use quorate_data::requests::RequestId;
use quorate_node_context::call::Done;
use quorate_node_context::command::{Command, ServerEntry};
use quorate_node_context::databases::Selected;
use quorate_node_context::rights::Denied;
use quorate_node_control::handlers::membership;
use quorate_node_control::scheduler::reply_explanation;
use quorate_node_executor::host::ExecutorHost;
use quorate_node_executor::jobs::{Blocked, Job};
use quorate_node_router::handlers::stale_reader;
use quorate_node_router::rerouting::send_internal_request;
use quorate_node_router::transactions::recovery;
use quorate_node_router::{admission, coordinator};
use quorate_node_session::conn::Conn;
use quorate_node_session::dispatch::jobs;
use quorate_node_session::notify::pubsub;
use quorate_node_session::notify::tracking::handler::report_unnamed_reads;
use quorate_node_session::users::denials::log_denied;
use quorate_protocol::calls::Caller;
use quorate_protocol::ids::{ConnId, JobId};
use quorate_protocol::message::UnnamedReads;
use quorate_protocol::peer::message::{Body, Refusal};
use quorate_protocol::request::{InternalRequest, PendingRequest, ReplyTo};
use quorate_resp::{ErrorReply, Proto};
use std::collections::BTreeSet;

impl ExecutorHost for AllLayers {
    fn is_exec_loaded(worker: &mut WorkerState, conn: ConnId, shards: &[ShardId]) -> bool {
        jobs::is_parked_exec_loaded(worker, conn, shards)
    }

    fn execute_job(worker: &mut WorkerState, conn: ConnId, job: &Job) -> Option<Blocked> {
        jobs::execute_job(worker, conn, job)
    }

    fn on_job_refused(worker: &mut WorkerState, conn: ConnId, job: &Job, refusal: &[u8]) {
        jobs::refuse_job(worker, conn, job, refusal);
    }

    fn on_job_given_up(worker: &mut WorkerState, conn: ConnId, job: JobId, reply: &[u8]) {
        jobs::end_blocked_job(&mut worker.sessions, conn, job, reply);
    }

    fn uses_noloop(worker: &WorkerState, conn: ConnId) -> bool {
        worker.sessions.notifications.tracking.uses_noloop(conn)
    }

    fn run_server_command(
        worker: &mut WorkerState,
        spec: &'static ServerEntry,
        args: &[&[u8]],
        proto: Proto,
        selected: &mut Selected,
    ) -> Vec<u8> {
        let mut conn = Conn::detached(worker.cx.turn.now.mono, *selected, proto);
        table::run(worker, &mut conn, spec, args);
        *selected = conn.selected;
        conn.output.take(|_| Index::MAX)
    }

    fn count_receivers(worker: &WorkerState, sharded: bool, args: &[&[u8]]) -> i64 {
        pubsub::count_receivers(&worker.sessions, sharded, args)
    }

    fn check_script_call(
        worker: &WorkerState,
        database: u8,
        command: Command,
        args: &[&[u8]],
    ) -> Result<(), ErrorReply> {
        worker.sessions.clients.byzantine.check_script(database, command, args)
    }

    fn on_script_call(worker: &mut WorkerState, database: u8, command: Command, args: &[&[u8]]) {
        crate::commands::monitor::show_script_call(worker, database, command, args);
    }

    fn on_script_denied(
        worker: &mut WorkerState,
        user: &[u8],
        selected: Selected,
        denied: &Denied,
    ) {
        let mut conn = Conn::detached(worker.cx.turn.now.mono, selected, Proto::Resp2);
        conn.user = user.to_vec();
        log_denied(worker, &conn, "lua", denied);
    }

    fn tracks_reads(worker: &WorkerState) -> bool {
        worker.sessions.notifications.tracking.has_listeners()
    }

    fn on_unnamed_reads(worker: &mut WorkerState, reads: &UnnamedReads) {
        report_unnamed_reads(worker, reads);
    }

    fn caller_of(worker: &WorkerState, request: &PendingRequest) -> Option<Caller> {
        admission::caller_of(worker, request)
    }

    fn is_recalled(worker: &WorkerState, request: &PendingRequest) -> bool {
        admission::is_recalled(worker, request)
    }

    fn needs_coordinator(worker: &mut WorkerState, request: &PendingRequest, body: &Body) -> bool {
        admission::needs_coordinator(worker, request, body)
    }

    fn coordinate(
        worker: &mut WorkerState,
        request: PendingRequest,
        proto: Proto,
        body: Body,
        wanted: BTreeSet<Vec<u8>>,
    ) {
        coordinator::enqueue(worker, request, proto, body, wanted);
    }

    fn report_decision(worker: &mut WorkerState, shard: ShardId, id: RequestId) -> Done {
        recovery::report_decision(worker, shard, id)
    }

    fn on_probe(worker: &mut WorkerState, shard: ShardId, from: ReplyTo) {
        stale_reader(worker).subscribe(shard, from);
    }

    fn send_answer(worker: &mut WorkerState, shard: ShardId, to: ReplyTo, reply: Vec<u8>) {
        admission::answer_gateway(worker, shard, to, reply);
    }

    fn serve(
        worker: &mut WorkerState,
        request: PendingRequest,
        proto: Proto,
        body: Body,
    ) -> Result<(), Refusal> {
        admission::serve(worker, request, proto, body)
    }

    fn send_internal_request(
        worker: &mut WorkerState,
        shard: ShardId,
        internal: InternalRequest,
        body: Body,
    ) {
        send_internal_request(worker, shard, internal, body);
    }

    fn read_map(worker: &mut WorkerState) -> Result<Option<ClusterMap>, ErrorReply> {
        membership(worker).read_map()
    }

    fn change_map(worker: &mut WorkerState, meta: ShardId, change: &Change) -> Done {
        membership(worker).change_map(meta, change)
    }

    fn explain(worker: &mut WorkerState, meta: ShardId, of: ShardId) -> Done {
        reply_explanation(worker, meta, of)
    }
}
