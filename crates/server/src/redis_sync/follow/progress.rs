//! The state that a follower's threads share, and its reports to the workers and the source.

use super::Inheritance;
use super::channel::Channel;
use super::commands::Position;
use super::libraries::Libraries;
use super::login::Login;
use super::recorder::Recorder;
use super::topology::Topology;
use crate::inbox::{Inboxes, Input};
use crate::redis_sync::apply::Queue;
use quorate_base::Millis;
use quorate_cluster::source_record::{SourcePosition, SourceRecord, SourceReplica};
use quorate_node::{PrimaryFacts, Source, SourceFacts};
use quorate_resp::write_request;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The intervals of reports to the workers, and of acknowledgements to the source.
pub(super) const REPORT_PAUSE: Duration = Duration::from_millis(100);
const ACK_PAUSE: Duration = Duration::from_secs(1);

/// How long the source must not have written before the position is stored. The next write then waits
/// until it is removed again.
const SETTLE_PAUSE: Duration = Duration::from_secs(1);

const UNPOISONED: &str = "no holder of this lock panics";

pub(super) struct Shared {
    pub(super) source: Source,
    pub(super) inboxes: Inboxes,
    /// This node's replication id and client port.
    pub(super) own: (String, u16),
    pub(super) write_bytes_max: usize,
    pub(super) needs_tls: bool,
    /// Whether the first full sync from a Redis Cluster has emptied the node. Held while it does.
    pub(super) is_flushed: Mutex<bool>,
    state: Mutex<State>,
    recorder: Mutex<Recorder>,
    changed: Condvar,
}

#[derive(Default)]
pub(super) struct State {
    /// One for each primary.
    pub(super) links: Vec<Link>,
    pub(super) topology: Option<Arc<Topology>>,
    /// The libraries that result from the commands of all primaries of a Redis Cluster.
    pub(super) libraries: Libraries,
    /// What was here before this follower began, until it replaces the data.
    pub(super) inherited: SourceRecord,
    pub(super) sync_began: Millis,
    pub(super) uses_tls: bool,
    pub(super) replicas: Vec<SourceReplica>,
    /// How the source lists this node; `None` unless it answers `INFO` and is no Redis Cluster.
    pub(super) own_address: Option<String>,
    /// The source has accepted a connection. Until then a mistyped address can be cancelled without force.
    pub(super) has_connected: bool,
    /// The error that stopped following.
    pub(super) error: Option<String>,
    pub(super) is_stopped: bool,
    /// Reports have ended too.
    is_closed: bool,
}

/// One replication link.
#[derive(Default)]
pub(super) struct Link {
    /// Set from connecting until all that was received has been applied.
    pub(super) socket: Option<Arc<Channel>>,
    /// How far the stream was read; `None` if a full sync is needed.
    pub(super) position: Option<Position>,
    pub(super) activity: Activity,
    pub(super) queue: Arc<Queue>,
    pub(super) data: Data,
    pub(super) libraries: Libraries,
    pub(super) is_up: bool,
    pub(super) is_syncing: bool,
    /// The source waits for an acknowledgement.
    pub(super) wants_ack: bool,
    pub(super) id: String,
    pub(super) heard_s: u64,
}

/// Whether a link's position may be stored.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Activity {
    /// Writes beyond the position are being queued.
    #[default]
    Writing,
    /// None has been queued since.
    Quiet(Instant),
    /// All are applied. The record may have this position, and must lose it before the next write.
    Settled(Position),
}

/// How much of a link's data is here.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Data {
    #[default]
    Untouched,
    Partial,
    /// Everything up to the applied offset.
    Complete,
}

impl Shared {
    pub(super) fn new(
        source: Source,
        inboxes: Inboxes,
        own: (String, u16),
        write_bytes_max: usize,
        Inheritance { record: inherited, link, needs_tls }: Inheritance,
    ) -> Self {
        let (sync_began, uses_tls) = (inherited.sync_began, inherited.uses_tls);
        let state = Mutex::new(State {
            links: vec![link],
            sync_began,
            uses_tls,
            replicas: inherited.replicas.clone(),
            inherited,
            ..State::default()
        });
        Self {
            source,
            inboxes,
            own,
            write_bytes_max,
            needs_tls,
            is_flushed: Mutex::new(false),
            state,
            recorder: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect(UNPOISONED)
    }

    /// Waits, and returns whether following continues.
    pub(super) fn pause(&self, time: Duration) -> bool {
        let waited = self.changed.wait_timeout_while(self.state(), time, |state| !state.is_stopped);
        !waited.expect(UNPOISONED).0.is_stopped
    }

    pub(super) fn login(&self) -> Result<Login, String> {
        Login::query(&self.inboxes, self.needs_tls)
    }

    /// Returns the current state, in the form in which it is stored.
    pub(super) fn record(&self) -> SourceRecord {
        let (facts, state) = (self.facts(), self.state());
        let missing = facts.missing().unwrap_or_default();
        if state.are_all(Data::Untouched) {
            return SourceRecord { missing, ..state.inherited.clone() };
        }
        let position = match &state.links[..] {
            [link @ Link { activity: Activity::Settled(at), data: Data::Complete, .. }]
                if missing.is_empty() && state.topology.is_none() =>
            {
                Some(SourcePosition {
                    id: link.id.clone(),
                    offset: at.offset,
                    database: at.database,
                })
            }
            _ => None,
        };
        facts.update(SourceRecord {
            position,
            replicas: state.replicas.clone(),
            missing,
            is_partial: !state.are_all(Data::Complete),
            sync_began: state.sync_began,
            uses_tls: state.uses_tls,
            ..SourceRecord::default()
        })
    }

    /// Lets the record have the position, if nothing was written for this long.
    pub(super) fn settle(&self, pause: Duration) {
        if let [link] = &mut self.state().links[..]
            && let (Activity::Quiet(since), Some(position)) = (link.activity, link.position)
            && since.elapsed() >= pause
            && !link.queue.is_behind()
        {
            link.activity = Activity::Settled(position);
        }
    }

    /// Stores the state if that is due.
    pub(super) fn persist(&self) -> Result<(), String> {
        let mut recorder = self.recorder.lock().expect(UNPOISONED);
        recorder.update(&self.inboxes, self.record())
    }

    pub(super) fn disconnected(&self, link: usize) {
        let link = &mut self.state().links[link];
        (link.is_up, link.is_syncing, link.socket) = (false, false, None);
        self.changed.notify_all();
    }

    /// Stops all links permanently. Writes stay refused, and reports name the error.
    pub(super) fn fail(&self, why: &str) {
        let mut state = self.state();
        if state.error.is_none() && !state.is_closed {
            let Source { host, port, .. } = &self.source;
            tracing::error!(
                "following has stopped: {why}; start again with REPLICAOF {host} {port} REPLACE"
            );
            state.error = Some(format!("following has stopped: {why}"));
        }
        state.interrupt();
        self.changed.notify_all();
    }

    /// Stops all links and waits until they have applied what they received.
    pub(super) fn stop(&self) {
        let mut state = self.state();
        state.interrupt();
        self.changed.notify_all();
        let is_busy = |state: &mut State| state.links.iter().any(|link| link.socket.is_some());
        drop(self.changed.wait_while(state, is_busy).expect(UNPOISONED));
    }

    /// Ends [`Shared::report`].
    pub(super) fn close(&self) {
        self.state().is_closed = true;
        self.changed.notify_all();
    }

    pub(super) fn facts(&self) -> SourceFacts {
        let state = self.state();
        let mut facts = SourceFacts {
            host: self.source.host.clone(),
            port: self.source.port,
            is_up: !state.is_stopped && state.links.iter().all(|link| link.is_up),
            is_syncing: state.links.iter().any(|link| link.is_syncing),
            is_behind: state.links.iter().any(|link| link.queue.is_behind()),
            id: state.links[0].id.clone(),
            heard_s: state.links.iter().map(|link| link.heard_s).min().unwrap_or(0),
            incomplete: state.incomplete().unwrap_or_default(),
            ..SourceFacts::default()
        };
        for (at, link) in state.links.iter().enumerate() {
            let (offset, left_out) = link.queue.progress();
            facts.offset = facts.offset.saturating_add(offset);
            facts.left_out += left_out;
            if let Some(topology) = &state.topology {
                let address = topology.primaries[at].address.clone();
                facts.primaries.push(PrimaryFacts {
                    address,
                    is_up: link.is_up,
                    offset,
                    id: link.id.clone(),
                });
            }
        }
        facts
    }

    /// Reports progress until it is closed.
    pub(super) fn report(&self) {
        let (mut reported, mut acked) = (SourceFacts::default(), Instant::now());
        loop {
            let waited =
                self.changed.wait_timeout_while(self.state(), REPORT_PAUSE, |it| !it.is_closed);
            let (mut state, _) = waited.expect(UNPOISONED);
            if state.is_closed {
                drop(state);
                // The change that ends following may yet fail, and the links are down all the same.
                let facts = self.facts();
                return self.inboxes.send_all(|| Input::Following(Box::new(facts.clone())));
            }
            let is_due = acked.elapsed() >= ACK_PAUSE;
            if is_due {
                acked = Instant::now();
            }
            state
                .links
                .iter_mut()
                .filter(|link| is_due || link.wants_ack)
                .for_each(Link::acknowledge);
            drop(state);
            self.settle(SETTLE_PAUSE);
            let facts = self.facts(); // The next turn tries again.
            let _ = self.persist();
            if facts != reported {
                self.inboxes.send_all(|| Input::Following(Box::new(facts.clone())));
                reported = facts;
            }
        }
    }
}

impl State {
    fn interrupt(&mut self) {
        self.is_stopped = true;
        for link in &self.links {
            if let Some(socket) = &link.socket {
                socket.close();
            }
            link.queue.hurry();
        }
    }

    fn are_all(&self, data: Data) -> bool {
        self.links.iter().all(|link| link.data == data)
    }

    fn incomplete(&self) -> Option<String> {
        if self.error.is_some() {
            self.error.clone()
        } else if let Some(why) = self.links.iter().find_map(|link| link.queue.failure()) {
            Some(format!("a command could not be applied: {why}"))
        } else if self.are_all(Data::Untouched) && !self.has_connected {
            Some(self.inherited.missing.clone())
        } else if !self.are_all(Data::Complete) {
            Some("the full sync has not finished".into())
        } else {
            self.topology.as_ref()?;
            self.libraries
                .check(&Vec::from_iter(self.links.iter().map(|link| &link.libraries)))
                .err()
        }
    }
}

impl Link {
    /// A link whose data is complete up to a stored position.
    pub(super) fn at(stored: &SourcePosition, heard_s: u64) -> Self {
        let position = Position { offset: stored.offset, database: stored.database };
        Self {
            position: Some(position),
            activity: Activity::Settled(position),
            queue: Arc::new(Queue::at(stored.offset)),
            data: Data::Complete,
            id: stored.id.clone(),
            heard_s,
            ..Self::default()
        }
    }

    pub(super) fn acknowledge(&mut self) {
        self.wants_ack = false;
        let mut message = Vec::new();
        if self.is_up {
            write_request(&mut message, &["REPLCONF", "ACK", &self.queue.progress().0.to_string()]);
        } else if self.is_syncing {
            message.push(b'\n');
        }
        if let Some(socket) = &self.socket {
            // The reading thread notices a broken connection.
            let _ = socket.write(&message);
        }
    }
}
