//! The threads that write a byzantine space's journal and table. A slow or full disk stalls this
//! node's replica, but not its gateway.

use super::THREAD_PREFIX;
use super::check::{Mismatch, check_owner};
use super::directory::{self, DAMAGED_STORE, JOURNAL, ORIGIN, STORE};
use super::thread::{Input, Sender as Inputs};
use crate::error::ServeError;
use crate::serve::spawn;
use crate::startup::journal_disk;
use crate::store::scrub;
use crate::{damage, read_errors};
use quorate_base::Index;
use quorate_byzantine::{Event, Frame, Restored};
use quorate_cluster::status::ScrubStatus;
use quorate_data::table::Flush;
use quorate_drivers::byzantine::{OpenError, SpaceJournal, read_journal, repair_journal};
use quorate_storage::durable;
use quorate_storage::journal::{FileDisk, JournalError};
use quorate_storage::store::{Store, StoreError, StoreOptions};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

const SEGMENT_BYTES: u64 = 4 << 20;

/// The table is read only at startup and for snapshots.
pub(super) const STORE_OPTIONS: StoreOptions =
    StoreOptions { cache_bytes: 1 << 20, open_files_max: 16, owner: 0, seed: None };

/// The idle time after which the journal is marked, and the interval of retries on a full disk.
const PAUSE: Duration = Duration::from_secs(1);

const FULL: &str = "its disk is full, so its replica waits for free space";

/// Dropping this closes the queues and then, by the order of the fields, waits for the threads.
pub(super) struct Disk {
    journal: Sender<JournalTask>,
    flushes: Sender<Flush>,
    _scrubbing: Sender<()>,
    _threads: [Joined; 4],
}

/// Why a space cannot open its files.
#[derive(Debug, thiserror::Error)]
pub(super) enum DiskError {
    #[error(transparent)]
    Journal(#[from] OpenError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Files(#[from] ServeError),
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
}

impl DiskError {
    /// Whether the device has failed an operation, which may succeed later.
    pub(super) fn is_device_error(&self) -> bool {
        match self {
            Self::Journal(OpenError::Journal(error)) => error.is_device_error(),
            Self::Store(error) => error.is_device_error(),
            Self::Journal(_) | Self::Files(_) | Self::Mismatch(_) => false,
        }
    }
}

enum JournalTask {
    Append(Frame),
    Trim(Index),
}

struct Joined(Option<JoinHandle<()>>);

impl Disk {
    /// Recovers the files. Also returns the member's private key and the replica's state.
    pub(super) fn open(
        directory: &Path,
        inputs: &Inputs,
        on_scrubbed: impl Fn(Option<ScrubStatus>) + Send + 'static,
    ) -> Result<(Self, [u8; 32], Restored), DiskError> {
        let damaged = directory.join(DAMAGED_STORE);
        let store = Arc::new(open_store(&directory.join(STORE), &damaged)?);
        let [read, written, compacted] = [(); 3].map(|()| Arc::clone(&store));
        let checkpoint = store.table(0).mark().applied;
        repair(&directory.join(JOURNAL), checkpoint)?;
        let disk = journal_disk(&directory.join(JOURNAL))?;
        let (file, key, mut restored) =
            SpaceJournal::open(disk, SEGMENT_BYTES, Box::new(move || read.table(0)))?;
        // Without this file, the replica fetches the data from the others.
        restored.origin = std::fs::read(directory.join(ORIGIN)).unwrap_or_default();
        let ((journal, tasks), (flushes, due), (wake, woken)) =
            (channel(), channel(), sync_channel(1));
        let (trims, recheck, (scrubbing, stopped)) = (journal.clone(), wake.clone(), channel());
        let threads = [
            start("journal", inputs, move |inputs| write_journal(file, &tasks, inputs)),
            start("store", inputs, move |inputs| {
                write_table((&written, &damaged), &due, (&trims, &wake), inputs)
            }),
            start("compact", inputs, move |inputs| compact(&compacted, &woken, inputs)),
            start("scrub", inputs, move |_| {
                let sleep = |time| stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
                // The compaction repeats the read, and tells the replica.
                let report = |_, _: &_| _ = recheck.try_send(());
                scrub::repeat(&store, (&sleep, &sleep), &report, &|pass| on_scrubbed(Some(pass)));
                on_scrubbed(None);
                Ok::<_, StoreError>(())
            }),
        ];
        Ok((Self { journal, flushes, _scrubbing: scrubbing, _threads: threads }, key, restored))
    }

    pub(super) fn persist(&self, frame: Frame) {
        // Sending fails only after the thread has reported its failure.
        let _ = self.journal.send(JournalTask::Append(frame));
    }

    pub(super) fn flush(&self, flush: Flush) {
        let _ = self.flushes.send(flush);
    }
}

impl Drop for Joined {
    fn drop(&mut self) {
        let _ = self.0.take().map(JoinHandle::join);
    }
}

/// Replaces a damaged journal whose key and latest votes are intact.
fn repair(journal: &Path, checkpoint: Index) -> Result<(), DiskError> {
    damage::finish(journal)?;
    let read = read_errors::read_journal(journal, read_errors::BAD_BLOCKS_MAX, read_journal);
    let (contents, _) = read.map_err(OpenError::from)?;
    let Some(rot) = contents.damage().cloned().filter(|_| journal.exists()) else { return Ok(()) };
    let new = journal_disk(&journal.with_file_name(damage::UNFINISHED))?;
    if repair_journal(contents, checkpoint, new, SEGMENT_BYTES).map_err(OpenError::from)? {
        let aside = damage::set_aside(journal)?;
        tracing::error!(
            "{rot}. The latest votes are intact. The journal was moved to {}, which holds the private \
             key, and which you can delete. Check the disk",
            aside.display()
        );
    }
    Ok(damage::finish(journal)?)
}

/// Moves a corrupt table to `damaged`, and starts with an empty one.
fn open_store(path: &Path, damaged: &Path) -> Result<Store, DiskError> {
    // The only table is never dropped, so it is needed even if its pointer is gone.
    let (mut store, unreadable) = Store::open_intact(path, STORE_OPTIONS, &|_| true)?;
    let fault = match check_owner(&path.with_file_name(""), &store) {
        Ok(()) => unreadable.values().next().map(damage::describe),
        Err(mismatch @ Mismatch::Table(_)) => Some(mismatch.to_string()),
        Err(mismatch @ Mismatch::Charter(_)) => return Err(mismatch.into()),
    };
    if let Some(what) = fault {
        drop(store);
        tracing::error!(path = %path.display(), "setting a corrupt table aside: {what}");
        // While an earlier one exists, its successor has no data.
        let moved = if damaged.exists() {
            directory::remove(path)
        } else {
            std::fs::rename(path, damaged)
                .and_then(|()| durable::sync_dir(&path.with_file_name("")))
        };
        let doing = "move the corrupt table";
        moved.map_err(|source| ServeError::DataDir { doing, path: path.to_owned(), source })?;
        store = Store::open(path, STORE_OPTIONS)?;
    } else {
        store.remove_leftovers()?;
    }
    store.set_patience(read_errors::patience());
    Ok(store)
}

/// Starts a thread whose failure stops the space.
fn start<E: ToString>(
    name: &str,
    inputs: &Inputs,
    run: impl FnOnce(&Inputs) -> Result<(), E> + Send + 'static,
) -> Joined {
    let own = inputs.clone();
    let started = spawn(format!("{THREAD_PREFIX}{name}"), move || {
        let why = match catch_unwind(AssertUnwindSafe(|| run(&own))) {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "an internal error; the log has details".into(),
        };
        let _ = own.send(Input::Failed(why));
    });
    Joined(started.map_err(|error| drop(inputs.send(Input::Failed(error.to_string())))).ok())
}

fn write_journal(
    mut journal: SpaceJournal<FileDisk>,
    tasks: &Receiver<JournalTask>,
    inputs: &Inputs,
) -> Result<(), JournalError> {
    loop {
        let first = match tasks.recv_timeout(PAUSE) {
            Err(RecvTimeoutError::Disconnected) => {
                return match journal.write(true) {
                    Err(JournalError::Full { .. }) => Ok(()),
                    written => written.and_then(|_| journal.rest()),
                };
            }
            first => first.ok(),
        };
        let is_idle = first.is_none();
        for task in first.into_iter().chain(tasks.try_iter()) {
            match task {
                JournalTask::Append(frame) => journal.push(frame),
                JournalTask::Trim(checkpoint) => journal.trim(checkpoint)?,
            }
        }
        if is_idle || journal.is_awaited() {
            let input = match journal.write(true) {
                Err(JournalError::Full { .. }) => Some(Input::Impaired(FULL.into())),
                written => written?.map(|ticket| Input::Event(Event::Persisted(ticket))),
            };
            let _ = input.map(|input| inputs.send(input));
        }
        if is_idle {
            journal.rest()?;
        }
    }
}

fn write_table(
    (store, damaged): (&Store, &Path),
    flushes: &Receiver<Flush>,
    (journal, compaction): (&Sender<JournalTask>, &SyncSender<()>),
    inputs: &Inputs,
) -> Result<(), StoreError> {
    let retry = |operation: &dyn Fn() -> Result<(), StoreError>| loop {
        let result = operation();
        match &result {
            Err(StoreError::Full { .. }) => drop(inputs.send(Input::Impaired(FULL.into()))),
            Err(StoreError::Unreadable(error)) => {
                tracing::warn!("a flush waits for the disk: {error}");
            }
            _ => return result,
        }
        // A replica has one flush at a time, so this only waits for the pause or for the end.
        if matches!(flushes.recv_timeout(PAUSE), Err(RecvTimeoutError::Disconnected)) {
            return result;
        }
    };
    for flush in flushes {
        let checkpoint = flush.mark;
        retry(&|| store.make_ready(0, flush.clear))?;
        store.write(flush)?;
        retry(&|| store.persist(0).map(drop))?;
        let _ = inputs.send(Input::Event(Event::Flushed(checkpoint)));
        let _ = journal.send(JournalTask::Trim(checkpoint.applied));
        let _ = compaction.try_send(());
        if checkpoint.applied > 0 {
            // After a failure, the next checkpoint tries again.
            let _ = std::fs::remove_dir_all(damaged);
            let _ = std::fs::remove_file(damaged.with_file_name(ORIGIN));
        }
    }
    Ok(())
}

fn compact(store: &Store, woken: &Receiver<()>, inputs: &Inputs) -> Result<(), StoreError> {
    for () in woken {
        match std::iter::repeat_with(|| store.maintain(0)).find(|step| !matches!(step, Ok(true))) {
            Some(Err(StoreError::Unreadable(error))) if error.keys().is_some() => {
                tracing::error!("{error}. Check the disk");
                drop(inputs.send(Input::Event(Event::TableDamaged)));
            }
            Some(Ok(_) | Err(StoreError::Full { .. } | StoreError::Unreadable(_))) | None => {}
            Some(Err(error)) => return Err(error),
        }
    }
    Ok(())
}
