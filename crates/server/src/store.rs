//! The flush, compaction and scrub threads.
//!
//! `quorate_drivers::store` decides when to write and persist. Compactions take seconds and flushes
//! milliseconds, so compaction has its own thread. It runs at a lower priority than the workers,
//! and starts no compaction that might not fit on the disk.

pub(crate) mod scrub;

use crate::inbox::{Inboxes, Input};
use crate::serve::Fatal;
use crate::{journal, queue, redis_sync};
use quorate_base::ShardId;
use quorate_drivers::Micros;
pub(crate) use quorate_drivers::store::Request;
use quorate_drivers::store::{Next, Notice, Settling, StoreDriver};
use quorate_node::home;
use quorate_storage::store::{ReadError, Store, StoreError};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

/// Retry interval for compactions that lacked disk space, and for failed reads.
const COMPACT_RETRY: Duration = Duration::from_secs(1);

/// Interval at which a wipe checks the tables that it waits for.
const REWRITE_POLL: Duration = Duration::from_millis(100);

/// Nice value of the compaction thread: about a quarter of a core that it shares with a busy
/// worker.
#[cfg(target_os = "linux")]
const COMPACT_NICE: i32 = 5;

pub(crate) struct StoreThread {
    pub(crate) store: Arc<Store>,
    /// The driver's time is relative to `started`.
    pub(crate) driver: StoreDriver,
    pub(crate) started: Instant,
    pub(crate) requests: Receiver<Request>,
    pub(crate) inboxes: Inboxes,
    pub(crate) journal: queue::Writer<journal::Request>,
    pub(crate) fatal: Fatal,
    /// Shards that may need compaction.
    pub(crate) untidy: Sender<Compact>,
}

/// Lowers the calling thread's priority, where the system supports that.
fn lower_priority() {
    #[cfg(target_os = "linux")]
    {
        let thread = rustix::thread::gettid();
        if let Err(error) = rustix::process::setpriority_process(Some(thread), COMPACT_NICE) {
            tracing::debug!(%error, "cannot lower the priority of compactions");
        }
    }
}

/// A request to the compaction thread.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Compact {
    /// This shard may need work.
    Shard(ShardId),
    /// Rewrite all tables for a wipe.
    Rewrite,
}

/// Compacts shards, one after the other.
pub(crate) struct CompactionThread {
    pub(crate) store: Arc<Store>,
    pub(crate) untidy: Receiver<Compact>,
    pub(crate) tidied: Sender<Request>,
    pub(crate) inboxes: Inboxes,
    pub(crate) fatal: Fatal,
    /// Its time is relative to `started`.
    pub(crate) settling: Settling,
    pub(crate) started: Instant,
    /// Shards whose compaction is waiting for disk space.
    pub(crate) postponed: BTreeSet<ShardId>,
    /// Shards with a file that could not be read.
    pub(crate) unreadable: BTreeSet<ShardId>,
    /// The shards that a wipe still waits for, and when they are checked next.
    pub(crate) rewriting: Option<(Vec<ShardId>, Instant)>,
    /// Continues a wipe after the tables.
    pub(crate) redis_sync: Sender<redis_sync::Request>,
}

impl CompactionThread {
    /// Serves requests until the channel closes.
    pub(crate) fn run(mut self) {
        lower_priority();
        // The last process may have left waste.
        self.store.shards().into_iter().for_each(|shard| self.settling.add(shard, 0));
        let mut retried = Instant::now();
        loop {
            let until_settling = self.settle_one();
            if retried.elapsed() >= COMPACT_RETRY {
                (&self.postponed | &self.unreadable).into_iter().for_each(|shard| self.tidy(shard));
                retried = Instant::now();
            }
            let is_waiting = !self.postponed.is_empty() || !self.unreadable.is_empty();
            let wait = if is_waiting { COMPACT_RETRY } else { Duration::MAX };
            self.advance_rewrite();
            let wait = if self.rewriting.is_some() { REWRITE_POLL } else { wait };
            match self.untidy.recv_timeout(wait.min(until_settling)) {
                Ok(first) => {
                    // Deduplicate the queued requests.
                    let others: BTreeSet<Compact> = self.untidy.try_iter().collect();
                    [first].into_iter().chain(others).for_each(|request| self.serve(request));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn serve(&mut self, request: Compact) {
        match request {
            Compact::Shard(shard) => {
                self.settling.add(shard, self.now());
                self.tidy(shard);
            }
            Compact::Rewrite => self.rewriting = Some((self.store.begin_rewrite(), Instant::now())),
        }
    }

    /// Settles a shard if one is due. Returns the time until the next may be.
    fn settle_one(&mut self) -> Duration {
        if let Some(shard) = self.settling.next(self.now(), self.store.written_bytes())
            && !self.unreadable.contains(&shard)
        {
            self.store.settle(shard);
            // Reporting no work would keep the store thread from becoming idle.
            if self.compact(shard) {
                self.report(shard);
            }
            if self.store.awaits_readers(shard) {
                self.settling.add(shard, self.now());
            }
        }
        let until = |at: Micros| Duration::from_micros(at.saturating_sub(self.now()));
        self.settling.wait().map_or(Duration::MAX, until)
    }

    fn now(&self) -> Micros {
        self.started.elapsed().as_micros() as Micros
    }

    fn advance_rewrite(&mut self) {
        let Some((mut shards, _)) = self.rewriting.take_if(|(_, at)| *at <= Instant::now()) else {
            return;
        };
        shards.retain(|&shard| match self.store.advance_rewrite(shard) {
            Ok(true) => false,
            Ok(false) => {
                self.tidy(shard);
                // Other shards must not wait until all tables are rewritten.
                let others: BTreeSet<Compact> = self.untidy.try_iter().collect();
                others.into_iter().for_each(|request| self.serve(request));
                true
            }
            Err(error) => {
                self.fatal.stop(&format!("the store failed: {error}"));
                true
            }
        });
        if shards.is_empty() {
            // An error means that the node is stopping.
            let _ = self.redis_sync.send(redis_sync::Request::Wipe);
        } else {
            self.rewriting = Some((shards, Instant::now() + REWRITE_POLL));
        }
    }

    fn tidy(&mut self, shard: ShardId) {
        self.compact(shard);
        self.report(shard);
    }

    /// Compacts a shard as far as disk space allows. Returns whether anything changed.
    fn compact(&mut self, shard: ShardId) -> bool {
        let mut changed = false;
        let has_space = loop {
            match self.tidy_some(shard) {
                Ok(true) => changed = true,
                Ok(false) => {
                    if self.unreadable.remove(&shard) {
                        tracing::info!(shard, "the failed reads of a table no longer fail");
                    }
                    break true;
                }
                Err(StoreError::Full { needed_bytes, .. }) => {
                    if self.postponed.insert(shard) {
                        tracing::warn!(
                            shard,
                            needed_bytes,
                            "not enough disk space to compact a shard"
                        );
                    }
                    break false;
                }
                Err(StoreError::Unreadable(error)) => {
                    if self.unreadable.insert(shard) {
                        tracing::error!(shard, "{error}. The node keeps retrying. Check the disk");
                    }
                    // The first bad block of a file is rarely the only one.
                    for error in self.store.survey(shard).iter().chain([&error]) {
                        report_damage(&self.inboxes, shard, error);
                    }
                    break true;
                }
                Err(error) => self.fatal.stop(&format!("the store failed: {error}")),
            }
        };
        if has_space && self.postponed.remove(&shard) {
            tracing::info!(shard, "completed a compaction that was waiting for disk space");
        }
        changed
    }

    fn report(&self, shard: ShardId) {
        // An error means that the node is stopping.
        let _ = self.tidied.send(Request::CompactionDone(shard));
    }

    fn tidy_some(&self, shard: ShardId) -> Result<bool, StoreError> {
        let needed_bytes = self.store.maintain_bytes(shard);
        // Deletions run first and need no space.
        if needed_bytes > 0 && self.store.free_bytes()? < needed_bytes {
            return Err(StoreError::Full { path: PathBuf::new(), needed_bytes });
        }
        self.store.maintain(shard)
    }
}

/// Has every failed read logged with its file, reported to its worker, and repeated by the compaction thread.
/// Returns a signal for the scrub.
pub(crate) fn watch_reads(
    store: &Store,
    inboxes: Inboxes,
    untidy: Sender<Compact>,
) -> Receiver<()> {
    let (scrub, read_errors) = std::sync::mpsc::sync_channel(1);
    store.on_read_error(move |shard, error| {
        tracing::warn!(shard, "{error}");
        // The worker must know before the reader's client does, which may stop the node.
        report_damage(&inboxes, shard, error);
        // An error means that the node is stopping.
        let _ = untidy.send(Compact::Shard(shard));
        // An error means that a pass is already due.
        let _ = scrub.try_send(());
    });
    read_errors
}

/// Tells the shard's worker which keys are unreadable, if any.
fn report_damage(inboxes: &Inboxes, shard: ShardId, error: &ReadError) {
    if let Some(error) = error.for_table() {
        inboxes.send(home(shard, inboxes.len()), Input::TableDamaged(shard, error));
    }
}

impl StoreThread {
    /// Serves requests until asked to close.
    pub(crate) fn run(mut self) {
        if let Err(error) = self.serve() {
            self.fatal.stop(&format!("the store failed: {error}"));
        }
    }

    fn serve(&mut self) -> Result<(), StoreError> {
        let mut notices = Vec::new();
        // Every flush and every compaction ends with a request to this thread.
        loop {
            let next = self.driver.next(self.now(), &*self.store, &mut notices)?;
            notices.drain(..).for_each(|notice| self.pass_on(notice));
            match next {
                Next::Write(flush) => {
                    write(&self.store, flush)?;
                    self.driver.on_written(&*self.store, &mut notices);
                }
                Next::Sync => {
                    let (done, synced) = channel();
                    if self.journal.send(journal::Request::Sync(done)).is_ok() {
                        // An error means that the journal has failed, which ends the process by itself.
                        let _ = synced.recv();
                    }
                    self.driver.on_synced();
                }
                Next::Persist(shard) => {
                    let done = self.store.persist(shard);
                    match &done {
                        _ if self.driver.is_short(shard) => {}
                        Err(StoreError::Full { needed_bytes, .. }) => tracing::error!(
                            shard,
                            needed_bytes,
                            "cannot flush a shard: the disk is full or compaction is too far \
                             behind"
                        ),
                        Err(StoreError::Unreadable(error)) => {
                            tracing::error!(shard, "a flush waits for the disk: {error}");
                        }
                        _ => {}
                    }
                    self.driver.on_persisted(done, &*self.store, &mut notices)?;
                }
                Next::Wait(until) => {
                    let left = |until: u64| Duration::from_micros(until.saturating_sub(self.now()));
                    match self.requests.recv_timeout(until.map_or(Duration::MAX, left)) {
                        Ok(request) => self.driver.ask(request),
                        Err(RecvTimeoutError::Timeout) => {}
                        Err(RecvTimeoutError::Disconnected) => return Ok(()),
                    }
                }
                Next::End => return Ok(()),
            }
        }
    }

    fn now(&self) -> Micros {
        self.started.elapsed().as_micros() as Micros
    }

    fn pass_on(&self, notice: Notice) {
        let send = |shard, input| self.inboxes.send(home(shard, self.inboxes.len()), input);
        // Sending to the journal and compaction threads fails only during shutdown.
        match notice {
            Notice::Flushed { shard, mark } => send(shard, Input::Flushed(shard, mark)),
            Notice::Opened(shard) => {
                send(shard, Input::TableOpened { shard, table: self.store.table(shard) });
            }
            Notice::Durable { shard, applied } => {
                let _ = self.journal.send(journal::Request::Durable { shard, applied });
            }
            Notice::Waits(waits) => drop(self.journal.send(journal::Request::StoreWaits(waits))),
            Notice::CompactionWanted(shard) => drop(self.untidy.send(Compact::Shard(shard))),
            Notice::RewriteWanted => drop(self.untidy.send(Compact::Rewrite)),
            Notice::Wiped => self.inboxes.send(0, Input::Wiped),
        }
    }
}

/// How long a flush may fail to read a long string that it changes in part.
/// At the bound: the node stops. Its next start finds the change in the journal, and the damage.
const UNREADABLE_TIMEOUT: Duration = Duration::from_secs(30);

fn write(store: &Store, mut flush: quorate_data::table::Flush) -> Result<(), StoreError> {
    let began = Instant::now();
    loop {
        match store.try_write(&mut flush) {
            Err(StoreError::Unreadable(_)) if began.elapsed() < UNREADABLE_TIMEOUT => {
                std::thread::sleep(UNREADABLE_TIMEOUT / 100);
            }
            result => return result,
        }
    }
}
