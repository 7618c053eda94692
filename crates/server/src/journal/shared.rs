//! Shares the journal between its thread and a node's only worker.
//!
//! Going through the journal thread costs two wake-ups, which on a fast disk take as long as the
//! write. A single worker therefore appends a frame directly if:
//!
//! - the turn's only other effects are peer messages, so no ready reply is delayed and no table
//!   gets ahead of the journal;
//! - none of its frames is queued for the thread, so frames stay in order;
//! - the frame is small, since a long write would block other clients;
//! - the thread is not using the journal, and recent appends were fast.
//!
//! The thread handles everything else: unawaited frames, a full disk, end marks, trimming and
//! segment preallocation. It sleeps when idle, and a direct append wakes it.

use super::Request;
use crate::observed::Observed;
use crate::queue;
use quorate_drivers::Micros;
use quorate_drivers::journal::{JournalDriver, RECORDS_FEW, frame_bytes};
use quorate_node::Frame;
use quorate_storage::journal::{FileDisk, Journal, JournalError};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::{Duration, Instant};

/// Size of a frame that a worker appends directly.
/// At the bound: the journal thread appends it.
const FRAME_BYTES_MAX: usize = 64 << 10;

/// Highest append latency, in microseconds, at which a worker appends directly.
const QUICK_US: u64 = 250;

/// The journal and the state that coordinates its two writers.
#[derive(Debug)]
pub(crate) struct SharedJournal {
    journal: Mutex<Journal<FileDisk>>,
    /// A worker has appended since the thread last used the journal. Changes under the lock.
    used: AtomicBool,
    /// The thread has marked the end of the journal and sleeps. Changes under the lock.
    resting: AtomicBool,
    /// Moving average of synced append latency; the newest sample weighs 1/8.
    append_us: AtomicU64,
}

impl SharedJournal {
    pub(crate) fn new(journal: Journal<FileDisk>) -> Self {
        Self {
            journal: Mutex::new(journal),
            used: AtomicBool::new(false),
            resting: AtomicBool::new(false),
            append_us: AtomicU64::new(0),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Journal<FileDisk>> {
        self.journal.lock().expect("a panic ends the process")
    }

    /// Runs the journal thread's driver with the journal locked.
    pub(super) fn drive<T>(
        &self,
        now: Micros,
        driver: &mut JournalDriver<Sender<()>>,
        go: impl FnOnce(&mut JournalDriver<Sender<()>>, &mut Journal<FileDisk>) -> T,
    ) -> T {
        let mut journal = self.lock();
        if self.used.swap(false, Relaxed) {
            driver.ask(now, Request::Used);
        }
        let done = go(driver, &mut journal);
        self.resting.store(driver.is_end_marked(), Relaxed);
        done
    }

    /// Records the latency of a synced append.
    pub(super) fn took(&self, time: Duration) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let before = self.append_us.load(Relaxed);
        self.append_us.store((before / 8 * 7).saturating_add(us / 8), Relaxed);
    }
}

/// A single worker's direct access to the journal.
pub(crate) struct Shortcut {
    pub(crate) shared: Arc<SharedJournal>,
    pub(crate) requests: queue::Writer<Request>,
    pub(crate) observed: Arc<Observed>,
}

impl Shortcut {
    /// Appends an awaited frame, or returns false if the thread should. The caller must have no
    /// frame queued for the thread.
    pub(crate) fn append(&self, frame: &Frame) -> Result<bool, JournalError> {
        let quick = self.shared.append_us.load(Relaxed) <= QUICK_US;
        let is_short = frame.records.len() <= RECORDS_FEW && frame_bytes(frame) <= FRAME_BYTES_MAX;
        if !frame.sync || !quick || !is_short {
            return Ok(false);
        }
        let mut journal = match self.shared.journal.try_lock() {
            Ok(journal) => journal,
            Err(TryLockError::WouldBlock) => return Ok(false),
            Err(TryLockError::Poisoned(_)) => unreachable!("a panic ends the process"),
        };
        let began = Instant::now();
        match journal.append(&frame.records, true) {
            // Nothing was written. The thread waits for free space and notifies the workers.
            Err(JournalError::Full { .. }) => return Ok(false),
            done => done?,
        }
        self.shared.used.store(true, Relaxed);
        let was_resting = self.shared.resting.swap(false, Relaxed);
        drop(journal);
        self.shared.took(began.elapsed());
        self.observed.appended(frame_bytes(frame), Some(began.elapsed()));
        if was_resting {
            // Sending fails only during shutdown.
            let _ = self.requests.send(Request::Used);
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_drivers::journal::Bounds;
    use quorate_log::{Body, Entry, Record};
    use quorate_storage::journal::Options;
    use std::collections::BTreeMap;

    fn frame(index: u64, shards: u32) -> Frame {
        let entry = |shard| {
            let payload = Arc::new(b"effects".to_vec());
            Record { shard, body: Body::Entry(Entry { term: 1, index, payload }) }
        };
        Frame { ticket: index, records: (0..shards).map(entry).collect(), sync: true }
    }

    fn open(dir: &std::path::Path) -> (Shortcut, queue::Reader<Request>, usize) {
        let disk = FileDisk::open(dir, false).unwrap();
        let (journal, recovered) = Journal::open(disk, Options::default()).unwrap();
        let entries = recovered.shards.values().map(|shard| shard.entries.len()).sum();
        let (requests, reader) = queue::queue(Request::is_awaited);
        let shared = Arc::new(SharedJournal::new(journal));
        // The test machine's disk may be slow.
        shared.append_us.store(0, Relaxed);
        (Shortcut { shared, requests, observed: Arc::default() }, reader, entries)
    }

    #[test]
    fn what_a_worker_appends_itself_is_there_after_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let (shortcut, ..) = open(dir.path());
        assert!(shortcut.append(&frame(1, 1)).unwrap());
        drop(shortcut);
        assert_eq!(open(dir.path()).2, 1);
    }

    #[test]
    fn the_thread_gets_what_is_better_done_there() {
        let dir = tempfile::tempdir().unwrap();
        let (shortcut, ..) = open(dir.path());
        assert!(!shortcut.append(&frame(1, 3)).unwrap(), "many wait for it");
        let payload = Arc::new(vec![0; FRAME_BYTES_MAX + 1]);
        let body = Body::Entry(Entry { term: 1, index: 1, payload });
        let long = Frame { records: vec![Record { shard: 0, body }], ..frame(1, 1) };
        assert!(!shortcut.append(&long).unwrap(), "it takes long");
        assert!(!shortcut.append(&Frame { sync: false, ..frame(1, 1) }).unwrap(), "nobody does");
        let shared = Arc::clone(&shortcut.shared);
        let used = shared.lock();
        assert!(!shortcut.append(&frame(1, 1)).unwrap(), "the thread uses the journal");
        drop(used);
        (0..20).for_each(|_| shared.took(Duration::from_millis(5)));
        assert!(!shortcut.append(&frame(1, 1)).unwrap(), "the disk is slow");
        (0..60).for_each(|_| shared.took(Duration::ZERO));
        assert!(shortcut.append(&frame(1, 1)).unwrap());
    }

    #[test]
    fn the_thread_rests_only_after_the_last_append_and_is_woken_once() {
        let dir = tempfile::tempdir().unwrap();
        let (shortcut, requests, _) = open(dir.path());
        let shared = Arc::clone(&shortcut.shared);
        let bounds =
            Bounds { tail_bytes_max: 1 << 30, behind_bytes_max: 1 << 30, segments_prepared: 1 };
        let mut driver = JournalDriver::new(BTreeMap::new(), bounds, 0);
        let mut now = 0;
        let mut serve_later = || {
            now += 1_000_000;
            shared.drive(now, &mut driver, |driver, journal| {
                driver.next(now, journal, &mut Vec::new()).unwrap();
            });
        };
        for round in 0..2 {
            for index in 1..=2 {
                shared.append_us.store(0, Relaxed);
                assert!(shortcut.append(&frame(round * 2 + index, 1)).unwrap());
            }
            assert_eq!(std::iter::from_fn(|| requests.try_recv()).count() as u64, round);
            serve_later();
            assert!(!shared.resting.load(Relaxed));
            serve_later();
            assert!(shared.resting.load(Relaxed));
        }
    }
}
