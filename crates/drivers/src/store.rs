//! Decides when flushes are written to a node's tables, and when the tables are persisted.
//!
//! ```text
//!              ask                      next
//!  requests ─────────▶     queue     ─────────▶ write a flush                  visible: the worker knows
//!                                       │
//!                                       └─────▶ sync the journal ──▶ persist   durable: the journal trims
//! ```
//!
//! A flush is visible once written, and durable once its table is persisted. Persisting is deferred
//! to save work, which is safe because the journal keeps the entries until then.
//!
//! A flush that copies large collections is preceded by their pages. It returns to the queue after each.
//!
//! Invariants:
//! - A table is persisted only after the journal has synced everything in it. Otherwise it could
//!   keep its part of a transaction that other shards lose in a crash.
//! - No write starts that might not fit on the disk, since a failed write stops the node. While the
//!   store waits for space, the journal driver has client writes rejected.

mod settling;
#[cfg(test)]
mod tests;

pub use settling::Settling;

use crate::{MILLISECOND, Micros, SECOND};
use quorate_base::{Index, ShardId};
use quorate_data::table::{Checkpoint, Flush, Table};
use quorate_node::Wipe;
use quorate_storage::store::{Store, StoreError};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Idle time after which a table is persisted. Also the retry interval on a full disk.
const IDLE: Micros = 500 * MILLISECOND;

/// When idle, all shards with this many unpersisted bytes are persisted, so that compaction sees
/// their deletions. The others follow one per [`IDLE`].
const PROMPT_BYTES: u64 = 256 << 10;

/// Persisting a shard needs free space of 1.5 times its unpersisted bytes, plus this margin.
const PERSIST_MARGIN_BYTES: u64 = 8 << 20;

/// How long a persist that cannot read back its file is retried while writes continue.
/// At the bound: writes are rejected as on a full disk, until a retry succeeds. A copy that cannot read its
/// origin stops the node.
const UNREADABLE_TIMEOUT: Micros = 30 * SECOND;

/// Time spent persisting tables at shutdown.
/// At the bound: the journal keeps what the tables lack.
const CLOSE_TIMEOUT: Micros = 5 * SECOND;

/// A request to the store.
#[derive(Debug)]
pub enum Request {
    /// Apply a flush.
    Write(Flush),
    /// Persist this shard, and again with its next flush: the journal waits for it.
    Hurry(ShardId),
    /// Persist this shard if compaction left unpersisted changes.
    CompactionDone(ShardId),
    /// The disk is full: persist and compact whatever may free space.
    ReclaimSpace,
    /// Give the shard an empty table, dropping any earlier one.
    Open(ShardId),
    /// Drop the shard's table.
    Drop(ShardId),
    /// Continue a wipe after the journal's part, and after the drops requested so far.
    Wipe(Wipe),
    /// Persist as much as time allows, then stop.
    Close,
}

/// A message for the runtime to deliver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// To the shard's home: its flush is done.
    Flushed {
        /// The flushed shard.
        shard: ShardId,
        /// The flush's checkpoint.
        mark: Checkpoint,
    },
    /// To the shard's home: its table is empty and can be used.
    Opened(ShardId),
    /// To the journal: see [`crate::journal::Request::Durable`].
    Durable {
        /// The persisted shard.
        shard: ShardId,
        /// The last index in the table that a restart would open. An unfinished snapshot leaves it
        /// as it was, since the journal must still continue the old table.
        applied: Index,
    },
    /// To the journal: see [`crate::journal::Request::StoreWaits`].
    Waits(bool),
    /// To the compactor: this shard's table may need work.
    CompactionWanted(ShardId),
    /// To the compactor: rewrite all tables. The runtime then deletes its own copies of data, and
    /// reports the wipe as done.
    RewriteWanted,
    /// To the first worker: its wipe is done.
    Wiped,
}

/// The runtime's next action.
#[derive(Debug)]
pub enum Next {
    /// Write this flush, then call [`StoreDriver::on_written`].
    Write(Flush),
    /// Sync the journal, then call [`StoreDriver::on_synced`].
    Sync,
    /// Persist the table of this shard, then call [`StoreDriver::on_persisted`].
    Persist(ShardId),
    /// Wait for a request or the deadline, if any, then call [`StoreDriver::next`] again.
    Wait(Option<Micros>),
    /// The driver has stopped.
    End,
}

/// The driver's view of a node's tables.
pub trait Tables {
    /// Returns the free bytes on disk.
    fn free_bytes(&self) -> Result<u64, StoreError>;
    /// Creates the files that a flush needs; `clear` is the flush's flag. Fails with
    /// [`StoreError::Full`] if even those do not fit.
    fn make_ready(&self, shard: ShardId, clear: bool) -> Result<(), StoreError>;
    /// Returns a reader of a shard's table, which may be empty.
    fn table(&self, shard: ShardId) -> Box<dyn Table>;
    /// Returns the bytes of a shard that are only in memory.
    fn unpersisted_bytes(&self, shard: ShardId) -> u64;
    /// Returns the shards that have data.
    fn shards(&self) -> Vec<ShardId>;
    /// Deletes a shard's table permanently.
    fn drop_shard(&self, shard: ShardId) -> Result<(), StoreError>;
}

impl Tables for Store {
    fn free_bytes(&self) -> Result<u64, StoreError> {
        self.free_bytes()
    }

    fn make_ready(&self, shard: ShardId, clear: bool) -> Result<(), StoreError> {
        self.make_ready(shard, clear)
    }

    fn table(&self, shard: ShardId) -> Box<dyn Table> {
        self.table(shard)
    }

    fn unpersisted_bytes(&self, shard: ShardId) -> u64 {
        self.unpersisted_bytes(shard)
    }

    fn shards(&self) -> Vec<ShardId> {
        self.shards()
    }

    fn drop_shard(&self, shard: ShardId) -> Result<(), StoreError> {
        self.drop_shard(shard)
    }
}

/// The sans-IO state machine that schedules the tables' I/O.
#[derive(Debug)]
pub struct StoreDriver {
    requests: VecDeque<Request>,
    /// Served before the next request.
    jobs: VecDeque<Job>,
    doing: Operation,
    /// Unpersisted bytes by shard.
    unpersisted: BTreeMap<ShardId, u64>,
    /// When the total exceeds this, the largest shard is persisted. One shard may use the whole
    /// budget: fewer, longer runs mean less compaction.
    unpersisted_bytes_max: u64,
    /// Shards whose last flush is reported once it is durable.
    undurable: VecDeque<(ShardId, Checkpoint)>,
    /// Shards that the journal waits for.
    hurried: BTreeSet<ShardId>,
    /// Flushes waiting for disk space, at most one per shard. They are dropped at shutdown, since
    /// the journal has their contents.
    deferred: VecDeque<Flush>,
    /// Shards waiting for disk space, or for reads to work again.
    short: BTreeSet<ShardId>,
    /// Those that wait for reads, and since when.
    unreadable: BTreeMap<ShardId, Micros>,
    /// The last [`Notice::Waits`].
    waits: bool,
    /// The time of the last retry on a full disk.
    retried_at: Micros,
    /// The time of the last activity.
    active_at: Micros,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Nothing,
    /// Writing a flush. With `durable`, it is reported only after the table is persisted.
    Writing {
        shard: ShardId,
        mark: Checkpoint,
        durable: bool,
    },
    /// Writing a page that precedes a flush.
    WritingPage(ShardId),
    /// The runtime gets to pass on further requests.
    Yielding,
    /// Waiting for the journal's sync before persisting the shard.
    Syncing(ShardId),
    /// The journal has synced.
    Synced(ShardId),
    Persisting(ShardId),
    Ended,
}

/// Which shards to persist, one after the other.
#[derive(Debug)]
enum Job {
    One(ShardId),
    /// Shards whose flush must be durable before it is reported. Stops on a full disk.
    Undurable,
    /// The shards with the most unpersisted bytes, until the total is in budget or the disk is
    /// full.
    Largest,
    /// The first of these that fits on the disk.
    AnyOf(VecDeque<ShardId>),
    /// As many of these as the deadline allows. Then the driver stops.
    Last(VecDeque<ShardId>, Micros),
}

impl StoreDriver {
    /// Creates a driver for fully persisted tables, with a budget for unpersisted bytes.
    pub fn new(unpersisted_bytes_max: u64, now: Micros) -> Self {
        Self {
            requests: VecDeque::new(),
            jobs: VecDeque::new(),
            doing: Operation::Nothing,
            unpersisted: BTreeMap::new(),
            unpersisted_bytes_max,
            undurable: VecDeque::new(),
            hurried: BTreeSet::new(),
            deferred: VecDeque::new(),
            short: BTreeSet::new(),
            unreadable: BTreeMap::new(),
            waits: false,
            retried_at: now,
            active_at: now,
        }
    }

    /// Queues a request for [`StoreDriver::next`].
    pub fn ask(&mut self, request: Request) {
        self.requests.push_back(request);
    }

    /// Whether a shard is waiting for disk space, or for reads to work again.
    pub fn is_short(&self, shard: ShardId) -> bool {
        self.short.contains(&shard)
    }

    /// Returns when the next step is due; `None` if only a request or a result can trigger one.
    pub fn wait(&self) -> Option<Micros> {
        match self.doing {
            Operation::Nothing if !self.jobs.is_empty() || !self.requests.is_empty() => Some(0),
            Operation::Nothing => {
                let idle = (!self.unpersisted.is_empty()).then_some(self.active_at + IDLE);
                let retry = (!self.short.is_empty()).then_some(self.retried_at + IDLE);
                idle.into_iter().chain(retry).min()
            }
            Operation::Synced(_) | Operation::Yielding => Some(0),
            _ => None,
        }
    }

    /// Returns the next action. An error is fatal to the node.
    pub fn next(
        &mut self,
        now: Micros,
        tables: &dyn Tables,
        notices: &mut Vec<Notice>,
    ) -> Result<Next, StoreError> {
        match self.doing {
            Operation::Nothing => {}
            Operation::Synced(shard) => {
                self.doing = Operation::Persisting(shard);
                return Ok(Next::Persist(shard));
            }
            Operation::Yielding => {
                self.doing = Operation::Nothing;
                return Ok(Next::Wait(self.wait()));
            }
            Operation::Ended => return Ok(Next::End),
            doing => unreachable!("the result of {doing:?} was not reported"),
        }
        // Retry even when busy: replicated writes keep arriving while this disk is full.
        if !self.short.is_empty() && now >= self.retried_at + IDLE {
            self.retry(now);
        }
        loop {
            if let Some(shard) = self.next_shard(now) {
                self.active_at = now;
                if self.has_space_for(shard, tables)? {
                    self.unpersisted.remove(&shard);
                    self.doing = Operation::Syncing(shard);
                    return Ok(Next::Sync);
                }
                self.on_disk_full(shard, tables, notices);
            } else if matches!(self.doing, Operation::Ended) {
                return Ok(Next::End);
            } else if let Some(request) = self.requests.pop_front() {
                self.active_at = now;
                if let Some(flush) = self.serve(now, request, tables, notices)? {
                    return Ok(Next::Write(flush));
                }
            } else if !self.unpersisted.is_empty() && now >= self.active_at + IDLE {
                self.active_at = now;
                let shards = self.unpersisted.keys().copied();
                let (large, small): (VecDeque<_>, _) =
                    shards.partition(|shard| self.unpersisted[shard] >= PROMPT_BYTES);
                self.jobs.extend(large.into_iter().map(Job::One));
                self.jobs.push_back(Job::AnyOf(small));
            } else {
                return Ok(Next::Wait(self.wait()));
            }
        }
    }

    /// Handles the completion of [`Next::Write`].
    pub fn on_written(&mut self, tables: &dyn Tables, notices: &mut Vec<Notice>) {
        if let Operation::WritingPage(shard) = self.doing {
            self.doing = Operation::Yielding;
            self.unpersisted.insert(shard, tables.unpersisted_bytes(shard));
            self.jobs.extend(self.short.contains(&shard).then_some(Job::One(shard)));
            return self.jobs.push_back(Job::Largest);
        }
        let Operation::Writing { shard, mark, durable } = self.doing else {
            unreachable!("no flush is being written")
        };
        self.doing = Operation::Nothing;
        if durable {
            self.undurable.push_back((shard, mark));
            return self.jobs.push_back(Job::Undurable);
        }
        notices.push(Notice::Flushed { shard, mark });
        self.unpersisted.insert(shard, tables.unpersisted_bytes(shard));
        if self.hurried.remove(&shard) || self.short.contains(&shard) {
            self.jobs.push_back(Job::One(shard));
        }
        self.jobs.push_back(Job::Largest);
    }

    /// Handles the completion of [`Next::Sync`].
    pub fn on_synced(&mut self) {
        let Operation::Syncing(shard) = self.doing else { unreachable!("no sync is in progress") };
        self.doing = Operation::Synced(shard);
    }

    /// Handles the result of [`Next::Persist`]. An error is fatal to the node.
    pub fn on_persisted(
        &mut self,
        done: Result<Checkpoint, StoreError>,
        tables: &dyn Tables,
        notices: &mut Vec<Notice>,
    ) -> Result<(), StoreError> {
        let Operation::Persisting(shard) = self.doing else {
            unreachable!("no table is being persisted")
        };
        self.doing = Operation::Nothing;
        if matches!(done, Err(StoreError::Unreadable(_))) {
            self.unreadable.entry(shard).or_insert(self.active_at);
        } else {
            self.unreadable.remove(&shard);
        }
        let mark = match done {
            Err(StoreError::Full { .. } | StoreError::Unreadable(_)) => {
                // This triggers the next compaction attempt.
                notices.push(Notice::CompactionWanted(shard));
                self.on_disk_full(shard, tables, notices);
                return Ok(());
            }
            done => done?,
        };
        // Another flush of the shard may be waiting for space by now.
        if self.deferred.iter().all(|flush| flush.shard != shard) {
            self.note_space(shard, true, notices);
        }
        notices.extend([
            Notice::Durable { shard, applied: mark.applied },
            Notice::CompactionWanted(shard),
        ]);
        // Any job may be the first to succeed after a failure.
        if let Some(at) = self.undurable.iter().position(|(other, _)| *other == shard) {
            notices.extend(
                self.undurable.remove(at).map(|(shard, mark)| Notice::Flushed { shard, mark }),
            );
            self.jobs.extend((!self.undurable.is_empty()).then_some(Job::Undurable));
        }
        if let Some(Job::One(_) | Job::AnyOf(_)) = self.jobs.front() {
            self.jobs.pop_front();
        }
        Ok(())
    }

    /// Returns the next shard to persist, if any.
    fn next_shard(&mut self, now: Micros) -> Option<ShardId> {
        loop {
            let shard = match self.jobs.front_mut()? {
                Job::One(shard) => Some(*shard),
                Job::Undurable => self.undurable.front().map(|(shard, _)| *shard),
                Job::Largest => {
                    let is_much =
                        self.unpersisted.values().sum::<u64>() > self.unpersisted_bytes_max;
                    let largest = self.unpersisted.iter().max_by_key(|(_, bytes)| **bytes);
                    largest.filter(|_| is_much).map(|(shard, _)| *shard)
                }
                Job::AnyOf(shards) => shards.pop_front(),
                Job::Last(shards, until) => {
                    let shard = shards.pop_front().filter(|_| now < *until);
                    if shard.is_none() {
                        self.doing = Operation::Ended;
                        return None;
                    }
                    shard
                }
            };
            if shard.is_some() {
                return shard;
            }
            self.jobs.pop_front();
        }
    }

    /// Defers persisting a shard until there is disk space.
    fn on_disk_full(&mut self, shard: ShardId, tables: &dyn Tables, notices: &mut Vec<Notice>) {
        self.unpersisted.insert(shard, tables.unpersisted_bytes(shard));
        self.note_space(shard, false, notices);
        if let Some(Job::One(_) | Job::Undurable | Job::Largest) = self.jobs.front() {
            self.jobs.pop_front();
        }
    }

    fn has_space_for(&self, shard: ShardId, tables: &dyn Tables) -> Result<bool, StoreError> {
        let bytes = tables.unpersisted_bytes(shard);
        Ok(tables.free_bytes()? >= bytes + bytes / 2 + PERSIST_MARGIN_BYTES)
    }

    /// Serves a request. Returns the flush to write, if any.
    fn serve(
        &mut self,
        now: Micros,
        request: Request,
        tables: &dyn Tables,
        notices: &mut Vec<Notice>,
    ) -> Result<Option<Flush>, StoreError> {
        match request {
            Request::Write(flush) => return self.write(flush, tables, notices),
            Request::Hurry(shard) => {
                self.hurried.insert(shard);
                // A table that contains everything already is not flushed again.
                if tables.unpersisted_bytes(shard) > 0 {
                    self.jobs.push_back(Job::One(shard));
                }
            }
            Request::CompactionDone(shard) => {
                if tables.unpersisted_bytes(shard) > 0 {
                    self.jobs.push_back(Job::One(shard));
                }
            }
            Request::ReclaimSpace => {
                self.jobs.extend(self.unpersisted.keys().copied().map(Job::One));
                notices.extend(tables.shards().into_iter().map(Notice::CompactionWanted));
            }
            Request::Open(shard) => {
                self.drop_table(shard, tables, notices)?;
                notices.push(Notice::Opened(shard));
            }
            Request::Drop(shard) => self.drop_table(shard, tables, notices)?,
            Request::Wipe(Wipe::Journal) => notices.push(Notice::Wiped),
            Request::Wipe(Wipe::AllFiles) => notices.push(Notice::RewriteWanted),
            Request::Close => {
                self.jobs.push_back(Job::Last(tables.shards().into(), now + CLOSE_TIMEOUT));
            }
        }
        Ok(None)
    }

    /// Returns the flush if it fits on the disk, and queues it otherwise.
    fn write(
        &mut self,
        mut flush: Flush,
        tables: &dyn Tables,
        notices: &mut Vec<Notice>,
    ) -> Result<Option<Flush>, StoreError> {
        let (shard, mark, durable) = (flush.shard, flush.mark, flush.durable);
        // Pages must not pile up in memory while they cannot be persisted.
        let is_piling =
            flush.has_pages() && self.unpersisted.get(&shard) > Some(&self.unpersisted_bytes_max);
        let has_space = !is_piling
            && tables.free_bytes()? >= PERSIST_MARGIN_BYTES
            && match tables.make_ready(shard, flush.clear) {
                Err(StoreError::Full { .. }) => false,
                done => done.map(|()| true)?,
            };
        if !has_space {
            self.deferred.push_back(flush);
            self.note_space(shard, false, notices);
            return Ok(None);
        }
        match flush.take_page() {
            Ok(None) => {}
            Ok(page) => {
                self.unreadable.remove(&shard);
                self.requests.push_back(Request::Write(flush));
                self.doing = Operation::WritingPage(shard);
                return Ok(page);
            }
            Err(error) => {
                let since = *self.unreadable.entry(shard).or_insert(self.active_at);
                if self.active_at >= since + UNREADABLE_TIMEOUT {
                    return Err(error.into());
                }
                self.deferred.push_back(flush);
                self.note_space(shard, false, notices);
                return Ok(None);
            }
        }
        if flush.clear && !durable {
            // The old files are deleted only once the new table is persisted.
            self.hurried.insert(shard);
        }
        self.doing = Operation::Writing { shard, mark, durable };
        Ok(Some(flush))
    }

    /// Retries the work that was waiting for disk space.
    fn retry(&mut self, now: Micros) {
        self.retried_at = now;
        for flush in self.deferred.drain(..).rev() {
            self.requests.push_front(Request::Write(flush));
        }
        self.jobs.push_back(Job::Undurable);
        let is_undurable = |shard| self.undurable.iter().any(|(other, _)| *other == shard);
        let shards = self.short.iter().copied();
        let shards = shards.filter(|shard| self.unpersisted.contains_key(shard));
        self.jobs.extend(shards.filter(|shard| !is_undurable(*shard)).map(Job::One));
    }

    /// Drops a removed replica's table, so that a later replica starts empty. Resets the durable
    /// index, or the journal would treat that replica's entries as already persisted.
    fn drop_table(
        &mut self,
        shard: ShardId,
        tables: &dyn Tables,
        notices: &mut Vec<Notice>,
    ) -> Result<(), StoreError> {
        tables.drop_shard(shard)?;
        self.unpersisted.remove(&shard);
        self.hurried.remove(&shard);
        self.unreadable.remove(&shard);
        self.deferred.retain(|flush| flush.shard != shard);
        self.requests.retain(
            |it| !matches!(it, Request::Write(flush) if flush.shard == shard && flush.has_pages()),
        );
        self.undurable.retain(|(other, _)| *other != shard);
        self.note_space(shard, true, notices);
        notices.push(Notice::Durable { shard, applied: 0 });
        Ok(())
    }

    /// Notifies the journal driver when the first shard starts, or the last stops, waiting for
    /// space.
    fn note_space(&mut self, shard: ShardId, has_space: bool, notices: &mut Vec<Notice>) {
        if has_space {
            self.short.remove(&shard);
        } else {
            self.short.insert(shard);
        }
        let is_overdue = |since: &Micros| self.active_at >= since + UNREADABLE_TIMEOUT;
        let waits =
            self.short.iter().any(|shard| self.unreadable.get(shard).is_none_or(is_overdue));
        if std::mem::replace(&mut self.waits, waits) != waits {
            notices.push(Notice::Waits(waits));
        }
    }
}
