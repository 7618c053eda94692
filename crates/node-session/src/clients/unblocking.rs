//! `CLIENT UNBLOCK`, at the worker of the blocked client.
//!
//! The command is interrupted as for a restart (`sweep.rs`), wherever it waits, and its client gets the
//! cancellation's reply instead of the restart. So only this worker decides whether a client was
//! unblocked, and a late interruption cannot end a later command. The outcome is a question of its own,
//! since a transaction cannot wait for it.

use crate::clients::sweep;
use crate::conn::Conn;
use crate::host::SessionHost;
use crate::wait::handler::end_wait;
use quorate_base::Millis;
use quorate_node_context::stack::Stack;
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::UnblockId;
use quorate_protocol::peer::message::Cancel;
use quorate_protocol::replies;
use std::collections::BTreeMap;

/// How long an unblocked command may take to end, and its outcome is kept; more than a request waits for its leader.
/// At the bound: `CLIENT UNBLOCK` replies 0.
pub const UNBLOCK_MS: Millis = 30_000;

/// A `CLIENT UNBLOCK` that has found its client blocked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unblocking {
    id: UnblockId,
    /// The number of the blocking command among the client's commands.
    command: u64,
    how: Cancel,
}

/// The `CLIENT UNBLOCK`s that have ended a command, until their outcome is asked for or expires.
#[derive(Debug, Default)]
pub(crate) struct Successes(BTreeMap<UnblockId, Millis>);

impl Successes {
    fn add(&mut self, id: UnblockId, now: Millis) {
        if self.0.len().is_power_of_two() {
            self.0.retain(|_, until| now < *until);
        }
        self.0.insert(id, now + UNBLOCK_MS);
    }

    pub(crate) fn take(&mut self, id: UnblockId) -> bool {
        self.0.remove(&id).is_some()
    }
}

impl Conn {
    /// Returns the `CLIENT UNBLOCK` that is ending the current command.
    pub(crate) fn pending_unblock(&self) -> Option<UnblockId> {
        let current = self.unblocking.filter(|it| it.command == self.commands)?;
        (self.is_blocking() || self.held.is_some()).then_some(current.id)
    }
}

/// Begins to unblock a client of this worker, if it is blocked.
pub fn begin(worker: &mut Stack<impl SessionHost>, client: ConnId, id: UnblockId, how: Cancel) {
    let Some(conn) = worker.sessions.clients.connected.get_mut(&client).map(|it| &mut it.conn)
    else {
        return;
    };
    if conn.is_blocking() && conn.pending_unblock().is_none() {
        conn.unblocking = Some(Unblocking { id, command: conn.commands, how });
        sweep::interrupt_soon(worker, client);
    } else if end_wait(worker, client, how) {
        worker.sessions.clients.unblocked.add(id, worker.cx.turn.now.mono);
    }
}

/// Answers a command that awaits its restart, if its client is being unblocked.
#[inline]
pub(crate) fn answer_held(conn: &mut Conn, successes: &mut Successes, now: Millis) {
    let is_held = conn.held.is_some();
    if let Some(it) = conn.unblocking.take_if(|it| is_held && it.command == conn.commands) {
        let reply = replies::cancelled(it.how, conn.proto);
        conn.held = None;
        conn.reply().raw(&reply);
        successes.add(it.id, now);
    }
}
