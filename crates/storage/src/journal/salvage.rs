//! Reads the intact frames of a damaged journal, and tracks what the *holes* between them may hide.
//!
//! A hole may have held any record of any shard. Later evidence removes the doubt:
//!
//! | about | evidence after the hole |
//! |---|---|
//! | a shard's state | a state of that shard, a start frame, or the root's summary |
//! | where its log ends | an entry of that shard, or the summary |
//! | whether its earlier entries were replaced | the next entry, or the summary, continues them in the same term or repeats one (Raft's log matching) |
//!
//! Entries that the table contains need no evidence. If the end of the journal is lost, that is a hole
//! with nothing after it, unless the root says that the journal was closed. So is an unreadable block
//! where the next frame would be.

use super::contents::Shortfall;
use super::frame::{BLOCK_BYTES, Found, Item, Kind};
use super::recover::Segment;
use super::root::{Root, Summary};
use super::{Disk, JournalError, RecoveredShard, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
use quorate_base::codec::Reader;
use quorate_base::{Index, ShardId, Term};
use quorate_log::{Entry, Gap};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The usable records of a damaged journal.
#[derive(Debug, Default)]
pub(super) struct Salvage {
    shards: BTreeMap<ShardId, Shard>,
    /// Applies to the shards without records.
    doubt: Doubt,
    /// The highest numbers that the journal is known to have used.
    pub(super) segment: u64,
    pub(super) sequence: u64,
}

/// What a hole may have changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Doubt {
    state: bool,
    end: bool,
}

#[derive(Debug, Default)]
struct Shard {
    state: Vec<u8>,
    entries: Vec<Entry>,
    /// The indexes of entries that a hole may have replaced along with their predecessors, ascending.
    breaks: Vec<Index>,
    /// The index of the last entry, which may be in a hole.
    last: Index,
    last_term: Term,
    required: Index,
    doubt: Doubt,
}

/// The intact frames by sequence, each with its offset.
type Frames = BTreeMap<u64, (usize, Found)>;

/// Reads what is left of a journal. With `is_end_unknown`, nothing vouches for its end.
pub(super) fn read<D: Disk>(
    disk: &D,
    segments: &BTreeMap<u64, u64>,
    root: Option<&Root>,
    is_end_unknown: bool,
) -> Result<Salvage, JournalError> {
    let (frames, synced, mut salvage) = scan(disk, segments, root)?;
    let oldest = frames.last_key_value().map_or(0, |(_, (_, found))| found.header.oldest);
    let mut summary = root.and_then(|root| Some((root.sequence, root.summary.as_ref()?)));
    let mut is_closed = root.is_some_and(|root| root.is_closed);
    let mut last: Option<(Segment<'_, D>, usize, Found)> = None;
    for (&sequence, &(offset, found)) in frames.iter().filter(|it| it.1.1.header.segment >= oldest)
    {
        // A frame after an unsynced gap belongs to a torn tail.
        let mut missing = match &last {
            Some((.., last)) => last.header.sequence + 1..sequence,
            None if (found.header.segment, offset) == (oldest, 0) => sequence..sequence,
            None => 0..sequence,
        };
        if !missing.is_empty() && missing.end > synced + 1 {
            break;
        }
        if let Some((at, shards)) = summary.take_if(|(at, _)| *at < sequence) {
            if missing.contains(&at) {
                salvage.on_hole();
                missing.start = at + 1;
            }
            // A summary from before the oldest segment says nothing about the frames since.
            if last.is_some() || !missing.is_empty() || at + 1 == sequence {
                salvage.on_summary(shards);
            }
        }
        if !missing.is_empty() {
            salvage.on_hole();
        }
        let number = found.header.segment;
        let same = last.map(|(segment, ..)| segment).filter(|segment| segment.number == number);
        let mut segment = same.unwrap_or_else(|| {
            Segment::new(disk, (found.header.journal, number), segments[&number], Vec::new())
        });
        let body = found.body(segment.bytes(offset, found.padded_bytes())?);
        let has_records = salvage.on_frame(found.header.kind, body);
        is_closed &= !has_records || root.is_some_and(|root| sequence <= root.sequence);
        last = Some((segment, offset, found));
    }
    let reached = last.as_ref().map_or(0, |(.., found)| found.header.sequence);
    if let Some((at, shards)) = summary {
        if reached < at {
            salvage.on_hole();
        }
        salvage.on_summary(shards);
    }
    let is_end_intact = match last {
        Some((mut segment, offset, found)) if reached >= synced && !is_end_unknown => {
            let next = segments.get(&(segment.number + 1));
            let may_follow = root.is_none() && matches!(next, Some(..SEGMENT_BYTES_MIN));
            let is_whole = segment.len as u64 == found.header.segment_bytes;
            let end = offset + found.padded_bytes();
            let mut spare = Segment::new(
                disk,
                (found.header.journal, segment.number + 1),
                *next.unwrap_or(&0),
                Vec::new(),
            );
            let is_hidden = segment.hides_frame(end)? || spare.hides_frame(0)?;
            !may_follow && !is_hidden && (is_whole || !segment.ends_at(end)?)
        }
        _ => false,
    };
    let has_summary = is_closed && root.is_some_and(|root| root.summary.is_some());
    if !is_end_intact && !has_summary {
        salvage.on_hole();
    }
    Ok(salvage)
}

/// Finds the journal's intact frames, and the last sequence that is known to have been synced.
fn scan<D: Disk>(
    disk: &D,
    segments: &BTreeMap<u64, u64>,
    root: Option<&Root>,
) -> Result<(Frames, u64, Salvage), JournalError> {
    let mut journal = root.map(|root| root.journal);
    let (mut frames, mut synced) = (Frames::new(), root.map_or(0, |root| root.sequence));
    let mut salvage = Salvage { sequence: synced, ..Salvage::default() };
    salvage.segment = segments.keys().copied().chain(root.map(|it| it.segment)).max().unwrap_or(0);
    let readable = || segments.iter().filter(|(_, len)| **len <= SEGMENT_BYTES_MAX);
    for (&number, &len) in readable().rev() {
        // Only a start frame cannot be forged by a value.
        let mut segment = Segment::new(disk, (0, number), len, Vec::new());
        let start = Found::parse(segment.bytes(0, BLOCK_BYTES)?);
        journal = journal.or(start.map(|start| start.header.journal));
    }
    let Some(journal) = journal else { return Ok((frames, synced, salvage)) };
    for (&number, &len) in readable() {
        let mut segment = Segment::new(disk, (journal, number), len, Vec::new());
        let mut offset = 0;
        while let Some((at, found)) = segment.header_from(offset)? {
            offset = at + BLOCK_BYTES;
            synced = synced.max(found.header.mark);
            salvage.sequence = salvage.sequence.max(found.header.sequence);
            if segment.frame(at)?.is_some() {
                frames.insert(found.header.sequence, (at, found));
            }
        }
    }
    Ok((frames, synced, salvage))
}

impl Salvage {
    /// See [`super::Contents::shards`].
    pub(super) fn shards(&self) -> Vec<ShardId> {
        let shards = self.shards.iter();
        shards.filter(|(_, it)| !it.state.is_empty() || it.last > 0).map(|(id, _)| *id).collect()
    }

    /// See [`super::Contents::has_state`].
    pub(super) fn has_state(&self, shard: ShardId) -> Option<bool> {
        match self.shards.get(&shard) {
            Some(shard) if !shard.state.is_empty() => Some(true),
            shard => (!shard.map_or(self.doubt, |it| it.doubt).state).then_some(false),
        }
    }

    /// See [`super::Contents::has_latest_state`].
    pub(super) fn has_latest_state(&self, shard: ShardId) -> bool {
        !self.shards.get(&shard).map_or(self.doubt, |it| it.doubt).state
    }

    /// See [`super::Contents::take`].
    pub(super) fn take(
        &mut self,
        shard: ShardId,
        applied: Index,
    ) -> (RecoveredShard, Option<Shortfall>) {
        let Shard { state, entries: all, breaks, last, last_term, required, doubt } =
            std::mem::take(self.shard(shard));
        // Entries up to the first break were the log at some time, so a lost replica may keep them.
        let doubtful = breaks.iter().find(|index| **index > applied);
        let mut next = applied + 1;
        let (entries, later): (Vec<_>, Vec<_>) =
            all.into_iter().filter(|it| it.index > applied).partition(|entry| {
                let follows = entry.index == next && doubtful.is_none_or(|index| next <= *index);
                next += u64::from(follows);
                follows
            });
        let shortfall = if applied < required {
            Some(Shortfall::Table(required))
        } else if doubt != Doubt::default() && next > last {
            Some(Shortfall::Unknown)
        } else if next <= last || doubtful.is_some() {
            Some(Shortfall::Entries(next.min(last.max(applied + 1))))
        } else {
            None
        };
        let is_linked = |a: &Entry, b: &Entry| a.index + 1 == b.index && !breaks.contains(&a.index);
        let gap = shortfall.filter(|it| !matches!(it, Shortfall::Table(_))).map(|_| Gap {
            runs: later.chunk_by(is_linked).map(<[Entry]>::to_vec).collect(),
            end: (doubt == Doubt::default()).then_some((last_term, last)),
        });
        (RecoveredShard { state, entries, gap }, shortfall)
    }

    fn shard(&mut self, shard: ShardId) -> &mut Shard {
        self.shards.entry(shard).or_insert_with(|| Shard { doubt: self.doubt, ..Shard::default() })
    }

    fn on_hole(&mut self) {
        self.doubt = Doubt { state: true, end: true };
        for shard in self.shards.values_mut() {
            shard.doubt = self.doubt;
            shard.doubt_entries();
        }
    }

    /// Applies a frame; `body` is `None` if it no longer verifies. Returns whether it had records.
    fn on_frame(&mut self, kind: Kind, body: Option<&[u8]>) -> bool {
        if kind == Kind::Start && body.is_some() {
            self.doubt.state = false;
            for shard in self.shards.values_mut() {
                (shard.doubt.state, shard.required) = (false, 0);
                shard.state.clear();
            }
        }
        let (mut reader, mut has_records) = (Reader::new(body.unwrap_or_default()), false);
        while !reader.is_empty() || body.is_none() {
            match Item::take(&mut reader) {
                Some(Item::Entry { shard, term, index, payload }) => {
                    let payload = Arc::new(payload.to_vec());
                    self.shard(shard).push(Entry { term, index, payload });
                }
                Some(Item::State { shard, state: [] }) => *self.shard(shard) = Shard::default(),
                Some(Item::State { shard, state }) => {
                    let shard = self.shard(shard);
                    (shard.state, shard.doubt.state) = (state.to_vec(), false);
                }
                Some(Item::Trimmed { shard, index }) => {
                    self.shard(shard).required = index;
                    continue;
                }
                None => {
                    self.on_hole();
                    return true;
                }
            }
            has_records = true;
        }
        has_records
    }

    fn on_summary(&mut self, summaries: &BTreeMap<ShardId, Summary>) {
        self.doubt = Doubt::default();
        self.shards.retain(|shard, _| summaries.contains_key(shard));
        for (&shard, summary) in summaries {
            let shard = self.shard(shard);
            shard.truncate(summary.last.0, |last| (last.index, last.term) == summary.last);
            shard.state.clone_from(&summary.state);
            ((shard.last, shard.last_term), shard.required) = (summary.last, summary.required);
            shard.doubt = Doubt::default();
        }
    }
}

impl Shard {
    fn push(&mut self, entry: Entry) {
        let before = entry.index.saturating_sub(1);
        let found = self.entries.binary_search_by_key(&entry.index, |it| it.index);
        if found.is_ok_and(|at| self.entries[at].term == entry.term) {
            self.truncate(entry.index, |_| true);
            self.entries.pop();
        } else {
            self.truncate(before, |last| (last.index, last.term) == (before, entry.term));
        }
        (self.last, self.required, self.doubt.end) =
            (entry.index, self.required.min(before), false);
        self.last_term = entry.term;
        self.entries.push(entry);
    }

    /// Drops the entries after `index`. A doubt about them passes to the last one left, unless that
    /// one `is_confirmed`.
    fn truncate(&mut self, index: Index, is_confirmed: impl Fn(&Entry) -> bool) {
        self.entries.truncate(self.entries.partition_point(|entry| entry.index <= index));
        let last = self.entries.last().map_or(0, |last| last.index);
        let kept = self.breaks.partition_point(|index| *index < last);
        let was_doubtful = kept < self.breaks.len();
        self.breaks.truncate(kept);
        if was_doubtful && !self.entries.last().is_some_and(is_confirmed) {
            self.doubt_entries();
        }
    }

    fn doubt_entries(&mut self) {
        let last = self.entries.last().map(|entry| entry.index);
        self.breaks.extend(last.filter(|last| self.breaks.last() != Some(last)));
    }
}
