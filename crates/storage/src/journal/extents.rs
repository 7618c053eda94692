//! Finds and reads a shard's entries in the segments, for followers that have missed them.
//!
//! The index is sparse and in memory only. A [`ReadPlan`] can be read without the journal, on any
//! thread: if a segment is reused meanwhile, the frames no longer verify.

use super::Disk;
use super::frame::{Found, Item, guess_items};
use quorate_base::codec::Reader;
use quorate_base::{Index, ShardId, Term};
use quorate_log::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// Bytes of entries in an extent or a read, unless a single entry is larger.
/// At the bound: the next extent begins.
const EXTENT_BYTES_MAX: usize = 1 << 20;

/// Bytes of frames read at once. Only a frame larger than a segment exceeds it.
/// At the bound: the follower gets a snapshot.
const READ_BYTES_MAX: u64 = 64 << 20;

/// Charged per entry, so that an extent of empty entries is bounded too.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Consecutive entries of one shard and term, and the frames of one segment that hold them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    shard: ShardId,
    term: Term,
    first: Index,
    last: Index,
    bytes: usize,
    pub(super) segment: u64,
    start: u64,
    end: u64,
}

impl Extent {
    /// Reads the entries. Returns `None` if they are gone, unreadable or corrupt.
    fn read(&self, disk: &impl Disk) -> Option<Vec<Entry>> {
        let len = Some(self.end - self.start).filter(|len| *len <= READ_BYTES_MAX)?;
        let mut frames = vec![0; len as usize];
        disk.read(self.segment, self.start, &mut frames).ok()?;
        let (mut rest, mut entries) = (&frames[..], Vec::new());
        let is_ours = |item| matches!(item, Item::Entry { shard, .. } if shard == self.shard);
        let mut next = self.first;
        while next <= self.last {
            let found = Found::parse(rest).filter(|found| found.header.segment == self.segment)?;
            let (frame, after) = rest.split_at_checked(found.padded_bytes())?;
            rest = after;
            // Other shards' frames need no checksum: an entry that corruption hides leaves a gap.
            if !guess_items(frame).any(is_ours) {
                continue;
            }
            let mut reader = Reader::new(found.body(frame)?);
            while let Some(item) = Item::take(&mut reader).filter(|_| next <= self.last) {
                if let Item::Entry { shard, term, index, payload } = item
                    && (shard, term, index) == (self.shard, self.term, next)
                {
                    entries.push(Entry { term, index, payload: Arc::new(payload.to_vec()) });
                    next += 1;
                }
            }
        }
        Some(entries)
    }
}

/// Consecutive extents that are sent together. A far follower gets one read per round trip, in which a
/// busy journal can fill several segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadPlan(Vec<Extent>);

impl ReadPlan {
    /// Reads up to the first extent that is gone, unreadable or corrupt. Returns `None` if that is the first.
    pub fn read(&self, disk: &impl Disk) -> Option<Vec<Entry>> {
        let entries = Vec::from_iter(self.0.iter().map_while(|it| it.read(disk)).flatten());
        (!entries.is_empty()).then_some(entries)
    }
}

/// Each shard's extents, ascending by index and by segment.
#[derive(Debug, Default)]
pub(super) struct Extents {
    shards: BTreeMap<ShardId, VecDeque<Extent>>,
    count: usize,
}

impl Extents {
    /// Records an item of the newest frame, which occupies the bytes `frame` of `segment`.
    #[inline]
    pub(super) fn note(&mut self, item: &Item<'_>, segment: u64, frame: Range<u64>) {
        match *item {
            Item::Entry { shard, term, index, payload } => {
                let (bytes, Range { start, end }) = (payload.len() + ENTRY_OVERHEAD_BYTES, frame);
                let (first, last) = (index, index);
                self.add(Extent { shard, term, first, last, bytes, segment, start, end });
            }
            Item::State { shard, state: [] } => {
                self.count -= self.shards.remove(&shard).map_or(0, |extents| extents.len());
            }
            Item::State { .. } | Item::Trimmed { .. } => {}
        }
    }

    fn add(&mut self, new: Extent) {
        let extents = self.shards.entry(new.shard).or_default();
        while extents.pop_back_if(|old| old.first >= new.first).is_some() {
            self.count -= 1;
        }
        if let Some(old) = extents.back_mut() {
            let follows =
                (old.segment, old.term, old.last) == (new.segment, new.term, new.first - 1);
            if follows && old.bytes + new.bytes <= EXTENT_BYTES_MAX {
                (old.last, old.end, old.bytes) = (new.last, new.end, old.bytes + new.bytes);
                return;
            }
            old.last = old.last.min(new.first - 1);
        }
        extents.push_back(new);
        self.count += 1;
    }

    /// Returns the extent that begins with the entry after `after`.
    pub(super) fn find(&self, shard: ShardId, after: Index) -> Option<Extent> {
        let extents = self.shards.get(&shard)?;
        let extent = extents.get(extents.partition_point(|extent| extent.last <= after))?;
        (extent.first <= after + 1).then_some(Extent { first: after + 1, ..*extent })
    }

    /// Plans a read of as many entries after `after` as the bounds allow.
    pub(super) fn plan(&self, shard: ShardId, after: Index) -> Option<ReadPlan> {
        let first = self.find(shard, after)?;
        let (mut bytes, mut frame_bytes) = (first.bytes, first.end - first.start);
        let extents = std::iter::successors(Some(first), |previous| {
            let next = self.find(shard, previous.last)?;
            bytes += next.bytes;
            frame_bytes += next.end - next.start;
            (bytes <= EXTENT_BYTES_MAX && frame_bytes <= READ_BYTES_MAX).then_some(next)
        });
        Some(ReadPlan(extents.collect()))
    }

    /// Forgets the extents in `segment` and before it.
    pub(super) fn forget_upto(&mut self, segment: u64) {
        self.shards.retain(|_, extents| {
            while extents.pop_front_if(|extent| extent.segment <= segment).is_some() {
                self.count -= 1;
            }
            !extents.is_empty()
        });
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }
}
