//! Replies that clients have not taken.
//!
//! Some clients send all of a long pipeline before they read its first reply, so replies are kept.
//! One that reads along is slowed down instead: its next commands wait until it has taken more.
//!
//! ```text
//! unread of a client                         it reads                it has taken nothing for GRACE_MS
//! up to UNREAD_BYTES_MAX                     goes on                 goes on
//! up to Config::unread_bytes_max             waits                   goes on
//! more                                       waits                   waits; after PATIENCE_MS it is closed
//! ```
//!
//! All clients of the node together have a bound, too (`Config::unread_bytes_total`). Beyond it
//! each may leave its equal share unread. Whoever has more waits, and of those who read nothing the
//! one with the most is closed, until there is room again. At one and a half times that bound all
//! commands on data wait.
//!
//! Each worker counts its own clients and tells the others when the sum has changed by much.

use crate::clients::conn::{BACKLOG_BYTES_MAX, Conn, Parked};
use crate::config::Config;
use crate::protocol::event::Effect;
use crate::protocol::ids::{ConnId, WorkerId};
use crate::protocol::message::Message;
use crate::server_commands::info::CLIENTS_MAX;
use crate::worker::Worker;
use crate::worker::command::Command;
use quorate_base::Millis;
use std::collections::BTreeSet;

/// A client that reads may leave so much unread.
/// At the bound: its next command waits.
pub(crate) const UNREAD_BYTES_MAX: usize = 8 << 20;

/// A client that has taken nothing for so long is taken to send everything before it reads.
const GRACE_MS: Millis = 100;

/// How long a client with too much unread may take nothing.
const PATIENCE_MS: Millis = 2_000;

/// How often clients are looked at that have much unread.
const INTERVAL_MS: Millis = 20;

/// Other workers hear of the sum again when it has changed by such a part of what is allowed.
const TOLD_PART: usize = 32;

/// What the clients of a worker have not taken, and who has too much of it.
#[derive(Debug)]
pub(crate) struct Unread {
    client_max: usize,
    total_max: usize,
    here: usize,
    /// The same of the other workers, as last heard.
    elsewhere: Vec<usize>,
    elsewhere_sum: usize,
    /// What they last heard of this one.
    told: usize,
    /// Clients that wait, or are not listened to, because they have much unread.
    full: BTreeSet<ConnId>,
    looked: Millis,
    /// Commands were told to wait until clients have taken more.
    stopped: bool,
}

impl Unread {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            client_max: config.unread_bytes_max,
            total_max: config.unread_bytes_total,
            here: 0,
            elsewhere: vec![0; usize::from(config.workers)],
            elsewhere_sum: 0,
            told: 0,
            full: BTreeSet::new(),
            looked: 0,
            stopped: false,
        }
    }

    fn total(&self) -> usize {
        self.here + self.elsewhere_sum
    }

    /// Whether commands on data wait until clients have taken more.
    #[inline]
    pub(crate) fn stops_all(&self) -> bool {
        self.total() > self.total_max / 2 * 3
    }

    /// Notes what a client leaves unread. Decides whether the outside should read more from it, and
    /// lets it go on if it waited for that.
    #[inline]
    pub(crate) fn note(&mut self, conn: &mut Conn, now: Millis, resumed: &mut Vec<ConnId>) {
        let bytes = conn.unsent + conn.output.len();
        self.here = self.here + bytes - std::mem::replace(&mut conn.unread, bytes);
        conn.unread_max = if self.total() > self.total_max {
            self.total_max / CLIENTS_MAX
        } else if conn.unsent > 0 && now >= conn.took + GRACE_MS {
            self.client_max
        } else {
            UNREAD_BYTES_MAX.min(self.client_max)
        };
        let full = conn.is_full();
        conn.paused = full || conn.backlog.len() > BACKLOG_BYTES_MAX;
        if bytes > conn.unread_max {
            self.full.insert(conn.id);
        } else if !self.full.is_empty() {
            self.full.remove(&conn.id);
        }
        if !full && conn.parked == Some(Parked::Full) {
            conn.parked = None;
            resumed.push(conn.id);
        }
    }

    /// A client is gone.
    pub(crate) fn forget(&mut self, conn: &Conn) {
        self.here -= conn.unread;
        self.full.remove(&conn.id);
    }

    /// When clients are to be looked at again.
    pub(crate) fn deadline(&self) -> Option<Millis> {
        (self.stopped || !self.full.is_empty()).then_some(self.looked + INTERVAL_MS)
    }

    /// What another worker's clients have unread.
    pub(crate) fn heard(&mut self, worker: WorkerId, bytes: usize) {
        let before = std::mem::replace(&mut self.elsewhere[usize::from(worker)], bytes);
        self.elsewhere_sum = self.elsewhere_sum + bytes - before;
    }
}

impl Worker {
    /// Tells the other workers how much is unread here, if they should know.
    pub(crate) fn tell_unread(&mut self) {
        let unread = &mut self.clients.unread;
        if unread.here.abs_diff(unread.told) <= unread.total_max / TOLD_PART {
            return;
        }
        unread.told = unread.here;
        let here = unread.here;
        for worker in 0..self.config.workers {
            if worker != self.id {
                self.turn.send(worker, Message::Unread(here));
            }
        }
    }

    /// Lets clients go on that have read, or read nothing, and closes those that have too much
    /// unread.
    pub(crate) fn check_unread(&mut self) {
        let now = self.turn.now.mono;
        if self.clients.unread.deadline().is_none_or(|at| now < at) {
            return;
        }
        self.clients.unread.looked = now;
        let mut silent = Vec::new();
        for id in self.clients.unread.full.clone() {
            let Some(client) = self.clients.connected.get_mut(&id) else { continue };
            let conn = &mut client.conn;
            self.clients.unread.note(conn, now, &mut self.clients.resumed);
            if conn.unsent > 0 && now >= conn.took + PATIENCE_MS {
                silent.push((conn.unread, id));
            }
        }
        silent.sort_unstable();
        while let Some((bytes, id)) = silent.pop() {
            if bytes > self.clients.unread.client_max {
                self.cut_off(id, "that is more than a client may (client-output-buffer-limit)");
            } else if self.clients.unread.total() > self.clients.unread.total_max {
                self.cut_off(id, "all clients together may not have more (maxmemory-clients)");
            } else {
                break;
            }
        }
        if self.clients.unread.stopped && !self.clients.unread.stops_all() {
            self.clients.unread.stopped = false;
            self.clients.release_held();
        }
    }

    /// True if this command waits until clients have taken more.
    pub(crate) fn waits_for_readers(&mut self, command: Command) -> bool {
        let waits = self.clients.unread.stops_all() && command.needs_shards();
        self.clients.unread.stopped |= waits;
        waits
    }

    /// Closes a client that does not read, at once: what it was sent is dropped.
    pub(crate) fn cut_off(&mut self, id: ConnId, why: &str) {
        let Some(client) = self.clients.connected.get(&id) else { return };
        let (peer, mib) =
            (&client.conn.peer, (client.conn.unsent + client.conn.output.len()) >> 20);
        let text =
            format!("the client {peer} was closed: it left {mib} MiB of replies unread, and {why}");
        self.turn.effects.push(Effect::Notice(text));
        self.turn.effects.push(Effect::CutOff { conn: id });
        self.on_disconnected(id);
    }
}
