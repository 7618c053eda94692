//! MONITOR: streams the commands of this node's clients and their scripts.
//!
//! Every worker knows all monitors. The worker that receives a command formats the line and sends
//! it to the monitors' workers.

use crate::commands::ask::ask;
use crate::commands::{ServerSpec, command};
use crate::layers::WorkerState;
use quorate_data::command::flag;
use quorate_node_session::conn::Conn;
use quorate_protocol::message::Question;

pub(crate) const MONITOR: ServerSpec =
    command("monitor", 1, flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE, monitor)
        .doc("", "Shows the commands that the clients of this node send.");

pub(crate) fn monitor(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    if conn.in_exec {
        return conn.error("ERR MONITOR isn't allowed for DENY BLOCKING client");
    }
    ask(worker, conn, &Question::Monitor { worker: worker.cx.id, conn: conn.id, on: true });
}
