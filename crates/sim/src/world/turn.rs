//! A worker's turn: delivers its inputs and performs its effects.

use super::{What, World};
use crate::chance::ppm;
use crate::client::ToClient;
use crate::journal;
use crate::machine::Input;
use crate::manual::Cue;
use crate::queue::Micros;
use crate::store;
use crate::trace::{NoteKind, shorten};
use quorate_node::{ConnId, Effect, Event, JournalRead, Message, Time, WorkerId};
use quorate_storage::journal::ReadPlan;

/// The most inputs of one turn.
const INPUTS_MAX: usize = 1024;

/// The longest read-ahead on a healthy disk.
const READ_US_MAX: Micros = 5_000;

impl World {
    /// Queues an input for a worker's next turn.
    pub(crate) fn deliver(&mut self, node: usize, worker: WorkerId, input: Input) {
        let Some(process) = &mut self.machines[node].process else { return };
        process.slots[usize::from(worker)].inbox.push_back(input);
        self.plan_turn(node, worker);
    }

    /// Queues an input for every worker of a node.
    pub(crate) fn deliver_all(&mut self, node: usize, input: impl Fn() -> Input) {
        for worker in 0..self.shape.workers {
            self.deliver(node, worker, input());
        }
    }

    fn plan_turn(&mut self, node: usize, worker: WorkerId) {
        let now = self.now;
        let machine = &mut self.machines[node];
        let time = machine.clock.read(now);
        let Some(process) = &mut machine.process else { return };
        let slot = &mut process.slots[usize::from(worker)];
        if slot.turn.is_some() || slot.inbox.is_empty() {
            return;
        }
        slot.turn = Some(time);
        let mut delay = 1 + machine.prng.below(self.shape.knobs.loop_us);
        if machine.slow_until > now {
            delay += machine.prng.below(machine.slow_us + 1);
        }
        self.queue.push(now + delay, What::Turn { node, life: machine.life, worker });
    }

    /// Queues a tick if the worker's deadline has passed.
    pub(crate) fn tick(&mut self, node: usize, worker: WorkerId) {
        let now = self.now;
        let machine = &mut self.machines[node];
        let mono = machine.clock.read(now).mono;
        let Some(process) = &mut machine.process else { return };
        let slot = &mut process.slots[usize::from(worker)];
        if slot.tick_at.is_none_or(|at| at > now) {
            return;
        }
        slot.tick_at = None;
        if slot.worker.next_deadline().is_some_and(|at| at <= mono) {
            if !std::mem::replace(&mut slot.ticks, true) {
                self.deliver(node, worker, Input::Tick);
            }
        } else {
            self.plan_tick(node, worker);
        }
    }

    fn plan_tick(&mut self, node: usize, worker: WorkerId) {
        let now = self.now;
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.process else { return };
        let slot = &mut process.slots[usize::from(worker)];
        let Some(deadline) = slot.worker.next_deadline() else { return };
        let at = machine.clock.when(now, deadline);
        if !slot.ticks && slot.tick_at.is_none_or(|planned| at < planned) {
            slot.tick_at = Some(at);
            self.queue.push(at, What::Tick { node, life: machine.life, worker });
        }
    }

    /// Runs a turn with some or all of the worker's inbox.
    pub(crate) fn turn(&mut self, node: usize, worker: WorkerId) {
        let now = self.now;
        let machine = &mut self.machines[node];
        let mut time = machine.clock.read(now);
        let Some(process) = &mut machine.process else { return };
        let slot = &mut process.slots[usize::from(worker)];
        let planned = slot.turn.take();
        if self.shape.knobs.stale_turns {
            time = planned.unwrap_or(time);
        }
        let mut count = slot.inbox.len().min(INPUTS_MAX);
        if count > 1 && ppm(&mut machine.prng, self.shape.knobs.partial_ppm) {
            count = 1 + machine.prng.below(count as u64) as usize;
        }
        self.trace.add([now, node as u64, u64::from(worker), count as u64, 3]);
        let mut effects = Vec::new();
        for input in slot.inbox.drain(..count) {
            self.trace.events += 1;
            trace_input(&mut self.trace, &input);
            match input {
                Input::Tick => slot.ticks = false,
                Input::PeerUp(peer, session) => drop(slot.sessions.insert(peer, session)),
                Input::PeerDown(peer) => drop(slot.sessions.remove(&peer)),
                _ => {}
            }
            // Peer messages get a fresh clock reading.
            let time =
                if matches!(input, Input::Peer(..)) { machine.clock.read(now) } else { time };
            step(&mut slot.worker, time, input, &mut effects);
        }
        self.end_turn(node, worker, effects);
    }

    /// Ends a turn and performs its effects.
    pub(crate) fn end_turn(&mut self, node: usize, worker: WorkerId, mut effects: Vec<Effect>) {
        let machine = &mut self.machines[node];
        let time = machine.clock.read(self.now);
        let Some(process) = &mut machine.process else { return };
        let own = &mut process.slots[usize::from(worker)].worker;
        own.end_turn(time, &mut effects);
        // Planted bugs test the checks of what clients can see.
        if !quorate_base::mutation::is_any_active() {
            own.check_invariants();
        }
        self.witness_turn(node, &effects);
        for effect in effects {
            self.carry_out(node, worker, effect);
        }
        self.plan_tick(node, worker);
        self.plan_turn(node, worker);
    }

    fn carry_out(&mut self, node: usize, worker: WorkerId, mut effect: Effect) {
        let now = self.now;
        let machine = &mut self.machines[node];
        let life = machine.life;
        if let Effect::Send { bytes, .. } | Effect::Peer { bytes, .. } = &mut effect {
            machine.rewrite(bytes);
        }
        let Some(process) = &mut machine.process else { return };
        let output_at = now.max(process.slots[usize::from(worker)].registered_at);
        match effect {
            Effect::SendShared { conn, bytes } => {
                self.carry_out(node, worker, Effect::Send { conn, bytes: bytes.to_vec() });
            }
            Effect::Send { conn, bytes } => {
                let Some((client, _)) = process.conns.get(&conn).copied() else { return };
                if self.shape.gateway == Some(node) && bytes[0] != b'-' {
                    *self.happened.entry("replies from a gateway").or_default() += 1;
                }
                self.trace.record(now, || NoteKind::Client {
                    client,
                    node,
                    reply: true,
                    said: shorten(&bytes),
                });
                if self.clients.is_at(client, conn) {
                    self.watch_replies(node, client, &bytes);
                }
                self.send_if_connected(client, conn, ToClient::Bytes(bytes), output_at);
            }
            Effect::Close { conn } | Effect::CutOff { conn } => {
                let Some((client, at)) = process.conns.remove(&conn) else { return };
                self.send_if_connected(client, conn, ToClient::Closed, output_at);
                self.deliver(node, at, Input::Disconnected(conn));
            }
            Effect::Persist(frame) => {
                if self.checks_agreement(node)
                    && let Err(what) = self.agreement.on_persist(node, life, &frame.records)
                {
                    self.violate(what);
                }
                self.ask_journal(node, journal::Request::Append { worker, frame });
            }
            Effect::Flush(flush) => {
                if self.checks_agreement(node)
                    && let Err(what) = self.agreement.on_flush(node, &flush)
                {
                    self.violate(what);
                }
                self.ask_store(node, store::Request::Write(flush));
            }
            Effect::Damage(what) => {
                let is_late = machine.late_reports > 0;
                machine.late_reports -= usize::from(is_late);
                if !machine.damaged && !is_late {
                    self.violate(format!(
                        "node {} reports corruption on healthy disks: {what}",
                        node + 1
                    ));
                }
            }
            Effect::Shard(event) => {
                self.trace.record(now, || NoteKind::Shard { node, event });
                self.cue(Cue::Effect { node, worker, effect });
            }
            Effect::Observe { job } if self.cues.is_none() => {
                self.deliver(node, worker, Input::Observed(job, Box::default()));
            }
            // Only a manual cluster handles these.
            Effect::Notice(_)
            | Effect::Warning(_)
            | Effect::Shutdown { .. }
            | Effect::Observe { .. }
            | Effect::RoundTrip { .. }
            | Effect::Control { .. }
            | Effect::Survey { .. }
            | Effect::RedisSync { .. }
            | Effect::SaveAndStop { .. }
            | Effect::Replicate { .. } => self.cue(Cue::Effect { node, worker, effect }),
            Effect::Byzantine { conn, reply_id, task } => {
                self.on_byzantine_task(node, (worker, conn, reply_id), *task);
            }
            Effect::CatchUp(request) => self.ask_journal(node, journal::Request::CatchUp(request)),
            Effect::OpenTable { shard } => self.ask_store(node, store::Request::Open(shard)),
            Effect::DropTable { shard } => self.ask_store(node, store::Request::Drop(shard)),
            Effect::Wipe(wipe) => self.ask_journal(node, journal::Request::Wipe(wipe)),
            Effect::ReadAhead(ahead) => {
                let us = machine.prng.below(READ_US_MAX);
                let at = now + machine.disk_fault.stretch(now, us);
                let input = Box::new(Input::ReadAheadResult(ahead.read()));
                self.queue.push(at, What::Mail { node, life, worker, input });
            }
            // Simulated nodes never convert from standalone to cluster.
            Effect::Quiet { .. }
            | Effect::MajorityMet
            | Effect::Cut(_)
            | Effect::NoCut(..)
            | Effect::CutByBackup
            | Effect::MoveSource(_)
            | Effect::SourceChanged => {}
            Effect::Log { .. } => {}
            Effect::Map(map) => {
                self.on_map(node, &map);
                self.witness_rules(&map);
            }
            Effect::Changed { ticket, reply } => {
                self.drive_membership(node, |driver, now, notices| {
                    driver.on_changed(now, ticket, &reply, notices);
                });
                self.on_changed(node, ticket, &reply);
                self.cue(Cue::Changed { node, ticket, reply });
            }
            Effect::Peer { to, bytes } => {
                // A message for one session must not be sent in the next.
                let session = process.slots[usize::from(worker)].sessions.get(&to).copied();
                if let Some(session) = session {
                    self.witness_message(node, to, &bytes);
                    self.send_in(node, to, session, &bytes);
                }
            }
            Effect::Message { to, message } => {
                let is_registration = matches!(*message, Message::Registered(_));
                let input = Input::Message(worker, message);
                let mail_us = self.shape.knobs.mail_us;
                if mail_us == 0 {
                    return self.deliver(node, to, input);
                }
                let delay = machine.prng.below(mail_us + 1);
                let at = process.mail_arrival(worker, to, now + delay);
                if is_registration {
                    process.slots[usize::from(worker)].registered_at = at.max(output_at);
                }
                let input = Box::new(input);
                self.queue.push(at, What::Mail { node, life, worker: to, input });
            }
        }
    }

    /// Reads journal entries for a lagging follower, and delivers them after the disk's latency.
    pub(super) fn read_journal(&mut self, node: usize, read: JournalRead, plan: Option<ReadPlan>) {
        let machine = &mut self.machines[node];
        let Some(process) = &machine.process else { return };
        let plan = plan.filter(|_| self.healed || !self.shape.knobs.fails_journal_reads());
        let entries = plan.and_then(|plan| plan.read(process.journal.disk()));
        let us = machine.prng.below(READ_US_MAX);
        let at = self.now + machine.disk_fault.stretch(self.now, us);
        let input = Box::new(Input::JournalRead(read, entries.unwrap_or_default()));
        self.queue.push(at, What::Mail { node, life: machine.life, worker: read.worker, input });
    }

    fn send_if_connected(&mut self, client: usize, conn: ConnId, what: ToClient, at: Micros) {
        if self.is_manual() || self.clients.is_at(client, conn) {
            self.send_to_client(client, conn, what, at);
        }
    }

    /// Whether a machine's log is checked for agreement. The check keeps every entry, which is too
    /// much for a manual cluster that runs for days.
    fn checks_agreement(&self, node: usize) -> bool {
        !self.is_clone(node) && !self.is_manual()
    }
}

fn step(worker: &mut quorate_node::Worker, time: Time, input: Input, effects: &mut Vec<Effect>) {
    let event = match input {
        Input::Connected(conn, client, local) => {
            let peer = format!("10.0.0.{}:{}", client % 256, 10_000 + conn.0 % 50_000);
            Event::Connected { conn, peer, local: local.unwrap_or_else(|| "10.0.1.1:6379".into()) }
        }
        Input::Received(conn, bytes) => {
            return worker.step(time, Event::Received { conn, bytes: &bytes }, effects);
        }
        Input::Peer(from, bytes) => {
            return worker.step(time, Event::Peer { from, bytes: &bytes }, effects);
        }
        Input::Ended(conn) => Event::Ended { conn },
        Input::Disconnected(conn) => Event::Disconnected { conn },
        Input::Observed(job, runtime) => Event::Observed { job, runtime },
        Input::Controlled { conn, reply_id, reply } => Event::Controlled { conn, reply_id, reply },
        Input::Message(from, message) => Event::Message { from, message },
        Input::Persisted(ticket) => Event::Persisted { ticket },
        Input::Flushed(shard, mark) => Event::Flushed { shard, mark },
        Input::FlushWanted(shard) => Event::FlushWanted { shard },
        Input::TableDamaged(shard, error) => Event::TableDamaged { shard, error },
        Input::DiskFull(full) => Event::DiskFull { full },
        Input::MemoryExcess(bytes) => Event::MemoryExcess { bytes },
        Input::DiskFree(bytes) => Event::DiskFree { bytes },
        Input::ReserveUsed(used) => Event::ReserveUsed { used },
        Input::Throttled(on) => Event::Throttled { on },
        Input::PeerUp(node, _) => Event::PeerUp { node },
        Input::PeerDown(node) => Event::PeerDown { node },
        Input::PeerClock(node, reading) => Event::PeerClock { node, reading },
        Input::PeerDistance(node, round_trip_ms) => Event::PeerDistance { node, round_trip_ms },
        Input::JournalRead(read, entries) => Event::JournalRead(read, entries),
        Input::Wiped => Event::Wiped,
        Input::ByzantineSpace(space) => Event::ByzantineSpaces(vec![*space]),
        Input::ByzantineReply(conn, reply_id, reply) => {
            Event::ByzantineReply { conn, reply_id, reply }
        }
        Input::Tick => Event::Tick,
        Input::Shutdown => Event::Shutdown,
        Input::Change(ticket, change) => Event::Change { ticket, change },
        Input::Map(map) => Event::Map(map),
        Input::MessagesLost => Event::MessagesLost,
        Input::TableOpened(shard, table) => Event::TableOpened { shard, table: Box::new(table) },
        Input::ReadAheadResult(stretch) => Event::ReadAheadResult(stretch),
    };
    worker.step(time, event, effects);
}

fn trace_input(trace: &mut crate::trace::Trace, input: &Input) {
    match input {
        Input::Connected(conn, client, _) => trace.add([1, conn.0, *client as u64]),
        Input::Received(conn, bytes) => {
            trace.add([2, conn.0]);
            trace.add_bytes(bytes);
        }
        Input::Disconnected(conn) => trace.add([3, conn.0]),
        Input::Message(from, message) => {
            // The content affects the hash through its consequences.
            trace.add([4, u64::from(*from), message_kind(message)]);
        }
        Input::Persisted(ticket) => trace.add([5, *ticket]),
        Input::Flushed(shard, mark) => trace.add([6, u64::from(*shard), mark.applied]),
        Input::FlushWanted(shard) => trace.add([7, u64::from(*shard)]),
        Input::DiskFull(full) => trace.add([8, u64::from(*full)]),
        Input::MemoryExcess(bytes) => trace.add([90, *bytes]),
        Input::DiskFree(bytes) => trace.add([20, *bytes]),
        Input::ReserveUsed(used) => trace.add([14, u64::from(*used)]),
        Input::Throttled(on) => trace.add([15, u64::from(*on)]),
        Input::PeerUp(node, session) => trace.add([9, *node, *session]),
        Input::PeerDown(node) => trace.add([10, *node]),
        Input::PeerClock(node, reading) => trace.add([60, *node, reading.wall]),
        Input::PeerDistance(node, ms) => trace.add([40, *node, *ms]),
        Input::Peer(node, bytes) => {
            trace.add([11, *node]);
            trace.add_bytes(bytes);
        }
        Input::JournalRead(read, entries) => trace.add([47, read.after, entries.len() as u64]),
        Input::TableDamaged(shard, _) => trace.add([61, u64::from(*shard)]),
        Input::Wiped => trace.add([41]),
        Input::ByzantineSpace(_) => trace.add([42]),
        Input::ByzantineReply(conn, reply_id, _) => trace.add([43, conn.0, reply_id.0]),
        Input::Tick => trace.add([12]),
        Input::Shutdown => trace.add([13]),
        Input::Change(ticket, _) => trace.add([16, *ticket]),
        Input::Map(map) => trace.add([21, map.version]),
        Input::MessagesLost => trace.add([91]),
        Input::TableOpened(shard, _) => trace.add([18, u64::from(*shard)]),
        Input::ReadAheadResult(stretch) => trace.add([19, stretch.ticket]),
        Input::Ended(conn) => trace.add([22, conn.0]),
        Input::Observed(job, _) => trace.add([23, job.0]),
        Input::Controlled { conn, reply_id, .. } => trace.add([24, conn.0, reply_id.0]),
    }
}

fn message_kind(message: &Message) -> u64 {
    use quorate_node::Message as M;
    match message {
        M::Forward(forwarded) => 100 + forwarded.reply_id.0,
        M::Reply { reply_id, .. } => 200 + reply_id.0,
        M::Borrow { job, .. } | M::Lend { job, .. } | M::Wake { job } => 300 + job.0,
        M::Return { shards } => shards.len() as u64,
        _ => 0,
    }
}
