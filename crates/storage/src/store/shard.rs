//! One shard's tree: its generations, and the steps that change it.

mod damage;
mod rewrite;

use super::chunks::Roster;
use super::cursor::Order;
use super::duplicates::Duplicates;
use super::generation::{Generation, SHORT_BYTES};
use super::gone::{self, RangeTombstones};
use super::holes::overlap;
use super::keys;
use super::manifest::State;
use super::policy::Plan;
use super::recent::{Batch, Recent};
use super::snapshot::{Published, Snapshot, View};
use super::spliced::Spliced;
use super::{ReadError, Shared, StoreError, StoreStats, files, older_data};
use lsm_tree::SeqNo;
use quorate_base::ShardId;
use quorate_data::table::{Checkpoint, Flush, KeyRange, KeyRanges, TableOp};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

/// Level-0 runs of a shard (soft limit).
/// At the bound: a persist compacts first, if there is disk space.
const RUNS_MAX: usize = if cfg!(test) { 6 } else { 48 };
/// Level-0 runs of a shard that has no disk space to compact.
/// At the bound: a persist waits, and the disk counts as full.
const RUNS_STUCK: usize = if cfg!(test) { 12 } else { 200 };
/// The hard limit on runs. The manifest counts at most 255; beyond that tables would be lost.
const RUNS_LIMIT: usize = 250;
/// Unpersisted bytes at which `maintain` adds no more tombstones.
const TOMBSTONE_BYTES_MAX: u64 = 16 << 20;

/// A shard, which may not exist on disk yet.
pub(super) struct Shard {
    id: ShardId,
    dir: PathBuf,
    shared: Arc<Shared>,
    published: Published,
    unpersisted: AtomicU64,
    writer: Mutex<Writer>,
    /// The key that an unreadable chunk was last found to cost.
    last_loss: Mutex<Option<KeyRange>>,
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
    /// The long values of `live`; loaded by the first write.
    roster: Option<Roster>,
    /// The range tombstones of `live`.
    gone: RangeTombstones,
    /// The oldest range tombstone has been converted to point tombstones up to this key.
    gone_until: Vec<u8>,
    /// The second copies of records of `live`.
    duplicates: Duplicates,
    /// A cleared generation that the pointer file still names.
    superseded: Option<Arc<Generation>>,
    /// `live` has only the first pieces of a snapshot, so it does not replace `superseded` yet.
    is_unfinished: bool,
    /// To be removed from disk when no reader holds them.
    retired: Vec<Arc<Generation>>,
    /// Replaced snapshots, kept until no reader holds them. Otherwise a reader could drop the last
    /// reference to an obsolete file and block on deleting it.
    replaced: Vec<Arc<Snapshot>>,
    rewrite: Option<rewrite::Rewrite>,
    failed: Option<String>,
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
            roster: None,
            gone: RangeTombstones::default(),
            gone_until: Vec::new(),
            duplicates: Duplicates::of_empty_table(),
            superseded: None,
            is_unfinished: false,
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
            last_loss: Mutex::new(None),
        }
    }

    /// Opens generation `number` of the shard in `dir`, and changes nothing.
    pub(super) fn open(
        id: ShardId,
        dir: PathBuf,
        number: u64,
        shared: Arc<Shared>,
    ) -> Result<Self, StoreError> {
        let (live, unverified) =
            Generation::open((id, number), dir.join(number.to_string()), &shared)?;
        let State { checkpoint, gone, duplicates } =
            live.load_state(|| older_data::read_state(&live, &shared))?;
        let shard = Self::empty(id, dir, shared);
        {
            let mut writer = shard.writer();
            (writer.written, writer.durable) = (checkpoint, checkpoint);
            (writer.pointed, writer.next_generation) = (Some(number), number + 1);
            (writer.live, writer.gone, writer.duplicates) = (Some(live), gone, duplicates);
            shard.publish(&mut writer);
        }
        if let Some(file) = unverified {
            let table = shard.published.read().expect("no holder of this lock panics");
            let tree = shard.dir.join(number.to_string());
            older_data::verify_key_count(&table, checkpoint.keys, (&tree, file), &shard.shared)?;
        }
        Ok(shard)
    }

    /// Removes the files of the opened generation that its manifest does not name.
    pub(super) fn remove_leftover_files(&self) -> Result<(), StoreError> {
        let Some(live) = self.writer().live.clone() else { return Ok(()) };
        // A crash may have left a rename unsynced. Files are deleted based on the names seen, so
        // make those durable first.
        files::sync_dir(&self.dir)?;
        files::sync_dir(live.path())?;
        live.remove_leftovers()
    }

    /// Returns the generation that is current on disk.
    pub(super) fn pointed(&self) -> Option<u64> {
        self.writer().pointed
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
    pub(super) fn write(&self, flush: &mut Flush) -> Result<(), StoreError> {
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

    fn write_into(&self, writer: &mut Writer, flush: &mut Flush) -> Result<(), StoreError> {
        let spliced = Spliced::take(self.view().as_ref().filter(|_| !flush.clear), &mut flush.ops)?;
        if flush.clear || writer.live.is_none() {
            self.create_next(writer)?;
        }
        if flush.clear {
            if let Some(old) = writer.live.take() {
                let counts = writer.pointed == Some(old.number);
                if counts { writer.superseded = Some(old) } else { writer.retired.push(old) }
            }
            (writer.gone, writer.gone_until) = (RangeTombstones::default(), Vec::new());
            (writer.recent, writer.roster) = (Recent::default(), None);
            writer.duplicates = Duplicates::of_empty_table();
        }
        let is_piece = flush.mark == Checkpoint::default() && !flush.durable;
        writer.is_unfinished = is_piece && (flush.clear || writer.is_unfinished);
        writer.live = writer.live.take().or_else(|| writer.next.take());
        let generation = Arc::clone(writer.live.as_ref().expect("made if there was none"));
        let seqno = generation.take_seqno();
        let mut batch = Batch::new(seqno);
        let (mut ops, mut deleted) = (std::mem::take(&mut flush.ops), KeyRanges::default());
        for op in ops.extract_if(.., |op| matches!(op, TableOp::DeleteRange(_))) {
            if let TableOp::DeleteRange(range) = op
                && let Some(range) = overlap(&range, &KeyRange::all())
            {
                deleted.add(range.clone());
                writer.recent.delete_range(range);
            }
        }
        if ops.iter().any(is_prefix) {
            let (recent, gone) = (writer.recent.clone(), writer.gone.clone());
            let before = Snapshot::take(&generation, recent, writer.written, gone);
            for op in ops.extract_if(.., |op| is_prefix(op)) {
                let TableOp::DeletePrefix(prefix) = op else { continue };
                let oldest = writer.gone.oldest_seqno();
                delete_prefix(&before, &mut batch, writer, prefix, seqno);
                if writer.gone.oldest_seqno() != oldest {
                    writer.gone_until.clear();
                }
            }
        }
        batch.add_ops(ops);
        older_data::put_checkpoint(&mut batch, flush.mark);
        self.push(writer, &generation, batch, spliced);
        let view = View::capture(&generation, writer.recent.clone(), writer.gone.clone());
        let is_written =
            |key: &[u8]| writer.recent.get(key).is_some_and(|it| it.key.seqno == seqno);
        writer.duplicates.update(&view, |key| is_written(key) || deleted.contains(key));
        writer.written = flush.mark;
        self.publish(writer);
        Ok(())
    }

    /// Adds `batch` to the memtable, with the changes of chunks that it implies.
    fn push(&self, writer: &mut Writer, live: &Arc<Generation>, batch: Batch, spliced: Spliced) {
        let before = View::capture(live, writer.recent.clone(), RangeTombstones::default());
        let mut roster = writer.roster.take().unwrap_or_else(|| Roster::load(&before));
        let mut batch = batch.finish();
        roster.apply(&before, &mut batch);
        spliced.add_to(&mut batch);
        // The next write tries to read the rest.
        writer.roster = Some(roster).filter(|roster| !roster.is_partial());
        self.shared.written_bytes.fetch_add(batch.bytes, Ordering::Relaxed);
        writer.recent.push(batch);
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
        writer.next = Some(Generation::create((self.id, number), dir, &self.shared)?);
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
        self.switch_generation(writer, &live)?;
        if writer.pointed == Some(live.number) {
            writer.durable = writer.written;
        }
        if let Some(rewrite) = &mut writer.rewrite {
            rewrite.on_persisted();
        }
        Ok(())
    }

    /// Makes `live`, which has been persisted, the current generation on disk, unless it is unfinished
    /// and there is space for both.
    fn switch_generation(&self, writer: &mut Writer, live: &Generation) -> Result<(), StoreError> {
        let keeps_old = writer.is_unfinished && writer.superseded.is_some();
        if writer.pointed != Some(live.number) && (!keeps_old || self.is_short_of_space(live)) {
            files::write_pointer(&self.dir, live.number)?;
            (writer.pointed, writer.durable) = (Some(live.number), Checkpoint::default());
            writer.retired.extend(writer.superseded.take());
        }
        Ok(())
    }

    /// Returns `live` if the old generation that it is to replace must give way now.
    fn crowded_snapshot(&self, writer: &Writer) -> Option<Arc<Generation>> {
        let live =
            writer.live.clone().filter(|_| writer.is_unfinished && writer.superseded.is_some());
        live.filter(|live| live.has_state() && self.is_short_of_space(live))
    }

    fn is_short_of_space(&self, live: &Generation) -> bool {
        let needed_bytes = live.plan().map_or(0, Plan::needed_bytes).max(SHORT_BYTES);
        files::free_bytes(&self.dir).is_ok_and(|free| free < needed_bytes)
    }

    /// Writes the unpersisted data as a durable run of the tree.
    fn write_recent(&self, writer: &mut Writer, live: &Generation) -> Result<(), StoreError> {
        live.is_settling.store(false, Ordering::Relaxed);
        // This leaves few runs, unless another thread is compacting or the disk is full.
        while live.runs().youngest() >= RUNS_MAX
            && let Some(plan) = live.plan()
        {
            if files::free_bytes(&self.dir)? < plan.needed_bytes() {
                break;
            }
            match live.compact() {
                Ok(true) => {}
                // An unreadable table must not block new writes.
                Ok(false) | Err(StoreError::Full { .. } | StoreError::Unreadable(_)) => break,
                Err(error) => return Err(error),
            }
        }
        let runs = live.runs().youngest();
        if runs >= RUNS_STUCK {
            let needed_bytes = live.plan().map_or(0, Plan::needed_bytes);
            if runs >= RUNS_LIMIT || files::free_bytes(&self.dir)? < needed_bytes {
                return Err(StoreError::Full { path: live.path().to_owned(), needed_bytes });
            }
        }
        let (gone, duplicates) = (writer.gone.clone(), writer.duplicates.clone());
        match live.add(&writer.recent, State { checkpoint: writer.written, gone, duplicates }) {
            Err(StoreError::Full { path, .. }) => {
                return Err(StoreError::Full { path, needed_bytes: self.unpersisted_bytes() });
            }
            done => done?,
        }
        writer.recent = Recent::default();
        self.publish(writer);
        Ok(())
    }

    /// See [`super::Store::maintain`].
    pub(super) fn maintain(&self) -> Result<bool, StoreError> {
        let live = {
            let mut writer = self.writer();
            self.check(&writer)?;
            if let Some(live) = self.crowded_snapshot(&writer) {
                let switched = self.switch_generation(&mut writer, &live);
                self.remember(&mut writer, switched)?;
            }
            // Unreadable pairs stay hidden by their range tombstone and must not block compaction.
            let buries = self.expand_range_tombstone(&mut writer).unwrap_or_else(|_| {
                writer.gone.postpone_oldest();
                writer.gone_until.clear();
                false
            });
            if sweep(&mut writer)? || buries {
                return Ok(true);
            }
            let Some(live) = writer.live.clone() else { return Ok(false) };
            live
        };
        // Read and compact without the lock, so that writes and persists continue.
        let damage = self.review_damage();
        let result = match live.compact() {
            Err(StoreError::Unreadable(error)) => Err(self.review_damage().unwrap_or(error).into()),
            result => result,
        };
        let mut writer = self.writer();
        let changed = self.remember(&mut writer, result)?;
        if changed && writer.live.as_ref().is_some_and(|now| Arc::ptr_eq(now, &live)) {
            self.publish(&mut writer);
        }
        damage.filter(|_| !changed).map_or(Ok(changed), |error| Err(error.into()))
    }

    /// See [`super::Store::awaits_readers`].
    pub(super) fn awaits_readers(&self) -> bool {
        let writer = self.writer();
        !writer.replaced.is_empty() || !writer.retired.is_empty()
    }

    /// See [`super::Store::settle`].
    pub(super) fn settle(&self) {
        if let Some(live) = &self.writer().live {
            live.is_settling.store(true, Ordering::Relaxed);
        }
    }

    /// See [`super::Store::maintain_bytes`].
    pub(super) fn maintain_bytes(&self) -> u64 {
        let writer = self.writer();
        let Some(live) = writer.live.clone() else { return 0 };
        let unread = |generation: &Arc<Generation>| Arc::strong_count(generation) == 1;
        let sweeps = writer.retired.iter().any(unread) || self.crowded_snapshot(&writer).is_some();
        let buries =
            writer.gone.oldest().is_some() && self.unpersisted_bytes() < TOMBSTONE_BYTES_MAX;
        // Planning may read indexes.
        drop(writer);
        if sweeps || buries { 0 } else { live.plan().map_or(0, Plan::needed_bytes) }
    }

    /// Converts part of the oldest range tombstone to point tombstones, invisibly to readers.
    /// Returns false if there is none or memory is short.
    fn expand_range_tombstone(&self, writer: &mut Writer) -> Result<bool, ReadError> {
        let Some((prefix, removed_at)) = writer.gone.oldest() else { return Ok(false) };
        let Some(live) = writer.live.clone() else { return Ok(false) };
        if self.unpersisted_bytes() >= TOMBSTONE_BYTES_MAX {
            return Ok(false);
        }
        let (prefix, end) = (prefix.to_vec(), keys::after_prefix(prefix));
        let recent = writer.recent.clone();
        let all = Snapshot::take(&live, recent, writer.written, RangeTombstones::default());
        let from = writer.gone_until.clone().max(prefix.clone());
        let mut batch = Batch::new(live.take_seqno());
        let (mut buried, mut passed, mut reached) = (0, 0, None);
        all.walk(&from, Some(&end), Order::Ascending, &mut |pair, key, value| {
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
        if reached.is_none() {
            older_data::delete_range_tombstone(&mut batch, &prefix);
        }
        self.push(writer, &live, batch, Spliced::default());
        writer.gone_until = reached.unwrap_or_else(|| {
            writer.gone.remove(&prefix);
            Vec::new()
        });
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
        (writer.recent, writer.roster) = (Recent::default(), None);
        let (live, superseded) = (writer.live.take(), writer.superseded.take());
        writer.retired.extend(live.into_iter().chain(superseded));
        self.publish(&mut writer);
        match sweep(&mut writer) {
            // The remaining files are removed later.
            Err(StoreError::Full { .. }) => Ok(()),
            done => done.map(|_| ()),
        }
    }

    pub(super) fn add_stats(&self, stats: &mut StoreStats) {
        let snapshot = Arc::clone(&self.published.read().expect("no holder of this lock panics"));
        let Some(files) = snapshot.files() else { return };
        stats.shards += 1;
        stats.tables += files.parts().count();
        stats.disk_bytes += files.bytes;
        stats.unpersisted_bytes += self.unpersisted_bytes();
        stats.runs_max = stats.runs_max.max(files.runs.len());
    }

    /// Returns the newest view, without blocking on the writer.
    fn view(&self) -> Option<View> {
        self.published.read().expect("no holder of this lock panics").view().cloned()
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
            && !matches!(error, StoreError::Full { .. } | StoreError::Unreadable(_))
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
            Some(live) => Snapshot::take(live, recent, writer.written, gone)
                .with_duplicates(writer.duplicates.clone()),
            None => Snapshot::empty(),
        };
        let mut published = self.published.write().expect("no holder of this lock panics");
        writer.replaced.push(std::mem::replace(&mut *published, Arc::new(snapshot)));
        drop(published);
        writer.replaced.retain(|old| Arc::strong_count(old) > 1);
    }
}

/// Deletes the pairs of `before` under `prefix`: the first few with point tombstones, the rest with
/// a range tombstone. If any is unreadable, the prefix becomes a hole.
fn delete_prefix(
    before: &Snapshot,
    batch: &mut Batch,
    Writer { gone, recent, .. }: &mut Writer,
    prefix: Vec<u8>,
    seqno: SeqNo,
) {
    let (mut seen, mut more) = (0, false);
    let end = keys::after_prefix(&prefix);
    let read = before.walk(&prefix, Some(&end), Order::Ascending, &mut |pair, _, value| {
        more = seen >= gone::KEYS_MAX && gone.takes(&prefix);
        if !more && value.is_some() {
            batch.delete(&pair.key.user_key);
        }
        seen += 1;
        !more
    });
    if read.is_err() {
        recent.delete_range(KeyRange { from: prefix, to: end });
    } else if more {
        older_data::put_range_tombstone(batch, &prefix, seqno);
        gone.add(prefix, seqno);
    }
}

/// Removes retired generations that have no readers. Returns whether there were any.
fn sweep(writer: &mut Writer) -> Result<bool, StoreError> {
    writer.replaced.retain(|old| Arc::strong_count(old) > 1);
    let is_unread = |generation: &Arc<Generation>| Arc::strong_count(generation) == 1;
    let before = writer.retired.len();
    while let Some(at) = writer.retired.iter().position(is_unread) {
        files::remove_dir(writer.retired[at].path())?;
        writer.retired.swap_remove(at);
    }
    Ok(writer.retired.len() < before)
}

fn is_prefix(op: &TableOp) -> bool {
    matches!(op, TableOp::DeletePrefix(_))
}
