//! One LSM tree, and the persists and compactions that change its files.
//!
//! Each change writes new files, then a manifest, then switches to it, and only then uses the new
//! state. If a read fails or the disk fills before the switch, the old state is intact in memory and
//! on disk, and the new files are deleted.

mod planning;

use super::chunks::Reachable;
use super::cursor::{Merger, Order, Query};
use super::error::Cause;
use super::manifest::{self, Copies, Identity, Listed, State};
use super::policy::{Merge, Plan};
use super::recent::Recent;
use super::runs::{BASE, Part, Run, Runs};
use super::table_file::{Caching, TableFile, TreeDir};
use super::waste::Estimator;
use super::{ReadError, Shared, StoreError, files, keys, older_data, run_writer};
use lsm_tree::SeqNo;
use quorate_base::ShardId;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

pub(super) use planning::SHORT_BYTES;

const UNPOISONED: &str = "no holder of this lock panics";

/// A tree in its own directory.
pub(super) struct Generation {
    pub(super) number: u64,
    dir: Arc<TreeDir>,
    /// The files of the current manifest.
    runs: Mutex<Arc<Runs>>,
    /// The state in the current manifest. Held while the manifest is replaced.
    state: Mutex<Option<State>>,
    next_seqno: AtomicU64,
    next_file: AtomicU64,
    /// Held during a compaction.
    compacting: Mutex<()>,
    /// The current manifest is incomplete, or one of its copies is damaged.
    needs_manifest: AtomicBool,
    /// A compaction ran out of space, so size estimates no longer subtract deleted pairs.
    was_misjudged: AtomicBool,
    /// The next compaction merges all levels.
    pub(super) must_rewrite: AtomicBool,
    /// See [`super::Store::settle`].
    pub(super) is_settling: AtomicBool,
    waste: Mutex<Estimator>,
}

impl Generation {
    /// Creates an empty tree in `path`.
    pub(super) fn create(
        (shard, number): (ShardId, u64),
        path: PathBuf,
        shared: &Arc<Shared>,
    ) -> Result<Arc<Self>, StoreError> {
        files::create_tree(&path)?;
        let runs = Runs::default();
        manifest::switch(&path, manifest::prepare(&path, &runs, None)?)?;
        Ok(Self::new(number, tree_dir(shard, path, shared), runs, None))
    }

    /// Opens the tree in `path`, and changes nothing. Also returns a file that [`older_data`] could
    /// not verify.
    pub(super) fn open(
        (shard, number): (ShardId, u64),
        path: PathBuf,
        shared: &Arc<Shared>,
    ) -> Result<(Arc<Self>, Option<u64>), StoreError> {
        let manifest = manifest::read(&path)?;
        let identity = Identity { shard, owner: shared.owner };
        match manifest.identity {
            Some(found) if found.shard != shard => {
                return Err(StoreError::damaged(
                    &path,
                    format!("it belongs to shard {}", found.shard),
                ));
            }
            Some(found) if found != identity && found.owner != 0 && identity.owner != 0 => {
                return Err(StoreError::damaged(&path, "it belongs to another data directory"));
            }
            _ => {}
        }
        let lacks_owner = identity.owner != 0 && manifest.identity != Some(identity);
        let needs_manifest =
            lacks_owner || manifest.state.is_none() || manifest.copies != Copies::Both;
        let dir = tree_dir(shard, path, shared);
        let (mut runs, mut unverified) = (Vec::new(), None);
        for (level, files) in manifest.runs {
            let mut parts = Vec::new();
            for listed in files {
                match open_part(&dir, listed) {
                    Err(_) if shared.skips_lost_files => {}
                    Ok((part, is_unverified)) => {
                        unverified = unverified.or(is_unverified.then_some(part.file.id));
                        parts.push(part);
                    }
                    Err(error) => return Err(error),
                }
            }
            runs.push(Run { level, parts });
        }
        runs.retain(|run| !run.parts.is_empty());
        let generation = Self::new(number, dir, Runs::new(manifest.version, runs), manifest.state);
        generation.needs_manifest.store(needs_manifest, Relaxed);
        Ok((generation, unverified))
    }

    fn new(number: u64, dir: Arc<TreeDir>, runs: Runs, state: Option<State>) -> Arc<Self> {
        let above = |of: fn(&TableFile) -> u64| {
            AtomicU64::new(runs.parts().map(|part| of(&part.file) + 1).max().unwrap_or(0))
        };
        Arc::new(Self {
            number,
            dir,
            next_seqno: above(|file| file.layout.highest_seqno),
            next_file: above(|file| file.id),
            runs: Mutex::new(Arc::new(runs)),
            state: Mutex::new(state),
            compacting: Mutex::new(()),
            needs_manifest: AtomicBool::new(false),
            was_misjudged: AtomicBool::new(false),
            must_rewrite: AtomicBool::new(false),
            is_settling: AtomicBool::new(false),
            waste: Mutex::default(),
        })
    }

    /// Returns the durable state. If the manifest lacks it, `read` finds it in the tree.
    pub(super) fn load_state(
        &self,
        read: impl FnOnce() -> Result<State, StoreError>,
    ) -> Result<State, StoreError> {
        let mut held = self.state.lock().expect(UNPOISONED);
        let state = held.take().map_or_else(read, Ok)?;
        // New writes must be newer than every range tombstone.
        self.next_seqno.fetch_max(state.gone.newest() + 1, Relaxed);
        Ok(held.insert(state).clone())
    }

    /// Reads the manifest again, and returns whether it is intact. If not, the next compaction replaces it.
    pub(super) fn verify_manifest(&self) -> bool {
        let _unchanged = self.state.lock().expect(UNPOISONED);
        let found = manifest::read(self.path()).ok().filter(|it| it.version == self.runs().version);
        let copies = found.map(|manifest| manifest.copies);
        self.needs_manifest.fetch_or(copies != Some(Copies::Both), Relaxed);
        matches!(copies, Some(Copies::Both | Copies::Primary))
    }

    /// Whether a persist has completed.
    pub(super) fn has_state(&self) -> bool {
        self.state.lock().expect(UNPOISONED).is_some()
    }

    /// Removes the files that the manifest does not name. Nothing may be writing the tree.
    pub(super) fn remove_leftovers(&self) -> Result<(), StoreError> {
        let runs = self.runs();
        let ids = runs.parts().map(|part| part.file.id).collect();
        files::remove_leftovers(self.path(), &manifest::name(runs.version), &ids)
    }

    pub(super) fn path(&self) -> &Path {
        &self.dir.path
    }

    pub(super) fn runs(&self) -> Arc<Runs> {
        Arc::clone(&self.runs.lock().expect(UNPOISONED))
    }

    /// Returns a sequence number above that of every completed write.
    pub(super) fn next_seqno(&self) -> SeqNo {
        self.next_seqno.load(Relaxed)
    }

    /// Returns the sequence number for a write.
    pub(super) fn take_seqno(&self) -> SeqNo {
        self.next_seqno.fetch_add(1, Relaxed)
    }

    /// Makes `recent` a durable run of the tree, and `state` its state.
    pub(super) fn add(&self, recent: &Recent, state: State) -> Result<(), StoreError> {
        self.restore_directories()?;
        let runs = self.runs();
        // Most of a queue's tombstones are for keys that never reached a file.
        let pairs = recent
            .range(b"", Bound::Unbounded)
            .filter(|pair| !pair.is_tombstone() || runs.may_contain(&pair.key.user_key))
            .cloned()
            .map(Ok);
        let parts = run_writer::write(&self.dir, &self.next_file, 0, pairs)?;
        self.commit(Some(state), |runs| {
            recent.add_holes_to(runs);
            runs.insert(0, Run { level: 0, parts });
        })
    }

    /// Lets writes go on after the tree's directories were deleted, since memory or open files may have
    /// the only copy of its keys. Rewriting a file that is gone reports its keys as damaged.
    fn restore_directories(&self) -> Result<(), StoreError> {
        if files::restore_tree(self.path())? {
            self.runs().parts().for_each(|part| part.file.request_rewrite());
            let error = ReadError::without_keys(self.path().to_owned(), Cause::Missing);
            self.dir.shared.report(self.dir.shard, &error);
        }
        Ok(())
    }

    /// Runs one compaction, unless another thread is compacting. Returns whether it did.
    pub(super) fn compact(&self) -> Result<bool, StoreError> {
        let Ok(_compacting) = self.compacting.try_lock() else { return Ok(false) };
        if self.needs_manifest.load(Relaxed) {
            self.restore_directories()?;
            return self.commit(None, |_| {}).map(|()| true);
        }
        let runs = self.runs();
        let Some(plan) = self.plan_for(&runs) else { return Ok(false) };
        self.restore_directories()?;
        match self.run(plan, &runs) {
            Err(StoreError::Full { path, .. }) => {
                self.was_misjudged.store(true, Relaxed);
                Err(StoreError::Full { path, needed_bytes: plan.needed_bytes() })
            }
            done => done.map(|()| true),
        }
    }

    fn run(&self, plan: Plan, runs: &Runs) -> Result<(), StoreError> {
        let (inputs, level) = inputs(plan.merge, runs);
        let old: Vec<&Part> = inputs.iter().flat_map(|run| &run.parts).collect();
        let output = match plan.merge {
            Merge::Move(_) => old.iter().copied().cloned().collect(),
            merge => self.merge(&inputs, level, matches!(merge, Merge::All))?,
        };
        let ids: BTreeSet<u64> = old.iter().map(|part| part.file.id).collect();
        let is_input = |part: &Part| ids.contains(&part.file.id);
        let mut is_replaced = false;
        self.commit(None, |runs| {
            // The output lacks the holes of a concurrent persist. The next compaction starts over.
            let now = runs.iter().flat_map(|run| &run.parts).filter(|part| is_input(part));
            is_replaced = now.map(|part| &part.holes).eq(old.iter().map(|part| &part.holes));
            let first = runs.iter().enumerate().find_map(|(at, run)| {
                run.parts.iter().position(is_input).map(|position| (at, position))
            });
            if is_replaced && let Some((at, position)) = first {
                runs.iter_mut().for_each(|run| run.parts.retain(|part| !is_input(part)));
                runs[at].parts.splice(position..position, output);
                runs[at].level = level;
            }
        })?;
        if is_replaced && matches!(plan.merge, Merge::All) {
            self.must_rewrite.store(false, Relaxed);
        }
        Ok(())
    }

    /// Writes the newest pairs of `inputs`. If they are the whole tree, garbage is left out.
    fn merge(&self, inputs: &[Run], level: usize, is_whole: bool) -> Result<Vec<Part>, StoreError> {
        inputs.iter().flat_map(|run| &run.parts).for_each(|part| part.file.require_sums());
        let query = Query::new(b"", keys::OWN_END, Order::Ascending, Caching::Off);
        let sources = inputs.iter().map(|run| run.pairs(&query)).collect();
        let mut reachable = Reachable::default();
        let pairs = Merger::new(sources, Order::Ascending).filter(|pair| match pair {
            Ok(pair) if is_whole => !pair.is_tombstone() && reachable.keeps(pair),
            _ => true,
        });
        run_writer::write(&self.dir, &self.next_file, level, pairs)
    }

    /// Replaces the manifest with one that has `change` and, if given, a new state.
    fn commit(
        &self,
        state: Option<State>,
        change: impl FnOnce(&mut Vec<Run>),
    ) -> Result<(), StoreError> {
        let mut held = self.state.lock().expect(UNPOISONED);
        let old = self.runs();
        let mut runs = old.runs.clone();
        change(&mut runs);
        let new = Runs::new(old.version + 1, runs);
        let identity = Identity { shard: self.dir.shard, owner: self.dir.shared.owner };
        let own = state.as_ref().or(held.as_ref()).map(|state| (state, identity));
        if self.needs_manifest.load(Relaxed) {
            manifest::restore_primary(self.path())?;
        }
        let switched = manifest::switch(self.path(), manifest::prepare(self.path(), &new, own)?);
        // After any other failure, either manifest may be current.
        if !matches!(switched, Err(StoreError::Full { .. })) {
            new.parts().for_each(|part| part.file.set_obsolete(false));
        }
        switched?;
        let ids: BTreeSet<u64> = new.parts().map(|part| part.file.id).collect();
        old.parts().for_each(|part| part.file.set_obsolete(!ids.contains(&part.file.id)));
        *self.runs.lock().expect(UNPOISONED) = Arc::new(new);
        *held = state.or(held.take());
        self.needs_manifest.store(false, Relaxed);
        Ok(())
    }
}

/// Returns the runs that `merge` reads, newest first, and the level of its output.
fn inputs(merge: Merge, runs: &Runs) -> (Vec<Run>, usize) {
    let levels = |from: u8, to: u8| {
        let levels = usize::from(from)..=usize::from(to);
        runs.runs.iter().filter(|run| levels.contains(&run.level)).cloned().collect()
    };
    match merge {
        Merge::Youngest => (levels(0, 1), 1),
        Merge::Tier(level) => (levels(level, level), level.into()),
        Merge::Move(level) => (levels(level, level), usize::from(level) + 1),
        Merge::All => (runs.runs.clone(), BASE),
        Merge::Newest(count) => (runs.runs[..count].to_vec(), runs.runs[count - 1].level),
        Merge::File { run, part } => {
            let (level, parts) = (runs.runs[run].level, vec![runs.runs[run].parts[part].clone()]);
            (vec![Run { level, parts }], level)
        }
    }
}

fn tree_dir(shard: ShardId, path: PathBuf, shared: &Arc<Shared>) -> Arc<TreeDir> {
    let id = shared.next_tree.fetch_add(1, Relaxed);
    Arc::new(TreeDir { path, shard, id, shared: Arc::clone(shared) })
}

/// Also returns whether the file lacked a layout, and cannot be verified.
fn open_part(dir: &Arc<TreeDir>, listed: Listed) -> Result<(Part, bool), StoreError> {
    let Listed { id, checksum, layout, holes } = listed;
    let Some(layout) = layout else { return older_data::open_part(dir, id, checksum) };
    Ok((Part { file: Arc::new(TableFile::open(dir, id, checksum, layout)), holes }, false))
}
