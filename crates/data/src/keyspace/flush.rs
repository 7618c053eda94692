//! Table records and flushing.
//!
//! ```text
//! table key                                    value
//! place u64 BE │ 0 │ key                       kind u8 │ flags u8 (1 raw, 2 expires) │ version u64
//!                                              │ [expiry u64] │ string value
//!                                              … or for a collection
//!                                              │ encoding u8 │ generation u64 │ aux
//! place u64 BE │ 1 │ generation u64 BE │ sub   val
//! 0x80                                         the requests executed (`keyspace/requests.rs`)
//! 0x81                                         transactions over several shards (`keyspace/prepared.rs`)
//! 0x82                                         migration state (`keyspace/slot_ownership.rs`)
//! 0x83 to 0x87                                 CRDT state (`eventual.rs`)
//! 0x90                                         node metadata (`keyspace/metadata.rs`)
//! 0x91                                         lengths of big collections (`keyspace/summary.rs`)
//! 0x92                                         empty: the key count may be too high (`keyspace/recount.rs`)
//! ```
//!
//! Place hashes are below 2^63, so keys that start with 0x80 and more are free: 0xff is the table's
//! own.

use super::lazy_sort::LazySort;
use super::listing::Head;
use super::{summary, version_index};
use crate::eventual::Eventual;
use crate::keyspace::index::Index as KeyIndex;
use crate::table::Splice;
use crate::types::unmergeable::Unmergeable;
use crate::value::blocks::Blocks;

use crate::keyspace::Keyspace;
use crate::keyspace::slot_ownership::SlotOwnership;

use crate::table::{Checkpoint, Flush, KeyRange, KeyRanges, Patch, Run, TableError, TableOp};
use crate::value::WARM_MAX;
use crate::value::entry::{Coll, Cycle, EXPIRES, Entry, Kind, RAW, STORED, TOMB};
use crate::value::sorted::{Sorted, Sub};
use quorate_base::codec::Reader;
use quorate_base::{Index, Millis, Term};
use std::sync::Arc;

pub(crate) const RECORD: u8 = 0;
pub(crate) const ELEMENT: u8 = 1;

/// Table key of the executed requests.
pub const REQUESTS_KEY: &[u8] = &[0x80];

/// Table key of the distributed transactions in progress.
pub const TRANSACTIONS_KEY: &[u8] = &[0x81];

/// Table key of the migration state.
pub(crate) const OWNERSHIP_KEY: &[u8] = &[0x82];

/// Table key of an eventual replica's version vector and roster.
pub const EVENTUAL_KEY: &[u8] = &[0x83];

/// Prefixes of an eventual replica's backlog and histories.
pub(crate) const BACKLOG_PREFIX: &[u8] = &[0x84];
pub(crate) const HISTORY_PREFIX: &[u8] = &[0x85];

/// Table key of an eventual replica's conflicts.
pub(crate) const CONFLICTS_KEY: &[u8] = &[0x86];

/// The prefix of the timestamps that it keeps while another replica is retired.
pub(crate) const TIMESTAMPS_PREFIX: &[u8] = &[0x87];

/// Table key of the node's metadata.
pub(crate) const METADATA_KEY: &[u8] = &[0x90];

/// Table key of the mark that the number of keys may be too high.
pub(super) const RECOUNT_KEY: &[u8] = &[0x92];

/// Collections with more elements are flushed incrementally.
const WHOLE_MAX: usize = 128;

/// Longer strings stay out of the packed buffer, where they would be copied whenever it grows.
const PACKED_BYTES_MAX: usize = 4 << 10;

/// The packed buffer is handed on at this size, since growing it further would copy more.
const RUN_BYTES: usize = if cfg!(test) { 100 } else { 56 << 10 };

/// The tombstones that the end of a flush drops.
/// At the bound: the others follow in the background.
const DROPPED_TOMBS_MAX: usize = 500;

/// Sorting this many places costs about as much as writing one entry.
const SORTED_PER_ENTRY: usize = 64;

/// Builds a flush incrementally.
///
/// An entry that is still due is captured just before it changes ([`FlushBuilder::capture`]), so the
/// flush is a snapshot of the shard at its start. Big collections are written in steps; an element
/// that is about to change is captured with its neighbours ([`FlushBuilder::capture_near`]).
#[derive(Debug)]
pub(crate) struct FlushBuilder {
    /// Places of the entries that were dirty at the start. Their order keeps index accesses local.
    places: LazySort,
    /// The entries of the flush, if the shard has been cleared since.
    detached: Option<KeyIndex>,
    /// Big collections with unwritten elements.
    begun: Vec<(u64, Box<[u8]>)>,
    /// Removed elements, with the table key prefix of their collection.
    removed: Vec<(Vec<u8>, Vec<Sub>)>,
    ops: Vec<TableOp>,
    /// Tombstones and records of short strings in place order, and the last place among them.
    packed: Run,
    packed_until: Option<u64>,
    /// Scratch buffer.
    record: Vec<u8>,
    /// Tombstones to drop once the flush is durable.
    tombs: Vec<u64>,
    mark: Checkpoint,
    clear: bool,
    durable: bool,
    has_summaries: bool,
    patch: Option<Box<Patch>>,
}

impl FlushBuilder {
    fn new(places: LazySort, ops: Vec<TableOp>, mark: Checkpoint) -> Self {
        Self {
            places,
            detached: None,
            begun: Vec::new(),
            removed: Vec::new(),
            ops,
            packed: Run::new(Vec::new()),
            packed_until: None,
            record: Vec::new(),
            tombs: Vec::new(),
            mark,
            clear: false,
            durable: false,
            has_summaries: false,
            patch: None,
        }
    }

    pub(super) fn add_patch(&mut self, patch: Patch) {
        self.patch = Some(Box::new(patch));
    }

    /// Returns the changes of elements so far.
    pub(super) fn runs(&self) -> impl Iterator<Item = &Arc<Run>> {
        let runs = self
            .ops
            .iter()
            .filter_map(|op| if let TableOp::Run(run) = op { Some(run) } else { None });
        runs.filter(|run| split_key(run.first()).is_some_and(|it| it.1 == ELEMENT))
    }

    /// Returns the removals from one collection that are not among those yet.
    pub(super) fn removals(&self, prefix: &[u8]) -> impl Iterator<Item = &Sub> {
        self.removed.iter().filter(move |it| it.0 == prefix).flat_map(|it| &it.1)
    }

    /// Writes `entry` if it is still due, except for the elements of a big collection.
    #[inline]
    pub(crate) fn capture(&mut self, cycle: Cycle, place: u64, entry: &mut Entry) {
        let flags = entry.flags();
        if flags & cycle.due() == 0 {
            return;
        }
        entry.set_flags(flags & !cycle.due() | STORED);
        if flags & TOMB != 0 {
            if !self.clear && self.may_pack(place) {
                self.pack(place, entry);
            } else if !self.clear {
                self.ops.push(TableOp::Delete(record_key(place, entry.key())));
            }
            self.tombs.push(place);
        } else {
            self.write(cycle, place, entry);
        }
    }

    /// Writes `entry` and all of its elements that are still due.
    pub(crate) fn capture_whole(&mut self, cycle: Cycle, place: u64, entry: &mut Entry) {
        self.capture(cycle, place, entry);
        if let Entry::Coll(coll) = entry {
            self.write_elements(cycle, place, coll, &mut { usize::MAX });
        }
    }

    /// Writes the due elements that a change of `sub` could touch.
    #[inline]
    pub(crate) fn capture_near(&mut self, cycle: Cycle, place: u64, coll: &mut Coll, sub: &[u8]) {
        let mut run = None;
        let prefix = || Run::new(element_key(place, coll.generation, b""));
        coll.elements.take_near(sub, cycle.due(), |sub, val| {
            run.get_or_insert_with(prefix).put(sub, val);
        });
        self.ops.extend(run.map(|run| TableOp::Run(run.into())));
    }

    fn write(&mut self, cycle: Cycle, place: u64, entry: &mut Entry) {
        if let Some(body_bytes) = entry.blocks().map(Blocks::len) {
            let (mut header, has_expiry) = (Vec::new(), entry.expiry().is_some());
            put_head(&mut header, entry);
            let (had_expiry, parts) = entry.edit_blocks(|it| it.take_changed(has_expiry));
            let splice =
                Splice { old_header_bytes: header_bytes(had_expiry), header, body_bytes, parts };
            return self
                .ops
                .push(TableOp::Splice(record_key(place, entry.key()), Box::new(splice)));
        } else if entry.coll().is_none()
            && entry.bytes() <= PACKED_BYTES_MAX
            && self.may_pack(place)
        {
            return self.pack(place, entry);
        }
        let key = record_key(place, entry.key());
        let mut value = Vec::new();
        put_head(&mut value, entry);
        match entry {
            Entry::Flat(_) => value.extend_from_slice(entry.value().expect("no tombstone here")),
            Entry::Coll(coll) => {
                put_collection(&mut value, coll);
                let removed = coll.take_removed();
                if self.has_summaries {
                    self.ops.extend(summary::write(place, coll, removed.len()));
                }
                if !removed.is_empty() {
                    self.removed.push((element_key(place, coll.generation, b""), removed));
                }
                if coll.len() > WHOLE_MAX {
                    self.begun.push((place, coll.key.clone()));
                } else {
                    self.write_elements(cycle, place, coll, &mut { usize::MAX });
                }
            }
        }
        self.ops.push(TableOp::Put(key, value));
    }

    fn may_pack(&self, place: u64) -> bool {
        self.places.sorted().first() == Some(&place) && self.packed_until < Some(place)
    }

    /// Writes a string or tombstone without an allocation of its own, which another thread would have to
    /// free.
    fn pack(&mut self, place: u64, entry: &Entry) {
        if self.packed.packed_bytes() >= RUN_BYTES {
            let next = Run::with_capacity(RUN_BYTES + 2 * PACKED_BYTES_MAX);
            self.ops.push(TableOp::Run(std::mem::replace(&mut self.packed, next).into()));
        }
        self.packed_until = Some(place);
        self.record.clear();
        put_record_key(&mut self.record, place, entry.key());
        if entry.is_tomb() {
            return self.packed.delete(&self.record);
        }
        let key_len = self.record.len();
        put_head(&mut self.record, entry);
        self.record.extend_from_slice(entry.value().expect("a dirty string is loaded"));
        let (key, value) = self.record.split_at(key_len);
        self.packed.put(key, value);
    }

    /// Writes about `limit` due elements and subtracts them from `limit`. Returns true if none
    /// remain.
    fn write_elements(
        &mut self,
        cycle: Cycle,
        place: u64,
        coll: &mut Coll,
        limit: &mut usize,
    ) -> bool {
        let mut run = Run::new(element_key(place, coll.generation, b""));
        let is_all = coll.elements.take_changed(cycle.due(), limit, |sub, val| run.put(sub, val));
        if !run.is_empty() {
            self.ops.push(TableOp::Run(run.into()));
        }
        is_all
    }

    /// Writes about `limit` more elements of an unfinished collection.
    fn resume_collection(&mut self, cycle: Cycle, index: &mut KeyIndex, limit: &mut usize) {
        let Some((place, key)) = self.begun.pop() else { return };
        // A deleted collection was captured in full, and its successor has nothing due.
        if let Some(Entry::Coll(coll)) = index.get_mut(place, &key)
            && !self.write_elements(cycle, place, coll, limit)
        {
            self.begun.push((place, key));
        }
    }

    /// Writes about `limit` element removals and subtracts them from `limit`.
    fn remove_some(&mut self, limit: &mut usize) {
        let Some((prefix, mut removed)) = self.removed.pop() else { return };
        let mut some = removed.split_off(removed.len().saturating_sub(*limit));
        *limit -= some.len();
        some.sort_unstable();
        some.dedup();
        let mut run = Run::new(prefix.clone());
        some.iter().for_each(|sub| run.delete(sub));
        self.ops.push(TableOp::Run(run.into()));
        if !removed.is_empty() {
            self.removed.push((prefix, removed));
        }
    }

    /// Writes about `limit` entries, elements and removals; true if nothing is left.
    fn write_some(&mut self, cycle: Cycle, index: &mut KeyIndex, mut limit: usize) -> bool {
        let mut written: usize = 0;
        loop {
            if self.places.is_empty() && self.begun.is_empty() && self.removed.is_empty() {
                return true;
            } else if limit == 0 {
                return false;
            } else if !self.begun.is_empty() {
                self.resume_collection(cycle, index, &mut limit);
            } else if !self.removed.is_empty() {
                self.remove_some(&mut limit);
            } else if self.places.sorted().is_empty() {
                limit = limit.saturating_sub(self.places.sort_some() / SORTED_PER_ENTRY);
            } else {
                let places = self.places.sorted();
                if written.is_multiple_of(WARM_MAX) {
                    index.warm(&places[..places.len().min(WARM_MAX)]);
                }
                let place = places[0];
                index.at_place_mut(place).for_each(|entry| self.capture(cycle, place, entry));
                self.places.advance();
                written += 1;
                limit -= 1;
            }
        }
    }
}

impl Keyspace {
    /// About how many bytes the next flush would write.
    pub fn dirty_bytes(&self) -> usize {
        self.dirty_bytes + self.eventual().map_or(0, Eventual::unstored_bytes)
    }

    /// About how many bytes the running flush and the next one write.
    pub fn unflushed_bytes(&self) -> usize {
        self.dirty_bytes() + if self.is_flushing() { self.flushing_bytes } else { 0 }
    }

    /// Returns how many bytes have become dirty since the last call.
    #[inline]
    pub fn take_dirtied_bytes(&mut self) -> usize {
        self.dirty_bytes
            .saturating_sub(std::mem::replace(&mut self.reported_dirty_bytes, self.dirty_bytes))
    }

    /// Flushes no summaries, so that the table does not depend on the release or on what was loaded.
    #[must_use]
    pub fn without_summaries(self) -> Self {
        Self { has_summaries: false, ..self }
    }

    /// Whether a flush would let the table reclaim much space.
    pub fn has_deleted_much(&self) -> bool {
        let is_emptied = self.keys == 0 && self.deleted_bytes > 0;
        let bytes = if is_emptied { self.table.bytes() as usize } else { 0 };
        self.cleared || self.deleted_bytes.max(bytes) >= super::MUCH_DELETED_BYTES
    }

    /// How much of the log the table contains.
    pub fn durable(&self) -> Checkpoint {
        self.durable
    }

    /// True between [`Keyspace::begin_flush`] and [`Keyspace::flushed`].
    pub fn is_flushing(&self) -> bool {
        self.flushing.is_some()
    }

    /// Whether the shard is empty while the table still has keys or tombstones. The next flush then
    /// clears the table, which needs no free space.
    pub fn is_emptied(&self) -> bool {
        self.keys == 0 && (self.durable.keys > 0 || self.is_table_used())
    }

    /// Whether the table has any key data.
    fn is_table_used(&self) -> bool {
        let mut has_some = false;
        let read = self.table.read(|table| {
            table.scan_heads(&[], Some(REQUESTS_KEY), &mut |_, _| {
                has_some = true;
                false
            })
        });
        // An unreadable table is cleared too.
        read.is_err() || has_some
    }

    /// Begins a flush of everything that changed since the last one was begun. `applied` and
    /// `term` are of the last entry whose effects memory holds. Only one flush runs at a time.
    pub fn begin_flush(&mut self, applied: Index, term: Term) {
        self.begin_flush_with(applied, term, Vec::new());
    }

    /// Begins a flush with `ops`, which may delete the shard's own records.
    pub(super) fn begin_flush_with(&mut self, applied: Index, term: Term, mut ops: Vec<TableOp>) {
        assert!(self.flushing.is_none(), "shard {} is being flushed already", self.shard);
        assert!(!self.must_reopen, "shard {} has abandoned a flush or a batch", self.shard);
        assert!(self.skipped().is_empty(), "shard {} has skipped a part of its log", self.shard);
        self.sample.note_changed(self.dirty.len());
        let places = LazySort::new(std::mem::take(&mut self.dirty));
        let mut clear = self.is_emptied() | std::mem::take(&mut self.cleared);
        let (durable, lacks_records) = (!ops.is_empty(), clear || !ops.is_empty());
        self.table.retain_copies(|copy| !clear && !self.dead.contains(copy));
        self.table.begin_flush();
        for (place, generation) in self.dead.drain(..).filter(|_| !clear) {
            ops.push(TableOp::DeletePrefix(element_key(place, generation, b"")));
            let summary = summary::key(place, generation);
            if self.has_summaries && self.table.may_contain(&summary) {
                ops.push(TableOp::Delete(summary));
            }
        }
        self.cycle.swap();
        self.patches.clear();
        (self.flushing_bytes, self.reported_dirty_bytes) = (self.dirty_bytes(), 0);
        (self.dirty_bytes, self.deleted_bytes) = (0, 0);
        self.flushing = Some(Vec::new());
        let mark = Checkpoint { applied, term, keys: self.keys };
        if let Some(record) = self.requests.record(lacks_records) {
            ops.push(TableOp::Put(REQUESTS_KEY.to_vec(), record));
        }
        if let Some(record) = self.transactions.record(lacks_records) {
            ops.push(TableOp::Put(TRANSACTIONS_KEY.to_vec(), record));
        }
        if std::mem::take(&mut self.ownership_changed)
            || lacks_records && self.ownership != SlotOwnership::default()
        {
            ops.push(TableOp::Put(OWNERSHIP_KEY.to_vec(), self.ownership.encode()));
        }
        ops.extend(self.flush_metadata(lacks_records));
        ops.extend(self.recount.begin_flush(lacks_records));
        self.flush_vacated(&mut ops);
        if let Some(unread) = self.flush_eventual(clear, lacks_records, &mut ops) {
            let mut others = KeyRanges::from_iter([KeyRange::all()]);
            others.remove(&unread);
            ops.splice(..0, others.iter().map(TableOp::DeleteRange));
            clear = false;
        }
        let builder = FlushBuilder::new(places, ops, mark);
        let has_summaries = self.has_summaries;
        self.flush_builder = Some(FlushBuilder { clear, durable, has_summaries, ..builder });
    }

    /// Begins a flush that writes `patch` and nothing from memory. The keyspace must be reopened afterwards.
    pub fn begin_flush_of(&mut self, patch: Patch) {
        assert!(self.flushing.is_none(), "shard {} is being flushed already", self.shard);
        assert_eq!(patch.mark.applied, self.durable.applied, "the patch is of another checkpoint");
        let mut builder = FlushBuilder::new(LazySort::new(Vec::new()), Vec::new(), patch.mark);
        builder.add_patch(patch);
        (self.flush_builder, self.flushing) = (Some(builder), Some(Vec::new()));
        self.must_reopen = true;
    }

    /// Adds about `limit` entries and elements to the flush being built. Returns it once complete:
    /// the state as of [`Keyspace::begin_flush`], as one atomic change of the table.
    pub fn build_flush(&mut self, mut limit: usize) -> Option<Flush> {
        // Otherwise a shard that is flushed without a pause would pile them up.
        self.drop_flushed_tombs(&mut limit);
        let builder = self.flush_builder.as_mut().filter(|_| self.flushed_tombs.is_empty())?;
        let mut detached = builder.detached.take();
        if !builder.write_some(self.cycle, detached.as_mut().unwrap_or(&mut self.index), limit) {
            builder.detached = detached;
            return None;
        }
        self.flushing_runs = builder.runs().cloned().collect();
        let FlushBuilder { mut ops, packed, mut tombs, mark, clear, durable, patch, .. } =
            self.flush_builder.take()?;
        if let Some(index) = detached {
            self.garbage.add_index(index);
            tombs.clear();
        }
        if !packed.is_empty() {
            ops.push(TableOp::Run(packed.into()));
        }
        self.flushing = Some(tombs);
        let mut flush = Flush { shard: self.shard, mark, clear, durable, ops };
        if let Some(patch) = patch {
            patch.apply_to(&mut flush);
        }
        flush.ops.extend(self.table.flushing_copies().map(|it| TableOp::Copy(Box::new(it))));
        Some(flush)
    }

    /// Abandons a flush that was not submitted. The keyspace must then be dropped, because the
    /// flush's entries are no longer marked dirty.
    pub fn abort_flush(&mut self) {
        (self.flush_builder, self.flushing, self.must_reopen) = (None, None, true);
    }

    /// Whether the running flush copies large collections, and so may take long.
    pub fn is_copying(&self) -> bool {
        !self.is_building_flush() && self.table.flushing_copies().is_some()
    }

    /// Whether a flush is being built.
    pub fn is_building_flush(&self) -> bool {
        self.flush_builder.is_some()
    }

    /// Begins and completes a flush at once.
    pub fn flush_now(&mut self, applied: Index, term: Term) -> Flush {
        self.begin_flush(applied, term);
        self.build_flush(usize::MAX).expect("a flush without a limit completes")
    }

    /// Disposes of a cleared index. A flush that is being built goes on with it.
    pub(super) fn retire_index(&mut self, index: KeyIndex) {
        match &mut self.flush_builder {
            Some(FlushBuilder { detached: old @ None, .. }) => *old = Some(index),
            _ => self.garbage.add_index(index),
        }
        self.flushed_tombs.clear();
    }

    /// Records that the flush is durable at this checkpoint.
    pub fn flushed(&mut self, mark: Checkpoint) {
        assert!(self.flush_builder.is_none(), "shard {} is still building its flush", self.shard);
        self.flushed_tombs = self.flushing.take().expect("a flush is in progress");
        self.drop_flushed_tombs(&mut { DROPPED_TOMBS_MAX });
        self.durable = mark;
        self.flushing_runs = Vec::new();
        self.table.on_flushed();
        self.replay_lookups = 0;
        self.recount.on_flushed();
        self.note_backlog_flushed();
    }

    /// Like [`Keyspace::flushed`], but drops all tombstones at once, as a restart does. Nothing may
    /// have changed since the flush began.
    pub fn flushed_without_tombstones(&mut self, mark: Checkpoint) {
        self.flushed(mark);
        self.drop_flushed_tombs(&mut { usize::MAX });
        assert_eq!(self.tombs.count, 0, "shard {} has unflushed tombstones", self.shard);
    }

    /// Drops up to `limit` tombstones that the table has made unnecessary, and subtracts them from it.
    pub(super) fn drop_flushed_tombs(&mut self, limit: &mut usize) {
        let unflushed = self.cycle.dirty() | self.cycle.due();
        // A running flush removes the mark of a newer tombstone when it captures it.
        let newest = if self.is_flushing() { self.durable.applied } else { Index::MAX };
        let is_flushed = |it: &&mut Entry| {
            it.flags() & (TOMB | unflushed) == TOMB && version_index(it.version()) <= newest
        };
        while *limit > 0
            && let Some(place) = self.flushed_tombs.pop()
        {
            *limit -= 1;
            let tombs = self.index.at_place_mut(place).filter(is_flushed);
            for key in Vec::from_iter(tombs.map(|it| Sub::from_slice(it.key()))) {
                self.remove_tomb(place, &key);
            }
        }
    }

    pub(crate) fn damaged(&self, key: &[u8]) -> TableError {
        self.fail(&format!("the record of key {:?}", String::from_utf8_lossy(key)))
    }
}

pub(crate) fn record_key(place: u64, key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(9 + key.len());
    put_record_key(&mut out, place, key);
    out
}

fn put_record_key(out: &mut Vec<u8>, place: u64, key: &[u8]) {
    out.extend_from_slice(&place.to_be_bytes());
    out.push(RECORD);
    out.extend_from_slice(key);
}

/// Writes the record header that all types share.
fn put_head(out: &mut Vec<u8>, entry: &Entry) {
    out.extend_from_slice(&[entry.kind() as u8, entry.flags() & (RAW | EXPIRES)]);
    out.extend_from_slice(&entry.version().to_le_bytes());
    if let Some(at) = entry.expiry() {
        out.extend_from_slice(&at.to_le_bytes());
    }
}

pub(super) fn header_bytes(has_expiry: bool) -> usize {
    if has_expiry { 18 } else { 10 }
}

fn put_collection(out: &mut Vec<u8>, coll: &Coll) {
    out.push(coll.encoding);
    out.extend_from_slice(&coll.generation.to_le_bytes());
    out.extend_from_slice(coll.aux());
}

/// Returns the record of a collection.
pub(crate) fn encode_collection(entry: &Entry) -> Vec<u8> {
    let mut out = Vec::new();
    put_head(&mut out, entry);
    put_collection(&mut out, entry.coll().expect("it is a collection"));
    out
}

pub(crate) fn element_key(place: u64, generation: u64, sub: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(crate::table::ELEMENT_PREFIX_BYTES + sub.len());
    out.extend_from_slice(&place.to_be_bytes());
    out.push(ELEMENT);
    out.extend_from_slice(&generation.to_be_bytes());
    out.extend_from_slice(sub);
    out
}

/// Returns the place of a table key, or of the bound of a range.
pub(crate) fn place_of(key: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    bytes.iter_mut().zip(key).for_each(|(to, from)| *to = *from);
    u64::from_be_bytes(bytes)
}

pub(crate) fn split_key(key: &[u8]) -> Option<(u64, u8, &[u8])> {
    let (place, rest) = key.split_first_chunk::<8>()?;
    let (tag, name) = rest.split_first()?;
    let place = u64::from_be_bytes(*place);
    (place >> 63 == 0).then_some((place, *tag, name))
}

/// What a listing needs of a record.
pub(crate) fn decode_head(record: &[u8]) -> Option<Head> {
    let mut reader = Reader::new(record);
    let (kind, flags, _version) = (Kind::from_tag(reader.u8()?)?, reader.u8()?, reader.u64()?);
    let expiry = if flags & EXPIRES != 0 { Some(reader.u64()?) } else { None };
    if kind == Kind::String {
        return Some(Head { kind, expiry, unmergeable: None });
    }
    let (_encoding, _generation) = (reader.u8()?, reader.u64()?);
    Some(Head { kind, expiry, unmergeable: Unmergeable::of(kind, reader.rest()) })
}

/// The expiry in a record's value.
pub(crate) fn decode_expiry(record: &[u8]) -> Option<Millis> {
    let mut reader = Reader::new(record);
    let (_kind, flags, _version) = (reader.u8()?, reader.u8()?, reader.u64()?);
    if flags & EXPIRES != 0 { reader.u64() } else { None }
}

/// Decodes the start of a record of `len` bytes, without a string's value.
pub(super) fn decode_stored(key: &[u8], start: &[u8], len: usize) -> Option<Entry> {
    let entry = decode_record(key, start)?;
    Some(match entry.value() {
        Some(value @ [_, ..]) => entry.head(value.len() + len - start.len()),
        _ => entry,
    })
}

pub(crate) fn decode_record(key: &[u8], record: &[u8]) -> Option<Entry> {
    let mut reader = Reader::new(record);
    let (kind, flags) = (Kind::from_tag(reader.u8()?)?, reader.u8()?);
    let version = reader.u64()?;
    let expiry: Option<Millis> = if flags & EXPIRES != 0 { Some(reader.u64()?) } else { None };
    if kind == Kind::String {
        return Some(Entry::string(key, reader.rest(), version, expiry, flags & RAW != 0, 0));
    }
    let (encoding, generation) = (reader.u8()?, reader.u64()?);
    let mut coll = Box::new(Coll {
        key: key.into(),
        kind,
        flags: flags & EXPIRES,
        encoding,
        accessed: 0,
        version,
        generation,
        expiry: expiry.unwrap_or(0),
        elements: Sorted::default(),
        extra: None,
        rest: Some(Box::default()),
    });
    coll.place_aux(reader.rest());
    Some(Entry::Coll(coll))
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    #[test]
    fn what_is_dropped_is_not_read() {
        let mut h = Harness::new(1);
        h.run("SET long value");
        let flush = h.db.shard(0).flush_now(h.index - 1, 1);
        h.tables[0].apply(&flush);
        h.db.shard(0).flushed(flush.mark);
        h.check("DEL long", ":1|");
        h.tables[0].damage();
        assert!(h.db.shard(0).flush_now(h.index - 1, 1).clear);
        assert_eq!(h.db.shard(0).take_damage(), None);
    }
}
