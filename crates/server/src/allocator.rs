//! The global allocator, and how an idle node releases memory.
//!
//! mimalloc retains freed memory for a second before returning it to the system, but purges only
//! when a thread frees a whole region. That never happens on an idle node, which would keep the
//! memory of its last flushes and compactions. So the last active thread frees one more region
//! after the delay: the store thread, a reader thread, or a worker after a long reply.

use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Delay before freed memory can be released: slightly more than mimalloc's `purge_delay`.
pub(crate) const KEPT: Duration = Duration::from_millis(1_200);

/// An allocation of this size gets its own region.
pub(crate) const REGION_BYTES: usize = 8 << 20;

/// Frees needed for a full purge: each covers a quarter of the address space in use.
const QUARTERS: usize = 4;

/// Disables transparent huge pages, as Redis does, unless `MIMALLOC_ALLOW_THP` is set. They save
/// some CPU time, but the kernel refills released holes in them, so a node would never shrink.
pub(crate) fn avoid_huge_pages() {
    #[cfg(target_os = "linux")]
    if std::env::var_os("MIMALLOC_ALLOW_THP").is_none()
        && let Err(error) = rustix::thread::disable_transparent_huge_pages(true)
    {
        tracing::debug!(%error, "cannot disable transparent huge pages");
    }
}

/// Releases memory that has been free for [`KEPT`].
pub(crate) fn give_back() {
    for _ in 0..QUARTERS {
        // Its pages are never touched, so this costs no memory.
        drop(std::hint::black_box(Vec::<u8>::with_capacity(REGION_BYTES)));
    }
}
