//! The journal thread, which writes for all workers. A single worker may bypass it
//! (`journal/shared.rs`).
//!
//! `quorate_drivers::journal` decides what to write and what to report to the workers. The first
//! failed write or sync ends the process, since the disk's state is then unknown until a restart
//! recovers it.

pub(crate) mod reader;
mod shared;

pub(crate) use shared::{SharedJournal, Shortcut};

use crate::inbox::{Inboxes, Input};
use crate::observed::Observed;
use crate::serve::Fatal;
use crate::{queue, store};
use quorate_drivers::Micros;
use quorate_drivers::journal::{EndsWith, JournalDriver, Next, Notice, Wait};
use quorate_node::home;
use quorate_storage::journal::JournalError;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

// Any turn must fit in one frame. The margin is for record headers, one or two per shard.
const _: () = assert!(
    quorate_node::turn_bytes_bound(crate::serve::QUERY_BUFFER_BYTES_MAX) + (256 << 20)
        <= quorate_storage::journal::FRAME_BYTES_MAX
);

/// A request to the journal thread. A sync request carries a sender that signals completion.
pub(crate) type Request = quorate_drivers::journal::Request<Sender<()>>;

pub(crate) struct JournalThread {
    pub(crate) journal: Arc<SharedJournal>,
    /// The driver's time is relative to `started`.
    pub(crate) driver: JournalDriver<Sender<()>>,
    pub(crate) started: Instant,
    pub(crate) requests: queue::Reader<Request>,
    pub(crate) inboxes: Inboxes,
    /// For requests to persist a shard early.
    pub(crate) store: Sender<store::Request>,
    pub(crate) reader: Sender<reader::Located>,
    pub(crate) fatal: Fatal,
    pub(crate) observed: Arc<Observed>,
}

impl JournalThread {
    /// Serves requests until asked to close.
    pub(crate) fn run(mut self) {
        if let Err(error) = self.serve() {
            self.fatal.stop(&format!("the journal failed: {error}"));
        }
    }

    fn serve(&mut self) -> Result<(), JournalError> {
        let mut notices = Vec::new();
        let mut can_ask = true;
        loop {
            let now = self.now();
            let next = self.journal.drive(now, &mut self.driver, |driver, journal| {
                driver.next(now, journal, &mut notices)
            })?;
            notices.drain(..).for_each(|notice| self.pass_on(notice));
            match next {
                Next::Append => {
                    self.append(&mut notices)?;
                    notices.drain(..).for_each(|notice| self.pass_on(notice));
                }
                Next::Wait(wait) => {
                    self.observe();
                    self.wait(wait, &mut can_ask);
                }
                Next::End => return Ok(()),
            }
            while let Some(request) = self.requests.try_recv() {
                self.driver.ask(self.now(), request);
            }
        }
    }

    fn now(&self) -> Micros {
        self.started.elapsed().as_micros() as Micros
    }

    fn append(&mut self, notices: &mut Vec<Notice<Sender<()>>>) -> Result<(), JournalError> {
        let began = Instant::now();
        let batch = self.driver.batch();
        let done = self.journal.lock().append(&batch.records, batch.sync);
        if done.is_ok() && !batch.records.is_empty() {
            let sync = batch.is_awaited.then(|| began.elapsed());
            sync.inspect(|time| self.journal.took(*time));
            self.observed.appended(batch.bytes, sync);
        }
        let now = self.now();
        self.journal.drive(now, &mut self.driver, |driver, journal| {
            driver.on_appended(now, done, journal, notices)
        })?;
        self.observe();
        Ok(())
    }

    fn observe(&self) {
        self.observed.disk_free(self.driver.free_bytes());
        self.observed.journal_bytes(self.journal.lock().bytes());
    }

    fn wait(&mut self, wait: Wait, can_ask: &mut bool) {
        let time = Duration::from_micros(wait.until.saturating_sub(self.now()));
        match wait.ends_with {
            EndsWith::Nothing => thread::sleep(time),
            EndsWith::Awaited => self.requests.linger(time),
            EndsWith::Request => match self.requests.recv_timeout(time) {
                Ok(request) => self.driver.ask(self.now(), request),
                Err(RecvTimeoutError::Timeout) => {}
                // Already closing, but the last writes may be waiting for disk space.
                Err(RecvTimeoutError::Disconnected) if !*can_ask => thread::sleep(time),
                Err(RecvTimeoutError::Disconnected) => {
                    *can_ask = false;
                    self.driver.ask(self.now(), Request::Close);
                }
            },
        }
    }

    fn pass_on(&self, notice: Notice<Sender<()>>) {
        match notice {
            Notice::Persisted { worker, ticket } => {
                self.inboxes.send(worker, Input::Persisted(ticket));
            }
            // The caller may have stopped waiting.
            Notice::Synced(done) => drop(done.send(())),
            Notice::DiskFree(bytes) => self.inboxes.send_all(|| Input::DiskFree(bytes)),
            Notice::DiskFull(full) => {
                if full {
                    tracing::error!(
                        free_bytes = self.driver.free_bytes(),
                        "the disk is full, or has no free inodes: writes are refused until space is freed; reads \
                         continue"
                    );
                } else {
                    tracing::info!("the disk has free space again: writes are accepted");
                }
                self.inboxes.send_all(|| Input::DiskFull(full));
            }
            Notice::ReserveUsed(used) => self.inboxes.send_all(|| Input::ReserveUsed(used)),
            Notice::Throttled(on) => {
                if on {
                    tracing::warn!(
                        journal_bytes = self.journal.lock().bytes(),
                        "the tables are far behind the journal: writes wait until they have \
                         caught up; reads continue"
                    );
                } else {
                    tracing::info!("the tables have caught up: writes resume");
                }
                self.inboxes.send_all(|| Input::Throttled(on));
            }
            Notice::FlushWanted(shard) => {
                let home = home(shard, self.inboxes.len());
                self.inboxes.send(home, Input::FlushWanted(shard));
                // Sending fails only during shutdown.
                let _ = self.store.send(store::Request::Hurry(shard));
            }
            Notice::Located(read, plan) => drop(self.reader.send((read, plan))),
            Notice::Wiped(wipe) => drop(self.store.send(store::Request::Wipe(wipe))),
            Notice::ReclaimSpace => drop(self.store.send(store::Request::ReclaimSpace)),
        }
    }
}
