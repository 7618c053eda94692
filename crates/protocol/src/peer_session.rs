//! One session of a link between two nodes, without the socket: bytes in, message batches out.
//!
//! Between [`LinkEvent::Up`] and an error, message batches arrive complete, intact, in order and
//! once, except that heartbeats overtake queued data (`flow.rs`). The transport usually ensures this; a lost, duplicated, reordered or corrupt frame ends
//! the session with an error. Errors are final: the driver closes the connection, notifies its
//! workers and starts a new session.
//!
//! # Frames
//!
//! ```text
//! frame    magic u32 │ length u32 │ sequence u64 │ body check u64 │ head check u64 │ body
//! hello    the first body of each side: version u32 │ cluster u64 │ node u64 │ nonce u64
//!          │ incarnation: id u64 │ replaced at u64
//! batch    the body of every later frame; an empty one is a keepalive
//! ```
//!
//! All numbers are little endian. Each side numbers its frames consecutively from 0, the hello. The
//! header has its own checksum, so that a corrupt length is detected before it is used. After the
//! hello, both checksums are keyed by the nonces and ids of sender and receiver, in that order, so
//! a frame from another session or direction fails. Checksums detect accidents; they do not protect
//! against an attacker who can read the traffic.
//!
//! # A session
//!
//! Both sides send their hello immediately, and an empty frame once they have the peer's. The link
//! is up only when that frame verifies. This proves that the sender knows this session's nonce, so
//! a stale hello cannot open a session.
//!
//! The caller passes in the time, in monotonic milliseconds. An idle side sends an empty frame
//! every [`KEEPALIVE_MS`]; receiving nothing for [`SILENCE_MS`] and three round trips ends the
//! session. That is enough for TCP to retransmit a lost packet twice. Both times grow by the same amount while no
//! worker depends on the link (`keepalive.rs`).

mod flow;
mod keepalive;
#[cfg(test)]
mod tests;

pub use crate::peer::MESSAGE_BATCH_BYTES_MAX;
use flow::Flow;
pub use flow::QUEUED_BYTES_MAX;
pub use keepalive::keepalive_request;
use keepalive::{End, Keepalive};
use quorate_base::hash::hash64;
use quorate_base::ids::NodeId;
use quorate_base::mutation::{Mutation, NodeGuard, active};
use quorate_base::{Millis, Time};
use quorate_log::raft::ROUND_TRIP_MS_MAX;

/// The link protocol version, which must match on both sides.
pub const LINK_VERSION: u32 = 2;
/// What to do about a peer of another release.
pub const UPGRADE_ADVICE: &str = "Different releases cannot work together: stop all nodes, install \
     the same release on each, and start them again (docs/upgrades.md)";
/// The keepalive interval of an idle link.
pub const KEEPALIVE_MS: Millis = 50;
/// A session between near nodes ends after receiving nothing for this long.
pub const SILENCE_MS: Millis = 300;
/// A session ends when it is not up after this long.
pub const HANDSHAKE_MS: Millis = 2_500;

const MAGIC: u32 = u32::from_le_bytes(*b"QLNK");
const HEAD_BYTES: usize = 32;
/// A frame's buffer grows to this multiple of the received bytes, so that it is rarely copied.
const GROWTH: usize = 64;
const HELLO_BYTES: usize = 44;
/// Leaves space for the longer hellos of later versions.
const HELLO_BYTES_MAX: usize = 4096;
/// The checksum key of hello frames.
const HELLO_KEY: u64 = 0;

/// The identity that one side presents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The cluster it belongs to.
    pub cluster: u64,
    /// Its node id.
    pub node: NodeId,
    /// [`LINK_VERSION`].
    pub version: u32,
    /// A random number for this session only.
    pub nonce: u64,
}

/// Identifies a data directory, and so a node's durable state. A node that returns with a new
/// incarnation has forgotten its acknowledgements and votes, and must declare that ([`quorate_log`]
/// calls its replicas *lost*).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Incarnation {
    /// Random; 0 for a node that has none.
    pub id: u64,
    /// When it replaced a lost incarnation, in Unix milliseconds; 0 for the node's first.
    pub replaced_at: Millis,
}

impl Incarnation {
    /// Whether this incarnation is acceptable after `known`: it is the same, or a newer declared
    /// replacement.
    pub fn may_follow(self, known: Self) -> bool {
        self == known || self.replaced_at > known.replaced_at
    }
}

/// An event decoded from a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// The link is up, with this node at the other end. Once in a session, before any message batch.
    Up(NodeId),
    /// A message batch from the peer.
    MessageBatch(Vec<u8>),
    /// The round trip to the peer, when it is first measured and whenever it changes.
    RoundTrip(Millis),
    /// A reading of the peer's wall clock. The first precedes the answers to this side's messages.
    Clock(ClockReading),
}

/// A peer's wall clock, read between two times of this node's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// What the peer's clock showed.
    pub wall: Millis,
    /// When the probe left.
    pub asked_at: Millis,
    /// When its answer arrived.
    pub answered_at: Millis,
}

/// Why a session ended. All errors but [`LinkError::Silent`] are caused by the peer or the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkError {
    /// The received bytes are not a frame.
    Malformed,
    /// A frame is corrupt, or belongs to another session.
    Checksum {
        /// Its expected sequence number.
        sequence: u64,
    },
    /// Frames were lost, duplicated or reordered.
    Sequence {
        /// The expected sequence number.
        expected: u64,
        /// The received sequence number.
        found: u64,
    },
    /// The other end belongs to another cluster.
    Cluster {
        /// This node's cluster.
        ours: u64,
        /// The peer's cluster.
        theirs: u64,
    },
    /// The other end speaks another version of this protocol.
    Version {
        /// This node's version.
        ours: u32,
        /// The peer's version.
        theirs: u32,
        /// The id that the peer claims.
        node: NodeId,
    },
    /// The other end is not the node that was expected.
    Node {
        /// The expected node, or `None` if any other node is acceptable.
        expected: Option<NodeId>,
        /// The peer's id.
        found: NodeId,
    },
    /// Nothing was received for too long.
    Silent {
        /// How long, in milliseconds.
        silent_ms: Millis,
    },
    /// A frame's declared length exceeds the limit.
    TooLong {
        /// The claimed bytes of its body.
        bytes: u64,
    },
    /// More than [`QUEUED_BYTES_MAX`] waited to be sent.
    Overflow,
}

impl std::fmt::Display for LinkError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match *self {
            Self::Malformed => {
                write!(
                    f,
                    "the peer does not speak the node protocol; does its address belong to \
                     another service?"
                )
            }
            Self::Checksum { sequence } => {
                write!(f, "frame {sequence} is corrupt or belongs to another session")
            }
            Self::Sequence { expected, found } => {
                write!(f, "expected frame {expected}, got {found}: frames were lost or duplicated")
            }
            Self::Cluster { ours, theirs } => write!(
                f,
                "the peer belongs to another cluster ({theirs:016x}, this one is {ours:016x}): \
                 all nodes need the same cluster name, node ids and spaces"
            ),
            Self::Version { ours, theirs, .. } => {
                let release = if theirs < ours { "an older" } else { "a newer" };
                write!(f, "the peer runs {release} release. {UPGRADE_ADVICE}")
            }
            Self::Node { expected: Some(expected), found } => write!(
                f,
                "expected node {expected}, but reached node {found}: check the peer addresses"
            ),
            Self::Node { expected: None, found } => {
                write!(f, "node {found} should not connect here: does another node have that id?")
            }
            Self::Silent { silent_ms } => write!(f, "received nothing for {silent_ms} ms"),
            Self::Overflow => {
                write!(f, "the send queue overflowed: the peer or the network is too slow")
            }
            Self::TooLong { bytes } => {
                write!(f, "a frame of {bytes} bytes exceeds the limit of {MESSAGE_BATCH_BYTES_MAX}")
            }
        }
    }
}

impl std::error::Error for LinkError {}

/// One end of one session.
#[derive(Debug)]
pub struct Link {
    me: Hello,
    incarnation: Incarnation,
    expected: Option<NodeId>,
    peer: Option<Peer>,
    up: bool,
    failed: Option<LinkError>,
    started_at: Millis,
    /// How long the handshake took, which is about one round trip.
    handshake_ms: Millis,
    flow: Flow,
    keepalive: Keepalive,

    // Sending.
    sent: u64,
    /// When an empty frame is due; `None` until there is a key to seal it with.
    keepalive_at: Option<Millis>,

    // Receiving.
    received: u64,
    head: Option<Head>,
    buffer: Vec<u8>,
    heard_at: Millis,
    /// The peer has warned that it may be busy until this time.
    patient_until: Millis,
}

/// The state derived from the peer's hello.
#[derive(Clone, Copy, Debug)]
struct Peer {
    node: NodeId,
    incarnation: Incarnation,
    /// The checksum key of incoming frames.
    in_key: u64,
    /// The checksum key of outgoing frames.
    out_key: u64,
}

/// A verified frame header.
#[derive(Clone, Copy, Debug)]
struct Head {
    body_bytes: usize,
    body_check: u64,
}

impl Link {
    /// Creates a session with the `expected` peer. `None` accepts any other node of the cluster.
    pub fn new(me: Hello, expected: Option<NodeId>, now: Millis) -> Self {
        Self {
            me,
            incarnation: Incarnation::default(),
            expected,
            peer: None,
            up: false,
            failed: None,
            started_at: now,
            handshake_ms: 0,
            flow: Flow::default(),
            keepalive: Keepalive::new(),
            sent: 0,
            keepalive_at: None,
            received: 0,
            head: None,
            buffer: Vec::new(),
            heard_at: now,
            patient_until: 0,
        }
    }

    /// Sets the incarnation that this side presents.
    #[must_use]
    pub fn with_incarnation(self, incarnation: Incarnation) -> Self {
        Self { incarnation, ..self }
    }

    /// Returns the hello frame. Each side calls this once, before sending anything else.
    pub fn start(&mut self, _now: Millis) -> Vec<u8> {
        assert_eq!(self.sent, 0, "a session starts once");
        let mut body = Vec::with_capacity(HELLO_BYTES);
        body.extend_from_slice(&self.me.version.to_le_bytes());
        body.extend_from_slice(&self.me.cluster.to_le_bytes());
        body.extend_from_slice(&self.me.node.to_le_bytes());
        body.extend_from_slice(&self.me.nonce.to_le_bytes());
        body.extend_from_slice(&self.incarnation.id.to_le_bytes());
        body.extend_from_slice(&self.incarnation.replaced_at.to_le_bytes());
        let mut out = Vec::with_capacity(HEAD_BYTES + body.len());
        self.put_frame(HELLO_KEY, &body, &mut out);
        out
    }

    /// Starts measuring the round trip. Call this after the exchange of process identities.
    pub fn start_probing(&mut self, now: Millis) {
        self.flow.start(now, self.handshake_ms);
    }

    /// Takes a reading of this node's clocks, for the peer's probes. Call this before [`Link::received`],
    /// and before [`Link::tick`].
    pub fn note_clocks(&mut self, now: Time) {
        self.flow.note_clocks(now);
    }

    /// Consumes the next bytes of the stream, split anywhere, and appends the decoded events to
    /// `out`. Events appended before an error are valid. [`Link::tick`] may be due immediately
    /// afterwards.
    pub fn received(
        &mut self,
        now: Millis,
        bytes: &[u8],
        out: &mut Vec<LinkEvent>,
    ) -> Result<(), LinkError> {
        self.failed.map_or(Ok(()), Err)?;
        if !bytes.is_empty() {
            self.heard_at = now;
        }
        let result = self.take(now, bytes, out);
        result.map_err(|error| self.fail(error))
    }

    /// Sends a message batch of 1 to [`MESSAGE_BATCH_BYTES_MAX`] bytes on a link that is up. Returns the
    /// frames that may leave now; [`Link::tick`] returns the rest later.
    pub fn seal(&mut self, now: Millis, message_batch: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEAD_BYTES + message_batch.len());
        self.seal_into(now, message_batch, &mut out);
        out
    }

    /// Returns the bytes that wait for the link's window.
    pub fn queued_bytes(&self) -> usize {
        self.flow.queued_bytes()
    }

    /// Like [`Link::seal`], but appends the frames to `out`.
    pub fn seal_into(&mut self, now: Millis, message_batch: &[u8], out: &mut Vec<u8>) {
        assert!(self.is_up(), "message batches are sent over links that are up");
        assert!(!message_batch.is_empty(), "a message batch must not be empty");
        assert!(
            message_batch.len() <= MESSAGE_BATCH_BYTES_MAX,
            "a message batch of {} bytes",
            message_batch.len()
        );
        if self.take_keepalive(now, End::Own, message_batch) || self.flow.admit(message_batch) {
            self.send(now, message_batch, out);
        } else {
            let urgent = self.flow.enqueue(message_batch);
            if !urgent.is_empty() {
                self.send(now, &urgent, out);
            }
        }
        self.send_due(now, out);
    }

    /// Advances time: appends the frames that are due to `out`, and fails on a timeout.
    pub fn tick(&mut self, now: Millis, out: &mut Vec<u8>) -> Result<(), LinkError> {
        self.failed.map_or(Ok(()), Err)?;
        if now >= self.times_out_at() {
            let silent_ms = now.saturating_sub(self.heard_at);
            return Err(self.fail(LinkError::Silent { silent_ms }));
        }
        if self.flow.has_overflowed() {
            return Err(self.fail(LinkError::Overflow));
        }
        self.send_due(now, out);
        if self.keepalive_at.is_some_and(|at| now >= at) {
            self.send(now, &[], out);
        }
        Ok(())
    }

    /// Resets the silence timeout while this side is not reading.
    pub fn hold(&mut self, now: Millis) {
        self.heard_at = now;
    }

    /// Tolerates silence until `until`, after the peer has warned that it may be busy.
    pub fn wait_until(&mut self, until: Millis) {
        self.patient_until = until;
    }

    /// Returns when [`Link::tick`] is next due, which is immediately after receiving a hello.
    pub fn next_deadline(&self) -> Millis {
        let sends_at = self.keepalive_at.into_iter().chain(self.flow.deadline());
        sends_at.fold(self.times_out_at(), Millis::min)
    }

    fn times_out_at(&self) -> Millis {
        if !self.up {
            return self.started_at + HANDSHAKE_MS;
        }
        let round_trip_ms = self.flow.round_trip_ms().unwrap_or(self.handshake_ms);
        let quiet_ms = self.keepalive.interval_ms() - KEEPALIVE_MS;
        (self.heard_at + quiet_ms + SILENCE_MS + 3 * round_trip_ms).max(self.patient_until)
    }

    /// Returns how often the link's round trips are measured.
    pub fn probe_interval_ms(&self) -> Millis {
        self.flow.probe_interval_ms()
    }

    /// Applies a message batch that asks for a keepalive interval. Returns false for any other.
    fn take_keepalive(&mut self, now: Millis, end: End, message_batch: &[u8]) -> bool {
        let before = self.keepalive.interval_ms();
        if !self.keepalive.take(end, message_batch) {
            return false;
        }
        let after = self.keepalive.interval_ms();
        if after < before {
            // The peer's earlier silence was agreed, and it needs a round trip to learn of the change.
            (self.heard_at, self.keepalive_at) =
                (now.min(self.heard_at + before - after), Some(now));
        }
        self.flow.set_keepalive(now, after);
        true
    }

    /// Returns the peer's id, once its hello has arrived.
    pub fn peer(&self) -> Option<NodeId> {
        self.peer.map(|peer| peer.node)
    }

    /// Returns the peer's incarnation. To reject it, the driver must send nothing further: the peer
    /// considers the link up on the first frame after the hello.
    pub fn peer_incarnation(&self) -> Option<Incarnation> {
        self.peer.map(|peer| peer.incarnation)
    }

    /// Whether message batches can be sealed.
    pub fn is_up(&self) -> bool {
        self.up
    }

    // --- receiving ---------------------------------------------------------------------------

    fn take(
        &mut self,
        now: Millis,
        mut bytes: &[u8],
        out: &mut Vec<LinkEvent>,
    ) -> Result<(), LinkError> {
        loop {
            let wanted = self.head.map_or(HEAD_BYTES, |head| head.body_bytes);

            let (some, rest) = bytes.split_at(bytes.len().min(wanted - self.buffer.len()));
            // A header's declared length alone allocates nothing.
            let len = self.buffer.len() + some.len();
            if len > self.buffer.capacity() {
                self.buffer.reserve_exact(wanted.min(GROWTH * len) - self.buffer.len());
            }
            self.buffer.extend_from_slice(some);
            bytes = rest;
            if self.buffer.len() < wanted {
                return Ok(());
            }
            let whole = std::mem::take(&mut self.buffer);
            match self.head.take() {
                None => self.head = Some(self.on_head(&whole)?),
                Some(head) => self.on_body(now, head, whole, out)?,
            }
        }
    }

    fn on_head(&self, bytes: &[u8]) -> Result<Head, LinkError> {
        let key = self.peer.map_or(HELLO_KEY, |peer| peer.in_key);
        if u32_at(bytes, 0) != MAGIC {
            return Err(LinkError::Malformed);
        }
        self.check(hash64(key, &bytes[..HEAD_BYTES - 8]), u64_at(bytes, 24))?;
        let body_bytes = u32_at(bytes, 4) as usize;
        let bytes_max = if self.peer.is_some() { MESSAGE_BATCH_BYTES_MAX } else { HELLO_BYTES_MAX };
        if body_bytes > bytes_max {
            return Err(LinkError::TooLong { bytes: body_bytes as u64 });
        }
        let sequence = u64_at(bytes, 8);
        if sequence != self.received && NodeGuard::FrameSequence.is_on() {
            return Err(LinkError::Sequence { expected: self.received, found: sequence });
        }
        Ok(Head { body_bytes, body_check: u64_at(bytes, 16) })
    }

    fn on_body(
        &mut self,
        now: Millis,
        head: Head,
        body: Vec<u8>,
        out: &mut Vec<LinkEvent>,
    ) -> Result<(), LinkError> {
        let Some(peer) = self.peer else {
            self.check(hash64(HELLO_KEY, &body), head.body_check)?;
            self.received += 1;
            return self.on_hello(now, &body);
        };
        self.check(hash64(peer.in_key, &body), head.body_check)?;
        self.received += 1;
        if !self.up {
            self.up = true;
            self.handshake_ms = now.saturating_sub(self.started_at).min(ROUND_TRIP_MS_MAX);
            out.push(LinkEvent::Up(peer.node));
        }
        if !body.is_empty() && !self.take_keepalive(now, End::Peer, &body) {
            self.flow.receive(now, body, out)?;
        }
        Ok(())
    }

    fn on_hello(&mut self, now: Millis, body: &[u8]) -> Result<(), LinkError> {
        // Every version of the hello starts with the version, the cluster and the node.
        if body.len() < 20 {
            return Err(LinkError::Malformed);
        }
        let (me, version) = (self.me, u32_at(body, 0));
        if version != me.version {
            let node = u64_at(body, 12);
            return Err(LinkError::Version { ours: me.version, theirs: version, node });
        }
        if body.len() != HELLO_BYTES {
            return Err(LinkError::Malformed);
        }
        let (cluster, node, nonce) = (u64_at(body, 4), u64_at(body, 12), u64_at(body, 20));
        if cluster != me.cluster {
            return Err(LinkError::Cluster { ours: me.cluster, theirs: cluster });
        }
        if node == me.node || node == 0 || self.expected.is_some_and(|expected| expected != node) {
            return Err(LinkError::Node { expected: self.expected, found: node });
        }
        let theirs = Hello { cluster, node, version, nonce };
        let incarnation = Incarnation { id: u64_at(body, 28), replaced_at: u64_at(body, 36) };
        let (in_key, out_key) = (key(&theirs, &me), key(&me, &theirs));
        self.peer = Some(Peer { node, incarnation, in_key, out_key });
        self.keepalive_at = Some(now);
        Ok(())
    }

    fn check(&self, computed: u64, found: u64) -> Result<(), LinkError> {
        if computed == found || active(Mutation::IgnoreChecksum) {
            return Ok(());
        }
        Err(LinkError::Checksum { sequence: self.received })
    }

    fn fail(&mut self, error: LinkError) -> LinkError {
        self.up = false;
        self.failed = Some(error);
        self.buffer = Vec::new();
        error
    }

    // --- sending -----------------------------------------------------------------------------

    fn send_due(&mut self, now: Millis, out: &mut Vec<u8>) {
        while let Some(body) = self.flow.next_frame(now) {
            self.send(now, &body, out);
        }
    }

    fn send(&mut self, now: Millis, body: &[u8], out: &mut Vec<u8>) {
        let peer = self.peer.expect("only the hello is sent before the peer's hello");
        self.put_frame(peer.out_key, body, out);
        self.keepalive_at = Some(now + self.keepalive.interval_ms());
    }

    fn put_frame(&mut self, key: u64, body: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        let body_bytes = u32::try_from(body.len()).expect("a body within its bound");
        out.extend_from_slice(&MAGIC.to_le_bytes());
        out.extend_from_slice(&body_bytes.to_le_bytes());
        out.extend_from_slice(&self.sent.to_le_bytes());
        out.extend_from_slice(&hash64(key, body).to_le_bytes());
        let head_check = hash64(key, &out[start..]);
        out.extend_from_slice(&head_check.to_le_bytes());
        out.extend_from_slice(body);
        self.sent += 1;
    }
}

/// Derives the checksum key for one direction of a session.
fn key(from: &Hello, to: &Hello) -> u64 {
    let mut bytes = [0; 32];
    for (at, number) in [from.nonce, to.nonce, from.node, to.node].into_iter().enumerate() {
        bytes[at * 8..][..8].copy_from_slice(&number.to_le_bytes());
    }
    hash64(from.cluster, &bytes)
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
