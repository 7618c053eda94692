//! Delays the reply to a change of users until the commands that ran with the old rights have ended.
//!
//! Rights are checked at the client's worker, but its command executes later at a shard's leader.

use crate::clients::Clients;
use crate::conn::{Conn, Parked};
use crate::host::HasSessions;
use quorate_base::Millis;
use quorate_cluster::definitions::Version;
use quorate_node_context::stack::Stack;
use quorate_node_control::rollout::handler::confirm_through;
use quorate_protocol::ids::{ConnId, ReplyId};

/// How long a change of users waits for their commands; less than another node waits for this one.
/// At the bound: it replies, and those commands may still execute.
const DRAIN_MS: Millis = 900;

const CHECK_MS: Millis = 5;

/// A worker's clients that had commands under way when their user changed.
#[derive(Debug, Default)]
pub(crate) struct Revocations {
    clients: Vec<Draining>,
    check_at: Millis,
}

#[derive(Debug)]
struct Draining {
    client: ConnId,
    /// The last definitions under which its commands were allowed.
    version: Version,
    last_command: u64,
    last_reply: Option<ReplyId>,
    until: Millis,
}

impl Draining {
    fn is_running(&self, conn: &Conn) -> bool {
        let is_current = conn.commands == self.last_command;
        // A blocked command that is still allowed may wait indefinitely.
        let stays_blocked = conn.is_blocking() && !conn.is_killed;
        match conn.output.first_owed() {
            Some(first) => {
                Some(first) <= self.last_reply && !(stays_blocked && conn.is_parked_on(first))
            }
            None => is_current && !stays_blocked && matches!(conn.parked, Some(Parked::Job(_))),
        }
    }
}

impl Revocations {
    pub(crate) fn add(&mut self, conn: &Conn, version: Version, now: Millis) {
        let draining = Draining {
            client: conn.id,
            version,
            last_command: conn.commands,
            last_reply: conn.output.awaits(),
            until: now + DRAIN_MS,
        };
        self.clients.extend(Some(draining).filter(|it| it.is_running(conn)));
    }

    pub(crate) fn deadline(&self) -> Option<Millis> {
        (!self.clients.is_empty()).then_some(self.check_at)
    }

    fn drop_ended(&mut self, clients: &Clients, now: Millis) {
        self.check_at = now + CHECK_MS;
        self.clients.retain(|it| {
            now < it.until && clients.conn(it.client).is_some_and(|conn| it.is_running(conn))
        });
    }
}

/// Confirms to other nodes the definitions that all commands under way obey, and returns their version.
pub fn drain(worker: &mut Stack<impl HasSessions>) -> Version {
    let revocations = &mut worker.sessions.revocations;
    revocations.drop_ended(&worker.sessions.clients, worker.cx.turn.now.mono);
    let oldest = revocations.clients.first().map(|it| it.version);
    confirm_through(worker, oldest);
    oldest.unwrap_or(worker.cx.functions.known.version)
}
