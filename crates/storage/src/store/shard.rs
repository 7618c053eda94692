//! One shard's tree: its generations, and the steps that change it.
//!
//! # Persisting or compacting on a full disk
//!
//! `lsm-tree` writes new tables, then a manifest `v<n>`, then switches `current` to it, and only
//! then uses the new state. If the disk fills before the switch, the old state is intact in memory
//! and on disk, and the next manifest overwrites the unfinished one. The unfinished tables would
//! stay until the tree is reopened, so they are removed here. If the file `current` shows that the
//! switch did happen, memory and disk disagree, and the shard stops.

mod rewrite;

use super::error::READ;
use super::gone::{self, RangeTombstones};
use super::keys;
use super::recent::{Batch, Recent};
use super::snapshot::{Published, Snapshot};
use super::{COMPACT_RESERVE_BYTES, Shared, StoreError, StoreStats, files};
use lsm_tree::compaction::PullDown;
use lsm_tree::config::CompressionPolicy;
use lsm_tree::{
    AbstractTree, AnyTree, CompressionType, Config, DescriptorTable, SeqNo, SequenceNumberCounter,
    Tree,
};
use quorate_base::ShardId;
use quorate_data::table::{Checkpoint, Flush, TableOp};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

/// Overlapping runs at which `maintain` merges level 0. Every read searches all runs.
pub(super) const RUNS_MERGE: usize = if cfg!(test) { 4 } else { 16 };
/// Level-0 runs of a shard (soft limit).
/// At the bound: a persist compacts first, if there is disk space.
const RUNS_MAX: usize = if cfg!(test) { 6 } else { 48 };
/// Level-0 runs of a shard that has no disk space to compact.
/// At the bound: a persist waits, and the disk counts as full.
const RUNS_STUCK: usize = if cfg!(test) { 12 } else { 200 };
/// The hard limit on runs. The manifest counts at most 255; beyond that tables would be lost.
const RUNS_LIMIT: usize = 250;
/// The target size of a table file in the last level.
const TABLE_BYTES: u64 = if cfg!(test) { 2 << 10 } else { 64 << 20 };
/// Below this much free disk space, garbage is compacted early.
const SHORT_BYTES: u64 = if cfg!(test) { 48 << 20 } else { 128 << 20 };
/// An early compaction must be likely to reclaim 1/`WASTE_PART` of the tree.
const WASTE_PART: u64 = 4;
/// Unpersisted bytes at which `maintain` adds no more tombstones.
const TOMBSTONE_BYTES_MAX: u64 = 16 << 20;

/// A tree in its own directory.
pub(super) struct Generation {
    number: u64,
    pub(super) dir: PathBuf,
    pub(super) tree: Tree,
    seqno: SequenceNumberCounter,
    /// Held during a compaction.
    compacting: Mutex<()>,
    /// The last level has an unreadable file, so it is not compacted.
    is_base_damaged: AtomicBool,
    /// Another level has an unreadable file, so no level is compacted.
    is_rest_damaged: AtomicBool,
    /// A compaction ran out of space, so size estimates no longer subtract deleted pairs.
    was_misjudged: AtomicBool,
    /// The next compaction merges all levels.
    must_rewrite: AtomicBool,
}

/// A planned compaction.
#[derive(Clone, Copy)]
struct Plan {
    merge: Merge,
    /// An estimated upper bound on its output.
    bytes: u64,
}

#[derive(Clone, Copy)]
enum Merge {
    /// Merges level 0 into this level.
    Youngest { into: u8 },
    /// Merges all levels into the last.
    All,
    /// Merges all levels but the last into the second to last.
    AllButBase { into: u8 },
}

impl Plan {
    /// Returns the free space required. The output is no larger than the input, apart from per-file
    /// overhead.
    fn needed_bytes(self) -> u64 {
        self.bytes + self.bytes / 16 + COMPACT_RESERVE_BYTES
    }
}

impl Generation {
    fn open(number: u64, dir: PathBuf, shared: &Shared) -> Result<Arc<Self>, StoreError> {
        let seqno = SequenceNumberCounter::default();
        let tree = Config::new(&dir, seqno.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::clone(&shared.cache))
            .use_descriptor_table(Some(Arc::clone(&shared.descriptors)))
            .data_block_compression_policy(CompressionPolicy::all(CompressionType::None))
            .open()
            .map_err(|e| StoreError::tree("open", &dir, e))?;
        let AnyTree::Standard(tree) = tree else {
            return Err(StoreError::damaged(&dir, "it is a tree of another kind"));
        };
        seqno.fetch_max(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
        Ok(Arc::new(Self {
            number,
            dir,
            tree,
            seqno,
            compacting: Mutex::new(()),
            is_base_damaged: AtomicBool::new(false),
            is_rest_damaged: AtomicBool::new(false),
            was_misjudged: AtomicBool::new(false),
            must_rewrite: AtomicBool::new(false),
        }))
    }

    /// Returns a sequence number above that of every completed write.
    pub(super) fn next_seqno(&self) -> SeqNo {
        self.seqno.get()
    }

    /// Runs one compaction, unless another thread is compacting. Returns whether the tree changed.
    /// Pairs at or above `watermark` keep their sequence numbers.
    ///
    /// Level 0 collects the runs of persists, the last level is the base, and each level between
    /// holds at most one run, merged from level 0. The base is rewritten only when the levels above
    /// match its size, or no level is free. This keeps write amplification low and bounds garbage
    /// by the live data plus the young runs. An unreadable base is left alone, and the other levels
    /// are merged above it.
    fn compact(&self, watermark: SeqNo) -> Result<bool, CompactError> {
        // The plan must stay valid while it runs: merging level 0 past an occupied level would
        // resurrect old values.
        let Ok(_compacting) = self.compacting.try_lock() else { return Ok(false) };
        let fail = |e| StoreError::tree("compact", &self.dir, e);
        let Some(plan) = self.plan() else { return Ok(false) };
        let version = self.tree.current_version();
        let files = files::table_files(&self.dir)?;
        let pull = |from, into| self.tree.compact(Arc::new(PullDown(from, into)), watermark);
        let done = match plan.merge {
            Merge::All => self.tree.major_compact(TABLE_BYTES, watermark),
            Merge::Youngest { into } => pull(0, into).map(drop),
            // Oldest first, so that no occupied level is skipped.
            Merge::AllButBase { into } => (0..into)
                .rev()
                .filter(|from| version.level(usize::from(*from)).is_some_and(|l| !l.is_empty()))
                .try_for_each(|from| pull(from, into).map(drop)),
        };
        match done {
            Err(error) if StoreError::is_disk_full(&error) => {
                self.was_misjudged.store(true, Ordering::Relaxed);
                return Err(CompactError::Full { files, plan });
            }
            Err(error) => {
                // The error may come from a read or a write; find out which.
                let is_unreadable = self.scan_for_corruption();
                return Err(match fail(error) {
                    error @ StoreError::Damaged { .. } => CompactError::Damaged { files, error },
                    error if is_unreadable => {
                        let error = StoreError::damaged(&self.dir, error.to_string());
                        CompactError::Damaged { files, error }
                    }
                    error => error.into(),
                });
            }
            Ok(()) => {}
        }
        if matches!(plan.merge, Merge::All) {
            self.must_rewrite.store(false, Ordering::Relaxed);
        }
        // Snapshots own the files they read, so the tree itself need not remember older states.
        self.tree.get_version_history_lock().maintenance(&self.dir, SeqNo::MAX).map_err(fail)?;
        Ok(self.tree.current_version().id() != version.id())
    }

    /// Scans all tables after a failed compaction. Returns whether any is unreadable.
    fn scan_for_corruption(&self) -> bool {
        // Other errors, such as running out of file descriptors, are not corruption.
        let says_so =
            |error| matches!(StoreError::tree(READ, &self.dir, error), StoreError::Damaged { .. });
        let is_damaged = |table: &lsm_tree::Table| match table.scan() {
            // Stop at the first error, which the iterator would repeat forever.
            Ok(mut pairs) => pairs.find_map(Result::err).is_some_and(says_so),
            Err(error) => says_so(error),
        };
        let version = self.tree.current_version();
        let levels = version.iter_levels().map(|level| {
            let mut tables = level.iter().flat_map(|run| run.iter());
            tables.any(is_damaged)
        });
        let levels: Vec<bool> = levels.collect();
        let (base, rest) = levels.split_last().expect("a tree has levels");
        self.is_base_damaged.store(*base, Ordering::Relaxed);
        self.is_rest_damaged.store(rest.contains(&true), Ordering::Relaxed);
        self.is_damaged()
    }

    /// Whether an unreadable table has been found.
    fn is_damaged(&self) -> bool {
        self.is_base_damaged.load(Ordering::Relaxed) || self.is_rest_damaged.load(Ordering::Relaxed)
    }

    /// Returns the compaction that [`Generation::compact`] would run now.
    fn plan(&self) -> Option<Plan> {
        if self.is_rest_damaged.load(Ordering::Relaxed) {
            return None;
        } else if self.must_rewrite.load(Ordering::Relaxed) && !self.is_damaged() {
            return Some(Plan { merge: Merge::All, bytes: self.tree.disk_space() });
        } else if self.tree.l0_run_count() < RUNS_MERGE {
            return self.plan_for_space();
        }
        let version = self.tree.current_version();
        let mut sizes = Vec::new();
        for level in version.iter_levels() {
            sizes.push(level.size());
        }
        let (base, above) = sizes.split_last().expect("a tree has levels");
        let free = above.iter().skip(1).take_while(|size| **size == 0).count();
        let is_base_damaged = self.is_base_damaged.load(Ordering::Relaxed);
        let number = |level| u8::try_from(level).expect("a tree has few levels");
        let (merge, bytes) = if is_base_damaged && free == 0 {
            // The levels are merged one by one while the earlier files still exist.
            (Merge::AllButBase { into: number(above.len() - 1) }, 3 * above.iter().sum::<u64>())
        } else if !is_base_damaged && (free == 0 || above.iter().sum::<u64>() >= *base) {
            (Merge::All, sizes.iter().sum())
        } else {
            (Merge::Youngest { into: number(free) }, sizes[0])
        };
        Some(Plan { merge, bytes })
    }

    /// Plans a full compaction if disk space is low and enough of the tree is garbage, which only a
    /// full compaction reclaims.
    fn plan_for_space(&self) -> Option<Plan> {
        let is_short = files::free_bytes(&self.dir).is_ok_and(|free| free < SHORT_BYTES);
        if !is_short || self.is_base_damaged.load(Ordering::Relaxed) {
            return None;
        }
        let version = self.tree.current_version();
        let (mut bytes, mut base) = (0, 0);
        for level in version.iter_levels() {
            base = level.size();
            bytes += base;
        }
        let removed = self.tree.tombstone_count();
        let pairs = (self.tree.approximate_len() as u64).saturating_sub(removed);
        let above = bytes - base;
        if above == 0 || above < base / WASTE_PART && removed < pairs / WASTE_PART {
            return None;
        }
        // Assume that all pairs have about the same size.
        let is_known = !self.was_misjudged.load(Ordering::Relaxed);
        let gone = if is_known { removed.min(pairs) } else { 0 };
        let left = u128::from(bytes) * u128::from(pairs - gone) / u128::from(pairs.max(1));
        Some(Plan { merge: Merge::All, bytes: left as u64 })
    }

    /// Removes the partial output of a compaction that hit a full disk or corruption. The tree must
    /// not be written meanwhile.
    fn after(&self, error: CompactError) -> StoreError {
        match error {
            CompactError::Other(error) => error,
            CompactError::Damaged { files, error } => self.rolled_back(&files, error),
            CompactError::Full { files, plan, .. } => self.rolled_back(&files, self.full(plan)),
        }
    }

    /// Rolls back a compaction. Returns `error`, or a fatal error if the rollback fails.
    fn rolled_back(&self, files: &BTreeSet<u64>, error: StoreError) -> StoreError {
        match self.roll_back(files) {
            Ok(true) => error,
            Ok(false) => {
                let why =
                    format!("the manifest on disk no longer matches the tree, after: {error}");
                StoreError::io("compact", &self.dir, std::io::Error::other(why))
            }
            Err(error) => error,
        }
    }

    fn full(&self, plan: Plan) -> StoreError {
        StoreError::Full { path: self.dir.clone(), needed_bytes: plan.needed_bytes() }
    }

    /// Removes the tables that are neither in `files` nor in the tree. Returns false if the current
    /// manifest on disk is not the tree's.
    fn roll_back(&self, files: &BTreeSet<u64>) -> Result<bool, StoreError> {
        let version = self.tree.current_version();
        if files::current_version(&self.dir)? != version.id() {
            return Ok(false);
        }
        let known: BTreeSet<u64> = version.iter_tables().map(lsm_tree::Table::id).collect();
        for table in files::table_files(&self.dir)?.difference(files) {
            if !known.contains(table) {
                files::remove_table(&self.dir, *table)?;
            }
        }
        Ok(true)
    }

    /// Removes the files of a generation that has no readers.
    fn remove(&self, descriptors: &DescriptorTable) -> Result<(), StoreError> {
        files::remove_dir(&self.dir)?;
        // A deleted file uses disk space until it is closed.
        for table in self.tree.current_version().iter_tables() {
            descriptors.remove_for_table(&(self.tree.id(), table.id()).into());
        }
        Ok(())
    }

    /// Writes `recent` as a durable run of the tree.
    fn add(&self, recent: &Recent) -> lsm_tree::Result<()> {
        let pairs = recent.range(b"", Bound::Unbounded).cloned().map(Ok);
        if let Some((tables, blobs)) = self.tree.flush_to_tables(pairs)? {
            self.tree.register_tables(&tables, blobs.as_deref(), None, &[], SeqNo::MAX)?;
        }
        Ok(())
    }
}

/// Why a compaction failed.
enum CompactError {
    /// The disk is full. `files` lists the tables from before the compaction.
    Full {
        files: BTreeSet<u64>,
        plan: Plan,
    },
    /// An input table is unreadable.
    Damaged {
        files: BTreeSet<u64>,
        error: StoreError,
    },
    Other(StoreError),
}

impl From<StoreError> for CompactError {
    fn from(error: StoreError) -> Self {
        Self::Other(error)
    }
}

/// A shard, which may not exist on disk yet.
pub(super) struct Shard {
    id: ShardId,
    dir: PathBuf,
    shared: Arc<Shared>,
    published: Published,
    unpersisted: AtomicU64,
    writer: Mutex<Writer>,
}

/// The state that only the writer uses.
struct Writer {
    /// Receives the writes; none until the first.
    live: Option<Arc<Generation>>,
    /// Created in advance, to become `live`.
    next: Option<Arc<Generation>>,
    /// The generation that the pointer file names.
    pointed: Option<u64>,
    /// The checkpoint of `live`, durable or not.
    written: Checkpoint,
    durable: Checkpoint,
    next_generation: u64,
    /// The unpersisted writes of `live`.
    recent: Recent,
    /// The range tombstones of `live`.
    gone: RangeTombstones,
    /// The oldest range tombstone has been converted to point tombstones up to this key.
    gone_until: Vec<u8>,
    /// A cleared generation that the pointer file still names.
    superseded: Option<Arc<Generation>>,
    /// To be removed from disk when no reader holds them.
    retired: Vec<Arc<Generation>>,
    /// Replaced snapshots, kept until no reader holds them. Otherwise a reader could drop the last
    /// reference to an obsolete file and block on deleting it.
    replaced: Vec<Arc<Snapshot>>,
    rewrite: Option<rewrite::Rewrite>,
    failed: Option<String>,
}

impl Writer {
    /// Returns a sequence number below which pairs predate every present and future range
    /// tombstone.
    fn watermark(&self, live: &Generation) -> SeqNo {
        self.gone.watermark().min(live.next_seqno())
    }
}

impl Shard {
    /// Creates a shard that has nothing on disk.
    pub(super) fn empty(id: ShardId, dir: PathBuf, shared: Arc<Shared>) -> Self {
        let writer = Writer {
            live: None,
            next: None,
            pointed: None,
            written: Checkpoint::default(),
            durable: Checkpoint::default(),
            next_generation: 1,
            recent: Recent::default(),
            gone: RangeTombstones::default(),
            gone_until: Vec::new(),
            superseded: None,
            retired: Vec::new(),
            replaced: Vec::new(),
            rewrite: None,
            failed: None,
        };
        Self {
            id,
            dir,
            shared,
            published: Arc::new(RwLock::new(Arc::new(Snapshot::empty()))),
            unpersisted: AtomicU64::new(0),
            writer: Mutex::new(writer),
        }
    }

    /// Opens the shard in `dir`. Returns `None` if no persist ever completed there.
    pub(super) fn open(
        id: ShardId,
        dir: PathBuf,
        shared: Arc<Shared>,
    ) -> Result<Option<Self>, StoreError> {
        let Some(number) = files::read_pointer(&dir)? else {
            files::remove_dir(&dir)?;
            return Ok(None);
        };
        files::sync_dir(&dir)?;
        for (path, name) in files::list(&dir)? {
            if name.parse::<u64>().is_ok_and(|n| n != number) {
                files::remove_dir(&path)?;
            }
        }
        let tree_dir = dir.join(number.to_string());
        // A crash may have left a rename unsynced. Opening deletes files based on the names it
        // sees, so make those durable first.
        files::sync_dir(&tree_dir)?;
        // `lsm-tree` would treat a missing manifest as a new tree.
        files::check_tree(&tree_dir)?;
        let generation = Generation::open(number, tree_dir, &shared)?;
        let (recent, gone) = (Recent::default(), RangeTombstones::default());
        let found = Snapshot::take(&generation, recent, Checkpoint::default(), gone);
        let Some(mark) = found.stored_checkpoint()? else {
            return Err(StoreError::damaged(&generation.dir, "it has no checkpoint"));
        };
        let gone = found.stored_gone()?;
        // New writes must be newer than every range tombstone, even if compactions have zeroed the
        // tree's sequence numbers.
        generation.seqno.fetch_max(gone.newest() + 1);
        let shard = Self::empty(id, dir, shared);
        {
            let mut writer = shard.writer();
            (writer.written, writer.durable) = (mark, mark);
            (writer.pointed, writer.next_generation) = (Some(number), number + 1);
            (writer.live, writer.gone) = (Some(generation), gone);
            shard.publish(&mut writer);
        }
        Ok(Some(shard))
    }

    pub(super) fn published(&self) -> Published {
        Arc::clone(&self.published)
    }

    pub(super) fn has_tree(&self) -> bool {
        self.writer().live.is_some()
    }

    pub(super) fn unpersisted_bytes(&self) -> u64 {
        self.unpersisted.load(Ordering::Relaxed)
    }

    /// Makes `flush` visible atomically.
    pub(super) fn write(&self, flush: Flush) -> Result<(), StoreError> {
        assert_eq!(flush.shard, self.id, "a flush went to the wrong shard");
        let mut writer = self.writer();
        self.check(&writer)?;
        let result = self.write_into(&mut writer, flush);
        self.remember(&mut writer, result)
    }

    /// See [`super::Store::make_ready`].
    pub(super) fn make_ready(&self, clear: bool) -> Result<(), StoreError> {
        let mut writer = self.writer();
        self.check(&writer)?;
        if !clear && writer.live.is_some() {
            return Ok(());
        }
        let result = self.create_next(&mut writer);
        self.remember(&mut writer, result)
    }

    fn write_into(&self, writer: &mut Writer, flush: Flush) -> Result<(), StoreError> {
        if flush.clear || writer.live.is_none() {
            self.create_next(writer)?;
        }
        if flush.clear {
            if let Some(old) = writer.live.take() {
                let counts = writer.pointed == Some(old.number);
                if counts { writer.superseded = Some(old) } else { writer.retired.push(old) }
            }
            (writer.gone, writer.gone_until) = (RangeTombstones::default(), Vec::new());
            writer.recent = Recent::default();
        }
        writer.live = writer.live.take().or_else(|| writer.next.take());
        let generation = Arc::clone(writer.live.as_ref().expect("made if there was none"));
        let seqno = generation.seqno.next();
        let mut batch = Batch::new(seqno);
        let mut ops = flush.ops;
        if ops.iter().any(is_prefix) {
            let (recent, gone) = (writer.recent.clone(), writer.gone.clone());
            let before = Snapshot::take(&generation, recent, writer.written, gone);
            for op in ops.extract_if(.., |op| is_prefix(op)) {
                let TableOp::DeletePrefix(prefix) = op else { continue };
                let oldest = writer.gone.oldest_seqno();
                delete_prefix(&before, &mut batch, &mut writer.gone, prefix, seqno)?;
                if writer.gone.oldest_seqno() != oldest {
                    writer.gone_until.clear();
                }
            }
        }
        batch.add_ops(ops);
        batch.put(keys::CHECKPOINT, &keys::encode_checkpoint(flush.mark));
        writer.recent.push(batch);
        writer.written = flush.mark;
        self.publish(writer);
        Ok(())
    }

    /// Creates the next generation, unless it exists.
    fn create_next(&self, writer: &mut Writer) -> Result<(), StoreError> {
        if writer.next.is_some() {
            return Ok(());
        }
        let number = writer.next_generation;
        files::create_dir(&self.dir)?;
        let dir = self.dir.join(number.to_string());
        // Remove any leftover of a generation that never became current.
        files::remove_dir(&dir)?;
        writer.next = Some(Generation::open(number, dir, &self.shared)?);
        writer.next_generation += 1;
        Ok(())
    }

    /// Makes all writes durable, including the checkpoint.
    pub(super) fn persist(&self) -> Result<Checkpoint, StoreError> {
        let mut writer = self.writer();
        self.check(&writer)?;
        let result = self.persist_live(&mut writer);
        self.remember(&mut writer, result)?;
        Ok(writer.durable)
    }

    fn persist_live(&self, writer: &mut Writer) -> Result<(), StoreError> {
        let Some(live) = writer.live.clone() else { return Ok(()) };
        if !writer.recent.is_empty() {
            self.write_recent(writer, &live)?;
        }
        // Check even without new data: an earlier persist may have had no space for the pointer.
        if writer.pointed != Some(live.number) {
            files::write_pointer(&self.dir, live.number)?;
            writer.pointed = Some(live.number);
            writer.retired.extend(writer.superseded.take());
        }
        writer.durable = writer.written;
        if let Some(rewrite) = &mut writer.rewrite {
            rewrite.on_persisted();
        }
        Ok(())
    }

    /// Writes the unpersisted data as a durable run of the tree.
    fn write_recent(&self, writer: &mut Writer, live: &Generation) -> Result<(), StoreError> {
        // This leaves few runs, unless another thread is compacting or the disk is full.
        while live.tree.l0_run_count() >= RUNS_MAX
            && let Some(plan) = live.plan()
        {
            if files::free_bytes(&self.dir)? < plan.needed_bytes() {
                break;
            }
            match live.compact(writer.watermark(live)).map_err(|error| live.after(error)) {
                Ok(true) => {}
                // An unreadable table must not block new writes.
                Ok(false) | Err(StoreError::Full { .. } | StoreError::Damaged { .. }) => break,
                Err(error) => return Err(error),
            }
        }
        let runs = live.tree.l0_run_count();
        if runs >= RUNS_STUCK {
            let needed_bytes = live.plan().map_or(0, Plan::needed_bytes);
            if runs >= RUNS_LIMIT || files::free_bytes(&self.dir)? < needed_bytes {
                return Err(StoreError::Full { path: live.dir.clone(), needed_bytes });
            }
        }
        let files = files::table_files(&live.dir)?;
        match live.add(&writer.recent) {
            Err(error) if StoreError::is_disk_full(&error) => {
                // Wait for a concurrent compaction, whose output would look like leftovers.
                let _compacting = live.compacting.lock().expect("no holder of this lock panics");
                return Err(match live.roll_back(&files)? {
                    true => {
                        let needed_bytes = self.unpersisted_bytes();
                        StoreError::Full { path: live.dir.clone(), needed_bytes }
                    }
                    false => {
                        let error = std::io::Error::other(format!("{error:?}"));
                        StoreError::fatal("write", &live.dir, error)
                    }
                });
            }
            done => done.map_err(|e| StoreError::tree("write", &live.dir, e))?,
        }
        writer.recent = Recent::default();
        self.publish(writer);
        Ok(())
    }

    /// See [`super::Store::maintain`].
    pub(super) fn maintain(&self) -> Result<bool, StoreError> {
        let (live, watermark) = {
            let mut writer = self.writer();
            self.check(&writer)?;
            // Unreadable pairs stay hidden by their range tombstone and must not block compaction.
            let buries = match self.expand_range_tombstone(&mut writer) {
                Err(StoreError::Damaged { .. }) => {
                    writer.gone.postpone_oldest();
                    writer.gone_until.clear();
                    false
                }
                done => done?,
            };
            if sweep(&mut writer, &self.shared.descriptors)? || buries {
                return Ok(true);
            }
            let Some(live) = writer.live.clone() else { return Ok(false) };
            let watermark = writer.watermark(&live);
            (live, watermark)
        };
        // Compact without the lock, so that writes and persists continue.
        let result = live.compact(watermark);
        let mut writer = self.writer();
        let changed = match result.map_err(|error| live.after(error)) {
            // Existing corruption does not make the shard read-only.
            Err(error @ StoreError::Damaged { .. }) => return Err(error),
            other => self.remember(&mut writer, other)?,
        };
        if changed && writer.live.as_ref().is_some_and(|now| Arc::ptr_eq(now, &live)) {
            self.publish(&mut writer);
        }
        if !changed && live.is_damaged() {
            return Err(StoreError::damaged(&live.dir, "a table file cannot be read"));
        }
        Ok(changed)
    }

    /// See [`super::Store::maintain_bytes`].
    pub(super) fn maintain_bytes(&self) -> u64 {
        let writer = self.writer();
        let Some(live) = &writer.live else { return 0 };
        let unread = |generation: &Arc<Generation>| Arc::strong_count(generation) == 1;
        let sweeps = writer.retired.iter().any(unread);
        let buries =
            writer.gone.oldest().is_some() && self.unpersisted_bytes() < TOMBSTONE_BYTES_MAX;
        if sweeps || buries { 0 } else { live.plan().map_or(0, Plan::needed_bytes) }
    }

    /// Converts part of the oldest range tombstone to point tombstones, invisibly to readers.
    /// Returns false if there is none or memory is short.
    fn expand_range_tombstone(&self, writer: &mut Writer) -> Result<bool, StoreError> {
        let Some((prefix, removed_at)) = writer.gone.oldest() else { return Ok(false) };
        let Some(live) = writer.live.clone() else { return Ok(false) };
        if self.unpersisted_bytes() >= TOMBSTONE_BYTES_MAX {
            return Ok(false);
        }
        let (prefix, end) = (prefix.to_vec(), keys::after_prefix(prefix));
        let recent = writer.recent.clone();
        let all = Snapshot::take(&live, recent, writer.written, RangeTombstones::default());
        let from = writer.gone_until.clone().max(prefix.clone());
        let mut batch = Batch::new(live.seqno.next());
        let (mut buried, mut passed, mut reached) = (0, 0, None);
        all.walk(&from, Some(&end), &mut |pair, key, value| {
            let is_full = buried >= gone::KEYS_MAX || passed >= gone::PASSED_MAX;
            // A group of long keys is unordered, so the walk cannot stop inside one.
            if is_full && keys::group(&pair.key.user_key).is_none() {
                reached = Some(key.to_vec());
                return false;
            }
            if value.is_some() && pair.key.seqno < removed_at {
                batch.delete(&pair.key.user_key);
                buried += 1;
            } else {
                passed += 1;
            }
            true
        })?;
        writer.gone_until = reached.unwrap_or_else(|| {
            batch.delete(&gone::record_key(&prefix));
            writer.gone.remove(&prefix);
            Vec::new()
        });
        writer.recent.push(batch);
        self.publish(writer);
        Ok(true)
    }

    /// Removes everything; durable on return.
    pub(super) fn drop_contents(&self) -> Result<(), StoreError> {
        let mut writer = self.writer();
        // Allowed after a failure too, since no data is kept.
        files::remove_pointer(&self.dir)?;
        writer.failed = None;
        writer.pointed = None;
        (writer.written, writer.durable) = (Checkpoint::default(), Checkpoint::default());
        (writer.gone, writer.gone_until) = (RangeTombstones::default(), Vec::new());
        writer.recent = Recent::default();
        let (live, superseded) = (writer.live.take(), writer.superseded.take());
        writer.retired.extend(live.into_iter().chain(superseded));
        self.publish(&mut writer);
        match sweep(&mut writer, &self.shared.descriptors) {
            // The remaining files are removed later.
            Err(StoreError::Full { .. }) => Ok(()),
            done => done.map(|_| ()),
        }
    }

    pub(super) fn add_stats(&self, stats: &mut StoreStats) {
        let snapshot = Arc::clone(&self.published.read().expect("no holder of this lock panics"));
        let Some(figures) = snapshot.figures() else { return };
        stats.shards += 1;
        stats.tables += figures.tables;
        stats.disk_bytes += figures.bytes;
        stats.unpersisted_bytes += self.unpersisted_bytes();
        stats.runs_max = stats.runs_max.max(figures.runs);
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().expect("no holder of this lock panics")
    }

    fn check(&self, writer: &Writer) -> Result<(), StoreError> {
        match &writer.failed {
            Some(first) => {
                Err(StoreError::Stopped { path: self.dir.clone(), first: first.clone() })
            }
            None => Ok(()),
        }
    }

    fn remember<T>(
        &self,
        writer: &mut Writer,
        result: Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if let Err(error) = &result
            && !matches!(error, StoreError::Full { .. })
        {
            writer.failed.get_or_insert_with(|| error.to_string());
        }
        result
    }

    /// Publishes a snapshot of the current state to readers.
    fn publish(&self, writer: &mut Writer) {
        let (recent, gone) = (writer.recent.clone(), writer.gone.clone());
        self.unpersisted.store(recent.bytes(), Ordering::Relaxed);
        let snapshot = match &writer.live {
            Some(live) => Snapshot::take(live, recent, writer.written, gone),
            None => Snapshot::empty(),
        };
        let mut published = self.published.write().expect("no holder of this lock panics");
        writer.replaced.push(std::mem::replace(&mut *published, Arc::new(snapshot)));
        drop(published);
        writer.replaced.retain(|old| Arc::strong_count(old) > 1);
    }
}

/// Deletes the pairs of `before` under `prefix`: the first few with point tombstones, the rest and
/// any unreadable ones with a range tombstone.
fn delete_prefix(
    before: &Snapshot,
    batch: &mut Batch,
    gone: &mut RangeTombstones,
    prefix: Vec<u8>,
    seqno: SeqNo,
) -> Result<(), StoreError> {
    let (mut seen, mut more) = (0, false);
    let read = before.walk(&prefix, Some(&keys::after_prefix(&prefix)), &mut |pair, _, value| {
        more = seen >= gone::KEYS_MAX && gone.takes(&prefix);
        if !more && value.is_some() {
            batch.delete(&pair.key.user_key);
        }
        seen += 1;
        !more
    });
    match read {
        Err(StoreError::Damaged { .. }) if gone.takes(&prefix) => more = true,
        read => read?,
    }
    if more {
        batch.put(&gone::record_key(&prefix), &seqno.to_le_bytes());
        gone.add(prefix, seqno);
    }
    Ok(())
}

/// Removes retired generations that have no readers. Returns whether there were any.
fn sweep(writer: &mut Writer, descriptors: &DescriptorTable) -> Result<bool, StoreError> {
    writer.replaced.retain(|old| Arc::strong_count(old) > 1);
    let is_unread = |generation: &Arc<Generation>| Arc::strong_count(generation) == 1;
    let before = writer.retired.len();
    while let Some(at) = writer.retired.iter().position(is_unread) {
        writer.retired[at].remove(descriptors)?;
        writer.retired.swap_remove(at);
    }
    Ok(writer.retired.len() < before)
}

fn is_prefix(op: &TableOp) -> bool {
    matches!(op, TableOp::DeletePrefix(_))
}
