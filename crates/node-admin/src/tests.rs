//! The layer with all below it. Nothing is above it, so the hosts are the real ones.

use crate::commands::ask::on_answer;
use crate::commands::table;
use crate::layers::assemble;
use quorate_node_replica::standalone::propose_changes;
use quorate_node_replica::testing::{start, sync};
use quorate_node_session::clients::input::on_received;
use quorate_node_session::clients::lifecycle::on_connected;
use quorate_node_session::clients::replies::send_replies;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::Answer;

#[test]
fn info_reports_the_state_of_the_layers_below() {
    let (cx, replicas) = start(None, &[0], table::commands());
    let worker = &mut assemble(cx, replicas);
    worker.cx.turn.number += 1;
    on_connected(worker, ConnId(1), "127.0.0.1:1".into(), "127.0.0.1:6379".into());
    on_received(worker, ConnId(1), b"MSET a 1 b 2\r\nINFO clients keyspace\r\n");
    let Some(Effect::Observe { job }) = worker.cx.turn.effects.pop() else {
        panic!("INFO does not ask the runtime")
    };
    on_answer(worker, job, Answer::RuntimeFacts(Box::default()));
    propose_changes(worker);
    sync(worker);
    send_replies(worker, 0);
    worker.admin.check_invariants();
    let sent = worker.cx.turn.effects.iter().filter_map(|effect| match effect {
        Effect::Send { bytes, .. } => Some(String::from_utf8_lossy(bytes)),
        _ => None,
    });
    let text = String::from_iter(sent);
    assert!(text.contains("connected_clients:1\r\n") && text.contains("db0:keys=2,"), "{text}");
}
