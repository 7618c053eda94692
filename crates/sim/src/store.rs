//! Runs the production store driver on simulated tables.

use crate::queue::Micros;
use crate::table::{Content, SimTable};
use quorate_base::ShardId;
use quorate_data::table::{Flush, Table, TableOp};
use quorate_drivers::store::{Next, StoreDriver, Tables};
use quorate_storage::store::StoreError;

pub(crate) use quorate_drivers::store::{Notice, Request};

/// An output of the store.
#[derive(Debug)]
pub(crate) enum Said {
    Notice(Notice),
    /// Asks the journal to sync and report completion.
    Sync,
    /// The store has closed.
    Closed,
}

/// The disk's latency.
pub(crate) trait Pace {
    /// Returns the time to write a flush of `ops` changes.
    fn write_us(&mut self, ops: usize) -> Micros;
    /// Returns the time to make `bytes` durable.
    fn persist_us(&mut self, bytes: u64) -> Micros;
}

/// The disk operation in progress, and its completion time.
#[derive(Debug)]
enum Operation {
    Write(Flush, Micros),
    Persist(ShardId, Micros),
}

/// The simulated store thread of a node.
#[derive(Debug)]
pub(crate) struct StoreProcess {
    disk: SimTables,
    driver: StoreDriver,
    doing: Option<Operation>,
    is_closed: bool,
}

/// The tables by shard, and whether their disk is full.
#[derive(Debug)]
pub(crate) struct SimTables {
    tables: Vec<SimTable>,
    full: bool,
}

impl StoreProcess {
    pub(crate) fn new(tables: SimTables, unpersisted_bytes_max: u64, now: Micros) -> Self {
        Self {
            disk: tables,
            driver: StoreDriver::new(unpersisted_bytes_max, now),
            doing: None,
            is_closed: false,
        }
    }

    /// The tables, by shard.
    pub(crate) fn tables(&self) -> &[SimTable] {
        &self.disk.tables
    }

    pub(crate) fn set_full(&mut self, full: bool) {
        self.disk.full = full;
    }

    /// Queues a request for [`StoreProcess::run`].
    pub(crate) fn ask(&mut self, request: Request) {
        if let Request::Open(shard) | Request::Drop(shard) = request {
            let count = self.disk.tables.len().max(shard as usize + 1);
            self.disk.tables.resize_with(count, SimTable::default);
        }
        self.driver.ask(request);
    }

    /// Returns when [`StoreProcess::run`] is next due.
    pub(crate) fn next_at(&self, now: Micros) -> Option<Micros> {
        match &self.doing {
            Some(Operation::Write(_, until) | Operation::Persist(_, until)) => Some(*until),
            None => self.driver.wait().map(|until| until.max(now)),
        }
    }

    /// The journal has synced.
    pub(crate) fn on_synced(&mut self) {
        self.driver.on_synced();
    }

    /// Performs the work that is due. An error is fatal to the node.
    pub(crate) fn run(
        &mut self,
        now: Micros,
        pace: &mut dyn Pace,
        said: &mut Vec<Said>,
    ) -> Result<(), StoreError> {
        let mut notices = Vec::new();
        match self.doing.take() {
            Some(Operation::Write(flush, until)) if until <= now => {
                self.disk.tables[flush.shard as usize].write(flush);
                self.driver.on_written(&self.disk, &mut notices);
            }
            Some(Operation::Persist(shard, until)) if until <= now => {
                let table = &self.disk.tables[shard as usize];
                let done = if self.disk.full { Err(full()) } else { Ok(table.persist()) };
                self.driver.on_persisted(done, &self.disk, &mut notices)?;
            }
            doing => self.doing = doing,
        }
        while self.doing.is_none() {
            let next = self.driver.next(now, &self.disk, &mut notices)?;
            said.extend(notices.drain(..).map(Said::Notice));
            match next {
                Next::Write(flush) => {
                    let changes = flush.ops.iter().map(TableOp::changes).sum();
                    self.doing = Some(Operation::Write(flush, now + pace.write_us(changes)));
                }
                Next::Persist(shard) => {
                    let bytes = self.disk.unpersisted_bytes(shard);
                    self.doing = Some(Operation::Persist(shard, now + pace.persist_us(bytes)));
                }
                Next::Sync => {
                    said.push(Said::Sync);
                    break;
                }
                Next::Wait(_) => break,
                Next::End => {
                    if !std::mem::replace(&mut self.is_closed, true) {
                        said.push(Said::Closed);
                    }
                    break;
                }
            }
        }
        Ok(())
    }
}

impl SimTables {
    /// Opens the tables from their durable contents.
    pub(crate) fn open(contents: Vec<Content>) -> Self {
        Self { tables: contents.into_iter().map(SimTable::open).collect(), full: false }
    }

    /// Returns what the tables keep when the process ends.
    pub(crate) fn durable(&self) -> Vec<Content> {
        self.tables.iter().map(SimTable::durable).collect()
    }
}

impl Tables for SimTables {
    fn table(&self, shard: ShardId) -> Box<dyn Table> {
        Box::new(self.tables[shard as usize].clone())
    }

    fn free_bytes(&self) -> Result<u64, StoreError> {
        Ok(if self.full { 0 } else { u64::MAX })
    }

    fn make_ready(&self, _: ShardId, _: bool) -> Result<(), StoreError> {
        if self.full { Err(full()) } else { Ok(()) }
    }

    fn unpersisted_bytes(&self, shard: ShardId) -> u64 {
        self.tables[shard as usize].unpersisted_bytes()
    }

    fn shards(&self) -> Vec<ShardId> {
        (0..).zip(&self.tables).filter(|(_, table)| table.holds_any()).map(|(id, _)| id).collect()
    }

    fn drop_shard(&self, shard: ShardId) -> Result<(), StoreError> {
        self.tables[shard as usize].drop_content();
        Ok(())
    }
}

fn full() -> StoreError {
    StoreError::Full { path: Default::default(), needed_bytes: 0 }
}
