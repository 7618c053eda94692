//! The simulated world and its event loop.
//!
//! ```text
//! world.rs               events and the loop
//! world/turn.rs          a worker's turn: events in, effects out
//! world/links.rs         sessions between nodes
//! world/faults.rs        starts and ends faults
//! world/growth.rs        joins, drains, splits and merges
//! world/members.rs       the membership driver
//! world/rotation.rs      rotation of the certificate authority
//! world/recovery.rs      recovery from a permanent loss of quorum
//! world/cloned_nodes.rs  clones of nodes that run next to the originals
//! world/eventual.rs      creates and alters an eventual space, and awaits convergence
//! world/byzantine.rs     runs and checks a byzantine space
//! world/witness.rs       tracks eventual writes that were adopted or may be lost
//! world/promptness.rs    checks that partitioned eventual replicas stay available
//! world/cache.rs         checks the size limit of an eventual space
//! world/stability.rs     checks that distance alone breaks nothing
//! world/inspect.rs       periodic checks of all replicas
//! world/verdict.rs       checks the health verdict against the truth
//! world/residency.rs     changes residency rules, and searches outside nodes for marks
//! world/sequential.rs    reports the cluster's state to a sequential load
//! world/end.rs           the final liveness checks and replica comparison
//! world/backup.rs        the backup and restore after a run
//! ```

mod backup;
mod byzantine;
mod cache;
mod cloned_nodes;
mod end;
mod eventual;
mod faults;
mod growth;
mod inspect;
mod journal_gaps;
mod links;
mod members;
mod promptness;
mod recovery;
mod removal;
mod residency;
mod rot;
mod rotation;
mod sequential;
mod stability;
#[cfg(test)]
mod tests;
mod turn;
mod undos;
mod verdict;
mod witness;

use crate::agree::Agreement;
use crate::chance::part;
use crate::client::{Action, Clients, ToClient, ToNode};
use crate::fault::Planned;
use crate::journal;
use crate::load::Load;
use crate::machine::{End, Input, Machine, StartFailure};
use crate::manual::Cue;
use crate::net::{Net, Packet};
use crate::queue::{MILLISECOND, Micros, Queue, SECOND};
use crate::shape::Shape;
use crate::store;
use crate::trace::{NoteKind, Trace};
use quorate_base::rare::Reached;
use quorate_drivers::membership::MembershipDriver;
use quorate_drivers::start::StartError;
use quorate_node::{ConnId, WorkerId};
use std::collections::BTreeMap;

/// The minimum startup time of a node.
const START: Micros = 5 * MILLISECOND;

/// The free space of a disk that is not full.
const FREE_BYTES: u64 = 1 << 40;

/// A scheduled event. Events for a process carry its incarnation, `life`.
#[derive(Debug)]
pub(crate) enum What {
    Turn {
        node: usize,
        life: u32,
        worker: WorkerId,
    },
    Tick {
        node: usize,
        life: u32,
        worker: WorkerId,
    },
    Mail {
        node: usize,
        life: u32,
        worker: WorkerId,
        input: Box<Input>,
    },
    Journal {
        node: usize,
        life: u32,
    },
    Store {
        node: usize,
        life: u32,
    },
    Start {
        node: usize,
    },
    Dial {
        node: usize,
        peer: usize,
    },
    Packet(Packet),
    CheckLink {
        node: usize,
        peer: usize,
        session: u64,
    },
    Wake {
        client: usize,
        wake: u64,
    },
    ToNode {
        client: usize,
        node: usize,
        conn: ConnId,
        what: ToNode,
    },
    ToClient {
        client: usize,
        conn: ConnId,
        what: ToClient,
    },
    /// Check all replicas.
    Inspect,
    /// Start or stop a cloned node.
    TickClone,
    /// Make the next change to a growing cluster.
    Grow,
    /// Run the timer of a node's membership driver.
    Membership {
        node: usize,
        life: u32,
    },
    /// Let a removed node exit, if it is ready.
    Leave {
        node: usize,
        life: u32,
        since: Micros,
    },
    Byzantine {
        node: usize,
        life: u32,
        due: byzantine::Due,
    },
    Fault(usize),
    FaultEnds(faults::Ending),
}

impl What {
    /// Returns the node whose pause delays this event.
    pub(crate) fn node(&self) -> Option<usize> {
        match self {
            Self::Turn { node, .. }
            | Self::Tick { node, .. }
            | Self::Mail { node, .. }
            | Self::Journal { node, .. }
            | Self::Store { node, .. }
            | Self::Membership { node, .. }
            | Self::Leave { node, .. }
            | Self::Byzantine { node, .. }
            | Self::Dial { node, .. }
            | Self::CheckLink { node, .. }
            | Self::ToNode { node, .. } => Some(*node),
            Self::Packet(packet) => Some(packet.to),
            Self::Start { .. }
            | Self::Wake { .. }
            | Self::ToClient { .. }
            | Self::Inspect
            | Self::TickClone
            | Self::Grow
            | Self::Fault(_)
            | Self::FaultEnds(_) => None,
        }
    }
}

impl What {
    fn is_timer(&self) -> bool {
        matches!(self, Self::Tick { .. } | Self::CheckLink { .. } | Self::Dial { .. })
    }
}

/// The machines, network, clients and faults of a run.
pub(crate) struct World {
    pub(crate) shape: Shape,
    pub(crate) now: Micros,
    pub(crate) queue: Queue<What>,
    pub(crate) machines: Vec<Machine>,
    pub(crate) net: Net,
    pub(crate) clients: Clients,
    pub(crate) trace: Trace,
    pub(crate) agreement: Agreement,
    pub(crate) faults: Vec<Planned>,
    /// Faults that happened, by name.
    pub(crate) happened: BTreeMap<&'static str, u64>,
    /// See [`crate::Stats::stars`].
    pub(crate) stars: BTreeMap<&'static str, (u64, u64)>,
    pub(crate) reached: Reached,
    pub(crate) tally: crate::load::Tally,
    /// Present if the cluster grows.
    growth: Option<growth::Growth>,
    rotations: Option<rotation::Rotations>,
    promises: residency::Promises,
    pub(crate) byzantine: byzantine::Members,
    clones: Option<cloned_nodes::Clones>,
    /// Present if there is an eventual space.
    operator: Option<eventual::Operator>,
    witness: witness::Witness,
    oversized: cache::Oversized,
    monitor: verdict::Monitor,
    last_fault_at: Option<Micros>,
    /// When a process last ended.
    last_exit_at: Micros,
    /// The fault phase is over.
    pub(crate) healed: bool,
    /// The violation that ends the run.
    pub(crate) violation: Option<String>,
    /// Pending notifications for the manual cluster, if there is one.
    pub(crate) cues: Option<Vec<Cue>>,
    arrivals: Vec<(Micros, Packet)>,
}

impl World {
    /// Creates a world and schedules its nodes, clients and faults.
    pub(crate) fn new(
        seed: u64,
        shape: Shape,
        faults: Vec<Planned>,
        load: Box<dyn Load>,
        trace: Trace,
    ) -> Self {
        let mut world = Self {
            faults,
            growth: shape.grows.then(|| growth::Growth::new(seed, &shape)),
            rotations: rotation::Rotations::draw(seed, &shape),
            ..Self::unplanned(seed, shape, load, trace)
        };
        world.plan_byzantine_space();
        if let Some(growth) = &world.growth {
            let map = world.shape.first_map(growth.repair_after_ms);
            world.machines[0].map = Some(map);
            world.queue.push(100 * MILLISECOND, What::Grow);
        }
        let first = if world.shape.grows { 1 } else { world.shape.nodes };
        for node in 0..first {
            let at = world.machines[node].prng.below(20 * MILLISECOND);
            world.machines[node].starting = true;
            world.queue.push(at, What::Start { node });
        }
        for client in 0..world.clients.len() {
            world
                .queue
                .push(world.shape.warm_up_us() + 30 * MILLISECOND, What::Wake { client, wake: 0 });
        }
        world.queue.push(0, What::Inspect);
        if world.clones.is_some() {
            world.queue.push(0, What::TickClone);
        }
        for nth in 0..world.faults.len() {
            world.queue.push(world.faults[nth].at, What::Fault(nth));
        }
        world
    }

    /// Creates a world with no scheduled events.
    pub(crate) fn unplanned(seed: u64, shape: Shape, load: Box<dyn Load>, trace: Trace) -> Self {
        let count = shape.nodes + usize::from(shape.clones);
        let machines = (0..count).map(|n| Machine::new(n, &shape, part(seed, 100 + n as u64)));
        Self {
            now: 0,
            queue: Queue::new(),
            machines: machines.collect(),
            net: Net::new(&shape, part(seed, 3)),
            clients: Clients::new(load, &shape, part(seed, 4)),
            trace,
            agreement: Agreement::new(&shape),
            faults: Vec::new(),
            happened: BTreeMap::new(),
            stars: BTreeMap::new(),
            tally: crate::load::Tally::default(),
            reached: Reached::default(),
            growth: None,
            rotations: None,
            promises: residency::Promises::default(),
            byzantine: byzantine::Members::default(),
            clones: shape.clones.then(|| cloned_nodes::Clones::new(seed)),
            operator: shape.eventual.as_ref().map(|_| eventual::Operator::new(seed, &shape)),
            witness: witness::Witness::default(),
            oversized: cache::Oversized::default(),
            monitor: verdict::Monitor::default(),
            last_fault_at: None,
            last_exit_at: 0,
            healed: false,
            violation: None,
            cues: None,
            arrivals: Vec::new(),
            shape,
        }
    }

    /// Processes events until `end` or the first violation.
    pub(crate) fn run_until(&mut self, end: Micros) {
        while self.violation.is_none() && self.queue.next_at().is_some_and(|at| at <= end) {
            let (at, what) = self.queue.pop().expect("something is planned");
            self.now = at;
            if let Some(node) = what.node()
                && self.machines[node].paused_until > at
            {
                let at = self.machines[node].resumes_at(at, what.is_timer());
                self.queue.push(at, what);
                continue;
            }
            self.happen(what);
        }
        self.now = self.now.max(end);
    }

    pub(crate) fn happen(&mut self, what: What) {
        match what {
            What::Turn { node, life, worker } if self.lives(node, life) => self.turn(node, worker),
            What::Tick { node, life, worker } if self.lives(node, life) => self.tick(node, worker),
            What::Mail { node, life, worker, input } if self.lives(node, life) => {
                self.deliver(node, worker, *input);
            }
            What::Journal { node, life } if self.lives(node, life) => self.run_journal(node),
            What::Store { node, life } if self.lives(node, life) => self.run_store(node),
            What::Membership { node, life } if self.lives(node, life) => {
                self.tick_membership(node);
            }
            What::Leave { node, life, since } if self.lives(node, life) => {
                self.continue_leaving(node, since);
            }
            What::Byzantine { node, life, due } if self.lives(node, life) => {
                self.on_byzantine_due(node, due);
            }
            What::Turn { .. }
            | What::Byzantine { .. }
            | What::Tick { .. }
            | What::Mail { .. }
            | What::Journal { .. }
            | What::Store { .. }
            | What::Leave { .. }
            | What::Membership { .. } => {}
            What::Start { node } => self.start(node),
            What::Dial { node, peer } => self.dial(node, peer),
            What::Packet(packet) => self.on_packet(packet),
            What::CheckLink { node, peer, session } => self.check_link(node, peer, session),
            What::Wake { client, wake } => {
                self.report_conditions();
                let actions = self.clients.wake(client, self.now, wake, self.shape.nodes);
                self.grant(client, actions);
            }
            What::ToNode { client, node, conn, what } => self.on_client(client, node, conn, what),
            What::ToClient { client, conn, what } => {
                if let ToClient::Bytes(bytes) = &what {
                    self.trace.add([self.now, client as u64, 17]);
                    self.trace.add_bytes(bytes);
                }
                self.report_conditions();
                let actions = self.clients.receive(client, self.now, conn, what);
                self.grant(client, actions);
            }
            What::Inspect => self.inspect(),
            What::TickClone => self.tick_clone(),
            What::Grow => self.grow(),
            What::Fault(nth) => self.begin_fault(nth),
            What::FaultEnds(ending) => self.end_fault(ending),
        }
    }

    fn lives(&self, node: usize, life: u32) -> bool {
        let machine = &self.machines[node];
        machine.life == life && machine.process.is_some()
    }

    /// Records a violation, which ends the run.
    pub(crate) fn violate(&mut self, what: String) {
        // No event runs after the first violation, so later checks fail for no reason of their own.
        if self.violation.is_none() {
            self.trace.record(self.now, || NoteKind::Fault { node: None, what: what.clone() });
            self.violation = Some(what);
        }
    }

    /// Whether a [`ManualCluster`](crate::manual::ManualCluster) drives this world.
    pub(crate) fn is_manual(&self) -> bool {
        self.cues.is_some()
    }

    /// Notifies the manual cluster, if there is one.
    pub(crate) fn cue(&mut self, cue: Cue) {
        if let Some(cues) = &mut self.cues {
            cues.push(cue);
        }
    }

    // --- processes ---------------------------------------------------------------------------

    /// Schedules the start of a member that is down.
    pub(crate) fn plan_start(&mut self, node: usize, after: Micros) {
        let is_member = self.is_member(node);
        let machine = &mut self.machines[node];
        if is_member && machine.process.is_none() && !machine.starting {
            machine.starting = true;
            self.queue.push(self.now + after, What::Start { node });
        }
    }

    fn start(&mut self, node: usize) {
        self.begin_start(node);
        let (now, life) = (self.now, self.machines[node].life);
        let peer_map = self.machines[node].damaged.then(|| self.newest_peer_map(node)).flatten();
        let machine = &mut self.machines[node];
        machine.starting = false;
        machine.paused_until = 0;
        let mut found = Vec::new();
        let started = machine.start(now, &self.shape, peer_map.as_ref(), &mut found);
        self.trace.add([now, node as u64, 1, u64::from(life)]);
        for what in found {
            self.trace.record(now, || NoteKind::Node { node, what });
        }
        match started {
            Ok(()) => {}
            // A service manager repeats the start, which succeeds once a peer can be asked.
            Err(StartFailure::Refused(StartError::Incomplete { shard, .. }))
                if self.is_served_elsewhere(shard, node) =>
            {
                return self.plan_start(node, SECOND);
            }
            Err(StartFailure::Refused(error)) => {
                return self.violate(format!("node {} failed to start: {error}", node + 1));
            }
            Err(StartFailure::Replay(error)) => {
                return self.violate(format!(
                    "node {} failed to start: it cannot replay: {error}",
                    node + 1
                ));
            }
        }
        self.trace.record(now, || NoteKind::Running { node, runs: true });
        self.cue(Cue::Started { node });
        self.start_byzantine(node);
        for worker in 0..self.shape.workers {
            self.end_turn(node, worker, Vec::new());
        }
        self.wake_journal(node);
        self.drive_membership(node, MembershipDriver::introduce);
        for peer in 0..self.shape.nodes {
            self.plan_dial(node, peer, START);
        }
    }

    /// Ends a process and restarts it after `down_us`.
    pub(crate) fn stop(&mut self, node: usize, end: End, down_us: Micros) {
        if self.machines[node].process.is_some() {
            self.end_process(node, end);
            self.plan_start(node, down_us.max(START));
        }
    }

    /// Ends a process without restarting it.
    pub(crate) fn end_process(&mut self, node: usize, end: End) {
        self.collect_reached(node);
        let Some(process) = &self.machines[node].process else { return };
        let conns: Vec<_> = process.conns.iter().map(|(conn, at)| (*conn, at.0)).collect();
        if self.machines[node].has_damaged_table() {
            // The next start may drop the table.
            self.witness.on_lost(node);
        }
        self.machines[node].stop(end);
        self.stop_byzantine(node, end);
        self.last_exit_at = self.now;
        self.back_up(node);
        let now = self.now;
        self.trace.add([now, node as u64, 2, end as u64]);
        self.trace.record(now, || NoteKind::Running { node, runs: false });
        for (conn, client) in conns {
            // A power loss closes no sockets, so the client notices later.
            let silence = if end == End::Killed { 0 } else { 500 * MILLISECOND };
            self.send_to_client(client, conn, ToClient::Closed, now + silence);
        }
        self.drop_links(node, end == End::Killed);
    }

    /// Restarts a node after a fatal error.
    pub(crate) fn fatal(&mut self, node: usize, why: &str) {
        let now = self.now;
        self.trace.record(now, || NoteKind::Node { node, what: format!("the node stops: {why}") });
        self.stop(node, End::PowerLoss, 200 * MILLISECOND);
    }

    // --- journal and store -------------------------------------------------------------------

    pub(crate) fn wake_journal(&mut self, node: usize) {
        let (now, life) = (self.now, self.machines[node].life);
        let Some(process) = &mut self.machines[node].process else { return };
        let at = process.journal.next_at(now);
        if process.journal_at.is_none_or(|planned| at < planned) {
            process.journal_at = Some(at);
            self.queue.push(at, What::Journal { node, life });
        }
    }

    pub(crate) fn wake_store(&mut self, node: usize) {
        let (now, life) = (self.now, self.machines[node].life);
        let Some(process) = &mut self.machines[node].process else { return };
        let Some(at) = process.store.next_at(now) else { return };
        if process.store_at.is_none_or(|planned| at < planned) {
            process.store_at = Some(at);
            self.queue.push(at, What::Store { node, life });
        }
    }

    fn run_journal(&mut self, node: usize) {
        let now = self.now;
        let Some((process, mut pace)) = self.machines[node].process_and_pace(now) else { return };
        // This wake-up is stale: the journal ran earlier and was rescheduled.
        if process.journal_at.is_none_or(|at| at > now) {
            return;
        }
        process.journal_at = None;
        let mut notices = Vec::new();
        let before = process.journal.syncing_until();
        let done = process.journal.run(now, &mut pace, &mut notices);
        let after = process.journal.syncing_until();
        for (sync, done) in [(before, true), (after, false)] {
            if sync.is_some() && before != after {
                self.cue(Cue::Sync { node, done });
            }
        }
        for notice in notices {
            self.on_journal(node, notice);
        }
        match done {
            Ok(()) => self.wake_journal(node),
            Err(error) => self.fatal(node, &format!("the journal failed: {error}")),
        }
    }

    fn on_journal(&mut self, node: usize, notice: journal::Notice) {
        match notice {
            journal::Notice::Persisted { worker, ticket } => {
                self.deliver(node, worker, Input::Persisted(ticket));
            }
            journal::Notice::Located(read, plan) => self.read_journal(node, read, plan),
            journal::Notice::Synced(()) => {
                if let Some(process) = &mut self.machines[node].process {
                    process.store.on_synced();
                    self.wake_store(node);
                }
            }
            journal::Notice::DiskFree(bytes) => {
                self.deliver_all(node, || Input::DiskFree(bytes.min(FREE_BYTES)));
            }
            journal::Notice::DiskFull(full) => self.deliver_all(node, || Input::DiskFull(full)),
            journal::Notice::ReserveUsed(used) => {
                self.deliver_all(node, || Input::ReserveUsed(used));
            }
            journal::Notice::Throttled(on) => self.deliver_all(node, || Input::Throttled(on)),
            journal::Notice::FlushWanted(shard) => {
                let home = quorate_node::home(shard, self.shape.workers);
                self.deliver(node, home, Input::FlushWanted(shard));
                self.ask_store(node, store::Request::Hurry(shard));
            }
            journal::Notice::Wiped(wipe) => self.ask_store(node, store::Request::Wipe(wipe)),
            journal::Notice::ReclaimSpace => self.ask_store(node, store::Request::ReclaimSpace),
        }
    }

    fn run_store(&mut self, node: usize) {
        let now = self.now;
        let Some((process, mut pace)) = self.machines[node].process_and_pace(now) else { return };
        if process.store_at.is_none_or(|at| at > now) {
            return;
        }
        process.store_at = None;
        let mut said = Vec::new();
        let done = process.store.run(now, &mut pace, &mut said);
        for said in said {
            match said {
                store::Said::Notice(notice) => self.on_store(node, notice),
                store::Said::Sync => self.ask_journal(node, journal::Request::Sync(())),
                store::Said::Closed => self.ask_journal(node, journal::Request::Close),
            }
        }
        match done {
            Ok(()) => self.wake_store(node),
            Err(error) => self.fatal(node, &format!("the store failed: {error}")),
        }
    }

    fn on_store(&mut self, node: usize, notice: store::Notice) {
        let home = |shard| quorate_node::home(shard, self.shape.workers);
        match notice {
            store::Notice::Flushed { shard, mark } => {
                self.deliver(node, home(shard), Input::Flushed(shard, mark));
                // A node that is short of memory is told at times that its process has outgrown it.
                if self.shape.knobs.memory_bytes < 16 << 10 && mark.applied % 8 == 0 {
                    self.deliver_all(node, || Input::MemoryExcess(4 << 10));
                }
            }
            store::Notice::Opened(shard) => {
                let Some(process) = &self.machines[node].process else { return };
                let table = process.store.tables()[shard as usize].clone();
                self.deliver(node, home(shard), Input::TableOpened(shard, table));
            }
            store::Notice::Durable { shard, applied } => {
                self.ask_journal(node, journal::Request::Durable { shard, applied });
            }
            store::Notice::Waits(waits) => {
                self.ask_journal(node, journal::Request::StoreWaits(waits));
            }
            // Simulated tables need no compaction.
            store::Notice::CompactionWanted(_) => {}
            // A persisted simulated table has no obsolete pairs.
            store::Notice::RewriteWanted | store::Notice::Wiped => {
                self.deliver(node, 0, Input::Wiped);
            }
        }
    }

    pub(crate) fn ask_journal(&mut self, node: usize, request: journal::Request) {
        let now = self.now;
        if let Some(process) = &mut self.machines[node].process {
            process.journal.ask(now, request);
            self.wake_journal(node);
        }
    }

    pub(crate) fn ask_store(&mut self, node: usize, request: store::Request) {
        if let Some(process) = &mut self.machines[node].process {
            process.store.ask(request);
            self.wake_store(node);
        }
    }

    // --- clients -----------------------------------------------------------------------------

    fn grant(&mut self, client: usize, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Send { node, conn, what, at } => {
                    self.queue.push(at, What::ToNode { client, node, conn, what });
                }
                Action::Wake { at, wake } => self.queue.push(at, What::Wake { client, wake }),
            }
        }
    }

    /// Sends an event to a client, leaving the node at `at`.
    fn send_to_client(&mut self, client: usize, conn: ConnId, what: ToClient, at: Micros) {
        let at = if self.is_manual() {
            at + self.shape.knobs.client_us
        } else {
            self.clients.arrival(client, at)
        };
        self.queue.push(at, What::ToClient { client, conn, what });
    }

    fn on_client(&mut self, client: usize, node: usize, conn: ConnId, what: ToNode) {
        let now = self.now;
        let workers = self.shape.workers;
        let Some(process) = &mut self.machines[node].process else {
            return self.send_to_client(client, conn, ToClient::Closed, now);
        };
        let (worker, input) = match what {
            ToNode::Connect => {
                let worker = process.next_worker;
                process.next_worker = (worker + 1) % workers;
                process.conns.insert(conn, (client, worker));
                self.send_to_client(client, conn, ToClient::Accepted, now);
                (worker, Input::Connected(conn, client, self.shape.client_target(node)))
            }
            ToNode::Bytes(bytes) => {
                let Some((_, worker)) = process.conns.get(&conn) else {
                    return self.send_to_client(client, conn, ToClient::Closed, now);
                };
                let said = crate::trace::shorten;
                let told = || NoteKind::Client { client, node, reply: false, said: said(&bytes) };
                self.trace.record(now, told);
                (*worker, Input::Received(conn, bytes))
            }
            ToNode::Ended => {
                let Some((_, worker)) = process.conns.get(&conn) else { return };
                (*worker, Input::Ended(conn))
            }
            ToNode::Leave => {
                let Some((_, worker)) = process.conns.remove(&conn) else { return };
                (worker, Input::Disconnected(conn))
            }
        };
        self.deliver(node, worker, input);
    }
}
