//! `CLIENT UNBLOCK`, at the worker of the blocked client.
//!
//! The command is interrupted as for a restart (`sweep.rs`), wherever it waits, and its client gets the
//! cancellation's reply instead of the restart. So only this worker decides whether a client was
//! unblocked, and a late interruption cannot end a later command.

use crate::clients::sweep;
use crate::conn::Conn;
use crate::host::SessionHost;
use crate::wait::handler::end_wait;
use quorate_node_context::stack::Stack;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::Unblock;
use quorate_protocol::peer::message::Cancel;
use quorate_protocol::replies;

/// A client's last `CLIENT UNBLOCK`.
#[derive(Debug, Default)]
pub(crate) struct Unblocking {
    id: (WorkerId, u64),
    /// The number of the blocking command among the client's commands.
    command: u64,
    /// How to answer that command, until it is answered.
    how: Option<Cancel>,
    /// The command was interrupted before it got an element or timed out.
    was_in_time: bool,
}

impl Unblocking {
    /// Whether the command with this number is to be unblocked.
    pub(crate) fn is_wanted(&self, command: u64) -> bool {
        self.command == command && self.how.is_some()
    }

    pub(crate) fn on_restart(&mut self, command: u64) {
        self.was_in_time |= self.is_wanted(command);
    }

    pub(crate) fn has_ended(&self, command: u64) -> bool {
        self.command == command && self.was_in_time
    }
}

/// Begins to unblock a client. Returns false if it is not blocked, or not at this worker.
pub fn begin(worker: &mut Stack<impl SessionHost>, Unblock { client, how, id }: Unblock) -> bool {
    let Some(conn) = worker.sessions.clients.connected.get_mut(&client).map(|it| &mut it.conn)
    else {
        return false;
    };
    let is_pending = conn.is_blocking() && conn.unblocking.is_wanted(conn.commands);
    if conn.unblocking.id == id {
        return is_pending || conn.unblocking.was_in_time;
    } else if is_pending {
        return false;
    }
    let (command, is_blocking) = (conn.commands, conn.is_blocking());
    if is_blocking {
        conn.unblocking = Unblocking { id, command, how: Some(how), was_in_time: false };
        sweep::interrupt_soon(worker, client);
    } else if worker.sessions.waits.has_client(client) {
        conn.unblocking = Unblocking { id, command, how: None, was_in_time: true };
        end_wait(worker, client, how);
    } else {
        return false;
    }
    true
}

/// Returns the number of the command that `unblock` ends.
pub fn command_of(conn: &Conn, unblock: Unblock) -> u64 {
    if conn.unblocking.id == unblock.id { conn.unblocking.command } else { conn.commands }
}

/// Answers a command that awaits its restart, if its client was unblocked.
#[inline]
pub(crate) fn answer_held(conn: &mut Conn) {
    if conn.held.is_some()
        && conn.unblocking.has_ended(conn.commands)
        && let Some(how) = conn.unblocking.how.take()
    {
        let reply = replies::cancelled(how, conn.proto);
        conn.held = None;
        conn.reply().raw(&reply);
    }
}
