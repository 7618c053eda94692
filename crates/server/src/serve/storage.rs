//! Starts the threads that write, compact and scrub a node's files.

use super::{Fatal, spawn};
use crate::error::ServeError;
use crate::event_loop::Outlets;
use crate::{journal, queue, startup, store};
use quorate_base::{Index, ShardId};
use quorate_drivers::journal::{Bounds, JournalDriver};
use quorate_drivers::store::{Settling, StoreDriver};
use quorate_storage::store::Store;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;
use std::time::Instant;

/// Journal length, which bounds the time and memory of a restart. Half of `memory` if that is less, but
/// at least 32 MiB.
/// At the bound: the oldest shards are flushed.
const TAIL_BYTES_MAX: u64 = 256 << 20;

/// The recovered files, and the requests of the workers for them.
pub(super) struct Storage {
    pub(super) journal: Arc<journal::SharedJournal>,
    /// The index up to which each shard's table is durable.
    pub(super) durable: BTreeMap<ShardId, Index>,
    pub(super) journal_requests: queue::Reader<journal::Request>,
    /// See [`Bounds::behind_bytes_max`].
    pub(super) behind_bytes_max: u64,
    pub(super) memory_bytes: u64,
    pub(super) store: Arc<Store>,
    pub(super) store_requests: Receiver<store::Request>,
    /// The flushed bytes after which the store is synced.
    pub(super) unpersisted_bytes: u64,
}

impl Storage {
    /// Returns the threads of the journal and the store, which a clean stop waits for.
    pub(super) fn start(self, outlets: &Outlets) -> Result<Vec<JoinHandle<()>>, ServeError> {
        let Outlets { inboxes, observed, .. } = outlets;
        let bounds = Bounds {
            tail_bytes_max: (self.memory_bytes / 2).clamp(TAIL_BYTES_MAX / 8, TAIL_BYTES_MAX),
            behind_bytes_max: self.behind_bytes_max,
            segments_prepared: startup::SEGMENTS_PREPARED,
        };
        let (located, reads) = channel();
        let (disk, homes) = (self.journal.lock().disk().reader(), inboxes.clone());
        // Never joined: it only reads.
        spawn("catch-up".into(), move || journal::reader::run(&reads, &disk, &homes))?;
        let thread = journal::JournalThread {
            reader: located,
            journal: self.journal,
            driver: JournalDriver::new(self.durable, bounds, 0),
            started: Instant::now(),
            requests: self.journal_requests,
            inboxes: inboxes.clone(),
            store: outlets.store.clone(),
            fatal: Fatal,
            observed: Arc::clone(observed),
        };
        let journal = spawn("journal".into(), move || thread.run())?;
        let (untidy_sender, untidy) = channel();
        let thread = store::scrub::ScrubThread {
            read_errors: store::watch_reads(&self.store, inboxes.clone(), untidy_sender.clone()),
            store: Arc::clone(&self.store),
            inboxes: inboxes.clone(),
            untidy: untidy_sender.clone(),
            observed: Arc::clone(observed),
        };
        // Never joined: a scrub is safe to interrupt.
        spawn("scrub".into(), move || thread.run())?;
        let thread = store::CompactionThread {
            store: Arc::clone(&self.store),
            untidy,
            tidied: outlets.store.clone(),
            inboxes: inboxes.clone(),
            fatal: Fatal,
            settling: Settling::default(),
            started: Instant::now(),
            postponed: BTreeSet::new(),
            unreadable: BTreeSet::new(),
            rewriting: None,
            redis_sync: outlets.redis_sync.clone(),
        };
        // Never joined: a compaction is safe to interrupt.
        spawn("tidy".into(), move || thread.run())?;
        let thread = store::StoreThread {
            store: Arc::clone(&self.store),
            driver: StoreDriver::new(self.unpersisted_bytes, 0),
            started: Instant::now(),
            requests: self.store_requests,
            inboxes: inboxes.clone(),
            journal: outlets.journal.clone(),
            fatal: Fatal,
            untidy: untidy_sender,
        };
        Ok(vec![journal, spawn("store".into(), move || thread.run())?])
    }
}
