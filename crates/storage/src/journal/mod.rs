//! The node's journal: a write-ahead log of frames, shared by all shards.
//!
//! It keeps entries and states durable until the store has persisted them. It does not interpret
//! them, read a clock or start a thread. The caller decides when to append, sync, prepare and trim.
//!
//! # Layout
//!
//! ```text
//!   oldest                            current             prepared
//!  ┌──────────────────┐┌──────────────────┐┌──────────────────┐┌──────────────────┐
//!  │ segment 3        ││ segment 4        ││ segment 5        ││ segment 6        │
//!  └──────────────────┘└──────────────────┘└──────────────────┘└──────────────────┘
//!   each a file of fixed length, zeroed ahead of need or recycled from the oldest
//!
//!  segment 5, in blocks of 4 KiB
//!  ┌───────────┬─────────┬─────────┬─────────────┬──────────────────────┬───┬───┐
//!  │ start     │ frame   │ frame   │ frame       │ zeros, or frames of  │ reserve │
//!  │ 41        │ 42      │ 43      │ 44          │ the file's past life │   │   │
//!  └───────────┴─────────┴─────────┴─────────────┴──────────────────────┴───┴───┘
//!   every shard's latest state          ^ mark 43: up to here all was synced when
//!                                         frame 44 was written
//! ```
//!
//! A frame (see `frame.rs` for its layout) is atomic. Sequence numbers have no gaps. A segment's
//! start frame is written after all earlier frames are synced, and is synced before any frame
//! follows it. It repeats every shard's latest state, so older segments can be released as soon as
//! the store has their entries. It omits removed shards: their old records are released no later
//! than their tombstones. The last two blocks of a segment are reserved for a mark and for a trim's
//! frame, so that the journal can be trimmed on a full disk.
//!
//! # Recovery
//!
//! Recovery reads as long as frames are intact, in sequence and belong to their segment. Suppose it
//! stops at sequence *e*:
//!
//! - If a later intact header has mark ≥ *e*, or the next segment starts at a sequence other than
//!   *e*, then frame *e* had been synced. This is corruption (**rot**), and opening fails.
//! - Otherwise *e* was never acknowledged as durable, and the **torn tail** is truncated. Its
//!   headers are overwritten before the next append, so its frames cannot reappear.
//! - A missing segment between the oldest needed (which every frame records) and the newest is also
//!   rot. So is a segment that ends within its frames, and a journal that ends before the position
//!   in its root (`root.rs`).
//!
//! [`Contents`] reads a journal without changing it, and salvages a damaged one (`salvage.rs`).
//!
//! Corruption of the very last frames is indistinguishable from a torn tail. That is why the node
//! calls [`Journal::mark`] when it goes idle or shuts down.
//!
//! # Tables
//!
//! Where the journal does not cover a shard's log, it records how much of it the table must contain:
//! in the frame that releases a segment, in start frames, and through [`Journal::require_tables`]. A
//! tombstone or an entry at a lower index withdraws that.
//!
//! # Writing to a full disk
//!
//! On copy-on-write file systems (ZFS, btrfs, XFS with reflinks) zero-filling reserves nothing, so
//! a write to a prepared segment can hit a full disk or quota. Part or all of the frame may still
//! be on disk. The journal treats it as not written, and durably overwrites its header (`Remains`)
//! before any other write. Otherwise a complete frame could share its sequence number with the next
//! segment's start, which would look like rot. A crash before the overwrite leaves an
//! unacknowledged frame, as any crash may.
//!
//! Only writes are retried, never syncs: after a failed sync the kernel may drop the dirty pages
//! and report success next time.
//!
//! # Invariants
//!
//! `oldest ≤ current < prepared`, `mark ≤ synced ≤ sequence`. After a failed sync, or any write
//! error but a full disk, the disk's contents are unknown: the journal is poisoned and every later
//! call returns that first error.

pub(crate) mod bad_blocks;
mod contents;
pub mod disk;
pub mod error;
mod extents;
mod frame;
mod ledger;
pub mod memory;
mod recover;
mod retention;
mod root;
mod salvage;
#[cfg(test)]
mod tests;
mod wipe;

pub use bad_blocks::{BadBlocks, is_device_error};
pub use contents::{Contents, Expected, Shortfall};
pub use disk::{Disk, FileDisk, ROOT_DIRECTORY, UNOPENED_BLOCKS};
pub use error::{JournalError, Lost, Rot};
pub use extents::ReadPlan;
pub use frame::BLOCK_BYTES;
pub use ledger::SHARDS_MAX;
pub use memory::MemoryDisk;
pub use recover::{Recovered, RecoveredShard, Report};
pub use root::{ROOT_COPIES, RootDetail};

use extents::Extents;
use frame::{FrameBuffer, Header, Item, Kind};
use ledger::Ledger;
use quorate_base::{Index, ShardId};
use quorate_log::{Body, Record};
use retention::Retention;
use root::RootWriter;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The longest state of a shard, in bytes.
/// At the bound: the process stops.
pub const STATE_BYTES_MAX: usize = 4096;
/// The most records of one append.
/// At the bound: the process stops; the bounds of commands, turns and transactions add up to less
/// (`turn_bytes_bound`, checked when compiling).
pub const RECORDS_MAX: usize = 1024 * 1024;
/// The longest frame, in bytes; below the 4 GiB that a frame's header can state.
/// At the bound: the process stops; the bounds of commands, turns and transactions add up to less
/// (`turn_bytes_bound`, checked when compiling).
pub const FRAME_BYTES_MAX: usize = 3 * 1024 * 1024 * 1024;
/// The shortest segment, in bytes.
pub const SEGMENT_BYTES_MIN: u64 = 4 * BLOCK_BYTES as u64;
/// The longest segment: a start frame and another frame of the longest kind, in bytes.
pub const SEGMENT_BYTES_MAX: u64 = 2 * FRAME_BYTES_MAX as u64 + SEGMENT_BYTES_MIN;

/// Kept free at the end of a segment for a mark and for a trim.
const RESERVE_BYTES: u64 = 2 * BLOCK_BYTES as u64;

/// The chunk size for zeroing discarded frames.
const ZEROS_BYTES: usize = 1024 * 1024;

/// A journal's configuration.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The length of a segment, in bytes; a multiple of [`BLOCK_BYTES`]. A frame that is
    /// larger gets a larger segment of its own.
    pub segment_bytes: u64,
    /// The maximum number of spare segments; further freed ones are removed.
    pub prepared_max: usize,
    /// The id for a new journal. It must be random and unknown to clients, so that no payload can
    /// forge a frame.
    pub id: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self { segment_bytes: 64 * 1024 * 1024, prepared_max: 2, id: 0 }
    }
}

/// The space available for appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Free bytes in the current and prepared segments. Frames are rounded up to whole blocks and
    /// never span segments, and each new segment starts with every shard's state.
    pub prepared_bytes: u64,
    /// Free bytes on the disk outside the journal.
    pub disk_free_bytes: u64,
}

/// The write-ahead log of one node.
#[derive(Debug)]
pub struct Journal<D> {
    disk: D,
    options: Options,
    id: u64,
    ledger: Ledger,
    extents: Extents,
    retention: Retention,
    /// Segments without frames, in order; they follow the current one without gaps.
    prepared: VecDeque<Prepared>,
    /// The number of the first segment, if none was started yet.
    first_segment: u64,
    /// Where the next frame goes in the current segment, in bytes.
    tail: u64,
    /// The last frame written; 0: none.
    sequence: u64,
    /// The last frame known to be durable.
    synced: u64,
    /// The last frame with records, or start frame.
    significant: u64,
    root: Option<RootWriter>,
    /// Every frame with records is covered by a later mark.
    marked: bool,
    buffer: FrameBuffer,
    /// Discarded frames to overwrite before the next write.
    remains: Option<Remains>,
    /// Trimmed segments not yet recycled or removed, because the disk was full.
    released: VecDeque<Prepared>,
    /// Segments below this number are removed instead of recycled.
    wiped_below: u64,
    /// A segment was deleted from outside, so a recovery would fail.
    lacks_segment: bool,
    poison: Option<JournalError>,
}

#[derive(Clone, Copy, Debug)]
struct Prepared {
    number: u64,
    bytes: u64,
}

/// A block range that may contain headers of discarded frames.
#[derive(Clone, Copy, Debug)]
struct Remains {
    segment: u64,
    offset: u64,
    bytes: u64,
}

impl<D: Disk> Journal<D> {
    /// Recovers the journal on `disk`, truncating a torn tail. Returns it, ready for appends, with
    /// its contents, all of which are durable.
    pub fn open(mut disk: D, options: Options) -> Result<(Self, Recovered), JournalError> {
        Contents::read(&mut disk, Expected::Nothing)?.open(disk, options)
    }

    /// Appends `records` as one atomic frame. With `sync` they and all earlier frames are durable
    /// on return, otherwise after the next sync. An empty state is a tombstone, which discards the
    /// shard's earlier states and entries.
    ///
    /// After [`JournalError::Full`] the journal is unchanged, though a crash before the next append
    /// may bring the frame back. Exceeding [`STATE_BYTES_MAX`], [`RECORDS_MAX`],
    /// [`FRAME_BYTES_MAX`] or [`SHARDS_MAX`] panics before anything is written.
    pub fn append(&mut self, records: &[Record], sync: bool) -> Result<(), JournalError> {
        self.check()?;
        assert_within_bounds(records);
        if records.is_empty() {
            return if sync { self.sync() } else { Ok(()) };
        }
        self.ledger.assert_takes(records.iter().map(|record| record.shard));
        let bytes = self.buffer.fill(records.iter().map(Item::from));
        assert!(bytes <= FRAME_BYTES_MAX, "a frame of {bytes} bytes is too long");
        self.ensure_space(bytes as u64, RESERVE_BYTES)?;
        self.write_frame(sync)?;
        (self.marked, self.significant) = (false, self.sequence);
        let (segment, start) = (self.current_number(), self.tail - bytes as u64);
        for item in records.iter().map(Item::from) {
            self.ledger.note(&item);
            self.extents.note(&item, segment, start..self.tail);
            if let Item::State { shard, state: [] } = item {
                self.retain(shard, None);
            }
        }
        Ok(())
    }

    /// Makes everything appended so far durable.
    pub fn sync(&mut self) -> Result<(), JournalError> {
        self.check()?;
        if self.synced < self.sequence {
            let number = self.current_number();
            let done = self.disk.sync(number);
            self.io("syncing", number, done)?;
            self.synced = self.sequence;
        }
        Ok(())
    }

    /// Syncs, and writes an empty frame if needed, so that recovery can distinguish corruption of
    /// earlier frames from a torn tail. Call it when the node goes idle or shuts down. On a full
    /// disk the frame may be deferred to the next call.
    pub fn mark(&mut self) -> Result<(), JournalError> {
        self.sync()?;
        if !self.marked && self.sequence > 0 {
            unless_full(self.write_mark())?;
        }
        self.update_root()
    }

    fn write_mark(&mut self) -> Result<(), JournalError> {
        self.buffer.fill(std::iter::empty());
        self.ensure_space(BLOCK_BYTES as u64, BLOCK_BYTES as u64)?;
        // A new segment's start frame also serves as a mark.
        if !self.marked {
            self.write_frame(true)?;
            self.marked = true;
        }
        Ok(())
    }

    /// Releases the oldest segments whose entries are all at or below `durable(shard)`, the store's
    /// durable index. Returns the bytes freed or recycled. On a full disk some segments may be
    /// deferred to the next call.
    pub fn trim(&mut self, durable: &dyn Fn(ShardId) -> Index) -> Result<u64, JournalError> {
        self.check()?;
        let free = self.ledger.learn(durable);
        if free > 0 && unless_full(self.release(free))?.is_none() {
            return Ok(0);
        }
        self.update_root()?;
        self.free_released()
    }

    /// Records the durable indexes of tables that are ahead of their entries, as after a snapshot or
    /// a restore, or that were discarded. On a full disk the next trim or segment records them.
    pub fn require_tables(
        &mut self,
        durable: impl IntoIterator<Item = (ShardId, Index)>,
    ) -> Result<(), JournalError> {
        self.check()?;
        let changed = durable.into_iter().filter(|it| self.ledger.misjudges(it.0, it.1));
        let items: Vec<_> = changed.map(|(shard, index)| Item::Trimmed { shard, index }).collect();
        if items.is_empty() {
            return Ok(());
        }
        items.iter().for_each(|item| self.ledger.note(item));
        let bytes = self.buffer.fill(items.iter().copied());
        let done = self.ensure_space(bytes as u64, RESERVE_BYTES);
        unless_full(done.and_then(|()| self.write_frame(true))).map(drop)
    }

    /// Whether the journal has a state of `shard`.
    pub fn has_state(&self, shard: ShardId) -> bool {
        self.ledger.has_state(shard)
    }

    /// Recycles or removes the trimmed segments that are not retained, and returns their size.
    fn free_released(&mut self) -> Result<u64, JournalError> {
        self.release_excess();
        let mut freed_bytes = 0;
        while let Some(&segment) = self.released.front() {
            if unless_full(self.recycle(segment))?.is_none() {
                break;
            }
            self.released.pop_front();
            freed_bytes += segment.bytes;
        }
        Ok(freed_bytes)
    }

    /// Releases the `count` oldest segments. The new oldest segment and the tables' indexes are
    /// recorded first, so that recovery can detect a missing segment or table.
    fn release(&mut self, count: usize) -> Result<(), JournalError> {
        let required = self.ledger.required();
        let bytes = self.buffer.fill(required.map(|(shard, index)| Item::Trimmed { shard, index }));
        if unless_full(self.ensure_space(bytes as u64, 0))?.is_none() {
            // Only one block is reserved. The next start frame has the indexes too.
            self.buffer.fill(std::iter::empty());
            self.ensure_space(BLOCK_BYTES as u64, 0)?;
        }
        self.write_frame_naming_oldest(true, self.ledger.oldest_after(count))?;
        self.marked = true;
        for _ in 0..count {
            let segment = self.ledger.release();
            self.retire(Prepared { number: segment.number, bytes: segment.bytes });
        }
        Ok(())
    }

    /// Returns the shards that pinned the oldest segment at the last trim; flushing them frees
    /// space. Empty if a trim would leave a single segment.
    pub fn oldest(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.ledger.pins()
    }

    /// Returns the size of the segments that a recovery would read.
    pub fn bytes(&self) -> u64 {
        self.ledger.bytes()
    }

    /// Returns the bytes that trimming can free: all segments but the current one.
    pub fn trimmable_bytes(&self) -> u64 {
        self.bytes() - self.ledger.current().map_or(0, |current| current.bytes)
    }

    /// Returns the space available for appends, for admission control.
    pub fn room(&self) -> Result<Room, JournalError> {
        self.check()?;
        let current = self.ledger.current().map_or(0, |current| current.bytes);
        let in_current = current.saturating_sub(self.tail + RESERVE_BYTES);
        // The start frame of a prepared segment takes at least a block.
        let overhead = RESERVE_BYTES + BLOCK_BYTES as u64;
        let prepared: u64 = self.prepared.iter().map(|p| p.bytes.saturating_sub(overhead)).sum();
        let disk_free_bytes = match self.disk.free_bytes() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            _ if self.lacks_segment => return Ok(Room { prepared_bytes: 0, disk_free_bytes: 0 }),
            free => free.map_err(|e| self.error("checking the free space of", 0, e))?,
        };
        Ok(Room { prepared_bytes: in_current + prepared, disk_free_bytes })
    }

    /// Creates the next segment in advance. Returns false if the disk is full. Zero-filling is
    /// slow, so an append does it only if no segment is ready.
    pub fn prepare(&mut self) -> Result<bool, JournalError> {
        self.check()?;
        if !self.prepared.is_empty() {
            return Ok(true);
        }
        match self.create(self.options.segment_bytes) {
            Err(JournalError::Full { .. }) => Ok(false),
            done => done.map(|()| true),
        }
    }

    /// Limits the spare segments to `max` and removes the excess. Returns the bytes freed.
    pub fn keep_prepared(&mut self, max: usize) -> Result<u64, JournalError> {
        self.check()?;
        self.options.prepared_max = max;
        let mut freed_bytes = 0;
        while self.prepared.len() > max {
            let Prepared { number, bytes } = self.prepared[self.prepared.len() - 1];
            let done = self.disk.remove(number);
            if unless_full(self.io_unless_full("removing", number, 0, done))?.is_none() {
                break;
            }
            self.prepared.pop_back();
            self.remains.take_if(|remains| remains.segment == number);
            freed_bytes += bytes;
        }
        Ok(freed_bytes)
    }

    /// True when more than half of the current segment is used and none is prepared: the
    /// time to call [`Journal::prepare`].
    pub fn wants_prepare(&self) -> bool {
        let current = self.ledger.current().map_or(0, |current| current.bytes);
        self.prepared.is_empty() && self.tail * 2 >= current
    }

    /// Returns the underlying disk for inspection.
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// Returns the underlying disk, for tests and the simulator.
    pub fn disk_mut(&mut self) -> &mut D {
        &mut self.disk
    }

    /// Returns the disk without writing anything.
    pub fn into_disk(self) -> D {
        self.disk
    }

    fn check(&self) -> Result<(), JournalError> {
        self.poison.clone().map_or(Ok(()), Err)
    }

    fn current_number(&self) -> u64 {
        self.ledger.current().expect("frames are written to a segment").number
    }

    fn next_number(&self) -> u64 {
        self.ledger.current().map_or(self.first_segment, |current| current.number + 1)
    }

    /// Switches to the next segment if `bytes` and `reserve` do not fit the current one. Must
    /// precede every write.
    fn ensure_space(&mut self, bytes: u64, reserve: u64) -> Result<(), JournalError> {
        assert!(!self.root.as_ref().is_some_and(|root| root.is_closed), "the journal is closed");
        self.overwrite_remains()?;
        if self.ledger.current().is_some_and(|now| self.tail + bytes + reserve <= now.bytes) {
            return Ok(());
        }
        self.switch_segment(bytes)
    }

    /// Begins the next segment, with space for a frame of `bytes`.
    fn switch_segment(&mut self, bytes: u64) -> Result<(), JournalError> {
        let mut start = FrameBuffer::default();
        let start_bytes = start.fill(self.ledger.start_items());
        assert!(start_bytes <= FRAME_BYTES_MAX, "a start frame of {start_bytes} bytes is too long");
        let needed_bytes = start_bytes as u64 + bytes + RESERVE_BYTES;
        if self.prepared.front().is_none_or(|next| next.bytes < needed_bytes) {
            self.create(self.options.segment_bytes.max(needed_bytes))?;
        }
        self.begin_segment(&mut start)
    }

    /// Creates the segment after the current one, replacing a prepared one.
    fn create(&mut self, bytes: u64) -> Result<(), JournalError> {
        let number = self.next_number();
        let done = self.disk.create(number, bytes);
        self.io_unless_full("preparing", number, bytes, done)?;
        self.prepared.pop_front();
        self.prepared.push_front(Prepared { number, bytes });
        Ok(())
    }

    fn begin_segment(&mut self, start: &mut FrameBuffer) -> Result<(), JournalError> {
        self.sync()?;
        let next = *self.prepared.front().expect("made by the caller");
        let header = Header {
            journal: self.id,
            segment: next.number,
            segment_bytes: next.bytes,
            sequence: self.sequence + 1,
            mark: self.synced,
            oldest: self.ledger.oldest().unwrap_or(next.number),
            kind: Kind::Start,
        };
        let frame = start.finish(&header);
        let bytes = frame.len() as u64;
        let done = self.disk.write(next.number, 0, frame, true);
        self.wrote("starting", next.number, 0, bytes, done)?;
        self.prepared.pop_front();
        self.tail = bytes;
        self.sequence += 1;
        (self.synced, self.significant) = (self.sequence, self.sequence);
        self.marked = true;
        self.ledger.begin(next.number, next.bytes);
        self.sync_root()
    }

    fn write_frame(&mut self, sync: bool) -> Result<(), JournalError> {
        let oldest = self.ledger.oldest().expect("frames are written to a segment");
        self.write_frame_naming_oldest(sync, oldest)
    }

    /// Writes the buffered frame at the tail. The caller has checked that it fits.
    fn write_frame_naming_oldest(&mut self, sync: bool, oldest: u64) -> Result<(), JournalError> {
        let current = self.ledger.current().expect("frames are written to a segment");
        let segment = current.number;
        let header = Header {
            journal: self.id,
            segment,
            segment_bytes: current.bytes,
            sequence: self.sequence + 1,
            mark: self.synced,
            oldest,
            kind: Kind::Records,
        };
        let frame = self.buffer.finish(&header);
        // A synced write covers only its own blocks. After unsynced frames, sync the whole segment
        // instead.
        let alone = self.synced == self.sequence;
        let bytes = frame.len() as u64;
        let done = self.disk.write(segment, self.tail, frame, sync && alone);
        self.buffer.release();
        self.wrote("writing", segment, self.tail, bytes, done)?;
        self.tail += bytes;
        self.sequence += 1;
        if sync && alone {
            self.synced = self.sequence;
        }
        if sync { self.sync() } else { Ok(()) }
    }

    /// Handles the result of writing a frame at this position.
    fn wrote(
        &mut self,
        op: &'static str,
        segment: u64,
        offset: u64,
        bytes: u64,
        done: io::Result<()>,
    ) -> Result<(), JournalError> {
        let done = self.io_unless_full(op, segment, bytes, done);
        if matches!(done, Err(JournalError::Full { .. })) {
            // Overwriting the first block is enough: no payload can pass for a header.
            self.remains = Some(Remains { segment, offset, bytes: BLOCK_BYTES as u64 });
        }
        done
    }

    /// Zeroes discarded frames, so that recovery never finds them.
    fn overwrite_remains(&mut self) -> Result<(), JournalError> {
        let Some(Remains { segment, offset, bytes }) = self.remains else { return Ok(()) };
        let zeros = vec![0; ZEROS_BYTES.min(bytes as usize)];
        let mut done = 0;
        while done < bytes {
            let len = (bytes - done).min(ZEROS_BYTES as u64);
            let wrote = self.disk.write(segment, offset + done, &zeros[..len as usize], false);
            self.io_unless_full("truncating the tail of", segment, bytes, wrote)?;
            done += len;
        }
        let synced = self.disk.sync(segment);
        self.io("syncing", segment, synced)?;
        self.remains = None;
        Ok(())
    }

    /// Makes a segment ready for new frames, or removes it.
    fn recycle(&mut self, segment: Prepared) -> Result<(), JournalError> {
        let Prepared { number, bytes } = segment;
        let fits = bytes == self.options.segment_bytes;
        if fits && self.may_recycle(number) && self.prepared.len() < self.options.prepared_max {
            let to = self.next_number() + self.prepared.len() as u64;
            let done = self.disk.recycle(number, to);
            self.io_unless_full("recycling", number, 0, done)?;
            self.prepared.push_back(Prepared { number: to, bytes });
            return Ok(());
        }
        let done = self.disk.remove(number);
        self.io_unless_full("removing", number, 0, done)
    }

    /// Like [`Journal::io`], but a full disk does not poison the journal.
    fn io_unless_full(
        &mut self,
        op: &'static str,
        number: u64,
        needed_bytes: u64,
        done: io::Result<()>,
    ) -> Result<(), JournalError> {
        self.io_at(op, |disk| disk.path(number), Some(needed_bytes), done)
    }

    /// Poisons the journal if the operation failed.
    fn io(
        &mut self,
        op: &'static str,
        number: u64,
        done: io::Result<()>,
    ) -> Result<(), JournalError> {
        self.io_at(op, |disk| disk.path(number), None, done)
    }

    /// Handles the result of an operation on a file. With `needed_bytes` it may be retried on a full
    /// disk.
    fn io_at(
        &mut self,
        op: &'static str,
        path: impl FnOnce(&D) -> PathBuf,
        needed_bytes: Option<u64>,
        done: io::Result<()>,
    ) -> Result<(), JournalError> {
        done.map_err(|error| match needed_bytes.filter(|_| is_full(&error)) {
            Some(needed_bytes) => JournalError::Full { needed_bytes },
            None => {
                let (path, source) = (path(&self.disk), Arc::new(error));
                self.poison.insert(JournalError::Io { op, path, source }).clone()
            }
        })
    }

    fn error(&self, op: &'static str, number: u64, source: io::Error) -> JournalError {
        JournalError::Io { op, path: self.disk.path(number), source: Arc::new(source) }
    }
}

impl Journal<FileDisk> {
    /// Returns a segment that was deleted from outside, once. From then on the disk counts as full.
    pub fn find_deleted(&mut self) -> Option<std::path::PathBuf> {
        let mut paths = self.ledger.numbers().map(|number| self.disk.path(number));
        let deleted =
            paths.find(|it| !self.lacks_segment && it.try_exists().is_ok_and(|exists| !exists))?;
        self.lacks_segment = true;
        Some(deleted)
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Maps a full disk to `Ok(None)`.
fn unless_full<T>(done: Result<T, JournalError>) -> Result<Option<T>, JournalError> {
    match done {
        Err(JournalError::Full { .. }) => Ok(None),
        done => done.map(Some),
    }
}

fn assert_within_bounds(records: &[Record]) {
    assert!(records.len() <= RECORDS_MAX, "an append of {} records is too long", records.len());
    for record in records {
        if let Body::State(state) = &record.body {
            let (shard, len) = (record.shard, state.len());
            assert!(len <= STATE_BYTES_MAX, "the state of shard {shard} has {len} bytes");
        }
    }
}
