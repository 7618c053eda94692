//! MONITOR: streams the commands of this node's clients and their scripts.
//!
//! Every worker knows all monitors. The worker that receives a command formats the line and sends
//! it to the monitors' workers.

use crate::commands::ask::ask;
use crate::commands::{ServerSpec, command};
use crate::layers::WorkerState;
use quorate_data::command::flag;
use quorate_node_context::command::Command;
use quorate_node_session::clients::monitors;
use quorate_node_session::conn::Conn;
use quorate_protocol::calls::Caller;
use quorate_protocol::message::Question;
use quorate_protocol::peer::inquiry::MONITORED;

pub(crate) const MONITOR: ServerSpec =
    command("monitor", 1, flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE, monitor)
        .doc("", "Shows the commands that the clients of this node send.");

pub(crate) fn monitor(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    if conn.in_exec {
        return conn.error("ERR MONITOR isn't allowed for DENY BLOCKING client");
    }
    ask(worker, conn, &Question::Monitor { worker: worker.cx.id, conn: conn.id, on: true });
}

/// Shows a script's command to the monitors at its client's node.
#[inline]
pub(crate) fn show_script_call(
    worker: &mut WorkerState,
    database: u8,
    command: Command,
    args: &[&[u8]],
) {
    if let Some(Caller::Node(node, ..)) = worker.cx.metrics.calls.caller {
        if worker.cx.links.process(node).is_some_and(|it| it.has_monitors) {
            let line = monitors::line(
                worker.cx.turn.now.wall_us,
                (database, "lua"),
                args,
                command.secret_from(args),
            );
            crate::inquiries::ask(&mut worker.cx, node, 0, &[MONITORED, line.as_bytes()]);
        }
    } else if !worker.sessions.clients.monitors.is_empty() {
        monitors::show_command(worker, database, "lua", command, args);
    }
}
