//! A test cluster whose messages can be delayed and delivered one at a time.
//!
//! Messages keep their order within a [`Lane`]. Lanes overtake each other as they can in
//! production, where workers send independently and requests queue behind long messages.

use crate::testing::cluster::Cluster;
use quorate_base::codec::Reader;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_protocol::event::Event;
use quorate_protocol::ids::ConnId;
use quorate_protocol::peer;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use std::collections::{BTreeSet, VecDeque};

const TICK_MS: Millis = 10;

/// A test fails if one condition takes more than this many deliveries and ticks.
const STEPS_MAX: usize = 20_000;

/// A subset of the messages from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    All,
    /// The Raft messages of a shard.
    Log(ShardId),
    /// Requests to a shard, and its answers.
    Requests(ShardId),
}

/// A client connection and the node that it is connected to.
#[derive(Clone, Copy)]
pub(super) struct Client {
    at: usize,
    pub(crate) conn: ConnId,
}

/// Nodes are named by their index in `cluster.nodes`.
pub(super) struct Network {
    /// Its methods that deliver messages or advance time would bypass the delays.
    pub(super) cluster: Cluster,
    in_flight: VecDeque<Envelope>,
    delayed: BTreeSet<(usize, usize, Lane)>,
    paused: Option<usize>,
}

struct Envelope {
    from: usize,
    to: usize,
    address: Address,
    message: PeerMessage,
}

impl Network {
    /// Takes over a cluster of single-worker nodes whose links are all up.
    pub(super) fn new(cluster: Cluster) -> Self {
        assert!(cluster.nodes.iter().all(|node| node.workers.len() == 1));
        Self { cluster, in_flight: VecDeque::new(), delayed: BTreeSet::new(), paused: None }
    }

    // --- clients -----------------------------------------------------------------------------

    /// Sends inline commands from a new client, without delivering any message between nodes.
    pub(super) fn send(&mut self, at: usize, lines: &str) -> Client {
        let client = Client { at, conn: self.cluster.nodes[at].client() };
        self.send_more(client, lines);
        client
    }

    pub(super) fn send_more(&mut self, client: Client, lines: &str) {
        self.cluster.nodes[client.at].feed(client.conn, format!("{lines}\r\n").as_bytes());
    }

    /// Runs until the client has received `end`, and returns all that it has received.
    #[track_caller]
    pub(super) fn read_until(&mut self, client: Client, end: &str) -> String {
        let mut text = String::new();
        self.run_until(|net| {
            text += &net.cluster.nodes[client.at].text(client.conn);
            text.contains(end)
        });
        self.settle();
        text
    }

    /// Runs until the client has a reply.
    #[track_caller]
    pub(super) fn reply(&mut self, client: Client) -> String {
        self.read_until(client, "|")
    }

    #[track_caller]
    pub(super) fn call(&mut self, at: usize, line: &str) -> String {
        let client = self.send(at, line);
        self.reply(client)
    }

    #[track_caller]
    pub(super) fn check(&mut self, at: usize, line: &str, reply: &str) {
        assert_eq!(self.call(at, line), reply, "{line:.40}");
    }

    // --- faults ------------------------------------------------------------------------------

    pub(super) fn delay(&mut self, from: usize, to: usize, lane: Lane) {
        self.delayed.insert((from, to, lane));
    }

    /// Ends a delay and delivers what it held back.
    pub(super) fn release(&mut self, from: usize, to: usize, lane: Lane) {
        assert!(self.delayed.remove(&(from, to, lane)), "{lane:?} is not delayed");
        self.settle();
    }

    /// Breaks a link. The messages on it are lost.
    pub(super) fn disconnect(&mut self, a: usize, b: usize) {
        self.collect();
        for (from, to) in [(a, b), (b, a)] {
            self.in_flight.retain(|envelope| (envelope.from, envelope.to) != (from, to));
            self.cluster.nodes[from].turn(0, vec![Event::PeerDown { node: node_id(to) }]);
        }
    }

    pub(super) fn reconnect(&mut self, a: usize, b: usize) {
        for (from, to) in [(a, b), (b, a)] {
            self.cluster.nodes[from].turn(0, vec![Event::PeerUp { node: node_id(to) }]);
        }
    }

    pub(super) fn isolate(&mut self, at: usize) {
        for other in (0..self.cluster.nodes.len()).filter(|other| *other != at) {
            self.disconnect(at, other);
        }
    }

    /// Stops a node's timers and the messages to it. Its clock keeps running.
    pub(super) fn pause(&mut self, at: usize) {
        self.paused = Some(at);
    }

    pub(super) fn resume(&mut self) {
        self.paused = None;
    }

    /// Asks the leader of a shard to transfer its leadership.
    pub(super) fn begin_transfer(&mut self, shard: ShardId, from: usize, to: usize) {
        let node = &mut self.cluster.nodes[from];
        node.workers[0].state.replicas.shards[shard].log.transfer(node_id(to));
        node.workers[0].state.replicas.shards.mark_ready(shard);
        node.turn(0, Vec::new());
    }

    /// Makes a node the leader of a shard.
    #[track_caller]
    pub(super) fn elect(&mut self, shard: ShardId, to: usize) {
        let leader = self.cluster.leader(shard).expect("the shard has a leader");
        self.begin_transfer(shard, leader, to);
        self.run_until(|net| net.cluster.leader(shard) == Some(to));
        self.settle();
    }

    // --- delivery ----------------------------------------------------------------------------

    /// Delivers every message that is not delayed. No time passes.
    pub(super) fn settle(&mut self) {
        assert!((0..STEPS_MAX).any(|_| !self.deliver_one()), "the nodes never become idle");
    }

    pub(super) fn advance(&mut self, ms: Millis) {
        self.settle();
        for _ in 0..ms.div_ceil(TICK_MS) {
            self.tick();
            self.settle();
        }
    }

    /// Runs until a condition holds. It is checked before each delivery.
    #[track_caller]
    pub(super) fn run_until(&mut self, mut condition: impl FnMut(&mut Self) -> bool) {
        for _ in 0..STEPS_MAX {
            self.collect();
            if condition(self) {
                return;
            }
            if !self.deliver_one() {
                self.tick();
            }
        }
        panic!("the condition never holds");
    }

    /// Runs until a matching message is in flight, and leaves it there.
    #[track_caller]
    pub(super) fn run_until_sent(
        &mut self,
        from: usize,
        to: usize,
        matches: impl Fn(&PeerMessage) -> bool,
    ) {
        self.run_until(|net| {
            net.in_flight.iter().any(|it| (it.from, it.to) == (from, to) && matches(&it.message))
        });
    }

    /// Delivers the messages of a delayed lane up to and including the first that matches.
    #[track_caller]
    pub(super) fn deliver_through(
        &mut self,
        from: usize,
        to: usize,
        lane: Lane,
        matches: impl Fn(&PeerMessage) -> bool,
    ) {
        self.run_until_sent(from, to, &matches);
        loop {
            let next = self.in_flight.iter().position(|it| it.is_in(from, to, lane));
            let next = next.expect("the lane has a matching message");
            let is_last = matches(&self.in_flight[next].message);
            self.deliver(next);
            if is_last {
                return self.settle();
            }
        }
    }

    /// Puts the messages of a batch in flight.
    pub(super) fn enqueue(&mut self, from: usize, to: usize, batch: &[u8]) {
        let mut reader = Reader::new(batch);
        while let Some((address, body)) = peer::next(&mut reader) {
            let message = PeerMessage::decode(body).expect("nodes send valid messages");
            self.in_flight.push_back(Envelope { from, to, address, message });
        }
    }

    fn collect(&mut self) {
        for from in 0..self.cluster.nodes.len() {
            self.cluster.nodes[from].settle();
            while let Some((to, batch)) = self.cluster.nodes[from].message_batches.pop_front() {
                self.enqueue(from, to as usize - 1, &batch);
            }
        }
    }

    fn deliver_one(&mut self) -> bool {
        self.collect();
        let next = self.in_flight.iter().position(|envelope| {
            self.paused != Some(envelope.to)
                && !self.delayed.iter().any(|&(from, to, lane)| envelope.is_in(from, to, lane))
        });
        next.map(|next| self.deliver(next)).is_some()
    }

    fn deliver(&mut self, position: usize) {
        let Envelope { from, to, address, message } = self.in_flight.remove(position).unwrap();
        let mut bytes = Vec::new();
        peer::put_message(&mut bytes, address, &message);
        self.cluster.nodes[to].turn(0, vec![Event::Peer { from: node_id(from), bytes: &bytes }]);
    }

    fn tick(&mut self) {
        for (at, node) in self.cluster.nodes.iter_mut().enumerate() {
            if self.paused == Some(at) {
                node.pass(node.now.mono + TICK_MS);
            } else {
                node.advance(TICK_MS);
            }
        }
    }
}

impl Envelope {
    fn is_in(&self, from: usize, to: usize, lane: Lane) -> bool {
        use PeerMessage::{Answer, Cancel, Log, Refused, Request};
        let own = match (self.address, &self.message) {
            (Address::Shard(shard), Log(_)) => Lane::Log(shard),
            (
                Address::Shard(shard),
                Request(_) | Answer { .. } | Refused { .. } | Cancel { .. },
            ) => Lane::Requests(shard),
            _ => Lane::All,
        };
        (self.from, self.to) == (from, to) && (lane == Lane::All || lane == own)
    }
}

fn node_id(at: usize) -> NodeId {
    at as NodeId + 1
}
