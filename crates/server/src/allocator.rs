//! The global allocator, and how a node returns memory to the system.
//!
//! mimalloc purges memory that has been free for four seconds, on whichever thread next frees a page.
//! That would stall a worker for tens of milliseconds after a mass deletion, and would never happen on
//! an idle node. So a thread of its own purges first.

use crate::config::memory::Memory;
use crate::inbox::{Inboxes, Input};
use crate::observed::{Observed, heap_bytes};
use quorate_base::budget::Budget;
use std::sync::Arc;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How often the size of the process is read.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Below its limit, a process keeps free memory for this many checks.
const CHECKS_PER_PURGE: u32 = 10;

/// The purges per check while the largest request does not fit. Such requests free much in a short time.
const TIGHT_PURGES: u32 = 10;

/// A byzantine space takes about this many times the size of its data.
const BYZANTINE_FACTOR: u64 = 2;

/// The smallest unit that mimalloc can purge.
const PURGED_KIB_MIN: std::ffi::c_long = 64;

/// Disables transparent huge pages, as Redis does, unless `MIMALLOC_ALLOW_THP` is set. They save
/// some CPU time, but the kernel refills released holes in them, so a node would never shrink.
pub(crate) fn avoid_huge_pages() {
    if std::env::var_os("MIMALLOC_ALLOW_THP").is_some() {
        return;
    }
    // mimalloc saw huge pages when it started, and would purge only whole ones.
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_min_size, PURGED_KIB_MIN);
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "cannot disable transparent huge pages");
    }
}

/// Returns the thread that gives free memory back to the system, and tells the budget and the workers what
/// the heap still takes.
pub(crate) fn purger(
    memory: &Memory,
    budget: &Arc<Budget>,
    observed: &Arc<Observed>,
    inboxes: &Inboxes,
) -> impl FnOnce() + use<> {
    let (observed, inboxes) = (Arc::clone(observed), inboxes.clone());
    let (bytes_max, fixed_bytes) = (memory.resident_bytes(), memory.fixed_heap_bytes());
    let budget = Arc::clone(budget);
    let excess = move || {
        let excess = heap_bytes()?.checked_sub(bytes_max)?;
        excess
            .checked_sub(observed.byzantine().values().map(|it| BYZANTINE_FACTOR * it.bytes).sum())
    };
    move || {
        let measure =
            || budget.on_measured(heap_bytes().unwrap_or(0).saturating_sub(fixed_bytes) as usize);
        for check in (0..CHECKS_PER_PURGE).cycle() {
            if budget.room() < budget.request_bytes_max() {
                for _ in 0..TIGHT_PURGES {
                    std::thread::sleep(CHECK_INTERVAL / TIGHT_PURGES);
                    mimalloc::collect(true);
                    measure();
                }
            } else {
                std::thread::sleep(CHECK_INTERVAL);
            }
            if check == 0 || excess().is_some() {
                mimalloc::collect(true);
                if let Some(bytes) = excess() {
                    inboxes.send_all(|| Input::MemoryExcess(bytes));
                }
            }
            measure();
        }
    }
}
