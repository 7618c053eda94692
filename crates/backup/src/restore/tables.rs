//! Rebuilds each shard as of a cut: loads its table copy and replays the log, as in node recovery.
//!
//! Replayed changes are flushed at a size limit, so a backup may be larger than memory.

use crate::repository::generation;
use quorate_archive::{Cut, Entry, Record};
use quorate_base::{Index, Millis, ShardId, Term};
use quorate_data::Keyspace;
use quorate_data::eventual::Unshared;
use quorate_data::table::{Checkpoint, Flush, TableOp};
use quorate_storage::store::Store;
use std::collections::BTreeMap;

/// Memory of all shards during replay. Table writes that are not yet on disk may take half as much.
/// At the bound: they are flushed to their tables.
const REPLAYED_BYTES_MAX: usize = 128 << 20;

/// Tables that are being restored.
pub struct Tables<'a> {
    store: &'a Store,
    /// Keys the place hash.
    seed: u64,
    /// When the cut was.
    time: Millis,
    shards: BTreeMap<ShardId, Shard>,
    replayed_bytes_max: usize,
    replayed_bytes: usize,
    unpersisted_bytes: usize,
}

struct Shard {
    /// The shard's last index in the cut.
    end: Index,
    /// The next piece of the copy of its table; none once it is complete.
    next_piece: Option<u64>,
    /// The last index applied.
    applied: Index,
    term: Term,
    /// Replayed changes that are not yet flushed.
    keyspace: Option<Keyspace>,
    bytes: usize,
    unshared: Unshared,
}

impl<'a> Tables<'a> {
    /// Prepares to restore all shards of `cut` into an empty store.
    pub fn new(store: &'a Store, cut: &Cut) -> Self {
        let shard = |(&shard, &end)| {
            let (next_piece, keyspace, unshared) = (Some(0), None, Unshared::default());
            (shard, Shard { end, next_piece, applied: 0, term: 0, keyspace, bytes: 0, unshared })
        };
        Self {
            store,
            seed: cut.about.seed,
            time: cut.time,
            shards: cut.ends.iter().map(shard).collect(),
            replayed_bytes_max: REPLAYED_BYTES_MAX,
            replayed_bytes: 0,
            unpersisted_bytes: 0,
        }
    }

    /// Uses little of a memory limit, which a serving node may share.
    #[must_use]
    pub fn within(self, process_bytes: u64) -> Self {
        Self {
            replayed_bytes_max: (process_bytes / 32).min(REPLAYED_BYTES_MAX as u64) as usize,
            ..self
        }
    }

    /// Applies a record. For each shard, the pieces of one table copy must precede the log.
    /// Duplicate entries are skipped.
    pub fn add(&mut self, record: Record) -> Result<(), String> {
        match record {
            Record::Table { shard, number, mark, last, pairs, .. } => {
                let mark = Checkpoint { applied: mark.applied, term: mark.term, keys: mark.keys };
                self.add_piece(shard, (number, last), mark, pairs)
            }
            Record::Log { shard, entries } => self.replay(shard, &entries),
            Record::Unshared { shard, copy, batches } => {
                if let Some(own) = self.shards.get_mut(&shard) {
                    own.unshared.add(copy, batches);
                }
                Ok(())
            }
            Record::Cut(_) => Ok(()),
        }
    }

    fn add_piece(
        &mut self,
        shard: ShardId,
        (number, is_last): (u64, bool),
        mark: Checkpoint,
        pairs: Vec<(Vec<u8>, Vec<u8>)>,
    ) -> Result<(), String> {
        let Some(own) = self.shards.get_mut(&shard) else { return Ok(()) };
        if own.next_piece != Some(number) {
            return Err(format!("piece {number} of the table of shard {shard} is out of order"));
        } else if mark.applied > own.end {
            let (applied, end) = (mark.applied, own.end);
            return Err(format!(
                "the table of shard {shard} is at index {applied}, past the cut at {end}"
            ));
        }
        own.next_piece = (!is_last).then_some(number + 1);
        (own.applied, own.term) = (mark.applied, mark.term);
        let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        let ops = pairs.into_iter().map(|(key, value)| TableOp::Put(key, value)).collect();
        let mark = Checkpoint { applied: generation::index(mark.applied), ..mark };
        self.write(Flush { shard, mark, clear: false, durable: false, ops }, bytes)
    }

    fn replay(&mut self, shard: ShardId, entries: &[Entry]) -> Result<(), String> {
        for entry in entries {
            let Some(own) = self.shards.get_mut(&shard) else { return Ok(()) };
            if entry.index <= own.applied || entry.index > own.end {
                continue;
            } else if own.next_piece.is_some() {
                return Err(format!("the table copy of shard {shard} is incomplete"));
            } else if entry.index > own.applied + 1 {
                return Err(missing(shard, own.applied + 1, entry.index - 1));
            }
            let keyspace = match &mut own.keyspace {
                Some(keyspace) => keyspace,
                none => none.insert(open(self.store, shard, self.seed)?),
            };
            keyspace
                .replay(generation::index(entry.index), &entry.payload)
                .map_err(|error| format!("entry {} of shard {shard}: {error}", entry.index))?;
            (own.applied, own.term) = (entry.index, entry.term);
            own.unshared.note_logged(&entry.payload);
            let bytes = keyspace.memory_bytes();
            self.replayed_bytes = self.replayed_bytes - own.bytes + bytes;
            own.bytes = bytes;
            if self.replayed_bytes > self.replayed_bytes_max {
                self.flush()?;
            }
        }
        Ok(())
    }

    /// Merges the batches collected from other replicas of eventual shards, one shard at a time.
    fn merge_unshared(&mut self) -> Result<(), String> {
        for shard in Vec::from_iter(self.shards.keys().copied()) {
            let own = self.shards.get_mut(&shard).expect("it was just listed");
            if own.unshared.is_empty() {
                continue;
            }
            let keyspace = own.keyspace.insert(open(self.store, shard, self.seed)?);
            let unfit = |error| format!("cannot merge a replica of shard {shard}: {error}");
            while own
                .unshared
                .merge_next(keyspace, generation::index(own.applied) + 1, self.time)
                .map_err(unfit)?
            {
                own.applied += 1;
            }
            own.bytes = keyspace.memory_bytes();
            self.flush()?;
        }
        Ok(())
    }

    /// Writes to the tables what was replayed.
    fn flush(&mut self) -> Result<(), String> {
        let mut flushes = Vec::new();
        for own in self.shards.values_mut() {
            if let Some(mut keyspace) = own.keyspace.take() {
                flushes.push((
                    keyspace.flush_now(generation::index(own.applied), own.term),
                    own.bytes,
                ));
                own.bytes = 0;
            }
        }
        self.replayed_bytes = 0;
        flushes.into_iter().try_for_each(|(flush, bytes)| self.write(flush, bytes))
    }

    fn write(&mut self, mut flush: Flush, bytes: usize) -> Result<(), String> {
        while let Some(page) = flush.take_page().map_err(|error| error.to_string())? {
            self.write(page, quorate_data::table::COPIED_PAGE_BYTES)?;
        }
        self.store.write(flush).map_err(|error| error.to_string())?;
        self.unpersisted_bytes += bytes;
        if self.unpersisted_bytes > self.replayed_bytes_max / 2 { self.persist() } else { Ok(()) }
    }

    fn persist(&mut self) -> Result<(), String> {
        self.unpersisted_bytes = 0;
        let mut shards = self.shards.keys();
        shards.try_for_each(|shard| {
            self.store.persist(*shard).map(drop).map_err(|error| error.to_string())
        })
    }

    /// Checks that all shards are complete, persists them, and returns their checkpoints.
    pub fn finish(mut self) -> Result<BTreeMap<ShardId, Checkpoint>, String> {
        for (&shard, own) in &self.shards {
            if own.next_piece.is_some() {
                return Err(format!("the table copy of shard {shard} is incomplete"));
            } else if own.applied < own.end {
                return Err(missing(shard, own.applied + 1, own.end));
            }
        }
        self.flush()?;
        self.merge_unshared()?;
        self.persist()?;
        let mark = |&shard| (shard, self.store.table(shard).mark());
        Ok(self.shards.keys().map(mark).collect())
    }
}

fn open(store: &Store, shard: ShardId, seed: u64) -> Result<Keyspace, String> {
    let mut keyspace = Keyspace::new(shard, seed, store.table(shard));
    keyspace.load_requests().map_err(|error| error.to_string())?;
    Ok(keyspace)
}

fn missing(shard: ShardId, from: Index, to: Index) -> String {
    let what = if from == to { format!("entry {from}") } else { format!("entries {from} to {to}") };
    format!("the backup is missing {what} of shard {shard}")
}
