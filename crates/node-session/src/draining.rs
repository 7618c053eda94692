//! Delays the reply to a change of users, and a standalone node's `SWAPDB` or last save, until earlier
//! commands end.
//!
//! A command gets its rights and its database at the client's worker, but may execute later and elsewhere.

use crate::clients::Clients;
use crate::clients::sweep::is_swapped;
use crate::conn::{Conn, Parked};
use crate::host::HasSessions;
use quorate_base::Millis;
use quorate_cluster::definitions::Version;
use quorate_node_context::stack::Stack;
use quorate_node_control::rollout::handler::confirm_through;
use quorate_protocol::ids::{ConnId, JobId, ReplyId};

/// How long such a change waits for earlier commands; less than another node waits for this one.
/// At the bound: it replies, and those commands may still execute.
const DRAIN_MS: Millis = 900;

/// How long the save of `SHUTDOWN SAVE` waits for earlier commands.
/// At the bound: the save fails.
const SAVE_DRAIN_MS: Millis = 60_000;

const CHECK_MS: Millis = 5;

/// A worker's clients that had commands under way at such a change.
#[derive(Debug, Default)]
pub(crate) struct Drains {
    clients: Vec<Draining>,
    check_at: Millis,
    /// A command has outlasted the wait of the last save.
    has_failed_save: bool,
}

#[derive(Debug)]
struct Draining {
    client: ConnId,
    /// The last definitions under which its commands were admitted.
    version: Version,
    job: Option<JobId>,
    last_reply: Option<ReplyId>,
    until: Millis,
    is_for_save: bool,
}

impl Draining {
    fn is_running(&self, conn: &Conn) -> bool {
        // A blocked command that is still allowed may wait indefinitely.
        let stays_blocked = conn.is_blocking() && !conn.is_killed && !is_swapped(conn);
        // A save waits only for writes, since other commands may wait for it. Blocked ones are restarted.
        let stays_blocked = if self.is_for_save { !conn.is_in_write() } else { stays_blocked };
        match conn.output.first_owed() {
            Some(first) => {
                Some(first) <= self.last_reply && !(stays_blocked && conn.is_parked_on(first))
            }
            None => {
                !stays_blocked && self.job.is_some_and(|job| conn.parked == Some(Parked::Job(job)))
            }
        }
    }
}

impl Drains {
    pub(crate) fn add(&mut self, conn: &Conn, version: Version, now: Millis) {
        self.add_until(conn, version, now + DRAIN_MS, false);
    }

    fn add_until(&mut self, conn: &Conn, version: Version, until: Millis, is_for_save: bool) {
        let draining = Draining {
            client: conn.id,
            version,
            job: if let Some(Parked::Job(job)) = conn.parked { Some(job) } else { None },
            last_reply: conn.output.awaits(),
            until,
            is_for_save,
        };
        self.clients.extend(Some(draining).filter(|it| it.is_running(conn)));
    }

    pub(crate) fn deadline(&self) -> Option<Millis> {
        (!self.clients.is_empty()).then_some(self.check_at)
    }

    fn drop_ended(&mut self, clients: &Clients, now: Millis) {
        self.check_at = now + CHECK_MS;
        self.clients.retain(|it| {
            let is_running = clients.conn(it.client).is_some_and(|conn| it.is_running(conn));
            self.has_failed_save |= is_running && it.is_for_save && now >= it.until;
            is_running && now < it.until
        });
    }
}

/// Holds all writes from now on. Returns whether earlier commands are still under way.
pub fn hold_writes(worker: &mut Stack<impl HasSessions>) -> bool {
    let (sessions, now) = (&mut worker.sessions, worker.cx.turn.now.mono);
    if !std::mem::replace(&mut sessions.clients.holds_writes, true) {
        let conns = sessions.clients.connected.values().map(|client| &client.conn);
        let version = worker.cx.functions.known.version;
        conns.for_each(|conn| sessions.drains.add_until(conn, version, now + SAVE_DRAIN_MS, true));
        sessions.clients.sweep_at = Some(now);
    }
    drain(worker);
    !worker.sessions.drains.clients.is_empty()
}

/// Whether [`hold_writes`] has given up on a command that is still under way.
pub fn has_outlasted_hold(worker: &Stack<impl HasSessions>) -> bool {
    worker.sessions.drains.has_failed_save
}

/// Confirms to other nodes the definitions that all commands under way obey, and returns their version.
pub fn drain(worker: &mut Stack<impl HasSessions>) -> Version {
    let drains = &mut worker.sessions.drains;
    drains.drop_ended(&worker.sessions.clients, worker.cx.turn.now.mono);
    let oldest = drains.clients.first().map(|it| it.version);
    confirm_through(worker, oldest);
    oldest.unwrap_or(worker.cx.functions.known.version)
}
