//! Schedules the journal's appends, syncs and trims, and reports the disk's state to the workers.
//!
//! ```text
//!              ask                     next                    on_appended
//!  requests ─────────▶     queue     ─────────▶ one batch ──────────────────▶ notices
//!                                       │  ▲
//!                                       ▼  │ disk full: wait, trim, retry
//!                                 append + sync
//! ```
//!
//! Queued frames share one append and one sync (group commit). Under an I/O quota, syncs are paced
//! (`journal/pace.rs`). Frames with relaxed durability are synced later.
//!
//! Invariants:
//! - Frames are appended whole and in request order.
//! - A frame or sync is reported only after it has completed.
//! - An append to a full disk is retried until it succeeds: its commands have already executed, and
//!   their clients wait as long as it takes. Any other failure stops the node.

mod catch_up;
mod pace;
#[cfg(test)]
mod tests;
mod wipe;

use crate::{MILLISECOND, Micros, SECOND};
use pace::Pace;
use quorate_base::{Index, ShardId};
use quorate_log::{Body, Record};
use quorate_node::{CatchUpRequest, DISK_RESERVE_BYTES, Frame, JournalRead, Wipe, WorkerId};
use quorate_storage::journal::{Disk, Journal, JournalError, ReadPlan};
use std::collections::{BTreeMap, VecDeque};
use wipe::Wiping;

/// How long frames stay unsynced; relaxed durability guarantees one second.
/// At the bound: sync.
const RELAXED_SYNC: Micros = 300 * MILLISECOND;

/// How long frames that need no sync are batched.
/// At the bound: appended together.
const GATHER: Micros = MILLISECOND;

/// Idle time of the journal.
/// At the bound: its end is marked.
const IDLE_MARK: Micros = 50 * MILLISECOND;

/// How far the root may lag behind a journal that is never idle. It tells what damaged frames did not hold.
/// At the bound: the root is rewritten, without a sync.
const ROOT_LAG: Micros = SECOND;

/// Bytes of queued frames in one append, to limit latency.
/// At the bound: the next append takes the rest.
const APPEND_BYTES_MAX: usize = 8 << 20;

/// A frame with at most this many records counts as small: a command or two.
pub const RECORDS_FEW: usize = 2;

/// Delay before retrying an append to a full disk.
const FULL_RETRY: Micros = 500 * MILLISECOND;

/// Below this much free space, workers are notified of every change by 1/256 of it, since a single
/// write may need gigabytes.
const LOW_SPACE_BYTES: u64 = 4 << 30;

/// Below this much free space, few spare segments are kept: the tables need the space more.
const SPARE_BYTES: u64 = 1 << 30;

/// Spare segments kept on a nearly full disk, for writes that free space.
/// At the bound: further ones are removed.
const SPARE_SEGMENTS: usize = 4;

/// Interval of free-space checks while space is low or writes are throttled.
const SPACE_CHECK_TIGHT: Micros = SECOND;

/// Interval of free-space checks while idle, to keep the reported figure current.
const SPACE_CHECK_IDLE: Micros = 60 * SECOND;

/// A request to the journal. `W` identifies a caller that waits for a sync.
#[derive(Debug)]
pub enum Request<W> {
    /// Append a worker's frame.
    Append {
        /// The worker that produced the frame.
        worker: WorkerId,
        /// The entries of one turn.
        frame: Frame,
    },
    /// A shard's table has been persisted.
    Durable {
        /// The table's shard.
        shard: ShardId,
        /// The last index that is durable in the table.
        applied: Index,
    },
    /// Whether the store is waiting for disk space.
    StoreWaits(bool),
    /// A worker has appended to the journal itself, and synced it.
    Used,
    /// Remove all present segments. Only one wipe runs at a time.
    Wipe(Wipe),
    /// Retain or read entries for a lagging follower.
    CatchUp(CatchUpRequest),
    /// Make all earlier appends durable.
    Sync(W),
    /// Make everything durable and stop.
    Close,
}

/// A message for the runtime to deliver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice<W> {
    /// To a worker: its frame has been appended, and synced if requested.
    Persisted {
        /// The worker that produced the frame.
        worker: WorkerId,
        /// The frame's ticket.
        ticket: u64,
    },
    /// To the caller of a sync: it has completed.
    Synced(W),
    /// To all workers: the free bytes on disk. Sent after a change by an eighth, and more often
    /// when space is low.
    DiskFree(u64),
    /// To all workers: whether writes are rejected because the disk is full.
    DiskFull(bool),
    /// To all workers: whether even the reserve for writes that free space is used up.
    ReserveUsed(bool),
    /// To all workers: whether the tables are so far behind the journal that writes must wait.
    Throttled(bool),
    /// To the shard's home and the store: flush and persist this shard so the journal can be
    /// trimmed.
    FlushWanted(ShardId),
    /// To the store: the disk is full.
    ReclaimSpace,
    /// To the store: the journal's part of this wipe is done.
    Wiped(Wipe),
    /// To the reader: send the worker the entries of this extent, or none.
    Located(JournalRead, Option<ReadPlan>),
}

/// The runtime's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Append [`JournalDriver::batch`], then call [`JournalDriver::on_appended`].
    Append,
    /// Wait, then call [`JournalDriver::next`] again.
    Wait(Wait),
    /// Everything is durable and the driver has stopped.
    End,
}

/// How long to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The deadline.
    pub until: Micros,
    /// The requests that end the wait early.
    pub ends_with: EndsWith,
}

/// Which requests end a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndsWith {
    /// Any request.
    Request,
    /// Only a request that a caller waits for; others are batched.
    Awaited,
    /// None: syncs are being paced.
    Nothing,
}

/// The frames of one append.
#[derive(Debug)]
pub struct Batch<W> {
    /// All records of its frames; there may be none.
    pub records: Vec<Record>,
    /// The bytes of their entries and states.
    pub bytes: usize,
    /// Whether to sync after the append.
    pub sync: bool,
    /// Whether a worker waits for one of the frames to be durable.
    pub is_awaited: bool,
    tickets: Vec<(WorkerId, u64)>,
    syncs: Vec<W>,
    closes: bool,
}

/// Limits on the journal's size.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Above this size the oldest shards are flushed, which bounds restart time.
    pub tail_bytes_max: u64,
    /// Writes are throttled while the tables lag by more than this. Segments retained for followers
    /// may take the rest of it.
    pub behind_bytes_max: u64,
    /// The number of segments kept for reuse.
    pub segments_prepared: usize,
}

/// The sans-IO state machine that schedules the journal's I/O.
#[derive(Debug)]
pub struct JournalDriver<W> {
    bounds: Bounds,
    /// Append, sync and close requests, in arrival order.
    waiting: VecDeque<Request<W>>,
    batch: Batch<W>,
    doing: Operation,
    /// The last durable index of each shard's table.
    durable: BTreeMap<ShardId, Index>,
    /// `durable` has changed since the last trim.
    needs_trim: bool,
    /// A free-space check is due.
    needs_space_check: bool,
    space_checked_at: Micros,
    free_bytes: u64,
    /// The time of the last activity.
    active_at: Micros,
    /// The end of the journal is marked.
    is_end_marked: bool,
    /// When an append last updated the root.
    root_updated_at: Micros,
    unsynced_since: Option<Micros>,
    pace: Pace,
    wiping: Option<Wiping>,
    catch_ups: Vec<CatchUpRequest>,
    /// The oldest retained segment may no longer be needed.
    may_free_retained: bool,
    /// The store is waiting for disk space.
    store_waits: bool,
    /// The spare segments have already been released for the current append.
    has_no_spares: bool,
    reported: DiskState,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    /// Waiting for requests.
    Nothing,
    /// Batching requests until this time, or until an awaited one arrives.
    Gathering(Micros),
    /// Pausing between two syncs.
    Pausing(Micros),
    /// Appending the batch since this time.
    Appending(Micros),
    /// The disk was full; the batch is retried at this time.
    Full(Micros),
    Ended,
}

/// The disk state last reported to the workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct DiskState {
    free_bytes: Option<u64>,
    full: bool,
    reserve_used: bool,
    throttled: bool,
}

impl<W> Request<W> {
    /// Whether a caller waits for this request.
    pub fn is_awaited(&self) -> bool {
        match self {
            Self::Append { frame, .. } => frame.sync,
            Self::Durable { .. } | Self::StoreWaits(_) => false,
            Self::CatchUp(request) => matches!(request, CatchUpRequest::Read(_)),
            Self::Used | Self::Wipe(_) | Self::Sync(_) | Self::Close => true,
        }
    }
}

impl<W> JournalDriver<W> {
    /// Creates a driver. `durable` has the last durable index of each shard's table.
    pub fn new(durable: BTreeMap<ShardId, Index>, bounds: Bounds, now: Micros) -> Self {
        Self {
            bounds,
            waiting: VecDeque::new(),
            batch: Batch::default(),
            doing: Operation::Nothing,
            durable,
            needs_trim: false,
            needs_space_check: false,
            space_checked_at: now,
            free_bytes: 0,
            active_at: now,
            is_end_marked: false,
            root_updated_at: 0,
            unsynced_since: None,
            pace: Pace::default(),
            wiping: None,
            catch_ups: Vec::new(),
            may_free_retained: false,
            store_waits: false,
            has_no_spares: false,
            reported: DiskState::default(),
        }
    }

    /// Queues a request for [`JournalDriver::next`].
    pub fn ask(&mut self, now: Micros, request: Request<W>) {
        if request.is_awaited() && matches!(self.doing, Operation::Gathering(_)) {
            self.doing = Operation::Nothing;
        }
        match request {
            Request::Durable { shard, applied } => {
                self.durable.insert(shard, applied);
                self.needs_trim = true;
            }
            Request::StoreWaits(waits) => {
                self.store_waits = waits;
                self.needs_space_check = true;
            }
            Request::Used => {
                (self.active_at, self.is_end_marked) = (now, false);
                // The worker's append may have used much of the free space.
                self.needs_space_check = true;
            }
            Request::Wipe(wipe) => self.wiping = Some(Wiping::new(wipe)),
            Request::CatchUp(request) => self.catch_ups.push(request),
            request => self.waiting.push_back(request),
        }
    }

    /// Whether the end of the journal is marked, and nothing was appended since.
    pub fn is_end_marked(&self) -> bool {
        self.is_end_marked
    }

    /// Returns the free bytes on disk at the last check.
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes
    }

    /// Returns the batch to write for [`Next::Append`].
    pub fn batch(&self) -> &Batch<W> {
        &self.batch
    }

    /// Returns the next action. An error is fatal to the node.
    pub fn next<D: Disk>(
        &mut self,
        now: Micros,
        journal: &mut Journal<D>,
        notices: &mut Vec<Notice<W>>,
    ) -> Result<Next, JournalError> {
        match self.doing {
            Operation::Ended => return Ok(Next::End),
            Operation::Appending(_) => {
                unreachable!("the result of the last append was not reported")
            }
            Operation::Full(until) => {
                // Until the batch is written, only trim, which frees space.
                let needs_trim = self.needs_trim;
                self.serve_catch_ups(journal, notices)?;
                self.trim(journal)?;
                return Ok(if needs_trim || now >= until {
                    self.append(now)
                } else {
                    Next::Wait(self.wait())
                });
            }
            Operation::Nothing | Operation::Gathering(_) | Operation::Pausing(_) => {}
        }
        if self.reported.free_bytes.is_none() {
            self.free_bytes = self.limit_retained(journal)?;
            self.report(DiskState { free_bytes: Some(self.free_bytes), ..self.reported }, notices);
        }
        self.serve_catch_ups(journal, notices)?;
        self.advance_wipe(now, journal, notices)?;
        // Workers append to the journal, too.
        let is_tight = self.is_tight() && now >= self.space_checked_at + SPACE_CHECK_TIGHT;
        if self.needs_trim || self.needs_space_check || is_tight || journal.wants_prepare() {
            self.active_at = now;
            self.trim(journal)?;
            self.check_space(now, journal, notices)?;
        }
        match self.doing {
            Operation::Gathering(until) | Operation::Pausing(until) if now < until => {
                return Ok(Next::Wait(self.wait()));
            }
            _ => self.doing = Operation::Nothing,
        }
        self.gather(now);
        if self.batch.sync || !self.batch.records.is_empty() {
            return Ok(self.append(now));
        }
        if now >= self.idle_until() {
            self.active_at = now;
            journal.mark()?;
            self.is_end_marked = true;
            self.check_space(now, journal, notices)?;
        }
        Ok(Next::Wait(self.wait()))
    }

    /// Returns how long to wait before the next step, unless another request arrives.
    pub fn wait(&self) -> Wait {
        let (until, ends_with) = match self.doing {
            Operation::Appending(_) | Operation::Ended => (Micros::MAX, EndsWith::Nothing),
            _ if self.has_catch_up_work() => (0, EndsWith::Request),
            Operation::Full(until) => (if self.needs_trim { 0 } else { until }, EndsWith::Request),
            _ if self.needs_trim
                || self.needs_space_check
                || self.reported.free_bytes.is_none() =>
            {
                (0, EndsWith::Request)
            }
            Operation::Gathering(until) => (until, EndsWith::Awaited),
            Operation::Pausing(until) => (until, EndsWith::Nothing),
            Operation::Nothing if !self.waiting.is_empty() => (0, EndsWith::Request),
            Operation::Nothing => (self.idle_until().min(self.wipe_due_at()), EndsWith::Request),
        };
        Wait { until, ends_with }
    }

    /// Handles the result of appending the batch. An error is fatal to the node.
    pub fn on_appended<D: Disk>(
        &mut self,
        now: Micros,
        done: Result<(), JournalError>,
        journal: &mut Journal<D>,
        notices: &mut Vec<Notice<W>>,
    ) -> Result<(), JournalError> {
        let Operation::Appending(began) = self.doing else {
            unreachable!("no append is in progress")
        };
        match done {
            Err(JournalError::Full { .. }) => return self.on_full(now, journal, notices),
            done => done?,
        }
        self.has_no_spares = false;
        self.active_at = now;
        if self.batch.sync {
            self.unsynced_since = None;
        } else {
            self.unsynced_since.get_or_insert(now);
        }
        let persisted = |(worker, ticket)| Notice::Persisted { worker, ticket };
        notices.extend(self.batch.tickets.drain(..).map(persisted));
        notices.extend(self.batch.syncs.drain(..).map(Notice::Synced));
        let records = std::mem::take(&mut self.batch.records).len();
        self.batch.bytes = 0;
        if self.batch.closes {
            self.doing = Operation::Ended;
            return journal.close();
        }
        if self.batch.sync && now >= self.root_updated_at + ROOT_LAG {
            self.root_updated_at = now;
            journal.update_root()?;
        }
        self.is_end_marked &= records == 0;
        self.doing = Operation::Nothing;
        if std::mem::take(&mut self.batch.is_awaited) && records > 0 {
            self.pace.took(began, now - began);
            if records > RECORDS_FEW {
                self.doing = Operation::Pausing(began + self.pace.pause());
            }
        } else if records > 0 && self.waiting.is_empty() {
            self.doing = Operation::Gathering(now + GATHER);
        }
        Ok(())
    }

    fn append(&mut self, now: Micros) -> Next {
        self.doing = Operation::Appending(now);
        Next::Append
    }

    /// Handles an append that failed on a full disk.
    fn on_full<D: Disk>(
        &mut self,
        now: Micros,
        journal: &mut Journal<D>,
        notices: &mut Vec<Notice<W>>,
    ) -> Result<(), JournalError> {
        let had_retained = journal.limit_retained(0)? > 0;
        // Spare segments may hold all the remaining space. An append prepares one before it fails,
        // so releasing them helps only once.
        let had_spares =
            journal.keep_prepared(0)? > 0 && !std::mem::replace(&mut self.has_no_spares, true);
        if had_retained || had_spares {
            self.doing = Operation::Full(now);
            return Ok(());
        }
        self.doing = Operation::Full(now + FULL_RETRY);
        // Even writes that free space would queue behind this batch.
        self.report(DiskState { full: true, reserve_used: true, ..self.reported }, notices);
        Ok(())
    }

    /// Moves queued requests into the batch, up to [`APPEND_BYTES_MAX`].
    fn gather(&mut self, now: Micros) {
        let batch = &mut self.batch;
        while let Some(request) = self.waiting.pop_front() {
            match request {
                Request::Append { worker, mut frame } => {
                    let bytes = frame_bytes(&frame);
                    if !batch.records.is_empty() && batch.bytes + bytes > APPEND_BYTES_MAX {
                        // A single frame may already be of the journal's maximum size.
                        self.waiting.push_front(Request::Append { worker, frame });
                        break;
                    }
                    batch.bytes += bytes;
                    batch.is_awaited |= frame.sync;
                    batch.tickets.push((worker, frame.ticket));
                    if batch.records.is_empty() {
                        batch.records = frame.records;
                    } else {
                        batch.records.append(&mut frame.records);
                    }
                }
                Request::Sync(who) => batch.syncs.push(who),
                Request::Close => batch.closes = true,
                Request::Durable { .. }
                | Request::StoreWaits(_)
                | Request::Used
                | Request::CatchUp(_)
                | Request::Wipe(_) => {
                    unreachable!("only requests that need an append are queued")
                }
            }
            if batch.bytes >= APPEND_BYTES_MAX || batch.closes {
                break;
            }
        }
        let is_due = self.unsynced_since.is_some_and(|since| now >= since + RELAXED_SYNC);
        batch.sync = batch.is_awaited || !batch.syncs.is_empty() || batch.closes || is_due;
    }

    /// Returns when the next background work is due.
    fn idle_until(&self) -> Micros {
        match self.unsynced_since {
            Some(since) => since + RELAXED_SYNC,
            None if !self.is_end_marked => self.active_at + IDLE_MARK,
            None if self.is_tight() => self.space_checked_at + SPACE_CHECK_TIGHT,
            None => self.space_checked_at + SPACE_CHECK_IDLE,
        }
    }

    /// Whether the reported disk state may change soon.
    fn is_tight(&self) -> bool {
        let is_short = self.reported.free_bytes.is_some_and(|free| free < LOW_SPACE_BYTES);
        self.reported.full || self.reported.throttled || is_short
    }

    /// Trims the journal if the tables have advanced.
    fn trim<D: Disk>(&mut self, journal: &mut Journal<D>) -> Result<(), JournalError> {
        if std::mem::take(&mut self.needs_trim) {
            self.needs_space_check = true;
            // The table of a removed replica may be persisted once more before it is dropped.
            let hosted = self.durable.iter().filter(|(shard, _)| journal.has_state(**shard));
            journal
                .require_tables(Vec::from_iter(hosted.map(|(shard, index)| (*shard, *index))))?;
            journal.trim(&|shard| self.durable.get(&shard).copied().unwrap_or(0))?;
        }
        Ok(())
    }

    /// Prepares the next segment, reports the disk state, and requests flushes of the shards that
    /// pin the oldest segments.
    fn check_space<D: Disk>(
        &mut self,
        now: Micros,
        journal: &mut Journal<D>,
        notices: &mut Vec<Notice<W>>,
    ) -> Result<(), JournalError> {
        (self.needs_space_check, self.space_checked_at) = (false, now);
        let free_bytes = self.limit_retained(journal)?;
        let spare_segments = match free_bytes {
            // The store needs the space now.
            _ if self.store_waits => 1,
            ..SPARE_BYTES => SPARE_SEGMENTS,
            _ => self.bounds.segments_prepared,
        };
        journal.keep_prepared(spare_segments)?;
        let Bounds { tail_bytes_max, behind_bytes_max, .. } = self.bounds;
        // Unflushed entries need space twice: in the journal and in a table.
        if journal.bytes() > tail_bytes_max.min(behind_bytes_max / 2).min(free_bytes / 2) {
            // The entries that pinned the oldest segments may have been rewritten, or their
            // replicas removed.
            journal.trim(&|shard| self.durable.get(&shard).copied().unwrap_or(0))?;
            notices.extend(journal.oldest().map(Notice::FlushWanted));
        }
        let prepared = journal.prepare()?;
        let room = journal.room()?;
        self.free_bytes = room.disk_free_bytes;
        let is_low = |reserve_bytes| room.disk_free_bytes < reserve_bytes;
        let is_short = room.prepared_bytes < DISK_RESERVE_BYTES / 2;
        // The current segment cannot be trimmed, so counting it could throttle writes forever.
        let waiting_bytes = journal.trimmable_bytes();
        let resume_bytes = behind_bytes_max / 4 * 3;
        let now = DiskState {
            free_bytes: Some(room.disk_free_bytes),
            full: !prepared && is_short || is_low(DISK_RESERVE_BYTES) || self.store_waits,
            reserve_used: is_short && is_low(DISK_RESERVE_BYTES / 2),
            throttled: waiting_bytes
                > if self.reported.throttled { resume_bytes } else { behind_bytes_max },
        };
        self.report(now, notices);
        if now.full {
            notices.push(Notice::ReclaimSpace);
        }
        Ok(())
    }

    /// Notifies the workers of changes in the disk state.
    fn report(&mut self, mut now: DiskState, notices: &mut Vec<Notice<W>>) {
        let known = self.reported.free_bytes;
        let step = |known| if known < LOW_SPACE_BYTES { LOW_SPACE_BYTES / 256 } else { known / 8 };
        let is_near = |free: &u64| known.is_some_and(|known| free.abs_diff(known) <= step(known));
        if let Some(free) = now.free_bytes.filter(|free| !is_near(free)) {
            notices.push(Notice::DiskFree(free));
        } else {
            now.free_bytes = known;
        }
        let before = std::mem::replace(&mut self.reported, now);
        if now.reserve_used != before.reserve_used {
            notices.push(Notice::ReserveUsed(now.reserve_used));
        }
        if now.full != before.full {
            notices.push(Notice::DiskFull(now.full));
        }
        if now.throttled != before.throttled {
            notices.push(Notice::Throttled(now.throttled));
        }
    }
}

impl<W> Default for Batch<W> {
    fn default() -> Self {
        Self {
            records: Vec::new(),
            bytes: 0,
            sync: false,
            is_awaited: false,
            tickets: Vec::new(),
            syncs: Vec::new(),
            closes: false,
        }
    }
}

/// The bytes of a frame's entries and states.
pub fn frame_bytes(frame: &Frame) -> usize {
    let bytes = |record: &Record| match &record.body {
        Body::Entry(entry) => entry.payload.len(),
        Body::State(state) => state.len(),
    };
    frame.records.iter().map(bytes).sum()
}
