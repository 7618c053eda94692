//! A shard's state other than its data.

use crate::archive::Archived;
use crate::replication::replica::Replica;
use crate::replication::unapplied::Unapplied;
use crate::shards::comparison::Comparisons;
use crate::shards::damage::Damage;
use crate::shards::waiters::Waiters;
use quorate_base::{Index, ShardId, Term};
use quorate_cluster::SpaceKind;
use quorate_cluster::config::Durability;
use quorate_data::Keyspace;
use quorate_data::keyspace::effects::ReplayError;
use quorate_data::keyspace::replay_reads::is_bookkeeping;
use quorate_data::table::Flush;
use quorate_log::{Body, Committed, Entry, Log, Outputs, Record};
use quorate_protocol::redis_sync::Cut;
use std::collections::HashMap;
use std::sync::Arc;

/// One shard's log and waiting lists. It moves between workers together with its [`Keyspace`].
pub struct Shard {
    pub id: ShardId,
    pub log: Box<dyn Log>,
    pub(crate) durability: Durability,
    /// The turn of the open batch; 0 forces a new batch.
    pub turn: u64,
    /// Journal writes under way. On a standalone node, whose shards move between workers with their
    /// writes under way, this is reset once the write with the sequence number `last_write` is durable.
    pub persists: usize,
    pub(crate) last_write: u64,
    /// Jobs blocked on keys.
    pub blocked: HashMap<Vec<u8>, Waiters>,
    /// A prepared flush that waits until its index is committed.
    pub flush: Option<Flush>,

    /// Export the table for an RDB file after the flush, for this cut.
    pub cut: Option<Arc<Cut>>,
    /// In a cluster: this node's replica of it.
    pub replica: Option<Box<Replica>>,
    pub damage: Damage,
    pub comparisons: Comparisons,
    pub archived: Archived,

    /// How many commands executed here since the node started.
    pub commands: u64,
    /// A checkpoint, and how many entries that change no key were appended while the table had it.
    bookkeeping: (Index, u64),
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Shard {
    /// A shard whose log was restored and not replayed yet.
    pub(crate) fn new(id: ShardId, log: Box<dyn Log>, durability: Durability) -> Self {
        Self {
            id,
            log,
            durability,
            turn: 0,
            persists: 0,
            last_write: 0,
            blocked: HashMap::new(),
            flush: None,

            cut: None,
            replica: None,
            damage: Damage::default(),
            comparisons: Comparisons::default(),
            archived: Archived::default(),

            commands: 0,
            bookkeeping: (0, 0),
        }
    }

    /// Counts new entries for [`Self::changes_after`].
    pub(crate) fn note_appended(&mut self, checkpoint: Index, records: &[Record]) {
        let new = records
            .iter()
            .filter(|it| matches!(&it.body, Body::Entry(entry) if is_bookkeeping(&entry.payload)));
        self.bookkeeping = (checkpoint, self.bookkeeping_after(checkpoint) + new.count() as u64);
    }

    fn bookkeeping_after(&self, checkpoint: Index) -> u64 {
        if self.bookkeeping.0 == checkpoint { self.bookkeeping.1 } else { 0 }
    }

    /// Returns how many entries after the table's checkpoint may have changed keys.
    pub fn changes_after(&self, checkpoint: Index) -> u64 {
        self.log.last_index().saturating_sub(checkpoint + self.bookkeeping_after(checkpoint))
    }

    /// Replays into `keyspace` what the log hands out when it starts.
    pub(crate) fn replay(
        &mut self,
        keyspace: &mut Keyspace,
        outputs: &mut Outputs,
    ) -> Result<(), ReplayError> {
        for entry in outputs.committed.drain(..) {
            keyspace.replay(entry.index, &entry.payload)?;
        }
        self.log.applied(outputs.commit);
        Ok(())
    }

    /// Returns the committed entries that follow a table with checkpoint `index`.
    pub fn entries_after(&self, index: Index) -> Vec<Entry> {
        match self.log.committed_after(index, 0, usize::MAX) {
            Committed::Here(entries) => entries,
            Committed::Gone | Committed::Other => Vec::new(),
        }
    }

    /// The last index and term whose effects memory holds.
    pub fn applied(&self) -> (Index, Term) {
        match &self.replica {
            None => (self.log.last_index(), self.log.term()),
            Some(replica) => {
                let term = self.log.term_at(replica.applied_index);
                (replica.applied_index, term.expect("entries stay until the table has them"))
            }
        }
    }

    /// The index of [`Shard::applied`]. A replica that rolls back or installs a snapshot has no term
    /// for it, because its log may have dropped that entry.
    pub(crate) fn applied_index(&self) -> Index {
        self.replica.as_ref().map_or_else(|| self.log.last_index(), |replica| replica.applied_index)
    }

    /// Has the log deliver the entries after `index` again. Those that still wait here would be applied
    /// before that.
    pub(crate) fn replay_after(&mut self, index: Index) {
        self.log.replay_after(index);
        if let Some(replica) = &mut self.replica {
            replica.unapplied = Unapplied::default();
        }
    }
}

/// Returns the kind of shard that `log` implements. The placeholder log of a shard without a local
/// replica counts as strong, whatever [`Shards::kind`](super::Shards::kind) says.
#[inline]
pub fn log_kind(log: &dyn Log) -> SpaceKind {
    log.copy().map_or(SpaceKind::Strong, |_| SpaceKind::Eventual)
}
