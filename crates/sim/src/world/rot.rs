//! Damage to the tables of many nodes at once, and the scrub that finds it.

use super::What;
use super::World;
use super::faults::Ending;
use crate::machine::{End, Input};
use crate::queue::Micros;
use crate::table::SimTable;
use quorate_base::{Index, Prng, ShardId};
use quorate_cluster::replica_sets::EventualState;
use quorate_data::table::{KeyRange, Table as _};

/// The inspections after which a node's scrub finds damage, on average.
const SCRUB_INSPECTIONS: u64 = 40;

/// The first bytes of table keys: of a shard's own records, and of some among them.
const RECORDS: u8 = 0x80;
const TRANSACTIONS: u8 = 0x81;
const VERSION_VECTOR: u8 = 0x83;
pub(super) const BACKLOG: u8 = 0x84;
const TIMESTAMPS: u8 = 0x87;

impl World {
    /// Counts the serving replicas of a shard, if it is eventual.
    fn serving_replicas(&self, shard: ShardId) -> Option<usize> {
        let copies = self.newest_map().and_then(|map| map.copies.get(&shard));
        let count = copies.map_or(0, |it| it.nodes(EventualState::Serving).count());
        self.agreement.is_eventual(shard).then_some(count)
    }

    /// Whether every node runs, and its replica of a shard, if any, has the entries up to `index`.
    fn all_have(&self, shard: ShardId, index: Index) -> bool {
        let processes = self.machines.iter().filter(|it| self.is_member(it.index));
        processes.map(|machine| machine.process.as_ref()).all(|process| {
            let slots = process.iter().flat_map(|process| &process.slots);
            let mut views = slots.flat_map(|slot| slot.worker.replicas());
            process.is_some() && views.all(|view| view.shard != shard || view.commit >= index)
        })
    }

    fn tables_of(&self, node: usize) -> &[SimTable] {
        self.machines[node].process.as_ref().map_or(&[], |process| process.store.tables())
    }

    /// Damages every replica of every shard. Each node has its own part of the keys, so all data
    /// stays intact on all replicas but one.
    pub(super) fn rot_everywhere(&mut self, seed: u64, down_us: Micros) {
        let (nodes, share) = (self.shape.nodes as u64, 1 + seed % 4);
        let by_element = (seed / 4).is_multiple_of(2);
        let is_byzantine_intact = !self.byzantine.has_damaged_table();
        for node in 0..self.shape.nodes {
            let is_hit = |group: &[u8]| {
                let hash = quorate_base::hash::hash64(seed, group);
                hash % nodes == node as u64 && (hash / nodes).is_multiple_of(share)
            };
            let mut is_damaged = false;
            for (shard, table) in (0..).zip(self.tables_of(node)) {
                let serving = self.serving_replicas(shard);
                let is_shared = self.all_have(shard, table.mark().applied);
                is_damaged |= table.damage_some(by_element && serving.is_some(), |group| {
                    match (serving, group[0]) {
                        // A replica that is behind lacks a prepared write, and another may lose the key that
                        // it has applied it to. This record is then the only copy.
                        (None, TRANSACTIONS) if !is_shared => false,
                        (None, _) | (Some(2..), ..RECORDS) => is_hit(group),
                        // Each may be the only copy of an unsent batch, or of what adoption needs.
                        (_, BACKLOG | TIMESTAMPS) => false,
                        // A replica without its histories is no source, so two others must be.
                        (Some(3..), _) | (Some(2), VERSION_VECTOR) => is_hit(&[RECORDS]),
                        _ => false,
                    }
                });
            }
            self.machines[node].note_damage_in_place(is_damaged);
            if is_byzantine_intact {
                self.rot_byzantine_table(node, is_hit);
            }
        }
        if down_us > 0 {
            (0..self.shape.nodes).for_each(|node| self.stop(node, End::PowerLoss, down_us));
        }
    }

    /// Whether this is a run's first such damage, and finds batches. Mostly it waits for a partition, which
    /// keeps them unsent.
    pub(super) fn may_rot_backlog(&self, node: usize, seed: u64) -> bool {
        let is_cut_off = (0..self.shape.nodes).all(|peer| self.net.end_of(node, peer).is_none());
        !self.witness.has_lost_batches
            && (is_cut_off || seed.is_multiple_of(64))
            && self.is_replicated()
            && self.tables_of(node).iter().any(|table| !table.keys_of(BACKLOG).is_empty())
    }

    /// Damages some stored batches. The keys that they have written stay intact, so no write may be lost.
    pub(super) fn rot_backlog(&mut self, node: usize, seed: u64) {
        let mut prng = Prng::new(seed);
        let is_old_file = prng.below(3) == 0;
        for table in self.tables_of(node) {
            let batches = table.keys_of(BACKLOG);
            if is_old_file && let Some(last) = batches.last() {
                let range = KeyRange { from: vec![BACKLOG], ..KeyRange::of(last) };
                table.damage_old_file(range, batches);
                continue;
            }
            let rest = &batches[prng.below(batches.len().max(1) as u64) as usize..];
            table.damage_keys(&rest[..rest.len().min(1 + prng.below(8) as usize)]);
        }
        self.machines[node].note_damage_in_place(true);
        self.witness.has_lost_batches = true;
    }

    /// Makes all table reads of `nodes` fail for a while.
    pub(super) fn fail_reads(&mut self, nodes: &[usize], for_us: Micros) {
        let mut outages = Vec::new();
        for &node in nodes {
            outages.extend(self.tables_of(node).iter().map(SimTable::outage));
            self.machines[node].note_damage_in_place(true);
        }
        outages.iter().for_each(|outage| outage.set(true));
        self.queue.push(self.now + for_us, What::FaultEnds(Ending::ReadErrors(outages)));
    }

    /// Lets some nodes report the damage that no other read has found.
    pub(super) fn scrub(&mut self) {
        for node in 0..self.shape.nodes {
            let turn = Prng::new(self.now ^ node as u64).below(SCRUB_INSPECTIONS);
            if turn > 0 || !self.machines[node].damaged {
                continue;
            }
            let errors = |(shard, table): (ShardId, &SimTable)| {
                table.errors().into_iter().map(move |error| (shard, error))
            };
            for (shard, error) in Vec::from_iter((0..).zip(self.tables_of(node)).flat_map(errors)) {
                let home = quorate_node::home(shard, self.shape.workers);
                self.deliver(node, home, Input::TableDamaged(shard, error));
            }
        }
    }
}
