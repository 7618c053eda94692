//! Runs the production journal and its driver on a simulated disk.
//!
//! An append is written when it starts and synced when it ends, so a crash in between may keep,
//! lose or tear each of its sectors.

use crate::queue::Micros;
use crate::shape::Knobs;
use quorate_base::{Index, ShardId};
use quorate_cluster::status::JournalFacts;
use quorate_drivers::journal::{Bounds, JournalDriver, Next};
use quorate_node::Histogram;
use quorate_storage::journal::{Disk, Journal, JournalError, MemoryDisk};
use std::collections::BTreeMap;

/// A request to the journal. Only the store waits for a sync.
pub(crate) type Request = quorate_drivers::journal::Request<()>;

/// A notification from the journal.
pub(crate) type Notice = quorate_drivers::journal::Notice<()>;

/// Segments kept for reuse.
pub(crate) const SEGMENTS_PREPARED: usize = 4;

/// The disk's latency.
pub(crate) trait Pace {
    /// Returns the duration of a write that starts now.
    fn journal_us(&mut self, bytes: usize, sync: bool) -> Micros;
}

/// The simulated journal thread of a node.
#[derive(Debug)]
pub(crate) struct JournalProcess {
    journal: Journal<MemoryDisk>,
    driver: JournalDriver<()>,
    /// When the append in progress completes.
    appending: Option<Micros>,
    appended_bytes: u64,
    syncs: Histogram,
}

impl JournalProcess {
    /// Creates the process. `durable` has the durable index of each shard's table.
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

    /// Queues a request for [`JournalProcess::run`].
    pub(crate) fn ask(&mut self, now: Micros, request: Request) {
        self.driver.ask(now, request);
    }

    /// Returns when [`JournalProcess::run`] is next due.
    pub(crate) fn next_at(&self, now: Micros) -> Micros {
        self.appending.unwrap_or_else(|| self.driver.wait().until.max(now))
    }

    /// Returns when the sync in progress completes, if there is one.
    pub(crate) fn syncing_until(&self) -> Option<Micros> {
        self.appending.filter(|_| self.driver.batch().sync)
    }

    /// Performs the work that is due. An error is fatal to the node.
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

    /// Returns statistics. Recent latency covers the syncs since `earlier`.
    pub(crate) fn facts(&self, earlier: &Histogram) -> JournalFacts {
        JournalFacts {
            bytes: self.journal.bytes(),
            appended_bytes: self.appended_bytes,
            sync_latency: self.syncs.clone(),
            recent_sync_latency: self.syncs.since(earlier),
        }
    }

    pub(crate) fn disk(&self) -> &MemoryDisk {
        self.journal.disk()
    }

    pub(crate) fn disk_mut(&mut self) -> &mut MemoryDisk {
        self.journal.disk_mut()
    }

    /// Ends the process and returns its disk.
    pub(crate) fn into_disk(self) -> MemoryDisk {
        self.journal.into_disk()
    }
}

/// Which writes a disk has space for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FreeSpace {
    #[default]
    Everything,
    /// Overwrites only.
    InPlace,
    Nothing,
}

/// Makes a disk full or unlimited.
pub(crate) fn set_free_space(disk: &mut MemoryDisk, free_space: FreeSpace) {
    let used: u64 = disk.list().map_or(0, |all| all.iter().map(|(_, bytes)| bytes).sum());
    disk.capacity_bytes = if free_space == FreeSpace::Everything { 0 } else { used.max(1) };
    disk.refuses_writes = free_space == FreeSpace::Nothing;
}
