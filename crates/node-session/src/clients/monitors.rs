//! Shows commands to the clients that have sent `MONITOR`.

use crate::clients::buffers::cut_off;
use crate::conn::{Conn, SUBSCRIBER_BYTES_MAX};
use crate::host::{HasSessions, SessionHost};
use crate::notify::pubsub::write_message_to;
use quorate_data::command::flag;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_protocol::ids::{ConnId, WorkerId};
use quorate_protocol::message::{Message, Question};
use std::fmt::Write as _;
use std::sync::Arc;

/// Approximate bytes of a MONITOR line.
/// At the bound: the remaining arguments are only counted.
pub(crate) const LINE_BYTES_MAX: usize = 64 << 10;

/// Bytes of an argument in a MONITOR line.
/// At the bound: the remaining bytes are only counted.
pub(crate) const ARG_BYTES_MAX: usize = 16 << 10;

/// Registers or unregisters a monitor.
pub fn set_monitor(
    worker: &mut Stack<impl HasSessions>,
    worker_id: WorkerId,
    conn: ConnId,
    on: bool,
) {
    worker.sessions.clients.monitors.retain(|monitor| *monitor != (worker_id, conn));
    if on {
        worker.sessions.clients.monitors.push((worker_id, conn));
    }
    crate::introduction::send_to_all(worker);
}

/// Unregisters a client on all workers if it is a monitor.
pub fn end_monitor(worker: &mut Stack<impl HasSessions>, conn: &mut Conn) {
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
pub fn show_command(
    worker: &mut Stack<impl SessionHost>,
    database: u8,
    from: &str,
    command: Command,
    args: &[&[u8]],
) {
    if command.with_args(args).is(flag::ADMIN) {
        return;
    }
    let line = line(worker.cx.turn.now.wall_us, (database, from), args, command.secret_from(args));
    show_to_all(worker, line.as_bytes());
}

/// Sends a line to all monitors of this node.
pub fn show_to_all(worker: &mut Stack<impl SessionHost>, line: &[u8]) {
    let line: Arc<[u8]> = line.into();
    for (worker_id, conn) in worker.sessions.clients.monitors.clone() {
        if worker_id == worker.cx.id {
            show_line(worker, conn, &line);
        } else {
            worker.cx.turn.send(worker_id, Message::Monitored { conn, line: Arc::clone(&line) });
        }
    }
}

/// Sends a line to a local monitor. A monitor does not see its own commands.
pub fn show_line(worker: &mut Stack<impl SessionHost>, id: ConnId, line: &[u8]) {
    let Some(client) = worker.sessions.clients.connected.get_mut(&id) else { return };
    let conn = &mut client.conn;
    if !conn.is_monitor {
        return;
    }
    if conn.unsent + conn.output.len() > SUBSCRIBER_BYTES_MAX {
        return cut_off(worker, id, "that exceeds the limit for a MONITOR client");
    }
    write_message_to(conn, &[], |out| out.extend_from_slice(line));
    worker.sessions.clients.activate(id);
}

/// `+1339518083.107412 [0 127.0.0.1:60866] "keys" "*"`
pub fn line(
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
pub(crate) fn quote(out: &mut String, text: &[u8]) {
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

    #[test]
    fn a_line_has_a_bound() {
        let long = vec![b'x'; ARG_BYTES_MAX + 5];
        let shown = line(0, (0, "lua"), &[&long[..]; 50], None);
        assert!(shown.contains("... (5 more bytes)") && shown.len() < 2 * LINE_BYTES_MAX);
        assert!(shown.ends_with(" more arguments)\r\n"));
    }
}
