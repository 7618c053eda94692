//! The on-disk store: one LSM tree per shard, behind the interface `quorate_data::table`.
//!
//! One background thread of the node calls [`Store::write`], [`Store::persist`] and
//! [`Store::maintain`]; the workers hold only the [`Table`]s. A flush is visible once `write`
//! returns and durable once `persist` returns. There is no journal here: what was written but not
//! persisted is lost in a crash, and the node's journal replays it.
//!
//! ```text
//! <dir>/<shard id>/pointer           the current generation: magic u64 │ number u64 │ checksum u64
//! <dir>/<shard id>/<generation>/     one tree: current, v<n> (manifest), spare, tables/<n>, sums/<n>
//! ```
//!
//! Invariants:
//! - A crash leaves the state of a completed `persist`. One manifest switch makes data, deleted
//!   ranges and checkpoint durable together.
//! - A clearing flush starts a new generation; the old one stays current on disk until the next
//!   `persist` switches the pointer. Emptying a shard therefore takes constant time. While a
//!   snapshot arrives, with zero checkpoints, the old one stays current unless space is short.
//! - Removing a prefix costs at most a few thousand tombstones at once (see `gone`).
//! - A directory without a pointer, and a generation the pointer does not name, are leftovers,
//!   unless the caller's journal needs the table (see `leftovers`).
//! - The first failed write or sync makes a shard read-only until it is reopened. A full disk is
//!   not such a failure, and neither is a failed read.
//! - Readers hold a [`snapshot`] and take no lock that is held across disk work.
//! - Unpersisted data is held as sorted runs in memory, which `persist` writes as one table (see
//!   `recent`). A shard has a bounded number of overlapping runs, in memory and on disk.
//! - Every block is verified against its file and offset before it is used (see `table_file`). A
//!   failed read costs the keys of that block, until a read succeeds or the range is deleted.
//! - A deleted range is a *hole* in each older file, until `maintain` has copied the rest of the file.
//!   An unreadable pair outside a hole is never dropped.
//!
//! `lsm-tree` provides the file format, the filters and the caches. Its `Tree` is not used, since it
//! can neither open nor compact around a damaged file.

mod cache;
mod chunks;
mod cursor;
mod duplicates;
mod error;
mod failed_blocks;
mod files;
mod generation;
mod gone;
mod holes;
mod keys;
mod layout;
mod leftovers;
mod manifest;
mod older_data;
mod policy;
mod reader;
mod recent;
mod run_writer;
mod runs;
mod shard;
mod snapshot;
mod spliced;
mod sums;
mod table_file;
#[cfg(test)]
mod tests;
mod waste;

pub use error::{ReadError, StoreError};
pub use failed_blocks::Patience;

use crate::journal::bad_blocks::is_device_error;
use lsm_tree::{Cache, DescriptorTable};
use quorate_base::ShardId;
use quorate_data::table::{Checkpoint, Flush, KeyRange, Table};
use reader::Reader;
use shard::Shard;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, RwLock};

/// A store's resource limits and identity.
#[derive(Clone, Copy, Debug)]
pub struct StoreOptions {
    /// The size of the block cache, shared by all shards. All filters, and the indexes of the
    /// youngest tables, are pinned outside this budget.
    pub cache_bytes: u64,
    /// Table files kept open, all shards together.
    pub open_files_max: usize,
    /// Identifies the data directory. A tree of another is damaged; 0 matches any.
    pub owner: u64,
    /// The seed of the keys' place hashes, if it is known. It identifies the files of older releases.
    pub seed: Option<u64>,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self { cache_bytes: 64 << 20, open_files_max: 512, owner: 0, seed: None }
    }
}

/// A store's statistics, for `INFO`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Shards that hold a tree.
    pub shards: usize,
    /// Table files, all shards together.
    pub tables: usize,
    /// The size of those files, excluding manifests and files pending removal.
    pub disk_bytes: u64,
    /// Bytes written since the last persist, all shards together.
    pub unpersisted_bytes: u64,
    /// Bytes of blocks cached.
    pub cache_bytes: u64,
    /// The largest number of overlapping runs that a read of some shard must look through.
    pub runs_max: usize,
}

/// Free disk space that a compaction must leave for concurrent writes.
/// At the bound: the compaction waits.
pub const COMPACT_RESERVE_BYTES: u64 = 32 << 20;

/// Resources shared by all shards.
struct Shared {
    cache: Arc<Cache>,
    descriptors: DescriptorTable,
    written_bytes: AtomicU64,
    /// The next tree's id in the caches.
    next_tree: AtomicU64,
    is_read_only: bool,
    /// See [`Store::rescue`].
    skips_lost_files: bool,
    owner: u64,
    seed: Option<u64>,
    on_read_error: OnceLock<Box<OnReadError>>,
    patience: OnceLock<Patience>,
}

/// See [`Store::on_read_error`].
type OnReadError = dyn Fn(ShardId, &ReadError) + Send + Sync;

impl Shared {
    fn new(options: StoreOptions, is_read_only: bool) -> Self {
        Self {
            cache: Arc::new(Cache::with_capacity_bytes(options.cache_bytes)),
            descriptors: DescriptorTable::new(options.open_files_max),
            written_bytes: AtomicU64::new(0),
            next_tree: AtomicU64::new(0),
            is_read_only,
            skips_lost_files: false,
            owner: options.owner,
            seed: options.seed,
            on_read_error: OnceLock::new(),
            patience: OnceLock::new(),
        }
    }

    fn report(&self, shard: ShardId, error: &ReadError) {
        if let Some(report) = self.on_read_error.get() {
            report(shard, error);
        }
    }
}

/// All trees of a node.
pub struct Store {
    dir: PathBuf,
    shared: Arc<Shared>,
    shards: RwLock<BTreeMap<ShardId, Arc<Shard>>>,
}

impl Store {
    /// Opens every shard found in `dir`, which is created if absent, and removes leftovers. `dir`
    /// must belong to this process alone.
    pub fn open(dir: impl AsRef<Path>, options: StoreOptions) -> Result<Self, StoreError> {
        let (store, damaged) = Self::open_intact(dir, options, &|_| false)?;
        damaged.into_values().next().map_or(Ok(()), Err)?;
        store.remove_leftovers()?;
        Ok(store)
    }

    /// Opens the intact shards in `dir`, and returns the damage of the others, which read as empty.
    /// A shard without a pointer is opened only if it `is_needed`. Before writing, move the damaged
    /// shards' directories away and call [`Store::remove_leftovers`].
    pub fn open_intact(
        dir: impl AsRef<Path>,
        options: StoreOptions,
        is_needed: &dyn Fn(ShardId) -> bool,
    ) -> Result<(Self, BTreeMap<ShardId, StoreError>), StoreError> {
        let dir = std::path::absolute(dir.as_ref())
            .map_err(|e| StoreError::io("find", dir.as_ref(), e))?;
        files::create_dir(&dir)?;
        Self::open_shards(dir, Arc::new(Shared::new(options, false)), is_needed)
    }

    /// Like [`Store::open_intact`], but no read or scrub changes a file. The store must not be written.
    pub fn open_read_only(
        dir: &Path,
        options: StoreOptions,
        is_needed: &dyn Fn(ShardId) -> bool,
    ) -> Result<(Self, BTreeMap<ShardId, StoreError>), StoreError> {
        Self::open_shards(dir.to_owned(), Arc::new(Shared::new(options, true)), is_needed)
    }

    /// Returns the pairs in `range` that are left of a shard that does not open because an older release's
    /// file is lost. That file may have deleted or replaced them.
    pub fn rescue(&self, shard: ShardId, range: &KeyRange) -> Vec<(Vec<u8>, Vec<u8>)> {
        let Shared { owner, seed, .. } = *self.shared;
        let options = StoreOptions { owner, seed, ..StoreOptions::default() };
        let shared = Arc::new(Shared { skips_lost_files: true, ..Shared::new(options, true) });
        let (path, mut pairs) = (self.dir.join(shard.to_string()), Vec::new());
        let open = |number| Shard::open(shard, path.clone(), number, shared);
        if let Ok(Some(rest)) = leftovers::open_current(&path, true, open) {
            let mut keep = |key: &[u8], value: &[u8]| pairs.push((key.to_vec(), value.to_vec()));
            Reader::Newest(rest.published()).surviving_pairs(range, &mut keep);
        }
        pairs
    }

    fn open_shards(
        dir: PathBuf,
        shared: Arc<Shared>,
        is_needed: &dyn Fn(ShardId) -> bool,
    ) -> Result<(Self, BTreeMap<ShardId, StoreError>), StoreError> {
        let (mut shards, mut damaged) = (BTreeMap::new(), BTreeMap::new());
        let exists = dir.try_exists().map_err(|error| StoreError::io("read", &dir, error))?;
        for (path, name) in if exists { files::list(&dir)? } else { Vec::new() } {
            // Ignore unrelated files.
            let Ok(id) = name.parse::<ShardId>() else { continue };
            let open = |number| Shard::open(id, path.clone(), number, Arc::clone(&shared));
            match leftovers::open_current(&path, is_needed(id), open) {
                Ok(shard) => shards.extend(shard.map(|shard| (id, Arc::new(shard)))),
                Err(error @ StoreError::Damaged { .. }) => drop(damaged.insert(id, error)),
                // A node waits for its disk to recover, but a salvage goes on without the table.
                Err(StoreError::Io { path, source, .. })
                    if shared.is_read_only && is_device_error(&source) =>
                {
                    damaged.insert(id, StoreError::damaged(&path, source.to_string()));
                }
                Err(error) => return Err(error),
            }
        }
        Ok((Self { dir, shared, shards: RwLock::new(shards) }, damaged))
    }

    /// Whether `shard` was opened although its pointer file does not name its generation.
    pub fn has_wrong_pointer(&self, shard: ShardId) -> bool {
        let stored = files::read_pointer(&self.dir.join(shard.to_string())).ok().flatten();
        self.shard(shard).pointed().is_some_and(|opened| stored != Some(opened))
    }

    /// Removes the generations that [`Store::open_intact`] did not open. Returns the shards whose
    /// pointer had to be rebuilt.
    pub fn remove_leftovers(&self) -> Result<Vec<ShardId>, StoreError> {
        let mut rebuilt = Vec::new();
        for (path, name) in files::list(&self.dir)? {
            let Ok(id) = name.parse::<ShardId>() else { continue };
            let shard = self.shard(id);
            shard.remove_leftover_files()?;
            if leftovers::remove(&path, shard.pointed())? {
                rebuilt.push(id);
            }
        }
        Ok(rebuilt)
    }

    /// Makes the store remember reads that fail slowly. Only the first call counts.
    pub fn set_patience(&self, patience: Patience) {
        let _ = self.shared.patience.set(patience);
    }

    /// Has `report` called, on the reading thread, when a file that was readable fails. It should have
    /// the shard maintained, which repeats the read. Only the first call has an effect.
    pub fn on_read_error(&self, report: impl Fn(ShardId, &ReadError) + Send + Sync + 'static) {
        let _ = self.shared.on_read_error.set(Box::new(report));
    }

    /// Returns the shards that have a tree, in ascending order.
    pub fn shards(&self) -> Vec<ShardId> {
        let shards = self.shards.read().expect("no holder of this lock panics");
        shards.iter().filter(|(_, shard)| shard.has_tree()).map(|(id, _)| *id).collect()
    }

    /// Returns a reader of `shard`, which need not exist yet. Each read sees the last completed
    /// [`Store::write`] atomically.
    pub fn table(&self, shard: ShardId) -> Box<dyn Table> {
        Box::new(Reader::Newest(self.shard(shard).published()))
    }

    /// Creates the few files that a [`Store::write`] to `shard` needs; `clear` is the flush's flag.
    /// After [`StoreError::Full`] nothing has changed.
    pub fn make_ready(&self, shard: ShardId, clear: bool) -> Result<(), StoreError> {
        self.shard(shard).make_ready(clear)
    }

    /// Applies `flush`: visible to readers afterwards, durable with the next [`Store::persist`].
    pub fn write(&self, mut flush: Flush) -> Result<(), StoreError> {
        self.try_write(&mut flush)
    }

    /// Like [`Store::write`]. After [`StoreError::Unreadable`], neither `flush` nor the store has changed.
    pub fn try_write(&self, flush: &mut Flush) -> Result<(), StoreError> {
        self.shard(flush.shard).write(flush)
    }

    /// Returns the memory used by the writes to `shard` since its last persist.
    pub fn unpersisted_bytes(&self, shard: ShardId) -> u64 {
        self.shard(shard).unpersisted_bytes()
    }

    /// Makes all writes to `shard` durable, and returns the checkpoint that a restart would find: the
    /// old one while a snapshot is unfinished. Does no I/O if nothing is new.
    ///
    /// [`StoreError::Full`] means that the data, or a compaction that must precede it, does not fit,
    /// and [`StoreError::Unreadable`] that a new file could not be read back. Nothing has changed.
    pub fn persist(&self, shard: ShardId) -> Result<Checkpoint, StoreError> {
        self.shard(shard).persist()
    }

    /// Runs one step of background work on `shard`: removing unused files, writing tombstones for a
    /// deleted prefix, or a compaction, which occasionally rewrites the whole shard. Returns true
    /// if it made progress, so more work may remain. May add a bounded amount to
    /// [`Store::unpersisted_bytes`].
    ///
    /// After [`StoreError::Full`] the shard is unchanged: retry when there is space. Checking
    /// [`Store::maintain_bytes`] first avoids most of these errors. [`StoreError::Unreadable`] means
    /// that a read failed, and nothing else was left to do. Each call repeats that read; meanwhile only
    /// newer files are compacted. May run concurrently with `write` and `persist`, but only once per
    /// shard at a time.
    pub fn maintain(&self, shard: ShardId) -> Result<bool, StoreError> {
        self.shard(shard).maintain()
    }

    /// Reads the whole files of `shard` in which a read has newly failed, and returns all that they lack.
    pub fn survey(&self, shard: ShardId) -> Vec<ReadError> {
        self.shard(shard).survey()
    }

    /// Verifies all files of `shard`, past the caches. `pace` is told the size of each read, may
    /// sleep, and ends the scrub by returning false. `report` receives each damaged range. [`Store::maintain`] repairs the damage that costs no
    /// keys.
    pub fn scrub(
        &self,
        shard: ShardId,
        pace: &mut dyn FnMut(u64) -> bool,
        report: &mut dyn FnMut(ReadError),
    ) {
        self.shard(shard).scrub(pace, report);
    }

    /// Visits the keys in a damaged `range` that a readable block or the memtable has. They may have
    /// been changed or deleted in the unreadable blocks. Very long keys are not in order.
    pub fn known_keys(&self, shard: ShardId, range: &KeyRange, visit: &mut dyn FnMut(&[u8])) {
        let published = self.shard(shard).published();
        let snapshot = Arc::clone(&published.read().expect("no holder of this lock panics"));
        snapshot.known_keys(range, visit);
    }

    /// Makes [`Store::maintain`] tolerate less waste and fewer runs in `shard`, until its next
    /// persist. Meant for when the node has time to spare.
    pub fn settle(&self, shard: ShardId) {
        self.shard(shard).settle();
    }

    /// Whether a reader kept the last [`Store::maintain`] of `shard` from releasing an old state,
    /// whose files may still take space.
    pub fn awaits_readers(&self, shard: ShardId) -> bool {
        self.shard(shard).awaits_readers()
    }

    /// Returns the bytes added to all memtables since the store was opened.
    pub fn written_bytes(&self) -> u64 {
        self.shared.written_bytes.load(Ordering::Relaxed)
    }

    /// Returns the free space that the next [`Store::maintain`] of `shard` may need, including
    /// [`COMPACT_RESERVE_BYTES`]; 0 if it needs none.
    pub fn maintain_bytes(&self, shard: ShardId) -> u64 {
        self.shard(shard).maintain_bytes()
    }

    /// Starts removing all deleted and replaced pairs from the files. Returns the shards to pass to
    /// [`Store::advance_rewrite`], including dropped ones.
    pub fn begin_rewrite(&self) -> Vec<ShardId> {
        let shards = self.shards.read().expect("no holder of this lock panics").clone();
        shards.values().for_each(|shard| shard.begin_rewrite());
        shards.into_keys().collect()
    }

    /// Returns whether the rewrite of `shard` is complete. Until then, maintain and persist the shard,
    /// and call this again. It must not run concurrently with [`Store::maintain`].
    pub fn advance_rewrite(&self, shard: ShardId) -> Result<bool, StoreError> {
        self.shard(shard).advance_rewrite()
    }

    /// Deletes `shard` durably. Its readers see an empty table from now on.
    pub fn drop_shard(&self, shard: ShardId) -> Result<(), StoreError> {
        self.shard(shard).drop_contents()
    }

    /// Returns the total size of all table files.
    pub fn disk_bytes(&self) -> u64 {
        self.stats().disk_bytes
    }

    /// Returns the free disk space available to this process.
    pub fn free_bytes(&self) -> Result<u64, StoreError> {
        files::free_bytes(&self.dir)
    }

    /// Empties the block cache, for a node whose working set is already in memory.
    pub fn empty_cache(&self) {
        cache::empty(&self.shared.cache);
    }

    /// Returns statistics for `INFO`.
    pub fn stats(&self) -> StoreStats {
        let shards = self.shards.read().expect("no holder of this lock panics");
        let mut stats = StoreStats { cache_bytes: self.shared.cache.size(), ..Default::default() };
        for shard in shards.values() {
            shard.add_stats(&mut stats);
        }
        stats
    }

    fn shard(&self, id: ShardId) -> Arc<Shard> {
        if let Some(shard) = self.shards.read().expect("no holder of this lock panics").get(&id) {
            return Arc::clone(shard);
        }
        let mut shards = self.shards.write().expect("no holder of this lock panics");
        let shard = shards.entry(id).or_insert_with(|| {
            let path = self.dir.join(id.to_string());
            Arc::new(Shard::empty(id, path, Arc::clone(&self.shared)))
        });
        Arc::clone(shard)
    }
}
