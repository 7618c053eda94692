//! What the executor tells the layers above it, and what it asks them.

use crate::executor::Executor;
use crate::jobs::{Blocked, Job};
use quorate_base::ShardId;
use quorate_cluster::{Change, ClusterMap};
use quorate_data::requests::RequestId;
use quorate_node_context::call::Done;
use quorate_node_context::command::{Command, ServerEntry};
use quorate_node_context::databases::Selected;
use quorate_node_context::rights::Denied;
use quorate_node_context::stack::{Layers, Stack};
use quorate_node_replica::host::{HasReplicas, ReplicaHost};
use quorate_protocol::calls::Caller;
use quorate_protocol::ids::{ConnId, JobId};
use quorate_protocol::message::UnnamedReads;
use quorate_protocol::peer::message::{Body, Refusal};
use quorate_protocol::request::{InternalRequest, PendingRequest, ReplyTo};
use quorate_resp::{ErrorReply, Proto};
use std::collections::BTreeSet;

/// Gives a function the context, the replicas and the executor. Such a function never calls upward.
pub trait HasExecutor: HasReplicas + Layers<Executor = Executor> {}

impl<L: HasReplicas + Layers<Executor = Executor>> HasExecutor for L {}

/// The layers above the executor. A call may execute commands, and so re-enter this layer.
pub trait ExecutorHost: HasExecutor + ReplicaHost {
    // --- the jobs of this worker's clients ---------------------------------------------------

    /// Whether a client's queued transaction has its data in memory. Requests the data otherwise.
    fn is_exec_loaded(worker: &mut Stack<Self>, conn: ConnId, shards: &[ShardId]) -> bool;

    /// Executes a client's job, which holds its shards. Returns what it waits for if it blocks.
    fn execute_job(worker: &mut Stack<Self>, conn: ConnId, job: &Job) -> Option<Blocked>;

    /// A client's job ends with an error, without having executed.
    fn on_job_refused(worker: &mut Stack<Self>, conn: ConnId, job: &Job, refusal: &[u8]);

    /// A client's blocked job has timed out or was interrupted.
    fn on_job_given_up(worker: &mut Stack<Self>, conn: ConnId, job: JobId, reply: &[u8]);

    /// Whether a client wants no invalidations for its own writes.
    fn uses_noloop(worker: &Stack<Self>, conn: ConnId) -> bool;

    // --- scripts and transactions ------------------------------------------------------------

    /// Executes a server command without a client, and returns its reply.
    fn run_server_command(
        worker: &mut Stack<Self>,
        spec: &'static ServerEntry,
        args: &[&[u8]],
        proto: Proto,
        selected: &mut Selected,
    ) -> Vec<u8>;

    /// Counts the clients of this node that would get the message of a `PUBLISH` or `SPUBLISH`.
    fn count_receivers(worker: &Stack<Self>, sharded: bool, args: &[&[u8]]) -> i64;

    /// Refuses a script's command on the keys of a byzantine space.
    fn check_script_call(
        worker: &Stack<Self>,
        database: u8,
        command: Command,
        args: &[&[u8]],
    ) -> Result<(), ErrorReply>;

    /// A script is about to execute a command.
    fn on_script_call(worker: &mut Stack<Self>, database: u8, command: Command, args: &[&[u8]]);

    /// A script has called a command that its user may not.
    fn on_script_denied(worker: &mut Stack<Self>, user: &[u8], selected: Selected, denied: &Denied);

    /// Whether any client in the cluster caches the keys that it reads.
    fn tracks_reads(worker: &Stack<Self>) -> bool;

    /// A script has read keys that it did not declare.
    fn on_unnamed_reads(worker: &mut Stack<Self>, reads: &UnnamedReads);

    // --- requests at a leader ----------------------------------------------------------------

    /// Returns the client that has sent a request, if it is connected to this node.
    fn caller_of(worker: &Stack<Self>, request: &PendingRequest) -> Option<Caller>;

    /// Whether an earlier request of the same connection was returned, so that this one must not execute.
    fn is_recalled(worker: &Stack<Self>, request: &PendingRequest) -> bool;

    /// Whether a request needs other shards, or follows one of its connection that does.
    fn needs_coordinator(worker: &mut Stack<Self>, request: &PendingRequest, body: &Body) -> bool;

    /// Passes a request to the shard's coordinator, with the undeclared keys that it is known to need.
    fn coordinate(
        worker: &mut Stack<Self>,
        request: PendingRequest,
        proto: Proto,
        body: Body,
        wanted: BTreeSet<Vec<u8>>,
    );

    /// Reports whether a transaction that the shard has coordinated is committed.
    fn report_decision(worker: &mut Stack<Self>, shard: ShardId, id: RequestId) -> Done;

    /// A replica wants to learn the leader's commit index, for bounded reads.
    fn on_probe(worker: &mut Stack<Self>, shard: ShardId, from: ReplyTo);

    /// Sends an answer, which is now safe, to the request's gateway.
    fn send_answer(worker: &mut Stack<Self>, shard: ShardId, to: ReplyTo, reply: Vec<u8>);

    /// Admits a request again that has waited for a migration.
    fn serve(
        worker: &mut Stack<Self>,
        request: PendingRequest,
        proto: Proto,
        body: Body,
    ) -> Result<(), Refusal>;

    /// Sends a migration's request to another shard.
    fn send_internal_request(
        worker: &mut Stack<Self>,
        shard: ShardId,
        internal: InternalRequest,
        body: Body,
    );

    // --- requests at the leader of the meta group --------------------------------------------

    /// Reads the cluster map with its uncommitted changes.
    fn read_map(worker: &mut Stack<Self>) -> Result<Option<ClusterMap>, ErrorReply>;

    /// Applies a change to the cluster map.
    fn change_map(worker: &mut Stack<Self>, meta: ShardId, change: &Change) -> Done;

    /// Explains the placement of the shard `of`.
    fn explain(worker: &mut Stack<Self>, meta: ShardId, of: ShardId) -> Done;
}
