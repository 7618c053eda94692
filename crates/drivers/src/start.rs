//! Decides at startup which replicas are complete, and opens them.
//!
//! [`Start::plan`] compares the journal with the tables and changes nothing. A replica is incomplete
//! if its table is unreadable or older than the journal requires, if damage to the journal may have
//! cost it entries or votes, or if its log is malformed. Damage that no replica depends on costs
//! nothing.
//!
//! An incomplete replica starts as *lost* if its shard has others: it keeps what is usable, and
//! does not lead until it has caught up, nor vote unless its votes are certain (`quorate_log`). If it is
//! the only one, the node refuses to start. [`Start::salvaging`] plans a copy of the node instead, and
//! leaves such replicas to its caller. The stored cluster map may not show yet that another eventual
//! replica has finished joining, so a node that refuses tries again with a peer's map.
//!
//! If a table opens but a later read fails, the worker handles it (`quorate_node`).
//!
//! Invariant: a replica durably records that it is lost ([`Plan::write`]) before any of its data is
//! deleted ([`Start::open`]).

#[cfg(test)]
mod tests;

use crate::store::Tables;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Prng, ShardId};
use quorate_cluster::replica_sets::EventualState;
use quorate_cluster::{ClusterMap, SpaceKind};
use quorate_data::Keyspace;
use quorate_data::table::{Checkpoint, Table, backlog_keys, read_pairs};
use quorate_log::raft::{state_with_gap, state_without_table};
use quorate_log::{
    Body, ElectionRule, Engine, Entry, LocalLog, Log, Opening, Outputs, Record, RestoreError,
    Restored,
};
use quorate_node::{Config, ShardStart, home};
use quorate_storage::journal::{Contents, Disk, Journal, JournalError, RecoveredShard, Shortfall};
use quorate_storage::store::StoreError;
use std::collections::{BTreeMap, BTreeSet};

/// Bytes of entries in a frame of a rewritten journal, unless a single entry is larger.
/// At the bound: the next frame takes the rest.
const REWRITE_BYTES_MAX: usize = 4 << 20;

/// Why a node cannot start from its data.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The journal cannot be written.
    #[error("{0}")]
    Journal(#[from] JournalError),
    /// The store cannot be written.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// The only replica of a shard is incomplete.
    #[error("shard {shard} cannot be recovered: {defect}, and no other node is known to have it")]
    Incomplete {
        /// The affected shard.
        shard: ShardId,
        /// The cause.
        defect: Defect,
    },
}

/// Why a replica is incomplete.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    /// Its table does not open.
    #[error("its table is corrupt")]
    Table,
    /// Its table and its entries do not add up to what it has acknowledged.
    #[error("{0}")]
    Shortfall(Shortfall),
    /// Its table has entries that the journal never had.
    #[error("its table is newer than the journal, so they do not belong together")]
    TableAhead,
    /// Peers have seen a later state of the whole directory.
    #[error("the data directory was rolled back")]
    RolledBack,
    /// Its log is malformed or does not match its table.
    #[error("{0}, so the journal and the table do not belong together")]
    Log(RestoreError),
}

/// Recovers a node's replicas from its journal and tables.
pub struct Start<'a> {
    config: &'a Config,
    prng: Prng,
    /// In a salvage: the shards with damaged tables.
    damaged: Option<BTreeSet<ShardId>>,
    is_rolled_back: bool,
    peer_map: Option<&'a ClusterMap>,
}

/// How a node will start.
#[derive(Default)]
pub struct Plan {
    /// The replicas that start as lost, and why.
    pub lost: Vec<(ShardId, Defect)>,
    /// In a salvage: the damaged replicas that no other node can repair. The plan leaves them out.
    pub sole: Vec<SoleReplica>,
    /// The damaged journal cannot tell whether it had replicas that have no table.
    pub has_unknown_losses: bool,
    logs: Vec<(ShardId, Box<dyn Log>)>,
    /// The losses or, if the journal is damaged, everything that its successor needs.
    records: Vec<Record>,
    /// The tables that contradict their logs.
    mismatched: BTreeSet<ShardId>,
    replayed: usize,
    /// The journal may have lost every trace of a replica.
    may_lack_replicas: bool,
}

/// A shard's only replica, which is damaged.
pub struct SoleReplica {
    /// Its shard.
    pub shard: ShardId,
    /// Its usable entries.
    pub entries: Vec<Entry>,
    /// Why it is incomplete, unless only a part of its table is unreadable.
    pub defect: Option<Defect>,
    /// Non-voting replicas may have what it has lost.
    pub has_learners: bool,
    /// The node of a joining eventual replica, which may have an earlier copy of this one.
    pub joiner: Option<NodeId>,
}

/// The replicas of a node, ready for its workers.
#[derive(Default)]
pub struct Opened {
    /// The shards of each worker.
    pub starts: Vec<Vec<ShardStart>>,
    /// How much of each shard's log its table contains.
    pub durable: BTreeMap<ShardId, Index>,
    /// The number of entries to replay on top of the tables.
    pub replayed: usize,
    /// No replica is lost, or can have vanished.
    pub is_intact: bool,
}

/// Returns the records for a new journal that make `node` the only replica of a shard, with a log
/// that ends at the table's checkpoint. The replica becomes the sole voter or, in an eventual
/// shard, takes its identity from `map`.
pub fn only_replica(
    map: Option<&ClusterMap>,
    shard: ShardId,
    node: NodeId,
    mark: Checkpoint,
    seed: u64,
) -> Result<Vec<Record>, StartError> {
    let (engine, elections) = (Engine::default(), ElectionRule::default());
    let voters = &[node][..];
    let opening = Opening { engine, elections, shard, node, voters, may_join: false, seed };
    let restored =
        Restored { applied: mark.applied, applied_term: mark.term, ..Restored::default() };
    let mut outputs = Outputs::default();
    let log = match map.and_then(|map| map.copies.get(&shard)?.at(node)) {
        Some(copy) => LocalLog::open(shard, copy.name, restored).map(|log| Box::new(log) as _),
        None => opening.open(restored),
    };
    let incomplete = |error| StartError::Incomplete { shard, defect: Defect::Log(error) };
    log.map_err(incomplete)?.take(&mut outputs);
    Ok(outputs.persist)
}

impl<'a> Start<'a> {
    /// Prepares a node's startup; `seed` is random.
    pub fn new(config: &'a Config, seed: u64) -> Self {
        Self { config, prng: Prng::new(seed), damaged: None, is_rolled_back: false, peer_map: None }
    }

    /// Sets whether the directory is known to be older than what the node has acknowledged.
    pub fn rolled_back(self, is_rolled_back: bool) -> Self {
        Self { is_rolled_back, ..self }
    }

    /// Adds a peer's cluster map, which counts if it is newer than the stored one.
    pub fn with_peer_map(self, peer_map: Option<&'a ClusterMap>) -> Self {
        let own = self.config.cluster.as_ref().and_then(|cluster| cluster.map.as_ref());
        let is_newer = |map: &&ClusterMap| {
            own.is_some_and(|own| own.link_id() == map.link_id() && own.version < map.version)
        };
        Self { peer_map: peer_map.filter(is_newer), ..self }
    }

    /// Like [`Start::new`], but the plan fills a new journal, for a copy of the node. `damaged` are the
    /// shards whose tables are unreadable in part.
    pub fn salvaging(config: &'a Config, seed: u64, damaged: BTreeSet<ShardId>) -> Self {
        Self { damaged: Some(damaged), ..Self::new(config, seed) }
    }

    /// Whether other nodes may have this node's data.
    pub fn has_peers(&self) -> bool {
        self.config.cluster.as_ref().is_some_and(|cluster| cluster.nodes.len() > 1)
    }

    /// Decides which replicas the node has, and which are lost. `unreadable` are the shards whose
    /// tables do not open; those read as empty in `tables`.
    pub fn plan(
        &mut self,
        journal: &mut Contents,
        tables: &dyn Tables,
        unreadable: &BTreeSet<ShardId>,
    ) -> Result<Plan, StartError> {
        let may_lack_replicas = self.is_rolled_back || journal.damage().is_some();
        let mut plan = Plan { may_lack_replicas, ..Plan::default() };
        let stored = BTreeSet::from_iter(tables.shards());
        for shard in 0..self.config.map.shards() {
            let is_unreadable = unreadable.contains(&shard);
            // A replica with neither state nor table is created again on demand, as lost.
            let has_table = is_unreadable || stored.contains(&shard);
            let is_hosted = || has_table || !self.has_peers() && self.is_in_use(shard);
            let starts =
                self.config.starts_with(journal.has_state(shard).unwrap_or_else(is_hosted));
            plan.has_unknown_losses |= !starts && journal.has_state(shard).is_none();
            if starts {
                let mark = (!is_unreadable).then(|| tables.table(shard).mark());
                self.plan_replica(shard, mark, journal, &mut plan)?;
            }
        }
        Ok(plan)
    }

    /// Opens the replicas of a plan that was written to `journal`, and drops the tables that none of
    /// them uses. Unreadable tables must be gone by now.
    pub fn open<D: Disk>(
        &self,
        plan: Plan,
        journal: &mut Journal<D>,
        tables: &dyn Tables,
    ) -> Result<Opened, StartError> {
        let is_intact = !plan.may_lack_replicas && plan.lost.is_empty();
        let mut opened = Opened { replayed: plan.replayed, is_intact, ..Opened::default() };
        opened.starts.resize_with(self.config.workers.into(), Vec::new);
        for (shard, log) in plan.logs {
            if plan.mismatched.contains(&shard)
                || log.is_lost() && has_partial_snapshot(&*tables.table(shard))
            {
                tables.drop_shard(shard)?;
            }
            let table = tables.table(shard);
            opened.durable.insert(shard, table.mark().applied);
            let keyspace = Box::new(Keyspace::new(shard, self.config.map.seed(), table));
            let start = ShardStart { keyspace, log, durability: self.config.durability_of(shard) };
            opened.starts[usize::from(home(shard, self.config.workers))].push(start);
        }
        for shard in tables.shards() {
            if !opened.durable.contains_key(&shard) {
                tables.drop_shard(shard)?;
            }
        }
        journal.require_tables(opened.durable.clone())?;
        Ok(opened)
    }

    /// Adds a replica to the plan. `mark` is `None` if its table is unreadable.
    fn plan_replica(
        &mut self,
        shard: ShardId,
        mark: Option<Checkpoint>,
        journal: &mut Contents,
        plan: &mut Plan,
    ) -> Result<(), StartError> {
        let (is_readable, mut mark) = (mark.is_some(), mark.unwrap_or_default());
        let is_ahead =
            self.config.cluster.is_none() && journal.is_behind_table(shard, mark.applied);
        let (mut records, shortfall) = journal.take(shard, mark.applied);
        // After a rollback, the rest of the journal is outdated too.
        records.gap.take_if(|_| self.is_rolled_back || !is_readable);
        let is_rewritten = journal.damage().is_some();
        let may_be_stale = is_rewritten || self.is_rolled_back;
        let checked = match (self.open_log(shard, mark, &records, false), shortfall) {
            _ if !is_readable => Err(Defect::Table),
            _ if is_ahead => Err(Defect::TableAhead),
            // A lost replica may be in the middle of replacing its table.
            (Ok(log), Some(Shortfall::Table(_))) if log.is_lost() && !is_rewritten => Ok(log),
            (_, Some(shortfall)) => Err(Defect::Shortfall(shortfall)),
            (log, None) => log.map_err(Defect::Log),
        };
        let checked =
            if self.is_rolled_back { checked.and(Err(Defect::RolledBack)) } else { checked };
        let is_lost = checked.is_err();
        let is_incomplete = !checked.as_ref().is_ok_and(|log| !log.is_lost());
        if self.damaged.as_ref().is_some_and(|damaged| is_incomplete || damaged.contains(&shard))
            && (checked.as_ref().is_ok_and(|log| self.is_only_voter(&**log))
                || self.lost_state(shard, &records, may_be_stale).is_none())
        {
            let has_learners = checked.as_ref().is_ok_and(|log| !log.members().learners.is_empty());
            let (entries, defect) = (records.entries, checked.err());
            let joiner = self.joiner(shard);
            plan.sole.push(SoleReplica { shard, entries, defect, has_learners, joiner });
            return Ok(());
        }
        let log = match checked {
            Ok(log) => log,
            Err(defect) => {
                if matches!(defect, Defect::Log(ref it) if !matches!(it, RestoreError::Gap { .. }))
                {
                    plan.mismatched.insert(shard);
                    (mark, records.gap) = (Checkpoint::default(), None);
                }
                let released = match shortfall {
                    _ if may_be_stale || LocalLog::has_written(&records.state) => None,
                    Some(Shortfall::Table(index)) => Some(index),
                    _ => matches!(defect, Defect::Table).then_some(0),
                };
                let end = records.gap.as_ref().and_then(|gap| gap.end);
                let with_gap =
                    end.and_then(|end| state_with_gap(&records.state, mark.applied, end));
                let with_votes = released
                    .and_then(|it| state_without_table(&records.state, &records.entries, it))
                    .or(with_gap);
                let state = self
                    .lost_state(shard, &records, may_be_stale)
                    .map(|it| with_votes.unwrap_or(it));
                let log = state.and_then(|state| {
                    records.state = state;
                    self.open_log(shard, mark, &records, false).ok()
                });
                let Some(log) = log else {
                    return self.plan_sole(shard, defect, records.entries, plan);
                };
                plan.lost.push((shard, defect));
                log
            }
        };
        plan.replayed += records.entries.iter().filter(|entry| entry.index > mark.applied).count();
        plan.logs.push((shard, log));
        let RecoveredShard { state, mut entries, gap } = records;
        // They may be the only copies that are left.
        let last = entries.last().map_or(mark.applied, |entry| entry.index);
        entries.extend(gap.unwrap_or_default().into_entries(last));
        let is_copied = is_rewritten || self.damaged.is_some();
        let state = ((is_lost || is_copied) && !state.is_empty()).then_some(Body::State(state));
        let entries = entries.into_iter().filter(|_| is_copied).map(Body::Entry);
        plan.records.extend(state.into_iter().chain(entries).map(|body| Record { shard, body }));
        Ok(())
    }

    fn is_in_use(&self, shard: ShardId) -> bool {
        let map = self.config.cluster.as_ref().and_then(|it| it.map.as_ref());
        self.config.is_founding() || map.is_none_or(|it| it.shards_in_use().contains(&shard))
    }

    /// Handles an incomplete replica that no other node can repair.
    fn plan_sole(
        &self,
        shard: ShardId,
        defect: Defect,
        entries: Vec<Entry>,
        plan: &mut Plan,
    ) -> Result<(), StartError> {
        if !self.is_in_use(shard) {
            // An empty state records the replica's removal.
            plan.records.push(Record { shard, body: Body::State(Vec::new()) });
        } else if self.damaged.is_some() {
            plan.sole.push(SoleReplica {
                shard,
                entries,
                defect: Some(defect),
                has_learners: false,
                joiner: self.joiner(shard),
            });
        } else {
            return Err(StartError::Incomplete { shard, defect });
        }
        Ok(())
    }

    /// Returns the node of an eventual replica that the stored map lists as joining, unless it has been
    /// removed since. One that was added later has got nothing from this node.
    fn joiner(&self, shard: ShardId) -> Option<NodeId> {
        let cluster = self.config.cluster.as_ref()?;
        let stored = cluster.map.as_ref()?.copies.get(&shard)?;
        let current = self.peer_map.map_or(Some(stored), |map| map.copies.get(&shard))?;
        let mut joining = stored.all.iter().filter(|it| it.state == EventualState::Joining);
        Some(joining.find(|it| it.node != cluster.node && current.get(it.name.id).is_some())?.node)
    }

    /// Whether this is a strong shard's log, and no other node votes in it.
    fn is_only_voter(&self, log: &dyn Log) -> bool {
        let (members, node) = (log.members(), self.config.cluster.as_ref().map(|it| it.node));
        log.copy().is_none() && members.outgoing.is_empty() && members.voters == node.as_slice()
    }

    /// Returns the state that marks a replica as lost, or `None` if its shard has no other replica.
    /// With `may_be_stale`, the members in its present state prove nothing.
    fn lost_state(
        &mut self,
        shard: ShardId,
        records: &RecoveredShard,
        may_be_stale: bool,
    ) -> Option<Vec<u8>> {
        let is_replicated = self.has_peers().then(|| self.is_replicated(shard))?;
        // A strong shard's log knows its members. An eventual shard's are in the map.
        let knows_members = !records.state.is_empty() && !LocalLog::has_written(&records.state);
        if !knows_members && !is_replicated {
            return None;
        }
        let mut log = match self.open_log(shard, Checkpoint::default(), records, true) {
            Err(error) if is_replicated && (may_be_stale || error == RestoreError::State) => {
                let records = RecoveredShard { state: Vec::new(), ..records.clone() };
                self.open_log(shard, Checkpoint::default(), &records, true).ok()?
            }
            log => log.ok()?,
        };
        let mut outputs = Outputs::default();
        log.take(&mut outputs);
        // An eventual replica that was lost before has nothing new to record.
        Some(outputs.persist.pop().map_or_else(
            || records.state.clone(),
            |record| match record.body {
                Body::State(state) => state,
                Body::Entry(_) => unreachable!("a lost replica proposes nothing"),
            },
        ))
    }

    /// Whether, by the cluster map, the shard's data does not depend on this node alone.
    fn is_replicated(&self, shard: ShardId) -> bool {
        let Some(cluster) = &self.config.cluster else { return false };
        let Some(map) = &cluster.map else { return true };
        let space = map.spaces.iter().find(|space| space.places().shards().any(|it| it == shard));
        match (map.copies.get(&shard), space) {
            (Some(copies), _) => {
                let newer = self.peer_map.and_then(|map| map.copies.get(&shard));
                let mut listed = newer.into_iter().chain([copies]).flat_map(|it| &it.all);
                listed.any(|it| it.state.writes() && it.node != cluster.node)
                    || copies.at(cluster.node).is_none()
            }
            (None, Some(space)) => space.kind == SpaceKind::Eventual || space.replicas > 1,
            // The meta group, or a shard that is no longer in use.
            (None, None) => true,
        }
    }

    /// Opens a shard's log from its table's checkpoint and its records.
    fn open_log(
        &mut self,
        shard: ShardId,
        mark: Checkpoint,
        records: &RecoveredShard,
        lost: bool,
    ) -> Result<Box<dyn Log>, RestoreError> {
        let restored = Restored {
            state: (!records.state.is_empty()).then(|| records.state.clone()),
            entries: records.entries.clone(),
            applied: mark.applied,
            applied_term: mark.term,
            lost,
            gap: records.gap.clone(),
        };
        self.config.open_log(shard, restored, self.prng.next_u64())
    }
}

/// Whether a table has content before its first checkpoint, other than a rescued backlog. A log must not be
/// replayed on that.
fn has_partial_snapshot(table: &dyn Table) -> bool {
    let backlog = backlog_keys();
    let is_empty = |from, until| read_pairs(table, from, until, 1).is_ok_and(|it| it.0.is_empty());
    table.mark() == Checkpoint::default()
        && !(is_empty(&[], Some(&backlog.from)) && is_empty(&backlog.to, None))
}

impl Plan {
    /// Returns the shards whose tables the planned replicas use.
    pub fn tables(&self) -> impl Iterator<Item = ShardId> {
        self.logs.iter().map(|(shard, _)| *shard).filter(|shard| !self.mismatched.contains(shard))
    }

    /// Durably records the losses in an intact journal, or fills the successor of a damaged one.
    pub fn write<D: Disk>(&self, journal: &mut Journal<D>) -> Result<(), JournalError> {
        if self.records.is_empty() {
            return Ok(());
        }
        let mut bytes = 0;
        let ends_frame = |record: &Record| {
            bytes += size_of::<Record>();
            if let Body::Entry(entry) = &record.body {
                bytes += entry.payload.len();
            }
            let is_full = bytes >= REWRITE_BYTES_MAX;
            if is_full {
                bytes = 0;
            }
            is_full
        };
        for frame in self.records.split_inclusive(ends_frame) {
            journal.append(frame, false)?;
        }
        journal.mark()
    }
}
