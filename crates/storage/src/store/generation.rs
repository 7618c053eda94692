//! One `lsm-tree`: its configuration, and the persists and compactions that change its files.
//!
//! # Persisting or compacting on a full disk
//!
//! `lsm-tree` writes new tables, then a manifest `v<n>`, then switches `current` to it, and only
//! then uses the new state. If the disk fills before the switch, the old state is intact in memory
//! and on disk, and the next manifest overwrites the unfinished one. The unfinished tables would
//! stay until the tree is reopened, so they are removed here. If the file `current` shows that the
//! switch did happen, memory and disk disagree, and the shard stops.

use super::error::READ;
use super::policy::{self, Merge, Plan};
use super::recent::Recent;
use super::runs::Runs;
use super::waste::Estimator;
use super::{Shared, StoreError, files};
use lsm_tree::compaction::{MoveDown, PullDown};
use lsm_tree::config::{
    BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry, PinningPolicy,
};
use lsm_tree::{
    AbstractTree, AnyTree, CompressionType, Config, DescriptorTable, SeqNo, SequenceNumberCounter,
    Tree,
};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// Bloom filter bits per key, by level. The false positives of all runs add up, and the base has
/// the most keys.
const FILTER_BITS: [f32; 7] = [14.0, 14.0, 14.0, 14.0, 14.0, 14.0, 10.0];
/// The target size of a table file in the last level.
const TABLE_BYTES: u64 = if cfg!(test) { 2 << 10 } else { 64 << 20 };
/// Below this much free disk space, garbage is compacted early.
const SHORT_BYTES: u64 = if cfg!(test) { 48 << 20 } else { 128 << 20 };
/// An early compaction must be likely to reclaim 1/`WASTE_PART` of the tree.
const WASTE_PART: u64 = 4;

/// A tree in its own directory.
pub(super) struct Generation {
    pub(super) number: u64,
    pub(super) dir: PathBuf,
    pub(super) tree: Tree,
    pub(super) seqno: SequenceNumberCounter,
    /// Held during a compaction.
    pub(super) compacting: Mutex<()>,
    /// The last level has an unreadable file, so it is not compacted.
    is_base_damaged: AtomicBool,
    /// Another level has an unreadable file, so no level is compacted.
    is_rest_damaged: AtomicBool,
    /// A compaction ran out of space, so size estimates no longer subtract deleted pairs.
    was_misjudged: AtomicBool,
    /// The next compaction merges all levels.
    pub(super) must_rewrite: AtomicBool,
    /// See [`super::Store::settle`].
    pub(super) is_settling: AtomicBool,
    waste: Mutex<Estimator>,
}

impl Generation {
    pub(super) fn open(
        number: u64,
        dir: PathBuf,
        shared: &Shared,
    ) -> Result<Arc<Self>, StoreError> {
        let seqno = SequenceNumberCounter::default();
        let bloom = |bits| FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(bits));
        let tree = Config::new(&dir, seqno.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::clone(&shared.cache))
            .use_descriptor_table(Some(Arc::clone(&shared.descriptors)))
            .data_block_compression_policy(CompressionPolicy::all(CompressionType::None))
            .filter_policy(FilterPolicy::new(FILTER_BITS.map(bloom)))
            .filter_block_partitioning_policy(PinningPolicy::all(false))
            .filter_block_pinning_policy(PinningPolicy::all(true))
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
            is_settling: AtomicBool::new(false),
            waste: Mutex::default(),
        }))
    }

    /// Returns a sequence number above that of every completed write.
    pub(super) fn next_seqno(&self) -> SeqNo {
        self.seqno.get()
    }

    /// Runs one compaction, unless another thread is compacting. Returns whether the tree changed.
    /// Pairs at or above `watermark` keep their sequence numbers.
    pub(super) fn compact(&self, watermark: SeqNo) -> Result<bool, CompactError> {
        // The plan must stay valid while it runs: moving a level that has several runs would
        // treat them as one.
        let Ok(_compacting) = self.compacting.try_lock() else { return Ok(false) };
        let fail = |e| StoreError::tree("compact", &self.dir, e);
        let Some(plan) = self.plan() else { return Ok(false) };
        let version = self.tree.current_version();
        let files = files::table_files(&self.dir)?;
        let pull = |from, into| self.tree.compact(Arc::new(PullDown(from, into)), watermark);
        let done = match plan.merge {
            Merge::All => self.tree.major_compact(TABLE_BYTES, watermark),
            Merge::Youngest => pull(0, 1),
            Merge::Tier(level) => pull(level, level),
            Merge::Move(level) => {
                self.tree.compact(Arc::new(MoveDown(level, level + 1)), watermark)
            }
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
    pub(super) fn is_damaged(&self) -> bool {
        self.is_base_damaged.load(Ordering::Relaxed) || self.is_rest_damaged.load(Ordering::Relaxed)
    }

    /// Returns the compaction that [`Generation::compact`] would run now.
    pub(super) fn plan(&self) -> Option<Plan> {
        if self.is_rest_damaged.load(Ordering::Relaxed) {
            return None;
        } else if self.must_rewrite.load(Ordering::Relaxed) && !self.is_damaged() {
            return Some(Plan { merge: Merge::All, bytes: self.tree.disk_space() });
        }
        let runs = Runs::of(&self.tree);
        let is_settling = self.is_settling.load(Ordering::Relaxed);
        let for_runs =
            |is_settling| policy::for_runs(&policy::levels(&runs), is_settling, self.is_damaged());
        let plans =
            [self.plan_for_waste(&runs, is_settling), for_runs(false), self.plan_for_space()];
        let optional =
            [for_runs(is_settling), self.plan_for_filters(&runs).filter(|_| is_settling)];
        let fits = |plan: &&Plan| {
            files::free_bytes(&self.dir).is_ok_and(|free| free >= plan.needed_bytes())
        };
        // A compaction that does not fit must not hold up one that does.
        let fitting = plans.iter().chain(&optional).flatten().find(fits);
        fitting.or_else(|| plans.iter().flatten().min_by_key(|plan| plan.bytes)).copied()
    }

    fn plan_for_waste(&self, runs: &Runs, is_settling: bool) -> Option<Plan> {
        if self.is_damaged() || runs.bytes < policy::WASTE_BYTES_MIN {
            return None;
        }
        let waste = self.waste.lock().expect("no holder of this lock panics").estimate(runs);
        let plan = policy::for_waste(runs.bytes, waste, is_settling)?;
        let was_misjudged = self.was_misjudged.load(Ordering::Relaxed);
        Some(if was_misjudged { Plan { bytes: runs.bytes, ..plan } } else { plan })
    }

    /// Plans to replace the tables of older releases, whose partitioned filters cannot be pinned.
    fn plan_for_filters(&self, runs: &Runs) -> Option<Plan> {
        let is_old = runs.tables().any(|table| table.regions.filter_tli.is_some());
        (is_old && !self.is_damaged()).then_some(Plan { merge: Merge::All, bytes: runs.bytes })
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
    pub(super) fn after(&self, error: CompactError) -> StoreError {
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
    pub(super) fn roll_back(&self, files: &BTreeSet<u64>) -> Result<bool, StoreError> {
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
    pub(super) fn remove(&self, descriptors: &DescriptorTable) -> Result<(), StoreError> {
        files::remove_dir(&self.dir)?;
        // A deleted file uses disk space until it is closed.
        for table in self.tree.current_version().iter_tables() {
            descriptors.remove_for_table(&(self.tree.id(), table.id()).into());
        }
        Ok(())
    }

    /// Writes `recent` as a durable run of the tree.
    pub(super) fn add(&self, recent: &Recent) -> lsm_tree::Result<()> {
        let runs = Runs::of(&self.tree);
        // Most of a queue's tombstones are for keys that never reached a file.
        let pairs = recent
            .range(b"", Bound::Unbounded)
            .filter(|pair| !pair.is_tombstone() || runs.may_contain(&pair.key.user_key))
            .cloned()
            .map(Ok);
        if let Some((tables, blobs)) = self.tree.flush_to_tables(pairs)? {
            self.tree.register_tables(&tables, blobs.as_deref(), None, &[], SeqNo::MAX)?;
        }
        Ok(())
    }
}

/// Why a compaction failed.
pub(super) enum CompactError {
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
