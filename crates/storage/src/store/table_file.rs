//! One immutable table file: its index and filter in memory, and verified reads of its blocks.
//!
//! A block is used only if the file's `sums` list it. If a power cut has lost them, a short file is
//! verified against the manifest before its first read. A long one would stall that read, so it waits
//! for the scrub or a compaction. Until then a block must pass its own checksum, and end with the key
//! and sequence number that the index gives it.

use super::error::{Cause, ReadError};
use super::failed_blocks::FailedBlocks;
use super::layout::{self, Layout, PinnedBlock};
use super::sums::{Medium, Pace, Sums};
use super::{Shared, files, keys};
use crate::descriptors;
use byteview::ByteView;
use lsm_tree::table::block::BlockType;
use lsm_tree::table::data_block::DataBlockParsedItem;
use lsm_tree::table::filter::block::FilterBlock;
use lsm_tree::table::{Block, BlockHandle, DataBlock, IndexBlock};
use lsm_tree::{CompressionType, GlobalTableId, InternalValue, SeqNo, Slice};
use quorate_base::ShardId;
use quorate_data::table::KeyRange;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

/// The size of a file without sums that a read verifies first.
/// At the bound: the scrub or a compaction verifies the file.
const VERIFIED_ON_READ_BYTES: u64 = if cfg!(test) { 256 << 10 } else { 8 << 20 };

/// What the files of one tree have in common.
pub(super) struct TreeDir {
    pub(super) path: PathBuf,
    pub(super) shard: ShardId,
    /// Identifies the tree in the caches.
    pub(super) id: u64,
    pub(super) shared: Arc<Shared>,
}

pub(super) struct TableFile {
    pub(super) id: u64,
    /// Of the whole file.
    pub(super) checksum: u128,
    pub(super) layout: Layout,
    dir: Arc<TreeDir>,
    index: OnceLock<IndexBlock>,
    filter: Option<FilterBlock>,
    sums: OnceLock<Sums>,
    /// Whether a read has looked for the sums. Held while it does.
    has_sought_sums: Mutex<bool>,
    /// The file fails the manifest's checksum, and nothing tells which block is wrong.
    is_distrusted: AtomicBool,
    /// The file is damaged in a way that loses no pair.
    needs_rewrite: AtomicBool,
    is_surveyed: AtomicBool,
    /// The keys of a failed read that has not been repeated with success.
    damage: Mutex<Option<KeyRange>>,
    failed_blocks: FailedBlocks,
    /// No manifest names the file, so it is deleted with its last reference.
    is_obsolete: AtomicBool,
}

/// Whether a read uses the block cache.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caching {
    On,
    Off,
}

/// Selects the first block with a key at, or above, a tree key.
#[derive(Clone, Copy)]
pub(super) enum Seek<'a> {
    At(&'a [u8]),
    Above(&'a [u8]),
}

/// A block as its index lists it.
pub(super) struct Entry {
    handle: BlockHandle,
    /// The key and the sequence number of its last pair.
    pub(super) last: Slice,
    seqno: SeqNo,
}

/// The tree keys whose newest pair in the file can only be in one block, or under one index block.
pub(super) struct BlockKeys {
    /// The last key of the block before.
    pub(super) above: Option<Slice>,
    pub(super) last: Slice,
}

/// An unreadable block.
pub(super) struct Fault {
    pub(super) keys: BlockKeys,
    pub(super) cause: Cause,
}

/// The index partition that a reader used last.
pub(super) type Partition = Option<(Entry, IndexBlock)>;

impl TableFile {
    /// Loads the index and the filter. What cannot be read is noted as damage.
    pub(super) fn open(dir: &Arc<TreeDir>, id: u64, checksum: u128, layout: Layout) -> Self {
        let mut file = Self {
            id,
            checksum,
            layout,
            dir: Arc::clone(dir),
            index: OnceLock::new(),
            filter: None,
            sums: OnceLock::new(),
            has_sought_sums: Mutex::new(false),
            is_distrusted: AtomicBool::new(false),
            needs_rewrite: AtomicBool::new(false),
            is_surveyed: AtomicBool::new(false),
            damage: Mutex::new(None),
            failed_blocks: FailedBlocks::default(),
            is_obsolete: AtomicBool::new(false),
        };
        if let Some(filter) = file.layout.filter {
            file.filter = file.read_pinned(filter).ok().map(FilterBlock::new);
            file.needs_rewrite = AtomicBool::new(file.filter.is_none());
        }
        if file.index().is_err() {
            file.damage = Mutex::new(Some(file.range()));
        }
        file.close();
        file
    }

    /// Returns a range that contains all its keys.
    pub(super) fn range(&self) -> KeyRange {
        self.range_of(&self.all_keys())
    }

    pub(super) fn range_of(&self, block: &BlockKeys) -> KeyRange {
        let next = |key: &Slice| [key, &[0][..]].concat();
        let from = block.above.as_ref().map_or_else(|| self.layout.min.clone(), next);
        keys::whole_groups(&from, &next(&block.last))
    }

    /// Whether the filter has a key's hash; `None` without a usable filter.
    pub(super) fn filter(&self, hash: u64) -> Option<bool> {
        let filter = self.filter.as_ref().filter(|_| !self.is_distrusted.load(Relaxed))?;
        filter.maybe_contains_hash(hash).ok()
    }

    /// Returns the newest pair or tombstone for a tree key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<InternalValue>, Fault> {
        let mut partition = None;
        let Some(entry) = self.locate(Seek::At(key), &mut partition, Caching::On)? else {
            return Ok(None);
        };
        match self.data_block(&entry, Caching::On) {
            Ok(block) => Ok(block.point_read(key, SeqNo::MAX)),
            Err(cause) => Err(Fault { keys: self.keys_of(&entry, &partition), cause }),
        }
    }

    /// Finds a data block, and leaves the partition that lists it in `partition`.
    pub(super) fn locate(
        &self,
        seek: Seek<'_>,
        partition: &mut Partition,
        caching: Caching,
    ) -> Result<Option<Entry>, Fault> {
        let index = self.index().map_err(|cause| Fault { keys: self.all_keys(), cause })?;
        let Some(entry) = find(index, seek) else { return Ok(None) };
        if !self.layout.is_partitioned {
            return Ok(Some(entry));
        }
        if partition.as_ref().is_none_or(|(held, _)| held.handle.offset() != entry.handle.offset())
        {
            match self.partition(&entry, caching) {
                Ok(block) => *partition = Some((entry, block)),
                Err(cause) => return Err(Fault { keys: self.keys_of(&entry, &None), cause }),
            }
        }
        Ok(partition.as_ref().and_then(|(_, block)| find(block, seek)))
    }

    /// Returns the keys of a block that [`TableFile::locate`] found.
    pub(super) fn keys_of(&self, entry: &Entry, partition: &Partition) -> BlockKeys {
        let index = self.index.get().expect("the entry came from the index");
        let above = match partition {
            Some((outer, block)) => last_before(block, entry).or_else(|| last_before(index, outer)),
            None => last_before(index, entry),
        };
        BlockKeys { above, last: entry.last.clone() }
    }

    pub(super) fn data_block(&self, entry: &Entry, caching: Caching) -> Result<DataBlock, Cause> {
        let last_of = |block: &Block| {
            let is_data = block.header.block_type == BlockType::Data;
            let item = is_data.then(|| DataBlock::new(block.clone()).iter().next_back())??;
            let key = materialize(&block.data.clone().into(), &item).key;
            Some((key.user_key, key.seqno))
        };
        self.load(entry, caching, last_of).map(DataBlock::new)
    }

    /// Returns the last keys of the blocks at these ascending offsets.
    pub(super) fn keys_at(&self, offsets: &[u64]) -> Result<Vec<Slice>, Cause> {
        let (index, mut offsets, mut keys) = (self.index()?, offsets.iter().peekable(), Vec::new());
        let outer: Vec<Entry> =
            if self.layout.is_partitioned { entries(index).collect() } else { Vec::new() };
        let read = |at: usize| match outer.get(at) {
            Some(entry) => self.partition(entry, Caching::Off),
            None => Ok(index.clone()),
        };
        let all: Vec<usize> = (0..outer.len().max(1)).collect();
        let mut parts = &all[..];
        while let Some(&&offset) = offsets.peek()
            && let Some((_, later)) = parts.split_first()
        {
            let at = later.partition_point(|part| {
                read(*part).is_ok_and(|it| it.iter().next().is_some_and(|it| *it.offset <= offset))
            });
            for entry in entries(&read(parts[at])?) {
                let end = *entry.handle.offset() + u64::from(entry.handle.size());
                while offsets.next_if(|at| **at < end).is_some() {
                    keys.push(entry.last.clone());
                }
            }
            parts = &parts[at + 1..];
        }
        Ok(keys)
    }

    /// Reads the whole file and compares it with the manifest's checksum. Restores missing sums.
    pub(super) fn verify(&self, medium: Medium, pace: &mut Pace<'_>) -> Result<(), Cause> {
        let (path, sums_path) = (self.path(), files::sums_path(&self.dir.path, self.id));
        let expected = (*self.layout.index.handle.offset(), self.checksum);
        let derived = Sums::derive(&path, expected, medium, pace)?;
        let is_saved = Sums::load(&sums_path, self.checksum).is_some();
        let Some(sums) = derived else {
            if !is_saved && self.sums.get().is_none() {
                // A block that fails its own checksum explains the mismatch, and fails by itself.
                self.is_distrusted.store(layout::is_well_formed(&path, &self.dir.shared), Relaxed);
            }
            return Err(Cause::Checksum);
        };
        self.is_distrusted.store(false, Relaxed);
        let is_saved = is_saved
            || !self.dir.shared.is_read_only && sums.save(&sums_path, self.checksum).is_ok();
        // Sums take memory only for files that are read.
        if !is_saved || self.has_sought_sums.try_lock().map_or(true, |sought| *sought) {
            let _ = self.sums.set(sums);
        }
        Ok(())
    }

    /// Verifies a file without sums, whatever its size. Reads of its blocks report any damage.
    pub(super) fn require_sums(&self) {
        if self.sums().is_none() {
            let _ = self.verify(Medium::PageCache, &mut |_| true);
        }
    }

    /// Notes a failed read of `range`, and returns its error.
    pub(super) fn fail(&self, range: KeyRange, cause: Cause) -> ReadError {
        let error = ReadError::new(self.path(), cause, range);
        let mut damage = self.lock_damage();
        if damage.is_none() {
            *damage = Some(error.range().clone());
            drop(damage);
            self.dir.shared.report(self.dir.shard, &error);
        }
        error
    }

    pub(super) fn damage(&self) -> Option<KeyRange> {
        self.lock_damage().clone()
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.lock_damage().is_some()
    }

    pub(super) fn forget_damage(&self) {
        *self.lock_damage() = None;
        self.is_surveyed.store(false, Relaxed);
    }

    /// Returns true once for a file that is damaged, until its damage is forgotten.
    pub(super) fn begin_survey(&self) -> bool {
        self.is_damaged() && !self.is_surveyed.swap(true, Relaxed)
    }

    pub(super) fn needs_rewrite(&self) -> bool {
        self.needs_rewrite.load(Relaxed)
    }

    pub(super) fn request_rewrite(&self) {
        self.needs_rewrite.store(true, Relaxed);
    }

    pub(super) fn is_obsolete(&self) -> bool {
        self.is_obsolete.load(Relaxed)
    }

    pub(super) fn set_obsolete(&self, is_obsolete: bool) {
        self.is_obsolete.store(is_obsolete, Relaxed);
    }

    pub(super) fn path(&self) -> PathBuf {
        files::table_path(&self.dir.path, self.id)
    }

    fn all_keys(&self) -> BlockKeys {
        BlockKeys { above: None, last: Slice::new(&self.layout.max) }
    }

    fn index(&self) -> Result<&IndexBlock, Cause> {
        if self.is_distrusted.load(Relaxed) {
            return Err(Cause::Checksum);
        } else if let Some(index) = self.index.get() {
            return Ok(index);
        }
        let block = self.read_pinned(self.layout.index)?;
        Ok(self.index.get_or_init(|| IndexBlock::new(block)))
    }

    fn partition(&self, entry: &Entry, caching: Caching) -> Result<IndexBlock, Cause> {
        let last_of = |block: &Block| {
            let is_index = block.header.block_type == BlockType::Index;
            let last = is_index.then(|| entries(&IndexBlock::new(block.clone())).last())??;
            Some((last.last, last.seqno))
        };
        self.load(entry, caching, last_of).map(IndexBlock::new)
    }

    /// Returns a verified block. `last_of` returns a block's last key and sequence number.
    fn load(
        &self,
        entry: &Entry,
        caching: Caching,
        last_of: impl Fn(&Block) -> Option<(Slice, SeqNo)>,
    ) -> Result<Block, Cause> {
        let (cache, id, offset) = (&self.dir.shared.cache, self.global_id(), entry.handle.offset());
        if caching == Caching::On
            && let Some(block) = cache.get_block(id, offset)
        {
            return Ok(block);
        }
        // The block is read first, so that an outage does not use up the search for the sums.
        let read = self.read(entry.handle).and_then(|block| {
            let belongs = match self.sums() {
                Some(sums) => sums.has(*offset, &block.header),
                None if self.is_distrusted.load(Relaxed) => false,
                None => last_of(&block) == Some((entry.last.clone(), entry.seqno)),
            };
            if belongs { Ok(block) } else { Err(Cause::Checksum) }
        });
        match read {
            Ok(block) if caching == Caching::On => {
                cache.insert_block(id, offset, block.clone());
                Ok(block)
            }
            Ok(block) => Ok(block),
            // The cache may have the last good copy.
            Err(cause) => {
                self.close();
                cache.get_block(id, offset).inspect(|_| self.request_rewrite()).ok_or(cause)
            }
        }
    }

    fn sums(&self) -> Option<&Sums> {
        if self.sums.get().is_none() {
            let mut has_sought =
                self.has_sought_sums.lock().expect("no holder of this lock panics");
            if !std::mem::replace(&mut *has_sought, true) {
                match Sums::load(&files::sums_path(&self.dir.path, self.id), self.checksum) {
                    Some(sums) => drop(self.sums.set(sums)),
                    None if self.layout.bytes <= VERIFIED_ON_READ_BYTES => {
                        let _ = self.verify(Medium::PageCache, &mut |_| true);
                    }
                    None => {}
                }
            }
        }
        self.sums.get()
    }

    fn read_pinned(&self, pinned: PinnedBlock) -> Result<Block, Cause> {
        let read = self.read(pinned.handle);
        read.and_then(|block| if pinned.is(&block) { Ok(block) } else { Err(Cause::Checksum) })
            .inspect_err(|_| self.close())
    }

    fn read(&self, handle: BlockHandle) -> Result<Block, Cause> {
        let (descriptors, id) = (&self.dir.shared.descriptors, self.global_id());
        let file = match descriptors.access_for_table(&id) {
            Some(file) => file,
            None => {
                let file = Arc::new(descriptors::open(self.path())?);
                descriptors.insert_for_table(id, Arc::clone(&file));
                file
            }
        };
        let read = || Ok(Block::from_file(&file, handle, CompressionType::None)?);
        match self.dir.shared.patience.get() {
            Some(patience) => self.failed_blocks.read(*patience, *handle.offset(), read),
            None => read(),
        }
    }

    /// The next read opens the file again, which may have been replaced with a good copy.
    fn close(&self) {
        self.dir.shared.descriptors.remove_for_table(&self.global_id());
    }

    fn global_id(&self) -> GlobalTableId {
        (self.dir.id, self.id).into()
    }

    fn lock_damage(&self) -> MutexGuard<'_, Option<KeyRange>> {
        self.damage.lock().expect("no holder of this lock panics")
    }
}

impl Drop for TableFile {
    fn drop(&mut self) {
        // A deleted file uses disk space until it is closed.
        self.close();
        if self.is_obsolete() {
            files::discard_table(&self.dir.path, self.id);
        }
    }
}

/// Returns the pair that `item` describes in the bytes of a data block.
pub(super) fn materialize(block: &ByteView, item: &DataBlockParsedItem) -> InternalValue {
    let key = match &item.prefix {
        Some(prefix) => ByteView::fused(&block[prefix.0..prefix.1], &block[item.key.0..item.key.1]),
        None => block.slice(item.key.0..item.key.1),
    };
    let value = item.value.as_ref().map_or_else(ByteView::default, |at| block.slice(at.0..at.1));
    InternalValue::from_components(key, value, item.seqno, item.value_type)
}

fn find(index: &IndexBlock, seek: Seek<'_>) -> Option<Entry> {
    let mut iter = index.iter();
    let is_found = match seek {
        Seek::At(key) => iter.seek(key, SeqNo::MAX),
        Seek::Above(key) => iter.seek(key, 0),
    };
    let item = is_found.then(|| iter.next())??;
    let last = key_in(index, item.end_key.0..item.end_key.1);
    Some(Entry { handle: BlockHandle::new(item.offset, item.size), last, seqno: item.seqno })
}

fn entries(index: &IndexBlock) -> impl Iterator<Item = Entry> {
    index.iter().map(|item| Entry {
        handle: BlockHandle::new(item.offset, item.size),
        last: key_in(index, item.end_key.0..item.end_key.1),
        seqno: item.seqno,
    })
}

/// Returns the last key of the block before `entry`.
fn last_before(index: &IndexBlock, entry: &Entry) -> Option<Slice> {
    let mut iter = index.iter();
    iter.seek_upper(&entry.last, 0);
    let item = iter.rfind(|item| *item.offset < *entry.handle.offset())?;
    Some(key_in(index, item.end_key.0..item.end_key.1))
}

/// Index keys are not prefix-compressed. A copy leaves the block's shared reference count alone.
fn key_in(index: &IndexBlock, at: std::ops::Range<usize>) -> Slice {
    Slice::new(&index.as_slice()[at])
}
