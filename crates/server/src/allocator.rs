//! The global allocator, and how a node returns memory to the system.
//!
//! mimalloc purges memory that has been free for four seconds, on whichever thread next frees a page.
//! That would stall a worker for tens of milliseconds after a mass deletion, and would never happen on
//! an idle node. So a thread of its own purges first.

use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PURGE_INTERVAL: Duration = Duration::from_secs(1);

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

/// Runs the thread that returns free memory to the system.
pub(crate) fn purge_forever() -> ! {
    loop {
        std::thread::sleep(PURGE_INTERVAL);
        mimalloc::collect(true);
    }
}
