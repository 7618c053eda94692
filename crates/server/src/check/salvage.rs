//! Builds a standalone node's directory from the intact keys and usable journal entries of another.
//! The result is laid out like a restored backup: complete tables, and an empty journal.

use super::report::Salvaged;
use super::{Failure, Source};
use crate::Restoring;
use crate::datadir::{Identity, SpaceIdentity};
use quorate_archive::{About, SpaceAbout};
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_data::Keyspace;
use quorate_data::keyspace::salvage::Loss;
use quorate_data::table::{Checkpoint, Flush, TableOp, read_stretch};
use quorate_storage::store::{Store, StoreError};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Pairs that are copied at once.
/// At the bound: they are persisted.
const COPIED_BYTES_MAX: usize = 32 << 20;

/// The key count until the keys are counted. Replay may delete keys that the copy lacks.
const UNCOUNTED: u64 = 1 << 62;

/// A standalone node's new directory.
pub(super) struct Target {
    path: PathBuf,
    identity: Identity,
    restoring: Restoring,
    tables: Tables,
}

/// The tables that a salvage writes.
pub(super) struct Tables {
    store: Store,
    seed: u64,
    marks: BTreeMap<ShardId, Checkpoint>,
}

/// Locks the directory `new`, for a salvage of `old`.
pub(super) fn begin(old: &Path, new: &Path) -> Result<Restoring, Failure> {
    let existing = std::path::absolute(new)?.ancestors().find_map(|it| it.canonicalize().ok());
    if existing.is_some_and(|it| old.canonicalize().is_ok_and(|old| it.starts_with(old))) {
        return Err(format!("--salvage needs a directory outside {}", old.display()).into());
    }
    Ok(Restoring::begin(new)?)
}

impl Target {
    /// `identity` is that of the directory `old`.
    pub(super) fn begin(old: &Path, new: &Path, identity: Identity) -> Result<Self, Failure> {
        let restoring = begin(old, new)?;
        let tables = Tables::new(restoring.store()?, identity.seed);
        Ok(Self { path: new.to_owned(), identity, restoring, tables })
    }

    /// See [`Tables::add`].
    pub(super) fn add(&mut self, source: Source<'_>) -> Result<Loss, Failure> {
        let mut spaces = self.identity.spaces.iter();
        let space =
            spaces.find(|it| (it.first_shard..it.first_shard + it.shards).contains(&source.shard));
        self.tables.add(source, space.map_or(SpaceKind::Strong, SpaceIdentity::kind))
    }

    /// Completes the directory.
    pub(super) fn finish(self, omits_byzantine: bool) -> Result<Salvaged, Failure> {
        let spaces = self.identity.spaces.iter().map(|space| SpaceAbout {
            id: space.id,
            name: space.name.clone(),
            prefix: space.prefix.clone().into_bytes(),
            first_shard: space.first_shard,
            shards: space.shards,
            eventual: space.eventual,
        });
        let about =
            About { seed: self.identity.seed, spaces: spaces.collect(), ..About::default() };
        self.restoring.finish(&self.tables.store, &about, &self.tables.marks)?;
        let keys = self.tables.keys();
        Ok(Salvaged { dir: self.path, keys, omits_byzantine })
    }
}

impl Tables {
    pub(super) fn new(store: Store, seed: u64) -> Self {
        Self { store, seed, marks: BTreeMap::new() }
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the number of keys that were added.
    pub(super) fn keys(&self) -> u64 {
        self.marks.values().map(|mark| mark.keys).sum()
    }

    /// Copies a shard, and returns what it has lost.
    pub(super) fn add(&mut self, source: Source<'_>, kind: SpaceKind) -> Result<Loss, Failure> {
        let (shard, stored) = (source.shard, source.store.table(source.shard).mark());
        let mut mark = Checkpoint { keys: UNCOUNTED, ..stored };
        let (mut ops, mut bytes, mut written) = (Vec::new(), 0, Ok(()));
        let mut loss = source.copy(&mut |key, value| {
            ops.push(TableOp::Put(key.to_vec(), value.to_vec()));
            bytes += key.len() + value.len() + size_of::<TableOp>();
            if bytes >= COPIED_BYTES_MAX {
                let full = std::mem::take(&mut ops);
                bytes = 0;
                written = std::mem::replace(&mut written, Ok(()))
                    .and_then(|()| self.write(shard, mark, full));
            }
        })?;
        written?;
        if stored == Checkpoint::default() && ops.is_empty() && source.entries.end().is_none() {
            return Ok(loss);
        }
        self.write(shard, mark, ops)?;
        if let Some(end) = source.entries.end() {
            (mark.applied, mark.term) = end;
            let mut keyspace = Keyspace::new(shard, self.seed, self.store.table(shard));
            keyspace.load_requests()?;
            let entries = source.entries.committed(shard, kind)?;
            if kind == SpaceKind::Eventual {
                let damaged = Keyspace::new(shard, self.seed, source.store.table(shard));
                loss.unmerged = damaged.concurrent_keys(entries.iter().map(|it| &it.payload[..]));
            }
            for entry in entries {
                let (index, replayed) =
                    (entry.index, keyspace.salvage(entry.index, &entry.payload, &mut loss));
                replayed.map_err(|error| format!("entry {index} of shard {shard}: {error}"))?;
            }
            let mut flush = keyspace.finish_salvage(mark.applied, mark.term);
            while let Some(page) = flush.take_page().map_err(StoreError::from)? {
                self.write(shard, page.mark, page.ops)?;
            }
            self.store.write(flush)?;
        }
        mark.keys = read_stretch(&*self.store.table(shard), b"", usize::MAX)?.keys;
        self.write(shard, mark, Vec::new())?;
        self.marks.insert(shard, mark);
        Ok(loss)
    }

    /// Changes a table durably.
    pub(super) fn write(
        &self,
        shard: ShardId,
        mark: Checkpoint,
        ops: Vec<TableOp>,
    ) -> Result<(), StoreError> {
        self.store.write(Flush { shard, mark, clear: false, durable: true, ops })?;
        self.store.persist(shard).map(drop)
    }
}
