//! When flushes are written to a node's tables, and when those are persisted.
//!
//! ```text
//!              ask                      next
//!  requests ─────────▶ those waiting ─────────▶ write a flush                  visible: the worker knows
//!                                       │
//!                                       └─────▶ sync the journal ──▶ persist   durable: the journal trims
//! ```
//!
//! A flush is visible when it is written, and durable when its table is persisted, which is put off while
//! that saves work. The journal keeps what is not persisted, so nothing is lost by waiting.
//!
//! Invariants:
//! - A table is persisted only after the journal has synced all that it contains: it must not keep
//!   what a crash takes from the other shards of the same transaction.
//! - Nothing is begun that may not fit the disk: a write that fails for want of room would end the
//!   node. The journal knows whether something waits for room, and writes are refused meanwhile.

#[cfg(test)]
mod tests;

use crate::{MILLISECOND, Micros, SECOND};
use quorate_base::{Index, ShardId};
use quorate_data::table::{Checkpoint, Flush, Table};
use quorate_storage::store::{Store, StoreError};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Without requests for this time, something that is in memory only is persisted. What found no room is
/// tried again as often.
const IDLE: Micros = 500 * MILLISECOND;

/// A shard is persisted only if the disk has half as much again free as is in memory only, and so
/// many bytes more.
const PERSIST_ROOM_BYTES: u64 = 8 << 20;

/// How long a node that ends persists its shards. The journal keeps what it does not come to.
/// At the bound: the journal keeps what the tables lack.
const CLOSE_PATIENCE: Micros = 5 * SECOND;

/// What the store is asked.
#[derive(Debug)]
pub enum Request {
    /// Apply a flush.
    Write(Flush),
    /// Persist this shard, and again with its next flush: the journal waits for it.
    Hurry(ShardId),
    /// Persist this shard if tidying up left something to.
    Tidied(ShardId),
    /// The disk is full: persist and tidy up whatever may give room back.
    MakeRoom,
    /// Give the shard an empty table; what is left of an earlier one goes.
    Open(ShardId),
    /// Forget the shard's table.
    Drop(ShardId),
    /// Persist everything, as far as there is time for it, and end.
    Close,
}

/// What is to be passed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// To the shard's home: its flush is done.
    Flushed {
        /// Which shard.
        shard: ShardId,
        /// That of the flush.
        mark: Checkpoint,
    },
    /// To the shard's home: its table is empty and can be used.
    Opened(ShardId),
    /// To the journal: see [`crate::journal::Request::Durable`].
    Durable {
        /// Which shard.
        shard: ShardId,
        /// Up to where its table contains it for good.
        applied: Index,
    },
    /// To the journal: see [`crate::journal::Request::StoreWaits`].
    Waits(bool),
    /// To whoever tidies up: there may be something to do in this shard's table.
    Untidy(ShardId),
}

/// What is to be done next.
#[derive(Debug)]
pub enum Next {
    /// Write this flush, then call [`StoreDriver::on_written`].
    Write(Flush),
    /// Have the journal make durable what it was asked for so far, then call
    /// [`StoreDriver::on_synced`].
    Sync,
    /// Persist the table of this shard, then call [`StoreDriver::on_persisted`].
    Persist(ShardId),
    /// Wait for a request, or until then if there is a time, and call [`StoreDriver::next`] again.
    Wait(Option<Micros>),
    /// Nothing more will be done.
    End,
}

/// The tables of a node, as far as their driver must know them.
pub trait Tables {
    /// Bytes of the disk that are free.
    fn free_bytes(&self) -> Result<u64, StoreError>;
    /// Does what a flush needs of the disk; `clear` is that of the flush. [`StoreError::Full`] means that
    /// there is no room even for that.
    fn make_ready(&self, shard: ShardId, clear: bool) -> Result<(), StoreError>;
    /// A reader of a shard's table, which may hold nothing yet.
    fn table(&self, shard: ShardId) -> Box<dyn Table>;
    /// Bytes of a shard that are in memory only.
    fn unpersisted_bytes(&self, shard: ShardId) -> u64;
    /// The shards that hold something.
    fn shards(&self) -> Vec<ShardId>;
    /// Forgets the table of a shard for good.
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

/// See the module.
#[derive(Debug)]
pub struct StoreDriver {
    requests: VecDeque<Request>,
    /// Served before the next request.
    jobs: VecDeque<Job>,
    doing: Doing,
    /// Shards of which something is in memory only, and how many bytes.
    unpersisted: BTreeMap<ShardId, u64>,
    /// When all shards together have more, the one with the most is persisted. A shard alone may have
    /// them all: the fewer and longer its runs, the less there is to compact.
    unpersisted_bytes_max: u64,
    /// Shards whose last flush is reported once it is durable.
    undurable: VecDeque<(ShardId, Checkpoint)>,
    /// Shards that the journal waits for.
    hurried: BTreeSet<ShardId>,
    /// Flushes for which the disk had no room. A shard has one flush at a time, so that there are
    /// few; the journal has what they hold, and a node that stops leaves them.
    no_room: VecDeque<Flush>,
    /// Shards that wait for room. The journal knows whether there are any.
    short: BTreeSet<ShardId>,
    /// When it was last tried again what found no room.
    retried_at: Micros,
    /// The last time there was something to do.
    active_at: Micros,
}

#[derive(Clone, Copy, Debug)]
enum Doing {
    Nothing,
    /// Writing a flush; its mark is reported now, or once it is `durable`.
    Writing {
        shard: ShardId,
        mark: Checkpoint,
        durable: bool,
    },
    /// Waiting for the journal, to persist a shard after it.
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
    /// Those whose flushes are reported only then, until there is no room.
    Undurable,
    /// Those with the most in memory only, until the others may stay there or there is no room.
    Largest,
    /// The first of these that there is room for.
    AnyOf(VecDeque<ShardId>),
    /// As many of these as there is time for. Then nothing more is done.
    Last(VecDeque<ShardId>, Micros),
}

impl StoreDriver {
    /// A driver of tables that are persisted. So many bytes of them may be in memory only.
    pub fn new(unpersisted_bytes_max: u64, now: Micros) -> Self {
        Self {
            requests: VecDeque::new(),
            jobs: VecDeque::new(),
            doing: Doing::Nothing,
            unpersisted: BTreeMap::new(),
            unpersisted_bytes_max,
            undurable: VecDeque::new(),
            hurried: BTreeSet::new(),
            no_room: VecDeque::new(),
            short: BTreeSet::new(),
            retried_at: now,
            active_at: now,
        }
    }

    /// Takes a request; [`StoreDriver::next`] serves it.
    pub fn ask(&mut self, request: Request) {
        self.requests.push_back(request);
    }

    /// Whether a shard waits for room.
    pub fn is_short(&self, shard: ShardId) -> bool {
        self.short.contains(&shard)
    }

    /// How long to wait if nothing else is asked and nothing is under way; `None`: for ever.
    pub fn wait(&self) -> Option<Micros> {
        match self.doing {
            Doing::Nothing if !self.jobs.is_empty() || !self.requests.is_empty() => Some(0),
            Doing::Nothing => {
                let idle = (!self.unpersisted.is_empty()).then_some(self.active_at + IDLE);
                let retry = (!self.short.is_empty()).then_some(self.retried_at + IDLE);
                idle.into_iter().chain(retry).min()
            }
            Doing::Synced(_) => Some(0),
            _ => None,
        }
    }

    /// What is to be done now. An error ends the node.
    pub fn next(
        &mut self,
        now: Micros,
        tables: &dyn Tables,
        notices: &mut Vec<Notice>,
    ) -> Result<Next, StoreError> {
        match self.doing {
            Doing::Nothing => {}
            Doing::Synced(shard) => {
                self.doing = Doing::Persisting(shard);
                return Ok(Next::Persist(shard));
            }
            Doing::Ended => return Ok(Next::End),
            doing => unreachable!("the outcome of {doing:?} is not told"),
        }
        // However busy it is: other nodes' writes come even when this one's disk is full.
        if !self.short.is_empty() && now >= self.retried_at + IDLE {
            self.retry(now);
        }
        loop {
            if let Some(shard) = self.next_shard(now) {
                self.active_at = now;
                if self.has_room_for(shard, tables)? {
                    self.unpersisted.remove(&shard);
                    self.doing = Doing::Syncing(shard);
                    return Ok(Next::Sync);
                }
                self.on_no_room(shard, tables, notices);
            } else if matches!(self.doing, Doing::Ended) {
                return Ok(Next::End);
            } else if let Some(request) = self.requests.pop_front() {
                self.active_at = now;
                if let Some(flush) = self.serve(now, request, tables, notices)? {
                    return Ok(Next::Write(flush));
                }
            } else if !self.unpersisted.is_empty() && now >= self.active_at + IDLE {
                self.active_at = now;
                self.jobs.push_back(Job::AnyOf(self.unpersisted.keys().copied().collect()));
            } else {
                return Ok(Next::Wait(self.wait()));
            }
        }
    }

    /// The flush is written.
    pub fn on_written(&mut self, tables: &dyn Tables, notices: &mut Vec<Notice>) {
        let Doing::Writing { shard, mark, durable } = self.doing else {
            unreachable!("no flush is being written")
        };
        self.doing = Doing::Nothing;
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

    /// The journal has synced.
    pub fn on_synced(&mut self) {
        let Doing::Syncing(shard) = self.doing else {
            unreachable!("nobody waits for the journal")
        };
        self.doing = Doing::Synced(shard);
    }

    /// The table is persisted up to this mark, or not. An error ends the node.
    pub fn on_persisted(
        &mut self,
        done: Result<Checkpoint, StoreError>,
        tables: &dyn Tables,
        notices: &mut Vec<Notice>,
    ) -> Result<(), StoreError> {
        let Doing::Persisting(shard) = self.doing else { unreachable!("nothing is persisted") };
        self.doing = Doing::Nothing;
        let mark = match done {
            Err(StoreError::Full { .. }) => {
                // The next attempt to compact it comes from there.
                notices.push(Notice::Untidy(shard));
                self.on_no_room(shard, tables, notices);
                return Ok(());
            }
            done => done?,
        };
        // A flush of it may have come meanwhile, and wait for room.
        if self.no_room.iter().all(|flush| flush.shard != shard) {
            self.note_room(shard, true, notices);
        }
        notices.extend([Notice::Durable { shard, applied: mark.applied }, Notice::Untidy(shard)]);
        match self.jobs.front() {
            Some(Job::Undurable) => {
                let (shard, mark) = self.undurable.pop_front().expect("it was persisted for this");
                notices.push(Notice::Flushed { shard, mark });
            }
            Some(Job::One(_) | Job::AnyOf(_)) => drop(self.jobs.pop_front()),
            Some(Job::Largest | Job::Last(..)) | None => {}
        }
        Ok(())
    }

    /// The shard to persist now, if there is one.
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
                        self.doing = Doing::Ended;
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

    /// A shard cannot be persisted now.
    fn on_no_room(&mut self, shard: ShardId, tables: &dyn Tables, notices: &mut Vec<Notice>) {
        self.unpersisted.insert(shard, tables.unpersisted_bytes(shard));
        self.note_room(shard, false, notices);
        if let Some(Job::One(_) | Job::Undurable | Job::Largest) = self.jobs.front() {
            self.jobs.pop_front();
        }
    }

    fn has_room_for(&self, shard: ShardId, tables: &dyn Tables) -> Result<bool, StoreError> {
        let bytes = tables.unpersisted_bytes(shard);
        Ok(tables.free_bytes()? >= bytes + bytes / 2 + PERSIST_ROOM_BYTES)
    }

    /// Serves a request; returns a flush if that is to be written.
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
            Request::Tidied(shard) => {
                if tables.unpersisted_bytes(shard) > 0 {
                    self.jobs.push_back(Job::One(shard));
                }
            }
            Request::MakeRoom => {
                self.jobs.extend(self.unpersisted.keys().copied().map(Job::One));
                notices.extend(tables.shards().into_iter().map(Notice::Untidy));
            }
            Request::Open(shard) => {
                self.drop_table(shard, tables, notices)?;
                notices.push(Notice::Opened(shard));
            }
            Request::Drop(shard) => self.drop_table(shard, tables, notices)?,
            Request::Close => {
                self.jobs.push_back(Job::Last(tables.shards().into(), now + CLOSE_PATIENCE));
            }
        }
        Ok(None)
    }

    /// Returns the flush if there is room for it; otherwise it waits.
    fn write(
        &mut self,
        flush: Flush,
        tables: &dyn Tables,
        notices: &mut Vec<Notice>,
    ) -> Result<Option<Flush>, StoreError> {
        let (shard, mark, durable) = (flush.shard, flush.mark, flush.durable);
        let has_room = tables.free_bytes()? >= PERSIST_ROOM_BYTES
            && match tables.make_ready(shard, flush.clear) {
                Err(StoreError::Full { .. }) => false,
                done => done.map(|()| true)?,
            };
        if !has_room {
            self.no_room.push_back(flush);
            self.note_room(shard, false, notices);
            return Ok(None);
        }
        self.doing = Doing::Writing { shard, mark, durable };
        Ok(Some(flush))
    }

    /// Tries again what found no room.
    fn retry(&mut self, now: Micros) {
        self.retried_at = now;
        for flush in self.no_room.drain(..).rev() {
            self.requests.push_front(Request::Write(flush));
        }
        self.jobs.push_back(Job::Undurable);
        let is_undurable = |shard| self.undurable.iter().any(|(other, _)| *other == shard);
        let shards = self.short.iter().copied();
        let shards = shards.filter(|shard| self.unpersisted.contains_key(shard));
        self.jobs.extend(shards.filter(|shard| !is_undurable(*shard)).map(Job::One));
    }

    /// Forgets a shard whose replica has gone, so that the next one begins with nothing. The journal
    /// has forgotten what it held of it, and must not take entries to come for durable.
    fn drop_table(
        &mut self,
        shard: ShardId,
        tables: &dyn Tables,
        notices: &mut Vec<Notice>,
    ) -> Result<(), StoreError> {
        tables.drop_shard(shard)?;
        self.unpersisted.remove(&shard);
        self.hurried.remove(&shard);
        self.no_room.retain(|flush| flush.shard != shard);
        self.undurable.retain(|(other, _)| *other != shard);
        self.note_room(shard, true, notices);
        notices.push(Notice::Durable { shard, applied: 0 });
        Ok(())
    }

    /// Tells the journal if the first shard waits for room, or the last no longer does.
    fn note_room(&mut self, shard: ShardId, has_room: bool, notices: &mut Vec<Notice>) {
        let before = self.short.is_empty();
        if has_room {
            self.short.remove(&shard);
        } else {
            self.short.insert(shard);
        }
        if self.short.is_empty() != before {
            notices.push(Notice::Waits(before));
        }
    }
}
