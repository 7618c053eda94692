//! Links to peers. They run on the worker's thread if there is only one, or else on threads of
//! their own (`threads.rs`).
//!
//! Each pair of nodes has one connection, dialled by the lower id. A connection is one session of a
//! link (`session.rs`); when it breaks, the dialler starts another. Workers get exactly one up and
//! one down event per session, in order. If dialling fails, a third node may carry it (`tunnel.rs`).
//!
//! The *roster* lists the nodes and follows the cluster map. New nodes are dialled. A removed node
//! is disconnected after a grace period, in which it can learn of its removal.
//!
//! Outgoing batches wait in a per-peer *outbox*. It accepts a batch only for the session that the
//! sending worker knows, so no batch leaks into the next session. An outbox that overflows breaks
//! its link: the peer is persistently slow, and the logs recover from broken links.

mod line;
mod rollback;
mod session;
mod socket;
mod threads;
pub(crate) mod tunnel;

use crate::admission::rejection::{self, Rivals};
use crate::clock::Clock;
use crate::error::ServeError;
use crate::inbox::{Inboxes, Input};
use crate::known::Known;
use crate::observed::Observed;
use crate::tls::Tls;
use crate::watch::MessageBatches;
use crate::wire::Wire;
use crate::{call, membership};
use parking_lot::{Mutex, MutexGuard, RwLock};
use quorate_base::budget::{Budget, Charge};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, Prng};
use quorate_client::dial::{self, Name};
use quorate_client::os::random;
use quorate_protocol::peer_session::QUEUED_BYTES_MAX;
use quorate_protocol::peer_session::{
    Hello, Incarnation, LINK_VERSION, LinkError, MESSAGE_BATCH_BYTES_MAX,
};
use quorate_protocol::process_identity::{Process, TurnedAway};
use session::{Broken, Session};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Weak};
use std::time::Duration;
use threads::Threads;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};

/// Initial and maximum redial backoff; up to half of it is jitter.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Connect timeout, above the longest supported round trip. A lost SYN is retransmitted only after
/// a second, so redialling is faster.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);

/// TLS handshake timeout, with an allowance for busy machines.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Accepted peer connections that are not up yet.
/// At the bound: new ones are closed, and the dialler retries.
const STRANGERS_MAX: usize = 64;

/// How long a usually transient error must last before it is logged.
const PASSING_MS: Millis = 3_000;

/// How long dialling must fail while others reach the peer, before a tunnel is tried.
const TUNNEL_AFTER_MS: Millis = 500;

/// How long accepting pauses after it failed.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Candidate peer addresses of every node, including this one. A node's list may be empty.
pub(crate) type Places = BTreeMap<NodeId, Vec<String>>;

/// Watches the current [`Places`].
pub(crate) type Roster = watch::Receiver<Arc<Places>>;

/// The outboxes of all peers, and the budget that their bytes count against.
#[derive(Default)]
pub(crate) struct Outboxes(RwLock<BTreeMap<NodeId, Arc<Outbox>>>, Option<Arc<Budget>>);

#[derive(Default)]
struct Outbox {
    outgoing: Mutex<Outgoing>,
    /// Wakes the session.
    wake: Notify,
    line: Mutex<Weak<Mutex<line::Line>>>,
}

#[derive(Default)]
struct Outgoing {
    /// The session that the batches belong to; `None` while the link is down.
    session: Option<u64>,
    message_batches: VecDeque<Vec<u8>>,
    bytes: usize,
    /// What the session has taken, and its link has yet to send.
    paced_bytes: usize,
    charge: Option<Charge>,
    /// The last session ended because the outbox overflowed.
    overflowed: bool,
}

impl Outboxes {
    pub(crate) fn within(budget: Arc<Budget>) -> Self {
        Self(RwLock::default(), Some(budget))
    }

    /// Workers produce replies faster than a link carries them, and must wait once those fill the memory.
    fn charge(&self, outgoing: &mut Outgoing) {
        outgoing.charge =
            self.1.as_ref().and_then(|it| it.hold(outgoing.bytes + outgoing.paced_bytes));
    }

    fn note_paced(&self, outbox: &Outbox, session: u64, bytes: usize) {
        let mut outgoing = outbox.outgoing();
        if outgoing.session == Some(session) {
            outgoing.paced_bytes = bytes;
            self.charge(&mut outgoing);
        }
    }
    /// Sends a message batch in this session, or drops it if that has ended.
    pub(crate) fn send(&self, to: NodeId, session: u64, message_batch: Vec<u8>) {
        let Some(outbox) = self.known(to) else { return };
        let mut outgoing = outbox.outgoing();
        if outgoing.session != Some(session) || message_batch.is_empty() {
            return;
        }
        let next = outgoing.message_batches.front().map_or(0, Vec::len);
        if outgoing.bytes - next > QUEUED_BYTES_MAX || message_batch.len() > MESSAGE_BATCH_BYTES_MAX
        {
            *outgoing = Outgoing { overflowed: true, ..Outgoing::default() };
        } else {
            outgoing.bytes += message_batch.len();
            outgoing.message_batches.push_back(message_batch);
            self.charge(&mut outgoing);
        }
        drop(outgoing);
        outbox.wake.notify_one();
    }

    /// Sends a message batch in the current session, if any.
    pub(crate) fn send_now(&self, to: NodeId, message_batch: Vec<u8>) {
        if let Some(session) = self.known(to).and_then(|outbox| outbox.outgoing().session) {
            self.send(to, session, message_batch);
        }
    }

    /// Sends a message batch to all peers, also if their sessions run on a thread that is busy.
    pub(crate) fn write_to_all(&self, message_batch: &[u8], clock: Clock) {
        let all = self.0.read().clone();
        for (node, outbox) in all {
            self.send_now(node, message_batch.to_vec());
            let line = outbox.line.lock().upgrade();
            line.inspect(|line| line.lock().flush(clock.now().mono));
        }
    }

    fn known(&self, node: NodeId) -> Option<Arc<Outbox>> {
        self.0.read().get(&node).cloned()
    }

    /// Returns a peer's outbox, creating it on first use.
    fn of(&self, node: NodeId) -> Arc<Outbox> {
        let make = || {
            let mut all = self.0.write();
            Arc::clone(all.entry(node).or_default())
        };
        self.known(node).unwrap_or_else(make)
    }
}

impl Outbox {
    fn outgoing(&self) -> MutexGuard<'_, Outgoing> {
        self.outgoing.lock()
    }
}

/// This node's identity and its records of the peers.
pub(crate) struct Own {
    pub(crate) node: NodeId,
    pub(crate) cluster_id: u64,
    pub(crate) incarnation: Incarnation,
    pub(crate) known: Known,
    /// `None` for plain text.
    pub(crate) tls: Option<Tls>,
    /// The handler of calls (`call.rs`); `None` in a static cluster.
    pub(crate) calls: Option<Sender<membership::Request>>,
}

/// The links' handles to the rest of the runtime.
#[derive(Clone)]
pub(crate) struct RuntimeHandles {
    pub(crate) clock: Clock,
    pub(crate) inboxes: Inboxes,
    pub(crate) outboxes: Arc<Outboxes>,
    pub(crate) observed: Arc<Observed>,
    pub(crate) status_queries: MessageBatches,
    pub(crate) tunnel_policy: watch::Sender<tunnel::Policy>,
}

/// The links with all other nodes, before they are run.
pub(crate) struct Links {
    own: Own,
    listener: TcpListener,
    roster: Roster,
    around: RuntimeHandles,
    seed: u64,
}

impl Links {
    pub(crate) fn new(
        own: Own,
        listener: TcpListener,
        roster: Roster,
        around: RuntimeHandles,
    ) -> std::io::Result<Self> {
        let seed = random()?;
        Ok(Self { own, listener, roster, around, seed })
    }

    /// Runs the links on new threads until the process exits.
    pub(crate) fn start(self) -> Result<(), ServeError> {
        let threads = Threads::start(self.around.inboxes.len())?;
        threads.clone().spawn_uncounted(|| self.run_on(threads));
        Ok(())
    }

    /// Runs the links forever, as local tasks of this thread.
    pub(crate) async fn run(self) {
        self.run_on(Threads::current()).await;
    }

    async fn run_on(self, threads: Threads) {
        let shared = Arc::new(Shared {
            threads,
            handshake: Mutex::new(()),
            own: self.own,
            roster: self.roster,
            clock: self.around.clock,
            inboxes: self.around.inboxes,
            outboxes: self.around.outboxes,
            observed: self.around.observed,
            status_queries: self.around.status_queries,
            prng: Mutex::new(Prng::new(self.seed)),
            last_session: AtomicU64::new(0),
            up: RwLock::default(),
            dialled: Mutex::default(),
            sources: Mutex::default(),
            strangers: Arc::default(),
            complaints: Mutex::default(),
            echo: rollback::Echo::default(),
            rejected: Notify::new(),
            tunnel_policy: self.around.tunnel_policy,
            carried: Arc::default(),
        });
        tokio::task::spawn_local(rollback::settle(Arc::clone(&shared)));
        tokio::task::spawn_local(rollback::watch(Arc::clone(&shared)));
        tokio::task::spawn_local(Arc::clone(&shared).follow_roster());
        shared.accept(self.listener).await;
    }
}

/// State shared by the link tasks.
struct Shared {
    threads: Threads,
    /// Makes each step of a handshake atomic. Locks are taken in the order `handshake`, `up`, any other.
    handshake: Mutex<()>,
    own: Own,
    roster: Roster,
    clock: Clock,
    inboxes: Inboxes,
    outboxes: Arc<Outboxes>,
    observed: Arc<Observed>,
    status_queries: MessageBatches,
    prng: Mutex<Prng>,
    last_session: AtomicU64,
    /// The sessions that the workers know of. Held while they are told of a session or given its input.
    up: RwLock<HashMap<NodeId, u64>>,
    /// Nodes that a task dials.
    dialled: Mutex<BTreeSet<NodeId>>,
    /// Where unlinked nodes have called from ([`call::answer`]).
    sources: Mutex<BTreeMap<NodeId, SocketAddr>>,
    strangers: Arc<AtomicUsize>,
    /// The last error per address, to avoid repeated log lines.
    complaints: Mutex<HashMap<String, Complaint>>,
    echo: rollback::Echo,
    /// A peer has rejected this process.
    rejected: Notify,
    tunnel_policy: watch::Sender<tunnel::Policy>,
    /// The tunnels that this node carries.
    carried: Arc<AtomicUsize>,
}

struct Complaint {
    text: String,
    since: Millis,
    is_said: bool,
}

impl Shared {
    /// Starts a dial task for each higher node id that enters the roster.
    async fn follow_roster(self: Arc<Self>) {
        let mut roster = self.roster.clone();
        loop {
            let places = Arc::clone(&roster.borrow_and_update());
            self.observed.name_nodes(self.own.node, &places);
            for &peer in places.keys().filter(|peer| **peer > self.own.node) {
                if self.dialled.lock().insert(peer) {
                    let shared = Arc::clone(&self);
                    self.threads.spawn(move || shared.dial(peer));
                }
            }
            // A static cluster's roster has no sender.
            if roster.changed().await.is_err() {
                return;
            }
        }
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let listener = listener
            .set_nonblocking(true)
            .and_then(|()| tokio::net::TcpListener::from_std(listener));
        let listener = listener.expect("a listening socket can be polled");
        loop {
            match listener.accept().await.and_then(|(stream, at)| Ok((stream.into_std()?, at))) {
                // The dialler tries again.
                Ok(_) if self.strangers.load(Relaxed) >= STRANGERS_MAX => {}
                Ok((stream, address)) => {
                    let name = format!("a node at {}", address.ip());
                    let (shared, stranger) = (Arc::clone(&self), Counted::new(&self.strangers));
                    self.threads.spawn(|| shared.serve(stream, name, stranger));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a peer connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    /// Whether `node` is in the roster.
    fn is_listed(&self, node: NodeId) -> bool {
        self.roster.borrow().contains_key(&node)
    }

    /// Maintains a link to a node with a higher id while it is in the roster.
    async fn dial(self: Arc<Self>, peer: NodeId) {
        let mut backoff = BACKOFF_MIN;
        let mut names: Vec<Name> = Vec::new();
        let mut rivals = Rivals::default();
        let (mut tunnel, mut reachable_since) = (None::<tokio::task::JoinHandle<()>>, None);
        for attempt in 0.. {
            let Some(mut places) = self.roster.borrow().get(&peer).cloned() else { break };
            places.extend(self.sources.lock().get(&peer).map(ToString::to_string));
            names.retain(|name| places.iter().any(|place| place == name.text()));
            for place in &places {
                if names.iter().all(|name| name.text() != place) {
                    names.push(Name::new(place.clone()));
                }
            }
            let carriers = self.carriers(peer);
            reachable_since = carriers.first().and(reachable_since.or(Some(self.clock.now().mono)));
            let broken = match names.len() {
                0 => Some(Broken::Nowhere),
                len => self.dial_once(peer, &mut names[attempt % len], &mut backoff).await,
            };
            // Other clusters find a rival through calls (`membership/here.rs`).
            let has_rival = matches!(broken, Some(Broken::Stranger(TurnedAway::UsTwice { .. })))
                && self.own.calls.is_none()
                && !self.observed.ever_linked().contains(&peer);
            if rivals.note(Vec::from_iter(has_rival.then_some(peer))) > 0 {
                rejection::reject_running(self.own.known.dir());
            }
            reachable_since =
                reachable_since.filter(|_| broken.as_ref().is_some_and(Broken::is_of_route));
            if reachable_since.is_some_and(|it| self.clock.now().mono >= it + TUNNEL_AFTER_MS)
                && tunnel.as_ref().is_none_or(tokio::task::JoinHandle::is_finished)
            {
                tunnel = Some(tokio::task::spawn_local(Arc::clone(&self).tunnel(peer, carriers)));
            }
            if let Some(broken) = broken.filter(|_| !self.up.read().contains_key(&peer)) {
                self.observed.not_linked(peer, &broken.to_string());
            }
            let half = backoff.as_millis() as u64 / 2;
            let chance = self.prng.lock().below(half + 1);
            tokio::time::sleep(Duration::from_millis(half + chance)).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
        self.dialled.lock().remove(&peer);
    }

    /// Dials and runs one session. Returns the error if the link never came up.
    async fn dial_once(
        &self,
        peer: NodeId,
        name: &mut Name,
        backoff: &mut Duration,
    ) -> Option<Broken> {
        let broken = match self.connect(peer, name).await {
            Ok(wire) => {
                let mut session = Session::new(self, wire, Ok(peer), None);
                let broken = session.run().await;
                if session.end(&broken) {
                    *backoff = BACKOFF_MIN;
                    return None;
                }
                broken
            }
            Err(broken) => broken,
        };
        self.complain(&format!("node {peer} at {}", name.text()), &broken);
        Some(broken)
    }

    async fn connect(&self, peer: NodeId, name: &mut Name) -> Result<Wire, Broken> {
        let connecting = dial::connect(name.addresses().await?, CONNECT_TIMEOUT).await;
        let stream = connecting.map_err(|error| match error.kind() {
            ErrorKind::TimedOut => Broken::NoAnswer,
            _ => Broken::Socket(error),
        })?;
        let shaking = Wire::dial(stream, self.own.tls.as_ref(), peer);
        let wire = tokio::time::timeout(HANDSHAKE_TIMEOUT, shaking).await;
        Ok(wire.map_err(|_| Broken::NoAnswer)??)
    }

    /// Serves an accepted connection: a link from a lower node id, or a call.
    async fn serve(self: Arc<Self>, stream: std::net::TcpStream, name: String, stranger: Counted) {
        let stream = match TcpStream::from_std(stream) {
            Ok(stream) => stream,
            Err(error) => return self.complain(&name, &error.into()),
        };
        let mut through = None;
        let accepting = async {
            let (stream, carrier) = self.read_preface(self.echo.intercept(stream).await?).await?;
            through = carrier;
            let stream = match &self.own.calls {
                Some(member) => crate::membership::probe::intercept(stream, member).await?,
                None => stream,
            };
            Some(Wire::accept(stream, self.own.tls.as_ref()).await)
        };
        let wire = match tokio::time::timeout(HANDSHAKE_TIMEOUT, accepting).await {
            Ok(None) => return,
            Ok(Some(Ok(wire))) => wire,
            Ok(Some(Err(error))) => return self.complain(&name, &Broken::Socket(error)),
            Err(_) => return self.complain(&name, &Broken::NoAnswer),
        };
        if let Some(calls) = self.own.calls.as_ref().filter(|_| wire.remote.is_call()) {
            let source = call::answer(wire, calls).await;
            return self.sources.lock().extend(source);
        }
        let mut session = Session::new(&self, wire, Err(stranger), through);
        let broken = session.run().await;
        let peer = match broken {
            Broken::Link(LinkError::Version { node, .. }) => {
                Some(node).filter(|it| self.is_listed(*it))
            }
            _ => session.peer(),
        };
        if session.end(&broken) {
            return;
        }
        let Some(peer) = peer else { return self.complain(&name, &broken) };
        if !self.up.read().contains_key(&peer) {
            self.observed.not_linked(peer, &broken.to_string());
        }
        self.complain(&format!("{name} that claims to be node {peer}"), &broken);
    }

    /// Logs why a link is down, unless the reason is unchanged. Notifies the workers if this
    /// process was rejected.
    fn complain(&self, name: &str, broken: &Broken) {
        let (text, now) = (broken.to_string(), self.clock.now().mono);
        let mut complaints = self.complaints.lock();
        if complaints.len() > STRANGERS_MAX {
            complaints.clear();
        }
        if complaints.get(name).is_none_or(|known| known.text != text) {
            let complaint = Complaint { text, since: now, is_said: false };
            complaints.insert(name.to_owned(), complaint);
        }
        let known = complaints.get_mut(name).expect("it is there now");
        let is_due = !broken.may_pass() || now >= known.since + PASSING_MS;
        if is_due
            && let Broken::Stranger(why) = broken
            && let Some(by) = why.rejecting_node()
        {
            self.inboxes.send_all(|| Input::TurnedAway(by));
            self.rejected.notify_one();
        }
        if is_due && !std::mem::replace(&mut known.is_said, true) {
            tracing::warn!("no link with {name}: {}", known.text);
        }
    }

    fn hello(&self) -> Hello {
        Hello {
            cluster: self.own.cluster_id,
            node: self.own.node,
            version: LINK_VERSION,
            nonce: self.prng.lock().next_u64(),
        }
    }

    /// Registers a session, ends any earlier one to the same node, and notifies the workers.
    fn on_up(
        &self,
        node: NodeId,
        process: Process,
        through: Option<NodeId>,
        outbox: &Outbox,
    ) -> u64 {
        let earlier = self.up.read().get(&node).copied();
        if let Some(earlier) = earlier {
            self.on_down(node, earlier, outbox);
        }
        let session = self.last_session.fetch_add(1, Relaxed) + 1;
        let mut up = self.up.write();
        up.insert(node, session);
        self.sources.lock().remove(&node);
        self.own.known.on_up(node, process);
        self.observed.linked(node, through);
        *outbox.outgoing() = Outgoing { session: Some(session), ..Outgoing::default() };
        for worker in 0..self.inboxes.len() {
            self.inboxes.send(worker, Input::PeerUp { node, session });
        }
        self.broadcast_links(&up);
        session
    }

    /// Unregisters a session and notifies the workers, unless it was already replaced.
    fn on_down(&self, node: NodeId, session: u64, outbox: &Outbox) {
        let mut up = self.up.write();
        if up.get(&node) != Some(&session) {
            return;
        }
        up.remove(&node);
        *outbox.outgoing() = Outgoing::default();
        for worker in 0..self.inboxes.len() {
            self.inboxes.send(worker, Input::PeerDown(node));
        }
        self.own.known.on_down(node);
        self.broadcast_links(&up);
        // Wake a replaced session so that it exits.
        outbox.wake.notify_one();
    }

    /// Sends the peers this node's current list of links.
    fn broadcast_links(&self, up: &HashMap<NodeId, u64>) {
        for (node, message_batch) in self.own.known.starts().company() {
            if let Some(&session) = up.get(&node) {
                self.outboxes.send(node, session, message_batch);
            }
        }
    }

    fn is_up(&self, node: NodeId, session: u64) -> bool {
        self.up.read().get(&node) == Some(&session)
    }
}

/// Counts a connection until it is dropped.
struct Counted(Arc<AtomicUsize>);

impl Counted {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node of a cluster of two whose only worker is the test.
    struct End {
        inbox: tokio::sync::mpsc::UnboundedReceiver<Input>,
        outboxes: Arc<Outboxes>,
        observed: Arc<Observed>,
        _dir: tempfile::TempDir,
    }

    impl End {
        fn start(node: NodeId, tls: Option<Tls>, listener: TcpListener, peers: &[String]) -> Self {
            let places: Places = (1..).zip(peers.iter().map(|peer| vec![peer.clone()])).collect();
            let (_, roster) = watch::channel(Arc::new(places));
            let (inboxes, mut receivers) = Inboxes::new(1);
            let outboxes = Arc::new(Outboxes::default());
            let observed = Arc::new(Observed::default());
            let around = RuntimeHandles {
                clock: Clock::start(),
                inboxes,
                outboxes: Arc::clone(&outboxes),
                observed: Arc::clone(&observed),
                status_queries: crate::watch::message_batches().0,
                tunnel_policy: Default::default(),
            };
            let dir = tempfile::TempDir::new().unwrap();
            let known = Known::open(dir.path(), node).unwrap();
            let incarnation = Incarnation { id: node, replaced_at: 0 };
            let own = Own { node, cluster_id: 7, incarnation, known, tls, calls: None };
            Links::new(own, listener, roster, around).unwrap().start().unwrap();
            Self { inbox: receivers.remove(0), outboxes, observed, _dir: dir }
        }

        /// Returns the next input, skipping pings and measurements.
        fn next(&mut self) -> Input {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
            let timeout = Duration::from_secs(60);
            let asks = |input: &Input| matches!(input, Input::Peer { bytes, .. } if bytes.starts_with(&[0, 0]));
            runtime.unwrap().block_on(async {
                loop {
                    let next = tokio::time::timeout(timeout, self.inbox.recv());
                    let input = next.await.unwrap().unwrap();
                    if !asks(&input)
                        && !matches!(input, Input::PeerDistance { .. } | Input::PeerClock { .. })
                    {
                        return input;
                    }
                }
            })
        }

        fn expect_up(&mut self) -> u64 {
            match self.next() {
                Input::PeerUp { session, .. } => session,
                _ => panic!("a link comes up"),
            }
        }

        fn expect_down(&mut self) {
            assert!(matches!(self.next(), Input::PeerDown(_)), "a link goes down");
        }
    }

    #[test]
    fn batches_arrive_in_order_and_a_malformed_one_breaks_the_link() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let peers = listeners.each_ref().map(|l| l.local_addr().unwrap().to_string());
        let [first, second] = listeners;
        let mut a = End::start(1, None, first, &peers);
        let mut b = End::start(2, None, second, &peers);
        let (to_b, _) = (a.expect_up(), b.expect_up());
        // A message for shard 0 with 3 MiB, larger than what is written at once, and small ones.
        let bytes = 3 << 20;
        let mut large = vec![1];
        quorate_base::codec::put_bytes(&mut large, &vec![7; bytes]);
        let message_batches = [vec![1, 1, 1], large, vec![1, 1, 2]];
        for message_batch in &message_batches {
            a.outboxes.send(2, to_b, message_batch.clone());
        }
        for message_batch in &message_batches {
            match b.next() {
                Input::Peer { from: 1, bytes } => assert!(bytes == *message_batch),
                _ => panic!("a message batch comes"),
            }
        }
        // Malformed: there is no worker 9.
        a.outboxes.send(2, to_b, vec![0, 9, 0]);
        b.expect_down();
        a.expect_down();
        let again = a.expect_up();
        b.expect_up();
        a.outboxes.send(2, to_b, vec![1, 1, 3]);
        a.outboxes.send(2, again, vec![1, 1, 4]);
        assert!(matches!(b.next(), Input::Peer { bytes, .. } if bytes == [1, 1, 4]));
    }

    #[test]
    #[ignore = "long"]
    fn a_link_closes_if_its_peer_stays_with_a_retired_authority() {
        use crate::tls::{Authority, NodeCredentials};
        use quorate_cluster::ClusterMap;
        let [old, new] = [(); 2].map(|()| ClusterMap {
            secrets: Authority::new().unwrap().to_secrets(),
            ..ClusterMap::default()
        });
        let pass = |map, node| NodeCredentials::default().renewed(map, node).unwrap();
        let [one, two] = [1, 2].map(|node| Tls::issued(&old, &pass(&old, node)).unwrap());
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let peers = listeners.each_ref().map(|l| l.local_addr().unwrap().to_string());
        let [first, second] = listeners;
        let _a = End::start(1, Some(one), first, &peers);
        let mut b = End::start(2, Some(two.clone()), second, &peers);
        b.expect_up();
        let Tls::Issued(issued) = two else { panic!("the cluster issued it") };
        issued.update(&new, &pass(&new, 2)).unwrap();
        b.expect_down();
        let reason = b.observed.facts().links.remove(0).reason;
        assert_eq!(reason, Some(Broken::Untrusted.to_string()));
    }

    fn waiting(outboxes: &Outboxes) -> (Option<u64>, usize, bool) {
        let outbox = outboxes.of(2);
        let outgoing = outbox.outgoing();
        (outgoing.session, outgoing.bytes, outgoing.overflowed)
    }

    #[test]
    fn a_message_batch_of_another_session_is_dropped() {
        let outboxes = Outboxes::default();
        outboxes.send(2, 1, vec![0; 10]);
        assert_eq!(waiting(&outboxes), (None, 0, false));
        outboxes.of(2).outgoing().session = Some(2);
        outboxes.send(2, 1, vec![0; 10]);
        assert_eq!(waiting(&outboxes), (Some(2), 0, false));
        outboxes.send(2, 2, vec![0; 10]);
        outboxes.send(3, 2, vec![0; 10]);
        assert_eq!(waiting(&outboxes), (Some(2), 10, false));
    }

    #[test]
    fn too_much_that_waits_ends_the_session() {
        let outboxes = Outboxes::default();
        outboxes.of(2).outgoing().session = Some(1);
        // However large the next message batch is, it does not count.
        outboxes.send(2, 1, vec![0; QUEUED_BYTES_MAX + 1]);
        outboxes.send(2, 1, vec![0; QUEUED_BYTES_MAX / 2]);
        outboxes.send(2, 1, vec![0; QUEUED_BYTES_MAX / 2 + 1]);
        assert_eq!(waiting(&outboxes), (Some(1), 2 * QUEUED_BYTES_MAX + 2, false));
        outboxes.send(2, 1, vec![0; 1]);
        assert_eq!(waiting(&outboxes), (None, 0, true));
        outboxes.send(2, 1, vec![0; 1]);
        assert_eq!(waiting(&outboxes), (None, 0, true));
    }
}
