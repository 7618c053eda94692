//! The clients of one worker, and the queues and limits that they share.

pub(crate) mod backlog;
pub mod buffers;
pub mod departure;
pub mod description;
pub mod input;
pub mod interruptions;
pub mod lifecycle;
pub mod memory;
pub mod monitors;
pub mod outage;
pub mod replies;
pub mod settings;
pub mod sweep;
pub mod timed;
pub mod unblocking;

use crate::byzantine;
use crate::clients::buffers::Buffers;
use crate::clients::interruptions::{Asker, Interrupted, Interruptions};
use crate::clients::settings::ClientSettings;
use crate::conn::{Client, Conn, Parked};
use crate::routing::discovery::Seeds;
use crate::users::denials::DenialLog;
use quorate_base::Millis;
use quorate_cluster::config::Config;
use quorate_protocol::ids::{ConnId, JobId, WorkerId};
use quorate_protocol::message::Answer;
use quorate_protocol::message::UnblockId;
use quorate_protocol::request::Args;
use rustc_hash::FxBuildHasher;
use std::collections::HashMap;

/// All client connections of a worker.
pub struct Clients {
    /// The node assigns the ids, so a cheap hash is safe. A client is taken out while it executes.
    pub connected: HashMap<ConnId, Box<Client>, FxBuildHasher>,
    /// Clients whose next command may execute now.
    pub(crate) resumed: Vec<ConnId>,
    /// Clients that continue with a long backlog at the next tick.
    yielded: Vec<ConnId>,
    /// Clients with output to send at the end of the turn.
    pub(crate) active: Vec<ConnId>,
    /// The `CLIENT PAUSE` in effect.
    pub pause: Option<Pause>,
    /// Writes wait until the node has stopped, so that the file of `SHUTDOWN SAVE` lacks none.
    pub(crate) holds_writes: bool,
    /// Clients that wait for a pause or for backpressure to end, in order of arrival.
    pub(crate) held: Vec<ConnId>,
    /// The `MONITOR` clients of all workers of this node.
    pub monitors: Vec<(WorkerId, ConnId)>,

    pub interruptions: Interruptions,
    unblocked: unblocking::Successes,
    pub buffers: Buffers,
    pub denials: DenialLog,
    pub settings: ClientSettings,
    /// When to look for idle clients, and for blocked ones whose database was swapped.
    pub sweep_at: Option<Millis>,
    pub byzantine: byzantine::spaces::Spaces,
    pub seeds: Seeds,
}

impl Clients {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            connected: HashMap::default(),
            resumed: Vec::new(),
            yielded: Vec::new(),
            active: Vec::new(),
            pause: None,
            holds_writes: false,
            held: Vec::new(),
            monitors: Vec::new(),

            interruptions: Interruptions::default(),
            unblocked: unblocking::Successes::default(),
            buffers: Buffers::new(config),
            denials: DenialLog::default(),
            settings: ClientSettings::new(&Default::default()),
            sweep_at: (config.idle_timeout_s > 0).then_some(0),
            byzantine: Default::default(),
            seeds: Seeds::default(),
        }
    }

    pub fn check_invariants(&self) {
        let is_forgotten = |conn: &Conn| conn.active && !self.active.contains(&conn.id);
        let has_forgotten = self.connected.values().any(|client| is_forgotten(&client.conn));
        assert!(!has_forgotten, "a client's output will never be sent");
    }

    /// Whether an interrupted command has yet to end.
    pub fn is_pending(&self, command: Interrupted) -> bool {
        match command {
            Interrupted::Killed(client) => self.conn(client).is_some_and(|it| it.is_killed),
            Interrupted::Unblocked(client, id) => {
                self.conn(client).and_then(Conn::pending_unblock) == Some(id)
            }
            Interrupted::Paused(client, last) => {
                self.conn(client).is_some_and(|it| it.may_write_through(last))
            }
        }
    }

    /// Whether a `CLIENT UNBLOCK` has ended its client's command, or is ending it. Only one call sees a success.
    pub fn take_unblocked(&mut self, client: ConnId, id: UnblockId) -> bool {
        self.unblocked.take(id) || self.is_pending(Interrupted::Unblocked(client, id))
    }

    #[inline]
    pub fn interruption_deadline(&self, now: Millis) -> Option<Millis> {
        self.interruptions.deadline(now, |command| self.is_pending(command))
    }

    /// Removes the answers whose interrupted commands have ended, or are late.
    pub fn take_due_answers(&mut self, now: Millis) -> Vec<(Asker, Answer)> {
        let mut interruptions = std::mem::take(&mut self.interruptions);
        let mut successes = std::mem::take(&mut self.unblocked);
        let due = interruptions.take_due(now, |command| self.is_pending(command), &mut successes);
        (self.interruptions, self.unblocked) = (interruptions, successes);
        due
    }

    /// Returns the matching clients, in a repeatable order.
    pub(crate) fn ids(&self, which: impl Fn(&Conn) -> bool) -> Vec<ConnId> {
        let mut ids = Vec::from_iter(
            self.connected.values().filter(|it| which(&it.conn)).map(|it| it.conn.id),
        );
        ids.sort_unstable();
        ids
    }

    /// Marks a client as having something to send.
    #[inline]
    pub fn activate(&mut self, id: ConnId) {
        if let Some(client) = self.connected.get_mut(&id)
            && !client.conn.active
        {
            client.conn.active = true;
            self.active.push(id);
        }
    }

    /// Holds a client's command until the pause ends.
    pub(crate) fn hold(&mut self, conn: &mut Conn, args: &[&[u8]]) {
        conn.held = Some(Args::new(args));
        conn.parked = Some(Parked::Paused);
        self.held.push(conn.id);
    }

    /// Ends the pause and resumes the held clients.
    pub fn end_pause(&mut self) {
        self.pause = None;
        // `resumed` is taken from its end.
        for id in std::mem::take(&mut self.held).into_iter().rev() {
            if let Some(client) = self.connected.get_mut(&id)
                && client.conn.parked == Some(Parked::Paused)
            {
                client.conn.parked = None;
                self.resumed.push(id);
            }
        }
    }

    pub fn resume_yielded(&mut self) {
        for id in self.yielded.drain(..) {
            let parked = self
                .connected
                .get_mut(&id)
                .and_then(|it| it.conn.parked.take_if(|it| *it == Parked::Yielded));
            self.resumed.extend(parked.map(|_| id));
        }
    }

    /// Makes held clients retry their commands, without ending the pause.
    pub fn release_held(&mut self) {
        if let Some(pause) = self.pause {
            self.end_pause();
            self.pause = Some(pause);
        } else {
            self.end_pause();
        }
    }

    /// How many clients wait for the end of the pause.
    pub fn paused_clients(&self) -> u64 {
        let waits = |id: &&ConnId| {
            self.connected.get(id).is_some_and(|client| client.conn.parked == Some(Parked::Paused))
        };
        self.held.iter().filter(waits).count() as u64
    }

    /// Resumes a client that has been taken out, if it waits for this job.
    pub fn unpark(&mut self, conn: &mut Conn, job: JobId) {
        self.resumed.extend(conn.end_job(job).then_some(conn.id));
    }

    /// Makes the next command of every client wait for all its replies.
    pub fn wait_for_all(&mut self) {
        self.connected.values_mut().for_each(|client| client.conn.wait_for_all());
    }

    /// Returns a client's connection, unless it has left or is executing a command.
    pub fn conn(&self, id: ConnId) -> Option<&Conn> {
        self.connected.get(&id).map(|client| &client.conn)
    }

    /// Returns when some client next needs a tick.
    #[inline]
    pub fn deadline(&self, now: Millis) -> Option<Millis> {
        if !self.resumed.is_empty() || !self.yielded.is_empty() {
            return Some(now);
        }
        let pause = self.pause.map(|pause| pause.until);
        [pause, self.interruption_deadline(now), self.sweep_at].into_iter().flatten().min()
    }
}

/// A `CLIENT PAUSE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// By the wall clock.
    pub since: Millis,
    pub until: Millis,
    /// All commands wait, not only those that may write.
    pub all: bool,
}

impl Pause {
    /// An indefinite pause, used while a standalone node becomes part of a cluster.
    pub fn own(since: Millis) -> Self {
        Self { since, until: Millis::MAX, all: true }
    }

    pub fn is_own(self) -> bool {
        self.until == Millis::MAX
    }
}
