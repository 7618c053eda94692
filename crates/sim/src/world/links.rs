//! Sessions between nodes: drives the production link protocol over simulated sockets.

use super::{What, World};
use crate::machine::Input;
use crate::manual::Cue;
use crate::net::{End, Packet, Payload};
use crate::queue::{MILLISECOND, Micros};
use crate::trace::NoteKind;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_node::peer::split;
use quorate_protocol::peer_session::{Hello, LINK_VERSION, Link, LinkError, LinkEvent};
use quorate_protocol::process_identity::{
    Greeted, Greeting, Process, Starts, TurnedAway, new_start,
};

/// The id of every simulated cluster.
const CLUSTER: u64 = 0x5155_4f52_4154_4531;

impl World {
    pub(super) fn transmit(&mut self, from: usize, to: usize, session: u64, payload: Payload) {
        let packet = Packet { from, to, session, payload };
        let mut arrivals = std::mem::take(&mut self.arrivals);
        self.net.send(self.now, packet, &mut self.trace, &mut arrivals);
        for (at, packet) in arrivals.drain(..) {
            self.queue.push(at, What::Packet(packet));
        }
        self.arrivals = arrivals;
    }

    /// Schedules a dial, if `node` is the dialling side and has no session.
    pub(crate) fn plan_dial(&mut self, node: usize, peer: usize, after: Micros) {
        if self.is_dialler(node, peer)
            && self.knows(node, peer)
            && self.machines[node].process.is_some()
            && self.net.begins_dialing(node, peer)
        {
            let wait = after + self.net.backoff(node, peer);
            self.queue.push(self.now + wait, What::Dial { node, peer });
        }
    }

    pub(crate) fn dial(&mut self, node: usize, peer: usize) {
        let wanted = self.net.dials(node, peer) && self.is_dialler(node, peer);
        let wanted = wanted && self.knows(node, peer);
        if !wanted || self.machines[node].process.is_none() {
            return;
        }
        let session = self.net.new_session();
        if let Some(carrier) = (0..self.shape.nodes).find(|it| self.uses_tunnel([node, peer], *it))
        {
            self.net.begin_tunnel(session, carrier);
            *self.happened.entry("tunnels dialled").or_default() += 1;
        }
        self.transmit(node, peer, session, Payload::Dial);
        // Retry in case this attempt fails.
        self.plan_dial(node, peer, 0);
    }

    /// Whether a link needs a tunnel, and `carrier` provides one.
    fn uses_tunnel(&self, ends: [usize; 2], carrier: usize) -> bool {
        self.shape.has_tunnels
            && self.net.is_broken(ends[0], ends[1])
            && self.net.can_carry(ends, carrier)
            && self.machines[carrier].paused_until <= self.now
            && self.machines[carrier]
                .map
                .as_ref()
                .is_none_or(|map| map.admits_tunnel(ends.map(|it| self.id(it)), self.id(carrier)))
    }

    /// Begins this node's end of a session.
    fn begin_session(&mut self, node: usize, peer: usize, session: u64) {
        let now = self.machines[node].clock.read(self.now).mono;
        let nonce = self.net.nonce();
        let me = Hello { cluster: CLUSTER, node: self.id(node), version: LINK_VERSION, nonce };
        let mut link = Link::new(me, Some(self.id(peer)), now);
        let hello = link.start(now);
        *self.net.end(node, peer) =
            Some(End { link, session, greeting: None, up: false, wake_at: None });
        self.transmit(node, peer, session, Payload::Frame(hello));
        self.plan_link_tick(node, peer);
    }

    /// Closes this node's end of a session, and sends a reset if `sends_reset`.
    fn end_session(&mut self, node: usize, peer: usize, sends_reset: bool) {
        let Some(end) = self.net.end(node, peer).take() else { return };
        if end.up {
            let id = self.id(peer);
            self.deliver_all(node, || Input::PeerDown(id));
            self.cue(Cue::Unlinked { node, peer, by_peer: !sends_reset });
            self.machines[node].starts.on_down(id);
            self.send_company(node);
        }
        if sends_reset {
            self.transmit(node, peer, end.session, Payload::Reset);
        }
        self.plan_dial(node, peer, 0);
    }

    /// Closes all sessions of a process that has ended.
    pub(crate) fn drop_links(&mut self, node: usize, sends_reset: bool) {
        for peer in 0..self.machines.len() {
            if peer != node {
                self.end_session(node, peer, sends_reset);
            }
        }
    }

    pub(crate) fn on_packet(&mut self, packet: Packet) {
        let Some(packet) = self.net.arrive(packet) else { return };
        let Packet { from, to, session, payload } = packet;
        // The clone's machine may have changed identity since the packet was sent.
        if self.machines[to].process.is_none() || self.id(from) == self.id(to) {
            return;
        }
        let known = self.net.end(to, from).as_ref().map(|end| end.session);
        match payload {
            // The dialler tries again.
            Payload::Dial if !self.knows(to, from) => {}
            Payload::Dial => {
                // A delayed dial must not end a newer session.
                if known.is_some_and(|known| known >= session) {
                    return;
                }
                self.end_session(to, from, false);
                self.transmit(to, from, session, Payload::Accept);
                self.begin_session(to, from, session);
            }
            Payload::Accept if known.is_none() && !self.is_of_earlier_clone(to, session) => {
                self.begin_session(to, from, session);
            }
            Payload::Accept => self.transmit(to, from, session, Payload::Reset),
            Payload::Reset if known == Some(session) => self.end_session(to, from, false),
            Payload::Frame(bytes) if known == Some(session) => self.on_frame(to, from, &bytes),
            Payload::Frame(_) => self.transmit(to, from, session, Payload::Reset),
            Payload::Reset => {}
            Payload::Byzantine(bytes) => self.on_byzantine_message(to, from, &bytes),
        }
    }

    fn on_frame(&mut self, node: usize, peer: usize, bytes: &[u8]) {
        let now = self.machines[node].clock.read(self.now);
        let Some(end) = self.net.end(node, peer) else { return };
        let mut events = Vec::new();
        end.link.note_clocks(now);
        let result = end.link.received(now.mono, bytes, &mut events);
        for event in events {
            match event {
                LinkEvent::Up(_) if self.clones.is_some() => self.greet(node, peer),
                LinkEvent::Clock(reading) => {
                    let id = self.id(peer);
                    self.deliver_all(node, || Input::PeerClock(id, reading));
                }
                LinkEvent::RoundTrip(ms) => {
                    let id = self.id(peer);
                    self.deliver_all(node, || Input::PeerDistance(id, ms));
                }
                LinkEvent::Up(_) => self.on_up(node, peer, None),
                LinkEvent::MessageBatch(message_batch) => {
                    self.on_message_batch(node, peer, &message_batch);
                }
            }
        }
        match result {
            Ok(()) => self.tick_link(node, peer),
            Err(error) => {
                self.trace.add([self.now, node as u64, peer as u64, 21]);
                self.trace.record(self.now, || NoteKind::Rejected { node, peer, error });
                match broken_by(error) {
                    Some(path) => self.reached.mark(path),
                    None => self.violate(format!("node {} rejected a link: {error}", node + 1)),
                }
                self.end_session(node, peer, true);
            }
        }
    }

    /// Reports a link to the workers as up.
    fn on_up(&mut self, node: usize, peer: usize, process: Option<Process>) {
        let id = self.id(peer);
        // A node has one link per peer id, even if two processes claim that id.
        for other in (0..self.machines.len()).filter(|other| *other != peer) {
            if self.id(other) == id && self.net.end(node, other).as_ref().is_some_and(|end| end.up)
            {
                self.end_session(node, other, true);
            }
        }
        let Some(end) = self.net.end(node, peer) else { return };
        end.up = true;
        end.link.start_probing(self.machines[node].clock.read(self.now).mono);
        let session = end.session;
        self.net.connected(node, peer);
        self.deliver_all(node, || Input::PeerUp(id, session));
        self.cue(Cue::Linked { node, peer });
        self.machines[node].starts.on_up(id, process);
        self.send_company(node);
    }

    fn on_message_batch(&mut self, node: usize, peer: usize, message_batch: &[u8]) {
        let Some(end) = self.net.end(node, peer) else { return };
        if !end.up {
            return self.on_greeting(node, peer, message_batch);
        }
        let id = self.id(peer);
        if self.clones.is_some() && self.machines[node].starts.take_company(id, message_batch) {
            return;
        }
        match split(message_batch, self.shape.workers) {
            Some(parts) => {
                for (worker, bytes) in parts {
                    self.deliver(node, worker, Input::Peer(id, bytes));
                }
            }
            // The checksum passed, so a malformed batch is a bug.
            None => self.violate(format!("node {} received a malformed message batch", node + 1)),
        }
    }

    /// Sends a message batch to a node in this session, whichever machine is at its other end.
    pub(crate) fn send_in(&mut self, node: usize, to: NodeId, session: u64, message_batch: &[u8]) {
        let is_it = |machine: &usize| {
            self.id(*machine) == to
                && self.net.end_of(node, *machine).is_some_and(|end| end.session == session)
        };
        if let Some(peer) = (0..self.machines.len()).find(is_it) {
            self.send_message_batch(node, peer, session, message_batch);
        }
    }

    /// Sends a message batch if the session is still up.
    pub(crate) fn send_message_batch(
        &mut self,
        node: usize,
        peer: usize,
        session: u64,
        message_batch: &[u8],
    ) {
        let now = self.machines[node].clock.read(self.now).mono;
        let Some(end) = self.net.end(node, peer) else { return };
        if end.session != session || !end.link.is_up() || message_batch.is_empty() {
            return;
        }
        let frame = end.link.seal(now, message_batch);
        self.transmit_frames(node, peer, session, frame);
    }

    fn transmit_frames(&mut self, node: usize, peer: usize, session: u64, frames: Vec<u8>) {
        let segment_bytes = self.net.segment_bytes(node, peer);
        if (1..=segment_bytes).contains(&frames.len()) {
            return self.transmit(node, peer, session, Payload::Frame(frames));
        }
        for segment in frames.chunks(segment_bytes) {
            self.transmit(node, peer, session, Payload::Frame(segment.to_vec()));
        }
    }

    pub(crate) fn check_link(&mut self, node: usize, peer: usize, session: u64) {
        let now = self.now;
        let Some(end) = self.net.end(node, peer) else { return };
        if end.session == session && end.wake_at.is_some_and(|at| at <= now) {
            end.wake_at = None;
            self.tick_link(node, peer);
        }
    }

    /// Runs a link's timers.
    fn tick_link(&mut self, node: usize, peer: usize) {
        if self.net.carrier(node, peer).is_some_and(|it| !self.uses_tunnel([node, peer], it)) {
            return self.end_session(node, peer, true);
        }
        let clocks = self.machines[node].clock.read(self.now);
        let Some(end) = self.net.end(node, peer) else { return };
        end.link.note_clocks(clocks);
        let now = clocks.mono;
        if end.link.next_deadline() > now {
            return self.plan_link_tick(node, peer);
        }
        let mut bytes = Vec::new();
        let (session, result) = (end.session, end.link.tick(now, &mut bytes));
        self.transmit_frames(node, peer, session, bytes);
        match result {
            Ok(()) => self.plan_link_tick(node, peer),
            Err(_) => {
                self.reached.mark(RarePath::LinkSilent);
                self.end_session(node, peer, true);
            }
        }
    }

    fn plan_link_tick(&mut self, node: usize, peer: usize) {
        let now = self.now;
        let clock = &self.machines[node].clock;
        let Some(end) = self.net.end(node, peer) else { return };
        let at = clock.when(now, end.link.next_deadline());
        if end.wake_at.is_none_or(|planned| at < planned) {
            end.wake_at = Some(at);
            let session = end.session;
            self.queue.push(at, What::CheckLink { node, peer, session });
        }
    }
}

/// In runs with clones, both ends exchange process identities, as real servers do.
impl World {
    /// Gives a starting process its identity.
    pub(crate) fn begin_start(&mut self, node: usize) {
        if self.clones.is_some() {
            let start = new_start(self.now / MILLISECOND, self.net.nonce());
            let starts = &mut self.machines[node].starts;
            *starts = Starts::begin(start, starts.own().to_vec(), starts.met().clone())
                .with_made_up(starts.made_up());
        }
    }

    fn greet(&mut self, node: usize, peer: usize) {
        let (me, id) = (self.id(node), self.id(peer));
        // A clone has the identity of its original.
        let (greeting, message_batch) = Greeting::begin(&self.machines[node].starts, me, id, id);
        let Some(end) = self.net.end(node, peer) else { return };
        end.greeting = Some(greeting);
        let session = end.session;
        self.send_message_batch(node, peer, session, &message_batch);
    }

    fn on_greeting(&mut self, node: usize, peer: usize, message_batch: &[u8]) {
        let Some(end) = self.net.end(node, peer) else { return };
        let session = end.session;
        let greeting = end.greeting.as_mut().expect("a link greets before it is up");
        match greeting.take(&mut self.machines[node].starts, message_batch) {
            Ok(Greeted::Answer(answer)) => self.send_message_batch(node, peer, session, &answer),
            Ok(Greeted::Welcome(process)) => {
                let id = self.id(peer);
                self.machines[node].starts.meet(id, process);
                self.on_up(node, peer, Some(process));
            }
            Err(turned_away) => {
                // The other end's verdict may be about a process that has ended meanwhile.
                let is_at_fault = matches!(turned_away, TurnedAway::Us(_) | TurnedAway::Apart(_));
                let is_copy = self.is_clone(node) || self.machines[node].rollback.is_some();
                if is_at_fault && !is_copy && !self.is_clone(peer) {
                    self.violate(format!("node {}: {turned_away}", node + 1));
                }
                self.end_session(node, peer, true);
                self.catch_up_if_rolled_back(node);
            }
        }
    }

    fn send_company(&mut self, node: usize) {
        let company: Vec<_> = self.machines[node].starts.company().collect();
        for (to, message_batch) in company {
            let at = |machine: &usize| {
                self.id(*machine) == to && self.net.end_of(node, *machine).is_some_and(|end| end.up)
            };
            if let Some(peer) = (0..self.machines.len()).find(at)
                && let Some(session) = self.net.end_of(node, peer).map(|end| end.session)
            {
                self.send_message_batch(node, peer, session, &message_batch);
            }
        }
    }
}

/// Returns the rare path of an error that network faults can cause, or `None` for any other error.
fn broken_by(error: LinkError) -> Option<RarePath> {
    match error {
        LinkError::Checksum { .. } | LinkError::Malformed | LinkError::TooLong { .. } => {
            Some(RarePath::LinkDamaged)
        }
        LinkError::Sequence { .. } => Some(RarePath::LinkGap),
        LinkError::Cluster { .. }
        | LinkError::Version { .. }
        | LinkError::Node { .. }
        | LinkError::Overflow
        | LinkError::Silent { .. } => None,
    }
}
