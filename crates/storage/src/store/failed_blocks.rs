//! Remembers the blocks of a file that the device has failed to read.
//!
//! A disk retries a bad sector for up to seconds. A worker that waited for that again and again, or for
//! many sectors, would lose its links, so it gets the last error instead, until another thread has read
//! the block.

use super::error::Cause;
use quorate_base::Millis;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};

/// The failures that are remembered per table file.
/// At the bound: further blocks are read each time.
const FAILURES_MAX: usize = 4_096;

/// What a store needs to know to avoid reads that fail slowly.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// A monotonic clock.
    pub now: fn() -> Millis,
    /// Whether the calling thread may repeat such a read.
    pub may_wait: fn() -> bool,
}

#[derive(Default)]
pub(super) struct FailedBlocks {
    /// Spares the reads of an intact file the lock.
    has_any: AtomicBool,
    by_offset: Mutex<BTreeMap<u64, Failure>>,
}

#[derive(Clone, Copy)]
struct Failure {
    cause: Cause,
    /// A block takes at most half of a reader's time.
    retry_at: Millis,
}

impl FailedBlocks {
    /// Calls `read` for the block at `offset`, unless its last error stands.
    pub(super) fn read<T>(
        &self,
        patience: Patience,
        offset: u64,
        read: impl FnOnce() -> Result<T, Cause>,
    ) -> Result<T, Cause> {
        let start = (patience.now)();
        if self.has_any.load(Relaxed)
            && let Some(failure) = self.lock().get(&offset)
            && (start < failure.retry_at || !(patience.may_wait)())
        {
            return Err(failure.cause);
        }
        let result = read();
        if let Err(cause @ Cause::System(_)) = result {
            let end = (patience.now)();
            let mut failures = self.lock();
            if failures.len() < FAILURES_MAX || failures.contains_key(&offset) {
                failures.insert(offset, Failure { cause, retry_at: end + (end - start) });
                self.has_any.store(true, Relaxed);
            }
        } else if self.has_any.load(Relaxed) {
            self.lock().remove(&offset);
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Failure>> {
        self.by_offset.lock().expect("no holder of this lock panics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU64;

    #[test]
    fn a_worker_repeats_a_failed_read_only_after_another_thread_has_read_the_block() {
        static NOW: AtomicU64 = AtomicU64::new(0);
        let worker = Patience { now: || NOW.load(Relaxed), may_wait: || false };
        let (reader, failures) =
            (Patience { may_wait: || true, ..worker }, FailedBlocks::default());
        let fail_after = |ms| {
            NOW.fetch_add(ms, Relaxed);
            Err::<(), _>(Cause::System(5))
        };
        let can_read = |patience, offset| failures.read(patience, offset, || Ok(())).is_ok();
        assert!(failures.read(worker, 0, || fail_after(0)).is_err());
        assert!(!can_read(worker, 0) && can_read(reader, 0));
        assert!(failures.read(worker, 0, || fail_after(300)).is_err());
        assert!(!can_read(worker, 0) && !can_read(reader, 0) && can_read(worker, 4_096));
        NOW.fetch_add(300, Relaxed);
        assert!(!can_read(worker, 0) && can_read(reader, 0) && can_read(worker, 0));
    }
}
