//! The simulated network: a stream in each direction between each pair of nodes, sessions on top,
//! and packet faults.
//!
//! A packet is one frame of a link, or a segment of a long frame. Its delay is the latency between
//! the regions plus jitter. As in TCP, packets arrive in order, unless a fault reorders them.
//! Depending on the seed, a cut link drops packets or holds them until it heals.
//!
//! The node with the lower number connects with [`Payload::Dial`], and its peer replies with
//! [`Payload::Accept`]. [`Payload::Reset`] reports a closed or unknown session.

use crate::chance::{between, ppm};
use crate::fault::Noise;
use crate::queue::{MILLISECOND, Micros};
use crate::shape::Shape;
use crate::trace::{NoteKind, Trace};
use crate::wan::Wan;
use quorate_base::Prng;
use quorate_byzantine::message_name;
use quorate_node::peer::{MessageKind, MessageSummary};
use quorate_protocol::peer_session::Link;
use quorate_protocol::process_identity::Greeting;
use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::sync::Arc;

/// The delay of a retransmission.
const RESEND: Micros = 200 * MILLISECOND;

/// Frames that take longer to transmit are segmented, so that the link does not seem silent.
const SEGMENT: Micros = 100 * MILLISECOND;

/// The first and the longest pause between two attempts to connect.
const BACKOFF_MIN: Micros = 20 * MILLISECOND;
const BACKOFF_MAX: Micros = 500 * MILLISECOND;

/// What a packet carries.
#[derive(Clone, Debug)]
pub(crate) enum Payload {
    Dial,
    Accept,
    Reset,
    /// A frame of a link, or a segment of one.
    Frame(Vec<u8>),
    /// A message of a byzantine space, whose TLS links may lose messages but never alter them.
    Byzantine(Arc<Vec<u8>>),
}

/// A packet on its way.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) session: u64,
    pub(crate) payload: Payload,
}

/// One end of a session.
#[derive(Debug)]
pub(crate) struct End {
    pub(crate) link: Link,
    pub(crate) session: u64,
    /// The identity handshake, in runs with cloned nodes.
    pub(crate) greeting: Option<Greeting>,
    /// The link has been reported to the workers as up.
    pub(crate) up: bool,
    /// When the link's timer fires.
    pub(crate) wake_at: Option<Micros>,
}

/// One direction of a TCP connection.
#[derive(Debug, Default)]
struct Stream {
    /// When all queued bytes will have been transmitted.
    free_us: Micros,
    /// When the last in-order packet arrives.
    last_us: Micros,
}

/// One direction between two nodes.
#[derive(Debug, Default)]
struct Lane {
    cuts: u32,
    extra_us: Micros,
    /// The connections of the nodes' link and of a byzantine space.
    streams: [Stream; 2],
    /// Packets held until the link heals.
    held: VecDeque<Packet>,
    /// This end's session with the other node.
    end: Option<End>,
    /// The next attempt to connect is planned.
    dialing: bool,
    backoff_us: Micros,
}

/// The links between all machines.
#[derive(Debug)]
pub(crate) struct Net {
    nodes: usize,
    latency_us: Vec<Micros>,
    /// By `from * nodes + to`.
    lanes: Vec<Lane>,
    noise: Vec<Noise>,
    jitter: u64,
    link_bytes_us: u64,
    /// The bandwidth of each byzantine member, and until when that is in use.
    uplink_bytes_ms: Option<u64>,
    uplinks_free_us: BTreeMap<usize, Micros>,
    /// The word that each lying node puts into its messages.
    lies: BTreeMap<usize, &'static str>,
    regions: Vec<usize>,
    wan: Option<Wan>,
    cuts_drop: bool,
    last_session: u64,
    prng: Prng,
    /// Packets sent, lost and damaged.
    pub(crate) sent: u64,
    pub(crate) lost: u64,
    pub(crate) damaged: u64,
    /// The node that carries each tunnel, by session.
    carriers: BTreeMap<u64, usize>,
}

impl Net {
    pub(crate) fn new(shape: &Shape, mut prng: Prng) -> Self {
        // Clones run in the first node's region.
        let nodes = shape.nodes + usize::from(shape.clones);
        let region = |node: usize| shape.regions[node % shape.nodes];
        let pairs = (0..nodes * nodes).map(|i| (region(i / nodes), region(i % nodes)));
        Self {
            nodes,
            latency_us: pairs.map(|(a, b)| shape.latency_us[a][b]).collect(),
            lanes: (0..nodes * nodes).map(|_| Lane::default()).collect(),
            noise: Vec::new(),
            jitter: shape.knobs.jitter,
            link_bytes_us: shape.knobs.link_bytes_us,
            regions: (0..nodes).map(region).collect(),
            wan: shape.wan,
            cuts_drop: prng.below(2) == 0,
            last_session: 0,
            uplink_bytes_ms: shape.byzantine.as_ref().and_then(|it| it.uplink_bytes_ms),
            uplinks_free_us: BTreeMap::new(),
            lies: BTreeMap::new(),
            carriers: BTreeMap::new(),
            prng,
            sent: 0,
            lost: 0,
            damaged: 0,
        }
    }

    /// The most bytes of a frame in one packet.
    pub(crate) fn segment_bytes(&self, from: usize, to: usize) -> usize {
        match self.bytes_us(from, to) {
            0 => usize::MAX,
            bytes_us => (bytes_us * SEGMENT) as usize,
        }
    }

    fn bytes_us(&self, from: usize, to: usize) -> u64 {
        self.wan_between(from, to).map_or(self.link_bytes_us, |wan| wan.bytes_us)
    }

    fn wan_between(&self, from: usize, to: usize) -> Option<Wan> {
        self.wan.filter(|_| self.regions[from] != self.regions[to])
    }

    pub(crate) fn set_lie(&mut self, node: usize, word: Option<&'static str>) {
        self.lies.remove(&node);
        self.lies.extend(word.map(|word| (node, word)));
    }

    fn is_lie(&self, packet: &Packet) -> bool {
        let bytes: &[u8] = match &packet.payload {
            Payload::Frame(it) => it,
            Payload::Byzantine(it) => it,
            _ => &[],
        };
        self.lies
            .get(&packet.from)
            .is_some_and(|word| bytes.windows(word.len()).any(|it| it == word.as_bytes()))
    }

    /// Sends a packet, and appends the resulting deliveries to `arrivals`.
    pub(crate) fn send(
        &mut self,
        now: Micros,
        packet: Packet,
        trace: &mut Trace,
        arrivals: &mut Vec<(Micros, Packet)>,
    ) {
        self.sent += 1;
        let noise = self.noise_now();
        let (from, to) = (packet.from, packet.to);
        let (bytes, gists) = match &packet.payload {
            Payload::Frame(frame) => (frame.len(), trace.gists(frame)),
            Payload::Byzantine(message) => {
                let gist = message_name(message)
                    .map(|it| MessageSummary { shard: None, says: MessageKind::Byzantine(it) });
                (message.len(), Vec::from_iter(gist))
            }
            Payload::Dial | Payload::Accept | Payload::Reset => (0, Vec::new()),
        };
        let is_lie = self.is_lie(&packet);
        let told = |arrives, [damaged, doubled, resent]: [bool; 3]| {
            move || NoteKind::Packet {
                from,
                to,
                arrives,
                bytes,
                damaged,
                doubled,
                resent,
                is_lie,
                gists,
            }
        };
        let (carrier, latency) =
            (self.carriers.get(&packet.session), |a, b| self.latency_us[a * self.nodes + b]);
        let base = carrier.map_or(latency(from, to), |it| latency(from, *it) + latency(*it, to));
        let jitter = self.prng.below(base * self.jitter / 1_000 + 1);
        let carried_us = (bytes as u64).checked_div(self.bytes_us(from, to)).unwrap_or(0);
        let wan = self.wan_between(from, to);
        let lane = &mut self.lanes[from * self.nodes + to];
        let own = usize::from(matches!(packet.payload, Payload::Byzantine(_)));
        // The other connection's backlog is in its socket, and only a part of it on the shared path.
        let shared_us = lane.streams[1 - own].free_us.min(now + SEGMENT);
        let stream = &mut lane.streams[own];
        stream.free_us = stream.free_us.max(shared_us).max(now) + carried_us;
        let mut at = stream.free_us + base + jitter + lane.extra_us;
        if let (Payload::Byzantine(_), Some(bytes_ms)) = (&packet.payload, self.uplink_bytes_ms) {
            let free_us = self.uplinks_free_us.entry(from).or_default();
            *free_us = now.max(*free_us) + bytes as u64 * 1_000 / bytes_ms;
            at += *free_us - now;
        }
        let is_frame = bytes > 0;
        if is_frame && ppm(&mut self.prng, noise.lose)
            || lane.cuts > 0 && self.cuts_drop && carrier.is_none()
        {
            self.lost += 1;
            trace.record(now, told(None, [false; 3]));
            return;
        }
        let resent = ppm(&mut self.prng, noise.resend);
        if resent {
            at += RESEND;
        }
        if wan.is_some_and(|wan| ppm(&mut self.prng, wan.loss_ppm)) {
            at += Wan::retransmission_us(base);
        }
        if is_frame && ppm(&mut self.prng, noise.reorder) {
            at += between(&mut self.prng, 1, 5 * base);
        } else {
            at = at.max(stream.last_us);
            stream.last_us = at;
        }
        let mut packet = packet;
        let mut damaged = false;
        let is_sealed = matches!(packet.payload, Payload::Byzantine(_));
        if is_frame && !is_sealed && ppm(&mut self.prng, noise.damage) {
            damaged = true;
            self.damaged += 1;
            flip(&mut packet, &mut self.prng);
        }
        let doubled = is_frame && ppm(&mut self.prng, noise.double);
        trace.record(now, told(Some(at), [damaged, doubled, resent]));
        if doubled {
            arrivals.push((at + self.prng.below(base + 1), packet.clone()));
        }
        arrivals.push((at, packet));
    }

    /// Returns an arriving packet, unless a cut drops or holds it.
    pub(crate) fn arrive(&mut self, packet: Packet) -> Option<Packet> {
        if let Some(&carrier) = self.carriers.get(&packet.session) {
            return self.can_carry([packet.from, packet.to], carrier).then_some(packet);
        }
        let lane = &mut self.lanes[packet.from * self.nodes + packet.to];
        if lane.cuts == 0 && lane.held.is_empty() {
            return Some(packet);
        }
        if self.cuts_drop {
            self.lost += 1;
        } else {
            lane.held.push_back(packet);
        }
        None
    }

    /// Allocates a session id.
    pub(crate) fn new_session(&mut self) -> u64 {
        self.last_session += 1;
        self.last_session
    }

    pub(crate) fn begin_tunnel(&mut self, session: u64, carrier: usize) {
        self.carriers.insert(session, carrier);
    }

    /// Returns the node that carries the session of `node` with `peer`.
    pub(crate) fn carrier(&self, node: usize, peer: usize) -> Option<usize> {
        self.carriers.get(&self.end_of(node, peer)?.session).copied()
    }

    /// Whether `carrier` has a working direct link with both ends.
    pub(crate) fn can_carry(&self, ends: [usize; 2], carrier: usize) -> bool {
        ends.into_iter().all(|end| {
            self.end_of(carrier, end).is_some_and(|it| it.up)
                && self.carrier(carrier, end).is_none()
                && !self.is_broken(carrier, end)
        })
    }

    /// Whether either direction is cut.
    pub(crate) fn is_broken(&self, a: usize, b: usize) -> bool {
        self.is_cut(a, b) || self.is_cut(b, a)
    }

    pub(crate) fn last_session(&self) -> u64 {
        self.last_session
    }

    /// The end of `node` in its session with `peer`.
    pub(crate) fn end(&mut self, node: usize, peer: usize) -> &mut Option<End> {
        &mut self.lanes[node * self.nodes + peer].end
    }

    /// Like [`Self::end`], but read-only.
    pub(crate) fn end_of(&self, node: usize, peer: usize) -> Option<&End> {
        self.lanes[node * self.nodes + peer].end.as_ref()
    }

    /// Marks a dial as scheduled. Returns false if one already is, or a session exists.
    pub(crate) fn begins_dialing(&mut self, node: usize, peer: usize) -> bool {
        let lane = &mut self.lanes[node * self.nodes + peer];
        lane.end.is_none() && !std::mem::replace(&mut lane.dialing, true)
    }

    /// Clears the scheduled dial, and returns whether it is still needed.
    pub(crate) fn dials(&mut self, node: usize, peer: usize) -> bool {
        let lane = &mut self.lanes[node * self.nodes + peer];
        lane.dialing = false;
        lane.end.is_none()
    }

    /// How long to wait before the next attempt.
    pub(crate) fn backoff(&mut self, node: usize, peer: usize) -> Micros {
        let round_trip = self.latency_us[node * self.nodes + peer] * (1_000 + self.jitter) / 500;
        let lane = &mut self.lanes[node * self.nodes + peer];
        let wait = lane.backoff_us.clamp(BACKOFF_MIN, BACKOFF_MAX);
        lane.backoff_us = 2 * wait;
        wait / 2 + self.prng.below(wait / 2 + 1) + round_trip
    }

    /// Resets the backoff once a session is up.
    pub(crate) fn connected(&mut self, node: usize, peer: usize) {
        self.lanes[node * self.nodes + peer].backoff_us = 0;
    }

    /// A random number for a session.
    pub(crate) fn nonce(&mut self) -> u64 {
        self.prng.next_u64()
    }

    // --- faults ------------------------------------------------------------------------------

    /// Cuts one direction.
    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.lanes[from * self.nodes + to].cuts += 1;
    }

    /// Whether a direction is cut.
    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.lanes[from * self.nodes + to].cuts > 0
    }

    /// Makes cut links drop packets, regardless of the seed.
    pub(crate) fn drop_at_cuts(&mut self) {
        self.cuts_drop = true;
    }

    /// Returns a link's added latency.
    pub(crate) fn extra_us(&self, a: usize, b: usize) -> Micros {
        self.lanes[a * self.nodes + b].extra_us
    }

    /// Heals a cut. Held packets arrive soon, in order.
    pub(crate) fn mend(
        &mut self,
        now: Micros,
        from: usize,
        to: usize,
        arrivals: &mut Vec<(Micros, Packet)>,
    ) {
        let lane = &mut self.lanes[from * self.nodes + to];
        lane.cuts = lane.cuts.saturating_sub(1);
        if lane.cuts == 0 && !lane.held.is_empty() {
            let resent = now + self.prng.below(RESEND);
            let at = lane.streams.iter().fold(resent, |at, it| at.max(it.last_us));
            lane.streams.iter_mut().for_each(|it| it.last_us = at);
            arrivals.extend(lane.held.drain(..).map(|packet| (at, packet)));
        }
    }

    /// Adds to a link's latency; `extra_us` may be negative.
    pub(crate) fn slow(&mut self, a: usize, b: usize, extra_us: i64) {
        for lane in [a * self.nodes + b, b * self.nodes + a] {
            let lane = &mut self.lanes[lane];
            lane.extra_us = lane.extra_us.saturating_add_signed(extra_us);
        }
    }

    pub(crate) fn begin_noise(&mut self, noise: Noise) {
        self.noise.push(noise);
    }

    pub(crate) fn end_noise(&mut self, noise: Noise) {
        if let Some(at) = self.noise.iter().position(|n| *n == noise) {
            self.noise.remove(at);
        }
    }

    pub(crate) fn set_noise(&mut self, noise: Noise) {
        self.noise = vec![noise];
    }

    fn noise_now(&self) -> Noise {
        self.noise.iter().fold(Noise::default(), |sum, n| Noise {
            lose: sum.lose + n.lose,
            resend: sum.resend + n.resend,
            double: sum.double + n.double,
            reorder: sum.reorder + n.reorder,
            damage: sum.damage + n.damage,
        })
    }
}

fn flip(packet: &mut Packet, prng: &mut Prng) {
    if let Payload::Frame(bytes) = &mut packet.payload {
        let bit = prng.below(bytes.len() as u64 * 8);
        bytes[(bit / 8) as usize] ^= 1 << (bit % 8);
    }
}
