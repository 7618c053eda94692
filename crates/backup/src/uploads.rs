//! Uploads records in background threads, because the storage may be slow or unavailable.

use crate::archiving::now;
use crate::repository::{RepositoryError, TableCopy, Writer};
use quorate_archive::Cut;
use quorate_archive::Record;
use quorate_base::ShardId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Table bytes queued for upload: the next object, since one thread uploads them.
/// At the bound: no more are requested.
const TABLE_BYTES_MAX: usize = 8 << 20;

/// Log bytes queued for upload.
/// At the bound: no more are requested, and shards whose logs are trimmed meanwhile are copied
/// again.
const LOG_BYTES_MAX: usize = 512 << 20;

/// The log is uploaded at this interval, or as soon as `LOG_BYTES` are queued.
const LOG_EVERY: Duration = Duration::from_secs(10);
const LOG_BYTES: usize = 16 << 20;

/// How often the archiver stores its state.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(5);

/// How long a stop waits for each upload queue to drain.
const FINISH_MAX: Duration = Duration::from_secs(10);

/// How long to wait before the storage is tried again.
const TRY_AGAIN: Duration = Duration::from_secs(5);

/// An event from the upload threads.
pub(crate) enum UploadEvent {
    /// This cut is stored and restorable.
    Cut(Box<Cut>),
    /// A copy of a shard has begun.
    TableBegun(ShardId),
    /// A table copy failed and must be restarted.
    TableLost(ShardId, String),
    /// A log upload failed and will be retried.
    Delayed(String),
    /// An upload failed permanently.
    Failed(String),
}

/// The upload threads and their queues.
pub(crate) struct Uploader {
    tables: Sender<Record>,
    table_bytes: Arc<AtomicUsize>,
    log: Arc<Log>,
    news: Receiver<UploadEvent>,
    /// See [`Uploader::start`].
    is_patient: bool,
    /// The heartbeat ends when this is dropped.
    _running: Sender<()>,
}

/// The upload queue of the log.
#[derive(Default)]
struct Log {
    state: Mutex<Waiting>,
    woken: Condvar,
}

#[derive(Default)]
struct Waiting {
    records: Vec<Record>,
    bytes: usize,
    /// Whether to upload without waiting for the interval.
    hurries: bool,
    /// Whether the thread should exit.
    is_closed: bool,
}

impl Log {
    fn state(&self) -> MutexGuard<'_, Waiting> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Uploader {
    /// Starts the threads. They end when this is dropped, and no unfinished object counts.
    ///
    /// With `is_patient`, storage outages are retried indefinitely and cuts wait for the next log
    /// object. Otherwise cuts are uploaded at once and storage errors are fatal.
    pub(crate) fn start(writer: Writer, is_patient: bool) -> Self {
        let (tables, pieces) = channel();
        let (news, heard) = channel();
        let (table_bytes, log) = (Arc::<AtomicUsize>::default(), Arc::<Log>::default());
        let (written, of_log) = (Arc::clone(&table_bytes), (writer.clone(), Arc::clone(&log)));
        let of_tables = news.clone();
        let ((running, ended), of_heartbeat) = (channel(), (writer.clone(), news.clone()));
        std::thread::spawn(move || write_heartbeats(&of_heartbeat.0, &ended, &of_heartbeat.1));
        std::thread::spawn(move || {
            write_tables(&writer, &pieces, &written, &of_tables, is_patient);
        });
        std::thread::spawn(move || write_log(&of_log.0, &of_log.1, &news, is_patient));
        Self { tables, table_bytes, log, news: heard, is_patient, _running: running }
    }

    /// Whether the table queue is full.
    pub(crate) fn is_busy(&self) -> bool {
        self.table_bytes.load(Ordering::Relaxed) >= TABLE_BYTES_MAX
    }

    /// Whether the log queue is full.
    pub(crate) fn is_full(&self) -> bool {
        self.log.state().bytes >= LOG_BYTES_MAX
    }

    /// Queues records for upload, in order.
    pub(crate) fn keep(&self, records: Vec<Record>) {
        for record in records {
            let bytes = bytes_of(&record);
            if matches!(record, Record::Table { .. }) {
                self.table_bytes.fetch_add(bytes, Ordering::Relaxed);
                // A thread that has ended has reported why.
                let _ = self.tables.send(record);
                continue;
            }
            let mut waiting = self.log.state();
            waiting.hurries |= !self.is_patient && matches!(record, Record::Cut(_));
            waiting.records.push(record);
            waiting.bytes += bytes;
            if waiting.hurries || waiting.bytes >= LOG_BYTES {
                self.log.woken.notify_one();
            }
        }
    }

    /// Drains both queues, with a timeout.
    pub(crate) fn finish(&self) {
        let begun = Instant::now();
        // A cut is left out if it is written before the copies that it needs.
        while self.table_bytes.load(Ordering::Relaxed) > 0 && begun.elapsed() < FINISH_MAX {
            std::thread::sleep(Duration::from_millis(10));
        }
        let begun = Instant::now();
        self.log.state().hurries = true;
        self.log.woken.notify_one();
        while self.log.state().bytes > 0 && begun.elapsed() < FINISH_MAX {
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Returns the events since the last call.
    pub(crate) fn news(&self) -> impl Iterator<Item = UploadEvent> + '_ {
        self.news.try_iter()
    }
}

impl Drop for Uploader {
    fn drop(&mut self) {
        let mut waiting = self.log.state();
        (waiting.is_closed, waiting.hurries) = (true, true);
        self.log.woken.notify_one();
    }
}

fn write_heartbeats(writer: &Writer, ended: &Receiver<()>, news: &Sender<UploadEvent>) {
    while ended.recv_timeout(HEARTBEAT) == Err(RecvTimeoutError::Timeout) {
        // The other threads report transient errors.
        if let Err(error) = writer.heartbeat(now())
            && error.is_permanent()
        {
            let _ = news.send(UploadEvent::Failed(error.to_string()));
            return;
        }
    }
}

fn bytes_of(record: &Record) -> usize {
    match record {
        Record::Table { pairs, .. } => {
            // An empty piece must count as waiting too.
            1 + pairs.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>()
        }
        Record::Log { entries, .. } => entries.iter().map(|entry| entry.payload.len() + 16).sum(),
        Record::Unshared { batches, .. } => batches.iter().map(Vec::len).sum(),
        Record::Cut(cut) => cut.ends.len() * 8 + cut.about.map.len(),
    }
}

fn write_tables(
    writer: &Writer,
    pieces: &Receiver<Record>,
    waiting: &AtomicUsize,
    news: &Sender<UploadEvent>,
    is_patient: bool,
) {
    let mut copies = BTreeMap::new();
    for record in pieces {
        let bytes = bytes_of(&record);
        let Record::Table { shard, number, mark, last, pairs, .. } = record else { continue };
        if number == 0 {
            copies.insert(shard, writer.copy(shard, mark));
            let _ = news.send(UploadEvent::TableBegun(shard));
        }
        // Skip the remaining pieces of a failed copy; it restarts later.
        if let Some(copy) = copies.remove(&shard) {
            match write_piece(copy, pairs, last) {
                Ok(Some(copy)) => drop(copies.insert(shard, copy)),
                Ok(None) => {}
                Err(error) if is_patient && !error.is_permanent() => {
                    let _ = news.send(UploadEvent::TableLost(shard, error.to_string()));
                }
                Err(error) => {
                    let _ = news.send(UploadEvent::Failed(error.to_string()));
                    return;
                }
            }
        }
        waiting.fetch_sub(bytes, Ordering::Relaxed);
    }
}

fn write_piece(
    copy: TableCopy,
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
    last: bool,
) -> Result<Option<TableCopy>, RepositoryError> {
    let copy = copy.put(pairs)?;
    if last { copy.finish().map(|()| None) } else { Ok(Some(copy)) }
}

fn write_log(writer: &Writer, log: &Log, news: &Sender<UploadEvent>, is_patient: bool) {
    let mut written = Instant::now();
    loop {
        let mut waiting = log.state();
        while !waiting.hurries && waiting.bytes < LOG_BYTES && written.elapsed() < LOG_EVERY {
            let wait = LOG_EVERY.saturating_sub(written.elapsed());
            let woken = log.woken.wait_timeout(waiting, wait);
            waiting = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
        if waiting.is_closed {
            return;
        }
        waiting.hurries = false;
        let records = std::mem::take(&mut waiting.records);
        drop(waiting);
        while let Err(error) = writer.put_log(&records) {
            if error.is_permanent() || !is_patient || log.state().is_closed {
                let _ = news.send(UploadEvent::Failed(error.to_string()));
                return;
            }
            let _ = news.send(UploadEvent::Delayed(error.to_string()));
            std::thread::sleep(TRY_AGAIN);
        }
        written = Instant::now();
        log.state().bytes -= records.iter().map(bytes_of).sum::<usize>();
        if let Some(cut) = writer.newest_cut() {
            let _ = news.send(UploadEvent::Cut(Box::new(cut)));
        }
    }
}
