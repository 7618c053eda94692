//! A session: one connection of a link to a peer.

use super::line::Line;
use super::socket::{Intake, Output};
use super::{Counted, Outbox, Shared};
use crate::inbox::Input;
use crate::tls::{LinkTrust, Tls};
use crate::wire::{Remote, Wire};
use parking_lot::{Mutex, MutexGuard};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_node::peer::proof::CertificateProof;
use quorate_node::peer::{BUSY_MS, ping, says_busy, split};
use quorate_protocol::peer_session::{HANDSHAKE_MS, Incarnation, Link, LinkError, LinkEvent};
use quorate_protocol::process_identity::{Greeted, Greeting, Process, TurnedAway};
use quorate_protocol::status_query::StatusQuery;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// Reads of one socket before yielding.
const READS_MAX: usize = 8;

/// How often the peer's membership and certificate are checked; half as often on a quiet link.
const VERIFY_MS: Millis = 1_000;

/// A wake-up later than this means that this node was stalled.
const LATE_MS: Millis = 50;

/// Grace period in which a removed node keeps its link: 3 s to learn of its removal, and 5 s for its
/// workers to finish their commands.
const REMOVED_MS: Millis = 8_000;

/// Why a link failed or broke.
#[derive(Debug, thiserror::Error)]
pub(super) enum Broken {
    #[error("{0}")]
    Link(#[from] LinkError),
    #[error("{}", crate::tls::explain(.0))]
    Socket(#[from] std::io::Error),
    #[error("the connection attempt timed out")]
    NoAnswer,
    #[error("its peer address is not known yet")]
    Nowhere,
    #[error("the peer closed the connection")]
    Closed,
    #[error("the peer closed the connection during the handshake: see its log")]
    TurnedAway,
    #[error(
        "node {0} is rejected because its data directory has changed, so it has forgotten its \
         votes and writes. Start it with its original directory or, if that is lost, with an \
         empty one and --replace"
    )]
    Forgetful(NodeId),
    #[error("{0}")]
    Stranger(#[from] TurnedAway),
    #[error("cannot record the data directory id of node {0}: {1}")]
    CannotNote(NodeId, std::io::Error),
    #[error("the peer reconnected")]
    Replaced,
    #[error("the peer sent an invalid message batch")]
    Malformed,
    #[error("the peer was removed from the cluster")]
    Removed,
    #[error("the peer presented no certificate from the cluster's current CA")]
    Untrusted,
    #[error("its tunnel is not allowed")]
    Tunnel,
}

impl Broken {
    /// Whether another route to the peer may work.
    pub(super) fn is_of_route(&self) -> bool {
        matches!(
            self,
            Self::Link(_) | Self::Socket(_) | Self::NoAnswer | Self::Closed | Self::TurnedAway
        )
    }

    /// Whether the error can occur transiently in a healthy cluster.
    pub(super) fn may_pass(&self) -> bool {
        use TurnedAway::{ThemTwice, UsTwice};
        matches!(self, Self::Stranger(ThemTwice { .. } | UsTwice { .. }))
    }
}

/// A session and its socket.
pub(super) struct Session<'a> {
    shared: &'a Shared,
    /// Never locked across an await.
    line: Arc<Mutex<Line>>,
    intake: Intake,
    remote: Remote,
    /// Set while an accepted connection's peer is unidentified.
    stranger: Option<Counted>,
    /// The exchange of process identities in progress, and its deadline.
    greeting: Option<(Greeting, Millis)>,
    up: Option<Up>,
    events: Vec<LinkEvent>,
    verify_at: Millis,
    /// When the round trip between workers was last measured.
    pinged_at: Option<Millis>,
    /// The next scheduled wake-up.
    rests_until: Millis,
    /// The node that carries the session, if it is not direct.
    through: Option<NodeId>,
}

/// A session that the workers know of.
struct Up {
    node: NodeId,
    session: u64,
    outbox: Arc<Outbox>,
    /// When the other node was last seen in the roster.
    listed_at: Millis,
    /// Set if the cluster issues the certificates.
    trust: Option<LinkTrust>,
}

impl<'a> Session<'a> {
    /// Creates a session. `expected` is the dialled node, or the guard of an accepted connection.
    pub(super) fn new(
        shared: &'a Shared,
        wire: Wire,
        expected: Result<NodeId, Counted>,
        through: Option<NodeId>,
    ) -> Self {
        let now = shared.clock.now().mono;
        let (expected, stranger) = match expected {
            Ok(node) => (Some(node), None),
            Err(stranger) => (None, Some(stranger)),
        };
        let link = Link::new(shared.hello(), expected, now);
        Self {
            shared,
            intake: Intake::new(wire.reader),
            remote: wire.remote,
            line: Line::new(
                Output::new(wire.writer),
                link.with_incarnation(shared.own.incarnation),
                now,
            ),
            stranger,
            greeting: None,
            up: None,
            events: Vec::new(),
            verify_at: 0,
            pinged_at: None,
            rests_until: now,
            through,
        }
    }

    /// Returns the node id that the peer claims.
    pub(super) fn peer(&self) -> Option<NodeId> {
        self.line.lock().link.peer()
    }

    /// Carries message batches until the session breaks.
    pub(super) async fn run(&mut self) -> Broken {
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        loop {
            if let Err(broken) = self.turn(timer.as_mut()).await {
                return broken;
            }
        }
    }

    /// Ends the session and notifies the workers. Returns whether it had been up.
    pub(super) fn end(self, broken: &Broken) -> bool {
        let Some(Up { node, session, outbox, .. }) = self.up else { return false };
        tracing::warn!("the link with node {node} broke: {broken}");
        let _handshake = self.shared.handshake.lock();
        if self.shared.is_up(node, session) {
            self.shared.observed.not_linked(node, &broken.to_string());
        }
        self.shared.on_down(node, session, &outbox);
        // This session may have consumed its successor's wake-up.
        outbox.wake.notify_one();
        true
    }

    /// Writes pending output, then waits for the next event.
    async fn turn(&mut self, mut timer: Pin<&mut Sleep>) -> Result<(), Broken> {
        let now = self.read_clocks();
        // Do not count the peer's silence while this node was not reading.
        let deaf = self.shared.inboxes.peers_must_wait();
        if deaf || now > self.rests_until + LATE_MS {
            self.line().link.hold(now);
        }
        self.line().tick(now)?;
        if self.greeting.as_ref().is_some_and(|(_, until)| now >= *until) {
            return Err(Broken::NoAnswer);
        }
        self.check_tunnel()?;
        self.line().gather(now)?;
        self.ping_and_verify(now)?;
        self.line().write()?;
        if let Some(up) = &self.up {
            let paced_bytes = self.line.lock().link.queued_bytes();
            self.shared.outboxes.note_paced(&up.outbox, up.session, paced_bytes);
        }

        let deadline = self.line().link.next_deadline().min(now + 2 * VERIFY_MS);
        self.rests_until = deadline.max(now);
        // Nearly every turn postpones the deadline, and waking early is cheaper than resetting the
        // timer.
        let due = Instant::now() + Duration::from_millis(self.rests_until - now);
        if timer.is_elapsed() || due < timer.deadline() {
            timer.as_mut().reset(due);
        }
        let shared = self.shared;
        let outbox = self.up.as_ref().map(|up| &*up.outbox);
        // Neither direction may starve the other, so a turn serves both.
        let socket = poll_fn(|context| {
            let can_write = self.line.lock().poll_progress(context)?.is_ready();
            let can_read = !deaf && self.intake.poll_ready(context)?.is_ready();
            if can_read || can_write {
                Poll::Ready(std::io::Result::Ok((can_read, can_write)))
            } else {
                Poll::Pending
            }
        });
        tokio::select! {
            biased;
            ready = socket => {
                let (can_read, can_write) = ready?;
                if can_read && self.read()? || can_write {
                    tokio::task::yield_now().await;
                }
            }
            () = woken(outbox) => {}
            () = shared.inboxes.peer_capacity(), if deaf => {}
            () = timer => {}
        }
        Ok(())
    }

    /// Periodically measures the round trip between workers, and checks that the peer is still a
    /// trusted member.
    fn ping_and_verify(&mut self, now: Millis) -> Result<(), Broken> {
        let Some(up) = self.up.as_mut().filter(|_| now >= self.verify_at) else { return Ok(()) };
        if let Some(witness) = self.shared.own.known.starts().objections().next() {
            return Err(TurnedAway::Us(witness).into());
        }
        self.verify_at = now + VERIFY_MS;
        if self.pinged_at.is_none_or(|at| now >= at + self.line.lock().link.probe_interval_ms()) {
            self.pinged_at = Some(now);
            self.line.lock().send(now, &ping(self.shared.clock.now().mono_us));
        }
        if let Some(trust) = &mut up.trust {
            if let Some(proof) = trust.next_proof() {
                self.line.lock().send(now, &proof.encode());
            }
            if trust.has_expired(now) {
                return Err(Broken::Untrusted);
            }
        }
        if self.shared.roster.borrow().contains_key(&up.node) {
            up.listed_at = now;
        }
        if now >= up.listed_at + REMOVED_MS { Err(Broken::Removed) } else { Ok(()) }
    }

    /// Reads up to [`READS_MAX`] times. Returns whether more input may be waiting.
    fn read(&mut self) -> Result<bool, Broken> {
        for _ in 0..READS_MAX {
            let bytes = match self.intake.read()? {
                Some([]) if self.up.is_none() => return Err(Broken::TurnedAway),
                Some([]) => return Err(Broken::Closed),
                Some(bytes) => bytes,
                None => return Ok(false),
            };
            // A probe's answer must be read after the probe was sent.
            let (now, mut line) = (self.shared.clock.now(), self.line.lock());
            line.link.note_clocks(now);
            let received = line.link.received(now.mono, bytes, &mut self.events);
            drop(line);
            // Frames that preceded an error are valid.
            self.deliver()?;
            received?;
            self.check_peer()?;
            if self.shared.inboxes.peers_must_wait() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Rejects a peer that lost its data directory, before replying to it.
    fn check_peer(&self) -> Result<(), Broken> {
        let peer = self.peer().zip(self.line.lock().link.peer_incarnation());
        match peer.filter(|_| self.up.is_none()) {
            Some((node, incarnation)) if !self.shared.own.known.accepts(node, incarnation) => {
                Err(Broken::Forgetful(node))
            }
            _ => Ok(()),
        }
    }

    /// Ends a tunnel that a residency rule forbids, or that would replace a direct session.
    fn check_tunnel(&self) -> Result<(), Broken> {
        match self.through.and_then(|carrier| Some((carrier, self.peer()?))) {
            Some((_, peer)) if self.shared.is_direct(peer) => Err(Broken::Replaced),
            Some((carrier, peer))
                if !self.shared.admits_tunnel([self.shared.own.node, peer], carrier) =>
            {
                Err(Broken::Tunnel)
            }
            _ => Ok(()),
        }
    }

    fn deliver(&mut self) -> Result<(), Broken> {
        let mut events = std::mem::take(&mut self.events);
        for event in events.drain(..) {
            match event {
                LinkEvent::Up(node) => self.greet(node)?,
                LinkEvent::MessageBatch(message_batch) if self.up.is_none() => {
                    self.on_greeting(&message_batch)?;
                }
                LinkEvent::MessageBatch(message_batch) => self.on_message_batch(message_batch)?,
                LinkEvent::Clock(reading) => {
                    let node = self.peer().expect("a link that is up has a peer");
                    self.shared.inboxes.send_all(|| Input::PeerClock { node, reading });
                }
                LinkEvent::RoundTrip(round_trip_ms) => {
                    let node = self.peer().expect("a link that is up has a peer");
                    self.shared.inboxes.send_all(|| Input::PeerDistance { node, round_trip_ms });
                }
            }
        }
        self.events = events;
        Ok(())
    }

    /// Starts the exchange of process identities after the link handshake.
    fn greet(&mut self, node: NodeId) -> Result<(), Broken> {
        // An accepted connection must come from a member with a lower id.
        let is_peer = node < self.shared.own.node && self.shared.is_listed(node);
        if self.stranger.is_some() && !(is_peer && self.remote.may_be(node)) {
            return Err(LinkError::Node { expected: None, found: node }.into());
        }
        // The first frame may have arrived in the same read as the hello.
        self.check_peer()?;
        let now = self.now();
        let starts = self.shared.own.known.starts();
        let directory = self.incarnation().id;
        let (greeting, message_batch) =
            Greeting::begin(&starts, self.shared.own.node, node, directory);
        self.line().send(now, &message_batch);
        self.greeting = Some((greeting, now + HANDSHAKE_MS));
        Ok(())
    }

    fn on_greeting(&mut self, message_batch: &[u8]) -> Result<(), Broken> {
        let _handshake = self.shared.handshake.lock();
        let (greeting, _) = self.greeting.as_mut().expect("a link greets before it is up");
        let greeted = self.shared.own.known.greet(greeting, message_batch);
        match greeted {
            Ok(Greeted::Answer(answer)) => {
                let now = self.now();
                self.line().send(now, &answer);
                Ok(())
            }
            Ok(Greeted::Welcome(process)) => self.on_up(process),
            Err(turned_away) => {
                // Flush, so that the peer learns of the rejection too.
                self.line().write()?;
                Err(turned_away.into())
            }
        }
    }

    fn incarnation(&self) -> Incarnation {
        self.line().link.peer_incarnation().expect("a link that is up has a peer")
    }

    fn on_up(&mut self, process: Process) -> Result<(), Broken> {
        self.check_tunnel()?;
        let node = self.peer().expect("a link that is up has a peer");
        let trust = match (&self.shared.own.tls, self.remote.connection()) {
            (Some(Tls::Issued(issued)), Some(connection)) => {
                Some(LinkTrust::new(issued, &connection, node).ok_or(Broken::Untrusted)?)
            }
            _ => None,
        };
        let known = &self.shared.own.known;
        let noted = known.note(node, self.incarnation()).and_then(|()| known.meet(node, process));
        noted.map_err(|error| Broken::CannotNote(node, error))?;
        self.greeting = None;
        self.stranger = None;
        self.line().link.start_probing(self.now());
        self.intake.set_helper(self.shared.threads.helper());
        self.line().output.set_helper(self.shared.threads.helper());
        let outbox = self.shared.outboxes.of(node);
        let session = self.shared.on_up(node, process, self.through, &outbox);
        Line::attach(&self.line, Arc::clone(&outbox), session);
        self.up = Some(Up { node, session, outbox, listed_at: self.now(), trust });
        self.shared.complaints.lock().clear();
        let address = self.remote.address();
        match self.through {
            None => tracing::info!("linked with node {node} at {address}"),
            Some(carrier) => tracing::warn!("linked with node {node} through node {carrier}"),
        }
        Ok(())
    }

    fn on_message_batch(&mut self, message_batch: Vec<u8>) -> Result<(), Broken> {
        let up = self.up.as_mut().expect("a message batch comes over a link that is up");
        let (node, session) = (up.node, up.session);
        let sessions = self.shared.up.read();
        if sessions.get(&node) != Some(&session) {
            return Err(Broken::Replaced);
        }
        if self.shared.own.known.take_company(node, &message_batch) {
            return Ok(());
        }
        if let Some(proof) = CertificateProof::decode(&message_batch) {
            let is_valid = up.trust.as_mut().is_some_and(|trust| trust.on_proof(&proof));
            return if is_valid { Ok(()) } else { Err(Broken::Untrusted) };
        }
        if let Some(message_batch) = StatusQuery::decode(&message_batch) {
            // If the queue is full, the peer asks again.
            let _ = self.shared.status_queries.try_send((node, message_batch));
            return Ok(());
        }
        let inboxes = &self.shared.inboxes;

        if says_busy(&message_batch) {
            self.line().link.wait_until(self.now() + BUSY_MS);
        }
        for (worker, bytes) in split(message_batch, inboxes.len()).ok_or(Broken::Malformed)? {
            inboxes.send_peer(worker, node, bytes);
        }
        Ok(())
    }

    fn line(&self) -> MutexGuard<'_, Line> {
        self.line.lock()
    }

    /// Passes both clocks to the link, and returns the monotonic one.
    fn read_clocks(&self) -> Millis {
        let now = self.shared.clock.now();
        self.line().link.note_clocks(now);
        now.mono
    }

    fn now(&self) -> Millis {
        self.shared.clock.now().mono
    }
}

/// Waits for the outbox's wake-up.
async fn woken(outbox: Option<&Outbox>) {
    match outbox {
        Some(outbox) => outbox.wake.notified().await,
        None => std::future::pending().await,
    }
}
