//! Some shards permanently lose their quorum, and an operator recovers them from the surviving
//! replicas, as `quorate recover` does.

use super::{What, World};
use crate::chance::ppm;
use crate::client::ToNode;
use crate::machine::{End, Input};
use crate::queue::{Micros, SECOND};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::Change;
use quorate_node::{ConnId, home};
use std::collections::BTreeMap;

/// By this time every leader without a quorum has stepped down.
const NOTICED: Micros = 10 * SECOND;

/// How long recovering may take.
const RECOVERED_MAX: Micros = 120 * SECOND;

/// The operator's connection ids start here, above those of the clients.
const OPERATOR: u64 = 1 << 60;

impl World {
    /// Sometimes destroys as many nodes as possible while leaving each shard one replica. The
    /// cluster is idle and fully replicated, so no acknowledged write may be lost.
    pub(crate) fn lose_most(&mut self) {
        let drawn = self.growth.as_mut().is_some_and(|growth| ppm(&mut growth.prng, 300_000));
        if !drawn || self.shape.has_eventual_shards() || self.violation.is_some() {
            return;
        }
        self.run_until(self.now + 2 * SECOND);
        let Some(map) = self.newest_map().cloned() else { return };
        let shards = map.shards_in_use().into_iter();
        let holders: BTreeMap<ShardId, Vec<NodeId>> =
            shards.map(|shard| (shard, self.holders(shard))).collect();
        let mut lost: Vec<NodeId> = Vec::new();
        for &node in map.nodes.keys() {
            let stays = |holder: &NodeId| *holder != node && !lost.contains(holder);
            if holders.values().all(|holders| holders.iter().any(stays)) {
                lost.push(node);
            }
        }
        for node in &lost {
            let node = *node as usize - 1;
            self.machines[node].removed = true;
            self.stop(node, End::PowerLoss, SECOND);
            *self.happened.entry("nodes lost permanently").or_default() += 1;
        }
        self.run_until(self.now + NOTICED);
        // Recover each shard from one survivor; the others follow it.
        let first = |(shard, holders): (&ShardId, &Vec<NodeId>)| {
            let left = holders.iter().find(|node| !lost.contains(node));
            (*shard, *left.expect("each shard has a surviving replica"))
        };
        let left: BTreeMap<ShardId, NodeId> = holders.iter().map(first).collect();
        self.recover(&left, &lost, map.meta);
        self.place_all();
    }

    fn recover(&mut self, left: &BTreeMap<ShardId, NodeId>, lost: &[NodeId], meta: ShardId) {
        let end = self.now + RECOVERED_MAX;
        for round in 0.. {
            let stuck: Vec<ShardId> = left.keys().copied().filter(|s| !self.is_led(*s)).collect();
            let is_known =
                |node: &&NodeId| self.newest_map().is_some_and(|map| map.nodes.contains_key(node));
            let known: Vec<NodeId> = lost.iter().filter(is_known).copied().collect();
            if self.violation.is_some() || stuck.is_empty() && known.is_empty() {
                return;
            }
            if self.now >= end {
                return self.violate(format!(
                    "recovery: shards {stuck:?} have no leader, and nodes {known:?} have not \
                     been forgotten{}",
                    self.troubles()
                ));
            }
            if round == 0 {
                let count = self.happened.entry("shards recovered after losing their quorum");
                *count.or_default() += stuck.len() as u64;
            }
            for shard in &stuck {
                let node = left[shard] as usize - 1;
                let conn = ConnId(OPERATOR + (round << 32) + u64::from(*shard));
                let client = self.clients.len();
                let line = format!("QUORATE RECOVER {shard}\r\n").into_bytes();
                for what in [ToNode::Connect, ToNode::Bytes(line)] {
                    self.queue.push(self.now + 1, What::ToNode { client, node, conn, what });
                }
            }
            if !stuck.contains(&meta) {
                let worker = home(self.shape.shards, self.shape.workers);
                for id in known {
                    let change = Change::Forget { node: id.to_string() };
                    let node = left[&meta] as usize - 1;
                    self.deliver(node, worker, Input::Change(0, Box::new(change)));
                }
            }
            self.run_until(self.now + SECOND);
        }
    }

    fn is_led(&self, shard: ShardId) -> bool {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let mut slots = processes.flat_map(|process| &process.slots);
        slots.any(|slot| slot.worker.replicas().iter().any(|v| v.shard == shard && v.leads))
    }
}
