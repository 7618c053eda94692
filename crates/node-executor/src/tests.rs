//! The layer and those below it, under a host that only records its calls.

use crate::executor::Executor;
use crate::leader::{answer_repeated, carry_out_request, release_answers};
use quorate_cluster::config::Cluster;
use quorate_data::requests::RequestId;
use quorate_node_context::stack::Stack;
use quorate_node_context::testing::{Calls, Recorder};
use quorate_node_replica::log_outputs::ask_for_reads;
use quorate_node_replica::replicas::Replicas;
use quorate_node_replica::testing::{data_commands, elect, end_turn, start, sync};
use quorate_protocol::peer::message::{Body, Refusal};
use quorate_protocol::request::{Args, PendingRequest, ReplyTo};
use quorate_resp::Proto;

type Worker = Stack<Recorder<Replicas, Executor>>;

const SESSION: u64 = 7;

fn request(id: Option<RequestId>) -> PendingRequest {
    PendingRequest {
        shard: 0,
        reply_to: ReplyTo::Here(1),
        name: id.map(|id| (id, 0)),
        author: None,
        authority: 0,
        swaps_known: 0,
        sequence: None,
        on_behalf_of: None,
        unchanged_since: None,
        is_confirmed: false,
        cancelled: None,
    }
}

/// Sends `INCR n` with a request id, as a gateway does for a write.
fn increment(worker: &mut Worker, number: u64) -> Result<(), Refusal> {
    let id = RequestId { session: SESSION, number };
    let body = Body::Command(Args::new(&[b"INCR", b"n"]));
    if !answer_repeated(worker, request(Some(id)), id, &body)? {
        carry_out_request(worker, request(Some(id)), Proto::Resp2, body);
    }
    Ok(())
}

/// Commits the turn, and returns the answers that this releases.
fn commit(worker: &mut Worker) -> Vec<Vec<u8>> {
    ask_for_reads(worker, 0);
    end_turn(worker);
    sync(worker);
    release_answers(worker, 0);
    worker.executor.check_invariants();
    worker.admin.take_answers()
}

#[test]
fn a_repeated_request_gets_its_first_reply_and_executes_once() {
    let cluster = Cluster { node: 1, nodes: vec![1], map: None };
    let (cx, replicas) = start(Some(cluster), &[0], data_commands());
    let worker = &mut Stack {
        replicas,
        executor: Executor::default(),
        router: (),
        control: (),
        sessions: (),
        admin: Calls::default(),
        cx,
    };
    elect(worker);
    assert_eq!(increment(worker, 1), Err(Refusal::NoSession));
    carry_out_request(worker, request(None), Proto::Resp2, Body::Open(SESSION));
    assert_eq!(commit(worker), [b"+OK\r\n"]);

    increment(worker, 1).unwrap();
    increment(worker, 1).unwrap();
    assert!(worker.admin.take_answers().is_empty(), "a reply precedes its commit");
    assert_eq!(commit(worker), [b":1\r\n", b":1\r\n"]);
    increment(worker, 2).unwrap();
    assert_eq!(commit(worker), [b":2\r\n"]);
}
