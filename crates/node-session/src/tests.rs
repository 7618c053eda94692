//! The layer and those below it, under a host that only records its calls.

use crate::clients::input::on_received;
use crate::clients::lifecycle::on_connected;
use crate::clients::replies::send_replies;
use crate::sessions::Sessions;
use quorate_node_context::stack::Stack;
use quorate_node_context::testing::{Calls, Recorder};
use quorate_node_control::control::Control;
use quorate_node_executor::executor::Executor;
use quorate_node_replica::replicas::Replicas;
use quorate_node_replica::standalone::propose_changes;
use quorate_node_replica::testing::{data_commands, start, sync};
use quorate_node_router::router::Router;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::ConnId;

type Worker = Stack<Recorder<Replicas, Executor, Router, Control, Sessions>>;

const CLIENT: ConnId = ConnId(1);

/// Returns the replies that may be sent now.
fn replies(worker: &mut Worker) -> String {
    worker.sessions.clients.activate(CLIENT);
    send_replies(worker, 0);
    worker.sessions.check_invariants();
    let sent =
        worker.cx.turn.effects.extract_if(.., |effect| matches!(effect, Effect::Send { .. }));
    let bytes =
        sent.flat_map(
            |effect| if let Effect::Send { bytes, .. } = effect { bytes } else { Vec::new() },
        );
    String::from_utf8(bytes.collect()).unwrap()
}

#[test]
fn the_replies_of_a_pipeline_keep_their_order_and_wait_for_its_first_write() {
    let (cx, replicas) = start(None, &[0], data_commands());
    let worker = &mut Stack {
        replicas,
        executor: Executor::default(),
        router: Router::default(),
        control: Control::new(&cx),
        sessions: Sessions::new(&cx),
        admin: Calls::default(),
        cx,
    };
    sync(worker);
    worker.cx.turn.number += 1;
    on_connected(worker, CLIENT, "127.0.0.1:1".into(), "127.0.0.1:6379".into());
    on_received(worker, CLIENT, b"GET n\r\nINCR n\r\nGET n\r\nIN");
    on_received(worker, CLIENT, b"CR n\r\n");
    propose_changes(worker);
    assert_eq!(replies(worker), "$-1\r\n");
    sync(worker);
    assert_eq!(replies(worker), ":1\r\n$1\r\n1\r\n:2\r\n");
}
