//! Opens a node's replicas at startup and handles any corruption found.
//!
//! A standalone node refuses to start on corrupt data, since no other node has it. In a cluster the
//! affected replicas start as *lost*: they neither vote nor lead until they have caught up
//! (`quorate_log`).
//!
//! | corrupt | what is lost |
//! |---|---|
//! | the journal, which holds the votes of all replicas | all of them: [`Start::begin_lost`] in a new journal |
//! | a table | that replica: [`Start::lose`], then the table is dropped |
//! | a log that is malformed or does not match its table | that replica: [`Start::open`] resets both |
//!
//! If a table opens but a later read fails, the worker handles it in the same way (`quorate_node`).
//!
//! Invariant: a replica durably records that it is lost before any of its data is deleted.

#[cfg(test)]
mod tests;

use crate::store::Tables;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Prng, ShardId};
use quorate_data::Keyspace;
use quorate_data::table::Checkpoint;
use quorate_log::{
    Body, ElectionRule, Engine, LocalLog, Log, Opening, Outputs, Record, RestoreError, Restored,
};
use quorate_node::cluster::ClusterMap;
use quorate_node::{Config, ShardStart, home};
use quorate_storage::journal::{Disk, Journal, JournalError, Recovered, RecoveredShard};
use quorate_storage::store::StoreError;
use std::collections::BTreeMap;

/// Why a node cannot start from its data.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The journal cannot be written.
    #[error("{0}")]
    Journal(#[from] JournalError),
    /// The store cannot be written.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// A log is malformed or does not match its table.
    #[error(
        "shard {shard} cannot be recovered: {source}; the journal and the store do not belong \
             together: restore both from one backup"
    )]
    Restore {
        /// The affected shard.
        shard: ShardId,
        /// The cause.
        source: RestoreError,
    },
}

/// Recovers a node's replicas from its journal and tables.
pub struct Start<'a> {
    config: &'a Config,
    prng: Prng,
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
    /// Replicas that are lost because of their logs, and why.
    pub lost: Vec<(ShardId, RestoreError)>,
}

/// Returns the records for a new journal that make `node` the only replica of a shard, with a log
/// that ends at the table's checkpoint. The replica becomes the sole voter or, in an eventual
/// shard, takes its identity from `map`.
pub fn only_replica(
    map: &ClusterMap,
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
    let log = match map.copies.get(&shard).and_then(|copies| copies.at(node)) {
        Some(copy) => LocalLog::open(shard, copy.name, restored).map(|log| Box::new(log) as _),
        None => opening.open(restored),
    };
    log.map_err(|source| StartError::Restore { shard, source })?.take(&mut outputs);
    Ok(outputs.persist)
}

impl<'a> Start<'a> {
    /// Prepares a node's startup; `seed` is random.
    pub fn new(config: &'a Config, seed: u64) -> Self {
        Self { config, prng: Prng::new(seed) }
    }

    /// Whether other nodes may have this node's data.
    pub fn has_peers(&self) -> bool {
        self.config.cluster.as_ref().is_some_and(|cluster| cluster.nodes.len() > 1)
    }

    /// Records in a new journal that the replicas of these shards are lost.
    pub fn begin_lost<D: Disk>(
        &mut self,
        journal: &mut Journal<D>,
        shards: &[ShardId],
    ) -> Result<(), StartError> {
        let mut records = Vec::new();
        for &shard in shards {
            records.extend(self.loss(shard, &mut RecoveredShard::default())?);
        }
        journal.append(&records, true)?;
        Ok(journal.mark()?)
    }

    /// Records in the journal that this node's replica of `shard` is lost. Does nothing if the node
    /// has only leftovers of a removed replica.
    pub fn lose<D: Disk>(
        &mut self,
        journal: &mut Journal<D>,
        recovered: &mut Recovered,
        shard: ShardId,
    ) -> Result<(), StartError> {
        let from_journal = recovered.shards.entry(shard).or_default();
        if !self.config.starts_with(!from_journal.state.is_empty()) {
            return Ok(());
        }
        Ok(journal.append(&self.loss(shard, from_journal)?, true)?)
    }

    /// Opens the node's replicas and drops the leftover tables of other shards.
    pub fn open<D: Disk>(
        &mut self,
        journal: &mut Journal<D>,
        mut recovered: Recovered,
        tables: &dyn Tables,
    ) -> Result<Opened, StartError> {
        let mut opened = Opened::default();
        opened.starts.resize_with(self.config.workers.into(), Vec::new);
        for shard in 0..self.config.map.shards() {
            let from_journal = recovered.shards.remove(&shard).unwrap_or_default();
            if self.config.starts_with(!from_journal.state.is_empty()) {
                let start = self.open_shard(shard, from_journal, journal, tables, &mut opened)?;
                opened.starts[usize::from(home(shard, self.config.workers))].push(start);
            }
        }
        for shard in tables.shards() {
            if !opened.durable.contains_key(&shard) {
                tables.drop_shard(shard)?;
            }
        }
        Ok(opened)
    }

    fn open_shard<D: Disk>(
        &mut self,
        shard: ShardId,
        mut from_journal: RecoveredShard,
        journal: &mut Journal<D>,
        tables: &dyn Tables,
        opened: &mut Opened,
    ) -> Result<ShardStart, StartError> {
        let mut table = tables.table(shard);
        let mark = table.mark();
        opened.replayed += from_journal.entries.iter().filter(|e| e.index > mark.applied).count();
        let log = match self.open_log(shard, mark, from_journal.clone()) {
            Err(StartError::Restore { source, .. }) if self.has_peers() => {
                if source == RestoreError::State {
                    from_journal.state.clear();
                }
                journal.append(&self.loss(shard, &mut from_journal)?, true)?;
                opened.lost.push((shard, source));
                tables.drop_shard(shard)?;
                table = tables.table(shard);
                self.open_log(shard, table.mark(), from_journal)?
            }
            log => log?,
        };
        opened.durable.insert(shard, table.mark().applied);
        let keyspace = Keyspace::new(shard, self.config.map.seed(), table);
        let durability = self.config.durability_of(shard);
        Ok(ShardStart { keyspace: Box::new(keyspace), log, durability })
    }

    /// Opens a shard's log from its table's checkpoint and the journal.
    fn open_log(
        &mut self,
        shard: ShardId,
        mark: Checkpoint,
        from_journal: RecoveredShard,
    ) -> Result<Box<dyn Log>, StartError> {
        let restored = Restored {
            state: (!from_journal.state.is_empty()).then_some(from_journal.state),
            entries: from_journal.entries,
            applied: mark.applied,
            applied_term: mark.term,
            lost: false,
        };
        self.new_log(shard, restored)
    }

    fn new_log(&mut self, shard: ShardId, restored: Restored) -> Result<Box<dyn Log>, StartError> {
        let seed = self.prng.next_u64();
        self.config
            .open_log(shard, restored, seed)
            .map_err(|source| StartError::Restore { shard, source })
    }

    /// Returns the records that mark a replica as lost, and applies them to `from_journal`.
    fn loss(
        &mut self,
        shard: ShardId,
        from_journal: &mut RecoveredShard,
    ) -> Result<Vec<Record>, StartError> {
        let restored = Restored {
            state: (!from_journal.state.is_empty()).then(|| from_journal.state.clone()),
            entries: from_journal.entries.clone(),
            lost: true,
            ..Restored::default()
        };
        let mut outputs = Outputs::default();
        self.new_log(shard, restored)?.take(&mut outputs);
        let records = outputs.persist;
        for record in &records {
            match &record.body {
                Body::State(state) => from_journal.state.clone_from(state),
                Body::Entry(_) => unreachable!("a lost replica proposes nothing"),
            }
        }
        assert!(!records.is_empty(), "shard {shard}: a loss is part of the durable state");
        Ok(records)
    }
}
