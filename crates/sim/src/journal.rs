//! A node's journal process: the production journal on a simulated disk, driven as `crates/quorate`
//! drives it.
//!
//! What is appended is written when that begins and synced when it ends, so a crash in between leaves
//! each of its sectors to its fate.

use crate::queue::Micros;
use crate::shape::Knobs;
use quorate_base::{Index, ShardId};
use quorate_drivers::journal::{Bounds, JournalDriver, Next};
use quorate_node::Histogram;
use quorate_node::status::JournalFacts;
use quorate_storage::journal::{Disk, Journal, JournalError, MemoryDisk};
use std::collections::BTreeMap;

/// What the process is asked. Only the store waits for a sync.
pub(crate) type Request = quorate_drivers::journal::Request<()>;

/// What the process says.
pub(crate) type Notice = quorate_drivers::journal::Notice<()>;

/// Segments kept to be used again.
pub(crate) const SEGMENTS_PREPARED: usize = 4;

/// How long the disk takes.
pub(crate) trait Pace {
    /// Microseconds until something that begins now and writes so many bytes is done.
    fn journal_us(&mut self, bytes: usize, sync: bool) -> Micros;
}

/// See the module.
#[derive(Debug)]
pub(crate) struct JournalProcess {
    journal: Journal<MemoryDisk>,
    driver: JournalDriver<()>,
    /// The append under way ends then.
    appending: Option<Micros>,
    appended_bytes: u64,
    syncs: Histogram,
}

impl JournalProcess {
    /// Serves `journal`; the tables contain `durable`.
    pub(crate) fn new(
        journal: Journal<MemoryDisk>,
        durable: BTreeMap<ShardId, Index>,
        knobs: &Knobs,
        now: Micros,
    ) -> Self {
        let bounds = Bounds {
            tail_bytes_max: knobs.tail_bytes_max,
            behind_bytes_max: knobs.throttle_bytes,
            segments_prepared: SEGMENTS_PREPARED,
        };
        let driver = JournalDriver::new(durable, bounds, now);
        Self { journal, driver, appending: None, appended_bytes: 0, syncs: Histogram::default() }
    }

    /// Takes a request; [`JournalProcess::run`] serves it.
    pub(crate) fn ask(&mut self, now: Micros, request: Request) {
        self.driver.ask(now, request);
    }

    /// When [`JournalProcess::run`] is wanted next.
    pub(crate) fn next_at(&self, now: Micros) -> Micros {
        self.appending.unwrap_or_else(|| self.driver.wait().until.max(now))
    }

    /// Does what is due. An error ends the node.
    pub(crate) fn run(
        &mut self,
        now: Micros,
        pace: &mut dyn Pace,
        notices: &mut Vec<Notice>,
    ) -> Result<(), JournalError> {
        if self.appending.is_some_and(|until| now < until) {
            return Ok(());
        }
        if self.appending.take().is_some() {
            let done = if self.driver.batch().sync { self.journal.sync() } else { Ok(()) };
            self.driver.on_appended(now, done, &mut self.journal, notices)?;
        }
        while self.driver.next(now, &mut self.journal, notices)? == Next::Append {
            let batch = self.driver.batch();
            let done = self.journal.append(&batch.records, false);
            if done.is_ok() {
                let us = pace.journal_us(batch.bytes, batch.sync);
                self.appending = Some(now + us);
                self.appended_bytes += batch.bytes as u64;
                if batch.sync {
                    self.syncs.record(us, 1);
                }
                break;
            }
            self.driver.on_appended(now, done, &mut self.journal, notices)?;
        }
        Ok(())
    }

    /// What it has done; of late is what came after the `earlier` syncs.
    pub(crate) fn facts(&self, earlier: &Histogram) -> JournalFacts {
        JournalFacts {
            bytes: self.journal.bytes(),
            appended_bytes: self.appended_bytes,
            sync_latency: self.syncs.clone(),
            recent_sync_latency: self.syncs.since(earlier),
        }
    }

    /// The disk beneath.
    pub(crate) fn disk_mut(&mut self) -> &mut MemoryDisk {
        self.journal.disk_mut()
    }

    /// What is left when the process is gone.
    pub(crate) fn into_disk(self) -> MemoryDisk {
        self.journal.into_disk()
    }
}

/// What a disk has room for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Room {
    #[default]
    Everything,
    /// What is written in place of something.
    InPlace,
    Nothing,
}

/// Makes a disk full, or gives it room without end.
pub(crate) fn set_room(disk: &mut MemoryDisk, room: Room) {
    let used: u64 = disk.list().map_or(0, |all| all.iter().map(|(_, bytes)| bytes).sum());
    disk.capacity_bytes = if room == Room::Everything { 0 } else { used.max(1) };
    disk.refuses_writes = room == Room::Nothing;
}
