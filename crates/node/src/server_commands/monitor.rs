//! MONITOR: streams the commands of this node's clients and their scripts.
//!
//! Every worker knows all monitors. The worker that receives a command formats the line and sends
//! it to the monitors' workers.

use crate::clients::conn::{Conn, SUBSCRIBER_BYTES_MAX};
use crate::clients::unread::cut_off;
use crate::notify::pubsub::write_message_to;
use crate::server_commands::ask::ask;
use crate::server_commands::{ServerSpec, command};
use crate::worker::WorkerState;
use quorate_data::command::flag;
use quorate_node_context::command::Command;
use quorate_protocol::ids::{ConnId, WorkerId};
use quorate_protocol::message::{Message, Question};
use std::fmt::Write as _;
use std::sync::Arc;

/// Approximate bytes of a MONITOR line.
/// At the bound: the remaining arguments are only counted.
const LINE_BYTES_MAX: usize = 64 << 10;

/// Bytes of an argument in a MONITOR line.
/// At the bound: the remaining bytes are only counted.
const ARG_BYTES_MAX: usize = 16 << 10;

pub(super) const MONITOR: ServerSpec =
    command("monitor", 1, flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE, monitor)
        .doc("", "Shows the commands that the clients of this node send.");

fn monitor(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    if conn.in_exec {
        return conn.error("ERR MONITOR isn't allowed for DENY BLOCKING client");
    }
    ask(worker, conn, &Question::Monitor { worker: worker.cx.id, conn: conn.id, on: true });
}

/// Registers or unregisters a monitor.
pub(super) fn set_monitor(worker: &mut WorkerState, worker_id: WorkerId, conn: ConnId, on: bool) {
    worker.sessions.clients.monitors.retain(|monitor| *monitor != (worker_id, conn));
    if on {
        worker.sessions.clients.monitors.push((worker_id, conn));
    }
}

/// Unregisters a client on all workers if it is a monitor.
pub(crate) fn end_monitor(worker: &mut WorkerState, conn: &mut Conn) {
    if std::mem::take(&mut conn.is_monitor) {
        set_monitor(worker, worker.cx.id, conn.id, false);
        worker.cx.turn.broadcast_question(
            &worker.cx.topology,
            &Question::Monitor { worker: worker.cx.id, conn: conn.id, on: false },
        );
    }
}

/// Sends a command to all monitors, unless it is an admin command.
#[cold]
pub(crate) fn show_command(
    worker: &mut WorkerState,
    database: u8,
    from: &str,
    command: Command,
    args: &[&[u8]],
) {
    if command.with_args(args).is(flag::ADMIN) {
        return;
    }
    let line = line(worker.cx.turn.now.wall_us, (database, from), args, command.secret_from(args));
    let line: Arc<[u8]> = line.into_bytes().into();
    for (worker_id, conn) in worker.sessions.clients.monitors.clone() {
        if worker_id == worker.cx.id {
            show_line(worker, conn, &line);
        } else {
            worker.cx.turn.send(worker_id, Message::Monitored { conn, line: Arc::clone(&line) });
        }
    }
}

/// Sends a line to a local monitor. A monitor does not see its own commands.
pub(crate) fn show_line(worker: &mut WorkerState, id: ConnId, line: &[u8]) {
    let Some(client) = worker.sessions.clients.connected.get_mut(&id) else { return };
    let conn = &mut client.conn;
    if !conn.is_monitor {
        return;
    }
    if conn.unsent + conn.output.len() > SUBSCRIBER_BYTES_MAX {
        return cut_off(worker, id, "that exceeds the limit for a MONITOR client");
    }
    write_message_to(conn, |out| out.extend_from_slice(line));
    worker.sessions.clients.activate(id);
}

/// `+1339518083.107412 [0 127.0.0.1:60866] "keys" "*"`
fn line(
    now_us: u64,
    (database, from): (u8, &str),
    args: &[&[u8]],
    secret_from: Option<usize>,
) -> String {
    let mut line = format!("+{}.{:06} [{database} {from}]", now_us / 1_000_000, now_us % 1_000_000);
    for (at, arg) in args.iter().enumerate() {
        if line.len() >= LINE_BYTES_MAX {
            let _ = write!(line, " ... ({} more arguments)", args.len() - at);
            break;
        }
        line.push(' ');
        if secret_from.is_some_and(|from| at >= from) {
            line.push_str("\"(redacted)\"");
            continue;
        }
        quote(&mut line, &arg[..arg.len().min(ARG_BYTES_MAX)]);
        if arg.len() > ARG_BYTES_MAX {
            let _ = write!(line, "... ({} more bytes)", arg.len() - ARG_BYTES_MAX);
        }
    }
    line.push_str("\r\n");
    line
}

/// Quotes an argument as Redis does, escaping all but printable ASCII.
fn quote(out: &mut String, text: &[u8]) {
    out.push('"');
    for &byte in text {
        match byte {
            b'\\' | b'"' => out.extend(['\\', char::from(byte)]),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            7 => out.push_str("\\a"),
            8 => out.push_str("\\b"),
            b' '..=b'~' => out.push(char::from(byte)),
            _ => drop(write!(out, "\\x{byte:02x}")),
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Node;

    #[test]
    fn a_monitor_sees_the_commands_of_all_workers_and_no_secrets() {
        let mut node = Node::new(2);
        let (monitor, a, b) = (node.client(), node.client(), node.client());
        node.check(monitor, "MONITOR", "+OK|");
        node.check(a, "SET k \"a b\\x00\"", "+OK|");
        let shown = "+1700000000.000000 [0 127.0.0.1:50002] \"SET\" \"k\" \"a b\\x00\"|";
        assert_eq!(node.text(monitor), shown);
        let script = "EVAL \"return redis.call('GET', KEYS[1])\" 1 nothing";
        node.check(a, script, "$-1|");
        let shown = node.text(monitor);
        assert!(shown.contains("[0 lua] \"GET\" \"nothing\"|"), "{shown}");
        node.run(b, "AUTH default secret");
        node.run(b, "HELLO 3 AUTH default secret");
        node.run(b, "CONFIG SET requirepass secret");
        node.run(b, "ACL SETUSER x >secret");
        let shown = node.text(monitor);
        assert!(shown.contains("\"AUTH\" \"(redacted)\" \"(redacted)\"|"), "{shown}");
        assert!(shown.contains("\"HELLO\" \"3\" \"(redacted)\""), "{shown}");
        assert!(!shown.contains("secret") && !shown.contains("CONFIG"), "{shown}");
        node.check(monitor, "RESET", "+RESET|");
        node.run(a, "PING");
        assert_eq!(node.text(monitor), "");
        assert!(
            node.workers.iter().all(|worker| worker.state.sessions.clients.monitors.is_empty())
        );
    }

    #[test]
    fn a_monitor_that_leaves_is_forgotten_and_one_that_does_not_read_is_closed() {
        let mut node = Node::new(2);
        let (a, b, client) = (node.client(), node.client(), node.client());
        node.check(a, "MONITOR", "+OK|");
        node.check(b, "MONITOR", "+OK|");
        node.disconnect(b);
        node.settle();
        assert!(
            node.workers.iter().all(|worker| worker.state.sessions.clients.monitors == [(0, a)])
        );
        let worker = node.worker_of(a);
        let backlog =
            quorate_protocol::event::Event::Backlog { conn: a, bytes: SUBSCRIBER_BYTES_MAX + 1 };
        node.turn(worker, vec![backlog]);
        node.run(client, "PING");
        assert!(node.is_closed(a));
        assert!(
            node.workers.iter().all(|worker| worker.state.sessions.clients.monitors.is_empty())
        );
    }

    #[test]
    fn a_line_has_a_bound() {
        let long = vec![b'x'; ARG_BYTES_MAX + 5];
        let shown = line(0, (0, "lua"), &[&long[..]; 50], None);
        assert!(shown.contains("... (5 more bytes)") && shown.len() < 2 * LINE_BYTES_MAX);
        assert!(shown.ends_with(" more arguments)\r\n"));
    }
}
