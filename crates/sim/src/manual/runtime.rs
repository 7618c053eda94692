//! A stand-in for the runtime around a node's workers. It reports link and journal statistics, and
//! rejects requests that need files or other servers.

use super::{Happened, ManualCluster};
use crate::machine::Input;
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_base::ids::NodeId;
use quorate_cluster::status::{LinkFacts, NodeStatus, RuntimeFacts};
use quorate_node::SyncTask;
use quorate_node::peer::ping;
use quorate_node::{Effect, Histogram, WorkerId};
use quorate_protocol::peer_session::{LinkError, SILENCE_MS};

/// How often round trips are measured.
const PING_US: Micros = SECOND;

/// Recent statistics cover the last one or two periods of this length.
const RECENT_US: Micros = 5 * SECOND;

const NOT_HERE: &[u8] = b"-ERR A simulated node has no files, and reaches no other machine\r\n";

/// Runtime statistics of all nodes.
#[derive(Debug)]
pub(super) struct Observer {
    nodes: Vec<Seen>,
    next_at: Micros,
    /// How far all wall clocks were set forward.
    pub(super) time_skipped_us: Micros,
}

/// A node's statistics since it started.
#[derive(Clone, Debug)]
struct Seen {
    /// By peer.
    links: Vec<LinkFacts>,
    /// Two earlier snapshots of the sync latency histogram.
    older: Histogram,
    newer: Histogram,
}

impl Seen {
    fn new(nodes: usize) -> Self {
        let links = vec![LinkFacts::default(); nodes];
        Self { links, older: Histogram::default(), newer: Histogram::default() }
    }
}

impl Observer {
    pub(super) fn new(nodes: usize) -> Self {
        Self { nodes: vec![Seen::new(nodes); nodes], next_at: PING_US, time_skipped_us: 0 }
    }

    pub(super) fn next_at(&self) -> Micros {
        self.next_at
    }

    pub(super) fn on_started(&mut self, node: usize) {
        self.nodes[node] = Seen::new(self.nodes.len());
    }

    pub(super) fn on_linked(&mut self, node: usize, peer: usize) {
        let link = &mut self.nodes[node].links[peer];
        link.links += 1;
        (link.reason, link.round_trip_us) = (None, None);
    }

    pub(super) fn on_unlinked(&mut self, node: usize, peer: usize, by_peer: bool) {
        let link = &mut self.nodes[node].links[peer];
        let reason = if by_peer {
            "the peer closed the connection".into()
        } else {
            // The world does not pass on the session's error, so estimate its timeout.
            let round_trip_ms = link.round_trip_us.unwrap_or(0) / MILLISECOND;
            LinkError::Silent { silent_ms: SILENCE_MS + 3 * round_trip_ms }.to_string()
        };
        link.reason = Some(reason);
    }
}

impl ManualCluster {
    /// Returns a node's `QUORATE STATUS`, even if it is frozen; `None` if it is down.
    pub fn status(&self, node: usize) -> Option<NodeStatus> {
        let machine = &self.world.machines[node];
        let (process, time) = (machine.process.as_ref()?, machine.clock.read(self.now()));
        let workers = process.slots.iter().map(|slot| slot.worker.status(time));
        NodeStatus::new(&process.slots[0].worker.config(), workers, self.seen(node))
    }

    /// Sends pings and ages the statistics, once a second.
    pub(super) fn observe(&mut self) {
        let ages = self.observer.next_at.is_multiple_of(RECENT_US);
        self.observer.next_at += PING_US;
        for node in self.active().collect::<Vec<_>>() {
            let stamp = self.world.machines[node].clock.read(self.now()).mono_us;
            for peer in 0..self.nodes() {
                if let Some(end) = self.world.net.end_of(node, peer).filter(|end| end.up)
                    && (self.now() / PING_US)
                        .is_multiple_of(end.link.probe_interval_ms() * MILLISECOND / PING_US)
                {
                    self.world.send_message_batch(node, peer, end.session, &ping(stamp));
                }
            }
            if ages && let Some(outside) = self.seen(node) {
                let seen = &mut self.observer.nodes[node];
                seen.older = std::mem::replace(&mut seen.newer, outside.journal.sync_latency);
            }
        }
    }

    /// Performs the effects that the world leaves to the manual cluster.
    pub(super) fn carry_out(&mut self, node: usize, worker: WorkerId, effect: Effect) {
        match effect {
            Effect::Shard(event) => self.note(node, Happened::Shard(event)),
            Effect::Notice(text) | Effect::Warning(text) => self.note(node, Happened::Notice(text)),
            Effect::Shutdown { .. } => self.kill(node),
            Effect::Observe { job } => {
                let outside = Box::new(self.seen(node).unwrap_or_default());
                self.world.deliver(node, worker, Input::Observed(job, outside));
            }
            Effect::RoundTrip { node: peer, stamp } => {
                let now_us = self.world.machines[node].clock.read(self.now()).mono_us;
                let link = &mut self.observer.nodes[node].links[peer as usize - 1];
                link.round_trip_us = Some(now_us.saturating_sub(stamp));
            }
            Effect::RedisSync { conn, reply_id, task: SyncTask::Unfollow { .. } } => {
                let reply = b"+OK\r\n".to_vec();
                self.world.deliver(node, worker, Input::Controlled { conn, reply_id, reply });
            }
            Effect::Control { conn, reply_id, .. }
            | Effect::Survey { conn, reply_id, .. }
            | Effect::SaveAndStop { conn, reply_id }
            | Effect::RedisSync { conn, reply_id, .. } => {
                let reply = NOT_HERE.to_vec();
                self.world.deliver(node, worker, Input::Controlled { conn, reply_id, reply });
            }
            Effect::Replicate { conn, .. } => {
                self.world.end_turn(node, worker, vec![Effect::CutOff { conn }]);
            }
            other => unreachable!("the world carries out {other:?}"),
        }
    }

    fn seen(&self, node: usize) -> Option<RuntimeFacts> {
        let (process, seen) =
            (self.world.machines[node].process.as_ref()?, &self.observer.nodes[node]);
        let link = |peer: usize| LinkFacts {
            node: peer as NodeId + 1,
            address: self.world.shape.member(peer).peer_address,
            ..seen.links[peer].clone()
        };
        Some(RuntimeFacts {
            links: (0..self.nodes()).filter(|peer| *peer != node).map(link).collect(),
            journal: process.journal.facts(&seen.older),
            byzantine: self.world.byzantine_status(node).into_iter().collect(),
            ..RuntimeFacts::default()
        })
    }
}
