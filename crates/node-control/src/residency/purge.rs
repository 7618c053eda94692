//! Removes from a worker's replicas what they still hold of keys that now belong to a space with regions.
//!
//! Each shard gets a *purge entry*, after which its state has no such residue. A replica is clean once
//! its table includes that entry and its log has nothing older. Any shard may have recorded the reply of
//! a transaction with the space, so all but the meta shard are purged, and one purge serves all rules.

use crate::host::{ControlHost, HasControl};
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_cluster::known::KnownMap;
use quorate_cluster::replica_sets::EventualState;
use quorate_cluster::residency::Stage;
use quorate_data::Keyspace;
use quorate_data::keyspace::prepared::TransactionId;
use quorate_data::keyspace::slot_ownership::Role;
use quorate_log::ReplicaName;
use quorate_node_context::stack::Stack;
use quorate_node_replica::handlers::{eventual_view, proposer, replicator};
use quorate_node_replica::hosting::lifecycle::leave;
use quorate_node_replica::log_outputs::drain;
use quorate_node_replica::maintenance::on_flush_wanted;
use quorate_node_replica::replication::replica::Phase;
use std::collections::BTreeMap;

/// How long a purge keeps old log entries and ended shards for those who need them.
/// At the bound: followers and backups copy the table, and the ended shard's outcomes are unknown.
const PURGE_GRACE_MS: Millis = 5_000;

/// A worker's progress with the newest purge.
#[derive(Debug, Default)]
pub(crate) struct Purge {
    id: u64,
    replicas: BTreeMap<ShardId, ReplicaPurge>,
    /// Every replica was clean at the last tick.
    pub(crate) is_complete: bool,
}

#[derive(Debug, Default)]
struct ReplicaPurge {
    /// The eventual replica that this progress belongs to.
    name: Option<ReplicaName>,
    /// On a leader: the unsettled transactions that predate the purge.
    prepared: Option<Vec<TransactionId>>,
    /// On an eventual replica: the index by which migrated keys were deleted, and its purge entry.
    deleted_by: Option<Index>,
    entry: Option<Index>,
    /// Since when the table includes the purge entry.
    flushed_at: Option<Millis>,
    is_clean: bool,
}

impl Purge {
    /// Whether a purge is running and has not reached this replica yet.
    pub(crate) fn is_pending(&self, shard: ShardId) -> bool {
        self.id != 0 && !self.replicas.get(&shard).is_some_and(|it| it.is_clean)
    }
}

/// Advances the purge. It continues after this node has confirmed, which may still gain replicas, or
/// lead shards that others wait for.
pub(crate) fn tick(worker: &mut Stack<impl ControlHost>, map: &KnownMap) {
    let mut before = std::mem::take(&mut worker.control.residency.purge);
    let Some(id) = newest_id(map).filter(|_| !worker.cx.stopping) else { return };
    let mut purge = Purge { id, replicas: BTreeMap::new(), is_complete: true };
    for shard in worker.replicas.shards.ids().filter(|shard| *shard != map.meta) {
        let Some(local) = worker.replicas.shards.get(shard) else { continue };
        let Some(replica) = &local.replica else { continue };
        purge.is_complete &= match replica.phase {
            Phase::Absent => !replica.dropping && !is_joining(map, shard, worker.cx.links.node),
            _ if map.is_over(shard) => {
                drop_ended(worker, shard);
                false
            }
            Phase::Serving => {
                let name = local.log.copy();
                let kept =
                    before.replicas.remove(&shard).filter(|it| (before.id, it.name) == (id, name));
                let progress = ReplicaPurge { name, ..kept.unwrap_or_default() };
                purge.replicas.entry(shard).or_insert(progress).advance(worker, map, shard, id)
            }
            _ => false,
        };
    }
    worker.control.residency.purge = purge;
}

/// Whether an eventual replica is on its way to the node, possibly with residue.
fn is_joining(map: &KnownMap, shard: ShardId, node: NodeId) -> bool {
    let mut replicas = map.copies.get(&shard).into_iter().flat_map(|set| &set.all);
    !map.is_over(shard) && replicas.any(|it| it.node == node && it.state == EventualState::Joining)
}

/// Identifies the newest round that needs a purge. Its time is included because a restored cluster
/// keeps its tables, but may repeat map versions.
fn newest_id(map: &KnownMap) -> Option<u64> {
    let rules = map.confinements().map(|(_, rule)| rule);
    let purging = rules.filter(|rule| matches!(rule.stage, Stage::Purging | Stage::Wiping));
    purging.max_by_key(|rule| rule.round).map(|rule| (rule.since_ms << 20) ^ rule.round)
}

/// Removes the replica of an ended shard early. It may have no leader left to purge it.
fn drop_ended(worker: &mut Stack<impl ControlHost>, shard: ShardId) {
    let (now, replica) = (worker.cx.turn.now.mono, worker.replicas.shards.replica(shard));
    let may_leave = match &replica.phase {
        Phase::Serving => worker.control.shards[shard]
            .over_since
            .is_some_and(|since| now >= since + PURGE_GRACE_MS),
        Phase::Incomplete | Phase::Damaged { .. } => true,
        Phase::Installing(install) => !install.is_writing(),
        _ => false,
    };
    if may_leave && !worker.control.residency.rounds.is_empty() {
        leave(worker, shard);
    }
}

impl ReplicaPurge {
    /// Returns whether the replica is clean.
    fn advance(
        &mut self,
        worker: &mut Stack<impl ControlHost>,
        map: &KnownMap,
        shard: ShardId,
        id: u64,
    ) -> bool {
        // This turn's changes must precede the purge entry, and would prevent a flush.
        proposer(worker).propose_one(shard);
        let entry = match worker.replicas.shards.kind(shard) {
            SpaceKind::Strong => {
                let logged = worker.replicas.shards.db.shard(shard).purge_index(id);
                logged.or_else(|| self.purge_strong(worker, map, shard, id))
            }
            SpaceKind::Eventual => self.entry.or_else(|| self.purge_eventual(worker, map, shard)),
        };
        self.is_clean = entry.is_some_and(|index| self.drop_before(worker, shard, index));
        self.is_clean
    }

    /// On the leader: logs the purge entry once nothing older is pending, and returns its index.
    fn purge_strong(
        &mut self,
        worker: &mut Stack<impl HasControl>,
        map: &KnownMap,
        shard: ShardId,
        id: u64,
    ) -> Option<Index> {
        if !worker.replicas.shards.is_primary(shard) {
            self.prepared = None;
            return None;
        }
        let keyspace = worker.replicas.shards.db.shard(shard);
        let prepared = self.prepared.get_or_insert_with(|| keyspace.prepared().collect());
        prepared.retain(|transaction| keyspace.is_prepared(*transaction));
        if !prepared.is_empty() || has_migrated_keys(keyspace, map) || worker.cx.disk.is_full {
            return None;
        }
        worker.replicas.shards.touch(&mut worker.cx.turn, shard);
        worker.replicas.shards.db.shard(shard).log_purge(id);
        proposer(worker).propose_one(shard);
        worker.replicas.shards.db.shard(shard).purge_index(id)
    }

    /// Purges the local state once the deletions are compacted. An empty batch serves as the purge
    /// entry, whose index is returned. A restart repeats this, since replay restores the residue.
    fn purge_eventual(
        &mut self,
        worker: &mut Stack<impl HasControl>,
        map: &KnownMap,
        shard: ShardId,
    ) -> Option<Index> {
        let view = eventual_view(worker);
        let may_log = view.may_make_batches(shard) && view.can_log_batches(shard);
        if !may_log || has_migrated_keys(worker.replicas.shards.db.shard(shard), map) {
            return None;
        }
        let upto = *self.deleted_by.get_or_insert(worker.replicas.shards[shard].log.last_index());
        let others = map
            .confinements()
            .filter(|(space, rule)| rule.stage != Stage::Moving && !space.places().has(shard));
        let others = Vec::from_iter(others.map(|(space, _)| &space.name));
        let is_foreign =
            |key: &[u8]| map.space_of_key(key).is_some_and(|it| others.contains(&&it.name));
        if worker.replicas.shards.db.shard(shard).purge_eventual(upto, is_foreign) {
            replicator(worker).make_batch(shard, Keyspace::acknowledge);
            self.entry = Some(worker.replicas.shards[shard].log.last_index());
        }
        self.entry
    }

    /// Drops the table state, snapshots and entries from before `index`. Returns whether all are gone.
    fn drop_before(
        &mut self,
        worker: &mut Stack<impl ControlHost>,
        shard: ShardId,
        index: Index,
    ) -> bool {
        if worker.replicas.shards.db.shard(shard).durable().applied < index {
            on_flush_wanted(worker, shard);
            return false;
        }
        // Their receivers ask again.
        worker
            .replicas
            .shards
            .replica(shard)
            .sending
            .retain(|_, snapshot| snapshot.includes(index));
        worker.replicas.shards[shard].archived.drop_copies_before(index);
        if worker.replicas.shards[shard].log.journal_from() < index {
            // An idle log has not been compacted since the flush.
            drain(worker, shard);
        }
        let (now, log) = (worker.cx.turn.now.mono, &mut worker.replicas.shards[shard].log);
        if now >= *self.flushed_at.get_or_insert(now) + PURGE_GRACE_MS {
            log.discard(index);
        }
        log.journal_from() >= index
    }
}

/// Whether the shard has yet to delete the keys of a completed migration.
fn has_migrated_keys(keyspace: &Keyspace, map: &KnownMap) -> bool {
    keyspace.ownership().shares.iter().any(|share| {
        matches!(share.role, Role::Sealed(_) | Role::Given | Role::Left)
            && map.is_migration_complete(share.id)
    })
}
