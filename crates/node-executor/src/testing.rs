//! The recording host of this layer, for its tests and those of the layers above.

use crate::executor::Executor;
use crate::host::ExecutorHost;
use crate::jobs::{Blocked, Job};
use quorate_base::ShardId;
use quorate_cluster::{Change, ClusterMap};
use quorate_data::requests::RequestId;
use quorate_node_context::call::Done;
use quorate_node_context::command::{Command, ServerEntry};
use quorate_node_context::databases::Selected;
use quorate_node_context::record_calls;
use quorate_node_context::rights::Denied;
use quorate_node_context::stack::Stack;
use quorate_node_context::testing::Recorder;
use quorate_node_replica::replicas::Replicas;
use quorate_protocol::calls::Caller;
use quorate_protocol::ids::{ConnId, JobId};
use quorate_protocol::message::UnnamedReads;
use quorate_protocol::peer::message::{Body, Refusal};
use quorate_protocol::request::{InternalRequest, PendingRequest, ReplyTo};
use quorate_resp::{ErrorReply, Proto};
use std::collections::BTreeSet;

impl<Ro, C, S> ExecutorHost for Recorder<Replicas, Executor, Ro, C, S> {
    record_calls! {
        questions {
            uses_noloop(ConnId) -> bool = false;
            count_receivers(bool, &[&[u8]]) -> i64 = 0;
            check_script_call(u8, Command, &[&[u8]]) -> Result<(), ErrorReply> = Ok(());
            tracks_reads() -> bool = false;
            caller_of(&PendingRequest) -> Option<Caller> = None;
            is_recalled(&PendingRequest) -> bool = false;
        }
        events {
            is_exec_loaded(ConnId, &[ShardId]) -> bool = false;
            execute_job(ConnId, &Job) -> Option<Blocked> = None;
            on_job_refused(ConnId, &Job, &[u8]);
            on_job_given_up(ConnId, JobId, &[u8]);
            run_server_command(&'static ServerEntry, &[&[u8]], Proto, &mut Selected) -> Vec<u8> = Vec::new();
            on_script_call(u8, Command, &[&[u8]]);
            on_script_denied(&[u8], Selected, &Denied);
            on_unnamed_reads(&UnnamedReads);
            needs_coordinator(&PendingRequest, &Body) -> bool = false;
            coordinate(PendingRequest, Proto, Body, BTreeSet<Vec<u8>>);
            report_decision(ShardId, RequestId) -> Done = Done::default();
            on_probe(ShardId, ReplyTo);
            serve(PendingRequest, Proto, Body) -> Result<(), Refusal> = Ok(());
            send_internal_request(ShardId, InternalRequest, Body);
            read_map() -> Result<Option<ClusterMap>, ErrorReply> = Ok(None);
            change_map(ShardId, &Change) -> Done = Done::default();
            explain(ShardId, ShardId) -> Done = Done::default();
        }
    }

    fn send_answer(worker: &mut Stack<Self>, _: ShardId, _: ReplyTo, reply: Vec<u8>) {
        worker.admin.note_answer(reply);
    }
}
