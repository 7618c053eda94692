//! Eviction from spaces with a size limit.
//!
//! The limit applies to the whole space, so the workers of all nodes exchange their shards' sizes,
//! and each computes a *goal* for each of its shards. Below the limit, a shard may grow by an equal
//! share of the headroom before goals are recomputed. Above it, every shard evicts the same small
//! fraction, oldest keys first, so new keys survive even in a small shard.
//!
//! An eviction cannot be undone, so where the size is uncertain it is underestimated:
//!
//! - Reports name shards. A shard that both its old and its new leader report counts once.
//! - The source and the target of a split hold the same keys: only the larger one counts.
//! - Keys that a target does not serve yet do not count: the source may have evicted them since.
//! - A report from before a migration began or ended does not count with those from after it.
//! - A shard neither counts nor evicts until it has deleted the keys that it migrated away.
//! - The reports of a node are dropped when its link breaks, and sent again on a new link.

use crate::handlers::eventual_view;
use crate::host::{HasReplicas, ReplicaHost};
use crate::log_outputs::bound_turn;
use crate::maintenance::{Maintainer, may_remove};
use crate::shards::Shards;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId, SpaceId};
use quorate_cluster::SpaceKind;
use quorate_cluster::known::KnownMap;
use quorate_data::Keyspace;
use quorate_data::eviction::{Eviction, KEEP_ALL};
use quorate_data::keyspace::slot_ownership::Role;
use quorate_data::place::{Migration, SpaceShards};
use quorate_node_context::stack::Stack;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{Message, ShardSizes};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use std::collections::{BTreeMap, BTreeSet};

/// Keys that a shard evicts in one step.
/// At the bound: eviction resumes after clients are served.
const EVICT_KEYS_MAX: usize = 400;

/// A worker reports its sizes again once they have changed by the limit divided by this.
const REPORTED_PART: u64 = 128;

/// Eviction frees the limit divided by this. More would waste capacity; with less, a small shard
/// would lose a key whenever another shard grows.
const FREED_PART: u64 = 64;

/// A non-resident shard may exceed its goal by a twentieth before in-memory keys are evicted: on-disk
/// keys are colder, but slower to find.
const UNLOADED_PART: u64 = 20;

/// The shards' rounding to whole keys may leave a space above its limit by the limit divided by this.
const ROUNDED_PART: u64 = 20;

/// How long the goal of an eventual shard in a full space is not lowered again. After a partition all shards
/// have a large excess at once, and each would evict that of the others too until it hears their new sizes.
const HOLD_GOAL_MS: Millis = 500;

/// A worker's eviction state.
#[derive(Debug, Default)]
pub struct SpaceSizes {
    /// The reports of other workers; node 0 is this node.
    others: BTreeMap<(NodeId, WorkerId), ShardSizes>,
    /// The last report of this worker; none if a node may have missed it.
    reported: Option<ShardSizes>,
    /// The eviction policy and target size of each shard.
    goals: BTreeMap<ShardId, (Eviction, u64)>,
    /// Goals that are not lowered, and until when: see [`HOLD_GOAL_MS`].
    held: BTreeMap<ShardId, (u64, Millis)>,
    /// The largest shard of each space that exceeds [`ROUNDED_PART`]. It does not round its goal up.
    unrounded: BTreeSet<ShardId>,
    /// Shards in which the last attempt found nothing to evict.
    stuck: BTreeSet<ShardId>,
    /// The goals' inputs have changed.
    news: bool,
}

impl SpaceSizes {
    /// Whether the goals need recomputing.
    pub(crate) fn has_news(&self) -> bool {
        self.news || !self.held.is_empty()
    }

    /// Returns a shard's eviction policy and target size.
    pub(crate) fn goal(&self, shard: ShardId) -> (Eviction, u64) {
        let goal = self.goals.get(&shard).filter(|_| !self.stuck.contains(&shard));
        goal.copied().unwrap_or(KEEP_ALL)
    }

    /// Returns the goal for on-disk keys, which may be evictable even if none in memory is.
    pub(crate) fn goal_on_disk(&self, shard: ShardId) -> (Eviction, u64) {
        self.goals.get(&shard).copied().unwrap_or(KEEP_ALL)
    }

    /// Lets stuck shards retry eviction.
    pub(crate) fn try_again(&mut self) {
        self.stuck.clear();
    }

    /// Whether a shard exceeds its goal.
    #[inline]
    pub(crate) fn is_full(&self, keyspace: &Keyspace) -> bool {
        !self.goals.is_empty() && keyspace.data_bytes() > Some(self.goal(keyspace.shard()).1)
    }

    /// Stores the report of a worker of this node (0) or another.
    pub fn on_report(&mut self, node: NodeId, worker: WorkerId, report: ShardSizes) {
        self.others.insert((node, worker), report);
        self.news = true;
    }

    /// A replica here may have begun or ceased to evict.
    pub(crate) fn on_role_change(&mut self) {
        self.news = true;
    }

    /// A node has connected, and has none of this worker's reports.
    pub fn on_peer_up(&mut self) {
        (self.reported, self.news) = (None, true);
    }

    /// A node is unreachable: others may take over its shards.
    pub fn on_peer_down(&mut self, node: NodeId) {
        self.others.retain(|(of, _), _| *of != node);
    }

    /// A lower bound of the size of each space, given the sizes of this worker's shards.
    fn totals(
        &self,
        own: &ShardSizes,
        migrations: &[Migration],
        space_of: impl Fn(ShardId) -> Option<SpaceId>,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> Totals {
        let mut by_space = Vec::new();
        let mut by_shard: BTreeMap<ShardId, u64> = BTreeMap::new();
        let current = self
            .others
            .iter()
            .filter(|((node, _), it)| is_reachable(*node) && it.epoch == own.epoch);
        for &(shard, bytes) in current.flat_map(|(_, sizes)| &sizes.bytes) {
            let least = by_shard.entry(shard).or_insert(bytes);
            *least = bytes.min(*least);
        }
        by_shard.extend(own.bytes.iter().copied());
        for Migration { from, to, done, .. } in migrations {
            if !done && space_of(*from) == space_of(*to) {
                let source_bytes = by_shard.get(from).copied().unwrap_or(0);
                by_shard.entry(*to).and_modify(|bytes| *bytes = bytes.saturating_sub(source_bytes));
            }
        }
        let mut largest = BTreeMap::new();
        for (shard, bytes) in by_shard {
            let Some(space) = space_of(shard) else { continue };
            by_space.push((space, bytes));
            let top = largest.entry(space).or_default();
            *top = (bytes, shard).max(*top);
        }
        Totals { bytes: sum_by_space(by_space.into_iter()), largest }
    }

    /// Whether the last report is still close enough. `led` has the shards of `own`.
    fn is_reported(&self, own: &ShardSizes, led: &[Led], limit: impl Fn(SpaceId) -> u64) -> bool {
        let Some(last) = &self.reported else { return false };
        let last_shards = last.bytes.iter().map(|(shard, _)| shard);
        if last.epoch != own.epoch || !last_shards.eq(led.iter().map(|it| &it.shard)) {
            return false;
        }
        let changes =
            led.iter().zip(&last.bytes).map(|(it, (_, old))| (it.space, it.bytes.abs_diff(*old)));
        sum_by_space(changes)
            .into_iter()
            .all(|(space, change)| change <= limit(space) / REPORTED_PART)
    }
}

/// The size of each space, and the size and id of its largest shard.
struct Totals {
    bytes: BTreeMap<SpaceId, u64>,
    largest: BTreeMap<SpaceId, (u64, ShardId)>,
}

impl Totals {
    fn unrounded(&self, limit: impl Fn(SpaceId) -> u64) -> BTreeSet<ShardId> {
        let is_over =
            |space| self.bytes[&space].saturating_sub(limit(space)) > limit(space) / ROUNDED_PART;
        self.largest
            .iter()
            .filter(|(space, _)| is_over(**space))
            .map(|(_, (_, shard))| *shard)
            .collect()
    }
}

/// A shard that this worker leads, and the space in whose size it counts.
struct Led {
    shard: ShardId,
    space: SpaceId,
    bytes: u64,
    /// The size of the keys that a migration has brought, which `bytes` excludes.
    incoming: u64,
}

/// Applies changed size limits. An LFU policy counts from the next command on.
pub fn on_limits_changed(worker: &mut Stack<impl HasReplicas>) {
    let shards = &mut worker.replicas.shards;
    for shard in shards.ids() {
        let space =
            worker.cx.config.map.space_of_shard(shard).filter(|_| shards.db.get(shard).is_some());
        if let Some(space) =
            space.and_then(|it| worker.cx.config.spaces.get(usize::from(counted_with(shards, it))))
        {
            shards.db.shard(shard).count_uses(space.size.eviction.counts_uses());
        }
    }
    worker.replicas.maintenance.reschedule_all();
}

/// Recomputes the goal of each shard.
pub(crate) fn set_goals(worker: &mut Stack<impl HasReplicas>) {
    worker.replicas.maintenance.sizes.news = false;
    let now = worker.cx.turn.now.mono;
    worker.replicas.maintenance.sizes.held.retain(|_, (_, until)| now < *until);
    let limits: Vec<_> = worker.cx.config.spaces.iter().map(|space| space.size).collect();
    if !limits.iter().any(|limit| limit.applies())
        && worker.replicas.maintenance.sizes.goals.is_empty()
    {
        return;
    }
    let limit = |space: SpaceId| limits.get(usize::from(space)).copied().unwrap_or_default();
    let mut led: Vec<Led> = Vec::new();
    for shard in worker.replicas.shards.ids() {
        if !eventual_view(worker).reports_size(shard) {
            continue;
        }
        let space = worker
            .cx
            .config
            .map
            .space_of_shard(shard)
            .map(|space| counted_with(&worker.replicas.shards, space));
        let Some(space) = space.filter(|_| worker.replicas.shards.db.get(shard).is_some()) else {
            continue;
        };
        let keyspace = worker.replicas.shards.db.shard(shard);
        keyspace.count_uses(limit(space).eviction.counts_uses());
        if !keyspace.measure_cache(limit(space).applies()) {
            worker.replicas.maintenance.loading.expect(shard);
            continue;
        }
        let is_current =
            worker.cx.topology.cluster_map().is_none_or(|map| agrees_with_map(keyspace, map));
        let bytes = keyspace.data_bytes().filter(|_| is_current);
        let incoming = bytes.map_or(0, |bytes| incoming_bytes(keyspace, bytes));

        if let Some(bytes) = bytes.filter(|_| limit(space).applies()) {
            led.push(Led { shard, space, bytes: bytes - incoming, incoming });
        }
    }
    let own = ShardSizes {
        epoch: worker.cx.topology.cluster_map().map(KnownMap::migration_epoch).unwrap_or_default(),
        bytes: led.iter().map(|it| (it.shard, it.bytes)).collect(),
    };
    let map = &worker.cx.config.map;
    let space_of =
        |shard| map.space_of_shard(shard).map(|space| counted_with(&worker.replicas.shards, space));
    let is_reachable = |node: NodeId| node == 0 || worker.cx.links.is_up(node);
    let totals =
        worker.replicas.maintenance.sizes.totals(&own, map.moving(), space_of, is_reachable);
    worker.replicas.maintenance.sizes.goals.clear();
    worker.replicas.maintenance.sizes.unrounded = totals.unrounded(|space| limit(space).bytes);
    for &Led { shard, space, bytes, incoming } in &led {
        if !eventual_view(worker).is_evictor(shard) {
            continue;
        }
        let (limit, all) = (limit(space), totals.bytes[&space]);
        let spaces = worker.cx.config.map.spaces().iter().chain(worker.cx.config.map.databases());
        let shards = spaces.filter(|other| counted_with(&worker.replicas.shards, other) == space);
        let shards: u32 = shards.map(SpaceShards::count).sum();
        let mut goal = if all > limit.bytes {
            let left = limit.bytes - limit.bytes / FREED_PART;
            (u128::from(bytes) * u128::from(left) / u128::from(all)) as u64
        } else {
            bytes + (limit.bytes - all) / u64::from(shards.max(1))
        };
        let holds_goal = match worker.cx.topology.kind(shard) {
            SpaceKind::Strong => false,
            SpaceKind::Eventual => all > limit.bytes,
        };
        if holds_goal {
            goal = goal.max(
                worker
                    .replicas
                    .maintenance
                    .sizes
                    .held
                    .entry(shard)
                    .or_insert((goal, now + HOLD_GOAL_MS))
                    .0,
            );
        }
        worker
            .replicas
            .maintenance
            .sizes
            .goals
            .insert(shard, (limit.eviction, goal.saturating_add(incoming)));
    }
    if !worker.replicas.maintenance.sizes.is_reported(&own, &led, |space| limit(space).bytes) {
        report_sizes(worker, own);
    }
}

/// Returns the space whose limit applies: all databases count toward the default space.
fn counted_with(shards: &Shards, space: &SpaceShards) -> SpaceId {
    if space.database() > 0 { shards.default_space().id } else { space.id }
}

fn report_sizes(worker: &mut Stack<impl HasReplicas>, own: ShardSizes) {
    let worker_id = worker.cx.id;
    worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::Sizes {
        node: 0,
        worker: worker_id,
        report: own.clone(),
    });
    let message = PeerMessage::ShardSizes { worker: worker_id, sizes: own.clone() };
    for node in Vec::from_iter(worker.cx.links.reachable()) {
        worker.cx.links.post(node, Address::Worker(0), &message);
    }
    worker.replicas.maintenance.sizes.reported = Some(own);
}

/// Evicts keys from shards that exceed their goals.
pub(crate) fn evict<H: ReplicaHost>(worker: &mut Stack<H>, is_paused: bool) {
    let sizes = &worker.replicas.maintenance.sizes;
    if !worker.replicas.shards.db.iter().any(|keyspace| sizes.is_full(keyspace))
        || !may_remove(worker, is_paused)
    {
        return;
    }
    // Another shard may have unused headroom.
    set_goals(worker);
    for shard in worker.replicas.shards.ids() {
        bound_turn(worker);
        let (policy, goal) = worker.replicas.maintenance.sizes.goal(shard);
        let Some(keyspace) = worker.replicas.shards.db.get(shard) else { continue };
        let slack = if keyspace.resident() { 0 } else { goal / UNLOADED_PART };
        let Some(bytes) = keyspace.data_bytes() else { continue };
        // Round to whole keys, which matters in small shards.
        let rounds = !worker.replicas.maintenance.sizes.unrounded.contains(&shard);
        let half_a_key = if rounds { bytes / keyspace.keys().max(1) / 2 } else { 0 };
        if bytes <= goal.saturating_add(slack + half_a_key)
            || !worker.replicas.shards.is_at_home(shard)
            || worker.replicas.shards.is_held(shard)
            || !eventual_view(worker).is_evictor(shard)
        {
            continue;
        }
        worker.replicas.shards.touch(&mut worker.cx.turn, shard);
        let before = worker.replicas.shards.batch_bytes(shard);
        let keyspace = worker.replicas.shards.db.shard(shard);
        // A read error is reported to the next command that needs the data.
        let evicted = keyspace
            .evict(policy, goal + slack, EVICT_KEYS_MAX, &mut worker.cx.turn.prng)
            .unwrap_or(0);
        if evicted == 0 {
            // Nothing is evictable; avoid searching again on every write.
            worker.replicas.maintenance.sizes.stuck.insert(shard);
        }
        worker.cx.metrics.stats.evicted += evicted as u64;
        worker.replicas.maintenance.hurry |= evicted >= EVICT_KEYS_MAX;
        worker.replicas.shards.trace(&mut worker.cx.turn, shard, before);
        H::on_keys_changed(worker, shard);
    }
}

impl Maintainer<'_> {
    /// Passes the report of another node's worker on to all workers of this node.
    pub fn on_sizes_of_node(&mut self, node: NodeId, worker: WorkerId, report: ShardSizes) {
        self.turn.broadcast(self.topology, &|| Message::Sizes {
            node,
            worker,
            report: report.clone(),
        });
        self.maintenance.sizes.on_report(node, worker, report);
    }
}

/// Whether the map lists every migration of which the shard holds keys. If not, the shard holds keys that
/// the map assigns to another one.
fn agrees_with_map(keyspace: &Keyspace, map: &KnownMap) -> bool {
    let ownership = keyspace.ownership();
    map.version >= ownership.floor && ownership.shares.iter().all(|it| map.is_migrating(it.id))
}

/// Estimates how many of a shard's `bytes` belong to keys that their source still serves.
fn incoming_bytes(keyspace: &Keyspace, bytes: u64) -> u64 {
    let shares = keyspace.ownership().shares.iter();
    let keys: u64 =
        shares.filter(|it| matches!(it.role, Role::Incoming(_))).map(|it| it.keys).sum();
    let all_keys = keyspace.keys() + keyspace.ownership().hidden_keys();
    (u128::from(bytes) * u128::from(keys) / u128::from(all_keys.max(1))) as u64
}

fn sum_by_space(sizes: impl Iterator<Item = (SpaceId, u64)>) -> BTreeMap<SpaceId, u64> {
    let mut sums: BTreeMap<SpaceId, u64> = BTreeMap::new();
    for (space, bytes) in sizes {
        let sum = sums.entry(space).or_default();
        *sum = sum.saturating_add(bytes);
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_cluster::known::MigrationEpoch;

    fn measured(last: u64, bytes: &[(ShardId, u64)]) -> ShardSizes {
        ShardSizes { epoch: MigrationEpoch { last, pending: 0 }, bytes: bytes.to_vec() }
    }

    fn report(sizes: &mut SpaceSizes, node: NodeId, last: u64, bytes: &[(ShardId, u64)]) {
        sizes.on_report(node, 0, measured(last, bytes));
    }

    /// The size of the only space, at a worker whose shard 1 has 100 bytes.
    fn total(sizes: &SpaceSizes, migrations: &[Migration]) -> u64 {
        sizes.totals(&measured(7, &[(1, 100)]), migrations, |_| Some(0), |_| true).bytes[&0]
    }

    #[test]
    fn a_shard_that_two_leaders_report_counts_once() {
        let mut sizes = SpaceSizes::default();
        report(&mut sizes, 2, 7, &[(1, 500), (2, 30)]);
        report(&mut sizes, 3, 7, &[(2, 20)]);
        assert_eq!(total(&sizes, &[]), 120);
    }

    #[test]
    fn keys_of_a_split_count_once() {
        let mut sizes = SpaceSizes::default();
        let split = [Migration { from: 1, to: 2, ..Migration::default() }];
        report(&mut sizes, 2, 7, &[(2, 50)]);
        assert_eq!(total(&sizes, &split), 100);
        report(&mut sizes, 2, 7, &[(2, 150)]);
        assert_eq!(total(&sizes, &split), 150);
    }

    #[test]
    fn reports_of_another_epoch_or_an_earlier_link_do_not_count() {
        let mut sizes = SpaceSizes::default();
        report(&mut sizes, 2, 6, &[(2, 50)]);
        report(&mut sizes, 3, 7, &[(3, 50)]);
        sizes.on_peer_down(3);
        assert_eq!(total(&sizes, &[]), 100);
    }
}
