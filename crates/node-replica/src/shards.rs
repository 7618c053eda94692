//! A worker's shards: their logs, data, commit indexes and claims.
//!
//! Code that needs a shard borrows [`Shards`], not the whole layer. To use a
//! log and its data together, borrow the fields.
//!
//! # Roles
//!
//! [`Shards::may_execute`] and [`Shards::is_primary`] agree for a strong shard, but differ for an
//! eventual one. For membership and leader-only state, ask the log whether it leads.

pub mod comparison;
pub mod damage;
pub mod invariants;
pub mod lending;
pub mod repair;
pub mod shard;
pub mod tokens;
pub mod waiters;

use crate::meter::Usage;
use crate::replication::replica::{Phase, Replica};
use crate::shards::lending::Lending;
use crate::shards::shard::Shard;
use quorate_base::ids::NodeId;
use quorate_base::shard_table::ShardTable;
use quorate_base::{Index, ShardId};
use quorate_cluster::SpaceKind;
use quorate_cluster::replica_sets::EventualState;
use quorate_data::keyspace::LookUps;
use quorate_data::place::{SpaceMap, SpaceShards};
use quorate_data::{Db, Keyspace, clock};
use quorate_node_context::per_shard::PerShard;
use quorate_node_context::turn::Turn;
use quorate_protocol::ids::{Owner, WorkerId, home};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// This worker's home shards, minus those lent out, plus those borrowed.
pub struct Shards {
    /// This worker, and the number of workers.
    worker: WorkerId,
    workers: WorkerId,
    /// See [`Shards::ids`] and [`Shards::id_count`].
    ids: Arc<[ShardId]>,
    id_count: usize,
    /// See [`Shards::groups`].
    groups: usize,
    /// Logs and wait lists.
    pub logs: Logs,
    /// Their data.
    pub db: Db,
    /// The last known commit index of each, here or not.
    pub(crate) commits: PerShard<Index>,
    /// For each, the outputs of this worker that wait for an index, ascending.
    pub(crate) waiting: PerShard<VecDeque<(Index, Owner)>>,
    lending: Lending,
    /// Replicas whose logs must be drained before the turn ends.
    pub(crate) ready: Vec<ShardId>,
    /// What their requests cost this worker.
    pub usage: Usage,
}

/// What a command changed or observed in a shard. Its reply waits until that commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trace {
    pub changed: bool,
    /// The latest entry whose effects the command observed.
    pub observed: Index,
}

/// The local [`Shard`]s, indexed by id.
#[derive(Debug, Default)]
pub struct Logs(ShardTable<Box<Shard>>);

impl Shards {
    /// Creates an empty set, sized for `map`.
    pub(crate) fn new(worker: WorkerId, workers: WorkerId, map: SpaceMap) -> Self {
        let (ids, id_count) = ((0..map.shards()).collect(), map.shards() as usize);
        let (logs, db) = (Logs::default(), Db::new(map));
        Self {
            worker,
            workers,
            ids,
            id_count,
            groups: 0,
            logs,
            db,
            commits: PerShard::default(),
            waiting: PerShard::default(),
            lending: Lending::default(),
            ready: Vec::new(),
            usage: Usage::default(),
        }
    }

    /// Returns the shards that are in use or still here, including those of other workers.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = ShardId> + use<> {
        self.ids_from(0)
    }

    /// Like [`Shards::ids`], but starts at `first` and wraps around.
    pub fn ids_from(&self, first: ShardId) -> impl ExactSizeIterator<Item = ShardId> + use<> {
        let (ids, start) = (Arc::clone(&self.ids), self.ids.partition_point(|it| *it < first));
        (start..start + ids.len()).map(move |at| ids[at.checked_sub(ids.len()).unwrap_or(at)])
    }

    /// Returns how many ids the cluster is known to have given out.
    pub fn id_count(&self) -> usize {
        self.id_count
    }

    /// Returns this worker's strong replicas, as last counted.
    pub(crate) fn groups(&self) -> usize {
        self.groups
    }

    pub(crate) fn count_groups(&mut self) {
        let replicas = self.iter().filter_map(|it| it.replica.as_deref());
        self.groups = replicas.filter(|it| it.is_here() && it.kind() == SpaceKind::Strong).count();
    }

    /// Follows a change of the map.
    pub(crate) fn set_ids(&mut self, mut in_use: BTreeSet<ShardId>) {
        in_use.extend(self.iter().map(|it| it.id));
        self.ids = in_use.into_iter().collect();
        self.id_count = self.id_count.max(self.db.map().shards() as usize);
    }

    pub fn get(&self, shard: ShardId) -> Option<&Shard> {
        self.logs.get(shard)
    }

    pub fn get_mut(&mut self, shard: ShardId) -> Option<&mut Shard> {
        self.logs.get_mut(shard)
    }

    /// Iterates over the local shards in id order.
    pub fn iter(&self) -> impl Iterator<Item = &Shard> {
        self.logs.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Shard> {
        self.logs.iter_mut()
    }

    /// Returns the replica of a home shard. Panics on a standalone node.
    pub fn replica(&mut self, shard: ShardId) -> &mut Replica {
        self.logs[shard].replica.as_mut().expect("shards of a cluster have replicas")
    }

    /// Inserts a shard's log. Its data is inserted separately.
    pub(crate) fn put(&mut self, shard: Box<Shard>) {
        self.logs.0.insert(shard.id, shard);
    }

    /// Takes the log of a shard out, and leaves its data.
    pub(crate) fn take(&mut self, shard: ShardId) -> Option<Box<Shard>> {
        self.logs.0.remove(shard)
    }

    // --- roles -------------------------------------------------------------------------------

    /// Returns the kind of a shard whose home is this worker; any other shard counts as strong.
    /// [`Topology::kind`](quorate_node_context::topology::Topology::kind) answers for every shard, from the map.
    ///
    /// Match the result without a wildcard, so that a new kind fails to compile at each decision.
    #[inline]
    pub fn kind(&self, shard: ShardId) -> SpaceKind {
        let replica = self.get(shard).and_then(|shard| shard.replica.as_deref());
        replica.map_or(SpaceKind::Strong, Replica::kind)
    }

    /// Whether this worker is the shard's home.
    pub fn is_home(&self, shard: ShardId) -> bool {
        home(shard, self.workers) == self.worker
    }

    /// Whether the in-memory state is consistent with the log.
    pub fn is_serving(&self, shard: ShardId) -> bool {
        self.get(shard).is_none_or(|local| match &local.replica {
            None => !local.damage.is_unserved(),
            Some(replica) => matches!(replica.phase, Phase::Serving),
        })
    }

    /// Whether commands for the shard execute here, writes included.
    pub fn may_execute(&self, shard: ShardId) -> bool {
        self.get(shard).is_some_and(|local| {
            self.is_serving(shard)
                && local.log.accepts()
                && !local.damage.repair().is_some_and(repair::Repair::pauses_commands)
        })
    }

    /// Whether this replica performs the shard's singleton duties: expiry, reports, planning,
    /// migration and transaction recovery.
    pub fn is_primary(&self, shard: ShardId) -> bool {
        if !self.may_execute(shard) {
            return false;
        }
        let local = &self.logs[shard];
        let Some(replica) = &local.replica else { return true };
        match replica.kind() {
            SpaceKind::Strong => local.log.is_leader(),
            SpaceKind::Eventual => {
                self.eventual_ref(shard).own.as_ref().is_some_and(|own| own.is_open)
                    && self.db.get(shard).is_some_and(Keyspace::is_primary)
            }
        }
    }

    // --- this turn's changes -----------------------------------------------------------------

    /// Prepares a shard for its next command in this turn.
    #[inline]
    pub fn touch(&mut self, turn: &mut Turn, shard: ShardId) {
        let local = &mut self.logs[shard];
        let keyspace = self.db.shard(shard);

        local.commands += 1;
        if local.turn != turn.number {
            local.turn = turn.number;
            let logged = if local.replica.is_some() { keyspace.now() } else { 0 };
            keyspace.begin_batch(local.log.next_index(), clock::advance(logged, turn.now.wall));
            turn.touched.push(shard);
        }
        keyspace.reset_observed();
    }

    /// Returns a command's trace, given the batch length `before` it, and adds its bytes to the
    /// turn.
    #[inline]
    pub fn trace(&mut self, turn: &mut Turn, shard: ShardId, before: usize) -> Trace {
        let keyspace = self.db.shard(shard);
        turn.dirtied_bytes += keyspace.take_dirtied_bytes();
        let added = keyspace.batch().len() - before;
        turn.changed_bytes += added;
        Trace { changed: added > 0, observed: keyspace.observed() }
    }

    /// How many bytes of effects a shard has that are not proposed yet.
    pub fn batch_bytes(&self, shard: ShardId) -> usize {
        self.db.get(shard).map_or(0, |k| k.batch().len())
    }

    /// Whether something has changed in a shard that is not proposed yet.
    #[inline]
    pub fn has_changes(&self, shard: ShardId) -> bool {
        self.batch_bytes(shard) > 0
    }

    /// Returns the last log index, counting this turn's unproposed batch.
    #[inline]
    pub fn latest_index(&self, shard: ShardId) -> Index {
        let log = &self.logs[shard].log;
        if self.has_changes(shard) { log.next_index() } else { log.last_index() }
    }

    /// Returns the last committed entry whose effects a replica has in memory.
    #[inline]
    pub fn applied(&self, shard: ShardId) -> Index {
        let memory = self.logs[shard].replica.as_ref().map_or(0, |replica| replica.applied_index);
        memory.min(self.commits[shard])
    }

    /// Returns the last known commit index of any shard. Only this layer advances it:
    ///
    /// ```compile_fail,E0616
    /// fn forge(shards: &mut quorate_node_replica::shards::Shards) {
    ///     shards.commits[0] = 7;
    /// }
    /// ```
    #[inline]
    pub fn commit_index(&self, shard: ShardId) -> Index {
        self.commits[shard]
    }

    /// Notes that `owner` holds output until a standalone shard has committed `index`.
    #[inline]
    pub fn await_commit(&mut self, shard: ShardId, index: Index, owner: Owner) {
        let waiting = &mut self.waiting[shard];
        if waiting.back() != Some(&(index, owner)) {
            waiting.push_back((index, owner));
        }
    }

    /// Takes an owner whose awaited index is committed.
    #[inline]
    pub fn take_released(&mut self, shard: ShardId) -> Option<Owner> {
        let commit = self.commit_index(shard);
        self.waiting[shard].pop_front_if(|it| it.0 <= commit).map(|(_, owner)| owner)
    }

    /// Whether a log must be drained before the turn ends.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes the shards whose logs must be drained, in order.
    pub fn take_ready(&mut self) -> Vec<ShardId> {
        let mut ready = std::mem::take(&mut self.ready);
        ready.sort_unstable();
        ready.dedup();
        ready
    }

    /// Schedules the shard's log to be drained at the end of the turn.
    #[inline]
    pub fn mark_ready(&mut self, shard: ShardId) {
        self.ready.push(shard);
    }

    /// The barrier for which a read waits that executes now.
    pub fn read_barrier(&mut self, shard: ShardId) -> u64 {
        let (barrier, is_new) = self.replica(shard).held.join_barrier();
        if is_new {
            self.mark_ready(shard);
        }
        barrier
    }

    // --- replicas and leaders ----------------------------------------------------------------

    /// Returns the meta group's shard if this worker is its home.
    pub fn meta_here(&self) -> Option<ShardId> {
        self.db.map().meta().filter(|meta| self.is_home(*meta))
    }

    /// Returns the meta group's shard and its home worker.
    pub fn meta_home(&self) -> Option<(ShardId, WorkerId)> {
        self.db.map().meta().map(|meta| (meta, home(meta, self.workers)))
    }

    /// Whether this node has a replica of a home shard.
    #[inline]
    pub fn hosts(&self, shard: ShardId) -> bool {
        let local = self.get(shard);
        let replica = local.and_then(|local| local.replica.as_ref());
        replica.is_some_and(|replica| replica.is_here())
    }

    /// Returns the last known leader of a home shard.
    #[inline]
    pub fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        let local = self.get(shard)?;
        let replica = local.replica.as_ref()?;
        if replica.is_here() { local.log.leader() } else { replica.locations.leader }
    }

    /// Returns how many replicas of a shard vote, if it is led here.
    pub fn voters_led(&self, shard: ShardId) -> Option<usize> {
        let local = self.get(shard)?;
        let members = local.log.members();
        (local.log.is_leader() && members.outgoing.is_empty()).then_some(members.voters.len())
    }

    /// Returns the nodes that store a local shard: its voters, or its serving eventual replicas.
    pub fn keepers(&self, shard: ShardId) -> Vec<NodeId> {
        match self.kind(shard) {
            SpaceKind::Strong => self[shard].log.members().voters,
            SpaceKind::Eventual => {
                self.eventual_ref(shard).copies.nodes(EventualState::Serving).collect()
            }
        }
    }

    /// Returns the last known members of a home shard.
    pub fn members_of(&self, shard: ShardId) -> Vec<NodeId> {
        let local = self.get(shard);
        let replica = local.and_then(|local| local.replica.as_ref());
        replica.map_or(Vec::new(), |replica| replica.locations.all().collect())
    }

    // --- data --------------------------------------------------------------------------------

    /// Returns the default space, whose routes cluster-aware clients see.
    pub fn default_space(&self) -> &SpaceShards {
        let spaces = self.db.map().spaces();
        spaces.last().expect("the last space has the empty prefix, and there always is one")
    }

    pub fn memory_bytes(&self) -> u64 {
        self.db.iter().map(|k| k.memory_bytes() as u64).sum()
    }

    /// Whether none of these shards has data that is only on disk.
    #[inline]
    pub fn are_resident(&self, shards: &[ShardId]) -> bool {
        shards.iter().all(|shard| self.db.get(*shard).is_none_or(Keyspace::resident))
    }

    pub fn look_ups(&self, shards: &[ShardId]) -> LookUps {
        let here = shards.iter().filter_map(|&shard| self.db.get(shard));
        here.map(Keyspace::look_ups).fold(LookUps::default(), LookUps::plus)
    }
}

impl Logs {
    pub(crate) fn get(&self, shard: ShardId) -> Option<&Shard> {
        self.0.get(shard).map(Box::as_ref)
    }

    pub fn get_mut(&mut self, shard: ShardId) -> Option<&mut Shard> {
        self.0.get_mut(shard).map(Box::as_mut)
    }

    fn iter(&self) -> impl Iterator<Item = &Shard> {
        self.0.values().map(|shard| &**shard)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Shard> {
        self.0.values_mut().map(|shard| &mut **shard)
    }
}

/// Panics if the shard is not at this worker.
impl std::ops::Index<ShardId> for Shards {
    type Output = Shard;

    #[inline]
    fn index(&self, shard: ShardId) -> &Shard {
        &self.logs[shard]
    }
}

impl std::ops::IndexMut<ShardId> for Shards {
    #[inline]
    fn index_mut(&mut self, shard: ShardId) -> &mut Shard {
        &mut self.logs[shard]
    }
}

impl std::ops::Index<ShardId> for Logs {
    type Output = Shard;

    #[inline]
    fn index(&self, shard: ShardId) -> &Shard {
        match self.0.get(shard) {
            Some(here) => here,
            None => panic!("shard {shard} is not here"),
        }
    }
}

impl std::ops::IndexMut<ShardId> for Logs {
    #[inline]
    fn index_mut(&mut self, shard: ShardId) -> &mut Shard {
        match self.0.get_mut(shard) {
            Some(here) => here,
            None => panic!("shard {shard} is not here"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosting::absent::NoLog;
    use quorate_cluster::config::Durability;
    use quorate_cluster::{ClusterMap, Space};

    #[test]
    fn the_kind_of_a_shard_is_known_without_its_data() {
        let spaces = vec![Space { shards: 4, ..Space::default() }];
        let map = ClusterMap { meta: 4, spaces, ..ClusterMap::default() };
        let mut shards = Shards::new(0, 1, map.places());
        for id in 0..3 {
            let mut shard = Shard::new(id, Box::new(NoLog::default()), Durability::Sync);
            shard.replica = (id > 0).then(|| Box::new(Replica::absent()));
            shards.put(Box::new(shard));
        }
        shards.replica(2).eventual = Some(Box::default());
        assert_eq!(shards.kind(0), SpaceKind::Strong, "standalone");
        assert_eq!(shards.kind(1), SpaceKind::Strong);
        assert_eq!(shards.kind(2), SpaceKind::Eventual);
        assert_eq!(shards.kind(3), SpaceKind::Strong, "not at this worker");
        assert_eq!(shard::log_kind(&*shards[2].log), SpaceKind::Strong, "a placeholder log");
    }
}
