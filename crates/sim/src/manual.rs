//! Manual simulation: the caller drives the cluster, instead of a seeded schedule.
//!
//! Nodes run production code with production timing. The caller injects every fault, advances time
//! and sends all requests. The same [`Setup`] and the same calls give the same run. `quorate lab`
//! runs its experiments this way, and `quorate demo` paces a cluster in real time.
//!
//! ```text
//! manual/setup.rs    the cluster's configuration
//! manual/clients.rs  connections, requests and replies
//! manual/faults.rs   injecting and healing faults
//! manual/cluster.rs  joins, spaces, replicas and leaders
//! manual/byzantine.rs  a byzantine space, and lies
//! manual/marks.rs    where a marked value has been
//! manual/runtime.rs  a stand-in for the runtime around the workers
//! ```
//!
//! Nodes are numbered from 0; a node's id is its number plus one. No history of writes is kept, so
//! a cluster can run for days. Checking the replies is up to the caller.

mod byzantine;
mod clients;
mod cluster;
mod faults;
mod marks;
mod runtime;
mod setup;

pub use clients::{Conn, OPERATOR, Reply};
pub use faults::Condition;
pub use setup::{Distance, Setup, Site};

use crate::queue::{MILLISECOND, Micros};
use crate::trace::{NoteKind, Story, Trace};
use crate::world::{What, World};
use quorate_cluster::ClusterMap;
use quorate_node::{Effect, ShardEvent, WorkerId};
use quorate_resp::Value;
use std::collections::VecDeque;

/// Events that the caller has not taken.
/// At the bound: the oldest is dropped.
const EVENTS_MAX: usize = 1_024;

/// A simulated cluster that its caller drives.
pub struct ManualCluster {
    world: World,
    clients: clients::Connections,
    nodes: Vec<faults::Troubles>,
    joining: cluster::Joining,
    observer: runtime::Observer,
    events: VecDeque<Event>,
    tap: Option<marks::Tap>,
}

/// An event that a real node would log.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The simulated time.
    pub at: Micros,
    /// The reporting node.
    pub node: usize,
    /// The event.
    pub what: Happened,
}

/// See [`Event`].
#[derive(Clone, Debug, PartialEq)]
pub enum Happened {
    /// An event of a shard.
    Shard(ShardEvent),
    /// A free-text notice.
    Notice(String),
    /// A link came up or broke.
    Link {
        /// The node at the other end.
        peer: usize,
        /// Whether the link is now up.
        up: bool,
    },
    /// The answer to [`ManualCluster::change`].
    Changed(Value),
}

/// A notification from the world to the manual cluster.
#[derive(Debug)]
pub(crate) enum Cue {
    Started { node: usize },
    Sync { node: usize, done: bool },
    Linked { node: usize, peer: usize },
    Unlinked { node: usize, peer: usize, by_peer: bool },
    Effect { node: usize, worker: WorkerId, effect: Effect },
    Changed { node: usize, ticket: u64, reply: Vec<u8> },
    Token(bool),
    Welcome { node: usize, map: Box<ClusterMap> },
}

impl ManualCluster {
    /// Starts the nodes, and returns when they have formed their cluster and placed its replicas.
    pub fn new(setup: &Setup) -> Result<Self, String> {
        let mut cluster = Self::with_founder(setup, 1)?;
        for _ in 1..cluster.nodes() - setup.spare {
            cluster.join()?;
        }
        cluster.settle()?;
        cluster.events.clear();
        if setup.story {
            cluster.world.trace = Trace::with_story();
        }
        Ok(cluster)
    }

    /// Starts only the first node, as if `--members` had this many. The caller joins the others.
    pub fn with_founder(setup: &Setup, listed: usize) -> Result<Self, String> {
        let shape = setup.shape()?;
        let nodes = shape.nodes;
        let mut world =
            World::unplanned(setup.seed, shape, Box::new(clients::NoLoad), Trace::default());
        world.cues = Some(Vec::new());
        world.net.drop_at_cuts();
        world.machines[0].map = setup.first_map(&world.shape);
        world.machines[0].map.iter_mut().for_each(|map| map.await_nodes(listed));
        world.plan_start(0, 0);
        let mut cluster = Self {
            world,
            clients: clients::Connections::default(),
            nodes: (0..nodes).map(|_| faults::Troubles::default()).collect(),
            joining: cluster::Joining::default(),
            observer: runtime::Observer::new(nodes),
            events: VecDeque::new(),
            tap: None,
        };
        cluster.set_time(setup.time_us);
        Ok(cluster)
    }

    /// Returns the number of nodes, including spares.
    pub fn nodes(&self) -> usize {
        self.nodes.len()
    }

    /// Simulated time since the first node started.
    pub fn now(&self) -> Micros {
        self.world.now
    }

    /// Returns the time of the next scheduled event.
    pub fn next_at(&self) -> Micros {
        let own = self.observer.next_at().min(self.joining.next_at());
        self.world.queue.next_at().map_or(own, |at| at.min(own))
    }

    /// Advances time by `us`.
    pub fn run_for(&mut self, us: Micros) {
        self.run_until(self.now().saturating_add(us));
    }

    /// Advances time to `end`.
    pub fn run_until(&mut self, end: Micros) {
        while self.step(end) {}
    }

    /// Processes the next event if it is due by `end`. Otherwise advances to `end` and returns
    /// false.
    pub fn step(&mut self, end: Micros) -> bool {
        let at = self.next_at();
        if at > end || self.failure().is_some() {
            self.world.now = self.now().max(end);
            return false;
        }
        self.world.now = self.now().max(at);
        if at == self.observer.next_at() {
            self.observe();
        } else if at == self.joining.next_at() {
            self.ask_to_join();
        } else if let Some((_, what)) = self.world.queue.pop() {
            match self.hold_if_frozen(what) {
                Some(What::ToClient { conn, what, .. }) => self.on_arrival(conn, what),
                Some(what) => {
                    self.clients.note_delivery(&what);
                    self.tap.iter_mut().for_each(|tap| tap.note_delivery(&what));
                    self.world.happen(what);
                }
                None => {}
            }
        }
        self.take_cues();
        true
    }

    /// Runs until `is_done`, which is polled every millisecond. Returns false on timeout or
    /// failure.
    pub fn wait_for(
        &mut self,
        patience_us: Micros,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> bool {
        let end = self.now().saturating_add(patience_us);
        while !is_done(self) {
            if self.now() >= end || self.failure().is_some() {
                return false;
            }
            self.run_until(end.min(self.now() + MILLISECOND));
        }
        true
    }

    /// Returns the violation that stopped the simulation, if any.
    pub fn failure(&self) -> Option<&str> {
        self.world.violation.as_deref()
    }

    /// Returns the events since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        self.events.drain(..).collect()
    }

    /// Adds a note to the story, if one is kept.
    pub fn record(&mut self, what: NoteKind) {
        self.world.trace.record(self.world.now, || what);
    }

    /// Takes the story, if one is kept, and starts a new story and trace hash.
    pub fn take_story(&mut self) -> Option<Story> {
        let story = self.world.trace.take_story()?;
        self.world.trace = Trace::with_story();
        Some(story)
    }

    /// Returns how many packets the nodes have sent each other.
    pub fn packets(&self) -> u64 {
        self.world.net.sent
    }

    /// Returns the hash of all events so far.
    pub fn trace_hash(&self) -> u64 {
        self.world.trace.hash()
    }

    fn take_cues(&mut self) {
        // Handling a cue may produce more.
        while let Some(cues) = self.world.cues.as_mut().filter(|cues| !cues.is_empty()) {
            for cue in std::mem::take(cues) {
                self.on_cue(cue);
            }
        }
    }

    fn on_cue(&mut self, cue: Cue) {
        match cue {
            Cue::Started { node } => self.observer.on_started(node),
            Cue::Sync { node, done } => self.record(NoteKind::Sync { node, done }),
            Cue::Linked { node, peer } => {
                self.observer.on_linked(node, peer);
                self.note(node, Happened::Link { peer, up: true });
            }
            // A dead process logs nothing.
            Cue::Unlinked { node, .. } if self.world.machines[node].process.is_none() => {}
            Cue::Unlinked { node, peer, by_peer } => {
                self.observer.on_unlinked(node, peer, by_peer);
                self.note(node, Happened::Link { peer, up: false });
            }
            Cue::Effect { node, worker, effect } => self.carry_out(node, worker, effect),
            Cue::Changed { node, ticket, reply } => self.on_changed(node, ticket, &reply),
            Cue::Token(done) => self.on_token(done),
            Cue::Welcome { node, map } => self.on_welcome(node, *map),
        }
    }

    fn note(&mut self, node: usize, what: Happened) {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(Event { at: self.now(), node, what });
    }
}
