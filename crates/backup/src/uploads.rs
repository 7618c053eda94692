//! Writes what an archiver gets, in threads of their own: the storage may be slow, or away for a while.

use crate::archiving::now;
use crate::repository::{RepositoryError, TableCopy, Writer};
use quorate_archive::Record;
use quorate_base::{Millis, ShardId};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Pieces of tables that wait to be written.
/// At the bound: no more are asked for.
const TABLE_BYTES_MAX: usize = 64 << 20;

/// Entries that wait to be written, also while the storage is away.
/// At the bound: no more are asked for. If the nodes let go of some meanwhile, their shards are copied
/// anew.
const LOG_BYTES_MAX: usize = 512 << 20;

/// How often the log is written, unless it has so many bytes before.
const LOG_EVERY: Duration = Duration::from_secs(10);
const LOG_BYTES: usize = 16 << 20;

/// How often the archiver stores its state.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(5);

/// What is not written so soon after somebody has asked to stop is left out.
const FINISH_MAX: Duration = Duration::from_secs(10);

/// How long to wait before the storage is tried again.
const TRY_AGAIN: Duration = Duration::from_secs(5);

/// What became of something that was to be kept.
pub(crate) enum Kept {
    /// Everything up to this moment can be restored.
    Cut(Millis),
    /// A copy of a shard has begun.
    TableBegun(ShardId),
    /// The copy of a shard is not complete.
    TableLost(ShardId, String),
    /// The log waits.
    Delayed(String),
    /// There is no way to go on.
    Failed(String),
}

/// See the module.
pub(crate) struct Keeping {
    tables: Sender<Record>,
    table_bytes: Arc<AtomicUsize>,
    log: Arc<Log>,
    news: Receiver<Kept>,
    /// See [`Keeping::start`].
    is_patient: bool,
    /// The heartbeat ends when this is dropped.
    _running: Sender<()>,
}

/// The log that waits to be written.
#[derive(Default)]
struct Log {
    state: Mutex<Waiting>,
    woken: Condvar,
}

#[derive(Default)]
struct Waiting {
    records: Vec<Record>,
    bytes: usize,
    /// It is to be written soon.
    hurries: bool,
    /// The thread is to end.
    is_closed: bool,
}

impl Log {
    fn state(&self) -> MutexGuard<'_, Waiting> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Keeping {
    /// Starts the threads. They end when this is dropped, and no unfinished object counts.
    ///
    /// A patient one goes on for ever: the storage may be away for any time, and cuts wait for the next
    /// log object. Another one writes a cut at once, and fails if the storage does.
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

    /// Whether further pieces of tables have to wait.
    pub(crate) fn is_busy(&self) -> bool {
        self.table_bytes.load(Ordering::Relaxed) >= TABLE_BYTES_MAX
    }

    /// Whether entries have to wait as well.
    pub(crate) fn is_full(&self) -> bool {
        self.log.state().bytes >= LOG_BYTES_MAX
    }

    /// Takes records to be written, in this order.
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

    /// Writes now what waits, and returns when that is done or has taken too long.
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

    /// What became of what was taken.
    pub(crate) fn news(&self) -> impl Iterator<Item = Kept> + '_ {
        self.news.try_iter()
    }
}

impl Drop for Keeping {
    fn drop(&mut self) {
        let mut waiting = self.log.state();
        (waiting.is_closed, waiting.hurries) = (true, true);
        self.log.woken.notify_one();
    }
}

fn write_heartbeats(writer: &Writer, ended: &Receiver<()>, news: &Sender<Kept>) {
    while ended.recv_timeout(HEARTBEAT) == Err(RecvTimeoutError::Timeout) {
        // The other threads report errors that may pass.
        if let Err(error) = writer.heartbeat(now())
            && error.is_permanent()
        {
            let _ = news.send(Kept::Failed(error.to_string()));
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
    news: &Sender<Kept>,
    is_patient: bool,
) {
    let mut copies = BTreeMap::new();
    for record in pieces {
        let bytes = bytes_of(&record);
        let Record::Table { shard, number, mark, last, pairs, .. } = record else { continue };
        if number == 0 {
            copies.insert(shard, writer.copy(shard, mark));
            let _ = news.send(Kept::TableBegun(shard));
        }
        // One that has failed before is begun anew later.
        if let Some(copy) = copies.remove(&shard) {
            match write_piece(copy, pairs, last) {
                Ok(Some(copy)) => drop(copies.insert(shard, copy)),
                Ok(None) => {}
                Err(error) if is_patient && !error.is_permanent() => {
                    let _ = news.send(Kept::TableLost(shard, error.to_string()));
                }
                Err(error) => {
                    let _ = news.send(Kept::Failed(error.to_string()));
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

fn write_log(writer: &Writer, log: &Log, news: &Sender<Kept>, is_patient: bool) {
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
                let _ = news.send(Kept::Failed(error.to_string()));
                return;
            }
            let _ = news.send(Kept::Delayed(error.to_string()));
            std::thread::sleep(TRY_AGAIN);
        }
        written = Instant::now();
        log.state().bytes -= records.iter().map(bytes_of).sum::<usize>();
        if let Some(cut) = writer.last_cut() {
            let _ = news.send(Kept::Cut(cut));
        }
    }
}
