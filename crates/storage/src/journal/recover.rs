//! Journal recovery: reads the segments, distinguishes a torn tail from corruption, and returns the
//! surviving records. Nothing is modified until the whole journal has been validated.

use super::disk::Disk;
use super::error::{JournalError, Lost, Rot};
use super::extents::Extents;
use super::frame::{BLOCK_BYTES, Found, FrameBuffer, Item, Kind, VERSION};
use super::frame::{guess_items, stated_version};
use super::ledger::Ledger;
use super::retention::Retention;
use super::{Journal, Options, Prepared, Remains, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
use super::{RESERVE_BYTES, is_full, unless_full};
use quorate_base::codec::Reader;
use quorate_base::{Index, ShardId};
use quorate_log::Entry;
use quorate_log::Gap;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// The contents of a recovered journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The shards that have records, counting from each one's last tombstone.
    pub shards: BTreeMap<ShardId, RecoveredShard>,
    /// The entries beyond a shard's last one, which a write at a lower index has cut off, by index.
    /// They remain only until their segment is trimmed.
    pub cut_off: BTreeMap<ShardId, VecDeque<Entry>>,
    /// The index up to which each shard's table must contain it, since the journal does not.
    pub required: BTreeMap<ShardId, Index>,
    /// Recovery statistics.
    pub report: Report,
}

/// One shard's recovered records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredShard {
    /// The latest state; empty: none.
    pub state: Vec<u8>,
    /// The entries that were not replaced, by index. Some may already be durable in the store.
    pub entries: Vec<Entry>,
    /// What else is known, if damage has cost the shard entries.
    pub gap: Option<Gap>,
}

/// Statistics of a recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Segments read.
    pub segments: usize,
    /// Intact frames read.
    pub frames: u64,
    /// The size of those frames.
    pub bytes: u64,
    /// The recognisable size of the truncated torn tail; 0 if there was none.
    pub cut_bytes: u64,
}

/// A validated journal that is not open yet.
#[derive(Debug)]
pub(super) struct Intact {
    segments: BTreeMap<u64, u64>,
    newest: Option<Newest>,
    ledger: Ledger,
    extents: Extents,
}

/// Where a journal's next frame goes; all 0 if no segment was started.
#[derive(Default)]
pub(super) struct Position {
    pub(super) journal: u64,
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) sequence: u64,
}

/// Reads and validates the `segments` on `disk`.
pub(super) fn read<D: Disk>(
    disk: &D,
    segments: &BTreeMap<u64, u64>,
) -> Result<(Intact, Recovered), JournalError> {
    let mut reading = Reading::new(disk, segments);
    let newest = reading.read()?;
    let Reading { ledger, extents, mut recovered, .. } = reading;
    recovered.shards.retain(|_, shard| !shard.state.is_empty() || !shard.entries.is_empty());
    recovered.required = ledger.required().collect();
    if let Some(Newest { tail, .. }) = &newest {
        recovered.report.cut_bytes = (tail.torn_end - tail.end.offset) as u64;
    }
    Ok((Intact { segments: segments.clone(), newest, ledger, extents }, recovered))
}

/// Returns the size of each segment, by number.
pub(super) fn list<D: Disk>(disk: &mut D) -> Result<BTreeMap<u64, u64>, JournalError> {
    let segments = disk.list().map_err(|error| JournalError::Io {
        op: "opening the segments in",
        path: disk.path(0).with_file_name(""),
        source: Arc::new(error),
    })?;
    Ok(segments.into_iter().collect())
}

/// A segment, read through a sliding window.
pub(super) struct Segment<'a, D> {
    disk: &'a D,
    pub(super) number: u64,
    pub(super) len: usize,
    /// The id of the journal that wrote its first recognisable frame; 0: it has none.
    journal: u64,
    /// The buffered bytes and their offset.
    window: Vec<u8>,
    window_start: usize,
}

/// Where the intact frames of a segment end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct End {
    offset: usize,
    /// The next expected sequence number.
    sequence: u64,
}

/// How the newest segment ends.
#[derive(Debug)]
struct Tail {
    end: End,
    /// The oldest segment that the last frame needs.
    oldest: u64,
    /// A mark covers every frame before the last.
    marked: bool,
    /// A later header proves that the frame missing at `end` had been synced.
    proven: bool,
    /// The end of the last recognisable frame after `end`.
    torn_end: usize,
    /// The sequence of the last frame that is more than a mark.
    significant: u64,
    /// The segment is shorter than it was created.
    is_short: bool,
    /// It is short, and the frame after `end` would not fit in it.
    is_cut: bool,
}

#[derive(Debug)]
struct Newest {
    number: u64,
    journal: u64,
    tail: Tail,
}

impl<'a, D: Disk> Segment<'a, D> {
    /// Begins to read a segment of `journal`, reusing the buffer `window`.
    pub(super) fn new(
        disk: &'a D,
        (journal, number): (u64, u64),
        len: u64,
        mut window: Vec<u8>,
    ) -> Self {
        window.clear();
        Self { disk, number, len: len as usize, journal, window, window_start: 0 }
    }

    /// Whether the segment ends within the frame at `offset`, or has no room for one.
    pub(super) fn ends_at(&mut self, offset: usize) -> Result<bool, JournalError> {
        Ok(self.frame_end(offset)? > self.len)
    }

    /// Whether the device cannot read a frame that may be at `offset`.
    pub(super) fn hides_frame(&mut self, offset: usize) -> Result<bool, JournalError> {
        let frame = (self.number, offset)..(self.number, self.frame_end(offset)?);
        Ok(self.disk.bad_blocks().range(frame).next().is_some())
    }

    /// Returns the end of the frame at `offset`, or of its first block if it has no valid header.
    fn frame_end(&mut self, offset: usize) -> Result<usize, JournalError> {
        Ok(offset + self.header(offset)?.map_or(BLOCK_BYTES, |found| found.padded_bytes()))
    }

    /// Returns `len` bytes at `offset`, or fewer at the end of the segment.
    pub(super) fn bytes(&mut self, offset: usize, len: usize) -> Result<&[u8], JournalError> {
        let end = (offset + len).min(self.len);
        let window_end = self.window_start + self.window.len();
        if offset < self.window_start || end > window_end {
            // Reads are sequential, so the rest of this window starts the next.
            let left = if (self.window_start..window_end).contains(&offset) {
                self.window.copy_within(offset - self.window_start.., 0);
                window_end - offset
            } else {
                0
            };
            let wanted = len.max(WINDOW_BYTES).min(self.len - offset.min(self.len));
            self.window.resize(wanted, 0);
            self.window_start = offset;
            let from = (offset + left) as u64;
            let done = self.disk.read(self.number, from, &mut self.window[left..]);
            done.map_err(|e| io_error(self.disk, "reading", self.number, e))?;
        }
        let at = offset - self.window_start;
        Ok(&self.window[at..at.max(end - self.window_start)])
    }

    /// Returns the header at `offset`, if it was written to this segment.
    fn header(&mut self, offset: usize) -> Result<Option<Found>, JournalError> {
        let (number, journal) = (self.number, self.journal);
        Ok(Found::parse(self.bytes(offset, BLOCK_BYTES)?).filter(|found| {
            let header = &found.header;
            header.segment == number && header.journal == journal && header.sequence < u64::MAX
        }))
    }

    /// Returns the first intact header at or after `offset`.
    pub(super) fn header_from(
        &mut self,
        offset: usize,
    ) -> Result<Option<(usize, Found)>, JournalError> {
        for at in (offset..self.len).step_by(BLOCK_BYTES) {
            if let Some(found) = self.header(at)? {
                return Ok(Some((at, found)));
            }
        }
        Ok(None)
    }

    /// Returns the intact frame at `offset`. A start frame is valid only at 0, others only after
    /// it.
    pub(super) fn frame(&mut self, offset: usize) -> Result<Option<(Found, &[u8])>, JournalError> {
        let Some(found) = self.header(offset)? else { return Ok(None) };
        let in_place = (found.header.kind == Kind::Start) == (offset == 0);
        let inside = offset + found.padded_bytes() <= self.len;
        if !in_place || !inside {
            return Ok(None);
        }
        let body = found.body(self.bytes(offset, found.padded_bytes())?);
        Ok(body.map(|body| (found, body)))
    }

    /// Returns the frame at `end`, if it is intact and next in sequence.
    fn next(&mut self, end: End) -> Result<Option<(Found, &[u8])>, JournalError> {
        let frame = self.frame(end.offset)?;
        Ok(frame.filter(|(found, _)| found.header.sequence == end.sequence))
    }

    /// Examines the end of the newest segment, whose start frame is `start`.
    fn tail(&mut self, start: Found) -> Result<Tail, JournalError> {
        let mut last = start;
        let mut end = End { offset: 0, sequence: start.header.sequence };
        let (mut significant, mut records_end, mut stated_bytes) = (0, 0, 0);
        while let Some((found, _)) = self.next(end)? {
            last = found;
            end = end.after(&found);
            stated_bytes = stated_bytes.max(found.header.segment_bytes);
            if found.items > 0 || found.header.kind == Kind::Start {
                (significant, records_end) = (found.header.sequence, end.offset);
            }
        }
        let is_short = if stated_bytes > 0 {
            (self.len as u64) < stated_bytes
        } else {
            // Releases that state no length write whole blocks, and no records into the reserve.
            let next =
                self.header(end.offset)?.map_or(0, |found| end.offset + found.padded_bytes());
            !self.len.is_multiple_of(BLOCK_BYTES)
                || next.max(records_end + RESERVE_BYTES as usize) > self.len
        };
        let empty = last.items == 0 || last.header.kind == Kind::Start;
        let mut tail = Tail {
            end,
            oldest: last.header.oldest,
            marked: empty && last.header.mark + 1 == last.header.sequence,
            proven: false,
            torn_end: end.offset,
            significant,
            is_short,
            is_cut: is_short && self.ends_at(end.offset)?,
        };
        let mut offset = end.offset;
        while let Some((at, found)) = self.header_from(offset)? {
            tail.proven |=
                found.header.sequence > end.sequence && found.header.mark >= end.sequence;
            let frame_end = (at + found.padded_bytes()).min(self.len);
            tail.torn_end = tail.torn_end.max(frame_end);
            offset = at + BLOCK_BYTES;
        }
        Ok(tail)
    }
}

impl Tail {
    /// Returns the range of the torn tail to overwrite, so that none of its frames can follow a new
    /// one.
    fn remains(&self, segment: u64) -> Option<Remains> {
        let until = self.torn_end / BLOCK_BYTES * BLOCK_BYTES;
        let bytes = until.checked_sub(self.end.offset).filter(|&bytes| bytes > 0)?;
        Some(Remains { segment, offset: self.end.offset as u64, bytes: bytes as u64 })
    }
}

impl End {
    fn after(self, found: &Found) -> Self {
        Self { offset: self.offset + found.padded_bytes(), sequence: self.sequence + 1 }
    }
}

/// The state of a recovery in progress.
struct Reading<'a, D> {
    disk: &'a D,
    /// The size of each segment on disk, by number.
    segments: &'a BTreeMap<u64, u64>,
    ledger: Ledger,
    extents: Extents,
    recovered: Recovered,
    /// The read buffer, reused between segments.
    window: Vec<u8>,
}

impl<'a, D: Disk> Reading<'a, D> {
    fn new(disk: &'a D, segments: &'a BTreeMap<u64, u64>) -> Self {
        let (ledger, extents, recovered, window) = Default::default();
        Self { disk, segments, ledger, extents, recovered, window }
    }

    /// Reads and validates the journal. Returns `None` if no segment was ever started. The newest
    /// segment is read twice, because its last frame names the oldest.
    fn read(&mut self) -> Result<Option<Newest>, JournalError> {
        let Some(newest) = self.find_newest()? else { return Ok(None) };
        let mut expected = None;
        for number in newest.tail.oldest.min(newest.number)..=newest.number {
            let mut segment = self.load(number, expected.unwrap_or(0))?;
            let end = self.apply(&mut segment, newest.journal, expected)?;
            expected = Some(end.sequence);
            let what = if number == newest.number {
                let what = "a frame is damaged that a later frame marks as synced";
                let cut = newest.tail.is_cut.then_some("the segment is truncated");
                cut.or(newest.tail.proven.then_some(what))
            } else {
                let next = self.load(number + 1, end.sequence)?.header(0)?;
                // A corrupt start frame is reported when its own segment is read.
                let broken = next.is_some_and(|next| next.header.sequence != end.sequence);
                broken.then_some("a synced frame is damaged")
            };
            if let Some(what) = what {
                return Err(self.rot(&mut segment, end, what, newest.number));
            }
            self.window = segment.window;
        }
        Ok(Some(newest))
    }

    /// Finds the newest segment with an intact start frame. Later ones were never started.
    fn find_newest(&mut self) -> Result<Option<Newest>, JournalError> {
        // A recycled segment that was not started may hold client data that looks like a frame.
        // Only the journal's secret id distinguishes the two.
        let mut damaged = Vec::new();
        for &number in self.segments.keys().rev() {
            let dropped = self.disk.drop_cached(number);
            dropped.map_err(|e| io_error(self.disk, "dropping the cache of", number, e))?;
            let mut segment = self.load(number, 0)?;
            if let Some((start, _)) = segment.frame(0)? {
                let tail = segment.tail(start)?;
                let journal = segment.journal;
                self.window = segment.window;
                if let Some((_, error)) = damaged.into_iter().find(|(id, _)| *id == journal) {
                    return Err(error);
                }
                return Ok(Some(Newest { number, journal, tail }));
            }
            // Nothing follows a start frame before it is synced.
            if let Some((_, found)) = segment.header_from(BLOCK_BYTES)? {
                let end = End { offset: 0, sequence: found.header.mark };
                let what = "the segment's start is damaged, though frames follow it";
                damaged.push((segment.journal, self.rot(&mut segment, end, what, number)));
            }
            self.window = segment.window;
        }
        if let Some((_, error)) = damaged.pop() {
            return Err(error);
        }
        match self.segments.keys().next() {
            // Segment 1 may have been prepared but never started.
            None | Some(1) => Ok(None),
            Some(&number) => {
                let what = "no segment has an intact start";
                Err(self.rot_at(number, End { offset: 0, sequence: 0 }, what, Vec::new()))
            }
        }
    }

    /// Begins to read a segment. `sequence` is what it should start with, 0 if unknown.
    fn load(&mut self, number: u64, sequence: u64) -> Result<Segment<'a, D>, JournalError> {
        let place = End { offset: 0, sequence };
        let Some(&len) = self.segments.get(&number) else {
            return Err(self.rot_at(number, place, "the segment is missing", Vec::new()));
        };
        if len > SEGMENT_BYTES_MAX {
            return Err(self.rot_at(number, place, "too long for a segment", Vec::new()));
        }
        let mut segment =
            Segment::new(self.disk, (0, number), len, std::mem::take(&mut self.window));
        let version = stated_version(segment.bytes(0, BLOCK_BYTES)?);
        if let Some(found) = version.filter(|&version| version > VERSION) {
            let path = self.disk.path(number);
            return Err(JournalError::Version { path, found, known: VERSION });
        }
        for at in (0..segment.len).step_by(BLOCK_BYTES) {
            let found = Found::parse(segment.bytes(at, BLOCK_BYTES)?);
            if let Some(found) = found.filter(|found| found.header.segment == number) {
                segment.journal = found.header.journal;
                break;
            }
        }
        Ok(segment)
    }

    /// Applies a segment's intact frames. `expected` is its first sequence number; `None` for the
    /// oldest segment.
    fn apply(
        &mut self,
        segment: &mut Segment<'a, D>,
        journal: u64,
        expected: Option<u64>,
    ) -> Result<End, JournalError> {
        let ours = segment.journal == journal;
        let start = segment.frame(0)?.filter(|_| ours).map(|(start, _)| start);
        let Some(start) = start else {
            let end = End { offset: 0, sequence: expected.unwrap_or(0) };
            return Err(self.rot(segment, end, "the segment's start is damaged", 0));
        };
        let mut end = End { offset: 0, sequence: start.header.sequence };
        let whole_blocks = segment.len / BLOCK_BYTES * BLOCK_BYTES;
        self.ledger.begin(segment.number, whole_blocks as u64);
        self.recovered.report.segments += 1;
        let number = segment.number;
        while let Some((found, body)) = segment.next(end)? {
            let frame = end.offset as u64..end.after(&found).offset as u64;
            if !self.take_in(body, found.items, number, frame) {
                let what = "an intact frame has invalid content";
                return Err(self.rot(segment, end, what, 0));
            }
            end = end.after(&found);
            self.recovered.report.frames += 1;
        }
        self.recovered.report.bytes += end.offset as u64;
        Ok(end)
    }

    /// Applies one frame's items. Returns false if they are malformed.
    fn take_in(&mut self, body: &[u8], items: u32, segment: u64, frame: Range<u64>) -> bool {
        let mut reader = Reader::new(body);
        for _ in 0..items {
            let Some(item) = Item::take(&mut reader) else { return false };
            self.ledger.note(&item);
            self.extents.note(&item, segment, frame.clone());
            self.recovered.take_in(item);
        }
        reader.is_empty()
    }

    /// Builds the error for corruption at `end`, scanning up to segment `newest` to identify the
    /// lost entries.
    fn rot(
        &mut self,
        segment: &mut Segment<'a, D>,
        end: End,
        what: &'static str,
        newest: u64,
    ) -> JournalError {
        let mut losses = Losses::default();
        // Ignore errors of this scan: the corruption is what must be reported.
        let _ = losses.guess(segment, end.offset);
        let _ = losses.see_later(segment, end);
        for number in segment.number + 1..=newest {
            if let Ok(mut later) = self.load(number, 0) {
                let _ = losses.see_later(&mut later, End { offset: 0, ..end });
                self.window = later.window;
            }
        }
        let lost = losses.list(&self.ledger);
        self.rot_at(segment.number, end, what, lost)
    }

    fn rot_at(&self, number: u64, end: End, what: &'static str, lost: Vec<Lost>) -> JournalError {
        let (offset, sequence) = (end.offset as u64, end.sequence);
        let path = self.disk.path(number);
        JournalError::Rot(Box::new(Rot { path, offset, sequence, what, lost }))
    }
}

impl Intact {
    pub(super) fn end(&self) -> Position {
        self.newest.as_ref().map_or_else(Position::default, |newest| Position {
            journal: newest.journal,
            segment: newest.number,
            offset: newest.tail.end.offset as u64,
            sequence: newest.tail.end.sequence,
        })
    }

    /// Syncs the recovered frames, which may only have been in the page cache, overwrites the torn
    /// tail, and removes obsolete segments.
    pub(super) fn open<D: Disk>(
        self,
        mut disk: D,
        options: Options,
    ) -> Result<Journal<D>, JournalError> {
        assert!(
            (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&options.segment_bytes)
                && options.segment_bytes.is_multiple_of(BLOCK_BYTES as u64),
            "a segment of {} bytes is too short, too long or not in whole blocks",
            options.segment_bytes
        );
        let Self { segments, newest, ledger, extents } = self;
        let mut remains = None;
        if let Some(Newest { number, tail, .. }) = &newest {
            let done = disk.sync(*number);
            done.map_err(|e| io_error(&disk, "syncing", *number, e))?;
            remains = tail.remains(*number);
        }
        let oldest = ledger.oldest().unwrap_or(0);
        let newest_number = newest.as_ref().map_or(0, |newest| newest.number);
        let mut prepared = VecDeque::new();
        for (&number, &bytes) in &segments {
            let whole = bytes >= SEGMENT_BYTES_MIN && bytes.is_multiple_of(BLOCK_BYTES as u64);
            let follows = number == newest_number + 1 + prepared.len() as u64;
            if follows && whole {
                prepared.push_back(Prepared { number, bytes });
            } else if !(oldest..=newest_number).contains(&number) {
                match disk.remove(number) {
                    // The segment is harmless and is removed at a later start.
                    Err(error) if is_full(&error) => {}
                    done => done.map_err(|e| io_error(&disk, "removing", number, e))?,
                }
            }
        }
        let sequence = newest.as_ref().map_or(0, |newest| newest.tail.end.sequence - 1);
        let tail = match (&newest, ledger.current()) {
            // Filling a segment that lost only unused space would make it look cut.
            (Some(newest), Some(current)) if newest.tail.is_short => current.bytes,
            _ => newest.as_ref().map_or(0, |newest| newest.tail.end.offset as u64),
        };
        let mut journal = Journal {
            disk,
            id: newest.as_ref().map_or(options.id, |newest| newest.journal),
            options,
            ledger,
            extents,
            retention: Retention::default(),
            prepared,
            first_segment: 1,
            tail,
            significant: newest.as_ref().map_or(0, |newest| newest.tail.significant),
            root: None,
            sequence,
            synced: sequence,
            marked: newest.is_none_or(|newest| newest.tail.marked),
            buffer: FrameBuffer::default(),
            remains,
            released: VecDeque::new(),
            wiped_below: 0,
            lacks_segment: false,
            poison: None,
        };
        // On a full disk this is deferred to the next write.
        unless_full(journal.overwrite_remains())?;
        Ok(journal)
    }
}

/// The read size: large enough for the disk, small enough for the CPU caches.
const WINDOW_BYTES: usize = 1024 * 1024;
/// How much of a corrupt frame is scanned for its items.
const GUESS_BYTES_MAX: usize = 16 * 1024 * 1024;

fn io_error<D: Disk>(disk: &D, op: &'static str, number: u64, error: io::Error) -> JournalError {
    JournalError::Io { op, path: disk.path(number), source: Arc::new(error) }
}

impl Recovered {
    #[inline]
    fn take_in(&mut self, item: Item<'_>) {
        match item {
            Item::Entry { shard, term, index, payload } => {
                let entries = &mut self.shards.entry(shard).or_default().entries;
                if entries.last().is_some_and(|last| last.index >= index) {
                    let replaced = entries.drain(entries.partition_point(|it| it.index < index)..);
                    let cut_off = self.cut_off.entry(shard).or_default();
                    replaced.rev().for_each(|entry| cut_off.push_front(entry));
                }
                if let Some(cut_off) = self.cut_off.get_mut(&shard) {
                    while cut_off.pop_front_if(|entry| entry.index <= index).is_some() {}
                }
                entries.push(Entry { term, index, payload: Arc::new(payload.to_vec()) });
            }
            Item::State { shard, state: [] } => {
                self.shards.remove(&shard);
                self.cut_off.remove(&shard);
            }
            Item::State { shard, state } => {
                self.shards.entry(shard).or_default().state = state.to_vec();
            }
            Item::Trimmed { shard, index } => {
                if let Some(known) = self.shards.get_mut(&shard) {
                    let stored = known.entries.partition_point(|entry| entry.index <= index);
                    known.entries.drain(..stored);
                }
            }
        }
    }
}

/// Estimates the contents of a corrupt region, from the region itself and from later frames.
#[derive(Default)]
struct Losses {
    guessed: BTreeMap<ShardId, (Index, Index)>,
    /// Each shard's first index after the corruption; 0 if a tombstone comes first.
    later: BTreeMap<ShardId, Index>,
}

impl Losses {
    /// Parses as much of the corrupt frame as possible.
    fn guess<D: Disk>(
        &mut self,
        segment: &mut Segment<'_, D>,
        offset: usize,
    ) -> Result<(), JournalError> {
        let next = segment.header_from(offset + BLOCK_BYTES)?;
        let end = next.map_or(segment.len, |(at, _)| at);
        let frame = segment.bytes(offset, GUESS_BYTES_MAX.min(end.saturating_sub(offset)))?;
        for item in guess_items(frame) {
            match item {
                Item::Entry { shard, index, .. } => {
                    let (first, last) = self.guessed.entry(shard).or_insert((index, index));
                    *first = (*first).min(index);
                    *last = (*last).max(index);
                }
                Item::State { shard, .. } => {
                    self.guessed.entry(shard).or_insert((0, 0));
                }
                Item::Trimmed { .. } => {}
            }
        }
        Ok(())
    }

    /// Records each shard's first index in the intact frames after the corruption.
    fn see_later<D: Disk>(
        &mut self,
        segment: &mut Segment<'_, D>,
        damage: End,
    ) -> Result<(), JournalError> {
        let mut offset = damage.offset;
        while let Some((at, found)) = segment.header_from(offset)? {
            offset = at + BLOCK_BYTES;
            if found.header.sequence <= damage.sequence {
                continue;
            }
            let Some(body) = found.body(segment.bytes(at, found.padded_bytes())?) else { continue };
            let mut reader = Reader::new(body);
            while let Some(item) = Item::take(&mut reader) {
                let (shard, index) = match item {
                    Item::Entry { shard, index, .. } => (shard, index),
                    Item::State { shard, state: [] } => (shard, 0),
                    _ => continue,
                };
                self.later.entry(shard).or_insert(index);
            }
        }
        Ok(())
    }

    /// Lists the lost entries. `ledger` covers the frames before the corruption.
    fn list(mut self, ledger: &Ledger) -> Vec<Lost> {
        for (shard, later) in self.later {
            let before = ledger.last(shard);
            if before > 0 && before + 1 < later {
                self.guessed.entry(shard).or_insert((before + 1, later - 1));
            }
        }
        let lost = self.guessed.into_iter().take(Rot::LOST_MAX);
        lost.map(|(shard, (first, last))| Lost { shard, first, last }).collect()
    }
}
