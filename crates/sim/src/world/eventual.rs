//! Administers an eventual space: creates it, changes its shards and replica count, and forgets a
//! permanently lost node. At the end all replicas must be placed and have converged.

use super::World;
use super::growth::{HOLDING_MIN, holds_data};
use crate::chance::{between, magnitude, one, part, ppm};
use crate::load::eventual::{PREFIX, cache};
use crate::machine::End;
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::trace::NoteKind;
use crate::{EventualLoad, Kind, Shape};
use quorate_base::ids::NodeId;
use quorate_base::{Prng, ShardId};
use quorate_cluster::layout::{AlteredSpace, NewSize, NewSpace};
use quorate_cluster::replica_sets::EventualState;
use quorate_cluster::status::EventualStatus;
use quorate_cluster::{Change, ClusterMap, Space, SpaceKind};

const NAME: &str = "eventual";

/// The deadline for backlogs to drain in a healthy, idle cluster.
const AT_REST_MAX: Micros = 30 * SECOND;

/// The simulated operator of an eventual space.
#[derive(Debug)]
pub(crate) struct Operator {
    prng: Prng,
    /// The space is created once this many nodes have joined. Until then its keys are in the
    /// default space.
    first_nodes: usize,
    /// The mean interval between changes, and the time of the next.
    pause_us: Micros,
    next_at: Micros,
    /// The run has yet to lose a node.
    loses: bool,
    /// The permanently lost node, and when to forget it.
    lost: Option<(NodeId, Micros)>,
}

impl Operator {
    pub(crate) fn new(seed: u64, shape: &Shape) -> Self {
        let (mut prng, nodes) = (part(seed, 71), shape.nodes);
        let late_nodes = one(&mut prng, &[0, 0, 0, 1, 1, 2, 6]).min(nodes - 1);
        Self {
            first_nodes: if shape.warm_up_us() > 0 { nodes } else { nodes - late_nodes },
            pause_us: magnitude(&mut prng, 300 * MILLISECOND, 5 * SECOND),
            next_at: shape.warm_up_us(),
            loses: ppm(&mut prng, 400_000)
                && shape.eventual_load() == Some(EventualLoad::Merges)
                && !shape.kinds.contains(&Kind::Rot),
            lost: None,
            prng,
        }
    }
}

impl World {
    /// Returns a change that must be retried until the cluster map reflects it.
    pub(super) fn urgent_change(&self) -> Option<Change> {
        let (operator, map) = (self.operator.as_ref()?, self.newest_map()?);
        if space(map).is_none() && map.nodes.len() >= operator.first_nodes {
            let shape = self.shape.eventual.as_ref()?;
            let (name, prefix, replicas) = (NAME.into(), PREFIX.into(), Some(shape.replicas));
            let mut new =
                NewSpace { name, prefix, replicas, shards: shape.shards, ..NewSpace::default() };
            new.consistency.kind = Some(SpaceKind::Eventual);
            if let EventualLoad::Cache(policy) = shape.load {
                new.size = NewSize { bytes: Some(cache::LIMIT_BYTES), eviction: Some(policy) };
            }
            return Some(Change::CreateSpace(Box::new(new)));
        }
        if self.shape.eventual_load()?.uses_strong_keys()
            && space(map).is_some_and(|space| !space.splits_transactions)
        {
            let mut altered = AlteredSpace { name: NAME.into(), ..AlteredSpace::default() };
            altered.consistency.splits_transactions = Some(true);
            return Some(Change::AlterSpace(Box::new(altered)));
        }
        let (node, at) = operator.lost?;
        (self.now >= at && map.nodes.contains_key(&node))
            .then(|| Change::Forget { node: node.to_string() })
    }

    /// Whether it is too early for the next change.
    pub(super) fn operator_rests(&mut self) -> bool {
        let is_made = self.newest_map().and_then(space).is_some();
        let Some(operator) = self.operator.as_mut().filter(|_| is_made && !self.healed) else {
            return false;
        };
        if self.now < operator.next_at {
            return true;
        }
        operator.next_at = self.now + between(&mut operator.prng, 1, 2 * operator.pause_us);
        false
    }

    /// Sometimes draws a change of the space. May destroy a node first.
    pub(super) fn draw_space_change(&mut self, map: &ClusterMap) -> Option<Change> {
        self.lose_node(map);
        let (prng, space) = (&mut self.operator.as_mut()?.prng, space(map)?);
        if ppm(prng, 150_000) {
            let replicas = Some(between(prng, 2, 5) as u8);
            let altered = AlteredSpace { name: NAME.into(), replicas, ..AlteredSpace::default() };
            return Some(Change::AlterSpace(Box::new(altered)));
        } else if !self.shape.reshapes || ppm(prng, 300_000) {
            return None;
        }
        let places = space.places();
        let shards: Vec<ShardId> = places.shards().collect();
        let at = prng.below(shards.len() as u64) as usize;
        if at + 1 < shards.len() && ppm(prng, 600_000) {
            return Some(Change::Merge { left: shards[at], right: shards[at + 1] });
        }
        let (first, last) = places.slots(shards[at]);
        let cut = between(prng, first.into(), last.into()) as u16;
        let nodes = map.nodes.iter().filter(|(_, member)| member.weight > 0);
        let nodes: Vec<NodeId> = nodes.map(|(id, _)| *id).collect();
        Some(Change::Split { shard: shards[at], at: cut, founder: one(prng, &nodes) })
    }

    /// Whether the eventual space has all its keys, on at least two replicas each.
    pub(super) fn is_space_replicated(&self) -> bool {
        self.newest_map().is_some_and(|map| {
            // A new shard gets no keys before it has its replicas.
            let is_new = |shard| map.moving.iter().any(|it| it.to == shard && !it.done);
            space(map).is_some()
                && map.moving.iter().all(|it| map.copies.contains_key(&it.from))
                && map.copies.iter().all(|(shard, copies)| {
                    copies.nodes(EventualState::Serving).count() > 1 || is_new(*shard)
                })
        })
    }

    /// Whether every shard can survive the loss of one disk. A run loses at most one.
    pub(super) fn may_lose_disk(&self) -> bool {
        !self.witness.has_lost_disk
            && self.machines.iter().all(|it| !it.damaged)
            && self.is_replicated()
    }

    /// Whether every shard can spare a replica.
    pub(super) fn is_replicated(&self) -> bool {
        let Some(map) = self.newest_map() else { return false };
        // The map lists a destroyed node until the operator has it forgotten.
        let exists = |node: &NodeId| !self.machines[*node as usize - 1].removed;
        let has_spare = |shard: ShardId| match map.copies.get(&shard) {
            Some(copies) => copies.nodes(EventualState::Serving).filter(exists).count() > 1,
            None => {
                let processes = self.machines.iter().filter_map(|it| it.process.as_ref());
                let views = processes.flat_map(|it| &it.slots).flat_map(|it| it.worker.replicas());
                let mut views = views.filter(|view| view.shard == shard);
                self.holders(shard).len() >= 3 && views.all(|view| view.voters.len() >= 3)
            }
        };
        map.shards_in_use().into_iter().all(has_spare)
    }

    /// Whether another node has a serving replica of an eventual shard.
    pub(super) fn is_served_elsewhere(&self, shard: ShardId, node: usize) -> bool {
        let copies = self.newest_map().and_then(|map| map.copies.get(&shard));
        let id = self.machines[node].id();
        copies.is_some_and(|it| it.nodes(EventualState::Serving).any(|at| at != id))
    }

    /// Destroys a node, if every shard can survive that.
    fn lose_node(&mut self, map: &ClusterMap) {
        let holding = map.nodes.iter().filter(|(_, member)| holds_data(member));
        let holding: Vec<NodeId> = holding.map(|(id, _)| *id).collect();
        let is_safe = holding.len() > HOLDING_MIN && self.may_lose_disk();
        let Some(operator) = self.operator.as_mut().filter(|it| it.loses && is_safe) else {
            return;
        };
        let (now, id) = (self.now, one(&mut operator.prng, &holding));
        let forgotten_at = now + magnitude(&mut operator.prng, 100 * MILLISECOND, 6 * SECOND);
        (operator.loses, operator.lost) = (false, Some((id, forgotten_at)));
        let node = id as usize - 1;
        self.trace
            .record(now, || NoteKind::Fault { node: Some(node), what: "lost permanently".into() });
        *self.happened.entry("nodes lost permanently").or_default() += 1;
        self.witness.on_lost(node);
        self.machines[node].removed = true;
        self.stop(node, End::PowerLoss, SECOND);
    }

    /// Returns the configured replica count of an eventual shard; `None` for a strong one.
    pub(super) fn replicas_wanted(&self, map: &ClusterMap, shard: ShardId) -> Option<usize> {
        map.copies.get(&shard).and(space(map)).map(|space| space.replicas.into())
    }

    /// Describes an operator's change that is still incomplete, if any.
    pub(super) fn undone(&self, map: &ClusterMap) -> Option<String> {
        let lost = self.operator.as_ref()?.lost;
        if space(map).is_none() {
            return Some("the eventual space has not been created".into());
        } else if let Some((node, _)) = lost.filter(|(node, _)| map.nodes.contains_key(node)) {
            return Some(format!("node {node} has not been forgotten"));
        }
        let holding = map.nodes.values().filter(|member| holds_data(member)).count();
        map.copies.iter().find_map(|(&shard, copies)| {
            let mut serving: Vec<NodeId> = copies.nodes(EventualState::Serving).collect();
            serving.sort_unstable();
            let (holders, wanted) = (self.holders(shard), self.replicas_wanted(map, shard)?);
            let is_whole = serving == holders && copies.all.len() == serving.len();
            (!is_whole || serving.len() != wanted.min(holding)).then(|| {
                format!(
                    "shard {shard} should have {wanted} replicas, but is on {holders:?}: \
                     {copies:?}"
                )
            })
        })
    }

    /// Waits until every change is stable and compacted. Clients must have stopped.
    pub(super) fn await_convergence(&mut self) {
        if !self.shape.has_eventual_shards() {
            return;
        }
        let end = self.now + AT_REST_MAX;
        loop {
            // The last writes may have caused a replica to be retired.
            self.place_all();
            let nodes = 0..self.shape.nodes;
            let all = nodes
                .flat_map(|node| self.eventual_replicas_at(node).map(move |it| (node + 1, it)));
            let keeps = |copy: &EventualStatus| copy.unsettled_keys + copy.backlog_changes > 0;
            let left: Vec<_> = all.filter(|(_, (_, copy))| keeps(copy)).collect();
            // The primary is about to delete the keys that were migrated away.
            let migrating =
                Vec::from_iter((0..self.shape.nodes).flat_map(|node| self.migrating_at(node)));
            if left.is_empty() && migrating.is_empty() || self.violation.is_some() {
                return;
            } else if self.now >= end {
                let migrating = Vec::from_iter(migrating.iter().map(|it| self.migrations(*it)));
                return self.violate(format!(
                    "liveness: replicas still have uncompacted changes {} s after the last \
                     write (node, shard): {left:?}; shards that have not cleaned up after a \
                     migration: {migrating:?}",
                    AT_REST_MAX / SECOND
                ));
            }
            self.run_until(self.now + 200 * MILLISECOND);
        }
    }

    /// The eventual shards whose replica on this node has not finished a migration.
    pub(super) fn migrating_at(&self, node: usize) -> impl Iterator<Item = ShardId> {
        let slots = self.machines[node].process.iter().flat_map(|process| &process.slots);
        let views = slots.flat_map(|slot| slot.worker.replicas());
        views
            .filter(|view| {
                view.copy.is_some() && view.migrating && !self.is_merged_away(view.shard)
            })
            .map(|view| view.shard)
    }

    /// Whether an eventual shard has ended. Its replicas serve no keys and are deleted later; one that
    /// restarts meanwhile no longer follows the others.
    pub(super) fn is_merged_away(&self, shard: ShardId) -> bool {
        self.agreement.is_eventual(shard)
            && self.newest_map().is_some_and(|map| !map.copies.contains_key(&shard))
    }

    fn eventual_replicas_at(&self, node: usize) -> impl Iterator<Item = (ShardId, EventualStatus)> {
        let machine = &self.machines[node];
        let time = machine.clock.read(self.now);
        let slots = machine.process.iter().flat_map(|process| &process.slots);
        let shards = slots.flat_map(move |slot| slot.worker.status(time).shards);
        shards.filter_map(|status| Some((status.shard, status.copy?)))
    }
}

fn space(map: &ClusterMap) -> Option<&Space> {
    map.spaces.iter().find(|space| space.name == NAME)
}
