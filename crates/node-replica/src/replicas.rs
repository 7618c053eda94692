//! The state of the replica layer, and its recovery at startup.

use crate::archive::from_journal::Hold;
use crate::journal::Journal;
use crate::maintenance::Maintenance;
use crate::replication::catch_up::Transfers;
use crate::replication::replica::Replica;
use crate::shards::damage::Damage;
use crate::shards::shard::Shard;
use crate::shards::{Shards, damage};
use quorate_archive::History;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_cluster::config::{Config, Durability};
use quorate_data::Keyspace;
use quorate_data::eventual::ReplicaId;
use quorate_data::keyspace::effects::ReplayError;
use quorate_log::{Log, Outputs, Record};
use quorate_node_context::context::Context;
use quorate_node_context::functions::KEY as KEPT_AT;
use quorate_node_context::turn::Turn;
use quorate_protocol::ids::home;
use quorate_protocol::marker::Marker;
use std::collections::{BTreeMap, BTreeSet};

/// A worker's shards, and what keeps them durable and replicated.
pub struct Replicas {
    pub shards: Shards,
    pub(crate) journal: Journal,
    pub maintenance: Maintenance,
    /// The newest backup marker that this worker has received; see `archive.rs`.
    pub(crate) marker: Marker,
    pub backup_history: History,
    pub(crate) hold: Hold,
    /// When each replica in a cluster needs its next tick.
    pub(crate) deadlines: BTreeSet<(Millis, ShardId)>,
    pub(crate) catch_ups: Transfers,
    pub(crate) intake: crate::replication::intake::Intake,
    /// For each eventual shard, the last local replica whose unsent writes were handed on or reported as lost.
    pub(crate) ended: BTreeMap<ShardId, ReplicaId>,
    /// The start found no damage, so a replica that is absent was dropped on purpose, or never created.
    pub(crate) has_started_intact: bool,
    /// A standalone node's logs keep the entries that its tables lack, since it is about to become a cluster.
    pub(crate) keeps_entries: bool,
    /// Buffers for the outputs of a standalone log, and of a replicated one.
    pub(crate) outputs: Outputs,
    pub(crate) log_outputs: Outputs,
}

/// The recovered state of one shard, passed to `Worker::new`.
pub struct ShardStart {
    /// The data, loaded from the table.
    pub keyspace: Box<Keyspace>,
    /// The log, restored from the journal.
    pub log: Box<dyn Log>,
    /// The durability setting of the shard's space.
    pub durability: Durability,
}

/// The records with which a shard's log has started, which the journal lacks.
pub struct FirstWrite {
    pub shard: ShardId,
    records: Vec<Record>,
    seq: u64,
}

impl Replicas {
    /// Replays the log entries that the tables lack. Pass each write to [`Replicas::start`].
    pub fn recover(
        cx: &mut Context,
        starts: Vec<ShardStart>,
    ) -> Result<(Self, Vec<FirstWrite>), ReplayError> {
        let (id, config) = (cx.id, &cx.config);
        let mut shards = Shards::new(id, config.workers, config.map.clone());
        let (mut outputs, mut writes) = (Outputs::default(), Vec::new());
        for mut start in starts {
            let shard = start.keyspace.shard();
            assert!(home(shard, config.workers) == id, "shard {shard} is not at home here");
            outputs.clear();
            let mut opened = Shard::new(shard, start.log, start.durability);
            opened.log.take(&mut outputs);
            let records = std::mem::take(&mut outputs.persist);
            writes.push(FirstWrite { shard, records, seq: outputs.seq });
            replay_at_start(config, &mut opened, &mut start.keyspace, &mut outputs, &mut cx.turn)?;
            shards.db.insert(start.keyspace);
            shards.put(Box::new(opened));
        }

        shards.count_groups();
        let replicas = Self {
            shards,
            journal: Journal::new(config.limits.journal_bytes),
            maintenance: Maintenance::default(),
            marker: Marker::default(),
            backup_history: History::default(),
            hold: Hold::default(),
            deadlines: BTreeSet::new(),
            ended: BTreeMap::new(),
            has_started_intact: false,
            catch_ups: Transfers::default(),
            intake: crate::replication::intake::Intake::default(),
            keeps_entries: false,
            outputs: Outputs::default(),
            log_outputs: Outputs::default(),
        };
        Ok((replicas, writes))
    }

    /// Takes over a recovered log's commit index, and journals its first records.
    pub fn start(&mut self, cx: &mut Context, write: FirstWrite) {
        let FirstWrite { shard, mut records, seq } = write;
        let local = &mut self.shards.logs[shard];
        self.shards.commits[shard] = local.log.commit();
        if !records.is_empty() {
            local.persists += 1;
            self.journal.write(&mut records);
            local.last_write = seq;
            match cx.config.cluster {
                Some(_) => self.journal.notify(shard, seq),
                None => self.journal.notify_commit(shard, seq, local.log.last_index()),
            }
            self.journal.submit(&mut cx.turn);
        }
    }

    /// Records whether the start found all of the node's replicas complete.
    pub fn set_started_intact(&mut self, is_intact: bool) {
        self.has_started_intact = is_intact;
    }

    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Returns the newest backup marker that this worker has received.
    pub fn marker(&self) -> &Marker {
        &self.marker
    }

    /// Returns when [`tick_next`](crate::log_outputs::tick_next) has work.
    pub fn next_deadline(&self) -> Option<Millis> {
        self.deadlines.first().map(|&(at, _)| at)
    }

    /// Has the logs of a standalone node keep the entries that their tables lack, for its future peers.
    pub fn keep_entries(&mut self) {
        self.keeps_entries = true;
    }

    /// Turns the shards of a standalone node, which must be at rest, into replicas.
    pub fn become_replicated(&mut self) {
        self.keeps_entries = false;
        self.shards.ready.clear();
        for local in self.shards.logs.iter_mut() {
            let commit = local.log.commit();
            self.shards.commits[local.id] = commit;
            let replica = if local.damage.is_unserved() {
                Replica::without_table(
                    self.shards.db.get(local.id).map_or(0, |k| k.durable().applied),
                )
            } else {
                Replica::new(commit)
            };
            local.replica = Some(Box::new(replica));
        }
    }

    pub fn check_invariants(&self, cx: &Context) {
        self.shards.check_invariants();
        self.journal.check_invariants();
        if cx.topology.in_cluster() {
            self.check_timers();
            self.maintenance.check_invariants(&self.shards);
        }
    }

    fn check_timers(&self) {
        let mut timers = 0;
        for local in self.shards.iter() {
            let Some(at) = local.replica.as_ref().and_then(|it| it.deadline) else { continue };
            assert!(self.deadlines.contains(&(at, local.id)), "shard {} has no timer", local.id);
            timers += 1;
        }
        assert_eq!(self.deadlines.len(), timers, "a timer belongs to no replica");
    }
}

/// Brings a shard's keyspace up to its log, or marks the shard as damaged.
fn replay_at_start(
    config: &Config,
    opened: &mut Shard,
    keyspace: &mut Keyspace,
    outputs: &mut Outputs,
    turn: &mut Turn,
) -> Result<(), ReplayError> {
    let shard = keyspace.shard();
    if let Some(cluster) = &config.cluster {
        let replica = Replica::start(opened, keyspace, outputs);
        let replica = match replica {
            // The rebuild meets the error again, and starts the repair.
            Err(error) if error.unreadable().is_some() => {
                turn.mark(RarePath::TableDamagedAtStart);
                Replica::rebuilding(opened.log.commit())
            }
            Err(error) if !error.is_newer() => {
                turn.mark(RarePath::TableDamagedAtStart);
                let has_peers = cluster.has_other_replica(shard, &*opened.log);
                turn.effects.push(damage::at_start(shard, &error, has_peers));
                opened.damage = Damage::unserved(error.to_string());
                Replica::without_table(keyspace.durable().applied)
            }
            replica => replica?,
        };
        opened.replica = Some(Box::new(replica));
    } else {
        let kept = keyspace.load_metadata().map_err(ReplayError::Table);
        // Without its ACL rules the node would accept any client.
        let is_needed = shard == config.map.place(KEPT_AT).shard;
        if is_needed {
            kept?;
        }
        match opened.replay(keyspace, outputs) {
            Err(error) if !error.is_newer() && !is_needed => {
                turn.effects.push(damage::at_start(shard, &error, false));
                opened.damage = Damage::unserved(error.to_string());
            }
            replayed => replayed?,
        }
    }
    Ok(())
}
