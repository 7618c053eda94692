//! Tracks the eventual writes with weaker guarantees, which clients cannot identify: those that
//! only a lost node may have had, and those adopted from a retired replica. It derives them from
//! journal records and shard events.

use super::World;
use crate::check::merged::Mishaps;
use crate::load::eventual::writes_in;
use quorate_base::ShardId;
use quorate_cluster::config::BACKLOG_BYTES;
use quorate_log::Body;
use quorate_node::{Effect, ShardEvent, ShardEventKind};
use std::collections::{BTreeMap, BTreeSet};

/// The origin and exposure of every eventual write.
#[derive(Debug, Default)]
pub(crate) struct Witness {
    /// The node that logged each write first, and in which shard.
    authors: BTreeMap<u64, (usize, ShardId)>,
    /// Writes whose original replica is gone, so that only one other may have them.
    handed_on: BTreeSet<u64>,
    mishaps: Mishaps,
    /// A node was lost, or its journal or a table was damaged.
    pub(super) has_lost_disk: bool,
    /// A backlog was damaged, so the peers that lack its batches have to be retired.
    pub(super) has_lost_batches: bool,
}

impl Witness {
    pub(super) fn on_all_stepped(&mut self, now_us: u64) {
        self.mishaps.all_stepped_us.get_or_insert(now_us);
    }

    /// Records the permanent loss of a node or its data.
    pub(super) fn on_lost(&mut self, node: usize) {
        self.has_lost_disk = true;
        let own = self.authors.iter().filter(|(_, (author, _))| *author == node);
        self.mishaps.may_be_lost.extend(own.map(|(write, _)| write).chain(&self.handed_on));
    }

    /// Records the writes that a turn journals.
    fn on_turn(&mut self, node: usize, effects: &[Effect]) {
        let has_reported = |shard, kind| {
            let is_it = |it: &ShardEvent| it.shard == shard && it.kind == kind;
            effects.iter().any(|effect| matches!(effect, Effect::Shard(event) if is_it(event)))
        };
        for effect in effects {
            let Effect::Persist(frame) = effect else { continue };
            for record in &frame.records {
                let Body::Entry(entry) = &record.body else { continue };
                let adopts = has_reported(record.shard, ShardEventKind::WritesAdopted);
                for write in writes_in(&entry.payload) {
                    self.authors.entry(write).or_insert((node, record.shard));
                    if adopts {
                        self.mishaps.adopted.insert(write);
                        self.handed_on.insert(write);
                    }
                }
            }
        }
    }

    fn on_removed(&mut self, node: usize, shard: ShardId) {
        let own = self.authors.iter().filter(|(_, author)| **author == (node, shard));
        // The removed replica may have sent them only to the node that was lost.
        let writes =
            if self.has_lost_disk { &mut self.mishaps.may_be_lost } else { &mut self.handed_on };
        writes.extend(own.map(|(write, _)| write));
    }
}

impl World {
    /// Inspects a turn's effects, if the run has an eventual space.
    pub(super) fn witness_turn(&mut self, node: usize, effects: &[Effect]) {
        if !self.shape.has_eventual_shards() {
            return;
        }
        self.witness.on_turn(node, effects);
        for effect in effects {
            match effect {
                Effect::Shard(event) => self.on_shard_event(node, *event),
                Effect::Map(map) => {
                    self.agreement.note_eventual(map.copies.keys().copied());
                }
                _ => {}
            }
        }
    }

    fn on_shard_event(&mut self, node: usize, ShardEvent { shard, kind, peer }: ShardEvent) {
        if !self.agreement.is_eventual(shard) {
            return;
        }
        let what = || {
            let peer = peer.map_or(String::new(), |peer| format!(" (node {peer})"));
            format!("shard {shard}: {}{peer}", kind.text())
        };
        let has_large_backlog = self.shape.knobs.backlog_bytes == BACKLOG_BYTES;
        let name = match kind {
            ShardEventKind::ReplicaDiffers => {
                return self.violate(format!("node {} reports divergence in {}", node + 1, what()));
            }
            // The backlog is not full, so a replica has lost batches that it had sent, or has sent
            // a malformed one.
            ShardEventKind::ReplicaRetired
                if has_large_backlog && !self.witness.has_lost_batches =>
            {
                return self.violate(format!(
                    "the backlog is not full, but node {} reports for {}",
                    node + 1,
                    what()
                ));
            }
            ShardEventKind::ReplicaRemoved => {
                self.witness.on_removed(node, shard);
                "eventual replicas removed"
            }
            ShardEventKind::ReplicaRetired => "replica retirements requested",
            ShardEventKind::WritesAdopted => "adoptions from retired replicas",
            ShardEventKind::SessionsLost => "sessions ended by a change of replica",
            ShardEventKind::MigrationDone => "migrations of eventual shards",
            ShardEventKind::ClockAhead => "clocks far ahead",
            _ => return,
        };
        *self.happened.entry(name).or_default() += 1;
    }

    /// Returns the exceptions that the checker must allow.
    pub(super) fn mishaps(&self) -> Mishaps {
        // A node that is cut off keeps its time by the monotonic clock, which stops in a paused machine.
        let were_wrong = ["clock jump", "clock step", "clock drift", "paused machine"]
            .iter()
            .any(|it| self.happened.contains_key(it));
        Mishaps {
            clocks_differ: were_wrong || self.shape.knobs.stale_turns,
            clock_set_back: self.machines.iter().any(|machine| machine.clock.was_set_back()),
            ..self.witness.mishaps.clone()
        }
    }
}
