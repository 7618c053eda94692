//! The threads that read tables for the workers.

use crate::inbox::{Inboxes, Input};
use quorate_node::{ReadAhead, WorkerId};
use quorate_storage::store::Store;
use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

/// Each worker adds this many threads, which is its queue depth at the disk.
const THREADS_PER_WORKER: usize = 8;

/// The reader threads of a node.
/// At the bound: reads wait for a free one.
const THREADS_MAX: usize = 64;

/// The pause after which scans are taken to have ended.
const IDLE: Duration = Duration::from_secs(1);

const UNPOISONED: &str = "no holder of this lock panics";

/// A queue of reads. The requests that wait for them bound its length.
#[derive(Default)]
pub(crate) struct Readers {
    state: Mutex<State>,
    has_work: Condvar,
}

#[derive(Default)]
struct State {
    queue: VecDeque<(WorkerId, ReadAhead)>,
    submitted: u64,
    /// Scans have filled the block cache since it was last emptied.
    has_scanned: bool,
    /// A thread is watching for the reads to stop.
    is_watched: bool,
}

impl Readers {
    pub(crate) fn threads(workers: u16) -> usize {
        (THREADS_PER_WORKER * usize::from(workers)).min(THREADS_MAX)
    }

    pub(crate) fn submit(&self, worker: WorkerId, read: ReadAhead) {
        let mut state = self.lock();
        state.submitted += 1;
        state.has_scanned |= read.is_for_scan();
        state.queue.push_back((worker, read));
        drop(state);
        self.has_work.notify_one();
    }

    /// Runs one thread.
    pub(crate) fn serve(&self, inboxes: &Inboxes, store: &Store) -> ! {
        loop {
            let mut state = self.lock();
            if let Some((worker, read)) = state.queue.pop_front() {
                drop(state);
                inboxes.send(worker, Input::ReadAheadResult(read.read()));
            } else if state.has_scanned && !state.is_watched {
                self.release_memory_when_idle(state, store);
            } else {
                drop(self.has_work.wait(state));
            }
        }
    }

    /// Once reads stop, usually because all shards are loaded, the scanned blocks are not needed.
    fn release_memory_when_idle(&self, mut state: MutexGuard<'_, State>, store: &Store) {
        let submitted = state.submitted;
        state.is_watched = true;
        state = self.has_work.wait_timeout(state, IDLE).expect(UNPOISONED).0;
        state.is_watched = false;
        if state.submitted == submitted && state.queue.is_empty() {
            state.has_scanned = false;
            drop(state);
            store.empty_cache();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect(UNPOISONED)
    }
}
